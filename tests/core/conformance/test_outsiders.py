"""Messages of nodes that are no members (DESIGN.md, "Who may be followed")."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raft import (
    StateRole,
    StepPeerNotFound,
)
from raft.eraftpb import (
    AddNode,
    Entry,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgPropose,
    MsgRequestVote,
    MsgSnapshot,
    RemoveNode,
)
from tests.core.conformance.members import shapes
from tests.harness.builders import (
    a_leader,
    a_member,
    a_snapshot,
    change_entry,
    entries_of,
    v1,
)
from tests.harness.network import Member, Network

OUTSIDER = 9
CLAIMS = [
    Message(msg_type=MsgAppend, index=1, log_term=1, entries=entries_of([5])),
    Message(msg_type=MsgHeartbeat),
    Message(msg_type=MsgSnapshot, snapshot=a_snapshot(50, 5, ((1, 2, 3, OUTSIDER), ()))),
    Message(msg_type=MsgRequestVote, index=99, log_term=4, context=b"CampaignTransfer"),
]


def send_as_outsider(member: Member, what: Message) -> list[Message]:
    """Send a member a message of node 9, which is no member, with a later term."""
    sent = Message(term=5, from_=OUTSIDER, to=member.id)
    sent.MergeFrom(what)
    return member.step(sent)


@pytest.mark.parametrize("what", CLAIMS, ids=lambda m: str(m.msg_type))
def test_an_outsider_cannot_depose_an_active_leader(what: Message) -> None:
    follower = a_member(check_quorum=True)
    follower.receive(MsgHeartbeat, 2, term=2)
    for member in (follower, a_leader(check_quorum=True)):
        before = (member.term, member.raft.leader_id, member.last_index)
        assert send_as_outsider(member, what) == []
        assert (member.term, member.raft.leader_id, member.last_index) == before


def restarted(member: Member) -> None:
    member.restart()


def without_a_leader(member: Member) -> None:
    member.tick(member.config.election_tick)


def in_an_election(member: Member) -> None:
    """The term of the outsider's claims has begun, and has no leader yet."""
    without_a_leader(member)
    member.receive(MsgRequestVote, 3, term=5, index=1, log_term=1)
    assert member.term == 5


@pytest.mark.parametrize("what", CLAIMS, ids=lambda m: str(m.msg_type))
@pytest.mark.parametrize("when", [restarted, without_a_leader, in_an_election])
def test_an_outsider_takes_no_part_in_the_election_of_another_leader(
    when: Callable[[Member], None], what: Message
) -> None:
    follower = a_member(check_quorum=True)
    follower.receive(MsgHeartbeat, 2, term=2)
    when(follower)
    before = (follower.term, follower.raft.vote, follower.raft.leader_id, follower.last_index)
    assert send_as_outsider(follower, what) == []
    raft = follower.raft
    assert (follower.term, raft.vote, raft.leader_id, follower.last_index) == before


def test_an_outsider_is_followed_when_members_elect_no_leader() -> None:
    """It may be the rightful leader, of a configuration that this node does not know yet."""
    follower = a_member(check_quorum=True)
    follower.receive(MsgHeartbeat, 2, term=2)
    follower.tick(5 * follower.config.election_tick)
    send_as_outsider(follower, CLAIMS[1])
    assert (follower.term, follower.raft.leader_id) == (5, OUTSIDER)
    # If it is not, members can still be elected.
    follower.receive(MsgRequestVote, 3, term=6, index=1, log_term=1)
    assert follower.raft.vote == 3


def test_a_learner_follows_an_outsider_when_its_leader_is_silent() -> None:
    """It never campaigns, so it goes on naming that leader."""
    learner = a_member(4, (1, 2, 3), (4,), check_quorum=True)
    learner.receive(MsgHeartbeat, 2, term=2)
    learner.tick(5 * learner.config.election_tick)
    assert learner.raft.leader_id == 2
    send_as_outsider(learner, CLAIMS[1])
    assert (learner.term, learner.raft.leader_id) == (5, OUTSIDER)


def test_an_outsider_cannot_depose_a_leader_that_leads_on_after_its_removal() -> None:
    network = Network(1, 2, 3, check_quorum=True, step_down_on_removal=False)
    leader = network.elect(1)
    network.propose_change(1, v1(RemoveNode, 1))
    network.tick(1, times=6 * leader.config.election_tick)
    assert shapes(network) == {"(2 3)"}
    assert send_as_outsider(leader, CLAIMS[1]) == []
    assert (leader.role, leader.term) == ("Leader", 2)


def test_a_node_without_a_configuration_keeps_an_active_leader() -> None:
    empty = a_member(4, (), check_quorum=True)
    empty.receive(MsgHeartbeat, 2, term=5)
    empty.receive(MsgRequestVote, 3, term=6, index=99, log_term=5)
    assert (empty.term, empty.raft.leader_id) == (5, 2)


def test_an_outsider_is_ignored_as_soon_as_the_members_are_known() -> None:
    learner = a_member(4, (), check_quorum=True)
    learner.receive(MsgSnapshot, 2, term=4, snapshot=a_snapshot(50, 4, ((1, 2, 3), (4,))))
    send_as_outsider(learner, CLAIMS[1])
    assert (learner.term, learner.raft.leader_id) == (4, 2)


def test_a_leader_refuses_proposals_of_an_outsider() -> None:
    leader = a_leader(check_quorum=True)
    proposal = Message(msg_type=MsgPropose, from_=OUTSIDER, entries=[change_entry(v1(AddNode, 9))])
    with pytest.raises(StepPeerNotFound):
        leader.node.step(proposal)
    leader.node.step(Message(msg_type=MsgPropose, from_=2, entries=[Entry(data=b"x")]))


def test_a_voter_of_an_unapplied_change_can_take_over() -> None:
    member = a_member(check_quorum=True)
    entry = change_entry(v1(AddNode, OUTSIDER), 2, 2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry])
    assert send_as_outsider(member, CLAIMS[3])
    assert member.raft.vote == OUTSIDER


def test_a_member_whose_configuration_lags_follows_the_new_leader() -> None:
    network = Network(1, 2, 3, check_quorum=True, pre_vote=True)
    network.elect(1)
    network.add(4)
    network.add(5)
    # Node 3 gets heartbeats of its leader but no entries any more.
    network.keep_if(lambda m: m.to != 3 or m.msg_type == MsgHeartbeat or m.from_ != 1)
    network.propose_members(1, ([3, 4, 5], []))
    network.tick_until(lambda: any(network[i].leads for i in (4, 5)))
    network.tick(times=6 * network[3].config.election_tick)
    assert network[3].state is StateRole.Follower
    assert shapes(network, (3, 4, 5)) == {"(3 4 5)"}
    leader = next(network[i] for i in (4, 5) if network[i].leads)
    assert leader.raft.prs.progress[3].matched == leader.last_index


def test_acknowledgements_of_an_outsider_are_refused() -> None:
    leader = a_leader(check_quorum=True)
    with pytest.raises(StepPeerNotFound):
        leader.receive(MsgAppendResponse, OUTSIDER, term=7, index=1)
    assert leader.leads


def test_the_core_ignores_answers_of_nodes_that_are_no_members() -> None:
    """`RawNode` refuses them with an error; the core ignores them."""
    leader = a_leader()
    for msg_type in (MsgAppendResponse, MsgHeartbeatResponse):
        leader.raft.step(Message(msg_type=msg_type, to=1, from_=9, term=2, index=2))
    assert leader.pump() == []
