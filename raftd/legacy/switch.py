"""Replaces the database of 0.1a with the converted one in ``db.migration``, or deletes that copy.

The migration is committed when the directory's ``identity.json`` equals that of the copy. Then the
copy's bounds and sync mark are moved into place, the old database goes to ``db.migration/replaced``
and the converted one to ``db``. The folder is deleted last. A kill may interrupt any step, and
files may be lost before the next start, so one database is deleted only if the other is there.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path
from typing import Final

from raftd.failpoints import hit
from raftd.storage.bounds import SIDE_BOUNDS
from raftd.storage.data_dir import (
    DB_DIR,
    INITIALIZING,
    MIGRATION_DIR,
    REPLACED_DB,
    DirectoryLock,
    check_data_dir,
    exists,
    write_file,
)
from raftd.storage.identity import (
    SIDE_IDENTITY,
    Identity,
    IdentityError,
    encode_json,
    refuse_later_format,
)
from raftd.storage.kvstore import CorruptionError, StoreWriteError
from raftd.storage.log_store import SIDE_RECOVERING
from raftd.storage.sync_mark import SYNC_MARK_FILE
from raftwire._folders import sync_dir

IDENTITY_FILE: Final = f"{SIDE_IDENTITY}.json"
_BOUNDS_FILE: Final = f"{SIDE_BOUNDS}.json"
_SIDE_SOURCE: Final = "source"


def prepare(directory: Path) -> None:
    """Check a directory's format and finish a committed migration. Call this before locking it.

    Raises:
        LaterFormat: A later release wrote it. Nothing was touched.
        IdentityError: Both databases are in ``db.migration``, and the operator must act.
        LockedError: A migration must be finished, but another process uses the directory.
    """
    identity = _read(directory / IDENTITY_FILE)
    refuse_later_format(identity, str(directory / IDENTITY_FILE))
    if is_being_moved(directory):
        check_data_dir(directory)
        lock = DirectoryLock(directory)
        try:
            _complete(directory)
        except OSError as error:
            raise StoreWriteError(
                f"the migrated data in {directory} could not be moved into place ({error}); repair"
                " the disk or free space on it, then try again"
            ) from error
        finally:
            lock.release()


def is_being_moved(directory: Path) -> bool:
    """Return whether the files of a committed migration have yet to be moved into place.

    Raises:
        IdentityError: Both databases are in ``db.migration``, but the commit no longer shows.
    """
    folder = directory / MIGRATION_DIR
    if not folder.exists():
        return False
    if _is_committed(directory):
        return True
    if not _has_both(directory):
        return False
    _refuse_later_database(directory)
    raise IdentityError(
        f"a migration was interrupted while the database was in {folder}, and cannot be finished"
        f" because {folder / IDENTITY_FILE} and {directory / IDENTITY_FILE} are no longer equal,"
        f" or user {os.geteuid()} cannot read them; replace the missing or damaged one with a copy"
        " of the other (cp -a), then try again"
    )


def record_source(directory: Path) -> None:
    """Record in ``db.migration`` which state of the old database was converted."""
    write_file(directory / MIGRATION_DIR, _SIDE_SOURCE, _state_of(directory / DB_DIR))


def discard(directory: Path) -> None:
    """Delete an unfinished copy first: opening the old data may need its disk space."""
    check_data_dir(directory)
    lock = DirectoryLock(directory)
    try:
        if not _may_be_needed(directory):
            shutil.rmtree(directory / MIGRATION_DIR, ignore_errors=True)
    finally:
        lock.release()


def _may_be_needed(directory: Path) -> bool:
    """Return whether ``db.migration`` may have the last copy of the data or of its identity."""
    if is_being_moved(directory) or not os.path.exists(directory / DB_DIR / "CURRENT"):
        return True
    # Before the first move 0.1a may have run again, so the copy may be outdated.
    if os.path.exists(directory / MIGRATION_DIR / _BOUNDS_FILE):
        return False
    try:
        Identity.decode(_read(directory / IDENTITY_FILE), IDENTITY_FILE)
    except CorruptionError:  # Only a recovery writes the file anew.
        return not os.path.exists(directory / f"{SIDE_RECOVERING}.json")
    return False


def _is_committed(directory: Path) -> bool:
    built = _read(directory / MIGRATION_DIR / IDENTITY_FILE)
    return bool(built) and built == _read(directory / IDENTITY_FILE)


def _has_both(directory: Path) -> bool:
    """Return whether the old database was moved away, and the converted one not yet into place."""
    return all(map(os.path.exists, (directory / REPLACED_DB, directory / MIGRATION_DIR / DB_DIR)))


def _refuse_later_database(directory: Path) -> None:
    """An earlier release bootstraps if it finds neither ``db`` nor an identity."""
    folder, db_path = directory / MIGRATION_DIR, directory / DB_DIR
    if _has_both(directory) and os.path.exists(db_path):
        raise IdentityError(
            f"a migration was interrupted while the database was in {folder}, and {db_path} was"
            " created later, so it lacks this node's earlier data; to go on with that data, move"
            f" {db_path} out of the data directory and keep it, copy {folder / IDENTITY_FILE} over"
            f" {directory / IDENTITY_FILE} (cp -a), then try again"
        )


def _complete(directory: Path) -> None:
    """Move the converted files into place and delete the old ones. Safe to repeat."""
    folder, replaced = directory / MIGRATION_DIR, directory / REPLACED_DB
    if not _is_committed(directory):
        return  # Another process has already finished it.
    if exists(replaced):
        _clear_place(directory)
    if not _is_copy_usable(directory):
        _take_back(directory)
        return
    moves = [(folder / name, directory / name) for name in (_BOUNDS_FILE, SYNC_MARK_FILE)]
    if (folder / DB_DIR).exists():
        moves += [(directory / DB_DIR, replaced), (folder / DB_DIR, directory / DB_DIR)]
    for source, target in moves:
        if source.exists():
            _move(directory, source, target)
            hit("migrate.moved")
    # Delete the old database first: without the folder's identity file, this would not rerun.
    shutil.rmtree(replaced, ignore_errors=True)
    hit("migrate.removed")
    shutil.rmtree(folder)
    sync_dir(directory)


def _clear_place(directory: Path) -> None:
    """Remove what a script or an earlier release has begun while there was no ``db``."""
    with suppress(OSError):
        (directory / DB_DIR).rmdir()  # Only if it is empty.
    _refuse_later_database(directory)
    # With this file, a start would delete the database as unfinished.
    (directory / f"{INITIALIZING}.json").unlink(missing_ok=True)
    sync_dir(directory)


def _is_copy_usable(directory: Path) -> bool:
    """Return whether the converted database is there, and the old one has not changed since."""
    folder, db_path = directory / MIGRATION_DIR, directory / DB_DIR
    if not exists(folder / DB_DIR):
        return exists(db_path / "CURRENT")
    # Someone may have copied the identity file by hand. Earlier releases recorded no source.
    source = _read(folder / f"{_SIDE_SOURCE}.json")
    is_outdated = bool(source) and exists(db_path / "CURRENT") and source != _state_of(db_path)
    return exists(folder / DB_DIR / "CURRENT") and not is_outdated


def _take_back(directory: Path) -> None:
    """Undo the commit, so that the old database is converted again. Without it, change nothing."""
    folder, db_path = directory / MIGRATION_DIR, directory / DB_DIR
    if exists(directory / REPLACED_DB / "CURRENT") and not exists(db_path):
        _move(directory, directory / REPLACED_DB, db_path)
    if exists(db_path / "CURRENT"):
        (folder / IDENTITY_FILE).unlink()
        sync_dir(folder)


def _move(directory: Path, source: Path, target: Path) -> None:
    os.replace(source, target)
    sync_dir(directory / MIGRATION_DIR)
    sync_dir(directory)


def _state_of(db_path: Path) -> bytes:
    """Return a value that changes whenever RocksDB opens the database for writing."""
    return encode_json({"current": _read(db_path / "CURRENT").decode(errors="replace")})


def _read(path: Path) -> bytes:
    """Read a small file; empty on an error, which opening the store reports later."""
    try:
        return path.read_bytes()
    except OSError:
        return b""
