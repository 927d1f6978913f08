"""Without faults a cluster keeps its leader and term, and its compacted logs do not grow."""

from __future__ import annotations

from functools import partial

import pytest

from tests.simulation.engine.run import Run
from tests.simulation.engine.swarm import Settings

KEPT = 5
CLIENTS = 5
COMPACTED_EVERY = 500


@pytest.mark.sample(1)
@pytest.mark.parametrize("mode", ["core", "engine"])
@pytest.mark.parametrize("seed", range(2))
def test_without_faults_neither_terms_nor_logs_grow(mode: str, seed: int) -> None:
    run = Run(seed, Settings(mode=mode, steps=1000, clients=CLIENTS, think_ms=2.0))
    run.run_with_faults()  # No faults are enabled.
    world = run.world

    def reached(step: int) -> bool:
        return world.step >= step

    leader = world.leader()
    assert leader is not None
    term, committed = leader.raft.term, world.checker.committed
    for end in range(1000 + COMPACTED_EVERY, 8000, COMPACTED_EVERY):
        run.loop(partial(reached, end))
        for node in world.nodes.values():
            assert node.raft.term == term
            assert node.raft.leader_id == leader.id
            world.operate(node.id, "compact", KEPT)
            # The kept entries, and at most one unapplied proposal of each client.
            assert len(node.disk.view.entries) <= KEPT + CLIENTS
        assert world.checker.committed >= committed + CLIENTS
        committed = world.checker.committed
