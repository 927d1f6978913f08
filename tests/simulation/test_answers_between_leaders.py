"""Refusals stay true while the leadership moves."""

import pytest

from raft.eraftpb import Message, MsgAppendResponse, MsgTimeoutNow
from raftwire.errors import Code, Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import REPLACE, apart, cluster, done, heal
from tests.simulation.test_final_answers import (
    ask_the_deposed_leader,
    replace_the_leader_behind_its_back,
)

__all__ = ["cluster"]


def _elect_unaware_of(run, **request):
    """Complete a change, and elect node 2, which does not know that it is committed."""
    raft = run.world.nodes[2].raft
    assert run.wait(1000.0, lambda: not raft.membership_log)
    answer = ask(run.world, 3, 30.0, member_change=Change(**request))
    assert run.wait(3000.0, lambda: raft.membership_log)
    run.cut.add((1, 2))
    assert run.wait(3000.0, answer.has_come)
    assert answer.error is None
    order = Message(msg_type=MsgTimeoutNow, to=2, from_=1, term=raft.term)
    run.world.perform(2, lambda node: node.engine.call(lambda: raft.step(order)))
    assert run.wait(1000.0, raft.is_leader)
    assert raft.membership_log
    run.cut.clear()


def test_a_new_leader_hands_over_to_a_voter_that_its_predecessor_has_promoted(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    _elect_unaware_of(run, kind=Change.BEGIN, voters=[1, 2, 3, 4])
    assert run.request(2, 5.0, transfer_leader={"id": 4}).error is None


def test_a_new_leader_does_not_refuse_a_change_because_of_an_aborted_one(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[2, 3, 4], addrs={4: "host4"})
    _elect_unaware_of(run, kind=Change.ABORT)
    done(run, 2, kind=Change.DEMOTE, id=3)


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_joint", [False, True])
def test_a_deposed_leader_does_not_refuse_a_change_because_of_an_aborted_one(cluster, is_joint):
    run = cluster()
    if is_joint:
        done(run, 1, kind=Change.BEGIN, voters=[2, 3])
    else:
        run.fill(4)
        done(run, 1, no_wait=True, **REPLACE)
        raft = run.world.nodes[1].raft
        assert run.wait(3000.0, lambda: 4 in raft.prs.ids() and not raft.prs.auto_leave)
    done(run, replace_the_leader_behind_its_back(run), kind=Change.ABORT)
    assert ask_the_deposed_leader(run, kind=Change.ADD_LEARNER, id=5, addr="host5").error is None


@pytest.mark.sample(1)
@pytest.mark.parametrize("voters", [[1, 4], [1, 2]], ids=["repeated", "refused"])
@pytest.mark.parametrize("campaign", [False, True])
@pytest.mark.parametrize("successor", [1, 2])
def test_an_abort_ends_a_request_whose_answer_waits_for_a_majority(
    cluster, voters, campaign, successor
):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 4], addrs={4: "host4"})
    run.cut |= apart([1], [4])
    answer = ask(run.world, 1, 30.0, member_change=Change(kind=Change.BEGIN, voters=voters))
    assert not run.wait(50.0, answer.has_come)
    run.world.perform(1, lambda node: node.engine.step_down())
    abort = ask(run.world, 1, 30.0, member_change=Change(kind=Change.ABORT, campaign=campaign))
    if successor == 1:
        run.cut |= apart([2, 3], [4])
    else:
        raft = run.world.nodes[2].raft
        run.world.perform(2, lambda node: node.engine.call(lambda: raft.hup(transfer=True)))
    assert run.wait(30_000.0, abort.has_come)
    assert abort.error is None
    heal(run)
    assert run.wait(30_000.0, answer.has_come)
    assert not run.world.checker.conf.joint
    assert answer.error.code == Code.CANCELLED


def test_a_transfer_that_outlasts_its_request_has_an_unknown_outcome(cluster):
    run = cluster(delay_ms=10.0)
    error = run.request(1, 0.005, transfer_leader={"id": 2}).error
    assert run.wait(1000.0, run.world.nodes[2].raft.is_leader)
    assert (error.code, error.outcome) == (Code.TRANSFER_FAILED, Outcome.UNKNOWN)


def test_a_transfer_has_failed_for_good_once_another_node_is_elected(cluster):
    run = cluster()
    run.freeze(2)
    answer = ask(run.world, 1, 5.0, transfer_leader={"id": 2})
    assert run.request(1, 5.0, transfer_leader={"id": 3}).error is None
    assert run.wait(1000.0, answer.has_come)
    assert (answer.error.code, answer.error.outcome) == (Code.TRANSFER_FAILED, Outcome.NOT_APPLIED)


def test_a_campaign_that_outlasts_its_request_has_an_unknown_outcome(cluster):
    run = cluster(delay_ms=10.0)
    run.world.perform(1, lambda node: node.engine.step_down())
    assert not run.wait(20.0, run.world.leader)
    error = run.request(2, 0.005, campaign={}).error
    assert run.wait(200.0, run.world.nodes[2].raft.is_leader)
    assert (error.code, error.outcome) == (Code.CAMPAIGN_LOST, Outcome.UNKNOWN)
    assert "still hear" not in error.message


def test_a_transfer_to_a_voter_that_never_caught_up_has_failed_for_good(cluster):
    run = cluster()
    run.cut |= apart([1], [2])
    done(run, 1, kind=Change.SET_ADDR, id=3, addr="host3")
    error = run.request(1, 5.0, transfer_leader={"id": 2}).error
    heal(run)
    assert not run.wait(2000.0, run.world.nodes[2].raft.is_leader)
    assert (error.code, error.outcome) == (Code.TRANSFER_FAILED, Outcome.NOT_APPLIED)


def test_a_lagging_voter_may_catch_up_after_the_request_for_a_transfer_has_ended(cluster):
    run = cluster()
    run.cut |= apart([1], [2])
    done(run, 1, kind=Change.SET_ADDR, id=3, addr="host3")
    error = run.request(1, 0.005, transfer_leader={"id": 2}).error
    heal(run)
    assert run.wait(2000.0, run.world.nodes[2].raft.is_leader)
    assert (error.code, error.outcome) == (Code.TRANSFER_FAILED, Outcome.UNKNOWN)


def test_a_transfer_is_in_doubt_once_its_target_was_told_to_campaign(cluster):
    run = cluster()
    run.freeze(2)
    error = run.request(1, 5.0, transfer_leader={"id": 2}).error
    assert (error.code, error.outcome) == (Code.TRANSFER_FAILED, Outcome.UNKNOWN)
    assert "may still be elected" in error.hint


def test_a_leader_that_is_removed_during_a_transfer_does_not_report_a_missing_leader(cluster):
    run = cluster(4)
    done(run, 1, kind=Change.BEGIN, voters=[2, 3, 4], successor=4)
    run.freeze(4)
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.FINALIZE, unsafe=True))
    assert run.wait(1000.0, lambda: run.world.nodes[1].engine.unapplied("FINALIZE"))
    error = run.request(1, 5.0, transfer_leader={"id": 4}).error
    assert run.world.leader()
    assert (error.code, error.outcome) == (Code.TRANSFER_FAILED, Outcome.UNKNOWN)
    assert "cannot tell" in error.message
    assert "ask a member" in error.hint


def test_a_campaign_without_a_majority_advises_how_to_get_one(cluster):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 4], addrs={4: "host4"})
    run.sever(apart([4], [1, 2, 3]))
    assert run.wait(5000.0, lambda: not run.world.leader())
    error = run.request(2, 5.0, campaign={}).error
    assert error.code == Code.CAMPAIGN_LOST
    assert "raftctl member abort" in error.hint


def _ask_before_a_late_first_commit(run, **request):
    """Ask node 2, and withhold its acknowledgements for longer than it waits for them."""
    node = run.world.nodes[2]
    step = type(node.raft).step

    def step_without_acknowledgements(raft, message, *rest):
        if message.msg_type != MsgAppendResponse:
            step(raft, message, *rest)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(node.raft), "step", step_without_acknowledgements)
        answer = ask(run.world, 2, 30.0, member_change=Change(**request))
        assert not run.wait(3500 * node.engine.election_timeout, answer.has_come)
    assert node.raft.is_leader()
    return answer


@pytest.mark.sample(1)
@pytest.mark.parametrize("voters", [[2, 3, 4], [1, 2]], ids=["the same", "another"])
def test_a_slow_new_leader_does_not_answer_by_an_aborted_change(cluster, voters):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[2, 3, 4], addrs={4: "host4"})
    _elect_unaware_of(run, kind=Change.ABORT)
    answer = _ask_before_a_late_first_commit(run, kind=Change.BEGIN, voters=voters)
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is None
    assert run.world.checker.conf.joint


def test_a_slow_new_leader_does_not_deny_a_member_that_its_predecessor_has_added(cluster):
    run = cluster(delay_ms=10.0)
    _elect_unaware_of(run, kind=Change.BEGIN, voters=[1, 2, 3], learners=[4], addrs={4: "host4"})
    answer = _ask_before_a_late_first_commit(run, kind=Change.SET_ADDR, id=4, addr="host4")
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is None


def test_an_abort_ends_a_request_that_a_slow_new_leader_would_check_again(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[2, 3, 4], addrs={4: "host4"})
    _elect_unaware_of(run, kind=Change.ABORT)
    answer = _ask_before_a_late_first_commit(run, kind=Change.BEGIN, voters=[1, 2])
    done(run, 2, kind=Change.ABORT)
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error.code == Code.CANCELLED
    assert not run.world.checker.conf.joint


def test_a_new_leader_does_not_refuse_a_finalize_because_of_an_aborted_plan(cluster):
    run = cluster(delay_ms=10.0)
    first, second = run.world.nodes[1], run.world.nodes[2]
    ask(run.world, 1, 30.0, member_change=Change(no_wait=True, **REPLACE))
    assert run.wait(3000.0, lambda: first.raft.membership_log)
    with first.planned.holding():
        assert run.wait(3000.0, second.raft.prs.is_in_membership_change)
        _elect_unaware_of(run, kind=Change.ABORT)
    error = run.request(2, 5.0, member_change=Change(kind=Change.FINALIZE)).error
    assert error.code == Code.NOT_JOINT


@pytest.mark.long
def test_a_slow_new_leader_does_not_cancel_a_change_because_of_an_earlier_abort(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[2, 3, 4], addrs={4: "host4"})
    _elect_unaware_of(run, kind=Change.ABORT)
    answer = _ask_before_a_late_first_commit(run, kind=Change.CHANGE, voters=[2, 3, 4])
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is None


def test_a_leader_steps_down_for_an_active_voter_while_a_silent_one_is_still_connected(cluster):
    run = cluster()
    leader = run.world.nodes[1]
    progress = leader.raft.prs.progress
    assert run.wait(1000.0, lambda: progress[2].matched == leader.raft.raft_log.last_index())
    run.freeze(2)
    run.wait(1300.0 * leader.engine.election_timeout)
    assert leader.engine.cluster.reachable(2)
    assert progress[2].matched == progress[3].matched
    assert run.request(1, 5.0, transfer_leader={}).error is None
    assert run.world.leader().id == 3


def test_a_leader_that_steps_down_during_a_transfer_starts_no_second_candidate(cluster):
    run = cluster(delay_ms=10.0)
    raft = run.world.nodes[1].raft
    members = raft.prs.progress.values()
    assert run.wait(1000.0, lambda: {k.matched for k in members} == {raft.raft_log.last_index()})
    answers = [ask(run.world, 1, 5.0, transfer_leader={"id": target}) for target in (3, 0)]
    assert run.wait(5000.0, lambda: all(answer.has_come() for answer in answers))
    assert [answer.error for answer in answers] == [None, None]
    assert run.world.leader().id == 3


def test_a_leader_in_a_dispute_starts_no_second_candidate(cluster, monkeypatch):
    run = cluster(delay_ms=10.0)
    engine, targets = run.world.nodes[1].engine, []
    witnesses = engine.owner.witnesses
    monkeypatch.setattr(engine, "hand_over", targets.append)
    assert run.wait(5000.0, lambda: not engine.cluster.facts().lagging)

    def hand_over_twice(_):
        engine.transfer_leader(3)
        with monkeypatch.context() as patch:
            patch.setitem(witnesses.standing.disputes, 2, 1)
            witnesses._let_opponent_lead()

    run.world.perform(1, hand_over_twice)
    assert run.wait(1000.0, run.world.nodes[3].raft.is_leader)
    assert not targets
