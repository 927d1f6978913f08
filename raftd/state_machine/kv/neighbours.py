"""The scans of one transaction below `BOUNDED_SCANS_VERSION`; see `scans` for their purpose.

They read up to the next pair, which may lie far outside of a range. That pair has a cost, so at
cluster version 3 this way of scanning decides results.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final

from raftd.state_machine.kv import work
from raftd.state_machine.kv.records import KEY, KEY_END, is_one_key
from raftd.state_machine.kv.revisions import Pair
from raftd.state_machine.kv.scans import Source
from raftwire.limits import MIB

_BEFORE_ALL: Final = (b"", b"")
_AFTER_ALL: Final = (KEY_END, b"")

_KEPT_BYTES_MAX: Final = 64 * MIB


class NeighbourScans:
    """Scans a source that does not change, and remembers which pairs are neighbours in it."""

    def __init__(self, source: Source, meter: work.Meter) -> None:
        self._source, self._meter = source, meter
        self._first = True
        self._forget()

    def _forget(self) -> None:
        # By key: the pair after it, and the pair before it.
        self._after: dict[bytes, Pair] = {}
        self._before: dict[bytes, Pair] = {}
        self._landed: set[bytes] = set()  # The keys at which scans have begun.
        self._gaps: list[bytes] = []  # Some keys of `_before`, in order, to search by position.
        self._kept_bytes = 0

    def scan(self, start: bytes, end: bytes, reverse: bool = False) -> Iterator[Pair]:
        """Yield the pairs of a range; this is a `Source` too."""
        if start >= end or is_one_key(start, end):
            return self._source(start, end, reverse)
        self._meter.add(work.SEEK)
        if self._first:  # Most transactions have no second range.
            self._first = False
            return self._source(start, end, reverse)
        return self._walk(start, end, reverse)

    scan_part = scan  # Each part pays for its start.

    def _walk(self, start: bytes, end: bytes, reverse: bool) -> Iterator[Pair]:
        pair, rest = self._seek(end if reverse else start, reverse)
        while start <= pair[0] < end:
            yield pair
            following = (self._before if reverse else self._after).get(pair[0])
            if following is None:
                following, rest = self._step(pair, rest, reverse)
            else:
                rest = None
            pair = following

    def _seek(self, position: bytes, reverse: bool) -> tuple[Pair, Iterator[Pair] | None]:
        """Return the first pair from a position on, or the last before it, and what follows."""
        at = bisect_left(self._gaps, position)
        if at < len(self._gaps) and (low := self._before[self._gaps[at]])[0] < position:
            return low if reverse else self._after[low[0]], None
        rest = self._open(position, reverse)
        pair = self._take(rest, reverse)
        if pair[0] in self._landed:
            # Two scans have begun in the same gap: find its other end, so that no third must.
            other, _ = self._step(pair, None, not reverse)
            insort(self._gaps, max(pair[0], other[0]))
        self._landed.add(pair[0])
        return pair, rest

    def _step(
        self, pair: Pair, rest: Iterator[Pair] | None, reverse: bool
    ) -> tuple[Pair, Iterator[Pair]]:
        """Read the neighbour of a pair, from ``rest`` if that has just yielded the pair."""
        if rest is None:
            self._meter.add(work.SEEK)
            rest = self._open(pair[0] if reverse else max(KEY, pair[0] + b"\x00"), reverse)
        other = self._take(rest, reverse)
        low, high = (other, pair) if reverse else (pair, other)
        self._after[low[0]], self._before[high[0]] = high, low
        return other, rest

    def _open(self, position: bytes, reverse: bool) -> Iterator[Pair]:
        """Scan beyond the range, up to the next pair."""
        return self._source(*((KEY, position) if reverse else (position, KEY_END)), reverse)

    def _take(self, rest: Iterator[Pair], reverse: bool) -> Pair:
        pair = next(rest, _BEFORE_ALL if reverse else _AFTER_ALL)
        size = len(pair[0]) + len(pair[1])
        self._meter.add(size)
        self._kept_bytes += size
        if self._kept_bytes > _KEPT_BYTES_MAX:
            self._forget()
        return pair
