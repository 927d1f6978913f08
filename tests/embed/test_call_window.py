"""The calls in flight are limited by the time that they take to apply."""

import asyncio
import itertools
import time

import pytest

import raftd
from raftd.consensus.pending import HOLD_ELECTIONS, FutureClient
from raftd.objects.apply import costs
from raftwire.errors import AdminError
from tests.embed.test_batches import commands, together
from tests.harness.processes import wait_for

_clock = [0.0]


class Worker(raftd.Replicated):
    def __init__(self):
        self.done = 0

    @raftd.replicated
    def work(self, seconds):
        _clock[0] += seconds
        self.done += 1
        return self.done

    @raftd.replicated
    def cheap(self):
        self.done += 1


@pytest.fixture(autouse=True)
def only_work_takes_time(monkeypatch):
    monkeypatch.setattr(costs, "perf_counter", lambda: _clock[0])


@pytest.mark.sample(2)
@pytest.mark.parametrize("calls", ["batches", "alone", "mixed", "version 1"])
def test_slow_calls_are_applied_in_short_turns_and_in_order(start, calls):
    cluster = start(Worker, **({"max_cluster_version": 1} if calls == "version 1" else {}))
    worker, node, seen = cluster[1], cluster.node(1), [1]
    worker.cheap()
    seconds = node._node._config.election_timeout / 8 / 16
    alone = worker.work.options(timeout=29)
    methods = {"alone": [alone], "mixed": [alone, worker.work, worker.work]}.get(calls)
    methods = itertools.islice(itertools.cycle(methods or [worker.work]), 80)

    async def observe():
        while seen[-1] < 81:
            await asyncio.sleep(0)
            seen.append(worker.done)

    _, *results = together(node, observe(), *(method.aio(seconds) for method in methods))
    assert results == list(range(2, 82))
    assert max(after - before for before, after in itertools.pairwise(seen)) <= 16


def test_cheap_calls_share_one_entry_beside_a_slow_method(start):
    cluster = start(Worker)
    worker, node = cluster[1], cluster.node(1)
    worker.work(0)
    together(node, worker.work.aio(60), worker.cheap.aio())
    before = commands(node)
    together(node, *(worker.cheap.aio() for _ in range(200)))
    assert (commands(node), worker.done) == (before + 1, 203)


def test_a_call_behind_a_full_window_has_its_own_timeout_and_is_never_sent(start):
    cluster = start(Worker, call_timeout=600)
    worker, node = cluster[1], cluster.node(1)
    worker.work(60)
    consensus, held = node._node._running().consensus, []
    propose, consensus.propose = consensus.propose, lambda *proposal: held.append(proposal)

    async def run():
        first = asyncio.gather(*(worker.work.aio(60) for _ in range(8)))
        cancelled = asyncio.create_task(worker.work.options(timeout=599).aio(0))
        await asyncio.sleep(0)
        cancelled.cancel()
        with pytest.raises(AdminError) as late:
            await worker.work.options(timeout=0.01).aio(0)
        consensus.propose = propose
        (proposal,) = held
        propose(*proposal)
        return late.value.outcome, await first, await worker.work.aio(0)

    # The cancelled call is still applied.
    assert node._wait(run()) == ("not_applied", list(range(2, 10)), 11)


def test_closing_sends_the_calls_that_wait_for_the_window(start):
    cluster = start(Worker)
    worker, node = cluster[1], cluster.node(1)
    worker.cheap()
    results = together(node, *(worker.work.aio(60) for _ in range(30)), node._node.close())
    assert results[:-1] == list(range(2, 32))


@pytest.mark.parametrize("kind", ["proposal", "read"])
def test_a_stall_before_its_first_turn_refuses_no_request(start, kind):
    """The retry of a refused call would come after later calls."""
    node = start().node(1)
    node.propose(b"first")
    consensus = node._node._running().consensus

    async def run():
        client = FutureClient()
        if kind == "read":
            refused = consensus.read(client, 0, None, 60)
        else:
            refused = consensus.propose(client, 0, b"second", "", 60)
        end = time.monotonic() + (HOLD_ELECTIONS + 1) * consensus.election_timeout
        wait_for("the end of the stall", lambda: time.monotonic() > end)
        consensus._timer.cancel()
        consensus._tick()  # As if it had been due in this round of the event loop.
        return await client.result(refused)

    assert node._wait(run())
