"""Deadlines of a table's rows, by this process's clock; they are not replicated."""

import heapq
import time
from typing import Final

from raftd.objects.format.codec import decode
from raftd.objects.format.tables import STAMP

_OVERDUE_MAX: Final = 16
"""Most keys that are reported at once; several, so that concurrent consumers each get one."""


class Timers:
    """The timers of a dict whose values are lists that begin with a number of seconds."""

    def __init__(self, rows: dict[str, bytes]) -> None:
        self._due: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []  # Includes outdated deadlines.
        for key, row in rows.items():
            self.restart(key, row)

    def restart(self, key: str, row: bytes | None) -> None:
        """Restart the timer of a row that was written; remove it if ``row`` is None."""
        if row is None:
            self._due.pop(key, None)
        else:
            due = self._due[key] = time.monotonic() + decode(row[STAMP.size :])[0]
            heapq.heappush(self._heap, (due, key))
        if len(self._heap) > 2 * len(self._due) + 1000:
            self._heap = sorted((due, key) for key, due in self._due.items())

    def overdue(self, seconds_max: float) -> tuple[list[str], float]:
        """Return the first overdue keys, and the seconds until the next deadline."""
        now, heap = time.monotonic(), self._heap
        found: list[tuple[float, str]] = []
        while heap and heap[0][0] <= now and len(found) < _OVERDUE_MAX:
            due, key = heapq.heappop(heap)
            if self._due.get(key) == due:
                found.append((due, key))
        seconds = min(max(heap[0][0] - now, 0.0), seconds_max) if heap else seconds_max
        for timer in found:
            heapq.heappush(heap, timer)
        return [key for _, key in found], seconds
