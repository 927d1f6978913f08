"""Details of roles and membership. Mutation testing showed that no other test checks them."""

from __future__ import annotations

import pytest

from raft import (
    ConfChangeError,
    ConfigInvalid,
    Configuration,
    Progress,
    ProgressSet,
    ReadOnlyOption,
    StateRole,
    ViolatesContract,
    _membership,
)
from raft.eraftpb import (
    AddLearnerNode,
    AddNode,
    BeginMembershipChange,
    ConfChange,
    ConfState,
    EntryConfChange,
    FinalizeMembershipChange,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgRequestVote,
    MsgTimeoutNow,
    RemoveNode,
    RollbackMembershipChange,
)
from tests.harness.builders import a_leader, a_member, a_storage, change_entry, of_type, v1
from tests.harness.network import Member

# Elections.


def test_each_pre_campaign_draws_another_timeout() -> None:
    member = a_member(pre_vote=True)
    drawn = set()
    for _ in range(8):
        member.campaign()
        assert member.state is StateRole.PreCandidate
        drawn.add(member.raft.randomized_election_timeout)
    assert len(drawn) > 1


@pytest.mark.parametrize("term", [0, 1])
def test_only_a_node_with_a_term_waits_for_a_lease_after_its_start(term: int) -> None:
    member = a_member(check_quorum=True, read_only_option=ReadOnlyOption.LeaseBased)
    member.storage.wl().mut_hard_state().term = term
    member.storage.wl().mut_hard_state().commit = term
    assert member._start().raft.lease_granted_until == (10 if term else 0)


# Leadership transfer.


def test_a_learner_ignores_timeout_now() -> None:
    """It does not campaign later, when a change has made it a voter."""
    member = a_member(voters=[2, 3], learners=[1])
    member.receive(MsgHeartbeat, 2)
    member.receive(MsgTimeoutNow, 2)
    entry = change_entry(v1(AddNode, 1), 2, 1)
    member.receive(MsgAppend, 2, index=1, log_term=1, entries=[entry], commit=2)
    assert member.raft.prs.voter_ids() == {1, 2, 3}
    assert member.state is StateRole.Follower


def test_a_change_of_other_members_does_not_end_a_transfer() -> None:
    leader = a_leader()
    leader.propose_change(v1(AddNode, 4))
    leader.node.transfer_leader(2)
    leader.receive(MsgAppendResponse, 3, index=3)
    assert leader.raft.prs.voter_ids() == {1, 2, 3, 4}
    assert leader.raft.lead_transferee == 2


# Membership.


def test_a_follower_sends_nothing_to_a_removed_node() -> None:
    member = a_member(voters=[1, 2, 3, 4])
    entry = change_entry(v1(RemoveNode, 4), 2, 2)
    out = member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry], commit=2)
    assert member.raft.prs.voter_ids() == {1, 2, 3}
    assert {m.msg_type for m in out} == {MsgAppendResponse}


def test_a_removed_leader_sends_timeout_now_and_no_entries() -> None:
    leader = a_leader()
    leader.propose_change(v1(RemoveNode, 1))
    out = leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.state is StateRole.Follower
    assert [m.to for m in of_type(out, MsgTimeoutNow)] == [2]
    assert not any(progress.is_paused() for _, progress in leader.raft.prs.iter())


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


def test_changes_on_every_page_of_the_log_are_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_membership, "_SCAN_PAGE_BYTES", 1)
    storage = a_storage()
    changes = [change_entry(v1(AddLearnerNode, 4 + at), 2 + at, 1) for at in range(4)]
    with storage.wl() as core:
        core.append(changes)
    member = a_member()
    member.storage = storage
    assert [one.index for one in member._start().raft.membership_log] == [2, 3, 4, 5]


def test_a_learner_that_is_still_one_after_applying_drops_timeout_now() -> None:
    member = a_member(voters=[2, 3], learners=[1])
    member.applies = False
    first = change_entry(v1(AddLearnerNode, 9), 2, 1)
    member.receive(MsgAppend, 2, index=1, log_term=1, entries=[first], commit=2)
    member.receive(MsgTimeoutNow, 2)
    member.apply_now()
    second = change_entry(v1(AddNode, 1), 3, 1)
    member.receive(MsgAppend, 2, index=2, log_term=1, entries=[second], commit=3)
    assert member.raft.prs.voter_ids() == {1, 2, 3}
    assert member.state is StateRole.Follower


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


def test_begin_membership_change_refuses_other_changes() -> None:
    leader = a_leader()
    target = ConfState(voters=[1, 2, 3, 4])
    change = v1(AddNode, 4, configuration=target, start_index=3)
    with pytest.raises(ViolatesContract):
        leader.raft.begin_membership_change(change)
    assert not leader.raft.is_in_membership_change()


def test_a_removed_leader_that_does_not_step_down_sends_no_timeout_now() -> None:
    leader = a_leader(step_down_on_removal=False)
    leader.propose_members(([2, 3], []))
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.tick(20)  # The transfer before the Finalize fails.
    out = []
    for node_id in (2, 3):
        out += leader.receive(MsgAppendResponse, node_id, index=4)
    assert leader.leads
    assert not leader.raft.is_in_membership_change()
    assert 1 not in leader.raft.prs.progress
    assert of_type(out, MsgTimeoutNow) == []


def test_a_promotion_is_a_pending_change() -> None:
    leader = a_leader(voters=[1, 2], learners=[3])
    leader.raft.prs.awaiting_promotion = frozenset((3,))
    assert not leader.raft.has_pending_conf()
    leader.tick(3)
    assert leader.last_index == 3
    assert leader.raft.has_pending_conf()


def test_a_new_member_is_probed_when_the_joint_state_begins() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2, 4], []), auto_finalize=False)
    out = leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.is_in_membership_change()
    assert 4 in {m.to for m in of_type(out, MsgAppend)}


def test_the_index_of_a_begin_can_be_an_argument() -> None:
    leader = a_leader()
    change = v1(BeginMembershipChange, configuration=ConfState(voters=[1, 2, 3, 4]))
    leader.raft.begin_membership_change(change, 2)
    assert leader.raft.prs.begin_index == 2


def test_a_transfer_waits_until_the_target_has_all_entries() -> None:
    leader = a_leader()
    for _ in range(2):
        leader.propose(b"x")
    leader.node.transfer_leader(2)
    leader.pump()
    assert of_type(leader.receive(MsgAppendResponse, 2, index=3), MsgTimeoutNow) == []
    assert of_type(leader.receive(MsgAppendResponse, 2, index=4), MsgTimeoutNow)


def test_a_removed_leader_chooses_an_active_successor() -> None:
    leader = a_leader()
    leader.propose_change(v1(RemoveNode, 1))
    leader.applies = False
    for node_id in (2, 3):
        leader.receive(MsgAppendResponse, node_id, index=3)
    leader.raft.prs.progress[2].recent_active = False
    assert [m.to for m in of_type(leader.apply_now(), MsgTimeoutNow)] == [3]


def test_a_campaign_for_rollback_is_refused_during_a_lease() -> None:
    member = a_member(check_quorum=True, read_only_option=ReadOnlyOption.LeaseBased)
    begin = v1(
        BeginMembershipChange, configuration=ConfState(voters=[1, 4, 5]), start_index=2, hold=True
    )
    entry = change_entry(begin, 2, 2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry], commit=2)
    assert member.raft.is_in_membership_change()
    with pytest.raises(ConfChangeError, match="lease"):
        member.node.campaign_for_rollback()
    assert member.state is StateRole.Follower


def test_the_index_of_a_finalize_can_be_an_argument() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []), auto_finalize=False)
    leader.receive(MsgAppendResponse, 2, index=3)
    leader.raft.finalize_membership_change(v1(FinalizeMembershipChange), 7)
    assert leader.raft.prs.config_index == 7


def test_remove_node_and_add_node_update_the_removed_ids() -> None:
    raft = a_leader().raft
    raft.remove_node(3)
    assert raft.prs.removed == {3}
    raft.add_node(4)
    assert raft.prs.removed == {3}
    raft.add_node(3)
    assert raft.prs.removed == frozenset()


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


def test_no_finalize_is_proposed_after_a_rollback() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []))
    leader.node.transfer_leader(2)
    leader.receive(MsgAppendResponse, 3, index=3)
    assert leader.raft.is_in_membership_change()
    leader.node.propose_rollback()
    leader.pump()
    leader.tick(10)  # The transfer is aborted.
    kinds = [ConfChange.FromString(e.data).change_type for e in leader.raft.raft_log.entries(3)]
    assert kinds == [BeginMembershipChange, RollbackMembershipChange]


def test_the_joint_state_is_a_pending_change() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []), auto_finalize=False)
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.pending_conf_index <= leader.raft.raft_log.applied
    assert leader.raft.has_pending_conf()


def test_a_follower_that_learns_of_a_commit_from_a_vote_request_keeps_its_leader() -> None:
    member = a_member()
    entry = change_entry(v1(AddNode, 4), 2, 2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry])
    member.applies = False
    member.receive(MsgRequestVote, 3, index=1, log_term=1, commit=2, commit_term=2)
    assert member.committed == 2
    assert (member.state, member.raft.leader_id) == (StateRole.Follower, 2)


def test_only_a_begin_gets_a_start_index() -> None:
    leader = a_leader()
    leader.node.propose_conf_change(b"", v1(AddNode, 4))
    change = ConfChange.FromString(leader.raft.raft_log.all_entries()[-1].data)
    assert change.start_index == 0


def test_become_follower_sets_term_and_leader() -> None:
    raft = a_member().raft
    raft.become_follower(9, 2)
    assert (raft.term, raft.leader_id) == (9, 2)


def test_configurations_differ_by_their_voters_too() -> None:
    assert Configuration([1, 2], [3]) != Configuration([1], [3])
    assert Configuration([1], [3]) != Configuration([1], [2])


def test_a_begin_without_a_target_is_refused() -> None:
    leader = a_leader()
    with pytest.raises((ConfChangeError, ConfigInvalid)):
        leader.raft.propose_membership_change(v1(BeginMembershipChange))
    assert leader.last_index == 2
