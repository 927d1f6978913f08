"""Leases on real nodes: remaining time across elections and restarts, and many that end at once."""

import asyncio
import time

import pytest

from raftwire import AsyncClient, admin, kv
from raftwire.proto.kv_pb2 import KvLeases, KvQuery
from tests.harness.processes import DEADLINE, Cluster, wait_for


def leases(client):
    request = KvQuery(leases=KvLeases()).SerializeToString()
    return kv.read_query(client.query(request, state_machine="kv").result).leases


@pytest.mark.long
def test_elections_and_restarts_neither_renew_a_lease_nor_end_it_early():
    with Cluster(3) as cluster:
        cluster.start()
        with cluster.client(timeout=DEADLINE) as client:
            granted = time.monotonic()
            lease = client.kv.grant(4)
            client.kv.put("held", "x", lease=lease)

            def recorded(since_term=0):
                entries = client.log_read(types=["control"])
                return sum(
                    e.description == "lease_deadlines" and e.term >= since_term for e in entries
                )

            def gone():
                return client.kv.get("held") is None

            wait_for("the deadline to be recorded", recorded)
            cluster.catch_up()
            for node in cluster.nodes.values():
                node.kill()
            cluster.start()
            assert client.call(admin.leases([lease], renew=False)).leases[0].left_ms <= 2010

            def gone_after_an_election():
                client.transfer_leader(cluster.follower())
                term = client.status().term
                # Two readings of the lease clock are a second apart: far less than the lease.
                wait_for("the lease clock to advance", lambda: gone() or recorded(term) >= 2)
                return gone()

            wait_for("the lease to end", gone_after_an_election)
            assert time.monotonic() - granted >= 4


def test_thousands_of_leases_are_each_ended_by_one_entry():
    count = 3000

    async def grant(socket):
        async with AsyncClient(socket, timeout=DEADLINE) as client:
            for _ in range(count // 200):
                await asyncio.gather(*(client.kv.grant(2) for _ in range(200)))

    with Cluster(1) as cluster:
        cluster.start()
        asyncio.run(grant(str(cluster[1].socket)))
        with cluster.client(timeout=DEADLINE) as client:
            wait_for("the leases to end", lambda: not leases(client))
            entries = [entry for entry in client.log_read() if entry.state_machine == "kv"]
        assert sum(not entry.key for entry in entries) == count
