"""Decides whether the WAL has all the writes that it must have, for a start and for salvage.

RocksDB replays the files that it finds, so it does not notice that one is gone or has lost its end.
The manifest and the files beside the database tell where the WAL must begin and how far it must go.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftd.storage import wal
from raftd.storage.bounds import SIDE_BOUNDS, check_wal_position, recorded_bounds
from raftd.storage.identity import IdentityError
from raftd.storage.kvstore import CorruptionError, Position
from raftd.storage.last_opening import SIDE_OPENED, Opening, last_opening
from raftd.storage.manifest import Manifest, file_of
from raftd.storage.sync_mark import SYNC_MARK_FILE, read_sync_mark
from raftd.storage.truncation import is_shared, remove_temporary, truncate

EVIDENCE: Final = (f"{SIDE_BOUNDS}.json", f"{SIDE_OPENED}.json", SYNC_MARK_FILE)
"""The files beside the database that `Expected.read` reads."""


@dataclass(frozen=True, slots=True)
class Expected:
    """What the files beside the database say about its WAL."""

    recorded: Position  # By the bounds.
    synced: int  # All writes up to this sequence number have been durable.
    opening: Opening | None
    has_mark: bool  # Without the sync mark, a loss of the last whole records cannot be seen.

    @classmethod
    def read(cls, data_dir: Path) -> "Expected":
        """Read the files of a data directory; a missing or garbled one demands nothing."""
        bounds, mark = recorded_bounds(data_dir), read_sync_mark(data_dir)
        return cls(
            bounds.position,
            max(mark, bounds.sequence),
            last_opening(data_dir, bounds.opens),
            has_mark=mark > 0,
        )


@dataclass(frozen=True, slots=True)
class Verdict:
    """The state of a WAL."""

    db_path: Path
    manifest: Manifest
    expected: Expected
    reached: Position  # The last write before the tail, and the newest file.
    tail: wal.Tail | None
    lacks_start: bool  # The oldest file is lost, and the tables have some of its writes.

    @property
    def ends_before_tables(self) -> bool:
        """Whether the tables have writes that the WAL has lost."""
        return self.reached.sequence < self.manifest.sequence

    @property
    def may_lack_end(self) -> bool:
        """Whether writes at the end may have been acknowledged and are lost."""
        return (
            self.reached.sequence < self.expected.synced
            or self.reached.wal < self.expected.recorded.wal
            or (self.tail is not None and (bool(self.tail.damage) or not self.tail.never_synced))
        )

    @property
    def is_sound(self) -> bool:
        """Whether a start would accept it."""
        try:
            self.require_sound()
        except CorruptionError, IdentityError:
            return False
        return True

    def cuts(self, *, for_reading: bool = False) -> dict[Path, int]:
        """Return the sizes that leave out the torn ends of files; see `wal.Tail.cuts`."""
        # A copy of the file could fail on the full disk that has caused such a tail.
        is_kept = self.tail is not None and self.tail.is_only_cut and for_reading
        cuts = {} if self.tail is None or is_kept else self.tail.cuts
        if self.manifest.torn_at is not None:
            cuts[file_of(self.db_path, self.manifest.number)] = self.manifest.torn_at
        return cuts

    def truncations(self) -> dict[Path, int]:
        """Return the `cuts`, and the newest file with its size if another name shares it.

        RocksDB's opening truncates that file to the size that it has seen, so it needs its own.
        """
        newest = wal.live_files(self.db_path, self.manifest)[-1:]
        return {file: file.stat().st_size for file in newest if is_shared(file)} | self.cuts()

    def drop_torn_ends(self) -> None:
        """Make the `truncations`, durably."""
        remove_temporary(self.db_path)
        for file, size in self.truncations().items():
            truncate(file, size)

    def require_sound(self) -> None:
        """Raise CorruptionError or IdentityError unless the only defects are torn ends."""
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
    db_path: Path, manifest: Manifest, expected: Expected, *, verify_all: bool = False
) -> Verdict:
    """Examine the WAL of a database that is not open for writing; see `wal.inspect`."""
    sequence, tail = wal.inspect(db_path, manifest, expected.synced, verify_all=verify_all)
    files = wal.live_files(db_path, manifest)
    if not files:
        # Only a flush of all column families would have left the tables consistent.
        lacks_start = manifest.sequence > 0 and manifest.flushed != manifest.first_file
    else:
        oldest = int(files[0].stem)
        lacks_start = _follows_a_lost_file(oldest, manifest, expected.opening) or (
            wal.first_sequence(files[0]) is None and _was_synced(oldest, files[1:], manifest)
        )
    reached = Position(sequence, wal.newest_number(db_path))
    return Verdict(db_path, manifest, expected, reached, tail, lacks_start)


def _follows_a_lost_file(oldest: int, manifest: Manifest, opening: Opening | None) -> bool:
    """Return whether a file that the tables do not replace came before the file ``oldest``.

    A flush sets ``first_file`` to the number of a file. An opening sets it to an unused number, and
    then begins a WAL file and, with the next number, a manifest. RocksDB also begins a manifest
    when the old one is large. After that, only ``opening`` tells which is the first file of a run.
    """
    if oldest == manifest.first_file:
        return False
    # The manifest goes first: an earlier release may have opened the store without counting it.
    if manifest.is_of_opening or opening is None:
        return oldest > manifest.number
    return oldest > opening.wal


def _was_synced(oldest: int, later_files: list[Path], manifest: Manifest) -> bool:
    """Return whether a flush has synced the oldest file, so that no power loss can have torn it."""
    if manifest.flushed > oldest:
        return True
    # RocksDB closes no empty file, so the write before the next file is in this one.
    following = next(filter(None, map(wal.first_sequence, later_files)), None)
    if following is not None and following <= manifest.sequence + 1:
        return True
    # A manifest that was begun after the next file hides the flush that followed. That flush has
    # almost always ended by then, and a wrong refusal costs less than a wrong state.
    is_closed = bool(later_files) and int(later_files[0].stem) < manifest.number
    return is_closed and not manifest.flushed
