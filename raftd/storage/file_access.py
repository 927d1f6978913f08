"""Checks that this user may use the files of a store, without opening them.

The check may run inside the node, where closing ``db/LOCK`` would release RocksDB's lock.
"""

import os
from pathlib import Path
from typing import Final

from raftd.storage.data_dir import DB_DIR, LOCK_FILE, access_error
from raftd.storage.incomplete import SIDE_INCOMPLETE
from raftd.storage.refused import SIDE_REFUSED
from raftd.storage.rocksdb_opening import ROCKSDICT_FILE
from raftd.storage.sync_mark import SYNC_MARK_FILE
from raftd.storage.wal_verdict import EVIDENCE

_WRITTEN: Final = (
    LOCK_FILE,
    SYNC_MARK_FILE,
    DB_DIR,
    f"{DB_DIR}/LOCK",
    f"{DB_DIR}/{ROCKSDICT_FILE}",
)
"""What a start changes in place. It replaces other files, which needs no right to write them."""

_READ: Final = (*EVIDENCE, f"{SIDE_INCOMPLETE}.json", f"{SIDE_REFUSED}.json")
_READ_IN_DB: Final = ("CURRENT", "IDENTITY", "MANIFEST-*", "[0-9]*.log", "[0-9]*.sst")


def check_access(data_dir: Path) -> None:
    """Raise OSError if a start could not read or write a file that it needs."""
    for name in _WRITTEN:
        _require(data_dir / name, os.R_OK | os.W_OK)
    for name in _READ:
        _require(data_dir / name, os.R_OK)
    for pattern in _READ_IN_DB:
        for file in (data_dir / DB_DIR).glob(pattern):
            _require(file, os.R_OK)


def _require(path: Path, mode: int) -> None:
    # A running node creates and deletes files, so a refusal counts only for one that stays.
    if os.path.exists(path) and not os.access(path, mode) and os.path.exists(path):
        raise access_error(path)
