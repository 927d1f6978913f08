"""Log compaction: drops old entries from the log.

The state is in the database, so applied entries can be dropped without a snapshot. Some are kept
for lagging followers and for readers of the log. A follower that lags further receives a snapshot,
and the entries after it are kept until it has caught up, up to a limit.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable
from typing import Final

from raftd.consensus.flush import Threads
from raftd.consensus.log_size import InheritedLog
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.failpoints import hit
from raftd.storage.log_store import BOOTSTRAP_INDEX
from raftwire.errors import AdminError, Code
from raftwire.limits import KIB, MIB

HELD_FACTOR: Final = 8
"""Multiple of the usual byte limit that is kept for a follower that receives a snapshot."""

_RECLAIM_BYTES: Final = 64 * MIB
"""Reclaim disk space once the dropped entries had this many bytes, with the changes that they made.
That rewrites all entries that are kept."""

_PAUSE_SECONDS: Final = 0.1
"""Between attempts to continue a rewrite that waits for scans to end."""

_KEPT_BYTES: Final = 256 * KIB
"""Bytes of entries kept even on a full disk, for slightly lagging followers."""
_KEPT_ENTRIES_MAX: Final = 8192
"""The event loop reads each entry that is kept while space is low."""


class Compaction:
    """Drops entries to keep their number and size within the limits.

    Args:
        needed_from: Returns the first entry that a snapshot's receiver will need; 0 if none. It
            gets the index at which a receiver has caught up.
        wanted_from: Returns the first entry that is kept only while the disk has space for them.
    """

    def __init__(
        self,
        node: RaftLoop,
        replica: Replica,
        needed_from: Callable[[int], int],
        threads: Threads,
        inherited: InheritedLog,
        wanted_from: Callable[[], int] = lambda: 0,
    ) -> None:
        self._node = node
        self._config, self._fail, self._log = node.config, node.fail, node.log
        self._store = replica.store
        self._replica = replica
        self._applier = replica.applier
        self._needed_from, self._wanted_from = needed_from, wanted_from
        self._threads = threads
        # (applied index, total bytes written by then), oldest first; negative before the start.
        self._marks: deque[tuple[int, int]] = deque()
        # Where the next mark is due, in entries and in bytes written.
        self._next, self._next_written = self._applier.index + self._step, 0
        self._recheck_at = math.inf  # For a held log: the hold may end without another entry.
        # Total bytes written up to the last dropped mark, and bytes dropped since the last reclaim.
        # Earlier runs may have left up to the limit of those.
        self._dropped_to = 0
        self._reclaimable = _RECLAIM_BYTES if self._store.first_index() > BOOTSTRAP_INDEX + 1 else 0
        self._inherited = inherited
        inherited.on_measured.append(self._measured)
        self._reclaiming: asyncio.Task[None] | None = None
        self._reclaims_again = False

    @property
    def _step(self) -> int:
        return max(1, min(self._config.compact_entries, 1024))

    def _measured(self, index: int, bytes_after: int) -> None:
        """Count entries from before the start as written before it; see `InheritedLog`."""
        if index + 1 >= self._store.first_index():
            self._marks.appendleft((index, -bytes_after))
            self._dropped_to = -bytes_after
        if not self._inherited.measuring:
            self.reconsider()

    def reconsider(self) -> None:
        """Check the limits without waiting for entries, which an idle cluster does not have.

        Until a leader is known, the log is held for members that may need it.
        """
        node = self._node
        if node.failed:
            return
        if node.held or not node.raft.leader_id:
            node.loop.call_at(node.loop.time() + self._config.heartbeat, self.reconsider)
            return
        self._next = 0
        try:
            self.consider()
        except Exception as error:
            self._fail(error)

    def tick(self, now: float) -> None:
        """Check from time to time whether a held log is still needed."""
        if now >= self._recheck_at:
            self._compact(is_due=False)

    def consider(self) -> None:
        """Drop entries if there are more than the settings allow."""
        if self._applier.index >= self._next or self._replica.bytes_written >= self._next_written:
            self._compact(is_due=True)

    def _compact(self, *, is_due: bool) -> None:
        """Drop the entries beyond the limits; ``is_due``: set the next mark first."""
        applied, written = self._applier.index, self._replica.bytes_written
        self._recheck_at = math.inf
        config = self._config
        if not config.compact_entries:
            self._next = applied + 1024
            return
        trailing, max_bytes = config.compact_trailing, config.compact_trailing_bytes
        self._inherited.measure(HELD_FACTOR * max_bytes, max_bytes // 16)
        if is_due:
            self._next, self._next_written = applied + self._step, written + max_bytes // 16
            self._marks.append((applied, written))
        first = self._first_to_keep(applied, trailing, max_bytes)
        if not self._worth_dropping(first):
            return
        needed = min(filter(None, (self._first_needed(), self._wanted_from())), default=0)
        if 0 < needed < first:
            self._recheck_at = self._node.loop.time() + self._node.election_timeout
            first = max(needed, self._first_to_keep(applied, applied, HELD_FACTOR * max_bytes))
            if not self._worth_dropping(first):
                return
        self.drop_before(first)

    def _first_needed(self) -> int:
        """Ask for the hold. A receiver has caught up once it is within half of both limits."""
        entries, max_bytes = self._config.compact_trailing, self._config.compact_trailing_bytes
        first = self._first_to_keep(self._applier.index, entries // 2, max_bytes // 2)
        return self._needed_from(first - 1)

    def _worth_dropping(self, first: int) -> bool:
        """Return whether enough entries lie before ``first`` to be worth dropping."""
        config = self._config
        entries = first - self._store.first_index()
        sizes = (before for index, before in self._marks if index < first)
        size = max(sizes, default=self._dropped_to)
        return entries >= config.compact_entries or (
            entries > 0 and size - self._dropped_to >= max(config.compact_trailing_bytes // 4, 1)
        )

    def make_room(self, kept_bytes: int = 0) -> None:
        """Drop all but the last entries and those after a needed snapshot; reclaim their space."""
        first, left = self._applier.index + 1, max(kept_bytes, _KEPT_BYTES)
        lowest = max(self._store.first_index(), first - _KEPT_ENTRIES_MAX)
        while first > lowest and left > 0:
            first -= 1
            left -= self._store.entries(first, first + 1)[0].ByteSize()
        needed = self._first_needed()
        self.drop_before(min(first, needed) if needed else first, thorough=True)

    def _first_to_keep(self, applied: int, entries: int, max_bytes: int) -> int:
        """Return the first entry to keep, for at most ``entries`` and about ``max_bytes``."""
        first = applied + 1 - entries
        written = self._replica.bytes_written
        for index, before in self._marks:
            if written - before <= max_bytes:
                break
            first = max(first, index + 1)
        return first

    def drop_before(self, index: int, *, thorough: bool = False) -> int:
        """Drop the applied entries before ``index``, and return their number.

        With ``thorough``, reclaim the space of all deleted data now, however little it is.
        """
        store, before = self._store, self._store.first_index()
        first = min(index, self._applier.index + 1)
        if first > before:
            hit("compact.begin")
            # Save first: changes that are applied but unsaved can only be recovered from the log.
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
        if thorough or (first > before and self._reclaimable >= _RECLAIM_BYTES):
            self.reclaim(thorough=thorough)
        return max(0, first - before)

    def reclaim(self, *, thorough: bool = False) -> None:
        """Reclaim the space of deleted data in a thread, one run at a time."""
        if self._reclaiming is None:
            self._reclaimable = 0
            self._reclaiming = asyncio.create_task(self._reclaim(thorough))
        elif thorough:  # The running one may have passed the data, and an idle node asks only once.
            self._reclaims_again = True

    async def reclaim_all(self) -> None:
        """Return once the space of all data that is deleted by now has been reclaimed."""
        earlier = self._reclaiming
        self.reclaim(thorough=True)
        if earlier is not None:
            await asyncio.shield(earlier)
        if self._reclaiming is not None:
            await asyncio.shield(self._reclaiming)
        if self._node.failed:
            raise AdminError(Code.SHUTTING_DOWN, f"node {self._node.id} is stopping")

    async def _reclaim(self, thorough: bool) -> None:
        node = self._node
        try:
            while not await self._threads.run(lambda: self._store.reclaim(thorough)):
                if await node.until(lambda: node.failed, node.loop.time() + _PAUSE_SECONDS):
                    return
        except Exception as error:
            self._fail(error)
        finally:
            self._reclaiming = None
        if self._reclaims_again and not node.failed:
            self._reclaims_again = False
            self.reclaim(thorough=True)
