"""How RocksDB is tuned. Every Options object is in raw mode: see `raftd.storage.rocksdb`."""

from typing import Final

import rocksdict

from raftd.storage.kvstore import ColumnFamily
from raftwire.limits import KIB, MIB

_LOOKED_UP: Final = (ColumnFamily.STATE, ColumnFamily.SESSIONS)
"""The families that hold state machines' records, which are read by single keys."""

_LARGE_BUFFER_BYTES: Final = 4 * MIB
_SMALL_BUFFER_BYTES: Final = 2 * MIB
"""Size of one memtable, by family; the last is for META. Small ones are flushed often,
large ones use memory and lengthen the WAL that is read at the start. With these values a whole
node has some 70 MB resident."""
_TOTAL_BUFFER_BYTES: Final = 12 * MIB
_CACHE_BYTES: Final[dict[ColumnFamily | None, int]] = {
    ColumnFamily.STATE: 8 * MIB,
    ColumnFamily.SESSIONS: 8 * MIB,
}
_SMALL_CACHE_BYTES: Final = MIB
"""Uncompressed blocks kept for reads, by family."""
_DELETED_RUN: Final = (4096, 2048, 0.0)
"""A table is compacted if 2,048 of 4,096 consecutive keys in it are deleted."""
_WAL_BYTES_MAX: Final = 64 * MIB
_OPEN_FILES_MAX: Final = 256
_BACKGROUND_JOBS: Final = 2
"""Threads for flushes and compactions."""


def options_for(family: ColumnFamily | None, *, create: bool = False) -> rocksdict.Options:
    """Return the options of a column family; None: of the database."""
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(create)
    options.create_missing_column_families(create)
    # The default mode ends silently at a damaged record and forgets the acknowledged ones after it.
    # This one refuses a wrong checksum. A torn tail is removed before: see `raftd.storage.wal`.
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.tolerate_corrupted_tail_records())
    options.set_paranoid_checks(True)
    options.set_max_open_files(_OPEN_FILES_MAX)
    options.set_max_background_jobs(_BACKGROUND_JOBS)
    options.set_max_total_wal_size(_WAL_BYTES_MAX)
    options.set_db_write_buffer_size(_TOTAL_BUFFER_BYTES)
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
    options.set_compression_type(rocksdict.DBCompressionType.lz4())
    options.set_level_compaction_dynamic_level_bytes(True)
    # A stalled write would stop the node's loop, with the GIL held: let level 0 grow first.
    # Most of the log is dropped before it would be worth writing it again.
    options.set_level_zero_file_num_compaction_trigger(16 if family is ColumnFamily.LOG else 4)
    options.set_level_zero_slowdown_writes_trigger(40)
    options.set_level_zero_stop_writes_trigger(80)
    options.set_max_write_buffer_number(3)
    is_large = family is ColumnFamily.LOG or family in _LOOKED_UP
    options.set_write_buffer_size(_LARGE_BUFFER_BYTES if is_large else _SMALL_BUFFER_BYTES)
    options.set_max_bytes_for_level_base((64 if is_large else 16) * MIB)
    if is_large:
        options.set_target_file_size_base((8 if family is ColumnFamily.LOG else 16) * MIB)
    if family in _LOOKED_UP:
        # A scan steps over deleted keys, however few pairs it is to return.
        options.add_compact_on_deletion_collector_factory(*_DELETED_RUN)
    options.set_block_based_table_factory(_table_options(family))
    return options


def _table_options(family: ColumnFamily | None) -> rocksdict.BlockBasedOptions:
    table = rocksdict.BlockBasedOptions()
    table.set_block_cache(rocksdict.Cache(_CACHE_BYTES.get(family, _SMALL_CACHE_BYTES)))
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
    return table
