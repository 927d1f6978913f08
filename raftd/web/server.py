"""An HTTP/1.1 server on the node's event loop: a stalled loop must not look alive to a probe.

A port can serve other protocols too (`HttpServer.protocols`). With TLS, ALPN chooses one; without,
the first bytes do.

httptools parses, with the strict parser of Node.js. This module bounds what a client can take:
connections, the size of a request, the time for each step of it, and the memory for requests and
answers in flight. When all connections are taken, a new one takes the place of one of the
client that has the most of them, so no client can keep others out.
"""

import asyncio
import math
import socket
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final, NamedTuple, cast

import httptools

from raftd.telemetry.logger import Log
from raftd.transport.dial import tune
from raftd.transport.inbound import listen
from raftd.transport.tls import PLAINTEXT, Admission, Security, SecurityError
from raftwire.limits import KIB, MIB

HTTP1: Final = "http/1.1"
HTTP2: Final = "h2"
RAFTWIRE: Final = "raftwire"
"""The protocols of a port, by their names in ALPN. HTTP/1.1 is preferred, so curl keeps JSON."""

_HTTP2_PREFACE: Final = b"PRI * HTTP/2.0"
_FRAMING: Final = ("content-length", "transfer-encoding")
_PIPELINED_MAX: Final = 16
_CHUNKS_MAX: Final = 5000
"""Of one body: each takes time, whatever its size."""
_WRITE_BYTES: Final = 64 * KIB
"""What is written in one step: TLS encrypts it while other work waits."""
_COMMON: Final = {
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
}


@dataclass(slots=True)
class Request:
    """A request; header names are in lower case, the certificate is as from ``getpeercert``.

    ``session`` is shared by the requests of one connection: the handler may keep things in it.
    """

    method: str = ""
    path: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | bytearray = b""
    certificate: Mapping[str, Any] | None = None
    keep_alive: bool = False
    version: str = "1.1"
    session: dict[str, Any] = field(default_factory=dict)


class Answer(NamedTuple):
    """What is sent back; a body that is not known yet is sent chunk by chunk."""

    status: int
    body: bytes | bytearray | AsyncGenerator[bytes]
    kind: str = "text/plain; charset=utf-8"
    headers: Mapping[str, str] = {}


@dataclass(frozen=True, slots=True)
class Limits:
    """What a server lets its clients take; times in seconds."""

    connections: int = 64
    head_bytes: int = 8 * KIB
    body_bytes: int = 0
    request: float = 5.0  # From the first byte of a request, or the connection, to its last.
    body_rate: int = 4 * KIB  # So many bytes of a body earn its client another second.
    idle: float = 15.0  # Between two requests.
    write: float = 10.0  # For the client to read the next of what is queued for it.
    held_bytes: int = 128 * MIB  # Of requests and answers in flight, of all clients together.


class Pending(ABC):
    """An answer that needs no task: whoever makes it calls ``reply`` later, once."""

    reply: Callable[[Answer], None]
    """Set by the server, before the event loop runs anything else."""

    waits = False
    """It may wait without end, so a client that closes its side of the connection has left."""

    @abstractmethod
    def cancel(self) -> None:
        """Note that the client is gone."""


Handler = Callable[[Request], Answer | Pending | Awaitable[Answer]]


class HttpServer:
    """Listens, and has ``handle`` answer every request; over TLS if ``security`` has clients'.

    Attributes:
        protocols: What serves a connection, by the name of its protocol. Add to it before
            `listen`. The `Connection` passes all calls of the transport on to that protocol,
            beginning with ``connection_made``.
    """

    def __init__(
        self, handle: Handler, limits: Limits, log: Log, security: Security = PLAINTEXT
    ) -> None:
        self.protocols: dict[str, Callable[[Connection], asyncio.Protocol]] = {HTTP1: _Http1}
        self.handle = handle
        self.security = security
        self.limits = limits
        self.log = log
        self._connections: dict[Connection, None] = {}
        self._held = 0
        self._accepting: list[asyncio.Task[None]] = []
        self._handshakes: dict[asyncio.Task[None], None] = {}

    async def listen(self, address: str) -> None:
        """Listen on ``host:port``; raises OSError if the address cannot be bound."""
        self._accepting = await listen(address, self._accepted)

    def _accepted(self, sock: socket.socket, _: object) -> None:
        if len(self._handshakes) >= self.limits.connections:
            # The oldest, which says nothing, makes room.
            next(iter(self._handshakes)).cancel()
        task = asyncio.get_running_loop().create_task(self._shake_hands(sock), name="handshake")
        self._handshakes[task] = None
        task.add_done_callback(self._handshakes.pop)

    async def _shake_hands(self, sock: socket.socket) -> None:
        """Shake hands with a client, if that is wanted, and serve it."""
        context = self.security.clients
        if context is not None:
            context.set_alpn_protocols(list(self.protocols))  # A reload makes a new context.
        try:
            await self.security.accept_client(sock, lambda: Connection(self), self.limits.request)
        except OSError:
            sock.close()
        except asyncio.CancelledError:
            sock.close()
            raise

    def admit(self, connection: "Connection") -> bool:
        """Take in a connection, if need be in the place of another, best of one that is silent."""
        if len(self._connections) >= self.limits.connections:
            most = Counter(one.client for one in self._connections).most_common(1)[0][0]
            # In the order in which they fell silent.
            its = [one for one in self._connections if one.client == most]
            found = next((one for one in its if not one.busy), its[0])
            if found.busy and most == connection.client:
                return False
            found.abort()
            self.forget(found)
        self._connections[connection] = None
        return True

    def silent(self, connection: "Connection") -> None:
        """A connection has been answered and waits: it is now the last to be closed."""
        if connection in self._connections:
            del self._connections[connection]
            self._connections[connection] = None

    def hold(self, connection: "Connection", size: int) -> None:
        """Note that a client's requests and answers take ``size`` bytes more.

        If all together take too much, the client that has taken its time the longest is cut off.
        """
        if connection not in self._connections:
            return
        if not connection.held:
            connection.held_since = asyncio.get_running_loop().time()
        connection.held += size
        self._held += size
        while self._held > self.limits.held_bytes:
            holders = (one for one in self._connections if one.held)
            slowest = min(holders, key=lambda one: one.held_since)
            slowest.abort()
            self.forget(slowest)

    def forget(self, connection: "Connection") -> None:
        if connection in self._connections:
            del self._connections[connection]
            self._held -= connection.held

    def close(self) -> None:
        for task in (*self._accepting, *self._handshakes):
            task.cancel()
        for connection in list(self._connections):
            connection.shut_down()


class Connection(asyncio.Protocol):
    """One admitted client, in whatever protocol: its certificate, deadline and share of memory.

    It is closed when its certificate expires or its CA is replaced.

    Attributes:
        certificate: As from ``getpeercert``; None without TLS.
        busy: Whether requests are in flight. Idle connections make room for new ones first.
        on_shutdown: Called when the server closes; by default it cuts the client off.
    """

    transport: asyncio.Transport

    def __init__(self, server: HttpServer) -> None:
        self.server = server
        self.certificate: Mapping[str, Any] | None = None
        self.busy = False
        self.on_shutdown: Callable[[], None] | None = None
        self.held, self.held_since = 0, 0.0
        """Bytes of requests and answers in flight, and since when there are any."""
        self._loop = asyncio.get_running_loop()
        self._protocol: asyncio.Protocol | None = None
        self._first_bytes = b""
        self._admission: Admission | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._deadline = self._timer_due = math.inf

    @property
    def client(self) -> object:
        """The names in its certificate; None: there is none."""
        return self.certificate and self.certificate.get("subjectAltName")

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        server = self.server
        tune(transport, server.limits.write)  # A client whose host is gone says nothing.
        tls = transport.get_extra_info("ssl_object")
        name = HTTP1
        if tls is not None:
            self.certificate = tls.getpeercert()
            name = tls.selected_alpn_protocol() or HTTP1
        if not server.admit(self):
            if name == HTTP1:
                refusal = b"too many connections\n"
                self.transport.write(_head(Answer(503, refusal), close=True) + refusal)
            self.close()
            return
        self.abort_after(server.limits.request)
        if tls is not None:
            try:
                self._admission = server.security.admit_client(transport, lambda _: self.abort())
            except SecurityError:  # The files have changed since the handshake began.
                self.abort()
                return
            self._speak(name)

    def _speak(self, name: str) -> asyncio.Protocol:
        if name != HTTP1:
            # Such a protocol keeps its own times.
            self.busy = True
            self.abort_after(None)
        protocol = self._protocol = self.server.protocols[name](self)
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
            protocol = self._speak(name if name in self.server.protocols else HTTP1)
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
            self.server.security.forget(self._admission)
        self.server.forget(self)
        protocol, self._protocol, self.on_shutdown = self._protocol, None, None
        if protocol is not None:
            protocol.connection_lost(exc)
        self._set_timer(math.inf)

    def hold(self, size: int) -> None:
        """Note that requests and answers of this client take ``size`` bytes more, or less."""
        self.server.hold(self, size)

    def idle(self) -> None:
        """Note that all requests are answered: the client is cut off unless it sends another."""
        self.busy = False
        self.server.silent(self)
        self.abort_after(self.server.limits.idle)

    def shut_down(self) -> None:
        """End the connection because the server closes."""
        (self.on_shutdown or self.abort)()

    def close(self) -> None:
        """Close once the client has read everything, or too slowly."""
        if not self.transport.is_closing():
            self.transport.close()
            self.abort_after(self.server.limits.write)

    def abort(self) -> None:
        self.transport.abort()

    def abort_after(self, seconds: float | None) -> None:
        """Set the deadline. Each request moves it three times, so the timer follows lazily."""
        self._deadline = math.inf if seconds is None else self._loop.time() + seconds
        if self._deadline < self._timer_due:
            self._set_timer(self._deadline)

    def extend_deadline(self, seconds: float) -> None:
        """Give a client that makes progress more time, but no more than a request has."""
        if self._deadline != math.inf:
            latest = self._loop.time() + self.server.limits.request
            self._deadline = max(self._deadline, min(self._deadline + seconds, latest))

    def _set_timer(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_due = when
        self._timer = None if when == math.inf else self._loop.call_at(when, self._timer_fired)

    def _timer_fired(self) -> None:
        if self._deadline <= self._timer_due:
            self.abort()
        else:
            self._set_timer(self._deadline)


def _protocol_of(first_bytes: bytes) -> str | None:
    """Return the protocol of a connection without TLS; None if more bytes are needed to tell."""
    if first_bytes.startswith(b"\x00"):  # The length of a frame: less than 16 MiB.
        return RAFTWIRE
    if first_bytes.startswith(_HTTP2_PREFACE):
        return HTTP2
    return None if _HTTP2_PREFACE.startswith(first_bytes) else HTTP1


class _Http1(asyncio.Protocol):
    """HTTP/1.0 and 1.1: the requests of a connection are answered one after the other."""

    def __init__(self, connection: Connection) -> None:
        self._connection, self._transport = connection, connection.transport
        self._server, self._limits = connection.server, connection.server.limits
        self._loop = asyncio.get_running_loop()
        self._parser = httptools.HttpRequestParser(self)
        self._request: Request | None = None  # The one that is being read.
        self._session: dict[str, Any] = {}
        self._url, self._size, self._chunks = b"", 0, 0
        self._resumed: Request | None = None  # See `_feed`.
        self._uncounted = 0  # Bytes since the parser last reported any: it collects a whole header.
        self._refusal: Answer | None = None
        self._bad_status = 400
        self._waiting: deque[Request] = deque()  # The first one is being answered.
        self._pending: Pending | None = None  # It may still be making the body of its answer.
        self._answering: Pending | asyncio.Future[Any] | None = None
        self._paused = self._streaming = False
        self._writable = asyncio.Event()
        self._writable.set()

    # --- the transport ------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if self._refusal is not None:
            return
        self._uncounted += len(data)
        try:
            self._feed(data)
            if self._uncounted > self._limits.head_bytes:
                self._refuse(431)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            phrase = HTTPStatus(self._bad_status).phrase
            self._refusal = Answer(self._bad_status, f"{phrase}\n".encode())
        if self._answering is not None:
            # Not before: reading on is how the end of the connection is noticed.
            self._paused = True
            self._transport.pause_reading()
        elif self._waiting or self._refusal is not None:
            self._answer_next()

    def _feed(self, data: bytes) -> None:
        """Parse ``data``, and ignore offers to change the protocol.

        Java's and Apache's clients make them. The parser stops before the body of such a request,
        so a new one is given the headers again that say how the body is framed.
        """
        while True:
            try:
                self._parser.feed_data(data)
                return
            except httptools.HttpParserUpgrade as upgrade:
                request = self._request
                if request is None or request.method == "CONNECT":
                    raise
                lines = [f"{request.method} / HTTP/{request.version}"]
                lines += [f"{n}: {request.headers[n]}" for n in _FRAMING if n in request.headers]
                self._resumed = request
                self._parser = httptools.HttpRequestParser(self)
                data = "\r\n".join([*lines, "", ""]).encode("latin-1") + data[upgrade.args[0] :]

    def eof_received(self) -> bool:
        """Keep the connection open for the answers, if they will end; TLS cannot do that."""
        waits = self._streaming or (self._pending is not None and self._pending.waits)
        if waits or not self._waiting or self._connection.certificate is not None:
            return False
        self._waiting[-1].keep_alive = False
        return True

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._request = None  # The parser and this object refer to each other.
        self._waiting.clear()
        for work in (self._answering, self._pending):
            if work is not None:
                work.cancel()
        self._answering = self._pending = None

    # --- the parser ---------------------------------------------------------------------------

    def on_message_begin(self) -> None:
        self._request, self._url = Request(body=bytearray(), session=self._session), b""
        self._size = self._chunks = 0
        if self._answering is None:
            self._connection.abort_after(self._limits.request)

    def on_url(self, url: bytes) -> None:
        self._url += url
        self._count(len(url), self._limits.head_bytes, 431)

    def on_header(self, name: bytes, value: bytes) -> None:
        assert self._request is not None
        self._request.headers[name.decode("latin-1").lower()] = value.decode("latin-1")
        self._count(len(name) + len(value) + 4, self._limits.head_bytes, 431)

    def on_headers_complete(self) -> None:
        self._size = 0
        if self._resumed is not None:
            self._request, self._resumed = self._resumed, None
            return
        request, parser = self._request, self._parser
        assert request is not None
        request.method = parser.get_method().decode("latin-1")
        request.path = self._url.split(b"?", 1)[0].decode("latin-1")
        request.version = parser.get_http_version()
        request.keep_alive = parser.should_keep_alive()
        request.certificate = self._connection.certificate
        if "expect" in request.headers and not self._waiting and request.version != "1.0":
            # Before it sends a body, such a client waits for this, or for a second.
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def on_chunk_header(self) -> None:
        self._chunks += 1
        if self._chunks > _CHUNKS_MAX:
            self._refuse(413)

    def on_body(self, body: bytes) -> None:
        assert self._request is not None
        self._count(len(body), self._limits.body_bytes, 413)
        self._server.hold(self._connection, len(body))
        self._connection.extend_deadline(len(body) / self._limits.body_rate)
        self._request.body += body

    def on_message_complete(self) -> None:
        request = self._request
        assert request is not None
        if self._parser.should_upgrade():
            return
        if len(self._waiting) >= _PIPELINED_MAX:
            self._refuse(429)
        self._waiting.append(request)
        self._request = None  # An idle connection keeps no body.

    def _count(self, size: int, most: int, status: int) -> None:
        self._size += size
        self._uncounted = 0
        if self._size > most:
            self._refuse(status)

    def _refuse(self, status: int) -> None:
        """Have the parser raise; `data_received` answers with this status."""
        self._bad_status = status
        raise httptools.HttpParserError(status)

    # --- answering ----------------------------------------------------------------------------

    def _answer_next(self) -> None:
        """Begin to answer the next request, or wait for one."""
        connection = self._connection
        self._answering = self._pending = None
        if self._transport.is_closing():
            return
        if self._paused and not self._waiting:
            self._paused = False
            self._transport.resume_reading()
        if self._waiting:
            connection.busy = True
            connection.abort_after(None)
            self._handle(self._waiting[0])
        elif self._refusal is not None:
            self._end(self._refusal)
        else:
            connection.idle()
            if self._request is not None:
                connection.abort_after(self._limits.request)

    def _handle(self, request: Request) -> None:
        try:
            answer = self._server.handle(request)
        except Exception as error:
            answer = self._failed(request, error)
        if isinstance(answer, Answer):
            self._send(answer)
        elif isinstance(answer, Pending):
            self._answering = self._pending = answer
            answer.reply = self._send
        else:
            task = self._answering = asyncio.ensure_future(answer)
            task.add_done_callback(self._task_ended)

    def _task_ended(self, task: "asyncio.Future[Answer]") -> None:
        if task.cancelled() or not self._waiting:
            return
        error = task.exception()
        self._send(task.result() if error is None else self._failed(self._waiting[0], error))

    def _failed(self, request: Request, error: BaseException) -> Answer:
        self._server.log.error("page failed", path=request.path, exc_info=error)
        return Answer(500, b"this failed; the reason is in the log\n")

    def _send(self, answer: Answer) -> None:
        """Send the answer to the first request: at once if it is short, else by a task."""
        if self._transport.is_closing() or not self._waiting:
            return
        request, body = self._waiting[0], answer.body
        self._server.hold(self._connection, -len(request.body))
        request.body = b""
        whole = isinstance(body, (bytes, bytearray))
        self._streaming = not whole
        old = request.version == "1.0"
        if old and not whole:
            request.keep_alive = False  # It knows no chunks: the body ends with the connection.
        head = _head(answer, close=not request.keep_alive, old=old)
        if request.method == "HEAD":
            body = b""
        short = isinstance(body, (bytes, bytearray)) and len(body) <= _WRITE_BYTES
        if short and self._writable.is_set():
            self._transport.write(head + cast(bytes, body))
            self._sent()
        else:
            self._answering = self._loop.create_task(self._send_slowly(request, head, body))

    def _sent(self) -> None:
        self._streaming = False
        if not self._waiting.popleft().keep_alive:
            self._connection.close()
        self._answer_next()

    async def _send_slowly(
        self, request: Request, head: bytes, body: bytes | bytearray | AsyncGenerator[bytes]
    ) -> None:
        if isinstance(body, (bytes, bytearray)):
            await self._write(head, body)
        else:
            self._transport.write(head)
            chunked = request.version != "1.0"
            try:
                async with aclosing(body):  # Also when the client is cut off.
                    async for chunk in body:
                        if chunk and chunked:
                            await self._write(b"%x\r\n" % len(chunk), chunk, b"\r\n")
                        elif chunk:
                            await self._write(b"", chunk)
            except Exception as error:
                self._failed(request, error)
                self._connection.abort()
                return
            if chunked and not self._transport.is_closing():
                self._transport.write(b"0\r\n\r\n")
        if self._waiting:
            self._sent()

    async def _write(self, head: bytes, body: bytes | bytearray, end: bytes = b"") -> None:
        """Write as fast as the client reads; cut off one that does not."""
        self._connection.hold(len(body))
        for at in range(0, len(body) or 1, _WRITE_BYTES):
            if self._transport.is_closing():
                raise asyncio.CancelledError
            last = at + _WRITE_BYTES >= len(body)
            self._transport.write(head + body[at : at + _WRITE_BYTES] + (end if last else b""))
            head = b""
            if not self._writable.is_set():
                self._connection.abort_after(self._limits.write)
                await self._writable.wait()
                self._connection.abort_after(None)
            elif not last:
                await asyncio.sleep(0)
        self._connection.hold(-len(body))

    def _end(self, refusal: Answer) -> None:
        """Write a short answer, the last one."""
        self._transport.write(_head(refusal, close=True) + cast(bytes, refusal.body))
        if refusal.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            # The client still sends, and would get a reset instead of the answer: drop the rest.
            self._connection.abort_after(self._limits.request)
        else:
            self._connection.close()


def _head(answer: Answer, *, close: bool, old: bool = False) -> bytes:
    """Return the status line and the headers; ``old``: for a client of HTTP/1.0."""
    head = _first_lines(answer.status, answer.kind, *answer.headers.items())
    if isinstance(answer.body, (bytes, bytearray)):
        head += b"Content-Length: %d\r\n" % len(answer.body)
    elif not old:
        head += b"Transfer-Encoding: chunked\r\n"
    if close:
        return head + b"Connection: close\r\n\r\n"
    return head + (b"Connection: keep-alive\r\n\r\n" if old else b"\r\n")


@lru_cache
def _first_lines(status: int, kind: str, *more: tuple[str, str]) -> bytes:
    headers = {"Content-Type": kind, **_COMMON, **dict(more)}
    lines = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return ("\r\n".join(lines) + "\r\n").encode("latin-1")
