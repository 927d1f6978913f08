"""Denies each file of a data directory in turn, and prints the verdicts of a check and a start.

It is a program of its own because it changes its user, and RocksDB does not survive a fork.
"""

import json
import shutil
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import raftwire.client  # noqa: F401  The check imports it late, when the user has changed.
from raftctl.ports import free_port
from raftd.check_config import check_start
from raftd.config.daemon_config import load
from raftd.daemon import exit_status
from raftd.storage.data_dir import is_initialized
from raftd.storage.kvstore import StoreError
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore
from tests.daemon.storage.refusing import unreadable


def start(data):
    try:
        if is_initialized(data):
            with closing(RocksStore.open(data)) as kv:
                LogStore.open(kv)
        else:
            with closing(RocksStore.create(data)) as kv:
                kv.side_write("bounds", b"{}")
    except StoreError as error:
        return exit_status(error)
    return 0


def main(source, data):
    place = {"data_dir": str(data), "admin_socket": str(data.with_name("admin.sock"))}
    config = load({"node_id": "1", "peers": f"1=127.0.0.1:{free_port()}", **place}, {})
    check_start(config)  # Another user may be unable to import what it needs.
    found = []
    for name in (path.relative_to(source) for path in source.rglob("*")):
        for mode in (0o500,) if (source / name).is_dir() else (0, 0o400):
            shutil.copytree(source, data)
            with unreadable(name, mode, data):
                found.append([str(data / name), oct(mode), check_start(config), start(data)])
            shutil.rmtree(data)
    sys.stdout.write(json.dumps(found))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(Path(sys.argv[1]), Path(folder) / "data")
