"""Reads at an earlier revision: the present pairs, with the changes since then undone.

Only the newest pair of a key is stored. Each change in the history has the pair that it replaced,
so the first change of a key after a revision has the key's value at that revision.
"""

from bisect import bisect_left
from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import Final

from raftd.state_machine.history import History, Page
from raftd.state_machine.interface import CommandRefused, HistoryCompacted, Reader
from raftd.state_machine.kv.records import KEY, creates, unpack_changes
from raftd.state_machine.kv.refusals import Reason, refused
from raftwire.limits import KIB

Pair = tuple[bytes, bytes]
"""A stored key and its record."""

NOT_LOADED: Final = b""
"""In the place of a record that is still in the history; see `PastReader.load`."""

_KEPT_BYTES: Final = 128
"""Records up to this size are kept in a `Rewind`. Larger ones are read again when needed."""

_STEP_REVISIONS: Final = 500
_STEP_BYTES: Final = 128 * KIB
"""Limits on the history read in one step; a single revision may be larger."""


def check_revision(history: History, revision: int, newest: int) -> None:
    """Refuse a revision that cannot be read."""
    if revision > newest:
        raise refused(
            Reason.FUTURE_REVISION, f"the newest revision is {newest}, not yet {revision}"
        )
    if revision < min(history.first, newest):
        raise _compacted(f"the oldest that is kept is {min(history.first, newest)}", revision)


def _compacted(why: str, revision: int) -> CommandRefused:
    return refused(
        Reason.COMPACTED, f"revision {revision} can no longer be read: {why}; read a newer one"
    )


def changes_after(history: History, reader: Reader, revision: int, start: int) -> Page:
    """Return some of the changes from ``start`` on, for a read at ``revision``."""
    try:
        return history.read(reader, start, _STEP_REVISIONS, _STEP_BYTES)
    except HistoryCompacted as error:
        raise _compacted(f"the history continues at {error.first}", revision) from None


class Rewind:
    """The first change after ``revision`` of each key in ``[start, end)``, as far as it was read.

    Attributes:
        next: The first revision that was not read yet.
        keys: The stored keys that have changed, in order.
        first_changes: For each of them the revision of that change, and the record before it:
            None if there was none, or `NOT_LOADED`.
        changes_read, bytes_read: The amount of history read, for all keys.
    """

    def __init__(self, revision: int, start: bytes, end: bytes) -> None:
        self.revision, self.start, self.end = revision, start, end
        self.next = revision + 1
        self.keys: list[bytes] = []
        self.first_changes: dict[bytes, tuple[int, bytes | None]] = {}
        self.changes_read = self.bytes_read = 0

    def advance(self, history: History, reader: Reader) -> None:
        """Read one page of the history."""
        page = changes_after(history, reader, self.revision, self.next)
        known, new = self.first_changes, []
        for revision, _, payload in page.records:
            self.bytes_read += len(payload)
            for kind, key, record, before in unpack_changes(payload):
                self.changes_read += 1
                stored = KEY + key
                if self.start <= stored < self.end and stored not in known:
                    kept = before if len(before) <= _KEPT_BYTES else NOT_LOADED
                    known[stored] = revision, None if creates(kind, record) else kept
                    new.append(stored)
        self.next = page.next
        if new:
            self.keys += new
            self.keys.sort()


class PastReader:
    """The pairs at the revision of a `Rewind`; ``newest`` is the revision of ``reader``.

    Begin scans before anything else is applied, and iterate them after `prepare` has ended.
    """

    def __init__(self, reader: Reader, history: History, rewind: Rewind, newest: int) -> None:
        self._reader, self._history, self._rewind = reader, history, rewind
        self._newest = newest
        self._loaded: tuple[int, dict[bytes, bytes]] = (0, {})

    def prepare(self) -> Generator[None]:
        """Read the history up to the newest revision, one page in each step."""
        while self._rewind.next <= self._newest:
            self._rewind.advance(self._history, self._reader)
            if self._rewind.next <= self._newest:
                yield

    def get(self, key: bytes) -> bytes | None:
        """Return the record of a stored key, or None."""
        return next((record for _, record in self.scan(key, key + b"\x00")), None)

    def scan(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int = 0, reverse: bool = False
    ) -> Iterator[Pair]:
        """Yield the pairs of a range."""
        found = self.scan_lazily(start, self._rewind.end if end is None else end, reverse=reverse)
        return ((key, record or self.load(key)) for key, record in islice(found, limit or None))

    def scan_lazily(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[Pair]:
        """Yield the pairs of a range, of which some are `NOT_LOADED`."""
        present = scan(self._reader, start, end, reverse=reverse)
        return overlay(present, self._earlier_pairs(start, end, reverse), reverse=reverse)

    def _earlier_pairs(
        self, start: bytes, end: bytes, reverse: bool
    ) -> Iterator[tuple[bytes, bytes | None]]:
        keys, first_changes = self._rewind.keys, self._rewind.first_changes
        changed = keys[bisect_left(keys, start) : bisect_left(keys, end)]
        for key in reversed(changed) if reverse else changed:
            revision, before = first_changes[key]
            if revision <= self._newest:  # Other readers may have advanced the rewind further.
                yield key, before

    def load(self, stored: bytes) -> bytes:
        """Return a record that is `NOT_LOADED`."""
        wanted, (changed_at, _) = self._rewind.revision, self._rewind.first_changes[stored]
        if self._loaded[0] != changed_at:
            try:
                (change,) = self._history.read(self._reader, changed_at, 1).records
            except HistoryCompacted as error:
                raise _compacted(f"the history continues at {error.first}", wanted) from None
            changes = unpack_changes(change.payload)
            self._loaded = changed_at, {KEY + key: before for _, key, _, before in changes}
        if record := self._loaded[1][stored]:
            return record
        raise _compacted(f"revision {changed_at} did not keep the values that it replaced", wanted)


def scan(
    reader: Reader, start: bytes, end: bytes, *, limit: int = 0, reverse: bool = False
) -> Iterator[Pair]:
    """Yield the pairs of a range as they are now; one key needs no iterator of the store."""
    if end == start + b"\x00":
        record = reader.get(start)
        return iter(() if record is None else ((start, record),))
    return reader.scan(start, end, limit=limit, reverse=reverse) if start < end else iter(())


def overlay(
    stored: Iterator[Pair], changed: Iterable[tuple[bytes, bytes | None]], *, reverse: bool
) -> Iterator[Pair]:
    """Yield pairs in order; ``changed`` ones replace stored ones, or with None remove them."""
    ahead = next(stored, None)
    for key, record in changed:
        while ahead is not None and (ahead[0] > key if reverse else ahead[0] < key):
            yield ahead
            ahead = next(stored, None)
        if ahead is not None and ahead[0] == key:
            ahead = next(stored, None)
        if record is not None:
            yield key, record
    if ahead is not None:
        yield ahead
        yield from stored
