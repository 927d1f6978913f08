"""The daemon with its own snapshots, backups and repair, on a host that can fail in more ways."""

from __future__ import annotations

import asyncio
import re
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from itertools import count

from raft.eraftpb import MsgSnapshot
from raftd.consensus.flush import Threads
from raftd.consensus.log_size import InheritedLog
from raftd.member import Member
from raftd.service.handlers.maintenance import DataService
from raftd.service.handlers.soundness import SoundnessService
from raftd.snapshot.snapshots import Snapshots
from raftd.state_machine.kv.machine import KvMachine
from raftd.storage.bounds import SIDE_BOUNDS
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.incomplete import SIDE_INCOMPLETE
from raftwire import kv
from raftwire.errors import Code, HelloRefused
from raftwire.proto.kv_pb2 import KvCommand
from tests.harness.checkers import has_majority
from tests.harness.cluster import World
from tests.harness.disk import KEEP_ALL
from tests.simulation.combined.failpoints import Interruption
from tests.simulation.combined.transfers import SnapshotConnection
from tests.simulation.engine.engine import EngineNode
from tests.simulation.engine.events import CALL
from tests.simulation.engine.node import SimCrash
from tests.simulation.objects import ObjectNode, ObjectWorld

ELECTION_TICKS = (4, 8, 16)
"""The election timeouts of members with unequal ones."""
ROLLOUTS = (0, 0, 0, 0, *ELECTION_TICKS)

_MARK = b"~"
"""A wrong command also writes a key with this prefix, which follows the state wherever it goes."""
_ENDS_KEPT = 3
_SLOW_ENTRY_SECONDS = 0.04
"""What a slow host measures for each entry, so that its turns end within a Ready."""


class _Threads(Threads):
    """Calls that wait for the disk take a millisecond."""

    def __init__(self):
        pass

    async def run(self, action):
        await asyncio.sleep(0.001)
        return action()


class _FallibleKv(KvMachine):
    def __init__(self, node):
        super().__init__()
        self._host = node

    def apply(self, context, command):
        node = self._host
        put = node.mistakes and KvCommand.FromString(command).put
        if put and put.key and node.world.admits_mistake(node.id, context.index):
            node.mistakes -= 1
            node.world.has_gone_wrong.add(node.id)
            mark = _MARK + b"%012d-%d" % (context.index, node.id)
            command = kv.txn([], [kv.put(put.key, b"wrong"), kv.put(mark, b"1")])
        return super().apply(context, command)


class FullNode(EngineNode):
    """A node of a combined run.

    Attributes:
        mistakes: How many more puts it applies wrongly.
        has_lost: Whether it has lost synced writes, and not made up for them.
        began_at: The index of the state that it has last loaded or copied.
    """

    handler_groups = (*EngineNode.handler_groups, DataService, SoundnessService)
    peer_ids = Member.peer_ids

    def __init__(self, world, node_id):
        super().__init__(world, node_id)
        if world.first_version:
            self.first_settings = ClusterSettings(cluster_version=world.first_version)
        self.boots_at = 0.0
        self.mistakes = self.began_at = 0
        self.has_lost = False
        self._is_writing = False
        self._ends = []
        self._lost = []

    # -- Start ---------------------------------------------------------------------------------

    def start(self):
        """Start; with read leases, with an election timeout and a read mode of its own."""
        world, common = self.world, self.world.settings
        if common.lease_reads:
            ticks = world.rollout or ELECTION_TICKS[world.draw_timeout(0, len(ELECTION_TICKS))]
            leases = world.draw_timeout(0, 8) > 0
            world.settings = replace(common, election_tick=ticks, lease_reads=leases)
        self._is_writing, self._ends = False, []
        try:
            super().start()
        finally:
            world.settings = common
        self.began_at = self.applied

    def default_machine(self):
        return _FallibleKv(self)

    def adjust(self, config):
        config.max_cluster_version = self.world.held_version
        (self.world.folder / str(self.id)).mkdir(exist_ok=True)
        config.snapshot_keep, config.snapshot_bytes, config.snapshot_rate = 2, 0, 0
        config.compact_trailing = 10

    def _wire_storage(self):
        replica = self.replica
        replica.save = self._shadowed(replica.save)
        replace_state = self._shadowed(replica.replace_state)

        def go_back(switch):
            replace_state(switch)
            self.applied = self.world.checker.views[self.id].applied = self.applier.index
            self.world.state_copied(self)

        replica.replace_state = go_back
        if self.id % 2 and "handicaps" in self.world.settings.mechanisms:
            replica._clock = count(step=_SLOW_ENTRY_SECONDS).__next__
        node = self.consensus
        inherited, data_dir = InheritedLog(node, self.store), self.world.folder / str(self.id)
        self.snapshots = Snapshots(
            node, replica, self.witnesses, self._dial, _Threads(), inherited, data_dir
        )
        return self, (self.snapshots.consider,)

    async def _probe(self, node_id, address):
        if self.world.probe_seconds:
            await asyncio.sleep(self.world.probe_seconds)
        await super()._probe(node_id, address)

    # -- Writes --------------------------------------------------------------------------------

    def _shadowed(self, write):
        """Return ``write`` for callers outside a Ready, whose writes the checks must see too."""

        def shadowed(*arguments):
            if self._is_writing:
                write(*arguments)
                return
            before, self._is_writing = self.kv.sequence, True
            write(*arguments)
            self._is_writing = False
            self._shadow(before, None)

        return shadowed

    def save(self):
        self.replica.save()

    def _persist_daemon(self, ready):
        replaces = ready.entries and ready.entries[0].index <= self.store.last_index()
        if replaces and "lost_sectors" in self.world.settings.mechanisms:
            self.note_end()  # Such a record is the worst one to lose.
            self.world.run.moment()
        if replaces or any(entry.entry_type for entry in ready.committed_entries):
            self.world.run.tell_all("after_record", self)
        self._is_writing = True
        results = super()._persist_daemon(ready)
        self._is_writing = False
        if ready.snapshot is not None:
            self.world.state_copied(self)
        return results

    # -- Snapshots -----------------------------------------------------------------------------

    def send(self, messages):
        super().send([m for m in messages if m.msg_type != MsgSnapshot])
        for m in messages:
            if m.msg_type == MsgSnapshot:
                self.world.checker.sent(self, m)
                self.world.checker.count("snapshot_sent")
                self.snapshots.send(m)

    async def _dial(self, peer_id, on_frame):
        peer = self.world.nodes[peer_id]
        if not (self.outbound.reachable(peer_id) and peer.up):
            raise ConnectionError("not connected")
        return SnapshotConnection(self, peer, on_frame)

    def drop_unwanted_snapshot(self):
        """The daemon's receiver does that. One that the core has taken is stored in this step."""
        if self.raft.raft_log.unstable.snapshot is not None:
            self.engine.take_turn()

    # -- A wrong state -------------------------------------------------------------------------

    def wrong_since(self):
        """Return the first entry that its state has wrong; 0 if none, or if it is down."""
        if not (self.world.has_gone_wrong and self.kv is self.store.kv):
            return 0
        found = kv.read_query(self.applier.query(kv.range_(_MARK, limit=1))).kvs
        return int(found[0].key[len(_MARK) :].partition(b"-")[0]) if found else 0

    def check_result(self, applied):
        if not self.wrong_since():
            super().check_result(applied)

    def check_state(self):
        if not self.wrong_since():
            super().check_state()

    def check_digest(self):
        if self.wrong_since():
            self.world.has_gone_wrong.add(self.id)
        else:
            super().check_digest()

    # -- Lost sectors --------------------------------------------------------------------------

    @property
    def marked(self):
        """Whether its store is marked as incomplete."""
        return self.kv.side_read(SIDE_INCOMPLETE) is not None

    def note_end(self):
        """Remember the present end of the WAL; the sector after it may be lost later."""
        view = self.disk.view
        ends = [end for end in self._ends if (end[1].term, end[1].vote) == (view.term, view.vote)]
        # The first one stays: the longer the lost part, the more promises it holds.
        self._ends = [*ends[:1], *ends[1:][2 - _ENDS_KEPT :], (self.kv.clone(), view.copy())]

    def earliest_end(self):
        """Return the lowest last index that `lose_sector` can leave."""
        return min((state.last for _, state in self._ends), default=self.disk.view.last)

    def lose_sector(self, rng):
        """After a crash, lose all writes since a `note_end`, unless a start would notice that."""
        platter = self.disk.platter
        unnoticed = [
            (store, state)
            for store, state in self._ends
            if store.position().sequence < self.kv.sequence
            and store.side_read(SIDE_BOUNDS) == self.kv.side_read(SIDE_BOUNDS)
            and (state.term, state.vote) == (platter.term, platter.vote)
        ]
        if not unnoticed:
            return False
        store, state = rng.choice((unnoticed[0], unnoticed[-1], rng.choice(unnoticed)))
        self._ends, self.has_lost = [], True
        self._lost.append(platter)
        store._side = self.kv._side
        vars(self.kv).update(vars(store.crash(store.unsynced)))
        self.disk.platter, self.disk.view = state, state.copy()
        if state.last < min(platter.last, self.world.checker.committed):
            self.world.checker.count("committed_entries_lost")
        return True

    def has_durably(self, index, term):
        """Return whether it has, or has lost, the entry: a leader may count either."""
        return super().has_durably(index, term) or any(
            index <= state.base or state.term_at(index) == term for state in self._lost
        )

    def failed(self, error):
        """Stop; it is expected if the leader still counts the lost entries."""
        if isinstance(error, HelloRefused) and error.code == Code.DATA_LOST and self.has_lost:
            self.world.checker.count("loss_proven")
            self.crash_keep = (KEEP_ALL, 0)
            error = SimCrash()
            if self.world.time < self.world.last_messages_until:
                self.world.run.at(1.0, CALL, lambda: self.world.start(self.id))
        super().failed(error)


class FullWorld(World):
    """A cluster of such nodes, which tells its run's mechanisms what they must check."""

    node_class = FullNode
    acting = None
    """The node whose code runs now."""
    last_messages_until = 0.0
    """Until then, a leader that the operator has stopped can still stop a node with lost entries.

    The operator starts such a node again, as the manual says.
    """

    def __init__(self, settings, timeouts):
        self.has_gone_wrong = set()
        """The nodes whose state has ever been wrong."""
        self._mistaken_at = {}  # For each entry, the nodes that have applied it wrongly.
        self.deleted = set()
        """The nodes that the operator has switched off for good."""
        self.probe_seconds = 0.0
        """The duration of a probe, during which the steps of a change go on."""
        self.rollout = timeouts.choice(ROLLOUTS)
        """The election timeout of the next starts; 0: each node draws its own."""
        super().__init__(settings, timeouts)

    def faulty(self):
        """Return the nodes that are wrong or have lost entries; together they stay a minority.

        Otherwise the last copy of a committed entry could be a wrong state.
        """
        return {
            node.id
            for node in self.nodes.values()
            if (node.has_lost and node.marked)
            or node.mistakes
            or (node.wrong_since() if node.up else node.id in self.has_gone_wrong)
        }

    def admits_mistake(self, node_id, index):
        """Return whether a node may apply an entry wrongly, and note it.

        Nodes may have become voters since their mistakes were drawn. Those that make the same one
        must still be a minority, or they would outvote the sound members by design.
        """
        alike = {node_id, *self._mistaken_at.get(index, ())}
        voters = self.checker.conf.quorums()
        if len(alike) > 1 and not has_majority(voters, frozenset().union(*voters) - alike):
            return False
        self._mistaken_at[index] = alike
        return True

    def has_wrong_majority(self):
        """Return whether a change of voters has given the majority to nodes with one mistake."""
        voters = self.checker.conf.quorums()
        return any(
            len(still := alike & self.faulty()) > 1 and has_majority(voters, still)
            for alike in self._mistaken_at.values()
            if len(alike) > 1
        )

    def prepare(self, run, held_version, first_version):
        """Set what the first start of the nodes needs; before ``__init__``."""
        self.run, self.folder = run, run.folder
        self.held_version, self.first_version = held_version, first_version

    def _new_node(self, node_id):
        self._make_node = self.node_class
        return super()._new_node(node_id)

    def start(self, node_id):
        """Start a node, unless its host is still booting, or gone."""
        if self.time >= self.nodes[node_id].boots_at and node_id not in self.deleted:
            super().start(node_id)

    def perform(self, node_id, action, pump=True):
        """Perform an action as a callback of the node's event loop, which may start tasks."""
        node = self.nodes.get(node_id)
        outer, self.acting = self.acting, node
        try:
            with node.loop.running() if node is not None and node.up else nullcontext():
                return super().perform(node_id, action, pump)
        except Interruption as interruption:
            interruption.finish()
            return True
        finally:
            self.acting = outer

    def completed(self, op, result, index, node):
        """Answer a client; the answer of a wrong member only counts as given."""
        if node.wrong_since():
            self.run.containment.answers(node, "a client")
        else:
            super().completed(op, result, index, node)

    def sends_state(self, sender, receiver, file_id):
        sent = sender.snapshots.files.find(file_id).path.read_bytes()
        is_wrong = bool(re.search(_MARK + rb"\d{12}-", sent))
        # Outside the sender's task, which would take a violation for a failed transfer.
        self.run.at(
            0.0, CALL, partial(self.run.containment.sends_state, sender, receiver, is_wrong)
        )

    def state_copied(self, node):
        node.began_at = node.applier.index
        self.run.containment.state_copied(node)


class _FullObjectNode(FullNode, ObjectNode):
    pass


class FullObjectWorld(ObjectWorld, FullWorld):
    """The same with a replicated object."""

    node_class = _FullObjectNode
