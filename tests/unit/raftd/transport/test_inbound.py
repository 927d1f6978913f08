"""Connections from peers: what they may take, and connections of the same peer."""

from __future__ import annotations

import asyncio
import socket
from typing import cast
from unittest.mock import MagicMock

import pytest

from raft.eraftpb import Entry, Message, MsgAppend
from raftd.config.daemon_config import load
from raftd.membership.peers import Peers
from raftd.telemetry.logger import new_log
from raftd.transport.inbound import Connection, Inbound, Session
from raftd.transport.listen import listen
from raftd.transport.tls import PLAINTEXT
from raftwire.frame import encode_frame
from raftwire.limits import CONNECTIONS_OF_PEER_MAX, MEMBERS_MAX, MIB
from raftwire.peer import MAGIC, Expectations, Hello, PeerFrame
from raftwire.proto.peer_pb2 import Announce, ForwardRefused

CLUSTER_ID = bytes(range(16))
PEERS = 40
WAITS = Announce(id=5, addr="h:1")


class Members(Session):
    """A daemon that keeps all frames until `process_queued`."""

    def __init__(self) -> None:
        self.waiting = 0
        self.most = 0
        self.taken = 0

    def mine(self) -> Expectations:
        return Expectations(node_id=1, cluster_id=CLUSTER_ID, incarnation=1)

    def session(self, hello: Hello, connection: Connection) -> Session:
        return self

    def frame(self, frame: PeerFrame) -> bool:
        self.taken += 1
        self.waiting += frame.ByteSize()
        self.most = max(self.most, self.waiting)
        return True

    def arriving(self, peer_id: int) -> None:
        pass

    def process_queued(self) -> None:
        self.waiting = 0

    def lost(self) -> None:
        pass


class Silent(asyncio.Transport):
    """A transport that sends nothing."""

    reading = True

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def close(self) -> None:
        pass

    def write(self, data: object) -> None:
        pass

    def is_closing(self) -> bool:
        return False


def hello(node_id: int, kind: Hello.Kind = Hello.RAFT) -> bytes:
    return encode_frame(
        Hello(
            magic=MAGIC,
            protocol_min=1,
            protocol_max=1,
            cluster_id=CLUSTER_ID,
            node_id=node_id,
            to_node_id=1,
            incarnation=1,
            kind=kind,
        ).SerializeToString()
    )


def test_large_frames_that_are_complete_at_the_same_time_are_handled_one_by_one() -> None:
    asyncio.run(finish_together())


async def finish_together() -> None:
    members = Members()
    inbound = Inbound(members, new_log())
    message = Message(msg_type=MsgAppend, to=1, entries=[Entry(index=1, data=bytes(2 * MIB))])
    large = encode_frame(PeerFrame(messages=[message]).SerializeToString())
    connections = [Connection(inbound) for _ in range(PEERS)]
    for number, connection in enumerate(connections):
        connection.connection_made(Silent())
        connection.data_received(hello(2 + number))
        connection.data_received(large[:-1])
    assert inbound.held > 64 * MIB
    for connection in connections:
        connection.data_received(large[-1:])
    assert members.taken == PEERS
    assert members.most < 20 * MIB


def test_one_node_takes_neither_all_connections_nor_all_the_time() -> None:
    asyncio.run(take_all())


async def take_all() -> None:
    inbound = Inbound(Members(), new_log())
    transport = Silent()
    connections = [Connection(inbound) for _ in range(2 * CONNECTIONS_OF_PEER_MAX)]
    for connection in connections:
        connection.connection_made(transport)
        connection.data_received(hello(3 if connection is connections[-1] else 2))
    assert inbound.accepted == CONNECTIONS_OF_PEER_MAX + 1
    connections[-1].data_received(encode_frame(PeerFrame(announce=WAITS).SerializeToString()) * 200)
    assert not transport.reading
    await asyncio.sleep(0)
    assert transport.reading


@pytest.mark.parametrize(
    ("each_second", "closed"),
    [("a frame", False), ("200 bytes", False), ("a byte", True), ("a pause", False)],
)
def test_only_a_frame_without_progress_ends_its_connection(each_second: str, closed: bool) -> None:
    async def receive() -> None:
        inbound = Inbound(Members(), new_log())
        frame = encode_frame(PeerFrame(announce=WAITS).SerializeToString())
        connection = Connection(inbound)
        connection.connection_made(Silent())
        connection.data_received(hello(2))
        connection.data_received(frame[:5] if each_second == "a frame" else (10**6).to_bytes(4))
        more = {"a frame": frame[5:] + frame[:5], "200 bytes": bytes(200), "a byte": b"x"}
        for _ in range(30):
            if each_second == "a pause":
                connection._paused = True
            else:
                connection.data_received(more[each_second])
            connection.unfinished_since -= 1
            inbound._sweep()
        assert bool(inbound.refused["timeout"]) == closed

    asyncio.run(receive())


@pytest.mark.parametrize(
    ("kind", "frames", "closed"),
    [
        ("JOIN", 0, True),
        ("JOIN", 1, True),
        ("JOIN", 15, False),
        ("PROBE", 0, True),
        ("SNAPSHOT", 0, True),
        ("RAFT", 0, True),
        ("RAFT", 1, False),
    ],
)
def test_an_abandoned_connection_is_closed(kind: str, frames: int, closed: bool) -> None:
    async def receive() -> None:
        inbound = Inbound(Members(), new_log())
        connection = Connection(inbound)
        connection.connection_made(Silent())
        connection.data_received(hello(2, getattr(Hello, kind)))
        assert inbound.accepted
        frame = encode_frame(PeerFrame(announce=WAITS).SerializeToString())
        for second in range(30):
            if second in range(0, 2 * frames, 2):
                connection.data_received(frame)
            inbound._sweep()
        assert bool(inbound.refused["timeout"]) == closed

    asyncio.run(receive())


class Open:
    """A connection that records whether it was closed."""

    host = "10.0.0.2"
    is_used = True

    def __init__(self) -> None:
        self.hung_up = False

    def hang_up(self) -> None:
        self.hung_up = True


async def connect(peers: Peers, incarnation: int, node_id: int = 2) -> tuple[Open, Session]:
    connection = Open()
    said = Hello(
        kind=Hello.RAFT, node_id=node_id, incarnation=incarnation, advertise="h:1", protocol_max=2
    )
    return connection, peers.session(said, cast(Connection, connection))


def some_peers() -> Peers:
    parts = MagicMock()
    parts.store.kv.get.return_value = None
    parts.applier.addresses = {}
    parts.applier.settings.cluster_version = 1
    parts.node.raft.prs.ids.return_value = ()
    config = load({"node_id": "1", "peers": "1=127.0.0.1:7001"}, {})
    peers = Peers(config, parts.store, parts.applier, 1, PLAINTEXT, new_log())
    peers.attach(parts.node, parts.snapshots, parts.conditions, parts.versions, parts.requests)
    return peers


async def move_over() -> None:
    peers = some_peers()
    first, first_session = await connect(peers, 7)
    second, second_session = await connect(peers, 7)
    assert not first.hung_up, "forwarded proposals on it may not have been read"
    third, _ = await connect(peers, 7)
    assert not first.hung_up, "a peer that dials three addresses at once keeps this one"
    assert not second.hung_up
    second_session.lost()
    first_session.lost()
    assert peers.contacts.connection(2) is third
    # A new process with the same id: messages of the old one are out of date.
    await connect(peers, 8)
    assert third.hung_up


def test_the_old_connection_of_a_peer_is_read_after_it_reconnects() -> None:
    asyncio.run(move_over())


def test_a_removed_member_loses_all_its_connections() -> None:
    async def remove() -> None:
        peers = some_peers()
        opened = [await connect(peers, 7) for _ in range(3)]
        peers._disconnect_removed({2, 3})
        assert all(connection.hung_up for connection, _ in opened)

    asyncio.run(remove())


async def speak_for_members() -> None:
    peers = some_peers()
    node = cast(MagicMock, peers.node)
    node.raft.ignores.return_value = True
    _, session = await connect(peers, 7)
    assert session.frame(PeerFrame(refused=ForwardRefused(sequences=[1]), announce=WAITS))
    node.proposals.receive_refusal.assert_not_called()
    assert not peers.book.waiting(0.0)
    joining = peers.session(Hello(kind=Hello.JOIN, node_id=5), cast(Connection, Open()))
    others = Announce(id=5, addr="h:2"), Announce(id=6, addr="h:1")
    said = [joining.frame(PeerFrame(announce=each)) for each in (WAITS, WAITS, *others)]
    assert said == [True, True, False, False]


def test_a_node_that_is_no_member_speaks_for_itself_alone() -> None:
    asyncio.run(speak_for_members())


@pytest.mark.parametrize(
    ("steps", "runs"),
    [
        ("a:opens a:announces b:opens b:announces", True),
        ("a:opens a:announces b:opens b:ends", True),
        ("a:opens a:announces b:opens b:announces a:ends", True),
        ("a:opens a:announces b:opens b:announces a:ends b:ends", False),
        ("a:opens a:announces b:opens b:announces b:ends", True),
        ("a:opens a:announces b:opens b:announces b:ends a:ends", False),
        ("a:opens b:opens b:announces a:announces a:ends", True),
        ("a:opens b:opens b:announces a:announces b:ends", True),
        ("a:opens b:opens a:announces b:announces b:ends", True),
    ],
)
def test_an_announcement_outlasts_the_other_connections_of_its_node(steps: str, runs: bool) -> None:
    async def announce() -> None:
        peers, said = some_peers(), Hello(kind=Hello.JOIN, node_id=5)
        peers.loop = loop = MagicMock()
        sessions = {}
        for number, step in enumerate(steps.split()):
            loop.time.return_value = number / 10
            name, event = step.split(":")
            if event == "opens":
                sessions[name] = peers.session(said, cast(Connection, Open()))
            elif event == "announces":
                assert sessions[name].frame(PeerFrame(announce=WAITS))
            else:
                sessions[name].lost()
        assert len(list(peers.diagnosis.sightings.own(loop.time()))) == runs

    asyncio.run(announce())


async def claim_many_ids() -> None:
    peers = some_peers()
    await connect(peers, 7)
    for node_id in range(3, 3 + 4 * MEMBERS_MAX):
        _, session = await connect(peers, 7, node_id)
        session.lost()
    for said in (peers.contacts, peers.book.reported):
        assert 2 in said
        assert node_id in said
        assert len(said) <= MEMBERS_MAX


def test_state_of_disconnected_peers_is_forgotten() -> None:
    asyncio.run(claim_many_ids())


def test_a_name_may_also_have_an_address_that_this_host_lacks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Such as an IPv6 address where IPv6 is off."""
    kind = socket.AF_INET, socket.SOCK_STREAM, 6, ""
    found = [(*kind, (host, 0)) for host in ("192.0.2.1", "127.0.0.1")]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)

    async def count() -> int:
        return len(await listen("both.example:0", lambda *_: None))

    assert asyncio.run(count()) == 1
    del found[1]
    with pytest.raises(OSError, match="assign"):
        asyncio.run(count())


@pytest.mark.parametrize("turns", [0, 1, 2, 3])
def test_close_ends_a_connection_that_has_just_been_accepted(turns):
    async def run(accepted):
        inbound = Inbound(Members(), MagicMock())
        inbound._connected(accepted, "")
        for _ in range(turns):
            await asyncio.sleep(0)
        inbound.close()
        for _ in range(5):
            await asyncio.sleep(0)
        assert accepted.fileno() == -1

    accepted, peer = socket.socketpair()
    with accepted, peer:
        asyncio.run(run(accepted))
