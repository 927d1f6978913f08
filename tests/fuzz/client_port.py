"""Fuzzing targets for what clients send to the client port: JSON, and HTTP/2 with gRPC."""

import asyncio
import contextlib
import gzip
import json
import random
import struct
import tempfile
from pathlib import Path
from unittest import mock

from google.protobuf import json_format
from hpack import Decoder, Encoder
from hyperframe import frame as frames

from raftd.etcd import codec, http2
from raftd.etcd.api import METHODS
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.grpc import GrpcConnection
from raftd.etcd.port import LIMITS
from raftd.etcd.proto import etcd_pb2 as pb
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.peer import PUT, RANGE, WATCH, Frames, framed
from tests.etcd.random_requests import Requests
from tests.fuzz.mutate import NUMBERS, change_message
from tests.fuzz.target import Finding, Target

_KINDS = tuple(
    dict.fromkeys(m.request for m in METHODS if m.json_paths and m.request is not pb.Empty)
)


class JsonCodec(Target):
    """Requests in JSON; the first byte chooses the kind. protobuf's own codec is the oracle."""

    name = "json"

    def seeds(self):
        kinds = {path: m.request for m in METHODS for path in m.json_paths.split()}
        requests = Requests(random.Random(1))
        drawn = [requests.draw() for _ in range(60)]
        drawn += [
            ("watch", {"createRequest": {"key": "aw", "filters": ["NOPUT", 1], "prevKv": True}}),
            ("election/proclaim", {"leader": {"key": "-_8=", "rev": -1, "lease": "7"}}),
            ("maintenance/alarm", {"action": "GET", "memberID": str(2**64 - 1)}),
        ]
        found = [
            bytes([_KINDS.index(kinds[path])]) + json.dumps(body).encode()
            for path, body in drawn
            if kinds[path] in _KINDS
        ]
        return [seed for seed in found if len(seed) < 2000] + [found[-3] + found[-3][1:]]

    def run(self, data):
        kind, body = _KINDS[data[0] % len(_KINDS) if data else 0], data[1:]
        messages = self.tried(lambda: codec.decode(kind, body), EtcdError)
        for message in messages or ():
            written = codec.encode(message)
            if json.loads(written) != json_format.MessageToDict(
                message, preserving_proto_field_name=True
            ):
                raise Finding(f"protobuf writes it differently: {written!r}")
            if codec.decode(kind, written) != [message]:
                raise Finding(f"it changes when it is written and read: {written!r}")
        if messages is not None and len(messages) == 1:
            self._compare(body, messages[0])

    def _compare(self, body, message):
        try:
            theirs = json_format.Parse(body, type(message)())
        except json_format.ParseError, ValueError:
            return  # It refuses some harmless forms, such as a field that is given twice.
        if theirs != message:
            raise Finding(f"protobuf reads it differently: {theirs!r}")


_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_TURNS = 3
"""Turns of the event loop after each part of the input."""


class _Wire:
    """A connection of the port, and its transport."""

    certificate = refusal = None
    host, busy = "127.0.0.1", False

    def __init__(self):
        self.transport, self.limits = self, LIMITS
        self.written, self.held, self.closed = bytearray(), 0, False
        self.crossing = set()  # Streaming calls that came after a GOAWAY.

    def write(self, data):
        self.written += data

    def hold(self, size):
        self.held += size
        if self.held < 0:
            raise Finding("more memory was released than held")

    def get_write_buffer_size(self):
        return 0

    def writes_on(self, written):
        return self.held > written  # So that both answers occur.

    def close(self):
        self.closed = True

    def is_closing(self):
        return self.closed

    def can_write_eof(self):
        return False

    def _ignore(self, *_):
        pass

    mark_busy = mark_idle = abort_after = pause_reading = resume_reading = _ignore


class _Connection(GrpcConnection):
    """Records the only calls that may get a status although GOAWAY disowns them."""

    def _refuse(self, stream_id, headers):
        if dict(headers).get(b":path", b"").endswith((b"/Watch", b"/LeaseKeepAlive", b"/Observe")):
            self.connection.crossing.add(stream_id)
        super()._refuse(stream_id, headers)


class Http2(Target):
    """A connection to a real node. Input with an odd first byte is the seed of a random client.

    The node must raise no error, send only well-formed frames and messages, and keep nothing of
    the connection after its end.
    """

    name = "http2"

    def __init__(self):
        super().__init__()
        self._errors = []
        self._folder = tempfile.TemporaryDirectory(prefix="fuzz-", dir="/tmp")
        self._runner, self._stack = asyncio.Runner(), contextlib.AsyncExitStack()
        self._runner.get_loop().set_exception_handler(lambda _, found: self._errors.append(found))
        node = node_in_this_loop(Path(self._folder.name), fsync="unsafe-never")
        self._backend = self._runner.run(self._stack.enter_async_context(node)).backend

    def close(self):
        self._runner.run(self._stack.aclose())
        self._runner.close()
        self._folder.cleanup()

    def seeds(self):
        client, put = Frames(), pb.PutRequest(key=b"k", value=b"v")
        client.open(PUT, framed(put), grpc_timeout="5S")
        client.open(RANGE, framed(pb.RangeRequest(key=b"k", serializable=True)))
        zipped = gzip.compress(put.SerializeToString(), mtime=0)
        client.open(PUT, framed(zipped, 1), grpc_encoding="gzip")
        watch = client.open(WATCH, hasleader="true")
        client.send_data(watch, framed(pb.WatchRequest(create_request={"key": b"k"})), pad_length=3)
        client.ping(bytes(8))
        client.increment_flow_control_window(100, watch)
        client.send_goaway()
        client.reset_stream(watch)
        recorded = client.data_to_send().removeprefix(_PREFACE)
        return [b"\0" + recorded, *(b"\1seed %d" % number for number in range(3))]

    def run(self, data):
        rng = random.Random(data)
        sent = b"".join(_random_client(rng)) if data[:1] and data[0] % 2 else data[1:]
        wire = _Wire()
        self._errors.clear()
        # The wait for the second GOAWAY ends at once or never: a run is shorter than the real one.
        with mock.patch.object(http2, "_LAST_PING_SECONDS", 600 * (len(sent) % 2)):
            self._runner.get_loop().run_until_complete(self._converse(wire, _PREFACE + sent, rng))
        for found in self._errors:
            raise found.get("exception") or Finding(found["message"])
        if self._backend.waiting or self._backend.long_reads:
            raise Finding("calls have outlived their connection")
        if _check_output(bytes(wire.written), wire.crossing):
            self.accepted += 1
        else:
            self.refused += 1

    async def _converse(self, wire, sent, rng):
        connection = _Connection(self._backend, wire)
        connection.connection_made(wire)
        try:
            cuts = sorted(rng.randrange(len(sent)) for _ in range(rng.choice((0, 1, 6))))
            for start, end in zip([0, *cuts], [*cuts, len(sent)], strict=True):
                if wire.closed:
                    break
                connection.data_received(sent[start:end])
                if blocked := rng.random() < 0.1:
                    connection.pause_writing()
                if rng.random() < 0.05:
                    wire.on_wind_down()
                for _ in range(_TURNS):
                    await asyncio.sleep(0)
                if blocked:
                    connection.resume_writing()
            for _ in range(3 * _TURNS):
                await asyncio.sleep(0)
            if rng.random() < 0.3:
                wire.on_shutdown()
            if not connection._accepting:
                wire.on_idle()  # As at the end of a stop.
        finally:
            wire.closed = True
            connection.connection_lost(None)
        if connection.streams or connection.full:
            raise Finding("streams have outlived their connection")
        if wire.held != connection._queued:  # The port forgets this rest with the connection.
            raise Finding(f"{wire.held - connection._queued} bytes of requests are still counted")


def _random_client(rng):
    """Yield well-formed frames in any order, with odd fields, on open streams and on others."""
    encoder, methods = Encoder(), {}
    window = rng.choice((0, 10, 65_535, 65_535))
    yield frames.SettingsFrame(settings={4: window}).serialize()
    for _ in range(rng.choice((3, 10, 40))):
        kind, flags = rng.random(), ["END_STREAM"] * (rng.random() < 0.5)
        if kind < 0.3 or not methods:
            stream = 2 * len(methods) + 1
            method = methods[stream] = rng.choice((*METHODS[:6], rng.choice(METHODS)))
            block = encoder.encode(_headers(rng, method))
            yield frames.HeadersFrame(stream, block, flags=["END_HEADERS"]).serialize()
            if rng.random() < 0.2:
                continue
        else:
            stream = rng.choice(list(methods))
        if kind < 0.65:
            frame = frames.DataFrame(stream, _body(rng, methods[stream]), flags=flags)
        elif kind < 0.75:
            frame = frames.RstStreamFrame(stream, rng.choice((0, 8, 99)))
        elif kind < 0.83:
            increment = rng.choice((1, 100, 100_000, 100_000, 2**31 - 1))
            frame = frames.WindowUpdateFrame(rng.choice((0, stream)), increment)
        elif kind < 0.87:
            frame = frames.HeadersFrame(
                stream, encoder.encode([("x", "y")]), flags=["END_HEADERS", *flags]
            )
        elif kind < 0.89:
            frame = frames.SettingsFrame(flags=["ACK"])
        elif kind < 0.91:
            setting = struct.pack(">HI", rng.choice((3, 4, 4, 5, 6, 9)), rng.choice(NUMBERS[:15]))
            yield b"\0\0\6\4\0\0\0\0\0" + setting  # hyperframe refuses to write invalid values.
            continue
        elif kind < 0.96:
            frame = frames.PingFrame(0, b"stopping", flags=["ACK"] * len(flags))
        else:
            frame = frames.GoAwayFrame(0, 0, rng.choice((0, 0, 0, 2)))
        yield frame.serialize()


_ODD_HEADERS = (
    *((":method", "HEAD"), (":method", "CONNECT"), (":path", "/ "), (":path", b"/\xff%")),
    *(("content-type", "text/html"), ("content-length", "7"), ("origin", "a"), ("te", "x")),
    *(("grpc-timeout", "0n"), ("grpc-timeout", "99999999H"), ("grpc-timeout", "x")),
    *(("grpc-encoding", "gzip"), ("hasleader", "true"), ("priority", "u=0, i"), ("x", "y ")),
)


def _headers(rng, method):
    headers = {":method": "POST", ":scheme": "http", ":path": method.grpc_path, ":authority": "a"}
    headers["content-type"] = "application/grpc"
    return list((headers | dict(rng.sample(_ODD_HEADERS, rng.choice((0, 0, 0, 1, 2))))).items())


def _body(rng, method):
    request = method.request()
    if "key" in request.DESCRIPTOR.fields_by_name:
        request.key = b"k"
    change_message(rng, request, rng.choice((0, 1, 3)))
    data = request.SerializeToString()
    body = framed(gzip.compress(data, mtime=0), 1) if rng.random() < 0.1 else framed(data)
    return rng.choice((body, body, body, body * 3, body[: rng.randrange(len(body))], b""))[:16_384]


def _check_output(data, crossing):
    """Raise unless a client can read all of it; return whether a call has succeeded."""
    decoder, bodies, ended, succeeded = Decoder(), {}, set(), False
    last_stream = 2**31
    turned_away = set()  # Calls that crossed a GOAWAY, and got nothing but UNAVAILABLE.
    while len(data) >= 9:
        frame, size = frames.Frame.parse_frame_header(memoryview(data[:9]))
        if len(data) < 9 + size:
            break  # The connection has ended inside a long answer.
        frame.parse_body(memoryview(data[9 : 9 + size]))
        data, stream = data[9 + size :], frame.stream_id
        if isinstance(frame, frames.GoAwayFrame):
            if frame.error_code == 2 or frame.last_stream_id > last_stream:
                raise Finding(f"an internal error, or a later stream than before: {frame}")
            last_stream = frame.last_stream_id
        elif isinstance(frame, (frames.DataFrame, frames.HeadersFrame)) and stream in ended:
            raise Finding(f"stream {stream} goes on after its end")
        elif isinstance(frame, frames.DataFrame):
            bodies[stream] += frame.data
        elif isinstance(frame, frames.HeadersFrame):
            headers = dict(decoder.decode(frame.data))
            if any(value != value.strip() for value in headers.values()):
                raise Finding(f"a malformed header: {headers}")
            if last_stream < 2**31 and stream not in bodies and headers.get("grpc-status") == "14":
                turned_away.add(stream)
            body = bodies.setdefault(stream, b"")
            if (status := headers.get("grpc-status")) is not None:
                _check_status(int(status), headers, body)
                succeeded |= status == "0"
        if "END_STREAM" in frame.flags:
            ended.add(stream)
    if max(bodies.keys() - (turned_away & crossing), default=0) > last_stream:
        raise Finding("GOAWAY disowns a call that was served")
    return succeeded


def _check_status(status, trailers, body):
    if status == Status.INTERNAL:
        raise Finding(f"an internal error: {trailers}")
    while body:
        _, size = struct.unpack_from(">BI", body)
        if len(body) < 5 + size:
            raise Finding("a call has ended inside a message")
        body = body[5 + size :]
