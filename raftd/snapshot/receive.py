"""Receives snapshots: downloads the file, stages it, then switches to it in one batch.

Nothing changes until the whole file has arrived and its hash is verified. It is then staged beside
the active state, and its Raft message is handed to the core. A failure at any point leaves the old
state intact.
"""

import asyncio
import zlib
from collections.abc import Callable
from functools import partial
from typing import Final, Literal

from raft.eraftpb import Message, MsgSnapshot
from raftd.consensus.flush import SETTLE_BYTES, Threads
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.duties.witnesses import Witnesses
from raftd.failpoints import hit
from raftd.snapshot.files import (
    PartialDownload,
    SnapshotFile,
    SnapshotManifest,
    SnapshotStore,
    open_file,
)
from raftd.snapshot.format import FAMILIES, SnapshotDamaged, SnapshotError, SnapshotRefused
from raftd.snapshot.install import Stager, clear_stage
from raftd.snapshot.preload import preloaded
from raftd.snapshot.repair import Copy, Repair
from raftd.storage import keys
from raftd.storage.kvstore import StoreError
from raftd.storage.standing import ANY_MEMBER
from raftd.transport.inbound import Connection, Session
from raftwire.errors import AdminError, Code
from raftwire.limits import MEMBERS_MAX, SNAPSHOT_BYTES_MAX
from raftwire.peer import PeerFrame
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.peer_pb2 import SnapshotDone, SnapshotOffer, SnapshotResume

ALIVE_SECONDS: Final = 5.0
"""Interval of keepalives to the sender while its file is being installed."""

_INSTALL_SECONDS: Final = 120.0


class Receiver:
    """Receives snapshots, one at a time.

    It calls ``received`` with the id of each file whose last chunk has arrived, and ``installed``
    after each installation.
    """

    def __init__(
        self,
        node: RaftLoop,
        replica: Replica,
        files: SnapshotStore,
        witnesses: Witnesses,
        repair: Repair,
        threads: Threads,
        received: Callable[[str], None],
        installed: Callable[[], None],
    ) -> None:
        self._node = node
        self._replica, self._store, self._applier = replica, replica.store, replica.applier
        self._files = files
        self._witnesses, self._repair = witnesses, repair
        self._threads = threads
        self._received, self._installed = received, installed
        self._session: SnapshotSession | None = None
        self._opening: asyncio.Task[PartialDownload] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def busy(self) -> bool:
        """Whether a snapshot is being received or installed."""
        return self._session is not None or self._opening is not None

    def is_occupied(self) -> bool:
        """Return whether any snapshot is being installed, or the present leader's received."""
        session = self._session
        if session is None:
            return False
        is_current = not session.repairs and session.message.term >= self._node.raft.term
        return session.installing or is_current

    def end_obsolete(self) -> None:
        """End a leader's download once this node has caught up by the log.

        No offer will replace it, and a proxy may keep a connection open that its sender has lost.
        """
        session = self._session
        if session is None or session.repairs or session.installing:
            return
        if session.message.snapshot.metadata.index <= self._applier.index:
            session.lost()
            # The sender would take a closed connection for a failure. A dead one's times out.
            session.send_result(None, "")
            session.discard_frames()

    def drop_obsolete_parts(self) -> None:
        """Delete the partial files that this node has passed, unless a transfer may use one.

        The end of a transfer calls this too, because an idle cluster applies no further entry.
        """
        # A repair takes a snapshot of an applied index.
        if not self.busy and not self._node.cluster.outvoted_at:
            self._files.drop_obsolete_parts(self._applier.index)

    def start(self, session: "SnapshotSession") -> asyncio.Task[None]:
        """Start the task that serves a new snapshot connection."""
        task = asyncio.create_task(self._run(session))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _run(self, session: "SnapshotSession") -> None:
        """Receive and install the offered file, and report the outcome to the sender."""
        # Not earlier: a task that is cancelled before its first step runs no `finally`.
        keepalive = asyncio.create_task(session.send_keepalives())
        try:
            manifest = _parse_offer(session, (await session.next("offer")).offer)
            session.wire.may_idle = True
            if not session.repairs and not self._has_entries(session):
                await self._displace_repair()
            code, reason = Code.SNAPSHOT_BUSY, ""
            if self._has_entries(session):
                self._node.cluster.sync.snapshot_accepted(self._node.id)
                self._node.receive_snapshot(session.peer_id, session.message)
            elif not (reason := self._admit(session, manifest)):
                file = self._files.find(manifest.id)
                if file is None:
                    file = await self._download(session, manifest)
                else:
                    session.begin_install(file.size)
                code, reason = Code.INVALID_REQUEST, await self._install(session, file)
        except SnapshotError as error:
            damaged = isinstance(error, SnapshotDamaged)
            code, reason = Code.CORRUPT if damaged else Code.INVALID_REQUEST, str(error)
            self._note_failure(session, reason)
        except AdminError as error:
            code, reason = Code.INTERNAL, f"cannot save the differing state first: {error.message}"
            self._note_failure(session, reason, error.hint)
        except OSError as error:
            code, reason = Code.INTERNAL, f"cannot keep the snapshot: {error}"
            self._note_failure(session, reason)
        except Exception as error:
            code, reason = Code.INTERNAL, f"cannot take the snapshot: {error!r}"
            if session.installing:
                self._node.fail(error)
        finally:
            keepalive.cancel()
            session.wire.may_idle = False
            if self._session is session:
                self._session = None
                self.drop_obsolete_parts()
        session.send_result(code if reason else None, reason)
        session.discard_frames()
        if session.installing:
            if reason:
                self._node.log.warning("snapshot not installed", reason=reason)
            await self._free_inactive_epoch(staged=bool(reason))

    async def _free_inactive_epoch(self, *, staged: bool) -> None:
        """Free the space of the state that was replaced, or of a ``staged`` one that was refused.

        Otherwise the next snapshot could be refused for lack of that space.
        """
        if self._node.failed:
            return  # A switch of the epochs may be half done. The next start cleans up.
        kv, epoch = self._store.kv, self._applier.epoch
        try:
            if staged and not clear_stage(kv, epoch):
                return
            for family in FAMILIES:
                await self._threads.run(partial(kv.compact, family, *keys.epoch_range(1 - epoch)))
        except StoreError as error:
            self._node.fail(error)

    async def _displace_repair(self) -> None:
        """End a repair's wait for entries: a leader that sends a snapshot no longer has them."""
        waiting, node = self._session, self._node
        if waiting is not None and waiting.repairs and waiting.installing:
            waiting.displaced = True
            await node.until(lambda: self._session is not waiting, node.loop.time() + ALIVE_SECONDS)

    def _admit(self, session: "SnapshotSession", manifest: SnapshotManifest) -> str:
        """Make ``session`` the active transfer; return the reason if it is refused.

        An offer from a newer leader, or a new connection from the same one, replaces a running
        download, whose sender may be gone. One for a repair replaces any but the present leader's.
        """
        if session.peer_id in self._witnesses.outvoted():
            return f"node {session.peer_id} is outvoted"
        if session.repairs and session.peer_id != self._repair.awaits:
            return "this node has not asked for it"
        previous = self._session
        if previous is not None:
            if previous.installing:
                return "another snapshot is being installed"
            if session.repairs:
                replaces = not self.is_occupied()
            else:
                is_newer = session.message.term > previous.message.term
                replaces = is_newer or session.peer_id == previous.peer_id
            if not replaces:
                return "another snapshot is being received"
            previous.lost()
            previous.wire.hang_up()
        if reason := self._check_size(session, manifest):
            return reason
        self._node.cluster.sync.snapshot_accepted(self._node.id)
        self._session = session
        return ""

    def _has_entries(self, session: "SnapshotSession") -> bool:
        """Return whether the core would ignore the file, because this node has its entries.

        The leader may have missed the acknowledgements. The core's reply to the message tells it.
        """
        last, log = session.message.snapshot.metadata, self._node.raft.raft_log
        return not session.repairs and (
            last.index <= log.committed or log.match_term(last.index, last.term)
        )

    def _check_size(self, session: "SnapshotSession", manifest: SnapshotManifest) -> str:
        """Return why a snapshot is too large to install; empty if it is not."""
        if manifest.size > SNAPSHOT_BYTES_MAX:
            return self._note_failure(
                session,
                f"it has {manifest.size} bytes; the limit is {SNAPSHOT_BYTES_MAX}",
                "delete data, so that the next snapshot is smaller",
            )
        # The file and the staged records both need space before the old state is deleted.
        needed = 2 * manifest.size + self._node.config.min_free_disk
        needed -= self._files.bytes_present(manifest.id)
        free = self._store.kv.free_bytes()
        if needed > free:
            return self._note_failure(
                session,
                f"it takes {needed} bytes to install, and the disk has {free} free",
                "free space on that disk, or lower --min-free-disk",
            )
        return ""

    def _note_failure(self, session: "SnapshotSession", reason: str, advice: str = "") -> str:
        """Make the reason why a needed snapshot is not installed known to health, and return it.

        It counts as a refusal of writes until the next offer or commit. Neither need come to a node
        that stores the log without the snapshot, and the refusal itself may prevent a commit.
        """
        if not (session.repairs or self._has_entries(session)):
            self._node.cluster.sync.snapshot_failed(self._node.id, reason, advice)
        return reason

    async def _open_part(self, manifest: SnapshotManifest) -> PartialDownload:
        """Open the partial file in a thread, because resuming has to hash it."""
        # The thread of a cancelled transfer goes on, and would truncate the file under this one.
        while self._opening is not None:
            await asyncio.wait([self._opening])
        receive = partial(self._files.receive, manifest)
        self._opening = opening = asyncio.create_task(self._threads.run(receive))
        opening.add_done_callback(self._opened)
        await asyncio.wait([opening])
        return opening.result()

    def _opened(self, task: "asyncio.Task[PartialDownload]") -> None:
        self._opening = None
        if not task.cancelled():
            task.exception()  # Or asyncio would log it if the transfer has ended.
        self.drop_obsolete_parts()

    async def _download(
        self, session: "SnapshotSession", manifest: SnapshotManifest
    ) -> SnapshotFile:
        """Download the offered file and verify it."""
        unsynced = 0
        try:
            receiver = await self._open_part(manifest)
            session.send_offset(receiver.offset)
            while not receiver.complete:
                chunk = (await session.next("chunk")).chunk
                if zlib.crc32(chunk.data) != chunk.crc32:
                    raise SnapshotDamaged("a chunk does not match its checksum")
                receiver.write(chunk.offset, chunk.data)
                hit("snapshot.chunk")
                unsynced += len(chunk.data)
                if unsynced >= SETTLE_BYTES:
                    unsynced = 0
                    await self._threads.run(receiver.settle)
            session.begin_install(receiver.offset)
            # Durable before the file has its name, or a restart could take it for the node's own.
            self._received(manifest.id)
            await self._threads.run(self._store.kv.sync)
            file = await self._threads.run(receiver.finish)
        except OSError:
            self._files.drop(manifest.id)  # The disk may be full, or the part unreadable.
            raise
        self._received(file.id)  # It comes from the contents, and may not be the announced one.
        self._files.add(file)
        return file

    async def _install(self, session: "SnapshotSession", file: SnapshotFile) -> str:
        """Stage a file and hand its message to the core; return the reason if that fails."""
        message = session.message
        metadata = message.snapshot.metadata
        hit("snapshot.received")
        if (file.header.index, file.header.term) != (metadata.index, metadata.term):
            return "the file is of another index or term than the message says"
        if self._has_entries(session):  # They have arrived during the download.
            self._node.receive_snapshot(session.peer_id, message)
            return ""
        kv = self._store.kv
        try:
            with open_file(file.path) as stream:
                staged = Stager(kv, stream, self._store.identity, self._applier.epoch)
                await self._threads.in_steps(staged.step, stream, kv.sync)
        except SnapshotDamaged:
            self._files.discard(file)  # Or every later offer would find this copy and fail again.
            raise
        except OSError, SnapshotRefused:  # A damaged header can look like a foreign one.
            await self._files.remove_if_damaged(file, self._threads.run)
            raise
        hit("snapshot.staged")
        if not session.repairs:
            await self._repair.save_if_different()
        applier = self._applier
        machines = {
            "" if hosted is applier.default else name: hosted.machine
            for name, hosted in applier.hosted.items()
        }
        async with preloaded(kv, 1 - applier.epoch, machines, applier.deadline_loader):
            if session.peer_id in self._witnesses.outvoted():
                return f"node {session.peer_id} is outvoted"
            copy = Copy(staged, session.sources, self._witnesses)
            if session.repairs:
                return await self._repair.switch_to(copy, file, lambda: session.displaced)
            return await self._switch_to(copy, session)

    async def _switch_to(self, staged: Copy, session: "SnapshotSession") -> str:
        """Hand a staged snapshot to the core; return the reason if it is not installed."""
        self._replica.staged = staged
        self._node.receive_snapshot(session.peer_id, session.message)
        try:
            async with asyncio.timeout(_INSTALL_SECONDS):
                while self._replica.staged is staged:
                    await asyncio.sleep(0)
                    if not self._node.has_work:
                        break  # The core ignored the snapshot.
        finally:
            refused = self._replica.staged is staged
            if refused:
                self._replica.staged = None
        self._installed()
        return "it is not wanted any more" if refused else ""

    def close(self) -> None:
        """Cancel all transfers."""
        for task in (*self._tasks, self._opening):
            if task is not None:
                task.cancel()


class SnapshotSession(Session):
    """The receiving end of one snapshot connection; `Receiver` has a task for each."""

    def __init__(self, receiver: Receiver, peer_id: int, wire: Connection) -> None:
        self.wire = wire
        self.peer_id = peer_id
        self.message = Message()  # The Raft message that refers to the file.
        self.sources = [ANY_MEMBER]  # The members that its state goes back to.
        self.repairs = False  # This node has asked for it; see `raftd.snapshot.repair`.
        self.installing = False  # True once the whole file has arrived.
        self.displaced = False  # It is for a repair, and a leader's snapshot waits.
        self._discarding = False
        self._offset = 0
        self._frames: asyncio.Queue[PeerFrame] = asyncio.Queue()
        self._task = receiver.start(self)

    def frame(self, frame: PeerFrame) -> bool:
        """Queue a frame, and pause reading until it is handled. False: no frame was expected."""
        if frame.echo:
            return True
        if not self._discarding:
            self._frames.put_nowait(frame)
            self.wire.pause()
        return not self.installing

    async def next(self, kind: Literal["offer", "chunk"]) -> PeerFrame:
        """Return the next frame of ``kind``. Any other frame counts as a protocol violation."""
        while True:
            if self._frames.empty():
                self.wire.resume()
            frame = await self._frames.get()
            if frame.HasField(kind):
                return frame
            self.wire.strike()

    def discard_frames(self) -> None:
        """Discard further frames, but keep reading to notice when the connection closes."""
        self._discarding = True
        self.wire.resume()

    def begin_install(self, size: int) -> None:
        """Mark the download as complete, and tell the sender."""
        self.installing = True
        self.discard_frames()
        self.send_offset(size)

    def lost(self) -> None:
        """Handle a closed connection. The partial file is kept for the next attempt."""
        if not self.installing:
            self._task.cancel()

    # --- replies ------------------------------------------------------------------------------

    def send_offset(self, offset: int) -> None:
        """Tell the sender how many bytes have arrived."""
        self._offset = offset
        self.wire.send(PeerFrame(resume=SnapshotResume(offset=offset)))

    async def send_keepalives(self) -> None:
        """Tell the sender that its file is still being installed, until this is cancelled."""
        while True:
            await asyncio.sleep(ALIVE_SECONDS)
            if self.installing:
                self.send_offset(self._offset)

    def send_result(self, code: Code | None, error: str) -> None:
        """Send the final result: success, or an error code with its reason."""
        done = SnapshotDone(ok=code is None, code=code or "", error=error)
        self.wire.send(PeerFrame(done=done))


def _parse_offer(session: SnapshotSession, offer: SnapshotOffer) -> SnapshotManifest:
    """Validate an offer, store its Raft message in ``session``, and return its manifest."""
    message = session.message
    try:
        message.ParseFromString(offer.message)
        manifest = SnapshotManifest.decode(message.snapshot.data)
    except (*PARSE_ERRORS, SnapshotDamaged) as error:
        raise SnapshotRefused(f"the offer's message cannot be read: {error}") from None
    if message.msg_type != MsgSnapshot or message.from_ != session.peer_id:
        raise SnapshotRefused("the offer's message is not a snapshot message of its sender")
    if (manifest.id, manifest.size, manifest.sha256) != (offer.id, offer.size, offer.sha256):
        raise SnapshotRefused("the offer and its message name different files")
    session.sources, session.repairs = offer.sources[:MEMBERS_MAX] or session.sources, offer.repair
    return manifest
