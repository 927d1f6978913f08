"""Opens a RocksDB database, and says why it cannot be opened. See `raftd.storage.rocksdb`."""

import contextlib
import os
import shutil
import tempfile
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final

import rocksdict

from raftd.storage import manifest
from raftd.storage.damage import is_io_error
from raftd.storage.data_dir import DB_DIR, cannot_open, exists, read_file
from raftd.storage.group_volume import is_group_volume
from raftd.storage.host_faults import HostFault, host_fault
from raftd.storage.kvstore import CorruptionError, LockedError, StoreReadError
from raftd.storage.last_opening import Opening
from raftd.storage.manifest import Manifest
from raftd.storage.rocksdb_options import MemoryBudget, options_for
from raftd.storage.rocksdb_space import sizes_for
from raftwire.limits import MIB

ROCKSDICT_FILE: Final = "rocksdict-config.json"
_LINKS_PREFIX: Final = "raftd-links-"
_NOT_WRITABLE: Final = (HostFault.DISK_FULL, HostFault.READ_ONLY, HostFault.FILE_PERMISSION)


def open_database(
    db_path: Path,
    options: rocksdict.Options,
    budget: MemoryBudget,
    cleanup: contextlib.ExitStack,
    *,
    read_only: bool,
    create: bool = False,
    is_small: bool = False,
    cuts: Mapping[Path, int] | None = None,
) -> rocksdict.Rdict:
    """Open a database; close ``cleanup`` after it, or if this fails.

    Args:
        cuts: For a reader, the sizes at which files are to end.
    """
    families = {
        family.name.lower(): options_for(
            family, create=create, cache=cache, sizes=sizes_for(family, is_small=is_small)
        )
        for family, cache in budget.caches.items()
    }

    def open_at(path: Path) -> rocksdict.Rdict:
        access = rocksdict.AccessType
        try:
            return rocksdict.Rdict(
                str(path),
                options,
                column_families=families,
                access_type=access.read_only(False) if read_only else access.read_write(),
            )
        except Exception as error:
            text = str(error).replace(str(path), "")
            if "/LOCK: Resource temporarily unavailable" in text or "lock hold by" in text:
                raise LockedError(str(db_path), None) from error
            if isinstance(error, OSError | MemoryError) or is_io_error(text):
                raise cannot_open(db_path, error) from error
            raise CorruptionError(
                f"the database in {db_path} cannot be opened ({error}): files are missing or"
                " damaged"
            ) from error

    # Each recovery mode of RocksDB would refuse a torn end, or replay parts of it.
    if cuts or (read_only and _could_lock_out_node(db_path)):
        cuts = cuts or {}
        try:
            return open_at(_link_files(db_path, cuts, cleanup))
        except (OSError, StoreReadError) as error:
            if not _is_fault_of_links(error):
                raise
            raise StoreReadError(
                f"{db_path} must be read through a folder in the temporary directory, which cannot"
                f" be made ({error.__cause__ or error}); set TMPDIR to a directory with"
                f" {sum(cuts.values()) // MIB + 1} MiB of free space, then repeat the command"
            ) from error
    try:
        return open_at(db_path)
    except StoreReadError as error:
        if not read_only or error.fault not in _NOT_WRITABLE:
            raise
        try:
            return open_at(_link_files(db_path, {}, cleanup))
        except OSError, StoreReadError:
            raise error from error.__cause__


def _could_lock_out_node(db_path: Path) -> bool:
    """Return whether rocksdict would create its file, and the node may run as another user."""
    if exists(db_path / ROCKSDICT_FILE) or not exists(db_path):
        return False
    found = db_path.stat()
    return found.st_uid != os.geteuid() or is_group_volume(found)


def _is_fault_of_links(error: Exception) -> bool:
    """Return whether another temporary directory would avoid an error of a reader."""
    fault = host_fault(error)
    if fault is HostFault.FILE_PERMISSION:  # It may be the database that is denied.
        return isinstance(error, OSError) and _LINKS_PREFIX in str(error.filename)
    return fault in _NOT_WRITABLE


def remove_links(data_dir: Path) -> None:
    """Remove the temporary folders that killed readers have left in a data directory."""
    for folder in data_dir.glob(f"{_LINKS_PREFIX}*"):
        shutil.rmtree(folder, ignore_errors=True)


def _link_files(db_path: Path, cuts: Mapping[Path, int], cleanup: contextlib.ExitStack) -> Path:
    """Return a temporary folder with links to the files, and shortened copies of ``cuts``."""
    try:
        folder = tempfile.TemporaryDirectory(prefix=_LINKS_PREFIX)
    except OSError:  # As in a container with a read-only root.
        folder = tempfile.TemporaryDirectory(prefix=_LINKS_PREFIX, dir=db_path.parent)
    links = Path(cleanup.enter_context(folder))
    for file in db_path.iterdir():
        if file in cuts:
            with open(file, "rb") as stream:
                (links / file.name).write_bytes(stream.read(cuts[file]))
        elif file.name != ROCKSDICT_FILE:
            (links / file.name).symlink_to(file.absolute())
    return links


def read_manifest(data_dir: Path, opening: Opening | None = None) -> Manifest:
    """Read the WAL information in RocksDB's manifest, without reading the WAL.

    An opening writes several records that are only valid together. So a torn end is left out only
    if ``opening`` shows that they are before it.
    """
    db_path, torn_at = data_dir / DB_DIR, None
    number = manifest.current_number(db_path)
    file = manifest.file_of(db_path, number)
    data = read_file(file) if exists(file) else b""
    try:
        found = _ask_rocksdb(data_dir, {})
    except CorruptionError:
        if opening is None or (torn_at := manifest.find_tear(data)) is None:
            raise
        found = _ask_rocksdb(data_dir, {file: torn_at})
    end, flushed, is_of_opening = manifest.scan(data[:torn_at])
    if opening is not None and opening.manifest == number and end < opening.manifest_bytes:
        raise CorruptionError(f"the list of tables in {file} has lost its end")
    return replace(
        found, number=number, flushed=flushed, is_of_opening=is_of_opening, torn_at=torn_at
    )


def _ask_rocksdb(data_dir: Path, cuts: Mapping[Path, int]) -> Manifest:
    """Return the part of a manifest that RocksDB reports."""
    options = options_for(None)
    options.set_wal_dir(str(data_dir))  # There is no WAL file in it.
    with contextlib.ExitStack() as cleanup:
        database = open_database(
            data_dir / DB_DIR, options, MemoryBudget(), cleanup, read_only=True, cuts=cuts
        )
        cleanup.callback(database.close)
        tables = (int(Path(table["name"]).stem) for table in database.live_files())
        return Manifest(
            first_file=database.property_int_value("rocksdb.min-log-number-to-keep") or 0,
            sequence=database.latest_sequence_number(),
            newest_table=max(tables, default=0),
        )
