"""Whom a leader asks to take over, and how often."""

from unittest.mock import Mock

import pytest

from raftd.consensus.causes import write_refusal
from raftd.consensus.sync import Lag
from raftd.duties.handover import Handover
from raftd.transport.links import SILENT_CHECKS

FULL = write_refusal("full", "")


class Leader:
    """Node 1, which has no snapshot for voter 3. Nodes 4 and 5 are learners."""

    def __init__(self):
        self.unreached = {2: set(), 3: set(), 4: set()}
        self.refusals, self.applied, self.missing, self.now = {}, {}, set(), 0
        self.unserved, self.lagging, self.new_voters = [3], {3}, {2, 3}
        self.node = node = Mock(id=1)
        node.raft.lead_transferee, node.raft.prs.ids = 0, lambda: range(1, 6)
        node.loop.time, node.call = lambda: self.now, lambda action: action()
        node.cluster.reachable = lambda member: member not in self.missing
        node.cluster.sync.unserved = lambda: self.unserved
        node.cluster.sync.lagging = lambda _: dict.fromkeys(self.lagging, Lag("lags"))
        node.cluster.best_successor = self._best
        self._handover = Handover(node)

    def _best(self, among, old):
        return min(among & ({2, 3} if old else self.new_voters) - self.missing, default=0)

    def asks(self, checks=5):
        """Return the targets of so many checks."""
        asked = []
        self.node.raw.transfer_leader = asked.append
        for _ in range(checks):
            self._handover.check(self.unreached, self.refusals, self.applied)
        return asked


@pytest.mark.parametrize(
    ("facts", "asked"),
    [
        ({}, [2]),
        ({"unserved": [3, 4]}, [2]),
        ({"new_voters": {3}}, [2]),
        ({"new_voters": {3}, "refusals": {1: FULL}}, [2]),
        ({"refusals": {1: FULL, 2: FULL}}, []),
        ({"lagging": {2, 3}}, []),
        ({"refusals": {2: FULL}}, []),
        ({"unreached": {2: {3}}}, []),
    ],
)
def test_an_able_voter_is_asked_once(facts, asked):
    leader = Leader()
    vars(leader).update(facts)
    assert leader.asks() == asked


@pytest.mark.parametrize(
    "change",
    [
        {"now": 301},
        {"applied": {3: 9}},
        {"missing": {2}},
        {"unreached": {2: set()}},
        {"unreached": {2: {4}}},
        {"refusals": {2: FULL}},
    ],
)
def test_it_gets_another_turn_after_a_change(change):
    leader = Leader()
    leader.unreached[2] = {5}
    assert leader.asks() == [2]
    vars(leader).update(change)
    asked, leader.missing, leader.refusals = leader.asks(), set(), {}
    assert asked + leader.asks() == [2]


def test_neither_a_lagging_voter_nor_a_learner_counts_for_reaching_more_members():
    leader = Leader()
    leader.missing, leader.unreached[2], leader.unserved = {5}, {5}, []
    assert leader.asks() == []
    leader.unserved = [3]
    assert leader.asks() == [2]


def outranked(missing):
    """Return a leader whose links to `missing` are down, while voter 2 reaches all."""
    leader = Leader()
    leader.missing, leader.unserved = missing, []
    return leader


@pytest.mark.parametrize("missing", [{5}, {4, 5}])
def test_a_voter_that_reaches_a_silent_member_takes_over_soon(missing):
    assert outranked(missing).asks(5) == [2]


@pytest.mark.parametrize("learner_misses", [{5}, set()])
def test_one_frame_of_a_stalled_member_to_another_voter_moves_nothing(learner_misses):
    leader = outranked({5})
    leader.unreached[4] = learner_misses
    for _ in range(3):
        leader.unreached[2] = set()
        assert leader.asks(SILENT_CHECKS + 1) == []  # The first check only notes the frame.
        leader.unreached[2] = {5}
        assert leader.asks(1) == []


@pytest.mark.parametrize("slow", [3, 4])
def test_a_member_that_still_reports_has_time_to_accept_a_new_link(slow):
    leader = outranked({slow})
    for _ in range(3):
        leader.missing = {slow}
        assert leader.asks(19) == []
        leader.missing = set()
        assert leader.asks(1) == []
    leader.missing = {slow}
    assert leader.asks(20) == [2]  # The link may work in one direction only.


def test_a_late_report_does_not_end_that_time():
    leader = outranked({4})
    for _ in range(3):
        assert leader.asks(4) == []
        del leader.unreached[4]
        assert leader.asks(2) == []
        leader.unreached[4] = set()


def test_a_dead_member_does_not_end_that_time():
    leader = outranked({4, 5})
    leader.unreached[2] = {5}
    assert leader.asks(19) == []


def test_that_time_begins_anew_in_each_term_as_leader():
    leader = outranked({4})
    for leads in (True, False, True):
        leader.node.is_leader = leads
        assert leader.asks(19) == []


def test_voters_that_lag_in_turn_do_not_prolong_that_time():
    leader = outranked({4})
    leader.unreached[4] = {1, 4}  # Only the voters reach more.
    for lagging in (2, 3, 2):
        leader.lagging = {lagging}
        assert leader.asks(6) == []
    leader.lagging = {3}
    assert leader.asks(5) == [2]
