"""Opens the data directory of a stopped node for reading."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from raftd.legacy.directory import prepare, readable
from raftd.offline.protocol import Arguments
from raftd.storage.data_dir import DB_DIR, DirectoryLock, check_data_dir
from raftd.storage.identity import NotInitialized
from raftd.storage.kvstore import DataDirError
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore


class WrongNode(Exception):
    """The data directory does not belong to the node that ``--id`` names."""


@contextmanager
def locked(arguments: Arguments) -> Iterator[Path]:
    """Lock the data directory, unless ``read_only`` is set to read a running node's data."""
    path = Path(arguments["data_dir"])
    if not path.is_dir():
        raise DataDirError(f"there is no directory {path}: is it the right one? is its disk there?")
    prepare(path)
    if arguments.get("read_only"):
        yield path
        return
    check_data_dir(path)
    if not (path / "identity.json").exists() and not (path / DB_DIR).exists():
        # Checked before locking, which would leave a lock file in an unrelated directory.
        raise NotInitialized(f"{path} holds no data of a node")
    lock = DirectoryLock(path)
    try:
        yield path
    finally:
        lock.release()


@contextmanager
def opened(arguments: Arguments) -> Iterator[LogStore]:
    """Lock the data directory as `locked` does, and open its store for reading."""
    stopped = not arguments.get("read_only")
    with locked(arguments) as path, closing(RocksStore.open_read_only(path, stopped=stopped)) as kv:
        store = LogStore.open(readable(kv), read_only=True)
        check_node_id(arguments, store.identity.node_id)
        yield store


def check_node_id(arguments: Arguments, found: int) -> None:
    """Raise WrongNode if ``--id`` was given and is not ``found``."""
    if arguments.get("id") not in (None, found):
        raise WrongNode(
            f"{arguments['data_dir']} holds the data of node {found}, but --id is"
            f" {arguments['id']}; nothing was done"
        )


def snapshot_files(arguments: Arguments) -> list[Path]:
    """Return the complete snapshot files in the data directory."""
    return sorted(Path(arguments["data_dir"]).glob("snapshots/*.raftsnap"))
