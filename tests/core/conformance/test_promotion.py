"""Learners that are promoted when they have caught up (thesis §4.2.1)."""

from __future__ import annotations

import pytest

from raft import (
    Progress,
    ProgressSet,
)
from raft.eraftpb import (
    AddLearnerNode,
    ConfChange,
    ConfState,
    MsgAppendResponse,
)
from tests.core.conformance.members import change, shape, shapes
from tests.harness.builders import (
    a_leader,
    a_member,
    v1,
)
from tests.harness.network import Loop, Network


def test_a_marked_learner_is_promoted_when_it_has_caught_up(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    for i in range(20):
        network.propose(1, b"%d" % i)
    network.add(4)
    network.propose_change(1, v1(AddLearnerNode, 4, promote_when_caught_up=True))
    network.tick(times=5)
    assert shapes(network) == {"(1 2 3 4)"}
    assert network[4].raft.prs.awaiting_promotion == frozenset()


def test_a_learner_whose_link_dropped_is_promoted_without_a_proposal() -> None:
    network = Network(1, 2, learners=[3])
    network.elect(1)
    network.add(4)
    network.propose_change(1, v1(AddLearnerNode, 4, promote_when_caught_up=True))
    network[1].node.report_unreachable(4)
    network.tick(times=6)
    assert shapes(network) == {"(1 2 4 | 3)"}


def test_a_learner_without_a_mark_is_not_promoted() -> None:
    network = Network(1, 2, learners=[3])
    network.elect(1)
    network.tick(times=60)
    assert shapes(network) == {"(1 2 | 3)"}


def test_several_marked_learners_are_promoted_together() -> None:
    network = Network(1)
    network.elect(1)
    for node_id in (2, 3):
        network.add(node_id)
    network.propose_members(1, ([1], [2, 3]), promote=[2, 3])
    network.tick(times=6)
    assert shapes(network) == {"(1 2 3)"}


def test_the_next_leader_promotes_a_marked_learner() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose_change(1, v1(AddLearnerNode, 4, promote_when_caught_up=True))
    network.tick(times=2)
    assert network[2].raft.prs.awaiting_promotion == {4}
    network.stop(1)
    network.elect(2)
    network.add(4)
    network.start(1)
    network.tick(times=6)
    assert shapes(network) == {"(1 2 3 4)"}


def test_marks_are_kept_in_snapshots_and_across_restarts() -> None:
    network = Network(1)
    network.elect(1)
    change(network, v1(AddLearnerNode, 4, promote_when_caught_up=True))
    network[1].restart()
    assert network[1].raft.prs.awaiting_promotion == {4}
    assert list(network[1].storage.snapshot(0, 0).metadata.conf_state.awaiting_promotion) == [4]


def test_a_slow_learner_is_not_promoted() -> None:
    leader = a_leader(voters=[1, 2], catch_up_round_ticks=4)
    leader.propose_change(v1(AddLearnerNode, 3, promote_when_caught_up=True))
    leader.receive(MsgAppendResponse, 2, index=3)
    index = leader.last_index
    for _ in range(12):
        # Each round takes 6 ticks, which is too long.
        leader.tick(6)
        leader.receive(MsgAppendResponse, 3, index=index)
        leader.propose(b"x")
        index = leader.last_index
        leader.receive(MsgAppendResponse, 2, index=index)
    assert shape(leader) == "(1 2 | 3)"
    rounds = leader.raft.prs.progress[3].catch_up
    assert rounds is not None
    assert rounds.round == 2  # After ten slow ones they are counted from 1 again.
    leader.receive(MsgAppendResponse, 3, index=index)
    for _ in range(4):
        leader.tick()
    leader.acknowledge_all(2, 3)
    assert shape(leader) == "(1 2 3)"
    assert leader.raft.prs.progress[3].catch_up is None


def test_an_inactive_learner_is_not_promoted() -> None:
    leader = a_leader(voters=[1, 2])
    leader.propose_change(v1(AddLearnerNode, 3, promote_when_caught_up=True))
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.receive(MsgAppendResponse, 3, index=3)
    leader.raft.prs.progress[3].recent_active = False
    leader.tick(3)
    assert leader.last_index == 3


def test_no_learner_is_promoted_while_another_change_is_pending() -> None:
    leader = a_leader(voters=[1, 2])
    leader.propose_change(v1(AddLearnerNode, 3, promote_when_caught_up=True))
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.propose_change(v1(AddLearnerNode, 4))
    leader.receive(MsgAppendResponse, 3, index=4)
    leader.tick(3)
    assert leader.last_index == 4
    leader.receive(MsgAppendResponse, 2, index=4)
    leader.tick(3)
    assert leader.last_index == 5


def test_no_learner_is_promoted_during_a_transfer() -> None:
    leader = a_leader(voters=[1, 2])
    leader.propose_change(v1(AddLearnerNode, 3, promote_when_caught_up=True))
    leader.acknowledge_all(2, 3)
    leader.node.transfer_leader(2)
    leader.tick(5)
    assert leader.last_index == 3


def test_voters_have_no_marks() -> None:
    # Node 3 was to become a learner marked for promotion. A rollback keeps it a voter.
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose_members(1, ([1, 2], [3]), auto_finalize=False, promote=[3])
    network.tick(1)
    network[1].node.propose_rollback()
    network.run()
    network.tick(times=2)
    assert shapes(network) == {"(1 2 3)"}
    assert network[1].raft.prs.awaiting_promotion == frozenset()
    leader = a_leader(voters=[1], learners=[2])
    leader.raft.prs.awaiting_promotion = frozenset([2])
    leader.raft.add_node(2)
    assert leader.raft.prs.awaiting_promotion == frozenset()


@pytest.mark.parametrize("restarted", [False, True])
def test_a_rollback_restores_the_marks(restarted: bool) -> None:
    # 4 and 5 are learners that never start; 4 is marked for promotion. The change removes 4 and
    # marks 5. The rollback restores both.
    network = Network(1, 2, 3)
    network.elect(1)
    change(network, v1(AddLearnerNode, 4, promote_when_caught_up=True))
    change(network, v1(AddLearnerNode, 5))
    network.propose_members(1, ([1, 2], [5]), auto_finalize=False, promote=[5])
    network.tick(2)
    joint = network[1].raft.prs
    assert joint.awaiting_promotion == {5}
    assert joint.awaiting_promotion_outgoing == {4}
    if restarted:
        for node_id in (1, 2, 3):
            network[node_id].restart()
        network.elect(1)
        assert network[1].raft.prs.awaiting_promotion_outgoing == {4}
    network[1].node.propose_rollback()
    network.run()
    network.tick(times=2)
    assert shapes(network) == {"(1 2 3 | 4 5)"}
    for node_id in (1, 2, 3):
        prs = network[node_id].raft.prs
        assert prs.awaiting_promotion == {4}
        assert not prs.awaiting_promotion_outgoing
    # The marked learner is promoted when it has caught up, the other one is not.
    for node_id in (4, 5):
        network.add(node_id)
    network.tick(times=6)
    assert shapes(network) == {"(1 2 3 4 | 5)"}


def test_a_finalized_change_sets_its_own_marks() -> None:
    network = Network(1, 2)
    network.elect(1)
    change(network, v1(AddLearnerNode, 4, promote_when_caught_up=True))
    change(network, v1(AddLearnerNode, 5))
    network.propose_members(1, ([1, 2], [5]), promote=[5])
    network.tick(times=2)
    prs = network[1].raft.prs
    assert prs.awaiting_promotion == {5}
    assert not prs.awaiting_promotion_outgoing


def test_a_learner_that_is_probed_is_not_promoted() -> None:
    leader = a_leader(voters=[1, 2], learners=[3])
    leader.raft.prs.awaiting_promotion = frozenset((3,))
    progress = leader.raft.prs.progress[3]
    progress.become_probe()
    leader.tick(3)
    assert leader.last_index == 2
    progress.become_replicate()
    leader.tick()
    assert leader.last_index == 3


def test_a_begin_that_promotes_learners_has_its_index() -> None:
    leader = a_leader(voters=[1, 2], learners=[3, 4])
    leader.raft.prs.awaiting_promotion = frozenset((3, 4))
    leader.tick(3)
    entry = leader.raft.raft_log.all_entries()[-1]
    change = ConfChange.FromString(entry.data)
    assert list(change.configuration.voters) == [1, 2, 3, 4]
    assert change.start_index == entry.index == 3


def test_a_learner_that_falls_behind_again_is_not_promoted() -> None:
    leader = a_leader(voters=[1, 2], learners=[3], catch_up_round_ticks=4)
    raft = leader.raft
    raft.prs.awaiting_promotion = frozenset((3,))
    raft.pending_conf_index = 99  # Another change is pending.
    leader.tick(2)
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.tick(6)
    raft.pending_conf_index = 0
    leader.tick()
    assert leader.last_index == 3


def test_a_promotion_counts_as_uncommitted_bytes() -> None:
    leader = a_leader(voters=[1, 2], learners=[3], max_uncommitted_size=100)
    leader.raft.prs.awaiting_promotion = frozenset((3,))
    leader.tick(3)
    entry = leader.raft.raft_log.all_entries()[-1]
    assert leader.raft.uncommitted_size == len(entry.data) > 0
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.uncommitted_size == 0


def test_a_promotion_is_a_pending_change() -> None:
    leader = a_leader(voters=[1, 2], learners=[3])
    leader.raft.prs.awaiting_promotion = frozenset((3,))
    assert not leader.raft.has_pending_conf()
    leader.tick(3)
    assert leader.last_index == 3
    assert leader.raft.has_pending_conf()


def test_a_promoted_learner_is_a_deciding_voter() -> None:
    prs = ProgressSet()
    prs.restore_conf_state(ConfState(voters=[1], learners=[2]), lambda: Progress(1, 8))
    prs.promote_learner(2)
    assert prs.deciding_voters() == {1, 2}


def test_no_learner_is_promoted_before_the_leader_has_committed_anything() -> None:
    leader = a_member(voters=[1, 2], learners=[3]).lead(acknowledged=False)
    leader.raft.prs.awaiting_promotion = frozenset((3,))
    leader.receive(MsgAppendResponse, 3, index=2)
    leader.tick(5)
    assert leader.last_index == 2
    leader.receive(MsgAppendResponse, 2, index=2)
    leader.tick()
    assert leader.last_index == 3
