"""Makes the names of files and folders durable, for the daemon and for raftctl."""

import errno
import os
from pathlib import Path
from typing import Final

_NOT_POSSIBLE: Final = (errno.EACCES, errno.EPERM, errno.EROFS, errno.EINVAL, errno.ENOTSUP)


def sync_dir(directory: Path) -> None:
    """Fsync a directory, making file creations, renames and deletions durable."""
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def sync_parents(path: Path) -> None:
    """Fsync the folders above ``path``, up to its mount point, as far as this user can.

    Any of them may just have been made or moved, also by the operator or by a killed process.
    """
    path = Path(os.path.realpath(path))
    while path != path.parent and not os.path.ismount(path):
        path = path.parent
        try:
            sync_dir(path)
        except OSError as error:
            if error.errno not in _NOT_POSSIBLE:
                raise
