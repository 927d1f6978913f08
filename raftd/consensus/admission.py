"""Limits how many requests wait when more arrive than the cluster can serve.

A queue that does not get shorter adds its length to the latency of every request. So in an overload
only as many requests may wait as the cluster answers within ``target``. An overload begins when a
request has waited for longer than that, or when more requests wait than the window allows and the
oldest is a quarter of ``target`` slower than the fastest recent one. It ends when nothing was
refused for ``_CALM_SECONDS``. A burst that the cluster serves in time is never refused.

The target is an eighth of the election timeout. Between distant hosts, where a request takes most
of that without any queue, it is one and a half times the fastest recent request, but at most a
quarter of the timeout, since in a long overload the fastest request has waited too.
"""

import math
import sys
from typing import Final

from raftd.consensus.cluster_view import ClusterView
from raftd.consensus.context import NodeContext
from raftd.consensus.pending import over_limit
from raftwire.errors import AdminError, Code

_TARGET_LEAST: Final = 1 / 8
_TARGET_MOST: Final = 1 / 4
"""Of the election timeout."""
_OVER_QUICKEST: Final = 1.5
_QUICKEST_SECONDS: Final = 5.0
"""The fastest request of the last 5 to 10 seconds counts."""
_WINDOW_LEAST: Final = 256
"""Least window, however slow the cluster is: several times what one client pipelines."""
CROWD: Final = _WINDOW_LEAST // 8
"""From this many waiting requests on, the window is updated in each turn instead of each tick."""
_EARLY: Final = 0.25
"""Part of the target after which a long queue counts as an overload."""
_CALM_SECONDS: Final = 1.0
_PERIOD: Final = 0.1
"""Shortest time over which the rate is measured, in seconds."""
_SMOOTHING: Final = 0.5
"""Weight of the newest period in the rate."""
_NO_LIMIT: Final = sys.maxsize


class Admission:
    """The window of one node's proposals, or of its reads."""

    def __init__(self, what: str, election_timeout: float) -> None:
        self._what = what
        self._least = election_timeout * _TARGET_LEAST
        self._most = election_timeout * _TARGET_MOST
        # Longest time that a request should wait, in seconds.
        self.target = self._most  # Until it is known how fast this cluster is.
        self._early = self.target * _EARLY
        self._quickest = self._quickest_before = math.inf
        self._quickest_since = 0.0
        # Number of requests that may wait now; refuse others with `refusal`.
        self.window = _NO_LIMIT
        self._allowed = _WINDOW_LEAST
        self._rate = 0.0
        self._answered = 0
        self._since = 0.0
        self._busy_until = 0.0
        self._now = 0.0
        self._oldest = 0.0
        self._refused = False
        self._refusal: AdminError | None = None

    def took(self, seconds: float) -> None:
        """Note how long an answered request took, one of the fastest of its batch."""
        self._quickest = min(self._quickest, seconds)

    def update(self, now: float, answered: int, waiting: int, oldest: float) -> None:
        """Update the window from the total of answers and the oldest request's arrival time."""
        elapsed = now - self._since
        if elapsed >= _PERIOD:
            # A period without any answer is an outage, such as an election, and gives no rate.
            if answered > self._answered:
                rate = (answered - self._answered) / elapsed
                self._rate += (rate - self._rate) * (_SMOOTHING if self._rate else 1.0)
            self._answered, self._since = answered, now
            self._set_target(now)
            self._allowed = max(_WINDOW_LEAST, int(self._rate * self.target))
        wait, target = now - oldest, self.target
        if self._refused or wait > target or (wait > self._early and waiting > self._allowed):
            self._busy_until = now + _CALM_SECONDS
            self._refused = False
        self._refusal = None
        self._now, self._oldest = now, oldest
        self.window = self._allowed if now < self._busy_until else _NO_LIMIT

    def _set_target(self, now: float) -> None:
        quickest = min(self._quickest, self._quickest_before)
        if quickest < math.inf:
            wanted = max(self._least, quickest * _OVER_QUICKEST)
            self.target = min(wanted, self._most)
            self._early = quickest + self.target * _EARLY
        if now - self._quickest_since >= _QUICKEST_SECONDS:
            self._quickest_before, self._quickest = self._quickest, math.inf
            self._quickest_since = now

    def refusal(self, waiting: int) -> AdminError:
        """Return the refusal of requests above the window; the same object until the next `update`.

        In an overload most answers are refusals, so they must be cheap.
        """
        self._refused = True
        if self._refusal is None:
            seconds = max(0.0, self._now - self._oldest)
            self._refusal = over_limit(
                "window",
                waiting,
                self.window,
                f"{waiting} {self._what} wait, the oldest for {seconds:.2f} s, and more arrive "
                "than the cluster can serve",
                retry_after_ms=round(self.target * 1000),
            )
        return self._refusal


class AdmittedRequests:
    """The base of `Proposals` and `Reads`: their node, and the limit on waiting requests."""

    def __init__(self, what: str, context: NodeContext, cluster: ClusterView) -> None:
        self._id, self._incarnation = context.id, context.incarnation
        self._context, self._cluster, self._config = context, cluster, context.config
        self._raw, self._raft = context.raw, context.raft
        self._network, self._loop = context.network, context.loop
        self._counters = context.counters
        self._what = what
        self._admission = Admission(what, context.config.election_timeout)
        self.crowded = False  # Whether the window must be updated in each turn.

    def _update_window(self, answered: int, waiting: int, oldest: float) -> None:
        self._admission.update(self._loop.time(), answered, waiting, oldest)
        self.crowded = waiting >= CROWD or self._admission.window != _NO_LIMIT

    @property
    def window(self) -> int:
        """Number of requests that may wait for an answer now."""
        return min(self._admission.window, self._config.max_pending)

    def _full(self, waiting: int) -> AdminError | None:
        """Return why this node takes no more requests while ``waiting`` wait; None: it does."""
        if self._context.failed or self._context.closing:
            return AdminError(Code.SHUTTING_DOWN, f"node {self._id} is stopping")
        if self._cluster.outside:
            return self._cluster.not_member_error()
        if self._cluster.outvoted_at:
            return self._cluster.outvoted_error()
        if waiting >= self._admission.window:
            return self._admission.refusal(waiting)
        most = self._config.max_pending
        if waiting < most:
            return None
        words = f"{waiting} {self._what} of this node's clients wait already"
        return over_limit("max_pending", waiting, most, words)
