"""HTTP/2 on the client port, frame by frame: limits, pings, deadlines, and the end."""

import contextlib
import random
import socket
import struct

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes
from hpack import Decoder, Encoder

from raftd.etcd.grpc import RESETS_MAX
from raftd.etcd.http2 import (
    HEADER_BYTES_MAX,
    STREAMS_MAX,
    WINDOW_BYTES,
    CachingDecoder,
    CachingEncoder,
)
from raftd.etcd.proto import etcd_pb2 as pb
from tests.etcd.servers import running_raftd

PUT, RANGE, WATCH = "/etcdserverpb.KV/Put", "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"


def framed(message, compressed=0):
    data = message.SerializeToString()
    return struct.pack(">BI", compressed, len(data)) + data


class Peer:
    """A client that sends what it is told to, whatever the server's settings allow."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port.number), timeout=60)
        self.h2 = H2Connection(
            H2Configuration(
                header_encoding="latin-1",
                validate_outbound_headers=False,
                normalize_outbound_headers=False,
            )
        )
        self.h2.initiate_connection()
        self._events = []

    def close(self):
        self.socket.close()

    def open(self, path, body=None, **headers):
        stream = self.h2.get_next_available_stream_id()
        first = {":method": "POST", ":scheme": "http", ":path": path, ":authority": "raftd"}
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        self.h2.send_headers(stream, (first | {"content-type": "application/grpc"} | named).items())
        if body is not None:
            self.h2.send_data(stream, body, end_stream=True)
        return stream

    def until(self, *kinds):
        """Return the next event of one of these kinds."""
        while True:
            while self._events:
                if isinstance(event := self._events.pop(0), kinds):
                    return event
            with contextlib.suppress(ConnectionError):
                self.socket.sendall(self.h2.data_to_send())
            data = self.socket.recv(1 << 16)
            assert data, "closed without a word"
            self._events += self.h2.receive_data(data)

    def outcome(self):
        """Return the last headers of the next call that ends."""
        while True:
            event = self.until(events.ResponseReceived, events.TrailersReceived)
            if event.stream_ended:
                return dict(event.headers)


@pytest.fixture(scope="module")
def port():
    with running_raftd() as cluster:
        yield cluster.ports[1]


@pytest.fixture
def peer(port):
    with contextlib.closing(Peer(port)) as found:
        yield found


def test_a_bad_call_ends_only_itself(peer):
    put = framed(pb.PutRequest(key=b"k"))
    for path, body, headers, status, text in (
        (PUT, put[:-1], {}, "3", "cut short"),
        (PUT, b"", {}, "3", "cut short"),
        (PUT, b"\0\0\0\0\1\xff", {}, "3", "no PutRequest"),
        (PUT, framed(pb.PutRequest(key=b"k"), compressed=1), {}, "12", "compressed"),
        (PUT, b"\0\xff\xff\xff\xff", {}, "3", "too large"),
        (PUT, put, {"grpc_timeout": "soon"}, "3", "grpc-timeout"),
        (PUT, put, {"origin": "https://example.org"}, "7", "web pages"),
        (RANGE, framed(pb.RangeRequest(key=b"k", sort_target=9)), {}, "3", "invalid sort option"),
        ("/etcdserverpb.Maintenance/Snapshot", put, {}, "12", "raftctl snapshot save"),
        (PUT, put, {}, "0", ""),
    ):
        peer.open(path, body, **headers)
        found = peer.outcome()
        assert found["grpc-status"] == status
        assert text in found.get("grpc-message", "")
    peer.open("/v3/kv/put", b"{}", content_type="application/json")
    assert peer.outcome()[":status"] == "415"


def test_a_ping_is_answered_and_a_deadline_kept(peer):
    peer.h2.ping(b"12345678")
    assert peer.until(events.PingAckReceived).ping_data == b"12345678"
    peer.open(WATCH, grpc_timeout="50m")
    assert peer.outcome()["grpc-status"] == "4"


def test_an_answer_waits_for_the_window_of_its_client(peer):
    peer.open(PUT, framed(pb.PutRequest(key=b"window", value=bytes(5000))))
    peer.outcome()
    peer.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 100})
    stream = peer.open(RANGE, framed(pb.RangeRequest(key=b"window")))
    assert len(peer.until(events.DataReceived).data) == 100
    peer.h2.increment_flow_control_window(10_000, stream)
    assert len(peer.until(events.DataReceived).data) > 4900
    assert peer.outcome()["grpc-status"] == "0"


def test_closed_streams_do_not_count_against_the_limit(peer):
    for _ in range(STREAMS_MAX - 1):
        peer.open(WATCH)
    for _ in range(5):
        peer.open(RANGE, framed(pb.RangeRequest(key=b"k")))
        assert peer.outcome()["grpc-status"] == "0"


@pytest.mark.parametrize("path", [WATCH, PUT])
def test_the_windows_open_again_for_one_stream_and_for_many(peer, path):
    key = bytes(16_000)
    request = pb.WatchRequest(create_request={"key": key})
    if path == PUT:
        request = pb.PutRequest(key=b"k", value=key)
    body, stream = framed(request), peer.open(WATCH)
    peer.until(events.RemoteSettingsChanged)
    for _ in range(WINDOW_BYTES * 5 // 4 // len(key)):
        if path == PUT:
            peer.open(PUT, body)  # h2 raises if a window is too small.
        else:
            peer.h2.send_data(stream, body)
        peer.until(events.DataReceived)


def test_cached_header_blocks_follow_the_table_of_hpack():
    rng = random.Random(1)
    lists = [
        [(b":status", b"200"), (b"x-%d" % (n % 3), b"%d" % n * (1 + n * n))] for n in range(12)
    ]
    encoder, decoder = CachingEncoder(), CachingDecoder(HEADER_BYTES_MAX)
    plain_encoder, plain_decoder = Encoder(), Decoder()
    for _ in range(1000):
        if rng.random() < 0.03:
            size = rng.choice((0, 100, 300, 4096))
            encoder.header_table_size = plain_encoder.header_table_size = size
        headers = rng.choice(lists[: rng.choice((2, 4, 12))])
        block = encoder.encode(headers)
        assert block == plain_encoder.encode(headers)
        assert decoder.decode(block, raw=True) == plain_decoder.decode(block, raw=True) == headers


def too_many_streams(peer):
    for _ in range(STREAMS_MAX + 1):
        peer.open(WATCH)


def too_many_resets(peer):
    for _ in range(RESETS_MAX + 1):
        peer.h2.reset_stream(peer.open(WATCH))


def too_long_headers(peer):
    peer.open(PUT, padding="x" * HEADER_BYTES_MAX)


def after_good_calls(peer, **headers):
    for _ in range(3):
        peer.open(PUT, framed(pb.PutRequest(key=b"k")), grpc_timeout="30S")
        assert peer.outcome()["grpc-status"] == "0"
    return peer.open(PUT, **{"grpc_timeout": "30S"} | headers)


def upper_case_header(peer):
    after_good_calls(peer, Origin="https://example.org")


def line_break_in_timeout(peer):
    after_good_calls(peer, grpc_timeout="30S\n")


def pseudo_header_in_trailers(peer):
    peer.h2.send_headers(after_good_calls(peer), [(":path", PUT)], end_stream=True)


@pytest.mark.parametrize(
    ("exceed", "code"),
    [
        (too_many_streams, ErrorCodes.PROTOCOL_ERROR),
        (too_many_resets, ErrorCodes.ENHANCE_YOUR_CALM),
        (too_long_headers, ErrorCodes.ENHANCE_YOUR_CALM),
        (upper_case_header, ErrorCodes.PROTOCOL_ERROR),
        (line_break_in_timeout, ErrorCodes.PROTOCOL_ERROR),
        (pseudo_header_in_trailers, ErrorCodes.PROTOCOL_ERROR),
    ],
)
def test_a_client_beyond_a_limit_is_sent_away(port, peer, exceed, code):
    exceed(peer)
    assert peer.until(events.ConnectionTerminated).error_code == code
    assert "header" in port.post("kv/range", {"key": "aw=="})


def test_a_node_that_stops_says_goaway():
    with running_raftd() as cluster, contextlib.closing(Peer(cluster.ports[1])) as peer:
        peer.h2.send_data(peer.open(WATCH), framed(pb.WatchRequest(create_request={})))
        peer.until(events.DataReceived)
        assert cluster[1].terminate() == 0
        assert peer.outcome()["grpc-status"] == "14"
        assert peer.until(events.ConnectionTerminated).error_code == ErrorCodes.NO_ERROR


def test_repeated_headers_are_encoded_and_decoded_once():
    encoder, decoder = CachingEncoder(), CachingDecoder(HEADER_BYTES_MAX)
    headers = [(b":status", b"200"), (b"content-type", b"application/grpc")]
    # The first block adds to the table, and the second only refers to it.
    _, second, third = blocks = [encoder.encode(headers) for _ in range(3)]
    assert third is second
    _, second, third = (decoder.decode(block, raw=True) for block in blocks)
    assert third is second
