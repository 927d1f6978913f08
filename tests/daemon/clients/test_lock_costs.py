"""What a lock asks of the cluster, and that its shortcuts keep the promises."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftwire import AdminError, AsyncClient, admin, kv
from raftwire._locks import _claim
from raftwire._transport._channel import Channel
from raftwire.lock import RENEWALS
from raftwire.proto.admin_pb2 import QueryRequest
from tests.harness.processes import DEADLINE, running_cluster, wait_for

TTL = 3600


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(1, "--state-machine", "kv") as one:
        yield one


@pytest.fixture
def sent(monkeypatch):
    """Count the requests of all clients by kind."""
    counts, send = Counter(), Channel.send

    def counting(channel, request, *arguments, **options):
        kind = request.WhichOneof("body")
        counts["stale read" if request.query.consistency == QueryRequest.STALE else kind] += 1
        return send(channel, request, *arguments, **options)

    monkeypatch.setattr(Channel, "send", counting)
    monkeypatch.setattr(_claim, "_WATCH_DELAY_S", TTL)
    return counts


def take_in_threads(cluster, count, all_wait):
    def take():
        with client.lock("queue", ttl=TTL):
            pass

    with (
        cluster.client(timeout=DEADLINE) as client,
        ThreadPoolExecutor(count) as threads,
    ):
        with client.lock("queue", ttl=TTL):
            taken = [threads.submit(take) for _ in range(count)]
            wait_for("all to wait", all_wait)
        for each in taken:
            each.result()


def take_in_tasks(cluster, count, all_wait):
    async def take(client):
        async with client.lock("queue", ttl=TTL):
            pass

    async def main():
        async with (
            AsyncClient(cluster[1].socket, timeout=DEADLINE) as client,
            asyncio.TaskGroup() as tasks,
            client.lock("queue", ttl=TTL),
        ):
            for _ in range(count):
                tasks.create_task(take(client))
            await asyncio.to_thread(wait_for, "all to wait", all_wait)

    asyncio.run(main())


@pytest.mark.parametrize("take", [take_in_threads, take_in_tasks])
def test_a_hand_over_wakes_one_waiter_and_needs_no_quorum_read(cluster, sent, take):
    waiters = 10
    take(cluster, waiters, lambda: sent["watch"] == waiters)
    del sent["hello"]
    assert sent == {
        "propose": 3 * (waiters + 1),
        "stale read": 2 * waiters + 1,
        "watch": waiters,
        "cancel": waiters,
    }


def test_a_claim_that_overtakes_its_grant_is_put_again(cluster, monkeypatch):
    def without_grant(channel, call, seconds, no_forward):
        return channel.send(call.request, seconds, no_forward=no_forward)

    monkeypatch.setattr(Channel, "send_call", without_grant)
    with cluster.client() as client, client.lock("late", ttl=TTL) as lock:
        assert client.holder("late").create_revision == lock.token


def test_a_refused_grant_reports_its_own_reason(cluster):
    with cluster.client() as client, pytest.raises(AdminError, match="a lease lasts 1 to"):
        client.lock("long", ttl=10**9).acquire()


def test_a_refused_claim_leaves_no_lease(cluster):
    with cluster.client() as client:
        with pytest.raises(AdminError, match="a key has 1 to"):
            client.lock("x" * 20_000, ttl=TTL).acquire()
        assert not kv.read_query(client.query(kv.leases()).result).leases


def test_the_queue_of_a_lagging_node_is_not_believed():
    claim = _claim.Claim("lock", b"", TTL, DEADLINE, RENEWALS)
    steps = claim.acquire(None, reached=True)
    next(steps)
    mine = kv.KeyValue(key=claim.key, create_revision=7, lease=claim.lease.id)
    put = kv.KvResult(revision=7)
    put.parts.add().range.kvs.append(mine)
    steps.send(put)
    # Without this claim, the state would otherwise mean that the claim was deleted.
    again = steps.send(kv.KvQueryResult(revision=6))
    assert again.request.query.consistency == QueryRequest.LINEARIZABLE

    holder = kv.KeyValue(key=b"lock/1", create_revision=5, lease=1)
    assert isinstance(steps.send(kv.KvQueryResult(revision=7, kvs=[mine, holder])), admin.Poll)
    assert claim.token == 7


def test_a_claim_that_arrives_after_its_withdrawal_has_no_effect(cluster, monkeypatch):
    monkeypatch.setattr(_claim, "_REQUEST_MIN_S", DEADLINE)
    claim = _claim.Claim("withdrawn", b"", TTL, DEADLINE, RENEWALS)
    delayed = next(claim.acquire(None, reached=True))
    with cluster.client() as client:
        client.call(claim.withdraw())
        with pytest.raises(AdminError, match="there is no lease"):
            client.call(delayed)
        assert client.holder("withdrawn") is None
