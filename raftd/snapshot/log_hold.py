"""Holds back log compaction for members that catch up from a snapshot.

They will need the entries after their snapshot. These members are derived from the core's progress,
not from the list of transfers: that list is lost in a crash, and the restarted sender would compact
its log before it heard from the member again.
"""

import math
from collections.abc import Callable, Iterator
from typing import Final

from raft.core import Raft
from raft.progress import Progress
from raftd.snapshot.send import Sender
from raftd.storage.log_store import LogStore

SILENCE_SECONDS: Final = 60.0
"""How long the log is held for a silent member; long enough for a restart."""


class LogHold:
    """Computes the first entry that members will need after their snapshots.

    Args:
        next_index: Returns the index of the snapshot that would be sent now: the newest one, or the
            one being created.
    """

    def __init__(
        self,
        raft: Raft[LogStore],
        sender: Sender,
        next_index: Callable[[], int],
        now: Callable[[], float],
    ) -> None:
        self._raft = raft
        self._sender = sender
        self._next_index = next_index
        self._now = now
        self._silent_since: dict[int, float] = {}  # Infinite for a member that answers.

    def tick(self) -> None:
        """Note who answers, and release unneeded files; a compaction may be hours away."""
        for to, progress in self._raft.prs.iter():
            if progress.is_active:
                self._silent_since[to] = math.inf
        for to, index in self._sender.pinned().items():
            member = self._raft.prs.get(to)
            if member is None or self._has_gone_silent(to, member):
                self._sender.forget(to)
            elif member.matched >= index:
                self._sender.unpin(to)

    def _has_gone_silent(self, to: int, progress: Progress) -> bool:
        """Silence counts from when it is first seen: the last call may be hours ago."""
        now = self._now()
        since = min(now, self._silent_since.get(to, now))
        self._silent_since[to] = math.inf if progress.is_active else since
        return now - self._silent_since[to] > SILENCE_SECONDS

    def needed_from(self, first_index: int, near: int) -> int:
        """Return the first index that must be kept, or 0 if there is no such limit.

        A member counts as caught up once it has reached ``near``.
        """
        raft = self._raft
        if not raft.leader_id:
            # This node may be elected next, and may have been sending a snapshot before it
            # restarted.
            return first_index
        if not raft.is_leader():
            self._silent_since.clear()
            self._sender.forget_all()
            return 0
        for to in self._silent_since.keys() - raft.prs.ids():
            del self._silent_since[to]
            self._sender.forget(to)
        return min(self._snapshot_indexes(first_index, near), default=-1) + 1

    def _snapshot_indexes(self, first_index: int, near: int) -> Iterator[int]:
        """Yield, for each member that needs a snapshot, the last index it will then have."""
        for to, progress in self._raft.prs.iter():
            if to == self._raft.id:
                continue
            if self._has_gone_silent(to, progress):
                self._sender.forget(to)
                continue
            index = self._index_after_snapshot(to, progress, first_index, near)
            if index is not None:
                yield index

    def _index_after_snapshot(
        self, to: int, progress: Progress, first_index: int, near: int
    ) -> int | None:
        delivered = self._sender.delivered.get(to)
        if delivered is not None and progress.matched >= near:
            del self._sender.delivered[to]
            delivered = None
        file = self._sender.unfinished(to, progress.matched + 1)
        if file is not None:
            return file.header.index
        if delivered is not None:
            return max(progress.matched, delivered)
        if progress.matched + 1 >= first_index:
            return None  # It catches up from the log, within the normal retention.
        index = self._next_index()
        return index if index >= first_index - 1 else None
