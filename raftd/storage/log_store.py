"""The Raft log, hard state and identity of one node, on a key-value store.

Every write goes into the caller's batch, so that a Ready's entries, hard state and applied changes
become durable together. The newest entries and the start of each term are cached, so term lookups
and replication to up-to-date followers read no disk.
"""

import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from struct import Struct
from typing import Final

from raft.eraftpb import ConfState, Entry, HardState, Snapshot, SnapshotMetadata, conf_state_of
from raft.errors import (
    Compacted,
    InvariantViolation,
    LogTemporarilyUnavailable,
    SnapshotOutOfDate,
    SnapshotTemporarilyUnavailable,
    Unavailable,
)
from raft.storage import GetEntriesContext, RaftState
from raftd.storage import keys
from raftd.storage.bounds import Bounds, bounds_of, load_bounds, save_bounds
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.identity import (
    SIDE_IDENTITY,
    Identity,
    IdentityError,
    MissingMeta,
    expect,
    load_identity,
)
from raftd.storage.kvstore import (
    UNUSABLE,
    Batch,
    ColumnFamily,
    CorruptionError,
    KeyValueStore,
    Position,
)
from raftd.storage.log_cache import TAIL_BYTES, TAIL_ENTRIES, Tail, TermRuns
from raftd.storage.records import (
    AppliedState,
    decode_addresses,
    decode_entry,
    encode_addresses,
    entry_missing,
    term_falls,
)
from raftwire.errors import in_lines

BOUNDS_EVERY: Final = 4096
"""Raise the bounds after this many entries; one small fsync that often is negligible."""

VERIFY_ENTRIES: Final = 4096
VERIFY_BYTES: Final = 8 * 1024 * 1024
"""How much of the tail is read and checked at start; older entries are checked when read."""

SIDE_INITIALIZING: Final = "initializing"
SIDE_RECOVERING: Final = "recovering"
"""Exists while a survivor's store becomes that of a new cluster; see `raftd.offline.recover`."""
UNFINISHED_RECOVERY: Final = (
    "a recovery was begun on this store and not finished, so it belongs to no cluster;"
    " run the same raftctl recover apply again, it continues where it stopped"
)

_LOG = ColumnFamily.LOG
_META = ColumnFamily.META

_pack_u64 = keys.pack_u64
_pack_u32 = keys.pack_u32
_PAIR: Final = Struct(">QQ")
_crc32 = zlib.crc32

BOOTSTRAP_INDEX: Final = 1
FIRST_APPLIED: Final = AppliedState(index=BOOTSTRAP_INDEX, term=1)
"""The applied position of a new cluster. Its first configuration is in no log entry, so all first
members need the same cluster id, configuration and addresses.
"""


class LogStore:
    """A node's persistent Raft state: ``raft.Storage`` for reading, batches for writing.

    ::

        batch = store.new_batch()
        store.append(batch, ready.entries)
        store.set_hard_state(batch, ready.hs)
        applier.apply(batch, ready.committed_entries)
        store.write(batch)      # on the node's thread; never waits for the disk
        store.sync()            # in a worker thread; then send what had to wait

    What is put into a batch is visible in this object at once, so write the batch before anything
    else happens. Only ``sync``, ``reclaim`` and ``close`` block.
    """

    def __init__(self, kv: KeyValueStore, identity: Identity) -> None:
        """Prepare an object for ``open``; use ``create`` or ``open``."""
        self.kv = kv
        self.new_batch: Callable[[], Batch] = kv.new_batch
        """Return an empty batch of the underlying store."""
        self.identity = identity
        # The last one passed to ``set_hard_state``; do not modify it.
        self.hard_state = HardState()
        # The configuration at the applied index; do not modify it.
        self.conf_state = ConfState()
        self._truncated_index = 0
        self._truncated_term = 0
        self._last_index = 0
        self._runs = TermRuns()
        self._tail = Tail()
        self.applied = AppliedState()  # How far entries are applied.
        self.opens = 0  # How often this store has been opened, this time included.
        self._bounds = Bounds()
        # As of the last write; `sync` reads it in another thread.
        self._written = self.hard_state, self.applied
        self._last_index_at_bounds = 0
        # Returns a snapshot for a peer: (request_index, to) -> Snapshot. If there is none yet, it
        # starts creating one and raises SnapshotTemporarilyUnavailable.
        self.snapshot_provider: Callable[[int, int], Snapshot] | None = None
        self.may_fetch: Callable[[GetEntriesContext], bool] = lambda context: True
        """Return whether a follower's entries may be read from disk now."""

    # -- making and opening ----------------------------------------------------------------------

    @classmethod
    def create(
        cls,
        kv: KeyValueStore,
        identity: Identity,
        *,
        applied: AppliedState | None = None,
        conf_state: ConfState | None = None,
        addresses: Mapping[int, str] | None = None,
        settings: ClusterSettings | None = None,
        epoch: int = 0,
    ) -> "LogStore":
        """Initialize a node's store. Without ``applied``, the node waits for a snapshot.

        Entries that ``kv`` already holds after ``applied`` count as committed. Blocks; the store is
        durable when this returns.
        """
        applied = applied or AppliedState()
        if settings is not None and settings.cluster_version > identity.format:
            identity = replace(identity, format=settings.cluster_version)
        if kv.side_read(SIDE_IDENTITY) is not None or kv.get(_META, keys.IDENTITY) is not None:
            raise IdentityError(
                "this store holds a node already; making another over it would forget its votes;"
                " start the node on it, or give another --data-dir"
            )
        batch = kv.new_batch()
        hard_state = HardState(term=applied.term, commit=applied.index)
        for key, sealed in kv.scan(_LOG, limit=1, reverse=True):
            last = decode_entry(keys.log_index(key), sealed)
            hard_state = HardState(term=last.term, commit=last.index)
        for key, value in (
            (keys.IDENTITY, identity.encode()),
            (keys.HARD_STATE, hard_state.SerializeToString()),
            (keys.CONF_STATE, (conf_state or ConfState()).SerializeToString()),
            (keys.TRUNCATED, _PAIR.pack(applied.index, applied.term)),
            (keys.APPLIED, applied.encode()),
            (keys.ADDRESSES, encode_addresses(addresses or {})),
            (keys.SETTINGS, (settings or ClusterSettings()).encode()),
            (keys.EPOCH, _pack_u64(epoch)),
            (keys.OPENS, _pack_u64(0)),
        ):
            batch.put(_META, key, keys.seal(value))
        kv.write(batch)
        kv.sync()
        # Flush to table files, so that the identity survives loss of the WAL.
        kv.flush()
        save_bounds(kv, Bounds(term=applied.term, commit=applied.index))
        kv.side_write(SIDE_IDENTITY, identity.encode())
        kv.side_delete(SIDE_INITIALIZING)
        return cls.open(kv)

    @classmethod
    def open(
        cls,
        kv: KeyValueStore,
        *,
        node_id: int | None = None,
        read_only: bool = False,
        verify_entries: int = VERIFY_ENTRIES,
    ) -> "LogStore":
        """Open and validate a node's store, and count the opening. Blocks.

        Time and memory do not grow with the log: only the newest ``verify_entries`` entries are
        checked now, and the others when they are read.

        Args:
            node_id: The node that the store must belong to; None accepts any.
            read_only: Change nothing; for inspecting a running node.

        Raises:
            IdentityError: The node must not start on this store.
            CorruptionError: The store is damaged.
        """
        if kv.side_read(SIDE_RECOVERING) is not None:
            raise IdentityError(UNFINISHED_RECOVERY)
        identity = load_identity(kv)
        expect(identity, node_id)
        store = cls(kv, identity)
        store._load_meta()
        # Check the bounds first: a lost WAL can also make the records inconsistent.
        reached = bounds_of(store.hard_state, store.applied.index, store.opens, kv.recovered)
        store._bounds = load_bounds(kv, reached)
        store._load_log(verify_entries)
        if not read_only:
            store._count_opening()
        return store

    @classmethod
    def open_for_recovery(cls, kv: KeyValueStore, identity: Identity) -> "LogStore":
        """Open a store to resume an interrupted recovery; nothing is written.

        Its identity and bounds may be those of either cluster, so they are not checked.
        """
        store = cls(kv, identity)
        store._load_meta()
        store._load_log(VERIFY_ENTRIES)
        return store

    def _load_meta(self) -> None:
        self.hard_state.ParseFromString(self._meta(keys.HARD_STATE, "the hard state"))
        self.conf_state.ParseFromString(self._meta(keys.CONF_STATE, "the configuration"))
        truncated = self._meta(keys.TRUNCATED, "the log's start")
        self._truncated_index, self._truncated_term = _PAIR.unpack(truncated)
        self.applied = AppliedState.decode(self._meta(keys.APPLIED, "the applied position"))
        self.opens = int.from_bytes(self._meta(keys.OPENS, "the count of openings"))

    def _meta(self, key: bytes, what: str) -> bytes:
        sealed = self.kv.get(_META, key)
        if sealed is None:
            raise MissingMeta(
                in_lines(f"{what} is missing from the database, which always has it", UNUSABLE)
            )
        return keys.unseal(sealed, what)

    def _load_log(self, verify_entries: int) -> None:
        first = self._truncated_index + 1
        self._last_index = self._truncated_index
        for key, _ in self.kv.scan(_LOG, limit=1, reverse=True):
            self._last_index = keys.log_index(key)
        for key, _ in self.kv.scan(_LOG, limit=1):
            found = keys.log_index(key)
            if found != first:
                raise CorruptionError(f"the log begins at {found}, but the store says {first}")
        self._load_tail(verify_entries)
        self._runs.load(first, self._last_index + 1, self._read_term)
        before = self._truncated_term
        for index, term in self.term_runs():
            if term < before:
                raise term_falls(before, term, index)
            before = term
        applied, commit = self.applied.index, self.hard_state.commit
        if not self._truncated_index <= applied <= self._last_index or commit > self._last_index:
            raise CorruptionError(
                f"index {applied} is applied and {commit} is committed, but the log covers"
                f" {first} to {self._last_index}"
            )

    def _load_tail(self, verify_entries: int) -> None:
        tail: list[tuple[Entry, int]] = []
        total = 0
        low = max(self._truncated_index + 1, self._last_index - verify_entries + 1)
        expected = self._last_index
        for key, sealed in self.kv.scan(_LOG, _pack_u64(low), reverse=True):
            index = keys.log_index(key)
            if index != expected:
                raise entry_missing(expected, index)
            tail.append((decode_entry(index, sealed), len(sealed) - 4))
            total += len(sealed)
            expected -= 1
            if total >= VERIFY_BYTES:
                break
        else:
            if expected >= low:
                raise entry_missing(expected, low - 1)
        self._tail.load(tail, self._last_index + 1)
        for before, after in pairwise(self._tail.entries):
            if after.term < before.term:
                raise term_falls(before.term, after.term, after.index)

    def _read_term(self, index: int) -> int:
        if index >= self._tail.first:
            return self._tail.entries[index - self._tail.first].term
        return self._read_entry(index).term

    def _read_entry(self, index: int) -> Entry:
        sealed = self.kv.get(_LOG, _pack_u64(index))
        if sealed is None:
            raise CorruptionError(f"entry {index} is missing from the log")
        return decode_entry(index, sealed)

    def _count_opening(self) -> None:
        self.opens += 1
        batch = self.kv.new_batch()
        batch.put(_META, keys.OPENS, keys.seal(_pack_u64(self.opens)))
        self.kv.write(batch)
        self._written = self.hard_state, self.applied
        self._sync_and_raise_bounds(self._bounds.position)
        self.kv.note_opening(self.opens)

    # -- raft.Storage ----------------------------------------------------------------------------

    def initial_state(self) -> RaftState:
        """Return copies of the hard state and of the configuration as of the applied index."""
        hard_state = HardState()
        hard_state.CopyFrom(self.hard_state)
        # An applied entry is committed, even if that commit index was not written.
        hard_state.commit = max(hard_state.commit, self.applied.index)
        return RaftState(hard_state, conf_state_of(self.conf_state))

    def first_index(self) -> int:
        """Return the index after the last compacted one."""
        return self._truncated_index + 1

    def last_index(self) -> int:
        """Return the index of the last entry; ``first_index() - 1`` if there is none."""
        return self._last_index

    def term(self, index: int) -> int:
        """Return the term of the entry at ``index``; also for ``first_index() - 1``."""
        if index <= self._truncated_index:
            if index == self._truncated_index:
                return self._truncated_term
            raise Compacted
        if index > self._last_index:
            raise Unavailable
        return self._runs.find(index)

    def entries(
        self,
        low: int,
        high: int,
        max_size: int | None = None,
        context: GetEntriesContext | None = None,
    ) -> list[Entry]:
        """Return the entries in ``[low, high)``, from the cache where possible."""
        if self._tail.first <= low <= high <= self._last_index + 1:
            return self._tail.read(low, high, max_size)
        if low <= self._truncated_index:
            raise Compacted
        if not low <= high <= self._last_index + 1:
            raise InvariantViolation(
                "entries were asked for beyond the end of the log",
                {"low": low, "high": high, "last_index": self._last_index},
            )
        if context is not None and context.can_async and not self.may_fetch(context):
            raise LogTemporarilyUnavailable
        tail = self._tail
        found: list[Entry] = []
        left = max_size
        for entry, size in self.iterate(low, min(high, tail.first)):
            if left is not None:
                left -= size
                if left < 0 and found:
                    return found
            found.append(entry)
        # The cache always returns at least one entry, so check here that it fits.
        if high > tail.first and (left is None or left >= tail.sizes[0]):
            found.extend(tail.read(tail.first, high, left))
        return found

    def snapshot(self, request_index: int, to: int) -> Snapshot:
        """Return the provider's snapshot for peer ``to`` at ``request_index`` or above."""
        if self.snapshot_provider is None:
            raise SnapshotTemporarilyUnavailable
        return self.snapshot_provider(request_index, to)

    def iterate(self, low: int, high: int) -> Iterator[tuple[Entry, int]]:
        """Yield the entries in ``[low, high)`` from disk, one at a time, with encoded sizes."""
        expected = low
        for key, sealed in self.kv.scan(_LOG, _pack_u64(low), _pack_u64(high)):
            index = keys.log_index(key)
            if index != expected:
                raise entry_missing(expected, index)
            yield decode_entry(index, sealed), len(sealed) - 4
            expected += 1
        if expected < high:
            raise entry_missing(expected, high)

    # -- writing ---------------------------------------------------------------------------------

    def append(self, batch: Batch, entries: Sequence[Entry]) -> None:
        """Add ``entries`` to ``batch``, replacing any entries from the first one's index on."""
        if not entries:
            return
        index = entries[0].index
        if index != self._last_index + 1:
            self._truncate(batch, index)
        tail = self._tail
        for entry in entries:
            if entry.index != index:
                raise InvariantViolation(
                    "appended entries are not in one sequence",
                    {"expected": index, "index": entry.index},
                )
            if entry.term != self._runs.last:
                self._runs.begin(index, entry.term)
            data = entry.SerializeToString()
            # The index seeds the checksum, so that a misplaced entry is detected.
            batch.put(_LOG, _pack_u64(index), _pack_u32(_crc32(data, index & 0xFFFFFFFF)) + data)
            tail.sizes.append(len(data))
            tail.bytes += len(data)
            index += 1
        self._last_index = index - 1
        tail.entries += entries
        if tail.bytes > TAIL_BYTES or index - tail.first > TAIL_ENTRIES:
            tail.trim()

    def _truncate(self, batch: Batch, first: int) -> None:
        """Drop the entries from ``first`` on, which conflict with the leader's (Raft 5.3)."""
        if not max(self._truncated_index, self.applied.index) < first <= self._last_index:
            raise InvariantViolation(
                "appended entries leave a gap, or overwrite what is compacted or applied",
                {
                    "first": first,
                    "first_index": self._truncated_index + 1,
                    "last_index": self._last_index,
                    "applied": self.applied.index,
                },
            )
        batch.delete_range(_LOG, _pack_u64(first), _pack_u64(self._last_index + 1))
        self._runs.cut(first)
        self._tail.cut(first)
        self._last_index = first - 1

    def set_hard_state(self, batch: Batch, hard_state: HardState) -> None:
        """Put term, vote and commit index into ``batch``; ``hard_state`` is kept, not copied."""
        self.hard_state = hard_state
        batch.put(_META, keys.HARD_STATE, keys.seal(hard_state.SerializeToString()))

    def set_conf_state(self, batch: Batch, conf_state: ConfState) -> None:
        """Put the configuration, as of the applied index of the same batch, into ``batch``."""
        self.conf_state = conf_state_of(conf_state)
        batch.put(_META, keys.CONF_STATE, keys.seal(conf_state.SerializeToString()))

    def set_applied(self, batch: Batch, applied: AppliedState, *, again: bool = False) -> None:
        """Put the applied position into ``batch``.

        It goes back only with ``again``, and no further than the log can be applied again.
        """
        if applied.index < (self._truncated_index if again else self.applied.index):
            raise InvariantViolation(
                "the applied index would go back",
                {"applied": self.applied.index, "to": applied.index},
            )
        self.applied = applied
        batch.put(_META, keys.APPLIED, keys.seal(applied.encode()))

    def set_addresses(self, batch: Batch, addresses: Mapping[int, str]) -> None:
        """Put the members' addresses into ``batch``."""
        batch.put(_META, keys.ADDRESSES, keys.seal(encode_addresses(addresses)))

    @property
    def is_new(self) -> bool:
        """Whether this is a first member that has neither voted nor taken an entry yet."""
        at_start = self.last_index() == BOOTSTRAP_INDEX
        return at_start and self.hard_state.term == 1 and not self.hard_state.vote

    def set_settings(self, batch: Batch, settings: ClusterSettings) -> None:
        """Put the cluster's settings into ``batch``, and raise the format if they need that."""
        if settings.cluster_version > self.identity.format:
            self.identity = replace(self.identity, format=settings.cluster_version)
            # The file first: an earlier release checks it before it reads anything else.
            self.kv.side_write(SIDE_IDENTITY, self.identity.encode())
            batch.put(_META, keys.IDENTITY, keys.seal(self.identity.encode()))
        batch.put(_META, keys.SETTINGS, keys.seal(settings.encode()))

    def set_epoch(self, batch: Batch, epoch: int) -> None:
        """Put the active epoch (0 or 1) of STATE and SESSIONS into ``batch``."""
        batch.put(_META, keys.EPOCH, keys.seal(_pack_u64(epoch)))

    def compact(self, batch: Batch, index: int) -> None:
        """Drop the entries before ``index``; at most ``applied.index + 1``.

        Index and term of the last one dropped are kept, so ``term(first_index() - 1)`` is known.
        """
        last_dropped = index - 1
        if last_dropped <= self._truncated_index:
            return
        if last_dropped > self.applied.index:
            raise InvariantViolation(
                "compaction of entries that are not applied",
                {"index": index, "applied": self.applied.index},
            )
        term = self.term(last_dropped)
        batch.delete_range(_LOG, _pack_u64(self._truncated_index + 1), _pack_u64(index))
        self._set_truncated(batch, last_dropped, term)

    def _set_truncated(self, batch: Batch, index: int, term: int) -> None:
        self._truncated_index, self._truncated_term = index, term
        batch.put(_META, keys.TRUNCATED, keys.seal(_PAIR.pack(index, term)))
        self._last_index = max(self._last_index, index)
        self._runs.drop(index + 1, self._last_index + 1)
        self._tail.drop(index + 1)

    def install_snapshot(self, batch: Batch, metadata: SnapshotMetadata) -> None:
        """Put a snapshot's position and configuration into ``batch``, and drop the log up to it.

        Later entries are kept only if the log has the snapshot's last entry, with the same term
        (Raft section 7). ``raftd.snapshot.install`` adds the state and the applied position.

        Raises:
            SnapshotOutOfDate: It is older than the log's start or the applied index.
            InvariantViolation: It contradicts a committed entry.
        """
        index, term = metadata.index, metadata.term
        if index < self._truncated_index or index < self.applied.index:
            raise SnapshotOutOfDate
        if index <= self._last_index and self.term(index) == term:
            if index > self._truncated_index:
                batch.delete_range(_LOG, _pack_u64(self._truncated_index + 1), _pack_u64(index + 1))
                self._set_truncated(batch, index, term)
        else:
            if self.hard_state.commit > index:
                raise InvariantViolation(
                    "the snapshot contradicts a committed entry",
                    {"index": index, "term": term, "commit": self.hard_state.commit},
                )
            batch.delete_range(_LOG, b"", keys.LOG_END)
            self._last_index = index
            self._set_truncated(batch, index, term)
            self._tail.reset(index + 1)
        hard_state = HardState()
        hard_state.CopyFrom(self.hard_state)
        hard_state.commit = max(hard_state.commit, index)
        hard_state.term = max(hard_state.term, term)
        self.set_hard_state(batch, hard_state)
        self.set_conf_state(batch, metadata.conf_state)

    def write(self, batch: Batch) -> None:
        """Write ``batch``: visible at once, durable with the next ``sync``."""
        self.kv.write(batch)
        self._written = self.hard_state, self.applied

    def sync(self) -> None:
        """Make all earlier writes durable, then raise the bounds if that is due.

        Blocks. It may run in a worker thread while the node's thread continues to write.
        """
        written, bounds = self._written[0], self._bounds
        if (
            written.term != bounds.term
            or written.vote != bounds.vote
            or self._last_index - self._last_index_at_bounds >= BOUNDS_EVERY
        ):
            self._sync_and_raise_bounds(self.kv.position())
        else:
            self.kv.sync()

    def _sync_and_raise_bounds(self, position: Position) -> None:
        """Sync, then record the synced state and the WAL's ``position`` as the new bounds."""
        (hard_state, applied), last_index = self._written, self._last_index
        bounds = bounds_of(hard_state, applied.index, self.opens, position)
        self.kv.sync()
        save_bounds(self.kv, bounds)
        self._bounds = bounds
        self._last_index_at_bounds = last_index

    def reclaim(self, thorough: bool = False) -> bool:
        """Reclaim the space of dropped entries or, if ``thorough``, of all deleted data.

        Blocks; meant for a worker thread. Return False if it has paused; the next call continues.
        """
        if thorough:
            return self.kv.reclaim()
        self.kv.compact(_LOG, None, _pack_u64(self._truncated_index + 1))
        return True

    def close(self) -> None:
        """Sync, record the exact bounds, close the store. Blocks."""
        if self.kv.failure is None:
            self._written = self.hard_state, self.applied
            self._sync_and_raise_bounds(self.kv.position())
        self.kv.close()

    # -- inspection ------------------------------------------------------------------------------

    def term_runs(self) -> list[tuple[int, int]]:
        """Return where each term begins in the log, as (first index, term), ascending."""
        return self._runs.runs.copy()

    def load_addresses(self) -> dict[int, str]:
        """Return the members' addresses as of the applied index."""
        return decode_addresses(self._meta(keys.ADDRESSES, "the address book"))

    def load_settings(self) -> ClusterSettings:
        """Return the cluster's settings as of the applied index."""
        return ClusterSettings.decode(self._meta(keys.SETTINGS, "the settings"))

    def load_epoch(self) -> int:
        """Return the active epoch (0 or 1) of STATE and SESSIONS."""
        return int.from_bytes(self._meta(keys.EPOCH, "the epoch"))
