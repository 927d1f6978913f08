"""Checks that this user may use the files of a store, without opening them.

The check may run inside the node, where closing ``db/LOCK`` would release RocksDB's lock.
"""

import errno
import os
from pathlib import Path
from typing import Final

from raftd.storage.bounds import SIDE_BOUNDS
from raftd.storage.data_dir import DB_DIR, LOCK_FILE, access_error, exists
from raftd.storage.incomplete import SIDE_INCOMPLETE
from raftd.storage.refused import SIDE_REFUSED
from raftd.storage.rocksdb_opening import ROCKSDICT_FILE
from raftd.storage.sync_mark import SYNC_MARK_FILE
from raftd.storage.wal_verdict import EVIDENCE

_WRITTEN: Final = (LOCK_FILE, SYNC_MARK_FILE, f".{SIDE_BOUNDS}.tmp", DB_DIR)
_WRITTEN_IN_DB: Final = ("LOCK", ROCKSDICT_FILE)
"""Every start changes these in place. A WAL file or a manifest is changed only if it is torn."""

_READ: Final = (*EVIDENCE, f"{SIDE_INCOMPLETE}.json", f"{SIDE_REFUSED}.json")
_READ_IN_DB: Final = ("CURRENT", "IDENTITY")
_NUMBERED_IN_DB: Final = ("MANIFEST-*", "[0-9]*.log", "[0-9]*.sst")


def check_access_for_new(data_dir: Path) -> None:
    """Raise OSError if a new store could not replace the remains of an unfinished one."""
    if os.path.islink(lock := data_dir / LOCK_FILE):  # It is opened with O_NOFOLLOW.
        raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(lock))
    for name in _WRITTEN:
        _require(data_dir / name, os.R_OK | os.W_OK)


def check_access(data_dir: Path) -> None:
    """Raise OSError if a start could not read or write a file that it needs."""
    check_access_for_new(data_dir)
    for name in _WRITTEN_IN_DB:
        _require(data_dir / DB_DIR / name, os.R_OK | os.W_OK)
    for name in _READ:
        _require(data_dir / name, os.R_OK)
    for name in _READ_IN_DB:  # `glob` would skip a link of this name that cannot be followed.
        _require(data_dir / DB_DIR / name, os.R_OK)
    for pattern in _NUMBERED_IN_DB:
        for file in (data_dir / DB_DIR).glob(pattern):
            _require(file, os.R_OK)


def _require(path: Path, mode: int) -> None:
    # A running node creates and deletes files, so a refusal counts only for one that stays.
    if exists(path) and not os.access(path, mode) and exists(path):
        raise access_error(path)
