"""etcd's API as gRPC: HTTP/2 by the library h2, on the node's own event loop.

This module frames messages, keeps deadlines and flow control, and limits each client's resources.
It is imported when the first client speaks HTTP/2.
"""

import asyncio
import re
from collections import deque
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Any, Final
from urllib.parse import quote

from google.protobuf.message import DecodeError, Message
from h2 import events
from h2.errors import ErrorCodes
from h2.exceptions import ProtocolError, StreamClosedError

from raftd.etcd import errors
from raftd.etcd.api import METHODS, Method, Receiver, unimplemented
from raftd.etcd.call import Backend, EtcdCall, Header, header_response
from raftd.etcd.errors import EtcdError, Status, invalid
from raftd.etcd.http2 import STREAMS_MAX, WINDOW_BYTES, Http2Connection
from raftd.service.access import User
from raftd.service.budget import Account
from raftd.web.server import Connection
from raftwire.errors import AdminError
from raftwire.limits import KIB, REQUEST_TIMEOUT_MS_MAX

RESETS_MAX: Final = 2 * STREAMS_MAX
RESETS_SECONDS: Final = 10.0
"""A connection is closed if it resets more unanswered calls than this within this many seconds."""

QUEUED_BYTES_MAX: Final = 256 * KIB
"""Responses of a stream that wait for its client; beyond it no more are made, and no more of its
requests are taken."""

_READ_BYTES: Final = 2 * KIB
_WRITE_BYTES: Final = 128 * KIB
"""Bytes that are parsed, and that are sent, in one step. Tiny frames take the most time."""

_WINDOW_UPDATE_BYTES: Final = WINDOW_BYTES // 8
"""A window is opened again once this many of its bytes have been consumed."""

_STEP_MESSAGES: Final = 100
_SHORT_BYTES: Final = 8 * KIB

_PATHS: Final = {method.grpc_path.encode(): method for method in METHODS}
_PREFIX: Final = Struct(">BI")
"""Before each message: whether it is compressed, and its length."""
_TIMEOUT: Final = re.compile(rb"(\d{1,8})([HMSmun])")
_UNIT_SECONDS: Final = {b"H": 3600, b"M": 60, b"S": 1, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_HEADERS: Final = ((b":status", b"200"), (b"content-type", b"application/grpc"))
_OK: Final = ((b"grpc-status", b"0"),)
_UNESCAPED: Final = "".join(chr(code) for code in range(0x20, 0x7F) if chr(code) != "%")


class GrpcConnection(asyncio.Protocol):
    """One client's HTTP/2 connection."""

    def __init__(self, backend: Backend, connection: Connection) -> None:
        self.backend, self.connection = backend, connection
        self.h2 = Http2Connection()
        self.user: User | None = None
        self._refusal: EtcdError | None = None
        self.account = Account(limited=True)
        try:
            self.user = backend.service.gate.client(connection.certificate)
            self.account = backend.service.gate.account(self.user)
        except AdminError as error:
            self._refusal = errors.from_admin(error)
        self._transport, self._rounds = connection.transport, backend.service.rounds
        self._streams: dict[int, _Stream] = {}
        self._sending: dict[_Stream, None] = {}  # The streams with output, served in turn.
        self._blocked: dict[_Stream, None] = {}  # Those whose output waits for a window.
        self._unread = bytearray()
        self._reading = self._writable = True
        self._read_due = self._write_due = self._closed = self._greeted = False
        self._resets, self._resets_since = 0, 0.0
        self._consumed = 0  # Bytes since the connection's window was last opened.

    # --- the transport ------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.connection.on_shutdown = self._shut_down
        self.connection.busy = False
        self.connection.abort_after(self.connection.limits.request)
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(WINDOW_BYTES)
        self._transport.write(self.h2.data_to_send())

    def data_received(self, data: bytes) -> None:
        if not self._closed:
            self._unread += data
            if not self._read_due:
                self._read()
            else:
                self._pace_reading()

    def pause_writing(self) -> None:
        self._writable = False
        self.connection.abort_after(self.connection.limits.write)

    def resume_writing(self) -> None:
        self._writable = True
        if not self._closed:
            self._set_deadline()
            self.write_soon()
            self._read_later()

    def connection_lost(self, exc: Exception | None) -> None:
        self._closed = True
        self._unread.clear()
        for stream in list(self._streams.values()):
            stream.drop()

    def _set_deadline(self) -> None:
        if self._streams:
            self.connection.busy = True
            if self._writable:
                self.connection.mark_busy()
        elif self._writable and self._greeted:
            self.connection.mark_idle()  # Pings count as use.

    def _shut_down(self) -> None:
        """End every call, so that its client moves to another node at once."""
        for stream in list(self._streams.values()):
            stream.fail(EtcdError(*errors.STOPPED))
        self._write()
        self._close(ErrorCodes.NO_ERROR)

    def _close(self, code: ErrorCodes | None) -> None:
        """Send GOAWAY and close; ``code`` None: h2 has queued one."""
        if self._closed:
            return
        if code is not None:
            self.h2.close_connection(code)
        self._transport.write(self.h2.data_to_send())
        self.connection_lost(None)
        self.connection.close()

    # --- reading ------------------------------------------------------------------------------

    def _read_later(self) -> None:
        if self._unread and not self._read_due:
            self._read_due = True
            self._rounds.later(self._read, self.account.pause())

    def _read(self) -> None:
        """Read frames as long as it is this client's turn, and it reads the responses."""
        self._read_due = False
        account, rounds = self.account, self._rounds
        while self._unread and self._writable and not self._closed:
            if rounds.over() or account.pause():
                self._read_later()
                break
            if account.limited:
                rounds.measured(self._read_some, account)
            else:
                self._read_some()
        if not self._closed:
            self._pace_reading()
            self._set_deadline()
            self.write_soon()

    def _pace_reading(self) -> None:
        if self._reading == bool(self._unread) and not self._transport.is_closing():
            self._reading = not self._reading
            if self._reading:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _read_some(self) -> None:
        data = bytes(self._unread[:_READ_BYTES])
        del self._unread[:_READ_BYTES]
        try:
            received = self.h2.receive_data(data)
        except ProtocolError:
            self._close(None)
        except Exception as error:
            self._failed(error)
        else:
            self._handle_all(received)

    def _handle_all(self, received: list[events.Event]) -> None:
        try:
            for event in received:
                if (handle := _EVENT_HANDLERS.get(type(event))) and not self._closed:
                    handle(self, event)
        except ProtocolError as error:  # Malformed headers.
            self._close(error.error_code)
        except Exception as error:
            self._failed(error)

    def _failed(self, error: Exception) -> None:
        self.backend.service.contain(error)
        self._close(ErrorCodes.INTERNAL_ERROR)

    def _on_request(self, event: events.RequestReceived) -> None:
        headers = self.h2.request_headers(event.headers)
        stream = self._streams[event.stream_id] = _Stream(self, event.stream_id)
        stream.open(headers, self._refusal)
        if event.stream_ended:
            stream.data_received(b"", 0, last=True)

    def _on_data(self, event: events.DataReceived) -> None:
        size = event.flow_controlled_length
        if (stream := self._streams.get(event.stream_id)) is not None:
            stream.data_received(event.data, size, last=event.stream_ended is not None)
        else:
            self.consumed(size)

    def _on_trailers(self, event: events.TrailersReceived) -> None:
        self.h2.check_trailers(event.headers)
        if (stream := self._streams.get(event.stream_id)) is not None:
            stream.data_received(b"", 0, last=True)

    def _on_reset(self, event: events.StreamReset) -> None:
        if (stream := self._streams.get(event.stream_id)) is not None:
            stream.drop()
            if not stream.answered:
                self._count_reset()

    def _on_window(self, event: events.WindowUpdated) -> None:
        if not event.stream_id:
            self._retry_blocked()
        elif (stream := self._streams.get(event.stream_id)) is not None and stream.queued:
            self._sending[stream] = None

    def _on_settings(self, event: events.RemoteSettingsChanged) -> None:
        self._greeted = True
        self._retry_blocked()

    def _on_goaway(self, event: events.ConnectionTerminated) -> None:
        self._close(None)

    def _retry_blocked(self) -> None:
        self._sending |= self._blocked
        self._blocked = {}

    def consumed(self, size: int) -> None:
        """Note that received bytes no longer count against the connection's window."""
        self._consumed += size
        if self._consumed >= _WINDOW_UPDATE_BYTES:
            self.write_soon()

    def _count_reset(self) -> None:
        now = self.backend.member.loop.time()
        if now - self._resets_since > RESETS_SECONDS:
            self._resets, self._resets_since = 0, now
        self._resets += 1
        if self._resets > RESETS_MAX:
            self._close(ErrorCodes.ENHANCE_YOUR_CALM)

    # --- writing ------------------------------------------------------------------------------

    def write_soon(self, stream: "_Stream | None" = None) -> None:
        """Send the queued output in the next turn, in one write with all that is added by then."""
        if stream is not None:
            self._sending[stream] = None
        if not self._write_due:
            self._write_due = True
            self._rounds.later(self._write_in_turn, self.account.pause())

    def _write_in_turn(self) -> None:
        self._write_due = False
        if self.account.limited:
            self._rounds.measured(self._write, self.account)
        else:
            self._write()

    def _write(self) -> None:
        if self._closed or self._transport.is_closing():
            return
        if self._consumed >= _WINDOW_UPDATE_BYTES:
            self.h2.increment_flow_control_window(self._consumed)
            self._consumed = 0
        left = _WRITE_BYTES
        while self._sending and self._writable and left > 0:
            stream = next(iter(self._sending))
            del self._sending[stream]
            try:
                left -= stream.write(left)
            except StreamClosedError:
                stream.drop()
            except ProtocolError as error:
                self._failed(error)
                return
            if stream.queued:
                self._blocked[stream] = None
        if data := self.h2.data_to_send():
            self._transport.write(data)
        if self._sending and self._writable:
            self.write_soon()
        self._set_deadline()

    def forget(self, stream: "_Stream") -> None:
        """Note that a stream is closed."""
        self._streams.pop(stream.id, None)
        self._sending.pop(stream, None)
        self._blocked.pop(stream, None)


_EVENT_HANDLERS: Final[dict[type[events.Event], Callable[[GrpcConnection, Any], None]]] = {
    events.RequestReceived: GrpcConnection._on_request,
    events.DataReceived: GrpcConnection._on_data,
    events.TrailersReceived: GrpcConnection._on_trailers,
    events.StreamReset: GrpcConnection._on_reset,
    events.WindowUpdated: GrpcConnection._on_window,
    events.RemoteSettingsChanged: GrpcConnection._on_settings,
    events.ConnectionTerminated: GrpcConnection._on_goaway,
}


class _Stream:
    """One call: the `Responder` of its HTTP/2 stream.

    Attributes:
        answered: Its response headers have been sent.
        queued: Bytes of responses that wait for the client's window.
    """

    def __init__(self, owner: GrpcConnection, stream_id: int) -> None:
        self._owner, self._h2, self.id = owner, owner.h2, stream_id
        self.answered = False
        self.queued = 0
        self._method: Method | None = None
        self._call: EtcdCall | None = None
        self._receiver: Receiver | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._received = bytearray()
        self._unconsumed = 0  # Received bytes that still count against the windows.
        self._consumed = 0  # Bytes since the stream's window was last opened.
        self._served = self._requests_ended = self._take_due = self._dropped = False
        self._out: deque[bytes | memoryview] = deque()
        self._trailers: Sequence[tuple[bytes, bytes]] | None = None
        self._drained: asyncio.Event | None = None

    # --- requests -----------------------------------------------------------------------------

    def open(self, headers: dict[bytes, bytes], refusal: EtcdError | None) -> None:
        """Begin the call that the headers ask for."""
        owner, path = self._owner, headers.get(b":path", b"")
        method = self._method = _PATHS.get(path)
        if not headers.get(b"content-type", b"").startswith(b"application/grpc"):
            self._refuse_other_content()
        elif b"origin" in headers:
            self.end(EtcdError(Status.PERMISSION_DENIED, "requests of web pages are refused"))
        elif owner.user is None:
            self.end(refusal)
        elif method is None or headers.get(b":method") != b"POST":
            self.end(unimplemented(path.decode("latin-1")))
        else:
            call = self._call = EtcdCall(owner.backend, owner.user, owner.account, self)
            call.requires_leader = headers.get(b"hasleader") == b"true"
            try:
                if b"grpc-timeout" in headers:
                    self._set_deadline(call, headers[b"grpc-timeout"])
                call.admit()
                if method.open is not None:
                    self._receiver = method.open(call)
            except (AdminError, EtcdError) as error:
                call.fail(error)

    def _refuse_other_content(self) -> None:
        self._trailers = [(b":status", b"415"), (b"x-hint", b"use gRPC, or JSON over HTTP/1.1")]
        self.answered = True
        self._owner.write_soon(self)

    def _set_deadline(self, call: EtcdCall, timeout: bytes) -> None:
        if (parts := _TIMEOUT.fullmatch(timeout)) is None:
            raise invalid("grpc-timeout is malformed")
        seconds = int(parts[1]) * _UNIT_SECONDS[parts[2]]
        call.deadline_ms = max(1, min(int(seconds * 1000), REQUEST_TIMEOUT_MS_MAX))
        self._timer = call.backend.member.loop.call_later(seconds, self._expired)

    def _expired(self) -> None:
        self.fail(EtcdError(Status.DEADLINE_EXCEEDED, "context deadline exceeded"))

    def data_received(self, data: bytes, flow_controlled: int, *, last: bool) -> None:
        """Take a part of the requests; ``last``: the client has ended its side of the stream."""
        self._unconsumed += flow_controlled
        self._requests_ended = last
        if self._call is None or self._call.gone:
            self._consume()
            return
        self._received += data
        self._owner.connection.hold(len(data))
        self._take_soon(at_once=True)

    def _take_soon(self, *, at_once: bool) -> None:
        if self._call is not None and not self._take_due:
            self._take_due = True
            begin = self._call.start if at_once else self._call.later
            begin(self._take_requests, costly=len(self._received) > _SHORT_BYTES)

    def _take_requests(self) -> None:
        """Serve the requests that are complete, as long as the client reads the responses."""
        call, method = self._call, self._method
        assert call is not None
        assert method is not None
        self._take_due = False
        for _ in range(_STEP_MESSAGES):
            if self.queued > QUEUED_BYTES_MAX or call.gone:
                return  # Its window is not opened either, so the client has to wait.
            if not self._received or (request := self._next_request(method)) is None:
                break
            if self._receiver is not None:
                self._receiver.receive(request)
            elif self._served:
                raise invalid("this method takes one request")
            elif method.serve is not None:
                self._served = True
                method.serve(call, request)
        else:
            self._take_soon(at_once=False)
            return
        self._consume()
        if self._requests_ended and not call.gone:
            if self._received or not (self._served or self._receiver):
                raise invalid("the request is cut short")
            receiver, self._receiver, self._served = self._receiver, None, True
            if receiver is not None:
                receiver.requests_ended()

    def _next_request(self, method: Method) -> Message | None:
        received = self._received
        if len(received) < _PREFIX.size:
            return None
        compressed, size = _PREFIX.unpack_from(received)
        if compressed:
            raise EtcdError(Status.UNIMPLEMENTED, "compressed requests are not supported")
        most = self._owner.backend.member.config.max_entry_bytes
        if size > most + 64 * KIB:
            raise EtcdError(*errors.TOO_LARGE)
        end = _PREFIX.size + size
        if len(received) < end:
            return None
        data = bytes(received[_PREFIX.size : end])
        del received[:end]
        self._owner.connection.hold(-end)
        try:
            return method.request.FromString(data)
        except DecodeError:
            raise invalid(f"the request is no {method.request.__name__}") from None

    def _consume(self) -> None:
        """Let the client send as many bytes again as were received."""
        if size := self._unconsumed:
            self._unconsumed = 0
            self._owner.consumed(size)
            self._consumed += size
            if self._consumed >= _WINDOW_UPDATE_BYTES:
                self._owner.write_soon(self)

    # --- responses ----------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        data = message.SerializeToString()
        prefix = _PREFIX.pack(0, len(data))
        size = len(prefix) + len(data)
        self._out += (prefix + data,) if size <= _WRITE_BYTES else (prefix, data)
        self.queued += size
        self._owner.connection.hold(size)
        self._owner.write_soon(self)

    def send_header(self, header: Header) -> None:
        self.send(header_response(header))

    def end(self, error: EtcdError | None) -> None:
        self._trailers = _OK if error is None else _trailers_of(error)
        self._consume()
        self._owner.write_soon(self)

    def fail(self, error: EtcdError) -> None:
        """End the call early."""
        if self._call is not None:
            self._call.end(error)

    async def drain(self) -> None:
        while self.queued > QUEUED_BYTES_MAX:
            self._drained = self._drained or asyncio.Event()
            await self._drained.wait()

    def write(self, most: int) -> int:
        """Send as much as the windows allow, about ``most`` bytes at most; return how many."""
        h2, out, written = self._h2, self._out, 0
        if self._consumed >= _WINDOW_UPDATE_BYTES and not self._requests_ended:
            h2.increment_flow_control_window(self._consumed, self.id)
            self._consumed = 0
        if out and not self.answered:
            self.answered = True
            h2.send_headers(self.id, _HEADERS)
        while out and written < most:
            size = min(h2.local_flow_control_window(self.id), h2.max_outbound_frame_size, most)
            if size <= 0:
                break
            data = out.popleft()
            if len(data) > size:
                out.appendleft(memoryview(data)[size:])
                data = data[:size]
            h2.send_data(self.id, bytes(data))
            written += len(data)
        self._written(written)
        if out and written >= most:
            self._owner.write_soon(self)
        elif not out and self._trailers is not None:
            first = () if self.answered else _HEADERS
            h2.send_headers(self.id, [*first, *self._trailers], end_stream=True)
            if not self._requests_ended:
                h2.reset_stream(self.id, ErrorCodes.NO_ERROR)  # The client may stop sending.
            self.drop()
        return written + _SHORT_BYTES // 8  # Each stream takes time, however little it sends.

    def _written(self, size: int) -> None:
        was_full = self.queued > QUEUED_BYTES_MAX
        self.queued -= size
        self._owner.connection.hold(-size)
        if was_full and self.queued <= QUEUED_BYTES_MAX:
            drained, self._drained = self._drained, None
            if drained is not None:
                drained.set()
            self._take_soon(at_once=False)

    def drop(self) -> None:
        """Forget the stream, which is closed, and cancel its call."""
        if self._dropped:
            return
        self._dropped = True
        if self._timer is not None:
            self._timer.cancel()
        if self._call is not None and not self._call.gone:
            self._call.cancel()
        if held := self.queued + len(self._received):
            self._owner.connection.hold(-held)
        self._consume()
        self._owner.forget(self)
        self._out.clear()
        self._received.clear()
        self.queued = 0
        self._call = self._receiver = self._timer = None


def _trailers_of(error: EtcdError) -> Sequence[tuple[bytes, bytes]]:
    text = quote(error.text, _UNESCAPED).encode()
    return (b"grpc-status", b"%d" % error.status), (b"grpc-message", text)
