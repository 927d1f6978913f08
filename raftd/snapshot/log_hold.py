"""Which entries the log keeps for members that are given a snapshot: what they will ask for next.

Which members these are is read from what the core knows, not from a list of transfers, which would
be lost with its process: a sender that was killed in the middle of a transfer would cut its log at
the next start, before the member was heard of.
"""

from collections.abc import Callable, Iterator
from typing import Final

from raft.core import Raft
from raft.progress import Progress
from raftd.snapshot.send import Sender
from raftd.storage.log_store import LogStore

UNHEARD_SECONDS: Final = 60.0
"""How long the log is held for a member that is not heard of: a restart takes less."""


class Hold:
    """Says which entry is the first that a member will ask for after its snapshot.

    Args:
        next_index: Returns the index of the snapshot that a member which needs one now would be
            given: the newest there is, or the one that is being made.
    """

    def __init__(
        self,
        raft: Raft[LogStore],
        sent: Sender,
        next_index: Callable[[], int],
        now: Callable[[], float],
    ) -> None:
        self._raft = raft
        self._sent = sent
        self._next_index = next_index
        self._now = now
        self._heard: dict[int, float] = {}

    def needed_from(self, first_index: int, near: int) -> int:
        """Return the first entry that must stay, 0: none; from ``near`` on no member needs any."""
        raft = self._raft
        if not raft.leader_id:
            # It may be this node that leads next, and a member that it was sending a snapshot to,
            # before it was killed say, that will ask for the entries after it.
            return first_index
        if not raft.is_leader():
            self._heard.clear()
            self._sent.forget_all()
            return 0
        for to in self._heard.keys() - raft.prs.ids():
            del self._heard[to]
            self._sent.forget(to)
        return min(self._needs(first_index, near), default=-1) + 1

    def _needs(self, first_index: int, near: int) -> Iterator[int]:
        """Yield the index of the last entry that each member will have from its snapshot."""
        now = self._now()
        for to, progress in self._raft.prs.iter():
            if to == self._raft.id:
                continue
            # A leader that has just been elected has not heard from any yet: that counts as now.
            if progress.recent_active or to not in self._heard:
                self._heard[to] = now
            elif now - self._heard[to] > UNHEARD_SECONDS:
                self._sent.forget(to)
                continue
            index = self._has_soon(to, progress, first_index, near)
            if index is not None:
                yield index

    def _has_soon(self, to: int, progress: Progress, first_index: int, near: int) -> int | None:
        delivered = self._sent.delivered.get(to)
        if delivered is not None and progress.matched >= near:
            del self._sent.delivered[to]
            delivered = None
        file = self._sent.in_flight(to)
        if file is not None and file.header.index > progress.matched:
            return file.header.index
        if delivered is not None:
            return max(progress.matched, delivered)
        if progress.matched + 1 >= first_index:
            return None  # It is fed from the log, and what is kept for all must do for it.
        index = self._next_index()
        return index if index >= first_index - 1 else None
