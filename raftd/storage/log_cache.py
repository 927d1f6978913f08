"""The in-memory part of the log: its newest entries, and where each term begins."""

from bisect import bisect_right
from collections.abc import Callable
from itertools import accumulate
from operator import itemgetter
from typing import Final

from raft.eraftpb import Entry

TAIL_ENTRIES: Final = 1024
TAIL_BYTES: Final = 16 * 1024 * 1024
"""Limits of the cached tail. A small entry takes about 1 KB as an object. Large entries that are in
flight should stay cached until they are applied.
"""


class Tail:
    """The entries from ``first`` to the end of the log, as objects; bounded.

    ``entries`` and ``sizes`` (encoded, in bytes) run in parallel. Code that appends to them adds to
    ``bytes``, and calls ``trim`` if a bound is exceeded.
    """

    def __init__(self) -> None:
        self.reset(1)

    def reset(self, first: int) -> None:
        """Forget all; the next entry has index ``first``."""
        self.entries: list[Entry] = []
        self.sizes: list[int] = []
        self.first = first
        self.bytes = 0

    def load(self, newest_first: list[tuple[Entry, int]], end: int) -> None:
        """Fill the cache with entries that were read backwards from ``end - 1``."""
        self.entries = [entry for entry, _ in reversed(newest_first)]
        self.sizes = [size for _, size in reversed(newest_first)]
        self.first = end - len(newest_first)
        self.bytes = sum(self.sizes)

    def cut(self, first: int) -> None:
        """Forget the entries from index ``first`` on."""
        if first <= self.first:
            self.reset(first)
            return
        keep = first - self.first
        self.bytes -= sum(self.sizes[keep:])
        del self.entries[keep:]
        del self.sizes[keep:]

    def drop(self, first: int) -> None:
        """Forget the entries before index ``first``."""
        if first <= self.first:
            return
        self._drop(min(first - self.first, len(self.entries)))
        self.first = first

    def trim(self) -> None:
        """Trim to three quarters of the limits, so that trimming is rare."""
        count = len(self.entries)
        excess = self.bytes - TAIL_BYTES * 3 // 4
        dropped = max(0, count - TAIL_ENTRIES * 3 // 4)
        freed = sum(self.sizes[:dropped])
        while freed < excess and dropped < count - 1:
            freed += self.sizes[dropped]
            dropped += 1
        self._drop(dropped)
        self.first += dropped

    def _drop(self, count: int) -> None:
        self.bytes -= sum(self.sizes[:count])
        del self.entries[:count]
        del self.sizes[:count]

    def read(self, low: int, high: int, max_size: int | None) -> list[Entry]:
        """Return the entries in ``[low, high)`` that fit in ``max_size`` bytes, at least one."""
        if high - low <= 1 or max_size is None:
            return self.entries[low - self.first : high - self.first]
        start, stop = low - self.first, high - self.first
        # Use the cached sizes, because measuring an entry encodes it.
        fitting = bisect_right(list(accumulate(self.sizes[start:stop])), max_size)
        return self.entries[start : start + max(fitting, 1)]


class TermRuns:
    """Where each term begins in the log. A log has few terms, so this is small at any length."""

    def __init__(self) -> None:
        self.runs: list[tuple[int, int]] = []  # First index and term of each, ascending.
        self.last = -1
        """The term of the last entry; -1 if there is none."""

    def find(self, index: int) -> int:
        """Return the term at ``index``, which must be in the log."""
        start, term = self.runs[-1]
        return term if index >= start else self.runs[self._position(index)][1]

    def _position(self, index: int) -> int:
        return bisect_right(self.runs, index, key=itemgetter(0)) - 1

    def begin(self, index: int, term: int) -> None:
        """Note that the entries from ``index`` on have ``term``."""
        self.runs.append((index, term))
        self.last = term

    def cut(self, first: int) -> None:
        """Forget the entries from index ``first`` on."""
        while self.runs and self.runs[-1][0] >= first:
            self.runs.pop()
        self.last = self.runs[-1][1] if self.runs else -1

    def drop(self, first: int, end: int) -> None:
        """Forget the entries before index ``first`` of a log that ends before ``end``."""
        if first >= end:
            self.cut(0)
        elif (position := self._position(first)) >= 0:
            self.runs[: position + 1] = [(first, self.runs[position][1])]

    def load(self, first: int, end: int, term_at: Callable[[int], int]) -> None:
        """Find the runs of the log ``[first, end)`` by bisection: terms never fall along it.

        Reads about log2(length) entries a term, whatever the length.
        """
        self.cut(0)
        index = first
        while index < end:
            term = term_at(index)
            self.begin(index, term)
            if term_at(end - 1) == term:
                return  # In most logs the first run reaches the end.
            index = bisect_right(range(end), term, index, key=term_at)
