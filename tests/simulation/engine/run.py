"""One run of the simulator: a random schedule of events with faults, then a phase without faults.

All random decisions come from one generator with the seed of the run, in the order of events on one
heap. In the first phase there are clients, and the faults that the settings of the seed enable. In
the second phase a connected majority has no faults. It must elect a leader, commit, finish every
change of membership and have equal logs, within a time limit.
"""

from __future__ import annotations

import gc
import math
import random
import signal
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from heapq import heappop, heappush
from typing import Any, Final, TypeVar
from unittest.mock import patch
from zlib import crc32

from raft.eraftpb import Message, MessageType, MsgSnapshot
from raftwire.peer import PeerFrame
from tests.harness.checkers import REFUSED, Violation
from tests.harness.cluster import Op, World
from tests.harness.linearizability import check_linearizable
from tests.simulation.engine.engine import EngineNode
from tests.simulation.engine.events import CALL, CLIENT, DELIVER, FAULT, FLUSH, TICK, TIMEOUT, TURN
from tests.simulation.engine.faults import Faults
from tests.simulation.engine.healing import Healing
from tests.simulation.engine.lost import check_lost_disks
from tests.simulation.engine.node import SimNode
from tests.simulation.engine.port import LEASE_MS
from tests.simulation.engine.restore import check_restored
from tests.simulation.engine.swarm import Settings, draw
from tests.simulation.engine.tolerance import check_tolerance

T = TypeVar("T")

SECONDS_MAX: Final = 30.0
"""Limit of CPU time for a seed; most need a tenth of a second."""
_YOUNG_COLLECTIONS_MAX: Final = 100
"""Collections of the youngest generation between two full ones; a seed makes two."""
ARCHIVE: Final = 8
"""How many messages of each type are kept to be delivered again later."""


@dataclass(slots=True)
class Outcome:
    """The result of a seed.

    Attributes:
        seed: The seed.
        steps: The number of steps.
        digest: A digest of all events in order.
        violation: The violated property; None if there is none.
        counters: How often each event that should be covered has happened.
        committed, answered: The number of committed entries and of answered operations.
        sim_ms: The simulated time.
    """

    seed: int
    steps: int = 0
    digest: int = 0
    violation: Violation | None = None
    counters: dict[str, int] = field(default_factory=dict)
    committed: int = 0
    answered: int = 0
    sim_ms: float = 0.0


class Client:
    """A client with one operation at a time, which it retries at other nodes for some time."""

    __slots__ = ("attempts", "id", "lease", "node", "op", "sequence")

    def __init__(self, client_id: int) -> None:
        self.id = client_id
        self.sequence = 0
        self.op: Op | None = None
        self.attempts = self.node = 0
        self.lease = b""
        """The lease that it renews."""


class Run:
    """The schedule of one seed."""

    def __init__(
        self,
        seed: int,
        settings: Settings | None = None,
        make_world: Callable[[Settings, random.Random], World] = World,
    ) -> None:
        self.seed = seed
        self.settings = settings or draw(seed)
        self.rng = random.Random(f"run {seed}")
        self.world = make_world(self.settings, random.Random(f"timeouts {seed}"))
        self.now = 0.0
        self.heap: list[tuple[float, int, int, Any, Any]] = []
        self._sequence = 0
        self.cut: set[tuple[int, int]] = set()
        self.without_faults = False
        self.delay = self.settings.delay_ms
        self.loss = self.settings.loss
        self.lost_types = {
            int(MessageType.Value(name)): share for name, share in self.settings.lost_types.items()
        }
        self.archive: dict[int, deque[Message]] = {}
        self.slow: set[int] = set()
        self.periods: dict[int, float] = {}
        self.clients = [Client(number) for number in range(self.settings.clients)]
        self.paused: dict[int, list[tuple[bool, Callable[[], object]]]] = {}
        """What waits at suspended nodes, in order, and whether a client sent it."""
        self.quiet = False
        """Whether clients send no requests."""
        self.digest = 0
        self.answered = 0
        self.stored = 0
        """The number of writes that needed space."""
        self.excluded: frozenset[int] = frozenset()
        self.turn_at: dict[int, float] = {}
        self.engines = self.settings.mode == "engine"
        self.faults = Faults(self)

    # -- Events --------------------------------------------------------------------------------

    def at(self, delay: float, kind: int, a: Any = None, b: Any = None) -> None:
        """Schedule an event in `delay` milliseconds."""
        self._sequence += 1
        heappush(self.heap, (self.now + delay, self._sequence, kind, a, b))

    def between(self, bounds: tuple[float, float]) -> float:
        """Return a random number in a range."""
        low, high = bounds
        return low + (high - low) * self.rng.random()

    # -- Running -------------------------------------------------------------------------------

    def run(self) -> Outcome:
        """Run the seed; a violation is returned, not raised."""
        outcome = Outcome(self.seed)
        try:
            # The daemon draws the pauses between campaigns for a rollback.
            with patch("raftd.membership.rollback.random", random.Random(self.seed)):
                self.phases()
        except Violation as violation:
            outcome.violation = violation
        world = self.world
        for node in world.nodes.values():
            if isinstance(node, EngineNode):
                node.loop.close()
        outcome.steps = world.step
        outcome.digest = crc32(repr((world.checker.golden_chain, world.step)).encode(), self.digest)
        outcome.counters = world.checker.counters
        for (msg_type, role), times in world.received.items():
            outcome.counters[f"recv_{MessageType.Name(msg_type)}_{role.name}"] = times
        outcome.committed = world.checker.committed
        outcome.answered = self.answered
        outcome.sim_ms = self.now
        return outcome

    def phases(self) -> None:
        """Run the phases of the seed; a violation is raised."""
        self.run_with_faults()
        Healing(self).heal_and_wait()
        if self.engines:
            check_restored(self.world, self.rng)
        if not check_linearizable(
            [*self.world.single_key_operations()], self.world.checker.model.first
        ):
            self.world.checker.count("history_undecided")
        if self.engines and self.settings.loses_disks:
            check_lost_disks(self)
        elif self.engines:
            check_tolerance(self)

    def _begin(self) -> None:
        for node_id in list(self.world.nodes):
            self.begin_ticking(node_id)
        for client in self.clients:
            self.at(self.between((0.0, 50.0)), CLIENT, client)

    def run_with_faults(self) -> None:
        """Run the first phase, with faults."""
        settings = self.settings
        self._begin()
        for fault in sorted(settings.faults):
            self.faults.schedule(fault)
        if settings.group_commit:
            self.at(50.0, CALL, self.faults.use_groups)
        self.after_step()
        self.loop(lambda: self.world.step >= settings.steps)

    def begin_ticking(self, node_id: int) -> None:
        """Start the clock of a node."""
        settings = self.settings
        rate = self.rng.choice(settings.rates) if settings.lease_reads else None
        self.periods[node_id] = settings.tick_ms * (rate or self.between(settings.rates))
        if self.engines:
            return  # The daemon has its own timers.
        self.at(self.periods[node_id] * self.rng.random(), TICK, node_id)

    def loop(self, done: Callable[[], bool]) -> None:
        """Process events until `done()`."""
        heap, world = self.heap, self.world
        while not done():
            self.now, _, kind, a, b = heappop(heap)
            world.time = self.now
            if kind == TICK:
                self.at(self.periods[a], TICK, a)
                if a in self.paused:
                    continue
                world.tick(a)
                self.digest = (self.digest * 31 + a) & 0xFFFFFFFF
            elif kind == TURN:
                self._turn(a, b)
            elif kind == DELIVER:
                self.deliver(a)
            elif kind == FLUSH:
                if b == world.nodes[a].incarnation:
                    world.end_flush(a)
            elif kind == CLIENT:
                self._client_turn(a)
            elif kind == TIMEOUT:
                self._client_timeout(a, b)
            elif kind == FAULT:
                self.faults.happen(a)
            else:
                a()
            self.after_step()

    def after_step(self) -> None:
        """Schedule the consequences of the last step."""
        world = self.world
        if world.up_changed:
            world.up_changed = False
            self.links_change()
        for node, m in _drain(world.outbox):
            self._send(node, m)
        for node in _drain(world.flushes):
            delay = self.between(self.settings.flush_ms)
            if node.id in self.slow:
                delay = delay * 10 + 20.0
            self.at(0.01 if self.without_faults else delay, FLUSH, node.id, node.incarnation)
        for node, what in _drain(world.work):
            if what == "stage_step":
                self.faults.aim_at_staging(node)
            self._operate_later(self.between((0.1, 3.0)), node, what)
        for node, to, data in _drain(world.frames):
            self._send_frame(node.id, to, data)
        for node, when in _drain(world.turns):
            self._turn_later(node, when)
        for op in _drain(world.refused):
            self.at(self.between((5.0, 20.0)), TIMEOUT, self.clients[op.client], op)
        for op in _drain(world.results):
            self._answered(op)

    def _operate_later(self, delay: float, node: SimNode, what: str, *args: Any) -> None:
        """Perform an operation at a node after `delay`, unless the node has stopped since."""
        incarnation = node.incarnation

        def operate() -> None:
            if node.up and node.incarnation == incarnation:
                self.world.operate(node.id, what, *args)

        self.at(delay, CALL, operate)

    # -- The event loops of the daemon ---------------------------------------------------------

    def _turn_later(self, node: SimNode, when: float) -> None:
        when = max(when, self.now + self.rng.random() * 0.1)
        if self.turn_at.get(node.id, math.inf) <= when:
            return
        self.turn_at[node.id] = when
        self.at(when - self.now, TURN, node.id, when)

    def _turn(self, node_id: int, when: float) -> None:
        if self.turn_at.get(node_id) != when:
            return  # An earlier turn was scheduled.
        del self.turn_at[node_id]
        if node_id in self.paused:
            self.paused[node_id].append((False, lambda: self.world.turn(node_id, self.now)))
            return
        self.digest = (self.digest * 31 + node_id) & 0xFFFFFFFF
        self.world.turn(node_id, self.now)

    def _send_frame(self, from_: int, to: int, data: bytes) -> None:
        if to not in self.world.nodes or (from_, to) in self.cut:
            return
        if self.loss and self.rng.random() < self.loss:
            return

        def arrive() -> None:
            if (from_, to) in self.cut:
                return
            if to in self.paused:
                self.paused[to].append((False, arrive))
            else:
                self.world.deliver_frame(to, from_, data)

        delay, late = self.between(self.delay), self.settings.late_refusals_ms
        if late and not self.without_faults and PeerFrame.FromString(data).HasField("refused"):
            delay += self.between((0.0, late))
        self.at(delay, CALL, arrive)

    def links_change(self) -> None:
        """Let each daemon detect after some time which links are up."""
        if not self.engines:
            return
        for node_id in sorted(self.world.nodes):
            self.at(self.between((1.0, 30.0)), CALL, partial(self._tell_links, node_id))

    def _tell_links(self, node_id: int) -> None:
        world = self.world
        if node_id in self.paused:
            self.paused[node_id].append((False, partial(self._tell_links, node_id)))
            return
        cut_off = [
            peer
            for peer in sorted(world.nodes)
            if peer != node_id
            and (
                not world.nodes[peer].up
                or (node_id, peer) in self.cut
                or (peer, node_id) in self.cut
            )
        ]
        world.operate(node_id, "links", cut_off)

    # -- Network -------------------------------------------------------------------------------

    def _send(self, node: SimNode, m: Message) -> None:
        to = m.to
        rng = self.rng
        snapshot = m.msg_type == MsgSnapshot
        self.digest = (self.digest * 31 + m.msg_type * 7 + to) & 0xFFFFFFFF
        if to not in self.world.nodes:
            return
        if (
            (node.id, to) in self.cut
            or (isinstance(node, EngineNode) and not node.outbound.reachable(to))
            or (self.loss and rng.random() < self.loss)
            or (self.lost_types and rng.random() < self.lost_types.get(m.msg_type, 0.0))
        ):
            if snapshot:
                self._report_snapshot(node, to, ok=False)
            elif self.settings.tell_unreachable and rng.random() < self.settings.tell_unreachable:
                self.at(1.0, CALL, lambda: self.world.operate(node.id, "unreachable", to))
            return
        low, high = self.delay
        self.at(low + (high - low) * rng.random(), DELIVER, m)
        if snapshot:
            self._report_snapshot(node, to, ok=True)
        if self.without_faults:
            return
        settings = self.settings
        if settings.duplicate and rng.random() < settings.duplicate:
            self.at(self.between(self.delay) * 3, DELIVER, _copy(m))
        if settings.replay:
            kept = self.archive.get(m.msg_type)
            if kept is None:
                kept = self.archive[m.msg_type] = deque(maxlen=ARCHIVE)
            kept.append(m)
            if rng.random() < settings.replay:
                # Each type is repeated equally often, so that rare types reach all roles.
                kept = rng.choice(list(self.archive.values()))
                self.at(self.between(self.delay), DELIVER, _copy(rng.choice(kept)))

    def _report_snapshot(self, node: SimNode, to: int, ok: bool) -> None:
        self._operate_later(self.between(self.delay) + 5.0, node, "snapshot_status", to, ok)

    def deliver(self, m: Message) -> None:
        """Deliver a message, unless its link is cut."""
        to = m.to
        if (m.from_, to) in self.cut and self.rng.random() < 0.8:
            return
        if to in self.paused:
            self.paused[to].append((False, lambda: self.deliver(m)))
            return
        self.digest = (self.digest * 31 + m.msg_type + m.term) & 0xFFFFFFFF
        if self.settings.serialise:
            m = _copy(m)
        self.world.deliver(m)

    # -- Pauses --------------------------------------------------------------------------------

    def resume(self, node_id: int) -> None:
        """Resume a suspended node, and deliver everything that waits for it."""
        waiting = self.paused.pop(node_id, None)
        if waiting is None:
            return
        self.world.operate(node_id, "resume")
        if self.rng.random() < 0.5:
            # Different sockets have no order: requests of clients may be processed first.
            waiting.sort(key=lambda one: not one[0])
        for _, happen in waiting:
            happen()
            self.after_step()

    # -- Clients -------------------------------------------------------------------------------

    def _client_turn(self, client: Client) -> None:
        rng, settings = self.rng, self.settings
        if self.quiet:
            self.at(self.between((10.0, 40.0)), CLIENT, client)
            return
        if client.op is None:
            client.sequence += 1
            client.attempts = 0
            client.op = self._new_op(client)
        op = client.op
        if client.attempts or not settings.loyal or client.id % 2:
            client.node = self._pick_node()
        node_id = client.node
        client.attempts += 1
        if node_id in self.paused:
            # The request waits in the socket of the node.
            self.world.asked(op)
            self.paused[node_id].append((True, lambda: self.world.invoke(op, node_id)))
            self.at(settings.timeout_ms, TIMEOUT, client, op)
        elif node_id and self.world.invoke(op, node_id):
            self.at(settings.timeout_ms * (0.5 + rng.random()), TIMEOUT, client, op)
        else:
            self.at(self.between((2.0, 30.0)), TIMEOUT, client, op)

    def _new_op(self, client: Client) -> Op:
        rng, settings = self.rng, self.settings
        number = rng.randrange(settings.keys)
        key = b"k%d" % number
        if rng.random() < settings.read_share:
            return Op(b"", "get", key, b"", b"", client.id, b"")
        session = b"c%d-%d" % (client.id, client.sequence)
        value = b"%d.%d" % (client.id, client.sequence)
        if settings.large_share and rng.random() < settings.large_share:
            value = value.ljust(4096, b".")
        kind, expected = "put", b""
        if rng.random() < settings.cas_share:
            model = self.world.checker.model
            expected = model.value(key, model.index)
            if rng.random() < 0.3:
                expected = b"none"
            kind = "cas"
            if self.engines and rng.random() < 0.3:
                # One key that clients read, and one that only the check of the state sees.
                kind, key = "txn", b"%b k%d t" % (key, (number + 1) % max(2, settings.keys))
        elif rng.random() < (0.5 if self.world.full else 0.1):
            value = b""
        elif self.engines and rng.random() < 0.05:
            session = b"c%d-%d" % (
                client.id,
                max(1, client.sequence - 1),
            )  # The key of an earlier write.
        elif self.engines and settings.leases and not self.without_faults:
            name = b"%d" % (1 + client.id + client.sequence * settings.clients)
            if not client.lease:
                kind, key, value, client.lease = "grant", name, b"1", name
            elif rng.random() < 0.3:
                kind, key, expected = "hold", b"h" + name, client.lease
        data = self.world.encode_op(kind, key, value, expected)
        return Op(session, kind, key, value, expected, client.id, data)

    def _renew(self, client: Client, lease: bytes) -> None:
        """Renew a lease at some node, until its client stops."""
        if self.without_faults or self.rng.random() < 0.1:
            client.lease = b""
            return
        if node_id := self._pick_node():
            self.ask_remotely(node_id, "renew", int(lease), self.now)
        self.at(LEASE_MS * self.rng.random() * 0.7, CALL, partial(self._renew, client, lease))

    def ask_remotely(self, node_id: int, *request: Any) -> None:
        """Send a request from another host to a node; a paused node receives it later."""
        ask = partial(self.world.operate, node_id, "remote", *request)
        if node_id in self.paused:
            self.paused[node_id].append((True, ask))
        else:
            ask()

    def _pick_node(self) -> int:
        leader = self.world.leader()
        if leader is not None and self.rng.random() < 0.6:
            return leader.id
        up = [
            node.id
            for node in self.world.nodes.values()
            if node.up and node.id not in self.excluded
        ]
        return self.rng.choice(up) if up else 0

    def _client_timeout(self, client: Client, op: Op) -> None:
        if client.op is not op:
            return
        if client.attempts >= 4 and self.rng.random() < 0.4:
            client.op = None  # The client never learns the outcome.
            self.world.checker.count("op_given_up")
        self._client_turn(client)

    def _answered(self, op: Op) -> None:
        client = self.clients[op.client]
        self.answered += 1
        self.stored += bool(op.value) and op.result == b"yes"
        if op.kind == "grant":
            self._renew(client, op.key)
        elif op.kind == "hold" and op.result == REFUSED:
            client.lease = b""
        if client.op is op:
            client.op = None
            # In the second phase, slowly enough for a follower with the smallest window.
            think_ms = (
                max(self.settings.think_ms, 40.0) if self.without_faults else self.settings.think_ms
            )
            self.at(self.between((0.0, 2 * think_ms)), CLIENT, client)


@contextmanager
def _seconds(limit: float) -> Iterator[None]:
    """Raise a `Violation` after `limit` seconds of CPU time, in case a step never ends.

    Only the main thread can be interrupted; other threads have no limit.
    """

    def overdue(_signal: int, _frame: object) -> None:
        raise Violation("I14", f"a step has not ended after {limit:g} s of CPU time")

    try:
        kept = signal.signal(signal.SIGVTALRM, overdue)
    except ValueError:  # Another thread.
        yield
        return
    signal.setitimer(signal.ITIMER_VIRTUAL, limit)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0.0)
        signal.signal(signal.SIGVTALRM, kept)


def _drain(items: list[T]) -> list[T]:
    """Return the items of a list, and empty it."""
    drained = items.copy()
    items.clear()
    return drained


def _copy(m: Message) -> Message:
    return Message.FromString(m.SerializeToString())


def run_seed(seed: int, steps: int = 2000, **fixed: Any) -> Outcome:
    """Run a seed with random settings, except the `fixed` ones."""
    return run_settings(seed, draw(seed, steps, **fixed))


def run_settings(seed: int, settings: Settings) -> Outcome:
    """Run a seed without the garbage collector, which would take a fifth of the time.

    Thousands of seeds share a process, so the objects of the run are collected at its end. They are
    all in the youngest generation, which is faster to collect than all modules. Those that are
    still in use then need a full collection, which nothing else here would ever start.
    """
    from tests.simulation.combined.run import CombinedRun  # It is a subclass of `Run`.

    kind = CombinedRun if settings.profile else Run
    if settings.objects:
        from tests.simulation.objects import ObjectRun as kind  # noqa: N813
    enabled = gc.isenabled()
    gc.collect(0)  # Older objects are then not examined at the end.
    gc.disable()
    try:
        with _seconds(SECONDS_MAX):
            return kind(seed, settings).run()
    except Violation as violation:  # The cluster cannot be created.
        return Outcome(seed, violation=violation)
    finally:
        gc.collect(2 if gc.get_count()[1] > _YOUNG_COLLECTIONS_MAX else 0)
        if enabled:
            gc.enable()
