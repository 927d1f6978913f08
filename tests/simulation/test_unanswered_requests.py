"""Answers to membership requests that run out of time, or lose their leader."""

import pytest

from raftd.membership import abort
from raftwire.errors import Code, Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import MOVE, apart, change, cluster, done, heal

__all__ = ["cluster"]


def test_an_abort_whose_answer_was_lost_is_not_denied_by_a_node_that_cannot_campaign(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"})
    assert run.wait(1000.0, run.world.nodes[4].raft.prs.is_in_membership_change)
    run.cut.add((1, 4))
    answer = ask(run.world, 4, 30.0, member_change=Change(kind=Change.ABORT, campaign=True))
    assert run.wait(1000.0, lambda: run.world.nodes[2].engine.unapplied("ROLLBACK"))
    run.kill(1)
    assert run.wait(30_000.0, lambda: answer.has_come() and not run.world.checker.conf.joint)
    assert answer.error is None


def test_a_refusal_by_the_core_does_not_deny_an_earlier_attempt(cluster):
    run = cluster()
    done(run, 2, kind=Change.BEGIN, voters=[2, 3])
    second = run.world.nodes[2]
    run.cut.add((2, 1))
    answer = ask(run.world, 2, 30.0, member_change=Change(kind=Change.ABORT))
    run.world.perform(1, lambda node: node.engine.transfer_leader(2))
    assert run.wait(1000.0, lambda: second.engine.is_leader and second.raft.committed_in_own_term())
    run.cut.add((3, 2))  # The second attempt must find the Finalize uncommitted.
    second.raft.propose_finalize()
    run.kill(1)
    assert run.wait(1000.0, lambda: second.service.member.membership.abort.count == 2)
    run.cut.discard((3, 2))
    assert run.wait(30_000.0, answer.has_come)
    assert (answer.error.code, answer.error.outcome) == (Code.CONF_PENDING, Outcome.UNKNOWN)


def test_a_refused_campaign_does_not_deny_an_earlier_attempt(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2])
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.FINALIZE))
    assert run.wait(1000.0, lambda: run.world.nodes[2].engine.unapplied("FINALIZE"))
    answer = ask(run.world, 2, 30.0, member_change=Change(kind=Change.ABORT, campaign=True))
    run.wait(2.0)  # It is on its way to the leader.
    run.kill(1)
    assert run.wait(30_000.0, answer.has_come)
    assert (answer.error.code, answer.error.outcome) == (Code.NO_QUORUM, Outcome.UNKNOWN)
    assert "being finalized" in answer.error.message


@pytest.mark.sample(1)
@pytest.mark.parametrize("asked", [1, 2])
def test_a_request_ends_at_its_timeout_while_another_one_is_checked(cluster, asked):
    run = cluster()
    run.world.probe_seconds = 2.0
    add = Change(kind=Change.ADD_LEARNER, id=4, addr="host4")
    first = ask(run.world, 1, 30.0, member_change=add)
    second = ask(run.world, asked, 0.3, member_change=Change(kind=Change.DEMOTE, id=3))
    assert run.wait(300.0, second.has_come)
    assert second.error.code == Code.TIMEOUT_UNKNOWN
    assert "another membership request" in second.error.message
    assert run.wait(30_000.0, first.has_come)
    assert first.error is None
    assert not done(run, 1, kind=Change.DEMOTE, id=3).unchanged


def test_a_new_leader_does_not_claim_that_a_change_is_in_progress(cluster):
    run = cluster(delay_ms=10.0)
    run.kill(1)
    assert run.wait(20_000.0, run.world.leader)
    leader = run.world.leader().id
    run.sever({(other, leader) for other in run.world.nodes if other != leader})
    error = change(run, leader, 0.3, kind=Change.REMOVE, id=1).error
    assert error.code == Code.TIMEOUT_UNKNOWN
    assert "change in progress" not in error.message
    assert "repeat the command" in error.hint


@pytest.mark.sample(1)
@pytest.mark.parametrize("asked", [4, 6], ids=["new_voter", "learner"])
def test_a_node_that_cannot_campaign_has_an_old_voter_abort(cluster, asked):
    run = cluster()
    addrs = {node_id: f"host{node_id}" for node_id in (4, 5, 6)}
    done(run, 1, kind=Change.BEGIN, voters=[4, 5], learners=[6], addrs=addrs)
    assert run.wait(5000.0, run.world.nodes[asked].raft.prs.is_in_membership_change)
    run.kill(5)
    assert run.wait(20_000.0, lambda: not run.world.nodes[asked].raft.leader_id)
    assert done(run, asked, kind=Change.ABORT, campaign=True).after.voters == [1, 2, 3]


def test_a_former_leader_does_not_deny_the_change_of_a_relayed_abort(cluster):
    run = cluster()
    run.fill(4)
    waiting = change(run, 1, 3.0, kind=Change.REPLACE, id=3, new_id=4, addr="host4")
    assert waiting.error.code == Code.TIMEOUT_UNKNOWN
    run.world.perform(1, lambda node: node.engine.step_down())
    done(run, 2, kind=Change.ABORT, campaign=True)
    assert run.world.leader().planned.request is None


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (Change(kind=Change.DEMOTE, id=3), (Code.CANCELLED, Outcome.NOT_APPLIED)),
        (Change(kind=Change.SET_ADDR, id=3, addr="host3"), (Code.TIMEOUT_UNKNOWN, Outcome.UNKNOWN)),
    ],
    ids=["demote", "set_addr"],
)
def test_an_abort_cancels_a_queued_change_that_times_out_but_no_address(cluster, command, expected):
    run = cluster()
    run.world.probe_seconds = 2.0
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.ADD_LEARNER, id=4, addr="host4"))
    queued = ask(run.world, 1, 0.5, member_change=command)
    change(run, 2, kind=Change.ABORT)
    assert run.wait(500.0, queued.has_come)
    assert (queued.error.code, queued.error.outcome) == expected


def test_a_queued_repeat_is_not_denied_while_the_plan_may_outlast_an_abort(cluster):
    run = cluster()
    for node_id in 2, 3:
        run.freeze(node_id)
    add = Change(kind=Change.ADD_LEARNER, id=4, addr="host4")
    first, queued = (ask(run.world, 1, seconds, member_change=add) for seconds in (30.0, 0.3))
    assert run.wait(100.0, lambda: not run.world.nodes[1].planned.is_current())
    assert change(run, 1, 0.1, kind=Change.ABORT).error.code == Code.CONF_PENDING
    assert run.wait(300.0, queued.has_come)
    run.mend_all()
    assert run.wait(30_000.0, first.has_come)
    assert (first.error, queued.error.outcome) == (None, Outcome.UNKNOWN)


def _abort_without_forwarding(run, asked):
    assert run.wait(20_000.0, lambda: not run.world.nodes[asked].raft.leader_id)
    abort = Change(kind=Change.ABORT, campaign=True)
    return run.request(asked, 10.0, no_forward=True, member_change=abort)


def test_without_forwarding_only_an_old_voter_campaigns(cluster):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[4, 5], addrs={4: "host4", 5: "host5"})
    assert run.wait(5000.0, run.world.nodes[4].raft.prs.is_in_membership_change)
    run.kill(5)
    assert _abort_without_forwarding(run, 4).error.code == Code.NOT_LEADER
    assert _abort_without_forwarding(run, 1).error is None


def test_without_forwarding_a_member_does_not_deny_a_change_that_it_missed(cluster):
    run = cluster()
    run.sever(apart([3], [1, 2]))
    done(run, 1, kind=Change.BEGIN, voters=[1, 2])
    assert _abort_without_forwarding(run, 3).error.code == Code.NOT_LEADER


def test_an_abort_is_not_refused_because_a_demoted_voter_cannot_campaign(cluster):
    run = cluster()
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    assert run.wait(5000.0, lambda: run.world.nodes[4].raft.prs.to_conf_state().learners == [4])
    run.sever(apart([4], [1, 2, 3]))
    done(run, 1, kind=Change.DEMOTE, id=3)
    done(run, 3, kind=Change.BEGIN, voters=[1, 2, 3], learners=[4])
    for node_id in 1, 2:
        run.kill(node_id)
    heal(run)
    assert run.wait(20_000.0, lambda: not any(run.world.nodes[k].raft.leader_id for k in (3, 4)))
    assert change(run, 4, kind=Change.ABORT).error.code == Code.NO_QUORUM


def test_an_abort_is_not_refused_because_an_old_voter_missed_the_asked_member(cluster):
    run = cluster()
    run.sever(apart([3], [1, 2]))
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 4])
    for node_id in 1, 2:
        run.kill(node_id)
    assert run.wait(20_000.0, lambda: not any(run.world.nodes[k].raft.leader_id for k in (3, 4)))
    assert change(run, 4, kind=Change.ABORT).error.code == Code.NO_QUORUM


def test_an_abort_is_not_refused_by_a_lagging_voter_that_still_names_a_dead_leader(cluster):
    run = cluster()
    run.world.nodes[3].engine.held = True  # As with a much longer election timeout.
    run.sever(apart([3], [1, 2]))
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 4])
    for node_id in 1, 2:
        run.kill(node_id)
    assert run.wait(20_000.0, lambda: not run.world.nodes[4].raft.leader_id)
    assert run.world.nodes[3].raft.leader_id == 1
    assert change(run, 4, kind=Change.ABORT).error.code == Code.NO_QUORUM


@pytest.mark.sample(1)
@pytest.mark.parametrize("no_forward", [False, True])
def test_a_campaign_is_left_to_the_old_voters_that_lack_the_finalize(cluster, no_forward):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 4], addrs={4: "host4"})
    first = run.world.nodes[1].raft
    assert run.wait(5000.0, run.world.nodes[4].raft.prs.is_in_membership_change)
    run.kill(4)
    run.sever(apart([1], [2, 3]))
    run.world.nodes[1].engine.call(first.propose_finalize)
    assert run.wait(20_000.0, lambda: not any(run.world.nodes[k].raft.leader_id for k in (1, 2, 3)))
    heal(run)
    abort = Change(kind=Change.ABORT, campaign=True)
    answer = run.request(1, 30.0, no_forward=no_forward, member_change=abort)
    if no_forward:
        assert answer.error.code == Code.CONF_PENDING
    else:
        assert answer.error is None
        assert answer.response.member_change.after.voters == [1, 2, 3]


def test_a_node_that_an_abort_leaves_out_does_not_deny_its_later_change(cluster):
    run = cluster(delay_ms=10.0)
    run.kill(5)
    run.kill(6)
    done(run, 1, kind=Change.CHANGE, unsafe=True, no_wait=True, **MOVE)
    assert run.wait(1000.0, run.world.nodes[4].raft.prs.is_in_membership_change)
    run.cut.add((1, 4))  # It misses the Rollback.
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.ABORT))
    answer = ask(run.world, 4, 30.0, member_change=Change(kind=Change.DEMOTE, id=3))
    assert run.wait(1000.0, lambda: run.world.nodes[1].planned.request is not None)
    with run.world.nodes[1].planned.holding():
        heal(run)
        assert run.wait(30_000.0, answer.has_come)
    assert run.wait(5000.0, lambda: 3 in run.world.nodes[1].raft.prs.to_conf_state().learners)
    assert (answer.error.code, answer.error.outcome) == (Code.NOT_MEMBER, Outcome.UNKNOWN)


def test_a_finalize_that_comes_while_an_abort_waits_is_not_recorded(cluster, monkeypatch):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 2])
    run.cut.add((1, 3))
    run.world.perform(1, lambda node: node.engine.transfer_leader(3))
    # The wait lasts one turn, or as long as an election.
    monkeypatch.setattr(abort, "_is_handing_over", lambda node: not node.proposals.held)
    aborted = ask(run.world, 1, 30.0, member_change=Change(kind=Change.ABORT))
    error = change(run, 1, kind=Change.FINALIZE, wait=True).error
    assert run.wait(30_000.0, aborted.has_come)
    assert (aborted.error, error.code, error.outcome) == (None, Code.CANCELLED, Outcome.NOT_APPLIED)


def _force_with_a_failing_handover(run):
    """Demote leader 1 by force; its core appends the Finalize when the handover has timed out."""
    leader = run.world.nodes[1].raft
    forced = Change(kind=Change.CHANGE, voters=[2, 3, 4], learners=[1], successor=4, unsafe=True)
    ask(run.world, 1, 30.0, member_change=forced)
    assert run.wait(1000.0, leader.prs.is_in_membership_change)
    run.cut.add((1, 4))
    assert run.wait(1000.0, lambda: leader.lead_transferee == 4)


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_aborted", [False, True], ids=["finalized", "aborted"])
def test_a_finalize_during_a_forced_handover_is_not_recorded(cluster, is_aborted):
    run = cluster(4)
    _force_with_a_failing_handover(run)
    answer = ask(run.world, 2, 30.0, member_change=Change(kind=Change.FINALIZE, unsafe=True))
    assert run.wait(1000.0, run.world.nodes[1].membership._checking.locked)
    if is_aborted:
        done(run, 1, kind=Change.ABORT)
    assert run.wait(30_000.0, answer.has_come)
    if is_aborted:
        assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.NOT_APPLIED)
    else:
        assert answer.response.member_change.after.voters == [2, 3, 4]


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "command",
    [{"kind": Change.FINALIZE}, {"kind": Change.CHANGE, "voters": [1, 2], "learners": [3, 4]}],
    ids=["finalize", "change"],
)
def test_a_second_finalize_is_not_denied_after_a_reversal(cluster, monkeypatch, command):
    run = cluster(delay_ms=10.0)
    nodes = run.world.nodes
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    done(run, 4, kind=Change.BEGIN, voters=[1, 2], learners=[3, 4])
    with monkeypatch.context() as lagging:
        lagging.setattr(nodes[4].raft, "step", lambda _: None)
        first = ask(run.world, 1, 30.0, member_change=Change(kind=Change.FINALIZE))
        assert run.wait(5000.0, lambda: nodes[1].engine.unapplied("FINALIZE"))
        second = ask(run.world, 4, 30.0, member_change=Change(**command))
        assert run.wait(5000.0, first.has_come)
        done(run, 1, kind=Change.PROMOTE, id=3, wait=True)
    assert run.wait(30_000.0, second.has_come)
    assert (second.error.code, second.error.outcome) == (Code.CANCELLED, Outcome.UNKNOWN)


@pytest.mark.sample(1)
@pytest.mark.parametrize("asked", [1, 2])
def test_a_finalize_does_not_count_the_successor_of_a_failed_handover(cluster, asked):
    run = cluster(4)
    _force_with_a_failing_handover(run)
    assert done(run, asked, kind=Change.FINALIZE).quorum_after.tolerance == 0
