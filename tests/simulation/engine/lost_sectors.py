"""Power cuts that tear the end of a WAL, on disks that may also lose synced sectors of it.

A node drops both alike. The checker's usual properties must hold as long as fewer than a majority
have lost synced writes at one time, and the cluster must recover once all nodes run again.
"""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Final

from raft import majority
from raftd.storage.bounds import SIDE_BOUNDS
from raftd.storage.incomplete import SIDE_INCOMPLETE, TERM_UNKNOWN
from raftwire.errors import Code, HelloRefused
from tests.harness.cluster import World
from tests.harness.disk import KEEP_ALL, KEEP_NONE, DiskState
from tests.harness.memory_store import MemoryStore
from tests.simulation.engine.engine import EngineNode
from tests.simulation.engine.events import CALL
from tests.simulation.engine.node import SimCrash, SimNode
from tests.simulation.engine.run import Run
from tests.simulation.engine.swarm import Settings, draw

_REBOOT_MS: Final = 400.0
"""Longer than any message travels: no connection outlives a power cut."""


class LossyNode(EngineNode):
    """A node whose disk can fall back to an earlier end of its WAL."""

    def __init__(self, world: World, node_id: int) -> None:
        super().__init__(world, node_id)
        self.boots_at = 0.0
        self.has_lost = False
        self._earlier: tuple[int, MemoryStore, DiskState] | None = None
        self._lost: list[DiskState] = []

    @property
    def marked(self) -> bool:
        """Whether its store is marked as incomplete."""
        return self.kv.side_read(SIDE_INCOMPLETE) is not None

    def note_end(self) -> None:
        """Remember the present end of the WAL; the sector after it may be lost later."""
        self._earlier = self.incarnation, self.kv.clone(), self.disk.view.copy()

    def lose_sector(self) -> None:
        """After a crash, lose all writes since `note_end`, unless a start would notice that."""
        if self._earlier is None:
            return
        (incarnation, kv, state), platter = self._earlier, self.disk.platter
        if (
            incarnation != self.incarnation
            or kv.position().sequence >= self.kv.sequence
            or kv.side_read(SIDE_BOUNDS) != self.kv.side_read(SIDE_BOUNDS)
            or (state.term, state.vote) != (platter.term, platter.vote)
        ):
            return
        self._earlier = None
        self._lost.append(platter)
        self.has_lost = True
        kv._side = self.kv._side
        vars(self.kv).update(vars(kv.crash(kv.unsynced)))
        self.disk.platter, self.disk.view = state, state.copy()
        if state.last < min(platter.last, self.world.checker.committed):
            self.world.checker.count("committed_entries_lost")

    def has_durably(self, index: int, term: int) -> bool:
        """Return whether it has, or has lost, the entry: a leader may count either."""
        return super().has_durably(index, term) or any(
            index <= state.base or state.term_at(index) == term for state in self._lost
        )

    def failed(self, error: BaseException) -> None:
        """Stop; it is expected if the leader still counts the lost entries."""
        proven = isinstance(error, HelloRefused) and error.code == Code.DATA_LOST
        if proven and self.has_lost:
            self.world.checker.count("loss_proven")
            self.crash_keep = (KEEP_ALL, 0)
            error = SimCrash()
        super().failed(error)


class LossyWorld(World):
    """A cluster of such nodes."""

    nodes: dict[int, LossyNode]

    def _new_node(self, node_id: int) -> SimNode:
        self._make_node = LossyNode
        return super()._new_node(node_id)

    def start(self, node_id: int) -> None:
        """Start a node, unless its host is still booting."""
        if self.time >= self.nodes[node_id].boots_at:
            super().start(node_id)


class LostSectors(Run):
    """A run with such power cuts beside the faults of its seed."""

    world: LossyWorld

    def __init__(self, seed: int, *, marks: bool = True) -> None:
        """Without ``marks``, a node drops a tail and forgets that, as release 0.2.0 does."""
        super().__init__(seed, _settings(seed), LossyWorld)
        self._marks = marks
        self._cutting = True

    def run_with_faults(self) -> None:
        """Run the first phase, until all hosts have booted."""
        self.at(self.between((200.0, 600.0)), CALL, self._prepare)
        super().run_with_faults()
        self._cutting, end = False, self.now + _REBOOT_MS
        self.loop(lambda: self.now > end)
        if any(node.has_lost and node.marked for node in self.world.nodes.values()):
            # A node stops at each start for as long as a leader counts what it has lost.
            for node in self.world.nodes.values():
                if node.up and node.raft.is_leader():
                    self._cut_power(node, KEEP_ALL, boot_ms=0.0)

    def _prepare(self) -> None:
        if self.world.leader() is None:
            self.at(100.0, CALL, self._prepare)
            return
        up = [node for node in self.world.nodes.values() if node.up]
        for node in up:
            node.note_end()
        # Entries that a bare majority has are the ones at risk.
        for node in self.rng.sample(up, (len(up) - 1) // 2):
            if self._cutting and not node.raft.is_leader():
                self._cut_power(node, KEEP_ALL)
        self.at(self.between((50.0, 300.0)), CALL, self._power_fails)

    def _power_fails(self) -> None:
        if not self._cutting:
            return
        nodes, rng, share = self.world.nodes.values(), self.rng, self.rng.choice((0.4, 1.0, 1.0))
        tolerated = min(majority(len(voters)) for voters in self.world.checker.conf.quorums()) - 1
        for node in nodes:
            node.has_lost &= node.marked or not self._marks
        for node in rng.sample(list(nodes), len(nodes)):
            if not node.up or rng.random() > share:
                continue
            self._cut_power(node, rng.choice((KEEP_NONE, KEEP_ALL, 1)))
            if rng.random() < 0.2:
                continue  # Its WAL ends between two records.
            if sum(other.has_lost for other in nodes if other is not node) < tolerated:
                node.lose_sector()
            if self._marks:
                node.kv.side_write(SIDE_INCOMPLETE, TERM_UNKNOWN)
        if all(node.marked for node in nodes):
            self.world.checker.count("all_incomplete")
        self.at(self.between((600.0, 1500.0)), CALL, self._prepare)

    def _cut_power(self, node: LossyNode, keep: int, boot_ms: float = _REBOOT_MS) -> None:
        self.world.crash(node.id, keep)
        self.paused.pop(node.id, None)
        node.boots_at = self.now + boot_ms
        # Some hosts stay down for many elections.
        self._keep_starting(node, boot_ms + self.rng.choice((1.0, 1.0, 700.0)))

    def _keep_starting(self, node: LossyNode, delay: float) -> None:
        def start() -> None:
            if not self.without_faults:
                self.world.start(node.id)
                if node.marked:
                    self._keep_starting(node, 500.0)

        self.at(delay, CALL, start)


def _settings(seed: int) -> Settings:
    """Return a swarm's settings, with few enough messages for several power cuts in a run."""
    rng = random.Random(f"lost sectors {seed}")
    settings = draw(seed, 4000, mode="engine", heal_all=True, loses_disks=False, fills=False)
    kept = rng.sample(sorted(settings.faults), min(len(settings.faults), rng.choice((0, 2, 5))))
    return replace(
        settings,
        voters=rng.choice((2, 3, 3, 3, 3, 4, 5)),
        learners=min(settings.learners, 1),
        election_tick=10,
        heartbeat_tick=4,
        tick_ms=10.0,
        rates=(1.0, 1.0),
        delay_ms=(1.0, 5.0),
        flush_ms=rng.choice(((0.0, 0.0), (1.0, 10.0))),
        loss=rng.choice((0.0, 0.02)),
        replay=0.0,
        lost_types={},
        clients=2,
        think_ms=30.0,
        read_share=0.2,
        faults={name: 3 * settings.faults[name] for name in kept},
    )
