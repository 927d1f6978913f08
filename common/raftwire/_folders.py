"""Makes the names of files and folders durable, for the daemon and for raftctl."""

import errno
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_NOT_POSSIBLE: Final = (errno.EACCES, errno.EPERM, errno.EROFS, errno.EINVAL, errno.ENOTSUP)
_NOT_VISIBLE: Final = (errno.ENOENT, errno.ENOTDIR)
"""A link in /proc or the working directory may name a folder that this process cannot see."""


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
    So may a symbolic link on the way.
    """
    for folder in dict.fromkeys(_folders_above(path.absolute(), set())):
        try:
            sync_dir(folder)
        except OSError as error:
            if error.errno not in (*_NOT_POSSIBLE, *_NOT_VISIBLE):
                raise


def _folders_above(path: Path, links: set[Path]) -> Iterator[Path]:
    is_below_mount = True
    for each in (path, *path.parents):
        if os.path.islink(each) and each not in links:
            links.add(each)
            is_below_mount = True
            yield from _folders_above(each.parent / each.readlink(), links)
        elif os.path.ismount(each):
            is_below_mount = False
        if is_below_mount:
            yield each.parent
