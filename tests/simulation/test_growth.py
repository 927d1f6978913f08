"""Lost sectors while voters are added: a sample of `combined.growth`, and its hardest schedules."""

import random

import pytest

from raft import StateRole
from raft.eraftpb import MsgAppendResponse, MsgHeartbeatResponse
from raftd.membership.status import phase_of
from raftd.storage.growth import Growth, save_growth
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from raftwire.proto.peer_pb2 import LogReport
from tests.simulation import test_combined
from tests.simulation.campaign import SUITE_START
from tests.simulation.combined.growth import CHANGES, SIZES, Schedule, cases, check, schedules
from tests.simulation.combined.hosts import cut_power
from tests.simulation.test_combined import append_growth, ask_for_growth, done, lose_sector

cluster = test_combined.cluster


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("voters", SIZES)
@pytest.mark.long
def test_a_sample_of_power_cuts_loses_no_write(voters, change):
    rng = random.Random(SUITE_START)
    without_lag, *others = schedules(voters, change)
    found = [*cases([rng.choice(others)])] or [*cases([without_lag])]
    for case in rng.sample(found, 4):
        print(case)
        check(case)


def check_leader(schedule, restart):
    """Let the leader lose its last committed entry, at each of the last steps of a schedule."""
    found = cases([schedule], only_commits=True)
    chosen = [case for case in found if case.losers == (1,) and case.restart == restart]
    assert sum(map(check, [*{case.step: case for case in chosen}.values()][:6]))


def test_a_write_survives_on_one_of_two_new_voters():
    check_leader(Schedule(1, "grow", others_hear=3, new_hears=1), "absent")


@pytest.mark.long
def test_a_write_survives_a_finalize_that_no_new_voter_has():
    check_leader(Schedule(1, "force_two", others_hear=3, new_hears=3), "torn")


@pytest.mark.sample(1)
@pytest.mark.parametrize("restart", ["slow", "torn"])
def test_a_write_survives_that_was_committed_after_the_rollback_was_sent(restart):
    check_leader(Schedule(1, "abort", slow_disks=(1,)), restart)


@pytest.mark.parametrize(
    "schedule",
    [
        Schedule(2, "add_then_abort", others_hear=6, new_applies=0),
        Schedule(2, "promote_then_abort", others_hear=11, new_applies=0),
        Schedule(2, "promote_then_abort", others_hear=11, new_applies=1),
    ],
)
@pytest.mark.long
def test_a_write_survives_the_abort_of_a_later_change(schedule):
    check_leader(schedule, "slow")


@pytest.mark.sample(1)
@pytest.mark.parametrize("probes", [False, True])
def test_withheld_entries_follow_the_commit_without_a_heartbeat(cluster, probes):
    run = cluster(2, delay_ms=10.0, flush_ms=(5.0, 5.0), max_inflight_msgs=2)
    leader, new = run.world.nodes[1].raft, run.world.nodes[3].raft
    append_growth(run, "SIMPLE", 3)
    step, lost = leader.step, {(2, MsgAppendResponse), (3, MsgHeartbeatResponse)}
    leader.step = lambda sent: None if (sent.from_, sent.msg_type) in lost else step(sent)
    run.wait(50.0)
    if probes:
        run.world.operate(1, "unreachable", 3)
    for _ in range(4):
        assert not run.serves(20.0)
    lost.remove((2, MsgAppendResponse))
    last = leader.raft_log.last_index()
    assert run.wait(1000.0, lambda: new.raft_log.committed >= last)


def test_a_lagging_voter_does_not_show_its_addition_as_aborted(cluster):
    run = cluster(2)
    new = run.world.nodes[3]
    ask_for_growth(run, "BEGIN", 3)
    assert run.wait(5000.0, new.raft.is_in_membership_change)
    applied = new.applied
    new.raft.raft_log.applied_index_upper_bound = lambda: applied
    done(run, 1, kind=Change.FINALIZE, unsafe=True)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2], unsafe=True)
    done(run, 1, kind=Change.ABORT)
    assert run.wait(1000.0, lambda: new.engine.unapplied("ROLLBACK"))
    assert (phase_of(new.engine, new.planned), new.raft.promotable()) == ("leaving", True)


@pytest.mark.sample(1)
@pytest.mark.parametrize("since", ["nothing", "election", "replaced"])
def test_the_last_compacted_entry_stands_for_a_compacted_growth(cluster, since):
    run = cluster(1)
    first = run.world.nodes[1]
    ask_for_growth(run, "BEGIN", 2)
    assert run.wait(5000.0, first.raft.is_in_membership_change)
    begin = first.raft.prs.begin_index
    term = first.raft.term
    if since == "election":
        run.world.perform(1, lambda node: node.engine.step_down())
        assert run.wait(10_000.0, lambda: run.world.leader() and first.raft.term > term)
    elif since == "replaced":
        # As if the operator had accepted the loss of an earlier leader's entry at that index.
        place = term - 1, begin
        save_growth(first.engine.lost_entries._kv, Growth(*place, [1, 2], *place))
    assert run.serves(5000.0)
    run.world.operate(1, "compact", 0)
    assert run.serves(5000.0)
    first.note_end()
    assert run.serves(5000.0)
    run.kill(2)
    lose_sector(run, 1)
    run.world.start(1)
    log, lost = first.raft.raft_log, first.engine.lost_entries
    compacted, report = log.first_index() - 1, lost.report()
    assert compacted > begin
    assert (report.growth_term, report.growth_index) == (log.term(compacted), compacted)
    # A peer's uncommitted entries count only while it cannot know that it votes.
    last = {"last_term": log.last_term(), "last_index": log.last_index() + 1}
    for committed, longer in (begin - 1, [2]), (begin, []):
        lost.heard(2, LogReport(term=term, index=committed, **last))
        assert lost.longer_logs() == longer


def test_a_named_entry_ends_a_campaign_among_former_voters(cluster):
    run = cluster(2)
    first, second = run.world.nodes[1], run.world.nodes[2]
    done(run, 1, kind=Change.BEGIN, voters=[1], learners=[2])
    done(run, 1, kind=Change.FINALIZE, unsafe=True, no_wait=True)
    assert run.wait(1000.0, lambda: second.engine.unapplied("FINALIZE"))
    run.sever(test_combined.apart([1], [2]))
    assert run.wait(10_000.0, lambda: first.raft.state is StateRole.PreCandidate)
    (finalize,), raft = first.engine.unapplied("FINALIZE"), first.raft
    report = LogReport(voters=[1], growth_term=raft.term, growth_index=finalize)
    first.engine.lost_entries.heard(2, report)
    # Or its own vote would elect it at the next rejection, even with an incomplete log.
    assert (raft.raft_log.committed, raft.state) == (finalize, StateRole.Follower)


def write_finalize(cluster, leader):
    """Return when node 1, the only old voter, has written a Finalize and begun to flush it."""
    run = cluster(1, delay_ms=10.0, flush_ms=(5.0, 5.0))
    first = run.world.nodes[1]
    ask_for_growth(run, "BEGIN", 2)
    assert run.wait(5000.0, run.world.nodes[2].raft.is_in_membership_change)
    if leader != 1:
        assert run.request(1, 5.0, transfer_leader={"id": leader}).error is None
    run.wait(3000.0)
    first.note_end()
    run.ask(leader, 10.0, member_change=Change(kind=Change.FINALIZE, unsafe=True))

    def is_written():
        return any(index <= first.disk.view.last for index in first.engine.unapplied("FINALIZE"))

    assert run.wait(5000.0, is_written)
    (finalize,) = first.engine.unapplied("FINALIZE")
    assert first.disk.platter.last < finalize
    return run, finalize


@pytest.mark.parametrize("leader", [1, 2])
def test_a_torn_finalize_does_not_prevent_the_abort(cluster, leader):
    run, _ = write_finalize(cluster, leader)
    first, second = run.world.nodes[1], run.world.nodes[2]
    run.kill(2)
    cut_power(run, first, torn=True)
    run.mend_all(but=[2])
    run.wait(3000.0)
    assert done(run, 1, kind=Change.ABORT).after.voters == [1]
    run.mend_all()
    assert run.wait(10_000.0, lambda: second.raft.prs.voter_ids() == {1})
    assert run.serves(5000.0)


@pytest.mark.parametrize("leader", [1, 2])
def test_a_finalize_is_recorded_before_it_is_acknowledged(cluster, leader):
    run, finalize = write_finalize(cluster, leader)
    first = run.world.nodes[1]
    assert run.wait(1000.0, lambda: first.raft.raft_log.persisted >= finalize)
    lose_sector(run, 1)
    run.kill(2)
    run.mend_all(but=[2])
    run.wait(3000.0)
    error = test_combined.change(run, 1, kind=Change.ABORT).error
    assert error is not None
    assert "the only copy may be on node 2" in error.message
    run.mend_all()
    assert run.serves(20_000.0)
