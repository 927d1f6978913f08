"""Tells damage from I/O errors, and keeps the verdict that a data directory is damaged.

A damaged block is found only when it is read. Without the verdict, a supervisor would restart the
node, and it would vote and count as healthy until it read that block again.
"""

import contextlib
import errno
import json
import os
import time
from pathlib import Path
from typing import Final

from raftd.storage.data_dir import sync_dir, write_file
from raftd.storage.kvstore import ADD_AGAIN, UNREADABLE, CorruptionError

_VERDICT: Final = "damaged"

_SYSTEM_ERRORS: Final = tuple(
    os.strerror(number) for number in errno.errorcode if number != errno.ENOENT
)


def is_io_error(message: str) -> bool:
    """Return whether a message of RocksDB says that the system refused a call.

    RocksDB wraps some of these in "Corruption". A missing file is damage, not an I/O error.
    """
    start = message.find("IO error")
    if start < 0:
        return False
    cause = message[start:]
    if any(f": {words}" in cause for words in _SYSTEM_ERRORS):
        return True
    return start == 0 and os.strerror(errno.ENOENT) not in cause


def is_damage(message: str) -> bool:
    """Return whether a message of RocksDB about an open database reports changed or lost bytes."""
    return message.startswith(("Corruption", "IO error")) and not is_io_error(message)


def record_damage(data_dir: Path, what: str) -> None:
    """Keep a node from starting on ``data_dir`` until `clear_damage`. The first verdict stays.

    Never raises: the disk may accept no write, and the caller has the damage to report.
    """
    found_at = time.strftime("%Y-%m-%d %H:%M:%SZ", time.gmtime())
    with contextlib.suppress(OSError):
        if not _path(data_dir).exists():
            try:
                write_file(data_dir, _VERDICT, json.dumps({"what": what, "at": found_at}).encode())
            except OSError:
                _path(data_dir).touch(0o600)  # A full disk may still accept an empty file.


def record_failure(data_dir: Path, error: BaseException | None) -> None:
    """Record the damage that made a node fail, if that was the cause."""
    while error is not None and not isinstance(error, CorruptionError):
        error = error.__cause__
    if error is not None:
        record_damage(data_dir, error.what)


def recorded_damage(data_dir: Path) -> str:
    """Return when and where damage was found; empty if there is no verdict."""
    try:
        verdict = json.loads(_path(data_dir).read_bytes())
        return f"{verdict['at']}: {verdict['what']}"
    except FileNotFoundError:
        return ""
    except UNREADABLE:
        return "see the node's log"


def refuse_damaged(data_dir: Path) -> None:
    """Raise CorruptionError if there is a verdict."""
    if found := recorded_damage(data_dir):
        raise CorruptionError(
            f"the data in {data_dir} was found damaged ({found})",
            f"if the disk has been repaired, `raftctl offline check --data-dir {data_dir}` reads"
            f" all of it and clears this verdict; otherwise {ADD_AGAIN}",
        )


def clear_damage(data_dir: Path) -> None:
    """Remove the verdict, after all data was read without an error."""
    _path(data_dir).unlink(missing_ok=True)
    sync_dir(data_dir)


def _path(data_dir: Path) -> Path:
    return data_dir / f"{_VERDICT}.json"
