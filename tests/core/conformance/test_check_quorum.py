"""CheckQuorum: a leader without a quorum steps down; followers that hear a leader keep it."""

from __future__ import annotations

from raft.eraftpb import (
    MsgAppendResponse,
    MsgHeartbeat,
    MsgRequestVote,
)
from tests.harness.builders import (
    a_leader,
    a_member,
    a_raft,
    only,
)
from tests.harness.network import Network


def test_a_leader_without_answers_steps_down() -> None:
    leader = a_leader(check_quorum=True)
    # The answers at the election count for the first timeout. In the second there are none.
    leader.tick(10)
    assert leader.leads
    leader.tick(10)
    assert leader.role == "Follower"
    assert leader.term == 2
    assert leader.raft.leader_id == 0


def test_a_leader_with_answers_of_a_majority_stays() -> None:
    leader = a_leader(check_quorum=True)
    for _ in range(10):
        leader.tick(10)
        leader.heard(2)
    assert leader.leads


def test_a_leader_with_answers_of_a_minority_steps_down() -> None:
    leader = a_leader(voters=[1, 2, 3, 4, 5], check_quorum=True)
    leader.tick(10)
    leader.heard(2)
    leader.tick(10)
    assert leader.role == "Follower"


def test_append_responses_count_as_activity() -> None:
    leader = a_leader(check_quorum=True)
    for _ in range(4):
        leader.tick(10)
        leader.receive(MsgAppendResponse, 3, index=1)
    assert leader.leads


def test_answers_of_learners_do_not_count() -> None:
    leader = a_leader(voters=[1, 2, 3], learners=[4, 5], check_quorum=True)
    leader.tick(10)
    for node_id in (4, 5):
        leader.heard(node_id)
    leader.tick(10)
    assert leader.role == "Follower"


def test_without_check_quorum_a_leader_never_steps_down() -> None:
    leader = a_leader()
    leader.tick(200)
    assert leader.leads


def test_check_quorum_can_be_enabled_at_run_time() -> None:
    leader = a_leader()
    leader.node.set_check_quorum(True)
    leader.tick(20)
    assert leader.role == "Follower"


def test_a_single_voter_is_its_own_quorum() -> None:
    leader = a_leader(voters=[1], learners=[2], check_quorum=True)
    leader.tick(100)
    assert leader.leads


def test_a_vote_request_within_the_lease_is_ignored() -> None:
    member = a_member(check_quorum=True)
    member.receive(MsgHeartbeat, 2, term=2)
    member.tick(9)
    assert member.receive(MsgRequestVote, 3, term=7, index=9, log_term=6) == []
    assert (member.term, member.raft.leader_id) == (2, 2)
    # The lease ends after an election timeout without a heartbeat.
    member.tick()
    assert not only(member.receive(MsgRequestVote, 3, term=7, index=9, log_term=6)).reject
    assert member.term == 7


def test_a_leader_ignores_vote_requests_too() -> None:
    leader = a_leader(check_quorum=True)
    assert leader.receive(MsgRequestVote, 3, term=7, index=9, log_term=6) == []
    assert leader.leads


def test_a_node_that_knows_no_leader_votes() -> None:
    member = a_member(check_quorum=True)
    assert not only(member.receive(MsgRequestVote, 3, term=7, index=9, log_term=6)).reject


def test_a_leader_follows_one_of_a_later_term_after_a_partition() -> None:
    network = Network(1, 2, 3, check_quorum=True)
    network.elect(1)
    network.partition([1], [2, 3])
    network.tick_until(lambda: network[2].leads or network[3].leads)
    network.tick_until(lambda: network[1].role != "Leader")
    network.heal()
    network.tick(times=3)
    leader = network.leader()
    assert leader is not None
    assert leader.id != 1
    assert network[1].raft.leader_id == leader.id


def test_a_node_with_a_later_term_can_join_again() -> None:
    # The others ignore its vote requests while they hear a leader, and it ignores the leader's
    # earlier term. Its answer makes the leader step down; all meet in a new term (etcd issue 8501).
    network = Network(1, 2, 3, check_quorum=True)
    network.elect(1)
    network.isolate(3)
    network.campaign(3)
    network.campaign(3)
    assert network[3].term == 4
    network.heal()
    network.tick()
    assert network[1].role == "Follower"
    network.tick_until(
        lambda: (
            network.leader() is not None and len({m.term for m in network.members.values()}) == 1
        )
    )


def test_a_leader_behind_a_one_way_link_steps_down() -> None:
    network = Network(1, 2, 3, check_quorum=True, pre_vote=True)
    network.elect(1)
    network.cut((2, 1), (3, 1), both=False)  # It can send but not receive.
    network.tick(times=25)
    assert network[1].role != "Leader"
    network.tick_until(lambda: network[2].leads or network[3].leads)


def test_quorums_count_the_leader_itself_as_active() -> None:
    raft = a_raft()
    for node_id, progress in raft.prs.iter():
        progress.recent_active = node_id == 2
    assert raft.prs.quorum_recently_active(1)
    assert not raft.prs.quorum_recently_active(1)
