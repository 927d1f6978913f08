"""A node's data directory: who may use it, and the small files beside the database."""

import contextlib
import errno
import fcntl
import os
import stat
import weakref
from pathlib import Path
from typing import Final

from raftd.storage.kvstore import DataDirError, LockedError

DB_DIR: Final = "db"
LOCK_FILE: Final = "LOCK"
INITIALIZING: Final = "initializing"
"""Side file that exists from the creation of a database until its first contents are durable."""


class DirectoryLock:
    """The exclusive use of a data directory: an flock on its file LOCK, which names the holder.

    RocksDB has a lock of its own, but its error does not say who holds it.
    """

    def __init__(self, data_dir: Path) -> None:
        """Take the lock; LockedError if another process has it."""
        path = data_dir / LOCK_FILE
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.pread(self._fd, 32, 0).strip()
            os.close(self._fd)
            if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                raise
            pid = int(holder) if holder.isdigit() else None
            raise LockedError(str(data_dir), pid) from None
        _HELD.add(self)
        # The name is only for messages; on a full disk the lock must work without it.
        with contextlib.suppress(OSError):
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)

    def release(self) -> None:
        """Let the directory go. The file stays: removing it would let two holders in."""
        if self._fd >= 0:
            with contextlib.suppress(OSError):
                os.ftruncate(self._fd, 0)
            # A child that was just forked may still have the descriptor.
            fcntl.flock(self._fd, fcntl.LOCK_UN)
            self._close()

    def _close(self) -> None:
        _HELD.discard(self)
        fd, self._fd = self._fd, -1
        os.close(fd)


_HELD: Final[weakref.WeakSet[DirectoryLock]] = weakref.WeakSet()


def _forget_locks() -> None:
    """Close the locks in a forked child, which would otherwise hold them after its parent ends."""
    for lock in list(_HELD):
        lock._close()


os.register_at_fork(after_in_child=_forget_locks)


def check_data_dir(data_dir: Path) -> None:
    """Make sure that no other user can change a data directory.

    Modes that are too wide are corrected: Kubernetes widens them at each mount of a volume with
    fsGroup.
    """
    try:
        found = os.stat(data_dir)
    except FileNotFoundError:
        raise DataDirError(
            f"data directory {data_dir} does not exist: is it the right --data-dir, and is its disk"
            " mounted?"
        ) from None
    except OSError as error:
        raise DataDirError(
            f"data directory {data_dir} cannot be read: {error.strerror}; check the path and its"
            " permissions"
        ) from None
    if not stat.S_ISDIR(found.st_mode):
        raise DataDirError(f"{data_dir} is not a directory; give --data-dir one of this node's own")
    if found.st_mode & stat.S_ISVTX and any(data_dir.iterdir()):
        raise DataDirError(
            f"{data_dir} is shared by all users; give --data-dir one of this node's own"
        )
    own = found.st_uid == os.geteuid()
    if own and found.st_mode & 0o022:
        data_dir.chmod(0o700)
    # The root of a mounted volume belongs to root, who can change everything anyway.
    elif not own and (found.st_uid != 0 or found.st_mode & 0o002):
        raise DataDirError(
            f"data directory {data_dir} belongs to user {found.st_uid}, but this process runs as"
            f" user {os.geteuid()}; start raftd as user {found.st_uid}, for example with"
            f" systemctl, or: sudo -u '#{found.st_uid}' raftd ..."
        )
    if not os.access(data_dir, os.W_OK | os.X_OK):
        raise DataDirError(
            f"data directory {data_dir} is not writable for user {os.geteuid()}: its mode is"
            f" {stat.S_IMODE(found.st_mode):04o}, or its file system is mounted read-only"
        )


def is_initialized(data_dir: Path) -> bool:
    """Return whether a node's store was made here: a restart must open it, not create it.

    An unfinished creation counts as none. Any other trace of a store counts as one, so that a
    damaged store is opened, and refused with its reason, instead of being made again.
    """
    if (data_dir / f"{INITIALIZING}.json").exists():
        return False
    return (data_dir / "identity.json").exists() or (data_dir / DB_DIR).exists()


def write_file(directory: Path, name: str, data: bytes) -> None:
    """Replace ``<directory>/<name>.json``: temporary file, fsync, rename, fsync of the folder."""
    temporary = directory / f".{name}.tmp"
    fd = os.open(
        temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600
    )
    with open(fd, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(fd)
    temporary.replace(directory / f"{name}.json")
    sync_dir(directory)


def sync_dir(directory: Path) -> None:
    """Make durable which files are in ``directory``."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
