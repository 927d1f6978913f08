"""Writing a Ready to the disk: one atomic batch for log, hard state and applied changes.

A commit index that came without entries, and what applying changed, may wait for a later batch: the
leader says the first again, and the log brings about the second. Whatever is written carries the
newest commit index, so nothing on the disk is applied and not known to be committed.

The daemon runs it over RocksDB, the simulator over memory that loses what was not flushed; neither
this nor what it calls reads a clock or starts a thread.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from raft import InvariantViolation, Ready
from raft.eraftpb import Entry, HardState, SnapshotMetadata
from raftd.failpoints import hit, hit_changes
from raftd.state_machine.applier import Applied, Applier
from raftd.storage.kvstore import Batch
from raftd.storage.log_store import LogStore


class StagedSnapshot(Protocol):
    """A snapshot that was received and checked."""

    def install(self, batch: Batch, log_store: LogStore, metadata: SnapshotMetadata) -> None:
        """Put into ``batch`` what makes the snapshot the state in force."""


ReplayOld = Callable[[Batch, Sequence[Entry]], tuple[list[Applied], Sequence[Entry]]]
"""Applies the entries of an earlier release, and returns the others too; see ``raftd.legacy``."""


class Replica:
    """Writes Readys."""

    def __init__(self, store: LogStore, applier: Applier, replay: ReplayOld | None = None) -> None:
        self._replay = replay
        self.store = store
        self.applier = applier
        # The snapshot that was received and checked, until a Ready installs it.
        self.staged: StagedSnapshot | None = None
        self.bytes_written = 0  # Roughly, since the start.
        # Not written yet: differs from what is by the commit index alone.
        self._hard_state: HardState | None = None
        self._unused: Batch | None = None

    def persist(self, ready: Ready) -> Sequence[Applied]:
        """Write all that a Ready brings, not flushed; if this fails, the node must stop."""
        store, applier = self.store, self.applier
        batch, self._unused = self._unused, None
        if batch is None:  # An empty one counts as false.
            batch = store.new_batch()
        if ready.hard_state is not None:
            self._hard_state = ready.hard_state
        if ready.snapshot is not None:
            metadata = ready.snapshot.metadata
            staged, self.staged = self.staged, None
            if staged is None:
                raise InvariantViolation(
                    "a snapshot is to be installed that was never received",
                    {"index": metadata.index, "term": metadata.term},
                )
            hit("snapshot.install")
            staged.install(batch, store, metadata)
        if ready.entries:
            hit_changes("append", ready.entries)
            store.append(batch, ready.entries)
        if ready.snapshot is not None:
            self._write(batch)
            hit("snapshot.installed")
            applier.reload()
            if not ready.committed_entries:
                return ()
            batch = store.new_batch()
        applied: Sequence[Applied] = ()
        if committed := ready.committed_entries:
            hit("apply")
            hit_changes("apply", committed)
            if (applier.inherited or committed[0].sync_log) and self._replay is not None:
                changes, rest = self._replay(batch, committed)
                self._write(batch)
                applier.reload()
                batch = store.new_batch()
                applied = changes + applier.stage(batch, rest)
            else:
                applied = applier.stage(batch, committed)
            hit("applied")
            hit_changes("applied", committed)
        if applier.due:
            applier.save(batch)
            self._write(batch)
        elif ready.must_sync and ready.snapshot is None:
            self._write(batch)
        elif not len(batch):
            # Half of all Readys carry only a commit; making a batch for each takes 1.4 us.
            self._unused = batch
        return applied

    def save(self) -> None:
        """Write what was left for later, not flushed; if this fails, the node must stop."""
        batch = self.store.new_batch()
        if self.applier.unsaved:
            self.applier.save(batch)
        if len(batch) or self._hard_state is not None:
            self._write(batch)

    def _write(self, batch: Batch) -> None:
        if self._hard_state is not None:
            self.store.set_hard_state(batch, self._hard_state)
            self._hard_state = None
        self.bytes_written += batch.size_bytes
        hit("persist")
        self.store.write(batch)
        hit("written")
