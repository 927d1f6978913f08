"""`Ready`, the work that a node hands to its application, and a readable description of it."""

from __future__ import annotations

from collections import Counter

from raft._compat import FormerReadyNames
from raft._state import SoftState
from raft.eraftpb import Entry, HardState, Message, MessageType, Snapshot
from raft.read_only import ReadState


class Ready(FormerReadyNames):
    """The work that a node needs done. The order of the attributes is the order in which to do it.

    `raft.describe(ready)` says in words what one asks for.

    Attributes:
        number: Counts up; `RawNode.on_persist_ready` takes it.
        soft_state: Leader and role, if they changed; nothing has to be done.
        read_states: Reads that were confirmed. Answer each once its index is applied.
        messages: Send them before the write, beside it, or after it, in any role.
        snapshot: Install it in place of log and state; None: there is none.
        entries: Append them to the stored log, in place of all from the first one's index on.
        hard_state: Store the term, the vote and the commit index; None: they have not changed.
        must_sync: Whether the write has to be durable (fsync) before the node may continue.
        persisted_messages: Send them after the write, never before: they are votes and
            acknowledgements, and promise what it makes durable. A program that does not read this
            attribute gets them in `messages` of the first Ready after the write.
        committed_entries: Apply them, in order. An entry whose type is not `EntryNormal` changes
            the membership: pass it to `RawNode.apply_conf_entry`.

    `hs` and `ss` are the crate's names of `hard_state` and `soft_state`.

    Source: raft-rs 0.7 ``Ready``.
    """

    soft_state: SoftState | None = None
    snapshot: Snapshot | None = None
    hard_state: HardState | None = None
    must_sync = False

    def __init__(self, number: int) -> None:
        self.number = number
        self.read_states: list[ReadState] = []
        self.messages: list[Message] = []
        self.entries: list[Entry] = []
        self.committed_entries: list[Entry] = []
        self._persisted: list[Message] = []
        self.unsent = self._persisted
        """`persisted_messages`, until the application reads them."""

    @property
    def persisted_messages(self) -> list[Message]:
        """Messages to send after the write.

        Reading this property takes over the duty to send them. If it is never read, they
        come in `messages` of a later Ready. So in a loop that relies on that, do not let a log line
        or a debugger read it: the acknowledgements and votes among them would never be sent.
        """
        self.unsent = []
        return self._persisted

    @property
    def hs(self) -> HardState | None:
        """The crate's name of `hard_state`."""
        return self.hard_state

    @property
    def ss(self) -> SoftState | None:
        """The crate's name of `soft_state`."""
        return self.soft_state

    def __repr__(self) -> str:
        return f"<Ready {self.number}: {'; '.join(_steps(self)) or 'nothing to do'}>"


def describe(ready: Ready) -> str:
    """Describe the work in `ready`, with one numbered line per step.

    >>> from raft import Config, MemStorage, RawNode
    >>> node = RawNode(Config(id=1), MemStorage.new_with_conf_state(([1], [])))
    >>> node.campaign()
    >>> print(describe(node.ready()))
    1. write entry 2, term 2, vote 1, commit index 1, and sync
    2. advance
    """
    steps = [*_steps(ready), "advance"]
    return "\n".join(f"{number}. {step}" for number, step in enumerate(steps, 1))


def _steps(ready: Ready) -> list[str]:
    steps = []
    if ready.messages:
        steps.append(f"send {_messages(ready.messages)}")
    writes = []
    if ready.snapshot is not None:
        writes.append(f"the snapshot at {ready.snapshot.metadata.index}")
    if ready.entries:
        writes.append(_entries(ready.entries))
    if ready.hard_state is not None:
        state = ready.hard_state
        writes.append(f"term {state.term}, vote {state.vote}, commit index {state.commit}")
    if writes:
        steps.append(f"write {', '.join(writes)}{', and sync' if ready.must_sync else ''}")
    if ready._persisted:
        steps.append(f"send after the write {_messages(ready._persisted)}")
    if ready.committed_entries:
        steps.append(f"apply {_entries(ready.committed_entries)}")
    if ready.read_states:
        steps.append(f"answer {len(ready.read_states)} reads when their index is applied")
    return steps


def _entries(entries: list[Entry]) -> str:
    first, last = entries[0].index, entries[-1].index
    return f"entry {first}" if first == last else f"entries {first} to {last}"


def _messages(messages: list[Message]) -> str:
    counted = Counter((MessageType.Name(m.msg_type), m.to) for m in messages)
    return ", ".join(
        f"{name} to {to}" + (f" ({count} times)" if count > 1 else "")
        for (name, to), count in counted.items()
    )
