"""Ends long scans before the replaced tables that they keep fill the disk.

RocksDB deletes the input of a compaction only when no earlier scan is open.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from raftd.storage.kvstore import KeyValueStore
from raftwire.limits import MIB

PINNED_SHARE_MAX: Final = 1 / 8
"""While space is low, open scans may keep replaced tables of this share of the free bytes."""

_CHECK_SECONDS: Final = 0.05

_COMPACTIONS_BYTES: Final = 64 * MIB
"""The free space that compactions need, however small ``--min-free-disk`` is."""

_MARGIN: Final = 1.25
"""Scans end at this multiple of the reserve, so usually before writes are refused."""


class ScanGuard:
    """Watches the disk for one scan that lasts several turns of the event loop."""

    def __init__(self, store: KeyValueStore, min_free: int, clock: Callable[[], float]) -> None:
        self._store, self._clock = store, clock
        self._low = max(min_free, _COMPACTIONS_BYTES) * _MARGIN
        self._checked_at = clock()

    def must_end(self) -> bool:
        """Return whether open scans keep space that the disk needs. Call it after each step."""
        if (now := self._clock()) < self._checked_at + _CHECK_SECONDS:
            return False
        self._checked_at = now
        return self._needs_space()

    async def until_must_end(self) -> None:
        """Return when the scan must end; for one that also waits between its steps."""
        while True:
            await asyncio.sleep(_CHECK_SECONDS)
            if self._needs_space():
                return

    def _needs_space(self) -> bool:
        if not (pinned := self._store.pinned_bytes()):
            return False
        free = self._store.free_bytes() - self._store.compaction_backlog()
        return free < self._low and pinned > free * PINNED_SHARE_MAX
