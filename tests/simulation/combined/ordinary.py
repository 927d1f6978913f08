"""The mechanisms whose properties the checker of every step already has."""

from __future__ import annotations

import errno
import random
from contextlib import ExitStack
from functools import partial
from unittest.mock import patch

from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from raftwire import kv
from raftwire.peer import ControlCommand
from tests.harness.cluster import Op
from tests.harness.restoring import restored
from tests.simulation.combined.mechanism import Mechanism
from tests.simulation.combined.node import ROLLOUTS
from tests.simulation.objects import ObjectNode


class Handicaps(Mechanism):
    """Nodes are stopped, frozen, filled, slowed or cut off, until the operator sees to them."""

    def strike(self):
        run, rng = self.run, self.rng
        ids = sorted(self.world.nodes.keys() - self.world.deleted)
        node_id = getattr(self.some_node(), "id", ids[0])
        kind = rng.choice(("kill", "freeze", "fill", "slow_down", "cut", "cut", "isolate"))
        leader = self.world.leader()
        if self._new_voters() and rng.random() < 0.5:
            self._cut_off_new_voters()
        elif leader in self.running() and rng.random() < 0.3:
            self._depose(leader)
            return
        elif kind in ("cut", "isolate"):
            others = [i for i in ids if i != node_id and (kind == "isolate" or rng.random() < 0.5)]
            run.tell(f"cut {node_id} from {others}")
            run.sever({link for i in others for link in ((node_id, i), (i, node_id))})
            if self.world.leader() is self.world.nodes[node_id] and node_id not in run.paused:
                self.world.perform(node_id, partial(_append_some, rng.choice((0, 10, 50))))
        else:
            run.tell(f"{kind} {node_id}")
            getattr(run, kind)(node_id)
        self.later(run.between((100.0, 6000.0)), partial(run.mend, node_id))
        run.moment()
        run.tell_all("after_fault")

    def after_record(self, node):
        if node.raft.is_leader() and self.rng.random() < 0.4:
            self.later(self.run.between((100.0, 1000.0)), self._react_to_change)

    def _react_to_change(self):
        if self._new_voters() and self.rng.random() < 0.6:
            self._cut_off_new_voters()
            self.run.tell_all("after_fault")

    def before_storm(self):
        self.later(self.run.between((0.0, 1000.0)), self._react_to_change)

    def _new_voters(self):
        conf = self.world.checker.conf
        return conf.new_voters - conf.voters if conf.joint else frozenset()

    def _cut_off_new_voters(self):
        run, new = self.run, self._new_voters()
        run.tell(f"cut {sorted(new)} from the others")
        others = self.world.nodes.keys() - new
        run.sever({link for a in new for b in others for link in ((a, b), (b, a))})
        run.prolong(self.rng.choice((0.0, 7000.0)))
        for other in sorted(new):
            self.later(run.between((1000.0, 9000.0)), partial(run.reconnect, other))

    def _depose(self, leader):
        """Cut a leader off with entries that only it has, until the others have another."""
        run, others = self.run, self.world.nodes.keys() - {leader.id}
        run.tell(f"cut leader {leader.id} off")
        run.sever({link for i in others for link in ((leader.id, i), (i, leader.id))})
        self.world.perform(leader.id, partial(_append_some, self.rng.choice((1, 10, 50))))
        run.prolong(5 * run.election_ms)
        self.later(self.rng.choice((2.5, 3.5)) * run.election_ms, partial(run.reconnect, leader.id))
        run.tell_all("after_fault")


def _append_some(count, node):
    for _ in range(count):
        node.engine.proposals.submit(ControlCommand(noop={}), 1.0, local=True)


class ReadLeases(Mechanism):
    """Clients keep reading from a leader that is cut off without noticing it."""

    def is_in_force(self):
        leader = self.world.leader()
        return leader is not None and leader.raft.ticks < leader.raft.read_only.lease_until

    def strike(self):
        run, world, leader = self.run, self.world, self.world.leader()
        world.rollout = self.rng.choice(ROLLOUTS)
        if leader is None or leader.id in run.paused:
            return
        others, restarts = sorted(world.nodes.keys() - {leader.id}), self.rng.random() < 0.4
        run.tell(f"leader {leader.id} is cut off silently{', the others restart' * restarts}")
        run.cut |= {link for other in others for link in ((leader.id, other), (other, leader.id))}
        for other in run.responsive(others) if restarts else ():
            run.kill(other)
            world.start(other)
        for delay in range(250, 4000, 250):
            self.later(delay, partial(self._read, leader.id))
        self.later(4000.0, partial(run.reconnect, leader.id))

    def _read(self, node_id):
        if node_id not in self.run.paused:
            self.world.invoke(Op(b"", "get", b"k0", b"", b"", 0, b""), node_id)


class Snapshots(Mechanism):
    """Logs are compacted, often while a member is away, so that it needs a snapshot.

    A node may have free space for its log, but not for a snapshot. Another voter then sends one.
    """

    def __init__(self, run):
        super().__init__(run)
        self._disks, self._small_disks = random.Random(run.seed), ExitStack()

    def before_storm(self):
        if self.rng.random() < 0.5:
            self._keep_away(self.run.between((3000.0, 12_000.0)))

    def strike(self):
        if self.rng.random() < 0.6:
            self._keep_away(self.run.between((300.0, 3000.0)))
        else:
            self._compact()

    def calm(self):
        self._small_disks.close()
        if self.rng.random() < 0.5:
            self._compact()

    def check(self):
        run, world, conf = self.run, self.world, self.world.checker.conf
        leader, voters = world.leader(), sorted(conf.voters)
        is_sound = not (world.has_gone_wrong or any(n.mistakes for n in world.nodes.values()))
        is_stable = not conf.joint and len(run.responsive(voters)) == len(voters) >= 3
        if not (leader and is_sound and is_stable) or self._disks.random() > 0.2:
            return
        away = self._disks.choice([voter for voter in voters if voter != leader.id])
        run.tell(f"kill {away}")
        run.kill(away)
        run.require_service("liveness", 20, f"although only node {away} is down")
        self._compact()
        self._shrink_disk(leader)
        run.mend(away)
        floor = world.checker.committed
        if not run.wait(
            20 * run.election_ms,
            lambda: world.nodes[away].applied >= floor or world.checker.conf != conf,
        ):
            raise run.violation("liveness", f"no voter sends node {away} a snapshot")
        self._small_disks.close()

    def _shrink_disk(self, node):
        self.run.tell(f"node {node.id} has no space for a snapshot")
        full = OSError(errno.ENOSPC, "No space left on device")
        failing = patch.object(node.snapshots._maker, "_require_space", side_effect=full)
        self._small_disks.enter_context(failing)

    def _keep_away(self, milliseconds):
        if (node := self.some_node()) is not None:
            self.run.tell(f"kill {node.id}")
            self.run.kill(node.id)
            self.run.prolong(milliseconds + 500.0)
            self.later(milliseconds, self._compact)
            self.later(milliseconds + 1.0, partial(self._bring_back, node.id))

    def _bring_back(self, node_id):
        """Start a node; any of the others may have to send the snapshot."""
        run, leader = self.run, self.world.leader()
        if leader in self.running() and self._disks.random() < 0.2:
            self._shrink_disk(leader)
        if leader in self.running() and self.rng.random() < 0.5:
            successor = self.rng.choice(self.running()).id
            run.tell(f"transfer from {leader.id} to {successor}")
            self.world.operate(leader.id, "transfer", successor)
        self.later(self.rng.choice((0.0, 200.0)), partial(self.world.start, node_id))

    def _compact(self):
        self.run.tell("compact")
        for node in self.running():
            # The daemon keeps what a dispute needs, but only up to a limit.
            if not node.snapshots.wanted_from() or self.rng.random() < 0.5:
                self.world.operate(node.id, "compact", 0)


class Restores(Mechanism):
    """A backup is taken and restored elsewhere. It has all that was acknowledged before."""

    def strike(self):
        if (node := self.some_node()) is not None:
            self.run.tell(f"backup at {node.id}")
            then = partial(self._saved, node, self.world.checker.committed)
            self.run.ask(node.id, 3.0, then, snapshot_save={})

    def _saved(self, node, floor, answer):
        if answer.response is None:
            return
        info = answer.response.snapshot_save.snapshot
        if 0 < node.wrong_since() <= info.index:
            self.run.containment.answers(node, "a backup")
            return
        file = node.snapshots.files.find(info.id)
        if file is None or "objects" in self.run.mechanisms:
            found = None  # It has been replaced, or needs the program's classes.
        else:
            pairs = kv.read_query(restored(file.path.read_bytes())[1].query(kv.range_(b""))).kvs
            found = {pair.key: pair.value for pair in pairs}
        if info.index < floor or found not in (None, self.world.checker.model.state(info.index)):
            told = f"the backup of node {node.id} at {info.index} has {found}; committed: {floor}"
            raise self.run.violation("I13", told)
        self.world.checker.count("restored")


class Objects(Mechanism):
    """Methods of a replicated object are called; see `tests.simulation.objects`."""

    _keys = 0

    def before_storm(self):
        self._at_a_node(ObjectNode.initialize_object)

    def strike(self):
        world, rng = self.world, self.rng
        for _ in range(rng.randrange(1, 5)):
            self._keys += 1
            key = f"object-{self._keys}"
            drawn = world.drawn[key] = [world.calls.draw() for _ in range(rng.choice((1, 1, 3)))]
            command = world.calls.command(drawn, world.module)
            send = partial(ObjectNode.propose_to_object, command=command, key=key)
            for _ in range(rng.choice((1, 2, 3))):
                self.later(self.run.between((0.0, 1500.0)), partial(self._at_a_node, send))

    def _at_a_node(self, action):
        if (node := self.some_node()) is not None:
            self.world.perform(node.id, action)


class OldVersion(Mechanism):
    """The cluster version is held back, and at some time let rise."""

    weight = 0.3

    def is_in_force(self):
        return bool(self.world.held_version)

    def strike(self):
        world = self.world
        world.held_version = (world.held_version + 1) % CLUSTER_VERSION_MAX * self.is_in_force()
        self.run.tell(f"max-cluster-version {world.held_version}")
        for node in world.nodes.values():
            node.config.max_cluster_version = world.held_version


class OneVoter(Mechanism):
    """The cluster begins with one voter."""

    weight = 0.0

    def is_in_force(self):
        return len(self.world.checker.conf.voters) == 1


class Idle(Mechanism):
    """No client writes for a long time, and often none does during the faults either."""

    weight = 0.0

    def before_storm(self):
        self.run.quiet = True
        self.run.tell("idle")
        self.run.wait(self.rng.choice((4000.0, 4000.0, 12_000.0, 40_000.0)))
        self.later(self.rng.choice((500.0, 3000.0, 60_000.0)), self._resume)

    def is_in_force(self):
        return self.run.quiet

    def _resume(self):
        self.run.quiet = False


class LittleSpace(Mechanism):
    """Disks are nearly full, so a leader appends few entries at a time, until it restarts."""

    def before_storm(self):
        self.strike()

    def strike(self):
        size = self.rng.choice((0, 1, 1, 2, 4))  # Below the minimum, since the clients are few.
        self.run.tell(f"append windows of {size}")
        for node in self.running():
            node.fix_append_window(size)

    def is_in_force(self):
        return any(node.engine.append_window.size for node in self.running())
