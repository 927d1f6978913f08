"""Comparisons that overlap, as when a timer starts one on every host."""

from concurrent.futures import ThreadPoolExecutor

from tests.daemon.soundness.incident import Incident
from tests.harness.processes import DEADLINE


def verify_often(node):
    with node.client(DEADLINE) as client:
        return all(client.verify().ok for _ in range(10))


def test_comparisons_do_not_displace_each_other():
    with ThreadPoolExecutor(3) as pool, Incident(suspects=()) as cluster:
        cluster.start()
        assert all(pool.map(verify_often, cluster.running()))
