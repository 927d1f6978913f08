"""Opens a RocksDB database, and says why it cannot be opened. See `raftd.storage.rocksdb`."""

import contextlib
import tempfile
from pathlib import Path
from typing import Final

import rocksdict

from raftd.storage import wal
from raftd.storage.damage import is_io_error
from raftd.storage.data_dir import DB_DIR, cannot_open
from raftd.storage.host_faults import HostFault
from raftd.storage.kvstore import CorruptionError, LockedError, StoreReadError
from raftd.storage.rocksdb_options import MemoryBudget, options_for
from raftd.storage.rocksdb_space import sizes_for

_ROCKSDICT_FILE: Final = "rocksdict-config.json"
_NOT_WRITABLE: Final = (HostFault.DISK_FULL, HostFault.READ_ONLY, HostFault.FILE_PERMISSION)


def temporary_folder(cleanup: contextlib.ExitStack) -> Path:
    """Return an empty folder that is removed when ``cleanup`` is closed."""
    return Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="raftd-")))


def open_database(
    db_path: Path,
    options: rocksdict.Options,
    budget: MemoryBudget,
    cleanup: contextlib.ExitStack,
    *,
    read_only: bool,
    create: bool = False,
    is_small: bool = False,
) -> rocksdict.Rdict:
    """Open a database; close ``cleanup`` after it, or if this fails."""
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

    try:
        return open_at(db_path)
    except StoreReadError as error:
        if not read_only or error.fault not in _NOT_WRITABLE:
            raise
        try:
            links = temporary_folder(cleanup)
            for file in db_path.absolute().iterdir():
                if file.name != _ROCKSDICT_FILE:
                    (links / file.name).symlink_to(file)
            return open_at(links)
        except (OSError, StoreReadError):
            raise error from error.__cause__


def read_manifest(data_dir: Path) -> wal.Manifest:
    """Read the WAL information in RocksDB's manifest, without reading the WAL."""
    options = options_for(None)
    options.set_wal_dir(str(data_dir))  # There is no WAL file in it.
    with contextlib.ExitStack() as cleanup:
        db_path = data_dir / DB_DIR
        database = open_database(db_path, options, MemoryBudget(), cleanup, read_only=True)
        cleanup.callback(database.close)
        return wal.Manifest(
            first_file=database.property_int_value("rocksdb.min-log-number-to-keep") or 0,
            sequence=database.latest_sequence_number(),
        )
