"""This node's connections to the other members: whom to dial, and who handles their frames."""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol

from raft.eraftpb import ConfState, Message
from raftd.config.daemon_config import DaemonConfig
from raftd.config.values import is_ip_address
from raftd.consensus.facts import MemberStatus
from raftd.consensus.loop import RaftLoop
from raftd.duties.conditions import Conditions
from raftd.duties.versions import Versions
from raftd.membership import sightings
from raftd.membership.addresses import AddressBook
from raftd.membership.client_urls import ClientUrls, shares_client_urls
from raftd.membership.contacts import Contacts
from raftd.membership.diagnosis import CHECK_SECONDS, Diagnosis
from raftd.membership.join import announce
from raftd.membership.moved import propose_new_addresses, warn_if_peers_differ
from raftd.membership.peer_requests import Relays
from raftd.membership.rollback import StrandedRollback
from raftd.membership.sessions import JoinSession, PeerSession, Protocol1Session, RelayedRequests
from raftd.state_machine.applier import Applier
from raftd.storage.identity import KnownData
from raftd.storage.kvstore import StoreError
from raftd.storage.log_store import BOOTSTRAP_INDEX, LogStore
from raftd.storage.refused import mark_refused
from raftd.storage.timeline import load_timeline
from raftd.telemetry.logger import Log
from raftd.transport.dial import (
    ONCE,
    DiagnosedError,
    Dialer,
    HandshakeClosedError,
    OnFrame,
    Timeouts,
    advice_for,
    dial,
    dial_first,
    error_in_words,
)
from raftd.transport.inbound import RECEIPT_SECONDS, Connection, Inbound, Session
from raftd.transport.links import Outbound
from raftd.transport.tls import Security
from raftd.version import __version__
from raftwire.errors import Code
from raftwire.limits import ADDR_BYTES_MAX, MEMBERS_MAX
from raftwire.peer import (
    Expectations,
    Hello,
    HelloReply,
    PeerFrame,
    RefusedByPeer,
    TimelineFacts,
)
from raftwire.proto.peer_pb2 import Announce, Support
from raftwire.values import split_address

_RETRY_SECONDS: Final = 0.5
"""Interval between attempts to listen while this node's own name does not resolve to it."""

_REMOVED_GRACE_SECONDS: Final = 0.5
"""How long removed members stay connected, to receive the entry that removes them."""

_FOREIGN_DATA: Final = Code.DATA_LOST, Code.REMOVED_MEMBER, Code.CLUSTER_MISMATCH
"""The refusals that a node meets if it has started without its volume."""

_REPEATED_BYTES_MAX: Final = 64 * 1024
"""A larger report has this node's features only once for each connection, and after a change."""


class Snapshots(Protocol):
    """Sends and receives snapshots."""

    def send(self, message: Message) -> None:
        """Send the snapshot that a Raft message refers to."""

    def session(self, peer_id: int, wire: Connection) -> Session:
        """Return the session for an incoming snapshot connection."""


class RequestServer(Protocol):
    """Serves the requests that members relay."""

    def for_member(self, peer_id: int) -> RelayedRequests:
        """Return the request handler for a member's new connection."""


class Peers:
    """The incoming and outgoing connections to other members.

    Implements `raftd.consensus.context.Network`, and receives the transport's callbacks.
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
        self._store = store
        self._incarnation = incarnation
        self._security = security
        self._log = log
        self._known_data = KnownData(store.kv)
        self.timeline = load_timeline(store.kv)
        self.book = AddressBook(config.node_id, config.advertise, config.peers)
        self.client_urls = ClientUrls(store.kv)
        self._addresses = applier.addresses
        self.book.replicated = dict(self._addresses)
        self.outbound = outbound(
            self, log, security=security, timeouts=Timeouts.between_members(config.election_timeout)
        )
        self.inbound = Inbound(
            self, log, security, receipt_seconds=min(config.heartbeat, RECEIPT_SECONDS)
        )
        self.contacts = Contacts(self.loop.call_later, log)
        self.diagnosis = Diagnosis(
            self.outbound, self.inbound.refusals, self.contacts, self._known_data.made
        )
        self.absent = self.diagnosis.absent
        self.remedy = self.diagnosis.remedy
        self.why_unreachable = self.diagnosis.why_unreachable
        self.explain = self.diagnosis.explain
        # Bound directly, because every message passes through them.
        self.send = self.outbound.send
        self.send_frame = self.outbound.send_frame
        self.reachable = self.outbound.reachable
        self.relays = Relays(self._send_request, incarnation)
        self.changed_at = self.loop.time()  # When the configuration last changed, in loop time.
        self._is_new = store.is_new and config.bootstrap != "new"
        self._check_timer: asyncio.TimerHandle | None = None
        self._announcing: list[asyncio.Task[None]] = []
        self._dropped: set[int] = set()
        self._support = Support()
        self._informed: set[int] = set()  # The peers to which it need not be sent again.
        self._members: tuple[int, ...] = ()
        # Relayed requests by member. They survive a reconnection of the same process.
        self.requests: dict[int, RelayedRequests] = {}

    def attach(
        self,
        node: RaftLoop,
        snapshots: Snapshots,
        conditions: Conditions,
        versions: Versions,
        requests: RequestServer,
    ) -> None:
        """Set the components that handle frames. Must precede `connect`."""
        self.node = self.diagnosis.node = node
        if self._is_new:
            node.cluster.unmet = {*node.raft.prs.ids()} - {node.id} - self._known_data.made.keys()
        self._snapshots = snapshots
        self.stranded_rollback = StrandedRollback(node)
        self.conditions = self.diagnosis.conditions = conditions
        conditions.send_reports = self._send_reports
        self.versions = versions
        self._request_server = requests

    async def connect(self) -> None:
        """Listen, then connect to the members; OSError if the address cannot be bound.

        A node that joins also announces itself until it is added.
        """
        await self._listen()
        self.listening()
        warn_if_peers_differ(self._config, self.book.replicated, self._log)
        self._announcing = [
            self.loop.create_task(
                announce(
                    address,
                    self.mine,
                    self._is_waiting,
                    self._log,
                    self._security,
                    self.versions.own(),
                    self.outbound.count_damaged,
                )
            )
            for address in self._config.join
        ]

    def listening(self) -> None:
        """Start dialing the peers, now that they can connect to this node."""
        self.diagnosis.not_listening = ""
        self._check_peers()

    async def _listen(self) -> None:
        """Listen for peers, waiting until this node's host name resolves to a local address."""
        name = split_address(self._config.listen)[0]
        while True:
            try:
                return await self.inbound.listen(self._config.listen)
            except OSError as error:
                unknown = isinstance(error, socket.gaierror)
                if is_ip_address(name) or not (unknown or error.errno == errno.EADDRNOTAVAIL):
                    raise
                reason = "does not resolve" if unknown else "leads to another host"
                if reason not in self.diagnosis.not_listening:
                    self._log.warning("own address is not known yet", addr=name, reason=reason)
                words = f"this node does not listen yet: its own name {name} {reason}"
                self.diagnosis.not_listening = words
            await asyncio.sleep(_RETRY_SECONDS)

    def close(self) -> None:
        """Close all connections."""
        for task in self._announcing:
            task.cancel()
        if self._check_timer is not None:
            self._check_timer.cancel()
        self.inbound.close()
        self.outbound.close()

    def _is_waiting(self) -> bool:
        return self.node.cluster.status in (MemberStatus.WAITING, MemberStatus.LEFT_OUT)

    # --- handshakes and links -----------------------------------------------------------------

    def mine(self) -> Expectations:
        """Return this node's identity, and what it expects of a hello."""
        prs, identity = self.node.raft.prs, self._identity
        status = self.node.cluster.status
        return Expectations(
            node_id=identity.node_id,
            cluster_id=identity.cluster_id,
            incarnation=self._incarnation,
            state_machine=identity.state_machine,
            version=__version__,
            advertise=self._config.advertise,
            client_url=self._config.client_url,
            client_urls=self.client_urls.of_all(prs.ids()) if self._shares_client_urls else {},
            # Accept any id of this cluster: a node that lags behind a membership change must still
            # vote for members that it does not know yet.
            members=None,
            removed=prs.removed,
            addrs=self.book.replicated,
            # A newcomer may be a voter before it knows, and must show that it lags; see `Spread`.
            config=None if status is MemberStatus.REMOVED else prs.to_conf_state(),
            is_member=status is MemberStatus.MEMBER,
            data_made_ms=identity.created_ms,
            data_known=self._known_data.made,
            doubles=self.contacts.duplicates(),
            timeline=self._timeline_facts(),
            # Refuse releases that could not apply entries of the current cluster version.
            protocol_min=self._applier.settings.cluster_version,
        )

    @property
    def _shares_client_urls(self) -> bool:
        return shares_client_urls(self._applier.settings.cluster_version)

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

    def _connector(
        self, kind: Hello.Kind, peer_id: int, timeouts: Timeouts, on_frame: OnFrame | None = None
    ) -> Callable[[str], Awaitable[tuple[Dialer, HelloReply]]]:
        """Return the function with which `dial_first` tries each address of a peer."""
        return partial(
            dial,
            mine=self.mine(),
            kind=kind,
            to=peer_id,
            on_frame=on_frame,
            security=self._security,
            timeouts=timeouts,
            count_damaged=self.outbound.count_damaged,
        )

    async def ask_timeline(self, peer_id: int) -> HelloReply:
        """Ask a restored voter for its timeline state; OSError or RemoteError on failure."""
        addresses = self.book.replicated.get(peer_id, ""), self._config.peers.get(peer_id, "")
        connect = self._connector(Hello.RESTORED, peer_id, self.outbound.timeouts)
        _, dialer, reply = await dial_first(addresses, connect)
        dialer.abort()
        return reply

    def timeline_begun(self, founders: Sequence[tuple[int, int]]) -> None:
        """Record the data of the timeline's founders, and start connecting to the members."""
        self._note_data({peer_id: made for peer_id, made in founders if peer_id != self.node.id})
        self.absent.clear()
        self.update_links()

    def configuration_changed(self) -> None:
        """Update the links after a new configuration has been applied."""
        self.changed_at = self.loop.time()
        self.update_links()
        self._record_data_times()
        prs, previous = self.node.raft.prs, self._members
        self._members = prs.ids()
        # Removed nodes learn of it from the log, or when they reconnect. ``prs.removed`` also
        # covers nodes that were added and removed while this node lagged.
        gone = {*previous, *prs.removed} - {*self._members}
        self.loop.call_later(_REMOVED_GRACE_SECONDS, self._disconnect_removed, gone)

    def entries_applied(self) -> None:
        """Update the links if applied entries have changed an address."""
        if self._applier.addresses is not self._addresses:
            self._addresses = self._applier.addresses
            self.update_links()

    def update_links(self) -> None:
        """Dial the members and all connected peers; without a leader, also those in --peers."""
        if self.diagnosis.not_listening or self.node.held:
            return
        self.book.replicated = dict(self._applier.addresses)
        state = self.node.raft.prs.to_conf_state()
        # If this node has moved, a leader that joined meanwhile cannot find it, so dial out.
        named = () if self.node.raft.leader_id else self._config.peers
        connected = self.contacts.connected()
        links = self.book.links(state, self.loop.time(), {*connected, *named})
        cluster = self.node.cluster
        # A removed node stops dialing, except to members that connect to it: such a member has
        # lost the end of the change in a crash, and may need this node's vote or log. For that,
        # this node may need the reports and votes of the other removed voters too.
        is_asked = not {*cluster.configuration().voters}.isdisjoint(connected)
        if cluster.turned_away and not is_asked:
            links = {peer_id: links[peer_id] for peer_id in links.keys() & connected}
        self.outbound.set_peers(links)

    # --- links: see `raftd.transport.links.LinkOwner` -------------------------------------------

    def message_dropped(self, peer_id: int) -> None:
        """Report a dropped message to the core after the current turn, as it is not reentrant."""
        if not self._dropped:
            self.loop.call_soon(self._report_dropped)
        self._dropped.add(peer_id)

    def _report_dropped(self) -> None:
        found, self._dropped = self._dropped, set()
        for peer_id in sorted(found):
            self.node.unreachable(peer_id)

    def send_snapshot(self, message: Message) -> None:
        """Send the snapshot that a Raft message refers to."""
        self._snapshots.send(message)

    def _send_request(self, peer_id: int, frame: PeerFrame) -> bool:
        """Send a relayed request, unless the peer has no connection on which it could answer.

        A restarted member accepts connections before it has made its own, and drops what it cannot
        send.
        """
        return self.contacts.connection(peer_id) is not None and self.send_frame(peer_id, frame)

    def link_up(self, peer_id: int) -> None:
        """Handle a new link, on which a member has accepted this node's identity and data."""
        if (link := self.outbound.link(peer_id)) is not None:
            self.client_urls.learn(peer_id, link.state.client_url, link.state.client_urls or {})
            self._store_client_urls()
        unmet = self.node.cluster.unmet
        if peer_id in unmet:
            unmet.discard(peer_id)
            if not unmet:
                self._log.info("all first members have answered")
                self._record_data_times()
        self._informed.discard(peer_id)
        self._send_reports()
        self.node.proposals.reconnected(peer_id)
        self.node.links_changed()

    def _store_client_urls(self) -> None:
        if self._shares_client_urls:
            self.client_urls.store(self.node.raft.prs.ids())

    def _send_reports(self) -> None:
        """Send every peer this node's status report, versions, log position and lease promise."""
        if (support := self.versions.own()) is not self._support:
            self._support, self._informed = support, set()
        frame = PeerFrame(
            log_report=self.node.lost_entries.report(),
            lease_promise=self.node.read_lease.own(),
        )
        seen = []
        if self._applier.settings.cluster_version >= sightings.SHARED_FROM_VERSION:
            seen = self.diagnosis.sightings.shared(self.node.raft.prs.ids(), self.loop.time())
        for link in self.outbound.links():
            frame.condition.CopyFrom(self.conditions.own(link.peer_id))
            frame.condition.sightings.extend(seen)
            if link.peer_id in self._informed:
                frame.ClearField("support")
            else:
                frame.support.CopyFrom(support)
            is_sent = self.send_frame(link.peer_id, frame)
            # A link that is down is informed again when it comes up.
            if (is_sent or not link.state.reachable) and frame.ByteSize() > _REPEATED_BYTES_MAX:
                self._informed.add(link.peer_id)

    def peer_reads(self, peer_id: int) -> None:
        """Handle a receipt: the peer is alive, although it has no whole message to answer."""
        self.node.peer_active(peer_id)

    def window_changed(self, peer_id: int, window: int | None) -> None:
        """Fit the entries in flight to a slow link, so that other messages do not wait for long."""
        self.node.limit_in_flight(peer_id, window)

    def is_vetted(self, peer_id: int, incarnation: int) -> bool:
        """Return whether a process with protocol 1 is known to be compatible."""
        return peer_id in self.contacts and self.contacts[peer_id].vetted == incarnation

    def _check_peers(self) -> None:
        """Once a second: update the links, send reports, and check for silent or moved peers."""
        self._check_timer = self.loop.call_later(CHECK_SECONDS, self._check_peers)
        self.update_links()
        self.versions.reconsider()  # The settings may have been reloaded.
        self._store_client_urls()  # The cluster version may have been raised.
        self._send_reports()
        for link in self.outbound.links():
            link.check_silence(self.contacts.heard(link.peer_id, never=0.0))
            link.discard_stale(self.node.leading_term)
        lost_by_leader = self.conditions.unreached().get(self.node.raft.leader_id, ())
        propose_new_addresses(self.node, self.book, self.outbound, lost_by_leader)

    def link_lost(self, peer_id: int) -> None:
        """Handle a lost link: fail the requests that were relayed over it."""
        self.relays.lost(peer_id)
        self.node.links_changed()
        self._send_reports()

    def left_out(self, config: ConfState) -> None:
        """Handle a member's report of a configuration without this node."""
        self.node.left_out(config)

    def refused(self, error: RefusedByPeer) -> None:
        """Handle a refused hello: stop the node, or record that it was removed."""
        if error.code in _FOREIGN_DATA:
            try:
                mark_refused(self._store)
            except StoreError as failure:
                self.node.fail(failure)
        # A removed node keeps running, so that its operator can inspect it. But an empty disk under
        # a removed id, or under an id known with other data, is a mistake to report at once.
        empty = self._store.last_index() <= BOOTSTRAP_INDEX
        if error.code == Code.DATA_LOST or (error.code == Code.REMOVED_MEMBER and empty):
            self.node.fail(error)
        elif error.code == Code.REMOVED_MEMBER:
            self.node.turned_away(error.config)
            self.update_links()

    def misbehaved(self, peer_id: int) -> None:
        """Count a peer's protocol violation. After a few, it is disconnected."""
        connection = self.contacts.connection(peer_id)
        if connection is not None:
            connection.strike()

    async def probe(self, peer_id: int, address: str) -> None:
        """Test an address; OSError if nothing answers, RemoteError if another node does."""
        connect = self._connector(Hello.PROBE, peer_id, self.outbound.timeouts)
        # A removed node needs the voter's answer, even if its name fails; see `Spread`.
        link = self.outbound.link(peer_id) if self.node.cluster.outside else None
        addresses = link.resolved if link else "", address
        try:
            _, dialer, _ = await dial_first(addresses, connect, awaited_refusal=Code.REMOVED_MEMBER)
        except OSError as error:
            closed = isinstance(error, HandshakeClosedError)
            found = self.explain(peer_id, address, handshake_closed=closed)
            if advice_for(error) or found is None:
                raise
            seen = found.problem
            raise DiagnosedError(f"{error_in_words(error)}, and {seen.text}", seen.advice) from None
        dialer.abort()

    async def dial_for_snapshot(self, peer_id: int, on_frame: OnFrame) -> Dialer:
        """Open a snapshot connection to the link's address; OSError or RemoteError on failure."""
        link = self.outbound.link(peer_id)
        if link is None or not link.state.reachable:
            raise ConnectionError(self.why_unreachable(peer_id))
        connect = self._connector(Hello.SNAPSHOT, peer_id, ONCE, on_frame)
        # A link outlasts the name servers, but also a proxy that takes no new connections.
        # Both attempts may reach the peer, where only an offer replaces a transfer.
        _, dialer, _ = await dial_first((link.resolved, link.dialed), connect)

        def progressed() -> None:
            self.peer_reads(peer_id)
            if dialer.flow.is_slow:
                link.be_patient()

        dialer.flow.on_progress = progressed
        return dialer

    # --- accepted connections: see `raftd.transport.inbound.Receiver` ---------------------------

    def session(self, hello: Hello, connection: Connection) -> Session:
        """Return the session that handles a new connection's frames."""
        if hello.kind == Hello.JOIN:
            return JoinSession(self, hello.node_id, self.diagnosis.sightings)
        if hello.kind == Hello.RESTORED:
            return Session()
        if len(self.contacts) >= MEMBERS_MAX:
            self._forget_others()
        self.contacts.greeted(hello.node_id, self.loop.time()).data_made_ms = hello.data_made_ms
        self._record_data_times()
        if self.book.hint(hello.node_id, hello.advertise, connection.host):
            self.update_links()
        link = self.outbound.link(hello.node_id)
        if link is not None:
            link.dial_now()
        is_snapshot = hello.kind == Hello.SNAPSHOT
        if hello.kind == Hello.PROBE or (is_snapshot and self.node.raft.ignores(hello.node_id)):
            return Session()
        if is_snapshot:
            return self._snapshots.session(hello.node_id, connection)
        if self.contacts.adopt(hello.node_id, hello.incarnation, connection):
            self._forget_process(hello.node_id)
            self.requests[hello.node_id] = self._request_server.for_member(hello.node_id)
        self.update_links()  # A non-member needs a link for replies; see `AddressBook.links`.
        if hello.protocol_max < 2:
            return Protocol1Session(self, hello, connection)
        return PeerSession(self, hello.node_id, connection)

    def _forget_others(self) -> None:
        """Forget peers that are neither connected nor members, to bound memory."""
        members = self.node.raft.prs.ids()
        self.contacts.keep_only(members)
        for table in (self.book.reported, self.book.observed):
            for peer_id in table.keys() - {*self.contacts, *members}:
                del table[peer_id]

    def _forget_process(self, peer_id: int) -> None:
        """Drop what a peer has announced, and end its requests."""
        self.versions.lost(peer_id)
        self.node.read_lease.lost(peer_id)
        requests = self.requests.pop(peer_id, None)
        if requests is not None:
            requests.lost()

    def arriving(self, peer_id: int) -> None:
        """Handle the progress of a slow frame, on any connection of a peer."""
        if (contact := self.contacts.get(peer_id)) is not None:
            contact.heard = self.loop.time()
        self.node.frame_arriving(peer_id)

    def process_queued(self) -> None:
        """Step the messages that wait for the next turn."""
        self.node.take_turn()

    def lost(self, peer_id: int, connection: Connection) -> None:
        """Forget a closed connection."""
        if self.contacts.closed(peer_id, connection):
            self._forget_process(peer_id)
            self.update_links()  # Drop the link if it only served this connection.

    def _disconnect_removed(self, gone: set[int]) -> None:
        """Disconnect removed members. The refusal of their next hello tells them why."""
        for peer_id in gone - {*self.node.raft.prs.ids()}:
            if (contact := self.contacts.get(peer_id)) is not None:
                for connection in contact.connections():
                    connection.hang_up()

    def _record_data_times(self) -> None:
        """Persist the creation time of each member's data.

        Nodes that are still joining, and first members that have not all met, may replace their
        data, so nothing is recorded for them.
        """
        if self.node.cluster.unmet:
            return
        met = (peer_id for peer_id in self.node.raft.prs.ids() if peer_id in self.contacts)
        try:
            self._note_data({peer_id: self.contacts[peer_id].data_made_ms for peer_id in met})
        except StoreError as error:
            self.node.fail(error)

    def _note_data(self, made_ms: Mapping[int, int]) -> None:
        if new := {peer for peer, made in made_ms.items() if self._known_data.note(peer, made)}:
            self.node.hear_after_flush(new)

    def announced(self, announce: Announce, direct: bool) -> bool:
        """Record and forward a joining node's announcement; return False if it is malformed."""
        if not 0 < announce.id < 2**53 or not 0 < len(announce.addr.encode()) <= ADDR_BYTES_MAX:
            return False
        if self.book.announced(announce, self.loop.time()):
            self._log.info("a node waits to be added", peer=announce.id, addr=announce.addr)
        if announce.HasField("support"):
            self.versions.checks.waits(announce.id, announce.support)
        leader_id = self.node.raft.leader_id
        if direct and leader_id and leader_id != self.node.id:
            frame = PeerFrame()
            frame.announce.CopyFrom(announce)
            self.send_frame(leader_id, frame)
        return True
