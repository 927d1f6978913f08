"""Many large answers at once: their clients are neither closed nor left unheard."""

import contextlib
import http.client
import json
import socket
from pathlib import Path

import pytest
from h2 import events
from h2.settings import SettingCodes

from raftd.etcd.proto import etcd_pb2 as pb
from raftwire import kv
from raftwire.admin import Request
from raftwire.frame import FrameDecoder, encode_frame
from raftwire.limits import MIB
from tests.etcd.own_port import with_limits
from tests.etcd.peer import RANGE, WATCH, Peer, framed
from tests.etcd.servers import b64, running_raftd

CLIENTS, VALUE = 60, bytes(1_000_000)
SEND_BUFFERS = Path("/proc/sys/net/ipv4/tcp_wmem")

# With such buffers it does not matter when a client reads.
pytestmark = pytest.mark.skipif(
    not SEND_BUFFERS.exists() or int(SEND_BUFFERS.read_text().split()[2]) < 4 * MIB,
    reason="the kernel's buffers cannot take a whole answer",
)


def put(port):
    port.post("kv/put", {"key": b64("k"), "value": b64(VALUE)})


def connect(stack, port):
    connection = http.client.HTTPConnection("127.0.0.1", port.number, timeout=60)
    return stack.enter_context(contextlib.closing(connection))


def json_watches(stack, port):
    watches = []
    for _ in range(CLIENTS):
        connection = connect(stack, port)
        connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": b64("k")}}))
        watches.append(stack.enter_context(connection.getresponse()))
        assert b"created" in watches[-1].readline()
    put(port)
    for watch in watches:
        assert json.loads(watch.readline())["result"]["events"][0]["kv"]["value"] == b64(VALUE)


def json_ranges(stack, port):
    put(port)
    connections = [connect(stack, port) for _ in range(CLIENTS)]
    for connection in connections:
        connection.request("POST", "/v3/kv/range", json.dumps({"key": b64("k")}))
    for connection in connections:
        assert json.load(connection.getresponse())["kvs"][0]["value"] == b64(VALUE)


def peer_with_open_windows(stack, port):
    peer = stack.enter_context(contextlib.closing(Peer(port)))
    peer.h2.open_windows()
    peer.until(events.SettingsAcknowledged)
    return peer


def next_message(peer, kind):
    data = bytearray()
    while len(data) < 5 + int.from_bytes(data[1:5]):
        data += peer.until(events.DataReceived).data
    return kind.FromString(bytes(data[5:]))


def grpc_watches(stack, port):
    peers = [peer_with_open_windows(stack, port) for _ in range(CLIENTS)]
    for peer in peers:
        peer.h2.send_data(peer.open(WATCH), framed(pb.WatchRequest(create_request={"key": b"k"})))
        assert next_message(peer, pb.WatchResponse).created
    put(port)
    for peer in peers:
        assert next_message(peer, pb.WatchResponse).events[0].kv.value == VALUE


def grpc_ranges(stack, port):
    put(port)
    peers = [peer_with_open_windows(stack, port) for _ in range(CLIENTS)]
    for peer in peers:
        peer.open(RANGE, framed(pb.RangeRequest(key=b"k")))
    for peer in peers:
        peer.flush()
    for peer in peers:
        assert next_message(peer, pb.RangeResponse).kvs[0].value == VALUE


# An answer in JSON is counted before its first write, so four that end together need more room.
@pytest.mark.parametrize(
    ("clients", "limit_mib"),
    [
        (json_watches, 16),
        (grpc_watches, 4),
        pytest.param(json_ranges, 16, marks=pytest.mark.long),
        pytest.param(grpc_ranges, 4, marks=pytest.mark.long),
    ],
)
def test_answers_are_written_as_fast_as_they_are_made(short_dir, monkeypatch, clients, limit_mib):
    def use(port):
        with contextlib.ExitStack() as stack:
            clients(stack, port)

    with_limits(short_dir, monkeypatch, use, held_bytes=limit_mib * MIB)


def test_a_client_is_heard_while_its_answers_fill_its_socket(short_dir, monkeypatch):
    """Its pings and the renewals of its leases must not wait for the end of the answers."""

    def use(port):
        put(port)
        with contextlib.ExitStack() as stack:
            peer = peer_with_open_windows(stack, port)
            peer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 128 * 1024)
            for _ in range(CLIENTS):
                peer.open(RANGE, framed(pb.RangeRequest(key=b"k")))
            peer.h2.ping(bytes(8))
            unheard_for = answers = 0
            while answers < CLIENTS:
                match peer.until(events.DataReceived, events.PingAckReceived, events.StreamEnded):
                    case events.DataReceived(data=data):
                        unheard_for += len(data)
                        assert unheard_for < 20 * MIB
                    case events.PingAckReceived():
                        unheard_for = 0
                        peer.h2.ping(bytes(8))
                    case _:
                        answers += 1

    with_limits(short_dir, monkeypatch, use, held_bytes=80 * MIB)


def test_the_sent_parts_of_unfinished_answers_are_counted(short_dir, monkeypatch):
    """Each answer is a few bytes longer than its window, and the session keeps its chunk."""

    def ask_one_by_one(peer):
        for _ in range(CLIENTS):
            peer.open(RANGE, framed(pb.RangeRequest(key=b"k")))
            received = 0
            while received < 60_000:
                received += len(peer.until(events.DataReceived).data)

    def use(port):
        port.post("kv/put", {"key": b64("k"), "value": b64(bytes(60_000))})
        with contextlib.ExitStack() as stack:
            peer = peer_with_open_windows(stack, port)
            peer.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 60_000})
            with pytest.raises((AssertionError, ConnectionError), match=r"closed without|reset"):
                ask_one_by_one(peer)
        assert "kvs" in port.post("kv/range", {"key": b64("k")})

    with_limits(short_dir, monkeypatch, use, held_bytes=MIB)


def test_a_raftwire_client_that_ends_its_side_gets_the_answers_that_were_made():
    watches = 12
    with running_raftd() as cluster:
        port, decoder, sizes = cluster.ports[1], FrameDecoder(2 * MIB), []
        with socket.create_connection(("127.0.0.1", port.number), timeout=60) as sock:
            for number in range(1, watches + 1):
                request = Request(id=number, state_machine="kv", watch={"data": kv.watch("k")})
                sock.sendall(encode_frame(request.SerializeToString()))
            while len(sizes) < watches:
                sizes += map(len, decoder.feed(sock.recv(MIB)))
            put(port)
            # Watches take turns in order, so the others have made their answers before this one.
            with contextlib.ExitStack() as stack:
                last = peer_with_open_windows(stack, port)
                create = pb.WatchRequest(create_request={"key": b"k", "start_revision": 1})
                last.h2.send_data(last.open(WATCH), framed(create))
                received = 0
                while received < len(VALUE):
                    received += len(last.until(events.DataReceived).data)
            sock.shutdown(socket.SHUT_WR)
            while data := sock.recv(MIB):
                sizes += map(len, decoder.feed(data))
    assert sum(size > len(VALUE) for size in sizes) == watches
