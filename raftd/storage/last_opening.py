"""Records which files RocksDB began when it last opened the database for writing.

They are needed to notice a lost WAL file, and to tell a torn end of the manifest from damage. The
record may be missing. It is outdated only if an earlier release has opened the database since
without counting that in the bounds, as its failed starts and its recoveries do.
"""

import contextlib
import os
from pathlib import Path
from typing import Final, NamedTuple

from raftd.storage import manifest, wal
from raftd.storage.data_dir import DB_DIR, exists, read_file, write_file
from raftd.storage.identity import decode_json, encode_json
from raftd.storage.kvstore import CorruptionError
from raftd.storage.sync_mark import database_id, database_ids
from raftwire._folders import sync_dir

SIDE_OPENED: Final = "opened"


class Opening(NamedTuple):
    """The numbers of the files that an opening began."""

    wal: int
    manifest: int
    manifest_bytes: int  # They list the tables that replace the WAL of the run before.


def forget_opening(data_dir: Path) -> None:
    """Remove the record, durably, before the database is opened for writing."""
    file = data_dir / f"{SIDE_OPENED}.json"
    if exists(file):
        # A killed node may have left a record unsynced, which must not be torn from now on.
        with contextlib.suppress(FileNotFoundError):  # In a new database.
            _sync_manifest(data_dir / DB_DIR)
        file.unlink()
    sync_dir(data_dir)


def look_at_opening(db_path: Path) -> Opening | None:
    """Describe the opening that has just ended, before the first write; None if that fails."""
    try:
        return Opening(wal.newest_number(db_path), *_sync_manifest(db_path))
    except OSError:
        return None


def _sync_manifest(db_path: Path) -> tuple[int, int]:
    """Return the number of the manifest, and a size up to which it is durable now."""
    number = manifest.current_number(db_path)
    with open(manifest.file_of(db_path, number), "rb") as stream:
        size = manifest.scan(stream.read()).end
        os.fsync(stream.fileno())
    return number, size


def record_opening(data_dir: Path, opening: Opening, opens: int) -> None:
    """Record an opening that the bounds have counted. A full disk is no reason to fail it."""
    with contextlib.suppress(OSError):
        values = opening._asdict() | {"database": database_id(data_dir), "opens": opens}
        write_file(data_dir, SIDE_OPENED, encode_json(values))


def last_opening(data_dir: Path, opens: int) -> Opening | None:
    """Return the record; None if there is none, or it is outdated.

    Args:
        opens: The count in the bounds. An earlier release raises it, and leaves the record.
    """
    try:
        values = decode_json(read_file(data_dir / f"{SIDE_OPENED}.json"), SIDE_OPENED)
        is_current = values["opens"] == opens and values["database"] in database_ids(data_dir)
        return Opening(*(values[name] for name in Opening._fields)) if is_current else None
    except FileNotFoundError, KeyError, CorruptionError:
        return None
