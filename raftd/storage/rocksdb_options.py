"""How RocksDB is tuned. Every Options object is in raw mode: see `raftd.storage.rocksdb`."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import rocksdict

from raftd import open_files
from raftd.storage.kvstore import ColumnFamily
from raftwire.limits import KIB, MIB

_LOOKED_UP: Final = (ColumnFamily.STATE, ColumnFamily.SESSIONS)
"""The families that hold state machines' records, which are read by single keys."""

_MEMTABLE_BYTES: Final = 4 * MIB
_CACHE_BYTES: Final = MIB
"""Initial sizes of one memtable and of the block cache, per column family; see `MemoryBudget`.
The kernel caches the files too, and reading a block from there takes only a few microseconds."""
_LOG_MEMTABLE_BYTES: Final = 2 * MIB
"""For the log and META, which are seldom read."""
_BUDGET_BYTES_PER_KEY: Final = 16
_BUDGET_BYTES_MAX: Final = 16 * MIB
"""How both sizes grow with the keys of a column family."""
_SLOW_SEEK_SECONDS: Final = 0.0002
_WASTED_SECONDS_MAX: Final = 0.03
_LARGE_VALUE_BYTES: Final = 256 * KIB
"""See `MemoryBudget.first_of`."""
_MEMTABLES_MAX: Final = 6
"""Per column family. Writes stall at this number, which only a burst or a slow disk reaches."""
_LEVEL_0_BYTES: Final = 64 * MIB
"""Flushed data that is compacted together, at least. Each flush touches both ends of the history,
so each compaction rewrites all of it. More tables in level 0 would slow down every scan."""
_DELETED_RUN: Final = (4096, 2048, 0.0)
"""A table is compacted if 2,048 of 4,096 consecutive keys in it are deleted."""
_WAL_BYTES_MAX: Final = 64 * MIB
_OPEN_FILES_MAX: Final = 256
_BACKGROUND_JOBS: Final = 2
"""Threads for flushes and compactions."""


class CompactionSizes(NamedTuple):
    """The options that decide how much one compaction writes, by their names in RocksDB."""

    max_bytes_for_level_base: int
    target_file_size_base: int
    max_compaction_bytes: int


def usual_sizes(family: ColumnFamily | None) -> CompactionSizes:
    """Return the sizes for a disk with enough free space."""
    if family in _LOOKED_UP:
        # Level 0 is also compacted when it reaches the size of the base level, and RocksDB adds to
        # its size the bytes that its deleted ranges cover: for the history, as many again.
        base, table = 2 * _LEVEL_0_BYTES, 16 * MIB
    elif family is ColumnFamily.LOG:
        base, table = 64 * MIB, 8 * MIB
    else:
        base, table = 16 * MIB, 64 * MIB
    return CompactionSizes(base, table, 25 * table)  # The default factor of RocksDB.


def set_options(table: rocksdict.Rdict, **changes: int) -> None:
    """Change the options of an open column family."""
    # This also writes a file, which fails on a full disk. A node must keep running then, and
    # rocksdict has no narrower type for the error.
    with contextlib.suppress(Exception):
        table.set_options({name: str(value) for name, value in changes.items()})


class MemoryBudget:
    """The block caches and memtable sizes of one open database, which grow with its keys.

    A node with few keys stays small. With a million keys the initial sizes would double the work
    of compactions, and the cache would not even hold the indexes and filters.

    Attributes:
        caches: For `options_for`, by column family.
    """

    def __init__(self) -> None:
        self.caches = {family: rocksdict.Cache(_CACHE_BYTES) for family in ColumnFamily}
        self._sizes = dict.fromkeys(_LOOKED_UP, _MEMTABLE_BYTES)
        self._cache_bytes = dict.fromkeys(ColumnFamily, _CACHE_BYTES)
        self._wasted = dict.fromkeys(ColumnFamily, 0.0)  # Seconds of recent slow seeks.
        self._lookups = 0, 0.0  # The last count of `note_lookups`, and the processor time then.

    def first_of(
        self, family: ColumnFamily, scan: Iterator[tuple[bytes, bytes]]
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the first pair of a scan; after many slow seeks, widen the cache until `adapt`.

        A seek reads a block of each table in level 0, and a block is as large as its largest value.
        A transaction of a thousand ranges would read those megabytes a thousand times.
        """
        began = time.thread_time()
        first = next(scan, None)
        seconds = time.thread_time() - began
        if seconds < _SLOW_SEEK_SECONDS:
            self._wasted[family] = max(0.0, self._wasted[family] - _SLOW_SEEK_SECONDS)
        elif first is None or len(first[1]) < _LARGE_VALUE_BYTES:
            self._wasted[family] += seconds
            if self._wasted[family] > _WASTED_SECONDS_MAX:
                self.widen(family)
        if first is not None:
            yield first

    def note_lookups(self, family: ColumnFamily, count: int) -> None:
        """Widen a cache if a command's lookups since its last count were as slow as such seeks."""
        (before, then), now = self._lookups, time.thread_time()
        self._lookups = count, now
        if 0 < before < count and now - then > (count - before) * _SLOW_SEEK_SECONDS:
            self.widen(family)

    def widen(self, family: ColumnFamily) -> None:
        """Let a cache hold all of level 0, until `adapt`."""
        self.caches[family].set_capacity(_LEVEL_0_BYTES)

    def adapt(self, tables: Sequence[rocksdict.Rdict]) -> None:
        """Double the sizes as far as the keys call for; ``tables`` is indexed by column family."""
        self._wasted = dict.fromkeys(ColumnFamily, 0.0)
        for family, before in self._sizes.items():
            keys = tables[family].property_int_value("rocksdb.estimate-num-keys") or 0
            size = before
            while 2 * size <= _BUDGET_BYTES_MAX and size * 3 // 2 <= keys * _BUDGET_BYTES_PER_KEY:
                size *= 2
            if size == before:
                continue
            self._sizes[family] = self._cache_bytes[family] = size
            set_options(
                tables[family],
                write_buffer_size=size,
                level0_file_num_compaction_trigger=_level_0_files(size),
            )
        for family, cache in self.caches.items():
            cache.set_capacity(self._cache_bytes[family])


def _level_0_files(memtable_bytes: int) -> int:
    return max(4, _LEVEL_0_BYTES // memtable_bytes)


def options_for(
    family: ColumnFamily | None,
    *,
    create: bool = False,
    cache: rocksdict.Cache | None = None,
    sizes: CompactionSizes | None = None,
) -> rocksdict.Options:
    """Return the options of a column family; None: of the database."""
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(create)
    options.create_missing_column_families(create)
    # The default mode ends silently at a damaged record and forgets the acknowledged ones after it.
    # This one refuses a wrong checksum. A torn tail is removed before: see `raftd.storage.wal`.
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.tolerate_corrupted_tail_records())
    options.set_paranoid_checks(True)
    options.set_max_open_files(open_files.share(_OPEN_FILES_MAX, 8))
    options.set_max_file_opening_threads(1)  # Or each column family starts 15, for a few tables.
    options.set_table_cache_num_shard_bits(2)  # Each shard rounds its part of that number up.
    options.set_max_background_jobs(_BACKGROUND_JOBS)
    options.set_max_total_wal_size(_WAL_BYTES_MAX)
    options.set_writable_file_max_buffer_size(128 * KIB)
    options.set_bytes_per_sync(MIB)
    # Otherwise the thread that drops an iterator deletes all tables that only it had kept.
    options.set_avoid_unnecessary_blocking_io(True)
    options.set_keep_log_file_num(4)
    options.set_max_log_file_size(MIB)
    options.set_max_manifest_file_size(4 * MIB)
    options.set_skip_stats_update_on_db_open(True)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    options.set_is_fd_close_on_exec(True)
    # Most of what is flushed is overwritten or dropped soon, so only compactions compress.
    compression = rocksdict.DBCompressionType
    options.set_compression_per_level([compression.none(), compression.lz4()])
    options.set_level_compaction_dynamic_level_bytes(True)
    # A stalled write would stop the node's loop, with the GIL held: let level 0 grow first.
    options.set_level_zero_slowdown_writes_trigger(64)
    options.set_level_zero_stop_writes_trigger(96)
    # Most of the log is dropped before it would be worth writing it again.
    files = 32 if family is ColumnFamily.LOG else _level_0_files(_MEMTABLE_BYTES)
    options.set_level_zero_file_num_compaction_trigger(files)
    options.set_max_write_buffer_number(_MEMTABLES_MAX)
    options.set_write_buffer_size(_MEMTABLE_BYTES if family in _LOOKED_UP else _LOG_MEMTABLE_BYTES)
    sizes = sizes or usual_sizes(family)
    options.set_max_bytes_for_level_base(sizes.max_bytes_for_level_base)
    options.set_target_file_size_base(sizes.target_file_size_base)
    options.set_max_compaction_bytes(sizes.max_compaction_bytes)
    if family in _LOOKED_UP:
        # A scan steps over deleted keys, however few pairs it is to return.
        options.add_compact_on_deletion_collector_factory(*_DELETED_RUN)
        # Most lookups are for keys that the memtable does not have.
        options.set_memtable_whole_key_filtering(True)
        options.set_memtable_prefix_bloom_ratio(0.02)
    options.set_block_based_table_factory(
        _table_options(family, cache or rocksdict.Cache(_CACHE_BYTES))
    )
    return options


def _table_options(
    family: ColumnFamily | None, cache: rocksdict.Cache
) -> rocksdict.BlockBasedOptions:
    table = rocksdict.BlockBasedOptions()
    table.set_block_cache(cache)
    # A table's whole index and filter may be larger than a shard of the cache, and would then be
    # read again for each lookup. So both are split into blocks that go through the cache. Only
    # their top levels stay in memory, as do the unsplit ones in tables of earlier releases.
    table.set_index_type(rocksdict.BlockBasedIndexType.two_level_index_search())
    table.set_metadata_block_size(4 * KIB)
    table.set_cache_index_and_filter_blocks(False)
    table.set_block_size(4 * KIB if family in _LOOKED_UP else 8 * KIB)
    if family in _LOOKED_UP:
        # Most lookups of idempotency keys and of new keys find nothing: spare them the disk.
        table.set_bloom_filter(10, False)
        table.set_partition_filters(True)
        # A lookup consults every table of level 0.
        table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    return table
