"""The scans of one transaction, which do not cross the same deleted keys again and again.

A scan steps over deleted and overwritten records: in RocksDB until they are compacted away, in the
write buffer until it is saved, and at an earlier revision over all keys created since. The first
two differ between members, so no limit can count them, and a thousand ranges would step over them
a thousand times.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Final

from raftd.state_machine.kv import work
from raftd.state_machine.kv.records import is_one_key
from raftd.state_machine.kv.revisions import Pair
from raftwire.limits import MIB

Source = Callable[[bytes, bytes, bool], Iterator[Pair]]
"""Yields the pairs of ``[start, end)``; from the last to the first if the flag is set."""

_KEPT_BYTES_MAX: Final = 64 * MIB
"""Beyond this, all pairs are forgotten. It decides costs."""


class _Ranges:
    """A set of keys, as the ends of disjoint ranges in order."""

    def __init__(self) -> None:
        self._ends: list[bytes] = []

    def add(self, start: bytes, end: bytes) -> None:
        first, last = bisect_left(self._ends, start), bisect_right(self._ends, end)
        self._ends[first:last] = [key for key, at in ((start, first), (end, last)) if at % 2 == 0]

    def first_part(self, start: bytes, end: bytes, reverse: bool) -> tuple[bytes, bytes, bool]:
        """Return how far a scan stays inside of the set, or outside; and whether it is inside."""
        ends = self._ends
        if reverse:
            at = bisect_left(ends, end)
            start = max(start, ends[at - 1]) if at else start
        else:
            at = bisect_right(ends, start)
            end = min(end, ends[at]) if at < len(ends) else end
        return start, end, at % 2 == 1


@dataclass(slots=True)
class _Reading:
    """A scan of the source, with the pairs that it has yielded so far."""

    start: bytes
    end: bytes
    reverse: bool
    pairs: list[Pair] = field(default_factory=list)


class Scans:
    """Scans a source that does not change, and never outside of the range that is asked for.

    From the second range on, pairs come from memory, and the source fills in what is not there yet.
    A scan is not continued once the next has begun.

    Until it has to forget, it charges no more than `NeighbourScans`, so that a transaction stays
    legal when the cluster version is raised.
    """

    def __init__(self, source: Source, meter: work.Meter) -> None:
        self._source, self._meter = source, meter
        self._first = True
        self._forget()

    def _forget(self) -> None:
        self._known = _Ranges()
        self._pairs: list[Pair] = []  # All that `_known` has, in order.
        self._reading: _Reading | None = None
        self._kept_bytes = 0

    def scan(self, start: bytes, end: bytes, reverse: bool = False) -> Iterator[Pair]:
        """Yield the pairs of a range; this is a `Source` too."""
        if _needs_seek(start, end):
            self._meter.add(work.SEEK)
        return self.scan_part(start, end, reverse)

    def scan_part(self, start: bytes, end: bytes, reverse: bool) -> Iterator[Pair]:
        """Scan for a range that has paid for its start; parts are at most twice the ranges."""
        if not _needs_seek(start, end):
            return self._source(start, end, reverse)
        if self._first:  # Most transactions have no second range.
            self._first = False
            return self._source(start, end, reverse)
        return self._from_memory(start, end, reverse)

    def _from_memory(self, start: bytes, end: bytes, reverse: bool) -> Iterator[Pair]:
        if (left := self._reading) is not None and left.pairs:
            # Its reader had enough, so it is known up to its last pair.
            last = left.pairs[-1][0]
            left.start, left.end = (
                (last, left.end) if left.reverse else (left.start, last + b"\x00")
            )
            self._keep(left)
        while start < end:
            low, high, is_known = self._known.first_part(start, end, reverse)
            if is_known:
                places = range(*self._places(low, high))
                yield from map(self._pairs.__getitem__, reversed(places) if reverse else places)
            else:
                yield from self._read(low, high, reverse)
            start, end = (start, low) if reverse else (high, end)

    def _read(self, start: bytes, end: bytes, reverse: bool) -> Iterator[Pair]:
        reading = self._reading = _Reading(start, end, reverse)
        for pair in self._source(start, end, reverse):
            key, size = pair[0], len(pair[0]) + len(pair[1])
            self._meter.add(size)  # The reader may only look ahead, and not pay for it.
            self._kept_bytes += size
            if self._kept_bytes > _KEPT_BYTES_MAX:
                self._forget()
                rest = (start, key + b"\x00") if reverse else (key, end)
                reading = self._reading = _Reading(*rest, reverse)
            reading.pairs.append(pair)
            yield pair
        self._keep(reading)

    def _keep(self, reading: _Reading) -> None:
        first, end = self._places(reading.start, reading.end)
        self._pairs[first:end] = reversed(reading.pairs) if reading.reverse else reading.pairs
        self._known.add(reading.start, reading.end)
        self._reading = None

    def _places(self, start: bytes, end: bytes) -> tuple[int, int]:
        return bisect_left(self._pairs, (start, b"")), bisect_left(self._pairs, (end, b""))


def _needs_seek(start: bytes, end: bytes) -> bool:
    """Return whether a range may have more than one key."""
    return start < end and not is_one_key(start, end)
