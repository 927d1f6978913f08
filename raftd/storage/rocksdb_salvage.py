"""Reads the intact parts of a damaged RocksDB database. All work is done on a copy."""

import errno
import os
import re
import shutil
import stat
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import rocksdict

from raftd.storage.bounds import SIDE_BOUNDS
from raftd.storage.data_dir import DB_DIR, cannot_open, read_file
from raftd.storage.fragments import Bit
from raftd.storage.host_faults import HostFault, explain, host_fault
from raftd.storage.kvstore import NOT_SALVAGEABLE, ColumnFamily, CorruptionError
from raftd.storage.rocksdb import RocksStore
from raftd.storage.rocksdb_opening import ROCKSDICT_FILE, read_manifest
from raftd.storage.rocksdb_options import options_for
from raftd.storage.wal_verdict import EVIDENCE, Expected, Verdict, judge
from raftwire.limits import MIB

_UNREADABLE: Final = (errno.EIO, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO))
_WITHOUT_DATA: Final = ("LOG", "LOCK", ROCKSDICT_FILE)
_PAGE: Final = 4096
_FLIPS_MAX: Final = 16
_TABLE: Final = re.compile(r"[0-9]+\.sst")
_TABLE_END: Final = (0x88E241B785F4CFF7).to_bytes(8, "little")
_FAMILY: Final = re.compile(rb'^\[CFOptions "([a-z]+)"\]', re.MULTILINE)
_KEY_MARGIN: Final = 32
"""Bytes added to the key width when searching for the next readable key."""


@dataclass(slots=True)
class Hole:
    """The key range of a damaged block. ``before`` is None if the range has no upper bound."""

    family: ColumnFamily
    after: bytes
    before: bytes | None
    # Lost keys whose names are known, because other tables contain them too.
    named: list[bytes] = field(default_factory=list)


class DamagedStore:
    """A copy of a database in the empty directory ``work``, opened as far as possible.

    Attributes:
        repaired: Descriptions of damage that was repaired without loss.
        lost: Descriptions of losses that are not confined to a key range.
        left_out: The names of the database's files that the disk cannot open.
        holes: The ranges that `scan` has skipped.
        expected: What the WAL should have held.
        wal_is_cut: Acknowledged writes may be missing at the end of the WAL.
    """

    def __init__(self, data_dir: Path, work: Path, progress: Callable[[int], None]) -> None:
        self.repaired: list[str] = []
        self.lost: list[str] = []
        self.holes: list[Hole] = []
        self._work = work
        self._copy = work / "copy"
        self._damaged_tables: set[str] = set()
        self.left_out = _copy_files(data_dir / DB_DIR, self._copy / DB_DIR, progress)
        has_evidence = _copy_evidence(data_dir, self._copy)
        self.expected = Expected.read(self._copy)
        # Not only a WAL file: others are needed to check the WAL, or to read it after a rebuild.
        self.wal_is_cut = bool(self.left_out) or not has_evidence or not self.expected.has_mark
        try:
            self._repair_wal()
            self._kv = RocksStore.open_read_only(self._copy)
        except CorruptionError as error:
            cause = str(error.__cause__ or error.what).replace(f"{self._copy}/", "")
            self.lost.append(
                f"a whole table, or the list of tables, is damaged or missing ({cause}); the list"
                " was rebuilt, so ANY record may be missing or outdated, and deleted ones may be"
                " back"
            )
            self.wal_is_cut = True  # It has no verdict, and a rebuild skips what it cannot read.
            _add_table_for_each_family(self._copy / DB_DIR, work / "families")
            self._kv = _rebuild(self._copy)

    def _repair_wal(self) -> None:
        """Repair flipped bits, and truncate the WAL at its first unreadable record."""
        db_path, manifest = self._copy / DB_DIR, read_manifest(self._copy, self.expected.opening)
        while True:
            verdict = judge(db_path, manifest, self.expected, verify_all=True)
            tail = verdict.tail
            if tail is None or tail.flipped is None or len(self.repaired) == _FLIPS_MAX:
                break
            _flip(tail.file, tail.flipped)
            self.repaired.append(f"one bit at byte {tail.flipped.offset} of {tail.file.name}")
        if _has_lost_flushes(verdict):
            raise CorruptionError("the newest tables are not listed")
        if verdict.lacks_start:
            self.lost.append(
                "the start of the write-ahead log, and some tables may be newer: ANY record may"
                " be missing or outdated, deleted ones may be back, and writes may be applied twice"
            )
        if verdict.ends_before_tables:
            self.lost.append(
                "the end of the write-ahead log, and some tables are newer than the damage: the"
                " last writes may be kept in part, or be applied twice"
            )
        self.wal_is_cut |= verdict.may_lack_end
        verdict.drop_torn_ends()

    def get(self, family: ColumnFamily, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None; CorruptionError if its block is damaged."""
        return self._kv.get(family, key)

    def read_bounds(self) -> bytes | None:
        """Return the contents of bounds.json; None if it is missing or cannot be read."""
        return self._kv.side_read(SIDE_BOUNDS)

    def scan(self, family: ColumnFamily, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the readable pairs of ``[start, end)``, each with its current value."""
        after = start
        while True:
            try:
                for key, value in self._kv.scan(family, start, end):
                    after, start = key, key + b"\x00"
                    yield key, value
                return
            except CorruptionError as error:
                self._damaged_tables.update(_TABLE.findall(error.what))
            resume = self._next_readable(family, start, end)
            hole = Hole(family, after, self._first_key(family, resume, end))
            self.holes.append(hole)
            yield from self._from_other_tables(hole, start, resume)
            if resume >= end:
                return
            after = start = resume

    def _first_key(self, family: ColumnFamily, start: bytes, end: bytes) -> bytes | None:
        found = self._kv.scan(family, start, end, limit=1) if start < end else ()
        return next((key for key, _ in found), None)

    def _next_readable(self, family: ColumnFamily, start: bytes, end: bytes) -> bytes:
        """Return the lowest position after ``start`` at which a seek succeeds, or ``end``.

        An iterator cannot step over a damaged block. So this treats keys as numbers, doubles the
        distance until a seek succeeds, and then bisects.
        """
        width = max(len(start), len(end)) + _KEY_MARGIN
        bad, limit = (int.from_bytes(key.ljust(width, b"\x00")) for key in (start, end))

        def readable(position: int) -> bool:
            try:
                self._first_key(family, position.to_bytes(width), end)
            except CorruptionError as error:
                self._damaged_tables.update(_TABLE.findall(error.what))
                return False
            return True

        distance = 1
        while bad + distance < limit and not readable(bad + distance):
            bad, distance = bad + distance, 2 * distance
        good = min(bad + distance, limit)
        while good - bad > 1:
            middle = (bad + good) // 2
            bad, good = (bad, middle) if readable(middle) else (middle, good)
        return end if good == limit else good.to_bytes(width)

    def _from_other_tables(
        self, hole: Hole, start: bytes, end: bytes
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs in a hole that do not depend on the damaged block.

        One block of a small table may span most keys. A lookup avoids that block if a newer table
        has the key, or if the table's filter excludes it. The candidate keys come from a copy of
        the database without the damaged table.
        """
        for key in self._keys_without_damaged_tables(hole.family, start, end):
            try:
                value = self._kv.get(hole.family, key)
            except CorruptionError:
                hole.named.append(key)
            else:
                if value is not None:
                    yield key, value

    def _keys_without_damaged_tables(
        self, family: ColumnFamily, start: bytes, end: bytes
    ) -> Iterator[bytes]:
        others = self._work / f"without-{len(self._damaged_tables)}"
        if others.exists():
            kv = RocksStore.open_read_only(others)
        else:
            ignore = shutil.ignore_patterns(*self._damaged_tables)
            shutil.copytree(self._copy, others, ignore=ignore, copy_function=_link_table)
            kv = _rebuild(others)
        try:
            for key, _ in kv.scan(family, start, end):
                yield key
        finally:
            kv.close()

    def close(self) -> None:
        """Close the copy."""
        self._kv.close()


def _has_lost_flushes(verdict: Verdict) -> bool:
    """Return whether the manifest lacks tables that have writes which the WAL has lost.

    Otherwise it is better than a rebuilt one, which loses more of a damaged table.
    """
    manifest = verdict.manifest
    if manifest.torn_at is not None:
        return not verdict.is_sound
    if verdict.reached.wal and not verdict.lacks_start:
        return False
    tables = (file for file in verdict.db_path.iterdir() if _TABLE.fullmatch(file.name))
    return any(int(file.stem) > manifest.newest_table and _is_whole(file) for file in tables)


def _is_whole(table: Path) -> bool:
    """Return whether a table has its footer, unlike one that a crash has interrupted."""
    with open(table, "rb") as stream:
        stream.seek(max(0, table.stat().st_size - len(_TABLE_END)))
        return stream.read() == _TABLE_END


def _add_table_for_each_family(db_path: Path, scratch: Path) -> None:
    """Let `_rebuild` keep the WAL's records of column families that have no table.

    The WAL names a family by its number, and a rebuild learns the numbers from tables alone. They
    differ between databases, but an OPTIONS file lists the families in their order.
    """
    names = sorted(family.name.lower() for family in ColumnFamily)
    for file in sorted(db_path.glob("OPTIONS-*"), reverse=True):
        order = [name.decode() for name in _FAMILY.findall(file.read_bytes())][1:]  # Not "default".
        if sorted(order) == names:
            break
    else:
        return
    try:
        with closing(rocksdict.Rdict(str(scratch), options_for(None, create=True))) as database:
            for name in order:
                with closing(database.create_column_family(name, options_for(None))) as table:
                    table.delete(b"")  # No record has this key.
                    table.flush()
    except Exception as error:  # rocksdict has no narrower type.
        raise cannot_open(scratch, error) from error
    last = max((int(file.stem) for file in db_path.iterdir() if file.stem.isdigit()), default=0)
    for number, file in enumerate(sorted(scratch.glob("*.sst")), last + 1):
        file.rename(db_path / f"{number:06}.sst")


def _rebuild(data_dir: Path) -> RocksStore:
    """Let RocksDB rebuild its manifest from the readable files, and open the result."""
    db_path = str(data_dir / DB_DIR)
    try:
        rocksdict.Rdict.repair(db_path, options_for(None, create=True))
        # Recreate column families that have no table left: the new manifest lacks them.
        families = {family.name.lower(): options_for(family) for family in ColumnFamily}
        rocksdict.Rdict(db_path, options_for(None, create=True), column_families=families).close()
    except Exception as error:
        if host_fault(error) is not None:
            raise cannot_open(data_dir, error) from error
        raise CorruptionError(
            f"RocksDB cannot read the remaining files ({error})", NOT_SALVAGEABLE
        ) from error
    return RocksStore.open_read_only(data_dir)


def _copy_evidence(data_dir: Path, target: Path) -> bool:
    """Copy the side files; return False if one is unreadable, for it could have shown a loss."""
    is_whole = True
    for name in EVIDENCE:
        try:
            data = read_file(data_dir / name)
        except FileNotFoundError:
            continue
        except OSError as error:
            if explain(error) not in (HostFault.DISK_ERROR, HostFault.LINK_LOOP):
                raise
            is_whole = False
        else:
            (target / name).write_bytes(data)
    return is_whole


def _copy_files(source: Path, target: Path, progress: Callable[[int], None]) -> list[str]:
    """Copy a database's files; return the names of those that the disk cannot open.

    Pages that the disk cannot read become zeros.
    """
    target.mkdir(mode=0o700, parents=True, exist_ok=True)
    done, left_out = 0, []
    for file in sorted(source.iterdir()):
        try:
            # Not `Path.is_file`, which hides errors.
            found = file.stat()
            if not stat.S_ISREG(found.st_mode):
                continue
            stream = file.open("rb", buffering=0)
        except FileNotFoundError:
            continue  # A broken link counts as a missing file.
        except OSError as error:
            if error.errno not in _UNREADABLE:
                raise
            if not file.name.startswith(_WITHOUT_DATA):
                left_out.append(file.name)
            continue
        with stream, open(target / file.name, "wb") as copy:
            for offset in range(0, found.st_size, MIB):
                size = min(MIB, found.st_size - offset)
                done += copy.write(_read(stream.fileno(), offset, size))
                progress(done)
    return left_out


def _read(fd: int, offset: int, size: int) -> bytes:
    try:
        data = os.pread(fd, size, offset)
    except OSError as error:
        if error.errno not in _UNREADABLE:
            raise
        data = b""
    if len(data) == size or size <= _PAGE:
        return data.ljust(size, b"\x00")
    end = offset + size
    return b"".join(_read(fd, page, min(_PAGE, end - page)) for page in range(offset, end, _PAGE))


def _link_table(source: str, target: str) -> None:
    """Hard-link a table, which RocksDB never modifies; copy any other file."""
    (os.link if source.endswith(".sst") else shutil.copyfile)(source, target)


def _flip(file: Path, bit: Bit) -> None:
    with open(file, "r+b", buffering=0) as stream:
        (byte,) = os.pread(stream.fileno(), 1, bit.offset)
        os.pwrite(stream.fileno(), bytes([byte ^ bit.mask]), bit.offset)
