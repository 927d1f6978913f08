"""Input that no correct peer or client sends, against a real cluster: refused, counted, harmless.

Each case goes to one of three nodes. The node must count the reason of the refusal and answer or
close the connection; after all cases there was no election. The attacker knows the cluster id and
speaks plaintext. Unit tests of `raftwire` try more of the same bytes; these show that a real node
uses those checks.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import socket
import struct
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from raft.eraftpb import (
    ConfState,
    Entry,
    Message,
    MsgAppend,
    MsgHeartbeat,
    MsgHup,
    MsgSnapshot,
    SnapshotMetadata,
)
from raftwire import kv
from raftwire.envelope import PROPOSAL, pack_named, pack_origin
from raftwire.frame import FrameDecoder, encode_frame
from raftwire.limits import ENTRIES_PER_FRAME_MAX, HELLO_BYTES_MAX, PEER_FRAME_BYTES_MAX
from raftwire.peer import MAGIC, Hello, HelloReply, PeerFrame
from raftwire.proto.admin_pb2 import Request, Response
from tests.harness.processes import Cluster, wait_for

TIMEOUT = 10.0


@dataclass
class Target:
    """The node that gets the bad input.

    Attributes:
        term, last: The node's term and last index before the first case.
        attacker: The id of the sender, which is not a member. Each case has another one, as a node
            that misbehaves is refused for some time.
    """

    cluster: Cluster
    id: int
    cluster_id: bytes
    term: int
    last: int
    attacker: int = 9

    @property
    def address(self) -> tuple[str, int]:
        host, _, port = self.cluster[self.id].address.rpartition(":")
        return host, int(port)

    def counter(self, name: str) -> int:
        """Return a counter of refusals."""
        status = self.cluster[self.id].status()
        assert status is not None
        return int(status.counters.get(name, 0))

    def hello(self, **changes: object) -> Hello:
        """Return a hello that is good but for ``changes``."""
        fields: dict[str, object] = {
            "magic": MAGIC,
            "protocol_min": 1,
            "protocol_max": 4,
            "cluster_id": self.cluster_id,
            "node_id": self.attacker,
            "to_node_id": self.id,
            "incarnation": 7,
            "kind": Hello.RAFT,
        }
        return Hello(**{**fields, **changes})  # type: ignore[arg-type]

    def connect(self) -> socket.socket:
        return socket.create_connection(self.address, timeout=TIMEOUT)

    def greeted(self, kind: Hello.Kind = Hello.RAFT) -> socket.socket:
        """Return a connection whose hello was accepted."""
        sock = self.connect()
        sock.sendall(encode_frame(self.hello(kind=kind).SerializeToString()))
        reply = HelloReply.FromString(frames(sock, 1)[0])
        assert reply.ok, reply
        return sock


def frames(sock: socket.socket, count: int) -> list[bytes]:
    """Read this many frames; fewer if the connection ends."""
    decoder = FrameDecoder(1 << 24)
    found: list[bytes] = []
    while len(found) < count:
        try:
            data = sock.recv(65536)
        except ConnectionResetError:
            break
        if not data:
            break
        found += decoder.feed(data)
    return found


def closed(sock: socket.socket) -> bool:
    """Return whether the other side closes the connection in time."""
    try:
        while sock.recv(65536):
            pass
    except ConnectionResetError:
        return True
    except TimeoutError:
        return False
    return True


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    # Long, as an election on a busy machine would hide the effect of a case.
    with Cluster(3, "--election-timeout", "10s") as made:
        made.start()
        yield made


@pytest.fixture(scope="module")
def target(cluster: Cluster) -> Target:
    node_id = cluster.follower()
    with cluster[node_id].client() as client:
        for n in range(20):
            client.propose(b"%d" % n)
        status = client.status()
    cluster_id = bytes.fromhex(status.cluster_id)
    return Target(cluster, node_id, cluster_id, status.term, status.last_index)


@pytest.fixture(scope="module", autouse=True)
def _undisturbed(cluster: Cluster, target: Target) -> Iterator[None]:
    """After all cases: the same leader in the same term, all nodes equal, proposals taken."""
    before = cluster[target.id].status()
    pids = {node.id: node.pid for node in cluster.nodes.values()}
    yield
    after = cluster[target.id].status()
    assert before is not None
    assert after is not None
    assert (after.leader, after.term) == (before.leader, before.term)
    assert {node.id: node.pid for node in cluster.running()} == pids
    with cluster.client() as client:
        client.propose(b"the end")
    cluster.check_equal()


@pytest.fixture(autouse=True)
def _serves(cluster: Cluster, target: Target) -> Iterator[None]:
    target.attacker += 1
    yield
    with cluster.client() as client:
        client.propose(b"still served")


# --- at the hello -------------------------------------------------------------------------------

Bytes = Callable[[Target], bytes]

_RANDOM = random.Random(42)


def lengths(size: int, rest: bytes = b"") -> Bytes:
    return lambda _: struct.pack(">I", size) + rest


def plain(data: bytes) -> Bytes:
    return lambda _: data


def framed(data: bytes) -> Bytes:
    return lambda _: encode_frame(data)


def hello(**changes: object) -> Bytes:
    return lambda target: encode_frame(target.hello(**changes).SerializeToString())


#: Name: the first bytes on a connection, and the reason they are refused for.
FIRST: dict[str, tuple[Bytes, str]] = {
    # Other protocols and noise.
    "garbage": (plain(b"\x99" + _RANDOM.randbytes(2**20)), "bad_frame"),
    "SSH": (plain(b"SSH-2.0-OpenSSH_9.2\r\n"), "bad_frame"),
    "TLS": (
        plain(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + _RANDOM.randbytes(200)),
        "other_protocol",
    ),
    "HTTP": (plain(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"), "other_protocol"),
    "HTTP post": (
        plain(b"POST /v1/kv HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello"),
        "other_protocol",
    ),
    "HTTP/2": (plain(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), "other_protocol"),
    # Lengths.
    "length 0": (lengths(0), "bad_frame"),
    "length 1": (lengths(1, b"\x00"), "bad_message"),
    "length one over": (lengths(HELLO_BYTES_MAX + 1), "bad_frame"),
    "a full hello of zeros": (lengths(HELLO_BYTES_MAX, bytes(HELLO_BYTES_MAX)), "bad_message"),
    # Bytes that are no hello.
    "nested groups": (framed(b"\x0b" * 500 + b"\x0c" * 500), "bad_message"),
    "text that is not UTF-8": (
        lambda target: encode_frame(target.hello().SerializeToString() + b"\x4a\x02\xff\xfe"),
        "bad_message",
    ),
    "a frame instead of a hello": (
        lambda _: encode_frame(PeerFrame(messages=[Message(msg_type=MsgHup)]).SerializeToString()),
        "bad_message",
    ),
    "no magic": (hello(magic=b""), "bad_message"),
    # Sender and recipient.
    "another cluster": (hello(cluster_id=bytes(16)), "cluster_mismatch"),
    "its own id": (lambda t: encode_frame(t.hello(node_id=t.id).SerializeToString()), "same_id"),
    "id 0": (hello(node_id=0), "invalid_request"),
    "to another node": (hello(to_node_id=77), "wrong_node"),
    "a newer protocol": (hello(protocol_min=8, protocol_max=9), "unsupported_version"),
    "another state machine": (hello(state_machine="kv"), "state_machine_mismatch"),
}


@pytest.mark.sample(19)
@pytest.mark.parametrize("name", FIRST)
def test_bad_first_bytes(target: Target, name: str) -> None:
    make, reason = FIRST[name]
    before = target.counter(f"refused_connection_{reason}")
    with target.connect() as sock:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            sock.sendall(make(target))
        said = frames(sock, 1)
        assert closed(sock), "the connection is left open"
    assert target.counter(f"refused_connection_{reason}") == before + 1
    if reason not in ("bad_frame", "bad_message", "other_protocol"):
        reply = HelloReply.FromString(said[0])
        assert (reply.ok, reply.code) == (False, reason.upper())
        assert reply.message
        assert reason != "cluster_mismatch" or not reply.cluster_id, "the cluster id is secret"


# --- in an accepted connection --------------------------------------------------------------------

#: Name: the bytes after a good hello, and the reason for which the connection is closed.
LATER: dict[str, tuple[Bytes, str]] = {
    "length 0": (lengths(0), "bad_frame"),
    "length one over": (lengths(PEER_FRAME_BYTES_MAX + 1), "bad_frame"),
    "HTTP": (plain(b"GET / HTTP/1.1\r\n\r\n"), "bad_frame"),
    "another hello": (hello(), "bad_message"),
    "nested groups": (framed(b"\x0b" * 5000 + b"\x0c" * 5000), "bad_message"),
    # Two bytes on the wire, hundreds in memory.
    "4,097 entries": (
        lambda _: encode_frame(
            PeerFrame(
                messages=[Message(entries=[Entry()] * (ENTRIES_PER_FRAME_MAX + 1))]
            ).SerializeToString()
        ),
        "bad_message",
    ),
    "2,000,000 messages": (framed(b"\x0a\x00" * 2_000_000), "bad_message"),
}


@pytest.mark.parametrize("name", LATER)
def test_bad_bytes_later(target: Target, name: str) -> None:
    make, reason = LATER[name]
    before = target.counter(f"refused_connection_{reason}")
    with target.greeted() as sock:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            sock.sendall(make(target))
        assert closed(sock), "the connection is left open"
    assert target.counter(f"refused_connection_{reason}") == before + 1


def test_a_forwarded_proposal_in_the_name_of_another_node(target: Target) -> None:
    entry = Entry(context=pack_origin(PROPOSAL, target.id, 1, 1), data=b"x", term=target.term)
    frame = PeerFrame()
    frame.forward.entries.append(entry)
    before = target.counter("refused_message_bad_forward")
    with target.greeted() as sock:
        sock.sendall(encode_frame(frame.SerializeToString()) * 3)
        assert closed(sock)
    assert target.counter("refused_message_bad_forward") == before + 3


def test_a_leader_appends_no_forwarded_proposal_for_a_machine_that_it_lacks():
    with Cluster(3, "--election-timeout", "10s") as own:
        own.start()
        leader, sender = own[own.leader()], own[own.follower()]
        with leader.client() as client:
            client.kv.put("key", "before")
            sender.kill()
            status, frame = client.status(), PeerFrame()
            for number, machine in enumerate(("\0\0", "missing", "kv")):
                context = pack_named(sender.id, 7, number, "", machine)
                frame.forward.entries.add(
                    term=status.term, context=context, data=kv.put("key", machine)
                )
            target = Target(own, leader.id, bytes.fromhex(status.cluster_id), 0, 0, sender.id)
            with target.greeted() as sock:
                sock.sendall(encode_frame(frame.SerializeToString()))
                wait_for("the last proposal", lambda: client.kv.get("key").value == b"kv")
            assert client.kv.get("key").version == 2


def message(msg_type: int, **fields: object) -> Callable[[Target], Message]:
    """Make a message that is good but for ``fields``."""

    def make(target: Target) -> Message:
        good = {"to": target.id, "from_": target.attacker, "term": target.term}
        return Message(msg_type=msg_type, **{**good, **fields})  # type: ignore[arg-type]

    return make


def snapshot(**metadata: object) -> Callable[[Target], Message]:
    def make(target: Target) -> Message:
        made = message(MsgSnapshot)(target)
        made.snapshot.metadata.CopyFrom(SnapshotMetadata(**metadata))  # type: ignore[arg-type]
        return made

    return make


# --- snapshot and join connections ----------------------------------------------------------------


FILE = "1000000-1-0123456789abcdef"


def offer(**changes: object) -> Callable[[Target], PeerFrame]:
    def make(target: Target) -> PeerFrame:
        frame = PeerFrame()
        values: dict[str, object] = {
            "id": FILE,
            "size": 100,
            "sha256": bytes(32),
            "term": target.term,
            "message": snapshot(index=10**6, term=1)(target).SerializeToString(),
        }
        frame.offer.MergeFrom(type(frame.offer)(**{**values, **changes}))  # type: ignore[arg-type]
        return frame

    return make


def chunk(offset: int, data: bytes) -> Callable[[Target], PeerFrame]:
    def make(_: Target) -> PeerFrame:
        frame = PeerFrame()
        frame.chunk.offset, frame.chunk.data = offset, data
        frame.chunk.crc32 = zlib.crc32(data)
        return frame

    return make


#: Offers that are answered with a reason.
OFFERS: dict[str, Callable[[Target], PeerFrame]] = {
    "without a message": offer(message=b""),
    "whose message does not parse": offer(message=b"\xff\xff"),
    "of another kind of message": lambda t: offer(
        message=message(MsgAppend)(t).SerializeToString()
    )(t),
    "in another's name": lambda t: offer(
        message=message(MsgSnapshot, from_=77)(t).SerializeToString()
    )(t),
    "without a manifest": offer(),
    "of another file than its message's": lambda t: offer(
        message=manifested(t, size=7).SerializeToString()
    )(t),
    "of 2^60 bytes": lambda t: offer(
        size=2**60, message=manifested(t, size=2**60).SerializeToString()
    )(t),
    "larger than the disk": lambda t: offer(
        size=2**36 - 1, message=manifested(t, size=2**36 - 1).SerializeToString()
    )(t),
}


def manifested(target: Target, size: int) -> Message:
    """Return a snapshot message with a manifest of the file ``s``."""
    made = snapshot(index=10**6, term=1, conf_state=ConfState(voters=[1, 2, 3]))(target)
    made.snapshot.data = json.dumps({"id": FILE, "size": size, "sha256": "00" * 32}).encode()
    return made


@pytest.mark.parametrize("name", OFFERS)
def test_a_bad_offer(target: Target, name: str) -> None:
    # Only members may send snapshots, so it comes in the name of the other follower.
    status = target.cluster[target.id].status()
    assert status is not None
    (member,) = {1, 2, 3} - {target.id, status.leader}
    target = replace(target, attacker=member)
    with target.greeted(Hello.SNAPSHOT) as sock:
        sock.sendall(encode_frame(OFFERS[name](target).SerializeToString()))
        (answer,) = frames(sock, 1)
    done = PeerFrame.FromString(answer).done
    assert not done.ok
    assert done.code in ("INVALID_REQUEST", "SNAPSHOT_BUSY")
    assert done.error
    assert nothing_received(target)


def nothing_received(target: Target) -> bool:
    folder = target.cluster[target.id].data_dir / "snapshots"
    return not folder.exists() or not list(folder.iterdir())


#: Name: the kind of the connection, and a frame that is not allowed on it.
MISPLACED: dict[str, tuple[Hello.Kind, Callable[[Target], PeerFrame]]] = {
    "a piece before an offer": (Hello.SNAPSHOT, chunk(0, b"x")),
    "an empty piece": (Hello.SNAPSHOT, chunk(0, b"")),
    "a piece at 2^63": (Hello.SNAPSHOT, chunk(2**63, b"x")),
    "an announcement of a snapshot's sender": (
        Hello.SNAPSHOT, lambda _: PeerFrame(announce={"id": 5, "addr": "x:1"}),
    ),
    "a Raft message to snapshots": (
        Hello.SNAPSHOT, lambda t: PeerFrame(messages=[message(MsgHeartbeat)(t)]),
    ),
    "a Raft message of a joining node": (
        Hello.JOIN, lambda t: PeerFrame(messages=[message(MsgHeartbeat)(t)]),
    ),
    "an announcement without an id": (Hello.JOIN, lambda _: PeerFrame(announce={"addr": "x:1"})),
    "an announcement of id 2^60": (
        Hello.JOIN, lambda _: PeerFrame(announce={"id": 2**60, "addr": "x:1"}),
    ),
    "an announcement without an address": (Hello.JOIN, lambda _: PeerFrame(announce={"id": 5})),
    "an announcement with a long address": (
        Hello.JOIN, lambda _: PeerFrame(announce={"id": 5, "addr": "x" * 300}),
    ),
    "a refusal of a joining node": (Hello.JOIN, lambda _: PeerFrame(refused={"code": "X"})),
}  # fmt: skip


@pytest.mark.parametrize("name", MISPLACED)
def test_a_misplaced_frame(target: Target, name: str) -> None:
    """After a few of them the connection is closed, and no snapshot was received."""
    kind, make = MISPLACED[name]
    frame = encode_frame(make(target).SerializeToString())
    before = target.counter("refused_connection_strikes")
    with target.greeted(kind) as sock:
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            sock.sendall(frame * 3)
        assert closed(sock)
    assert target.counter("refused_connection_strikes") == before + 1
    assert nothing_received(target)


# --- slowness -------------------------------------------------------------------------------------


def silent(target: Target, sock: socket.socket) -> None:
    """Send nothing."""


def half_a_hello(target: Target, sock: socket.socket) -> None:
    sock.sendall(hello()(target)[:9])


def half_a_length(target: Target, sock: socket.socket) -> None:
    sock.sendall(b"\x00\x00")


def drips(target: Target, sock: socket.socket) -> None:
    """Send a hello byte by byte."""
    with contextlib.suppress(OSError):
        for byte in hello()(target):
            sock.sendall(bytes([byte]))
            time.sleep(0.25)


def half_a_frame(target: Target, sock: socket.socket) -> None:
    sock.sendall(hello(node_id=10)(target))
    sock.sendall(struct.pack(">I", 1000) + bytes(500))


def dripping_frame(target: Target, sock: socket.socket) -> None:
    with contextlib.suppress(OSError):
        sock.sendall(hello(node_id=11)(target) + struct.pack(">I", 1000))
        for _ in range(100):
            sock.sendall(b"\x00")
            time.sleep(0.25)


SLOW = (silent, half_a_hello, half_a_length, drips, half_a_frame, dripping_frame)


def test_slow_connections_are_closed(target: Target) -> None:
    """A hello must be complete in five seconds, and a frame must advance by 1 KiB in ten."""
    before = target.counter("refused_connection_timeout")

    def attack(behave: Callable[[Target, socket.socket], None]) -> bool:
        with target.connect() as sock:
            sock.settimeout(25)
            threading.Thread(target=behave, args=(target, sock), daemon=True).start()
            return closed(sock)

    with ThreadPoolExecutor(len(SLOW)) as pool:
        assert list(pool.map(attack, SLOW)) == [True] * len(SLOW)
    assert target.counter("refused_connection_timeout") == before + len(SLOW)


# --- the admin socket -----------------------------------------------------------------------------


def ask(target: Target, data: bytes) -> tuple[list[Response], bool]:
    """Send bytes to the admin socket; return the answer, and whether the connection was closed."""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(TIMEOUT)
        sock.connect(str(target.cluster[target.id].socket))
        with contextlib.suppress(BrokenPipeError, ConnectionResetError):
            sock.sendall(data)
        found = [Response.FromString(frame) for frame in frames(sock, 1)]
        sock.settimeout(0.2)
        return found, closed(sock)


def request(**fields: object) -> bytes:
    return encode_frame(Request(**{"id": 1, **fields}).SerializeToString())  # type: ignore[arg-type]


#: Name: the bytes of a client, the code of the answer, and whether the connection is closed.
REQUESTS: dict[str, tuple[bytes, str, bool]] = {
    "garbage": (b"\xff" * 64, "INVALID_REQUEST", True),
    "length 0": (struct.pack(">I", 0), "INVALID_REQUEST", True),
    "length 2^32-1": (struct.pack(">I", 2**32 - 1), "INVALID_REQUEST", True),
    "HTTP": (b"GET / HTTP/1.1\r\n\r\n", "INVALID_REQUEST", True),
    "no message": (encode_frame(b"\x0b\x0c"), "INVALID_REQUEST", True),
    "no id": (encode_frame(Request(deadline_ms=1).SerializeToString()), "INVALID_REQUEST", True),
    "no body": (request(), "UNSUPPORTED", False),
    "a body of the future": (encode_frame(b"\x08\x01\xfa\x3e\x00"), "UNSUPPORTED", False),
    "a proposal one byte over": (
        request(propose={"data": bytes(2 * 2**20 + 1)}), "TOO_LARGE", False,
    ),
    "a proposal of 9 MiB": (request(propose={"data": bytes(9 * 2**20)}), "TOO_LARGE", False),
    "a key of 257 bytes": (request(propose={"data": b"x", "key": "k" * 257}), "TOO_LARGE", False),
    "a wait for nothing": (request(wait={}), "INVALID_REQUEST", False),
    "an unknown level": (request(loglevel={"level": "loud"}), "INVALID_REQUEST", False),
    "entries of an unknown type": (request(log_read={"types": ["x"]}), "INVALID_REQUEST", False),
    "a member of no kind": (
        request(member_change={}, deadline_ms=2000), "INVALID_REQUEST|INVALID_CONFIG", False,
    ),
    "a change without voters": (
        request(member_change={"kind": 1}, deadline_ms=2000), "INVALID_CONFIG", False,
    ),
    "id 0 as a voter": (
        request(member_change={"kind": 4, "voters": [0]}, deadline_ms=2000),
        "INVALID_CONFIG|INVALID_REQUEST", False,
    ),
    "a transfer to an unknown member": (
        request(transfer_leader={"id": 77}, deadline_ms=2000), "UNKNOWN_MEMBER", False,
    ),
    "a protocol of the future": (
        request(hello={"protocol_min": 7, "protocol_max": 9}), "UNSUPPORTED_VERSION", False,
    ),
}  # fmt: skip


@pytest.mark.sample(16)
@pytest.mark.parametrize("name", REQUESTS)
def test_a_bad_request(target: Target, name: str) -> None:
    data, code, closes = REQUESTS[name]
    found, was_closed = ask(target, data)
    assert len(found) == 1
    assert found[0].error.code in code.split("|"), found[0]
    assert found[0].error.message
    assert was_closed is closes


def test_unusual_proposals_are_accepted(target: Target) -> None:
    with target.cluster[target.id].client() as client:
        for data in (b"", b"\xff\xfe not text", bytes(2**20)):
            index = client.propose(data).index
            (entry,) = client.log_read(index, index + 1)
            assert entry.data == data


def test_clients_that_come_and_go(target: Target) -> None:
    """Idle connections, incomplete requests, and clients that leave before the answer."""
    path = str(target.cluster[target.id].socket)
    idle = []
    for _ in range(500):
        sock = socket.socket(socket.AF_UNIX)
        sock.connect(path)
        idle.append(sock)
    for n, sock in enumerate(idle):
        if n % 3 == 1:
            sock.sendall(struct.pack(">I", 1000))
        elif n % 3 == 2:
            sock.sendall(request(propose={"data": b"gone"}))
            sock.close()
    status = target.cluster[target.id].status()
    assert status is not None
    for sock in idle:
        sock.close()
    wait_for("the connections to be closed", lambda: _clients(target) <= 2)


def _clients(target: Target) -> int:
    status = target.cluster[target.id].status()
    assert status is not None
    return int(status.limits.connections)


def test_a_second_request_with_the_same_id_is_refused(target: Target) -> None:
    two = request(wait={"what": 5, "index": 2**40}, deadline_ms=1500)
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(TIMEOUT)
        sock.connect(str(target.cluster[target.id].socket))
        sock.sendall(two * 2)
        codes = [Response.FromString(frame).error.code for frame in frames(sock, 2)]
    assert codes == ["INVALID_REQUEST", "TIMEOUT"]


# --- the socket's place ---------------------------------------------------------------------------


def _start_at(cluster: Cluster, path: Path) -> tuple[int, str]:
    node = cluster[1]
    node.start("--admin-socket", str(path))
    try:
        return node.wait(8), node.last_lines()
    except Exception:
        node.kill()
        return 0, ""


def test_the_path_of_the_admin_socket() -> None:
    with Cluster(1) as cluster:
        plain_file = cluster.folder / "file"
        plain_file.write_text("precious")
        code, said = _start_at(cluster, plain_file)
        assert (code, plain_file.read_text()) == (1, "precious")
        assert "exists and is not a socket" in said
        link = cluster.folder / "link"
        link.symlink_to(plain_file)
        code, said = _start_at(cluster, link)
        assert (code, plain_file.read_text()) == (1, "precious")
        assert "exists and is not a socket" in said
        with socket.socket(socket.AF_UNIX) as live:
            live.bind(str(cluster.folder / "live"))
            live.listen()
            code, said = _start_at(cluster, cluster.folder / "live")
            assert code == 1
            assert "a running process listens" in said
        code, said = _start_at(cluster, cluster.folder / ("x" * 120))
        assert code == 2
        assert "longer than the 107" in said
        # The socket of a process that was killed is replaced.
        with socket.socket(socket.AF_UNIX) as dead:
            dead.bind(str(cluster[1].socket))
        cluster.start()
        assert os.stat(cluster[1].socket).st_mode & 0o777 == 0o600
