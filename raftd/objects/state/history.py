"""The recent changes of an object, kept in memory for watchers."""

from collections import deque
from collections.abc import Sequence
from operator import itemgetter
from typing import Final

HISTORY_BYTES_MAX: Final = 16 * 1024 * 1024
"""Memory for the changes of one object; the oldest are dropped, except those of the last call."""

_OVERHEAD_BYTES: Final = 200
"""Approximate memory of a call or a change, without keys and values."""

_PAGE_CALLS: Final = 1000

_size: Final = itemgetter(1)

# Plain tuples, because the garbage collector stops tracking them.
RowChange = tuple[str, str, str | None, bytes]
"""Kind, path, key and encoded value."""
Commit = tuple[int, int, *tuple[RowChange, ...]]
"""The revision of a call, the bytes of its keys and values, and its changes."""


class History:
    """Changes by the revision of the call that made them."""

    def __init__(self) -> None:
        self.revision = 0
        self._floor = 0  # All changes after this revision are kept.
        self._commits: deque[Commit] = deque()
        self._bytes = 0

    def reset(self, revision: int) -> None:
        """Forget the changes, because the state was replaced by that of ``revision``."""
        if revision != self.revision:
            self.revision = revision
            self.clear()

    def clear(self) -> None:
        """Forget the changes up to the present revision."""
        self._floor, self._bytes = self.revision, 0
        self._commits.clear()

    def add(self, revision: int, changes: Sequence[RowChange]) -> None:
        """Record the changes of one call."""
        size = 0
        for _, _, key, value in changes:
            size += len(key or "") + len(value)
        self.extend(((revision, size, *changes),))

    def extend(self, commits: Sequence[Commit]) -> None:
        """Record the changes of one or more calls."""
        kept, total = self._commits, self._bytes
        kept.extend(commits)
        total += sum(map(_size, commits)) + _OVERHEAD_BYTES * (
            sum(map(len, commits)) - len(commits)
        )
        while total > HISTORY_BYTES_MAX and len(kept) > 1:
            commit = kept.popleft()
            self._floor = commit[0]
            total -= commit[1] + _OVERHEAD_BYTES * (len(commit) - 1)
        self._bytes, self.revision = total, kept[-1][0]

    def after(self, revision: int) -> list[tuple[int, tuple[RowChange, ...]]] | None:
        """Return the first calls after ``revision``; None if some are no longer kept."""
        if revision < self._floor:
            return None
        found, known = [], self._floor
        for commit in reversed(self._commits):
            if commit[0] <= revision:
                known = commit[0]
                break
            found.append(commit)
        if found and revision != known:
            return None  # No call here has this revision: it was lost when a backup was restored.
        return [(commit[0], commit[2:]) for commit in found[: -_PAGE_CALLS - 1 : -1]]
