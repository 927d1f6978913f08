"""Leadership transfer: valid targets, the time limit, and changes of membership (thesis §3.10)."""

from __future__ import annotations

from typing import Any

import pytest

from raft import (
    ConfChangeError,
    DropReason,
    ProposalDropped,
    StateRole,
)
from raft.eraftpb import (
    AddLearnerNode,
    AddNode,
    BeginMembershipChange,
    ConfChange,
    ConfState,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgRequestVote,
    MsgRequestVoteResponse,
    MsgTimeoutNow,
    MsgTransferLeader,
    RemoveNode,
)
from raft.errors import ConfChangeReason
from tests.harness.builders import (
    a_leader,
    a_member,
    change_entry,
    entries_of,
    of_type,
    only,
    to,
    v1,
)
from tests.harness.network import Loop, Member, Network


def transfer(leader: Member, target: int) -> list[Message]:
    """Start a transfer at the leader; return its messages."""
    leader.node.transfer_leader(target)
    return leader.pump()


@pytest.mark.parametrize("loop", Loop)
@pytest.mark.parametrize(
    "settings", [{}, {"pre_vote": True}, {"check_quorum": True, "pre_vote": True}]
)
def test_a_voter_with_all_entries_takes_over_immediately(
    loop: Loop, settings: dict[str, Any]
) -> None:
    network = Network(1, 2, 3, loop=loop, **settings)
    network.elect(1)
    network.propose(1)
    network[1].node.transfer_leader(2)
    network.run()
    assert network[2].leads
    assert network[2].term == 3
    assert network[1].raft.leader_id == 2
    network.propose(1, b"x")
    network.tick()
    assert network[3].data[-1] == b"x"


def test_a_follower_forwards_a_transfer_request() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network[3].node.transfer_leader(2)
    network.run()
    assert network[2].leads


def test_a_lagging_voter_gets_the_missing_entries_first() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.isolate(3)
    for i in range(5):
        network.propose(1, b"%d" % i)
    network.heal()
    network[1].node.transfer_leader(3)
    network.run()
    network.tick(1)
    assert network[3].leads


def test_a_voter_that_needs_a_snapshot_gets_it_first() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.isolate(3)
    for i in range(5):
        network.propose(1, b"%d" % i)
    network[1].compact(network[1].committed)
    network.heal()
    network[1].node.transfer_leader(3)
    network.tick(1, times=2)
    assert network[3].leads


def test_a_transfer_to_the_leader_itself_a_learner_or_no_member_is_ignored() -> None:
    for target in (1, 4, 9):
        leader = a_leader(learners=[4])
        assert transfer(leader, target) == []
        assert leader.raft.lead_transferee == 0


def test_proposals_are_dropped_during_a_transfer() -> None:
    leader = a_leader()
    sent = transfer(leader, 2)
    assert only(sent).msg_type == MsgTimeoutNow
    with pytest.raises(ProposalDropped) as caught:
        leader.propose(b"x")
    assert caught.value.reason is DropReason.TRANSFERRING
    with pytest.raises(ProposalDropped):
        leader.node.propose_membership_change(([1, 2], []))


def test_a_transfer_request_with_a_term_is_valid_only_in_that_term() -> None:
    """The crate and etcd put the term into a request that a follower forwards."""
    leader = a_leader()
    assert not of_type(leader.receive(MsgTransferLeader, 2, term=1), MsgTimeoutNow)
    assert not of_type(leader.receive(MsgTransferLeader, 2, term=9), MsgTimeoutNow)
    assert of_type(leader.receive(MsgTransferLeader, 2), MsgTimeoutNow)


def test_a_transfer_is_aborted_after_an_election_timeout() -> None:
    leader = a_leader()
    transfer(leader, 2)
    leader.tick(9)
    assert leader.raft.lead_transferee == 2
    leader.tick()
    assert leader.raft.lead_transferee == 0
    leader.propose(b"x")


def test_a_repeated_request_does_not_prolong_a_transfer() -> None:
    leader = a_leader()
    transfer(leader, 2)
    leader.tick(8)
    assert transfer(leader, 2) == []
    leader.tick(2)
    assert leader.raft.lead_transferee == 0


def test_a_request_with_another_target_replaces_the_transfer() -> None:
    leader = a_leader()
    transfer(leader, 2)
    leader.tick(8)
    sent = transfer(leader, 3)
    assert only(sent).to == 3
    assert leader.raft.lead_transferee == 3
    leader.tick(8)
    assert leader.raft.lead_transferee == 3


def test_acknowledgements_of_other_nodes_do_not_complete_a_transfer() -> None:
    leader = a_leader()
    leader.propose(b"x")
    transfer(leader, 2)
    assert of_type(leader.receive(MsgAppendResponse, 3, index=3), MsgTimeoutNow) == []


def test_a_later_term_ends_a_transfer() -> None:
    leader = a_leader()
    transfer(leader, 2)
    leader.receive(MsgHeartbeat, 3, term=5)
    assert leader.raft.lead_transferee == 0


def test_removing_the_target_ends_a_transfer() -> None:
    leader = a_leader()
    leader.propose_change(v1(RemoveNode, 3))
    transfer(leader, 3)
    assert leader.raft.lead_transferee == 3
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.lead_transferee == 0
    leader.propose(b"x")


def test_demoting_the_target_ends_a_transfer() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], [3]))
    leader.acknowledge_all(2)
    transfer(leader, 3)  # Still a voter of the old configuration.
    assert leader.raft.lead_transferee == 3
    leader.receive(MsgAppendResponse, 2, index=4)
    leader.receive(MsgAppendResponse, 3, index=3)
    assert leader.raft.prs.learner_ids() == {3}
    assert leader.raft.lead_transferee == 0


# The target, which gets a TimeoutNow.


def test_timeout_now_starts_an_election_without_pre_vote_that_ignores_leases() -> None:
    member = a_member(pre_vote=True, check_quorum=True)
    member.receive(MsgHeartbeat, 2, term=2)
    sent = of_type(member.receive(MsgTimeoutNow, 2), MsgRequestVote)
    assert [m.term for m in sent] == [3, 3]
    voter = a_member(3, pre_vote=True, check_quorum=True)
    voter.receive(MsgHeartbeat, 2, term=2)
    assert not only(voter.step(to(sent, 3)[0])).reject
    ordinary = Message.FromString(to(sent, 3)[0].SerializeToString())
    ordinary.context = b""
    other = a_member(3, check_quorum=True)
    other.receive(MsgHeartbeat, 2, term=2)
    assert other.step(ordinary) == []


def test_timeout_now_is_accepted_only_from_the_leader() -> None:
    member = a_member()
    member.receive(MsgHeartbeat, 2, term=2)
    assert member.receive(MsgTimeoutNow, 3) == []
    assert member.role == "Follower"
    unknowing = a_member()
    assert unknowing.receive(MsgTimeoutNow, 2) == []


def test_learners_and_new_nodes_ignore_timeout_now() -> None:
    learner = a_member(4, voters=[1, 2, 3], learners=[4])
    learner.receive(MsgHeartbeat, 2, term=2)
    assert learner.receive(MsgTimeoutNow, 2) == []
    assert learner.role == "Follower"
    newcomer = Network(1).add(9)
    newcomer.receive(MsgHeartbeat, 2, term=2)
    assert newcomer.receive(MsgTimeoutNow, 2) == []


def test_candidates_and_leaders_ignore_timeout_now() -> None:
    member = a_member()
    member.campaign()
    assert member.receive(MsgTimeoutNow, 2) == []
    assert member.term == 2
    leader = a_leader()
    assert leader.receive(MsgTimeoutNow, 2) == []
    assert leader.term == 2


def test_timeout_now_waits_for_committed_membership_to_be_applied() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network[2].applies = False
    network.propose_change(1, v1(AddNode, 4))
    network.tick()
    network[1].node.transfer_leader(2)
    network.run()
    assert network[1].leads
    assert network[2].role == "Follower"
    network.send(network[2].apply_now())
    network.run()
    assert network[2].leads


def learner_with_early_timeout_now() -> Member:
    """Return a learner that got a TimeoutNow before it applied the change that makes it a voter."""
    learner = a_member(4, voters=[1, 2, 3], learners=[4])
    begin = ConfChange(
        change_type=BeginMembershipChange, configuration=ConfState(voters=[2, 3, 4]), start_index=2
    )
    entries = [change_entry(begin, 2, 2)]
    learner.receive(MsgAppend, 1, term=2, index=1, log_term=1, entries=entries, commit=1)
    assert learner.receive(MsgTimeoutNow, 1) == []
    return learner


def test_timeout_now_can_arrive_before_the_target_knows_that_it_is_a_voter() -> None:
    learner = learner_with_early_timeout_now()
    sent = learner.receive(MsgHeartbeat, 1, commit=2)
    assert (learner.role, learner.term) == ("Candidate", 3)
    votes = of_type(sent, MsgRequestVote)
    assert {m.to for m in votes} == {1, 2, 3}
    assert {m.context for m in votes} == {b"CampaignTransfer"}


def test_an_early_timeout_now_expires_with_the_transfer() -> None:
    learner = learner_with_early_timeout_now()
    for _ in range(2):
        learner.tick(6)
        learner.receive(MsgHeartbeat, 1)
    learner.receive(MsgHeartbeat, 1, commit=2)
    assert (learner.role, learner.term) == ("Follower", 2)


def test_an_early_timeout_now_expires_with_its_term() -> None:
    learner = learner_with_early_timeout_now()
    learner.receive(MsgHeartbeat, 2, term=3)
    learner.receive(MsgHeartbeat, 2, commit=2)
    assert (learner.role, learner.term) == ("Follower", 3)


def test_an_old_timeout_now_is_ignored() -> None:
    member = a_member(term=5)
    member.receive(MsgHeartbeat, 2)
    assert member.receive(MsgTimeoutNow, 2, term=4) == []


def test_heartbeats_do_not_cancel_a_transfer() -> None:
    network = Network(1, 2, 3, check_quorum=True, pre_vote=True)
    network.elect(1)
    network.cut((1, 2))
    network[1].node.transfer_leader(2)
    network[1].node.ping()
    network.run()
    network.heal()
    network.tick(1, times=10)
    assert network[1].leads  # The transfer was aborted: the TimeoutNow was lost.
    network[1].node.transfer_leader(2)
    network[1].node.ping()
    network.run()
    assert network[2].leads


def test_after_a_failed_transfer_the_leader_continues() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.stop(2)
    network[1].node.transfer_leader(2)
    network.tick(1, 3, times=10)
    network.propose(1, b"x")
    assert network[1].data[-1] == b"x"


# Together with a change of membership.


def test_a_leader_that_leaves_transfers_leadership_when_a_held_change_is_finalized() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose_members(1, ([2, 3], []), auto_finalize=False, successor=3)
    network.tick(times=30)
    assert network[1].leads
    assert network[1].raft.is_in_membership_change()
    network[1].node.propose_finalize()
    network.run()
    assert network[3].leads
    network.tick(times=2)
    assert network[2].raft.prs.to_conf_state().voters == [2, 3]


@pytest.mark.parametrize("loop", Loop)
def test_a_leader_that_leaves_sends_timeout_now_after_it_finalized_the_change(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop, check_quorum=True, pre_vote=True)
    network.elect(1)
    network.keep_if(lambda m: not (m.msg_type == MsgTimeoutNow and m.context))
    network.propose_members(1, ([2, 3], []), successor=3)
    network.tick(1, times=10)
    assert network[1].role == "Follower"
    assert network[3].leads  # Without waiting for an election timeout.


@pytest.mark.parametrize("successor", [2, 3])
def test_a_successor_whose_transfer_timed_out_is_still_preferred(successor: int) -> None:
    network = Network(1, 2, 3)
    leader = network.elect(1)
    network.ignore(MsgTimeoutNow)
    network.propose_members(1, ([2, 3], []), successor=successor)
    network.isolate(1)
    leader.tick(leader.config.effective_transfer_ticks())
    assert only(of_type(leader.acknowledge_all(), MsgTimeoutNow)).to == successor


def test_the_time_limit_for_a_successor_is_configurable() -> None:
    network = Network(1, 2, 3, transfer_ticks=3)
    network.elect(1)
    network.ignore(MsgTimeoutNow)
    network.propose_members(1, ([2, 3], []))
    network.tick(1, times=2)
    assert network[1].leads
    network.tick(1, times=2)
    assert network[1].role == "Follower"


def test_a_finalize_can_be_proposed_once() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []), auto_finalize=False)
    leader.acknowledge_all(2, 3)
    leader.node.propose_finalize(b"ctx")
    leader.pump()
    assert leader.raft.raft_log.entries(4)[0].context == b"ctx"
    with pytest.raises(ConfChangeError) as caught:
        leader.node.propose_finalize()
    assert caught.value.reason is ConfChangeReason.FINALIZE_IN_LOG


def test_a_transfer_request_without_a_sender_is_of_the_node_itself() -> None:
    leader = a_leader()
    leader.step(Message(msg_type=MsgTransferLeader, to=1))
    assert leader.raft.lead_transferee == 0


def test_the_leader_votes_for_the_target_of_a_transfer_with_an_equal_log() -> None:
    member = a_member(2, terms=[2], term=2)
    member.receive(MsgAppend, 1, index=2, log_term=2, entries=entries_of([2], 3))
    votes = member.receive(MsgTimeoutNow, 1)
    leader = a_leader(check_quorum=True)
    leader.propose(b"")
    assert not only(leader.step(to(votes, 1)[0])).reject
    assert leader.role == "Follower"


def test_no_finalize_is_appended_during_a_transfer() -> None:
    leader = a_leader()
    leader.propose_members(([1, 2], []), auto_finalize=False)
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.is_in_membership_change()
    leader.node.transfer_leader(2)
    leader.node.propose_finalize()
    leader.pump()
    assert leader.last_index == 3
    leader.tick(10)  # The transfer is aborted.
    assert leader.last_index == 4


def test_a_transfer_target_first_applies_all_committed_changes() -> None:
    """With two changes to apply, it campaigns after the second."""
    member = a_member()
    member.applies = False
    entries = [change_entry(v1(AddNode, 4), 2, 2), change_entry(v1(AddNode, 5), 3, 2)]
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries, commit=3)
    member.receive(MsgTimeoutNow, 2)
    assert member.state is StateRole.Follower
    first, second = member.unapplied
    for entry in (first, second):
        assert member.state is StateRole.Follower
        member.node.apply_conf_entry(entry)
        member.node.advance_apply_to(entry.index)
    assert member.role == "Candidate"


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


def test_a_transfer_waits_until_the_target_has_all_entries() -> None:
    leader = a_leader()
    for _ in range(2):
        leader.propose(b"x")
    leader.node.transfer_leader(2)
    leader.pump()
    assert of_type(leader.receive(MsgAppendResponse, 2, index=3), MsgTimeoutNow) == []
    assert of_type(leader.receive(MsgAppendResponse, 2, index=4), MsgTimeoutNow)


@pytest.mark.parametrize("order", ["delayed", "delayed without index", "overtaken"])
@pytest.mark.parametrize("is_aborted", [False, True], ids=["same change", "later change"])
def test_a_successor_finalizes_only_the_change_of_its_timeout_now(
    order: str, is_aborted: bool
) -> None:
    leader, successor = a_leader(), a_member(3)

    def replicate() -> Message:
        log, last = leader.raft.raft_log, successor.last_index
        append = Message(msg_type=MsgAppend, from_=1, to=3, term=leader.term, commit=log.committed)
        append.index, append.log_term = last, log.term(last)
        append.entries.extend(log.entries(last + 1))
        return append

    leader.propose_members(([2, 3], []), auto_finalize=False, successor=3)
    leader.acknowledge_all(2, 3)
    leader.node.propose_finalize()
    timeout_now = only(of_type(leader.pump(), MsgTimeoutNow))
    if order == "delayed without index":  # As 0.3.0 sends it.
        timeout_now.index = 0
    successor.node.step(replicate())
    if order != "overtaken":
        successor.node.step(timeout_now)  # It has yet to apply the Begin.
    if is_aborted:
        leader.node.propose_rollback()
        leader.pump()
        leader.acknowledge_all(2)
        leader.raft.abort_leader_transfer()
        leader.propose_members(([3], []), auto_finalize=False)
        leader.acknowledge_all(2)
    successor.step(replicate())
    if order == "overtaken":
        successor.step(timeout_now)
    successor.receive(MsgRequestVoteResponse, 2)
    assert successor.leads
    successor.acknowledge_all(2)
    assert successor.raft.is_in_membership_change() == is_aborted


@pytest.mark.parametrize("interval", [1, 5, 9, 19])
def test_transfers_do_not_keep_a_leader_without_a_quorum(interval: int) -> None:
    leader = a_leader(voters=[1, 2, 3], check_quorum=True)
    leader.acknowledge_all(2, 3)
    for tick in range(2 * leader.raft.config.election_tick):
        if tick % interval == 0 and leader.raft.is_leader():
            transfer(leader, 2 + tick % 2)
        leader.tick(1)
    assert not leader.raft.is_leader()
