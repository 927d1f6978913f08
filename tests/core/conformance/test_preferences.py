"""Priorities in elections, forgetting a leader, and commit indexes in votes."""

from __future__ import annotations

import pytest

from raft import (
    StateRole,
)
from raft.eraftpb import (
    AddNode,
    MsgAppend,
    MsgHeartbeat,
    MsgRequestPreVote,
    MsgRequestPreVoteResponse,
    MsgRequestVote,
    MsgRequestVoteResponse,
)
from tests.harness.builders import a_leader, a_member, change_entry, of_type, only, v1
from tests.harness.network import Network


@pytest.mark.parametrize(
    ("own", "asking", "index", "granted"),
    [
        (0, 0, 3, True),
        (2, 1, 3, False),
        (2, 2, 3, True),
        (2, 3, 3, True),
        (2, 1, 4, True),
        (2, 3, 2, False),
        (-1, -2, 3, False),
        (-1, 0, 3, True),
    ],
)
@pytest.mark.parametrize("msg_type", [MsgRequestVote, MsgRequestPreVote])
def test_with_equal_logs_a_voter_refuses_a_lower_priority(
    own: int, asking: int, index: int, granted: bool, msg_type: int
) -> None:
    member = a_member(terms=[1, 1], priority=own)
    answer = only(
        member.receive(
            msg_type,  # type: ignore[arg-type]
            2,
            term=2,
            index=index,
            log_term=1,
            priority=asking,
        )
    )
    assert answer.reject is not granted


def test_a_vote_request_has_the_candidates_priority() -> None:
    member = a_member(priority=7)
    assert {m.priority for m in of_type(member.campaign(), MsgRequestVote)} == {7}
    member.node.set_priority(-3)
    assert {m.priority for m in of_type(member.campaign(), MsgRequestVote)} == {-3}


def test_the_node_with_the_highest_priority_is_elected() -> None:
    network = Network(1, 2, 3)
    for node_id in (1, 2, 3):
        network[node_id].node.set_priority(node_id)
    network.campaign(1)
    assert not network[1].leads
    network.campaign(2)
    network.elect(3)


def test_a_longer_log_wins_against_a_higher_priority() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.isolate(3)
    network.propose(1)
    network[3].node.set_priority(9)
    network[2].node.set_priority(-9)
    network.heal()
    network.stop(1)
    network.campaign(3)
    assert not network[3].leads
    network.elect(2)


def test_a_follower_that_forgot_its_leader_votes_for_another_node() -> None:
    network = Network(1, 2, 3, check_quorum=True)
    network.elect(1)
    network.stop(1)
    network.campaign(3)
    assert not network[3].leads  # 2 still keeps to the lease of 1.
    network[2].node.forget_leader()
    assert network[2].raft.leader_id == 0
    network.campaign(3)
    assert network[3].leads


def test_forgetting_a_leader_keeps_the_term_and_the_vote() -> None:
    member = a_member(term=4, vote=2)
    member.receive(MsgHeartbeat, 2)
    member.node.forget_leader()
    assert (member.term, member.raft.vote, member.raft.leader_id) == (4, 2, 0)
    assert member.role == "Follower"
    member.receive(MsgHeartbeat, 2)
    assert member.raft.leader_id == 2


def test_a_leader_cannot_forget_itself() -> None:
    leader = a_leader()
    leader.node.forget_leader()
    assert leader.leads
    assert leader.raft.leader_id == 1


def test_a_node_that_forgot_its_leader_does_not_vote_twice_in_a_term() -> None:
    member = a_member(terms=[1])
    member.receive(MsgRequestVote, 2, term=2, index=2, log_term=1)
    member.receive(MsgHeartbeat, 2)
    member.node.forget_leader()
    assert only(member.receive(MsgRequestVote, 3, term=2, index=9, log_term=1)).reject


# Votes carry the commit index (etcd issue 12359).


def test_vote_requests_and_refusals_have_the_commit_index() -> None:
    member = a_member(terms=[1, 1, 1], commit=3)
    asked = of_type(member.campaign(), MsgRequestVote)
    assert {(m.commit, m.commit_term) for m in asked} == {(3, 1)}
    other = a_member(2, terms=[1, 1, 1], commit=3, term=5)
    refusal = only(other.receive(MsgRequestVote, 1, term=5, index=1, log_term=1))
    assert (refusal.reject, refusal.commit, refusal.commit_term) == (True, 3, 1)
    granted = only(other.receive(MsgRequestVote, 1, term=6, index=4, log_term=1))
    assert (granted.reject, granted.commit) == (False, 0)


def test_a_refusal_advances_the_commit_index() -> None:
    member = a_member(terms=[1, 1, 1])
    member.campaign()
    member.receive(MsgRequestVoteResponse, 2, reject=True, commit=3, commit_term=1)
    assert member.committed == 3
    assert member.role == "Candidate"


def test_a_vote_request_advances_the_commit_index() -> None:
    member = a_member(terms=[1, 1, 1])
    member.receive(MsgRequestVote, 2, term=2, index=1, log_term=1, commit=3, commit_term=1)
    assert member.committed == 3


def test_a_refusal_from_an_earlier_term_advances_the_commit_index() -> None:
    # A pre-vote request changes no term, so the peer may still be in an earlier one.
    member = a_member(terms=[1, 1, 1], term=5, pre_vote=True)
    member.campaign()
    assert member.role == "PreCandidate"
    member.receive(MsgRequestPreVoteResponse, 2, term=4, reject=True, commit=3, commit_term=1)
    assert member.committed == 3
    assert member.role == "PreCandidate"
    assert member.raft.term == 5


@pytest.mark.parametrize(("commit", "commit_term"), [(3, 2), (3, 0), (0, 1), (9, 1), (1, 1)])
def test_a_commit_index_whose_term_does_not_match_is_ignored(commit: int, commit_term: int) -> None:
    member = a_member(terms=[1, 1, 1])
    member.campaign()
    member.receive(MsgRequestVoteResponse, 2, reject=True, commit=commit, commit_term=commit_term)
    assert member.committed == 1


def test_a_leader_ignores_the_commit_index_of_vote_requests() -> None:
    leader = a_leader()
    leader.propose(b"x")
    leader.receive(MsgRequestVote, 2, index=1, log_term=1, commit=3, commit_term=2)
    assert leader.committed == 2


def test_a_follower_that_learns_of_a_commit_from_a_vote_request_keeps_its_leader() -> None:
    member = a_member()
    entry = change_entry(v1(AddNode, 4), 2, 2)
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[entry])
    member.applies = False
    member.receive(MsgRequestVote, 3, index=1, log_term=1, commit=2, commit_term=2)
    assert member.committed == 2
    assert (member.state, member.raft.leader_id) == (StateRole.Follower, 2)
