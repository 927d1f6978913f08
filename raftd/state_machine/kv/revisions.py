"""Reads at an earlier revision: the present pairs, with the changes since then undone.

Only the newest pair of a key is stored. Each change in the history has the pair that it replaced,
so the first change of a key after a revision has the key's value at that revision.
"""

import heapq
from bisect import bisect_left
from collections.abc import Generator, Iterable, Iterator
from itertools import chain
from typing import Final, TypeVar

from raftd.state_machine.history import History, Page
from raftd.state_machine.interface import CommandRefused, HistoryCompacted, Reader
from raftd.state_machine.kv.records import (
    CHANGE_HEADER_BYTES,
    KEY,
    creates,
    is_one_key,
    unpack_changes,
)
from raftd.state_machine.kv.refusals import Reason, refused
from raftwire.limits import KIB, MIB

R = TypeVar("R", bound=bytes | None)

Pair = tuple[bytes, bytes]
"""A stored key and its record."""

Found = tuple[bytes, bytes | None]
"""A pair; or, with None, a key that a scan has stepped over, which is work too."""

NOT_LOADED: Final = b""
"""In the place of a record that is still in the history; see `PastReader.load`."""

_KEPT_BYTES: Final = 128
"""Records up to this size are kept in a `Rewind`. Larger ones are read again when needed."""

_STEP_REVISIONS: Final = 500
_STEP_BYTES: Final = 128 * KIB
"""Limits on the history read in one step; a single revision may be larger."""

_RUN_BYTES: Final = 1 * MIB
_RUN_KEY_BYTES: Final = 64
"""The keys that one step sorts: their bytes, with an overhead for each."""

_PAYLOADS_BYTES_MAX: Final = 16 * MIB
_LOAD_COST: Final = 16 * KIB
"""Finding one revision in the history, as a number of bytes that take as long to read."""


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


def changes_after(history: History, reader: Reader, revision: int, start: int) -> Iterator[Page]:
    """Yield pages of the changes from ``start`` on, for a read at ``revision``."""
    try:
        yield from history.pages(reader, start, _STEP_REVISIONS, _STEP_BYTES)
    except HistoryCompacted as error:
        raise _compacted(f"the history continues at {error.first}", revision) from None


class Rewind:
    """The first change after ``revision`` of each key in ``[start, end)``, as far as it was read.

    Args:
        keeps_all: Hold large records too; for a caller that limits `bytes_read`.

    Attributes:
        next: The first revision that was not read yet.
        first_changes: For each stored key that has changed, the revision of that change and the
            record before it: None if there was none, empty if the history does not have it, or
            its place in that revision.
        revisions_read, changes_read, bytes_read: The amount of history read, for all keys.
    """

    def __init__(self, revision: int, start: bytes, end: bytes, *, keeps_all: bool = False) -> None:
        self.revision, self.start, self.end = revision, start, end
        self.next = revision + 1
        self.first_changes: dict[bytes, tuple[int, bytes | slice | None]] = {}
        self.revisions_read = self.changes_read = self.bytes_read = 0
        self._keeps_all = keeps_all
        # Its keys in sorted lists, which never change: scans may be reading them. A single list
        # would have to be sorted again in each step.
        self._runs: list[list[bytes]] = []
        self._last_run_bytes = _RUN_BYTES

    def advance(self, history: History, reader: Reader) -> None:
        """Read one page of the history."""
        self.take(next(changes_after(history, reader, self.revision, self.next)))

    def take(self, page: Page) -> None:
        """Note the changes of the page that begins at ``next``."""
        known, new = self.first_changes, []
        for revision, _, payload in page.records:
            self.bytes_read += len(payload)
            end = 0
            for kind, key, record, before in unpack_changes(payload):
                self.changes_read += 1
                end += CHANGE_HEADER_BYTES + len(key) + len(record) + len(before)
                stored = KEY + key
                if self.start <= stored < self.end and stored not in known:
                    keeps = self._keeps_all or len(before) <= _KEPT_BYTES
                    kept = before if keeps else slice(end - len(before), end)
                    known[stored] = revision, None if creates(kind, record) else kept
                    new.append(stored)
        self.next = page.next
        self.revisions_read += len(page.records)
        if new:
            self._add_keys(new)

    def _add_keys(self, new: list[bytes]) -> None:
        size = sum(map(len, new)) + _RUN_KEY_BYTES * len(new)
        if self._last_run_bytes < _RUN_BYTES:
            new, size = self._runs.pop() + new, self._last_run_bytes + size
        self._runs.append(sorted(new))
        self._last_run_bytes = size

    def sort_keys(self) -> None:
        """Sort all keys in one step, which makes it cheaper to begin each scan."""
        self._runs = [sorted(chain.from_iterable(self._runs))]

    def keys(self, start: bytes, end: bytes, reverse: bool) -> Iterator[bytes]:
        """Yield the stored keys of a range that have changed, in order."""
        runs = []
        for run in self._runs:
            places = range(bisect_left(run, start), bisect_left(run, end))
            runs.append(map(run.__getitem__, reversed(places) if reverse else places))
        return heapq.merge(*runs, reverse=reverse)


class Payloads:
    """The revisions from which records were last loaded: neighbouring keys often share a few."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._payloads: dict[int, bytes] = {}
        self._bytes = 0

    def read(self, reader: Reader, revision: int) -> tuple[bytes, int]:
        """Return the changes of a revision, and the cost in bytes. Raises HistoryCompacted."""
        payloads = self._payloads
        if revision in payloads:
            return payloads[revision], 0
        ((_, _, payload),) = self._history.read(reader, revision, 1).records
        while payloads and self._bytes + len(payload) > _PAYLOADS_BYTES_MAX:
            self._bytes -= _LOAD_COST + len(payloads.pop(next(iter(payloads))))
        payloads[revision] = payload
        self._bytes += (cost := _LOAD_COST + len(payload))
        return payload, cost


class PastReader:
    """The pairs at the revision of a `Rewind`; ``newest`` is the revision of ``reader``.

    Begin scans before anything else is applied, and iterate them after `prepare` has ended.
    """

    def __init__(
        self, reader: Reader, history: History, rewind: Rewind, newest: int, payloads: Payloads
    ) -> None:
        self._reader, self._history, self._rewind = reader, history, rewind
        self._newest, self._payloads = newest, payloads

    def prepare(self) -> Generator[int]:
        """Read the history up to the newest revision; between its pages yield the bytes read."""
        rewind = self._rewind
        while rewind.next <= self._newest:
            before = rewind.bytes_read
            rewind.advance(self._history, self._reader)
            if rewind.next <= self._newest:
                yield rewind.bytes_read - before

    def scan(self, start: bytes, end: bytes, reverse: bool = False) -> Iterator[Found]:
        """Yield the pairs of a range, of which some are `NOT_LOADED`, and the keys skipped."""
        present = scan(self._reader, start, end, reverse)
        return overlay(
            present, earlier_pairs(self._rewind, self._newest, start, end, reverse), reverse
        )

    def load(self, stored: bytes) -> tuple[bytes, int]:
        """Return a record that is `NOT_LOADED`, and the cost of finding it, in bytes."""
        changed_at, place = self._rewind.first_changes[stored]
        if not isinstance(place, slice):
            raise not_kept(self._rewind, stored)
        try:
            payload, cost = self._payloads.read(self._reader, changed_at)
        except HistoryCompacted as error:
            why = f"the history continues at {error.first}"
            raise _compacted(why, self._rewind.revision) from None
        return payload[place], cost


def earlier_pairs(
    rewind: Rewind, newest: int, start: bytes, end: bytes, reverse: bool
) -> Iterator[Found]:
    """Yield the keys of a range that have changed up to ``newest``, with their records before."""
    first_changes = rewind.first_changes
    for key in rewind.keys(start, end, reverse):
        revision, before = first_changes[key]
        # Other readers may have advanced the rewind further.
        if revision <= newest or before is None:
            yield key, NOT_LOADED if isinstance(before, slice) else before


def not_kept(rewind: Rewind, stored: bytes) -> CommandRefused:
    """Return the refusal of a pair that the history does not have."""
    why = f"revision {rewind.first_changes[stored][0]} did not keep the values that it replaced"
    return _compacted(why, rewind.revision)


def scan(reader: Reader, start: bytes, end: bytes, reverse: bool = False) -> Iterator[Pair]:
    """Yield the pairs of a range as they are now; one key needs no iterator of the store."""
    if is_one_key(start, end):
        record = reader.get(start)
        return iter(() if record is None else ((start, record),))
    return reader.scan(start, end, reverse=reverse) if start < end else iter(())


def overlay(
    stored: Iterator[Pair], changed: Iterable[tuple[bytes, R]], reverse: bool
) -> Iterator[tuple[bytes, bytes | R]]:
    """Yield pairs in order; ``changed`` ones replace stored ones."""
    ahead = next(stored, None)
    for key, record in changed:
        while ahead is not None and (ahead[0] > key if reverse else ahead[0] < key):
            yield ahead
            ahead = next(stored, None)
        if ahead is not None and ahead[0] == key:
            ahead = next(stored, None)
        yield key, record
    if ahead is not None:
        yield ahead
        yield from stored
