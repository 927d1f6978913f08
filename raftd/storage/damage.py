"""Distinguishes corruption from I/O errors, and marks a data directory as damaged.

A damaged block is noticed only when it is read. Without the marker, a supervisor would restart the
node, which would vote and count as healthy until it read that block again.
"""

import contextlib
import errno
import json
import os
import re
import shlex
import time
from pathlib import Path
from typing import Final

from raftd.storage.data_dir import read_file, write_file
from raftd.storage.kvstore import UNREADABLE, UNUSABLE, CorruptionError
from raftwire._folders import sync_dir
from raftwire.errors import in_lines

_MARKER: Final = "damaged"

_SYSTEM_ERRORS: Final = tuple(
    os.strerror(number) for number in errno.errorcode if number != errno.ENOENT
)

_ROCKSDICT_ERROR: Final = re.compile(r"\(os error (\d+)\)")
"""How rocksdict reports a failed call of its own, on the small file that it keeps in a database."""


def is_io_error(message: str) -> bool:
    """Return whether a RocksDB error message reports a failed system call.

    RocksDB wraps some of these in "Corruption". A missing file is damage, not an I/O error.
    """
    if own := _ROCKSDICT_ERROR.search(message):
        return int(own[1]) != errno.ENOENT
    start = message.find("IO error")
    if start < 0:
        return False
    cause = message[start:]
    if any(f": {text}" in cause for text in _SYSTEM_ERRORS):
        return True
    return start == 0 and os.strerror(errno.ENOENT) not in cause


def is_damage(message: str) -> bool:
    """Return whether an error message from an open RocksDB reports corrupted or missing data."""
    return message.startswith(("Corruption", "IO error")) and not is_io_error(message)


def record_damage(data_dir: Path, what: str) -> None:
    """Block starts on ``data_dir`` until `clear_damage`. An existing marker is kept.

    Never raises: the disk may refuse all writes, and the caller must still report the damage.
    """
    found_at = time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime())
    with contextlib.suppress(OSError):
        if not _path(data_dir).exists():
            try:
                write_file(data_dir, _MARKER, json.dumps({"what": what, "at": found_at}).encode())
            except OSError:
                _path(data_dir).touch(0o600)  # A full disk may still accept an empty file.


def record_failure(data_dir: Path, error: BaseException | None) -> None:
    """Mark the directory as damaged if ``error`` was caused by corruption."""
    while error is not None and not isinstance(error, CorruptionError):
        error = error.__cause__
    if error is not None:
        record_damage(data_dir, error.what)


def recorded_damage(data_dir: Path) -> str:
    """Return when and where damage was found; empty if there is no marker."""
    try:
        marker = json.loads(read_file(_path(data_dir)))
        return f"{marker['at']}: {marker['what']}"
    except FileNotFoundError:
        return ""
    except UNREADABLE:
        return "see the node's log"


def refuse_damaged(data_dir: Path) -> None:
    """Raise CorruptionError if the directory is marked as damaged."""
    if found := recorded_damage(data_dir):
        raise CorruptionError(
            f"the data in {data_dir} was found damaged ({found})",
            in_lines(
                "if the disk has been repaired, `raftctl offline check --data-dir"
                f" {shlex.quote(str(data_dir))}`"
                " reads all of it and clears this verdict",
                UNUSABLE,
            ),
        )


def clear_damage(data_dir: Path) -> None:
    """Remove the marker, after all data has been read without an error."""
    _path(data_dir).unlink(missing_ok=True)
    sync_dir(data_dir)


def _path(data_dir: Path) -> Path:
    return data_dir / f"{_MARKER}.json"
