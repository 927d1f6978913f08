"""A follower that lags says so, also without reports from its leader."""

import pytest

from raft.eraftpb import MessageType
from raftd.consensus.causes import Cause
from raftd.consensus.health import judge, why_not_serving
from raftd.consensus.lost_entries import LostEntries
from raftwire.errors import Code
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.engine.events import CALL
from tests.simulation.test_combined import cluster, done

__all__ = ["cluster"]


def withhold_entries(run, monkeypatch):
    """Let node 4 receive only heartbeats; return its view."""
    node = run.world.nodes[4]
    core, view = type(node.raft), node.consensus.cluster
    step = core.step_follower

    def without_entries(raft, message, entries):
        if raft is not node.raft or message.msg_type == MessageType.MsgHeartbeat:
            step(raft, message, entries)

    monkeypatch.setattr(core, "step_follower", without_entries)
    return view


def lagging_under(run, monkeypatch, leader):
    """Return the view of node 4, which follows ``leader`` but has missed the addition of node 5."""
    view = withhold_entries(run, monkeypatch)
    done(run, 1, kind=Change.ADD, id=5, addr="host5", wait=True)
    if leader != 1:
        run.world.nodes[1].consensus.transfer_leader(leader)
    assert run.wait(20_000.0, lambda: view.leader == leader and view.sync.own_lag())
    assert 5 not in view.members.ids()
    return view


@pytest.mark.sample(1)
@pytest.mark.parametrize("leader", [1, 5])
def test_it_takes_no_clients(cluster, monkeypatch, leader):
    run = cluster(4)
    view = lagging_under(run, monkeypatch, leader)
    assert run.wait(5000.0, lambda: why_not_serving(view.facts()))
    assert why_not_serving(view.facts()).cause is Cause.CATCHING_UP


@pytest.mark.sample(1)
@pytest.mark.parametrize("leader", [1, 5])
def test_it_has_no_leader_and_still_lags_when_the_leader_dies(cluster, monkeypatch, leader):
    run = cluster(4)
    view = lagging_under(run, monkeypatch, leader)
    assert run.wait(5000.0, lambda: view.sync.own_lag().blocks_commits)
    run.kill(leader)
    assert run.wait(1000.0, lambda: not view.leader)
    assert view.last_leader == leader
    health = judge(view.facts())
    assert (health.ready, health.leader, health.in_sync.count(4)) == (False, 0, 0)
    assert view.no_leader_error().message == health.reasons[0].text


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("voters", "leader"), [([1, 2, 4], 1), ([1, 4, 5], 1), ([1, 4, 5], 5), ([4, 5, 6], 5)]
)
def test_it_counts_no_quorum_among_former_voters(cluster, monkeypatch, voters, leader):
    run = cluster(4)
    view = withhold_entries(run, monkeypatch)
    done(run, 1, kind=Change.CHANGE, voters=voters, addrs={k: f"host{k}" for k in voters if k > 4})
    former = {1, 2, 3} - {*voters}
    for member in former:
        run.kill(member)
    for member in {*voters} - {leader}:
        if (node := run.world.nodes[member].consensus).is_leader:
            node.transfer_leader(leader)
    assert run.wait(20_000.0, lambda: view.leader == leader and former <= view.missing().keys())
    assert run.wait(5000.0, lambda: why_not_serving(view.facts()))
    reason, error = judge(view.facts()).reasons[0], view.no_leader_error()
    assert reason.cause is Cause.CATCHING_UP
    assert (error.code, error.message, error.hint) == (Code.NO_LEADER, reason.text, reason.advice)


@pytest.mark.long
def test_it_takes_no_clients_while_it_ignores_a_live_leader(cluster, monkeypatch):
    run = cluster(4)
    view = lagging_under(run, monkeypatch, 1)
    run.world.nodes[1].consensus.transfer_leader(5)
    assert run.wait(5000.0, lambda: not view.leader)
    assert why_not_serving(view.facts()).cause is Cause.CATCHING_UP
    for member in (2, 3, 5):
        run.kill(member)
    assert run.wait(5000.0, lambda: not why_not_serving(view.facts()))


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("voters", "end", "dead"), [([1, 2, 3, 4, 5], Change.FINALIZE, [2]), ([1, 4], Change.ABORT, [])]
)
def test_it_notices_the_end_of_a_change_that_no_voter_leaves(
    cluster, monkeypatch, voters, end, dead
):
    run = cluster(4)
    done(run, 1, kind=Change.BEGIN, voters=voters, addrs={k: f"host{k}" for k in voters if k > 4})
    assert run.wait(5000.0, run.world.nodes[4].raft.is_in_membership_change)
    view = withhold_entries(run, monkeypatch)
    done(run, 1, kind=end)
    for member in dead:
        run.kill(member)
    assert run.wait(5000.0, lambda: 4 in view.facts().lagging and [*view.missing()] == dead)
    assert judge(view.facts()).reasons[0].cause is Cause.CATCHING_UP
    assert why_not_serving(view.facts())


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    "omitted", [(), ("applied_voters", "applied_voters_outgoing")], ids=["current", "0.3.0"]
)
def test_an_uncommitted_change_does_not_hide_the_lack_of_a_quorum(cluster, monkeypatch, omitted):
    build = LostEntries.report

    def report(lost_entries):
        built = build(lost_entries)
        for field in omitted:
            built.ClearField(field)
        return built

    monkeypatch.setattr(LostEntries, "report", report)
    run = cluster(4)
    view = withhold_entries(run, monkeypatch)
    done(run, 1, kind=Change.ADD_LEARNER, id=5, addr="host5")
    run.kill(2)
    leader = run.world.nodes[1].consensus
    leader.call(lambda: leader.raft.propose_membership_change(([1, 2, 3, 4, 5], [])))
    assert leader.cluster.unapplied_changes()
    assert run.wait(10_000.0, lambda: view.facts().stalled_index and 4 in view.facts().lagging)
    assert view.no_leader_error().code == Code.NO_QUORUM
    assert not why_not_serving(view.facts())


@pytest.mark.long
def test_it_counts_the_old_majority_while_a_shrinking_needs_it(cluster, monkeypatch):
    run = cluster(4)
    view = withhold_entries(run, monkeypatch)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2, 3])
    assert run.wait(5000.0, lambda: why_not_serving(view.facts()))
    run.kill(2)
    assert run.wait(5000.0, lambda: view.no_leader_error().code == Code.NO_QUORUM)


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("kind", "voters", "leader", "dead"),
    [
        (Change.CHANGE, [1, 4, 5], 1, 5),
        (Change.CHANGE, [1, 4, 5], 5, 1),
        (Change.BEGIN, [1, 2, 4], 1, 2),
    ],
)
def test_its_leader_needs_a_quorum_of_the_later_voters(
    cluster, monkeypatch, kind, voters, leader, dead
):
    run = cluster(5 if kind == Change.BEGIN else 4)
    view = withhold_entries(run, monkeypatch)
    addrs = {k: f"host{k}" for k in voters}
    done(run, 1, kind=kind, voters=voters, addrs=addrs, unsafe=True)
    for member in {2, 3} - run.world.nodes[1].raft.prs.voter_ids():
        run.kill(member)
    if leader != 1:
        run.world.nodes[1].consensus.transfer_leader(leader)
    assert run.wait(5000.0, lambda: why_not_serving(view.facts()))
    assert run.wait(20_000.0, lambda: judge(view.facts()).leader == leader)
    run.kill(dead)
    assert run.wait(5000.0, lambda: not judge(view.facts()).leader)
    assert view.leader == leader


@pytest.mark.sample(1)
@pytest.mark.parametrize("late_ms", [400.0, 1200.0])
def test_it_stays_ready_if_it_hears_of_new_voters_before_its_leader_reports_them(
    cluster, monkeypatch, late_ms
):
    run = cluster()
    done(run, 1, kind=Change.CHANGE, voters=[1], learners=[2, 3])
    run.sever({link for a in (2, 3) for b in (4, 5) for link in ((a, b), (b, a))})
    carry, view = run.carry, run.world.nodes[3].consensus.cluster

    def carry_late(*args):
        run.at(late_ms if args[:2] == (1, 3) else 0.0, CALL, lambda: carry(*args))

    monkeypatch.setattr(run, "carry", carry_late)
    run.wait(3000.0)
    addrs = {4: "host4", 5: "host5"}
    done(run, 1, kind=Change.CHANGE, voters=[1, 4, 5], learners=[2, 3], addrs=addrs)
    assert run.wait(1000.0, view.sync.later_voters)
    assert not run.wait(2000.0, lambda: not judge(view.facts()).ready)
    assert view.members.voter_ids() == {1, 4, 5}
