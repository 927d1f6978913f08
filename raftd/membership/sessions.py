"""Accepted connections of other nodes: where each part of their frames goes."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from raftd.consensus.conditions import Conditions
from raftd.consensus.loop import RaftLoop
from raftd.consensus.versions import MemberVersion, Versions
from raftd.membership.peer_requests import Relays
from raftd.transport.inbound import Connection, Session
from raftd.transport.links import LinkState, Outbound
from raftwire.peer import Hello, PeerFrame, Relay
from raftwire.proto.peer_pb2 import Announce, ForwardRefused, RelayReply, Support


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


def _ignore(part: object) -> None:
    """Handle a part that only snapshot connections carry."""


class PeerSession(Session):
    """The frames of one member."""

    def __init__(self, peers: FrameReceiver, peer_id: int, connection: Connection) -> None:
        self._peers = peers
        self._peer_id = peer_id
        self._connection = connection
        self._link_state = LinkState()  # Of the link to that member; looked up while it is down.
        # By field of `PeerFrame`. A handler returns False for a malformed part.
        self._handlers: dict[str, Callable[[Any], bool | None]] = {
            "messages": partial(peers.node.receive, peer_id),
            "forward": partial(peers.node.proposals.receive_forward, peer_id),
            "refused": self._refused,
            "relay": self._relay,
            "relay_reply": self._relay_reply,
            "announce": self._announce,
            "condition": partial(peers.conditions.heard, peer_id),
            "support": self._support,
        }

    def frame(self, frame: PeerFrame) -> bool:
        """Pass each part of a frame to its handler; False if one is malformed."""
        self._peers.heard[self._peer_id] = self._peers.loop.time()
        if not self._link_state.reachable:
            self._revive_link()
        for field, part in frame.ListFields():
            if self._handlers.get(field.name, _ignore)(part) is False:
                return False
        return True

    def _revive_link(self) -> None:
        link = self._peers.outbound.link(self._peer_id)
        if link is not None:
            self._link_state = link.state
            if not link.state.reachable:
                link.speaks()

    def _refused(self, refused: ForwardRefused) -> None:
        if not self._peers.node.raft.ignores(self._peer_id):
            self._peers.node.proposals.receive_refusal(refused)

    def _relay(self, relay: Relay) -> bool:
        requests = self._peers.requests.get(self._peer_id)
        return requests is not None and requests.serve(relay)

    def _relay_reply(self, reply: RelayReply) -> bool:
        return self._peers.relays.answered(self._peer_id, reply.id, reply.response)

    def _announce(self, announce: Announce) -> bool:
        peers = self._peers
        return peers.node.raft.ignores(self._peer_id) or peers.announced(announce, direct=False)

    def _support(self, support: Support) -> None:
        if self._peer_id in self._peers.connections:
            self._peers.versions.heard(self._peer_id, support)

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
