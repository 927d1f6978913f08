"""The connections of one port, in any protocol, and the limits that they share.

When all places are taken, a new connection replaces one of the client that has the most, so no
client can keep others out. Failing that, its protocol tells it the limit. Each connection has a
deadline, and a share of the port's memory.
"""

import asyncio
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final, cast

from raftd.consensus.pending import over_limit
from raftd.service.capacity import SLICE_BYTES, Capacity
from raftd.transport.dial import tune
from raftd.transport.tcp import acknowledged_if_sending
from raftd.transport.tls import Admission, Security, SecurityError
from raftwire.errors import AdminError
from raftwire.limits import KIB, MIB

HTTP1: Final = "http/1.1"
HTTP2: Final = "h2"
RAFTWIRE: Final = "raftwire"
"""The protocols of a port, by their names in ALPN. HTTP/1.1 is preferred, so curl keeps JSON."""

_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0"

_NOTICE_SECONDS: Final = 0.1
"""Time in which the notice to an idle client leaves, before its connection is aborted."""

_STEP_BYTES_MAX: Final = 8 * MIB
"""The most that one connection writes in a step, while answers pile up."""

_RECENT_SECONDS: Final = 1.0
"""A client may not have read an answer that is younger than this."""
_LINGER_POLL_SECONDS: Final = 0.01


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of a server's clients; times are in seconds."""

    connections: int = 64  # Of a server with a capacity of its own.
    head_bytes: int = 8 * KIB
    body_bytes: int = 0
    request: float = 5.0  # From the first byte of a request, or the connection, to its body.
    stall: float = 5.0  # For the next KiB of a body, or its end.
    idle: float = 15.0  # Between two requests.
    grace: float = 0.0  # A connection that has been idle for less counts as busy in an eviction.
    write: float = 10.0  # For the client to read more of its queued answers.
    held_bytes: int = 128 * MIB  # Of requests and answers in flight, of all clients together.


class ConnectionPool:
    """The connections of a port.

    Args:
        no_place: Returns the bytes for a client of HTTP/1.1 that is not admitted.

    Attributes:
        protocols: The factory of each protocol, by its name. A `Connection` passes all calls of the
            transport on to its protocol, beginning with ``connection_made``.
        held: Bytes of requests and answers in flight on all connections.
        refused: The connections that are only told why they have no place, oldest first.
    """

    def __init__(
        self,
        limits: Limits,
        security: Security,
        capacity: Capacity,
        no_place: Callable[[AdminError], bytes],
    ) -> None:
        self.limits, self.security, self.no_place = limits, security, no_place
        self._capacity = capacity
        self.protocols: dict[str, Callable[[Connection], asyncio.Protocol]] = {}
        self.held = 0
        self.refused: dict[Connection, None] = {}
        self._by_client: dict[object, dict[Connection, None]] = {}

    def _admitted(self) -> list["Connection"]:
        return [one for connections in self._by_client.values() for one in connections]

    def admit(self, connection: "Connection", descriptor: int) -> AdminError | None:
        """Add a connection, if need be in place of another; or return why there is no place."""
        capacity = self._capacity
        refusal = capacity.take(connection, descriptor)
        if refusal is not None and self._evict_for(connection, refusal):
            # If its descriptor is too high it is refused again, but the next one gets a lower.
            refusal = capacity.take(connection, descriptor)
        if refusal is not None:
            capacity.over.note(refusal, connection.host)
            self.refused[connection] = None
            return refusal
        self._by_client.setdefault(connection.client, {})[connection] = None
        connection.admitted = True
        return None

    def _evict_for(self, connection: "Connection", refusal: AdminError) -> bool:
        """Close a connection of the client with the most: a busy one only if that is fairer."""
        most = max(self._by_client.values(), key=len, default=None)
        if most is None:
            return False
        evicted = min(most, key=lambda one: (one.busy, one.idle_since))
        in_use = evicted.busy or connection.idle_since - evicted.idle_since < self.limits.grace
        if in_use and len(most) < len(self._by_client.get(connection.client, ())) + 2:
            return False
        self._capacity.over.note(refusal, evicted.host, "closed")
        if evicted.busy:
            evicted.abort()
        else:
            evicted.dismiss()
        self.forget(evicted)
        return True

    def free_memory(self) -> None:
        """Abort the connections that have held memory the longest, until the limit is met."""
        while self.held > (most := self.limits.held_bytes):
            holders = (one for one in self._admitted() if one.held)
            slowest = min(holders, key=lambda one: one.held_since)
            words = f"requests and answers in flight take {self.held} bytes"
            error = over_limit("held_bytes", self.held, most, words)
            self._capacity.over.note(error, slowest.host, "closed")
            slowest.abort()
            self.forget(slowest)

    def forget(self, connection: "Connection") -> None:
        """Remove a connection that is closed or aborted."""
        self.refused.pop(connection, None)
        if connection.admitted:
            connection.admitted = False
            self._capacity.release(connection)
            self.held -= connection.held
            others = self._by_client[connection.client]
            del others[connection]
            if not others:
                del self._by_client[connection.client]

    def wind_down(self) -> None:
        """Tell the clients whose protocol can say so that the server will close."""
        for connection in self._admitted():
            if connection.on_wind_down is not None:
                connection.on_wind_down()

    def close(self) -> None:
        """Shut down all connections."""
        for connection in (*self._admitted(), *self.refused):
            connection.shut_down()

    async def wait_closed(self, seconds: float) -> None:
        """Wait up to ``seconds`` for the clients with recent answers to close; then abort all.

        The process is about to end. That drops the output that is still queued, and a client that
        writes to a closed socket gets a reset, which drops the answers that it has not read.
        """
        loop = asyncio.get_running_loop()
        now = loop.time()
        recent = [c for c in self._admitted() if c.busy or now - c.idle_since < _RECENT_SECONDS]
        try:
            while loop.time() < now + seconds and any(c.admitted for c in recent):  # noqa: ASYNC110
                await asyncio.sleep(_LINGER_POLL_SECONDS)
        finally:
            for connection in (*self._admitted(), *self.refused):
                connection.dismiss()  # HTTP/2 says which calls the client may repeat elsewhere.
                connection.abort()


class Connection(asyncio.Protocol):
    """One client's connection. It is closed when its certificate expires or its CA is replaced.

    Attributes:
        host: The client's IP address.
        certificate: As from ``getpeercert``; None without TLS.
        refusal: Why it has no place, which its protocol tells the client; None if it has one.
        busy: Whether requests are in flight. Idle connections are evicted first.
        held: Bytes of its requests and answers in flight; it has held some since ``held_since``.
        on_idle: Called before the connection is dismissed, to tell the client.
        on_wind_down: Called when the server will close soon.
        on_shutdown: Called when the server closes; by default the connection is aborted.
    """

    transport: asyncio.Transport

    def __init__(self, pool: ConnectionPool, host: str = "") -> None:
        self._pool, self.limits, self.host = pool, pool.limits, host
        self._loop = asyncio.get_running_loop()
        self.certificate: Mapping[str, Any] | None = None
        self.admitted = self.busy = False
        self.refusal: AdminError | None = None
        self._acknowledged = 0  # Bytes that the client had taken when a deadline last passed.
        self.idle_since = self._loop.time()
        self.held, self.held_since = 0, 0.0
        self.on_idle: Callable[[], None] | None = None
        self.on_wind_down: Callable[[], None] | None = None
        self.on_shutdown: Callable[[], None] | None = None
        self._protocol: asyncio.Protocol | None = None
        self._first_bytes = b""
        self._admission: Admission | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._refusal_timer: asyncio.TimerHandle | None = None
        self._deadline = self._timer_due = math.inf

    @property
    def client(self) -> object:
        """The names in its certificate; its host without one."""
        return self.certificate.get("subjectAltName") if self.certificate else self.host

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        pool, self._socket = self._pool, transport.get_extra_info("socket")
        tune(transport, self.limits.write)  # To notice a client whose host is gone.
        tls = transport.get_extra_info("ssl_object")
        name = HTTP1
        if tls is not None:
            self.transport.set_write_buffer_limits(high=SLICE_BYTES)
            self.certificate = tls.getpeercert()
            name = tls.selected_alpn_protocol() or HTTP1
        self.refusal = pool.admit(self, self._socket.fileno())
        self.abort_after(self.limits.request)
        if self.refusal is not None:
            # Not a deadline, which its protocol would move.
            self._refusal_timer = self._loop.call_later(self.limits.request, self.dismiss)
        if tls is not None:
            try:
                self._admission = pool.security.admit_client(transport, lambda _: self.abort())
            except SecurityError:  # The files have changed since the handshake began.
                self.abort()
                return
            self._start_protocol(name)

    def _start_protocol(self, name: str) -> asyncio.Protocol:
        if name == HTTP1 and self.refusal is not None:
            self._protocol = _LastAnswer(self.transport, self._pool.no_place(self.refusal))
            return self._protocol
        if name != HTTP1:
            self.mark_busy()  # The other protocols set their own deadlines.
        protocol = self._protocol = self._pool.protocols[name](self)
        protocol.connection_made(self.transport)
        return protocol

    def data_received(self, data: bytes) -> None:
        protocol = self._protocol
        if protocol is None:
            if self.transport.is_closing():
                return
            data, self._first_bytes = self._first_bytes + data, b""
            name = _protocol_of(data)
            if name is None:
                self._first_bytes = data
                return
            protocol = self._start_protocol(name if name in self._pool.protocols else HTTP1)
        protocol.data_received(data)

    def eof_received(self) -> bool | None:
        return self._protocol is not None and self._protocol.eof_received()

    def pause_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.pause_writing()

    def resume_writing(self) -> None:
        if self._protocol is not None:
            self._protocol.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        if self._admission is not None:
            self._pool.security.forget(self._admission)
        self._pool.forget(self)
        if self._refusal_timer is not None:
            self._refusal_timer.cancel()
        protocol, self._protocol = self._protocol, None
        self.on_idle = self.on_wind_down = self.on_shutdown = None
        if protocol is not None:
            protocol.connection_lost(exc)
        self._set_timer(math.inf)

    def hold(self, size: int) -> None:
        """Note that requests and answers of this client take ``size`` bytes more, or less."""
        if self.admitted:
            if not self.held:
                self.held_since = self._loop.time()
            self.held += size
            pool = self._pool
            pool.held += size
            if pool.held > self.limits.held_bytes:
                pool.free_memory()

    def writes_on(self, written: int) -> bool:
        """Return whether to go on writing in a step that has written so many bytes.

        Answers can be made faster than short steps write them. They would pile up, and clients
        that read as fast as they can would be closed as the slowest.
        """
        return written < _STEP_BYTES_MAX and self._pool.held > self.limits.held_bytes // 4

    def mark_busy(self) -> None:
        """Note that the client waits for the server, and so has no deadline."""
        self.busy, self._deadline = True, math.inf

    def mark_idle(self) -> None:
        """Note that all requests are answered: the client must send another in time."""
        self.busy = False
        self.idle_since = self._loop.time()
        self._deadline = self.idle_since + self.limits.idle
        if self._deadline < self._timer_due:
            self._set_timer(self._deadline)

    def shut_down(self) -> None:
        """End the connection because the server closes."""
        (self.on_shutdown or self.abort)()

    def dismiss(self) -> None:
        """End a connection without requests, whose time is up or whose place is needed."""
        if self.on_idle is None or self.transport.is_closing():
            self.abort()
        else:
            self.on_idle()
            self.abort_after(_NOTICE_SECONDS)

    def close(self) -> None:
        """Close once the client has read everything; abort if it reads too slowly."""
        if not self.transport.is_closing():
            self.transport.close()
            self.abort_after(self.limits.write)

    def abort(self) -> None:
        """Close at once."""
        self.transport.abort()

    def abort_after(self, seconds: float) -> None:
        """Set the deadline. It moves with each request, so the timer follows it lazily."""
        self._deadline = self._loop.time() + seconds
        if self._deadline < self._timer_due:
            self._set_timer(self._deadline)

    def _set_timer(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due = when
        self._timer = None if when == math.inf else self._loop.call_at(when, self._timer_fired)

    def _timer_fired(self) -> None:
        if self._deadline > self._timer_due:
            self._set_timer(self._deadline)
        elif self._still_reads():
            self._deadline = self._loop.time() + self.limits.write
            self._set_timer(self._deadline)
        elif self.busy:
            self.abort()
        else:
            self._set_timer(math.inf)
            self.dismiss()

    def _still_reads(self) -> bool:
        """Return whether the client is taking answers from the kernel, whose buffer is large."""
        if not self.admitted:
            return False
        before = self._acknowledged
        self._acknowledged = acknowledged_if_sending(self._socket) or before
        return self._acknowledged != before


class _LastAnswer(asyncio.Protocol):
    """Answers the first bytes of HTTP/1.1, and drops the rest; a reset could lose the answer."""

    def __init__(self, transport: asyncio.Transport, answer: bytes) -> None:
        self._transport, self._answer = transport, answer

    def data_received(self, data: bytes) -> None:
        if self._answer and not self._transport.is_closing():
            self._transport.write(self._answer)
            self._answer = b""
            if self._transport.can_write_eof():
                self._transport.write_eof()


def _protocol_of(first_bytes: bytes) -> str | None:
    """Return the protocol of a connection without TLS; None if more bytes are needed to tell."""
    if first_bytes.startswith(b"\x00"):  # The length of a frame: less than 16 MiB.
        return RAFTWIRE
    if first_bytes.startswith(_HTTP2_PREFACE):
        return HTTP2
    return None if _HTTP2_PREFACE.startswith(first_bytes) else HTTP1
