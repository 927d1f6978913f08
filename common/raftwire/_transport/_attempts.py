"""Whether, when and with what outcome a failed request is retried. Sans-I/O.

These are retried: requests that change nothing, proposals with an idempotency key, and any request
that has not reached a node, or that a node has refused because it had no leader or was overloaded.
A write without an idempotency key whose response was lost is never sent twice; its outcome is
reported as unknown.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import lru_cache
from math import inf
from time import monotonic
from typing import Any, Final, NamedTuple

from raftwire._transport._route import Scope
from raftwire.admin import Call
from raftwire.errors import AdminError, Code, ExitCode, LocalError, Outcome, RemoteError, facts_of

_BACKOFF_FIRST_S: Final = 0.01
_BACKOFF_MAX_S: Final = 0.5
_RECONNECT_S: Final = 0.05

GRACE_S: Final = 0.25
"""How long a client waits beyond the deadline that it sent, for the node's own timeout error."""

POLL_STEP_S: Final = 1.0
"""How often ``Poll.left`` is called."""

TRY_ANOTHER_MEMBER: Final = frozenset(
    {
        Code.NOT_LEADER,
        Code.NO_LEADER,
        Code.NO_QUORUM,
        Code.NOT_MEMBER,
        Code.OUTVOTED,
        Code.SHUTTING_DOWN,
    }
)
"""Errors after which another member should be tried."""

_LEADERLESS: Final = frozenset({Code.NO_LEADER, Code.NO_QUORUM})

_PERMANENT_WEIGHT: Final = 1000
"""A permanent error counts as this many failures, so that its endpoint is tried last."""

_ELECTION_S: Final = 2.5
"""With the default settings an election takes less, so a node still without a leader is cut off."""

REFUSAL_S: Final = 3.5
"""With the default settings, a node without a leader has refused a write by then.

Leaving it earlier would turn an outcome that is about to be definite into an unknown one.
"""


class Failover(NamedTuple):
    """The timeouts after which a request leaves a silent node for another one, in seconds."""

    #: The time between two checks.
    step: float
    #: Silence after which the node is pinged.
    ping_after: float
    #: The timeout of the ping.
    ping_timeout: float
    #: A node that answers the ping but has no leader is left after this wait.
    leaderless_after: float
    #: The ping is a linearizable read.
    reads: bool = False


STREAM_FAILOVER: Final = Failover(1.0, 2.0, 2.0, 0.0, reads=True)


@lru_cache(maxsize=64)
def failover_of(timeout: float, rounds: int, writes: bool, scope: Scope) -> Failover:
    """Return the timeouts of a call. They double with each round: all members may just be slow."""
    ping_after = min(max(timeout / 8, 0.15), 0.5) * 2 ** min(rounds, 10)
    if rounds or scope is not Scope.LEADER:
        # Once every member was tried, wait for the node's own error.
        leaderless_after = inf
    elif writes:
        leaderless_after = min(max(REFUSAL_S, timeout / 2), 3 * REFUSAL_S)
    else:
        leaderless_after = min(_ELECTION_S, timeout / 2)
    return Failover(ping_after / 2, ping_after, 2 * ping_after, leaderless_after)


def connect_seconds(left: float, attempts: Attempts | None) -> float:
    """Return how long one endpoint may take to connect and answer the hello."""
    rounds = min(attempts.rounds, 10) if attempts else 0
    return min(max(left / 3, 0.5), 1.5) * 2.0**rounds


def checked_timeout(seconds: float, error: type[Exception] = LocalError) -> float:
    """Return a timeout, or 0 for a negative one. Refuse nan, whose deadline would never pass."""
    if seconds > 0:
        return seconds
    if seconds <= 0:
        return 0.0
    raise error("a timeout is a number of seconds, not nan")


class Attempts:
    """The attempts to get one call answered, up to a deadline on the caller's monotonic clock.

    Args:
        call, deadline: The call, and the time after which it is not retried.
        sockets: The number of endpoints that can answer.
        spare: Further connections that may reach another member through a load balancer.
        retries, no_forward: As ``raftwire.Client``.
        waits_for_start: Wait for a node to listen. A write with an idempotency key always does.
    """

    def __init__(
        self,
        call: Call[Any],
        deadline: float,
        *,
        sockets: int,
        spare: int = 0,
        retries: bool = True,
        no_forward: bool = False,
        waits_for_start: bool = True,
    ) -> None:
        self.deadline = deadline
        #: How often each endpoint has failed this call.
        self.failures: dict[str, int] = {}
        #: An earlier attempt may have been applied, whatever the later ones report.
        self.unknown = False
        self._call = call
        self._retries = retries
        self._reaches_next_leader = call.body == "propose" and not no_forward
        self._waits_for_start = waits_for_start or (call.writes and call.repeatable)
        self.sockets = sockets
        self._spare = spare
        self._backoff = _BACKOFF_FIRST_S
        self._blamed = 0
        # Failures since the last one that may pass, such as a restart or an election.
        self._lasting = 0
        # The last error of a member that is outvoted or removed.
        self._refusal: AdminError | None = None
        # Connections that failed since the last response.
        self._connects = 0
        # The last error of each endpoint that could not be reached.
        self._unreached: dict[str, AdminError] = {}

    @property
    def rounds(self) -> int:
        """How often all members have been tried."""
        return self._blamed // max(self.sockets, 2 if self._spare else 1)

    @property
    def choices(self) -> int:
        """How many connections it takes to try all members."""
        return self.sockets + self._spare

    def blame(self, endpoint: str, error: AdminError) -> None:
        """Note that the next attempt should use another connection."""
        self._blamed += 1
        self._lasting += 1
        if error.code in (Code.NOT_MEMBER, Code.OUTVOTED):
            self._refusal = error
        elif self._may_repeat(error):
            self._lasting = 0
        weight = 1 if error.retryable or error.code in TRY_ANOTHER_MEMBER else _PERMANENT_WEIGHT
        self.failures[endpoint] = self.failures.get(endpoint, 0) + weight

    def after(self, error: AdminError, now: float) -> float:
        """Return how long to wait before the next attempt, seconds; raise if there is none."""
        unknown = error.outcome is Outcome.UNKNOWN
        self.unknown = self.unknown or (unknown and self._call.writes)
        if "socket" in error.details:
            self._unreached[error.details["socket"]] = error
            if not unknown and now < self.deadline and self._may_connect(error):
                # Nothing was sent yet, so trying another member is not a retry.
                self._connects += 1
                return 0.0
        else:
            self._connects = 0
        if not (self._retries and self._may_repeat(error)):
            raise self.final(error)
        delay = max(self._backoff, error.retry_after_ms / 1000)
        self._backoff = min(self._backoff * 2, _BACKOFF_MAX_S)
        if error.code == Code.CONNECT and self.deadline - now > 2 * _RECONNECT_S:
            delay = min(delay, self.deadline - now - _RECONNECT_S)  # The last moments count too.
        if now + delay >= self.deadline:
            raise self.final(error)
        return delay

    def _may_connect(self, error: AdminError) -> bool:
        # One more than there are endpoints: the first may be a connection that died while idle.
        if error.code == Code.CONNECT:
            return self._connects < self.choices
        return self.sockets > 1 and self._connects < self.sockets

    def _may_repeat(self, error: AdminError) -> bool:
        call, others = self._call, self.choices > 1
        may_find_one = others and self._lasting < self.choices
        if error.code == Code.NOT_MEMBER:
            # The node was removed, or has not been added yet.
            return may_find_one and error.outcome is Outcome.NOT_APPLIED
        if error.code == Code.OUTVOTED:
            return may_find_one and (call.repeatable or error.outcome is Outcome.NOT_APPLIED)
        if not error.retryable:
            return False
        if error.code == Code.CONNECT:
            return self._waits_for_start or error.details.get("errno") == "ETIMEDOUT"
        if call.repeatable:
            return True
        if error.code == Code.NOT_LEADER and not (others or self._reaches_next_leader):
            return False
        refused = facts_of(error.code).exit_code in (ExitCode.NO_LEADER, ExitCode.OVERLOADED)
        refused |= error.code == Code.UNSUPPORTED  # The cluster version is being raised.
        return refused and error.outcome is Outcome.NOT_APPLIED

    def final(self, error: AdminError) -> AdminError:
        """Return the error of all attempts together."""
        if self._refusal is not None and error.code == Code.CONNECT and self._may_repeat(error):
            error = self._refusal  # An advertised address may never be reachable.
        elif "socket" in error.details and len(self._unreached) > 1:
            # A refused certificate is more informative than a member that is down.
            lasting = (one for one in self._unreached.values() if not one.retryable)
            cause = error if error.outcome is Outcome.UNKNOWN else next(lasting, error)
            error = AdminError(
                cause.code,
                "; ".join(one.message for one in self._unreached.values()),
                hint=cause.hint,
                outcome=error.outcome,
                retryable=error.retryable,
                details={"sockets": " ".join(self._unreached)},
            )
        if error.code == Code.OUTVOTED and self._lasting < min(self._blamed, self.choices):
            error = copy(error)
            error.retryable = True  # Another member has only been down, or without a leader.
        return after_unknown(error) if self.unknown else error


def is_closed(error: AdminError) -> bool:
    """Return whether the program has closed its own node, which no supervisor restarts."""
    return error.code == Code.SHUTTING_DOWN and error.details.get("reason") == "closed"


def after_unknown(error: AdminError) -> AdminError:
    """Return the error of a last attempt, if an earlier one may have been applied."""
    if error.outcome is Outcome.UNKNOWN:
        return error
    return AdminError(
        Code.CANCELLED if error.code == Code.CANCELLED else Code.TIMEOUT_UNKNOWN,
        f"the outcome of an earlier attempt is unknown; the last one failed: {error.message}",
        outcome=Outcome.UNKNOWN,
        details={**error.details, "last_code": error.code},
    )


class StreamAttempts:
    """The attempts of one stream: whether and when it opens another connection.

    At its start a stream is retried like any request. Later, when its connection ends, it resumes
    after the last response if another connection works within ``resume_timeout``.

    Args:
        begin: Returns new attempts to open the stream.
        resumable: Another connection can continue the stream.
        has_choice: Another connection may reach another member.
        resume_timeout: Seconds; see above.
        persistent: Once the stream has begun, only ``timeout`` limits the wait for a member.
        timeout: The longest wait for the next item, over all connections; None: no limit.
        has_begun: The first connection resumes the stream already.
    """

    def __init__(
        self,
        begin: Callable[[], Attempts],
        *,
        resumable: bool,
        has_choice: bool,
        resume_timeout: float,
        persistent: bool,
        timeout: float | None,
        has_begun: bool = False,
    ) -> None:
        self.attempts = begin()
        self.timeout = timeout and checked_timeout(timeout)
        #: When the wait for the next item ends.
        self.deadline = inf
        #: When the last connection was opened.
        self.tried_at = 0.0
        self._begin = begin
        self._resumable = resumable
        self._ends = {Code.CONNECT, Code.SHUTTING_DOWN, *(TRY_ANOTHER_MEMBER if has_choice else ())}
        self._resume_timeout = resume_timeout
        self._persistent = persistent
        self._pause = _RECONNECT_S
        self._answered = self._lost = has_begun
        self._node = 0
        # The error of a node that was removed, and the deadline for finding another member.
        self._removed: tuple[AdminError, float] | None = None
        # The error before the latest pause; the last attempt may be too short to get it again.
        self._cause: AdminError | None = None
        # Connections that have failed since any other error.
        self._connects = 0
        # Errors since the last response, or the last error that may pass.
        self._lasting = 0
        self.delivered()

    def answered(self, node: int = 0) -> None:
        """Note that the current connection works, and which node it leads to."""
        if node != self._node:
            self._node, self._removed = node, None
        self._answered, self._lost, self._pause = True, False, _RECONNECT_S
        self._cause, self._lasting = None, 0

    def delivered(self) -> None:
        """Restart the timeout, because the reader has received an item."""
        if self.timeout is not None:
            self.deadline = monotonic() + self.timeout + GRACE_S

    def page_timeout(self, call: Call[Any]) -> float | None:
        """Return the timeout of a page that is read during the wait for the next item."""
        if self.timeout is None:
            return None
        if (left := self.deadline - GRACE_S - monotonic()) <= 0:
            raise timed_out(call, self.timeout)
        return max(left, GRACE_S)

    def after(self, error: AdminError, now: float) -> float:
        """Return how long to wait before the next connection, seconds; raise if there is none."""
        if now >= self.deadline:
            raise self._cause_of(error, now)
        delay = self._delay_after(error, now)
        self._connects = self._connects + 1 if error.code == Code.CONNECT else 0
        # A missing leader stays the cause until the member that has reported it is down too.
        is_leaderless = self._cause is not None and self._cause.code in _LEADERLESS
        keeps_cause = is_leaderless and 0 < self._connects < self.attempts.sockets
        if delay > 0 and not keeps_cause:  # Without a delay, another member is tried at once.
            self._cause = error
        return delay

    def _cause_of(self, last: AdminError, now: float) -> AdminError:
        """Return the error with which the timeout ends."""
        cause = self._cause
        if cause is None or last.code not in (Code.TIMEOUT, Code.CONNECT):
            return last
        # A node holds a request for a while before it reports that there is no leader.
        is_leaderless = cause.code in _LEADERLESS and not self._answered
        return cause if is_leaderless or now - self.tried_at < _RECONNECT_S else last

    def _delay_after(self, error: AdminError, now: float) -> float:
        if error.code == Code.NOT_MEMBER and self._removed is None:
            self._removed = error, now + self._resume_timeout
        if self._removed is not None and now >= self._removed[1]:
            raise self._removed[0]  # It will not come back.
        if self._answered:
            ended = error.code in self._ends
            if not self._resumable or not (ended or self._lost):
                raise error
            if self._lost and now >= self.attempts.deadline and is_closed(error):
                raise error
            self._lasting = 0 if error.retryable else self._lasting + 1
            has_others = error.code == Code.OUTVOTED and self._lasting < self.attempts.choices
            persists = self._persistent and (error.retryable or has_others)
            began_again = persists and now >= self.attempts.deadline
            if not self._lost or began_again or now - self.tried_at > self._resume_timeout:
                self._lost, self.attempts = True, self._begin()
            if persists:
                pause, self._pause = self._pause, min(2 * self._pause, _BACKOFF_MAX_S)
                return min(pause, self.deadline - now)
            if ended and now + _RECONNECT_S < self.attempts.deadline:
                return _RECONNECT_S
        return min(self.attempts.after(error, now), self.deadline - now)


def timed_out(call: Call[Any], timeout_s: float) -> AdminError:
    """Return the error of a request that was sent and not answered in time."""
    if call.writes:
        return AdminError(
            Code.TIMEOUT_UNKNOWN,
            f"no answer within {timeout_s:g} s: it may or may not have been applied",
        )
    return AdminError(Code.TIMEOUT, f"no answer within {timeout_s:g} s")


def not_taken(path: str) -> AdminError:
    """Return the error of a request that could not be sent as a whole; it has no effect."""
    message = f"{path} did not take the whole request in time"
    return AdminError(Code.TIMEOUT, message, details={"socket": path})


def not_resolved(endpoint: str) -> AdminError:
    """Return the error of a lookup that has outlasted an attempt; later attempts wait longer."""
    return AdminError(
        Code.CONNECT,
        f"{endpoint}: the host name does not resolve: the resolver did not answer in time",
        hint="check this host's name servers, or raise the timeout",
        details={"socket": endpoint, "errno": "ETIMEDOUT"},
    )


def not_greeted(endpoint: str) -> AdminError:
    """Return the error of a connection on which the client's hello was not answered."""
    other = "the port needs https://" if endpoint.startswith("http:") else "this is another service"
    return AdminError(
        Code.CONNECT,
        f"{endpoint} does not answer: the node is suspended, overloaded or cut off, or {other}",
        hint="check the address, and that this program was not stalled itself; see `raftctl doctor`"
        " on the node's host",
        details={"socket": endpoint, "errno": "ETIMEDOUT"},
    )


def abandoned(call: Call[Any], why: AdminError) -> AdminError:
    """Return the error of a request that was sent, and whose node is given up."""
    if not call.writes:
        return why
    message = f"{why.message}: the request may or may not have been applied"
    return AdminError(Code.CONNECTION_LOST_UNKNOWN, message, details=why.details)


def wrong_answer(call: Call[Any], error: RemoteError) -> AdminError:
    """Return the error of a request whose response breaks the protocol."""
    return AdminError(
        Code.INTERNAL,
        str(error),
        hint="use versions of raftd and this client that share a protocol",
        outcome=Outcome.UNKNOWN if call.writes else Outcome.NOT_APPLIED,
    )


def connection_lost(
    call: Call[Any], path: str, *, sent: bool = True, refusal: AdminError | None = None
) -> AdminError:
    """Return the error of a request whose connection ended before its response.

    ``sent`` says whether the node may have received the whole request. ``refusal`` is the error
    with which the node closed the connection.
    """
    if refusal is not None and refusal.outcome is Outcome.NOT_APPLIED:
        refusal.details["socket"] = path
        return refusal
    because = f" ({refusal.message})" if refusal else ""
    if sent and call.writes:
        return AdminError(
            Code.CONNECTION_LOST_UNKNOWN,
            f"{path} closed the connection after it got the request{because}: "
            "it may or may not have been applied",
            details={"socket": path},
        )
    # A request that changes nothing may be sent again, even if the node received it.
    return AdminError(
        Code.CONNECT,
        f"{path} closed the connection before it answered{because}",
        details={"socket": path},
    )
