"""Opens a data directory under every degree of a host's refusal, and prints the exit statuses.

``python -m tests.daemon.storage.refusing KIND DATA WORK``. It is a process of its own, because it
lowers its own limits and gives up its rights.
"""

import contextlib
import io
import json
import os
import resource
import shutil
import sys
from functools import partial
from pathlib import Path
from unittest.mock import patch

from raftd.daemon import exit_status
from raftd.offline import __main__ as offline
from raftd.snapshot.files import SnapshotStore
from raftd.storage.log_check import check_log
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore
from tests.harness.users import NOBODY


def start(data):
    """Open the data as the daemon does; return its exit status and message."""
    try:
        with contextlib.closing(RocksStore.open(data)) as kv:
            assert not check_log(LogStore.open(kv)).problems
            SnapshotStore(data / "snapshots")
    except Exception as error:
        return exit_status(error), str(error)
    return 0, ""


def tool(verb, data, **more):
    """Run a verb of the offline tool; return its exit status and last line."""
    arguments = {"data_dir": str(data), "to": str(data.with_name("salvaged")), **more}
    with (
        patch("sys.stdin", io.StringIO(json.dumps(arguments))),
        patch.object(offline.open_files, "raise_limit", lambda: None),
        contextlib.redirect_stdout(io.StringIO()) as out,
    ):
        return offline.main([verb]), out.getvalue().splitlines()[-1]


USES = {
    "start": start,
    "check": partial(tool, "check"),
    "check --read-only": partial(tool, "check", read_only=True),
    "collect": partial(tool, "collect"),
    "salvage": partial(tool, "salvage"),
}


@contextlib.contextmanager
def limited(kind, value, data):
    before = resource.getrlimit(kind)
    if kind == resource.RLIMIT_NOFILE:
        value += len(os.listdir("/dev/fd")) - 1
    resource.setrlimit(kind, (value, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(kind, before)


@contextlib.contextmanager
def unreadable(name, mode, data):
    is_root = os.geteuid() == 0
    (data / name).chmod(mode)
    if is_root:
        for path in (data.parent, *data.parent.rglob("*")):
            os.chown(path, NOBODY, -1)
        os.setresuid(NOBODY, NOBODY, 0)
    try:
        yield
    finally:
        if is_root:
            os.setresuid(0, 0, 0)
            for path in (data.parent, *data.parent.rglob("*")):
                os.chown(path, 0, -1)
        with contextlib.suppress(FileNotFoundError):
            (data / name).chmod(0o700)


@contextlib.contextmanager
def nearly_full(pages, data):
    space = os.statvfs(data)
    with data.with_name("filler").open("wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, (space.f_bavail - pages) * space.f_frsize)
    yield


def degrees(kind, source):
    if kind == "files":
        return [partial(limited, resource.RLIMIT_NOFILE, count) for count in range(12)]
    if kind == "size":
        return [partial(limited, resource.RLIMIT_FSIZE, size) for size in (0, 100, 1000, 20_000)]
    if kind == "space":
        return [partial(nearly_full, pages) for pages in (0, 1, 2, 4, 8, 16, 24, 32, 48)]
    return [
        partial(unreadable, path.relative_to(source), mode)
        for path in (source, *source.rglob("*"))
        for mode in ((0, 0o300, 0o500, 0o600) if path.is_dir() else (0,))
    ]


def main(kind, source, work):
    found = []
    for degree in degrees(kind, source):
        for name, use in USES.items():
            data = shutil.copytree(source, work / "attempt" / "data")
            with degree(data):
                status, text = use(data)
            data.with_name("filler").unlink(missing_ok=True)
            afterwards, _ = start(data)
            found.append([f"{name} with {degree.args}", status, text, afterwards])
            shutil.rmtree(data.parent)
    sys.stdout.write(json.dumps(found))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]))
