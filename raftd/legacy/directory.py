"""Migrates a data directory of release 0.1a, and reads one that is not migrated yet.

The converted database is built in ``db.migration``; the old one is only read. Replacing
``identity.json`` commits the migration. Before that, a kill or a full disk leaves data that 0.1a
can open, and the next start begins again. After it, the directory has format 2, which earlier
releases refuse, and the next process to open it moves the converted files into place; see
`raftd.legacy.switch`.
"""

import asyncio
import errno
import os
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, cast

from raftd.failpoints import hit
from raftd.legacy import layout
from raftd.legacy.convert import RECORD_BYTES, STEP_BYTES, Conversion, Progress
from raftd.legacy.replay import mark
from raftd.legacy.state import CLOCK_MARK, CLUSTER_VERSION, InheritedState, upgraded
from raftd.legacy.switch import IDENTITY_FILE, delete_copy, discard, kept_folders, prepare
from raftd.storage import keys
from raftd.storage.bounds import Bounds, save_bounds
from raftd.storage.data_dir import (
    DB_DIR,
    MIGRATION_DIR,
    bytes_in,
    without_links,
)
from raftd.storage.identity import (
    SIDE_IDENTITY,
    Identity,
    stored_identity,
)
from raftd.storage.kvstore import (
    ColumnFamily,
    CorruptionError,
    DataDirError,
    KeyValueStore,
    LockedError,
    StoreReadError,
    StoreWriteError,
)
from raftd.storage.log_store import BOOTSTRAP_INDEX, SIDE_INITIALIZING, SIDE_RECOVERING, LogStore
from raftd.storage.records import decode_entry
from raftd.storage.rocksdb import RocksStore
from raftd.telemetry.logger import Log
from raftwire._folders import sync_dir

_REPORT_SECONDS: Final = 2.0
_META: Final = ColumnFamily.META

Check = Callable[[LogStore], None]
"""Inspects the old data before it is migrated, and raises to prevent the migration."""


async def open_store(directory: Path, check: Check, log: Log) -> RocksStore:
    """Open a data directory of any release for writing. A migration yields to the event loop."""
    try:
        kv = _open(directory)
    except LockedError:  # The holder has named them, and an embedded node retries.
        raise
    except Exception:  # The opening may have failed for lack of the space that they take.
        _name_kept(directory, log)
        raise
    _name_kept(directory, log)
    if not is_earlier(kv):
        return kv
    started = reported = time.monotonic()
    with closing(_migrate(kv, check)) as steps:
        for number, progress in enumerate(steps):
            if not number:
                log.info("migrating data", release=layout.RELEASE, data=str(directory))
            elif time.monotonic() - reported >= _REPORT_SECONDS:
                reported = time.monotonic()
                log.info("migration progress", **progress._asdict())
            await asyncio.sleep(0)
    log.info("data migrated", seconds=round(time.monotonic() - started, 1))
    try:
        return _open(kv.data_dir, just_built=True)
    finally:
        _name_kept(kv.data_dir, log)


def _name_kept(directory: Path, log: Log) -> None:
    for folder in kept_folders(directory):
        advice = "delete it once the node serves all its data; on a full disk, move it away"
        log.warning("interrupted migration left a database", folder=str(folder), advice=advice)


def open_store_blocking(
    directory: Path, check: Check, report: Callable[[Progress], None]
) -> RocksStore:
    """As `open_store`, for tools; ``report`` is called after each step of a migration."""
    kv = _open(directory)
    if not is_earlier(kv):
        return kv
    with closing(_migrate(kv, check)) as steps:
        for progress in steps:
            report(progress)
    return _open(kv.data_dir, just_built=True)


def is_earlier(kv: KeyValueStore) -> bool:
    """Return whether 0.1a wrote a store. Only one record's length differs from 0.1b."""
    sealed = kv.get(_META, keys.APPLIED)
    return sealed is not None and len(sealed) == len(keys.seal(bytes(layout.APPLIED.size)))


def readable(kv: KeyValueStore) -> KeyValueStore:
    """Wrap a store of any release so that ``LogStore.open(read_only=True)`` can read it.

    For 0.1a this exposes the identity, log, configuration, position and clock, but not the
    state.
    """
    return cast(KeyValueStore, _EarlierStore(kv)) if is_earlier(kv) else kv


class _EarlierStore:
    """Presents the position, clock and entries of an 0.1a store in their migrated form."""

    def __init__(self, kv: KeyValueStore) -> None:
        self._kv = kv
        stored = keys.unseal(kv.get(_META, keys.APPLIED) or b"", "the applied position")
        self._applied, self.log_time_ms = layout.decode_applied(stored)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._kv, name)

    def get(self, cf: ColumnFamily, key: bytes) -> bytes | None:
        if (cf, key) == (_META, keys.APPLIED):
            return keys.seal(self._applied.encode())
        if (cf, key[1:]) == (ColumnFamily.SESSIONS, keys.CLOCK):
            return CLOCK_MARK.pack(self.log_time_ms, 0)
        return self._kv.get(cf, key)

    def scan(self, cf: ColumnFamily, *span: Any, **how: Any) -> Iterator[tuple[bytes, bytes]]:
        found = self._kv.scan(cf, *span, **how)
        return map(_marked, found) if cf is ColumnFamily.LOG else found


def _marked(record: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
    key, sealed = record
    entry = decode_entry(keys.log_index(key), sealed)
    mark(entry)
    return key, keys.seal(entry.SerializeToString(), entry.index)


def _open(directory: Path, *, just_built: bool = False) -> RocksStore:
    real = without_links(directory)
    prepare(real, just_built=just_built)
    if (real / MIGRATION_DIR).exists():
        discard(real)
    kv = RocksStore.open(directory)
    try:
        is_earlier(kv)  # Read here, where the store can still be closed on an error.
    except BaseException:
        kv.close()
        raise
    return kv


def _migrate(kv: RocksStore, check: Check) -> Generator[Progress]:
    """Build the converted copy and commit it; `prepare` moves it into place. Closes ``kv``."""
    directory = kv.data_dir
    with closing(kv):
        source = _EarlierStore(kv)
        is_recovering = kv.side_read(SIDE_RECOVERING) is not None
        try:
            side = Identity.decode(kv.side_read(SIDE_IDENTITY) or b"", IDENTITY_FILE)
        except CorruptionError:
            if not is_recovering:
                raise
            side = stored_identity(kv)  # The recovery writes the file anew.
        if is_recovering:
            store = LogStore.open_for_recovery(cast(KeyValueStore, source), side)
        else:
            store = LogStore.open(cast(KeyValueStore, source), read_only=True)
        check(store)
        if (directory / DB_DIR).is_symlink() or _is_mount(directory / DB_DIR):
            raise DataDirError(
                f"{directory / DB_DIR} is a link or a mount point, so a migration cannot replace"
                " it; move the database into a folder of that name, then try again"
            )
        yield Progress("log", 0, store.last_index() + 1 - store.first_index())
        identity = replace(side, format=CLUSTER_VERSION).encode()
        yield from _build(directory, store, source.log_time_ms, identity)
        hit("migrate.built")
        kv.side_write(SIDE_IDENTITY, identity)
        hit("migrate.committed")


def _is_mount(folder: Path) -> bool:
    """`Path.is_mount` misses a bind mount of the same file system, which no rename can cross."""
    try:
        os.rename(folder / "no such file", folder.parent / "no such file")
    except OSError as error:
        if error.errno == errno.EXDEV:  # Linux checks this before it looks for the file.
            return True
    return folder.is_mount()


def _build(
    directory: Path, store: LogStore, log_time_ms: int, identity: bytes
) -> Iterator[Progress]:
    """Build a complete, durable data directory in ``db.migration``; delete it on failure."""
    folder = directory / MIGRATION_DIR
    try:
        with closing(RocksStore.create(folder)) as target:
            yield from _copy(store, log_time_ms, target)
            target.sync()
            target.flush()
            hard_state = store.hard_state
            save_bounds(target, Bounds(hard_state.term, hard_state.vote, hard_state.commit))
            target.side_write(SIDE_IDENTITY, identity)
            target.side_delete(SIDE_INITIALIZING)
        sync_dir(directory)
    except BaseException as error:
        delete_copy(folder)
        if isinstance(error, OSError | StoreWriteError | StoreReadError | DataDirError):
            needed = 2 * bytes_in(directory / DB_DIR)
            raise StoreWriteError(
                f"the data of release {layout.RELEASE} could not be migrated"
                f" ({error.__cause__ or error}); it is unchanged; the converted copy needs about"
                f" {needed // 10**6 + 1} MB of free space in {directory}; free space or repair"
                " the disk, then try again"
            ) from error
        raise


def _copy(store: LogStore, log_time_ms: int, target: KeyValueStore) -> Iterator[Progress]:
    yield from _copy_log(store, target)
    applied, settings, epoch = store.applied, store.load_settings(), store.load_epoch()
    # A member that has applied nothing must equal a newly bootstrapped one, so convert nothing.
    if applied.index > BOOTSTRAP_INDEX:
        settings = upgraded(settings)
        state = InheritedState(target, epoch, store.identity.state_machine, settings, applied)
        yield from Conversion(store.kv, epoch, log_time_ms, state).steps()
    batch = target.new_batch()
    batch.put_all(_META, store.kv.scan(_META))
    identity = replace(stored_identity(store.kv), format=CLUSTER_VERSION)
    batch.put(_META, keys.IDENTITY, keys.seal(identity.encode()))
    batch.put(_META, keys.APPLIED, keys.seal(applied.encode()))
    batch.put(_META, keys.SETTINGS, keys.seal(settings.encode()))
    target.write(batch)


def _copy_log(store: LogStore, target: KeyValueStore) -> Iterator[Progress]:
    first, end = store.first_index(), store.last_index() + 1
    batch, unwritten = target.new_batch(), 0
    for entry, size in store.iterate(first, end):
        sealed = keys.seal(entry.SerializeToString(), entry.index)
        batch.put(ColumnFamily.LOG, keys.pack_u64(entry.index), sealed)
        unwritten += size + RECORD_BYTES
        if unwritten >= STEP_BYTES or entry.index + 1 == end:
            target.write(batch)
            hit("migrate.copy")
            batch, unwritten = target.new_batch(), 0
            yield Progress("log", entry.index + 1 - first, end - first)
