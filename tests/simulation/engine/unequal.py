"""Read leases among members that get another election timeout and read mode at each start."""

from __future__ import annotations

import random
from dataclasses import replace
from functools import partial
from typing import Final

from tests.harness.cluster import Op, World
from tests.harness.disk import KEEP_ALL
from tests.simulation.engine.engine import EngineNode
from tests.simulation.engine.events import CALL
from tests.simulation.engine.node import SimNode
from tests.simulation.engine.run import Run
from tests.simulation.engine.swarm import Settings

_ELECTION_TICKS: Final = (5, 12, 40)


class _Node(EngineNode):
    world: _World

    def start(self) -> None:
        """Start with settings of its own."""
        world, common = self.world, self.world.settings
        ticks = world.rollout or _ELECTION_TICKS[world.draw_timeout(0, len(_ELECTION_TICKS))]
        leases = world.draw_timeout(0, 8) > 0
        world.settings = replace(common, election_tick=ticks, lease_reads=leases)
        try:
            super().start()
        finally:
            world.settings = common


class _World(World):
    def __init__(self, settings: Settings, timeouts: random.Random) -> None:
        self.rollout = timeouts.choice((0, settings.election_tick))
        """The election timeout of the next starts; 0: each node draws its own."""
        super().__init__(settings, timeouts)

    def _new_node(self, node_id: int) -> SimNode:
        self._make_node = _Node
        return super()._new_node(node_id)


class UnequalTimeouts(Run):
    """A run whose clients keep reading from leaders that are cut off without noticing it."""

    world: _World

    def __init__(self, seed: int) -> None:
        settings = Settings(
            mode="engine",
            steps=5000,
            voters=random.Random(f"unequal {seed}").choice((3, 3, 5)),
            election_tick=max(_ELECTION_TICKS),
            heartbeat_tick=2,
            lease_reads=True,
            clients=3,
            keys=1,
            think_ms=15.0,
            timeout_ms=30.0,
            read_share=0.7,
            loyal=True,
            faults={"transfer": 200.0, "crash": 1000.0},
        )
        super().__init__(seed, settings, _World)
        self._unaware = 0
        self.at(600.0, CALL, self._isolate_leader)

    def _isolate_leader(self) -> None:
        if self.without_faults:
            return
        leader = self.world.leader()
        if leader is None or not leader.raft.committed_in_own_term():
            self.at(100.0, CALL, self._isolate_leader)
            return
        self.at(self.between((700.0, 1000.0)), CALL, self._isolate_leader)
        self.world.rollout = self.rng.choice((0, *_ELECTION_TICKS))
        others = sorted(self.world.nodes.keys() - {leader.id})
        self._unaware = leader.id
        self.cut = {pair for other in others for pair in ((leader.id, other), (other, leader.id))}
        self.links_change()
        for other in others if self.rng.random() < 0.5 else ():
            self.world.crash(other, KEEP_ALL)
            self.world.start(other)
        for delay in (100.0, 200.0, 300.0):
            read = Op(b"", "get", b"k0", b"", b"", 0, b"")
            self.at(delay, CALL, partial(self.world.invoke, read, leader.id))
        self.at(400.0, CALL, self._reconnect)

    def _reconnect(self) -> None:
        self._unaware = 0
        if not self.without_faults:
            self.cut = set()
        self.links_change()

    def _tell_links(self, node_id: int) -> None:
        """Tell a node which links are up, unless its packets are lost silently."""
        if node_id != self._unaware:
            super()._tell_links(node_id)
