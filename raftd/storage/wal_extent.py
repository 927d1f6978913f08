"""How far the WAL of a data directory must reach, by the files beside the database."""

from pathlib import Path

from raftd.storage import wal
from raftd.storage.bounds import SIDE_BOUNDS, recorded_position
from raftd.storage.data_dir import DB_DIR, exists
from raftd.storage.kvstore import Position
from raftd.storage.sync_mark import read_sync_mark


def newest_wal(db_path: Path) -> int:
    """Return the number of the newest WAL file; 0 if there is none."""
    return max((int(file.stem) for file in wal.wal_files(db_path)), default=0)


def recorded_wal(data_dir: Path) -> Position:
    """Return the position that the bounds record; zeros if there are none."""
    file = data_dir / f"{SIDE_BOUNDS}.json"
    return recorded_position(file.read_bytes() if exists(file) else b"")


def synced_sequence(data_dir: Path) -> int:
    """Return a sequence number up to which all writes are known to have been durable."""
    return max(read_sync_mark(data_dir), recorded_wal(data_dir).sequence)


def lacks_recorded_wal(data_dir: Path) -> bool:
    """Return whether the newest WAL file is older than the one that the bounds name."""
    return newest_wal(data_dir / DB_DIR) < recorded_wal(data_dir).wal
