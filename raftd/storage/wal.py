"""Parses RocksDB's write-ahead log (WAL), to distinguish a torn tail from damage.

None of RocksDB's recovery modes does that. The strict ones refuse a record whose last pages are
zeros after a power loss, and mistake a record with a damaged length for the end of the file. The
others silently drop acknowledged records.

A WAL file is a series of 32 KiB blocks. A batch is stored in one or more fragments, none of which
crosses a block: CRC-32C, length, type, payload. A batch starts with its first sequence number and
its number of writes.
"""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

_BLOCK: Final = 32 * 1024
_SECTOR: Final = 512
"""The smallest unit that a disk writes or loses as a whole."""

_FRAGMENT: Final = Struct("<IHB")
_BATCH: Final = Struct("<QI")
_LENGTH_AT: Final = 4
_TYPE_AT: Final = 6
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4

_BATCH_START: Final = re.compile(rb"(?=.{6}[\x01\x02].{6}\x00\x00)", re.DOTALL)
"""Matches a possible start of a batch: type FULL or FIRST, and a sequence number below 2^48."""

_WRITES_MAX: Final = 2**26
"""More writes than all WAL files of a store can hold."""

FLUSHED_LATER: Final = "a table was written after it"


class Bit(NamedTuple):
    """One bit of a file."""

    offset: int
    mask: int


@dataclass(frozen=True, slots=True)
class Tail:
    """The part of the WAL from its first unreadable batch on."""

    file: Path
    offset: int
    later_files: tuple[Path, ...]
    size: int  # In bytes, including the later files.
    damage: str  # Why this cannot be a torn write; empty if it can be one.
    flipped: Bit | None = None  # The bit that makes the batch readable again, if there is one.
    # The file ends within the first batch after the last sync, as when a process dies in a write
    # or its disk is full. Any other tail could also be synced batches with a lost sector.
    never_synced: bool = False

    def drop(self) -> None:
        """Remove the tail, durably. Later files go first, so that a crash leaves no gap."""
        cuts = [(self.file, self.offset), *((file, 0) for file in self.later_files)]
        for file, size in reversed(cuts):
            with open(file, "r+b") as stream:
                stream.truncate(size)
                os.fsync(stream.fileno())


class Contents(NamedTuple):
    """The last sequence number up to which a WAL is complete, and the bytes after it."""

    sequence: int
    tail: Tail | None


@dataclass(frozen=True, slots=True)
class Manifest:
    """Information about the WAL from RocksDB's manifest."""

    first_file: int  # WAL files with lower numbers are obsolete.
    # The newest write that a flush has put into a table. It synced the WAL up to there first.
    sequence: int


class _Unreadable(Exception):
    """The fragment at ``offset`` is truncated, out of order, or fails its checksum."""

    def __init__(self, offset: int) -> None:
        self.offset = offset


def wal_files(db_path: Path) -> list[Path]:
    """Return the WAL files of a database, the oldest first."""
    found = (file for file in db_path.iterdir() if file.suffix == ".log" and file.stem.isdigit())
    return sorted(found, key=lambda file: int(file.stem))


def lacks_start(db_path: Path, manifest: Manifest) -> bool:
    """Return whether the oldest file that the tables do not replace is lost, but not a later one.

    RocksDB replays the files that it finds. `inspect` does not see that gap either, once another
    column family has been flushed beyond it.
    """
    files = _live_files(db_path, manifest)
    if not files:
        return False
    # A flush sets `first_file` to the number of a file. An opening sets it to an unused number, and
    # then creates a WAL file and, with a higher number, a manifest. So a file that is older than
    # the manifest passes, also in the rare case that its size has renewed the manifest.
    if int(files[0].stem) > max(manifest.first_file, _manifest_number(db_path)):
        return True
    if not has_unreadable_start(db_path, manifest):
        return False
    # RocksDB closes no empty file, and syncs a closed one before any of its writes is in a table.
    following = next(filter(None, map(_first_sequence, files[1:])), None)
    return following is not None and following <= manifest.sequence + 1


def has_unreadable_start(db_path: Path, manifest: Manifest) -> bool:
    """Return whether the oldest of several files has no intact first batch.

    Nothing then shows whether the tables have writes of that file.
    """
    files = _live_files(db_path, manifest)
    return len(files) > 1 and _first_sequence(files[0]) is None


def _live_files(db_path: Path, manifest: Manifest) -> list[Path]:
    return [file for file in wal_files(db_path) if int(file.stem) >= manifest.first_file]


def _first_sequence(file: Path) -> int | None:
    """Return the sequence number of the first batch in a file; None if that is not intact."""
    try:
        return _read_batch(file.read_bytes(), 0, verify=True)[0]
    except _Unreadable:
        return None


def _manifest_number(db_path: Path) -> int:
    return int((db_path / "CURRENT").read_bytes().removeprefix(b"MANIFEST-"))


def inspect(db_path: Path, manifest: Manifest, synced: int) -> Contents:
    """Find the end of the readable WAL, and classify the bytes after it.

    Args:
        synced: Writes up to this sequence number are known to have been durable. RocksDB checks
            their checksums when it opens, much faster than this module could.
    """
    files = _live_files(db_path, manifest)
    sequence: int | None = None
    for position, file in enumerate(files):
        data = file.read_bytes()
        offset = 0
        try:
            while offset < len(data):
                first, count, end = _read_batch(data, offset, verify=False)
                follows = sequence is not None and first == sequence + 1
                if not follows or first + count > synced:
                    _read_batch(data, offset, verify=True)
                if (
                    offset == 0
                    and first > (manifest.sequence if sequence is None else sequence) + 1
                ):
                    raise _Unreadable(0)  # The end of the previous file is missing.
                sequence, offset = first + count - 1, end
        except _Unreadable as error:
            complete = manifest.sequence if sequence is None else sequence
            damage, flipped = _diagnose(data, error.offset, sequence, synced)
            if complete < synced:
                damage = "it had been flushed to the disk"
            elif complete < manifest.sequence:
                damage = FLUSHED_LATER
            later_files = tuple(files[position + 1 :])
            size = len(data) - offset + sum(later.stat().st_size for later in later_files)
            never_synced = complete == synced and not later_files and _is_cut(data, error.offset)
            tail = Tail(file, offset, later_files, size, damage, flipped, never_synced)
            return Contents(complete, tail)
    return Contents(manifest.sequence if sequence is None else sequence, None)


def _read_batch(data: bytes, offset: int, *, verify: bool) -> tuple[int, int, int]:
    """Return the first sequence number, the number of writes and the end of a batch."""
    head = b""
    expected = (_FULL, _FIRST)
    while True:
        if -offset % _BLOCK < _FRAGMENT.size:
            offset += -offset % _BLOCK  # The rest of the block is padding.
        start = offset + _FRAGMENT.size
        if start > len(data):
            raise _Unreadable(offset)
        _, length, kind = _FRAGMENT.unpack_from(data, offset)
        if kind not in expected or not _fits(data, offset, length):
            raise _Unreadable(offset)
        if verify and not _matches(data, offset, length):
            raise _Unreadable(offset)
        head += data[start : start + min(length, _BATCH.size - len(head))]
        if kind in (_FULL, _LAST):
            if len(head) < _BATCH.size:
                raise _Unreadable(offset)
            first, count = _BATCH.unpack(head)
            return first, count, start + length
        offset, expected = start + length, (_MIDDLE, _LAST)


def _is_cut(data: bytes, offset: int) -> bool:
    """Return whether the file ends before the fragment at ``offset`` does."""
    if offset + _FRAGMENT.size > len(data):
        return True
    _, length, kind = _FRAGMENT.unpack_from(data, offset)
    size = _FRAGMENT.size + length
    is_header = _FULL <= kind <= _LAST and offset % _BLOCK + size <= _BLOCK
    return bool(is_header and offset + size > len(data))


def _diagnose(
    data: bytes, offset: int, sequence: int | None, synced: int
) -> tuple[str, Bit | None]:
    """Return why an unreadable fragment cannot be a torn write, and its flipped bit if any.

    A power loss truncates a file or leaves sectors as zeros, in any order. It does not flip bits.
    """
    if offset + _FRAGMENT.size > len(data):
        return "", None
    length = _FRAGMENT.unpack_from(data, offset)[1]
    if _fits(data, offset, length) and _matches(data, offset, length):
        return "", None
    lost = list(_zero_sectors(data, offset, offset + _FRAGMENT.size + length))
    flipped = _flipped_bit(data, offset, length)
    if flipped is not None and not any(flipped.offset in sector for sector in lost):
        return "one bit of it has changed", flipped
    following = _next_sequence(data, offset + 1, sequence)
    if following is not None and following <= synced:
        return "later records had been flushed to the disk", None
    if following is not None and not lost:
        return "it is not a torn write, and intact records follow it", None
    return "", None


def _zero_sectors(data: bytes, start: int, end: int) -> Iterator[range]:
    """Yield the sectors that overlap ``[start, end)`` and have only zeros from ``start`` on."""
    for sector in range(start - start % _SECTOR, min(end, len(data)), _SECTOR):
        part = range(max(start, sector), min(sector + _SECTOR, len(data)))
        if data.count(0, part.start, part.stop) == len(part):
            yield part


def _next_sequence(data: bytes, start: int, after: int | None) -> int | None:
    """Return the sequence number of the first intact batch from ``start`` on."""
    for match in _BATCH_START.finditer(data, start):
        offset = match.start()
        first = int.from_bytes(
            data[offset + _FRAGMENT.size : offset + _FRAGMENT.size + 8], "little"
        )
        if after is not None and not after < first <= after + _WRITES_MAX:
            continue
        length = _FRAGMENT.unpack_from(data, offset)[1]
        if _fits(data, offset, length) and _matches(data, offset, length):
            return first
    return None


def _flipped_bit(data: bytes, offset: int, length: int) -> Bit | None:
    """Return the single bit whose flip would make a fragment match its checksum, if any."""
    for bit in range(16):
        other = length ^ (1 << bit)
        if _fits(data, offset, other) and _matches(data, offset, other):
            return Bit(offset + _LENGTH_AT + bit // 8, 1 << bit % 8)
    if not _fits(data, offset, length):
        return None
    end = offset + _FRAGMENT.size + length
    stored, found = _FRAGMENT.unpack_from(data, offset)[0], _crc32c(data[offset + _TYPE_AT : end])
    if (in_checksum := stored ^ _masked(found)).bit_count() == 1:
        bit = in_checksum.bit_length() - 1
        return Bit(offset + bit // 8, 1 << bit % 8)
    # A CRC is linear: the change that a bit causes depends only on its distance from the end.
    difference, effect = _unmasked(stored) ^ found, 1
    for distance in range(8 * (length + 1)):
        effect = _shift(effect)
        if effect == difference:
            return Bit(end - 1 - distance // 8, 0x80 >> distance % 8)
    return None


def _fits(data: bytes, offset: int, length: int) -> bool:
    size = _FRAGMENT.size + length
    return offset % _BLOCK + size <= _BLOCK and offset + size <= len(data)


def _matches(data: bytes, offset: int, length: int) -> bool:
    stored: int = _FRAGMENT.unpack_from(data, offset)[0]
    return stored == _masked(_crc32c(data[offset + _TYPE_AT : offset + _FRAGMENT.size + length]))


# --- CRC-32C, which the standard library lacks; only the end of the WAL needs it ------------------

_POLYNOMIAL: Final = 0x82F63B78
_MASK_DELTA: Final = 0xA282EAD8
_U32: Final = 0xFFFFFFFF


def _shift(register: int, bits: int = 1) -> int:
    for _ in range(bits):
        register = register >> 1 ^ (_POLYNOMIAL if register & 1 else 0)
    return register


_TABLE: Final[Sequence[int]] = [_shift(byte, 8) for byte in range(256)]


def _crc32c(data: bytes) -> int:
    register, table = _U32, _TABLE
    for byte in data:
        register = table[(register ^ byte) & 0xFF] ^ register >> 8
    return register ^ _U32


def _masked(crc: int) -> int:
    """Return a CRC as RocksDB stores it."""
    return ((crc >> 15 | crc << 17) + _MASK_DELTA) & _U32


def _unmasked(stored: int) -> int:
    rotated = (stored - _MASK_DELTA) & _U32
    return (rotated >> 17 | rotated << 15) & _U32
