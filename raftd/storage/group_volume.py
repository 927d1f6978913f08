"""Keeps the files that root writes usable by a node that has its data directory through a group.

The root of a mounted volume belongs to root, and nothing there tells the node's user. So root's
commands cannot switch to that user; they give their files to the group instead.
"""

import os
import stat
from contextlib import ExitStack, suppress
from pathlib import Path


def is_group_volume(found: os.stat_result) -> bool:
    """Return whether a folder belongs to root, and a node may use it through its group."""
    return found.st_uid == 0 and bool(found.st_mode & stat.S_IWGRP)


def share_with_group(data_dir: Path, *names: str) -> None:
    """Give the group that may write to root's ``data_dir`` these files, or folders of files.

    Does nothing in any other directory, or for another user than root. A failure must not hide the
    outcome of a command, so it is ignored: the node names the file that it cannot use.
    """
    if os.geteuid() != 0:
        return
    with suppress(OSError):
        found = data_dir.stat()
        if is_group_volume(found):
            for name in names:
                _share(str(data_dir / name), None, found.st_gid)


def _share(name: str, folder: int | None, group: int) -> None:
    """Share a file, or a folder in the data directory with its files. No link is followed."""
    with suppress(OSError), ExitStack() as cleanup:
        fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
        cleanup.callback(os.close, fd)
        found = os.fstat(fd)
        if stat.S_ISDIR(found.st_mode) and folder is None:
            for file in os.listdir(fd):
                _share(file, fd, group)
        elif not stat.S_ISREG(found.st_mode):
            return
        mode = found.st_mode | (found.st_mode & stat.S_IRWXU) >> 3
        if found.st_uid == 0 and (found.st_gid, found.st_mode) != (group, mode):
            os.fchown(fd, -1, group)
            os.fchmod(fd, stat.S_IMODE(mode))
            os.fsync(fd)
