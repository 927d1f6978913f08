"""Admission under overload, with a simulated clock and a simulated cluster behind the proposals."""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import Any, cast

import pytest

from raft import ReadState
from raftd.consensus.admission import Admission
from raftd.consensus.append_window import AppendWindow
from raftd.consensus.cluster_view import ClusterView
from raftd.consensus.context import Counters, NodeContext
from raftd.consensus.pending import Query
from raftd.consensus.proposals import Proposals
from raftd.consensus.reads import Reads
from raftd.consensus.throttle import Throttle
from raftd.state_machine.applier import Applied, ApplyOutcome, EntryKind
from raftwire import AdminError, Code
from raftwire.errors import Outcome as Fate

STEP = 0.01
TIMEOUT = 1.0
MIB = 1 << 20


class SimulatedCluster:
    """A leader whose cluster commits ``capacity`` proposals a second, after ``latency``."""

    def __init__(self, capacity: float, latency: float = 0.005, **limits: int) -> None:
        self.now = 50.0
        self.capacity = capacity
        self.latency = latency
        self.took: list[tuple[float, float]] = []
        """The time and the latency of each answer."""
        self.refusals: list[AdminError] = []
        self.failed: list[AdminError] = []
        self._budget = 0.0
        self._taken: dict[int, float] = {}
        self._request = 0
        self.raft = SimpleNamespace(term=2, leader_id=1, lead_transferee=0)
        settings = {
            "election_timeout": TIMEOUT,
            "max_entry_bytes": 2 * MIB,
            "max_pending": 10_000,
            "max_pending_bytes": 64 * MIB,
            "max_apply_lag": 0,
        }
        engine = SimpleNamespace(
            id=1,
            incarnation=9,
            config=SimpleNamespace(**settings | limits),
            raw=SimpleNamespace(propose_batch=lambda items: None),
            raft=self.raft,
            network=SimpleNamespace(reachable=lambda peer: False),
            loop=SimpleNamespace(time=lambda: self.now),
            clock=lambda: self.now,
            counters=Counters(),
            schedule=lambda: None,
            failed=False,
            closing=False,
            owner=SimpleNamespace(frees_space=lambda data, machine: False),
        )
        engine.append_window = AppendWindow(engine.raw)
        engine.throttle = Throttle(engine.raw, engine.loop.time)
        no_leader = AdminError(Code.NO_LEADER, "there is no leader")
        view = SimpleNamespace(
            outside=False,
            outvoted_at=0,
            quorum_linked=True,
            expired_error=lambda timeout, now: no_leader,
            unknown_error=lambda: no_leader,
        )
        self.proposals = Proposals(cast("NodeContext", engine), cast("ClusterView", view))

    # -- the client ----------------------------------------------------------------------------

    def proposal_applied(self, request_id: int, applied: Applied) -> None:
        """Record the latency."""
        self.took.append((self.now, self.now - self._taken.pop(request_id)))

    def request_failed(self, request_id: int, error: AdminError) -> None:
        """Record the error."""
        self.failed.append(error)

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        """Do nothing: there are no reads."""

    def propose(self, data: bytes = b"x") -> AdminError | None:
        """Propose data; return the refusal."""
        self._request += 1
        self._taken[self._request] = self.now
        refused = self.proposals.propose(self, self._request, data, "", 30.0)
        if refused is not None:
            self.refusals.append(refused)
        return refused

    # -- time ----------------------------------------------------------------------------------

    def run(self, seconds: float, rate: float, burst: int = 0) -> None:
        """Let time pass with ``rate`` proposals a second, and ``burst`` at the beginning."""
        due = float(burst)
        for _ in range(round(seconds / STEP)):
            self.now += STEP
            due += rate * STEP
            for _ in range(int(due)):
                self.propose()
            due -= int(due)
            self.proposals.turn()
            self.proposals.update_window()
            self.proposals.expire(self.now)
            self._answer()

    def _answer(self) -> None:
        self._budget = min(self._budget + self.capacity * STEP, self.capacity * STEP + 1)
        pending = self.proposals.waiting.pending
        ready = []
        for sequence, proposal in pending.items():
            if self._budget < 1 or self.now - proposal.started < self.latency:
                break
            self._budget -= 1
            ready.append(_applied(sequence))
        self.proposals.answer(ready)

    def waits(self, since: float) -> list[float]:
        """Return the latencies of answers after ``since``, in ascending order."""
        return sorted(took for when, took in self.took if when > since)

    def leaderless(self) -> None:
        """Remove the leader."""
        self.raft.leader_id = 0

    def led(self) -> None:
        """Make this node the leader."""
        self.raft.leader_id = 1
        self.proposals.new_leader()


def _applied(sequence: int) -> Applied:
    return Applied(
        sequence, 2, EntryKind.PROPOSAL, 1, 9, sequence, ApplyOutcome.APPLIED, b"", False, sequence
    )


@pytest.mark.sample(1)
@pytest.mark.parametrize("capacity", [3_000, 8_000])
def test_at_twice_the_capacity_latency_is_bounded_and_the_capacity_is_used(capacity: int) -> None:
    cluster = SimulatedCluster(capacity)
    cluster.run(2, capacity * 0.9)
    assert not cluster.refusals
    onset = cluster.now
    cluster.run(5, 2 * capacity)
    waits = cluster.waits(onset)
    # This includes the beginning, before the overload is detected.
    assert waits[int(len(waits) * 0.99)] < 0.2 * TIMEOUT
    assert waits[-1] < 0.35 * TIMEOUT
    assert len(waits) > 0.97 * capacity * 5
    assert len(cluster.refusals) > 0.9 * capacity * 5
    for refused in cluster.refusals:
        assert refused.code == Code.OVERLOADED
        assert refused.outcome is Fate.NOT_APPLIED
        assert refused.retry_after_ms >= 100
        assert refused.details["limit"] == "window"
    # After the overload there are no refusals.
    cluster.run(1.5, 0)
    count, after = len(cluster.refusals), cluster.now
    cluster.run(2, capacity * 0.9)
    assert len(cluster.refusals) == count
    assert cluster.waits(after)[-1] < 0.05


@pytest.mark.sample(1)
@pytest.mark.parametrize("capacity", [3_000, 8_000])
def test_the_rate_after_an_overload_is_the_rate_before(capacity: int) -> None:
    cluster = SimulatedCluster(capacity)
    cluster.run(2, capacity * 0.9)
    before = len(cluster.waits(cluster.now - 1))
    assert cluster.proposals.window == 10_000
    cluster.run(5, 2 * capacity)
    assert 256 <= cluster.proposals.window < 0.2 * capacity
    ended, refused = cluster.now, len(cluster.refusals)
    cluster.run(0.5, capacity * 0.9)
    # There are refusals until the queue is shorter than the window.
    assert len(cluster.refusals) - refused < 0.02 * capacity
    cluster.run(0.5, capacity * 0.9)
    assert len(cluster.waits(ended)) > 0.99 * before
    refused = len(cluster.refusals)
    cluster.run(1, capacity * 0.9)
    assert cluster.proposals.window == 10_000
    assert len(cluster.refusals) == refused
    assert cluster.waits(cluster.now - 1)[-1] < 0.05


def test_a_short_burst_is_accepted() -> None:
    cluster = SimulatedCluster(20_000)
    cluster.run(0.5, 0, burst=2_000)
    cluster.run(1, 100)
    cluster.run(0.5, 0, burst=2_000)
    assert not cluster.refusals
    assert len(cluster.took) == 4_100


def test_a_long_latency_between_hosts_is_no_overload() -> None:
    # Two round trips of 90 ms: more than the usual target, with 1,350 pending proposals.
    cluster = SimulatedCluster(20_000, latency=0.18)
    cluster.run(0.5, 1_000)
    cluster.run(10, 7_500)
    assert not cluster.refusals


def test_a_slower_cluster_has_a_shorter_queue() -> None:
    cluster = SimulatedCluster(8_000)
    cluster.run(2, 7_000)
    cluster.capacity = 1_000
    cluster.run(5, 7_000)
    began = cluster.now
    cluster.run(3, 7_000)
    # The smallest window takes a quarter of a second at this rate.
    assert cluster.waits(began)[-1] < 0.35


def test_an_election_is_no_overload() -> None:
    cluster = SimulatedCluster(8_000)
    cluster.run(2, 4_000)
    cluster.capacity = 0  # There is no leader; pending proposals wait.
    cluster.run(1.5, 0)
    cluster.capacity = 8_000
    cluster.run(2, 4_000)
    assert not cluster.refusals


class Readers:
    """A node whose leader confirms ``capacity`` reads a second, after ``latency``."""

    def __init__(self, capacity: float, latency: float = 0.005) -> None:
        self.now = 50.0
        self.capacity = capacity
        self.latency = latency
        self.took: list[float] = []
        self.refusals: list[AdminError] = []
        self._asked: list[tuple[float, bytes]] = []
        self._began: dict[int, float] = {}
        self._budget = 0.0
        engine = SimpleNamespace(
            id=1,
            incarnation=9,
            config=SimpleNamespace(election_timeout=TIMEOUT, max_pending=10_000),
            raw=SimpleNamespace(read_index=lambda it: self._asked.append((self.now, it))),
            raft=SimpleNamespace(leader_id=1, raft_log=SimpleNamespace(applied=1)),
            network=SimpleNamespace(),
            loop=SimpleNamespace(time=lambda: self.now),
            clock=lambda: self.now,
            counters=Counters(),
            schedule=lambda: None,
            failed=False,
            closing=False,
        )
        view = SimpleNamespace(outside=False, outvoted_at=0, quorum_linked=True)
        self.reads = Reads(cast("NodeContext", engine), cast("ClusterView", view))

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        """Record the latency."""
        self.took.append(self.now - self._began.pop(request_id))

    def run(self, seconds: float, rate: float) -> None:
        """Let time pass with ``rate`` reads a second."""
        due = 0.0
        for _ in range(round(seconds / STEP)):
            self.now += STEP
            due += rate * STEP
            for _ in range(int(due)):
                number = len(self.took) + len(self.refusals) + len(self._began)
                self._began[number] = self.now
                refused = self.reads.read(cast("Any", self), number, None, 10.0)
                if refused is not None:
                    del self._began[number]
                    self.refusals.append(refused)
            due -= int(due)
            self.reads.expire(self.now)
            self.reads.turn()
            self.reads.recount()
            self.reads.update_window()
            self._budget = min(self._budget + self.capacity * STEP, self.capacity * STEP)
            while self._asked and self._budget > 0 and self.now - self._asked[0][0] >= self.latency:
                before = len(self.took)
                self.reads.answer([ReadState(1, self._asked.pop(0)[1])])
                self._budget -= len(self.took) - before


def test_the_latency_of_reads_is_bounded_at_twice_the_capacity() -> None:
    node = Readers(8_000)
    node.run(2, 7_000)
    assert not node.refusals
    node.took.clear()
    node.run(5, 16_000)
    waits = sorted(node.took)
    assert waits[int(len(waits) * 0.99)] < 0.2 * TIMEOUT
    assert len(waits) > 0.95 * 8_000 * 5
    assert all(refused.code == Code.OVERLOADED for refused in node.refusals)
    assert "reads wait" in node.refusals[0].message
    assert len(node.refusals) > 30_000
    node.run(1.5, 0)
    node.refusals.clear()
    node.run(1, 7_000)
    assert not node.refusals


def test_a_leader_that_answers_late_is_still_heard() -> None:
    node = Readers(8_000, latency=1.3 * TIMEOUT)
    node.run(4 * TIMEOUT, 10)
    assert max(node.took) < 1.5 * TIMEOUT


def test_refusals_are_created_once_for_each_window() -> None:
    # Under overload most answers are refusals, so they are created and encoded once.
    admission = Admission("proposals", TIMEOUT)
    admission.update(10.0, 0, 5_000, 9.0)
    assert admission.window == 256
    assert admission.refusal(5_000) is admission.refusal(5_001)
    admission.update(10.1, 50, 5_000, 9.0)
    assert admission.refusal(5_000).details["value"] == "5000"
    admission.update(11.05, 50, 0, math.inf)
    assert admission.window == 256
    admission.update(12.2, 50, 0, math.inf)
    assert admission.window > 10**9


def test_bytes_that_wait_for_a_leader_are_bounded() -> None:
    cluster = SimulatedCluster(1_000, max_pending_bytes=4 * MIB)
    cluster.leaderless()
    large = bytes(MIB)
    assert [cluster.propose(large) for _ in range(4)] == [None] * 4
    refused = cluster.propose(large)
    assert refused is not None
    assert refused.code == Code.OVERLOADED
    assert refused.details == {
        "limit": "max_pending_bytes",
        "value": str(4 * MIB),
        "cap": str(4 * MIB),
    }
    cluster.led()
    cluster.run(0.1, 0)
    assert cluster.propose(large) is None
    cluster.run(0.1, 0)
    assert len(cluster.took) == 5


def test_proposals_that_time_out_free_their_bytes() -> None:
    cluster = SimulatedCluster(1_000, max_pending_bytes=4 * MIB)
    cluster.leaderless()
    large = bytes(MIB)
    for _ in range(4):
        assert cluster.propose(large) is None
    assert cluster.propose(large) is not None
    cluster.run(3.1 * TIMEOUT, 0)
    assert [error.code for error in cluster.failed] == [Code.NO_LEADER] * 4
    assert cluster.propose(large) is None
