"""Creates snapshot files in the background.

The records come from a view (``KeyValueStore.view``), which later writes do not change.
"""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from raft import InvariantViolation
from raftd.consensus.flush import SETTLE_BYTES, Threads
from raftd.consensus.log_size import InheritedLog
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.consensus.unexpected import result_of
from raftd.failpoints import hit
from raftd.snapshot.files import PartialFile, SnapshotFile, SnapshotStore
from raftd.snapshot.format import FAMILIES, SnapshotHeader, StreamWriter
from raftd.state_machine.applier import Applier
from raftd.storage.host_faults import HostFault, explain
from raftd.storage.kvstore import StoreError
from raftd.storage.log_store import BOOTSTRAP_INDEX, LogStore
from raftd.storage.scan_guard import ScanGuard
from raftd.telemetry.timing import now_ms
from raftwire.errors import AdminError, Code

RETRY_SECONDS: Final = 10.0
"""Delay before retrying a failed snapshot for a member, which asks again at every heartbeat."""

_COMPRESSION_MAX: Final = 4
"""A snapshot is expected to have at most so many times the size of the database."""
_SHRUNK: Final = 0.8
"""Below this fraction of its former size, a database is worth another attempt."""


class Failure(NamedTuple):
    """Why a node has no snapshot to give, and what to do on its host."""

    reason: str
    advice: str


def header_of(log_store: LogStore, applier: Applier, created_ms: int = 0) -> SnapshotHeader:
    """Return the snapshot header for the applied state, which must have been saved."""
    if applier.unsaved:
        raise InvariantViolation(
            "a snapshot of state that is not in the store yet",
            {"applied": applier.index, "saved": log_store.applied.index},
        )
    return SnapshotHeader(
        cluster_id=log_store.identity.cluster_id,
        state_machine=log_store.identity.state_machine,
        conf_state=log_store.conf_state,
        addresses=applier.addresses,
        applied=log_store.applied,
        settings=applier.settings,
        created_ms=created_ms,
    )


class SnapshotWriter(PartialFile):
    """Writes one snapshot file: call ``step`` until it returns False, then ``finish``.

    A step takes well under a millisecond, so steps run in the event loop; a thread would contend
    for the GIL. ``settle`` and ``finish`` wait for the disk. Run them in a worker thread, and never
    at the same time as a step.
    """

    def __init__(
        self, directory: Path, log_store: LogStore, applier: Applier, created_ms: int = 0
    ) -> None:
        """Capture the applied and saved state. Call this between two writes."""
        self._header = header = header_of(log_store, applier, created_ms)
        super().__init__(directory / f"making-{header.index}-{header.term}.tmp")
        self._view = log_store.kv.view(*FAMILIES)
        self._content = StreamWriter(self.stream, header, self._view, applier.epoch)
        self.step = self._content.step

    def finish(self) -> SnapshotFile:
        """Sync and rename the file, and return it. Blocks."""
        self._view.close()
        return self.complete_as(self._content.sha256, self._header)

    def end_scan(self) -> None:
        """Release the store's tables, also during ``settle``. Only `abort` may follow."""
        self._content.close()
        self._view.close()

    def abort(self) -> None:
        """Delete the unfinished file."""
        self.end_scan()
        super().abort()


class SnapshotMaker:
    """Creates snapshots, one at a time, when they are due or requested."""

    def __init__(
        self, node: RaftLoop, replica: Replica, files: SnapshotStore, threads: Threads
    ) -> None:
        self._node, self._config = node, node.config
        self._replica, self._store, self._applier = replica, replica.store, replica.applier
        self._files = files
        self._threads = threads
        self._task: asyncio.Task[SnapshotFile] | None = None
        self._abandoned: asyncio.Task[SnapshotFile] | None = None
        self._verifications: dict[str, asyncio.Task[None]] = {}  # By the id of the file.
        self._index = 0
        # Bytes of the last attempt, if it has failed, and of the database before it.
        self._written = self._used = 0
        self._make_after = 0.0
        self._failure: Failure | None = None  # It holds until then, in the term below.
        self._failed_in = 0
        self._has_lost_file = False  # Since the last one was made.
        self._replacement = ""  # The id of the last one, if it was made after such a loss.
        # The index and the total bytes written at the last snapshot.
        newest = files.latest()
        self._last_index = newest.header.index if newest else BOOTSTRAP_INDEX
        self._last_bytes = replica.bytes_written

    def count_earlier_runs(self, inherited: InheritedLog) -> None:
        """Count the entries between the last snapshot and the start towards the next one."""
        last, end = self._last_index, self._store.last_index()
        reached = end

        def measured(index: int, size: int) -> None:
            nonlocal reached
            if self._last_index == last < reached and index < end:
                # Entries that are compacted, or not measured yet, count as much as the others.
                reached, self._last_bytes = index, -size * (end - last) // (end - index)

        if size := self._config.snapshot_bytes:
            inherited.on_measured.append(measured)
            inherited.measure(size, size // 16)

    def consider(self) -> None:
        """Make a snapshot if enough has been applied or written since the last one."""
        entries, size = self._config.snapshot_entries, self._config.snapshot_bytes
        if (
            self._task is None
            and not (self._node.cluster.outvoted_at or self._node.held)
            and (
                (entries and self._applier.index - self._last_index >= entries)
                or (size and self._replica.bytes_written - self._last_bytes >= size)
            )
        ):
            self.make()

    def make(self) -> asyncio.Task[SnapshotFile]:
        """Start a snapshot of the applied state, or return the task that is already running."""
        if self._task is None:
            self._last_index = self._index = self._applier.index
            self._last_bytes = self._replica.bytes_written
            self._task = asyncio.create_task(self._make())
            self._task.add_done_callback(self._on_done)
        return self._task

    async def fresh(self, enough: int | None = None) -> SnapshotFile:
        """Return a snapshot of everything applied so far; AdminError if it cannot be created.

        Args:
            enough: An earlier index that also suffices.
        """
        if not self._applier.index:
            raise AdminError(
                Code.PRECONDITION,
                f"node {self._node.id} has no state yet: it waits to be added to a cluster",
            )
        wanted = self._applier.index if enough is None else min(enough, self._applier.index)
        newest = self._files.latest(wanted)
        if newest is not None:
            # A file that can no longer be opened is replaced.
            with suppress(OSError), self._files.open(newest):
                return newest
        self._written = 0  # Deleted data may still be on the disk, so a command tries again.
        try:
            # A snapshot in progress may have started at an earlier index.
            file = await self._made()
            return file if file.header.index >= wanted else await self._made()
        except OSError as error:
            reason, advice = self._explain(error)
            raise AdminError(
                Code.QUOTA,
                reason,
                hint=f"on node {self._node.id}: {advice}",
                # A client would otherwise repeat it in silence, and fill the disk each time.
                retryable=False,
            ) from None

    async def verified(self) -> SnapshotFile:
        """Like `fresh`, but read an existing file before it is returned."""
        if (newest := self._files.latest(self._applier.index)) is not None:
            try:
                await result_of(self._node, self._verification(newest), OSError)
            except OSError as error:
                raise AdminError(
                    Code.QUOTA,
                    f"{newest.path} cannot be read: {error.strerror}",
                    hint=f"on node {self._node.id}: {explain(error).advice}",
                    retryable=False,
                ) from None
        return await self.fresh(None if newest is None else newest.header.index)

    def _verification(self, file: SnapshotFile) -> asyncio.Task[None]:
        """Return the task that reads a file; concurrent requests share it."""

        def forget(task: asyncio.Task[None]) -> None:
            del self._verifications[file.id]
            if not task.cancelled():
                task.exception()  # All requests may have timed out.

        if file.id not in self._verifications:
            task = asyncio.create_task(self._files.remove_if_damaged(file, self._threads.run))
            task.add_done_callback(forget)
            self._verifications[file.id] = task
        return self._verifications[file.id]

    def _explain(self, error: OSError) -> Failure:
        # `_require_space` gives no number.
        if error.errno is None or explain(error) is HostFault.DISK_FULL:
            advice = "free space in the data directory"
        elif isinstance(error, FileExistsError | FileNotFoundError):
            advice = "check that this is a folder, or a link to one on a mounted disk (namei -l)"
        else:
            advice = explain(error).advice
        return Failure(
            f"the snapshot could not be written to {self._files.directory}:"
            f" {error.strerror or error}",
            advice,
        )

    async def _made(self) -> SnapshotFile:
        """Wait for `make`, which goes on if the caller is cancelled."""
        task = self.make()
        await asyncio.wait([task])
        if task is self._abandoned:
            raise AdminError(
                Code.PRECONDITION,
                f"a repair has replaced the state of node {self._node.id} during the snapshot",
                hint="the former state is in the folder `saved` of its data directory; repeat the"
                " command for the new one",
            )
        return task.result()

    async def _make(self) -> SnapshotFile:
        started = self._node.loop.time()
        # Saving the state needs space too, and a failed database write would stop the node.
        self._require_space(self._expected_size() + self._applier.unsaved_bytes)
        self._written, self._used = 0, self._store.kv.disk_usage()
        hit("snapshot.begin")
        self._replica.save()
        writer = SnapshotWriter(self._files.directory, self._store, self._applier, now_ms())
        guard = ScanGuard(self._store.kv, self._config.min_free_disk, self._node.loop.time)

        async def watch_space() -> None:
            await guard.until_must_end()
            writer.end_scan()  # At once: the next step may be waiting for a slow disk.

        def step() -> bool:
            if watcher.done():
                watcher.result()
                raise OSError("the disk is nearly full, and the snapshot kept old tables on it")
            return writer.step()

        def settle() -> None:
            writer.settle()
            # It stops a step early, or the node would refuse writes and hand over for a moment.
            self._written = writer.stream.tell() + SETTLE_BYTES
            self._require_space(0, margin=SETTLE_BYTES)

        watcher = asyncio.create_task(watch_space())
        try:
            await self._threads.in_steps(step, writer.stream, settle)
            watcher.cancel()
            file = await self._threads.run(writer.finish)
        except BaseException:
            watcher.cancel()
            writer.abort()
            raise
        self._files.keep = self._config.snapshot_keep
        self._files.add(file)
        self._replacement = file.id if self._has_lost_file else ""
        self._failure, self._has_lost_file, self._written = None, False, 0
        hit("snapshot.made")
        took_ms = int((self._node.loop.time() - started) * 1000)
        self._node.log.info("snapshot made", index=file.header.index, bytes=file.size, ms=took_ms)
        return file

    def _expected_size(self) -> int:
        """Estimate the size from earlier files, unless much data has been deleted since."""
        used, newest = self._store.kv.disk_usage(), self._files.latest()
        last = 0 if newest is None else min(newest.size, used * _COMPRESSION_MAX)
        return max(last, self._written if used > self._used * _SHRUNK else 0)

    def _require_space(self, size: int, margin: int = 0) -> None:
        """Raise OSError unless ``size`` more bytes leave --min-free-disk free for the log."""
        min_free = self._config.min_free_disk
        free = self._store.kv.free_bytes()
        if free < size + margin + min_free:
            needed = f"it needs about {size} more bytes; " if size else ""
            raise OSError(
                f"{needed}the disk has {free} bytes free, and {min_free} must stay free"
                " (--min-free-disk)"
            )

    def _on_done(self, task: asyncio.Task[SnapshotFile]) -> None:
        self._task = None
        if task.cancelled():
            return
        error = task.exception()
        if isinstance(error, OSError) and not isinstance(error, StoreError):
            # Only the file is lost; the state is unaffected.
            self._node.log.error("snapshot not made", reason=str(error))
            self._pause(self._explain(error))
        elif error is not None:
            self._node.fail(error)
        elif self._node.is_leader:
            # Waiting followers are offered the snapshot when they answer this heartbeat.
            self._node.call(self._node.raw.ping)

    def lost(self, file: SnapshotFile, reason: str, fault: HostFault) -> None:
        """Note that a file could not be read back. If it replaced such a file, blame the disk."""
        self._has_lost_file = True
        if file.id == self._replacement:
            text = f"its last two files in {self._files.directory} could not be read back: {reason}"
            self._pause(Failure(text, fault.advice))

    def _pause(self, failure: Failure) -> None:
        self._failure, self._make_after = failure, self._node.loop.time() + RETRY_SECONDS
        self._failed_in = self._node.raft.term

    def ask(self) -> Failure | None:
        """Start a snapshot for a member; or return why an attempt has just failed."""
        node = self._node
        # In a new term it may lead just for this snapshot, and is not asked again for minutes.
        is_recent = node.loop.time() < self._make_after and node.raft.term == self._failed_in
        if self._failure is not None and is_recent:
            return self._failure
        self.make()
        return None

    def installed(self) -> None:
        """Restart the count to the next periodic snapshot, after installing a received one."""
        self._last_index = max(self._last_index, self._applier.index)
        self._last_bytes = self._replica.bytes_written

    def next_index(self) -> int:
        """Return the index of the snapshot that a member would be sent now."""
        if self._task is not None:
            return self._index
        newest = self._files.latest()
        return self._applier.index if newest is None else newest.header.index

    def abandon(self) -> None:
        """Cancel the snapshot in progress because a repair replaces its state."""
        self._abandoned = self._task
        if self._task is not None:
            self._task.cancel()

    def close(self) -> None:
        """Cancel the snapshot in progress, and the reading of others."""
        for task in self._task, *self._verifications.values():
            if task is not None:
                task.cancel()
