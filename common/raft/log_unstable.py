"""The part of the log that is not in the storage yet."""

from __future__ import annotations

from collections.abc import Sequence

from raft.eraftpb import Entry, Snapshot
from raft.errors import InvariantViolation
from raft.logger import Logger
from raft.util import fitting_count


class Unstable:
    """Entries, and at most one snapshot, that were received but not handed to the storage.

    The entry `entries[i]` has the log position `offset + i`. `offset` may be less than the
    storage's last index: then the next write to the storage replaces what is there from `offset`
    on.

    Args:
        logger: Not used. An int in its place is taken as `last_term`.

    Attributes:
        entries: The unstable entries.
        snapshot: Received, not stored yet; None if there is none.
        offset: The log position of the first unstable entry, or of the next one to come.
        next_index: The log position after the last entry; `offset` if there is none.
        last_term: The term of the entry at `next_index - 1`, whether stable or not.
    """

    def __init__(self, offset: int, logger: Logger | int | None = None, last_term: int = 0) -> None:
        # For compatibility, the second argument may be a logger (ignored) or `last_term`.
        if isinstance(logger, int):
            last_term = logger
        self.snapshot: Snapshot | None = None
        self.entries: list[Entry] = []
        self.offset = offset
        self.next_index = offset
        self.last_term = last_term

    @classmethod
    def new(cls, offset: int, tag: str = "") -> Unstable:
        """Return `Unstable(offset)`; the crate's `tag` is not used."""
        return cls(offset)

    def __len__(self) -> int:
        return self.next_index - self.offset

    def maybe_first_index(self) -> int | None:
        """Return the index of the first possible entry, if a snapshot is pending."""
        return None if self.snapshot is None else self.snapshot.metadata.index + 1

    def maybe_last_index(self) -> int | None:
        """Return the index of the last entry, or of the snapshot; None if there is neither."""
        if self.next_index > self.offset:
            return self.next_index - 1
        return None if self.snapshot is None else self.snapshot.metadata.index

    def maybe_term(self, index: int) -> int | None:
        """Return the term at `index` if an entry or the snapshot is here; else None."""
        if self.offset <= index < self.next_index:
            return self.entries[index - self.offset].term
        if self.snapshot is not None and self.snapshot.metadata.index == index:
            return self.snapshot.metadata.term
        return None

    def stable_to(self, index: int, term: int) -> bool:
        """Drop the entries up to `index`, which are now stored; return whether they were here.

        If the entry at `index` has another `term`, the stored ones were replaced, and nothing is
        dropped.
        """
        if not self.offset <= index < self.next_index:
            return False
        if self.entries[index - self.offset].term != term:
            return False
        del self.entries[: index + 1 - self.offset]
        self.offset = index + 1
        return True

    def hand_over(self, written: list[Entry]) -> None:
        """Drop the entries that a Ready passed to the storage, if they are still here.

        Nothing is dropped while a snapshot is pending.
        """
        # Lists compare their items by identity first, so this is cheap if nothing has changed.
        if written == self.entries and self.snapshot is None:
            self.entries = []
            self.offset = self.next_index
        elif self.snapshot is None:
            # Since the Ready, entries may have been added, or the last ones replaced by a new
            # leader. The remaining ones must not be written again, as they may already be
            # acknowledged.
            for entry in reversed(written):
                if self.stable_to(entry.index, entry.term):
                    break

    def stable_snap_to(self, index: int) -> bool:
        """Forget the snapshot, which the storage now has, if it is the one at `index`."""
        if self.snapshot is None or self.snapshot.metadata.index != index:
            return False
        self.snapshot = None
        return True

    def restore(self, snapshot: Snapshot) -> None:
        """Replace all contents with a snapshot."""
        metadata = snapshot.metadata
        self.entries = []
        self.offset = self.next_index = metadata.index + 1
        self.last_term = metadata.term
        self.snapshot = snapshot

    def extend(self, entries: Sequence[Entry]) -> None:
        """Append entries that are known to follow the last one; there is at least one."""
        self.entries += entries
        last = entries[-1]
        self.next_index, self.last_term = last.index + 1, last.term

    def truncate_and_append(self, entries: Sequence[Entry]) -> None:
        """Append one or more entries, replacing any from the first one's index on."""
        first, last = entries[0].index, entries[-1]
        next_index = self.next_index
        if first > next_index or last.index != first + len(entries) - 1:
            raise InvariantViolation(
                "appended entries leave a gap in the log",
                {
                    "first": first,
                    "last": last.index,
                    "count": len(entries),
                    "next_index": next_index,
                },
            )
        if first == next_index:
            self.extend(entries)
            return
        if first <= self.offset:
            if self.snapshot is not None and first <= self.snapshot.metadata.index:
                raise InvariantViolation(
                    "appended entries overwrite what the pending snapshot covers",
                    {"first": first, "snapshot_index": self.snapshot.metadata.index},
                )
            # Entries that the storage has, or may have, are replaced: they are unstable again.
            self.entries = list(entries)
            self.offset = first
        else:
            del self.entries[first - self.offset :]
            self.entries.extend(entries)
        self.next_index = first + len(entries)
        self.last_term = last.term

    def must_check_outofbounds(self, low: int, high: int) -> None:
        """Raise `InvariantViolation` unless all of `[low, high)` is here."""
        self.slice(low, high)

    def slice(self, low: int, high: int, max_size: int | None = None) -> list[Entry]:
        """Return the entries in `[low, high)`; `max_size` as for `RaftLog.slice`."""
        if not self.offset <= low <= high <= self.next_index:
            # Never let a negative position count from the end of the list.
            raise InvariantViolation(
                "unstable entries were asked for out of their range",
                {"low": low, "high": high, "offset": self.offset, "next_index": self.next_index},
            )
        start, stop = low - self.offset, high - self.offset
        if stop - start > 1:
            stop = start + fitting_count(self.entries, start, stop, max_size)
        return self.entries[start:stop]
