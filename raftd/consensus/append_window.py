"""Limits the number of unapplied entries while the leader's disk is nearly full.

A small command can write much: a delete copies its value into the history. Only applying shows how
much, and an entry cannot be taken back then. So the others wait outside the log, where the alarm of
a full disk can still refuse the puts, and end the copying for the deletes.
"""

from collections import deque
from typing import Any, Final

from raft import RawNode
from raftwire.errors import AdminError, Code
from raftwire.limits import MIB

ENTRY_BYTES: Final = 16 * MIB
"""The space for one entry: the most that ``kv`` copies, in the WAL, a table and two compactions."""

ENTRIES_MIN: Final = 4
"""The window of a full disk, on which deletes must go on."""

_ENTRIES_MAX: Final = 128
"""With so much space, compactions drop the trimmed history before it fills the disk."""

_DATA_FACTOR: Final = 4
"""With this multiple of the database free, all its values can be copied."""


class AppendWindow:
    """The entries that a leader may have appended and not applied.

    Attributes:
        size: Their number; 0: no limit.
    """

    def __init__(self, raw: RawNode[Any]) -> None:
        self._raw = raw
        self.size = 0
        # The indexes of unapplied entries that do not count, and their term.
        self._exempt: deque[int] = deque()
        self._exempt_term = 0

    def adapt(self, free: int, used: int, min_free_disk: int) -> None:
        """Set the size for a disk with ``free`` bytes, and a database of ``used`` bytes."""
        spare = free - min_free_disk
        size = max(spare // ENTRY_BYTES, ENTRIES_MIN)
        is_tight = size < _ENTRIES_MAX and spare < _DATA_FACTOR * used
        self.size = size if min_free_disk and is_tight else 0

    def available(self) -> int:
        """Return how many entries may be appended now, if there is a limit."""
        log = self._raw.raft.raft_log
        self._forget_exempt()
        return max(0, self.size - (log.last_index() - log.applied - len(self._exempt)))

    def exempt_after(self, index: int) -> None:
        """Do not count the entries that were just appended after ``index``: they copy no values."""
        self._forget_exempt()
        self._exempt.extend(range(index + 1, self._raw.raft.raft_log.last_index() + 1))

    def _forget_exempt(self) -> None:
        raft, exempt = self._raw.raft, self._exempt
        if raft.term != self._exempt_term:  # Another leader may have replaced them.
            self._exempt_term = raft.term
            exempt.clear()
        while exempt and exempt[0] <= raft.raft_log.applied:
            exempt.popleft()

    def refusal(self) -> AdminError:
        """Return the error for a proposal that has waited too long."""
        return AdminError(
            Code.OVERLOADED,
            f"the disk of leader {self._raw.raft.id} is nearly full, so it accepts {self.size} "
            "writes at a time (--min-free-disk); write more slowly, or free space there",
        )
