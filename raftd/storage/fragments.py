"""The format in which RocksDB stores the records of its write-ahead log and of its manifest.

Such a file is a series of 32 KiB blocks. A record is stored in one or more fragments, none of which
crosses a block: CRC-32C, length, type, payload.
"""

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Final, NamedTuple

BLOCK: Final = 32 * 1024
_SECTOR: Final = 512
"""The smallest unit that a disk writes or loses as a whole."""

FRAGMENT: Final = Struct("<IHB")
_LENGTH_AT: Final = 4
_TYPE_AT: Final = 6
_FULL, _FIRST, _MIDDLE, _LAST = 1, 2, 3, 4

_HEAD_BYTES: Final = 12
"""Enough for the header of a batch, and for the first field of a record in a manifest."""


class Bit(NamedTuple):
    """One bit of a file."""

    offset: int
    mask: int


class Unreadable(Exception):
    """The fragment at ``offset`` is truncated, out of order, or fails its checksum."""

    def __init__(self, offset: int) -> None:
        self.offset = offset


def read_record(data: bytes, offset: int, *, verify: bool) -> tuple[bytes, int]:
    """Return the first bytes of a record, and its end."""
    head = b""
    expected = (_FULL, _FIRST)
    while True:
        if -offset % BLOCK < FRAGMENT.size:
            offset += -offset % BLOCK  # The rest of the block is padding.
        start = offset + FRAGMENT.size
        if start > len(data):
            raise Unreadable(offset)
        _, length, kind = FRAGMENT.unpack_from(data, offset)
        if kind not in expected or not _fits(data, offset, length):
            raise Unreadable(offset)
        if verify and not _matches(data, offset, length):
            raise Unreadable(offset)
        head += data[start : start + min(length, _HEAD_BYTES - len(head))]
        if kind in (_FULL, _LAST):
            return head, start + length
        offset, expected = start + length, (_MIDDLE, _LAST)


def first_defect(data: bytes, offset: int) -> int | None:
    """Return the offset of the first unreadable fragment of a record, if it has one."""
    try:
        read_record(data, offset, verify=True)
    except Unreadable as error:
        return error.offset
    return None


def is_continued(block: bytes) -> bool:
    """Return whether the first record in a file goes on beyond its first block."""
    return len(block) == BLOCK and block[_TYPE_AT] == _FIRST


def is_cut(data: bytes, offset: int) -> bool:
    """Return whether the file ends before the fragment at ``offset`` does."""
    if offset + FRAGMENT.size > len(data):
        return True
    _, length, kind = FRAGMENT.unpack_from(data, offset)
    size = FRAGMENT.size + length
    is_header = _FULL <= kind <= _LAST and offset % BLOCK + size <= BLOCK
    return bool(is_header and offset + size > len(data))


def zero_sectors(data: bytes, start: int, end: int) -> Iterator[range]:
    """Yield the sectors that overlap ``[start, end)`` and have only zeros from ``start`` on."""
    for sector in range(start - start % _SECTOR, min(end, len(data)), _SECTOR):
        part = range(max(start, sector), min(sector + _SECTOR, len(data)))
        if data.count(0, part.start, part.stop) == len(part):
            yield part


def is_intact(data: bytes, offset: int) -> bool:
    """Return whether the fragment whose header is at ``offset`` is whole and has its checksum."""
    length = FRAGMENT.unpack_from(data, offset)[1]
    return _fits(data, offset, length) and _matches(data, offset, length)


def flipped_bit(data: bytes, offset: int, length: int) -> Bit | None:
    """Return the single bit whose flip would make a fragment match its checksum, if any."""
    for bit in range(16):
        other = length ^ (1 << bit)
        if _fits(data, offset, other) and _matches(data, offset, other):
            return Bit(offset + _LENGTH_AT + bit // 8, 1 << bit % 8)
    if not _fits(data, offset, length):
        return None
    end = offset + FRAGMENT.size + length
    stored, found = FRAGMENT.unpack_from(data, offset)[0], _crc32c(data[offset + _TYPE_AT : end])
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
    size = FRAGMENT.size + length
    return offset % BLOCK + size <= BLOCK and offset + size <= len(data)


def _matches(data: bytes, offset: int, length: int) -> bool:
    stored: int = FRAGMENT.unpack_from(data, offset)[0]
    return stored == _masked(_crc32c(data[offset + _TYPE_AT : offset + FRAGMENT.size + length]))


# --- CRC-32C, which the standard library lacks; only the ends of files need it --------------------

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
