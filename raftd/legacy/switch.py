"""Replaces the database of 0.1a with the converted one in ``db.migration``, or deletes that copy.

The migration is committed when the directory's ``identity.json`` equals that of the copy. Then the
copy's bounds and sync mark are moved into place, the old database goes to ``db.migration/replaced``
and the converted one to ``db``. The folder is deleted last.

A kill may interrupt any step, and files may be lost or exchanged before the next start. So once the
moves have begun, only the process that built the copy deletes a database. Any other one renames the
folder, and leaves it to the operator.
"""

import errno
import glob
import os
import shutil
from contextlib import suppress
from itertools import count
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
    io_errors,
)
from raftd.storage.identity import (
    SIDE_IDENTITY,
    Identity,
    IdentityError,
    refuse_later_format,
)
from raftd.storage.kvstore import CorruptionError, StoreWriteError
from raftd.storage.log_store import SIDE_RECOVERING
from raftd.storage.sync_mark import SYNC_MARK_FILE
from raftwire._folders import sync_dir
from raftwire.errors import in_lines

IDENTITY_FILE: Final = f"{SIDE_IDENTITY}.json"
_KEPT_PREFIX: Final = f"{MIGRATION_DIR}.kept-"
_BOUNDS_FILE: Final = f"{SIDE_BOUNDS}.json"


def prepare(directory: Path, *, just_built: bool = False) -> None:
    """Check a directory's format and finish a committed migration. Call this before locking it.

    Args:
        just_built: This process has made the conversion, so it may delete the old database.

    Raises:
        LaterFormat: A later release wrote it. Nothing was touched.
        IdentityError: Files have changed during the move, and the operator must act.
        LockedError: A migration must be finished, but another process uses the directory.
    """
    identity = _read(directory / IDENTITY_FILE)
    refuse_later_format(identity, str(directory / IDENTITY_FILE))
    if is_being_moved(directory):
        check_data_dir(directory)
        lock = DirectoryLock(directory)
        try:
            _complete(directory, just_built=just_built)
        except OSError as error:
            advice = "repair the disk or free space on it"
            if error.errno in (errno.EXDEV, errno.EBUSY):
                advice = (
                    f"{directory / DB_DIR} or {directory / MIGRATION_DIR} is a mount point, a link"
                    " or in a lower layer of an overlay; copy it (cp -aH), unmount and remove it,"
                    " and give the copy its name"
                )
            raise StoreWriteError(
                f"the migrated data in {directory} could not be moved into place ({error});"
                f" {advice}, then try again"
            ) from error
        finally:
            lock.release()


def is_being_moved(directory: Path) -> bool:
    """Return whether the files of a committed migration have yet to be moved into place.

    Raises:
        IdentityError: The old database was moved away, but the commit no longer shows.
    """
    folder = directory / MIGRATION_DIR
    if not folder.exists():
        return False
    if _is_committed(directory):
        return True
    is_in_place = os.path.exists(directory / DB_DIR) and not os.path.exists(folder / DB_DIR)
    if is_in_place or not os.path.exists(directory / REPLACED_DB / "CURRENT"):
        return False
    raise IdentityError(
        in_lines(
            f"a migration was interrupted while this node's data was in {folder}, and cannot be"
            f" finished because {folder / IDENTITY_FILE} and {directory / IDENTITY_FILE} are no"
            f" longer equal, or user {os.geteuid()} cannot read them",
            "if one is missing or damaged, replace it with a copy of the other (cp -a)",
            *([_choice(directory)] if os.path.exists(directory / DB_DIR) else []),
        )
    )


def kept_folders(directory: Path) -> list[Path]:
    """Return the folders that interrupted migrations have left for the operator to delete."""
    # Unlike `Path.glob`, this raises no error that could hide the one of a failed start.
    return sorted(directory / name for name in glob.glob(f"{_KEPT_PREFIX}*", root_dir=directory))


def discard(directory: Path) -> None:
    """Remove an unfinished copy first: opening the old data may need its disk space."""
    check_data_dir(directory)
    lock = DirectoryLock(directory)
    try:
        if _may_be_needed(directory):
            return
        if _was_switching(directory / MIGRATION_DIR):
            with io_errors(directory):
                _keep(directory)
        else:
            delete_copy(directory / MIGRATION_DIR)
    finally:
        lock.release()


def delete_copy(folder: Path) -> None:
    """Delete an uncommitted copy, so that no remains of it are taken for a database to keep."""
    with suppress(OSError):
        (folder / DB_DIR / "CURRENT").unlink()
        sync_dir(folder / DB_DIR)
    shutil.rmtree(folder, ignore_errors=True)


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


def _was_switching(folder: Path) -> bool:
    """Return whether the moves out of a copy have begun, and it still has a database."""
    if any(os.path.exists(folder / name) for name in (f"{INITIALIZING}.json", _BOUNDS_FILE)):
        return False
    return any(
        os.path.exists(folder / name / "CURRENT") for name in (DB_DIR, Path(REPLACED_DB).name)
    )


def _keep(directory: Path) -> None:
    names = (directory / f"{_KEPT_PREFIX}{number}" for number in count(1))
    os.rename(directory / MIGRATION_DIR, next(name for name in names if not exists(name)))
    sync_dir(directory)


def _is_committed(directory: Path) -> bool:
    built = _read(directory / MIGRATION_DIR / IDENTITY_FILE)
    return bool(built) and built == _read(directory / IDENTITY_FILE)


def _choice(directory: Path) -> str:
    """Advise on a ``db`` that is not the converted one. Only the operator knows which is newer."""
    folder, db_path = directory / MIGRATION_DIR, directory / DB_DIR
    return (
        f"if {db_path} was created, put back or damaged since, choose, and keep what you move: to"
        f" go on with it, move {folder} out of the data directory; to go on with the earlier data,"
        f" move {db_path} out, and copy {folder / IDENTITY_FILE} over {directory / IDENTITY_FILE}"
        " (cp -a)"
    )


def _complete(directory: Path, *, just_built: bool) -> None:
    """Move the converted files into place, and remove the folder. Safe to repeat."""
    folder, replaced = directory / MIGRATION_DIR, directory / REPLACED_DB
    if not _is_committed(directory):
        return  # Another process has already finished it.
    if exists(replaced):
        _clear_place(directory)
    converted = folder / DB_DIR if exists(folder / DB_DIR) else directory / DB_DIR
    if not exists(converted / "CURRENT"):
        _take_back(directory)
        return
    moves = [(folder / name, directory / name) for name in (_BOUNDS_FILE, SYNC_MARK_FILE)]
    if (folder / DB_DIR).exists():
        moves += [(directory / DB_DIR, replaced), (folder / DB_DIR, directory / DB_DIR)]
    for source, target in moves:
        if source.exists():
            _move(directory, source, target)
            hit("migrate.moved")
    if not just_built and _was_switching(folder):
        _keep(directory)
        hit("migrate.removed")
        return
    try:
        # From here on it is no database, so that no part of it is kept or put back.
        with suppress(FileNotFoundError):
            (replaced / "CURRENT").unlink()
            sync_dir(replaced)
        shutil.rmtree(replaced, ignore_errors=True)
        hit("migrate.removed")
        shutil.rmtree(folder)
    except OSError:  # A file that cannot be deleted must not stop a start.
        _keep(directory)
    sync_dir(directory)


def _clear_place(directory: Path) -> None:
    """Undo what a script or an earlier release has begun while there was no ``db``, or refuse."""
    folder, db_path = directory / MIGRATION_DIR, directory / DB_DIR
    with suppress(OSError):
        db_path.rmdir()  # Only if it is empty.
    if exists(db_path) and (exists(folder / DB_DIR) or not exists(db_path / "CURRENT")):
        problem = f"a migration was interrupted, and {db_path} is not the database that it built"
        raise IdentityError(in_lines(problem, _choice(directory)))
    # With this file, a start would delete the database as unfinished.
    (directory / f"{INITIALIZING}.json").unlink(missing_ok=True)
    sync_dir(directory)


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


def _read(path: Path) -> bytes:
    """Read a small file; empty on an error, which opening the store reports later."""
    try:
        return path.read_bytes()
    except OSError:
        return b""
