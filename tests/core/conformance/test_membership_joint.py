"""Joint consensus: both majorities decide, and how the joint state ends or is held (§6)."""

from __future__ import annotations

import pytest

from raft import (
    ConfChangeError,
    ConfChangeReason,
    ConfigInvalid,
    Exists,
)
from raft.eraftpb import (
    AddNode,
    BeginMembershipChange,
    ConfChange,
    ConfState,
    EntryConfChange,
    FinalizeMembershipChange,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgRequestVoteResponse,
    RemoveNode,
    RollbackMembershipChange,
)
from tests.core.conformance.members import Call, refused, shape, shapes
from tests.harness.builders import a_leader, a_member, of_type, v1, v2
from tests.harness.network import Loop, Member, Network

JOINT = ConfState(voters=[1, 4, 5], voters_outgoing=[1, 2, 3], begin_index=1, config_index=1)


def test_the_joint_state_needs_both_majorities_to_commit() -> None:
    leader = a_leader(voters=[1, 2, 3])
    leader.propose_members(([1, 4, 5], []), auto_finalize=False)
    leader.receive(MsgAppendResponse, 2, index=3)
    assert shape(leader) == "(1 2 3)&(1 4 5)"
    leader.propose(b"x")
    for node_id in (2, 3):
        leader.receive(MsgAppendResponse, node_id, index=4)
    assert leader.committed == 3
    leader.receive(MsgAppendResponse, 4, index=4)
    assert leader.committed == 4


def test_the_joint_state_needs_both_majorities_to_elect() -> None:
    for votes, role in (
        ((2, 3), "Candidate"),
        ((4, 5), "Candidate"),
        ((2, 4), "Leader"),
        ((3, 5), "Leader"),
    ):
        member = a_member(conf_state=JOINT)
        member.campaign()
        for node_id in votes:
            member.receive(MsgRequestVoteResponse, node_id)
        assert member.role == role
    for refusals in ((2, 3), (4, 5)):
        member = a_member(conf_state=JOINT)
        member.campaign()
        for node_id in refusals:
            member.receive(MsgRequestVoteResponse, node_id, reject=True)
        assert member.role == "Follower"


def test_the_joint_state_needs_both_majorities_for_check_quorum() -> None:
    for heard, role in (((2, 3), "Follower"), ((4, 5), "Follower"), ((2, 5), "Leader")):
        member = a_member(conf_state=JOINT, check_quorum=True).lead()
        member.tick(10)
        for node_id in heard:
            member.heard(node_id)
        member.tick(10)
        assert member.role == role


def test_the_finalize_is_proposed_once() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2, 4], []))
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.last_index == 4
    for _ in range(3):
        leader.propose(b"x")
        leader.receive(MsgAppendResponse, 2, index=3)
    kinds = [e.entry_type for e in leader.raft.raft_log.all_entries()]
    assert kinds.count(EntryConfChange) == 2


def test_the_finalize_is_sent_immediately() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []))
    sent = of_type(leader.receive(MsgAppendResponse, 2, index=3), MsgAppend)
    assert any(e.index == 4 and e.entry_type for m in sent for e in m.entries)


def test_the_next_leader_proposes_the_finalize_if_it_was_lost(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    network.keep_if(lambda m: not any(e.index == 4 for e in m.entries))
    network.propose_members(1, ([1, 2, 3], [4]))
    network.tick(1)
    assert shapes(network, (1, 2, 3)) == {"(1 2 3)&(1 2 3 | 4)"}
    network.stop(1)
    network.heal()
    network.elect(2)
    network.tick(2, 3, times=2)
    assert shapes(network, (2, 3)) == {"(1 2 3 | 4)"}


def test_a_held_change_stays_joint_until_it_is_finalized(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    network.propose_members(1, ([1, 2], []), auto_finalize=False)
    network.tick(times=50)
    assert shapes(network, (1, 2, 3)) == {"(1 2 3)&(1 2)"}
    network.elect(2)
    network.tick(times=3)
    assert shape(network[2]) == "(1 2 3)&(1 2)"
    network[2].node.propose_finalize()
    network.run()
    network.tick(times=2)
    assert shapes(network, (1, 2)) == {"(1 2)"}


def test_other_changes_are_refused_while_joint() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []), auto_finalize=False)
    assert refused(leader, v1(FinalizeMembershipChange)) is ConfChangeReason.NOT_JOINT
    leader.receive(MsgAppendResponse, 2, index=3)
    for what in (
        v1(AddNode, 4),
        v1(RemoveNode, 2),
        v1(BeginMembershipChange, configuration=ConfState(voters=[1])),
        v2((AddNode, 4)),
        v2((AddNode, 4), (AddNode, 5)),
    ):
        assert refused(leader, what) is ConfChangeReason.ALREADY_JOINT
    with pytest.raises(ConfChangeError):
        leader.node.propose_membership_change(([1], []))


def test_finalize_and_rollback_are_refused_when_not_joint() -> None:
    leader = a_leader()
    for what in (v1(FinalizeMembershipChange), v1(RollbackMembershipChange), v2()):
        assert refused(leader, what) is ConfChangeReason.NOT_JOINT
    for call in (leader.node.propose_finalize, leader.node.propose_rollback):
        with pytest.raises(ConfChangeError) as caught:
            call()
        assert caught.value.reason is ConfChangeReason.NOT_JOINT


def test_impossible_targets_are_refused_and_change_nothing() -> None:
    leader = a_leader()
    for target, error in (
        (([], [1]), ConfigInvalid),
        (([1, 2], [2]), Exists),
        (([0, 1], []), ConfigInvalid),
    ):
        with pytest.raises(error):
            leader.node.propose_membership_change(target)
    with pytest.raises(ConfChangeError) as caught:
        leader.node.propose_membership_change(([1, 2], []), successor=3)
    assert caught.value.reason is ConfChangeReason.UNKNOWN_MEMBER
    with pytest.raises(ConfChangeError) as caught:
        leader.node.propose_membership_change(([1, 2], [4]), promote=[5])
    assert caught.value.reason is ConfChangeReason.INVALID
    with pytest.raises(ConfigInvalid):
        leader.node.propose_conf_change(b"", v1(BeginMembershipChange))
    assert leader.last_index == 2
    assert not leader.raft.has_pending_conf()
    leader.node.propose_membership_change(([1, 2], []))


def test_only_the_leader_accepts_membership_calls() -> None:
    member = a_member()
    member.receive(MsgHeartbeat, 2, term=2)
    calls: tuple[Call, ...] = (
        lambda: member.node.propose_membership_change(([1], [])),
        member.node.propose_finalize,
        member.node.propose_rollback,
    )
    for call in calls:
        with pytest.raises(ConfChangeError) as caught:
            call()
        assert caught.value.reason is ConfChangeReason.NOT_LEADER


def test_a_change_to_the_same_members_is_applied() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose_members(1, ([1, 2, 3], []))
    network.tick(times=2)
    assert shapes(network) == {"(1 2 3)"}
    assert network[1].raft.prs.config_index == 4


def a_leader_that_removed(node_id: int) -> Member:
    """Return a leader of 1, 2 and `node_id` that has just removed the latter."""
    leader = a_leader(voters=[1, 2, node_id], allow_removed_ids=True)
    leader.propose_change(v1(RemoveNode, node_id))
    leader.receive(MsgAppendResponse, 2, index=leader.last_index)
    assert leader.raft.prs.removed == {node_id}
    return leader


def test_an_id_that_a_joint_change_adds_again_is_not_removed_any_more() -> None:
    leader = a_leader_that_removed(3)
    leader.propose_members(([1, 2, 3], []))
    for _ in range(2):
        for node_id in (2, 3):
            leader.receive(MsgAppendResponse, node_id, index=leader.last_index)
    assert not leader.raft.is_in_membership_change()
    assert leader.raft.prs.voter_ids() == {1, 2, 3}
    assert leader.raft.prs.removed == frozenset()


def test_a_finalize_does_not_have_the_context_of_an_earlier_term() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []))
    leader.node.transfer_leader(2)
    leader.receive(MsgAppendResponse, 3, index=3)
    assert leader.raft.is_in_membership_change()
    leader.node.propose_finalize(b"mine")
    leader.raft.become_follower(leader.term, 0)
    leader.lead(acknowledged=False)
    leader.pump()
    last = leader.raft.raft_log.all_entries()[-1]
    assert (last.entry_type, last.term) == (EntryConfChange, leader.term)
    assert ConfChange.FromString(last.data).change_type == FinalizeMembershipChange
    assert last.context == b""


def test_a_new_member_is_probed_when_the_joint_state_begins() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2, 4], []), auto_finalize=False)
    out = leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.is_in_membership_change()
    assert 4 in {m.to for m in of_type(out, MsgAppend)}


def test_the_joint_state_is_a_pending_change() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []), auto_finalize=False)
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.pending_conf_index <= leader.raft.raft_log.applied
    assert leader.raft.has_pending_conf()


def test_only_a_begin_gets_a_start_index() -> None:
    leader = a_leader()
    leader.node.propose_conf_change(b"", v1(AddNode, 4))
    change = ConfChange.FromString(leader.raft.raft_log.all_entries()[-1].data)
    assert change.start_index == 0


def test_a_begin_without_a_target_is_refused() -> None:
    leader = a_leader()
    with pytest.raises((ConfChangeError, ConfigInvalid)):
        leader.raft.propose_membership_change(v1(BeginMembershipChange))
    assert leader.last_index == 2
