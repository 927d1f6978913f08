"""Sending snapshots: each transfer on a connection of its own, in checked chunks, throttled.

A transfer that breaks off continues where it stopped: its file is kept until then, also if
newer ones are made, as long as the log still holds what follows it.
"""

import asyncio
import contextlib
import hashlib
import zlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import BinaryIO, Final

from raft.eraftpb import Message
from raftd.consensus.flush import Threads
from raftd.consensus.loop import RaftLoop
from raftd.snapshot.files import SnapshotFile, SnapshotManifest, SnapshotStore, open_file
from raftd.transport.dial import Dialer
from raftwire.errors import Code
from raftwire.limits import SNAPSHOT_CHUNK_BYTES_MAX
from raftwire.peer import PeerFrame
from raftwire.proto.peer_pb2 import SnapshotChunk, SnapshotOffer

SEND_BYTES: Final = min(256 * 1024, SNAPSHOT_CHUNK_BYTES_MAX)
SENDS_MAX: Final = 2
"""Transfers out at once; further peers wait for their next attempt."""

ANSWER_SECONDS: Final = 30.0
"""Silence after which a receiver is given up; one that installs gives signs of life."""

BUFFERED_BYTES_MAX: Final = 1024 * 1024
"""Written to a connection and not taken by the system yet."""

_FAILURES_MAX: Final = 6
"""In a row, each of which doubles the wait before the next attempt."""

Dial = Callable[[int, Callable[[bytes], None]], Awaitable[Dialer]]
_Answers = asyncio.Queue[PeerFrame | None]
"""What a receiver has said; None: it has closed the connection."""


@dataclass(slots=True)
class Transfer:
    """One transfer on its way."""

    file: SnapshotFile  # What is sent.
    # When this attempt began, in loop time, and at which byte.
    began_at: float
    began_with: int = 0
    offset: int = 0  # Bytes that have been sent, those of earlier attempts included.

    def rate(self, now: float) -> float:
        """Return the bytes a second of this attempt."""
        seconds = now - self.began_at
        return (self.offset - self.began_with) / seconds if seconds > 0 else 0.0

    def seconds_left(self, now: float) -> float:
        """Return how long the rest will take at this rate; 0 if not known yet."""
        rate = self.rate(now)
        return (self.file.size - self.offset) / rate if rate > 0 else 0.0


class Sender:
    """The transfers to other members.

    Args:
        dial: Opens a snapshot connection to a member, whose answers the second argument takes.
    """

    def __init__(self, node: RaftLoop, files: SnapshotStore, dial: Dial, threads: Threads) -> None:
        self._loop = asyncio.get_running_loop()
        self._config, self._log, self._report = node.config, node.log, node.snapshot_sent
        self._files = files
        self._dial = dial
        self._threads = threads
        self._tasks: dict[int, tuple[int, asyncio.Task[None]]] = {}
        self.transfers: dict[int, Transfer] = {}  # What is sent now, by member.
        self._unfinished: dict[int, str] = {}
        files.pinned = self._unfinished.values()
        self._failures: dict[int, int] = {}
        # Index of the snapshot that a member was given last; for its user to forget.
        self.delivered: dict[int, int] = {}

    def send(self, message: Message) -> None:
        """Take a snapshot message of the core: transfer the file it speaks of, then report.

        One of a later term replaces a running transfer to the same member: the
        message of the earlier term would be refused, and the file continues where it was.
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
        """Transfer a file and report how that ended: until then the core sends nothing else."""
        to, index = message.to, message.snapshot.metadata.index
        try:
            try:
                why = await self._send(message)
            except Exception as error:
                why = str(error) or repr(error)
            if why:
                self._log.warning("snapshot not sent", to=to, reason=why)
                # Not at once again: the peer has just said no, or is gone.
                failures = self._failures[to] = min(self._failures.get(to, 0) + 1, _FAILURES_MAX)
                await asyncio.sleep(self._config.heartbeat * 2 ** (failures - 1))
            else:
                self._failures.pop(to, None)
                self._forget(to)
                self.delivered[to] = index
                self._log.info("snapshot sent", to=to, index=index)
        finally:
            mine = self._tasks.get(to)
            if mine is not None and mine[1] is asyncio.current_task():
                del self._tasks[to]
                self.transfers.pop(to, None)
        self._report(to, not why)

    async def _send(self, message: Message) -> str:
        """Send the file that a message speaks of; return why it failed, empty if it did not."""
        file = self._files.find(SnapshotManifest.decode(message.snapshot.data).id)
        if file is None:
            return "the file has been replaced by a newer one"
        self._unfinished[message.to] = file.id
        answers: _Answers = asyncio.Queue()
        dialer = await self._dial(
            message.to, lambda frame: answers.put_nowait(PeerFrame.FromString(frame))
        )
        dialer.closed.add_done_callback(lambda _: answers.put_nowait(None))
        transport = dialer.transport
        assert transport is not None
        transport.set_write_buffer_limits(high=BUFFERED_BYTES_MAX)
        with contextlib.ExitStack() as opened:
            opened.callback(dialer.abort)
            source = opened.enter_context(open_file(file.path))
            offer = SnapshotOffer(
                id=file.id,
                metadata=message.snapshot.metadata,
                size=file.size,
                sha256=file.sha256,
                term=message.term,
                message=message.SerializeToString(),
            )
            dialer.write(PeerFrame(offer=offer))
            answer = await self._answer(answers)
            if answer.HasField("resume"):
                transfer = Transfer(
                    file, self._loop.time(), answer.resume.offset, answer.resume.offset
                )
                self.transfers[message.to] = transfer
                await self._send_chunks(dialer, source, transfer, answers)
                self._failures.pop(message.to, None)
                answer = await self._answer(answers)
                while answer.HasField("resume"):
                    # It checks and installs, and says now and then that it lives.
                    answer = await self._answer(answers)
            if answer.done.ok:
                return ""
            if answer.done.code == Code.CORRUPT:
                await self._check(file)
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
            data = source.read(SEND_BYTES)
            if not data:
                raise OSError(f"{transfer.file.path} has become shorter")
            chunk = SnapshotChunk(offset=transfer.offset, data=data, crc32=zlib.crc32(data))
            dialer.write(PeerFrame(chunk=chunk))
            transfer.offset += len(data)
            await dialer.drain()
            if not answers.empty():
                return  # It says why it wants no more.
            rate = self._config.snapshot_rate
            if rate:
                # Time that was lost to a slow receiver is not made up for by a burst.
                due = max(due, self._loop.time() - SEND_BYTES / rate) + len(data) / rate
                await asyncio.sleep(due - self._loop.time())
            else:
                # Heartbeats and proposals have their turn between two chunks.
                await asyncio.sleep(0)

    async def _answer(self, answers: _Answers) -> PeerFrame:
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                answer = await answers.get()
        except TimeoutError:
            raise TimeoutError("it did not answer in time") from None
        if answer is None:
            raise ConnectionResetError("the peer closed the connection")
        return answer

    async def _check(self, file: SnapshotFile) -> None:
        """Remove the file if the damage that a receiver has found is in this node's copy."""

        def is_intact() -> bool:
            # Hashing releases the GIL; decoding the records would compete with the event loop.
            with open(file.path, "rb") as stream:
                return hashlib.file_digest(stream, "sha256").digest() == file.sha256

        if not await self._threads.run(is_intact):
            reason = "it does not match its SHA-256"
            self._log.error("snapshot damaged", file=str(file.path), reason=reason)
            self._files.remove(file)

    def _forget(self, to: int) -> None:
        if self._unfinished.pop(to, None) is not None:
            self._files.prune()

    def unfinished(self, to: int, at_least: int) -> SnapshotFile | None:
        """Return the file of a transfer to a member that broke off, if it reaches ``at_least``."""
        file = self._files.find(self._unfinished.get(to, ""))
        if file is None or file.header.index < at_least:
            self._forget(to)
            return None
        return file

    def forget(self, to: int) -> None:
        """Keep nothing for a member any more, unless a transfer to it is at work."""
        if to not in self._tasks:
            self.delivered.pop(to, None)
            self._forget(to)

    def forget_all(self) -> None:
        """Keep and send nothing more: another member leads, and sends its own."""
        self.close()
        self.delivered.clear()
        for to in list(self._unfinished):
            self._forget(to)

    @property
    def busy(self) -> bool:
        """Whether anything is being sent, or kept for a member."""
        return bool(self._tasks or self._unfinished or self.delivered)

    def in_flight(self, to: int) -> SnapshotFile | None:
        """Return the file that a member is being sent, or will be sent."""
        return self._files.find(self._unfinished.get(to, ""))

    def close(self) -> None:
        """End all transfers."""
        for _, task in list(self._tasks.values()):
            task.cancel()
