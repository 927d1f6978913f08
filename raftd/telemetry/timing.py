"""Measures durations: cheap on the hot path, exact enough for percentiles and alarms."""

import time
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate
from typing import Final

BOUNDS: Final = (
    *(0.000_1, 0.000_25, 0.000_5),
    *(0.001, 0.002_5, 0.005),
    *(0.01, 0.025, 0.05),
    *(0.1, 0.25, 0.5),
    *(1.0, 2.5, 5.0),
    10.0,
)
"""Upper bounds of a histogram's buckets, seconds."""
_RECENT: Final = 512


def now_ms() -> int:
    """Return the wall clock, milliseconds since 1970. Only for people: clocks can be wrong."""
    return time.time_ns() // 1_000_000


class Durations:
    """A histogram of durations, with the last 512 and the longest since it was last asked for.

    `note` only collects a duration. The owner calls `fold` regularly, which bounds the memory.
    """

    def __init__(self, bounds: Sequence[float] = BOUNDS) -> None:
        self._bounds = bounds
        self._buckets = [0] * (len(bounds) + 1)  # The last is for what exceeds all bounds.
        self._total = self._worst = 0.0
        self._recent: deque[float] = deque(maxlen=_RECENT)
        self._new: list[float] = []
        # Bound to this list, so `_new` must be changed in place and never assigned again.
        self.note: Callable[[float], None] = self._new.append
        """Add a duration in seconds."""

    def fold(self) -> None:
        """Move the collected durations into the histogram."""
        if new := self._new:
            for bucket, count in Counter(map(partial(bisect_left, self._bounds), new)).items():
                self._buckets[bucket] += count
            self._total += sum(new)
            self._worst = max(self._worst, *new)
            self._recent += new
            new.clear()

    @property
    def count(self) -> int:
        """Number of durations."""
        return sum(self._buckets) + len(self._new)

    @property
    def total(self) -> float:
        """Sum of all durations, seconds."""
        return self._total + sum(self._new)

    def take_worst(self) -> float:
        """Return the longest since the last call, in seconds; 0 if there was none."""
        self.fold()
        worst, self._worst = self._worst, 0.0
        return worst

    def cumulative(self) -> list[tuple[str, float]]:
        """Return (upper bound, how many did not exceed it), as Prometheus has it."""
        self.fold()
        names = [*map(repr, self._bounds), "+Inf"]
        return list(zip(names, map(float, accumulate(self._buckets)), strict=True))

    def percentile(self, fraction: float) -> float:
        """Return the seconds that ``fraction`` of the last 512 did not exceed; 0 if none."""
        self.fold()
        recent = sorted(self._recent)
        return recent[min(int(len(recent) * fraction), len(recent) - 1)] if recent else 0.0
