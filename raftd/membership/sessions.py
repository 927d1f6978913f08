"""Sessions of accepted peer connections: dispatch each part of a frame to its handler."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from raftd.consensus.loop import RaftLoop
from raftd.duties.conditions import Conditions
from raftd.duties.member_code import MemberVersion
from raftd.duties.versions import Versions
from raftd.membership.contacts import Contacts
from raftd.membership.peer_requests import Relays
from raftd.membership.rollback import StrandedRollback
from raftd.membership.sightings import Sightings
from raftd.transport.inbound import Connection, Session
from raftd.transport.links import LinkState, Outbound
from raftwire.peer import Hello, PeerFrame, Relay
from raftwire.proto.peer_pb2 import (
    Announce,
    ForwardRefused,
    LeasePromise,
    LogReport,
    RelayReply,
    Support,
)


class RelayedRequests(Protocol):
    """Serves the requests that one member relays for its clients."""

    def serve(self, relay: Relay) -> bool:
        """Serve a request; False if it is malformed."""

    def lost(self) -> None:
        """Cancel the running requests, because the connection has closed."""


class FrameReceiver(Protocol):
    """The part of `raftd.membership.peers.Peers` that the sessions use."""

    loop: asyncio.AbstractEventLoop
    node: RaftLoop
    outbound: Outbound
    relays: Relays
    conditions: Conditions
    versions: Versions
    stranded_rollback: StrandedRollback
    contacts: Contacts
    requests: dict[int, RelayedRequests]

    def is_vetted(self, peer_id: int, incarnation: int) -> bool:
        """Return whether a process with protocol 1 is known to be compatible."""

    def announced(self, announce: Announce, direct: bool) -> bool:
        """Record a joining node's announcement; return False if it is malformed."""

    def lost(self, peer_id: int, connection: Connection) -> None:
        """Forget a closed connection."""


def _ignore(part: object) -> None:
    """Ignore a part that only snapshot connections use."""


class PeerSession(Session):
    """The frames of one member."""

    def __init__(self, peers: FrameReceiver, peer_id: int, connection: Connection) -> None:
        self._peers = peers
        self._peer_id = peer_id
        self._connection = connection
        self._contact = peers.contacts.greeted(peer_id, peers.loop.time())
        self._link_state = LinkState()  # The outgoing link's; looked up again while it is down.
        # By field of `PeerFrame`. A handler returns False for a malformed part.
        self._handlers: dict[str, Callable[[Any], bool | None]] = {
            "messages": partial(peers.node.receive, peer_id),
            "forward": partial(peers.node.proposals.forwarded.receive, peer_id),
            "refused": self._refused,
            "relay": self._relay,
            "relay_reply": self._relay_reply,
            "announce": self._announce,
            "condition": partial(peers.conditions.heard, peer_id),
            "support": self._support,
            "log_report": self._log_report,
            "lease_promise": self._lease_promise,
        }

    def frame(self, frame: PeerFrame) -> bool:
        """Pass each part of a frame to its handler; False if one is malformed."""
        self._contact.heard = self._peers.loop.time()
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
                link.heard_again()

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
        if self._contact.connection is not None:
            self._peers.versions.heard(self._peer_id, support)

    def _log_report(self, report: LogReport) -> None:
        self._peers.node.lost_entries.heard(self._peer_id, report)
        if self._peer_id in self._peers.node.raft.prs.progress:
            self._peers.stranded_rollback.heard(self._peer_id, report)

    def _lease_promise(self, promise: LeasePromise) -> None:
        if self._contact.connection is not None:
            self._peers.node.read_lease.heard(self._peer_id, promise)

    def lost(self) -> None:
        """Handle the end of the connection."""
        self._handlers.clear()  # They refer to this object, which holds the connection's buffers.
        self._peers.lost(self._peer_id, self._connection)


class Protocol1Session(PeerSession):
    """The frames of a member with protocol 1, which two incompatible releases both announce.

    Only the later one sends status reports (Condition). Until a process has sent one, its frames
    are dropped and it is sent no Raft messages, so that neither side misreads an entry.
    """

    def __init__(self, peers: FrameReceiver, hello: Hello, connection: Connection) -> None:
        super().__init__(peers, hello.node_id, connection)
        self._incarnation = hello.incarnation
        peers.versions.connected(hello.node_id, MemberVersion(hello.version[:100], 1, 1))

    def frame(self, frame: PeerFrame) -> bool:
        """Dispatch a frame, once the sender's release is known to be compatible."""
        if frame.HasField("condition"):
            self._contact.vetted = self._incarnation
        return not self._peers.is_vetted(self._peer_id, self._incarnation) or super().frame(frame)


class JoinSession(Session):
    """The frames of a node that waits to be added: repeated, identical announcements."""

    def __init__(self, peers: FrameReceiver, peer_id: int, sightings: Sightings) -> None:
        self._peers = peers
        self._sightings = sightings
        self._announce = Announce(id=peer_id)

    def frame(self, frame: PeerFrame) -> bool:
        """Record an announcement."""
        former = self._announce
        if former.id != frame.announce.id or former.addr not in ("", frame.announce.addr):
            return False
        self._announce = frame.announce
        if not self._peers.announced(self._announce, direct=True):
            return False
        self._sightings.announced(self, self._announce, self._peers.loop.time())
        return True

    def lost(self) -> None:
        """Handle the end of the connection."""
        self._sightings.hung_up(self)
