"""Drops old entries from the log.

The state is in the database, so no snapshot is needed to drop applied entries. Some are kept for
followers that lag and for readers of the log. A follower that lags further receives a snapshot,
and the entries after it are kept until then, up to a limit.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from raftd.consensus.flush import Threads
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.failpoints import hit
from raftwire.limits import KIB, MIB

HELD_FACTOR: Final = 8
"""How many times the usual bytes are kept for a follower that receives a snapshot; however many
entries that are."""

_RECLAIM_BYTES: Final = 32 * MIB
"""Dropped entries of this size have their space given back at once."""

_KEPT_BYTES: Final = 256 * KIB
"""Bytes of entries that stay also when the disk is full, for followers that lag a little."""


class Compaction:
    """Drops entries so that their number and bytes stay within limits.

    Args:
        needed_from: Returns the first entry that a member which is sent a snapshot will need; 0:
            there is none.
    """

    def __init__(
        self, node: RaftLoop, replica: Replica, needed_from: Callable[[], int], threads: Threads
    ) -> None:
        self._config, self._fail, self._log = node.config, node.fail, node.log
        self._store = replica.store
        self._replica = replica
        self._applier = replica.applier
        self._needed_from = needed_from
        self._threads = threads
        # (index, bytes written until it was applied), oldest first.
        self._marks: deque[tuple[int, int]] = deque()
        # Where the next mark is due, in entries and in bytes written.
        self._next, self._next_written = self._applier.index + self._step, 0
        # Bytes written when the last drop ended, and those dropped since the last reclaim.
        self._dropped_to = self._reclaimable = 0
        self._reclaiming: asyncio.Task[None] | None = None

    @property
    def _step(self) -> int:
        return max(1, min(self._config.compact_entries, 1024))

    def consider(self) -> None:
        """Drop entries if there are more than the settings allow."""
        applied, written = self._applier.index, self._replica.bytes_written
        if applied < self._next and written < self._next_written:
            return
        config = self._config
        if not config.compact_entries:
            self._next = applied + 1024
            return
        trailing, most = config.compact_trailing, config.compact_trailing_bytes
        self._next, self._next_written = applied + self._step, written + most // 16
        self._marks.append((applied, written))
        first = self._window(applied, trailing, most)
        if not self._is_much(first):
            return
        needed = self._needed_from()
        if 0 < needed < first:
            first = max(needed, self._window(applied, applied, HELD_FACTOR * most))
            if not self._is_much(first):
                return
        self.drop_before(first)

    def _is_much(self, first: int) -> bool:
        """Return whether the entries before ``first`` are enough to be dropped."""
        config = self._config
        entries = first - self._store.first_index()
        size = max((before for index, before in self._marks if index < first), default=0)
        return entries >= config.compact_entries or (
            entries > 0 and size - self._dropped_to >= max(config.compact_trailing_bytes // 4, 1)
        )

    def make_room(self) -> None:
        """Drop all entries that no member needs now, and give their space back at once."""
        first, left = self._applier.index + 1, _KEPT_BYTES
        while first > self._store.first_index() and left > 0:
            first -= 1
            left -= self._store.entries(first, first + 1)[0].ByteSize()
        needed = self._needed_from()
        self.drop_before(min(first, needed) if needed else first, thorough=True)

    def _window(self, applied: int, entries: int, most: int) -> int:
        """Return the first entry to keep: at most ``entries`` of them, and about ``most`` bytes."""
        first = applied + 1 - entries
        written = self._replica.bytes_written
        for index, before in self._marks:
            if written - before <= most:
                break
            first = max(first, index + 1)
        return first

    def drop_before(self, index: int, *, thorough: bool = False) -> int:
        """Drop the entries before ``index``, as far as they are applied; return how many.

        If ``thorough``, give back all space of deleted data, instead of waiting until it is much.
        """
        store, before = self._store, self._store.first_index()
        first = min(index, self._applier.index + 1)
        if first > before:
            hit("compact.begin")
            # What is applied and not saved yet is only in the log.
            self._replica.save()
            batch = store.new_batch()
            store.compact(batch, first)
            store.write(batch)
            hit("compact.written")
            marks = self._marks
            while marks and marks[0][0] < first:
                _, size = marks.popleft()
                self._reclaimable += size - self._dropped_to
                self._dropped_to = size
            self._log.debug("log compacted", first_index=first)
        if thorough or self._reclaimable >= _RECLAIM_BYTES:
            self.reclaim(thorough=thorough)
        return max(0, first - before)

    def reclaim(self, *, thorough: bool = False) -> None:
        """Give back the space of deleted data in a thread, unless one does it already."""
        if self._reclaiming is None:
            self._reclaimable = 0
            self._reclaiming = asyncio.create_task(self._reclaim(thorough))

    async def _reclaim(self, thorough: bool) -> None:
        try:
            await self._threads.run(lambda: self._store.reclaim(thorough))
        except Exception as error:
            self._fail(error)
        finally:
            self._reclaiming = None
