"""etcd's API as gRPC: each stream of an HTTP/2 connection is one call.

This module frames messages and keeps deadlines. It is imported when the first client speaks HTTP/2.
"""

import asyncio
import re
import zlib
from collections.abc import Sequence
from itertools import chain
from struct import Struct
from typing import Final, cast
from urllib.parse import quote

import ngh2
from google.protobuf.message import Message

from raftd.etcd import errors
from raftd.etcd.api import METHODS, Method, Receiver, unimplemented
from raftd.etcd.call import Backend, EtcdCall, Header, header_response
from raftd.etcd.errors import EtcdError, Status, invalid
from raftd.etcd.http2 import (
    CHUNK_BYTES,
    FIELD_OVERHEAD_BYTES,
    HEADER_BYTES_MAX,
    QUEUED_BYTES_MAX,
    Http2Server,
)
from raftd.service.access import User
from raftd.service.budget import Account
from raftd.web.server import Connection
from raftwire.errors import AdminError, Code
from raftwire.limits import KIB, REQUEST_TIMEOUT_MS_MAX
from raftwire.proto import REQUEST_PARSE_ERRORS

HOLD_SECONDS: Final = 15.0
"""How long a new connection waits for this node to serve. Each one that fails lengthens its
client's pause before the next, up to minutes; gRPC itself gives up after 20 seconds."""

_STEP_MESSAGES: Final = 100
_SHORT_BYTES: Final = 8 * KIB

_PATHS: Final = {method.grpc_path.encode(): method for method in METHODS}
_PREFIX: Final = Struct(">BI")
"""Before each message: whether it is compressed, and its length."""
_PREFIX_BYTES: Final = _PREFIX.size
_TIMEOUT: Final = re.compile(rb"(\d{1,8})([HMSmun])")
_UNIT_SECONDS: Final = {b"H": 3600, b"M": 60, b"S": 1, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_GZIP_WINDOW: Final = 16 + zlib.MAX_WBITS
_UNESCAPED: Final = "".join(chr(code) for code in range(0x20, 0x7F) if chr(code) != "%")

_HEADERS: Final = (
    (b":status", b"200"),
    (b"content-type", b"application/grpc"),
    (b"grpc-accept-encoding", b"gzip"),
)
_OK: Final = ((b"grpc-status", b"0"),)
_NOT_GRPC: Final = ((b":status", b"415"), (b"content-type", b"text/plain; charset=utf-8"))
_NOT_GRPC_TEXT: Final = b"use gRPC, or JSON over HTTP/1.1\n"

_IN_TURNS: Final = ngh2.Priority(incremental=True)
"""By default the oldest stream sends all that it has, and a busy watch would starve the others."""


class GrpcConnection(Http2Server):
    """One client's connection.

    Attributes:
        user: None if the client is not accepted; then ``refusal`` ends each of its calls.
    """

    def __init__(self, backend: Backend, connection: Connection) -> None:
        self.backend = backend
        self._is_held = True  # It has not been sent SETTINGS yet.
        self.user: User | None = None
        self.refusal: EtcdError | None = None
        account = Account(limited=True)
        try:
            self.user = backend.service.gate.client(connection.certificate, connection.host)
            account = backend.service.gate.account(self.user)
        except AdminError as error:
            self.refusal = errors.from_admin(error)
        if connection.refusal is not None:
            self.user, self.refusal = None, errors.no_place(connection.refusal)
        super().__init__(backend.service, connection, account)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._availability.listeners.add(self._availability_changed)
        self.connection.busy = False
        self.connection.abort_after(HOLD_SECONDS)
        self._greet_if_open()

    def _greet_if_open(self) -> None:
        """Complete the handshake only if this node serves: a balancer then uses the connection."""
        stopping = self.backend.member.consensus.closing
        if not stopping and self._availability.is_open():
            self._is_held = False
            super().connection_made(self._transport)
            self.connection.on_shutdown = self._shut_down
            if self._unread:
                self._schedule()
        elif stopping or not self._availability.may_open:
            self.connection.abort()

    def _serve(self) -> None:
        if self._is_held:
            self._pace_reading(self._transport, waiting=len(self._unread) > _SHORT_BYTES)
        else:
            super()._serve()

    def connection_lost(self, exc: Exception | None) -> None:
        self._availability.listeners.discard(self._availability_changed)
        super().connection_lost(exc)

    def _availability_changed(self) -> None:
        if self.closed or self._transport.is_closing():
            return
        if self._is_held:
            self._greet_if_open()
        elif (refused := self._availability.refusal()) is not None:
            self.send_away()
            for stream in self._calls():
                stream.give_up_read(errors.not_serving(refused))

    def _calls(self) -> list["_Stream"]:
        return cast("list[_Stream]", list(self.streams.values()))

    def _new_stream(self, stream_id: int) -> "_Stream":
        return _Stream(self, stream_id)

    def _refuse(self, stream_id: int, headers: Sequence[ngh2.Header]) -> None:
        """End a streaming call. If grpcio repeats one and cannot connect, it may wait for ever."""
        method = _PATHS.get(dict(headers).get(b":path", b""))
        if method is not None and (method.open or method.endless):
            refused = self._availability.refusal()
            stream = self.streams[stream_id] = self._new_stream(stream_id)
            if refused is not None and refused.code == Code.OUTVOTED:
                stream.end(errors.not_serving(refused))
            else:  # Not `STOPPED`, at which etcd's client gives up a single renewal.
                stream.end(EtcdError(*errors.NOT_READY))

    def _shut_down(self) -> None:
        """End every call, so that its client moves to another node at once."""
        self.send_away()
        for stream in self._calls():
            stream.fail(EtcdError(*errors.STOPPED))


class _Stream:
    """One call: the `Responder` of its HTTP/2 stream."""

    answered = False
    _method: Method
    _call: EtcdCall | None = None
    _receiver: Receiver | None = None
    _timer: asyncio.TimerHandle | None = None
    _drained: asyncio.Event | None = None
    _encoding: bytes | None = None
    _unacknowledged = 0  # Received bytes that still count against the windows.
    _held = 0  # Received bytes that count against the port's memory.
    _served = _requests_ended = _take_due = False

    def __init__(self, owner: GrpcConnection, stream_id: int) -> None:
        self._owner, self._session, self._id = owner, owner.session, stream_id
        self._received = bytearray()

    # --- requests -----------------------------------------------------------------------------

    def open(self, fields: Sequence[ngh2.Header]) -> None:
        """Begin the call that the headers ask for."""
        owner, headers = self._owner, dict(fields)
        path = headers.get(b":path", b"")
        method = _PATHS.get(path)
        size = sum(map(len, chain.from_iterable(fields))) + FIELD_OVERHEAD_BYTES * len(fields)
        if size > HEADER_BYTES_MAX:
            text = f"the metadata has {size} bytes; the limit is {HEADER_BYTES_MAX}"
            self.end(EtcdError(Status.RESOURCE_EXHAUSTED, text))
        elif not headers.get(b"content-type", b"").startswith(b"application/grpc"):
            self._refuse_other_content(with_body=headers[b":method"] != b"HEAD")
        elif b"origin" in headers:
            self.end(EtcdError(Status.PERMISSION_DENIED, "requests of web pages are refused"))
        elif owner.user is None:
            self.end(owner.refusal)
        elif method is None or headers[b":method"] != b"POST":
            self.end(unimplemented(path.decode("latin-1")))
        else:
            self._method, self._encoding = method, headers.get(b"grpc-encoding")
            call = self._call = EtcdCall(owner.backend, owner.user, owner.account, self)
            if b"hasleader" in headers:
                call.requires_leader = headers[b"hasleader"] == b"true"
            try:
                if b"grpc-timeout" in headers:
                    self._set_deadline(call, headers[b"grpc-timeout"])
                call.admit()
                if method.open is not None:
                    self._receiver = method.open(call)
            except (AdminError, EtcdError) as error:
                call.fail(error)

    def _refuse_other_content(self, *, with_body: bool) -> None:
        try:
            self._session.send_response(self._id, _NOT_GRPC, end_stream=not with_body)
            if with_body:
                self._session.send_data(self._id, _NOT_GRPC_TEXT, end_stream=True)
        except ngh2.StreamProtocolError:
            return  # The client has reset the stream.
        self.drop()

    def _set_deadline(self, call: EtcdCall, timeout: bytes) -> None:
        if (parts := _TIMEOUT.fullmatch(timeout)) is None:
            raise invalid("grpc-timeout is malformed")
        seconds = int(parts[1]) * _UNIT_SECONDS[parts[2]]
        call.deadline_ms = max(1, min(int(seconds * 1000), REQUEST_TIMEOUT_MS_MAX))
        self._timer = call.backend.member.loop.call_later(seconds, self._expired)

    def _expired(self) -> None:
        self.fail(EtcdError(Status.DEADLINE_EXCEEDED, "context deadline exceeded"))

    def data_received(self, data: bytes, last: bool) -> None:
        """Take a part of the requests; ``last``: the client has ended its side of the stream."""
        self._unacknowledged += len(data)
        self._requests_ended = last
        self._received += data
        self._take_soon(at_once=True)
        if self._received:
            self._count_held()

    def _take_soon(self, *, at_once: bool) -> None:
        if self._call is not None and not self._take_due:
            self._take_due = True
            begin = self._call.start if at_once else self._call.later
            begin(self._take_requests, costly=len(self._received) > _SHORT_BYTES)

    def _take_requests(self) -> None:
        """Serve the requests that are complete, as long as the client reads the responses."""
        call, serve, received = self._call, self._method.serve, self._received
        assert call is not None
        self._take_due = False
        budget = _STEP_MESSAGES
        while received and not call.gone:
            if self._id in self._owner.full:
                return  # Its window is not opened either, so the client has to wait.
            if budget <= 0:
                self._take_soon(at_once=False)
                return
            # A few compressed bytes can be a large request.
            budget -= _STEP_MESSAGES if received[0] else 1
            if (request := self._next_request()) is None:
                break
            if self._receiver is not None:
                self._receiver.receive(request)
            elif self._served:
                raise invalid("this method takes one request")
            elif serve is not None:
                self._served = True
                serve(call, request)
        self._acknowledge()
        if self._requests_ended and not call.gone:
            if received or not (self._served or self._receiver):
                raise invalid("the request is cut short")
            if (receiver := self._receiver) is not None:
                self._receiver, self._served = None, True
                receiver.requests_ended()

    def _next_request(self) -> Message | None:
        received = self._received
        if len(received) < _PREFIX_BYTES:
            return None
        compressed, size = _PREFIX.unpack_from(received)
        most = self._owner.backend.member.config.max_entry_bytes + 64 * KIB
        if size > most:
            raise EtcdError(*errors.TOO_LARGE)
        end = _PREFIX_BYTES + size
        if len(received) < end:
            return None
        data = bytes(received[_PREFIX_BYTES:end])
        del received[:end]
        if self._held:
            self._count_held()
        if compressed:
            data = _decompress(data, self._encoding, most)
        kind = self._method.request
        try:
            return kind.FromString(data)
        except REQUEST_PARSE_ERRORS:
            raise invalid(f"the request is not a valid {kind.__name__}") from None

    def _count_held(self) -> None:
        before, self._held = self._held, len(self._received)
        self._owner.connection.hold(self._held - before)

    def _acknowledge(self) -> None:
        """Let the client send as many bytes again as were received."""
        if (size := self._unacknowledged) and not self._owner.closed:
            self._unacknowledged = 0
            self._session.acknowledge_received_data(size, self._id)
            if not self._requests_ended:
                self._owner.write_soon()

    # --- responses ----------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        session, stream_id = self._session, self._id
        data = message.SerializeToString()
        size = len(data)
        try:
            if not self.answered:
                session.send_response(stream_id, _HEADERS)
                self.answered = True
                if size > _SHORT_BYTES or self._method.endless or self._method.open:
                    session.set_stream_priority(stream_id, _IN_TURNS, ignore_client_signal=True)
            session.send_data(stream_id, _PREFIX.pack(0, size))
            for at in range(0, size, CHUNK_BYTES):
                session.send_data(stream_id, data[at : at + CHUNK_BYTES])
        except ngh2.StreamProtocolError:
            return  # The client has reset the stream, and the event for that follows.
        added = self._owner.added
        added[stream_id] = added.get(stream_id, 0) + _PREFIX_BYTES + size
        if session.queued_body_size(stream_id) > QUEUED_BYTES_MAX:
            self._owner.full[stream_id] = self
        self._owner.write_soon()

    def send_header(self, header: Header) -> None:
        self.send(header_response(header))

    def end(self, error: EtcdError | None) -> None:
        """Send the status. A client that is still sending ends its side when it has read that."""
        trailers = _OK if error is None else _trailers_of(error)
        try:
            if self.answered:
                self._session.send_trailers(self._id, trailers)
            else:
                self._session.send_response(self._id, (*_HEADERS, *trailers), end_stream=True)
        except ngh2.StreamProtocolError:
            return  # As in `send`.
        self._owner.write_soon()
        self.drop()

    def fail(self, error: EtcdError) -> None:
        """End the call early."""
        if self._call is not None:
            self._call.end(error)

    def give_up_read(self, error: EtcdError) -> None:
        """End the call if it waits for a read, which its client can repeat elsewhere."""
        if self._call is not None and self._call.awaits_read:
            self._call.end(error)

    async def drain(self) -> None:
        while self._id in self._owner.full:
            self._drained = self._drained or asyncio.Event()
            await self._drained.wait()

    def resume(self) -> None:
        drained, self._drained = self._drained, None
        if drained is not None:
            drained.set()
        self._take_soon(at_once=False)

    def drop(self) -> None:
        """Forget the stream, and cancel its call."""
        self._owner.forget(self._id)
        if self._timer is not None:
            self._timer.cancel()
        if self._call is not None and not self._call.gone:
            self._call.cancel()
        self._call = self._receiver = self._timer = None
        self._received.clear()
        if self._held:
            self._count_held()
        if self._unacknowledged:
            self._acknowledge()


def _decompress(data: bytes, encoding: bytes | None, most: int) -> bytes:
    """Return a compressed message; never more than ``most`` bytes of it are made."""
    if encoding != b"gzip":
        raise EtcdError(Status.UNIMPLEMENTED, "a compressed request needs grpc-encoding: gzip")
    decompressor = zlib.decompressobj(_GZIP_WINDOW)
    try:
        data = decompressor.decompress(data, most + 1)
    except zlib.error as error:
        raise invalid(f"the request is not valid gzip: {error}") from None
    if len(data) > most:
        raise EtcdError(*errors.TOO_LARGE)
    if not decompressor.eof or decompressor.unused_data:
        raise invalid("the request is not one complete gzip member")
    return data


def _trailers_of(error: EtcdError) -> Sequence[ngh2.Header]:
    # A header's value must not begin or end with a space.
    text = quote(error.text.strip(), _UNESCAPED).encode()
    return (b"grpc-status", b"%d" % error.status), (b"grpc-message", text)
