"""The recent changes of an object, kept in memory for watchers."""

from collections import deque
from typing import Final

HISTORY_BYTES_MAX: Final = 16 * 1024 * 1024
"""Memory for the changes of one object; the oldest are forgotten, but never the last call's."""

_CHANGE_BYTES: Final = 200
"""Memory that a change takes beside its key and value, roughly."""

_PAGE_CALLS: Final = 1000


RowChange = tuple[str, str, str | None, bytes]
"""Kind, path, key and encoded value. Plain tuples cost the garbage collector nothing to keep."""


class History:
    """Changes by revision: the log index of the call that made them."""

    def __init__(self) -> None:
        self.revision = 0
        self._floor = 0  # All changes after this revision are kept.
        self._calls: deque[tuple[int, tuple[RowChange, ...], int]] = deque()
        self._bytes = 0

    def reset(self, revision: int) -> None:
        """The state was replaced by that of ``revision``."""
        if revision != self.revision:
            self.revision = self._floor = revision
            self._calls.clear()
            self._bytes = 0

    def add(self, revision: int, changes: tuple[RowChange, ...]) -> None:
        size = _CHANGE_BYTES
        for _, _, key, value in changes:
            size += _CHANGE_BYTES + len(key or "") + len(value)
        self._bytes += size
        while self._bytes > HISTORY_BYTES_MAX and self._calls:
            self._floor, _, forgotten = self._calls.popleft()
            self._bytes -= forgotten
        self._calls.append((revision, changes, size))
        self.revision = revision

    def after(self, revision: int) -> list[tuple[int, tuple[RowChange, ...]]] | None:
        """Return the first calls after ``revision``; None if some are no longer kept."""
        if revision < self._floor:
            return None
        found, known = [], self._floor
        for at, changes, _ in reversed(self._calls):
            if at <= revision:
                known = at
                break
            found.append((at, changes))
        if found and revision != known:
            return None  # No call here has this revision: it was lost when a backup was restored.
        return found[: -_PAGE_CALLS - 1 : -1]
