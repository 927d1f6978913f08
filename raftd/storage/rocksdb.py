"""The key-value store on RocksDB. Only this module and ``rocksdb_*`` know rocksdict.

Seven properties of rocksdict 0.3.29, each measured, shape this module:

* Its default mode unpickles what it reads. Every Options and WriteBatch here is in raw mode: bytes
  only.
* ``keys()``, ``items()`` and ``values()`` end silently at a damaged block. Reads go through ``get``
  or through an iterator whose ``status()`` is checked at its end.
* A write with ``sync=True`` keeps the GIL through the fsync; ``flush_wal(True)`` lets it go.
  Batches are written unsynced and ``sync`` flushes the WAL.
* A ``Snapshot``'s iterators show the present, not the moment of the snapshot. A view holds
  iterators made at its moment instead: each of them keeps its moment.
* ``ReadOptions.set_iterate_lower_bound`` sets the *upper* bound. See `walk_back`.
* An iterator points into the ``bytes`` of its upper bound, and holds no reference. If they are
  freed, it ends early, without an error. So each scan keeps them.
* Each opening rewrites a small file in the database, also one for reading. Where that fails, a
  reader opens a temporary folder with links to the other files.
"""

import contextlib
import os
import re
import shutil
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice, pairwise, product
from pathlib import Path
from typing import Final, NoReturn

import rocksdict

from raftd.storage import wal
from raftd.storage.bounds import SIDE_BOUNDS
from raftd.storage.damage import clear_damage, is_damage, record_damage, refuse_damaged
from raftd.storage.data_dir import (
    DB_DIR,
    INITIALIZING,
    DirectoryLock,
    Folders,
    check_data_dir,
    check_name,
    exists,
    io_errors,
    is_initialized,
    is_open,
    read_file,
    refuse_linked_db,
    require_link_targets,
    without_links,
    write_file,
)
from raftd.storage.group_volume import share_with_group
from raftd.storage.growth import SIDE_GROWTH
from raftd.storage.host_faults import explain, host_fault
from raftd.storage.incomplete import SIDE_INCOMPLETE, TERM_UNKNOWN
from raftd.storage.kvstore import (
    Batch,
    ColumnFamily,
    CorruptionError,
    DataDirError,
    LockedError,
    Position,
    StoreClosed,
    StoreReadError,
    StoreWriteError,
)
from raftd.storage.last_opening import forget_opening, look_at_opening, record_opening
from raftd.storage.refused import SIDE_REFUSED
from raftd.storage.rocksdb_opening import open_database, read_manifest, remove_links
from raftd.storage.rocksdb_options import MemoryBudget, options_for
from raftd.storage.rocksdb_scans import bounded_iterator, impatient_iterators, walk, walk_back
from raftd.storage.rocksdb_space import DiskBudget, had_small_compactions, pinned_in
from raftd.storage.scan_guard import PINNED_SHARE_MAX
from raftd.storage.sync_mark import SYNC_MARK_FILE, SyncMark
from raftd.storage.wal_verdict import Expected, Verdict, judge
from raftwire._folders import sync_dir, sync_parents

_KEYS: Final = "rocksdb.estimate-num-keys"
_TABLE_PROPERTIES: Final = "rocksdb.aggregated-table-properties"
_DELETES_MIN: Final = 100
"""Fewer deletions than this are not worth rewriting the tables."""


class _RocksBatch:
    def __init__(self, handles: list[rocksdict.ColumnFamily]) -> None:
        self.raw = rocksdict.WriteBatch(raw_mode=True)
        self._handles = handles
        # The number of deleted keys and ranges.
        self.deletes = 0

    def put(self, cf: ColumnFamily, key: bytes, value: bytes) -> None:
        self.raw.put(key, value, self._handles[cf])

    def put_all(self, cf: ColumnFamily, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        # About a quarter faster than calling ``put`` for each pair.
        put, handle = self.raw.put, self._handles[cf]
        for key, value in pairs:
            put(key, value, handle)

    def delete(self, cf: ColumnFamily, key: bytes) -> None:
        self.deletes += 1
        self.raw.delete(key, self._handles[cf])

    def delete_range(self, cf: ColumnFamily, start: bytes, end: bytes) -> None:
        if start < end:
            self.deletes += 1
            self.raw.delete_range(start, end, self._handles[cf])

    def __len__(self) -> int:
        return self.raw.len()

    @property
    def size_bytes(self) -> int:
        return self.raw.size_in_bytes()


class _RocksView:
    def __init__(
        self,
        iterators: dict[ColumnFamily, rocksdict.RdictIter],
        fail: Callable[[Exception], NoReturn],
    ) -> None:
        self._iterators = iterators
        self._fail = fail

    def scan(self, cf: ColumnFamily, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        return walk(self._iterators[cf], self._fail, start, end)

    def close(self) -> None:
        self._iterators = {}


class RocksStore:
    """``KeyValueStore`` on one RocksDB in ``<data_dir>/db``, with its side files beside it.

    Reads and writes are for one thread, with these exceptions, safe in a worker thread beside it:
    ``sync``, ``side_write``, ``compact``, ``write`` of batches that touch other
    keys, and iteration of a view. Any failed write latches: see ``failure``.
    """

    def __init__(
        self,
        data_dir: Path,
        lock: DirectoryLock | None,
        *,
        create: bool = False,
        verdict: Verdict | None = None,
        hold_tables: bool = False,
    ) -> None:
        """Use ``create``, ``open`` or ``open_read_only``; without ``lock`` it is only read."""
        self.data_dir = data_dir
        db_path = data_dir / DB_DIR
        if lock is not None:
            db_path = without_links(db_path)
            lock.require_database(data_dir, db_path)
        self.folders = Folders(data_dir, db_path)
        self._lock = lock
        self._read_only = read_only = lock is None
        self.failure: StoreWriteError | None = None
        self._closed = False
        self._usage = 0
        # Since the last `reclaim`: of this run, and of earlier ones; None: not looked up yet.
        self._deletes = 0
        self._earlier_deletes: int | None = None
        # The ranges that a paused `reclaim` has yet to rewrite.
        self._unreclaimed: deque[tuple[ColumnFamily, tuple[bytes | None, bytes | None]]] = deque()
        self._views: weakref.WeakSet[_RocksView] = weakref.WeakSet()
        torn = None if verdict is None else verdict.tail
        #: Size of the unreadable tail of the WAL that was left out at the opening.
        self.torn_bytes = 0 if torn is None else torn.size
        # A store that is only read shows the mark that a start would write.
        self._shows_incomplete = read_only and torn is not None and not torn.never_synced
        wal_found = wal.newest_number(self.folders.db)
        options = options_for(None, create=create)
        if not read_only:
            _prepare_opening(data_dir, verdict)
        if hold_tables:
            options.set_max_open_files(-1)
        self._budget = MemoryBudget()
        is_small = not read_only and had_small_compactions(self.folders.db)
        with contextlib.ExitStack() as cleanup:
            if not read_only:  # The bounds too, because a migration moves them here.
                written = DB_DIR, SYNC_MARK_FILE, f"{SIDE_BOUNDS}.json"
                cleanup.callback(share_with_group, data_dir, *written)
            self._db = open_database(
                self.folders.db,
                options,
                self._budget,
                cleanup,
                read_only=read_only,
                create=create,
                is_small=is_small,
                cuts=verdict.cuts(for_reading=True) if read_only and verdict else None,
            )
            self.recovered = Position(self._db.latest_sequence_number(), wal_found)
            try:
                self._mark = None if read_only else SyncMark(data_dir, self.recovered.sequence)
            except OSError:
                self._db.close()
                raise
            self._cleanup = cleanup.pop_all()
        self._opening = None if read_only else look_at_opening(self.folders.db)
        self._handles = [
            self._db.get_column_family_handle(family.name.lower()) for family in ColumnFamily
        ]
        self._tables = [self._db.get_column_family(family.name.lower()) for family in ColumnFamily]
        self._disk_budget = DiskBudget(self._tables, is_small=is_small)

    # -- opening ---------------------------------------------------------------------------------

    @classmethod
    def create(cls, data_dir: str | Path) -> "RocksStore":
        """Make an empty store in ``data_dir``, which is created with mode 0700 if it is missing.

        The remains of a creation that did not finish are removed first.
        """
        path = Path(data_dir)
        check_name(path)
        try:
            require_link_targets(path)
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            fault = host_fault(error)
            advice = "check the path" if fault is None else f"{fault.text}; {fault.advice}"
            raise DataDirError(
                f"data directory {path} cannot be created ({error.strerror}); the node has"
                f" nowhere to keep its log; {advice}"
            ) from error
        path = without_links(path)
        with _locked(path) as lock:
            if is_initialized(path):
                raise DataDirError(
                    f"data directory {path} holds a store already; making a new one over it would"
                    " forget votes and acknowledged entries; start the node on it, or give another"
                    " --data-dir; do not delete it: it may have the newest data"
                )
            refuse_linked_db(path)
            sync_parents(Path(data_dir))
            write_file(path, INITIALIZING, b"{}\n")
            for name in ("identity", SIDE_INCOMPLETE, SIDE_GROWTH, SIDE_REFUSED):
                (path / f"{name}.json").unlink(missing_ok=True)
            clear_damage(path)
            with contextlib.suppress(FileNotFoundError):
                shutil.rmtree(path / DB_DIR)
            (path / DB_DIR).mkdir(mode=0o700)
            lock.add_database(path)
            return cls(path, lock, create=True)

    @classmethod
    def open(cls, data_dir: str | Path) -> "RocksStore":
        """Open the store of ``data_dir``, and drop a torn tail of its WAL; never creates a store.

        If the tail may have been synced, the store is marked; see `raftd.storage.incomplete`.

        Raises:
            CorruptionError: The store is damaged, or was found damaged and not checked since.
            IdentityError: Synced writes are missing.
            LockedError: Another process uses the directory or its database.
            StoreReadError: The system refused a call.
        """
        path = without_links(Path(data_dir))
        with _locked(path) as lock:
            cls.require_database(path)
            lock.add_database(path)
            refuse_damaged(path)
            sync_parents(Path(data_dir))
            return cls(path, lock, verdict=_sound_verdict(path))

    @classmethod
    def open_read_only(
        cls, data_dir: str | Path, *, stopped: bool = False, hold_tables: bool = False
    ) -> "RocksStore":
        """Open the store read-only. Beside a running node, it shows the state at this moment.

        Args:
            stopped: No node runs on it, so its WAL can be checked as ``open`` does.
            hold_tables: Open all tables at once, so that a running node may delete them.
        """
        path = Path(data_dir)
        with io_errors(path):
            cls.require_database(path)
            verdict = _sound_verdict(path) if stopped else None
            return cls(path, None, verdict=verdict, hold_tables=hold_tables)

    @staticmethod
    def require_database(path: Path) -> None:
        """Raise the error of `open` if the directory has no database. Opens nothing."""
        if exists(path / f"{INITIALIZING}.json"):
            raise DataDirError(
                f"the creation of the store in {path} did not finish; it holds no acknowledged"
                " data; run the same bootstrap or join again"
            )
        if exists(path / DB_DIR / "CURRENT"):
            # RocksDB takes a folder that it may not list for one whose files are missing.
            for folder in (path, path / DB_DIR):
                os.scandir(folder).close()
            return
        require_link_targets(path)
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
            self._read_failed(error)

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
        # Create the iterator now, not lazily, so that the scan shows the moment of the call.
        table, fail = self._tables[cf], self._read_failed
        iterator = bounded_iterator(table, end)
        if reverse:
            found = walk_back(impatient_iterators(table, end), iterator, fail, start, end)
            found = islice(found, limit or None)
        else:
            found = walk(iterator, fail, start, end, limit)
        return found if cf is ColumnFamily.LOG else chain(self._budget.first_of(cf, found), found)

    def view(self, *families: ColumnFamily) -> _RocksView:
        """Return ``families`` as they are now: all iterators are made between two writes."""
        self._check_open()
        iterators = {family: self._tables[family].iter() for family in families}
        view = _RocksView(iterators, self._read_failed)
        self._views.add(view)
        return view

    # -- writes ----------------------------------------------------------------------------------

    def new_batch(self) -> Batch:
        """Return an empty batch."""
        return _RocksBatch(self._handles)

    def write(self, batch: Batch) -> None:
        """Apply ``batch`` and write it to the WAL, without waiting for the disk."""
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
            written = self._db.latest_sequence_number()
            self._db.flush_wal(True)
        except Exception as error:
            self._latch("sync", error)
        if self._mark is not None:
            self._mark.advance(written)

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
        if self._earlier_deletes is None:
            self._earlier_deletes = sum(map(_stored_deletes, self._tables))
        return self._earlier_deletes + self._deletes >= max(_DELETES_MIN, keys // 4)

    def reclaim(self) -> bool:
        """Flush the memtables, then rewrite all tables without their deleted keys.

        Table by table: each step needs free space for a few of them only.
        """
        if not (ranges := self._unreclaimed):
            self._deletes = self._earlier_deletes = 0
            self.flush()
            self._disk_budget.before_rewrite(self.free_bytes())
            bounds = sorted({table["start_key"] for table in self._db.live_files()})
            ranges.extend(product(ColumnFamily, pairwise([None, *bounds, None])))
        while ranges:
            family, (start, end) = ranges[0]
            if pinned_in(self._tables[family]) > self.free_bytes() * PINNED_SHARE_MAX:
                return False
            self.compact(family, start, end)
            ranges.popleft()
        return True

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
            return read_file(self.data_dir / f"{name}.json")
        except FileNotFoundError:
            return TERM_UNKNOWN if name == SIDE_INCOMPLETE and self._shows_incomplete else None
        except OSError as error:
            self._read_failed(error)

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

    def note_opening(self, opens: int) -> None:
        """Record this opening for the next one; see `raftd.storage.last_opening`."""
        if self._opening is not None:
            record_opening(self.data_dir, self._opening, opens)

    def position(self) -> Position:
        """Return the newest sequence number, and the number of the newest WAL file."""
        self._check_open()
        try:
            return Position(self._db.latest_sequence_number(), wal.newest_number(self.folders.db))
        except OSError as error:
            self._read_failed(error)

    def widen_cache(self, cf: ColumnFamily) -> None:
        """Prepare for many lookups of neighbouring keys, until the next `tune`."""
        self._budget.widen(cf)

    def note_lookups(self, cf: ColumnFamily, count: int) -> None:
        """Note how many lookups a command has made so far; slow ones widen the cache."""
        self._budget.note_lookups(cf, count)

    def tune(self) -> None:
        """Adapt the caches and write buffers to the data, and the compactions to the free space."""
        self._check_open()
        self._budget.adapt(self._tables)
        self._disk_budget.adapt(self.free_bytes(), self._usage or self.disk_usage())

    def compaction_backlog(self) -> int:
        """Return the further free bytes that compactions need because writes have outrun them."""
        self._check_open()
        return self._disk_budget.backlog()

    def pinned_bytes(self) -> int:
        """Return the bytes of the replaced tables that open scans keep on the disk."""
        return sum(map(pinned_in, self._tables))

    def disk_usage(self) -> int:
        """Return the bytes allocated to the database; snapshots and saved states do not count.

        What it was before, if there is no descriptor left to look: this is no write or read of the
        data, and no reason to stop.
        """

        def give_up(error: OSError) -> None:
            raise error

        # Otherwise a client that only reads could exceed the quota, which drops the history.
        total = -self.pinned_bytes()
        try:
            for folder, _, names in os.walk(self.folders.db, onerror=give_up):
                for name in names:
                    # Compactions delete files during the walk.
                    with contextlib.suppress(FileNotFoundError):
                        total += os.lstat(os.path.join(folder, name)).st_blocks * 512
        except OSError:
            return self._usage
        self._usage = max(0, total)
        return self._usage

    def free_bytes(self) -> int:
        """Return the bytes an unprivileged process may still write to this file system.

        Raises:
            StoreWriteError: The database is no longer there: removed, or its disk was unmounted.
                RocksDB would still write to its open files, and a restart would not find them.
        """
        try:
            found = os.statvfs(self.folders.db / "CURRENT")
        except OSError as error:
            self.failure = StoreWriteError(
                f"the database is no longer where it was ({error}): it was removed, or its disk was"
                " unmounted; what is written from now on would be lost, so the node must stop;"
                " mount the disk or bring the files back, then start the node again"
            )
            raise self.failure from error
        return found.f_bavail * found.f_frsize

    def close(self) -> None:
        """Sync, close, and finally release the lock. A second call does nothing."""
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
                self._cleanup.close()
                if self._mark is not None:
                    self._mark.close()
                if self._lock is not None:
                    self._lock.release()

    def _read_failed(self, error: Exception) -> NoReturn:
        if is_damage(str(error)):
            self._damaged(f"the store returned damaged data ({error})", error)
        fault = explain(error)
        raise StoreReadError(
            f"a read from the store failed: {fault.text} ({error}); the node cannot continue;"
            f" {fault.advice}, then start it again"
        ) from error

    def _damaged(self, what: str, error: Exception) -> NoReturn:
        if not self._read_only:
            record_damage(self.data_dir, what)
        raise CorruptionError(what) from error

    def _latch(self, what: str, error: Exception) -> NoReturn:
        fault = explain(error)
        self.failure = StoreWriteError(
            f"a {what} failed: {fault.text} ({error}); whether it took effect is unknown, so the"
            f" node must stop; {fault.advice}, then start the node again"
        )
        if str(error).startswith("Corruption") and is_damage(str(error)):
            # A compaction in the background has read a damaged table; writes fail from then on.
            self._damaged(f"a compaction found damaged data ({error})", error)
        raise self.failure from error

    @contextlib.contextmanager
    def _changing(self, what: str) -> Iterator[None]:
        """Refuse a change after an earlier failure, and latch this one's failure."""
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
        if self._closed:
            self._check_open()


def _stored_deletes(table: rocksdict.Rdict) -> int:
    """Return the deletions in the files of a column family; the opening has flushed them all."""
    found = re.search(r"# deletions=(\d+)", table.property_value(_TABLE_PROPERTIES) or "")
    return int(found[1]) if found else 0


@contextlib.contextmanager
def _locked(data_dir: Path) -> Iterator[DirectoryLock]:
    """Lock a data directory, and release the lock only if the block raises."""
    with io_errors(data_dir):
        check_data_dir(data_dir)
        lock = DirectoryLock(data_dir)
        try:
            yield lock
        except BaseException:
            lock.release()
            raise


def _sound_verdict(data_dir: Path) -> Verdict:
    """Return the verdict on the WAL; raise if synced writes are lost.

    This comes before RocksDB opens the database for writing. That deletes the WAL, and with it the
    evidence, and the records that could still be salvaged.
    """
    expected = Expected.read(data_dir)
    verdict = judge(data_dir / DB_DIR, read_manifest(data_dir, expected.opening), expected)
    verdict.require_sound()
    return verdict


def _prepare_opening(data_dir: Path, verdict: Verdict | None) -> None:
    """Make the changes that must be durable before RocksDB opens the database for writing."""
    if verdict is not None:
        # The folder's lock misses hard links, earlier releases, and file systems without it.
        if verdict.truncations() and is_open(data_dir):
            raise LockedError(str(data_dir / DB_DIR), None)
        # The mark first: after the drop, nothing shows that there was a tail.
        if verdict.tail is not None and not verdict.tail.never_synced:
            write_file(data_dir, SIDE_INCOMPLETE, TERM_UNKNOWN)
        verdict.drop_torn_ends()
    forget_opening(data_dir)
    remove_links(data_dir)
