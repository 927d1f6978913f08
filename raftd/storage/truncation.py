"""Truncates a file of the database without changing a copy that shares it through a link.

The other name may be that of a backup, or of a running node's WAL.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftd.storage.data_dir import read_file
from raftwire._folders import sync_dir

_TEMPORARY: Final = "truncated.tmp"


def is_shared(file: Path) -> bool:
    """Return whether a file is a symbolic link, or has several hard links."""
    found = file.lstat()
    return stat.S_ISLNK(found.st_mode) or found.st_nlink > 1


def truncate(file: Path, size: int) -> None:
    """Durably make ``file`` end after ``size`` bytes. A shared one is replaced with a copy."""
    if is_shared(file):
        _replace(file, read_file(file)[:size])
        return
    with open(file, "r+b") as stream:
        stream.truncate(size)
        os.fsync(stream.fileno())


def remove_temporary(folder: Path) -> None:
    """Remove the copy that a killed process has left. Call this before `truncate`."""
    (folder / _TEMPORARY).unlink(missing_ok=True)


def _replace(file: Path, data: bytes) -> None:
    found, temporary = file.stat(), file.with_name(_TEMPORARY)
    try:
        with open(temporary, "xb") as stream:
            # Root may write here for a node of another user. A node may not be allowed either call.
            with suppress(OSError):
                os.fchmod(stream.fileno(), stat.S_IMODE(found.st_mode))
                os.fchown(stream.fileno(), found.st_uid, found.st_gid)
            stream.write(data)
            stream.flush()
            os.fsync(stream.fileno())
        temporary.replace(file)
    finally:
        remove_temporary(file.parent)
    sync_dir(file.parent)
