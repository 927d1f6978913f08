"""One node's replicated log: its stored and unstable parts, and its commit and applied indexes."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import Any, Generic, Self, TypeVar, cast

from raft._signature import signature_of
from raft.eraftpb import Entry, Snapshot
from raft.errors import Compacted, InvariantViolation, MessageRefused, Unavailable
from raft.log_unstable import Unstable
from raft.logger import NULL_LOGGER, Logger, WithLogger
from raft.storage import GetEntriesContext, Storage
from raft.util import NO_LIMIT as NO_LIMIT, limit_size

StorageT = TypeVar("StorageT", bound=Storage)


def _takes_context(store: Storage) -> bool:
    try:
        parameters = signature_of(store.entries, unwrap=True).parameters.values()
    except ValueError:  # A method of an extension module may have no signature.
        return False
    positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    return len(positional) > 3


class RaftLog(Generic[StorageT]):
    """The log of one node (Raft §5.3).

    ``applied <= committed <= last_index()``, and none of the three indexes goes back, except the
    last when a leader replaces what was not committed. ``persisted`` goes back with it. A call that
    contradicts this, or what was committed, raises `InvariantViolation`.

    Attributes:
        store: Where the stable part is. It is only read here.
        unstable: The part that was not handed to the store yet.
        committed: The highest index known to be on a quorum's disks.
        persisted: The highest index known to be on this node's own disk, with the entry that is
            in the log now.
        applied: The highest index that the state machine has applied; at most `committed`.
        max_apply_unpersisted_log_limit: How far beyond `persisted` committed entries are handed
            out. The core sets it when it becomes leader, and 0 when it is none any more.
        store_takes_context: Whether `store.entries` has a fourth parameter, for a
            `GetEntriesContext`.
    """

    def __init__(
        self,
        store: StorageT,
        logger: Logger = NULL_LOGGER,
        max_apply_unpersisted_log_limit: int = 0,
    ) -> None:
        first_index, last_index = store.first_index(), store.last_index()
        self.store = store
        self.unstable = Unstable(last_index + 1, last_term=store.term(last_index))
        self.committed = first_index - 1
        self.persisted = last_index
        self.applied = first_index - 1
        self.max_apply_unpersisted_log_limit = max_apply_unpersisted_log_limit
        self.store_takes_context = _takes_context(store)
        self._logger = logger

    @classmethod
    def new(cls, store: StorageT, tag: str = "") -> Self:
        """Return `RaftLog(store)`; the crate's `tag` is not used."""
        return cls(store)

    with_logger = WithLogger(lambda log, logger: setattr(log, "_logger", logger))

    def get_store(self) -> StorageT:
        """Return `store`."""
        return self.store

    mut_store = get_store

    def get_applied(self) -> int:
        """Return `applied`."""
        return self.applied

    def get_unstable(self) -> Unstable:
        """Return `unstable`."""
        return self.unstable

    def __repr__(self) -> str:
        return (
            f"RaftLog(first_index={self.first_index()}, last_index={self.last_index()}, "
            f"committed={self.committed}, persisted={self.persisted}, applied={self.applied}, "
            f"unstable={self.unstable.offset}..{self.unstable.next_index})"
        )

    def first_index(self) -> int:
        """Return the first index that may still be read."""
        snapshot = self.unstable.snapshot
        return self.store.first_index() if snapshot is None else snapshot.metadata.index + 1

    def last_index(self) -> int:
        """Return the index of the last entry, or of the snapshot that the log starts with."""
        return self.unstable.next_index - 1

    def last_term(self) -> int:
        """Return the term of the entry at `last_index()`; 0 if the log never had one."""
        return self.unstable.last_term

    def term(self, index: int) -> int:
        """Return the term of the entry at `index`; 0 beyond the end of the log.

        Raises:
            Compacted: `index` is below `first_index() - 1`, and its term is no longer known.
        """
        unstable = self.unstable
        next_index = unstable.next_index
        if index == next_index - 1:
            return unstable.last_term
        if index >= next_index:
            return 0
        if index >= unstable.offset or unstable.snapshot is not None:
            term = unstable.maybe_term(index)
            if term is None:
                raise Compacted
            return term
        try:
            return self.store.term(index)
        except Unavailable:
            raise self._lost(index, index + 1) from None

    def match_term(self, index: int, term: int) -> bool:
        """Return whether the log holds the entry at `index` with this term."""
        if index == self.unstable.next_index - 1:
            return term == self.unstable.last_term
        try:
            return index < self.unstable.next_index and self.term(index) == term
        except Compacted:
            return False

    def is_up_to_date(self, last_index: int, term: int) -> bool:
        """Return whether a log with this end is at least as up to date as this one (Raft §5.4.1).

        The later term in the last entry decides, then the length.
        """
        own_term = self.unstable.last_term
        return term > own_term or (term == own_term and last_index >= self.last_index())

    def append(self, entries: Sequence[Entry]) -> int:
        """Append entries, replacing any from the first one's index on; return the last index.

        They are in sequence, and kept, not copied: never change them afterwards.
        """
        if entries:
            first = entries[0].index
            if first <= self.committed:
                raise InvariantViolation(
                    "an entry that is committed would be replaced",
                    {"first": first, "committed": self.committed},
                )
            self.unstable.truncate_and_append(entries)
            if self.persisted >= first:
                # The stored entries from this index on are obsolete.
                self.persisted = first - 1
        return self.unstable.next_index - 1

    def maybe_append(
        self, index: int, term: int, committed: int, entries: Sequence[Entry]
    ) -> tuple[int, int] | None:
        """Append what a leader sent, if the log holds the entry before it (Raft §5.3).

        Entries that are there already are left alone; from the first one that differs on, all
        are replaced. So a message that arrives late takes nothing away.

        Args:
            index, term: Of the entry before `entries`.
            committed: The leader's commit index. This log's follows as far as `entries` go.
            entries: In sequence, from `index + 1` on. `MessageRefused` is raised if the first or
                the last index is wrong; `Raft.step` checks the others.

        Returns:
            The index of the first entry that was new or differed (0: none) and that of the last
            one of `entries`; None if the log does not hold the entry before them.
        """
        count = len(entries)
        last_new_index = index + count
        if count and (entries[0].index != index + 1 or entries[-1].index != last_new_index):
            raise MessageRefused(
                f"its {count} entries run from {entries[0].index} to {entries[-1].index} "
                f"and cannot follow index {index}"
            )
        if not self.match_term(index, term):
            return None
        conflict = 0
        if count:
            # Usually the entries extend the log, so nothing needs to be compared.
            if index == self.unstable.next_index - 1:
                conflict = index + 1
            else:
                conflict = self.find_conflict(entries)
            if conflict:
                if conflict <= self.committed:
                    raise InvariantViolation(
                        "a leader's entry differs from a committed one",
                        {
                            "index": conflict,
                            "term": entries[conflict - index - 1].term,
                            "committed": self.committed,
                        },
                    )
                self.append(entries if conflict == index + 1 else entries[conflict - index - 1 :])
        self.commit_to(min(committed, last_new_index))
        return conflict, last_new_index

    def find_conflict(self, entries: Sequence[Entry]) -> int:
        """Return the index of the first entry that the log does not hold with this term; 0: none.

        `entries` are in sequence, and the entry before them is in the log.
        """
        for entry in entries:
            index = entry.index
            if not self.match_term(index, entry.term):
                if index < self.unstable.next_index:
                    self._logger.info(
                        "entries of the log differ from the leader's and are replaced",
                        index=index,
                        leader_term=entry.term,
                        last_index=self.last_index(),
                    )
                return index
        return 0

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Return the last index at which a log ending in `(index, term)` can match this one.

        Terms never decrease along a log, so all entries of this log above the one found are of
        later terms than any of the other. Each side looks for this place with what the other side
        has sent, and so skips a whole term at a time.

        An example, with the terms of the entries from index 1 on. The follower missed terms 4 and 5
        and has entries of term 3 that the others never got::

            index      1 2 3 4 5 6 7 8
            leader     1 1 2 4 4 5 5 5
            follower   1 1 2 3 3 3

        The leader asks whether the entry at 8 is of term 5. The follower's log ends at 6, with term
        3, and it answers so. The leader looks for its last entry at or below 6 that is of term 3 at
        most, finds index 3, and sends from 4 on: one round trip instead of five.

        Returns:
            The highest index at or below `index` whose term is at most `term`, and its term. The
            term is 0 if it is not known: the index lies beyond the end, or before the start.
        """
        low = self.first_index() - 1
        if not low <= index < self.unstable.next_index:
            return index, 0
        found = bisect_right(range(index + 1), term, low, key=self.term) - 1
        return (found, self.term(found)) if found >= low else (max(found, 0), 0)

    def commit_to(self, index: int) -> None:
        """Raise the commit index to `index`; a lower one changes nothing."""
        if index <= self.committed:
            return
        if index >= self.unstable.next_index:
            raise InvariantViolation(
                "commit beyond the end of the log: was the log corrupted, cut off or lost?",
                {"index": index, "last_index": self.last_index()},
            )
        self.committed = index

    def maybe_commit(self, index: int, term: int) -> bool:
        """Raise the commit index to `index` if the entry there is of `term`; return if it rose.

        A leader may commit only entries of its own term by counting (Raft §5.4.2); they commit
        all entries before them.
        """
        if index <= self.committed or not self.match_term(index, term):
            return False
        self.commit_to(index)
        return True

    def commit_info(self) -> tuple[int, int]:
        """Return the commit index and the term of the entry there."""
        try:
            return self.committed, self.term(self.committed)
        except Compacted:
            raise InvariantViolation(
                "the last committed entry is gone from the log",
                {"committed": self.committed, "first_index": self.first_index()},
            ) from None

    def unstable_entries(self) -> list[Entry]:
        """Return the entries that the store does not have yet, as a new list."""
        return self.unstable.entries.copy()

    def stable_to(self, index: int, term: int) -> None:
        """Record that the store has the entries up to `index`, if that one still has `term`."""
        self.unstable.stable_to(index, term)

    stable_entries = stable_to

    def stable_snap_to(self, index: int) -> None:
        """Record that the store has the snapshot at `index`, if that is the pending one."""
        self.unstable.stable_snap_to(index)

    stable_snap = stable_snap_to

    def maybe_persist(self, index: int, term: int) -> bool:
        """Record that the entries up to `index` are on disk; return whether `persisted` rose.

        The entries must have been handed to the store before (`stable_entries`). If they were
        replaced meanwhile, the new ones are not on the disk yet.
        """
        unstable = self.unstable
        if index <= self.persisted or index >= unstable.offset or unstable.snapshot is not None:
            return False
        if not self.match_term(index, term):
            return False
        self.persisted = index
        return True

    def maybe_persist_snap(self, index: int) -> bool:
        """Record that the snapshot at `index` is on disk; return whether `persisted` rose."""
        if index <= self.persisted:
            return False
        if index > self.committed or index >= self.unstable.offset:
            raise InvariantViolation(
                "a snapshot was persisted that the log does not know of",
                {"index": index, "committed": self.committed, "offset": self.unstable.offset},
            )
        self.persisted = index
        return True

    def snapshot(self, request_index: int, to: int = 0) -> Snapshot:
        """Return a snapshot for the peer `to`, at `request_index` or above.

        Raises:
            SnapshotTemporarilyUnavailable: No suitable snapshot is available now.
        """
        pending = self.unstable.snapshot
        if pending is not None and pending.metadata.index >= request_index:
            return pending
        return self.store.snapshot(request_index, to)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot (Raft §7)."""
        index = snapshot.metadata.index
        if index < self.committed:
            raise InvariantViolation(
                "a snapshot below the commit index", {"index": index, "committed": self.committed}
            )
        # Only the committed entries on disk are certain to match the snapshot.
        self.persisted = min(self.persisted, self.committed)
        self.committed = index
        self.unstable.restore(snapshot)

    def applied_to(self, index: int) -> None:
        """Record that the state machine has applied the entries up to `index`; 0 is ignored."""
        # Not checked against the limit for unpersisted entries: that limit shrinks when a leader
        # steps down, and the entries it handed out earlier are still applied.
        if self.applied <= index <= self.committed:
            self.applied = index
        elif index:
            raise InvariantViolation(
                "the applied index goes back or beyond the commit index",
                {"index": index, "applied": self.applied, "committed": self.committed},
            )

    def applied_index_upper_bound(self) -> int:
        """Return how far committed entries may be handed out now."""
        return min(self.committed, self.persisted + self.max_apply_unpersisted_log_limit)

    def has_next_entries(self) -> bool:
        """Return whether there are committed entries to apply after `applied`."""
        return self.has_next_entries_since(self.applied)

    def has_next_entries_since(self, since_index: int) -> bool:
        """Return whether there are committed entries to apply after `since_index`."""
        low = max(since_index + 1, self.first_index())
        return low <= self.applied_index_upper_bound()

    def next_entries(self, max_size: int | None = None) -> list[Entry]:
        """Return the committed entries to apply after `applied`; none: an empty list."""
        return self.next_entries_since(self.applied, max_size)

    def next_entries_since(self, since_index: int, max_size: int | None = None) -> list[Entry]:
        """Return the committed entries to apply after `since_index`.

        `max_size` limits their encoded size in bytes, but the first one is always returned.
        """
        last = self.applied_index_upper_bound()
        if last <= since_index:
            return []
        try:
            return self.slice(since_index + 1, last + 1, max_size)
        except Compacted:
            if since_index + 1 >= self.first_index():
                raise
        return self.next_entries_since(self.first_index() - 1, max_size)

    def entries(
        self, index: int, max_size: int | None = None, context: GetEntriesContext | None = None
    ) -> list[Entry]:
        """Return the entries from `index` to the end of the log; see `slice`."""
        next_index = self.unstable.next_index
        if index >= next_index:
            return []
        return self.slice(index, next_index, max_size, context)

    def all_entries(self) -> list[Entry]:
        """Return all entries of the log."""
        while True:
            try:
                return self.entries(self.first_index())
            except Compacted:
                continue  # It was compacted just now.

    def scan(
        self, low: int, high: int, page_size: int, context: GetEntriesContext | None = None
    ) -> Iterator[list[Entry]]:
        """Yield what `slice` returns in pages of `page_size` bytes, for long ranges."""
        while low < high:
            page = self.slice(low, high, page_size, context)
            if not page:
                raise self._lost(low, high)
            yield page
            low += len(page)

    def slice(
        self,
        low: int,
        high: int,
        max_size: int | None = None,
        context: GetEntriesContext | None = None,
    ) -> list[Entry]:
        """Return the entries in `[low, high)`, as a new list.

        Args:
            low, high: `low <= high <= last_index() + 1`.
            max_size: Encoded size in bytes; the first entry is always returned. None: no limit.
            context: Passed to a storage that takes it.

        Raises:
            Compacted: `low` lies below `first_index()`.
            LogTemporarilyUnavailable: The storage is fetching them; only if `context.can_async`.
        """
        unstable = self.unstable
        if low >= unstable.offset:
            return unstable.slice(low, high, max_size)
        if low < high <= unstable.offset:
            if low < self.first_index():
                raise Compacted
            try:
                if self.store_takes_context:
                    store: Any = self.store  # The protocol has only the parameters that all take.
                    return cast("list[Entry]", store.entries(low, high, max_size, context))
                return self.store.entries(low, high, max_size)
            except Unavailable:
                raise self._lost(low, high) from None
        if not low <= high <= unstable.next_index:
            # Never let a negative position count from the end of a list.
            raise InvariantViolation(
                "entries were asked for out of the log's range",
                {"low": low, "high": high, "last_index": self.last_index()},
            )
        if low == high:
            if low < self.first_index():
                raise Compacted
            return []
        entries = self.slice(low, unstable.offset, max_size, context)
        if len(entries) == unstable.offset - low:
            entries = entries + unstable.slice(unstable.offset, high, max_size)
            limit_size(entries, max_size)
        return entries

    def _lost(self, low: int, high: int) -> InvariantViolation:
        return InvariantViolation(
            "the storage does not have entries that it was given: was the log lost or cut off?",
            {
                "low": low,
                "high": high,
                "store_last_index": self.store.last_index(),
                "last_index": self.last_index(),
            },
        )
