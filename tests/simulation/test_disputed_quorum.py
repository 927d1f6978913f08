"""The wrong leader 1 needs the lagging voter 3 for a quorum. Its opponent 2 may have the log."""

import pytest

from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.test_combined import apart, cluster, done

__all__ = ["cluster"]


def dispute(run, compacting=(1,)):
    run.kill(3)
    run.kill(4)
    leader = run.world.nodes[1]
    leader.mistakes = 1
    run.serves(1000.0)
    assert run.wait(5000.0, lambda: leader.witnesses.differing() == [2, 5])
    for node_id in compacting:
        run.world.operate(node_id, "compact", 0)
    run.wait(1500.0)  # For the next reports.


def catches_up_by_the_log(run):
    third, committed = run.world.nodes[3], run.world.checker.committed
    assert run.wait(3 * run.election_ms, lambda: third.applied >= committed)
    return not third.witnesses.standing.copied_at


@pytest.mark.parametrize(
    ("new_voters", "restarts"), [((), False), ((), True), ((1, 3, 5), False), ((1, 2, 3), True)]
)
def test_the_opponent_leads_if_it_has_the_log(cluster, new_voters, restarts):
    run = cluster(5)
    if new_voters:
        done(run, 1, kind=Change.BEGIN, voters=new_voters)
    dispute(run)
    run.kill(5)
    if restarts:
        run.kill(2)
    run.world.start(3)
    if restarts:
        run.wait(run.election_ms / 3)
        run.world.start(2)
    assert catches_up_by_the_log(run)


@pytest.mark.parametrize("opponent", ["lacks the log", "lacks the link", "does not take over"])
def test_otherwise_the_leader_stays_and_sends_its_snapshot(cluster, opponent):
    run = cluster(5)
    dispute(run, (1, 2) if opponent == "lacks the log" else (1,))
    leader = run.world.nodes[1]
    term = leader.raft.term
    if opponent == "lacks the link":
        run.sever(apart([2], [3]))
        run.wait(run.election_ms)
    elif opponent == "does not take over":
        leader.consensus.hand_over = lambda target: None
    run.kill(5)
    run.world.start(3)
    assert not catches_up_by_the_log(run)
    assert leader.raft.term == term


def test_an_earlier_handover_that_has_failed_does_not_delay_this_one(cluster):
    run, attempts = cluster(5), []
    dispute(run)
    leader = run.world.nodes[1].consensus
    leader.hand_over = attempts.append
    run.world.start(3)
    assert run.wait(5000.0, lambda: attempts)
    del leader.hand_over
    run.wait(run.election_ms)
    run.kill(5)
    assert catches_up_by_the_log(run)


def test_the_opponent_commits_before_it_hands_back_for_another_voter(cluster):
    run = cluster(5)
    dispute(run)
    run.kill(5)
    run.world.start(3)
    opponent = run.world.nodes[2]
    assert run.wait(5000.0, opponent.raft.is_leader)
    run.cut |= apart([2], [3])
    run.wait(run.election_ms / 4)
    opponent.witnesses._let_opponent_lead()
    run.wait(run.election_ms / 4)
    assert opponent.raft.is_leader()
