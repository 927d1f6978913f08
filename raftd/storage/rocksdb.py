"""The key-value store on RocksDB: the only place that knows rocksdict.

Six properties of rocksdict 0.3.29, each measured, shape this module:

* Its default mode unpickles what it reads. Every Options and WriteBatch here is in raw mode: bytes
  only.
* ``keys()``, ``items()`` and ``values()`` end silently at a damaged block. Reads go through ``get``
  or through an iterator whose ``status()`` is asked at its end.
* A write with ``sync=True`` keeps the GIL through the fsync; ``flush_wal(True)`` lets it go.
  Batches are written unsynced and ``sync`` flushes the journal.
* A ``Snapshot``'s iterators show the present, not the moment of the snapshot. A view holds
  iterators made at its moment instead: each of them does stand still.
* ``ReadOptions.set_iterate_lower_bound`` sets the *upper* bound. Scans seek to their start instead.
* An upper bound is freed with its ReadOptions while the iterator still reads it: scans then end
  early, without an error. Scans compare keys with their end themselves.
"""

import contextlib
import os
import shutil
import weakref
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path
from typing import Final, NoReturn

import rocksdict

from raftd.storage.data_dir import (
    DB_DIR,
    INITIALIZING,
    DirectoryLock,
    check_data_dir,
    is_initialized,
    sync_dir,
    write_file,
)
from raftd.storage.kvstore import (
    Batch,
    ColumnFamily,
    CorruptionError,
    DataDirError,
    LockedError,
    Position,
    StoreClosed,
    StoreError,
    StoreReadError,
    StoreWriteError,
)
from raftwire.limits import KIB, MIB

_KEYS: Final = "rocksdb.estimate-num-keys"
_DELETES_MIN: Final = 100
"""Fewer deletions than this are not worth writing tables again."""

_LARGE_BUFFER_BYTES: Final = 4 * MIB
_SMALL_BUFFER_BYTES: Final = 2 * MIB
"""Size of one memtable, by family; the last is for META and SESSIONS. Small ones are flushed often,
large ones use memory and make the journal longer that is read at start. With these values a whole
node has some 70 MB resident."""
_TOTAL_BUFFER_BYTES: Final = 12 * MIB
_CACHE_BYTES: Final = 8 * MIB
"""Uncompressed blocks kept for reads."""
_DELETED_RUN: Final = (4096, 2048, 0.0)
"""A table in which so many of so many keys that follow each other are deleted is written again."""
_WAL_BYTES_MAX: Final = 64 * MIB
_OPEN_FILES_MAX: Final = 256
_BACKGROUND_JOBS: Final = 2
"""Threads for flushes and compactions."""


class _RocksBatch:
    def __init__(self, handles: list[rocksdict.ColumnFamily]) -> None:
        self.raw = rocksdict.WriteBatch(raw_mode=True)
        self._handles = handles
        #: Keys and ranges that are deleted.
        self.deletes = 0
        self._put = self.raw.put
        self._delete = self.raw.delete
        self._delete_range = self.raw.delete_range

    def put(self, cf: ColumnFamily, key: bytes, value: bytes) -> None:
        self._put(key, value, self._handles[cf])

    def put_all(self, cf: ColumnFamily, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        # Saves a quarter of what as many calls of ``put`` take.
        put, handle = self._put, self._handles[cf]
        for key, value in pairs:
            put(key, value, handle)

    def delete(self, cf: ColumnFamily, key: bytes) -> None:
        self.deletes += 1
        self._delete(key, self._handles[cf])

    def delete_range(self, cf: ColumnFamily, start: bytes, end: bytes) -> None:
        if start < end:
            self.deletes += 1
            self._delete_range(start, end, self._handles[cf])

    def __len__(self) -> int:
        return self.raw.len()

    @property
    def size_bytes(self) -> int:
        return self.raw.size_in_bytes()


class _RocksView:
    def __init__(self, iterators: dict[ColumnFamily, rocksdict.RdictIter]) -> None:
        self._iterators = iterators

    def scan(self, cf: ColumnFamily, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return _walk(self._iterators[cf], start, end)

    def close(self) -> None:
        self._iterators = {}


class RocksStore:
    """``KeyValueStore`` on one RocksDB in ``<data_dir>/db``, with its side files beside it.

    Reads and writes are for one thread, with these exceptions, safe in a worker thread beside it:
    ``sync``, ``side_write``, ``compact``, ``write`` of batches that touch other
    keys, and iteration of a view. Any failed write latches: see ``failure``.
    """

    def __init__(self, data_dir: Path, lock: DirectoryLock | None, *, create: bool = False) -> None:
        """Use ``create``, ``open`` or ``open_read_only``; without ``lock`` it is only read."""
        self.data_dir = data_dir
        self._db_path = data_dir / DB_DIR
        self._lock = lock
        self._read_only = read_only = lock is None
        self.failure: StoreWriteError | None = None
        self._closed = False
        self._usage = 0
        # Since the last `reclaim`.
        self._deletes = 0
        self._views: weakref.WeakSet[_RocksView] = weakref.WeakSet()
        wal_found = self._newest_wal()
        access = (
            rocksdict.AccessType.read_only(False)
            if read_only
            else rocksdict.AccessType.read_write()
        )
        try:
            self._db = rocksdict.Rdict(
                str(self._db_path),
                _options(None, create=create),
                column_families={
                    family.name.lower(): _options(family, create=create) for family in ColumnFamily
                },
                access_type=access,
            )
        except Exception as error:
            _raise_open_error(error, str(self._db_path))
        self._handles = [
            self._db.get_column_family_handle(family.name.lower()) for family in ColumnFamily
        ]
        self._tables = [self._db.get_column_family(family.name.lower()) for family in ColumnFamily]
        self.recovered = Position(self._db.latest_sequence_number(), wal_found)

    # -- opening ---------------------------------------------------------------------------------

    @classmethod
    def create(cls, data_dir: str | Path) -> "RocksStore":
        """Make an empty store in ``data_dir``, which is created with mode 0700 if it is missing.

        The remains of a creation that did not finish are removed first.
        """
        path = Path(data_dir)
        try:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise DataDirError(
                f"data directory {path} cannot be created ({error.strerror}); the node has"
                " nowhere to keep its log; check the path and its parent's permissions"
            ) from None
        check_data_dir(path)
        lock = DirectoryLock(path)
        try:
            if is_initialized(path):
                raise DataDirError(
                    f"data directory {path} holds a store already; making a new one over it would"
                    " forget votes and acknowledged entries; start the node on it, or give another"
                    " --data-dir"
                )
            write_file(path, INITIALIZING, b"{}\n")
            (path / "identity.json").unlink(missing_ok=True)
            shutil.rmtree(path / DB_DIR, ignore_errors=True)
            (path / DB_DIR).mkdir(mode=0o700)
            return cls(path, lock, create=True)
        except BaseException:
            lock.release()
            raise

    @classmethod
    def open(cls, data_dir: str | Path) -> "RocksStore":
        """Open the store of ``data_dir``; never creates one."""
        path = Path(data_dir)
        check_data_dir(path)
        lock = DirectoryLock(path)
        try:
            cls._require_database(path)
            return cls(path, lock)
        except BaseException:
            lock.release()
            raise

    @classmethod
    def open_read_only(cls, data_dir: str | Path) -> "RocksStore":
        """Open the store for reading, also beside a running node: as it was written by then."""
        path = Path(data_dir)
        cls._require_database(path)
        return cls(path, None)

    @staticmethod
    def _require_database(path: Path) -> None:
        if (path / f"{INITIALIZING}.json").exists():
            raise DataDirError(
                f"the creation of the store in {path} did not finish; nothing was promised from"
                " it yet; run the same bootstrap or join again"
            )
        if (path / DB_DIR / "CURRENT").exists():
            return
        if is_initialized(path):
            raise CorruptionError(
                f"the database in {path / DB_DIR} is gone or has lost its file CURRENT, though this"
                " directory held a node: its votes and entries are lost"
            )
        raise DataDirError(
            f"data directory {path} holds no store; this node was never initialized here;"
            " bootstrap a cluster or join one"
        )

    # -- reads -----------------------------------------------------------------------------------

    def get(self, cf: ColumnFamily, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None."""
        try:
            value: bytes | None = self._tables[cf].get(key)
            return value
        except Exception as error:
            self._check_open()
            _raise_read_error(error)

    def scan(
        self,
        cf: ColumnFamily,
        start: bytes = b"",
        end: bytes | None = None,
        *,
        limit: int = 0,
        reverse: bool = False,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs of ``[start, end)``; a scan that ends without an error is complete."""
        self._check_open()
        # Made here, not at the first step: the scan shows the moment of the call.
        return _walk(self._tables[cf].iter(), start, end, limit, reverse=reverse)

    def view(self, *families: ColumnFamily) -> _RocksView:
        """Return ``families`` as they are now: all iterators are made between two writes."""
        self._check_open()
        view = _RocksView({family: self._tables[family].iter() for family in families})
        self._views.add(view)
        return view

    # -- writes ----------------------------------------------------------------------------------

    def new_batch(self) -> Batch:
        """Return an empty batch."""
        return _RocksBatch(self._handles)

    def write(self, batch: Batch) -> None:
        """Apply ``batch`` and journal it without waiting for the disk."""
        self._check()
        if not isinstance(batch, _RocksBatch):
            raise TypeError(f"a batch of another store: {type(batch).__name__}")
        try:
            self._db.write(batch.raw)
            self._deletes += batch.deletes
        except Exception as error:
            self._latch("write", error)

    def sync(self) -> None:
        """Make durable all that was written before; the GIL is free while it waits."""
        self._check()
        try:
            self._db.flush_wal(True)
        except Exception as error:
            self._latch("sync", error)

    def flush(self) -> None:
        """Write all memtables to table files."""
        with self._changing("flush"):
            for table in self._tables:
                table.flush(True)

    def compact(self, cf: ColumnFamily, start: bytes | None, end: bytes | None) -> None:
        """Rewrite the tables of the range without what was deleted. Releases the GIL."""
        with self._changing("compaction"):
            self._tables[cf].compact_range(start, end)

    @property
    def worth_reclaiming(self) -> bool:
        """Whether a large part of the stored keys has been deleted since the last ``reclaim``."""
        keys = sum(table.property_int_value(_KEYS) or 0 for table in self._tables)
        return self._deletes >= max(_DELETES_MIN, keys // 4)

    def reclaim(self) -> None:
        """Write what is in memory to table files, and all tables again without deleted keys.

        Table by table: each step needs free space for a few of them only.
        """
        self._deletes = 0
        self.flush()
        bounds = sorted({table["start_key"] for table in self._db.live_files()})
        for family in ColumnFamily:
            for start, end in pairwise([None, *bounds, None]):
                self.compact(family, start, end)

    def checkpoint(self, path: str) -> None:
        """Make a consistent copy of the database at ``path``: hard links where it can.

        Keeps the GIL for its whole time (17 ms for 60 MB): for offline use, not on a live node's
        loop.
        """
        with self._changing("checkpoint"):
            rocksdict.Checkpoint(self._db).create_checkpoint(path)

    # -- side files ------------------------------------------------------------------------------

    def side_read(self, name: str) -> bytes | None:
        """Return ``<data_dir>/<name>.json``, or None."""
        try:
            return (self.data_dir / f"{name}.json").read_bytes()
        except FileNotFoundError:
            return None
        except OSError as error:
            _raise_read_error(error)

    def side_write(self, name: str, data: bytes) -> None:
        """Replace ``<data_dir>/<name>.json`` atomically and durably."""
        if self._read_only:
            raise StoreWriteError("the store is open for reading only; nothing was written")
        with self._changing(f"write of {name}.json"):
            write_file(self.data_dir, name, data)

    def side_delete(self, name: str) -> None:
        """Remove ``<data_dir>/<name>.json``, durably."""
        with self._changing(f"removal of {name}.json"):
            (self.data_dir / f"{name}.json").unlink(missing_ok=True)
            sync_dir(self.data_dir)

    # -- the rest --------------------------------------------------------------------------------

    def position(self) -> Position:
        """Return the newest sequence number in the journal, and the newest journal file."""
        self._check_open()
        return Position(self._db.latest_sequence_number(), self._newest_wal())

    def disk_usage(self) -> int:
        """Return the bytes allocated to all files under the data directory.

        What it was before, if there is no descriptor left to look: this is no write or read of the
        data, and no reason to stop.
        """

        def give_up(error: OSError) -> None:
            raise error

        total = 0
        try:
            for folder, _, names in os.walk(self.data_dir, onerror=give_up):
                for name in names:
                    # Compactions remove files while we look.
                    with contextlib.suppress(FileNotFoundError):
                        total += os.lstat(os.path.join(folder, name)).st_blocks * 512
        except OSError:
            return self._usage
        self._usage = total
        return total

    def free_bytes(self) -> int:
        """Return the bytes an unprivileged process may still write to this file system.

        Raises:
            StoreWriteError: The database is no longer there: removed, or its disk was unmounted.
                RocksDB would still write to its open files, and a restart would not find them.
        """
        try:
            found = os.statvfs(self._db_path / "CURRENT")
        except OSError as error:
            self.failure = StoreWriteError(
                f"the database is no longer where it was ({error}): it was removed, or its disk was"
                " unmounted; what is written from now on would be lost, so the node must stop;"
                " mount the disk or bring the files back, then start the node again"
            )
            raise self.failure from error
        return found.f_bavail * found.f_frsize

    def close(self) -> None:
        """Sync and close; the lock is let go last. A second call does nothing."""
        if self._closed:
            return
        try:
            if self.failure is None and not self._read_only:
                self.sync()
        finally:
            self._closed = True
            # Handles and iterators keep the database open, also those that batches and views share.
            self._tables.clear()
            self._handles.clear()
            for view in list(self._views):
                view.close()
            try:
                self._db.close()
            except Exception as error:
                # After a failed write RocksDB repeats its error here; that one is known already.
                if self.failure is None:
                    self._latch("close", error)
            finally:
                if self._lock is not None:
                    self._lock.release()

    def _newest_wal(self) -> int:
        """Return the number of the newest journal file; 0 if there is none."""
        numbers = [int(file.stem) for file in self._db_path.glob("*.log") if file.stem.isdigit()]
        return max(numbers, default=0)

    def _latch(self, what: str, error: Exception) -> NoReturn:
        self.failure = StoreWriteError(
            f"a {what} failed ({error}); whether it took effect is unknown, so the node must stop;"
            " repair the disk or free space on it (df -h, df -i), then start the node again"
        )
        raise self.failure from error

    @contextlib.contextmanager
    def _changing(self, what: str) -> Iterator[None]:
        """Refuse a change after one that failed; if this one fails, no other is made."""
        self._check()
        try:
            yield
        except Exception as error:
            self._latch(what, error)

    def _check_open(self) -> None:
        if self._closed:
            raise StoreClosed(f"the store in {self.data_dir} is closed; open it again")

    def _check(self) -> None:
        """Refuse a write to a closed store, or after one that failed."""
        if self.failure is not None:
            raise self.failure
        self._check_open()


def _walk(
    iterator: rocksdict.RdictIter,
    start: bytes,
    end: bytes | None,
    limit: int = 0,
    *,
    reverse: bool = False,
) -> Iterator[tuple[bytes, bytes]]:
    count = 0
    try:
        if not reverse:
            iterator.seek(start)
        elif end is None:
            iterator.seek_to_last()
        else:
            iterator.seek_for_prev(end)
            if iterator.valid() and iterator.key() == end:
                iterator.prev()
        step = iterator.prev if reverse else iterator.next
        while iterator.valid():
            key: bytes = iterator.key()
            if key < start if reverse else end is not None and key >= end:
                return
            yield key, iterator.value()
            count += 1
            if count == limit:
                return
            step()
        # Without this question a damaged block would look like the end.
        iterator.status()
    except StoreError:
        raise
    except Exception as error:
        _raise_read_error(error)


def _options(family: ColumnFamily | None, *, create: bool) -> rocksdict.Options:
    options = rocksdict.Options(raw_mode=True)
    options.create_if_missing(create)
    options.create_missing_column_families(create)
    # The default mode ends silently at a damaged record in the middle of the journal and forgets
    # what was acknowledged behind it. This one accepts a torn last record, which a crash leaves,
    # nothing else.
    options.set_wal_recovery_mode(rocksdict.DBRecoveryMode.tolerate_corrupted_tail_records())
    options.set_paranoid_checks(True)
    options.set_max_open_files(_OPEN_FILES_MAX)
    options.set_max_background_jobs(_BACKGROUND_JOBS)
    options.set_max_total_wal_size(_WAL_BYTES_MAX)
    options.set_db_write_buffer_size(_TOTAL_BUFFER_BYTES)
    options.set_bytes_per_sync(MIB)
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
    is_large = family in (ColumnFamily.LOG, ColumnFamily.STATE)
    options.set_write_buffer_size(_LARGE_BUFFER_BYTES if is_large else _SMALL_BUFFER_BYTES)
    options.set_max_bytes_for_level_base((64 if is_large else 16) * MIB)
    if is_large:
        options.set_target_file_size_base((8 if family is ColumnFamily.LOG else 16) * MIB)
    table = rocksdict.BlockBasedOptions()
    table.set_block_cache(rocksdict.Cache(_CACHE_BYTES // (len(ColumnFamily) + 1)))
    table.set_cache_index_and_filter_blocks(True)
    table.set_pin_l0_filter_and_index_blocks_in_cache(True)
    table.set_block_size(8 * KIB)
    if family in (ColumnFamily.STATE, ColumnFamily.SESSIONS):
        # Most lookups by a client's key, and those of new keys, find nothing: spare them the disk.
        table.set_bloom_filter(10, False)
        # A scan steps over deleted keys, however few pairs it is to return.
        options.add_compact_on_deletion_collector_factory(*_DELETED_RUN)
    options.set_block_based_table_factory(table)
    return options


def _raise_read_error(error: Exception) -> NoReturn:
    text = str(error)
    if "orruption" in text or "checksum" in text:
        raise CorruptionError(f"the store returned damaged data ({text})") from error
    raise StoreReadError(
        f"a read from the store failed ({text}); the node cannot continue; check the disk and the"
        " limit of open files, then start it again"
    ) from error


def _raise_open_error(error: Exception, path: str) -> NoReturn:
    text = str(error)
    lowered = text.lower()
    if "lock" in lowered and ("unavailable" in lowered or "no locks available" in lowered):
        raise LockedError(path, None) from error
    if "no space" in lowered or "too many open files" in lowered or "permission" in lowered:
        raise StoreReadError(
            f"the database in {path} cannot be opened ({text}); nothing was changed; free space,"
            " raise the limit of open files or correct the permissions, then start the node again"
        ) from error
    raise CorruptionError(
        f"the database in {path} cannot be opened ({text}): files are missing or damaged"
    ) from error
