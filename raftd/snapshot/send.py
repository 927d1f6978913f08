"""Sends snapshots, each on its own connection, in checksummed and throttled chunks.

An interrupted transfer resumes where it stopped. Its file is kept for that, even if newer ones are
created, as long as the log still has the entries after it.
"""

import asyncio
import contextlib
import zlib
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import BinaryIO, Final

from raft import ProgressState
from raft.eraftpb import Message
from raftd.consensus.flush import Threads
from raftd.consensus.loop import RaftLoop
from raftd.duties.witnesses import Witnesses
from raftd.snapshot.files import SHORTAGES, SnapshotFile, SnapshotManifest, SnapshotStore, index_of
from raftd.storage.host_faults import explain
from raftd.transport.dial import Dialer, OnFrame
from raftwire.errors import Code
from raftwire.limits import SNAPSHOT_CHUNK_BYTES_MAX
from raftwire.peer import PeerFrame
from raftwire.proto.peer_pb2 import SnapshotChunk, SnapshotOffer

SEND_BYTES: Final = min(256 * 1024, SNAPSHOT_CHUNK_BYTES_MAX)
SENDS_MAX: Final = 2
"""Maximum number of concurrent transfers. Other peers wait for their next attempt."""

ANSWER_SECONDS: Final = 30.0
"""Timeout for a silent receiver. It sends receipts while it reads, keepalives while it installs."""

BUFFERED_BYTES_MAX: Final = 1024 * 1024
"""High-water mark of a connection's write buffer."""

_FAILURES_MAX: Final = 6
"""The retry delay doubles with each consecutive failure, up to this many."""

Dial = Callable[[int, OnFrame], Awaitable[Dialer]]
_Answers = asyncio.Queue[PeerFrame | None]
"""The receiver's replies; None marks the end of the connection."""


class _OwnFileError(OSError):
    """This node cannot open or read its file, which is no fault of the receiver."""


@contextlib.contextmanager
def _own_file() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise _OwnFileError(str(error)) from error


@dataclass(slots=True)
class Transfer:
    """A transfer in progress."""

    file: SnapshotFile
    # Loop time and file offset at the start of this attempt.
    began_at: float
    began_with: int = 0
    offset: int = 0  # Bytes that have been sent, those of earlier attempts included.

    def rate(self, now: float) -> float:
        """Return this attempt's rate in bytes per second."""
        seconds = now - self.began_at
        return (self.offset - self.began_with) / seconds if seconds > 0 else 0.0

    def seconds_left(self, now: float) -> float:
        """Estimate the remaining time at the current rate; 0 if unknown."""
        rate = self.rate(now)
        return (self.file.size - self.offset) / rate if rate > 0 else 0.0


class Sender:
    """Manages the snapshot transfers to other members.

    Args:
        dial: Opens a snapshot connection to a member. Its second argument receives the replies.
    """

    def __init__(
        self,
        node: RaftLoop,
        files: SnapshotStore,
        witnesses: Witnesses,
        dial: Dial,
        threads: Threads,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._config, self._log, self._report = node.config, node.log, node.snapshot_sent
        self._raft, self._sync = node.raft, node.cluster.sync
        self._files = files
        self._witnesses = witnesses
        self._dial = dial
        self._threads = threads
        self._tasks: dict[int, tuple[int, asyncio.Task[None]]] = {}
        self.transfers: dict[int, Transfer] = {}  # Running transfers, by member.
        self._unfinished: dict[int, str] = {}
        files.pinned = self._unfinished.values()
        self._failures: dict[int, int] = {}
        # Index of the last snapshot delivered to each member. `log_hold` removes the entries.
        self.delivered: dict[int, int] = {}

    def send(self, message: Message) -> None:
        """Transfer the file of a snapshot message, and report the outcome to the core.

        A message of a later term replaces a running transfer to the same member, whose message
        would be refused. The download resumes at the same offset.
        """
        to = message.to
        if to in self._tasks:
            term, task = self._tasks[to]
            if term >= message.term:
                return
            task.cancel()
        elif len(self._tasks) >= SENDS_MAX:
            self._loop.call_later(self._config.election_timeout, self._report, to, False)
            return
        task = self._loop.create_task(self._run(message))
        self._tasks[to] = message.term, task

    async def _run(self, message: Message) -> None:
        """Run one transfer. The core sends the member nothing until the outcome is reported."""
        to, index = message.to, message.snapshot.metadata.index
        try:
            try:
                reason, cause = await self._send(message), None
            except Exception as error:
                reason, cause = str(error) or repr(error), error
            if reason:
                self._log.warning("snapshot not sent", to=to, reason=reason)
                self._report_to_health(to, reason, cause)
                # Back off: the peer has just refused, or is unreachable.
                failures = self._failures[to] = min(self._failures.get(to, 0) + 1, _FAILURES_MAX)
                await asyncio.sleep(self._config.heartbeat * 2 ** (failures - 1))
            else:
                self._failures.pop(to, None)
                self.unpin(to)
                self.delivered[to] = index
                self._log.info("snapshot sent", to=to, index=index)
        finally:
            current = self._tasks.get(to)
            if current is not None and current[1] is asyncio.current_task():
                del self._tasks[to]
                self.transfers.pop(to, None)
        self._report(to, not reason)

    def _report_to_health(self, to: int, reason: str, cause: Exception | None) -> None:
        progress = self._raft.prs.get(to)
        if progress is None or progress.state is not ProgressState.Snapshot:
            return  # The member has caught up meanwhile, or only its answer was lost.
        if not self._files.find(self._unfinished.get(to, "")):
            return  # A new file replaces it.
        if isinstance(cause, _OwnFileError) or (
            isinstance(cause, OSError) and cause.errno in SHORTAGES
        ):
            self._sync.snapshot_unavailable(to, reason, explain(cause).advice)
        else:
            self._sync.snapshot_failed(to, reason)

    async def _send(self, message: Message) -> str:
        """Send a message's file; return the reason for a failure, or an empty string."""
        file = self._files.find(SnapshotManifest.decode(message.snapshot.data).id)
        if file is None:
            return "the file has been replaced by a newer one"
        self._unfinished[message.to] = file.id
        return await self.transfer(file, message)

    async def transfer(self, file: SnapshotFile, message: Message, *, repair: bool = False) -> str:
        """Send a file; return the reason why it was not installed, or an empty string.

        Args:
            repair: The receiver has asked for it, and the core knows nothing of this transfer.

        Raises:
            OSError, RemoteError: The connection has failed.
        """
        answers: _Answers = asyncio.Queue()
        ended: asyncio.Future[None] = self._loop.create_future()

        def hear(frame: PeerFrame) -> None:
            answers.put_nowait(frame)
            if frame.HasField("done") and not ended.done():
                ended.set_result(None)

        dialer = await self._dial(message.to, hear)
        dialer.closed.add_done_callback(lambda _: answers.put_nowait(None))
        # A thin link may need minutes for the buffered chunks, which nobody reads any more.
        ended.add_done_callback(lambda _: dialer.reset())
        transport = dialer.transport
        assert transport is not None
        transport.set_write_buffer_limits(high=BUFFERED_BYTES_MAX)
        with contextlib.ExitStack() as opened:
            opened.callback(dialer.reset)  # Chunks that are still queued would only load the link.
            with _own_file():
                source = opened.enter_context(self._files.open(file))
            offer = SnapshotOffer(
                id=file.id,
                metadata=message.snapshot.metadata,
                size=file.size,
                sha256=file.sha256,
                term=message.term,
                message=message.SerializeToString(),
                sources=self._witnesses.lineage(),
                repair=repair,
            )
            dialer.write(PeerFrame(offer=offer))
            answer = await self._answer(dialer, answers)
            if answer.HasField("resume"):
                transfer = Transfer(
                    file, self._loop.time(), answer.resume.offset, answer.resume.offset
                )
                if not repair:
                    self.transfers[message.to] = transfer
                    self._sync.snapshot_accepted(message.to)
                try:
                    await self._send_chunks(dialer, source, transfer, answers)
                except ConnectionResetError:
                    if not ended.done():
                        raise
                answer = await self._answer(dialer, answers)
                while answer.HasField("resume"):
                    # A keepalive: the receiver is verifying and installing the file.
                    answer = await self._answer(dialer, answers)
            if answer.done.ok:
                return ""
            if answer.done.code == Code.CORRUPT:
                await self._files.remove_if_damaged(file, self._threads.run)
            return answer.done.error or "it was refused"

    async def _send_chunks(
        self,
        dialer: Dialer,
        source: BinaryIO,
        transfer: Transfer,
        answers: _Answers,
    ) -> None:
        size = transfer.file.size
        source.seek(transfer.offset)
        due = self._loop.time()
        while transfer.offset < size:
            if self._witnesses.standing.outvoted_at:
                raise ConnectionAbortedError("this node is outvoted")
            with _own_file():
                data = self._files.read_chunk(transfer.file, source, SEND_BYTES)
            chunk = SnapshotChunk(offset=transfer.offset, data=data, crc32=zlib.crc32(data))
            dialer.write(PeerFrame(chunk=chunk))
            transfer.offset += len(data)
            await dialer.drain()
            if not answers.empty():
                return  # The receiver has ended the transfer.
            rate = self._config.snapshot_rate
            if rate:
                # Do not make up for time lost to a slow receiver with a burst.
                due = max(due, self._loop.time() - SEND_BYTES / rate) + len(data) / rate
                await asyncio.sleep(due - self._loop.time())
            else:
                # Let heartbeats and proposals run between chunks.
                await asyncio.sleep(0)

    async def _answer(self, dialer: Dialer, answers: _Answers) -> PeerFrame:
        """Wait for the receiver's next reply. Buffers may still hold minutes of a thin link."""
        while True:
            try:
                async with asyncio.timeout(ANSWER_SECONDS):
                    answer = await answers.get()
            except TimeoutError:
                if dialer.flow.progressed_within(ANSWER_SECONDS):
                    continue
                raise TimeoutError("it did not answer in time") from None
            if answer is None:
                raise ConnectionResetError("the peer closed the connection")
            return answer

    def unpin(self, to: int) -> None:
        """Release the file of a member's unfinished transfer."""
        if self._unfinished.pop(to, None) is not None:
            self._files.prune()

    def unfinished(self, to: int, at_least: int) -> SnapshotFile | None:
        """Return the file of an unfinished transfer; release one that ends before ``at_least``."""
        file = self._files.find(self._unfinished.get(to, ""))
        if file is None or file.header.index < at_least:
            self.unpin(to)
            return None
        return file

    def pinned(self) -> dict[int, int]:
        """Return the index of each file that is kept for an unfinished transfer, by member."""
        return {to: index_of(snapshot_id) for to, snapshot_id in self._unfinished.items()}

    def forget(self, to: int) -> None:
        """Release the file and log entries kept for a member, unless a transfer is running."""
        if to not in self._tasks:
            self.delivered.pop(to, None)
            self.unpin(to)

    def forget_all(self) -> None:
        """Cancel all transfers and release their files, because another member leads now."""
        self.close()
        self.delivered.clear()
        for to in list(self._unfinished):
            self.unpin(to)

    @property
    def busy(self) -> bool:
        """Whether a transfer is running, or anything is being kept for a member."""
        return bool(self._tasks or self._unfinished or self.delivered)

    def close(self) -> None:
        """Cancel all transfers."""
        for _, task in self._tasks.values():
            task.cancel()
        # A task that is cancelled before its first step would keep its place.
        self._tasks.clear()
        self.transfers.clear()
