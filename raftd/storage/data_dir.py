"""A node's data directory: its lock, its permissions, and the small files beside the database."""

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
    """An exclusive flock on a data directory's LOCK file, which contains the holder's pid.

    RocksDB has its own lock, but its error does not name the holder.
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
        # The pid is only for error messages. On a full disk the lock must work without it.
        with contextlib.suppress(OSError):
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)

    def release(self) -> None:
        """Release the lock. The file stays, because deleting it could admit two holders."""
        if self._fd >= 0:
            with contextlib.suppress(OSError):
                os.ftruncate(self._fd, 0)
            # Unlock explicitly: a child that was just forked may still share the descriptor.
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
    """Raise DataDirError unless the directory is usable and safe from other users.

    A mode that is too permissive is corrected, because Kubernetes widens it whenever it mounts a
    volume with fsGroup.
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
    """Return whether the directory has a store, which must be opened rather than created.

    An unfinished creation does not count. Any other trace of a store does, so that a damaged store
    is reported instead of being overwritten.
    """
    if (data_dir / f"{INITIALIZING}.json").exists():
        return False
    return (data_dir / "identity.json").exists() or (data_dir / DB_DIR).exists()


def bytes_in(directory: Path) -> int:
    """Return the total size of the files below ``directory``."""
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(OSError):  # RocksDB deletes files in the background.
                total += os.stat(os.path.join(folder, name)).st_size
    return total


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
    """Fsync a directory, making file creations, renames and deletions durable."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
