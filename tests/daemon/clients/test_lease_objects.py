"""``client.lease()``: a key that exists for as long as its block runs."""

import asyncio
import os
import pickle
import signal
import threading

import pytest

from raftwire import AdminError, AsyncClient, Client, LeaseLost, LocalError, kv
from raftwire._locks import _clock
from tests.harness.processes import DEADLINE, running_cluster, wait_for


def outlive(client, ttl):
    """Wait until a lease that nothing renews has expired."""
    client.kv.put("unrenewed", "", lease=client.kv.grant(ttl))
    wait_for("its end", lambda: client.kv.get("unrenewed") is None)


def test_keys_outlive_the_ttl_and_end_with_the_block(client, single):
    async def main():
        async with AsyncClient(single, timeout=DEADLINE) as other, other.lease(3) as lease:
            await other.kv.put("alive/asyncio", "", lease=lease)
            await asyncio.to_thread(outlive, client, 4)
            assert not lease.lost
            return await other.kv.count("alive/")

    with client.lease(2.5) as lease:
        client.kv.put("alive/object", "", lease=lease)
        client.kv.put("alive/id", "", lease=lease.id)
        client.kv.txn(success=[kv.put("alive/txn", "", lease=lease)])
        client.close()  # As a lock, it outlives that.
        assert asyncio.run(main()) == 4
        assert client.kv.count("alive/") == 3
        assert 0 < lease.remaining <= lease.ttl == 3
    assert (client.kv.count("alive/"), lease.remaining, lease.lost.is_set()) == (0, 0, False)
    with pytest.raises(AdminError, match="no lease"):
        client.kv.put("alive/late", "", lease=lease)


def test_a_revoked_lease_is_reported_and_can_be_granted_anew(client):
    told = threading.Event()
    lease = client.lease(3, on_lost=told.set)

    def hold():
        with lease:
            client.kv.revoke(lease)
            assert told.wait(DEADLINE)
            assert (lease.lost.is_set(), lease.remaining) == (True, 0)

    with pytest.raises(LeaseLost, match="revoked") as lost:
        hold()
    assert pickle.loads(pickle.dumps(lost.value)).id == lease.id
    assert lease.grant().id != lost.value.id
    assert not lease.lost.is_set()
    lease.revoke()
    lease.revoke()


def test_a_loss_just_before_the_end_is_reported_unless_the_block_has_raised(client):
    with pytest.raises(LeaseLost), client.lease(3600) as lease:
        client.kv.revoke(lease)
    with pytest.raises(KeyError), client.lease(3600) as lease:
        {}[client.kv.revoke(lease).deleted]


def test_a_loss_cancels_the_block_of_an_event_loop(single):
    async def main():
        async with AsyncClient(single) as client, client.lease(3, on_lost=told.set) as lease:
            await client.kv.revoke(lease)
            await asyncio.sleep(DEADLINE)

    told = threading.Event()
    with pytest.raises(LeaseLost, match="revoked"):
        asyncio.run(main())
    assert told.is_set()


def test_a_cancelled_block_revokes_its_lease(client, single):
    async def main():
        async with AsyncClient(single, timeout=DEADLINE) as other, other.lease(3600) as lease:
            await other.kv.put("cancelled", "", lease=lease)
            asyncio.current_task().cancel()
            await asyncio.sleep(DEADLINE)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert client.kv.get("cancelled") is None


def test_the_clock_of_a_lease_counts_suspend(client, monkeypatch):
    lease, now = client.lease(3600).grant(), _clock.now
    monkeypatch.setattr(_clock, "now", lambda: now() + 3600)
    assert lease.lost.wait(DEADLINE)
    with pytest.raises(LeaseLost, match="not be renewed"):
        lease.revoke()


def test_a_forked_child_leaves_the_lease_to_its_parent(client):
    with client.lease(3600) as lease:
        client.kv.put("parent", "", lease=lease)
        if not (child := os.fork()):
            try:
                lease.revoke()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert client.kv.get("parent") is not None


def test_a_forked_child_gets_a_lease_of_its_own_from_the_object_of_its_parent(client):
    with client.lease(3600) as lease:
        client.kv.put("own/parent", "", lease=lease)
        if not (child := os.fork()):
            try:
                with lease:
                    client.kv.put("own/child", "", lease=lease)
                    client.kv.put("lease of the child", str(lease.id))
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        assert int(client.kv.get("lease of the child").value) != lease.id
        assert client.kv.get("own/child") is None
        assert client.kv.get("own/parent").lease == lease.id


def test_mistakes_are_named(client, short_dir):
    with pytest.raises(RuntimeError, match="not granted yet"):
        client.kv.put("for ever", "", lease=client.lease(5))
    with client.lease(60) as lease, pytest.raises(RuntimeError, match="already"):
        lease.grant()
    for ttl in (0, -1, float("nan"), "10"):
        with pytest.raises(LocalError, match="ttl"):
            client.lease(ttl)
    with pytest.raises(AdminError, match="no such socket"):
        Client(short_dir / "absent").lease(timeout=0.05).grant()


def test_renewing_an_ended_lease_raises_if_checked(client):
    ended, alive = client.kv.grant(60), client.kv.grant(60)
    client.kv.revoke(ended)
    assert client.kv.renew(ended) == {ended: 0}
    assert client.kv.renew(alive, check=True)[alive] > 0
    with pytest.raises(LeaseLost, match=str(ended)):
        client.kv.renew(alive, ended, check=True)


@pytest.mark.long
def test_a_lease_with_many_keys_outlasts_the_leader_and_is_revoked_whole():
    with running_cluster(3) as cluster, cluster.client(timeout=DEADLINE) as client:
        with client.lease(10) as lease:
            for batch in range(13):
                puts = [kv.put(f"many/{batch}/{n}", "", lease=lease) for n in range(900)]
                client.kv.txn(success=puts)
            cluster[cluster.leader()].kill()
            cluster.settle([node.id for node in cluster.running()])
            outlive(client, 11)
            assert client.kv.count("many/") == 11_700
        assert client.kv.count("many/") == 0


@pytest.mark.long
def test_the_holder_knows_of_a_loss_before_its_keys_are_gone():
    with running_cluster(3) as cluster:
        node = cluster[cluster.follower()]
        with node.client(DEADLINE) as cut_off, cluster.client(cluster.leader()) as client:
            lease = cut_off.lease(3).grant()
            client.kv.put("cut off", "", lease=lease)
            node.signal(signal.SIGSTOP)
            wait_for("its end", lambda: client.kv.get("cut off") is None)
            assert lease.remaining == 0
            assert lease.lost.wait(DEADLINE)
            node.signal(signal.SIGCONT)


def test_a_lease_that_expires_before_its_grant_is_answered_is_replaced(client):
    def answered_late(*arguments):
        del client._ask
        answer = client._ask(*arguments)
        outlive(client, 3)
        return answer

    client._ask = answered_late
    with client.lease(3) as lease:
        client.kv.put("late", "", lease=lease)
