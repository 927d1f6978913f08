"""This node's connections to the other members: which to dial, and what takes their frames."""

import asyncio
import errno
import ipaddress
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from raft.eraftpb import ConfState, Message
from raftd.config.daemon_config import DaemonConfig
from raftd.consensus.conditions import Conditions
from raftd.consensus.health import MemberStatus
from raftd.consensus.loop import RaftLoop
from raftd.consensus.versions import Versions
from raftd.membership.addresses import AddressBook
from raftd.membership.join import announce
from raftd.membership.peer_requests import Relays
from raftd.membership.sessions import JoinSession, PeerSession, Protocol1Session, RelayedRequests
from raftd.state_machine.applier import Applier
from raftd.storage.identity import KnownData
from raftd.storage.kvstore import StoreError
from raftd.storage.log_store import BOOTSTRAP_INDEX, LogStore
from raftd.storage.timeline import load_timeline
from raftd.telemetry.logger import Log
from raftd.transport.dial import Dialer, OnFrame, Patience, dial, dial_first
from raftd.transport.inbound import Connection, Inbound, Session
from raftd.transport.links import Outbound
from raftd.transport.tls import Security
from raftd.version import __version__
from raftwire.errors import Code
from raftwire.limits import ADDR_BYTES_MAX, MEMBERS_MAX
from raftwire.peer import (
    ControlCommand,
    Expectations,
    Hello,
    HelloReply,
    PeerFrame,
    RefusedByPeer,
    TimelineFacts,
)
from raftwire.proto.peer_pb2 import Announce, SetAddr
from raftwire.values import split_address

_RETRY_SECONDS: Final = 0.5
"""Time between two attempts to listen at this node's own name."""

_LOOK_SECONDS: Final = 1.0
"""Time between two looks at whether peers are silent or have moved."""

_REPLACED_SECONDS: Final = 5.0
"""How long a connection stays open after another has replaced it: it may still deliver frames."""

_FAREWELL_SECONDS: Final = 0.5
"""How long removed members stay connected, to receive the entry that removes them."""


class Snapshots(Protocol):
    """What sends and receives snapshots."""

    def send(self, message: Message) -> None:
        """Send the snapshot that a message of the core names."""

    def session(self, peer_id: int, wire: Connection) -> Session:
        """Return what receives a snapshot on a connection."""


class RequestServer(Protocol):
    """What serves requests."""

    def for_member(self, peer_id: int) -> RelayedRequests:
        """Return what serves the requests that a member passes on over a new connection."""


class Peers:
    """The connections to other members, in both directions.

    It is the `raftd.consensus.context.Network` of the node's loop, and transport reports to it.
    """

    def __init__(
        self,
        config: DaemonConfig,
        store: LogStore,
        applier: Applier,
        incarnation: int,
        security: Security,
        log: Log,
        outbound: Callable[..., Outbound] = Outbound,
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self._config = config
        self._identity = store.identity
        self._applier = applier
        self._last_index = store.last_index
        self._incarnation = incarnation
        self._security = security
        self._log = log
        self._known_data = KnownData(store.kv)
        self.timeline = load_timeline(store.kv)
        # While restored voters agree on a timeline: why one takes no part, and what to do.
        self.absent: dict[int, tuple[str, str]] = {}
        # Where members listen.
        self.book = AddressBook(config.node_id, config.advertise, config.peers)
        self._addresses = applier.addresses
        self.book.replicated = dict(self._addresses)
        self.outbound = outbound(
            self, log, security=security, patience=Patience.between_members(config.election_timeout)
        )
        self.inbound = Inbound(self, log, security)
        # Bound here: all messages pass through them.
        self.send = self.outbound.send
        self.send_frame = self.outbound.send_frame
        self.reachable = self.outbound.reachable
        # Requests to other members that wait for an answer.
        self.relays = Relays(self.send_frame, incarnation)
        self._waits = "this node does not listen yet"
        """Why this node neither listens nor connects yet."""
        self.heard: dict[int, float] = {}  # When each peer was last heard from, in loop time.
        self.changed_at = self.loop.time()  # When the configuration last changed, in loop time.
        self._is_new = store.is_new and config.bootstrap != "new"
        self._looks: asyncio.TimerHandle | None = None
        self._announcing: list[asyncio.Task[None]] = []
        self._dropped: set[int] = set()
        # As each peer said in its last hello.
        self._data_made: dict[int, int] = {}
        self._members: tuple[int, ...] = ()
        self.connections: dict[int, Connection] = {}
        self._incarnations: dict[int, int] = {}
        # Incarnations with protocol 1 that have shown that they are not of the first release.
        self.vetted: dict[int, int] = {}
        # Incarnations that the present one has taken the place of, and that run beside it.
        self._replaced: dict[int, int] = {}
        self._doubles: dict[int, int] = {}
        # Connections that another one of the same peer has replaced.
        self._former: dict[int, Connection] = {}
        # By member; they continue when another connection of the same process replaces theirs.
        self.requests: dict[int, RelayedRequests] = {}

    def attach(
        self,
        node: RaftLoop,
        snapshots: Snapshots,
        conditions: Conditions,
        versions: Versions,
        requests: RequestServer,
    ) -> None:
        """Take what frames are for; before `listen` and `connect`."""
        self.node = node
        if self._is_new:
            node.cluster.unmet = {*node.raft.prs.ids()} - {node.id} - self._known_data.made.keys()
        self._snapshots = snapshots
        self.conditions = conditions
        conditions.tell = self._tell
        self.versions = versions
        self._request_server = requests

    async def connect(self) -> None:
        """Listen, then connect to the members; OSError if the address cannot be bound.

        A node that joins also announces itself until it is added.
        """
        await self._listen()
        self.listening()
        self._log_other_addresses()
        self._announcing = [
            self.loop.create_task(
                announce(address, self.mine, self._is_waiting, self._log, self._security)
            )
            for address in self._config.join
        ]

    def listening(self) -> None:
        """Others can connect to this node: connect to them."""
        self._waits = ""
        self._look()

    async def _listen(self) -> None:
        """Accept peers as soon as this node's own name leads to it."""
        name = split_address(self._config.listen)[0]
        while True:
            try:
                return await self.inbound.listen(self._config.listen)
            except OSError as error:
                unknown = isinstance(error, socket.gaierror)
                if _is_number(name) or not (unknown or error.errno == errno.EADDRNOTAVAIL):
                    raise
                reason = "does not resolve" if unknown else "leads to another host"
                if reason not in self._waits:
                    self._log.warning("own address is not known yet", addr=name, reason=reason)
                self._waits = f"this node does not listen yet: its own name {name} {reason}"
            await asyncio.sleep(_RETRY_SECONDS)

    def close(self) -> None:
        """Close all connections."""
        for task in self._announcing:
            task.cancel()
        if self._looks is not None:
            self._looks.cancel()
        self.inbound.close()
        self.outbound.close()

    def _is_waiting(self) -> bool:
        return self.node.cluster.status in (MemberStatus.WAITING, MemberStatus.LEFT_OUT)

    def _log_other_addresses(self) -> None:
        """Warn where --peers differs from the replicated addresses, which are tried first."""
        config, agreed = self._config, self.book.replicated
        if not agreed or config.origins["peers"] == "default":
            return
        for node_id in sorted({*config.peers, *agreed}):
            given, known = config.peers.get(node_id), agreed.get(node_id)
            if given != known:
                self._log.warning(
                    "peers differ",
                    peer=node_id,
                    flag=given or "absent",
                    group=known or "absent",
                )

    # --- what this node tells and expects -----------------------------------------------------

    def mine(self) -> Expectations:
        """Return this node's identity, and what it expects of a hello."""
        prs, identity = self.node.raft.prs, self._identity
        member = self.node.cluster.status is MemberStatus.MEMBER
        return Expectations(
            node_id=identity.node_id,
            cluster_id=identity.cluster_id,
            incarnation=self._incarnation,
            state_machine=identity.state_machine,
            version=__version__,
            advertise=self._config.advertise,
            client_url=self._config.client_url,
            # Any id of this cluster is accepted: a node that lags behind a membership change must
            # still vote for members that it does not know yet.
            members=None,
            removed=prs.removed,
            addrs=self.book.replicated,
            config=prs.to_conf_state() if member else None,
            data_made_ms=identity.created_ms,
            data_known=self._known_data.made,
            doubles=self._doubles,
            timeline=self._timeline_facts(),
            # A node that lacks the cluster version could not apply what it would be sent.
            protocol_min=self._applier.settings.cluster_version,
        )

    def _timeline_facts(self) -> TimelineFacts:
        state, cluster = self.timeline, self.node.cluster
        if state is None:
            return TimelineFacts()
        origin = bytes.fromhex(state.origin)
        if state.timeline is None or not state.begun:
            return TimelineFacts(origin, state=state.encode())
        serving = bool(cluster.leader) and cluster.quorum_linked
        timeline_id = bytes.fromhex(state.timeline.id)
        return TimelineFacts(origin, timeline_id, state.timeline.begun_ms, state.encode(), serving)

    async def ask_timeline(self, peer_id: int) -> HelloReply:
        """Return a restored voter's answer with its state; OSError or RemoteError if none."""
        addresses = self.book.replicated.get(peer_id), self._config.peers.get(peer_id)
        connect = partial(
            dial,
            mine=self.mine(),
            kind=Hello.RESTORED,
            to=peer_id,
            security=self._security,
            patience=self.outbound.patience,
        )
        _, dialer, reply = await dial_first([*dict.fromkeys(filter(None, addresses))], connect)
        dialer.abort()
        return reply

    def timeline_begun(self, founders: Sequence[tuple[int, int]]) -> None:
        """The restored voters have agreed: remember their data, and connect to them."""
        for peer_id, made_ms in founders:
            if peer_id != self.node.id:
                self._known_data.note(peer_id, made_ms)
        self.absent.clear()
        self.update_links()

    def configuration_changed(self) -> None:
        """Another configuration is in force."""
        self.changed_at = self.loop.time()
        self.update_links()
        self._note_data()
        prs, former = self.node.raft.prs, self._members
        self._members = prs.ids()
        # They learn of it from the log, or else when they connect again. Those that were added and
        # removed while this node lagged behind were never members here.
        gone = {*former, *prs.removed} - {*self._members}
        self.loop.call_later(_FAREWELL_SECONDS, self._hang_up_removed, gone)

    def entries_applied(self) -> None:
        """Entries were applied: addresses may have changed."""
        if self._applier.addresses is not self._addresses:
            self._addresses = self._applier.addresses
            self.update_links()

    def update_links(self) -> None:
        """Link to the members and to callers; without a leader, also to all nodes in --peers."""
        if self._waits or self.node.held:
            return
        self.book.replicated = dict(self._applier.addresses)
        state = self.node.raft.prs.to_conf_state()
        # A leader that this node does not know cannot call it if this node has moved.
        named = () if self.node.raft.leader_id else self._config.peers
        links = self.book.links(state, self.loop.time(), {*self.connections, *named})
        if self.node.cluster.turned_away:
            # To dial members again and again would only disturb them. One that connects has lost
            # the end of the change in a crash, and may need this node's vote.
            links = {peer_id: links[peer_id] for peer_id in links.keys() & self.connections.keys()}
        self.outbound.set_peers(links)

    # --- links: see `raftd.transport.links.LinkOwner` -------------------------------------------

    def message_dropped(self, peer_id: int) -> None:
        """Tell the core after the present turn: it is in the middle of one."""
        if not self._dropped:
            self.loop.call_soon(self._report_dropped)
        self._dropped.add(peer_id)

    def _report_dropped(self) -> None:
        found, self._dropped = self._dropped, set()
        for peer_id in sorted(found):
            self.node.unreachable(peer_id)

    def send_snapshot(self, message: Message) -> None:
        """Send the snapshot that the message names."""
        self._snapshots.send(message)

    def link_up(self, peer_id: int) -> None:
        """A member has accepted this node and its data; a majority may be connected now."""
        unmet = self.node.cluster.unmet
        if peer_id in unmet:
            unmet.discard(peer_id)
            if not unmet:
                self._log.info("all first members have answered")
                self._note_data()
        self._tell()
        self.node.links_changed()

    def _tell(self) -> None:
        """Tell every peer how this node is, and what it supports."""
        support = self.versions.own()
        for link in self.outbound.links():
            condition = self.conditions.own(link.peer_id)
            self.send_frame(link.peer_id, PeerFrame(condition=condition, support=support))

    def is_vetted(self, peer_id: int, incarnation: int) -> bool:
        """Return whether a process with protocol 1 is known to be compatible."""
        return self.vetted.get(peer_id) == incarnation

    def _look(self) -> None:
        """Once a second, tell every peer how this node is, and see which of them are silent."""
        self._looks = self.loop.call_later(_LOOK_SECONDS, self._look)
        self.update_links()
        self.versions.reconsider()  # The settings may have been reloaded.
        self._tell()
        for link in self.outbound.links():
            link.listen(self.heard.get(link.peer_id, 0.0))
        self._correct_addresses()

    def _correct_addresses(self) -> None:
        """Have the cluster agree on where members listen that have moved.

        That is done for a member that was not found at the agreed address, but at the one that it
        says itself: by the leader, and by followers for the leader and those it does not reach.
        """
        node, leader_id = self.node, self.node.raft.leader_id
        for_followers = {leader_id, *self.conditions.unreached().get(leader_id, ())}
        for peer_id, agreed in self.book.replicated.items():
            link = self.outbound.link(peer_id)
            if link is None or not (node.is_leader or peer_id in for_followers):
                continue
            found = link.found_elsewhere(agreed)
            if found and found == self.book.said.get(peer_id):
                self._log.info("a member has moved", peer=peer_id, addr=found, former=agreed)
                command = ControlCommand(set_addr=SetAddr(id=peer_id, addr=found))
                node.proposals.submit(command, _LOOK_SECONDS)

    def link_lost(self, peer_id: int) -> None:
        """Requests to the peer will not be answered."""
        self.relays.lost(peer_id)
        self.node.links_changed()
        self._tell()

    def left_out(self, config: ConfState) -> None:
        """A member's configuration does not contain this node."""
        self.node.left_out(config)

    def refused(self, error: RefusedByPeer) -> None:
        """Stop the node, or note that it was removed, if that is why a member refuses it."""
        # A removed node keeps its data, for its operator to look at. An empty disk under a removed
        # id, or under one that other data belongs to, is a mistake: the operator must know at once.
        empty = self._last_index() <= BOOTSTRAP_INDEX
        if error.code == Code.DATA_LOST or (error.code == Code.REMOVED_MEMBER and empty):
            self.node.fail(error)
        elif error.code == Code.REMOVED_MEMBER:
            self.node.turned_away(error.config)
            self.update_links()

    def remedy(self, peer_id: int) -> str:
        """Return what to do about a peer that refuses this node; empty: it does not."""
        if self._waits:
            return "correct that name in DNS or /etc/hosts; then this node continues by itself"
        if peer_id in self.absent:
            return self.absent[peer_id][1]
        link = self.outbound.link(peer_id)
        return "" if link is None else link.state.advice

    def why_unreachable(self, peer_id: int) -> str:
        """Return the reason why the link to a peer is down, and since when."""
        if peer_id in self.absent:
            return self.absent[peer_id][0]
        link = self.outbound.link(peer_id)
        if link is None:
            return self._waits or "its address is not known"
        seconds = self.loop.time() - link.state.since
        return f"{link.state.error or 'not connected'} for {seconds:.0f} s"

    def misbehaved(self, peer_id: int) -> None:
        """A peer has sent what no correct member sends: after a few of these it is disconnected."""
        connection = self.connections.get(peer_id)
        if connection is not None:
            connection.strike()

    async def probe(self, peer_id: int, address: str) -> None:
        """Connect to a node; OSError if none answers there, RemoteError if it is another one."""
        dialer, _ = await dial(
            address,
            self.mine(),
            Hello.PROBE,
            peer_id,
            security=self._security,
            patience=self.outbound.patience,
        )
        dialer.abort()

    async def dial_for_snapshot(self, peer_id: int, on_frame: OnFrame) -> Dialer:
        """Open a connection for a snapshot where the link leads; OSError, RemoteError if not."""
        link = self.outbound.link(peer_id)
        if link is None or not link.state.reachable:
            raise ConnectionError(self.why_unreachable(peer_id))
        dialer, _ = await dial(
            link.dialed, self.mine(), Hello.SNAPSHOT, peer_id, on_frame, security=self._security
        )
        return dialer

    # --- accepted connections: see `raftd.transport.inbound.Receiver` ---------------------------

    def session(self, hello: Hello, connection: Connection) -> Session:
        """Return what handles the frames of a connection with this hello."""
        if hello.kind == Hello.JOIN:
            return JoinSession(self, hello.node_id)
        if hello.kind == Hello.RESTORED:
            return Session()
        if len(self.heard) >= MEMBERS_MAX:
            self._forget_others()
        self.heard[hello.node_id] = self.loop.time()
        self._data_made[hello.node_id] = hello.data_made_ms
        self._note_data()
        if self.book.hint(hello.node_id, hello.advertise, connection.host):
            self.update_links()
        link = self.outbound.link(hello.node_id)
        if link is not None:
            link.hurry()
        is_snapshot = hello.kind == Hello.SNAPSHOT
        if hello.kind == Hello.PROBE or (is_snapshot and self.node.raft.ignores(hello.node_id)):
            return Session()
        if is_snapshot:
            return self._snapshots.session(hello.node_id, connection)
        self._replace(hello, connection)
        self.update_links()  # It may be a caller only; see `AddressBook.links`.
        if hello.protocol_max < 2:
            return Protocol1Session(self, hello, connection)
        return PeerSession(self, hello.node_id, connection)

    def _forget_others(self) -> None:
        """Forget what was said under ids that are neither connected nor members."""
        kept = {*self.connections, *self.node.raft.prs.ids()}
        for said in (
            self.heard,
            self._data_made,
            self._incarnations,
            self._replaced,
            self.book.said,
            self.book.seen,
            self.vetted,
        ):
            for peer_id in said.keys() - kept:
                del said[peer_id]

    def _replace(self, hello: Hello, connection: Connection) -> None:
        """Use a connection instead of the peer's former one."""
        peer_id = hello.node_id
        former = self.connections.get(peer_id)
        present = self._incarnations.get(peer_id, 0)
        known = present == hello.incarnation
        if former is not None and not known:
            if self._replaced.get(peer_id) == hello.incarnation:
                # It was not restarted: both run. The one that came later is refused from now on.
                self._doubles[peer_id] = present
                self._log.warning("two processes run as one node", peer=peer_id)
            self._replaced[peer_id] = present
        self.connections[peer_id], self._incarnations[peer_id] = connection, hello.incarnation
        if former is None or not known:
            self.versions.lost(peer_id)
            self._end_requests(peer_id)
            self.requests[peer_id] = self._request_server.for_member(peer_id)
        if former is None:
            return
        if not known:
            # The peer was restarted: what the old connection still delivers is out of date.
            former.hang_up()
            return
        # The same process connects again, for example because this node's address changed, and
        # closes the old connection after what it had written. Closing it here would lose that, and
        # the client of a forwarded proposal would never get its answer.
        older = self._former.get(peer_id)
        if older is not None:
            older.hang_up()
        self._former[peer_id] = former
        self.loop.call_later(_REPLACED_SECONDS, former.hang_up)

    def _end_requests(self, peer_id: int) -> None:
        requests = self.requests.pop(peer_id, None)
        if requests is not None:
            requests.lost()

    def digest(self) -> None:
        """Step the messages that wait for the next turn."""
        self.node.take_turn()

    def lost(self, peer_id: int, connection: Connection) -> None:
        """Forget a closed connection."""
        for kept in (self.connections, self._former):
            if kept.get(peer_id) is connection:
                del kept[peer_id]
        if peer_id not in self.connections:
            self._doubles.pop(peer_id, None)
            self.versions.lost(peer_id)
            self._end_requests(peer_id)
            self.update_links()  # It may have been linked to as a caller only.

    def _hang_up_removed(self, gone: set[int]) -> None:
        """Close the connections of removed members: when they connect again, they are told."""
        for peer_id in self.connections.keys() & gone - {*self.node.raft.prs.ids()}:
            self.connections[peer_id].hang_up()

    def _note_data(self) -> None:
        """Remember when the data of each member was made. A node that only joins may change it.

        So may all first members until they have met.
        """
        if self.node.cluster.unmet:
            return
        try:
            for peer_id in self.node.raft.prs.ids():
                self._known_data.note(peer_id, self._data_made.get(peer_id, 0))
        except StoreError as error:
            self.node.fail(error)

    def announced(self, announce: Announce, direct: bool) -> bool:
        """Take the announcement of a node that waits to be added; False if it is malformed."""
        if not 0 < announce.id < 2**53 or not 0 < len(announce.addr.encode()) <= ADDR_BYTES_MAX:
            return False
        if self.book.announced(announce, self.loop.time()):
            self._log.info("a node waits to be added", peer=announce.id, addr=announce.addr)
        leader_id = self.node.raft.leader_id
        if direct and leader_id and leader_id != self.node.id:
            frame = PeerFrame()
            frame.announce.CopyFrom(announce)
            self.send_frame(leader_id, frame)
        return True


def _is_number(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
