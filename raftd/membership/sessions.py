"""Accepted connections of other nodes: where each part of their frames goes."""

import asyncio
from typing import Protocol

from raftd.consensus.conditions import Conditions
from raftd.consensus.loop import RaftLoop
from raftd.consensus.versions import MemberVersion, Versions
from raftd.membership.peer_requests import Relays
from raftd.transport.inbound import Connection, Session
from raftd.transport.links import Outbound
from raftwire.peer import Hello, PeerFrame, Relay
from raftwire.proto.peer_pb2 import Announce


class RelayedRequests(Protocol):
    """Serves the requests that one member passes on for its clients."""

    def serve(self, relay: Relay) -> bool:
        """Serve a request; False if it is malformed."""

    def lost(self) -> None:
        """End them: the connection is gone."""


class FrameReceiver(Protocol):
    """What the sessions use of `raftd.membership.peers.Peers`."""

    loop: asyncio.AbstractEventLoop
    node: RaftLoop
    outbound: Outbound
    relays: Relays
    conditions: Conditions
    versions: Versions
    heard: dict[int, float]
    vetted: dict[int, int]
    connections: dict[int, Connection]
    requests: dict[int, RelayedRequests]

    def is_vetted(self, peer_id: int, incarnation: int) -> bool:
        """Return whether a process with protocol 1 is known to be compatible."""

    def announced(self, announce: Announce, direct: bool) -> bool:
        """Take the announcement of a node that waits to be added; False if it is malformed."""

    def lost(self, peer_id: int, connection: Connection) -> None:
        """Forget a closed connection."""


class PeerSession(Session):
    """The frames of one member."""

    def __init__(self, peers: FrameReceiver, peer_id: int, connection: Connection) -> None:
        self._peers = peers
        self._peer_id = peer_id
        self._connection = connection

    def frame(self, frame: PeerFrame) -> bool:
        """Hand on all parts of a frame; False if one is malformed."""
        peers, peer_id = self._peers, self._peer_id
        peers.heard[peer_id] = peers.loop.time()
        link = peers.outbound.link(peer_id)
        if link is not None and not link.state.reachable:
            link.speaks()
        if messages := frame.messages:
            peers.node.receive(peer_id, messages)
            if len(frame.ListFields()) == 1:
                return True
        if frame.HasField("forward"):
            peers.node.proposals.receive_forward(peer_id, frame.forward)
        member = not peers.node.raft.ignores(peer_id)
        if frame.HasField("refused") and member:
            peers.node.proposals.receive_refusal(frame.refused)
        fine = True
        if frame.HasField("relay"):
            fine &= peer_id in peers.requests and peers.requests[peer_id].serve(frame.relay)
        if frame.HasField("relay_reply"):
            reply = frame.relay_reply
            fine &= peers.relays.answered(peer_id, reply.id, reply.response)
        if frame.HasField("condition"):
            peers.conditions.heard(peer_id, frame.condition)
        if frame.HasField("support") and peer_id in peers.connections:
            peers.versions.heard(peer_id, frame.support)
        if frame.HasField("announce") and member:
            fine &= peers.announced(frame.announce, direct=False)
        return fine

    def lost(self) -> None:
        """The connection is gone."""
        self._peers.lost(self._peer_id, self._connection)


class Protocol1Session(PeerSession):
    """The frames of a member with protocol 1, which two incompatible releases both announce.

    Only the later one sends its condition, once a second. Until a process has done that, its frames
    are dropped and its link sends no Raft messages, so that neither side misreads an entry.
    """

    def __init__(self, peers: FrameReceiver, hello: Hello, connection: Connection) -> None:
        super().__init__(peers, hello.node_id, connection)
        self._incarnation = hello.incarnation
        peers.versions.connected(hello.node_id, MemberVersion(hello.version[:100], 1, 1))

    def frame(self, frame: PeerFrame) -> bool:
        """Hand on a frame, once the sender is vetted."""
        if frame.HasField("condition"):
            self._peers.vetted[self._peer_id] = self._incarnation
        return not self._peers.is_vetted(self._peer_id, self._incarnation) or super().frame(frame)


class JoinSession(Session):
    """The frames of a node that waits to be added: it announces itself, always in the same way."""

    def __init__(self, peers: FrameReceiver, peer_id: int) -> None:
        self._peers = peers
        self._announce = Announce(id=peer_id)

    def frame(self, frame: PeerFrame) -> bool:
        """Take an announcement."""
        former, self._announce = self._announce, frame.announce
        if former.id != frame.announce.id or former.addr not in ("", frame.announce.addr):
            return False
        return self._peers.announced(frame.announce, direct=True)
