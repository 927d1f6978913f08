"""A node's snapshot directory: complete files, and partial downloads."""

import contextlib
import errno
import hashlib
import json
import os
import re
import threading
from collections.abc import Awaitable, Callable, Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final

from raft.eraftpb import Snapshot
from raftd.failpoints import hit
from raftd.snapshot.format import (
    SnapshotDamaged,
    SnapshotError,
    SnapshotHeader,
    SnapshotRefused,
    StreamReader,
)
from raftd.storage.data_dir import broken_link, ensure_folder, exists, io_errors
from raftd.storage.kvstore import UNREADABLE, StoreReadError
from raftwire._folders import sync_dir
from raftwire.limits import MIB

SNAPSHOTS_DIR: Final = "snapshots"
SUFFIX: Final = ".raftsnap"
PART: Final = ".part"
_FORMER: Final = ".former"
_ID: Final = re.compile(r"[0-9]{1,20}-[0-9]{1,20}-[0-9a-f]{16}")
_HASH_SUFFIX_DIGITS: Final = 48
"""Number of hash digits that follow the id in a file's name. With the whole hash in the name, a
node need not read its snapshots at start.
"""

_INLINE_BYTES_MAX: Final = 4 * MIB
"""Larger files are freed in a thread: deleting a gigabyte can block for most of a second."""


def _close_file(stream: BinaryIO) -> None:
    """Close a file. If that frees a large deleted file, do it in a thread."""
    # Some file systems have no status of a deleted file, and a thread may fail to start.
    with contextlib.suppress(OSError, RuntimeError):
        found = os.fstat(stream.fileno())
        if not found.st_nlink and found.st_size > _INLINE_BYTES_MAX:
            threading.Thread(target=stream.close, name="unlink", daemon=True).start()
            return
    stream.close()


@contextlib.contextmanager
def open_file(path: Path) -> Iterator[BinaryIO]:
    """Open a snapshot file, which may be removed while it is read."""
    stream = open(path, "rb")  # noqa: SIM115  (closed below)
    try:
        yield stream
    finally:
        _close_file(stream)


def remove_file(path: Path) -> None:
    """Delete a file if it exists, without blocking while its blocks are freed."""
    with contextlib.ExitStack() as held:
        # Hold it open: the blocks are freed only when the last descriptor is closed.
        with contextlib.suppress(OSError):
            held.enter_context(open_file(path))
        path.unlink(missing_ok=True)


class OffsetMismatch(SnapshotError):
    """A chunk does not start at the end of the partial file, which is at ``expected``."""

    def __init__(self, expected: int, got: int) -> None:
        super().__init__(
            f"a chunk at offset {got} does not follow the {expected} bytes that are here; send from"
            f" {expected} on"
        )
        self.expected = expected


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """A complete snapshot file. Its id (index, term, hash prefix) identifies its contents."""

    id: str
    path: Path
    size: int
    sha256: bytes
    header: SnapshotHeader

    def is_intact(self) -> bool:
        """Return whether the file matches its hash; OSError if it cannot be read. Blocks."""
        # Hashing releases the GIL; decoding the records would compete with the event loop.
        with open(self.path, "rb") as stream:
            return hashlib.file_digest(stream, "sha256").digest() == self.sha256

    def message(self) -> Snapshot:
        """Return the Raft Snapshot message for this file; its data is a `SnapshotManifest`."""
        manifest = {"id": self.id, "size": self.size, "sha256": self.sha256.hex()}
        data = json.dumps(manifest, sort_keys=True).encode()
        return Snapshot(data=data, metadata=self.header.metadata())


@dataclass(frozen=True, slots=True)
class SnapshotManifest:
    """Identifies a snapshot file. Raft's Snapshot message carries this instead of the state."""

    id: str
    size: int
    sha256: bytes

    @classmethod
    def decode(cls, data: bytes) -> "SnapshotManifest":
        """Parse the data of ``SnapshotFile.message``; raise SnapshotDamaged if it is invalid."""
        try:
            values = json.loads(data)
            found = cls(str(values["id"]), int(values["size"]), bytes.fromhex(values["sha256"]))
        except UNREADABLE as error:
            raise SnapshotDamaged(f"the snapshot's manifest cannot be read ({error})") from error
        check_id(found.id)
        if len(found.sha256) != 32 or found.size < 0:
            raise SnapshotDamaged("the snapshot's manifest is not complete")
        return found


def check_id(snapshot_id: str) -> None:
    """Raise SnapshotRefused if an id is malformed. Ids become part of file names."""
    if not _ID.fullmatch(snapshot_id):
        raise SnapshotRefused(f"{snapshot_id[:80]!r} is not the id of a snapshot")


def index_of(snapshot_id: str) -> int:
    """Return the log index in a snapshot's id."""
    return int(snapshot_id.partition("-")[0])


SHORTAGES: Final = {errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS, errno.EAGAIN}
"""Errors of the process or the host. A new file may cure any other."""


def _is_gone(path: Path) -> bool:
    """Return whether a file was deleted. Any other error is left to the code that opens it."""
    try:
        path.stat()
    except OSError as error:
        return error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
    return False


class PartialFile:
    """A snapshot file that is being written, under a temporary name."""

    def __init__(self, path: Path, offset: int = 0) -> None:
        """Open the file for writing at ``offset``, and truncate it there."""
        ensure_folder(path.parent)
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        os.ftruncate(fd, offset)
        self.path = path
        self.stream = os.fdopen(fd, "wb", buffering=256 * 1024)
        self.stream.seek(offset)

    def settle(self) -> None:
        """Sync the data written so far, to keep the final fsync short. Blocks."""
        self.stream.flush()
        os.fdatasync(self.stream.fileno())

    def complete_as(self, sha256: bytes, header: SnapshotHeader) -> SnapshotFile:
        """Sync the file, then give it its final name, which marks it as complete. Blocks."""
        self.stream.flush()
        os.fsync(self.stream.fileno())
        size = os.fstat(self.stream.fileno()).st_size
        self.stream.close()
        name = f"{header.index}-{header.term}-{sha256.hex()}"
        path = self.path.with_name(name + SUFFIX)
        hit("snapshot.rename")
        self.path.replace(path)
        hit("snapshot.renamed")
        sync_dir(path.parent)
        sync_dir(path.parent.parent)  # The folder may be new, also from a killed process.
        return SnapshotFile(name[:-_HASH_SUFFIX_DIGITS], path, size, sha256, header)

    def abort(self) -> None:
        """Close and remove the file."""
        # On a full disk, close() fails to flush the buffer but still closes the descriptor.
        with contextlib.suppress(OSError):
            self.stream.close()
        remove_file(self.path)


class PartialDownload(PartialFile):
    """Receives a snapshot file chunk by chunk. An interrupted transfer resumes at ``offset``.

    That also works after a restart, because the id identifies the file's contents.
    """

    def __init__(self, directory: Path, manifest: SnapshotManifest) -> None:
        """Start a download, or resume a partial one. Blocks while hashing the existing part."""
        self.manifest = manifest
        path = directory / (manifest.id + PART)
        # Bytes received so far.
        self.offset = self._rehash(path)
        super().__init__(path, self.offset)

    def _rehash(self, path: Path) -> int:
        with contextlib.suppress(FileNotFoundError), open(path, "rb") as stream:
            self._hash = hashlib.file_digest(stream, "sha256")
            if stream.tell() <= self.manifest.size:
                return stream.tell()
        self._hash = hashlib.sha256()
        return 0

    @property
    def complete(self) -> bool:
        """Whether all bytes have arrived, so that ``finish`` can be called."""
        return self.offset == self.manifest.size

    def write(self, offset: int, data: bytes) -> None:
        """Append a chunk; raise OffsetMismatch if misplaced, SnapshotDamaged if too long."""
        if offset != self.offset:
            raise OffsetMismatch(self.offset, offset)
        if offset + len(data) > self.manifest.size:
            raise SnapshotDamaged(
                f"the snapshot {self.manifest.id} was announced with {self.manifest.size} bytes,"
                f" but {offset + len(data)} were sent; the transfer is given up"
            )
        self.stream.write(data)
        # Chunks are large, so buffering gains nothing, and a kill would lose the buffer.
        self.stream.flush()
        self._hash.update(data)
        self.offset += len(data)

    def finish(self) -> SnapshotFile:
        """Verify and rename the file. If it is damaged, delete it and raise SnapshotDamaged."""
        try:
            if not self.complete:
                raise SnapshotDamaged(
                    f"the snapshot {self.manifest.id} ends after {self.offset} of"
                    f" {self.manifest.size} bytes; send the rest"
                )
            if self._hash.digest() != self.manifest.sha256:
                raise SnapshotDamaged(
                    f"the snapshot {self.manifest.id} arrived with another SHA-256 than announced;"
                    " send it again"
                )
            with open(self.path, "rb") as stream:
                header = StreamReader(stream).header
        except BaseException:
            self.abort()
            raise
        return self.complete_as(self.manifest.sha256, header)


class SnapshotStore:
    """The directory of a node's snapshot files.

    Args:
        directory: ``<data_dir>/snapshots``; created with mode 0700 if missing. Unfinished local
            snapshots are deleted. Partial downloads are kept, so that they can be resumed.
        keep: Number of complete snapshots to keep; at least 1.
        cluster_id: Ignore files of other clusters; empty accepts all.
    """

    def __init__(self, directory: str | Path, keep: int = 2, cluster_id: bytes = b"") -> None:
        self.directory = Path(directory)
        self.keep = keep
        self._cluster_id = cluster_id
        with io_errors(self.directory):
            check_folder(self.directory)
            ensure_folder(self.directory)
            paths = sorted(self.directory.iterdir())
        self._receiver: PartialDownload | None = None
        self._files: dict[str, SnapshotFile] = {}
        self.pinned: Collection[str] = ()  # Ids that `prune` must keep.
        self.for_repair: dict[int, str] = {}  # More of them, by the member that is being repaired.
        self.is_own: Callable[[SnapshotFile], bool] = lambda file: True
        """Returns whether a file is of this node's state; `latest` returns no other."""
        self.on_damaged: Callable[[SnapshotFile, str], None] = lambda file, reason: None
        """Called for each file that `remove_damaged` deletes."""
        self.on_unreadable: Callable[[SnapshotFile, OSError], None] = lambda file, error: None
        """Called for each file that is deleted because it cannot be opened or read."""
        self.on_undeletable: Callable[[OSError], None] = lambda error: None
        """Called for each file that is of no more use, but cannot be deleted."""
        # Unreadable files. They are left in place for the operator.
        self.damaged: list[Path] = []
        # Ids of partial downloads.
        self._parts: set[str] = set()
        for path in paths:
            if path.suffix == ".tmp" or (path.suffix == PART and not _ID.fullmatch(path.stem)):
                with contextlib.suppress(OSError):  # It only takes space.
                    path.unlink()
            elif path.suffix == PART:
                self._parts.add(path.stem)
            elif path.suffix == SUFFIX:
                try:
                    file = load(path)
                except SnapshotDamaged, ValueError:
                    self.damaged.append(path)
                    continue
                except SnapshotRefused, OSError:
                    continue  # From a later release, or unreadable now; it can be replaced.
                if cluster_id in (b"", file.header.cluster_id):
                    self._files[file.id] = file

    def add(self, file: SnapshotFile) -> None:
        """Register a complete file, and prune old ones."""
        self._files[file.id] = file
        self._parts.discard(file.id)
        self.prune(added=file)  # That of a repair may be older than the node's own.

    def prune(self, added: SnapshotFile | None = None) -> None:
        """Delete all but the newest ``keep`` snapshots, the pinned ones and the ``added`` one."""
        files = self.list()
        # Received files may be newer, and must not displace the one that is to be kept as a backup.
        own = next(filter(self.is_own, files), None)
        pinned = {*self.pinned, *self.for_repair.values()}
        for file in files[max(self.keep, 1) :]:
            if file.id not in pinned and file is not own and file is not added:
                hit("snapshot.prune")
                try:
                    self.remove(file)
                except OSError as error:
                    self.on_undeletable(error)

    def remove(self, file: SnapshotFile) -> None:
        """Delete a complete snapshot. A sender that has it open can still read it."""
        remove_file(file.path)
        self._files.pop(file.id, None)

    def remove_all_but(self, kept: SnapshotFile) -> None:
        """Delete the other snapshots durably, or raise OSError. A restart would find them again."""
        # A thread may be renaming an unfinished one, so list the complete ones only afterwards.
        for path in sorted(self.directory.iterdir()):
            if path.suffix == ".tmp":
                try:
                    remove_file(path)
                except OSError as error:  # Then it cannot be renamed either, and no start uses it.
                    self.on_undeletable(error)
        found = filter(self._may_be_used, self.directory.iterdir())
        for path in sorted({*found, *(file.path for file in self.list())} - {kept.path}):
            remove_file(path)
        sync_dir(self.directory)

    def _may_be_used(self, path: Path) -> bool:
        """Return whether a later start may take a file for one of this cluster's snapshots."""
        try:
            return path.suffix == SUFFIX and self._cluster_id in (b"", load(path).header.cluster_id)
        except SnapshotDamaged, ValueError:
            return False
        except SnapshotRefused, OSError:
            return True

    def discard(self, file: SnapshotFile) -> None:
        """Stop using a snapshot that cannot be read back, and delete it if possible."""
        self._files.pop(file.id, None)
        try:
            remove_file(file.path)
        except OSError as error:
            self.on_undeletable(error)

    def remove_damaged(
        self, file: SnapshotFile, reason: str = "it does not match its SHA-256"
    ) -> None:
        """Report and delete a damaged snapshot, so that the next attempt creates a new one."""
        self.on_damaged(file, reason)
        self.discard(file)

    async def remove_if_damaged(
        self, file: SnapshotFile, in_thread: Callable[[Callable[[], bool]], Awaitable[bool]]
    ) -> None:
        """Verify a snapshot, and delete it unless it is accessible and intact."""
        try:
            is_intact = await in_thread(file.is_intact)
        except OSError as error:
            if not self._remove_if_inaccessible(file, error):
                raise
        else:
            if not is_intact:
                self.remove_damaged(file)

    @contextlib.contextmanager
    def open(self, file: SnapshotFile) -> Iterator[BinaryIO]:
        """Open a snapshot; if it is inaccessible, delete it and raise OSError."""
        with contextlib.ExitStack() as opened:
            try:
                stream = opened.enter_context(open_file(file.path))
            except OSError as error:
                self._remove_if_inaccessible(file, error)
                raise
            yield stream

    def _remove_if_inaccessible(self, file: SnapshotFile, error: OSError) -> bool:
        """Delete a snapshot if the error is its own; return whether it is."""
        if error.errno in SHORTAGES:
            return False
        if error.errno != errno.ENOENT:
            self.on_unreadable(file, error)
        self.discard(file)
        return True

    def read_chunk(self, file: SnapshotFile, stream: BinaryIO, size: int) -> bytes:
        """Read up to ``size`` more bytes; if they are lost, delete the file and raise OSError."""
        try:
            if data := stream.read(size):
                return data
        except OSError as error:
            self._remove_if_inaccessible(file, error)
            raise OSError(f"{file.path} cannot be read: {error.strerror or error}") from error
        reason = "it has become shorter"
        self.remove_damaged(file, reason)
        raise OSError(f"{file.path} is damaged: {reason}")

    def list(self) -> list[SnapshotFile]:
        """Return the complete snapshots, newest first."""
        # An operator may have deleted a file to free space. A new one is created when needed.
        self._files = {name: file for name, file in self._files.items() if not _is_gone(file.path)}
        return sorted(
            self._files.values(),
            key=lambda file: (file.header.index, file.header.term, file.header.created_ms),
            reverse=True,
        )

    def latest(self, at_least: int = 0) -> SnapshotFile | None:
        """Return the newest snapshot in the current layout, unless it ends before ``at_least``."""
        current = (file for file in self.list() if file.header.log_time_ms is None)
        newest = next(filter(self.is_own, current), None)
        return newest if newest is not None and newest.header.index >= at_least else None

    def find(self, snapshot_id: str) -> SnapshotFile | None:
        """Return the complete snapshot with this id."""
        return next((file for file in self.list() if file.id == snapshot_id), None)

    def confirm_gone(self, snapshot_id: str) -> bool:
        """Return whether the directory has no file with this id, even after a power loss."""
        try:
            # `list` omits files that could not be read, synced or deleted.
            for path in self.directory.iterdir():
                if path.name.startswith(snapshot_id) and path.suffix == SUFFIX:
                    return False
            sync_dir(self.directory)
        except OSError:
            return False
        return True

    def receive(self, manifest: SnapshotManifest) -> PartialDownload:
        """Return the receiver for a file, resuming an interrupted transfer if there is one.

        Partial downloads of other snapshots are deleted. Blocks while hashing the existing part.

        Raises:
            SnapshotRefused: The id is malformed.
            OSError: The file cannot be created or read.
        """
        check_id(manifest.id)
        known = self._receiver
        if known is not None and not known.stream.closed:
            if known.manifest == manifest:
                return known
            known.abort()
        for snapshot_id in self._parts - {manifest.id}:
            self.drop(snapshot_id)
        self._parts.add(manifest.id)
        self._receiver = PartialDownload(self.directory, manifest)
        return self._receiver

    def bytes_present(self, snapshot_id: str) -> int:
        """Return the bytes that receiving a snapshot reuses or frees: its file, and all parts."""
        file = self.find(snapshot_id)
        return self.partial_bytes() if file is None else file.size

    def partial_bytes(self) -> int:
        """Return the size of the partial downloads, except those that could not be deleted."""
        total = 0
        for snapshot_id in self._parts.copy():
            with contextlib.suppress(FileNotFoundError):  # A worker thread may delete it.
                total += (self.directory / (snapshot_id + PART)).stat().st_size
        return total

    def drop(self, snapshot_id: str) -> None:
        """Cancel a transfer and delete its partial download."""
        self._parts.discard(snapshot_id)
        if self._receiver is not None and self._receiver.manifest.id == snapshot_id:
            self._receiver.abort()
            self._receiver = None
        remove_file(self.directory / (snapshot_id + PART))

    def drop_obsolete_parts(self, applied: int) -> None:
        """Delete partial downloads of obsolete snapshots.

        Once a node has applied a snapshot's index, it answers a leader's offer without the file.
        """
        for snapshot_id in list(self._parts):
            if index_of(snapshot_id) <= applied:
                try:
                    self.drop(snapshot_id)
                except OSError as error:
                    self.on_undeletable(error)


def check_folder(folder: Path) -> None:
    """Raise StoreReadError if something else is in the place of the folder for snapshots."""
    if problem := broken_link(folder):
        raise StoreReadError(
            f"{problem}; mount its disk, or correct the link; if that disk is lost for good, remove"
            " the link: the node makes new snapshots"
        )
    if exists(folder) and not folder.is_dir():
        raise StoreReadError(f"{folder} is not a folder; move it out of the data directory")


def files_in(data_dir: Path, suffix: str = SUFFIX) -> list[Path]:
    """Return the complete snapshot files in a data directory."""
    folder = data_dir / SNAPSHOTS_DIR
    # Not `glob`, which takes a folder that may not be read for an empty one.
    files = folder.iterdir() if exists(folder) else ()
    return sorted(file for file in files if file.suffix == suffix)


def keep_as_former(path: Path) -> Path:
    """Rename a snapshot durably, so that no node uses or deletes it; return the new path."""
    kept = path.rename(path.with_name(path.name + _FORMER))
    sync_dir(path.parent)
    return kept


def set_aside(data_dir: Path, cluster_id: bytes, after: int = 0) -> list[Path]:
    """Rename the snapshots beyond an index before a new database is filled; return the new paths.

    They may be the last copy of a lost database. The node would take them for received files of
    another state, and delete them. They stay in their folder, which may be on another disk.
    """
    kept = []
    with io_errors(data_dir):
        for path in files_in(data_dir):
            try:
                header = load(path).header
            except SnapshotError, ValueError:
                continue  # The node does not use it; it may be a backup under another name.
            except OSError:
                pass  # A later start may be able to read it.
            else:
                if header.cluster_id != cluster_id or header.index <= after:
                    continue
            kept.append(keep_as_former(path))
    return kept


def set_aside_all(data_dir: Path, cluster_id: bytes) -> list[Path]:
    """Rename all snapshots that may be of a cluster; return them and those renamed earlier."""

    def may_belong(path: Path) -> bool:
        if not _ID.match(path.name):
            return False
        try:
            with open(path, "rb") as stream:
                return StreamReader(stream).header.cluster_id == cluster_id
        except SnapshotError, OSError:
            return True

    with io_errors(data_dir):
        for path in filter(may_belong, files_in(data_dir)):
            keep_as_former(path)
        return list(filter(may_belong, files_in(data_dir, _FORMER)))


def load(path: Path) -> SnapshotFile:
    """Read the header of an existing file. Its records are verified when it is used."""
    # Release 0.1a named a file by its id alone.
    has_hash = not _ID.fullmatch(path.stem)
    snapshot_id = path.stem[:-_HASH_SUFFIX_DIGITS] if has_hash else path.stem
    if not _ID.fullmatch(snapshot_id):
        raise SnapshotDamaged(f"{path.name[:80]!r} is not the name of a snapshot")
    with open(path, "rb") as stream:
        header = StreamReader(stream).header
        size = stream.seek(0, os.SEEK_END)
        if has_hash:
            sha256 = bytes.fromhex(path.stem.rpartition("-")[2])
        else:
            stream.seek(0)
            sha256 = hashlib.file_digest(stream, "sha256").digest()
    return SnapshotFile(snapshot_id, path, size, sha256, header)
