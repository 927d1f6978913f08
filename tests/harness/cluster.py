"""A simulated cluster, on which a schedule or a recording performs one action after the other.

Actions are ticks, messages, ends of flushes, crashes, starts, and requests of clients and
operators. `World` performs them on the real code, calls the checker, and collects the messages that
are sent. It has no clock and no network. Random election timeouts are recorded with their action,
so a recorded list of actions can be repeated, even if some of them are left out.
"""

from __future__ import annotations

import random
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from raft import (
    ConfChangeError,
    Config,
    ConfigInvalid,
    Exists,
    NotExists,
    ProposalDropped,
    RequestSnapshotDropped,
    SnapshotStatus,
    StateRole,
    StepPeerNotFound,
)
from raft.eraftpb import (
    BeginMembershipChange,
    ConfChange,
    ConfChangeSingle,
    ConfChangeV2,
    ConfState,
    Entry,
    Message,
    conf_state_of,
)
from raftd.storage.kvstore import StoreWriteError
from raftwire.peer import RefusedByPeer
from raftwire.proto.kv_pb2 import KvCommand
from tests.harness.checkers import REFUSED, Checker, Conf, Spec, Violation
from tests.harness.disk import DiskFailure
from tests.simulation.engine import daemon as sim_daemon, engine as sim_engine, node as sim_node
from tests.simulation.engine.daemon import DaemonNode
from tests.simulation.engine.engine import EngineNode
from tests.simulation.engine.node import PROPOSAL, SimCrash, SimNode, decode_context
from tests.simulation.engine.outsider import OUTSIDER, speak
from tests.simulation.engine.port import LEASE_MS, Remote, canonical
from tests.simulation.engine.swarm import Settings

_REFUSALS = (
    ProposalDropped,
    ConfChangeError,
    ConfigInvalid,
    Exists,
    NotExists,
    RequestSnapshotDropped,
    StepPeerNotFound,
)
"""The documented errors for requests that are refused at present."""


@dataclass(slots=True)
class Op:
    """One operation of a client, which may need several attempts.

    Attributes:
        session: The idempotency key; empty for a read.
        kind: "get", or the kind of a `Spec`.
        key, value, expected: Its arguments.
        client: The number of the client.
        data: The encoded command.
        invoked: The step of the first attempt; 0: none yet.
        floor: The commit index at that step. A read must see it, a write must be above it.
        returned: The step of the answer; 0: none yet.
        result: The answer.
        index: The index at which it was applied, or of the state that was read.
    """

    session: bytes
    kind: str
    key: bytes
    value: bytes
    expected: bytes
    client: int
    data: bytes
    invoked: int = 0
    floor: int = 0
    returned: int = 0
    result: bytes = b""
    index: int = 0

    @property
    def spec(self) -> Spec:
        """The operation for the model."""
        return (self.kind, self.key, self.value, self.expected)


class World:
    """The cluster.

    Args:
        settings: The settings of the seed.
        timeouts: The generator of election timeouts.
    """

    def __init__(self, settings: Settings, timeouts: random.Random) -> None:
        self.settings = settings
        self._timeouts = timeouts
        self._make_node: Callable[[World, int], SimNode]
        if settings.mode == "core":
            self._make_node, self.encode_op = SimNode, sim_node.encode_op
        else:
            self._make_node, self.encode_op = sim_engine.EngineNode, sim_daemon.encode_op
        self.time = 0.0
        """The simulated time in milliseconds, set by the schedule."""
        self.frames: list[tuple[SimNode, int, bytes]] = []
        """Frames of the daemon that were sent in this step: sender, receiver, bytes."""
        self.turns: list[tuple[SimNode, float]] = []
        """Nodes whose event loop must run, and when; 0: soon."""
        self.full = False
        """Whether the last refused request was refused because the store is full."""
        self.refused: list[Op] = []
        """Operations that failed after they had been accepted."""
        self.planned: list[frozenset[int]] = []
        """The voters that planned changes lead to."""
        self.files: dict[str, bytes] = {}
        """Snapshot files by id, which are transferred separately from messages."""
        self.work: list[tuple[SimNode, str]] = []
        """Nodes that have begun work which needs further steps, and the operation for a step."""
        self.up_changed = False
        """Whether a node has started or stopped in this step, which changes the links."""
        self.remote = Remote(self)
        self.ops: dict[tuple[bytes, bytes], Op] = {}
        """Writes by idempotency key and command."""
        self.history: list[Op] = []
        self.step = 0
        self.outbox: list[tuple[SimNode, Message]] = []
        self.results: list[Op] = []
        """Operations that were answered in this step."""
        self.flushes: list[SimNode] = []
        """Nodes that have begun a flush in this step."""
        self.received: dict[tuple[int, StateRole], int] = {}
        """The number of received messages by type and role."""
        self.nodes: dict[int, SimNode] = {}
        if not hasattr(self, "draws"):
            self.draws: list[int] | None = None
            """Random numbers drawn during the present action, for a recording."""
        voters = range(1, settings.voters + 1)
        learners = range(settings.voters + 1, settings.voters + settings.learners + 1)
        conf = Conf(frozenset(voters), frozenset(learners))
        self.checker = Checker(conf, self._decode)
        self.checker.nodes = self.nodes
        conf_state = conf_state_of((voters, learners))
        self.digest = 0
        for node_id in (*voters, *learners):
            node = self._new_node(node_id)
            node.bootstrap(conf_state)
        for node_id in (*voters, *learners):
            self.start(node_id)

    def _new_node(self, node_id: int) -> SimNode:
        settings = self.settings
        node = self._make_node(self, node_id)
        node.style = settings.styles[node_id % len(settings.styles)]
        node.durable_apply = settings.durable_apply
        node.inline_flush = settings.flush_ms[1] == 0.0
        self.nodes[node_id] = node
        return node

    def ensure_node(self, node_id: int) -> None:
        """Start a node that waits to be added, if no node has this id."""
        if node_id not in self.nodes:
            self._new_node(node_id)
            self.start(node_id)

    def node_config(self, node_id: int) -> Config:
        """Return the configuration of the core of a node."""
        return self.settings.node_config(node_id)

    def _decode(self, entry: Entry) -> tuple[bytes, Spec | None]:
        if not entry.context:
            return b"", None
        author, _, _, session = decode_context(entry.context)
        if author == OUTSIDER:
            raise Violation("outsider", f"entry {entry.index} was proposed by no member")
        if entry.context[0] != PROPOSAL:
            return b"", None
        if not session and (spec := self.remote.sent.pop(canonical(entry.data), None)) is not None:
            return b"", spec
        op = self.ops.get((session, entry.data))
        if op is not None:
            return session, op.spec
        revoke = KvCommand.FromString(entry.data).lease_revoke if not session else None
        if revoke is None or not revoke.id:
            raise Violation("I5", f"entry {entry.index} was not proposed by a client")
        return b"", ("end", b"%d" % revoke.id, b"", b"%d" % revoke.term)

    # -- Called by nodes -----------------------------------------------------------------------

    def draw_timeout(self, low: int, high: int) -> int:
        """Draw an election timeout in [low, high)."""
        value = self._timeouts.randrange(low, high)
        if self.draws is not None:
            self.draws.append(value)
        return value

    def send(self, node: SimNode, messages: Sequence[Message]) -> None:
        """Send messages of a node."""
        raft = node.raft
        if raft.is_leader() and raft.term not in self.checker.leaders:
            self.checker.observe(node)
        sent = self.checker.sent
        for m in messages:
            sent(node, m)
            self.outbox.append((node, m))

    def flush_started(self, node: SimNode) -> None:
        """Note that a node has begun a flush, which ends later."""
        self.flushes.append(node)

    def completed(self, op: Op, result: bytes, index: int, node: SimNode) -> None:
        """Answer the client of `op`."""
        if op.kind != "get":
            index = self.checker.model.placed.get((op.session, op.spec), 0)
        self._judge_answer(op, result, index, node)
        if not op.returned:
            op.returned = self.step
            op.result = result
            op.index = index
            self.results.append(op)

    def _judge_answer(self, op: Op, result: bytes, index: int, node: SimNode) -> None:
        """Compare an answer, read or applied at `index`, with the golden log."""
        model = self.checker.model
        if op.kind == "get":
            if index < op.floor:
                raise Violation(
                    "I11",
                    f"a read on node {node.id} was served from the state at {index}, "
                    f"but {op.floor} was committed before the request",
                )
            if result != model.value(op.key, index):
                raise Violation(
                    "I11",
                    f"node {node.id} read {result!r} at {index}, "
                    f"the model has {model.value(op.key, index)!r}",
                )
            return
        if model.results.get(index) != result:
            raise Violation(
                "I12",
                f"node {node.id} answers {result!r} to {op.session!r}, "
                f"the model {model.results.get(index)!r}",
            )
        if index <= op.floor:
            raise Violation(
                "linearizability",
                f"{op.session!r} took effect at {index}, before it was invoked at {op.floor}",
            )

    def read_confirmed(self, op: Op, index: int, node: SimNode) -> None:
        """Check the index at which the read `op` is served."""
        if index < op.floor:
            raise Violation(
                "I11",
                f"a read on node {node.id} was confirmed at {index}, "
                f"but {op.floor} was committed before the request",
            )

    # -- Actions -------------------------------------------------------------------------------

    def perform(self, node_id: int, action: Callable[[SimNode], object], pump: bool = True) -> bool:
        """Perform an action at a node, then process its Readys. Return whether the node runs.

        Raises:
            Violation: A property was violated.
        """
        self.step += 1
        node = self.nodes.get(node_id)
        if node is None or not node.up:
            return False
        try:
            try:
                action(node)
            except _REFUSALS as refusal:
                self.checker.count(f"refused_{type(refusal).__name__}")
            if pump:
                node.pump()
            if not pump or node.settled:
                self.checker.observe(node)
        except (SimCrash, DiskFailure, StoreWriteError, RefusedByPeer) as crash:
            self.checker.count(f"crash_{type(crash).__name__}")
            node.crash(*node.crash_keep)
            self.up_changed = True
        except Violation:
            raise
        except Exception as error:
            where = traceback.extract_tb(error.__traceback__)[-1]
            raise Violation(
                "I14",
                f"node {node_id} raised {type(error).__name__}: {error} "
                f"({where.filename.rsplit('/', 1)[-1]}:{where.lineno})",
            ) from error
        return True

    def tick(self, node_id: int) -> bool:
        """Tick a node."""
        return self.perform(node_id, lambda node: node.tick())

    def deliver(self, m: Message) -> bool:
        """Deliver a message."""
        node = self.nodes.get(m.to)
        if node is not None and node.up:
            kind = (m.msg_type, node.raft.state)
            self.received[kind] = self.received.get(kind, 0) + 1
        return self.perform(m.to, lambda node: node.step(m))

    def turn(self, node_id: int, now: float) -> bool:
        """Run one iteration of the event loop of a node, at `now` milliseconds."""
        self.time = now

        def go_round(node: SimNode) -> None:
            assert isinstance(node, EngineNode)
            node.turn(now)

        return self.perform(node_id, go_round, pump=False)

    def deliver_frame(self, node_id: int, from_: int, data: bytes) -> bool:
        """Deliver a frame of the daemon."""

        def take(node: SimNode) -> None:
            assert isinstance(node, EngineNode)
            node.receive_frame(from_, data)

        return self.perform(node_id, take)

    def end_flush(self, node_id: int) -> bool:
        """End the flush of a node."""
        return self.perform(node_id, lambda node: node.end_flush())

    def crash(self, node_id: int, keep: int, harsh: int = 0) -> None:
        """Cut the power of a node; see `MiniDisk.crash`."""
        self.step += 1
        node = self.nodes.get(node_id)
        if node is not None and node.up:
            self.checker.count("crashed")
            if node.disk.journal:
                self.checker.count("crashed_unsynced")
                if 0 < keep < len(node.disk.journal):
                    self.checker.count("crashed_torn")
            node.crash(keep, harsh)
            self.up_changed = True

    def arm_crash(
        self, node_id: int, points: int, keep: int, harsh: int = 0, place: str = ""
    ) -> None:
        """Cut the power of a node at the n-th crash point; `place`: the n-th of this name."""
        node = self.nodes.get(node_id)
        if node is not None and node.up:
            node.crash_after = points
            node.crash_place = place
            node.crash_keep = (keep, harsh)

    def fail_sync(self, node_id: int, keep: int) -> None:
        """Let the next flush of a node fail, so that the node must stop."""
        node = self.nodes.get(node_id)
        if node is not None and node.up:
            node.fail_sync()
            node.crash_keep = (keep, 0)

    def start(self, node_id: int) -> None:
        """Start a node from its disk."""
        self.step += 1
        node = self.nodes[node_id]
        if node.up:
            return
        self.up_changed = True
        try:
            node.start()
        except Violation:
            raise
        except Exception as error:
            raise Violation(
                "I14", f"node {node_id} cannot start: {type(error).__name__}: {error}"
            ) from error
        self.perform(node_id, lambda _: None)

    def asked(self, op: Op) -> None:
        """Note that a client requests `op`, for the first time or again."""
        if not op.invoked:
            self.step += 1
            op.invoked = self.step
            op.floor = self.checker.committed
            self.history.append(op)
            if op.session:
                self.ops[op.session, op.data] = op
            if op.kind == "grant":
                # The client measures the time from its request; see `raftwire.lock.Lease`.
                self.checker.model.promised[op.key] = self.time + int(op.value) * LEASE_MS
        elif op.kind == "get":
            self.checker.count("read_retried")

    def invoke(self, op: Op, node_id: int) -> bool:
        """Let a client request `op` at a node; return False if it was refused immediately."""
        self.asked(op)
        taken = False

        def ask(node: SimNode) -> None:
            nonlocal taken
            if op.kind == "get":
                self._count_read(node)
                taken = node.read(op)
            else:
                taken = node.propose(op)

        self.perform(node_id, ask)
        return taken

    def single_key_operations(self) -> Iterator[Op]:
        """Yield the operations on single keys, for the check of linearizability."""
        model = self.checker.model
        for op in self.history:
            index = model.placed.get((op.session, op.spec), 0)
            result = op.result or model.results.get(index, b"")
            if op.kind == "get" or (op.kind in ("put", "cas") and result not in (b"", REFUSED)):
                yield op
            elif op.kind == "txn" and result in (b"yes", b"no"):
                first, *others = op.key.split()
                yield replace(op, kind="cas", key=first)
                for key in others if result == b"yes" else ():
                    yield replace(op, kind="put", key=key)

    def _count_read(self, node: SimNode) -> None:
        raft = node.raft
        if not raft.is_leader():
            return
        if not raft.committed_in_own_term():
            self.checker.count("read_postponed")
        elif self.settings.lease_reads:
            reads = raft.read_only
            live = reads.lease_usable and raft.ticks < reads.lease_until
            self.checker.count("read_by_lease" if live else "read_lease_over")

    # -- Operators -----------------------------------------------------------------------------

    def operate(self, node_id: int, what: str, *args: Any) -> bool:
        """Perform an operation of an operator, or of the program that uses the library."""
        return self.perform(node_id, lambda node: _OPERATIONS[what](node, *args))

    def leader(self) -> SimNode | None:
        """Return the running leader with the highest term."""
        best: SimNode | None = None
        for node in self.nodes.values():
            if (
                node.up
                and node.raft.state is StateRole.Leader
                and (best is None or node.raft.term > best.raft.term)
            ):
                best = node
        return best


def _begin(
    node: SimNode,
    voters: Sequence[int],
    learners: Sequence[int],
    auto: bool,
    successor: int,
    promotable: Sequence[int],
) -> None:
    for node_id in (*voters, *learners):
        node.world.ensure_node(node_id)
    if node.addresses():
        target = ConfState(voters=voters, learners=learners, awaiting_promotion=sorted(promotable))
        change = ConfChange(configuration=target, hold=not auto, successor=successor)
        change.change_type, change.context = BeginMembershipChange, node.addresses()
        node.raw.propose_conf_change(b"", change)
        return
    node.raw.propose_membership_change(
        (voters, learners), auto, successor or None, promote=promotable
    )


def _change_one(node: SimNode, change_type: int, target: int, promote: bool) -> None:
    node.world.ensure_node(target)
    change = ConfChange(node_id=target, promote_when_caught_up=promote, context=node.addresses())
    change.change_type = change_type  # type: ignore[assignment]  # an int is an enum value here
    node.raw.propose_conf_change(b"", change)


def _change_v2(node: SimNode, transition: int, singles: Sequence[tuple[int, int]]) -> None:
    change = ConfChangeV2(context=node.addresses())
    change.transition = transition  # type: ignore[assignment]  # an int is an enum value here
    for change_type, target in singles:
        node.world.ensure_node(target)
        single = ConfChangeSingle(node_id=target)
        single.change_type = change_type  # type: ignore[assignment]  # as above
        change.changes.append(single)
    node.raw.propose_conf_change(b"", change)


def _campaign_for_rollback(node: SimNode) -> None:
    # Noted before the call: a single voter of C_old wins immediately.
    forced, candidacy = node.world.checker.forced, (node.id, node.raft.term + 1)
    known = candidacy in forced
    forced.add(candidacy)
    try:
        node.raw.campaign_for_rollback()
    except BaseException:
        if not known:
            forced.discard(candidacy)
        raise
    node.world.checker.count("rollback_campaign")


def _resume(node: SimNode) -> None:
    if not isinstance(node, EngineNode):  # The daemon must notice the pause itself.
        node.raw.expire_lease()


def _links(node: SimNode, cut_off: Sequence[int]) -> None:
    assert isinstance(node, EngineNode)
    node.links(cut_off)


def _disarm(node: SimNode) -> None:
    """Cancel all faults that are pending at this node."""
    node.crash_after = 0
    node.snapshots_unavailable = 0
    node.mend_disk()
    if isinstance(node, EngineNode):
        node.steady_clock()


def _work(node: SimNode, what: str) -> None:
    assert isinstance(node, DaemonNode)
    if getattr(node, what)():
        node.world.work.append((node, what))


def _ask_daemon(node: SimNode, what: str, *args: Any) -> None:
    if isinstance(node, EngineNode):
        getattr(node, what)(*args)


def _set_free_space(node: SimNode, free: int) -> None:
    if isinstance(node, EngineNode):
        node.kv.free = free


def _move(node: SimNode, address: str, given: Sequence[tuple[int, str]]) -> None:
    if isinstance(node, EngineNode):  # The node is restarted immediately.
        node.address, node.given = address, dict(given)


def _plan(node: SimNode, voters: Sequence[int], learners: Sequence[int]) -> None:
    if isinstance(node, EngineNode):
        for node_id in (*voters, *learners):
            node.world.ensure_node(node_id)
        node.world.planned.append(frozenset(voters))
        node.plan(voters, learners)


def _max_inflight(node: SimNode, peer: int, cap: int) -> None:
    node.world.checker.caps_may_shrink = True
    node.raft.adjust_max_inflight_msgs(peer, cap)


def _set_group_commit(node: SimNode, enable: bool, groups: Sequence[tuple[int, int]]) -> None:
    node.raft.assign_commit_groups(groups)
    node.raft.enable_group_commit(enable)


def _snapshot_unavailable(node: SimNode, times: int) -> None:
    node.snapshots_unavailable = times


_OPERATIONS: dict[str, Callable[..., object]] = {
    "begin": _begin,
    "change_one": _change_one,
    "change_v2": _change_v2,
    "finalize": lambda node: node.raw.propose_finalize(),
    "rollback": lambda node: node.raw.propose_rollback(),
    "campaign_for_rollback": _campaign_for_rollback,
    "transfer": lambda node, target: node.raw.transfer_leader(target),
    "campaign": lambda node: node.raw.campaign(),
    "compact": lambda node, keep: node.compact(keep),
    "ping": lambda node: node.raw.ping(),
    "unreachable": lambda node, peer: node.raw.report_unreachable(peer),
    "snapshot_status": lambda node, peer, ok: node.raw.report_snapshot(
        peer, SnapshotStatus.Finish if ok else SnapshotStatus.Failure
    ),
    "request_snapshot": lambda node, index: node.raw.request_snapshot(index),
    "forget_leader": lambda node: node.raw.forget_leader(),
    "priority": lambda node, priority: node.raw.set_priority(priority),
    "batch_append": lambda node, on: node.raw.set_batch_append(on),
    "skip_bcast_commit": lambda node, on: node.raw.skip_bcast_commit(on),
    "max_inflight": _max_inflight,
    "group_commit": _set_group_commit,
    "resume": _resume,
    "links": _links,
    "disarm": _disarm,
    "snapshot_unavailable": _snapshot_unavailable,
    "stage_step": lambda node: _work(node, "stage_step"),
    "snapshot_step": lambda node: _work(node, "snapshot_step"),
    "remote": lambda node, *args: _ask_daemon(node, "remote", *args),
    "outsider": speak,
    "free_space": _set_free_space,
    "move": _move,
    "plan": _plan,
    "abort_plan": lambda node: node.abort_plan(),
}
