"""Carrying out what the Raft core says is ready: in which order, and what must wait for a flush.

Nothing here reads a clock, a socket or a disk. `Driver` carries Readys out against a disk that it
is handed, lets several be written while one flush runs, and says what may be sent when. The daemon
and the simulator drive the same `Driver`, so the order that is searched for faults is the order
that runs.

The order, and why:

1. ``messages`` leave first: they promise nothing that is not durable yet (a leader's appends may
   overtake its own disk; Raft thesis section 10.2.1).
2. ``snapshot``, ``entries``, ``hard_state`` and what applying ``committed_entries`` changes go to
   the disk in **one** atomic write. A commit index must not be on disk later than the entries it
   came with (else a node could campaign against a configuration it knows to be committed), nor an
   applied index before the commit index that allows it (else the log would not open).
3. The flush makes that write durable, if ``must_sync``. What is written while a flush runs is
   covered by the next one, together.
4. ``persisted_messages`` leave, in order, only when their Ready and all before it are durable:
   votes and acknowledgements (Raft figure 2, "updated on stable storage before responding").
5. Then the core is told, which lets the leader count itself.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from raft import RawNode, ReadState, Ready, SoftState
from raft.eraftpb import Entry, Message, Snapshot

AppliedT = TypeVar("AppliedT")

READYS_PER_PUMP = 64
"""Readys taken in one go; then other work gets its turn."""


@dataclass(slots=True)
class Effects(Generic[AppliedT]):
    """What came out of a pump: to be answered by the caller."""

    applied: list[AppliedT] = field(default_factory=list)  # In log order.
    applied_index: int = 0
    applied_term: int = 0  # Of the last entry that was applied; 0 if none was.
    read_states: list[ReadState] = field(default_factory=list)
    soft_state: SoftState | None = None  # The newest, if leader or role changed.
    snapshot: Snapshot | None = None  # Set when a snapshot replaced the state.
    more: bool = False  # There is more to pump; the driver stopped to let other work in.


class Driver(Generic[AppliedT]):
    """Carries out the Readys of one `RawNode`: write now, flush when told, send then.

    Source: raft-rs 0.7 ``RawNode::advance_append_async``, ``on_persist_ready``.

    Args:
        raw: The node; only this object calls its ready/advance family.
        persist: Writes a Ready's snapshot, entries, hard state and applied changes as one atomic
            batch, not flushed, and returns what it applied. If it raises, the node must stop: a
            failed write may or may not be on disk, so nothing after it can be trusted.
        on_durable: Called with entries that are durable, before any acknowledgement is sent.
    """

    def __init__(
        self,
        raw: RawNode[Any],
        persist: Callable[[Ready], Sequence[AppliedT]],
        on_durable: Callable[[Sequence[Entry]], None] = lambda entries: None,
    ) -> None:
        self.raw = raw
        self._persist = persist
        self._on_durable = on_durable
        # Readys that are written but not durable yet, oldest first.
        self._waiting: deque[Ready] = deque()
        self.send: Callable[[Sequence[Message]], None]  # Set by the user of this object.

    @property
    def needs_sync(self) -> bool:
        """Whether something written waits for a flush."""
        return bool(self._waiting)

    def begin_sync(self) -> int:
        """Return the mark of a flush that starts now, for `end_sync`."""
        return self._waiting[-1].number

    def end_sync(self, mark: int) -> None:
        """A flush begun at ``mark`` has succeeded: what it covers is durable. Pump afterwards."""
        released: list[Message] = []
        waiting, durable = self._waiting, 0
        # Those behind that need no flush of their own come along: nothing before them waits.
        while waiting and (waiting[0].number <= mark or not waiting[0].must_sync):
            ready = waiting.popleft()
            self._on_durable(ready.entries)
            released += ready.persisted_messages
            durable = ready.number
        if released:
            # First: a leader waits for an acknowledgement; what follows may take its time.
            self.send(released)
        self.raw.on_persist_ready(durable)

    def pump(self) -> Effects[AppliedT]:
        """Carry out every Ready there is, up to what must wait for a flush."""
        raw = self.raw
        effects: Effects[AppliedT] = Effects()
        messages: list[Message] = []
        for _ in range(READYS_PER_PUMP):
            if not raw.has_ready():
                break
            ready = raw.ready()
            if ready.soft_state is not None:
                effects.soft_state = ready.soft_state
            effects.read_states.extend(ready.read_states)
            messages.extend(ready.messages)
            committed = ready.committed_entries
            if (
                committed
                or ready.entries
                or ready.hard_state is not None
                or ready.snapshot is not None
            ):
                if messages:
                    # Before the write, so that the peers' disks work while this one does.
                    self.send(messages)
                    messages = []
                effects.applied.extend(self._persist(ready))
            raw.advance_append_async(ready)
            if ready.snapshot is not None:
                effects.snapshot = ready.snapshot
            if ready.must_sync or self._waiting:
                self._waiting.append(ready)
            else:
                messages.extend(ready.persisted_messages)
                raw.on_persist_ready(ready.number)
            if committed:
                last = committed[-1]
                raw.advance_apply_to(last.index)
                effects.applied_index, effects.applied_term = last.index, last.term
        else:
            effects.more = raw.has_ready()
        if messages:
            self.send(messages)
        return effects
