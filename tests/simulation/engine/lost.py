"""At the end of a run: a majority loses its disks and is started again as a new cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raft import majority
from tests.harness.checkers import Conf, Violation
from tests.harness.disk import KEEP_ALL
from tests.simulation.engine.engine import EngineNode

if TYPE_CHECKING:
    from tests.simulation.engine.run import Run


def check_lost_disks(run: Run) -> None:
    """Start the nodes without disks, and later the others: they must not form an empty cluster.

    Raises:
        Violation: A node that has lost its disk takes part again.
    """
    world, settings = run.world, run.settings
    first = Conf(frozenset(range(1, settings.voters + 1)), frozenset())
    if settings.voters < 3 or settings.learners or world.checker.conf != first:
        return  # The initial command line has other members.
    world.checker.count("lost_disks")
    lost = run.rng.sample(sorted(first.voters), majority(settings.voters))
    for node_id in world.nodes:
        world.crash(node_id, KEEP_ALL)
    run.cut, run.excluded, run.quiet = set(), frozenset(), True
    for starting in (lost, sorted(first.voters - {*lost})):
        for node_id in starting:
            node = world.nodes[node_id]
            assert isinstance(node, EngineNode)
            if node_id in lost:
                node.lose_disk()
                world.checker.views[node_id].promised_term = 0
            world.start(node_id)
        end = run.now + 10 * settings.election_tick * settings.tick_ms + 100.0
        run.loop(lambda end=end: run.now > end)  # type: ignore[misc]
    for node_id in lost:
        node = world.nodes[node_id]
        if node.up and not node.engine.cluster.unmet:  # type: ignore[attr-defined]
            raise Violation("lost", f"node {node_id} has lost its disk and continues with its id")
