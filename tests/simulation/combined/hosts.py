"""Hosts that restart, lose their power, or lose sectors that they had synced.

The usual properties must hold as long as fewer than a majority have lost synced writes at one time.
"""

from __future__ import annotations

import random
from functools import partial

from raft import majority
from raftd.storage.incomplete import SIDE_INCOMPLETE, TERM_UNKNOWN
from tests.harness.checkers import has_majority
from tests.harness.disk import KEEP_ALL, KEEP_NONE
from tests.simulation.combined.failpoints import FAILPOINTS, Interruption
from tests.simulation.combined.mechanism import Mechanism
from tests.simulation.engine.faults import FLUSHING

REBOOT_MS = 400.0
"""Longer than any message travels: no connection outlives a power cut."""


def cut_power(run, node, keep=KEEP_NONE, *, torn=False):
    """Cut the power of a host. With ``torn``, its WAL ends within a record."""
    was_up = node.up
    run.paused.pop(node.id, None)
    run.world.crash(node.id, keep)
    node.boots_at = run.now + REBOOT_MS
    if torn and was_up:
        node.kv.side_write(SIDE_INCOMPLETE, TERM_UNKNOWN)


class _Outages(Mechanism):
    def start_later(self, node, soonest=0.0):
        delay = soonest + self.rng.choice((1.0, 1.0, 300.0, 3000.0))
        self.later(delay, lambda: self.world.start(node.id))

    def victims(self):
        """Return one node, some, or all."""
        up, share = [n for n in self.world.nodes.values() if n.up], self.rng.choice((0, 0.4, 1, 1))
        some = [node for node in up if self.rng.random() < share]
        return self.rng.sample(some, len(some)) or list(filter(None, [self.some_node()]))


class _AimedOutages(_Outages):
    """Outages that also wait for a node at some failpoints: each lasts too short for chance."""

    def __init__(self, run):
        super().__init__(run)
        self._aim = random.Random(f"{type(self).__name__} {run.seed}")
        self._places = []

    def before_storm(self):
        self._places = self._aim.sample(list(FAILPOINTS), self._aim.choice((0, 2, 4, 8)))

    def at_failpoint(self, node, name):
        if self.run.storm is not None and name in self._places and self._aim.random() < 0.7:
            self._places.remove(name)
            self.run.prolong(3000.0)  # Its next attempt may meet another one.
            raise Interruption(node, name, partial(self.stop, node, name))

    def stop(self, node, place):
        """Stop a node that is at a failpoint, and start it later."""
        raise NotImplementedError


class Restarts(_AimedOutages):
    """A process is killed, now or in the middle of a turn, or hands its leadership over."""

    def stop(self, node, place):
        self.run.tell(f"kill {node.id} at {place}")
        self.run.kill(node.id)
        self.start_later(node)

    def strike(self):
        node, chance = self.some_node(), self.rng.random()
        if node is None:
            return
        if chance < 0.25:
            target = self.rng.choice(sorted(self.world.nodes))
            self.run.tell(f"transfer from {node.id} to {target}")
            self.run.ask(node.id, 2.0, transfer_leader={"id": target})
        elif chance < 0.5:
            place = self.rng.choice(FLUSHING)
            self.run.tell(f"kill {node.id} at {place}")
            self.world.arm_crash(node.id, self.rng.randrange(1, 4), KEEP_ALL, 0, place)
            self.start_later(node, 500.0)
        else:
            self.run.tell(f"restart {node.id}")
            self.run.kill(node.id)
            self.start_later(node)

    def calm(self):
        for node in self.world.nodes.values():
            node.crash_after = 0


class PowerCuts(_AimedOutages):
    """Hosts lose all that they have not synced."""

    def stop(self, node, place):
        self.run.tell(f"power cut at {node.id} at {place}")
        cut_power(self.run, node, self.rng.randrange(4))
        self.start_later(node, REBOOT_MS)

    def strike(self):
        for node in self.victims():
            torn = self.rng.random() < 0.3
            self.run.tell(f"power cut at {node.id}{', torn' * torn}")
            cut_power(self.run, node, self.rng.choice((KEEP_NONE, KEEP_NONE, 1)), torn=torn)
            self.start_later(node, REBOOT_MS)


class LostSectors(_Outages):
    """Power cuts that also lose synced sectors of the WAL, which looks like a torn write."""

    def before_storm(self):
        self._note_ends()

    def at_moment(self):
        if self.rng.random() < 0.3:
            self._note_ends()

    def after_record(self, node):
        if self.rng.random() < 0.4:
            self.run.prolong(1500.0)
            self.later(self.rng.choice((30.0, 100.0, 400.0)), lambda: self._lose([node]))

    def _note_ends(self):
        for node in self.running():
            node.note_end()

    def strike(self):
        rng = self.rng
        if rng.random() < 0.3:
            self._note_ends()
            # Entries that a bare majority has are the ones at risk.
            followers = [node for node in self.running() if not node.raft.is_leader()]
            for node in rng.sample(followers, len(followers) // 2):
                self.run.tell(f"kill {node.id}")
                self.run.kill(node.id)
                self.start_later(node, 1000.0)
            self.later(self.run.between((100.0, 900.0)), self.strike)
            return
        self._lose(self.victims())

    def _lose(self, victims):
        nodes, rng = self.world.nodes.values(), self.rng
        for node in nodes:
            node.has_lost &= node.marked
        for node in [victim for victim in victims if victim.up]:
            cut_power(self.run, node, rng.choice((KEEP_NONE, KEEP_ALL, 1)), torn=True)
            lost = self._is_tolerated(node) and self._has_copy(node) and node.lose_sector(rng)
            self.run.tell(
                f"power cut at {node.id}, torn{f', back to {node.disk.view.last}' * lost}"
            )
            if lost:
                self.run.containment.forget(node)
            self.start_later(node, REBOOT_MS)
        if all(node.marked for node in nodes):
            self.world.checker.count("all_incomplete")

    def _has_copy(self, node):
        """Return whether another voter has all that is committed: an only voter commits alone."""
        checker, nodes = self.world.checker, self.world.nodes
        last = checker.committed, checker.golden_term[checker.committed]
        others = frozenset().union(*checker.conf.quorums()) - {node.id}
        return any(nodes[other].disk.has_durably(*last) for other in others)

    def _is_tolerated(self, node):
        world, quorums = self.world, self.world.checker.conf.quorums()
        others = world.faulty() - {node.id}
        sound = frozenset().union(*quorums) - others - {node.id}
        # Half of the voters may lose entries, but a dispute needs a majority of witnesses.
        is_wrong = node.id in world.has_gone_wrong
        if (others or is_wrong) and world.has_gone_wrong and not has_majority(quorums, sound):
            return False
        return len(others) < self._tolerated(node)

    def _tolerated(self, node):
        """Return how many nodes may lose entries, by each configuration that has committed some."""
        checker = self.world.checker
        first = checker.conf_points.index(checker.conf_at(node.earliest_end())[0])
        spare = [
            min(majority(len(voters)) for voters in conf.quorums()) - 1
            for conf in checker.confs[first:]
        ]
        return min(spare[-1], max(1, min(spare)))  # A former only voter records its growth.

    def calm(self):
        """A node stops at each start for as long as a leader counts what it has lost."""
        if any(node.has_lost and node.marked for node in self.world.nodes.values()):
            for node in self.world.nodes.values():
                if node.up and node.raft.is_leader():
                    self.run.kill(node.id)
                    self.world.last_messages_until = self.run.now + REBOOT_MS
