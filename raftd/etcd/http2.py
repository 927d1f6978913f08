"""The server side of an HTTP/2 connection: its limits, its turns on the event loop, and its end.

ngh2 (libnghttp2) does framing, HPACK, validation and flow control. It resets the stream of a
malformed request, which is never seen here. It parses a whole chunk of input before the first of
its events is handled, so a stream may be closed already when its request is.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Any, Final, Protocol

import ngh2
from ngh2 import ErrorCode, Header, Setting

from raftd.etcd.authority import AuthorityMask
from raftd.service.budget import Account
from raftd.service.capacity import SLICE_BYTES
from raftd.service.pacing import PacedProtocol
from raftd.service.service import Service
from raftd.web.server import Connection
from raftwire.limits import KIB, MIB

STREAMS_MAX: Final = 1000
"""Calls of one connection at a time; clients queue further ones."""

HEADER_BYTES_MAX: Final = 16 * KIB
"""The headers of one call, as HPACK counts them. A call with more is refused."""

HEADER_BYTES_READ_MAX: Final = 64 * KIB
"""Headers that are read in order to refuse their call alone. More end the connection."""

WINDOW_BYTES: Final = 1 * MIB
"""Bytes that a client may send ahead on each stream."""

QUEUED_BYTES_MAX: Final = 256 * KIB
"""Responses of a stream that wait for its client; beyond it no more are made, and no more of its
requests are taken."""

CHUNK_BYTES: Final = 64 * KIB
"""A message is queued in chunks of this size, because the session frees only whole chunks."""

RESETS_MAX: Final = 2 * STREAMS_MAX
RESETS_SECONDS: Final = 10.0
"""A connection is closed if it resets more unanswered calls than this within this many seconds."""

FIELD_OVERHEAD_BYTES: Final = 32
"""HPACK counts each header as this much longer than its name and value."""

_CONNECTION_WINDOW_BYTES: Final = 1024 * MIB
"""So large that stalled streams never stall the others. The port's budget bounds their memory."""

_READ_BYTES: Final = 4 * KIB
_WRITE_BYTES: Final = 128 * KIB
"""Bytes that are parsed, and that are sent, in one step. Tiny frames take the most time."""

_UNLIMITED: Final = 2**32
_CONFIGURATION: Final = ngh2.Configuration(
    auto_window_update=False,
    max_inbound_header_list_size=HEADER_BYTES_READ_MAX,
    max_inbound_header_count=HEADER_BYTES_READ_MAX // FIELD_OVERHEAD_BYTES,
    # The library would also count answered calls, and clients end every watch with a reset.
    stream_reset_rate_limit=(_UNLIMITED, _UNLIMITED),
)
_SETTINGS: Final = {
    Setting.MAX_CONCURRENT_STREAMS: STREAMS_MAX,
    Setting.MAX_HEADER_LIST_SIZE: HEADER_BYTES_MAX,
    Setting.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
    Setting.NO_RFC7540_PRIORITIES: 1,  # Only then can streams be made to take turns.
}

_GOAWAY: Final = Struct(">9sII")
_GOAWAY_HEAD: Final = b"\x00\x00\x08\x07\x00\x00\x00\x00\x00"
"""The last frame is made here: a session that has failed or finished sends nothing more."""

_LAST_PING: Final = b"stopping"
_LAST_PING_SECONDS: Final = 0.3
"""The longest time between the two GOAWAY frames, for a client that does not answer the ping."""

_GO_FAREWELL: Final = b"GOAWAY: invalid last_stream_id"
"""The library's words when a client of grpc-go closes: its GOAWAY names a stream of its own."""

_CODE_NAMES: Final = {code.value: code.name for code in ErrorCode}


class Stream(Protocol):
    """The server's side of a request. It is in `Http2Server.streams` until it has ended."""

    answered: bool
    """Its response has begun."""

    def open(self, headers: Sequence[Header]) -> None:
        """Take the headers of the request."""

    def data_received(self, data: bytes, last: bool) -> None:
        """Take a part of the body, and acknowledge it later; ``last``: the body ends with it."""

    def resume(self) -> None:
        """Continue: it was in `Http2Server.full`, and its client has read enough."""

    def drop(self) -> None:
        """Stop working for the request, and call `Http2Server.forget`."""


class Http2Server(PacedProtocol):
    """One client's connection. A subclass makes its streams.

    Attributes:
        session: Streams queue their responses in it, and then call `write_soon`.
        full: The streams that wait because they have queued more than `QUEUED_BYTES_MAX`.
        added: The bytes that each stream has queued since it last had none.
    """

    def __init__(self, service: Service, connection: Connection, account: Account) -> None:
        self.connection, self.account = connection, account
        self.session = ngh2.Connection(ngh2.Role.SERVER, _CONFIGURATION)
        self.streams: dict[int, Stream] = {}
        self.full: dict[int, Stream] = {}
        self.added: dict[int, int] = {}
        self.closed = False
        self._service, self._rounds = service, service.rounds
        self._availability = service.availability
        self._transport = connection.transport
        self._unread = bytearray()
        self._mask: AuthorityMask | None = AuthorityMask()
        self._reset_by_client = 0  # The stream that it has reset last.
        self._queued = 0  # Bytes in the session and a blocked transport, as last counted.
        self._last_stream = 0  # No later one has been served.
        self._second_goaway: asyncio.TimerHandle | None = None
        self._goaway_queued = False  # The second, since input was last parsed.
        self._resets, self._resets_since = 0, 0.0
        self._writable = self._accepting = True
        self._write_due = self._ping_due = self._greeted = self._client_leaves = False
        self._more_to_write = False  # The output so far may end inside a frame.

    def _new_stream(self, stream_id: int) -> Stream:
        raise NotImplementedError

    def _refuse(self, stream_id: int, headers: Sequence[Header]) -> None:
        """Answer a request that has crossed the first GOAWAY, or leave it to the second."""
        raise NotImplementedError

    def forget(self, stream_id: int) -> None:
        """Note that a stream has ended. The session still sends what it has queued."""
        del self.streams[stream_id]
        if self.full:
            self.full.pop(stream_id, None)

    # --- the transport ------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        connection = self.connection
        connection.on_idle = connection.on_shutdown = self.close
        connection.on_wind_down = self.send_away
        connection.busy = False
        connection.abort_after(connection.limits.request)
        self.session.initiate_connection(_SETTINGS)
        self.session.set_local_window_size(_CONNECTION_WINDOW_BYTES)
        self._transport.write(self.session.data_to_send())

    def data_received(self, data: bytes) -> None:
        if not self.closed:
            self._unread += data
            if self._scheduled:
                self._pace_reading(self._transport, waiting=True)
            else:
                self._serve()

    def pause_writing(self) -> None:
        self._writable = False
        self.connection.abort_after(self.connection.limits.write)

    def resume_writing(self) -> None:
        self._writable = True
        if not self.closed:
            self._set_deadline()
            self.write_soon()
            self._schedule()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed = True
        self._unread.clear()
        if self._second_goaway is not None:
            self._second_goaway.cancel()
        for stream in list(self.streams.values()):
            stream.drop()

    def _set_deadline(self) -> None:
        if self.streams or self._queued:
            self.connection.busy = True
            if self._writable:
                self.connection.mark_busy()
        elif self._writable and self._greeted:
            self.connection.mark_idle()  # Pings count as use.

    # --- reading ------------------------------------------------------------------------------

    def _serve(self) -> None:
        """Read frames as long as it is this client's turn, and it reads the responses."""
        while self._unread and self._writable and self._in_turn(self._read_some):
            pass
        if not self.closed:
            if self._unread or self._paused:
                self._pace_reading(self._transport, waiting=bool(self._unread))
            self._set_deadline()
            if self.session.want_write or self._queued:
                self.write_soon()

    def _read_some(self) -> None:
        data = self._unread[:_READ_BYTES]
        del self._unread[:_READ_BYTES]
        try:
            if self._goaway_queued:
                # Until it is written, the library's GOAWAY for an error may name a later stream.
                self._goaway_queued = False
                self._write_frames()
                self._handle_events()
                if self.closed:
                    return
            if (mask := self._mask) is not None:
                data = mask.filter(data)
                self._mask = mask if mask.needed else None
            self.session.receive_data(data)
            self._handle_events()
        except Exception as error:
            self._failed(error)

    def _handle_events(self) -> None:
        events = self.session.events()
        if events and type(last := events[-1]) is ngh2.ConnectionClosed:
            self._on_finished(last)  # The session takes no answers to the earlier events.
            return
        for event in events:
            if (handle := _EVENT_HANDLERS.get(type(event))) and not self.closed:
                handle(self, event)

    def _on_request(self, event: ngh2.RequestReceived) -> None:
        if not self._availability.is_open():
            self.send_away()
        if self._accepting:
            stream_id = self._last_stream = event.stream_id
            stream = self.streams[stream_id] = self._new_stream(stream_id)
            stream.open(event.headers)
            if event.end_stream and stream_id in self.streams:
                stream.data_received(b"", True)
        elif self._second_goaway is not None:
            self._refuse(event.stream_id, event.headers)

    def _on_data(self, event: ngh2.DataReceived) -> None:
        if (stream := self.streams.get(event.stream_id)) is not None:
            stream.data_received(event.data, event.end_stream)
        else:
            self.session.acknowledge_received_data(len(event.data), event.stream_id)

    def _on_trailers(self, event: ngh2.TrailersReceived) -> None:
        if (stream := self.streams.get(event.stream_id)) is not None:
            stream.data_received(b"", True)

    def _on_reset(self, event: ngh2.StreamReset) -> None:
        self._reset_by_client = event.stream_id

    def _on_stream_closed(self, event: ngh2.StreamClosed) -> None:
        if event.error_code and event.stream_id != self._reset_by_client:
            self._rejected("a call was reset", event.error_code)
        if (stream := self.streams.get(event.stream_id)) is not None:
            stream.drop()
            if not stream.answered:
                self._count_reset()

    def _rejected(self, what: str, code: int) -> None:
        """Record that HTTP/2 has rejected input. The library does not say which part of it."""
        if code != ErrorCode.REFUSED_STREAM or self._accepting:
            reason = f"HTTP/2: {what} with {_CODE_NAMES.get(code, 'an unknown code')}"
            self._service.malformed.note(self.connection.host, reason)

    def _count_reset(self) -> None:
        now = self._service.member.loop.time()
        if now - self._resets_since > RESETS_SECONDS:
            self._resets, self._resets_since = 0, now
        self._resets += 1
        if self._resets > RESETS_MAX:
            self.close(ErrorCode.ENHANCE_YOUR_CALM)

    def _on_settings(self, event: ngh2.SettingsReceived) -> None:
        self._greeted = True

    # --- writing ------------------------------------------------------------------------------

    def write_soon(self) -> None:
        """Send the queued output in the next turn, in one write with all that is added by then."""
        if not self._write_due:
            self._write_due = True
            self._rounds.later(self._write_in_turn, self.account.pause())

    def _write_in_turn(self) -> None:
        self._write_due = False
        self._write_now()

    def _write_now(self) -> None:
        if self.closed or self._transport.is_closing():
            return
        try:
            if self.account.limited:
                self._rounds.measured(self._write, self.account)
            else:
                self._write()
        except Exception as error:
            self._failed(error)

    def _write(self) -> None:
        session = self.session
        if self._unread and self._writable:
            # First: this write may fill the socket again, and then `_serve` reads nothing.
            self._read_some()
            if self.closed:
                return
        if self._writable:
            self._write_frames()
            self._handle_events()
            if self.closed:
                return
            if self._ping_due:
                self._ping_due = False
                session.ping(_LAST_PING)
                self.write_soon()
            if self._more_to_write:
                self.write_soon()
        if queued := session.queued_body_size():
            queued += self._sent_but_kept()
        else:
            self.added.clear()
        if not self._writable:  # `resume_writing` has it counted again.
            queued += self._transport.get_write_buffer_size()
        if queued != self._queued:
            self.connection.hold(queued - self._queued)
            self._queued = queued
        if self.full:
            for stream_id in list(self.full):
                if session.queued_body_size(stream_id) <= QUEUED_BYTES_MAX:
                    self.full.pop(stream_id).resume()
        self._set_deadline()

    def _sent_but_kept(self) -> int:
        """Return a bound of the sent parts of chunks: the session keeps them uncounted."""
        kept = 0
        for stream_id, added in list(self.added.items()):
            if rest := self.session.queued_body_size(stream_id):
                kept += min(added - rest, CHUNK_BYTES)
            else:
                del self.added[stream_id]
        return kept

    def _write_frames(self) -> None:
        written = 0
        while True:
            data = self.session.data_to_send(SLICE_BYTES)
            self._more_to_write = len(data) == SLICE_BYTES
            if data:
                self._transport.write(data)
            if not (self._more_to_write and self._writable) or self._transport.is_closing():
                return
            written += len(data)
            if written >= _WRITE_BYTES and not self.connection.writes_on(written):
                return

    # --- the end ------------------------------------------------------------------------------

    def send_away(self) -> None:
        """Tell the client to make further calls elsewhere; those in flight go on (RFC 9113, 6.8).

        No further call is served. Those that it has begun meanwhile arrive with the answer to the
        ping at the latest. The second GOAWAY excludes them, so it repeats them by itself.
        """
        if self._accepting and not self.closed:
            self._accepting = False
            if self._client_leaves:  # The library would leave out the first GOAWAY.
                self._name_last_stream()
                return
            self.session.send_shutdown_notice()
            self._ping_due = True  # If it were queued now, it would overtake the GOAWAY.
            self.write_soon()
            self._name_last_stream_after(_LAST_PING_SECONDS)

    def _on_goaway(self, event: ngh2.GoAwayReceived) -> None:
        self._client_leaves = True

    def _on_ping_answered(self, event: ngh2.PingAcknowledged) -> None:
        if self._second_goaway is not None:
            self._second_goaway.cancel()
            self._name_last_stream_after(0)  # In a packet, the answer precedes the requests.

    def _name_last_stream_after(self, seconds: float) -> None:
        self._second_goaway = self._service.member.loop.call_later(seconds, self._name_last_stream)

    def _name_last_stream(self) -> None:
        self._second_goaway = None
        self.session.send_goaway(last_stream_id=self._last_stream)
        self._goaway_queued = True
        self.write_soon()

    def _on_finished(self, event: ngh2.ConnectionClosed) -> None:
        """End after the GOAWAY for an error, or after the last call that a GOAWAY had left open."""
        if event.error_code:
            if event.debug_data != _GO_FAREWELL:
                self._rejected("a connection was closed", event.error_code)
            self.close(None)
            return
        self._say_goaway(ErrorCode.NO_ERROR)
        # Closing is left to the client. If it sent a frame to a closed socket, the kernel would
        # drop the responses that are still on their way.
        self._pace_reading(self._transport, waiting=False)
        if self._transport.can_write_eof():
            self._transport.write_eof()
        self.connection.busy = False
        self.connection.abort_after(self.connection.limits.write)

    def _failed(self, error: Exception) -> None:
        if isinstance(error, ngh2.DenialOfServiceError):
            self.close(ErrorCode.ENHANCE_YOUR_CALM)
        elif isinstance(error, ngh2.ConnectionProtocolError):
            self.close(ErrorCode.PROTOCOL_ERROR)
        else:
            self._service.contain(error)
            self.close(ErrorCode.INTERNAL_ERROR)

    def close(self, code: ErrorCode | None = ErrorCode.NO_ERROR) -> None:
        """Send the queued output and GOAWAY, and close; ``code`` None: it has been sent."""
        if code and code != ErrorCode.INTERNAL_ERROR and not self.closed:
            self._rejected("a connection was closed", code)
        self._say_goaway(code)
        self.connection.close()

    def _say_goaway(self, code: ErrorCode | None) -> None:
        if self.closed:
            return
        self.connection_lost(None)
        data = b""
        with contextlib.suppress(ngh2.NGH2Error):  # A session that has failed has no output.
            data = self.session.data_to_send()
            self._more_to_write = False
        if code is not None and not self._more_to_write:
            data += _GOAWAY.pack(_GOAWAY_HEAD, self._last_stream, code)
        if not self._transport.is_closing():
            self._transport.write(data)


_EVENT_HANDLERS: Final[dict[type[ngh2.Event], Callable[[Http2Server, Any], None]]] = {
    ngh2.RequestReceived: Http2Server._on_request,
    ngh2.DataReceived: Http2Server._on_data,
    ngh2.TrailersReceived: Http2Server._on_trailers,
    ngh2.StreamReset: Http2Server._on_reset,
    ngh2.StreamClosed: Http2Server._on_stream_closed,
    ngh2.SettingsReceived: Http2Server._on_settings,
    ngh2.GoAwayReceived: Http2Server._on_goaway,
    ngh2.PingAcknowledged: Http2Server._on_ping_answered,
}
