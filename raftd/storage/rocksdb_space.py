"""Keeps RocksDB's compactions small while its disk has little free space.

A compaction frees its input only after it has written all its output. With the usual sizes that
takes several times the default of ``--min-free-disk``.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import rocksdict

from raftd.storage.kvstore import ColumnFamily
from raftd.storage.rocksdb_options import CompactionSizes, set_options, usual_sizes
from raftwire.limits import MIB

LOW_SPACE_BYTES: Final = 1024 * MIB
"""With less free space compactions are kept small, until twice as much is free."""

_FAMILIES: Final = (ColumnFamily.STATE, ColumnFamily.SESSIONS, ColumnFamily.LOG)
_SMALL: Final = CompactionSizes(12 * MIB, 4 * MIB, 16 * MIB)
_SMALL_BYTES_MAX: Final = 32 * MIB
"""The output of a small compaction, unless writes have outrun it."""
_TABLE_STEP_BYTES: Final = 11 * max(usual_sizes(each).target_file_size_base for each in _FAMILIES)
"""A table of the usual size, and the ten of the next level that it overlaps."""


def sizes_for(family: ColumnFamily, *, is_small: bool) -> CompactionSizes:
    """Return the sizes of a family's compactions."""
    return _SMALL if is_small and family in _FAMILIES else usual_sizes(family)


def had_small_compactions(db_path: Path) -> bool:
    """Return whether the last run has ended with them; an opening replaces that record."""
    numbered = (path for path in db_path.glob("OPTIONS-*") if not path.suffix)
    newest = max(numbered, key=lambda path: (len(path.name), path.name), default=None)
    line = b" max_compaction_bytes=%d\n" % _SMALL.max_compaction_bytes
    try:
        return newest is not None and line in newest.read_bytes()
    except OSError:
        return False  # The database opens without this file.


def pinned_in(table: rocksdict.Rdict) -> int:
    """Return the bytes of a family's replaced tables that open scans keep on the disk."""
    size = table.property_int_value
    total, live = size("rocksdb.total-sst-files-size"), size("rocksdb.live-sst-files-size")
    return max(0, (total or 0) - (live or 0))


class DiskBudget:
    """The sizes of the compactions of one open database; ``tables`` is indexed by column family."""

    def __init__(self, tables: Sequence[rocksdict.Rdict], *, is_small: bool) -> None:
        self._tables = tables
        self._is_small = dict.fromkeys(_FAMILIES, is_small)

    def adapt(self, free: int, used: int) -> None:
        """Choose the sizes. One family changes at a time, since that syncs files with the GIL."""
        if free >= 2 * LOW_SPACE_BYTES:
            is_small = False
        elif free < LOW_SPACE_BYTES and min(used, self._largest_step()) + _SMALL_BYTES_MAX <= free:
            is_small = True  # Not with less: the change itself starts compactions of large tables.
        else:
            return
        for family in [each for each in _FAMILIES if self._is_small[each] != is_small][:1]:
            self._set(family, is_small=is_small)

    def before_rewrite(self, free: int) -> None:
        """Prepare for a compaction of all tables, which includes the large ones anyway. Blocks."""
        for family in _FAMILIES:
            if free < LOW_SPACE_BYTES and not self._is_small[family]:
                self._set(family, is_small=True)

    def backlog(self) -> int:
        """Return by how many bytes the next compaction exceeds a small one."""
        due = (_first_levels(self._tables[each]) for each in _FAMILIES if self._is_small[each])
        return max(0, max(due, default=0) - _SMALL_BYTES_MAX)

    def _largest_step(self) -> int:
        """Estimate the output of the largest compaction that a change of the sizes starts."""
        return max(_TABLE_STEP_BYTES, *(_first_levels(self._tables[each]) for each in _FAMILIES))

    def _set(self, family: ColumnFamily, *, is_small: bool) -> None:
        self._is_small[family] = is_small
        sizes = sizes_for(family, is_small=is_small)
        set_options(self._tables[family], **sizes._asdict())


def _first_levels(table: rocksdict.Rdict) -> int:
    """Return the bytes of level 0 and the base level, which are compacted at once at any size."""
    levels = 0, table.property_int_value("rocksdb.base-level")
    # After two lines of headings, each row has a level, its files and its mebibytes.
    rows = map(str.split, (table.property_value("rocksdb.levelstats") or "").splitlines()[2:])
    return sum(int(size) * MIB for level, _, size in rows if int(level) in levels)
