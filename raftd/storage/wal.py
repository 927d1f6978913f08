"""Parses RocksDB's write-ahead log (WAL), to distinguish a torn tail from damage.

None of RocksDB's recovery modes does that. The strict ones refuse a record whose last pages are
zeros after a power loss, and mistake a record with a damaged length for the end of the file. The
others silently drop acknowledged records.

A WAL file is a series of 32 KiB blocks. A batch is stored in one or more fragments, none of which
crosses a block: CRC-32C, length, type, payload. A batch starts with its first sequence number and
its number of writes.
"""

import contextlib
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

_FLUSH: Final = re.compile(rb"\x02([\x80-\xff]*[\x00-\x7f])\x09")
"""The start of a flush's record in a manifest: the tag of the log number, that number as a varint,
and the tag of the previous log number, which the state at the top of a manifest lacks."""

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
    is_cut: bool = False  # The WAL ends within the batch. RocksDB skips such a tail by itself.
    # It is cut within the first batch after the last sync, as when a process dies in a write or its
    # disk is full. Any other tail could also be synced batches with a lost sector.
    never_synced: bool = False

    def drop(self) -> None:
        """Remove the tail, durably. Later files go first, so that a crash leaves no gap."""
        cuts = [(self.file, self.offset), *((file, 0) for file in self.later_files)]
        for file, size in reversed(cuts):
            with open(file, "r+b") as stream:
                stream.truncate(size)
                os.fsync(stream.fileno())

    def show_rest_in(self, folder: Path) -> None:
        """Fill an empty folder with the WAL as `drop` would leave it. Whole files are linked."""
        for file in wal_files(self.file.parent):
            if file == self.file:
                with open(file, "rb") as stream:
                    (folder / file.name).write_bytes(stream.read(self.offset))
            elif file in self.later_files:
                (folder / file.name).touch()
            else:
                (folder / file.name).symlink_to(file.absolute())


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


def newest_number(db_path: Path) -> int:
    """Return the number of the newest WAL file; 0 if there is none."""
    return max((int(file.stem) for file in wal_files(db_path)), default=0)


def live_files(db_path: Path, manifest: Manifest) -> list[Path]:
    """Return the WAL files that the tables do not replace, the oldest first."""
    return [file for file in wal_files(db_path) if int(file.stem) >= manifest.first_file]


def first_sequence(file: Path) -> int | None:
    """Return the sequence number of the first batch in a file; None if that is not intact."""
    with open(file, "rb") as stream:
        data = stream.read(_BLOCK)
        if _is_continued(data):
            data += stream.read()
    try:
        return _read_batch(data, 0, verify=True)[0]
    except _Unreadable:
        return None


def flushed_before(manifest_file: Path) -> int:
    """Return the number of the WAL file that followed the newest flush in a manifest, or 0.

    That flush has synced all earlier WAL files. A manifest has the format of a WAL file, and
    RocksDB has checked its records.
    """
    data = manifest_file.read_bytes()
    newest = offset = 0
    with contextlib.suppress(_Unreadable):  # At the end, which may be torn.
        while True:
            head, offset = _read_record(data, offset, verify=False)
            if found := _FLUSH.match(head):
                number = sum((byte & 0x7F) << 7 * place for place, byte in enumerate(found[1]))
                newest = max(newest, number)
    return newest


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
        data = file.read_bytes()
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
            is_cut = not later_files and _is_cut(data, error.offset)
            never_synced = is_cut and complete == synced
            tail = Tail(file, offset, later_files, size, damage, flipped, is_cut, never_synced)
            return Contents(complete, tail)
    return Contents(manifest.sequence if sequence is None else sequence, None)


def _read_batch(data: bytes, offset: int, *, verify: bool) -> tuple[int, int, int]:
    """Return the first sequence number, the number of writes and the end of a batch."""
    head, end = _read_record(data, offset, verify=verify)
    if len(head) < _BATCH.size:
        raise _Unreadable(offset)
    first, count = _BATCH.unpack(head)
    return first, count, end


def _read_record(data: bytes, offset: int, *, verify: bool) -> tuple[bytes, int]:
    """Return the first bytes of a record, as many as a batch's header has, and its end."""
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
            return head, start + length
        offset, expected = start + length, (_MIDDLE, _LAST)


def _is_continued(block: bytes) -> bool:
    """Return whether the first batch in a file goes on beyond its first block."""
    return len(block) == _BLOCK and block[_TYPE_AT] == _FIRST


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
