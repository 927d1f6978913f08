"""Receiving snapshots: chunks into a file, the file into the state not in force, then one switch.

Nothing that arrives changes the node before the whole file is here and its hash is right; then it
is staged beside the state in force, and the message that it belongs to goes to the core. Whatever
breaks off on the way leaves the old state whole.
"""

import asyncio
import zlib
from collections.abc import Callable
from functools import partial
from typing import Final, Literal

from google.protobuf.message import DecodeError

from raft.eraftpb import Message, MsgSnapshot
from raftd.consensus.flush import SETTLE_BYTES, Threads
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.failpoints import hit
from raftd.snapshot.files import SnapshotFile, SnapshotManifest, SnapshotStore, open_file
from raftd.snapshot.format import FAMILIES, SnapshotDamaged, SnapshotError, SnapshotRefused
from raftd.snapshot.install import Stager
from raftd.storage import keys
from raftd.storage.kvstore import StoreError
from raftd.transport.inbound import Connection, Session
from raftwire.errors import Code
from raftwire.limits import SNAPSHOT_BYTES_MAX
from raftwire.peer import PeerFrame
from raftwire.proto.peer_pb2 import SnapshotDone, SnapshotOffer, SnapshotResume

ALIVE_SECONDS: Final = 5.0
"""How often the sender hears that its file is being installed."""

_INSTALL_SECONDS: Final = 120.0


class Receiving:
    """Takes in snapshots, one at a time; calls ``installed`` after one has become the state."""

    def __init__(
        self,
        node: RaftLoop,
        replica: Replica,
        files: SnapshotStore,
        threads: Threads,
        installed: Callable[[], None],
    ) -> None:
        self._node = node
        self._replica, self._store, self._applier = replica, replica.store, replica.applier
        self._files = files
        self._threads = threads
        self._installed = installed
        self._session: SnapshotSession | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def busy(self) -> bool:
        """Whether a snapshot is being received or installed."""
        return self._session is not None

    def start(self, session: "SnapshotSession") -> asyncio.Task[None]:
        """Receive and install what comes over a new connection."""
        task = asyncio.create_task(self._run(session))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _run(self, session: "SnapshotSession") -> None:
        """Receive the file that is offered and install it; tell the sender what became of that."""
        try:
            manifest = _offered(session, (await session.next("offer")).offer)
            code, why = Code.SNAPSHOT_BUSY, self._admit(session, manifest)
            if not why:
                file = self._files.find(manifest.id)
                if file is None:
                    file = await self._received(session, manifest)
                else:
                    session.all_is_here(file.size)
                code, why = Code.INVALID_REQUEST, await self._install(session, file)
        except SnapshotError as error:
            damaged = isinstance(error, SnapshotDamaged)
            code, why = Code.CORRUPT if damaged else Code.INVALID_REQUEST, str(error)
        except OSError as error:
            code, why = Code.INTERNAL, f"cannot keep the snapshot: {error}"
        except Exception as error:
            code, why = Code.INTERNAL, f"cannot take the snapshot: {error!r}"
            if session.installing:
                self._node.fail(error)
        finally:
            session.alive.cancel()
            if self._session is session:
                self._session = None
        if not why:
            session.say()
            await self._give_back_space()
            return
        session.say(code, why)
        if session.installing:
            self._node.log.warning("snapshot not installed", reason=why)
        else:
            session.ignore_more()

    async def _give_back_space(self) -> None:
        """Compact the state that was replaced."""
        kv, former = self._store.kv, keys.epoch_range(1 - self._applier.epoch)
        try:
            for family in FAMILIES:
                await self._threads.run(partial(kv.compact, family, *former))
        except StoreError as error:
            self._node.fail(error)

    def _admit(self, session: "SnapshotSession", manifest: SnapshotManifest) -> str:
        """Give a session the right to receive; return why not, if not.

        A newer leader's offer, or a newer connection of the same one, takes the place of what was
        being received: the older may be of a sender that is gone.
        """
        former = self._session
        if former is not None:
            if former.installing:
                return "another snapshot is being installed"
            if former.peer_id != session.peer_id and former.message.term >= session.message.term:
                return "another snapshot is being received"
            former.lost()
            former.wire.hang_up()
        if manifest.size > SNAPSHOT_BYTES_MAX:
            return f"it has {manifest.size} bytes; the limit is {SNAPSHOT_BYTES_MAX}"
        # Once as a file, once in the database; what there is now goes only afterwards.
        needed = 2 * manifest.size + self._node.config.min_free_disk
        free = self._store.kv.free_bytes()
        if needed > free:
            return f"it takes {needed} bytes to install, and the disk has {free} free"
        self._session = session
        return ""

    async def _received(
        self, session: "SnapshotSession", manifest: SnapshotManifest
    ) -> SnapshotFile:
        """Return the offered file when all of it has come, and was checked."""
        # In a thread: what an earlier process received of it has to be read.
        receiver = await self._threads.run(lambda: self._files.receive(manifest))
        session.say_where(receiver.offset)
        unsettled = 0
        try:
            while not receiver.complete:
                chunk = (await session.next("chunk")).chunk
                if zlib.crc32(chunk.data) != chunk.crc32:
                    raise SnapshotDamaged("a chunk does not match its checksum")
                receiver.write(chunk.offset, chunk.data)
                hit("snapshot.chunk")
                unsettled += len(chunk.data)
                if unsettled >= SETTLE_BYTES:
                    unsettled = 0
                    await self._threads.run(receiver.settle)
            session.all_is_here(receiver.offset)
            file = await self._threads.run(receiver.finish)
        except OSError:
            self._files.drop(manifest.id)  # It cannot be written, so nothing of it is kept.
            raise
        self._files.add(file)
        return file

    async def _install(self, session: "SnapshotSession", file: SnapshotFile) -> str:
        """Stage a file, then hand its message to the core; return why that failed, if it did."""
        message = session.message
        metadata = message.snapshot.metadata
        hit("snapshot.received")
        if (file.header.index, file.header.term) != (metadata.index, metadata.term):
            return "the file is of another index or term than the message says"
        if self._node.raft.raft_log.committed >= metadata.index:
            # Caught up by other means meanwhile: the message alone tells the leader so.
            self._node.receive_snapshot(session.peer_id, message)
            return ""
        kv = self._store.kv
        with open_file(file.path) as stream:
            staged = Stager(kv, stream, self._store.identity, self._applier.epoch)
            await self._threads.in_steps(staged.step, stream, kv.sync)
        hit("snapshot.staged")
        self._replica.staged = staged
        self._node.receive_snapshot(session.peer_id, message)
        try:
            async with asyncio.timeout(_INSTALL_SECONDS):
                while self._replica.staged is staged:
                    await asyncio.sleep(0)
                    if not self._node.has_work:
                        break  # The core did not want it.
        finally:
            refused = self._replica.staged is staged
            if refused:
                self._replica.staged = None
        self._installed()
        return "it is not wanted any more" if refused else ""

    def close(self) -> None:
        """End what runs."""
        for task in list(self._tasks):
            task.cancel()


class SnapshotSession(Session):
    """The receiving end of one snapshot connection; `Receiving` has a task for each."""

    def __init__(self, receiving: Receiving, peer_id: int, wire: Connection) -> None:
        self.wire = wire
        self.peer_id = peer_id
        self.message = Message()  # The core's, which the file belongs to.
        self.installing = False  # Whether all of the file is here.
        self._ignores = False
        self._offset = 0
        self._frames: asyncio.Queue[PeerFrame] = asyncio.Queue()
        self.alive = asyncio.create_task(self._say_alive())
        self._task = receiving.start(self)

    def frame(self, frame: PeerFrame) -> bool:
        """Take a frame; no other is read until it was dealt with. False if none is due."""
        if not self._ignores:
            self._frames.put_nowait(frame)
            self.wire.pause()
        return not self.installing

    async def next(self, kind: Literal["offer", "chunk"]) -> PeerFrame:
        """Return the next frame of a kind; a correct sender sends no other now."""
        while True:
            if self._frames.empty():
                self.wire.resume()
            frame = await self._frames.get()
            if frame.HasField(kind):
                return frame
            self.wire.strike()

    def ignore_more(self) -> None:
        """Ignore what still comes, and notice when the sender closes the connection."""
        self._ignores = True
        self.wire.resume()

    def all_is_here(self, size: int) -> None:
        """Begin to install the file."""
        self.installing = True
        self.ignore_more()
        self.say_where(size)

    def lost(self) -> None:
        """The connection is gone; what has arrived is kept for the next attempt."""
        if not self.installing:
            self._task.cancel()

    # --- answering ----------------------------------------------------------------------------

    def say_where(self, offset: int) -> None:
        """Tell the sender how much of its file is here."""
        self._offset = offset
        self.wire.send(PeerFrame(resume=SnapshotResume(offset=offset)))

    async def _say_alive(self) -> None:
        while True:
            await asyncio.sleep(ALIVE_SECONDS)
            if self.installing:
                self.say_where(self._offset)

    def say(self, code: Code | None = None, error: str = "") -> None:
        """Tell the sender why it failed, or that its snapshot is the state now."""
        done = SnapshotDone(ok=code is None, code=code or "", error=error)
        self.wire.send(PeerFrame(done=done))


def _offered(session: SnapshotSession, offer: SnapshotOffer) -> SnapshotManifest:
    """Note an offer's message, and return the file that it speaks of."""
    message = session.message
    try:
        message.ParseFromString(offer.message)
        manifest = SnapshotManifest.decode(message.snapshot.data)
    except (DecodeError, SnapshotDamaged) as error:
        raise SnapshotRefused(f"the offer's message cannot be read: {error}") from None
    if message.msg_type != MsgSnapshot or message.from_ != session.peer_id:
        raise SnapshotRefused("the offer's message is not a snapshot message of its sender")
    if (manifest.id, manifest.size, manifest.sha256) != (offer.id, offer.size, offer.sha256):
        raise SnapshotRefused("the offer and its message speak of different files")
    return manifest
