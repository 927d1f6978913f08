"""Leaves the files that root's commands create usable by the node, which runs as another user."""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from raftd.storage.data_dir import LOCK_FILE


def become_owner(data_dir: Path) -> None:
    """If run as root, switch to the owner of the directory, or of the nearest one above it."""
    if os.geteuid() != 0:
        return
    path = data_dir.absolute()
    found = next(p for p in (path, *path.parents) if p.exists()).stat()
    if found.st_uid != 0:
        os.setgroups([])
        os.setgid(found.st_gid)
        os.setuid(found.st_uid)


@contextmanager
def sharing_new_files(data_dir: Path) -> Iterator[None]:
    """Give the files that root creates meanwhile to the group that may write to ``data_dir``.

    The root of a mounted volume belongs to root, and the node uses it through its group. Nothing
    there tells the node's user, so a command cannot switch to it.
    """
    if os.geteuid() != 0 or not _is_volume_of_a_group(data_dir):
        yield
        return
    before = {identity for identity, _, _ in _files_of_root(data_dir)}
    try:
        yield
    finally:
        # A command creates nothing without the lock, so new files elsewhere are not its own.
        if (data_dir / LOCK_FILE).exists():
            group = data_dir.stat().st_gid
            for identity, folder, name in _files_of_root(data_dir):
                if identity not in before:
                    _share(folder, name, group)


def _is_volume_of_a_group(path: Path) -> bool:
    if not os.path.isdir(path):
        return False
    found = path.stat()
    is_for_all_users = found.st_mode & stat.S_ISVTX  # Such as /tmp.
    return found.st_uid == 0 and bool(found.st_mode & stat.S_IWGRP) and not is_for_all_users


def _files_of_root(directory: Path) -> Iterator[tuple[tuple[str, int, int], int, str]]:
    """Yield root's files and folders: path, group and mode; the open folder; the name in it.

    A file that replaces a shared one differs from it in its mode. No link is followed.
    """
    for path, folders, files, folder in os.fwalk(directory.resolve()):
        for name in (*folders, *files):
            try:
                found = os.stat(name, dir_fd=folder, follow_symlinks=False)
            except FileNotFoundError:  # A running node has deleted it.
                continue
            if found.st_uid == 0 and stat.S_IFMT(found.st_mode) in (stat.S_IFREG, stat.S_IFDIR):
                yield (os.path.join(path, name), found.st_gid, found.st_mode), folder, name


def _share(folder: int, name: str, group: int) -> None:
    """Give a group the owner's rights to a file or folder."""
    with suppress(FileNotFoundError):
        fd = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
        try:
            mode = stat.S_IMODE(os.fstat(fd).st_mode)
            os.fchown(fd, -1, group)
            os.fchmod(fd, mode | (mode & stat.S_IRWXU) >> 3)
            os.fsync(fd)
        finally:
            os.close(fd)
