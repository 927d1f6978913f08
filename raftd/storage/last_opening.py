"""Records which files RocksDB began when it last opened the database for writing.

They are needed to notice a lost WAL file, and to tell a torn end of the manifest from damage. The
record may be missing, but it must never describe an earlier opening.
"""

import contextlib
import os
from pathlib import Path
from typing import Final, NamedTuple

from raftd.storage import manifest, wal
from raftd.storage.bounds import recorded_bounds
from raftd.storage.data_dir import DB_DIR, write_file
from raftd.storage.identity import decode_json, encode_json
from raftd.storage.kvstore import CorruptionError
from raftd.storage.sync_mark import database_id
from raftwire._folders import sync_dir

SIDE_OPENED: Final = "opened"


class Opening(NamedTuple):
    """The numbers of the files that an opening began."""

    wal: int
    manifest: int
    manifest_bytes: int  # They list the tables that replace the WAL of the run before.


def forget_opening(data_dir: Path) -> None:
    """Remove the record, durably, before the database is opened for writing."""
    (data_dir / f"{SIDE_OPENED}.json").unlink(missing_ok=True)
    sync_dir(data_dir)


def record_opening(data_dir: Path) -> None:
    """Record the opening that has just ended. A full disk is no reason to fail it."""
    db_path = data_dir / DB_DIR
    with contextlib.suppress(OSError):
        number = manifest.current_number(db_path)
        with open(manifest.file_of(db_path, number), "rb") as stream:
            size = manifest.scan(stream.read()).end
            os.fsync(stream.fileno())  # A compaction may just have added a record.
        values = Opening(wal.newest_number(db_path), number, size)._asdict()
        values |= {"database": database_id(data_dir), "opens": recorded_bounds(data_dir).opens}
        write_file(data_dir, SIDE_OPENED, encode_json(values))


def last_opening(data_dir: Path, opens: int) -> Opening | None:
    """Return the record; None if there is none, or it is outdated.

    Args:
        opens: The count of openings in the bounds. The recorded opening may have added one. An
            earlier release adds more, and leaves the record as it is.
    """
    try:
        values = decode_json((data_dir / f"{SIDE_OPENED}.json").read_bytes(), SIDE_OPENED)
        opening = Opening(*(values[name] for name in Opening._fields))
    except (OSError, KeyError, CorruptionError):
        return None
    is_current = values["database"] == database_id(data_dir) and opens - values["opens"] in (0, 1)
    return opening if is_current else None
