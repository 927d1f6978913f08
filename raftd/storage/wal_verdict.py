"""Decides whether the WAL has all the writes that it must have, for a start and for salvage.

RocksDB replays the files that it finds, so it does not notice that one is gone or has lost its end.
The manifest and the files beside the database tell where the WAL must begin and how far it must go.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftd.storage import wal
from raftd.storage.bounds import SIDE_BOUNDS, check_wal_position, recorded_bounds
from raftd.storage.kvstore import CorruptionError, Position
from raftd.storage.last_opening import SIDE_OPENED, wal_of_last_opening
from raftd.storage.sync_mark import SYNC_MARK_FILE, read_sync_mark

EVIDENCE: Final = (f"{SIDE_BOUNDS}.json", f"{SIDE_OPENED}.json", SYNC_MARK_FILE)
"""The files beside the database that `Expected.read` reads."""


@dataclass(frozen=True, slots=True)
class Expected:
    """What the files beside the database say about its WAL."""

    recorded: Position  # By the bounds.
    synced: int  # All writes up to this sequence number have been durable.
    opening: int | None  # The number of the WAL file that the last opening made, if it is known.

    @classmethod
    def read(cls, data_dir: Path) -> "Expected":
        """Read the files of a data directory; a missing or garbled one demands nothing."""
        bounds = recorded_bounds(data_dir)
        return cls(
            bounds.position,
            max(read_sync_mark(data_dir), bounds.sequence),
            wal_of_last_opening(data_dir, bounds.opens),
        )


@dataclass(frozen=True, slots=True)
class Verdict:
    """The state of a WAL."""

    db_path: Path
    expected: Expected
    reached: Position  # The last write before the tail, and the newest file.
    tail: wal.Tail | None
    lacks_start: bool  # The oldest file is lost, and the tables have some of its writes.
    may_lack_start: bool  # Or nothing of it is left, and the manifest lists no flush to judge by.
    ends_before_tables: bool

    @property
    def may_lack_end(self) -> bool:
        """Whether writes at the end may have been acknowledged and are lost."""
        return (
            self.reached.sequence < self.expected.synced
            or self.reached.wal < self.expected.recorded.wal
            or (self.tail is not None and (bool(self.tail.damage) or not self.tail.never_synced))
        )

    def require_sound(self) -> None:
        """Raise CorruptionError or IdentityError unless the only defect is a torn tail."""
        # If the newest file is gone too, the bounds say more about the loss.
        if self.lacks_start and self.reached.wal >= self.expected.recorded.wal:
            raise CorruptionError(f"the start of the write-ahead log in {self.db_path} is lost")
        if (tail := self.tail) is not None and tail.damage:
            raise CorruptionError(
                f"the write-ahead log {tail.file} is damaged: the record at byte {tail.offset}"
                f" cannot be read, and {tail.damage}"
            )
        check_wal_position(self.reached, self.expected.recorded, self.expected.synced)
        if self.ends_before_tables:
            raise CorruptionError(
                f"the write-ahead log in {self.db_path} ends before the writes that are in tables"
            )


def judge(
    db_path: Path, manifest: wal.Manifest, expected: Expected, *, verify_all: bool = False
) -> Verdict:
    """Examine the WAL of a database that is not open for writing; see `wal.inspect`."""
    sequence, tail = wal.inspect(db_path, manifest, expected.synced, verify_all=verify_all)
    files = wal.live_files(db_path, manifest)
    lacks_start = bool(files) and _follows_a_lost_file(files[0], manifest, expected.opening)
    is_doubtful = False
    if not files or wal.first_sequence(files[0]) is None:
        # A power loss can do that too, but not to a file that a flush has synced.
        flushed = wal.flushed_before(db_path / f"MANIFEST-{_manifest_number(db_path):06}")
        oldest = int(files[0].stem) if files else manifest.first_file
        lacks_start |= flushed > oldest or _tables_reach(files[1:], manifest)
        is_doubtful = not flushed and len(files) != 1 and manifest.sequence > 0
    return Verdict(
        db_path,
        expected,
        Position(sequence, wal.newest_number(db_path)),
        tail,
        lacks_start,
        may_lack_start=lacks_start or is_doubtful,
        ends_before_tables=sequence < manifest.sequence,
    )


def _follows_a_lost_file(oldest: Path, manifest: wal.Manifest, opening: int | None) -> bool:
    """Return whether a file that the tables do not replace came before ``oldest``.

    A flush sets ``first_file`` to the number of a file. An opening sets it to the number after that
    of the newest file, and then gives two consecutive numbers to a new WAL file and a new manifest.
    RocksDB also begins a manifest when the old one is large. After that, only ``opening`` tells
    which file is the first of this run.
    """
    number, current = int(oldest.stem), _manifest_number(oldest.parent)
    if number == manifest.first_file or number + 1 == current:
        return False
    if opening is None or opening + 1 == manifest.first_file:  # An earlier release has opened it.
        return number > current
    return number > opening


def _manifest_number(db_path: Path) -> int:
    return int((db_path / "CURRENT").read_bytes().removeprefix(b"MANIFEST-"))


def _tables_reach(later_files: list[Path], manifest: wal.Manifest) -> bool:
    """Return whether the tables have the last write of the file before ``later_files``.

    That shows a flush which a new manifest no longer lists. RocksDB closes no empty file.
    """
    following = next(filter(None, map(wal.first_sequence, later_files)), None)
    return following is not None and following <= manifest.sequence + 1
