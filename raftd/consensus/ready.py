"""Carries out the Readys of the Raft core: the order of sending, writing and flushing.

This module uses no clock, socket or disk. `Driver` writes through a function that it is given, and
lets several Readys be written while one flush runs. The daemon and the simulator use the same
`Driver`, so the simulator searches the order that really runs.

The order, and why:

1. ``messages`` leave first: they promise nothing that is not durable yet (a leader's appends may
   overtake its own disk; Raft thesis section 10.2.1).
2. ``snapshot``, ``entries``, ``hard_state`` and the changes by ``committed_entries`` go to
   the disk in **one** atomic write. A commit index must not be on disk later than the entries it
   came with (else a node could campaign against a configuration it knows to be committed), nor an
   applied index before the commit index that allows it (else the log would not open).
3. The flush makes that write durable, if ``must_sync``. All writes during a flush share
   the next one.
4. ``persisted_messages`` leave, in order, only when their Ready and all before it are durable:
   votes and acknowledgements (Raft figure 2, "updated on stable storage before responding").
5. Then the core is told, which lets the leader count itself.

A membership entry is applied only after a flush of its commit index (`Driver.hold_back_change`).
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Generic, TypeVar

from raft import RawNode, Ready
from raft.eraftpb import Message

AppliedT = TypeVar("AppliedT")


class Driver(Generic[AppliedT]):
    """Carries out the Readys of one `RawNode`: write now, flush when told, send then.

    Source: raft-rs 0.7 ``RawNode::advance_append_async``, ``on_persist_ready``.

    Args:
        raw: The node; only this object calls its ready/advance family.
        persist: Writes a Ready's snapshot, entries, hard state and applied changes as one atomic
            batch, not flushed, and returns what it applied. If it raises, the node must stop: a
            failed write may or may not be on disk, so nothing after it can be trusted.
            It may replace ``committed_entries`` by their first ones, to get the others later,
            and may set ``must_sync``.
    """

    def __init__(self, raw: RawNode[Any], persist: Callable[[Ready], Sequence[AppliedT]]) -> None:
        self.raw = raw
        self._persist = persist
        self.unsynced: deque[Ready] = deque()
        """Readys that are written and wait for a flush, oldest first."""
        self.send: Callable[[Sequence[Message]], None]  # Set by the user of this object.
        # The last Ready that is flushed for the sake of a membership entry, and its commit index.
        self._commit_flush: tuple[Ready | None, int] = (None, 0)

    def hold_back_change(self, ready: Ready) -> None:
        """Postpone the entries from a membership entry on, until its commit index is durable.

        So a node that has applied a configuration has it after a power cut too, and the old voters
        may be switched off on its word: see `raftd.membership.spread`. Call it before `carry_out`.
        """
        flush, commit = self._commit_flush
        is_flushing = flush in self.unsynced
        committed = ready.committed_entries
        for position, entry in enumerate(committed):
            if entry.entry_type and (is_flushing or entry.index > commit):
                self.raw.postpone_apply(committed[position:])
                ready.committed_entries = committed[:position]
                if not is_flushing:
                    ready.hard_state, ready.must_sync = self.raw.raft.hard_state(), True
                    self._commit_flush = (ready, ready.hard_state.commit)
                return

    def carry_out(self, ready: Ready) -> Sequence[AppliedT]:
        """Carry out a Ready, up to what must wait for a flush; return what was applied."""
        if ready.messages:
            # Before the write, so that the peers' disks work while this one does.
            self.send(ready.messages)
        applied: Sequence[AppliedT] = ()
        committed = ready.committed_entries
        if ready.must_sync or committed or ready.hard_state is not None:
            applied = self._persist(ready)
            if ready.committed_entries is not committed:
                self.raw.postpone_apply(committed[len(ready.committed_entries) :])
        if ready.must_sync or self.unsynced:
            self.unsynced.append(ready)
        elif ready.unsent:
            self.send(ready.persisted_messages)
        self.raw.advance_append_async(ready)
        if ready.committed_entries:
            self.raw.advance_apply_to(ready.committed_entries[-1].index)
        return applied

    def begin_sync(self) -> int:
        """Return the mark of a flush that starts now, for `end_sync`."""
        return self.unsynced[-1].number if self.unsynced else 0

    def last_index_at(self, mark: int) -> int:
        """Return the last entry that a flush begun at ``mark`` covers; 0 if it covers none."""
        covered = (ready for ready in self.unsynced if ready.number <= mark and ready.entries)
        return max((ready.entries[-1].index for ready in covered), default=0)

    def end_sync(self, mark: int) -> None:
        """A flush begun at ``mark`` has succeeded: what it covers is durable."""
        released: list[Message] = []
        unsynced, durable = self.unsynced, 0
        # Later Readys that need no flush of their own come along: nothing before them waits.
        while unsynced and (unsynced[0].number <= mark or not unsynced[0].must_sync):
            ready = unsynced.popleft()
            released += ready.persisted_messages
            durable = ready.number
        if released:
            # First: a leader waits for an acknowledgement; what follows may take its time.
            self.send(released)
        self.raw.on_persist_ready(durable)
