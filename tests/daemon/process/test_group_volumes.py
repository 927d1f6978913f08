"""Root's commands on a volume that belongs to root, and that the node uses through its group."""

from __future__ import annotations

import os
import re
import shutil
import stat
import subprocess
import tempfile
from pathlib import Path

import pytest

from raftd.storage.data_dir import DirectoryLock, check_data_dir
from raftd.storage.kvstore import DataDirError, StoreReadError
from raftd.storage.rocksdb import RocksStore
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster
from tests.harness.users import NOBODY, as_nobody

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root, to become another user")

GROUP = 2000
PEERS = "1=127.0.0.1:7001"


def mount(volume, owner=0, mode=0o2770):
    """Leave the volume as Kubernetes does with fsGroup; its files belong to ``owner``."""
    for path in volume.rglob("*"):
        os.chown(path, owner, GROUP)
        path.chmod(0o770 if path.is_dir() else 0o660)
    os.chown(volume, 0, GROUP)
    volume.chmod(mode)


def modes(folder):
    found = {path: path.lstat() for path in (folder, *folder.rglob("*"))}
    return {path: (each.st_uid, each.st_gid, each.st_mode) for path, each in found.items()}


def denied(volume):
    """Return the files that the node could not use; fail if it could not lock the directory."""
    paths = [path for path in (volume, *volume.rglob("*")) if path.exists()]
    needs = {str(path): os.R_OK | os.W_OK | os.X_OK * path.is_dir() for path in paths}

    def look():
        check_data_dir(volume)
        DirectoryLock(volume).release()
        return [name for name, access in needs.items() if not os.access(name, access)]

    return as_nobody(look, groups=(GROUP,))


@pytest.fixture(scope="module")
def stopped():
    """Return the data directory of a stopped node; ``backup`` lies beside it."""
    with Cluster(1) as cluster:
        cluster.start()
        node = cluster[1]
        raftctl("-s", node.socket, "propose", "hello")
        raftctl("-s", node.socket, "snapshot", "save", node.data_dir.with_name("backup"))
        node.terminate()
        yield node.data_dir


@pytest.fixture
def volume(stopped):
    with tempfile.TemporaryDirectory() as folder:  # Other users cannot enter pytest's.
        Path(folder).chmod(0o755)
        yield shutil.copytree(stopped, Path(folder) / "volume")


def read_without_a_lock_file(volume, _):
    (volume / "LOCK").unlink()
    (volume / "db" / "rocksdict-config.json").unlink()
    raftctl("offline", "info", "--data-dir", volume)


def read_without_the_database(volume, _):
    shutil.rmtree(volume / "db")
    raftctl("offline", "info", "--data-dir", volume, expect=9)


def find_damage(volume, _):
    for table in volume.glob("db/*.sst"):
        table.write_bytes(b"\xff" * 16 + table.read_bytes()[16:])
    raftctl("offline", "check", "--data-dir", volume, expect=9)


def recover(volume, _):
    report, plan = volume.with_name("report"), volume.with_name("plan")
    raftctl("recover", "collect", "--data-dir", volume, "--out", report)
    raftctl("recover", "plan", report, "--force", "--out", plan)
    raftctl("recover", "apply", plan, "--data-dir", volume, "--yes")
    raftctl("recover", "verify", "--data-dir", volume)


def empty(volume):
    for path in volume.iterdir():
        shutil.rmtree(path) if path.is_dir() else path.unlink()


def restore(volume, stopped):
    empty(volume)
    restore_into(volume, stopped)


def restore_into(volume, stopped):
    backup = stopped.with_name("backup")
    raftctl("snapshot", "restore", backup, "--id", 1, "--peers", PEERS, "--data-dir", volume)


def salvage(volume, stopped):
    empty(volume)
    raftctl("offline", "salvage", "--data-dir", stopped, "--to", volume)


def restore_after_a_kill(volume, stopped):
    restore(volume, stopped)
    (volume / "initializing.json").touch()
    for path in volume.rglob("*"):
        path.chmod(0o700 if path.is_dir() else 0o600)
    restore_into(volume, stopped)


def start_with_a_wrong_id(volume, _):
    with Cluster(2) as cluster:
        cluster[2].start("--data-dir", str(volume))
        assert cluster[2].wait() == 4


COMMANDS = [read_without_a_lock_file, read_without_the_database, find_damage]
COMMANDS += [recover, restore, salvage, restore_after_a_kill, start_with_a_wrong_id]


@pytest.mark.parametrize(
    ("owner", "mode"), [(0, 0o770), (NOBODY, 0o2770), (4711, 0o775)], ids=["root", "node", "former"]
)
@pytest.mark.parametrize("command", COMMANDS)
def test_the_node_can_use_the_volume_afterwards(volume, stopped, command, owner, mode):
    mount(volume, owner, mode)
    command(volume, stopped)
    assert stat.S_IMODE(volume.stat().st_mode) == mode
    assert denied(volume) == []
    assert not any(path.stat().st_mode & 0o007 for path in volume.rglob("*"))


@pytest.mark.parametrize("mode", [0o2770, 0o777])
def test_a_running_node_keeps_its_volume(volume, mode):
    mount(volume, mode=mode)
    running = DirectoryLock(volume)
    try:
        raftctl("offline", "info", "--data-dir", volume, expect=4)
        with Cluster(1) as cluster:
            cluster[1].start("--data-dir", str(volume))
            assert cluster[1].wait() == 75
    finally:
        running.release()
    assert denied(volume) == []


def test_no_other_files_are_shared(volume, stopped):
    mount(volume)
    private = volume.with_name("private")
    private.mkdir(mode=0o700)
    for file in (private / "key", volume / "notes"):
        file.touch(mode=0o600)
    (volume / "link").symlink_to(private)
    (volume / "db" / "link").symlink_to(private / "key")
    before = modes(private), modes(volume / "notes")
    recover(volume, stopped)
    assert (modes(private), modes(volume / "notes")) == before


def test_a_file_that_cannot_be_shared_does_not_fail_the_store(volume, monkeypatch):
    def refuse(*_):
        raise PermissionError

    mount(volume)
    monkeypatch.setattr(os, "fchown", refuse)
    RocksStore.open(volume).close()
    assert (volume / "db" / "CURRENT").stat().st_mode & stat.S_IWGRP == 0


@pytest.mark.parametrize("mode", [0o3777, 0o1770])
def test_a_restore_makes_a_sticky_volume_usable(volume, stopped, mode):
    mount(volume, mode=mode)
    restore(volume, stopped)
    assert denied(volume) == []


def test_the_remains_of_a_killed_restore_are_no_failure_of_the_disk(volume):
    (volume / "initializing.json").touch()
    mount(volume)
    (volume / "db").chmod(0o700)

    def create():
        with pytest.raises(StoreReadError) as raised:
            RocksStore.create(volume)
        return str(raised.value)

    assert "permission is denied" in as_nobody(create, groups=(GROUP,))


@pytest.mark.parametrize("first_mode", [0o1777, 0o3770])
def test_the_advice_for_a_sticky_volume_lasts_beyond_the_first_start(volume, first_mode):
    def refusal():
        try:
            check_data_dir(volume)
        except DataDirError as error:
            return str(error)
        return ""

    data = volume.rename(volume.with_name("data"))
    volume.mkdir()
    mount(volume, mode=first_mode)
    mode = re.search(r"chmod ([^)]+)\)", as_nobody(refusal, gid=volume.stat().st_gid))[1]
    subprocess.run(["chmod", mode, volume], check=True)
    shutil.copy(data / "identity.json", volume)
    assert as_nobody(refusal, gid=volume.stat().st_gid) == ""


def test_a_private_directory_stays_private(volume, stopped):
    restore(volume, stopped)
    assert not any(mode & 0o077 for _, _, mode in modes(volume).values())


def test_a_node_that_runs_as_root_closes_its_directory_to_the_group():
    with Cluster(1) as cluster:
        node = cluster[1]
        node.data_dir.mkdir()
        for mode in (0o1777, 0o2770, 0o757):
            node.data_dir.chmod(mode)
            cluster.start()
            node.terminate()
            assert node.data_dir.stat().st_mode & 0o1777 == 0o700
