"""HTTP/1.0 and 1.1 on one connection.

httptools parses, with the strict parser of Node.js. This module limits the size of a request and
the time for each step of it, and answers the requests of a connection in order.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import lru_cache
from http import HTTPStatus
from typing import Any, Final, NoReturn

import httptools

from raftd.service.capacity import SLICE_BYTES
from raftd.telemetry.logger import Log
from raftd.web.connection import Connection
from raftd.web.heads import HEAD_BYTES_MAX, ordinary_head, split_target
from raftwire.limits import FRAME_PROGRESS_BYTES, KIB

_FRAMING: Final = ("content-length", "transfer-encoding")
_PIPELINED_MAX: Final = 16
_CHUNKS_MAX: Final = 5000
"""Chunks of one body: each takes time, whatever its size."""
_WRITE_BYTES: Final = 64 * KIB
"""Bytes written in one step: TLS encrypts them while other work waits."""

_TEXT: Final = "text/plain; charset=utf-8"
_COMMON_HEADERS: Final = {
    "Cache-Control": "no-store",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
}
_CLOSE: Final = b"Connection: close\r\n"
_KEEP_ALIVE: Final = b"Connection: keep-alive\r\n"
_BUFFERS: Final = (bytes, bytearray)


@dataclass(slots=True)
class Request:
    """A request; header names are in lower case, the certificate is as from ``getpeercert``.

    ``session`` is shared by the requests of one connection: the handler may keep things in it.
    """

    method: str = ""
    path: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes | bytearray = b""
    certificate: Mapping[str, Any] | None = None
    keep_alive: bool = False
    version: str = "1.1"
    session: dict[str, Any] = field(default_factory=dict)
    host: str = ""  # The client's IP address.
    query: str = ""  # What follows the ``?`` of its target.


@dataclass(slots=True)
class Answer:
    """A response; ``kind`` is its content type. A generator's body is sent chunk by chunk."""

    status: int
    body: bytes | bytearray | AsyncGenerator[bytes]
    kind: str = _TEXT
    headers: Mapping[str, str] | None = None


class Pending:
    """An answer that needs no task: the handler calls ``reply`` later, once."""

    reply: Callable[[Answer], None]
    """Set by the server, before the event loop runs anything else."""

    hold: Callable[[int], None] = staticmethod(lambda size: None)
    """Counts the bytes of chunks that wait to be sent; see `Connection.hold`. Set with `reply`."""

    waits = False
    """It may wait indefinitely, so a client that closes its side of the connection has left."""

    def cancel(self) -> None:
        """Note that the client is gone."""


Handler = Callable[[Request], Answer | Pending | Awaitable[Answer]]
"""Answers a request. It raises ConnectionAbortedError to close the connection instead."""


class Http1(asyncio.Protocol):
    """Reads the requests of a connection, and has ``handle`` answer one after the other.

    Args:
        too_large: Returns the answer to a body beyond the limit, in place of status 413.
        malformed: Called with the client's host and the reason when the parser rejects a request.
    """

    def __init__(
        self,
        handle: Handler,
        log: Log,
        connection: Connection,
        too_large: Callable[[], Answer] | None = None,
        malformed: Callable[[str, str], None] = lambda host, reason: None,
    ) -> None:
        self._malformed = malformed
        self._handle, self._log, self._too_large = handle, log, too_large
        self._connection, self._transport = connection, connection.transport
        self._limits = connection.limits
        connection.on_shutdown = self._shut_down
        self._parser = httptools.HttpRequestParser(self)
        self._known_head_bytes = min(HEAD_BYTES_MAX, self._limits.head_bytes)
        self._session: dict[str, Any] = {}
        self._waiting: deque[Request] = deque()  # The first one is being answered.
        self._pending: Pending | None = None  # It may still be making the body of its answer.
        self._answering: Pending | asyncio.Future[Any] | None = None
        self._paused = self._streaming = False
        self._writable = True
        self._resumed_writing = asyncio.Event()
        self._error_status = HTTPStatus.BAD_REQUEST  # For an error of the parser.
        self._refusal: int = 0  # The status with which to end, once the requests are answered.

        # The request that is being read.
        self._incomplete = False
        self._url = b""
        self._headers: dict[str, str] = {}
        self._request: Request | None = None  # From the end of its headers on.
        self._head_bytes_left = self._chunks = 0
        self._unreported = 0  # Bytes since the parser's last call: it buffers a whole header.
        self._credited: int | None = None  # Its progress when its deadline was last set.
        self._upgrading: Request | None = None  # See `_ignore_upgrades`.

    # --- the transport ------------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:
        if self._refusal:
            return
        if not (self._waiting or self._incomplete) and self._took_whole(data):
            return
        self._unreported += len(data)
        try:
            try:
                self._parser.feed_data(data)
            except httptools.HttpParserUpgrade as upgrade:
                self._ignore_upgrades(data[upgrade.args[0] :])
            if self._unreported > self._limits.head_bytes:
                self._refuse(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)
        except httptools.HttpParserError:
            self._refusal = self._error_status
            self._malformed(self._connection.host, f"HTTP/1.1: {self._error_status.phrase}")
        if self._answering is not None:
            # Not earlier: only a connection that is read reports its end.
            self._paused = True
            self._transport.pause_reading()
        elif self._waiting or self._refusal:
            self._answer_next()
        elif self._incomplete:
            self._await_rest()

    def _took_whole(self, data: bytes) -> bool:
        """Begin to answer ``data`` if it is exactly one ordinary request, as it usually is."""
        end = data.find(b"\r\n\r\n", 0, self._known_head_bytes) + 4
        if end < 4 or (head := ordinary_head(data[:end])) is None:
            return False
        size, connection = head.body_bytes, self._connection
        if len(data) != end + size or size > self._limits.body_bytes:
            return False
        self._waiting.append(
            Request(
                head.method,
                head.path,
                head.headers,
                data[end:],
                connection.certificate,
                True,
                "1.1",
                self._session,
                connection.host,
                head.query,
            )
        )
        connection.hold(size)
        self._answer_next()
        return True

    def _ignore_upgrades(self, rest: bytes) -> None:
        """Parse on after an offer to change the protocol, which Java's and Apache's clients make.

        The parser stops before the body of such a request, so a new one is given the headers again
        that say how the body is framed.
        """
        while True:
            request = self._upgrading = self._request
            if request is None or request.method == "CONNECT":
                self._refuse(HTTPStatus.BAD_REQUEST)
            lines = [f"{request.method} / HTTP/{request.version}"]
            lines += [f"{n}: {request.headers[n]}" for n in _FRAMING if n in request.headers]
            data = "\r\n".join([*lines, "", ""]).encode("latin-1") + rest
            self._parser = httptools.HttpRequestParser(self)
            try:
                self._parser.feed_data(data)
                return
            except httptools.HttpParserUpgrade as upgrade:
                rest = data[upgrade.args[0] :]

    def _await_rest(self) -> None:
        """Set the deadline of an incomplete request: once for its head, then as its body grows."""
        in_head = self._request is None
        step = -1 if self._request is None else len(self._request.body) // FRAME_PROGRESS_BYTES
        if step != self._credited:
            self._credited = step
            self._connection.abort_after(self._limits.request if in_head else self._limits.stall)

    def eof_received(self) -> bool:
        """Keep the connection open for the answers, if they will end; TLS cannot do that."""
        waits = self._streaming or (self._pending is not None and self._pending.waits)
        if waits or not self._waiting or self._connection.certificate is not None:
            return False
        self._waiting[-1].keep_alive = False
        return True

    def _shut_down(self) -> None:
        """Close after the answer that is being made, if there is one."""
        if self._waiting:
            self._waiting[0].keep_alive = False
        else:
            self._connection.close()

    def pause_writing(self) -> None:
        self._writable = False
        self._resumed_writing.clear()

    def resume_writing(self) -> None:
        self._writable = True
        self._resumed_writing.set()

    def connection_lost(self, exc: Exception | None) -> None:
        # The parser refers to this object, so the TLS buffers would wait for the collector.
        self._parser = httptools.HttpRequestParser(None)
        self._request = self._upgrading = None
        self._waiting.clear()
        for work in (self._answering, self._pending):
            if work is not None:
                work.cancel()
        self._answering = self._pending = None

    # --- the parser ---------------------------------------------------------------------------

    def on_message_begin(self) -> None:
        self._incomplete = True
        self._url = b""
        self._headers = {}
        self._head_bytes_left = self._limits.head_bytes
        self._chunks = 0

    def on_url(self, url: bytes) -> None:
        self._url += url
        self._unreported = 0
        self._head_bytes_left -= len(url)
        if self._head_bytes_left < 0:
            self._refuse(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.decode("latin-1").lower()] = value.decode("latin-1")
        self._unreported = 0
        self._head_bytes_left -= len(name) + len(value) + 4
        if self._head_bytes_left < 0:
            self._refuse(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE)

    def on_headers_complete(self) -> None:
        if self._upgrading is not None:
            self._upgrading = None  # These headers were only repeated.
            return
        parser = self._parser
        path, query = split_target(self._url)
        self._request = request = Request(
            parser.get_method().decode("latin-1"),
            path,
            self._headers,
            bytearray(),
            self._connection.certificate,
            parser.should_keep_alive(),
            parser.get_http_version(),
            self._session,
            self._connection.host,
            query,
        )
        if "expect" in request.headers and not self._waiting and request.version != "1.0":
            # Before it sends a body, such a client waits for this, or for a second.
            self._transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")

    def on_chunk_header(self) -> None:
        self._chunks += 1
        if self._chunks > _CHUNKS_MAX:
            self._refuse(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)

    def on_body(self, body: bytes) -> None:
        request = self._request
        assert request is not None
        self._unreported = 0
        request.body += body
        if len(request.body) > self._limits.body_bytes:
            self._refuse(HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        self._connection.hold(len(body))

    def on_message_complete(self) -> None:
        if self._parser.should_upgrade():
            return
        if len(self._waiting) >= _PIPELINED_MAX:
            self._refuse(HTTPStatus.TOO_MANY_REQUESTS)
        assert self._request is not None
        self._waiting.append(self._request)
        self._request = self._credited = None
        self._incomplete = False

    def _refuse(self, status: HTTPStatus) -> NoReturn:
        """Stop the parser; the client gets this status after the answers to earlier requests."""
        self._error_status = status
        raise httptools.HttpParserError(status)

    # --- answering ----------------------------------------------------------------------------

    def _answer_next(self) -> None:
        """Begin to answer the next request, or wait for one."""
        self._answering = self._pending = None
        if self._transport.is_closing():
            return
        if self._waiting:
            self._connection.mark_busy()
            self._answer(self._waiting[0])
            return
        if self._paused:
            self._paused = False
            self._transport.resume_reading()
        if self._refusal:
            self._send_refusal()
            return
        self._connection.mark_idle()
        if self._incomplete:
            self._await_rest()

    def _answer(self, request: Request) -> None:
        try:
            answer = self._handle(request)
        except ConnectionAbortedError:
            self._connection.close()
            return
        except Exception as error:
            answer = self._failed(request, error)
        if isinstance(answer, Pending):
            self._answering = self._pending = answer
            answer.reply, answer.hold = self._send, self._connection.hold
        elif isinstance(answer, Answer):
            self._send(answer)
        else:
            task = self._answering = asyncio.ensure_future(answer)
            task.add_done_callback(self._task_ended)

    def _task_ended(self, task: "asyncio.Future[Answer]") -> None:
        if task.cancelled() or not self._waiting:
            return
        error = task.exception()
        self._send(task.result() if error is None else self._failed(self._waiting[0], error))

    def _failed(self, request: Request, error: BaseException) -> Answer:
        self._log.error("page failed", path=request.path, exc_info=error)
        return Answer(500, b"this failed; the reason is in the log\n")

    def _send(self, answer: Answer) -> None:
        """Send the answer to the first request: at once if it is short, else by a task."""
        if not self._waiting or self._transport.is_closing():
            return
        request, body = self._waiting[0], answer.body
        self._connection.hold(-len(request.body))
        request.body = b""
        if not isinstance(body, _BUFFERS):
            self._streaming = True
            self._answering = asyncio.create_task(self._send_chunks(request, answer, body))
            return
        head = b"%bContent-Length: %d\r\n%b\r\n" % (
            _first_lines(answer),
            len(body),
            _connection_header(request),
        )
        if request.method == "HEAD":
            body = b""
        if self._writable and len(body) <= _WRITE_BYTES:
            self._transport.write(head + body)
            self._sent()
        else:
            self._answering = asyncio.create_task(self._send_slowly(head, body))

    def _sent(self) -> None:
        if not self._waiting.popleft().keep_alive:
            self._connection.close()
        self._answer_next()

    async def _send_slowly(self, head: bytes, body: bytes | bytearray) -> None:
        await self._write(head, body)
        if self._waiting:
            self._sent()

    async def _send_chunks(
        self, request: Request, answer: Answer, body: AsyncGenerator[bytes]
    ) -> None:
        chunked = request.version != "1.0"
        if not chunked:
            request.keep_alive = False  # The body ends with the connection.
        framing = b"Transfer-Encoding: chunked\r\n" if chunked else b""
        head = _first_lines(answer) + framing + _connection_header(request) + b"\r\n"
        try:
            async with aclosing(body):  # Also when the connection is aborted.
                await self._write(head, b"")
                if request.method != "HEAD":
                    await self._write_chunks(body, chunked=chunked)
        except Exception as error:
            self._failed(request, error)
            self._connection.abort()
            return
        self._streaming = False
        if self._waiting:
            self._sent()

    async def _write_chunks(self, body: AsyncGenerator[bytes], *, chunked: bool) -> None:
        async for chunk in body:
            if chunk and chunked:
                await self._write(b"%x\r\n" % len(chunk), chunk, b"\r\n")
            elif chunk:
                await self._write(b"", chunk)
            del chunk  # It may be large, and the next one may be hours away.
        if chunked and not self._transport.is_closing():
            self._transport.write(b"0\r\n\r\n")

    async def _write(self, head: bytes, body: bytes | bytearray, end: bytes = b"") -> None:
        """Write as fast as the client reads; abort the connection if it does not."""
        self._connection.hold(len(body))
        in_step = 0
        for at in range(0, len(body) or 1, SLICE_BYTES):
            if self._transport.is_closing():
                raise asyncio.CancelledError
            last = at + SLICE_BYTES >= len(body)
            self._transport.write(head + body[at : at + SLICE_BYTES] + (end if last else b""))
            head, in_step = b"", in_step + SLICE_BYTES
            if not self._writable:
                self._connection.abort_after(self._limits.write)
                await self._resumed_writing.wait()
                self._connection.mark_busy()
                in_step = 0
            elif not (last or in_step < _WRITE_BYTES or self._connection.writes_on(in_step)):
                await asyncio.sleep(0)
                in_step = 0
        self._connection.hold(-len(body))

    def _send_refusal(self) -> None:
        too_large = self._refusal == HTTPStatus.REQUEST_ENTITY_TOO_LARGE
        if too_large and self._too_large is not None:
            self._transport.write(encode_last(self._too_large()))
        else:
            self._transport.write(last_answer(self._refusal, HTTPStatus(self._refusal).phrase))
        if too_large:
            # The client still sends, and would get a reset instead of the answer: drop the rest.
            self._connection.abort_after(self._limits.request)
        else:
            self._connection.close()


def last_answer(status: int, text: str) -> bytes:
    """Return a whole answer of one line, after which the connection is closed."""
    return encode_last(Answer(status, f"{text}\n".encode()))


def encode_last(answer: Answer) -> bytes:
    """Return a whole answer, after which the connection is closed."""
    first, body = _first_lines(answer), answer.body
    assert isinstance(body, bytes)
    return b"%bContent-Length: %d\r\n%b\r\n%b" % (first, len(body), _CLOSE, body)


def _connection_header(request: Request) -> bytes:
    if not request.keep_alive:
        return _CLOSE
    return _KEEP_ALIVE if request.version == "1.0" else b""


def _first_lines(answer: Answer) -> bytes:
    """Return the status line, and the headers that do not depend on the body or the client."""
    if answer.headers is None:
        return _encode_first_lines(answer.status, answer.kind)
    return _encode_first_lines(answer.status, answer.kind, *answer.headers.items())


@lru_cache
def _encode_first_lines(status: int, kind: str, *more: tuple[str, str]) -> bytes:
    headers = {"Content-Type": kind, **_COMMON_HEADERS, **dict(more)}
    lines = [f"HTTP/1.1 {status} {HTTPStatus(status).phrase}"]
    lines += [f"{name}: {value}" for name, value in headers.items()]
    return ("\r\n".join(lines) + "\r\n").encode("latin-1")
