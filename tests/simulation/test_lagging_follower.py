"""A follower that lags says so, also without reports from its leader."""

import pytest

from raft.eraftpb import MessageType
from raftd.consensus.causes import Cause
from raftd.consensus.health import judge, why_not_serving
from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.test_combined import cluster, done

__all__ = ["cluster"]


def lagging_under(run, monkeypatch, leader):
    """Return the view of node 4, which follows ``leader`` but has missed the addition of node 5."""
    node = run.world.nodes[4]
    core, view = type(node.raft), node.consensus.cluster
    step = core.step_follower

    def without_entries(raft, message, entries):
        if raft is not node.raft or message.msg_type == MessageType.MsgHeartbeat:
            step(raft, message, entries)

    monkeypatch.setattr(core, "step_follower", without_entries)
    done(run, 1, kind=Change.ADD, id=5, addr="host5", wait=True)
    if leader != 1:
        run.world.nodes[1].consensus.transfer_leader(leader)
    assert run.wait(20_000.0, lambda: view.leader == leader and view.sync.own_lag())
    assert 5 not in view.members.ids()
    return view


@pytest.mark.parametrize("leader", [1, 5])
def test_it_takes_no_clients(cluster, monkeypatch, leader):
    run = cluster(4)
    view = lagging_under(run, monkeypatch, leader)
    assert run.wait(5000.0, lambda: why_not_serving(view.facts()))
    assert why_not_serving(view.facts()).cause is Cause.CATCHING_UP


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
