"""Writing a Ready to the disk: one atomic batch for log, hard state and applied changes.

A commit index that came without entries, and the changes of the state, may wait for a later batch:
after a crash the leader sends the first again, and the log restores the second. Every batch carries
the newest commit index, so the stored applied index never exceeds it.

The daemon runs it over RocksDB, the simulator over memory that loses what was not flushed; this
code starts no thread. The clock decides in which turn an entry is applied, never with which result.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, Protocol

from raft import InvariantViolation, Ready
from raft.eraftpb import Entry, HardState, SnapshotMetadata
from raftd.consensus.turn_budget import TurnBudget
from raftd.failpoints import hit
from raftd.state_machine.applier import Applied, Applier
from raftd.state_machine.kv import KvMachine
from raftd.storage.kvstore import Batch
from raftd.storage.log_store import LogStore
from raftd.telemetry.timing import Durations

TURN_COST_MAX: Final = 50_000_000
"""The cost of commands of ``kv`` after which the rest of a Ready's entries wait for the next turn.
Unlike `Replica.budget`, it also ends a turn on a simulated clock, which work does not advance."""


class StagedSnapshot(Protocol):
    """A snapshot that was received and checked."""

    def install(self, batch: Batch, log_store: LogStore, metadata: SnapshotMetadata) -> None:
        """Add the writes to ``batch`` that switch the state to this snapshot."""


ReplayOld = Callable[[Batch, Sequence[Entry]], tuple[list[Applied], Sequence[Entry]]]
"""Applies the entries of an earlier release, and returns the others too; see ``raftd.legacy``."""


class Replica:
    """Writes Readys; ``clock`` returns seconds, for `times` and `budget`."""

    def __init__(
        self,
        store: LogStore,
        applier: Applier,
        replay: ReplayOld | None = None,
        clock: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._clock = clock
        self.times = Durations()
        """How long writing and applying one Ready takes, without the flush."""
        self.budget = TurnBudget()
        """The time for applying; entries beyond it are left out of their Ready."""
        self._replay = replay
        self.store = store
        self.applier = applier
        # The snapshot that was received and checked, until a Ready installs it.
        self.staged: StagedSnapshot | None = None
        self.bytes_written = 0  # Roughly, since the start.
        self.saves = 0
        """How often a Ready has saved or replaced the state. One does whenever members, addresses
        or settings change, and after some hundred entries."""
        # Not written yet; between calls it differs from the stored one only by its commit index.
        self._hard_state: HardState | None = None
        # The batch of the next write. It is empty between calls.
        self._batch = store.new_batch()
        # Of the Ready that is being applied: its cost so far, and when its time ends.
        self._cost, self._deadline = 0, 0.0
        if isinstance(kv := applier.lease_holder, KvMachine):
            kv.on_work.append(self._worked)

    def persist(self, ready: Ready) -> Sequence[Applied]:
        """Write a Ready and apply its entries, not flushed; if this fails, the node must stop."""
        started = self._clock()
        if ready.hard_state is not None:
            self._hard_state = ready.hard_state
        if ready.snapshot is not None:
            self._install(ready.snapshot.metadata, ready.entries)
        elif ready.entries:
            self.store.append(self._batch, ready.entries)
        applied: Sequence[Applied] = ()
        left = 0.0
        if committed := ready.committed_entries:
            if (left := self.budget.left) > 0:
                self._cost, self._deadline = 0, started + left
                applied = self._apply(committed)
            if self.applier.index < committed[-1].index:
                done = max(0, self.applier.index + 1 - committed[0].index)
                ready.committed_entries = committed[:done]
        if self.applier.due:
            ready.must_sync = ready.must_sync or self.applier.wants_flush
            self.applier.save(self._batch)
            self.saves += 1
            self._write()
        elif ready.must_sync and ready.snapshot is None:
            self._write()
        self.times.note(seconds := self._clock() - started)
        if left > 0:
            self.budget.spend(seconds)
        return applied

    def _install(self, metadata: SnapshotMetadata, entries: Sequence[Entry]) -> None:
        """Write the staged snapshot, with the entries that follow it."""
        staged, self.staged = self.staged, None
        if staged is None:
            raise InvariantViolation(
                "a snapshot is to be installed that was never received",
                {"index": metadata.index, "term": metadata.term},
            )
        hit("snapshot.install")
        staged.install(self._batch, self.store, metadata)
        self.store.append(self._batch, entries)
        self._write()
        hit("snapshot.installed")
        self._reload()

    def replace_state(self, switch: Callable[[Batch], None]) -> None:
        """Write what ``switch`` puts into a batch, and load the state anew; between two Readys."""
        self.save()
        switch(self._batch)
        self._write()
        self._reload()

    def _apply(self, entries: Sequence[Entry]) -> Sequence[Applied]:
        if (self.applier.inherited or entries[0].sync_log) and self._replay is not None:
            changes, rest = self._replay(self._batch, entries)
            self._write()
            self._reload()
            return changes + self.applier.stage(self._batch, self._within_turn(rest))
        return self.applier.stage(
            self._batch, self._within_turn(entries) if len(entries) > 1 else entries
        )

    def _within_turn(self, entries: Sequence[Entry]) -> Iterator[Entry]:
        """Yield entries, at least one, until applying them has taken or cost enough."""
        clock, deadline = self._clock, self._deadline
        for entry in entries:
            yield entry
            if clock() >= deadline or self._cost > TURN_COST_MAX:
                return

    def _worked(self, cost: int) -> None:
        self._cost += cost

    def _reload(self) -> None:
        self.applier.reload()
        self.saves += 1

    def save(self) -> None:
        """Write the postponed changes, not flushed; if this fails, the node must stop."""
        if self.applier.unsaved:
            self.applier.save(self._batch)
        if len(self._batch) or self._hard_state is not None:
            self._write()

    def _write(self) -> None:
        store, batch = self.store, self._batch
        if self._hard_state is not None:
            store.set_hard_state(batch, self._hard_state)
            self._hard_state = None
        self.bytes_written += batch.size_bytes
        store.write(batch)
        self._batch = store.new_batch()
