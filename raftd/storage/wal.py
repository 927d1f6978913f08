"""Parses RocksDB's write-ahead log (WAL), to distinguish a torn tail from damage.

None of RocksDB's recovery modes does that. The strict ones refuse a record whose last pages are
zeros after a power loss, and mistake a record with a damaged length for the end of the file. The
others silently drop acknowledged records.

Each record is a batch, which starts with its first sequence number and its number of writes.
"""

import re
from dataclasses import dataclass
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from raftd.storage import fragments
from raftd.storage.data_dir import read_file
from raftd.storage.fragments import FRAGMENT, Bit, Unreadable
from raftd.storage.manifest import Manifest

_BATCH: Final = Struct("<QI")
_BATCH_START: Final = re.compile(rb"(?=.{6}[\x01\x02].{6}\x00\x00)", re.DOTALL)
"""Matches a possible start of a batch: type FULL or FIRST, and a sequence number below 2^48."""

_WRITES_MAX: Final = 2**26
"""More writes than all WAL files of a store can hold."""

FLUSHED_LATER: Final = "a table was written after it"


@dataclass(frozen=True, slots=True)
class Tail:
    """The part of the WAL from its first unreadable batch on."""

    file: Path
    offset: int
    later_files: tuple[Path, ...]
    size: int  # In bytes, including the later files.
    damage: str  # Why this cannot be a torn write; empty if it can be one.
    flipped: Bit | None = None  # The bit that makes the batch readable again, if there is one.
    # The WAL ends within the batch, whose other fragments are intact. RocksDB skips such a tail.
    is_only_cut: bool = False
    # The WAL ends within the first batch after the last sync, as when a process dies in a write
    # or its disk is full. Any other tail could also be synced batches with a lost sector.
    never_synced: bool = False

    @property
    def cuts(self) -> dict[Path, int]:
        """The sizes that leave out the tail. Later files come first: a crash must leave no gap."""
        return dict.fromkeys(reversed(self.later_files), 0) | {self.file: self.offset}


class Contents(NamedTuple):
    """The last sequence number up to which a WAL is complete, and the bytes after it."""

    sequence: int
    tail: Tail | None


def wal_files(db_path: Path) -> list[Path]:
    """Return the WAL files of a database, the oldest first."""
    found = (file for file in db_path.iterdir() if file.suffix == ".log" and file.stem.isdigit())
    return sorted(found, key=lambda file: int(file.stem))


def newest_number(db_path: Path) -> int:
    """Return the number of the newest WAL file; 0 if there is none."""
    return max((int(file.stem) for file in wal_files(db_path)), default=0)


def live_files(db_path: Path, manifest: Manifest) -> list[Path]:
    """Return the WAL files that the tables do not replace, the oldest first."""
    return [file for file in wal_files(db_path) if int(file.stem) >= manifest.first_file]


def first_sequence(file: Path) -> int | None:
    """Return the sequence number of the first batch in a file; None if that is not intact."""
    with open(file, "rb") as stream:
        data = stream.read(fragments.BLOCK)
        if fragments.is_continued(data):
            data += stream.read()
    try:
        return _read_batch(data, 0, verify=True)[0]
    except Unreadable:
        return None


def inspect(
    db_path: Path, manifest: Manifest, synced: int, *, verify_all: bool = False
) -> Contents:
    """Find the end of the readable WAL, and classify the bytes after it.

    Args:
        synced: Writes up to this sequence number are known to have been durable. RocksDB checks
            their checksums when it opens, much faster than this module could.
        verify_all: Check those checksums too.
    """
    files = live_files(db_path, manifest)
    sequence: int | None = None
    for position, file in enumerate(files):
        data = read_file(file)
        offset = 0
        try:
            while offset < len(data):
                first, count, end = _read_batch(data, offset, verify=False)
                follows = sequence is not None and first == sequence + 1
                if verify_all or not follows or first + count > synced:
                    _read_batch(data, offset, verify=True)
                if (
                    offset == 0
                    and first > (manifest.sequence if sequence is None else sequence) + 1
                ):
                    raise Unreadable(0)  # The end of the previous file is missing.
                sequence, offset = first + count - 1, end
        except Unreadable as error:
            complete = manifest.sequence if sequence is None else sequence
            damage, flipped = _diagnose(data, error.offset, sequence, synced)
            later_files = tuple(files[position + 1 :])
            # An intact batch is unreadable only because the file before it has lost its end.
            is_closed = bool(later_files) or fragments.first_defect(data, offset) is None
            if complete < synced:
                damage = "it had been flushed to the disk"
            elif complete < manifest.sequence:
                damage = FLUSHED_LATER
            elif is_closed and manifest.torn_at is not None:
                # Dropping both ends would delete that table, and with it the only copy.
                damage = "the manifest has lost records, which may list a table written after it"
            later_bytes = sum(later.stat().st_size for later in later_files)
            size = len(data) - offset + later_bytes
            # RocksDB begins an empty file when it is closed after a failed write.
            is_cut = not later_bytes and fragments.is_cut(data, error.offset)
            never_synced = is_cut and complete == synced
            is_only_cut = (
                is_cut and not later_files and fragments.first_defect(data, offset) == error.offset
            )
            tail = Tail(file, offset, later_files, size, damage, flipped, is_only_cut, never_synced)
            return Contents(complete, tail)
    return Contents(manifest.sequence if sequence is None else sequence, None)


def _read_batch(data: bytes, offset: int, *, verify: bool) -> tuple[int, int, int]:
    """Return the first sequence number, the number of writes and the end of a batch."""
    head, end = fragments.read_record(data, offset, verify=verify)
    if len(head) < _BATCH.size:
        raise Unreadable(offset)
    first, count = _BATCH.unpack(head)
    return first, count, end


def _diagnose(
    data: bytes, offset: int, sequence: int | None, synced: int
) -> tuple[str, Bit | None]:
    """Return why an unreadable fragment cannot be a torn write, and its flipped bit if any.

    A power loss truncates a file or leaves sectors as zeros, in any order. It does not flip bits.
    """
    if offset + FRAGMENT.size > len(data):
        return "", None
    length = FRAGMENT.unpack_from(data, offset)[1]
    if fragments.is_intact(data, offset):
        return "", None
    lost = list(fragments.zero_sectors(data, offset, offset + FRAGMENT.size + length))
    flipped = fragments.flipped_bit(data, offset, length)
    if flipped is not None and not any(flipped.offset in sector for sector in lost):
        return "one bit of it has changed", flipped
    following = _next_sequence(data, offset + 1, sequence)
    if following is not None and following <= synced:
        return "later records had been flushed to the disk", None
    if following is not None and not lost:
        return "it is not a torn write, and intact records follow it", None
    return "", None


def _next_sequence(data: bytes, start: int, after: int | None) -> int | None:
    """Return the sequence number of the first intact batch from ``start`` on."""
    for match in _BATCH_START.finditer(data, start):
        offset = match.start()
        first = int.from_bytes(data[offset + FRAGMENT.size : offset + FRAGMENT.size + 8], "little")
        if after is not None and not after < first <= after + _WRITES_MAX:
            continue
        if fragments.is_intact(data, offset):
            return first
    return None
