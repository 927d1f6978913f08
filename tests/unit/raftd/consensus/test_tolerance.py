"""Which changes of the voters are safe, and the words for those that are not."""

import pytest

from raft.eraftpb import ConfState
from raftd.consensus.causes import write_refusal
from raftd.consensus.facts import Facts, MemberStatus
from raftd.consensus.health import judge, why_no_leader
from raftd.consensus.sync import Lag
from raftd.consensus.tolerance import obstacles, own_problems, repairs

STABLE = ConfState(voters=[1, 2, 3], learners=[4, 5, 6])
JOINT = ConfState(voters=[4, 5, 6], voters_outgoing=[1, 2, 3])
BEHIND, FULL = Lag("is behind"), write_refusal("its disk is full", "free space")


def facts(**changes):
    given = {"node_id": 1, "term": 3, "status": MemberStatus.MEMBER, "config": STABLE, "leader": 1}
    return Facts(**(given | changes))


@pytest.mark.parametrize(
    ("changes", "proposed", "waits_for"),
    [
        ({}, {4, 5, 6}, []),
        ({"unreached": {4: {5, 6}, 5: {6}}}, {4, 5, 6}, [5, 6]),
        # They would be a majority, but a new voter must add to their strength.
        ({"unreached": {5: {6}}}, {4, 5, 6}, [6]),
        ({"refusals": {4: FULL}}, {1, 2, 3, 4}, [4]),
        ({"differing": [4]}, {1, 2, 3, 4}, [4]),
        ({"incomplete": [4]}, {1, 2, 3, 4}, [4]),
        # The joint configuration would not survive the leader, whereas both halves would.
        ({"unreached": {2: {4, 5, 6}, 3: {4, 5, 6}}}, {4, 5, 6}, [2, 3]),
        ({"lagging": {3: BEHIND}}, {1, 3}, [3]),
        # A member that is in trouble can be removed or replaced.
        ({"lagging": {3: BEHIND}}, {1, 2}, []),
        ({"unreached": {2: {3}}}, {1, 3}, []),
        ({"unreached": {2: {3}}}, {1, 2}, []),
        ({"missing": {3: "down"}}, {1, 2, 4}, []),
        ({"refusals": dict.fromkeys((1, 2, 3), FULL)}, {4, 5, 6}, []),
        # A change of the learners waits for nothing.
        ({"refusals": dict.fromkeys((1, 2, 3), FULL)}, {1, 2, 3}, []),
        # Once joint, a majority of the new voters is enough.
        ({"config": JOINT, "missing": {6: "down"}}, {4, 5, 6}, []),
        ({"config": JOINT, "missing": {6: "down"}, "unreached": {4: {5}}}, {4, 5, 6}, [5, 6]),
    ],
)
def test_a_change_waits_for_the_members_that_make_it_unsafe(changes, proposed, waits_for):
    assert list(obstacles(facts(**changes), proposed)) == waits_for


def test_only_nodes_that_may_be_down_are_to_be_started():
    missing = dict.fromkeys((2, 3, 4), "no answer")
    advice = repairs(own_problems(facts(missing=missing, remedies={3: "node 3 runs: see to it"})))
    assert advice.startswith("start nodes 2, 4 if they are down")
    assert advice.endswith(";\nnode 3 runs: see to it")


def test_a_learner_without_a_leader_refers_to_the_incomplete_voter():
    config = ConfState(voters=[2], learners=[1])
    problem = why_no_leader(facts(config=config, leader=0, incomplete=[2]))
    assert "`raftctl health` on node 2" in problem.advice


@pytest.mark.parametrize(
    ("missing", "finalizing", "aborts"),
    [
        ((4, 5), (), True),
        ((4, 5), (1,), True),
        ((3, 4, 5), (1,), False),
        ((4, 5), (2, 3), False),
        ((2, 3), (), False),
        ((2, 3, 4, 5), (), False),
    ],
)
def test_an_abort_is_advised_only_if_it_can_succeed(missing, finalizing, aborts):
    found = judge(
        facts(config=JOINT, leader=0, missing=dict.fromkeys(missing, "down"), finalizing=finalizing)
    )
    advice = found.reasons[0].advice
    assert ("member abort" in advice, "raftctl-recover" in advice) == (aborts, not aborts)
    assert not any("member replace" in reason.advice for reason in found.reasons)


@pytest.mark.parametrize("leader", [0, 1])
@pytest.mark.parametrize("wrong", [{"differing": [3]}, {"outvoted": {3: 7}}])
def test_a_voter_whose_data_differs_counts_for_an_abort(leader, wrong):
    missing = dict.fromkeys((2, 4, 5), "down")
    advice = judge(facts(config=JOINT, leader=leader, missing=missing, **wrong)).reasons[0].advice
    assert "member abort" in advice
    assert "raftctl-recover" not in advice
