"""A node's data directory: its lock, its permissions, and the small files beside the database."""

import contextlib
import errno
import fcntl
import os
import stat
import sys
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from raftd.storage.group_volume import is_group_volume, share_with_group
from raftd.storage.host_faults import explain
from raftd.storage.kvstore import DataDirError, LockedError, StoreReadError
from raftwire._folders import sync_dir

DB_DIR: Final = "db"
LOCK_FILE: Final = "LOCK"
INITIALIZING: Final = "initializing"
"""Side file that exists from the creation of a database until its first contents are durable."""
MIGRATION_DIR: Final = "db.migration"
REPLACED_DB: Final = f"{MIGRATION_DIR}/replaced"
"""Where a migration puts the old database, just before the converted one takes its place."""
_NO_LINKED_DB: Final = "a new database cannot be created behind a link, so remove it for a new node"
_NAME_BYTES_MAX: Final = 255
"""More than the path of any file inside a data directory adds to that of the directory."""


class Folders(NamedTuple):
    """Where an open store writes. The path in the settings may lead elsewhere by now."""

    data_dir: Path
    db: Path

    def changed_link(self, data_dir: Path) -> tuple[Path, Path] | None:
        """Return a path of ``data_dir`` that no longer leads to its folder, and that folder."""
        for path, folder in (data_dir, self.data_dir), (data_dir / DB_DIR, self.db):
            if not leads_to(path, folder):
                return path, folder
        return None


class DirectoryLock:
    """An exclusive flock on a data directory's LOCK file, which contains the holder's pid.

    RocksDB has its own lock, but its error does not name the holder.
    """

    def __init__(self, data_dir: Path) -> None:
        """Take the lock; LockedError if another process has it."""
        path = data_dir / LOCK_FILE
        self._db_fd = -1
        self._db_lock_file: Path | None = None
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        share_with_group(data_dir, LOCK_FILE)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            holder = os.pread(self._fd, 32, 0).strip()
            os.close(self._fd)
            if error.errno not in (errno.EWOULDBLOCK, errno.EACCES):
                raise
            pid = int(holder) if holder.isdigit() else None
            raise LockedError(str(data_dir), pid) from None
        _HELD[id(self)] = self
        # The pid is only for error messages. On a full disk the lock must work without it.
        with contextlib.suppress(OSError):
            os.ftruncate(self._fd, 0)
            os.pwrite(self._fd, f"{os.getpid()}\n".encode(), 0)

    def add_database(self, data_dir: Path) -> None:
        """Lock the folder ``db`` too, which another directory may reach by a link or a mount.

        RocksDB's lock comes too late: by then, the write that a running node is making would have
        been dropped as a torn tail. Nor does it keep out a second node of the same process.
        """
        self._db_lock_file = (data_dir / DB_DIR).resolve() / LOCK_FILE
        if any(self._shares_database(other) for other in _held() if other is not self):
            raise LockedError(str(data_dir / DB_DIR), None)
        self._db_fd = os.open(data_dir / DB_DIR, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(self._db_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise LockedError(str(data_dir / DB_DIR), None) from None
        except OSError:
            pass  # Not every file system can lock a folder.

    def require_database(self, data_dir: Path, db_path: Path) -> None:
        """Raise DataDirError unless ``db_path`` is the folder that `add_database` has locked."""
        if not os.path.samestat(os.fstat(self._db_fd), db_path.stat()):
            raise DataDirError(
                f"{data_dir / DB_DIR} was replaced while it was being opened; check that it leads"
                " to this node's newest database, then try again"
            )

    def _shares_database(self, other: "DirectoryLock") -> bool:
        """Compare RocksDB's lock files without opening them, which would release this process's."""
        if self._db_lock_file is None or other._db_lock_file is None:
            return False
        try:
            return self._db_lock_file.samefile(other._db_lock_file)
        except OSError:
            return False

    def release(self) -> None:
        """Release the lock. The file stays, because deleting it could admit two holders."""
        if self._fd >= 0:
            with contextlib.suppress(OSError):
                os.ftruncate(self._fd, 0)
            # Unlock explicitly: a child that was just forked may still share the descriptor.
            if self._db_fd >= 0:
                with contextlib.suppress(OSError):
                    fcntl.flock(self._db_fd, fcntl.LOCK_UN)
            fcntl.flock(self._fd, fcntl.LOCK_UN)
            self._close()

    def _close(self) -> None:
        _HELD.pop(id(self), None)
        if self._db_fd >= 0:
            os.close(self._db_fd)
            self._db_fd = -1
        fd, self._fd = self._fd, -1
        os.close(fd)


_HELD: Final[weakref.WeakValueDictionary[int, DirectoryLock]] = weakref.WeakValueDictionary()


def _held() -> list[DirectoryLock]:
    """Return this process's locks. Unlike iterating, this is safe while other threads take some."""
    return [lock for reference in _HELD.valuerefs() if (lock := reference()) is not None]


def forget_locks() -> None:
    """Close the locks in a forked child, which would otherwise hold them after its parent ends."""
    for lock in _held():
        lock._close()


os.register_at_fork(after_in_child=forget_locks)


def check_name(data_dir: Path) -> None:
    """Raise DataDirError if rocksdict, which encodes paths as UTF-8, would miss the directory.

    `check_data_dir` includes this. Call it alone for a directory that is missing or only read.
    """
    name = str(data_dir)
    if not name.isascii() and sys.getfilesystemencoding() != "utf-8":
        raise DataDirError(
            f"the path of data directory {name!a} needs a locale with UTF-8: set PYTHONUTF8=1"
        )
    try:
        name.encode()
    except UnicodeEncodeError:
        raise DataDirError(
            f"the path of data directory {name!a} is not UTF-8: rename it, or give --data-dir a"
            " symbolic link to it"
        ) from None


def without_links(folder: Path) -> Path:
    """Return the real path of a folder; ``folder`` if it is missing, or that path is unusable.

    A writer opens and deletes files by their paths for as long as it runs. If a symbolic link on
    the way changed, as in a deployment, it would spread them over two directories and damage both.
    """
    with contextlib.suppress(OSError, DataDirError):
        real = Path(os.path.realpath(folder))
        check_name(real)
        has_room = len(os.fsencode(real)) + _NAME_BYTES_MAX < os.pathconf(folder, "PC_PATH_MAX")
        # The text of a link in /proc may name a folder of another mount namespace.
        if has_room and real.samefile(folder):
            return real
    return folder


def leads_to(path: Path, folder: Path) -> bool:
    """Return whether two paths name one folder, by links or mounts. It may be missing."""
    try:
        return os.path.realpath(path) == os.path.realpath(folder) or path.samefile(folder)
    except OSError:
        return False


def check_data_dir(data_dir: Path, *, correct_mode: bool = True) -> None:
    """Raise DataDirError unless the directory is usable and safe from other users.

    A mode that is too permissive is no error, because Kubernetes widens it whenever it mounts a
    volume with fsGroup. It is corrected unless ``correct_mode`` is false. But the group of a
    directory of root's keeps its rights, since a node may be running there; see `close_to_group`.
    """
    check_name(data_dir)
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
        ) from error
    if not stat.S_ISDIR(found.st_mode):
        raise DataDirError(f"{data_dir} is not a directory; give --data-dir one of this node's own")
    if found.st_mode & stat.S_ISVTX and any(data_dir.iterdir()):
        if is_initialized(data_dir):  # In another directory it would have no data.
            raise DataDirError(
                f"data directory {data_dir} has the sticky bit, like one that all users share; if"
                " only this node uses it, run chmod o-w,-t on it; otherwise move the node's files"
                " to a directory of its own"
            )
        raise DataDirError(
            f"{data_dir} is shared by all users; give --data-dir one of this node's own"
        )
    if found.st_uid == os.geteuid():
        if correct_mode:
            _restrict_mode(data_dir, found)
    elif found.st_uid == 0 and found.st_mode & (stat.S_IWOTH | stat.S_ISVTX):
        flaw = "every user may write to it" if found.st_mode & stat.S_IWOTH else "it is sticky"
        advice = "make it writable for the node's group alone (chgrp, chmod g+rwx,o-w,-t)"
        if not is_initialized(data_dir):  # Otherwise the node would start without its data.
            advice += ", or give --data-dir a new directory in it"
        raise DataDirError(f"data directory {data_dir} belongs to root, and {flaw}; {advice}")
    # The root of a mounted volume belongs to root, who can change everything anyway.
    elif found.st_uid != 0:
        raise DataDirError(
            f"data directory {data_dir} belongs to user {found.st_uid}, but this process runs as"
            f" user {os.geteuid()}; start raftd as user {found.st_uid}, for example with"
            f" systemctl, or: sudo -u '#{found.st_uid}' raftd ..."
        )
    if not os.access(data_dir, os.W_OK | os.X_OK):
        cause = access_error(data_dir)
        raise DataDirError(
            f"data directory {data_dir} (mode {stat.S_IMODE(found.st_mode):04o}) is not writable"
            f" for user {os.geteuid()}: {explain(cause).text}; {explain(cause).advice}"
        ) from cause


def _restrict_mode(data_dir: Path, found: os.stat_result) -> None:
    """Close a directory to other users. With a sticky bit, the next start would refuse it."""
    if not is_group_volume(found):
        if found.st_mode & (stat.S_ISVTX | stat.S_IWGRP | stat.S_IWOTH):
            data_dir.chmod(0o700)
    elif found.st_mode & (stat.S_ISVTX | stat.S_IWOTH):
        data_dir.chmod(found.st_mode & (stat.S_ISGID | stat.S_IRWXU | stat.S_IRWXG))


def access_error(path: Path) -> OSError:
    """Return the error for a path that `os.access` has refused."""
    number = errno.EROFS if os.statvfs(path).f_flag & os.ST_RDONLY else errno.EACCES
    return OSError(number, os.strerror(number), str(path))


def close_to_group(data_dir: Path) -> None:
    """Make a directory of this user private. Only the node that has locked it may do so."""
    found = data_dir.stat()
    if found.st_uid == os.geteuid() and found.st_mode & stat.S_IWGRP:
        data_dir.chmod(0o700)


def exists(path: Path) -> bool:
    """Return whether a file exists; OSError if that cannot be told.

    `Path.exists` takes a file that may not be seen for a missing one.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def broken_link(path: Path) -> str:
    """Describe a symbolic link whose target is missing; empty for any other path."""
    if not os.path.islink(path) or exists(path):
        return ""
    return f"{path} is a link to {path.readlink()}, which does not exist"


def dead_link(path: Path) -> Path | None:
    """Return the symbolic link on the way to a path that cannot be followed, for any reason."""
    way = (path, *path.parents)
    return next((each for each in way if os.path.islink(each) and not os.path.exists(each)), None)


def require_link_targets(data_dir: Path) -> None:
    """Raise DataDirError if ``db``, or a folder above it, links to a disk that may be unmounted.

    The database is then not known to be lost, and no new one may take its place.
    """
    db_path = data_dir / DB_DIR
    problem = "".join(map(broken_link, (db_path, *db_path.parents)))  # At most one is visible.
    advice = (
        "mount its disk, or correct the link; if that disk is lost for good, replace the node or"
        " restore a backup, in another data directory"
    )
    if os.path.islink(db_path):
        if os.path.isdir(db_path) and set(os.listdir(db_path)) <= {"lost+found"}:
            problem = f"{db_path} is a link to {db_path.readlink()}, which is empty"
        if not exists(data_dir / "identity.json"):
            advice += f"; {_NO_LINKED_DB}"
    if problem:
        raise DataDirError(f"{problem}; {advice}")


def refuse_linked_db(data_dir: Path) -> None:
    """Raise DataDirError if a new database would have to replace a link."""
    if os.path.islink(data_dir / DB_DIR):
        raise DataDirError(f"{data_dir / DB_DIR} is a link; {_NO_LINKED_DB}")


def is_initialized(data_dir: Path) -> bool:
    """Return whether the directory has a store, which must be opened rather than created.

    An unfinished creation does not count. Any other trace of a store does, so that a damaged store
    is reported instead of being overwritten.
    """
    if exists(data_dir / f"{INITIALIZING}.json"):
        return os.path.exists(data_dir / REPLACED_DB)  # An earlier release overlooked that.
    return any(exists(data_dir / name) for name in ("identity.json", DB_DIR, REPLACED_DB))


def is_open(data_dir: Path) -> bool:
    """Return whether another process has the database open for writing. Takes no lock.

    Never call it in such a process: closing the file would release RocksDB's lock.
    """
    try:
        fd = os.open(data_dir / DB_DIR / "LOCK", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return False
    try:
        os.lockf(fd, os.F_TEST, 0)
    except OSError:
        return True
    finally:
        os.close(fd)
    return False


@contextlib.contextmanager
def io_errors(data_dir: Path) -> Iterator[None]:
    """Raise StoreReadError if a system call fails while a data directory is opened."""
    try:
        yield
    except OSError as error:
        raise cannot_open(data_dir, error) from error


def cannot_open(path: Path, error: BaseException) -> StoreReadError:
    """Return the error for data that cannot be opened because a system call failed."""
    fault = explain(error)
    return StoreReadError(
        f"the data in {path} cannot be opened: {fault.text} ({error}); the data may well be"
        f" intact; {fault.advice}, then start the node again or repeat the command"
    )


def ensure_folder(path: Path) -> None:
    """Create a folder in a data directory, unless it is there."""
    try:
        path.mkdir(mode=0o700, exist_ok=True)
    except FileExistsError:
        path.stat()  # For a link that cannot be followed, this raises the real reason.
        raise


def bytes_in(directory: Path) -> int:
    """Return the total size of the files below ``directory``."""
    total = 0
    for folder, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(OSError):  # RocksDB deletes files in the background.
                total += os.stat(os.path.join(folder, name)).st_size
    return total


def read_file(path: Path) -> bytes:
    """Return the contents of a file. Unlike with `Path.read_bytes`, every OSError names it."""
    try:
        return path.read_bytes()
    except OSError as error:
        error.filename = str(path)
        raise


def write_file(directory: Path, name: str, data: bytes) -> None:
    """Replace ``<directory>/<name>.json``: temporary file, fsync, rename, fsync of the folder."""
    temporary = directory / f".{name}.tmp"
    fd = os.open(
        temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600
    )
    with open(fd, "wb") as file:
        share_with_group(directory, temporary.name)
        file.write(data)
        file.flush()
        os.fsync(fd)
    temporary.replace(directory / f"{name}.json")
    sync_dir(directory)
