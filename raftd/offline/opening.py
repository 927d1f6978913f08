"""Opens the data directory of a node for reading."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Final

from raftd.legacy.directory import readable
from raftd.legacy.switch import prepare
from raftd.offline.protocol import Arguments
from raftd.snapshot.files import files_in
from raftd.storage.bounds import SIDE_BOUNDS
from raftd.storage.data_dir import (
    DB_DIR,
    DirectoryLock,
    check_data_dir,
    check_name,
    exists,
    is_open,
    require_link_targets,
)
from raftd.storage.identity import SIDE_IDENTITY, IdentityError, NotInitialized
from raftd.storage.kvstore import DataChanged, DataDirError, StoreError
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore

_ATTEMPTS: Final = 5


class WrongNode(Exception):
    """The data directory does not belong to the node that ``--id`` names."""


class NoData(NotInitialized):
    """The directory is usable, but has neither an identity nor a database."""


@contextmanager
def locked(arguments: Arguments) -> Iterator[Path]:
    """Lock the data directory, unless ``read_only`` is set to read a running node's data."""
    path = Path(arguments["data_dir"])
    if not exists(path) or not path.is_dir():
        require_link_targets(path)
        raise DataDirError(f"there is no directory {path}: is it the right one? is its disk there?")
    check_name(path)
    prepare(path)
    if arguments.get("read_only"):
        yield path
        return
    # A directory without a trace of a node must keep its mode, and get no lock file.
    traces = path / "identity.json", path / DB_DIR
    check_data_dir(path, correct_mode=any(map(os.path.exists, traces)))
    if not any(map(exists, traces)):
        raise NoData(f"{path} holds no data of a node")
    lock = DirectoryLock(path)
    try:
        yield path
    finally:
        lock.release()


@contextmanager
def opened(arguments: Arguments) -> Iterator[LogStore]:
    """Lock the data directory as `locked` does, and open its store for reading."""
    with locked(arguments) as path:
        reading = _open_unlocked if arguments.get("read_only") else _open
        with reading(path) as store:
            check_node_id(arguments, store.identity.node_id)
            yield store


@contextmanager
def _open(path: Path, *, running: bool = False) -> Iterator[LogStore]:
    with closing(RocksStore.open_read_only(path, stopped=not running, hold_tables=running)) as kv:
        yield LogStore.open(readable(kv), read_only=True)


@contextmanager
def _open_unlocked(path: Path) -> Iterator[LogStore]:
    """Open a store on which a node may be running.

    Its files are not read at one moment, so a change between two reads looks like lost data. Once
    the store is open, it is not affected by changes.
    """
    for _ in range(_ATTEMPTS):
        before = _files(path)
        with ExitStack() as stack:
            try:
                store = stack.enter_context(_open(path, running=is_open(path)))
            except StoreError, IdentityError:
                if _files(path) == before:
                    raise
                continue
            # RocksDB passes over a WAL file that was deleted after it had read the list of tables.
            if not any(name.endswith(".log") for name, _ in before - _files(path)):
                yield store
                return
    raise DataChanged(
        f"the node that runs on {path} changed its files each time they were read; nothing shows"
        " that they are damaged; try again, or stop the node first"
    )


def _files(path: Path) -> set[tuple[str, int]]:
    """Return a value that changes with a store's files, but not with mere appends to its WAL."""
    found = {("is open", int(is_open(path)))}
    for folder in filter(exists, (path, path / DB_DIR)):
        for file in folder.iterdir():
            rewritten = file.name.startswith(("MANIFEST", SIDE_BOUNDS, SIDE_IDENTITY))
            with suppress(FileNotFoundError):
                found.add((str(file), file.stat().st_mtime_ns if rewritten else 0))
    return found


def check_node_id(arguments: Arguments, found: int) -> None:
    """Raise WrongNode if ``--id`` was given and is not ``found``."""
    if arguments.get("id") not in (None, found):
        raise WrongNode(
            f"{arguments['data_dir']} holds the data of node {found}, but --id is"
            f" {arguments['id']}; nothing was done"
        )


def snapshot_files(arguments: Arguments) -> list[Path]:
    """Return the complete snapshot files in the data directory."""
    return files_in(Path(arguments["data_dir"]))
