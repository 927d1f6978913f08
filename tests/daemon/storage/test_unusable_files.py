"""Files of a data directory that are intact, but cannot be reached or read."""

import errno
import os
import shutil
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from raftctl.ports import free_port
from raftd.check_config import check_start
from raftd.config.daemon_config import load
from raftd.daemon import exit_status
from raftd.storage.kvstore import StoreError
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore
from tests.harness.ctl import raftctl, run_ctl
from tests.harness.processes import running_cluster
from tests.harness.users import NOBODY, as_nobody

PRECONDITION, DISK, PERMISSION = 4, 74, 77


@pytest.fixture(scope="module")
def stopped():
    """A cluster of one that was killed, with tables and a WAL."""
    with running_cluster(1) as cluster:
        for _ in range(2):
            cluster.start()
            with cluster[1].client() as client:
                client.kv.put("key", "value")
            cluster[1].kill()
        shutil.copytree(cluster[1].data_dir, cluster.folder / "kept")
        yield cluster


@pytest.fixture
def cluster(stopped):
    shutil.rmtree(stopped[1].data_dir)
    shutil.copytree(stopped.folder / "kept", stopped[1].data_dir)
    yield stopped
    stopped[1].kill()


def require_value(cluster):
    cluster.start()
    with cluster[1].client() as client:
        assert client.kv.get("key").value == b"value"


def failed_start(node):
    node.start()
    return node.wait(), node.log_path.read_text().splitlines()[-1]


@pytest.mark.parametrize(("name", "status"), [("db", PRECONDITION), ("snapshots", DISK)])
def test_a_link_to_a_disk_that_is_not_mounted(cluster, tmp_path, name, status):
    node, disk = cluster[1], tmp_path / "disk"
    link = node.data_dir / name
    away = shutil.move(link, tmp_path / "away")
    link.symlink_to(disk)
    problem = f"{link} is a link to {disk}, which does not exist"
    assert problem in node.check_config().stderr
    ended, message = failed_start(node)
    assert (ended, problem in message) == (status, True)
    Path(away).rename(disk)
    require_value(cluster)


@pytest.mark.parametrize("verb", ["info", "check", "salvage"])
def test_a_database_behind_a_broken_link_is_not_called_lost(cluster, tmp_path, verb):
    link = cluster[1].data_dir / "db"
    shutil.rmtree(link)
    link.symlink_to(tmp_path / "disk")
    target = ("--to", str(tmp_path / "new")) if verb == "salvage" else ()
    ran = run_ctl("offline", verb, "--data-dir", str(link.parent), *target)
    assert (ran.code, "mount its disk" in ran.err) == (PRECONDITION, True)


def test_data_can_be_read_without_the_disk_of_its_snapshots(cluster, tmp_path):
    link = cluster[1].data_dir / "snapshots"
    shutil.rmtree(link)
    link.symlink_to(tmp_path / "disk")
    assert raftctl("offline", "info", "--data-dir", link.parent)["snapshots"] == []
    link.unlink()
    require_value(cluster)


def test_a_file_in_the_place_of_the_snapshots(cluster):
    node = cluster[1]
    shutil.rmtree(node.data_dir / "snapshots")
    (node.data_dir / "snapshots").touch()
    assert "snapshots is not a folder" in node.check_config().stderr
    assert "snapshots is not a folder" in failed_start(node)[1]


def open_store(data):
    with closing(RocksStore.open(data)) as kv:
        LogStore.open(kv)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can run code as another user")
def test_the_check_refuses_the_same_permissions_as_a_start(cluster):
    source = cluster[1].data_dir

    def verdicts():
        problems = check_start(config)
        try:
            open_store(data)
        except StoreError as error:
            return problems, exit_status(error)
        return problems, 0

    with tempfile.TemporaryDirectory() as folder:  # Other users cannot enter pytest's.
        data = Path(folder) / "data"
        place = {"data_dir": str(data), "admin_socket": f"{folder}/admin.sock"}
        config = load({"node_id": "1", "peers": f"1=127.0.0.1:{free_port()}", **place}, {})
        check_start(config)  # User nobody may be unable to import what it needs.
        statuses = set()
        for name in (path.relative_to(source) for path in source.rglob("*")):
            for mode in (0o500,) if (source / name).is_dir() else (0, 0o400):
                shutil.copytree(source, data)
                (data / name).chmod(mode)
                for path in (folder, *Path(folder).rglob("*")):
                    os.chown(path, NOBODY, -1)
                problems, status = as_nobody(verdicts)
                assert bool(problems) == bool(status), (name, oct(mode), problems)
                assert all(str(data / name) in problem for problem in problems)
                statuses.add(status)
                shutil.rmtree(data)
    assert statuses == {0, PERMISSION}


@pytest.mark.parametrize(
    "pattern",
    ["*.json", "synced", "db/CURRENT", "db/IDENTITY", "db/MANIFEST-*", "db/*.log"],
)
def test_a_failed_read_names_its_file(cluster, monkeypatch, pattern):
    data, read_bytes = cluster[1].data_dir, Path.read_bytes

    def read_or_fail(file):
        if file == failing:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return read_bytes(file)

    monkeypatch.setattr(Path, "read_bytes", read_or_fail)
    files = sorted(data.glob(pattern))
    assert files
    for failing in files:
        with pytest.raises(StoreError, match=f"{os.strerror(errno.EIO)}: '{failing}'") as caught:
            open_store(data)
        assert exit_status(caught.value) == DISK
