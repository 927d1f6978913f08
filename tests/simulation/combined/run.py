"""The order of events: storms, in which the mechanisms of the seed strike, and calm between them.

Some strikes come at random times. The others are aimed at the *moments* just after an election, a
step of a membership change or an answer to the operator. After each storm all hosts are mended, and

``liveness``
    the cluster serves again without any command, and every member catches up.
"""

from __future__ import annotations

import logging
import os
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from unittest.mock import patch

from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from raftwire.peer import PeerFrame
from tests.harness.checkers import Violation
from tests.harness.linearizability import check_linearizable
from tests.objects import programs
from tests.objects.run import Calls, Difference
from tests.simulation.combined import failpoints, hosts, ordinary, wrong
from tests.simulation.combined.node import ELECTION_TICKS, FullObjectWorld, FullWorld
from tests.simulation.combined.operator import Operator
from tests.simulation.engine.events import CALL
from tests.simulation.operating.commands import ask
from tests.simulation.operating.scenario import OperatorRun

_CLASSES = {
    "operator": Operator,
    "handicaps": ordinary.Handicaps,
    "power_cuts": hosts.PowerCuts,
    "lost_sectors": hosts.LostSectors,
    "read_leases": ordinary.ReadLeases,
    "snapshots": ordinary.Snapshots,
    "restores": ordinary.Restores,
    "restarts": hosts.Restarts,
    "wrong_members": wrong.WrongMembers,
    "damaged_bytes": wrong.DamagedBytes,
    "objects": ordinary.Objects,
    "old_version": ordinary.OldVersion,
    "one_voter": ordinary.OneVoter,
    "idle": ordinary.Idle,
    "little_space": ordinary.LittleSpace,
}

_MEETING_MS = 2000.0
"""Two mechanisms meet if one strikes within this time after the other has acted."""
_AIMED_MAX = 10
"""Strikes at moments in one storm: each may cause further moments."""
_STORM_MS_MAX = 15_000.0
_ELECTIONS_MAX = 20
_MEMORY = "/dev/shm"


class _WrongMajority(Exception):
    """Ends a run: independent voters with the same mistake outvote the sound ones by design."""


class CombinedRun(OperatorRun):
    """A run with the mechanisms that its settings name."""

    def __init__(self, seed, settings):
        # Snapshots are real files, and a disk would take most of the time for syncing them.
        in_memory = _MEMORY if os.access(_MEMORY, os.W_OK) else None
        self._folder = tempfile.TemporaryDirectory(prefix="raft-simulation-", dir=in_memory)
        self.folder = Path(self._folder.name)
        self.storm = None  # An object for each storm; None while it is calm.
        self._after_storm = None
        self._storm_ends = self._latest_end = 0.0
        self._aims = 0
        self._moments = ()
        self._acted_at = {}
        super().__init__(seed, settings, partial(self._make_world, seed))
        if settings.lease_reads:
            self.election_ms = max(ELECTION_TICKS) * settings.tick_ms
        self.containment = wrong.Containment(self)
        self.mechanisms = {name: _CLASSES[name](self) for name in settings.mechanisms}
        self._damage = self.mechanisms.get("damaged_bytes")

    def _make_world(self, seed, settings, timeouts):
        objects = "objects" in settings.mechanisms
        held = timeouts.randrange(1, CLUSTER_VERSION_MAX) if settings.holds_version else 0
        kind = FullObjectWorld if objects else FullWorld
        world = kind.__new__(kind)
        if not objects:
            world.prepare(self, held, 0)
            world.__init__(settings, timeouts)
            return world
        held = held and 3
        world.prepare(self, held, held or CLUSTER_VERSION_MAX)
        calls = Calls(seed, {"upgrade", *programs.COSTLY}, cluster_version=3)
        world.__init__(calls, settings, timeouts)
        return world

    def run(self):
        with ExitStack() as stack:
            stack.callback(self.close)
            stack.enter_context(patch("raftd.snapshot.make.now_ms", lambda: int(self.now)))
            stack.enter_context(patch.object(logging.getLogger("raftd"), "disabled", new=True))
            stack.enter_context(failpoints.reporting_to(self._at_failpoint))
            return super().run()

    def _at_failpoint(self, name):
        for mechanism in self.mechanisms.values():
            mechanism.at_failpoint(self.world.acting, name)

    def close(self):
        """End the nodes' tasks, and delete their files."""
        for node in self.world.nodes.values():
            node.loop.close()
        self._folder.cleanup()

    def phases(self):
        """Run the rounds."""
        try:
            self._rounds()
        except _WrongMajority:
            self.world.checker.count("wrong_majority")
        except Difference as difference:
            raise self.violation("objects", str(difference)) from None
        except Violation as violation:
            if "\n  " in violation.text:
                raise
            raise self.violation(violation.check, violation.text) from violation
        operations = [*self.world.single_key_operations()]
        if not check_linearizable(operations, self.world.checker.model.first):
            self.world.checker.count("history_undecided")

    def _rounds(self):
        self.quiet = True
        self._begin()
        self.containment.begin()
        self.elect(1)
        self.wait(self.between((0.0, 1500.0)))
        operator = self.mechanisms.get("operator")
        for _ in range(self.rng.choice((1, 1, 2, 3))):
            if self._takes_careful_round():
                operator.forget()
                self.careful_round()
                operator.forget()
            else:
                self._storm()
                self._calm()

    def _takes_careful_round(self):
        """Return whether to check the promises that hold only if no fault follows a command."""
        nodes = self.world.nodes.values()
        sound = not self.world.has_gone_wrong and not any(node.marked for node in nodes)
        usual = not self.settings.lease_reads  # The promised times are those of equal timeouts.
        wanted = {"operator", "handicaps"} <= self.mechanisms.keys()
        return wanted and sound and usual and self.rng.random() < 0.5

    # -- Storms --------------------------------------------------------------------------------

    def _storm(self):
        self.tell("storm")
        self.storm, self._after_storm, self.quiet = object(), None, False
        self._storm_ends, self._latest_end = 0.0, self.now + _STORM_MS_MAX
        for mechanism in self.mechanisms.values():
            mechanism.before_storm()
        length = self.rng.choice((2000.0, 5000.0, 10_000.0))
        self._aims = _AIMED_MAX
        for _ in range(self.rng.choice((1, 3, 6, 12))):
            self._strike_in(self.between((0.0, 0.8 * length)))
        self._latest_end = self.now + _STORM_MS_MAX
        self.prolong(length)
        while self.now < self._storm_ends and not self._after_storm:
            self.wait(self._storm_ends - self.now, lambda: self._after_storm)
        self.storm = None

    def prolong(self, milliseconds):
        """Let the storm last for this time at least, so that a fault can run its course."""
        self._storm_ends = min(max(self._storm_ends, self.now + milliseconds), self._latest_end)

    def end_storm_with(self, drill):
        """End the storm at once, and call ``drill``, which may wait."""
        if self.storm is not None:
            self._after_storm = drill

    def _strike_in(self, milliseconds):
        storm = self.storm
        self.at(milliseconds, CALL, lambda: self.storm is storm and self._strike())

    def _strike(self):
        weights = [mechanism.weight for mechanism in self.mechanisms.values()]
        if not any(weights):
            return
        name = self.rng.choices(list(self.mechanisms), weights)[0]
        acted = {other for other, one in self.mechanisms.items() if one.is_in_force()} | {name}
        self._acted_at |= dict.fromkeys(acted, self.now)
        recent = [other for other, at in self._acted_at.items() if self.now <= at + _MEETING_MS]
        for pair in {(min(a, b), max(a, b)) for a in acted for b in recent if a != b}:
            self.world.checker.count("met_{}+{}".format(*pair))
        self.mechanisms[name].strike()

    def after_step(self):
        super().after_step()
        self.world.answers.catch_up()
        checker = self.world.checker
        logged = sum(len(n.raft.membership_log) for n in self.world.nodes.values() if n.up)
        moments = (len(checker.leaders), len(checker.confs), logged)
        if moments != self._moments:
            if self.world.has_wrong_majority():
                raise _WrongMajority
            self._moments = moments
            self.moment()

    def moment(self):
        """Let the mechanisms see a moment, and perhaps aim a strike at it."""
        self.at(0.0, CALL, self._show_moment)
        if self.storm is not None and self._aims and self.rng.random() < 0.25:
            self._aims -= 1
            self.world.checker.count("aimed")
            self._strike_in(self.rng.choice((0.0, 0.0, self.delay[0], 30.0)) * self.rng.random())

    def tell_all(self, event, *arguments):
        """Let each mechanism aim a fault of its own at what has just happened."""
        for mechanism in self.mechanisms.values() if self.storm is not None else ():
            getattr(mechanism, event)(*arguments)

    def _show_moment(self):
        for mechanism in self.mechanisms.values():
            mechanism.at_moment()

    def ask(self, node_id, seconds, then=lambda answer: None, **body):
        """Send a request to a node, without waiting for the answer."""
        ask(self.world, node_id, seconds, then, **body)

    # -- Calm ----------------------------------------------------------------------------------

    def mend(self, node_id):
        self.revive(node_id)
        self.free_space(node_id)
        self.speed_up(node_id)

    def mend_all(self, but=()):
        """Mend all hosts, as soon as they have booted."""
        nodes = self.world.nodes
        for node in nodes.values():
            node.crash_after = 0
        self.wait(max(0.0, *(node.boots_at + 1.0 - self.now for node in nodes.values())))
        for node_id in sorted(nodes.keys() - {*but}):
            self.mend(node_id)

    def _calm(self):
        self.tell("calm")
        self.quiet = True
        if self._after_storm is not None:
            self._after_storm()
        for mechanism in self.mechanisms.values():
            mechanism.calm()
        self.mend_all()
        self.require_service("liveness", _ELECTIONS_MAX, "although all hosts were mended")
        floor = self.world.checker.committed
        if not self.wait(_ELECTIONS_MAX * self.election_ms, lambda: not self._lagging(floor)):
            raise self.violation("liveness", f"nodes {self._lagging(floor)} do not catch up")
        for mechanism in self.mechanisms.values():
            mechanism.check()

    def _lagging(self, index):
        """Return the members that lack entry ``index``. In a dispute one may get no snapshot."""
        nodes = self.world.nodes
        members = [nodes[i] for i in sorted(self.world.checker.conf.members() - self.world.deleted)]
        if any(node.witnesses.differing() for node in members):
            return []
        return [node.id for node in members if not node.up or node.applied < index]

    def serves(self, milliseconds):
        """Return whether a write succeeds; or is committed, if the leader's answers are wrong."""
        leader, committed = self.world.leader(), self.world.checker.committed
        # This write may be the first that a member applies wrongly.
        if not (self.world.has_gone_wrong or any(n.mistakes for n in self.world.nodes.values())):
            return super().serves(milliseconds)
        end = self.now + milliseconds
        while self.now < end:
            if super().serves(500.0):
                return True
            leader = self.world.leader()
            in_doubt = leader and leader.wrong_since() and leader.id not in self.containment.due
            if in_doubt and self.world.checker.committed > committed + 1:
                return True
        return False

    # -- Damaged frames ------------------------------------------------------------------------

    def _send(self, node, m):
        if self._damage is not None and self._damage.damages():
            frame = self._damage.received(PeerFrame(messages=[m]).SerializeToString())
            if frame is None or not frame.messages or frame.messages[0].to != m.to:
                node.peers.message_dropped(m.to)  # Raft repeats it.
                return
            m = frame.messages[0]
        super()._send(node, m)

    def _send_frame(self, from_, to, data):
        damaged = self._damage is not None and self._damage.damages()
        if damaged and (frame := self._damage.received(data)) is not None:
            data = frame.SerializeToString()  # One that is noticed is sent again, in its order.
        super()._send_frame(from_, to, data)
