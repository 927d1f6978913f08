"""The storage interface that the core needs, and an in-memory implementation."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol, Self

from raft.eraftpb import (
    ConfChange,
    ConfState,
    Entry,
    EntryNormal,
    HardState,
    Snapshot,
    SnapshotMetadata,
    conf_state_of,
)
from raft.errors import (
    Compacted,
    InvariantViolation,
    LogTemporarilyUnavailable,
    SnapshotOutOfDate,
    SnapshotTemporarilyUnavailable,
    Unavailable,
)
from raft.util import fitting_count

_EMPTY_CONF_STATE = ConfState()


@dataclass(slots=True)
class RaftState:
    """A storage's state other than its entries. A node reads it once, at start.

    `conf_state` holds a joint state too. The crate's 0.6.0-alpha kept that in the `pending_*` pair.
    """

    hard_state: HardState
    conf_state: ConfState
    pending_conf_state: ConfState | None = None
    pending_conf_state_start_index: int | None = None

    @classmethod
    def new(cls, hard_state: HardState, conf_state: ConfState) -> Self:
        """Return `RaftState(hard_state, conf_state)`."""
        return cls(hard_state, conf_state)

    def initialized(self) -> bool:
        """Return whether the store belongs to a cluster: it names members."""
        return self.conf_state != _EMPTY_CONF_STATE


@dataclass(slots=True, frozen=True)
class GetEntriesContext:
    """The purpose of a call of `Storage.entries`, with `Config.async_log_fetch`.

    If `can_async` is true, the storage may keep this context, raise `LogTemporarilyUnavailable`,
    and pass the context to `RawNode.on_entries_fetched` when it has the entries. Until then the
    core may ask for them again. A call without a context must be answered at once.

    Attributes:
        can_async: Whether the entries may be fetched in the background.
        to: The follower that needs them.
        term: The leader's term; in another term `on_entries_fetched` does nothing.
        aggressively: Whether the leader goes on until the follower's window is full.

    Source: raft-rs 0.7 ``GetEntriesContext``.
    """

    can_async: bool = False
    to: int = 0
    term: int = 0
    aggressively: bool = False


class Storage(Protocol):
    """Where a node keeps its log. The core only reads it; the application writes.

    All methods are called often, and block the node: keep the recent entries in memory. The core
    shares the entries that it gets: never change one.
    """

    def initial_state(self) -> RaftState:
        """Return the hard state and the configuration that the node starts with."""

    def entries(self, low: int, high: int, max_size: int | None = None) -> list[Entry]:
        """Return the log entries in `[low, high)`, as a new list.

        For `Config.async_log_fetch`, take a fourth argument, `context=None`; see
        `GetEntriesContext`.

        Args:
            low, high: Log indexes, `low <= high <= last_index() + 1`.
            max_size: Encoded size in bytes; at least one entry is returned. None: no limit.

        Raises:
            Compacted: `low` lies below `first_index()`; the peer needs a snapshot.
            Unavailable: An entry of the range is not in the store.

        Source: Raft §5.3; raft-rs `Storage::entries`.
        """

    def term(self, index: int) -> int:
        """Return the term of the entry at `index`, in `[first_index() - 1, last_index()]`.

        Raises:
            Compacted: `index` lies below that range.
            Unavailable: `index` lies above it.
        """

    def first_index(self) -> int:
        """Return the first index that may still be there: 1 in a fresh store."""

    def last_index(self) -> int:
        """Return the last index stored: `first_index() - 1` if there are no entries."""

    def snapshot(self, request_index: int, to: int) -> Snapshot:
        """Return the newest snapshot, for the peer `to`; its index is at least `request_index`.

        Raises:
            SnapshotTemporarilyUnavailable: None is available now; the core asks again later.
        """


class MemStorage:
    """A `Storage` in memory: for tests, for examples, and as a model of how one behaves.

    Real nodes need a disk: a node that forgets its vote or its log can cause two leaders. A program
    with a state machine provides its snapshots by `create_snapshot`.
    """

    def __init__(self) -> None:
        self._entries: list[Entry] = []
        # Index and term of the last compacted entry, which precedes `_entries`.
        self._compacted_index = 0
        self._compacted_term = 0
        self._hard_state = HardState()
        self._conf_state = ConfState()
        self._pending: tuple[ConfState, int] | None = None
        self._applied: int | None = None
        self._snap_unavailable = False
        self._snapshot: Snapshot | None = None
        self._log_unavailable = False
        self._fetch_context: GetEntriesContext | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        return None

    def initial_state(self) -> RaftState:
        """Return copies of the hard state and the configuration."""
        hard_state = HardState()
        hard_state.CopyFrom(self._hard_state)
        state = RaftState(hard_state, conf_state_of(self._conf_state))
        if self._pending is not None:
            pending, start_index = self._pending
            state.pending_conf_state = conf_state_of(pending)
            state.pending_conf_state_start_index = start_index
        return state

    def first_index(self) -> int:
        """Return the index after the last compacted one."""
        return self._compacted_index + 1

    def last_index(self) -> int:
        """Return the index of the last entry, or of the compacted one if none is left."""
        return self._compacted_index + len(self._entries)

    def term(self, index: int) -> int:
        """Return the term of an entry, that of the last compacted one included."""
        if index <= self._compacted_index:
            if index == self._compacted_index:
                return self._compacted_term
            raise Compacted
        if index > self.last_index():
            raise Unavailable
        return self._entries[index - self.first_index()].term

    def entries(
        self,
        low: int,
        high: int,
        max_size: int | None = None,
        context: GetEntriesContext | None = None,
    ) -> list[Entry]:
        """Return the entries in `[low, high)`; see `Storage.entries`."""
        if low <= self._compacted_index:
            raise Compacted
        if not low <= high <= self.last_index() + 1:
            raise InvariantViolation(
                "entries were asked for beyond the end of the log",
                {"low": low, "high": high, "last_index": self.last_index()},
            )
        if self._log_unavailable and context is not None and context.can_async:
            self._fetch_context = context
            raise LogTemporarilyUnavailable
        start, stop = low - self.first_index(), high - self.first_index()
        return self._entries[start : start + fitting_count(self._entries, start, stop, max_size)]

    def snapshot(self, request_index: int = 0, to: int = 0) -> Snapshot:
        """Return the snapshot that was created last.

        If none ever was, it is one without data at the commit index, or the applied one if known:
        enough for a program without a state machine. A log that begins at index 1 and has both
        commands and membership changes is not replaced by such a one. See also `Storage.snapshot`.
        """
        if self._snap_unavailable:
            self._snap_unavailable = False
            raise SnapshotTemporarilyUnavailable
        if self._snapshot is not None:
            if self._snapshot.metadata.index < max(request_index, self._compacted_index):
                raise SnapshotTemporarilyUnavailable
            return self._snapshot
        if self._log_may_be_needed():
            raise SnapshotTemporarilyUnavailable
        index = self._hard_state.commit
        if self._applied is not None:
            # The configuration is the applied one, so the snapshot may not lie above it.
            index = min(index, self._applied)
        if index < max(request_index, self._compacted_index):
            raise SnapshotTemporarilyUnavailable
        metadata = SnapshotMetadata(conf_state=self._conf_state, index=index, term=self.term(index))
        if self._pending is not None:
            pending, start_index = self._pending
            metadata.pending_membership_change.CopyFrom(pending)
            metadata.pending_membership_change_index = start_index
        return Snapshot(metadata=metadata)

    def _log_may_be_needed(self) -> bool:
        """Return whether a newcomer would miss commands that the program never chose to drop."""
        if self._compacted_index:
            return False
        types = {entry.entry_type for entry in self._entries if entry.data}
        return EntryNormal in types and len(types) > 1

    def create_snapshot(self, index: int, conf_state: ConfState, data: bytes) -> Snapshot:
        """Keep a snapshot of the state machine, to be sent to followers; return it.

        Create one before the log is compacted beyond the last one, after `apply_snapshot`, and
        after each change of the membership: a new member takes only a snapshot that names it.
        Source: etcd's ``MemoryStorage.CreateSnapshot``.

        Args:
            index: The last entry that `data` includes; it must be in the log.
            conf_state: The configuration as of `index`.
            data: The state machine's state.
        """
        metadata = SnapshotMetadata(conf_state=conf_state, index=index, term=self.term(index))
        self._snapshot = Snapshot(metadata=metadata, data=data)
        return self._snapshot

    def hard_state(self) -> HardState:
        """Return the hard state, for reading; `mut_hard_state()` is for changing it."""
        return self._hard_state

    def mut_hard_state(self) -> HardState:
        """Return the hard state itself, to be changed in place."""
        return self._hard_state

    def set_hardstate(self, hard_state: HardState) -> None:
        """Store a copy of the hard state."""
        self._hard_state.CopyFrom(hard_state)

    def commit_to(self, index: int) -> None:
        """Set the commit index to that of an entry in the log."""
        if not self._compacted_index <= index <= self.last_index():
            raise InvariantViolation(
                "commit to an entry that is not in the log",
                {
                    "index": index,
                    "first_index": self.first_index(),
                    "last_index": self.last_index(),
                },
            )
        self._hard_state.commit = index
        # The term is never below that of a committed entry. A later one, in which the node may have
        # voted, is kept.
        self._hard_state.term = max(self._hard_state.term, self.term(index))

    def set_conf_state(
        self, conf_state: ConfState, pending: tuple[ConfState, int] | None = None
    ) -> None:
        """Store the configuration; `pending` is 0.6.0-alpha's joint state, None clears it."""
        self._conf_state = conf_state_of(conf_state)
        self._pending = None if pending is None else (conf_state_of(pending[0]), pending[1])

    def commit_to_and_set_conf_states(
        self,
        index: int,
        conf_state: ConfState | None = None,
        pending: tuple[ConfState, int] | ConfChange | None = None,
    ) -> None:
        """Commit to `index` and, unless it is None, store the configuration.

        `pending` is as for `set_conf_state`, or the Begin that made the cluster joint.
        """
        self.commit_to(index)
        if isinstance(pending, ConfChange):
            pending = pending.configuration, pending.start_index
        if conf_state is not None:
            self.set_conf_state(conf_state, pending)

    def set_applied(self, index: int) -> None:
        """Note that the stored configuration is that of `index`; snapshots lie no higher.

        Needed only if entries are applied later than the commit index is stored.
        """
        self._applied = index

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, replacing any from the first one's index on."""
        if not entries:
            return
        first, last_index = entries[0].index, self.last_index()
        if not self._compacted_index < first <= last_index + 1:
            raise InvariantViolation(
                "appended entries overwrite compacted ones"
                if first <= self._compacted_index
                else "appended entries leave a gap in the log",
                {"first": first, "first_index": self.first_index(), "last_index": last_index},
            )
        if entries[-1].index != first + len(entries) - 1:
            raise InvariantViolation(
                "appended entries are not in one sequence",
                {"first": first, "last": entries[-1].index, "count": len(entries)},
            )
        if first <= last_index:
            del self._entries[first - self.first_index() :]
        self._entries.extend(entries)

    def compact(self, index: int) -> None:
        """Drop the entries before `index`; at most `last_index() + 1`, which drops all.

        The index and term of the last one dropped are kept, so `term(index - 1)` stays known.
        """
        if index <= self._compacted_index + 1:
            return
        if index > self.last_index() + 1:
            raise InvariantViolation(
                "compaction beyond the end of the log",
                {"index": index, "last_index": self.last_index()},
            )
        self._compacted_term = self.term(index - 1)
        del self._entries[: index - self.first_index()]
        self._compacted_index = index - 1

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Install a snapshot in place of the log up to it and of the configuration.

        Entries after it are kept only if the log holds the snapshot's last entry (Raft §7).

        Raises:
            SnapshotOutOfDate: It lies below the start of the log; nothing was changed.
        """
        metadata = snapshot.metadata
        index, term = metadata.index, metadata.term
        if index < self._compacted_index:
            raise SnapshotOutOfDate
        if index <= self.last_index() and self.term(index) == term:
            self.compact(index + 1)
        else:
            if self._hard_state.commit > index:
                raise InvariantViolation(
                    "the snapshot contradicts a committed entry",
                    {"index": index, "term": term, "commit": self._hard_state.commit},
                )
            self._entries.clear()
            self._compacted_index, self._compacted_term = index, term
        self._hard_state.commit = max(self._hard_state.commit, index)
        self._hard_state.term = max(self._hard_state.term, term)
        if self._applied is not None:
            self._applied = max(self._applied, index)
        if self._snapshot is not None and self._snapshot.metadata.index < index:
            self._snapshot = snapshot
        pending = (
            (metadata.pending_membership_change, metadata.pending_membership_change_index)
            if metadata.pending_membership_change_index > 0
            else None
        )
        self.set_conf_state(metadata.conf_state, pending)

    def trigger_snap_unavailable(self) -> None:
        """Make the next `snapshot()` raise `SnapshotTemporarilyUnavailable`."""
        self._snap_unavailable = True

    def trigger_log_unavailable(self, unavailable: bool = True) -> None:
        """Make `entries()` raise `LogTemporarilyUnavailable` where it may, or stop doing so."""
        self._log_unavailable = unavailable

    def take_get_entries_context(self) -> GetEntriesContext | None:
        """Return and forget the context of the last call that raised that error."""
        context, self._fetch_context = self._fetch_context, None
        return context

    def __repr__(self) -> str:
        return (
            f"MemStorage(entries {self.first_index()} to {self.last_index()}, "
            f"commit={self._hard_state.commit}, voters={self._conf_state.voters})"
        )

    @classmethod
    def new(cls) -> Self:
        """Return an empty store, which belongs to no cluster yet."""
        return cls()

    @classmethod
    def new_with_conf_state(
        cls, conf_state: ConfState | tuple[Iterable[int], Iterable[int]]
    ) -> Self:
        """Return a store of a new cluster with these (voters, learners), the same on all nodes."""
        storage = cls()
        storage.initialize_with_conf_state(conf_state)
        return storage

    def initialize_with_conf_state(
        self, conf_state: ConfState | tuple[Iterable[int], Iterable[int]]
    ) -> None:
        """Begin a new cluster in an empty store, as after a snapshot at index 1 of term 1."""
        last_index = self.last_index()
        if last_index or self.initial_state().initialized():
            raise InvariantViolation(
                "the store belongs to a cluster already", {"last_index": last_index}
            )
        metadata = SnapshotMetadata(conf_state=conf_state_of(conf_state), index=1, term=1)
        self.apply_snapshot(Snapshot(metadata=metadata))

    def rl(self) -> Self:
        """Return this store, in place of the crate's lock guard; usable as a context manager."""
        return self

    wl = rl


MemStorageCore = MemStorage
"""The crate's name for the storage behind its lock."""
