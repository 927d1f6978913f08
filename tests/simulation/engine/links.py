"""The connections between simulated nodes: the daemon's own `Peers`, without sockets."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, cast

from raft.eraftpb import Message
from raftd.transport.inbound import Session
from raftd.transport.links import _SILENT_ADVICE, SILENT_CHECKS, Link, LinkState, Outbound
from raftwire.errors import Code, HelloRefused
from raftwire.peer import (
    Hello,
    HelloReply,
    PeerFrame,
    RefusedByPeer,
    check_hello_reply,
    make_hello,
)
from tests.harness.checkers import Violation

if TYPE_CHECKING:
    from tests.simulation.engine.engine import EngineNode

_RETRY_SECONDS: Final = 0.2


class Accepted:
    """The accepted end of a connection."""

    host = ""
    is_used = True

    def __init__(self, node: EngineNode, hello: Hello) -> None:
        self._node = node
        self.peer_id, self.incarnation = hello.node_id, hello.incarnation
        self.open = True
        self.session: Session = node.peers.session(hello, cast("Any", self))

    def hang_up(self) -> None:
        """Close it; both sides notice that later."""
        self.open = False
        self._node.world.up_changed = True

    def strike(self) -> None:
        """Do nothing: the node's checks see to refused messages."""


class SimLink(Link):
    """A link that connects, and notices that it is lost, when the schedule says so."""

    def __init__(self, outbound: Any, peer_id: int, addresses: tuple[str, ...]) -> None:
        self._node, self._owner = outbound.node, outbound.owner
        self.peer_id, self.addresses = peer_id, addresses
        self.state = LinkState(since=self._node.loop.time())
        self.dialed, self._tried = "", ()
        self._accepted: Accepted | None = None
        self._waits = False
        self.silent = False  # Whether the connection is open, but the peer sends nothing.
        self._heard, self._silent_checks = 0.0, 0
        self._node.world.up_changed = True

    def dial_now(self) -> None:
        """Connect soon."""
        if not self.state.reachable:
            self._node.world.up_changed = True

    def move(self, addresses: tuple[str, ...]) -> None:
        """Connect to one of other addresses."""
        if addresses != self.addresses:
            self.addresses = addresses
            self._node.world.up_changed = True

    def found_elsewhere(self, address: str) -> str:
        """As `Link.found_elsewhere`."""
        settled = self.state.reachable and self._tried == self.addresses
        return self.dialed if settled and self.dialed != address in self.addresses else ""

    def check_silence(self, heard: float) -> None:
        """As `Link.check_silence`, unless frames are lost at random, as no connection does."""
        self._silent_checks = self._silent_checks + 1 if heard == self._heard else 0
        self._heard = heard
        state = self.state
        lossless = self._node.world.settings.profile
        if lossless and state.reachable and self._silent_checks >= SILENT_CHECKS:
            self.silent, state.reachable = True, False
            state.error, state.advice = "connected, but silent", _SILENT_ADVICE
            self._owner.link_lost(self.peer_id)

    def heard_again(self) -> None:
        """As `Link.heard_again`."""
        if self.silent:
            self.silent, self.state.reachable, self.state.advice = False, True, ""
            self._owner.link_up(self.peer_id)

    def close(self) -> None:
        """Close the connection."""
        if self._accepted is not None:
            self._accepted.hang_up()

    def look(self, linked: bool) -> None:
        """Notice whether the connection is up; connect if it is not and the network allows it."""
        peer = cast("EngineNode", self._node.world.nodes.get(self.peer_id))
        end, state = self._accepted, self.state
        if (state.reachable or self.silent) and not (
            linked and end is not None and end.open and end in peer.accepted
        ):
            self.silent, state.reachable, state.error, state.advice = False, False, "cut off", ""
            state.since = self._node.loop.time()
            self._owner.link_lost(self.peer_id)
        if not linked or self.silent or peer.paused or peer.address not in self.addresses:
            return
        self._tried = self.addresses
        if not state.reachable:
            self._greet(peer)
        if not state.reachable and not self._waits:
            self._waits = True
            self._node.loop.call_later(_RETRY_SECONDS, self._retry)

    def _retry(self) -> None:
        self._waits = False
        self.dial_now()

    def _greet(self, peer: EngineNode) -> None:
        mine, found = self._owner.mine(), list[tuple[HelloReply, Accepted | None]]()
        hello = make_hello(mine, self.peer_id, Hello.RAFT)
        self._node.world.perform(peer.id, lambda _: found.append(peer.greeted(hello)))
        if not found:
            return  # It has crashed.
        reply, self._accepted = found[0]
        try:
            check_hello_reply(reply, mine, self.peer_id)
        except HelloRefused as error:
            self.close()
            self._node.world.checker.count(f"hello_{error.code}")
            if error.code == Code.SAME_ID:
                raise Violation("identity", f"node {mine.node_id} is refused: {error}") from error
            if isinstance(error, RefusedByPeer):
                self._owner.refused(error)
            return
        self.dialed, self.state.reachable, self._silent_checks = peer.address, True, 0
        if reply.HasField("config"):
            self._owner.left_out(reply.config)
        self._owner.link_up(self.peer_id)


class SimLinks(Outbound):
    """The links of a node."""

    new_link = SimLink

    def __init__(self, owner: Any, log: Any, node: EngineNode, **_: Any) -> None:
        super().__init__(owner, log)
        self.node = node

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages; the schedule drops those to nodes that are not reachable."""
        self.node.send(messages)

    def connected(self, peer_id: int) -> bool:
        """Return whether the connection to a peer is open, even if the peer is silent."""
        link = cast("SimLink | None", self.link(peer_id))
        return link is not None and (link.state.reachable or link.silent)

    def send_frame(self, peer_id: int, frame: PeerFrame) -> bool:
        """Send a frame, if the link is up."""
        if not self.connected(peer_id):
            return False
        self.node.world.frames.append((self.node, peer_id, frame.SerializeToString()))
        return True

    def look(self, cut_off: Sequence[int]) -> None:
        """Let each link notice which nodes can be reached."""
        for peer_id, link in sorted(self._links.items()):
            cast("SimLink", link).look(peer_id in self.node.world.nodes and peer_id not in cut_off)
