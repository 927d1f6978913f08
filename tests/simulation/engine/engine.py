"""A simulated node that runs the daemon's `RaftLoop` on a simulated event loop.

The event loop has lists of callbacks and timers, which run when the schedule performs a *turn* of
the node. The schedule also ends flushes. Everything else is the code of the daemon: forwarding and
repeating proposals and reads, late ticks, answers to clients, leases, the alarm of a full disk,
transfers of leadership, and finding members at new addresses.
"""

from __future__ import annotations

from asyncio import Future, Task, _get_running_loop, _set_running_loop, all_tasks
from collections import defaultdict
from collections.abc import Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

from raft import Error
from raft.eraftpb import Entry, Message, MsgSnapshot
from raftd.consensus.flush import Flusher
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import Query
from raftd.duties.leader import LeaderDuties
from raftd.etcd.call import Backend
from raftd.member import Member
from raftd.membership.change import Membership
from raftd.membership.peers import PeerSession
from raftd.membership.planned import PlannedChange
from raftd.membership.target import Target
from raftd.service.budget import Rounds
from raftd.service.handlers.log import LogService
from raftd.service.handlers.membership import MembershipService
from raftd.service.handlers.status import StatusService
from raftd.service.member_requests import MemberRequests
from raftd.service.service import Service
from raftd.state_machine.applier import Applied
from raftd.transport.tls import PLAINTEXT
from raftd.wiring import Environment, Wiring
from raftwire import kv
from raftwire.errors import AdminError, Code, Outcome
from raftwire.peer import Hello, HelloReply, PeerFrame, check_hello, check_hello_reply, make_hello
from raftwire.proto.admin_pb2 import MemberChangeRequest
from raftwire.proto.peer_pb2 import MemberInfo
from tests.harness.checkers import Violation
from tests.simulation.engine.daemon import YEAR_MS, DaemonNode
from tests.simulation.engine.links import Accepted, SimLinks
from tests.simulation.engine.node import SimCrash
from tests.simulation.engine.port import LEASE_MS

if TYPE_CHECKING:
    from tests.harness.cluster import Op, World

_SECONDS = 1000.0


class Timer:
    """A callback that is due at some time."""

    __slots__ = ("args", "callback", "cancelled", "when")

    def __init__(self, when: float, callback: Callable[..., None], *args: Any) -> None:
        self.when = when
        self.args = args
        self.callback = callback
        self.cancelled = False

    def cancel(self) -> None:
        """Cancel the callback."""
        self.cancelled = True


class TurnLoop:
    """The part of an event loop that a node uses."""

    def __init__(self, now: float) -> None:
        self.now = now
        self.ready: list[Timer] = []
        self.timers: list[Timer] = []
        self.clients: list[Task[None]] = []  # Their exceptions fail the run.
        self.failure: BaseException | None = None
        self.has_crashed = False  # At a crash point: the rest of the turn does not happen.

    def time(self) -> float:
        """Return the time of the node's clock in seconds."""
        return self.now

    def call_soon(self, callback: Callable[..., None], *args: Any, context: object = None) -> Timer:
        """Call in the next turn, unless the result is cancelled."""
        timer = Timer(self.now, callback, *args)
        self.ready.append(timer)
        return timer

    call_soon_threadsafe = call_soon

    def call_at(self, when: float, callback: Callable[..., None], *args: Any) -> Timer:
        """Call at this time of the node's clock."""
        timer = Timer(when, callback, *args)
        self.timers.append(timer)
        return timer

    def call_later(self, delay: float, callback: Callable[..., None], *args: Any) -> Timer:
        """Call after some seconds."""
        return self.call_at(self.now + delay, callback, *args)

    def create_future(self) -> Future[Any]:
        """Return a future, for a coroutine that `run` carries out."""
        return Future(loop=cast("Any", self))

    def get_debug(self) -> bool:
        """Return False; futures call this."""
        return False

    def create_task(self, work: Coroutine[Any, Any, Any], **_: Any) -> Task[Any]:
        """Run a request, in this turn and later ones."""
        return Task(work, loop=cast("Any", self))

    def close(self) -> None:
        """Cancel all requests, as the end of the process does."""
        with self.running():
            for task in all_tasks(cast("Any", self)):
                cast("Any", task.get_coro()).close()
        self.ready.clear()
        self.timers.clear()

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Note that a request has failed because of a bug."""
        self.failure = self.failure or context.get("exception")

    @contextmanager
    def running(self) -> Iterator[None]:
        """Let this be the event loop that runs."""
        outer = _get_running_loop()
        _set_running_loop(cast("Any", self))
        try:
            yield
        finally:
            _set_running_loop(outer)

    def turn(self, now: float) -> None:
        """Run one iteration: the callbacks that are ready, and the timers that are due."""
        self.now = max(self.now, now)
        due = [timer for timer in self.timers if timer.when <= self.now]
        self.timers = [timer for timer in self.timers if timer.when > self.now]
        ready, self.ready = self.ready, []
        with self.running():
            # As in asyncio, ready callbacks run before timers.
            for timer in (*ready, *sorted(due, key=lambda timer: timer.when)):
                if not (timer.cancelled or self.has_crashed):
                    timer.callback(*timer.args)
        # A done callback would need another turn, before which the node or the run may end.
        for task in self.clients:
            if task.done() and not task.cancelled():
                self.failure = self.failure or task.exception()


class TurnFlusher(Flusher):
    """Replaces the thread that flushes: the schedule decides when a flush ends."""

    def __init__(self, loop: TurnLoop, sync: Callable[[], None], done: Callable[..., None]) -> None:
        self.done = done
        self.begin: Callable[[int], None] = lambda mark: None

    def flush(self, mark: int) -> None:
        """Begin a flush."""
        self.begin(mark)

    def close(self) -> None:
        """Do nothing."""


class _Silent:
    """A log that ignores all events."""

    def bind(self, **_: Any) -> _Silent:
        return self

    def debug(self, *_: Any, **__: Any) -> None: ...

    info = warning = error = critical = debug


class _Waiter:
    """The connection of a client to a node, which receives the results of its requests."""

    def __init__(self, node: EngineNode) -> None:
        self._node = node
        self.asked: dict[int, tuple[Op, int]] = {}
        """Requests by id: the operation, and the sequence number of its proposal."""

    def proposal_applied(self, request_id: int, applied: Applied) -> None:
        node = self._node
        op, _ = self.asked.pop(request_id)
        node.world.completed(op, node.plain(applied), applied.index, node)

    def request_failed(self, request_id: int, error: AdminError) -> None:
        op, sequence = self.asked.pop(request_id)
        node = self._node
        node.check_refusal(op, error)
        node.world.checker.count(f"client_told_{error.code}_{error.outcome.value}")
        if op.kind != "get" and error.outcome is Outcome.NOT_APPLIED:
            node.world.checker.denied(node.id, node.incarnation, sequence)
        node.world.refused.append(op)

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        op, _ = self.asked.pop(request_id)
        node = self._node
        found = kv.read_query(node.applier.query(kv.get(op.key)))
        value = found.kvs[0].value if found.kvs else b""
        if index > node.applier.index:
            raise Violation("I11", f"node {node.id} reports its state as {index}, but it is older")
        node.world.completed(op, value, node.applier.index, node)


class WatchedChange(PlannedChange):
    """Planned changes, each step of which is checked."""

    count: Callable[[str], None]
    _known = 0
    """The applied index when this node learned of the present plan and configuration."""

    def _note_changes(self) -> None:
        seen = self._seen
        super()._note_changes()
        if self._seen != seen:
            self._known = self._applier.index

    def _propose(self, target: Target, info: MemberInfo, successor: int = 0) -> None:
        raft = self._node.raft
        for node_id in sorted(target.voters - raft.prs.configuration.voters):
            progress = raft.prs.get(node_id)
            if node_id != raft.id and (progress is None or progress.matched < self._known):
                raise Violation(
                    "membership", f"node {node_id} would become a voter without entry {self._known}"
                )
        super()._propose(target, info, successor)
        self.count("planned_change" if info.ends_plan else "planned_learners")


class FreeRounds(Rounds):
    """Requests take no time: otherwise the speed of this machine would change the simulation."""

    def over(self) -> bool:
        """There is always time left."""
        super().over()  # It begins the next round.
        return False

    def measured(self, step, account):
        """Charge nothing, so that no user has to pause."""
        return step()


class SimDuties(LeaderDuties):
    """The duties of a leader, with a clock that advances more often, as simulations are short."""

    def _interval(self) -> float:
        return 0.2


class EngineNode(DaemonNode, Wiring):
    """A node with the event loop of the daemon around storage and core."""

    def __init__(self, world: World, node_id: int) -> None:
        super().__init__(world, node_id)
        self.loop: TurnLoop
        self.engine: RaftLoop
        self.service: Service
        self.port: Backend
        self.given: dict[int, str] = {}
        """The addresses of the others in its settings."""
        self.accepted: list[Accepted] = []
        """Connections of others to this node."""
        self._dead: BaseException | None = None
        self._request = 0
        self.waiter = _Waiter(self)
        self.refused_before = 0
        self._noted = (0, 0)
        self.config: Any = None
        self._cut_off: Collection[int] = ()

    @property
    def kind(self) -> str:
        """How it is driven, for counting."""
        return "engine"

    _log: Any = _Silent()
    security: Any = SimpleNamespace(material=None)
    snapshots: Any = SimpleNamespace(transfers={})
    health = Member.health
    why_not_serving = Member.why_not_serving
    handler_groups: tuple[Any, ...] = (LogService, MembershipService, StatusService)

    @property
    def settled(self) -> bool:
        """Return False: the results of an action are written in the next turn."""
        return False

    # -- start and crash -----------------------------------------------------------------------

    def start(self) -> None:
        """Start from the disk."""
        super().start()
        world, settings = self.world, self.world.settings
        self._dead = None
        self.refused_before = 0
        self._noted = (0, 0)
        self.waiter = _Waiter(self)
        self.loop = TurnLoop(world.time / _SECONDS)
        # Clocks have different speeds, the same in each run.
        low, high = settings.rates
        rate = low + (high - low) * (self.id * 0.618 % 1.0)
        if settings.lease_reads:
            rate = settings.rates[self.id % 2]
        tick = settings.tick_ms * rate / _SECONDS
        config = SimpleNamespace(
            node_id=self.id,
            advertise=self.address,
            peers=self.given,
            bootstrap="",
            client_url="",
            read_mode="lease" if settings.lease_reads else "readindex",
            fsync="always",
            tick_interval=tick,
            election_timeout=tick * settings.election_tick,
            heartbeat=tick * settings.heartbeat_tick,
            max_entry_bytes=1 << 20,
            max_pending=settings.max_pending,
            max_pending_bytes=1 << 20,
            max_apply_lag=0,
            compact_entries=0,
            snapshot_entries=0,
            quota=settings.quota,
            min_free_disk=1,
            origins=defaultdict(lambda: "default"),
            dedup_entries=0,
            dedup_ttl=0,
            history_entries=0,
            history_bytes=0,
            history_age=0,
            max_cluster_version=int(settings.holds_version == self.id and self.incarnation == 1),
            insecure_clients=True,
            admits_plaintext=lambda host: True,
        )
        self.adjust(config)
        # At each start the wall clock is wrong by a different number of years.
        wrong = self.id * self.incarnation * YEAR_MS
        environment = Environment(
            self.loop,
            self._sync_inline,
            clock=self.loop.time,
            wall_ms=lambda: int(world.time) + wrong,
            flusher=TurnFlusher,
            outbound=partial(SimLinks, node=self),
            planned=PlannedChange if settings.profile else WatchedChange,
            duties=LeaderDuties if settings.profile else SimDuties,
            lease_second=LEASE_MS / _SECONDS,
        )
        with self.loop.running():
            self.wire(
                config,
                self.replica,
                self._daemon,
                incarnation=self.incarnation,
                security=PLAINTEXT,
                log=self._log,
                environment=environment,
            )
        self.engine = self.consensus
        if settings.append_window:
            self.fix_append_window(settings.append_window)
        self.planned.count = world.checker.count
        self.service = Service(self, self._log)
        self.service.rounds = FreeRounds(self.loop)
        self.membership = Membership(self.consensus, self.planned, self.book, self._probe)
        for handlers in self.handler_groups:
            handlers(self.service)
        self._note_rollback_campaigns()
        self.port = Backend(self.service, self.applier.machine)
        self.accepted = []
        self.peers.attach(self.consensus, self.snapshots, self.conditions, self.versions, self)
        flusher = cast("Any", self.engine)._flusher
        flusher.begin = self._begin_flush
        if not self.inline_flush:
            # The daemon waits for a slow disk in a thread.
            self.engine.flush_times.mean = 1.0
        self.start_parts()
        self.peers.listening()
        self._watch()

    def adjust(self, config: Any) -> None:
        """Change the settings of this start."""

    def fix_append_window(self, size: int) -> None:
        """Give the append window this size until the next start, whatever the free space is."""
        window = cast("Any", self.engine.append_window)
        window.size, window.adapt = size, lambda *_: None

    def _note_rollback_campaigns(self) -> None:
        """Tell the checker of the campaigns that an abort starts, which need C_old only."""
        campaign, forced = self.raw.campaign_for_rollback, self.world.checker.forced

        def noted() -> None:
            candidacy = (self.id, self.raft.term + 1)
            known = candidacy in forced
            forced.add(candidacy)  # Before the call: a single voter of C_old wins immediately.
            try:
                campaign()
            except Error:
                if not known:
                    forced.discard(candidacy)
                raise

        self.raw.campaign_for_rollback = noted

    async def _probe(self, node_id: int, address: str) -> None:
        peer = self.world.nodes[node_id]
        if not peer.up or peer.paused or node_id in self._cut_off:
            raise TimeoutError("timed out")
        mine = self.peers.mine()
        reply = check_hello(make_hello(mine, node_id, Hello.PROBE), peer.peers.mine())
        check_hello_reply(reply, mine, node_id)

    def steady_clock(self) -> None:
        """Let the clock of this node have its normal speed."""
        self.config.tick_interval = self.world.settings.tick_ms / _SECONDS

    def failed(self, error: BaseException) -> None:
        """Note that the node must stop."""
        self._dead = error
        self.loop.has_crashed |= isinstance(error, SimCrash)

    def _wire_storage(self):
        """The schedule decides about compaction and snapshots, unless the disk is full."""
        return self, ()

    def make_room(self, kept_bytes: int = 0) -> None:
        """Compact the log, because the disk is full."""
        self.compact(0)

    def plan(self, voters: Sequence[int], learners: Sequence[int]) -> None:
        """Request a planned change of membership, without waiting for it."""
        request = MemberChangeRequest(
            kind=MemberChangeRequest.CHANGE,
            voters=voters,
            learners=learners,
            addrs=self.where_all_are(),
        )
        self.engine.proposals.submit(self.planned.command(request), self._patience())

    def abort_plan(self) -> None:
        """Withdraw a planned change that has not begun, without waiting for that."""
        self.engine.proposals.submit(self.planned.command(None), self._patience())

    def entries_applied(self) -> None:
        """Let every other node cache no applied entry: logs here are shorter than the cache."""
        super().entries_applied()
        if self.id % 2:
            self.store._tail.drop(self.applier.index + 1)
        if self.consensus.catch_up.waiting:
            self.world.checker.count("catch_up_from_disk")

    def answered(self) -> None:
        """Do nothing: clients have their answers already."""

    def for_member(self, peer_id: int) -> MemberRequests:
        """Return what serves the requests that a member passes on."""
        return MemberRequests(self.service, peer_id)

    def crash(self, keep: int, harsh: int) -> None:
        """Lose the power."""
        super().crash(keep, harsh)
        self.loop.close()

    # -- network -------------------------------------------------------------------------------

    def send(self, messages: Sequence[Message]) -> None:
        """Send messages; those of a leader are sent before its own write."""
        raft = self.raw.raft
        if raft.is_leader():
            # What it counts by and commits is looked at before others hear of it.
            self._note(self._not_noted(raft.raft_log.unstable_entries()), None)
            self._noted = (raft.term, raft.raft_log.last_index())
        self.world.send(self, messages)
        self.point("sent")

    def _not_noted(self, entries: Sequence[Entry]) -> Sequence[Entry]:
        raft, (term, index) = self.raw.raft, self._noted
        if raft.term != term or not raft.is_leader():
            return entries
        return [entry for entry in entries if entry.index > index]

    def links(self, cut_off: Collection[int], unheard: Collection[int] | None = None) -> None:
        """Notice which connections are up, and connect to other nodes.

        ``unheard`` are the nodes that cannot connect to this one, if they differ from ``cut_off``.
        """
        nodes, self._cut_off = self.world.nodes, cut_off
        unheard = cut_off if unheard is None else unheard
        for end in self.accepted[:]:
            peer = nodes[end.peer_id]
            if end.peer_id in unheard or peer.incarnation != end.incarnation or not end.open:
                self.accepted.remove(end)
                end.session.lost()
        self.outbound.look(cut_off)

    def greeted(self, hello: Hello) -> tuple[HelloReply, Accepted | None]:
        """Answer another node that connects."""
        reply = check_hello(hello, self.peers.mine())
        if not reply.ok:
            return reply, None
        self.accepted.append(Accepted(self, hello))
        return reply, self.accepted[-1]

    # -- requests ------------------------------------------------------------------------------

    def propose(self, op: Op) -> bool:
        """Propose an operation of a client."""
        return self._ask(
            op,
            lambda request: self.engine.propose(
                self.waiter, request, op.data, op.session.decode(), self._patience()
            ),
        )

    def read(self, op: Op) -> bool:
        """Start a read of a client."""
        return self._ask(
            op, lambda request: self.engine.read(self.waiter, request, None, self._patience())
        )

    def _patience(self) -> float:
        return self.world.settings.timeout_ms * 3 / _SECONDS

    def _ask(self, op: Op, ask: Callable[[int], AdminError | None]) -> bool:
        self._request += 1
        request = self._request
        refused = ask(request)
        if refused is not None:
            self.check_refusal(op, refused)
            self.world.checker.count(f"client_refused_{refused.code}")
            return False
        sequence = cast("Any", self.engine.proposals)._sequence
        self.waiter.asked[request] = (op, sequence)
        return True

    def check_refusal(self, op: Op, error: AdminError) -> None:
        """Check that a full node refuses only requests that need space."""
        self.world.full = error.code == Code.QUOTA
        if self.world.full and op.kind == "put" and not op.value:
            raise Violation("alarm", f"node {self.id} refuses to delete a key: {error}")

    def remote(self, what: str, *args: Any) -> None:
        """Receive a request of a client on another host; see `port`."""
        self.run_task(getattr(self.world.remote, what)(self, *args))

    def run_task(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a client's coroutine on this node's event loop."""
        task = self.loop.create_task(work)
        self.loop.clients.append(task)
        task.add_done_callback(self.loop.clients.remove)

    def step(self, m: Message) -> None:
        """Receive a message."""
        if m.msg_type == MsgSnapshot:
            self._receive_snapshot(m)
        else:
            self.engine.receive(m.from_, [m])

    def _hand_snapshot(self, m: Message) -> None:
        self.engine.receive_snapshot(m.from_, m)

    def receive_frame(self, peer_id: int, data: bytes) -> None:
        """Receive a frame."""
        with self.loop.running():
            PeerSession(self.peers, peer_id, cast("Any", None)).frame(PeerFrame.FromString(data))

    # -- turns ---------------------------------------------------------------------------------

    def turn(self, now: float) -> None:
        """Run one iteration of the event loop at `now`, in simulated milliseconds."""
        loop = self.loop
        loop.turn(now / _SECONDS)
        self._after_turn()
        self._watch()

    def _after_turn(self) -> None:
        self.drop_unwanted_snapshot()
        if isinstance(self.loop.failure, Violation):
            raise self.loop.failure  # A crash in the same turn does not excuse it.
        if (failure := self._dead or self.loop.failure) is not None:
            raise failure
        waits_for_budget = self.replica.budget.left <= 0 and self.loop.ready
        log, changes = self.raft.raft_log, self.raft.membership_log
        change_is_next = bool(changes) and changes[0].index == log.applied + 1 <= log.committed
        waits = waits_for_budget or (change_is_next and self.engine.flush_waits)
        if not (self.engine.has_work or waits) and self.raw.has_ready():
            raise Violation("liveness", f"node {self.id} has a Ready and has scheduled no turn")
        refused = self.engine.counters.messages_refused
        if refused != self.refused_before:
            raise Violation("I14", f"node {self.id} refused a valid message or forwarded proposal")

    def drop_unwanted_snapshot(self) -> None:
        """Forget a staged snapshot that the core has ignored."""
        if not self.engine.has_work:
            self.replica.staged = None

    def pump(self) -> None:
        """Schedule a turn after an action."""
        if self._dead is not None:
            raise self._dead
        self.engine.schedule()
        self._watch()

    def _watch(self) -> None:
        """Report to the schedule when the next turn of this node is due."""
        if not self.up:
            return
        loop = self.loop
        if loop.ready:
            self.world.turns.append((self, 0.0))
        else:
            timers = [timer.when for timer in loop.timers if not timer.cancelled]
            if timers:
                self.world.turns.append((self, min(timers) * _SECONDS))

    def _sync_inline(self) -> None:
        self.point("written_not_flushed")
        self.store.sync()
        self.disk.sync()
        self._positions.clear()
        self.point("flushed")

    def _begin_flush(self, mark: int) -> None:
        self.kv.deferred = []
        self.store.sync()
        self._deferred, self.kv.deferred = self.kv.deferred, None
        self.flushing.append((mark, self.disk.written))
        self.world.flush_started(self)

    def end_flush(self) -> None:
        """End the present flush; the node is notified in its next turn."""
        if not self.flushing:
            return
        mark, written = self.flushing.pop(0)
        self._settle(written)
        flusher = cast("Any", self.engine)._flusher
        self.loop.call_soon(flusher.done, mark, 0.02, None)
