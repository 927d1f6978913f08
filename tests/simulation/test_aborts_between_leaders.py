"""An abort stays final while the leadership moves."""

from unittest.mock import patch

import pytest

from raft import RaftLog
from raft.eraftpb import ConfState, MsgAppend
from raftwire.errors import Code, Outcome
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.harness.disk import KEEP_ALL
from tests.simulation.combined.hosts import cut_power
from tests.simulation.operating.commands import ask
from tests.simulation.test_combined import REPLACE, apart, change, cluster, done, heal

__all__ = ["cluster"]


def _elect(run, node_id):
    raft = run.world.nodes[node_id].raft
    run.world.perform(node_id, lambda node: node.engine.call(lambda: raft.hup(transfer=True)))
    assert run.wait(1000.0, raft.is_leader)


def _until_applied(run, node_id):
    """A node that lags has its repeated requests cancelled even without an abort."""
    first, log = (run.world.nodes[k].raft.raft_log for k in (1, node_id))
    assert run.wait(1000.0, lambda: log.applied == first.last_index())


def _repeat_without_a_majority(run, at):
    """Begin a change, and ask for it again once leader 1 has lost the new voter."""
    done(run, 1, kind=Change.BEGIN, voters=[1, 4], addrs={4: "host4"})
    _until_applied(run, at)
    run.cut |= apart([1], [4])
    answer = ask(run.world, at, 30.0, member_change=Change(kind=Change.BEGIN, voters=[1, 4]))
    assert not run.wait(50.0, answer.has_come)
    return answer


@pytest.mark.sample(1)
@pytest.mark.parametrize("at", [1, 3])
@pytest.mark.parametrize("delay_ms", [3.0, 20.0], ids=["during an attempt", "between attempts"])
def test_an_abort_ends_a_request_that_its_node_would_repeat(cluster, at, delay_ms):
    run = cluster()
    answer = _repeat_without_a_majority(run, at)
    _elect(run, 2)
    assert not run.wait(delay_ms, answer.has_come)
    done(run, at, kind=Change.ABORT)
    heal(run)
    assert run.wait(30_000.0, answer.has_come)
    assert not run.world.checker.conf.joint
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.UNKNOWN)


def test_a_refused_abort_does_not_end_a_request_that_its_node_repeats(cluster):
    run = cluster()
    answer = _repeat_without_a_majority(run, 3)
    _elect(run, 2)
    assert change(run, 3, kind=Change.ABORT, expect_config=1).error.code == Code.PRECONDITION
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error is None


@pytest.mark.sample(1)
@pytest.mark.parametrize("leaves", [False, True], ids=["here", "at another member"])
def test_an_abort_ends_a_relayed_request_that_its_client_would_repeat(cluster, leaves):
    run = cluster()
    answer = _repeat_without_a_majority(run, 3)
    _elect(run, 2)
    run.cut |= apart([1], [2])
    assert run.wait(1000.0, lambda: run.world.nodes[3].raft.leader_id == 2)
    run.cut.add((3, 1))
    done(run, 3, kind=Change.ABORT)
    if leaves:
        later = ConfState(voters=[1, 2], config_index=100)
        run.world.perform(3, lambda node: node.engine.turned_away(later))
    assert run.wait(30_000.0, answer.has_come)
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.UNKNOWN)


@pytest.mark.sample(1)
@pytest.mark.parametrize("at", [1, 3])
def test_an_abort_ends_a_promotion_that_waits_for_its_learner(cluster, at):
    run = cluster()
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    _until_applied(run, at)
    run.cut |= apart([1], [4])
    answer = ask(run.world, at, 30.0, member_change=Change(kind=Change.PROMOTE, id=4))
    assert not run.wait(20.0, answer.has_come)
    assert change(run, 1, kind=Change.ABORT).error.code == Code.NOT_JOINT
    _elect(run, 2)
    heal(run)
    assert run.wait(30_000.0, answer.has_come)
    assert run.world.checker.conf.quorums()[0] == {1, 2, 3}
    assert answer.error.code == Code.CANCELLED


def test_an_abort_ends_a_change_that_waits_for_the_entry_of_an_address(cluster, monkeypatch):
    run = cluster()
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    done(run, 1, kind=Change.SET_ADDR, id=4, addr="host9", unsafe=True)
    first = run.world.nodes[1].raft
    step, last = type(first).step, first.raft_log.last_index()

    def step_without_new_entries(raft, message, *rest):
        if message.from_ != 1 or message.msg_type != MsgAppend:
            step(raft, message, *rest)

    monkeypatch.setattr(type(first), "step", step_without_new_entries)
    request = Change(kind=Change.CHANGE, voters=[1, 2, 3, 4], addrs={4: "host4"})
    answer = ask(run.world, 1, 30.0, member_change=request)
    assert run.wait(3000.0, lambda: first.raft_log.last_index() > last)
    assert change(run, 1, 0.05, kind=Change.ABORT).error.code == Code.TIMEOUT_UNKNOWN
    _elect(run, 2)
    # After a snapshot, node 1 cannot tell whether the address was applied.
    run.world.perform(1, lambda node: node.engine.proposals.fail_covered_by_snapshot(first.term))
    assert run.wait(30_000.0, answer.has_come)
    assert run.world.checker.conf.quorums()[0] == {1, 2, 3}
    assert answer.error.code == Code.CANCELLED


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "asked",
    [Change(kind=Change.PROMOTE, id=4), Change(kind=Change.REPLACE, id=2, new_id=5, addr="host5")],
    ids=["a learner", "a probe"],
)
def test_an_abort_that_finds_no_change_outlasts_the_leader_that_waits_for(cluster, asked):
    run = cluster()
    done(run, 1, kind=Change.ADD_LEARNER, id=4, addr="host4")
    _until_applied(run, 3)
    run.cut |= apart([1], [4])
    run.world.probe_seconds = 0.5
    answer = ask(run.world, 3, 30.0, member_change=asked)
    assert not run.wait(20.0, answer.has_come)
    assert change(run, 1, kind=Change.ABORT).error.code == Code.NOT_JOINT
    run.kill(1)
    assert run.wait(31_000.0, answer.has_come)
    assert run.world.checker.conf.quorums()[0] == {1, 2, 3}
    assert answer.error.code == Code.CANCELLED


def test_an_abort_that_ends_nothing_appends_nothing(cluster):
    run = cluster()
    assert change(run, 1, kind=Change.PROMOTE, id=4).error.code == Code.UNKNOWN_MEMBER
    log = run.world.nodes[1].raft.raft_log
    last = log.last_index()
    assert change(run, 1, kind=Change.ABORT).error.code == Code.NOT_JOINT
    assert log.last_index() == last


def test_an_abort_that_finds_no_change_leaves_a_leader_that_hears_no_successor(cluster):
    run = cluster()
    for learner in 4, 5:
        done(run, 1, kind=Change.ADD_LEARNER, id=learner, addr=f"host{learner}")
    _until_applied(run, 5)
    run.cut |= apart([1], [4])
    answer = ask(run.world, 5, 30.0, member_change=Change(kind=Change.PROMOTE, id=4))
    assert not run.wait(20.0, answer.has_come)
    run.sever({(2, 1), (3, 1)})
    assert change(run, 5, kind=Change.ABORT).error.code == Code.NOT_JOINT
    assert run.wait(30_000.0, answer.has_come)
    assert answer.error.code == Code.CANCELLED


def test_the_abort_of_a_plan_outlasts_the_loss_of_the_majority(cluster):
    run = cluster()
    run.fill(4)
    done(run, 1, no_wait=True, **REPLACE)
    first = run.world.nodes[1]
    assert run.wait(3000.0, lambda: 4 in first.raft.prs.ids() and not first.raft.prs.auto_leave)
    run.sever(apart([1], [2, 3]) | apart([2], [3]))
    answer = ask(run.world, 1, 30.0, member_change=Change(kind=Change.ABORT))
    assert not run.wait(10_000.0, answer.has_come)
    heal(run)
    assert run.wait(20_000.0, answer.has_come)
    assert answer.error is None


@pytest.mark.sample(1)
@pytest.mark.parametrize("forced", [False, True], ids=["of a learner", "of a dropped newcomer"])
def test_an_abort_ends_a_repeated_begin_that_corrects_an_address(cluster, forced):
    run = cluster()
    begin = {"kind": Change.BEGIN, "voters": [1, 4], "addrs": {4: "host4"}, "unsafe": forced}
    done(run, 1, **begin)
    done(run, 1, kind=Change.SET_ADDR, id=4, addr="host9", unsafe=True)
    run.world.probe_seconds = 3.0
    answer = ask(run.world, 1, 30.0, member_change=Change(**begin))
    assert not run.wait(50.0, answer.has_come)
    done(run, 1, kind=Change.ABORT)
    # The leader finds the learner by itself; that entry is not the request's.
    book = run.world.nodes[1].peers.book
    assert run.wait(2000.0, lambda: book.replicated.get(4) != "host9")
    log = run.world.nodes[1].raft.raft_log
    last = log.last_index()
    assert run.wait(30_000.0, answer.has_come)
    assert (answer.error.code, answer.error.outcome) == (Code.CANCELLED, Outcome.NOT_APPLIED)
    assert log.last_index() == last


@pytest.mark.sample(1)
@pytest.mark.parametrize("condition", [None, "expect_config", "repeats_after"])
def test_a_campaign_that_outlasts_its_change_is_checked_again(cluster, condition):
    run = cluster()
    raft = run.world.nodes[2].raft
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"})
    _until_applied(run, 2)
    named, applied = {condition: raft.prs.config_index} if condition else {}, raft.raft_log.applied
    raft.raft_log.applied_index_upper_bound = lambda: applied
    done(run, 1, kind=Change.ABORT)
    later = done(run, 1, kind=Change.BEGIN, voters=[1, 4], unsafe=True).index
    assert run.wait(1000.0, lambda: raft.raft_log.committed >= later)
    run.kill(1)
    run.kill(4)
    assert run.wait(5000.0, lambda: not raft.leader_id)
    request = Change(kind=Change.ABORT, campaign=True, **named)
    answer = ask(run.world, 2, 20.0, member_change=request)
    assert not run.wait(100.0, answer.has_come)
    del raft.raft_log.applied_index_upper_bound
    run.world.perform(2, lambda node: node.engine.schedule())
    assert run.wait(20_000.0, answer.has_come)
    if condition:
        assert answer.error.code in (Code.PRECONDITION, Code.CANCELLED)
        assert not run.wait(3000.0, lambda: raft.prs.config_index != later)
    else:
        assert answer.response.member_change.after.index > later


def _abort_at_lagging_only_voter(run, **options):
    """Restart node 1 with an incomplete log, and let it apply its backlog during an abort."""
    first = run.world.nodes[1]
    applied, committed = first.applied, first.raft.raft_log.committed
    run.kill(2)
    cut_power(run, first, KEEP_ALL, torn=True)
    run.wait(500.0)
    with patch.object(RaftLog, "applied_index_upper_bound", lambda _: applied):
        run.world.start(1)
    first.raft.raft_log.commit_to(committed)  # As if it had been stored in time.
    first.raft.raft_log.applied_index_upper_bound = lambda: applied
    request = Change(kind=Change.ABORT, campaign=True)
    answer = ask(run.world, 1, 20.0, member_change=request, **options)
    assert not run.wait(100.0, answer.has_come)
    del first.raft.raft_log.applied_index_upper_bound
    run.world.perform(1, lambda node: node.engine.schedule())
    return answer


def _finalize_unapplied_growth(run):
    done(run, 1, kind=Change.BEGIN, voters=[1, 2], addrs={2: "host2"})
    _until_applied(run, 2)
    _elect(run, 2)
    assert run.serves(5000.0)
    log = run.world.nodes[1].raft.raft_log
    applied = log.applied
    log.applied_index_upper_bound = lambda: applied
    done(run, 2, kind=Change.FINALIZE, unsafe=True, no_wait=True)
    run.wait(300.0)


def test_a_lagging_voter_does_not_take_a_reversal_for_its_abort(cluster):
    run = cluster(1)
    _finalize_unapplied_growth(run)
    done(run, 2, kind=Change.DEMOTE, id=2, unsafe=True, no_wait=True)
    run.wait(6000.0)
    answer = _abort_at_lagging_only_voter(run)
    assert run.wait(20_000.0, answer.has_come)
    assert answer.error.code == Code.CANCELLED


def test_a_lagging_voter_stops_refusing_as_the_only_old_one(cluster):
    run = cluster(1)
    _finalize_unapplied_growth(run)
    done(run, 2, kind=Change.BEGIN, voters=[1, 2, 3], addrs={3: "host3"}, unsafe=True)
    run.wait(3000.0)
    run.sever(apart([1], [2]))
    run.world.perform(2, lambda node: node.engine.call(lambda: node.engine.raw.propose(b"", b"")))
    run.wait(100.0)
    answer = _abort_at_lagging_only_voter(run, no_forward=True)
    assert run.wait(20_000.0, answer.has_come)
    assert answer.error.code == Code.CAMPAIGN_LOST
    assert "only old voter" not in answer.error.message


def test_a_deposed_leader_does_not_report_a_completed_plan_as_aborted(cluster):
    """It learns of the next term and of its removal at once, as after a pause."""
    run = cluster()
    first = run.world.nodes[1]
    target = {"kind": Change.CHANGE, "voters": [2, 3, 4], "addrs": {4: "host4"}}
    ask(run.world, 1, 20.0, member_change=Change(no_wait=True, **target))
    assert run.wait(5000.0, first.raft.is_in_membership_change)
    run.cut |= {(1, 2), (1, 3), (1, 4)}
    answer = ask(run.world, 1, 20.0, member_change=Change(kind=Change.ABORT))
    step, unread = first.raft.step, []
    first.raft.step, first.raft.tick = unread.append, lambda: False
    assert not run.wait(50.0, answer.has_come)
    _elect(run, 2)
    done(run, 2, unsafe=True, **target)
    del first.raft.step, first.raft.tick
    run.world.perform(1, lambda node: node.engine.call(lambda: [*map(step, unread)]))
    assert run.wait(20_000.0, answer.has_come)
    assert answer.error.outcome is Outcome.UNKNOWN


def test_a_campaign_goes_on_elsewhere_if_its_node_was_demoted(cluster):
    run = cluster()
    raft = run.world.nodes[2].raft
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3, 4], addrs={4: "host4"})
    _until_applied(run, 2)
    applied = raft.raft_log.applied
    raft.raft_log.applied_index_upper_bound = lambda: applied
    done(run, 1, kind=Change.ABORT)
    done(run, 1, kind=Change.DEMOTE, id=2, unsafe=True)
    later = done(run, 1, kind=Change.BEGIN, voters=[1, 4], learners=[2], unsafe=True).index
    run.kill(4)
    assert run.wait(10_000.0, lambda: not raft.leader_id)
    answer = ask(run.world, 2, 20.0, member_change=Change(kind=Change.ABORT, campaign=True))
    assert not run.wait(100.0, answer.has_come)
    del raft.raft_log.applied_index_upper_bound
    run.world.perform(2, lambda node: node.engine.schedule())
    assert run.wait(20_000.0, answer.has_come)
    assert answer.error is None
    assert answer.response.member_change.after.index > later
