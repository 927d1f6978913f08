"""Answers to the operator stay true when requests are repeated and members have an old view."""

import asyncio
import contextlib

import pytest

from raftd.storage.incomplete import SIDE_INCOMPLETE, TERM_UNKNOWN
from raftwire.errors import Code, Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.disk import KEEP_ALL
from tests.simulation.combined.hosts import cut_power
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import (
    MOVE,
    NEW,
    REPLACE,
    apart,
    change,
    cluster,
    done,
    heal,
    lose_sector,
    withhold_commits,
)

__all__ = ["cluster"]


def begin_at_a_member_that_freezes(run):
    """Return the pending answer to a replacement that waits for the disk of its newcomer."""
    run.fill(4)
    answer = ask(run.world, 2, 60.0, member_change=Change(**REPLACE))
    assert run.wait(1000.0, lambda: run.world.nodes[1].planned.request is not None)
    run.freeze(2)
    return answer


def thaw_without_the_answer(run):
    run.paused[2].clear()
    run.links_change()
    run.revive(2)


@pytest.mark.long
def test_a_restart_does_not_let_a_member_repeat_an_aborted_change(cluster):
    run = cluster()
    answer = begin_at_a_member_that_freezes(run)
    done(run, 1, kind=Change.ABORT)
    run.wait(500.0)
    for node_id in 1, 3:
        run.kill(node_id)
        run.world.start(node_id)
    run.free_space(4)
    assert run.wait(10_000.0, run.world.leader)
    run.wait(500.0)
    run.kill(run.world.leader().id)
    thaw_without_the_answer(run)
    assert run.wait(60_000.0, answer.has_come)
    run.mend_all()
    run.wait(5000.0)
    assert run.world.checker.conf.voters == {1, 2, 3}
    assert answer.error.code == Code.CANCELLED


@pytest.mark.long
def test_an_abort_overtakes_a_repeated_change_that_the_leader_is_checking(cluster):
    run = cluster()
    answer = begin_at_a_member_that_freezes(run)
    run.wait(500.0)
    run.kill(1)
    probed = []

    async def silent_host(node_id, address):
        probed.append(node_id)
        await asyncio.sleep(1.0)
        raise TimeoutError

    for node_id in 2, 3:
        run.world.nodes[node_id].membership._reach._probe = silent_host
    thaw_without_the_answer(run)
    assert run.wait(10_000.0, lambda: 1 in probed)
    done(run, 3, kind=Change.ABORT)
    run.wait(2000.0)
    run.mend_all()
    run.free_space(4)
    assert run.wait(60_000.0, answer.has_come)
    run.wait(5000.0)
    assert run.world.checker.conf.voters == {1, 2, 3}
    assert answer.error.code == Code.CANCELLED


@pytest.mark.sample(1)
@pytest.mark.parametrize("wait", [False, True])
def test_an_abort_that_missed_the_addition_of_a_learner_does_not_succeed(cluster, wait):
    run = cluster(delay_ms=10.0)
    run.fill(4)
    ask(run.world, 1, 10.0, member_change=Change(kind=Change.ADD, id=4, addr="host4", wait=wait))
    assert run.wait(1000.0, lambda: run.world.nodes[2].planned.request is not None)
    answer = ask(run.world, 2, 60.0, member_change=Change(kind=Change.ABORT))
    run.cut.add((2, 1))
    run.wait(1.0)
    run.freeze(2)
    members = run.world.nodes[3].raft.prs
    assert run.wait(10_000.0, lambda: members.awaiting_promotion and not members.auto_leave)
    run.wait(500.0)
    run.kill(1)
    thaw_without_the_answer(run)
    assert run.wait(60_000.0, answer.has_come)
    run.mend_all()
    run.free_space(4)
    run.wait(5000.0)
    assert run.world.checker.conf.voters == ({1, 2, 3, 4} if answer.error else {1, 2, 3})


def replace_the_leader_behind_its_back(run):
    """Return the new leader; node 1 is frozen and cut off, so it still leads its own term."""
    run.freeze(1)
    run.cut |= apart([1], range(2, 7))
    nodes = run.world.nodes
    assert run.wait(10_000.0, lambda: nodes[2].raft.is_leader() or nodes[3].raft.is_leader())
    return 2 if nodes[2].raft.is_leader() else 3


def ask_the_deposed_leader(run, **request):
    run.paused[1].clear()
    run.revive(1)
    assert run.world.nodes[1].raft.is_leader()
    answer = ask(run.world, 1, 30.0, member_change=Change(**request))
    run.wait(20.0)
    heal(run)
    assert run.wait(30_000.0, answer.has_come)
    return answer


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("asked", "voters"),
    [
        ({"kind": Change.ABORT}, {1, 2, 3}),
        ({"kind": Change.FINALIZE}, {1, 2, 3, 4}),
    ],
    ids=["abort", "finalize"],
)
def test_a_deposed_leader_does_not_deny_a_change_of_its_successor(cluster, asked, voters):
    run = cluster()
    leader = replace_the_leader_behind_its_back(run)
    done(run, leader, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"}, unsafe=True)
    assert ask_the_deposed_leader(run, **asked).error is None
    run.wait(1000.0)
    assert (run.world.checker.conf.voters, run.world.checker.conf.joint) == (voters, False)


def test_a_deposed_leader_does_not_deny_a_member_that_its_successor_has_added(cluster):
    run = cluster()
    leader = replace_the_leader_behind_its_back(run)
    done(run, leader, kind=Change.ADD_LEARNER, id=4, addr="host4")
    assert ask_the_deposed_leader(run, kind=Change.REMOVE, id=4).error is None
    assert not run.world.checker.conf.learners


def test_a_finalize_that_only_a_deposed_leader_has_prevents_no_abort(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"})
    run.cut |= apart([1], range(2, 7))
    node = run.world.nodes[1]
    run.world.perform(1, lambda _: node.engine.call(node.raw.propose_finalize))
    replace_the_leader_behind_its_back(run)
    assert ask_the_deposed_leader(run, kind=Change.ABORT).error is None
    assert run.world.checker.conf.voters == {1, 2, 3}


def test_an_abort_finds_a_change_whose_record_is_not_committed_yet(cluster):
    run = cluster()
    for node_id in 2, 3:
        run.freeze(node_id)
    assert change(run, 1, 0.05, **REPLACE).error.code == Code.TIMEOUT_UNKNOWN
    answer = ask(run.world, 1, 30.0, member_change=Change(kind=Change.ABORT))
    run.wait(20.0)
    run.mend_all()
    run.wait(5000.0)
    assert (answer.error, run.world.checker.conf.voters) == (None, {1, 2, 3})


def test_a_member_without_a_leader_does_not_deny_a_change_that_it_has_missed(cluster):
    run = cluster()
    run.sever(apart([3], [1, 2, 4]))
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"}, unsafe=True)
    assert run.wait(10_000.0, lambda: not run.world.nodes[3].raft.leader_id)
    answer = change(run, 3, kind=Change.ABORT, campaign=True)
    assert answer.error.code in (Code.NO_LEADER, Code.NO_QUORUM)


def test_an_old_voter_that_has_missed_the_begin_passes_an_abort_on(cluster):
    run = cluster()
    run.sever(apart([3], [1, 2, 4, 5, 6]))
    done(run, 1, kind=Change.BEGIN, unsafe=True, **MOVE)
    run.wait(500.0)
    for node_id in NEW:
        run.kill(node_id)
    assert run.wait(10_000.0, lambda: not run.world.leader())
    heal(run)
    run.wait(3000.0)
    assert not run.world.nodes[3].raft.is_in_membership_change()
    done(run, 3, kind=Change.ABORT)
    assert (run.world.checker.conf.voters, run.world.checker.conf.joint) == ({1, 2, 3}, False)


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", [Change.FINALIZE, Change.ABORT], ids=["finalize", "abort"])
def test_a_request_that_is_repeated_after_a_lost_answer_ends_no_later_change(cluster, kind):
    run = cluster(delay_ms=10.0)
    nodes = run.world.nodes
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"})
    assert run.wait(1000.0, nodes[2].raft.is_in_membership_change)
    run.wait(500.0)
    answer = ask(run.world, 2, 60.0, member_change=Change(kind=kind))
    run.wait(15.0)
    run.freeze(2)
    run.sever(apart([2], [1, 3, 4, 5, 6]))
    assert run.wait(10_000.0, lambda: not nodes[1].raft.is_in_membership_change())
    run.wait(500.0)
    later = {*run.world.checker.conf.voters, 5}
    done(run, 1, seconds=30.0, kind=Change.BEGIN, voters=later, addrs={5: "host5"}, unsafe=True)
    run.wait(2000.0)
    run.mend(2)
    assert run.wait(60_000.0, answer.has_come)
    run.wait(2000.0)
    assert run.world.checker.conf.new_voters == later
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.UNKNOWN)


def test_a_repeated_change_does_not_finalize_a_later_begin_of_the_same_voters(cluster):
    run = cluster()
    target = {"voters": [1, 2, 3, 4], "addrs": {4: "host4"}}
    run.fill(4)
    answer = ask(run.world, 2, 60.0, member_change=Change(kind=Change.CHANGE, **target))
    assert run.wait(1000.0, lambda: run.world.nodes[1].planned.request is not None)
    run.freeze(2)
    done(run, 1, kind=Change.ABORT)
    run.free_space(4)
    done(run, 1, kind=Change.BEGIN, unsafe=True, **target)
    run.wait(500.0)
    run.kill(1)
    run.world.start(1)
    thaw_without_the_answer(run)
    assert run.wait(60_000.0, answer.has_come)
    run.wait(2000.0)
    assert run.world.checker.conf.joint
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.UNKNOWN)


def test_a_change_finalizes_a_begin_only_in_the_expected_configuration(cluster):
    run = cluster()
    target = {"voters": [1, 2, 3, 4], "addrs": {4: "host4"}}
    index = done(run, 1, kind=Change.BEGIN, **target).after.index
    answer = change(run, 1, kind=Change.CHANGE, expect_config=index - 1, **target)
    assert run.world.checker.conf.joint
    assert answer.error.code == Code.PRECONDITION
    done(run, 1, kind=Change.CHANGE, expect_config=index, **target)


def test_a_finalize_that_only_a_minority_has_does_not_make_an_abort_too_late(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4, 5], addrs={4: "host4", 5: "host5"})
    run.wait(500.0)
    for node_id in 2, 4, 5:
        run.kill(node_id)
    run.cut |= apart([1], [3])
    node = run.world.nodes[1]
    run.world.perform(1, lambda _: node.engine.call(node.raw.propose_finalize))
    assert run.wait(10_000.0, lambda: not run.world.leader())
    heal(run)
    run.wait(500.0)
    error = change(run, 3, 30.0, kind=Change.ABORT).error
    assert error.code == Code.CAMPAIGN_LOST
    assert "node 1" in error.message
    run.kill(1)
    run.revive(2)
    done(run, 3, seconds=30.0, kind=Change.ABORT)


@pytest.mark.parametrize("is_recorded", [pytest.param(False, marks=pytest.mark.long), True])
def test_an_abort_ends_a_request_that_the_leader_is_still_checking(cluster, is_recorded):
    run = cluster()
    run.fill(4)
    if is_recorded:
        done(run, 1, no_wait=True, **REPLACE)
    run.kill(2)
    run.wait(4000.0)
    probed = []

    async def silent_host(node_id, address):
        probed.append(node_id)
        if node_id == 2:
            await asyncio.sleep(1.0)
            raise TimeoutError

    run.world.nodes[1].membership._reach._probe = silent_host
    # Node 3 passes it on, so it would go on even if its client were interrupted.
    answer = ask(run.world, 3, 30.0, member_change=Change(**REPLACE))
    assert run.wait(10_000.0, lambda: 2 in probed)
    aborted = run.request(3, 10.0, member_change={"kind": "ABORT"})
    assert aborted.error is None if is_recorded else aborted.error.code == Code.NOT_JOINT
    run.mend_all()
    run.free_space(4)
    assert run.wait(30_000.0, answer.has_come)
    run.wait(3000.0)
    assert run.world.checker.conf.voters == {1, 2, 3}
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.NOT_APPLIED)


def test_an_abort_ends_a_change_whose_record_waits_for_a_handover(cluster):
    run = cluster()
    leader = run.world.nodes[1]
    run.freeze(2)
    ask(run.world, 1, 10.0, transfer_leader={"id": 2})
    assert run.wait(100.0, lambda: leader.raft.lead_transferee)
    answer = ask(run.world, 1, 30.0, member_change=Change(**REPLACE))
    assert run.wait(100.0, lambda: leader.engine.proposals.held)
    assert run.request(1, 10.0, member_change={"kind": "ABORT"}).error.code == Code.NOT_JOINT
    assert run.wait(5000.0, lambda: not leader.raft.lead_transferee)
    thaw_without_the_answer(run)
    assert run.wait(35_000.0, answer.has_come)
    assert run.world.checker.conf.voters == {1, 2, 3}
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.NOT_APPLIED)


def test_a_plan_that_waits_for_a_handover_ends_with_its_client(cluster):
    run = cluster()
    leader, tasks = run.world.nodes[1], []

    async def client():
        tasks.append(asyncio.current_task())
        with contextlib.suppress(asyncio.CancelledError):
            await leader.membership.record(Change(kind=Change.DEMOTE, id=3), 30.0)

    run.freeze(2)
    ask(run.world, 1, 10.0, transfer_leader={"id": 2})
    assert run.wait(100.0, lambda: leader.raft.lead_transferee)
    run.world.perform(1, lambda node: node.run_task(client()))
    assert run.wait(100.0, lambda: leader.engine.proposals.held)
    run.world.perform(1, lambda _: tasks[0].cancel())
    assert done(run, 1, kind=Change.PROMOTE, id=3).unchanged
    assert run.wait(5000.0, lambda: not leader.raft.lead_transferee)
    assert not run.wait(1000.0, lambda: leader.planned.request is not None)


def probe_slowly(run, node_id):
    """Stop a node, so that leader 1 probes it for 3 s; return the list of the probed nodes."""
    run.kill(node_id)
    run.wait(4000.0)
    probed = []

    async def silent_host(probed_id, address):
        probed.append(probed_id)
        if probed_id == node_id:
            await asyncio.sleep(3.0)
            raise TimeoutError

    run.world.nodes[1].membership._reach._probe = silent_host
    return probed


def test_a_request_is_checked_again_if_a_promotion_overtakes_it(cluster):
    run = cluster()
    checker, leader = run.world.checker, run.world.nodes[1]
    run.kill(4)
    done(run, 1, kind=Change.ADD, id=4, addr="host4", no_wait=True)
    assert run.wait(5000.0, lambda: checker.conf.marked and leader.planned.request is None)
    assert not run.wait(1000.0, lambda: 4 in checker.conf.voters)
    run.world.probe_seconds = 3.0
    learner = Change(kind=Change.ADD_LEARNER, id=5, addr="host5")
    learner.expect_config = leader.raft.prs.config_index
    answer = ask(run.world, 1, 30.0, member_change=learner)
    assert not run.wait(100.0, answer.has_come)
    run.mend(4)
    assert run.wait(2800.0, lambda: 4 in checker.conf.voters)
    assert run.wait(30_000.0, answer.has_come)
    assert 5 not in checker.conf.members()
    assert answer.error.code == Code.PRECONDITION


def hand_over(run, former, successor):
    assert run.request(former, 10.0, transfer_leader={"id": successor}).error is None


@pytest.mark.parametrize("returns", [False, pytest.param(True, marks=pytest.mark.long)])
def test_an_abort_at_the_next_leader_ends_a_request_that_was_being_checked(cluster, returns):
    run = cluster()
    run.fill(4)
    done(run, 1, no_wait=True, **REPLACE)
    probed = probe_slowly(run, 2)
    answer = ask(run.world, 3, 30.0, member_change=Change(**REPLACE))
    assert run.wait(10_000.0, lambda: 2 in probed)
    hand_over(run, 1, 3)
    done(run, 3, kind=Change.ABORT)
    if returns:
        hand_over(run, 3, 1)
    run.mend_all()
    run.free_space(4)
    assert run.wait(30_000.0, answer.has_come)
    run.wait(3000.0)
    assert run.world.checker.conf.voters == {1, 2, 3}
    assert answer.error.code == Code.CANCELLED


@pytest.mark.long
def test_a_request_that_was_being_checked_goes_on_at_the_next_leader(cluster):
    run = cluster()
    probed = probe_slowly(run, 2)
    learner = Change(kind=Change.ADD_LEARNER, id=4, addr="host4")
    answer = ask(run.world, 3, 30.0, member_change=learner)
    assert run.wait(10_000.0, lambda: 2 in probed)
    hand_over(run, 1, 3)
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is None


@pytest.mark.long
def test_a_former_leader_does_not_set_an_address_after_its_successor_has(cluster):
    run = cluster()
    probed = probe_slowly(run, 2)
    address = {"kind": Change.SET_ADDR, "id": 2, "unsafe": True}
    answer = ask(run.world, 3, 30.0, member_change=Change(addr="first", **address))
    assert run.wait(10_000.0, lambda: 2 in probed)
    hand_over(run, 1, 3)
    done(run, 3, addr="later", **address)
    assert run.wait(30_000.0, answer.has_come)
    assert run.world.nodes[3].book.replicated[2] == "later"
    assert answer.error.code == Code.CANCELLED


@pytest.mark.long
def test_an_abort_ends_a_finalize_that_the_leader_is_still_checking(cluster):
    run = cluster()
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"})
    probed = probe_slowly(run, 4)
    answer = ask(run.world, 3, 30.0, member_change=Change(kind=Change.FINALIZE, no_wait=True))
    assert run.wait(10_000.0, lambda: 4 in probed)
    done(run, 3, kind=Change.ABORT)
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is not None
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.NOT_APPLIED)


@pytest.mark.long
def test_a_finalize_is_not_recorded_after_a_rollback_that_is_in_flight(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"})
    abort = ask(run.world, 1, 30.0, member_change=Change(kind=Change.ABORT))
    assert run.wait(1000.0, lambda: run.world.nodes[1].raft.membership_log)
    answer = ask(run.world, 1, 30.0, member_change=Change(kind=Change.FINALIZE, no_wait=True))
    assert run.wait(30_000.0, lambda: abort.has_come() and answer.has_come())
    assert abort.error is None
    assert answer.error is not None
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.NOT_APPLIED)


@pytest.mark.long
def test_a_request_that_an_abort_found_queued_is_not_repeated_at_the_next_leader(cluster):
    run = cluster()
    probed = probe_slowly(run, 2)
    ask(run.world, 3, 30.0, member_change=Change(kind=Change.ADD_LEARNER, id=5, addr="host5"))
    assert run.wait(10_000.0, lambda: 2 in probed)
    learner = Change(kind=Change.ADD_LEARNER, id=4, addr="host4")
    answer = ask(run.world, 3, 30.0, member_change=learner)
    run.wait(100.0)
    assert run.request(3, 10.0, member_change={"kind": "ABORT"}).error.code == Code.NOT_JOINT
    hand_over(run, 1, 3)
    assert run.wait(30_000.0, answer.has_come)
    assert not run.world.checker.conf.learners
    assert answer.error.code == Code.CANCELLED


def ask_before_the_handover(run, request):
    """Return the pending answer of leader 1, which is asked while a change removes it."""
    ask(run.world, 2, 30.0, member_change=Change(kind=Change.REMOVE, id=1))
    assert run.wait(5000.0, lambda: run.world.nodes[1].raft.prs.auto_leave)
    answer = ask(run.world, 3, 30.0, member_change=request)
    assert run.wait(5000.0, lambda: run.world.leader() and run.world.leader().id != 1)
    return answer


@pytest.mark.long
def test_a_second_command_does_not_begin_a_change_again_that_the_successor_aborted(cluster):
    run = cluster(delay_ms=10.0)
    answer = ask_before_the_handover(run, Change(kind=Change.REMOVE, id=1))
    done(run, run.world.leader().id, kind=Change.ABORT)
    assert run.wait(30_000.0, answer.has_come)
    assert run.world.checker.conf.voters == {1, 2, 3}
    assert answer.error.code == Code.CANCELLED


@pytest.mark.long
@pytest.mark.parametrize(
    "asked", [Change(kind=Change.REMOVE, id=1), Change(kind=Change.ADD_LEARNER, id=4, addr="host4")]
)
def test_a_request_that_waits_during_the_handover_of_a_change_succeeds(cluster, asked):
    run = cluster(delay_ms=10.0)
    answer = ask_before_the_handover(run, asked)
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is None
    assert run.world.checker.conf.voters == {2, 3}


@pytest.mark.sample(1)
@pytest.mark.parametrize("ends_plan", [True, False])
def test_an_abort_that_has_rolled_back_is_not_denied(cluster, ends_plan):
    run = cluster(delay_ms=10.0)
    leader = run.world.nodes[1]
    if not ends_plan:  # Like the Rollback of a campaign.
        leader.planned.roll_back = lambda: leader.engine.call(leader.engine.raw.propose_rollback)
    ask(run.world, 1, 30.0, member_change=Change(**REPLACE))
    assert run.wait(1000.0, lambda: leader.raft.membership_log)
    answer = ask(run.world, 1, 30.0, no_forward=True, member_change=Change(kind=Change.ABORT))
    assert run.wait(1000.0, lambda: leader.engine.unapplied("ROLLBACK"))
    hand_over(run, 1, 2)
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is None if ends_plan else answer.error.outcome is Outcome.UNKNOWN


def test_a_rollback_does_not_overtake_the_order_to_take_over(cluster):
    run = cluster(delay_ms=10.0)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2])
    assert run.wait(1000.0, lambda: run.world.nodes[2].applied == run.world.checker.committed)
    leader, real = run.world.nodes[1], run.world.nodes[1].planned.forget_force
    leader.planned.forget_force = lambda: (real(), leader.engine.transfer_leader(2))
    done(run, 1, kind=Change.ABORT)


def test_a_begin_does_not_claim_a_joint_configuration_that_ends_by_itself(cluster):
    run = cluster(delay_ms=10.0)
    leader = run.world.nodes[1]
    ask(run.world, 1, 30.0, member_change=Change(kind=Change.CHANGE, voters=[1, 2]))
    assert run.wait(3000.0, lambda: leader.raft.membership_log)
    with leader.planned.holding():
        assert change(run, 1, kind=Change.BEGIN, voters=[1, 2]).error.code == Code.ALREADY_JOINT


def test_a_plan_in_flight_outlives_its_command(cluster):
    run = cluster(delay_ms=100.0)
    assert change(run, 1, 0.02, kind=Change.DEMOTE, id=3).error.outcome is Outcome.UNKNOWN
    assert change(run, 1, kind=Change.DEMOTE, id=2).error.code == Code.CONF_PENDING


@pytest.mark.sample(1)
@pytest.mark.parametrize("voters", [1, 3])
def test_an_abort_ends_a_begin_that_torn_logs_do_not_know_as_committed(cluster, voters):
    run = cluster(voters, delay_ms=10.0)
    old = [run.world.nodes[node_id] for node_id in range(1, voters + 1)]
    for node_id in NEW:
        done(run, 1, kind=Change.ADD_LEARNER, id=node_id, addr=f"host{node_id}")
    run.wait(2000.0)
    ask(run.world, 1, 10.0, member_change=Change(kind=Change.BEGIN, voters=NEW))

    def crash_once_stored(place, point=old[0].point):
        if place == "after_write" and old[0].engine.unapplied("BEGIN"):
            run.world.arm_crash(1, 1, KEEP_ALL)
            del old[0].point
        point(place)

    old[0].point = crash_once_stored
    assert run.wait(3000.0, lambda: not old[0].up)
    for node in run.world.nodes.values():
        cut_power(run, node)
        node.kv.side_write(SIDE_INCOMPLETE, TERM_UNKNOWN)
    run.mend_all(but=set(NEW))
    run.wait(8000.0)
    assert old[0].engine.unapplied("BEGIN")
    assert old[0].health().reasons[0].cause == "log_incomplete"
    done(run, voters, seconds=30.0, kind=Change.ABORT)
    run.mend_all()
    assert run.serves(5000.0)
    assert run.world.checker.conf.quorums() == ({node.id for node in old},)


@pytest.mark.long
def test_a_voter_of_an_aborted_change_is_not_elected_without_a_lost_growth(cluster):
    run = cluster(1)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2], addrs={2: "host2"})
    run.wait(2000.0)
    run.kill(2)
    run.world.nodes[1].note_end()
    done(run, 1, kind=Change.ABORT)
    done(run, 1, kind=Change.ADD, id=3, addr="host3", wait=True)
    assert run.serves(5000.0)
    run.kill(3)
    lose_sector(run, 1)
    run.mend_all(but=[3])
    assert not run.wait(10_000.0, run.world.leader)
    run.mend_all()
    assert run.serves(20_000.0)


def led_by_a_new_voter(cluster):
    """Return a joint configuration in which node 1 is the only old voter, and node 4 leads."""
    run = cluster(1)
    done(run, 1, kind=Change.BEGIN, **MOVE)
    run.request(1, 3.0, transfer_leader={"id": 4})
    assert run.serves(3000.0)
    run.wait(500.0)
    return run


def strand_rollback(run, leader):
    assert change(run, leader, 3.0, kind=Change.ABORT).error is not None
    assert run.world.nodes[leader].engine.unapplied("ROLLBACK")
    assert run.wait(10_000.0, lambda: not run.world.leader())


@pytest.mark.long
def test_a_stranded_rollback_does_not_discard_a_write_that_the_old_voter_has_lost(cluster):
    run = led_by_a_new_voter(cluster)
    run.world.nodes[1].note_end()
    assert run.serves(3000.0)
    run.sever(apart([1], NEW))
    strand_rollback(run, 4)
    lose_sector(run, 1)
    heal(run)
    run.mend_all()
    assert run.serves(15_000.0)  # The checker requires all committed entries of each leader.


def test_a_stranded_rollback_is_finished_in_spite_of_an_unacknowledged_write(cluster):
    run = led_by_a_new_voter(cluster)
    cut_power(run, run.world.nodes[1], KEEP_ALL, torn=True)
    assert not run.serves(50.0)
    run.kill(6)
    strand_rollback(run, 4)
    run.mend_all()
    assert run.serves(15_000.0)


def test_the_stranded_rollback_of_a_new_leader_keeps_the_writes_of_the_last_one(cluster):
    run = cluster(1)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2], addrs={2: "host2"})
    run.wait(2000.0)
    withhold_commits(run.world.nodes[2].raft)
    run.world.nodes[1].note_end()
    assert run.serves(3000.0)
    lose_sector(run, 1)
    run.world.start(1)
    assert run.wait(10_000.0, run.world.nodes[2].raft.is_leader)
    run.kill(1)
    strand_rollback(run, 2)
    run.mend_all()
    assert run.serves(15_000.0)


def test_a_short_timeout_does_not_let_an_abort_skip_the_reports(cluster):
    run = led_by_a_new_voter(cluster)
    run.world.nodes[1].note_end()
    assert run.serves(3000.0)
    lose_sector(run, 1)
    run.sever(apart([1], NEW))
    assert run.wait(10_000.0, lambda: not run.world.leader())
    run.world.start(1)
    answer = change(run, 1, 0.2, kind=Change.ABORT, campaign=True)
    assert answer.error.code == Code.CAMPAIGN_LOST
    heal(run)
    assert run.serves(20_000.0)


def test_a_learner_does_not_commit_a_lost_growth_that_no_voter_has(cluster):
    run = cluster(1)
    for node_id in 2, 3:
        done(run, 1, kind=Change.ADD_LEARNER, id=node_id, addr=f"host{node_id}")
    run.wait(2000.0)
    run.kill(2)
    learner = run.world.nodes[3].raft
    committed = withhold_commits(learner)
    run.world.nodes[1].note_end()
    done(run, 1, kind=Change.BEGIN, voters=[1, 2], learners=[3], unsafe=True)
    assert run.wait(1000.0, lambda: learner.membership_log)
    lose_sector(run, 1)
    run.world.start(1)
    run.wait(5000.0)
    assert learner.raft_log.committed == committed


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_learner", [False, True])
def test_a_stranded_rollback_is_finished_after_an_inherited_unacknowledged_write(
    cluster, is_learner
):
    run = cluster(1)
    nodes = run.world.nodes
    if is_learner:
        done(run, 1, kind=Change.ADD_LEARNER, id=2, addr="host2")
    done(run, 1, kind=Change.BEGIN, voters=[1, 2], addrs={2: "host2"}, unsafe=True)
    run.wait(2000.0)
    run.request(1, 3.0, transfer_leader={"id": 2})
    assert run.serves(3000.0)
    run.kill(1)
    nodes[2].engine.call(lambda: nodes[2].engine.raw.propose(b"", b""))
    assert run.wait(10_000.0, lambda: not run.world.leader())
    run.world.start(1)
    assert run.wait(10_000.0, nodes[2].raft.is_leader)
    cut_power(run, nodes[1], KEEP_ALL, torn=True)
    strand_rollback(run, 2)
    run.mend_all()
    assert run.serves(15_000.0)
    assert run.world.checker.conf.quorums() == ({1},)


def test_an_overruled_rollback_does_not_discard_the_writes_of_the_next_leader(cluster):
    run = led_by_a_new_voter(cluster)
    nodes, term = run.world.nodes, run.world.nodes[4].raft.term
    run.sever(apart([4], [1, 5, 6]))
    nodes[1].raft.promotable = lambda: False  # So that a new voter leads next.
    ask(run.world, 4, 1.0, member_change=Change(kind=Change.ABORT))
    assert run.wait(10_000.0, lambda: nodes[1].disk.platter.term > term)
    nodes[1].note_end()
    assert nodes[4].engine.unapplied("ROLLBACK")
    run.wait(3000.0)
    assert run.serves(10_000.0)
    run.kill(5)
    run.kill(6)
    lose_sector(run, 1)
    heal(run)
    run.mend_all(but=[5, 6])
    assert not run.wait(15_000.0, run.world.leader)
    run.mend_all()
    assert run.serves(20_000.0)
