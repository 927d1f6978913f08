"""A simulated node with the storage, state machine and snapshots of the daemon.

Everything between the event loop and the disk is the code of raftd. The disk is a `MemoryStore`,
which loses unsynced writes. A `MiniDisk` receives the same writes: the checks read the durable
state from it, and after a restart both must have the same content.
"""

from __future__ import annotations

import io
import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from raft import RawNode, Ready, StateRole
from raft.eraftpb import ConfState, Entry, Message, Snapshot, conf_state_of, member_ids
from raft.errors import SnapshotTemporarilyUnavailable
from raftd.consensus.persist import Replica
from raftd.consensus.ready import Driver
from raftd.snapshot.files import SnapshotManifest
from raftd.snapshot.format import FAMILIES, StreamWriter
from raftd.snapshot.install import Stager, clear_stage
from raftd.snapshot.make import header_of
from raftd.state_machine.applier import Applied, Applier, ApplyOutcome, EntryKind
from raftd.state_machine.registry import create
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.identity import Identity, KnownData
from raftd.storage.log_store import FIRST_APPLIED, LogStore
from raftwire import kv
from raftwire.envelope import CONTROL, pack_origin
from raftwire.proto.peer_pb2 import MemberInfo
from tests.harness.checkers import REFUSED, Violation
from tests.harness.disk import KEEP_ALL, MiniDisk, Saved, Write
from tests.harness.memory_store import FREE_BYTES, MemoryStore
from tests.simulation.engine.node import NodeRandom, SimNode

if TYPE_CHECKING:
    from tests.harness.cluster import World

CLUSTER: Final = bytes(range(16))
YEAR_MS: Final = 365 * 24 * 3600 * 1000
AGE_MS: Final = 200
"""The age for the check of old entries."""


def encode_op(kind: str, key: bytes, value: bytes, expected: bytes) -> bytes:
    """Return the command of an operation for the state machine ``kv``; see `checkers.Spec`."""
    if kind == "put" and expected:
        return kv.delete(key, key + b"\0" + expected)  # Unlike all other deletes.
    if kind == "put":
        return kv.put(key, value) if value else kv.delete(key)
    if kind == "compact":
        return kv.compact(int(key))
    if kind == "grant":
        return kv.lease_grant(int(key), int(value))
    if kind == "hold":
        return kv.put(key, value, lease=int(expected))
    if kind == "cas" and expected:
        return kv.cas(key, value, expect_value=expected)
    if kind == "cas":
        return kv.cas(key, value, expect_absent=True)
    keys = key.split()
    first = kv.KvCompare(key=keys[0], value=expected)
    if not expected:
        first = kv.KvCompare(key=keys[0], version=0)
    return kv.txn([first], [kv.put(each, value) for each in keys])


class SimKv(MemoryStore):
    """A store whose flushes take time: writes become durable when the flush ends."""

    def __init__(self) -> None:
        super().__init__()
        self.deferred: list[tuple[int, list[tuple[str, bytes]]]] | None = None
        """Flushes in progress: the number of batches, and the side files written after them."""

    @property
    def sequence(self) -> int:
        """The number of all batches."""
        return self._sequence

    @property
    def durable(self) -> int:
        """The number of durable batches."""
        return self._sequence - len(self._undo)

    def sync(self) -> None:
        """Make all batches durable; while deferring, only note their number."""
        if self.deferred is None:
            super().sync()
        else:
            self.deferred.append((self._sequence, []))

    def side_write(self, name: str, data: bytes) -> None:
        """Replace a side file; while deferring, after the flush before it."""
        if self.deferred:
            self.deferred[-1][1].append((name, data))
        else:
            super().side_write(name, data)

    def settle(self, flush: tuple[int, list[tuple[str, bytes]]]) -> None:
        """End a flush that was started before."""
        reached, side = flush
        count = reached - self.durable
        if count > 0:
            del self._undo[:count]
        for name, data in side:
            super().side_write(name, data)

    def cut(self, keep: int) -> SimKv:
        """Cut the power; the first `keep` unsynced batches survive."""
        survivor = self.crash(keep)
        fresh = SimKv()
        fresh.__dict__.update(survivor.__dict__)
        fresh.deferred = None
        return fresh


class DaemonNode(SimNode):
    """A node with the daemon's storage, state machine and snapshots."""

    first_settings: ClusterSettings | None = None
    """The settings of a new cluster, if they are not the daemon's."""

    def __init__(self, world: World, node_id: int) -> None:
        super().__init__(world, node_id)
        self.kv = SimKv()
        self.store: LogStore
        self.applier: Applier
        self.replica: Replica
        self._daemon: Driver[Applied]
        self._bootstrapped = False
        self._data_made = 1
        self.address = f"host{node_id}"
        """Its address."""
        self._deferred: list[tuple[int, list[tuple[str, bytes]]]] = []
        # Entries of the present Ready that the checker has not seen yet.
        self._to_note: list[Entry] = []
        # The position in the journal of the store after each write of the `MiniDisk`.
        self._positions: list[int] = []
        self._kept: list[tuple[int, ConfState, bytes, Snapshot]] = []
        """The kept snapshots, newest last: index, configuration, file, message."""
        self.snapshot_wanted = False
        # The last applied advance of the clock, and its time.
        self._advance_seen = (0, 0.0)
        self._writer: tuple[StreamWriter, io.BytesIO, Any] | None = None
        self.staging: tuple[Stager, Message] | None = None

    # -- start and crash -----------------------------------------------------------------------

    def _identity(self) -> Identity:
        return Identity(CLUSTER, self.id, self.world.settings.machine, created_ms=self._data_made)

    def bootstrap(self, conf_state: ConfState) -> None:
        """Make this node an initial member."""
        super().bootstrap(conf_state)
        members = (*conf_state.voters, *conf_state.learners)
        LogStore.create(
            self.kv,
            self._identity(),
            applied=FIRST_APPLIED,
            conf_state=conf_state,
            addresses={i: f"host{i}" for i in members},
            settings=self.first_settings,
        )
        self._bootstrapped = True
        known = KnownData(self.kv)
        for node_id in members if self._data_made == 1 else ():
            known.note(node_id, 1)  # The initial members have met.
            self.kv.sync()

    def lose_disk(self) -> None:
        """Replace the disk by an empty one."""
        self.kv, self.disk = SimKv(), MiniDisk()
        self._data_made += 1
        self.bootstrap(conf_state_of((range(1, self.world.settings.voters + 1), ())))

    def start(self) -> None:
        """Start from the disk, as the daemon's `open` does."""
        world = self.world
        if not self._bootstrapped:
            LogStore.create(self.kv, self._identity(), addresses=self.where_all_are())
            self._bootstrapped = True
        self.incarnation += 1
        self._sequence = 0
        self.pending, self.reads, self.ready_reads = {}, {}, []
        self.flushing = []
        self.crash_after = 0
        self.staging = None
        self._writer = None
        self.snapshot_wanted = False
        self.kv.deferred = None
        self.store = LogStore.open(self.kv, node_id=self.id)
        self._positions = []
        clear_stage(self.kv, self.store.load_epoch())
        machine, named = self.default_machine(), self.named_machines()
        self.applier = Applier(self.store, machine, self._on_conf_entry, machines=named)
        self.applier.save_entries = world.settings.save_entries
        self.replica = Replica(self.store, self.applier)
        self.applied = self.applier.index
        self._advance_seen = (self.applier.clock.advanced_at, world.time)
        self.store.snapshot_provider = self._provide
        self._compare_with_shadow()
        config = world.node_config(self.id)
        config.applied = self.applied
        self.raw = RawNode(config, self.store, rng=NodeRandom(world))
        self.raft = self.raw.raft
        self._daemon = Driver(self.raw, self._persist_daemon)
        self.up = True
        self.paused = False
        world.checker.started(self, self.raw, self.applied)
        self.check_digest()
        self.check_state()

    def default_machine(self) -> Any:
        """Return a new default state machine."""
        return create(self.world.settings.machine)

    def check_digest(self) -> None:
        """Compare the digest of the applied entries with that of the other nodes."""
        self.world.checker.digest_is(self.id, self.applier.index, self.applier.digest)

    def named_machines(self) -> dict[str, Any]:
        """Return new state machines, which the node hosts beside the default one."""
        return {}

    def _compare_with_shadow(self) -> None:
        """Check that the store has loaded everything that was durable."""
        store, view = self.store, self.disk.view
        hard = store.hard_state
        mine = (hard.term, hard.vote, max(hard.commit, self.applied), self.applied)
        expected = (view.term, view.vote, max(view.commit, view.applied), view.applied)
        if mine != expected or store.last_index() != view.last:
            raise Violation(
                "I8",
                f"node {self.id} loaded (term, vote, commit, applied) {mine}, last entry "
                f"{store.last_index()}; its disk has {expected}, {view.last}",
            )
        for entry in store.entries(max(store.first_index(), view.base + 1), view.last + 1):
            if view.term_at(entry.index) != entry.term:
                raise Violation("I8", f"node {self.id} loaded another entry {entry.index}")

    def crash(self, keep: int, harsh: int) -> None:
        """Cut the power: as with RocksDB, the first part of the journal survives."""
        self.up = False
        unsynced = self.kv.unsynced
        count = unsynced if keep == KEEP_ALL else min(keep, unsynced)
        reached = self.kv.durable + count
        done = sum(1 for position in self._positions if position <= reached)
        self.disk.crash(done, 0)
        self.kv = self.kv.cut(count)
        self.world.checker.stopped(self)

    def where_all_are(self) -> dict[int, str]:
        """Return the addresses of all nodes, as an operator knows them."""
        nodes = self.world.nodes.values()
        return {node.id: node.address for node in nodes if isinstance(node, DaemonNode)}

    def addresses(self) -> bytes:
        """Return the addresses as `PlannedChange` does."""
        info = MemberInfo(addrs=self.where_all_are())
        return pack_origin(CONTROL, self.id, self.incarnation, 0) + info.SerializeToString()

    def _check_clock(self) -> None:
        """Check the clock of the cluster, and that no entry is treated as older than it is."""
        clock, world = self.applier.clock, self.world
        if clock.advanced_at != self._advance_seen[0]:
            self._advance_seen = (clock.advanced_at, world.time)
        old = clock.index_older_than(AGE_MS)
        committed_at = world.checker.golden_time[old]
        # It may start at a wall clock, which is wrong by whole years.
        if clock.now_ms % YEAR_MS > world.time or (old and world.time - committed_at < AGE_MS):
            raise Violation(
                "I12",
                f"node {self.id}: the cluster's clock is at {clock.now_ms} ms after {world.time}"
                f" ms, and entry {old}, committed at {committed_at}, counts as {AGE_MS} ms old",
            )

    def _settle(self, written: int) -> None:
        """Note that all writes up to a position are durable."""
        self.disk.sync(written)
        for flush in self._deferred:
            self.kv.settle(flush)
        del self._positions[: len(self._positions) - len(self.disk.journal)]
        self.point("flush_ended")

    def _not_noted(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return the entries of the Ready that the checker has not seen."""
        raise NotImplementedError

    def _hand_snapshot(self, m: Message) -> None:
        """Step the message of a snapshot, which is staged if the core accepts it."""
        raise NotImplementedError

    def _persist_daemon(self, ready: Ready) -> Sequence[Applied]:
        self.point("before_write")
        self._note(self._not_noted(ready.entries), ready.snapshot)
        checker = self.world.checker
        self._to_note = list(ready.committed_entries)
        contradicted = False
        if ready.snapshot is not None:
            metadata, store = ready.snapshot.metadata, self.store
            checker.snapshot_installed(self, metadata.index, metadata.conf_state)
            if store.first_index() <= metadata.index <= store.last_index():
                contradicted = store.term(metadata.index) != metadata.term
        before = self.kv.sequence
        results = self.replica.persist(ready)
        # After costly entries the replica leaves the others for the next Ready.
        self._to_note = [entry for entry in self._to_note if entry.index <= self.applier.index]
        self._note_up_to(None)
        self._shadow(before, ready)
        if ready.snapshot is not None:
            self.check_state()
        # The core would see such entries only after a crash that comes before the next append.
        if contradicted and self.store.last_index() != checker.views[self.id].last:
            raise Violation("I3", f"node {self.id} keeps entries that its snapshot contradicts")
        for applied in results:
            if applied.kind is EntryKind.PROPOSAL:
                self.check_result(applied)
        self.applied = self.applier.index
        self._check_clock()
        self.conf_state = self.store.conf_state
        self.check_digest()
        self.point("after_write")
        return results

    def check_result(self, applied: Applied) -> None:
        """Compare the result of a client's command with the model's."""
        self.world.checker.result(self, applied.entry_index, self.plain(applied))
        if applied.deduplicated:
            self.world.checker.count("session_hit")

    def _shadow(self, before: int, ready: Ready | None) -> None:
        """Repeat the writes of the store on the `MiniDisk`."""
        writes = self.kv.sequence - before
        if ready is not None and not writes and (ready.entries or ready.snapshot is not None):
            raise Violation("I8", f"node {self.id} wrote nothing of Ready {ready.number}")
        hard = self.store.hard_state
        for number in range(1, writes + 1):
            write = Write(hard.term, hard.vote, hard.commit)
            if number == 1 and ready is not None:
                write.entries = ready.entries
                if ready.snapshot is not None:
                    metadata = ready.snapshot.metadata
                    write.snapshot = Saved(metadata.index, metadata.term, metadata.conf_state, {})
            if number == writes:
                write.applied = self.store.applied.index
            self.disk.write(write)
            self._positions.append(before + number)

    def save(self) -> None:
        """Write what the replica has postponed."""
        before = self.kv.sequence
        self.replica.save()
        self._shadow(before, None)

    def _note_up_to(self, stop: Entry | None) -> None:
        """Pass the entries of this Ready before `stop` to the checker."""
        checker = self.world.checker
        while self._to_note:
            entry = self._to_note.pop(0)
            checker.applied(self, entry, None)
            if entry is stop:
                return

    def _on_conf_entry(self, entry: Entry) -> ConfState:
        checker = self.world.checker
        self._note_up_to(entry)
        checker.observe(self)
        conf_state = self.raw.apply_conf_entry(entry)
        checker.conf_applied(self, entry.index, conf_state)
        return conf_state

    @staticmethod
    def plain(applied: Applied) -> bytes:
        """Return the result of a command in the form of the model."""
        if applied.outcome is not ApplyOutcome.APPLIED:
            return REFUSED
        return b"yes" if kv.read_result(applied.result or b"").succeeded else b"no"

    def fail_sync(self) -> None:
        """Let the next flush fail."""
        super().fail_sync()
        self.kv.fail_sync = "simulated"

    def mend_disk(self) -> None:
        """Let the disk work again."""
        super().mend_disk()
        self.kv.fail_sync = None
        self.kv.free = FREE_BYTES

    # -- snapshots -----------------------------------------------------------------------------

    def _provide(self, request_index: int, to: int) -> Snapshot:
        """Return the newest suitable snapshot, or start to create one, as the daemon does."""
        at_least = max(request_index, self.store.first_index() - 1)
        for index, conf_state, _, message in reversed(self._kept[-1:]):
            if index >= at_least and to in member_ids(conf_state):
                self.world.checker.count("snapshot_sent")
                return message
        self.world.checker.count("snapshot_unavailable")
        if not self.snapshot_wanted:
            self.snapshot_wanted = True
            self.world.work.append((self, "snapshot_step"))
        raise SnapshotTemporarilyUnavailable

    def snapshot_step(self) -> bool:
        """Continue to create a snapshot; return whether there is more to do."""
        if self._writer is None:
            if not self.snapshot_wanted:
                return False
            self.save()
            self.check_state()
            header = header_of(self.store, self.applier)
            view = self.kv.view(*FAMILIES)
            stream = io.BytesIO()
            self._writer = (StreamWriter(stream, header, view, self.applier.epoch), stream, header)
            return True
        writer, stream, header = self._writer
        if writer.step():
            return True
        self._writer = None
        self.snapshot_wanted = False
        data = stream.getvalue()
        name = f"{header.index}-{header.term}-{writer.sha256[:8].hex()}"
        manifest = SnapshotManifest(name, len(data), writer.sha256)
        message = Snapshot(data=_encode_manifest(manifest), metadata=header.metadata())
        self.world.files[name] = data
        self._kept.append((header.index, header.conf_state, data, message))
        del self._kept[:-2]
        if self.raft.state is StateRole.Leader:
            self.raw.ping()
        return False

    def _receive_snapshot(self, m: Message) -> None:
        manifest = SnapshotManifest.decode(m.snapshot.data)
        data = self.world.files[manifest.id]
        if self.staging is not None or self.replica.staged is not None:
            return  # Another one is being received or installed.
        if self.raft.raft_log.committed >= m.snapshot.metadata.index:
            self._hand_snapshot(m)
            return
        stager = Stager(self.kv, io.BytesIO(data), self.store.identity, self.applier.epoch)
        self.staging = (stager, m)
        self.world.work.append((self, "stage_step"))

    def stage_step(self) -> bool:
        """Continue to receive a snapshot; return whether there is more to do."""
        if self.staging is None:
            return False
        stager, m = self.staging
        if stager.step():
            self.point("staging")
            return True
        self.point("staged")
        self.staging = None
        self.replica.staged = stager
        self._hand_snapshot(m)  # Dropped after the turn, if the core does not want it.
        return False

    def check_state(self) -> None:
        """Compare the state and the client keys with the model."""
        checker = self.world.checker
        index = self.applier.index
        found = kv.read_query(self.applier.query(kv.range_(b"")))
        checker.state_is(self.id, index, {bytes(p.key): bytes(p.value) for p in found.kvs})
        known = {
            session
            for session in checker.model.first
            if self.applier.sessions.lookup(session) is not None
        }
        checker.sessions_are(self.id, index, known)
        checker.machine_is(self.id, index, self.applier.machine.digest(self.applier.reader))

    def compact(self, keep: int) -> None:
        """Compact the log except the last `keep` applied entries."""
        self.save()
        index = self.applier.index - keep
        if index < self.store.first_index():
            return
        before = self.kv.sequence
        batch = self.store.new_batch()
        self.store.compact(batch, index + 1)
        self.store.write(batch)
        self._shadow(before, None)
        self.disk.journal[-1].compact = index
        self.disk.view.put(self.disk.journal[-1])
        self.count_compaction(index)


def _encode_manifest(manifest: SnapshotManifest) -> bytes:
    return json.dumps(
        {"id": manifest.id, "size": manifest.size, "sha256": manifest.sha256.hex()}, sort_keys=True
    ).encode()
