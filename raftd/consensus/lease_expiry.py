"""Keeps the time of the state machine's leases, and ends those that nobody renews.

Only the leader does this, in memory, by its monotonic clock. Why a lease never ends before its time
is in raftd/DESIGN.md.
"""

import heapq
from collections import Counter
from collections.abc import Iterable
from typing import Final

from raftd.consensus.context import EventLoop, Timer
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import Told
from raftd.state_machine.interface import LeaseHolder
from raftwire.errors import AdminError, Outcome

LOOK_SECONDS: Final = 0.25
"""A lease ends at most so much later than its time is up."""

RETRY_SECONDS: Final = 1.0
"""After this time an end that was refused, or not answered, is proposed again."""

_ANSWER_SECONDS: Final = 5.0

_ENDED_MAX: Final = 1000
"""Leases that were revoked long before their time, and are still in the queue of those that end."""


class LeaseKeeper:
    """Ends leases whose time is up, while this node leads."""

    def __init__(self, node: RaftLoop, holder: LeaseHolder, loop: EventLoop) -> None:
        self._node = node
        self._holder = holder
        self._loop = loop
        self._timer: Timer | None = None
        self._term = 0
        # When each lease ends, by id, and the same as a heap, which may hold earlier times.
        self._ends: dict[int, float] = {}
        self._queue: list[tuple[float, int]] = []
        # How often the end of a lease was proposed in this term and may still be applied.
        self._ending: Counter[int] = Counter()

    def entries_applied(self) -> None:
        """There may be new leases, and some may have ended."""
        self._update()
        if self._timer is None and self._holder.leases and self._node.leading_term:
            self._timer = self._loop.call_at(self._loop.time() + LOOK_SECONDS, self._look)

    def close(self) -> None:
        """Keep no time any more."""
        if self._timer is not None:
            self._timer.cancel()

    def renew(self, leases: Iterable[int]) -> dict[int, int]:
        """Give leases their full time again; return the seconds, 0 for those that have ended.

        This node must have been confirmed as the leader since the request arrived.
        """
        self._update()
        now = self._loop.time()
        known = self._holder.leases
        found = {}
        for lease in leases:
            seconds = found[lease] = 0 if self._ending[lease] else known.get(lease, 0)
            if seconds:
                self._ends[lease] = now + seconds
        return found

    def left(self, leases: Iterable[int]) -> dict[int, float]:
        """Return the seconds until these leases end unless they are renewed; 0: they have ended."""
        self._update()
        now = self._loop.time()
        return {lease: max(0.0, self._ends.get(lease, now) - now) for lease in leases}

    def _update(self) -> None:
        """Give new leases their time; after an election, all."""
        term, known, ends = self._node.leading_term, self._holder.leases, self._ends
        changed = self._holder.changed_leases
        if term != self._term:
            self._term = term
            ends.clear()
            self._queue.clear()
            self._ending.clear()
            changed.update(known)
        if not changed:
            return
        now = self._loop.time()
        for lease in changed if term else ():
            ends.pop(lease, None)
            del self._ending[lease]
            if lease in known:
                ends[lease] = now + known[lease]
                heapq.heappush(self._queue, (ends[lease], lease))
        changed.clear()
        if len(self._queue) > 2 * len(ends) + _ENDED_MAX:
            self._queue = [(end, lease) for lease, end in ends.items()]
            heapq.heapify(self._queue)

    def _look(self) -> None:
        """End what is due."""
        self._timer = None
        self._update()
        now, queue = self._loop.time(), self._queue
        while queue and queue[0][0] <= now:
            _, lease = heapq.heappop(queue)
            end = self._ends.get(lease)
            if end is None:
                continue
            if end <= now:
                self._end(lease)
                end = now + RETRY_SECONDS
            heapq.heappush(queue, (end, lease))
        if self._ends:
            self._timer = self._loop.call_at(now + LOOK_SECONDS, self._look)

    def _end(self, lease: int) -> None:
        term = self._term
        self._ending[lease] += 1

        def done(result: object) -> None:
            refused = isinstance(result, AdminError) and result.outcome is not Outcome.UNKNOWN
            if refused and term == self._term and self._ending[lease]:
                self._ending[lease] -= 1  # The end was not applied, and will not be.

        command = self._holder.end_lease(lease, term)
        done(self._node.propose(Told(done), 0, command, "", _ANSWER_SECONDS))
