"""The settings and the retry policy that the blocking and the asyncio client share."""

from __future__ import annotations

import os
from collections.abc import Sequence
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Self

from raftwire._transport._attempts import (
    GRACE_S,
    REFUSAL_S,
    STREAM_FAILOVER,
    TRY_ANOTHER_MEMBER,
    Attempts,
    Failover,
    StreamAttempts,
    checked_timeout,
    connect_seconds,
    failover_of,
    is_closed,
    wrong_answer,
)
from raftwire._transport._channel import Channel
from raftwire._transport._route import Route, Scope, scope_of
from raftwire.admin import Call, Response, Stream
from raftwire.endpoints import SocketPath, is_url, listed, parse_url
from raftwire.errors import AdminError, Code, LocalError, Outcome, RemoteError
from raftwire.limits import REQUEST_TIMEOUT_MS

if TYPE_CHECKING:
    from ssl import SSLContext

    from raftwire._transport._tls import Certificates

_PAGE_RETRY_S: Final = 0.2

_STREAM_FAILOVER_S: Final = (
    STREAM_FAILOVER.ping_after + STREAM_FAILOVER.ping_timeout + STREAM_FAILOVER.step
)
"""The longest time that a stream takes to leave a silent node."""


class BaseClient:
    """The endpoints of a client, and its settings: see ``raftwire.Client``."""

    def __init__(
        self,
        *sockets: SocketPath | Sequence[SocketPath],
        timeout: float = REQUEST_TIMEOUT_MS / 1000,
        no_forward: bool = False,
        retries: bool = True,
        cacert: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
        ssl_context: SSLContext | None = None,
        cluster_id: str = "",
        discover: bool = True,
    ) -> None:
        self.sockets = listed(sockets)
        self.timeout = timeout
        self.no_forward = no_forward
        self.retries = retries
        self.waits_for_restarts = True
        self.last: Response | None = None
        files = [None if path is None else os.fspath(path) for path in (cacert, cert, key)]
        self._certificates = _certificates(self.sockets, files, ssl_context)
        self._route = Route(self.sockets, cluster_id, discover=discover)
        self._start()

    def _start(self) -> None:
        """Initialize the subclass's connection state."""

    @classmethod
    def like(cls, other: BaseClient, *, timeout: float | None = None) -> Self:
        """Return a client with the endpoints, certificates and settings of another one."""
        client = cls.__new__(cls)
        client.sockets = list(other.sockets)
        client.timeout = other.timeout if timeout is None else timeout
        client.no_forward, client.retries, client.last = other.no_forward, other.retries, None
        client.waits_for_restarts = other.waits_for_restarts
        client._certificates = other._certificates
        route = other._route
        cluster_id = route.cluster_id if route.checks_cluster else ""
        client._route = Route(client.sockets, cluster_id, discover=route.discovers)
        client._start()
        return client

    # ---- attempts --------------------------------------------------------------------------------

    def _attempts(self, call: Call[Any], deadline: float | None = None) -> Attempts:
        """Return the attempts to get a call answered; by default within the client's timeout."""
        route, scope = self._route, scope_of(call)
        # A new client that asks about a node is a probe: that none runs is its answer.
        is_probe = scope is Scope.NODE and self.last is None and call.body != "wait"
        return Attempts(
            call,
            monotonic() + self.timeout if deadline is None else deadline,
            sockets=len(route.endpoints(scope)),
            spare=route.spare_tries,
            retries=self.retries,
            no_forward=self.no_forward,
            waits_for_start=self.waits_for_restarts and not is_probe,
        )

    def _delay_after(self, stream: Stream[Any], error: AdminError) -> float:
        """Return the seconds after which a stream continues despite an error; else raise that."""
        if stream.recovers(error):
            return 0.0
        # A stream that has begun outlasts an outage also while it reads pages again.
        is_persistent = stream.has_begun and self.retries and stream.call.timeout is None
        if stream.paged and is_persistent and error.retryable and not is_closed(error):
            return _PAGE_RETRY_S
        raise error

    def _stream_attempts(
        self, stream: Stream[Any], earlier: StreamAttempts | None
    ) -> StreamAttempts:
        """Return the attempts of a stream, whose wait for an item may have begun in ``earlier``."""
        timeout = stream.call.timeout
        # A longer timeout of the stream's own also covers the wait for a member.
        seconds = max(self.timeout, timeout) if timeout and self.retries else self.timeout
        reading = StreamAttempts(
            lambda: self._attempts(stream.call, monotonic() + seconds),
            resumable=stream.resumable,
            has_choice=self._route.has_choice,
            resume_timeout=checked_timeout(self.timeout),
            persistent=stream.endless and self.retries,
            has_begun=stream.has_begun and self.retries,
            timeout=self.timeout if timeout is None and not stream.endless else timeout,
        )
        if earlier is not None:
            # With no time to connect, the timeout would be reported as a failure of the node.
            reading.deadline = max(earlier.deadline, monotonic() + GRACE_S)
        return reading

    def _failover(
        self, call: Call[Any], scope: Scope, timeout: float, attempts: Attempts | None
    ) -> Failover | None:
        """Return when a call leaves a silent node for another one; None: it does not."""
        if not (call.repeatable and self.retries and self._route.has_choice):
            return None
        rounds = attempts.rounds if attempts else 0
        return failover_of(timeout, rounds, call.writes, scope)

    def _stream_failover(self, *, resumable: bool = True) -> Failover | None:
        return STREAM_FAILOVER if resumable and self._route.has_choice else None

    def _opening_failover(self, stream: Stream[Any], reading: StreamAttempts) -> Failover | None:
        """Return the failover until a stream's first response: a call's, if time is short."""
        usual, timeout = self._stream_failover(resumable=stream.resumable), reading.timeout
        if usual is None or timeout is None or timeout >= _STREAM_FAILOVER_S:
            return usual
        quick = self._failover(stream.call, Scope.MEMBER, timeout, reading.attempts)
        # A member without data answers pings, and holds the request for the whole timeout.
        return quick._replace(leaderless_after=REFUSAL_S) if quick else usual

    def _connect_by(self, deadline: float, attempts: Attempts | None) -> float:
        """Return when an endpoint that has not answered the hello is given up."""
        if not self._route.has_choice:
            return deadline
        now = monotonic()
        return min(deadline, now + connect_seconds(deadline - now, attempts))

    def _channel(self, endpoint: str) -> Channel:
        return Channel(endpoint, self._route, self._certificates)

    def _result(self, call: Call[Any], response: Response, channel: Channel) -> Any:
        """Return the result in a response, or raise its error."""
        self.last = response
        route = self._route
        if route.discovers and response.leader != route.leader:
            route.note_leader(response)
        try:
            return call.read(response)
        except RemoteError as error:
            raise wrong_answer(call, error) from None
        except AdminError as error:
            raise channel.unless_renewed(error) from None

    def _should_fail_over(self, error: AdminError, scope: Scope) -> bool:
        """Return whether another connection is more likely to succeed than the one that failed."""
        if "socket" in error.details:
            return True
        if not self._route.has_choice:
            return False
        timed_out = error.code == Code.TIMEOUT or error.outcome is Outcome.UNKNOWN
        return error.code in TRY_ANOTHER_MEMBER or (timed_out and scope is Scope.LEADER)


def _certificates(
    endpoints: list[str], files: list[str | None], context: SSLContext | None
) -> Certificates | None:
    """Return the certificates for ``https`` endpoints; None if there are no such endpoints."""
    secure = {url: parse_url(url).secure for url in endpoints if is_url(url)}
    plain = [url for url in secure if not secure[url]]
    if plain and (any(files) or context is not None):
        raise LocalError(
            f"{plain[0]} would not use the certificates: write https://, or give no certificates"
        )
    if len(plain) == len(secure):
        return None
    from raftwire._transport._tls import Certificates

    cacert, cert, key = files
    return Certificates(cacert, cert, key, context)
