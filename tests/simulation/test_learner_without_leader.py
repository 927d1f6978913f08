"""A learner notices that its leader has stepped down, although it never campaigns."""

import pytest

from raftwire.proto.admin_pb2 import MemberChangeRequest as Change
from tests.simulation.test_combined import cluster, done

__all__ = ["cluster"]


def joint_without_new_majority(cluster):
    """Return a run whose node 1 has stepped down, and is still connected to learner 3."""
    run = cluster(1)
    done(run, 1, kind=Change.BEGIN, voters=[1, 2], learners=[3], addrs={2: "host2", 3: "host3"})
    run.wait(2000.0)
    assert run.world.nodes[3].engine.cluster.leader == 1
    run.kill(2)
    assert run.wait(10_000.0, lambda: not run.world.nodes[1].engine.is_leader)
    return run


@pytest.mark.sample(1)
@pytest.mark.parametrize("campaign", [False, True])
def test_an_abort_through_a_learner_needs_no_leader(cluster, campaign):
    reply = done(joint_without_new_majority(cluster), 3, kind=Change.ABORT, campaign=campaign)
    assert reply.after.voters == [1]


def test_a_learner_names_no_leader_until_there_is_one_again(cluster):
    run = joint_without_new_majority(cluster)
    view = run.world.nodes[3].engine.cluster
    assert run.wait(10_000.0, lambda: not view.last_leader)
    run.world.start(2)
    assert run.wait(10_000.0, lambda: view.leader)
    assert not run.wait(10_000.0, lambda: not view.leader)
