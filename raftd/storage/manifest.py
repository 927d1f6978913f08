"""Reads from RocksDB's manifest, its list of tables, what rocksdict does not report."""

import contextlib
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from raftd.storage import fragments
from raftd.storage.data_dir import exists, read_file
from raftd.storage.fragments import FRAGMENT, Unreadable
from raftd.storage.kvstore import ColumnFamily

_FLUSH: Final = re.compile(rb"\x02([\x80-\xff]*[\x00-\x7f])\x09")
"""The start of the record of a flush: the tag of the log number, that number as a varint, and the
tag of the previous log number, which the state at the top of a manifest lacks."""

_ID: Final = re.compile(rb"\x81\x40\x24(.{36})")
"""The start of the first record: the tag of the database's id, its length, and that UUID."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """Information about the WAL from a manifest."""

    first_file: int  # WAL files with lower numbers are obsolete.
    # The newest write that a flush has put into a table. It synced the WAL up to there first.
    sequence: int
    number: int = 0  # Manifests, tables and WAL files are numbered in one series.
    flushed: int = 0  # See `Records` for this and the next.
    is_of_opening: bool = False
    newest_table: int = 0
    torn_at: int | None = None  # The rest of the file must be left out, or RocksDB refuses it.


class Records(NamedTuple):
    """A summary of the records of a manifest."""

    end: int
    # The WAL file after the newest flush, which has synced all earlier files. An opening counts as
    # a flush. 0 if RocksDB has begun this manifest since, because the previous one was large.
    flushed: int
    is_of_opening: bool  # The opening of an existing database has begun it.


def current_number(db_path: Path) -> int:
    """Return the number of the manifest that is in use; 0 if CURRENT is gone or damaged."""
    file = db_path / "CURRENT"
    found = re.fullmatch(rb"MANIFEST-([0-9]+)\n", read_file(file) if exists(file) else b"")
    return int(found[1]) if found else 0


def file_of(db_path: Path, number: int) -> Path:
    """Return the path of a manifest."""
    return db_path / f"MANIFEST-{number:06}"


def stored_id(db_path: Path) -> bytes | None:
    """Return the UUID of the database; None if the start of the manifest is gone or damaged."""
    try:
        data = read_file(file_of(db_path, current_number(db_path)))
        end = fragments.read_record(data, 0, verify=True)[1]
    except FileNotFoundError, Unreadable:
        return None
    found = _ID.match(data, FRAGMENT.size, end)
    return found[1] if found else None


def scan(data: bytes, *, verify: bool = False) -> Records:
    """Read the records up to the first unreadable one. RocksDB verifies them much faster."""
    end = 0
    numbers: list[int] = []
    with contextlib.suppress(Unreadable):
        while True:
            head, end = fragments.read_record(data, end, verify=verify)
            if found := _FLUSH.match(head):
                varint = enumerate(found[1])
                numbers.append(sum((byte & 0x7F) << 7 * place for place, byte in varint))
    # Only an opening flushes all column families, since the default one never has data.
    is_of_opening = bool(numbers) and numbers.count(numbers[0]) > len(ColumnFamily)
    return Records(end, max(numbers, default=0), is_of_opening)


def find_tear(data: bytes) -> int | None:
    """Return the offset of the first unreadable record, if a sector of it has only zeros.

    A power loss leaves that of a record that was not synced yet. If it was, RocksDB has deleted the
    files that it replaces, and their loss is noticed.
    """
    end = scan(data, verify=True).end
    offset = fragments.first_defect(data, end)
    if offset is None or offset + FRAGMENT.size > len(data):
        return None
    size = FRAGMENT.size + FRAGMENT.unpack_from(data, offset)[1]
    return end if any(fragments.zero_sectors(data, offset, offset + size)) else None
