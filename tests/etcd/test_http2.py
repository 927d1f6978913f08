"""HTTP/2 on the client port, frame by frame: limits, bad requests, deadlines, and the end."""

import asyncio
import contextlib
import gzip
import json
import signal

import pytest
from h2 import events
from h2.errors import ErrorCodes
from h2.settings import SettingCodes
from hyperframe.frame import ContinuationFrame, DataFrame, GoAwayFrame, HeadersFrame

from raftd.etcd import http2
from raftd.etcd.http2 import (
    HEADER_BYTES_MAX,
    HEADER_BYTES_READ_MAX,
    RESETS_MAX,
    STREAMS_MAX,
    WINDOW_BYTES,
)
from raftd.etcd.proto import etcd_pb2 as pb
from tests.etcd.own_port import listening, with_limits
from tests.etcd.peer import ANY_STREAM, PUT, RANGE, WATCH, WINDOW_MAX, Peer, framed
from tests.etcd.servers import b64, running_raftd

A_PUT = framed(pb.PutRequest(key=b"k"))


@pytest.fixture(scope="module")
def port():
    with running_raftd() as cluster:
        yield cluster.ports[1]


@pytest.fixture
def peer(port):
    with contextlib.closing(Peer(port)) as found:
        yield found


def watch(peer, key):
    stream = peer.open(WATCH)
    peer.h2.send_data(stream, framed(pb.WatchRequest(create_request={"key": key})))
    assert pb.WatchResponse.FromString(peer.until(events.DataReceived).data[5:]).created
    return stream


def assert_watching(port, peer, stream, key):
    port.post("kv/put", {"key": b64(key)})
    event = peer.until(events.DataReceived)
    assert event.stream_id == stream
    assert pb.WatchResponse.FromString(event.data[5:]).events[0].kv.key == key


# --- one bad request --------------------------------------------------------------------------


def test_a_bad_call_ends_only_itself(peer):
    zipped, with_gzip = gzip.compress(A_PUT[5:]), {"grpc_encoding": "gzip"}
    for path, body, headers, status, text in (
        (PUT, A_PUT[:-1], {}, "3", "cut short"),
        (PUT, b"", {}, "3", "cut short"),
        (PUT, b"\0\0\0\0\1\xff", {}, "3", "not a valid PutRequest"),
        (PUT, framed(zipped, 1), {}, "12", "compressed"),
        (PUT, framed(zipped, 1), {"grpc_encoding": "snappy"}, "12", "gzip"),
        (PUT, framed(zipped[:-1], 1), with_gzip, "3", "gzip"),
        (PUT, framed(b"plain", 1), with_gzip, "3", "gzip"),
        (PUT, framed(gzip.compress(bytes(10_000_000)), 1), with_gzip, "3", "too large"),
        (PUT, b"\0\xff\xff\xff\xff", {}, "3", "too large"),
        (PUT, A_PUT, {"grpc_timeout": "soon"}, "3", "grpc-timeout"),
        (PUT, A_PUT, {"origin": "https://example.org"}, "7", "web pages"),
        (PUT, A_PUT, {"padding": "x" * HEADER_BYTES_MAX}, "8", "metadata"),
        (PUT, A_PUT, {f"x{n}": "" for n in range(1500)}, "8", "metadata"),
        (RANGE, framed(pb.RangeRequest(key=b"k", sort_target=9)), {}, "3", "invalid sort option"),
        ("/etcdserverpb.Maintenance/Snapshot", A_PUT, {}, "12", "raftctl snapshot save"),
        (PUT, framed(zipped, 1), with_gzip, "0", ""),
        (PUT, A_PUT, with_gzip, "0", ""),
        (PUT, A_PUT, {}, "0", ""),
    ):
        peer.open(path, body, **headers)
        found = peer.outcome()
        assert found["grpc-status"] == status
        assert text in found.get("grpc-message", "")
    peer.open("/v3/kv/put", b"{}", content_type="application/json")
    assert dict(peer.until(events.ResponseReceived).headers)[":status"] == "415"


@pytest.mark.long
def test_the_limit_on_headers_is_announced_and_a_watch_outlasts_all_that_are_read(port, peer):
    watching = watch(peer, b"headers")
    assert peer.h2.remote_settings.max_header_list_size == HEADER_BYTES_MAX
    peer.open(PUT, A_PUT, padding="X" * (HEADER_BYTES_READ_MAX - 1000))
    assert peer.outcome()["grpc-status"] == "8"
    assert_watching(port, peer, watching, b"headers")


MALFORMED = {
    "trailing space": {"token": "abc "},
    "upper case": {"Origin": "https://example.org"},
    "line break": {"grpc_timeout": "30S\n"},
    "header of HTTP/1.1": {"connection": "close"},
    "te": {"te": "gzip"},
    "wrong length": {"content_length": "1"},
    "empty path": {":path": ""},
    "unknown pseudo-header": {":colour": "red"},
}


@pytest.mark.parametrize("fault", [*MALFORMED, "pseudo-header in trailers"])
def test_a_malformed_request_resets_only_its_stream(port, peer, fault):
    watching, put = watch(peer, b"malformed"), framed(pb.PutRequest(key=b"never"))
    if fault in MALFORMED:
        stream = peer.open(PUT, put, **MALFORMED[fault])
    else:
        peer.h2.send_headers(stream := peer.open(PUT), [(":path", PUT)], end_stream=True)
    reset = peer.until(events.StreamReset)
    assert (reset.stream_id, reset.error_code) == (stream, ErrorCodes.PROTOCOL_ERROR)
    assert_watching(port, peer, watching, b"malformed")
    assert "kvs" not in port.post("kv/range", {"key": b64("never")})


def test_the_authority_of_etcds_go_client_3_5_0_is_served(port, peer):
    authority = {":authority": f"#initially=[http://{port.address};http://10.0.0.2:2379]"}
    for number in range(20):  # The padding pushes it out of the HPACK table.
        peer.open(PUT, A_PUT, **authority, padding=f"{number:0900}")
        assert peer.outcome()["grpc-status"] == "0"


def test_requests_that_http_rejects_are_logged_and_counted():
    with running_raftd() as cluster, contextlib.closing(Peer(cluster.ports[1])) as peer:
        peer.h2.reset_stream(watch(peer, b"k"), ErrorCodes.PROTOCOL_ERROR)  # The client's own.
        for _ in range(2):
            peer.open(PUT, A_PUT, **MALFORMED["te"])
            peer.until(events.StreamReset)
        peer.socket.sendall(ContinuationFrame(99).serialize())
        peer.until(events.ConnectionTerminated)
        with cluster.ports[1].connect() as connection:
            connection.request("GET", "/version", headers={"Content-Length": "many"})
            assert connection.getresponse().status == 400
        assert cluster[1].status().counters["refused_requests"] == 4
        lines = map(json.loads, cluster[1].log_path.read_text().splitlines())
        assert [(e["client"], e["reason"]) for e in lines if e["event"] == "malformed request"] == [
            ("127.0.0.1", "HTTP/2: a call was reset with PROTOCOL_ERROR"),
            ("127.0.0.1", "HTTP/2: a connection was closed with PROTOCOL_ERROR"),
            ("127.0.0.1", "HTTP/1.1: Bad Request"),
        ]


def test_the_farewell_of_a_go_client_is_not_called_malformed():
    with running_raftd() as cluster, contextlib.closing(Peer(cluster.ports[1])) as peer:
        stream = peer.open(PUT, A_PUT)
        peer.outcome()
        peer.socket.sendall(GoAwayFrame(last_stream_id=stream).serialize())
        peer.until(events.ConnectionTerminated)
        assert cluster[1].status().counters["refused_requests"] == 0


# --- flow control -----------------------------------------------------------------------------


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


def test_a_long_answer_does_not_hold_up_a_short_one(port, peer):
    port.post("kv/put", {"key": b64("long"), "value": b64(bytes(500_000))})
    peer.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_MAX})
    peer.open(RANGE, framed(pb.RangeRequest(key=b"long")))
    peer.until(events.DataReceived)  # It uses up the connection's window.
    short = peer.open(RANGE, framed(pb.RangeRequest(key=b"absent")))
    while peer.until(events.ResponseReceived).stream_id != short:
        pass
    peer.h2.increment_flow_control_window(1_000_000)
    assert peer.until(events.StreamEnded).stream_id == short


def test_closed_streams_do_not_count_against_the_limit(peer):
    peer.flush()  # The preface has a deadline, and the rest takes long to encode.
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


# --- limits -----------------------------------------------------------------------------------


def test_a_stream_beyond_the_limit_is_refused(peer):
    peer.flush()  # The preface has a deadline, and the rest takes long to encode.
    for _ in range(STREAMS_MAX + 1):  # The client has not seen the limit yet.
        last = peer.open(WATCH)
    reset = peer.until(events.StreamReset)
    assert (reset.stream_id, reset.error_code) == (last, ErrorCodes.REFUSED_STREAM)


def test_answered_calls_may_be_reset_at_any_rate(peer):
    create = framed(pb.WatchRequest(create_request={"key": b"reset"}))
    peer.h2.increment_flow_control_window(1_000_000)
    for _ in range(RESETS_MAX // 300 + 1):
        streams = [peer.open(WATCH, create) for _ in range(300)]
        for _ in streams:
            assert isinstance(
                peer.until(events.ResponseReceived, events.ConnectionTerminated),
                events.ResponseReceived,
            )
        for stream in streams:
            peer.h2.reset_stream(stream)
    peer.open(PUT, A_PUT)
    assert peer.outcome()["grpc-status"] == "0"


def too_many_resets(peer):
    for _ in range(RESETS_MAX + 1):
        peer.h2.reset_stream(peer.open(WATCH))


def far_too_long_headers(peer):
    peer.open(PUT, **{f"x{n}": "0" * 1000 for n in range(HEADER_BYTES_READ_MAX // 1000)})


def one_far_too_long_header(peer):
    peer.open(PUT, padding="X" * (HEADER_BYTES_READ_MAX + 1))  # Huffman's code has 8 bits for X.


def endless_continuations(peer):
    peer.flush()
    frames = [HeadersFrame(1), *[ContinuationFrame(1)] * 100]
    peer.socket.sendall(b"".join(frame.serialize() for frame in frames))


def data_without_a_stream(peer):
    peer.flush()
    peer.socket.sendall(bytes(9))


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    ("exceed", "code"),
    [
        (too_many_resets, ErrorCodes.ENHANCE_YOUR_CALM),
        (far_too_long_headers, ErrorCodes.ENHANCE_YOUR_CALM),
        (one_far_too_long_header, ErrorCodes.COMPRESSION_ERROR),
        (endless_continuations, ErrorCodes.ENHANCE_YOUR_CALM),
        (data_without_a_stream, ErrorCodes.PROTOCOL_ERROR),
    ],
)
def test_a_client_beyond_a_limit_is_sent_away(port, peer, exceed, code):
    peer.flush()  # The preface has a deadline, and the rest takes long to encode.
    exceed(peer)
    assert peer.until(events.ConnectionTerminated).error_code == code
    assert "header" in port.post("kv/range", {"key": "aw=="})


def test_data_after_the_end_of_a_request_is_an_error(peer):
    stream = peer.open(PUT, A_PUT)
    peer.socket.sendall(peer.h2.data_to_send() + DataFrame(stream, b"more").serialize())
    assert peer.until(events.ConnectionTerminated).error_code == ErrorCodes.STREAM_CLOSED


def test_a_client_that_reads_no_responses_has_to_stop_sending(peer):
    peer.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})
    stream = peer.open(WATCH)
    peer.until(events.SettingsAcknowledged)
    # Each is refused by a response that is larger than itself.
    refused = framed(pb.WatchRequest(create_request={"key": b"b" * 30, "range_end": b"a"}))
    body, sent = refused * (16_000 // len(refused)), 0
    while peer.h2.local_flow_control_window(stream) >= len(body):
        peer.h2.send_data(stream, body)
        sent += len(body)
        assert sent < 2 * WINDOW_BYTES
        peer.h2.ping(bytes(8))
        peer.until(events.PingAckReceived)
    peer.h2.increment_flow_control_window(WINDOW_MAX - 65_535)
    peer.h2.increment_flow_control_window(WINDOW_MAX, stream)
    assert peer.until(events.WindowUpdated).stream_id == stream


@pytest.mark.parametrize("holds", ["requests", "responses"])
def test_a_connection_that_holds_too_much_memory_is_closed(short_dir, monkeypatch, holds):
    def hoard(port):
        port.post("kv/put", {"key": b64("k"), "value": b64(bytes(10_000))})
        with contextlib.closing(Peer(port)) as peer:
            peer.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})
            for _ in range(4):
                if holds == "requests":
                    peer.h2.send_data(peer.open(PUT), framed(bytes(10_000))[:-1])
                else:
                    peer.open(RANGE, framed(pb.RangeRequest(key=b"k")))
            peer.flush()
            with contextlib.suppress(ConnectionError):
                while peer.socket.recv(1 << 16):  # It times out if the connection stays.
                    pass
        assert "kvs" in port.post("kv/range", {"key": b64("k")})

    with_limits(short_dir, monkeypatch, hoard, held_bytes=30_000)


# --- GOAWAY -----------------------------------------------------------------------------------


@pytest.mark.parametrize("inside", [False, True])
def test_a_put_is_answered_after_the_goaway_of_its_client(peer, inside):
    stream = peer.open(PUT, None if inside else A_PUT)
    peer.h2.send_goaway()
    if inside:
        peer.h2.ping(bytes(8))
        peer.until(events.PingAckReceived)
        peer.h2.send_data(stream, A_PUT, end_stream=True)
    assert peer.outcome()["grpc-status"] == "0"
    last = peer.until(events.ConnectionTerminated)
    assert (last.error_code, last.last_stream_id) == (ErrorCodes.NO_ERROR, stream)
    assert peer.socket.recv(1) == b""


def test_a_watch_goes_on_after_the_goaway_of_its_client(port, peer):
    stream = watch(peer, b"goaway")
    peer.h2.send_goaway()
    peer.h2.ping(bytes(8))
    peer.until(events.PingAckReceived)
    assert_watching(port, peer, stream, b"goaway")
    peer.h2.reset_stream(stream)
    assert peer.until(events.ConnectionTerminated).error_code == ErrorCodes.NO_ERROR


def test_a_long_answer_is_complete_after_the_goaway_of_its_client(port, peer):
    port.post("kv/put", {"key": b64("last"), "value": b64(bytes(1_500_000))})
    peer.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_MAX})
    peer.h2.increment_flow_control_window(2_000_000)
    peer.open(RANGE, framed(pb.RangeRequest(key=b"last")))
    peer.h2.send_goaway()
    size = 0
    while isinstance(
        event := peer.until(events.DataReceived, events.StreamEnded), events.DataReceived
    ):
        size += len(event.data)
        peer.h2.ping(bytes(8))  # It arrives when the node has sent everything.
    assert size > 1_500_000


@pytest.mark.parametrize("limit", [{"idle": 0.05}, {"max_clients": 1, "grace": 0}])
def test_an_idle_connection_ends_with_goaway(short_dir, monkeypatch, limit):
    def idle(port):
        with contextlib.closing(Peer(port)) as peer:
            stream = peer.open(PUT, A_PUT)
            peer.outcome()
            with contextlib.closing(Peer(port)):
                last = peer.until(events.ConnectionTerminated)
            assert (last.error_code, last.last_stream_id) == (ErrorCodes.NO_ERROR, stream)

    with_limits(short_dir, monkeypatch, idle, **limit)


def test_a_node_that_stops_ends_its_watches_and_says_goaway():
    with running_raftd() as cluster, contextlib.closing(Peer(cluster.ports[1])) as peer:
        stream, ends = watch(peer, b"k"), (events.TrailersReceived, events.ConnectionTerminated)
        assert cluster[1].terminate() == 0
        seen = {type(e): e for e in (peer.until(*ends) for _ in range(3))}
        assert dict(seen[events.TrailersReceived].headers)["grpc-status"] == "14"
        last = seen[events.ConnectionTerminated]
        assert (last.error_code, last.last_stream_id) == (ErrorCodes.NO_ERROR, stream)


@pytest.mark.parametrize("path", [WATCH, "/etcdserverpb.Lease/LeaseKeepAlive"])
def test_of_the_calls_that_cross_a_goaway_only_streams_get_a_status(short_dir, monkeypatch, path):
    monkeypatch.setattr(http2, "_LAST_PING_SECONDS", 600)

    def cross(port, wind_down):
        with contextlib.closing(Peer(port)) as peer:
            served = peer.open(RANGE, framed(pb.RangeRequest(key=b"k")))
            peer.outcome()
            wind_down()
            assert peer.until(events.ConnectionTerminated).last_stream_id == ANY_STREAM
            peer.until(events.PingReceived)  # Its answer is sent together with the calls.
            peer.open(PUT, A_PUT)
            stream = peer.open(path)
            answer = peer.until(events.ResponseReceived, events.ConnectionTerminated)
            assert (answer.stream_id, dict(answer.headers)["grpc-status"]) == (stream, "14")
            # etcd's Go client repeats a renewal only after an error that is not one of etcd's.
            assert dict(answer.headers)["grpc-message"] == "raftd: member is not ready"
            assert peer.last_goaway().last_stream_id == served
        assert "kvs" not in port.post("kv/range", {"key": b64("k")})

    async def run():
        async with listening(short_dir) as (server, port):
            soon = asyncio.get_running_loop().call_soon_threadsafe
            await asyncio.to_thread(cross, port, lambda: soon(server.wind_down))

    asyncio.run(run())


def test_a_node_that_winds_down_sends_new_calls_away_and_finishes_the_others():
    options = "--election-timeout", "20s", "--shutdown-timeout", "60s"
    with running_raftd(2, *options) as cluster:
        leader = cluster.leader()
        with contextlib.closing(Peer(cluster.ports[leader])) as peer:
            peer.open(PUT, A_PUT)
            peer.outcome()
            cluster[3 - leader].signal(signal.SIGSTOP)
            pending = peer.open(PUT, A_PUT)
            peer.h2.ping(bytes(8))
            peer.until(events.PingAckReceived)
            cluster[leader].signal(signal.SIGTERM)
            assert peer.last_goaway().last_stream_id == pending
            with contextlib.closing(Peer(cluster.ports[leader])) as late:
                late.flush()
                with contextlib.suppress(ConnectionResetError):
                    assert not late.socket.recv(1)  # Without SETTINGS, no balancer uses it.
            cluster[3 - leader].signal(signal.SIGCONT)
            assert peer.outcome()["grpc-status"] == "0"
