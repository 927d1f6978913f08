"""An HTTP/1.1 server on the node's event loop: a stalled loop must not look alive to a probe.

httptools parses, with the strict parser of Node.js. This module bounds what a client can take:
connections, the size of a request, the time for each step of it, and the memory for requests and
answers that are under way. When all connections are taken, a new one takes the place of one of the
client that has the most of them, so no client can keep others out.
"""

import asyncio
import socket
from collections import Counter, deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final, NamedTuple, cast

import httptools

from raftd.telemetry.logger import Log
from raftd.transport.dial import tune
from raftd.transport.inbound import listen
from raftd.transport.tls import PLAINTEXT, Admission, Security, SecurityError
from raftwire.limits import KIB, MIB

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
    """A request; header names are in lower case, the certificate is as from ``getpeercert``."""

    method: str = ""
    path: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes | bytearray = b""
    certificate: Mapping[str, Any] | None = None
    keep_alive: bool = False


class Answer(NamedTuple):
    """What is sent back; a body that is not known yet is sent piece by piece."""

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
    idle: float = 15.0  # Between two requests.
    write: float = 10.0  # For the client to read the next of what is queued for it.
    held_bytes: int = 128 * MIB  # Of requests and answers under way, of all clients together.


class HttpServer:
    """Listens, and has ``handle`` answer every request; over TLS if ``security`` has clients'."""

    def __init__(
        self,
        handle: Callable[[Request], Awaitable[Answer]],
        limits: Limits,
        log: Log,
        security: Security = PLAINTEXT,
    ) -> None:
        self.handle = handle
        self.security = security
        self.limits = limits
        self.log = log
        self._connections: dict[_Connection, None] = {}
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
        seconds = self.limits.request if context is not None else None
        try:
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: _Connection(self), sock, ssl=context, ssl_handshake_timeout=seconds
            )
        except OSError:
            sock.close()
        except asyncio.CancelledError:
            sock.close()
            raise

    def admit(self, connection: "_Connection") -> bool:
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

    def silent(self, connection: "_Connection") -> None:
        """A connection has been answered and waits: it is now the last to be closed."""
        if connection in self._connections:
            del self._connections[connection]
            self._connections[connection] = None

    def hold(self, connection: "_Connection", size: int) -> None:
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

    def forget(self, connection: "_Connection") -> None:
        if connection in self._connections:
            del self._connections[connection]
            self._held -= connection.held

    def close(self) -> None:
        for task in (*self._accepting, *self._handshakes):
            task.cancel()
        for connection in list(self._connections):
            connection.abort()


class _Connection(asyncio.Protocol):
    """One client; its requests are answered one after the other."""

    _transport: asyncio.Transport

    def __init__(self, server: HttpServer) -> None:
        self._server, self._limits = server, server.limits
        self._loop = asyncio.get_running_loop()
        self._parser = httptools.HttpRequestParser(self)
        self._request = Request()
        self._url, self._size, self._chunks = b"", 0, 0
        self._uncounted = 0  # Bytes since the parser last reported any: it collects a whole header.
        self.held, self.held_since = 0, 0.0
        """Bytes of requests and answers under way, and since when there are any."""
        self._refusal: Answer | None = None
        self._bad_status = 400
        self._waiting: deque[Request] = deque()
        self._task: asyncio.Task[None] | None = None
        self._certificate: Mapping[str, Any] | None = None
        self._admission: Admission | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._writable = asyncio.Event()
        self._writable.set()

    @property
    def client(self) -> object:
        """What its certificate names; None: there is none."""
        return self._certificate and self._certificate.get("subjectAltName")

    @property
    def busy(self) -> bool:
        return self._task is not None

    # --- the transport ------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        tune(transport, self._limits.write)  # A client whose host is gone says nothing.
        tls = transport.get_extra_info("ssl_object")
        if tls is not None:
            self._certificate = tls.getpeercert()
        if self._server.admit(self):
            if tls is not None:
                try:
                    self._admission = self._server.security.admit_client(
                        transport, lambda _: self.abort()
                    )
                except SecurityError:  # The files have changed since the handshake began.
                    self.abort()
            self._abort_after(self._limits.request)
        else:
            self._end(Answer(503, b"too many connections\n"))

    def data_received(self, data: bytes) -> None:
        if self._refusal is not None:
            return
        self._uncounted += len(data)
        try:
            # The parser would drop the body of a request that offers to change the protocol, as
            # Java's and Apache's clients do. No body that is accepted has such a line.
            self._parser.feed_data(data.replace(b"\r\nUpgrade:", b"\r\nIgnored:"))
            if self._uncounted > self._limits.head_bytes:
                self._refuse(431)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade):
            phrase = HTTPStatus(self._bad_status).phrase
            self._refusal = Answer(self._bad_status, f"{phrase}\n".encode())
        if self._task is not None:
            self._transport.pause_reading()
        elif self._waiting or self._refusal is not None:
            self._task = self._loop.create_task(self._serve())

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._request = Request()  # The parser and this object refer to each other.
        self._abort_after(None)
        if self._admission is not None:
            self._server.security.forget(self._admission)
        if self._task is not None:
            self._task.cancel()
        self._server.forget(self)

    def abort(self) -> None:
        self._transport.abort()

    def _abort_after(self, seconds: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if seconds is None else self._loop.call_later(seconds, self.abort)

    # --- the parser ---------------------------------------------------------------------------

    def on_message_begin(self) -> None:
        self._request, self._url = Request(body=bytearray()), b""
        self._size = self._chunks = 0
        if self._task is None:
            self._abort_after(self._limits.request)

    def on_url(self, url: bytes) -> None:
        self._url += url
        self._count(len(url), self._limits.head_bytes, 431)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._request.headers[name.decode("latin-1").lower()] = value.decode("latin-1")
        self._count(len(name) + len(value) + 4, self._limits.head_bytes, 431)

    def on_headers_complete(self) -> None:
        self._size = 0
        if "expect" in self._request.headers and not self.busy and not self._waiting:
            # Before it sends a body, such a client waits for this, or for a second.
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def on_chunk_header(self) -> None:
        self._chunks += 1
        if self._chunks > _CHUNKS_MAX:
            self._refuse(413)

    def on_body(self, body: bytes) -> None:
        self._count(len(body), self._limits.body_bytes, 413)
        self._server.hold(self, len(body))
        self._request.body += body

    def on_message_complete(self) -> None:
        request = self._request
        request.method = self._parser.get_method().decode("latin-1")
        request.path = self._url.split(b"?", 1)[0].decode("latin-1")
        request.keep_alive = self._parser.should_keep_alive()
        if len(self._waiting) >= _PIPELINED_MAX:
            self._refuse(429)
        self._waiting.append(request)
        self._request = Request()  # An idle connection keeps no body.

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

    async def _serve(self) -> None:
        transport = self._transport
        self._abort_after(None)
        transport.pause_reading()
        while self._waiting and not transport.is_closing():
            request = self._waiting.popleft()
            request.certificate = self._certificate
            try:
                answer = await self._server.handle(request)
            except Exception as error:
                self._server.log.error("page failed", path=request.path, exc_info=error)
                answer = Answer(500, b"this failed; the reason is in the log\n")
            self._server.hold(self, -len(request.body))
            await self._send(request, answer)
            if not request.keep_alive:
                self._close()
        self._task = None
        if self._refusal is not None:
            self._end(self._refusal)
        elif not transport.is_closing():
            self._server.silent(self)
            self._abort_after(self._limits.idle)
            transport.resume_reading()

    async def _send(self, request: Request, answer: Answer) -> None:
        transport = self._transport
        head, body = _head(answer, close=not request.keep_alive), answer.body
        if request.method == "HEAD":
            transport.write(head)
        elif not isinstance(body, AsyncGenerator):
            await self._write(head, body)
        else:
            transport.write(head)
            # Read on, or the end of the connection would not be noticed.
            transport.resume_reading()
            try:
                async with aclosing(body):  # Also when the client is cut off.
                    async for piece in body:
                        if piece:
                            await self._write(b"%x\r\n" % len(piece), piece, b"\r\n")
            except Exception as error:
                self._server.log.error("page failed", path=request.path, exc_info=error)
                self.abort()
            transport.write(b"0\r\n\r\n")
            transport.pause_reading()

    async def _write(self, head: bytes, body: bytes | bytearray, end: bytes = b"") -> None:
        """Write as fast as the client reads; cut off one that does not."""
        self._server.hold(self, len(body))
        for at in range(0, len(body) or 1, _WRITE_BYTES):
            last = at + _WRITE_BYTES >= len(body)
            self._transport.write(head + body[at : at + _WRITE_BYTES] + (end if last else b""))
            head = b""
            if not self._writable.is_set():
                self._abort_after(self._limits.write)
                await self._writable.wait()
                self._abort_after(None)
        self._server.hold(self, -len(body))

    def _close(self) -> None:
        """Close once the client has read everything, or too slowly."""
        if not self._transport.is_closing():
            self._transport.close()
            self._abort_after(self._limits.write)

    def _end(self, refusal: Answer) -> None:
        """Write a short answer, the last one."""
        transport = self._transport
        if transport.is_closing():
            return
        transport.write(_head(refusal, close=True) + cast(bytes, refusal.body))
        if refusal.status != HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            self._close()
            return
        # The client still sends, and would get a reset instead of the answer: drop the rest.
        self._abort_after(self._limits.request)
        transport.resume_reading()


def _head(answer: Answer, *, close: bool) -> bytes:
    headers = {"Content-Type": answer.kind, **_COMMON, **answer.headers}
    if isinstance(answer.body, AsyncGenerator):
        headers["Transfer-Encoding"] = "chunked"
    else:
        headers["Content-Length"] = str(len(answer.body))
    if close:
        headers["Connection"] = "close"
    lines = [f"HTTP/1.1 {answer.status} {HTTPStatus(answer.status).phrase}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1")
