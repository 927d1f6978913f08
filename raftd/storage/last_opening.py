"""Records which WAL file RocksDB began when it last opened the database for writing.

`raftd.storage.wal_verdict` needs that to notice a lost file. The record may be missing, but it must
never describe an earlier opening.
"""

import contextlib
from pathlib import Path
from typing import Final

from raftd.storage import wal
from raftd.storage.bounds import recorded_bounds
from raftd.storage.data_dir import DB_DIR, write_file
from raftd.storage.identity import decode_json, encode_json
from raftd.storage.kvstore import CorruptionError
from raftd.storage.sync_mark import database_id
from raftwire._folders import sync_dir

SIDE_OPENED: Final = "opened"


def forget_opening(data_dir: Path) -> None:
    """Remove the record, durably, before the database is opened for writing."""
    (data_dir / f"{SIDE_OPENED}.json").unlink(missing_ok=True)
    sync_dir(data_dir)


def record_opening(data_dir: Path) -> None:
    """Record the opening that has just ended. A full disk is no reason to fail it."""
    with contextlib.suppress(OSError):
        values = {
            "database": database_id(data_dir),
            "wal": wal.newest_number(data_dir / DB_DIR),
            "opens": recorded_bounds(data_dir).opens,
        }
        write_file(data_dir, SIDE_OPENED, encode_json(values))


def wal_of_last_opening(data_dir: Path, opens: int) -> int | None:
    """Return the recorded number; None if there is none, or it is outdated.

    Args:
        opens: The count of openings in the bounds. The recorded opening may have added one. An
            earlier release adds more, and leaves the record as it is.
    """
    try:
        values = decode_json((data_dir / f"{SIDE_OPENED}.json").read_bytes(), SIDE_OPENED)
    except (OSError, CorruptionError):
        return None
    is_current = values["database"] == database_id(data_dir) and opens - values["opens"] in (0, 1)
    return values["wal"] if is_current else None
