"""Rollback: the old majority alone restores the old configuration."""

from __future__ import annotations

import pytest

from raft import (
    ConfChangeError,
    ConfChangeReason,
    Configuration,
    NoPendingMembershipChange,
    Progress,
    ProgressSet,
    ReadOnlyOption,
    StateRole,
    _membership,
)
from raft.eraftpb import (
    AddNode,
    BeginMembershipChange,
    ConfChange,
    ConfState,
    FinalizeMembershipChange,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgRequestVoteResponse,
    RollbackMembershipChange,
)
from tests.core.conformance.members import JOINT, change, joint_network, refused, shapes
from tests.harness.builders import (
    a_leader,
    a_member,
    change_entry,
    entries_of,
    v1,
    v2,
)
from tests.harness.network import Member


def test_a_forbidden_campaign_for_rollback_leaves_both_quorums_in_force() -> None:
    joint = ConfState(voters=[2, 3], voters_outgoing=[1], begin_index=1, config_index=1)
    raft = a_member(conf_state=joint).raft
    raft.may_lead_alone = lambda: False
    assert not raft.hup(rollback=True)
    assert not raft.prs.has_quorum({1})


def test_rollback_and_finalize_exclude_each_other() -> None:
    network = joint_network()
    network[1].node.propose_rollback()
    for call in (network[1].node.propose_finalize, network[1].node.propose_rollback):
        with pytest.raises(ConfChangeError) as caught:
            call()
        assert caught.value.reason is ConfChangeReason.ROLLBACK_IN_LOG
    assert refused(network[1], v1(FinalizeMembershipChange)) is ConfChangeReason.ROLLBACK_IN_LOG
    assert refused(network[1], v2()) is ConfChangeReason.ROLLBACK_IN_LOG
    network = joint_network()
    network[1].raft.transfer.target = 0
    network[1].raft.leave_joint.transfer_tried = True
    network[1].node.propose_finalize()
    with pytest.raises(ConfChangeError) as caught:
        network[1].node.propose_rollback()
    assert caught.value.reason is ConfChangeReason.FINALIZE_IN_LOG
    assert refused(network[1], v1(RollbackMembershipChange)) is ConfChangeReason.FINALIZE_IN_LOG


def test_a_rollback_is_in_force_from_when_it_is_appended_until_it_is_truncated() -> None:
    member = a_member(conf_state=JOINT)
    rollback = change_entry(v1(RollbackMembershipChange), index=2, term=2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[rollback])
    assert member.raft.prs.deciding_voters() == {1, 2, 3}
    member.restart()
    assert member.raft.prs.deciding_voters() == {1, 2, 3}
    assert member.raft.is_in_membership_change()
    member.campaign()
    member.receive(MsgRequestVoteResponse, 2)
    assert member.leads
    other = a_member(conf_state=JOINT)
    other.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[rollback])
    other.receive(MsgAppend, 3, term=3, index=1, log_term=1, entries=entries_of([3]))
    assert other.raft.prs.deciding_voters() == {1, 2, 3, 4, 5}


def test_the_old_majority_decides_alone_only_during_a_campaign_for_rollback() -> None:
    network = joint_network()
    network.stop(1, 3)
    member = network[2]
    member.node.campaign_for_rollback()
    network.run()
    assert member.raft.prs.deciding_voters() == {1, 2, 3}
    member.node.campaign()
    assert member.raft.prs.deciding_voters() == {1, 2, 3, 4, 5}
    member.node.campaign_for_rollback()
    member.receive(MsgHeartbeat, 3, term=member.term)
    assert member.raft.prs.deciding_voters() == {1, 2, 3, 4, 5}


def test_a_refused_campaign_for_rollback_has_a_reason() -> None:
    def reason(member: Member) -> ConfChangeReason:
        term = member.term
        with pytest.raises(ConfChangeError) as caught:
            member.node.campaign_for_rollback()
        assert member.term == term
        return caught.value.reason

    assert reason(a_leader()) is ConfChangeReason.INVALID
    assert reason(a_member()) is ConfChangeReason.NOT_JOINT
    assert reason(a_member(4, conf_state=JOINT)) is ConfChangeReason.UNKNOWN_MEMBER
    for kind, expected in (
        (FinalizeMembershipChange, ConfChangeReason.FINALIZE_IN_LOG),
        (RollbackMembershipChange, ConfChangeReason.ROLLBACK_IN_LOG),
    ):
        member = a_member(conf_state=JOINT)
        entry = change_entry(v1(kind), index=2, term=2)
        member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry])
        assert reason(member) is expected
    member = a_member(conf_state=JOINT)
    member.applies = False
    entry = change_entry(v1(AddNode, 9), index=2, term=2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry], commit=2)
    assert reason(member) is ConfChangeReason.UNAPPLIED
    assert member.raft.prs.deciding_voters() == {1, 2, 3, 4, 5}


def test_a_rollback_of_an_earlier_change_does_not_affect_a_later_one() -> None:
    # The earlier rollback is still in the log, before the Begin that is applied.
    later = ConfState(voters=[3, 4, 5], voters_outgoing=[1, 2, 3], begin_index=4, config_index=4)
    entries = [
        change_entry(v1(BeginMembershipChange, configuration=ConfState(voters=[9])), 2, 1),
        change_entry(v1(RollbackMembershipChange), 3, 1),
        change_entry(v1(BeginMembershipChange, configuration=ConfState(voters=[3, 4, 5])), 4, 1),
    ]
    member = a_member(conf_state=later)
    member.raft.raft_log.append(entries)
    member.raft.membership_log = []

    _membership.note_appended(member.raft, entries)
    assert member.raft.prs.deciding_voters() == {1, 2, 3, 4, 5}


def test_a_rollback_can_be_proposed_as_a_conf_change() -> None:
    network = joint_network()
    change(network, v1(RollbackMembershipChange))
    assert shapes(network) == {"(1 2 3)"}


def test_a_finalize_or_rollback_without_a_joint_state_changes_nothing() -> None:
    leader = a_leader()
    for kind in (FinalizeMembershipChange, RollbackMembershipChange):
        before = leader.raft.prs.to_conf_state()
        assert leader.node.apply_conf_change(v1(kind), 9) == before
    with pytest.raises(NoPendingMembershipChange):
        leader.raft.finalize_membership_change(v1(FinalizeMembershipChange))


def test_the_old_voters_decide_alone_only_while_joint() -> None:
    prs = ProgressSet()
    prs.restore_conf_state(ConfState(voters=[1, 2, 3]), lambda: Progress(1, 8))
    prs.decide_by_old_alone(True)
    prs.begin_membership_change(Configuration([3, 4, 5], []), lambda: Progress(1, 8))
    assert prs.deciding_voters() == {1, 2, 3, 4, 5}
    prs.decide_by_old_alone(True)
    assert prs.deciding_voters() == {1, 2, 3}


def test_the_marks_for_a_rollback_are_cleared_with_the_joint_state() -> None:
    prs = ProgressSet()
    joint = ConfState(
        voters=[1, 3],
        voters_outgoing=[1, 2],
        learners_outgoing=[4],
        awaiting_promotion_outgoing=[4],
    )
    prs.restore_conf_state(joint, lambda: Progress(1, 8))
    assert prs.awaiting_promotion_outgoing == {4}
    prs.restore_conf_state(
        ConfState(voters=[1], voters_outgoing=[2], awaiting_promotion_outgoing=[9]),
        lambda: Progress(1, 8),
    )
    assert prs.awaiting_promotion_outgoing == frozenset()
    prs.restore_conf_state(joint, lambda: Progress(1, 8))
    prs.finalize_membership_change()
    assert prs.awaiting_promotion_outgoing == frozenset()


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
    assert not member.raft.hup(rollback=True)
    assert not member.raft.hup()
    assert member.state is StateRole.Follower


def test_a_log_with_a_finalize_is_not_elected_by_the_old_voters_alone() -> None:
    member = a_member(conf_state=JOINT)
    finalize = change_entry(v1(FinalizeMembershipChange), index=2, term=2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[finalize])
    member.raft.hup(rollback=True)
    member.receive(MsgRequestVoteResponse, 2)
    assert not member.leads


def test_a_learner_with_a_rollback_leads_on_request_until_it_applies_it() -> None:
    joint = ConfState(voters=[3], voters_outgoing=[2], learners=[1], learners_outgoing=[1])
    member = a_member(conf_state=joint)
    assert not member.raft.hup(rollback=True)
    rollback = change_entry(v1(RollbackMembershipChange), index=2, term=2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[rollback])
    assert not member.raft.hup()
    assert member.raft.hup(rollback=True)
    member.receive(MsgRequestVoteResponse, 3)
    assert not member.leads
    member.receive(MsgRequestVoteResponse, 2)
    member.receive(MsgAppendResponse, 3, index=3)
    assert member.leads
    member.receive(MsgAppendResponse, 2, index=3)
    assert not member.leads
    assert not member.raft.hup(rollback=True)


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


@pytest.mark.parametrize("is_final", [True, False])
def test_the_end_of_a_later_change_does_not_end_the_applied_one(is_final: bool) -> None:
    changes = [
        v1(RollbackMembershipChange),
        v1(BeginMembershipChange, configuration=ConfState(voters=[3]), start_index=3),
        v1(FinalizeMembershipChange),
    ]
    if is_final:
        changes.reverse()
    member = a_member(conf_state=JOINT)
    member.raft.raft_log.applied_index_upper_bound = lambda: 1  # A backlog.
    entries = [change_entry(one, index, 2) for index, one in enumerate(changes, 2)]
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries, commit=3)
    assert not member.raft.hup()
    assert not member.raft.hup(rollback=True)
    assert member.raft.prs.deciding_voters() == ({1, 2, 3, 4, 5} if is_final else {1, 2, 3})
    with pytest.raises(ConfChangeError) as caught:
        member.node.campaign_for_rollback()
    assert caught.value.reason.name == ("FINALIZE_IN_LOG" if is_final else "ROLLBACK_IN_LOG")
