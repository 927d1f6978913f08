"""After a reconnection, a keyed write is repeated if it was lost, and only then."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.processes import DEADLINE, wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import CUT, DEAF, between

pytestmark = pytest.mark.long

OPTIONS = ("--state-machine", "kv", "--election-timeout", "1s")


def reaches(node, other):
    return any(peer.id == other.id and peer.reachable for peer in node.status().peers)


def reconnect(cluster, node, other):
    cluster.links.rule([(node.id, other.id)], CUT)
    wait_for("the link to break", lambda: not reaches(node, other))
    cluster.links.rule([(node.id, other.id)], "")
    wait_for("the link to return", lambda: reaches(node, other))


def test_the_link_returns_after_the_follower_has_forgotten_its_leader():
    with ThreadPoolExecutor() as pool, ProxiedCluster(3, *OPTIONS) as cluster:
        cluster.start()
        leader, follower = cluster[cluster.leader()], cluster[cluster.follower()]
        with follower.client(2 * DEADLINE) as client:
            cluster.links.rule([(follower.id, leader.id)], DEAF)
            put = pool.submit(client.kv.put, "key", "", idempotency_key="once")
            wait_for("the forward", lambda: follower.status().counters["proposals_forwarded"])
            cluster.links.rule(between([follower.id], {1, 2, 3} - {follower.id}), CUT)
            wait_for("a campaign", lambda: follower.status().role != "follower")
            reconnect(cluster, follower, leader)
            cluster.links.heal()
            put.result(DEADLINE)
            assert client.kv.get("key").version == 1


def test_a_slow_write_keeps_a_result_that_is_too_long_for_a_repetition():
    with ThreadPoolExecutor() as pool, ProxiedCluster(3, *OPTIONS) as cluster:
        cluster.start()
        leader, follower = cluster[cluster.leader()], cluster[cluster.follower()]
        old, new = b"o" * 100_000, b"n" * 100_000
        with follower.client(DEADLINE) as client, leader.client(DEADLINE) as reader:
            client.kv.put("key", old)
            cluster.links.thin([(leader.id, follower.id)], kbit=256)
            put = pool.submit(client.kv.put, "key", new, prev=True, idempotency_key="once")
            wait_for("the commit", lambda: reader.kv.get("key").value == new)
            reconnect(cluster, follower, leader)
            assert [pair.value for pair in put.result().prev] == [old]
