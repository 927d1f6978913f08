"""Measures the entries that earlier runs have left in the log."""

from collections.abc import Callable
from typing import Final

from raftd.consensus.loop import RaftLoop
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.log_store import LogStore
from raftwire.limits import KIB, MIB

_STEP_ENTRIES: Final = 1000
_STEP_BYTES: Final = MIB
_PRECISION_MIN: Final = 4 * KIB


class InheritedLog:
    """Reads the log backwards from its end at the start, one step in a round of the event loop.

    Attributes:
        on_measured: Functions that get an applied index and the bytes of the entries after it. The
            indexes fall. At the last call `measuring` is false.
    """

    def __init__(self, node: RaftLoop, store: LogStore) -> None:
        self._node, self._store = node, store
        self._applied = store.applied.index
        self._index = store.last_index()
        self._bytes = self._bytes_max = self._reported = 0
        self._precision = _STEP_BYTES
        self.measuring = False
        self.on_measured: list[Callable[[int, int], None]] = []

    def measure(self, bytes_max: int, precision: int) -> None:
        """Measure up to ``bytes_max``, if that was not done; report after each ``precision``."""
        self._bytes_max = max(self._bytes_max, bytes_max, 1)
        self._precision = min(self._precision, max(precision, _PRECISION_MIN))
        if not self.measuring and self._has_more():
            self.measuring = True
            self._node.loop.call_soon(self._step)

    def _has_more(self) -> bool:
        return self._index >= self._store.first_index() and (
            self._bytes < self._bytes_max or self._index > self._applied
        )

    def _step(self) -> None:
        if self._node.failed:
            return
        try:
            self._read()
            self.measuring = self._has_more()
            due = self._bytes - self._reported >= self._precision or not self.measuring
            if due and self._index <= self._applied:
                self._reported = self._bytes
                for note in self.on_measured:
                    note(self._index, self._bytes)
        except Exception as error:
            self._node.fail(error)
        if self.measuring:
            self._node.loop.call_soon(self._step)

    def _read(self) -> None:
        low = max(self._store.first_index(), self._index + 1 - _STEP_ENTRIES)
        if low > self._index:
            return  # Dropped meanwhile.
        enough = self._bytes + self._precision
        span = keys.pack_u64(low), keys.pack_u64(self._index + 1)
        for key, sealed in self._store.kv.scan(ColumnFamily.LOG, *span, reverse=True):
            self._bytes += len(key) + len(sealed)
            if self._bytes >= enough:
                low = keys.log_index(key)
                break
        self._index = low - 1
