"""Records a run as a list of actions, replays it, and reduces it to the actions that still fail.

An action is a call of `World`, with the random numbers drawn during it. Messages are identified by
their content, not by their time, so a list can be replayed with some actions left out: messages
that are no longer sent are not delivered. Every message may be delivered at any time and several
times, so loss and delay are no actions.

Violations of liveness are not recorded, because a shortened list could not show them. For these the
seed and its settings are kept.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from struct import Struct
from typing import Any
from zlib import crc32

from raft.eraftpb import Message, MessageType, MsgAppend
from raftwire.peer import PeerFrame
from tests.harness.checkers import Violation
from tests.harness.cluster import Op, World
from tests.harness.linearizability import check_linearizable
from tests.simulation.engine.node import SimNode
from tests.simulation.engine.run import Run
from tests.simulation.engine.swarm import Settings

Action = tuple[Any, ...]
Step = tuple[Action, list[int]]
"""An action, and the election timeouts drawn during it."""

_READ = Struct(">QQQ")
_OP_FIELDS = ("session", "kind", "key", "value", "expected", "client", "data")


def name_of(m: Message) -> tuple[Any, ...]:
    """Return the name of a message in a recording: its content."""
    body = crc32(b"".join([e.data + e.context for e in m.entries]), crc32(m.context))
    return (
        m.from_,
        m.to,
        int(m.msg_type),
        m.term,
        m.index,
        m.log_term,
        m.commit,
        len(m.entries),
        m.reject,
        m.reject_hint,
        m.snapshot.metadata.index,
        body,
    )


class RecordingWorld(World):
    """A world that records its actions."""

    def __init__(self, settings: Settings, timeouts: random.Random) -> None:
        self.steps: list[Step] = []
        self.draws = []
        self._inside = False
        super().__init__(settings, timeouts)
        self.initial_draws = self.draws or []
        self.draws = None

    def _record(self, action: Action, call: Callable[[], Any]) -> Any:
        if self._inside or not hasattr(self, "initial_draws"):
            return call()
        self._inside = True
        self.draws = []
        self.steps.append((action, self.draws))
        try:
            return call()
        finally:
            self._inside = False
            self.draws = None

    def invoke(self, op: Op, node_id: int) -> bool:
        """As `World`."""
        number = self.history.index(op) if op.invoked else len(self.history)
        values = {name: getattr(op, name) for name in _OP_FIELDS}
        action = ("invoke", number, values, node_id)
        return bool(self._record(action, lambda: super(RecordingWorld, self).invoke(op, node_id)))

    def asked(self, op: Op) -> None:
        """As `World`."""
        number = self.history.index(op) if op.invoked else len(self.history)
        values = {name: getattr(op, name) for name in _OP_FIELDS}
        self._record(("asked", number, values), lambda: super(RecordingWorld, self).asked(op))

    def deliver(self, m: Message) -> bool:
        """As `World`; a copy is delivered, as the original may be delivered again."""
        copied = Message.FromString(m.SerializeToString())
        action = ("deliver", name_of(m))
        return bool(self._record(action, lambda: super(RecordingWorld, self).deliver(copied)))


def _recorded(name: str) -> Callable[..., Any]:
    act = getattr(World, name)

    def call(world: RecordingWorld, *args: Any) -> Any:
        return world._record((name, *args), lambda: act(world, *args))

    return call


for _name in (
    "tick",
    "turn",
    "deliver_frame",
    "end_flush",
    "crash",
    "arm_crash",
    "fail_sync",
    "start",
    "operate",
):
    setattr(RecordingWorld, _name, _recorded(_name))


class ReplayWorld(World):
    """A world that takes random numbers from a recording, and keeps all messages."""

    def __init__(self, settings: Settings, initial_draws: Sequence[int]) -> None:
        self.bag: dict[tuple[Any, ...], Message] = {}
        self.loose: dict[tuple[Any, ...], Message] = {}
        self.frames_sent: set[tuple[int, int, bytes]] = set()
        self.replaying_draws = list(initial_draws)
        self.log: list[str] | None = None
        super().__init__(settings, random.Random(0))

    def draw_timeout(self, low: int, high: int) -> int:
        """Return the recorded timeout; otherwise the longest, which causes the fewest events."""
        if self.replaying_draws:
            return min(max(self.replaying_draws.pop(0), low), high - 1)
        return high - 1

    def send(self, node: SimNode, messages: Sequence[Message]) -> None:
        """Keep the messages."""
        super().send(node, messages)
        self.outbox.clear()
        for m in messages:
            copied = Message.FromString(m.SerializeToString())
            name = name_of(m)
            self.bag[name] = copied
            self.loose[_loosely(name)] = copied
            self.loose[_very_loosely(name)] = copied

    def find(self, name: tuple[Any, ...]) -> Message | None:
        """Return the message with this name, or the most similar of the newest ones."""
        found = (
            self.bag.get(name)
            or self.loose.get(_loosely(name))
            or self.loose.get(_very_loosely(name))
        )
        return None if found is None else Message.FromString(found.SerializeToString())


def _loosely(name: tuple[Any, ...]) -> tuple[Any, ...]:
    # Without the commit index and the exact entries.
    return (*name[:6], bool(name[7]), *name[8:11])


def _very_loosely(name: tuple[Any, ...]) -> tuple[Any, ...]:
    # Without the term, which changes when elections are left out.
    return (*name[:3], bool(name[7]), name[8])


def record(seed: int, settings: Settings) -> RecordingWorld:
    """Run a seed again and record it."""
    run = Run(seed, settings, RecordingWorld)
    run.run()
    assert isinstance(run.world, RecordingWorld)
    return run.world


class Replayed:
    """The replay of a list of actions."""

    def __init__(
        self,
        settings: Settings,
        initial_draws: Sequence[int],
        steps: Sequence[Step],
        print_line: Callable[[str], None] | None = None,
    ) -> None:
        """Perform `steps`."""
        self.violation: Violation | None = None
        self.used = 0
        """The number of steps until the violation."""
        self._print_line = print_line
        self._printed_terms: set[int] = set()
        self._ops: dict[int, Op] = {}
        try:
            self.world = ReplayWorld(settings, initial_draws)
            for action, draws in steps:
                self.used += 1
                self.world.replaying_draws = list(draws)
                self._perform(action)
                self.world.results.clear()
                self.world.work.clear()
                self.world.flushes.clear()
                self.world.frames_sent.update((n.id, to, b) for n, to, b in self.world.frames)
                self.world.frames.clear()
                self.world.turns.clear()
                self.world.refused.clear()
            check_linearizable(
                [*self.world.single_key_operations()], self.world.checker.model.first
            )
        except Violation as violation:
            self.violation = violation

    def _say(self, text: str) -> None:
        if self._print_line:
            self._print_line(text)

    def _perform(self, action: Action) -> None:
        world = self.world
        what = action[0]
        if what == "deliver_frame":
            if (action[2], action[1], action[3]) not in world.frames_sent:
                return
            self._say(f"{action[2]} -> {action[1]}: {describe_frame(action[3])}")
            world.deliver_frame(*action[1:])
        elif what == "deliver":
            m = world.find(action[1])
            if m is None:
                return
            if self._print_line:
                self._print_line(describe_message(m))
            world.deliver(m)
        elif what in ("invoke", "asked"):
            op = self._ops.get(action[1])
            if op is None:
                op = self._ops[action[1]] = Op(**action[2])
            asks = f"client {op.client} asks for {op.kind} {op.key!r}"
            if what == "asked":
                self._say(f"{asks} from a suspended node")
                world.asked(op)
                return
            self._say(f"node {action[3]}: {asks}")
            world.invoke(op, action[3])
        else:
            self._say(f"node {action[1]}: {what} {' '.join(map(str, action[2:]))}".rstrip())
            if action[1] in world.nodes:
                getattr(world, what)(*action[1:])
        if self._print_line:
            for node in world.nodes.values():
                if node.up and node.raft.is_leader() and node.raft.term not in self._printed_terms:
                    self._printed_terms.add(node.raft.term)
                    self._say(f"    node {node.id} leads term {node.raft.term}")


def describe_frame(data: bytes) -> str:
    """Return a frame of the daemon as text."""
    frame = PeerFrame.FromString(data)
    parts = []
    if frame.HasField("forward"):
        entries = frame.forward.entries
        parts.append(f"forward {len(entries)} proposals to the leader of term {entries[0].term}")
        parts += [f"({_READ.unpack_from(e.context, 1)})" for e in entries]
    if frame.HasField("refused"):
        parts.append(f"refuses proposals {list(frame.refused.sequences)}: {frame.refused.code}")
    return " ".join(parts)


def describe_message(m: Message) -> str:
    """Return a message as text."""
    text = f"{m.from_} -> {m.to}: {MessageType.Name(m.msg_type)} term {m.term}"
    if m.msg_type == MsgAppend:
        last = m.index + len(m.entries)
        text += f" after ({m.index}, {m.log_term})"
        if m.entries:
            text += f" entries {m.index + 1}..{last} of terms {[e.term for e in m.entries]}"
        return text + f" commit {m.commit}"
    for name in ("index", "log_term", "commit", "reject_hint"):
        value = getattr(m, name)
        if value:
            text += f" {name} {value}"
    if m.snapshot.metadata.index:
        text += f" snapshot {m.snapshot.metadata.index}"
    return text + (" rejected" if m.reject else "")


def shrink(
    settings: Settings,
    initial_draws: Sequence[int],
    steps: Sequence[Step],
    like: Violation,
    tries: int = 3000,
) -> list[Step]:
    """Leave out actions as long as the same check fails (ddmin)."""
    left = tries

    def fails(candidate: Sequence[Step]) -> int:
        nonlocal left
        left -= 1
        replayed = Replayed(settings, initial_draws, candidate)
        if replayed.violation is None or replayed.violation.check != like.check:
            return 0
        return replayed.used

    current = list(steps)
    used = fails(current)
    if not used:
        return current
    current = current[:used]
    # The shortest election timeouts need the fewest ticks.
    hasty = [(action, [0] * len(draws)) for action, draws in current]
    used = fails(hasty)
    if used:
        current = hasty[:used]
    chunk = max(1, len(current) // 2)
    while left > 0:
        position, removed = len(current), False
        while position > 0 and left > 0:
            start = max(0, position - chunk)
            candidate = current[:start] + current[position:]
            used = fails(candidate)
            if used:
                current = candidate[:used]
                removed = True
                position = min(start, len(current))
            else:
                position = start
        if chunk == 1 and not removed:
            break
        if chunk > 1:
            chunk = max(1, chunk // 2)
    return current
