"""Calls that share a log entry behave as if each had its own."""

import asyncio
import itertools

import pytest

import raftd
from raftd.embed import batcher
from raftd.objects.apply.machine import ObjectMachine
from raftd.objects.format.batch import BATCH_FEATURE, EMPTY_BATCH
from raftwire.errors import AdminError, Code
from tests.embed.faults import lose_the_answer


class Ledger(raftd.Replicated):
    def __init__(self):
        self.total = 0
        self.entries = raftd.ReplicatedDict()
        self.jobs = raftd.ReplicatedQueue()

    @raftd.replicated
    def add(self, amount, padding=0):
        self.total += amount
        self.entries[str(self.total)] = amount
        if amount < 0:
            raise ValueError(amount)
        return [self.total, "x" * padding]

    @raftd.replicated
    def recurse(self, levels):
        levels[0] -= 1
        self.total += 1
        return self.recurse(levels) if levels[0] else self.total

    @raftd.replicated
    def echo(self, value=None):
        return value


def together(node, *calls):
    """Make calls in one turn of the node's event loop; return their results or exceptions."""

    async def run():
        return await asyncio.gather(*calls, return_exceptions=True)

    return node._wait(run())


def commands(node):
    """Return the number of idempotency keys that the cluster has, one for each command."""
    return len(node._node._running().applier.sessions)


def test_each_call_has_its_own_transaction_result_and_revision(start):
    cluster = start(Ledger)
    ledger, node = cluster[1], cluster.node(1)
    ledger.echo()
    watch, before = raftd.Watch(ledger.entries), commands(node)
    first, failed, second, *values = together(
        node,
        *(ledger.add.aio(amount) for amount in (5, -1, 2)),
        ledger.echo.aio(),
        ledger.echo.aio(value={1: "a\nb", "$raftd": []}),
        ledger.entries.set.aio("0", {2: 3}),
    )
    assert commands(node) == before + 1
    assert (first, repr(failed), second) == ([5, ""], "ValueError(-1)", [7, ""])
    assert values == [None, {1: "a\nb", "$raftd": []}, None]
    changes = list(itertools.islice(watch, 3))
    assert changes[0].revision < changes[1].revision < changes[2].revision
    assert next(raftd.Watch(ledger.entries, since=changes[0].revision)) == changes[1]

    cluster.restart(1)
    cluster[1].entries["!"] = 1
    assert cluster[1].entries.copy() == {"5": 5, "7": 2, "0": {2: 3}, "!": 1}
    assert next(raftd.Watch(cluster[1], since=changes[2].revision)).revision > changes[2].revision
    cluster.restart(1)
    assert list(cluster[1].entries) == ["5", "7", "0", "!"]


def test_calls_keep_their_order_and_deliveries_have_their_own_receipts(start):
    cluster = start(Ledger)
    jobs, node = cluster[1].jobs, cluster.node(1)
    jobs.put(0)
    puts = [jobs.put.options(idempotency_key=f"{n}" if n % 290 == 0 else None) for n in range(600)]
    together(node, *(puts[n].aio(n) for n in range(1, 600)))
    assert list(jobs) == list(range(600))
    deliveries = together(node, *(jobs.take.aio() for _ in range(20)))
    assert len({delivery.receipt for delivery in deliveries}) == jobs.unacknowledged() == 20


def test_long_results_and_refusals_concern_only_their_own_call(start):
    cluster = start(Ledger, max_entry_bytes=4096)
    ledger, node = cluster[1], cluster.node(1)
    ledger.echo()
    paddings = [0, 40_000, 40_000, 100_000, 0]
    results = together(node, *(ledger.add.aio(1, padding) for padding in paddings))
    assert [(total, len(text)) for total, text in results] == list(enumerate(paddings, 1))
    results = together(node, ledger.add.aio(1), ledger.echo.aio("x" * 5000), ledger.add.aio(1))
    assert (results[0][0], results[1].code, results[2][0]) == (6, Code.TOO_LARGE, 7)


@pytest.mark.long
def test_endless_recursion_fails_alone_and_reloads_nothing(start):
    cluster = start(Ledger)
    ledger, node = cluster[1], cluster.node(1)
    ledger.echo()
    tables = ledger._raftd.state.tables
    deep, endless, last = together(
        node, ledger.recurse.aio([600]), ledger.recurse.aio([-1]), ledger.add.aio(1)
    )
    assert (deep, endless.code, last[0], ledger.total) == (600, Code.REFUSED, 601, 601)
    assert ledger._raftd.state.tables is tables


def test_a_cancelled_caller_does_not_disturb_the_others(start):
    cluster = start(Ledger)
    ledger = cluster[1]
    ledger.echo()

    async def run():
        first, second = (asyncio.create_task(ledger.echo.aio(n)) for n in (1, 2))
        await asyncio.sleep(0)
        first.cancel()
        return await second

    assert together(cluster.node(1), run()) == [2]


def test_a_burst_is_applied_over_several_turns_of_the_event_loop(start, monkeypatch):
    monkeypatch.setattr(batcher, "_CALLS_MAX", 5)
    monkeypatch.setattr(batcher, "_IN_FLIGHT_MAX", 10)
    cluster = start(raftd.ReplicatedCounter)
    counter, seen = cluster[1], [0]
    counter.add(0)

    async def observe():
        while seen[-1] < 100:
            await asyncio.sleep(0)
            seen.append(counter.value)

    totals = together(cluster.node(1), observe(), *(counter.add.aio() for _ in range(100)))
    assert totals[1:] == list(range(1, 101))
    assert max(after - before for before, after in itertools.pairwise(seen)) <= 10


@pytest.mark.sample(1)
@pytest.mark.parametrize("end", ["timeout", "close"])
def test_calls_that_wait_behind_others_end_too(start, monkeypatch, end):
    monkeypatch.setattr(batcher, "_CALLS_MAX", 1)
    monkeypatch.setattr(batcher, "_IN_FLIGHT_MAX", 1)
    cluster = start(raftd.ReplicatedCounter, 2, call_timeout=1 if end == "timeout" else 600)
    counter, node = cluster[1], cluster.node(1)
    counter.add.options(timeout=600)(0)
    cluster.kill(2)
    calls = [node._node._access.submit(counter.add.aio()) for _ in range(200)]
    if end == "close":
        cluster.kill(1)
    assert {type(call.exception(60)) for call in calls} == {AdminError}
    assert calls[-1].exception().outcome == "not_applied"


@pytest.mark.parametrize("applied", [True, False])
def test_calls_of_a_batch_with_an_unknown_outcome_run_once(start, applied):
    cluster = start(Ledger)
    ledger, node = cluster[1], cluster.node(1)
    ledger.echo()
    send_late = lose_the_answer(node, applied=applied)
    paddings = [0, 40_000, 40_000, 0]
    results = together(node, *(ledger.add.aio(1, padding) for padding in paddings))
    assert sorted(total for total, _ in results) == [1, 2, 3, 4]
    assert [len(text) for _, text in results] == paddings
    if applied:
        send_late()
    else:
        with pytest.raises(AdminError, match="used for another command"):
            send_late()
    assert ledger.total == 4


@pytest.mark.parametrize("arrives", ["before", "after"])
def test_the_key_in_an_error_repeats_one_call_of_a_batch(start, arrives):
    cluster = start(Ledger)
    ledger, node = cluster[1], cluster.node(1)
    ledger.echo()
    send_late = lose_the_answer(node, applied=None)
    errors = together(node, ledger.add.aio(1), ledger.add.aio(10))
    assert [error.outcome for error in errors] == ["unknown", "unknown"]
    key = errors[1].details["idempotency_key"]
    if arrives == "before":
        send_late()
    expected = [11 if arrives == "before" else 10, ""]
    with raftd.ObjectClient(cluster.socket(1)) as client:
        remote = client.connect(Ledger()).add.options(idempotency_key=key)
        assert remote(10) == asyncio.run(remote.aio(10)) == expected
    assert ledger.add.options(idempotency_key=key)(10) == expected
    with pytest.raises(AdminError, match="used for another command"):
        ledger.add.options(idempotency_key=key)(20)
    if arrives == "after":
        with pytest.raises(AdminError, match="used for another command"):
            send_late()
    assert ledger.total == expected[0]


@pytest.mark.parametrize("timeout", [None, 20], ids=["batch", "alone"])
def test_a_repetition_that_fails_does_not_say_that_the_call_was_not_applied(start, timeout):
    cluster = start(Ledger)
    ledger, node = cluster[1], cluster.node(1)
    ledger.echo()
    send_late = lose_the_answer(node, applied=None)
    with pytest.raises(AdminError) as first:
        ledger.add.options(timeout=timeout)(1)
    key = first.value.details["idempotency_key"]
    if timeout is None:
        ledger.add.options(idempotency_key=key)(1)
    else:
        send_late()

    consensus = node._node._running().consensus
    propose = consensus.propose

    def refuse_calls(client, request_id, data, *rest):
        if data == EMPTY_BATCH:
            return propose(client, request_id, data, *rest)
        return AdminError(Code.NO_LEADER, "no leader", retryable=False)

    consensus.propose = refuse_calls
    with pytest.raises(AdminError) as second:
        ledger.add.options(idempotency_key=key)(1)
    assert (second.value.outcome, ledger.total) == ("unknown", 1)
    assert second.value.details["idempotency_key"] == key


def test_a_full_disk_does_not_refuse_a_delete_for_the_set_beside_it(start):
    cluster = start(Ledger)
    entries, node = cluster[1].entries, cluster.node(1)
    entries["old"] = 1
    full = AdminError(Code.QUOTA, "full", retry_after_ms=3_600_000)
    consensus = node._node._running().consensus
    propose = consensus.propose

    def refuse_sets(client, request_id, data, *rest):
        return full if b"entries.set" in data else propose(client, request_id, data, *rest)

    consensus.propose = refuse_sets
    assert together(node, entries.set.aio("new", 2), entries.pop.aio("old")) == [full, 1]


def test_calls_go_alone_while_a_member_lacks_batches(start, monkeypatch):
    features = ObjectMachine.features
    monkeypatch.setattr(ObjectMachine, "features", lambda self: features(self) - {BATCH_FEATURE})
    cluster = start(Ledger)
    ledger, node = cluster[1], cluster.node(1)
    ledger.echo()
    before = commands(node)
    assert together(node, ledger.echo.aio(1), ledger.echo.aio(2)) == [1, 2]
    assert commands(node) == before + 2


@pytest.mark.parametrize("calls", [b"1", b'["add",1,{}]', b'["add",1,{},[1]],["add",1,{},[1],1]'])
def test_a_malformed_batch_changes_nothing(start, calls):
    cluster = start(Ledger)
    with pytest.raises(AdminError, match="each part of a batch"):
        cluster.node(1).propose(EMPTY_BATCH.replace(b"[]", b"[%b]" % calls, 1))
    assert (cluster[1].total, cluster.running) == (0, [1])


def test_no_batch_is_proposed_at_cluster_version_1(start):
    cluster = start(raftd.ReplicatedCounter, max_cluster_version=1)
    for command in (EMPTY_BATCH, b'["@batch", [1], {}, []]'):
        with pytest.raises(AdminError, match="needs cluster version 2"):
            cluster.node(1).propose(command)
    assert together(cluster.node(1), cluster[1].add.aio(), cluster[1].add.aio()) == [1, 2]


@pytest.mark.long
def test_concurrent_calls_run_once_through_changes_of_leader(start):
    cluster = start(raftd.ReplicatedCounter, 3)
    counter, totals, stop = cluster[1], [], []

    async def count():
        while not stop:
            totals.append(await counter.add.aio())
            await asyncio.sleep(0.02)

    async def run():
        await asyncio.gather(*(count() for _ in range(10)))

    running = cluster.node(1)._node._access.submit(run())
    for _ in range(2):
        cluster.partition(old := cluster.leader())
        cluster.wait_for(lambda old=old: cluster.leader() != old)
        cluster.heal()
        enough = len(totals) + 30
        cluster.wait_for(lambda enough=enough: len(totals) > enough)
    stop.append(True)
    running.result()
    cluster.sync()
    assert sorted(totals) == list(range(1, cluster[3].value + 1))
