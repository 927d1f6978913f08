"""Whether the client port takes clients: `why_not_serving`, followed over time.

The judgement is of one moment, and some moments say nothing: a node that has just started, or is in
an election, does not know how far it lags. Clients that balance their calls use whichever port
accepts them, so the answer must not flicker.
"""

import math
from collections.abc import Callable
from typing import Final

from raftd.consensus.causes import Problem
from raftd.consensus.context import Timer
from raftd.consensus.health import knows_its_lag, why_not_serving
from raftd.consensus.pending import HOLD_ELECTIONS
from raftd.member import Member
from raftd.telemetry.logger import Log
from raftwire.errors import AdminError, Code

START_SECONDS: Final = 3.0
"""How long clients wait at a node that has started, unless it learns its lag sooner."""

LAG_SECONDS: Final = 1.0
"""How long a node lags before it sends its clients away. After a pause it catches up sooner."""

_CHECK_SECONDS: Final = 0.1

_CATCHING_UP: Final = "catching_up"
_CODES: Final = {_CATCHING_UP: Code.NO_LEADER, "first_start": Code.NO_QUORUM}
"""Codes at which the clients of every release try another member, and wait if they know none."""

_PASSING: Final = frozenset({*_CODES, "joining"})


class Availability:
    """Follows whether this node may serve, from `start` on.

    Attributes:
        starting: It has only just started, and does not know yet.
        listeners: Called soon after each change.
    """

    def __init__(self, member: Member, log: Log) -> None:
        self._member, self._log = member, log
        self._view = member.consensus.cluster
        self.starting = False
        self.listeners: set[Callable[[], None]] = set()
        self._reason: Problem | None = None
        self._lagging_since = math.inf
        self._kept_until = 0.0  # Until then, a node that does not know its lag keeps its state.
        self._timer: Timer | None = None

    def start(self) -> None:
        """Begin to follow the node's state."""
        self.starting = True
        self._kept_until = self._member.loop.time() + START_SECONDS
        self._check_regularly()

    def close(self) -> None:
        """Stop following it."""
        if self._timer is not None:
            self._timer.cancel()

    def is_open(self) -> bool:
        """Return whether the node takes clients now; this costs little while it does."""
        view = self._view
        if self._reason is None and not (self.starting or view.outside or view.outvoted_at):
            return True
        self._check()
        return self._reason is None and not self.starting

    @property
    def may_open(self) -> bool:
        """Whether a node that is not open may soon be, without being repaired or restarted."""
        return self._reason is None or self._reason.cause in _PASSING

    def refusal(self) -> AdminError | None:
        """Return the error for a request for data; None: it may be served."""
        if self.is_open() or (reason := self._reason) is None:
            return None
        if self._view.outvoted_at:
            return self._view.outvoted_error()
        return AdminError(
            _CODES.get(reason.cause, Code.NOT_MEMBER),
            reason.text,
            hint=f"ask another member; {reason.advice}",
            details={"reason": reason.cause},
        )

    def _check_regularly(self) -> None:
        loop = self._member.loop
        self._timer = loop.call_at(loop.time() + _CHECK_SECONDS, self._check_regularly)
        self._check()

    def _check(self) -> None:
        before = self.starting, self._reason and self._reason.cause
        self._judge(self._member.loop.time())
        if (self.starting, self._reason and self._reason.cause) == before:
            return
        if (reason := self._reason) is not None and not self.starting:
            self._log.warning("clients turned away", reason=reason.text, advice=reason.advice)
        elif reason is None and before[1] and not before[0]:
            self._log.info("clients taken again")
        self._member.loop.call_soon(self._notify)

    def _judge(self, now: float) -> None:
        facts = self._view.facts()
        reason, cause = why_not_serving(facts), self._reason and self._reason.cause
        if reason is not None and reason.cause == _CATCHING_UP:
            self._lagging_since = min(self._lagging_since, now)
            if not (cause or self.starting) and now - self._lagging_since < LAG_SECONDS:
                return
            election = HOLD_ELECTIONS * self._member.consensus.election_timeout
            self._kept_until = now + max(election, START_SECONDS)
        else:
            self._lagging_since = math.inf
            if now < self._kept_until and not knows_its_lag(facts):
                if self.starting and (reason is None or reason.cause == "first_start"):
                    self._reason = reason
                    return
                if cause == _CATCHING_UP and reason is None:
                    return
        self.starting, self._reason = False, reason

    def _notify(self) -> None:
        for listener in list(self.listeners):
            listener()
