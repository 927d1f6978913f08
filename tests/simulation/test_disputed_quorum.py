"""A leader in a dispute needs a lagging voter for its quorum."""

import pytest

from tests.simulation.test_combined import cluster

__all__ = ["cluster"]


@pytest.mark.sample(1)
@pytest.mark.parametrize("compacting", [(1,), (1, 2)])
def test_the_quorum_is_restored_without_an_election(cluster, compacting):
    run = cluster(5)
    world, leader, lagging = run.world, run.world.nodes[1], run.world.nodes[3]
    run.kill(3)
    run.kill(4)
    world.nodes[2].mistakes = 1
    run.serves(1000.0)
    assert run.wait(5000.0, leader.witnesses.differing) == [2]
    for node_id in compacting:
        world.operate(node_id, "compact", 0)
    run.wait(1500.0)
    term = leader.raft.term
    run.kill(5)
    world.start(3)
    assert run.serves(2 * run.election_ms)
    assert leader.raft.term == term
    assert lagging.witnesses.standing.sources == (1,), "a copy is no further witness"
