"""The cluster's clock: elapsed time, as leaders measure it with their monotonic clocks.

A leader proposes how much time has passed since the last advance that it applied. The proposal
names that advance by its index, and has no effect if another one came first, so no time is counted
twice. The clock also remembers where in the log it was advanced: every entry before an advance is
at least as old as that advance.
"""

from bisect import bisect_right
from struct import Struct
from typing import Final

from raftd.storage import keys
from raftd.storage.kvstore import Batch, ColumnFamily, CorruptionError, KeyValueStore

_SESSIONS: Final = ColumnFamily.SESSIONS
_MARK: Final = Struct(">QQ")
_PRECISION: Final = 16
"""An age is known to a sixteenth: older marks are thinned out, so that they remain few."""


def first_reading(stored: bytes) -> tuple[int, int] | None:
    """Return the time and the index at which a stored clock began; None if it has not.

    That mark is never thinned out, so it tells apart two clusters with the same id.
    """
    return _MARK.unpack_from(stored) if len(stored) >= _MARK.size else None


class ClusterClock:
    """Elapsed time, and the age of applied entries."""

    def __init__(self, kv: KeyValueStore) -> None:
        self._kv = kv
        self._stored_key = b""
        # Time and index of advances, ascending.
        self._times: list[int] = []
        self._indexes: list[int] = []
        self._changed = False
        self.now_ms = 0  # The initial value plus the time that the cluster has run.
        self.advanced_at = 0  # Index of the last entry that advanced the clock; 0: none has.

    def open(self, epoch: int) -> None:
        """Load the clock stored under ``epoch``."""
        self._stored_key = keys.epoch_prefix(epoch) + keys.CLOCK
        stored = self._kv.get(_SESSIONS, self._stored_key) or b""
        if len(stored) % _MARK.size:
            raise CorruptionError(f"the cluster's clock has {len(stored)} bytes")
        marks = list(_MARK.iter_unpack(stored))
        self._times = [time_ms for time_ms, _ in marks]
        self._indexes = [index for _, index in marks]
        self._changed = False
        self.now_ms, self.advanced_at = marks[-1] if marks else (0, 0)

    @property
    def birth_ms(self) -> int:
        """The time of `first_reading`; 1 before it, and 0 while it is provisional in old data."""
        if not self._indexes:
            return 1
        return self._times[0] if self._indexes[0] else 0

    def start(self, index: int, time_ms: int) -> None:
        """Set a clock that was never advanced to ``time_ms``, at entry ``index``."""
        self.advance(index, 0, time_ms)

    def advance(self, index: int, since: int, elapsed_ms: int) -> bool:
        """Advance the clock at entry ``index``; return False if it was advanced since ``since``."""
        if since != self.advanced_at:
            return False
        times, indexes = self._times, self._indexes
        self.now_ms += elapsed_ms
        self.advanced_at = index
        times.append(self.now_ms)
        indexes.append(index)
        at = 1
        while at < len(times) - 1:
            if (times[at + 1] - times[at - 1]) * _PRECISION <= self.now_ms - times[at + 1]:
                del times[at], indexes[at]
            else:
                at += 1
        self._changed = True
        return True

    def index_older_than(self, age_ms: int) -> int:
        """Return an index up to which all entries are older than ``age_ms``; 0: none surely is."""
        position = bisect_right(self._times, self.now_ms - age_ms - 1)
        return self._indexes[position - 1] if position else 0

    def flush(self, batch: Batch) -> None:
        """Put the clock into ``batch`` if it has changed."""
        if self._changed:
            marks = zip(self._times, self._indexes, strict=True)
            batch.put(_SESSIONS, self._stored_key, b"".join(_MARK.pack(*mark) for mark in marks))
            self._changed = False
