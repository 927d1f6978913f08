"""Files of a data directory that are intact, but cannot be reached or read."""

import errno
import json
import os
import shutil
import subprocess
import sys
import tempfile
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from raftctl.ports import free_port
from raftd.check_config import check_start
from raftd.config.daemon_config import load
from raftd.daemon import exit_status
from raftd.offline import salvage
from raftd.storage.kvstore import StoreError
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore
from tests.harness.ctl import raftctl, run_ctl
from tests.harness.processes import DEADLINE, environment, running_cluster
from tests.harness.users import as_nobody
from tests.repo.tree import ROOT

PRECONDITION, QUOTA, DISK, PERMISSION = 4, 8, 74, 77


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


@pytest.mark.parametrize(
    ("name", "state", "status"),
    [
        (".", "does not exist", PRECONDITION),
        ("db", "does not exist", PRECONDITION),
        ("db", "is empty", PRECONDITION),
        ("snapshots", "does not exist", DISK),
    ],
)
def test_a_link_to_a_disk_that_is_not_mounted(cluster, tmp_path, name, state, status):
    node, disk = cluster[1], tmp_path / "disk"
    link = node.data_dir / name
    away = shutil.move(link, tmp_path / "away")
    link.symlink_to(disk)
    if state == "is empty":
        disk.mkdir()
    try:
        problem = f"{link} is a link to {disk}, which {state}"
        assert problem in node.check_config().stderr
        ended, message = failed_start(node)
        assert (ended, problem in message) == (status, True)
        assert ("in another data directory" in message) == (name != "snapshots")
        Path(away).rename(disk)
        require_value(cluster)
    finally:
        link.unlink()
        link.mkdir()


def test_no_store_is_begun_over_a_broken_link(cluster, tmp_path):
    """Its mark would let a later start delete the database."""
    node = cluster[1]
    db_path, identity = node.data_dir / "db", node.data_dir / "identity.json"
    moved = {path: shutil.move(path, tmp_path) for path in (db_path, identity)}
    db_path.symlink_to(tmp_path / "disk")
    assert "mount its disk" in node.check_config().stderr
    assert failed_start(node)[0] == PRECONDITION
    db_path.unlink()
    for path, away in moved.items():
        shutil.move(away, path)
    require_value(cluster)


@pytest.mark.parametrize("is_unfinished", [False, True])
def test_a_new_node_is_told_to_do_without_a_link(cluster, tmp_path, is_unfinished):
    node = cluster[1]
    shutil.rmtree(node.data_dir)
    node.data_dir.mkdir(mode=0o700)
    (node.data_dir / "db").symlink_to(tmp_path)
    (tmp_path / "lost+found").mkdir()
    if is_unfinished:
        (node.data_dir / "initializing.json").touch()
        (tmp_path / "CURRENT").touch()
    assert "remove it for a new node" in node.check_config().stderr
    status, message = failed_start(node)
    assert (status, "remove it for a new node" in message) == (PRECONDITION, True)
    (node.data_dir / "db").unlink()
    cluster.start()


def test_an_offline_command_names_a_broken_link_above_the_data(tmp_path):
    (tmp_path / "link").symlink_to(tmp_path / "disk")
    ran = run_ctl("offline", "info", "--data-dir", str(tmp_path / "link" / "data"))
    assert (ran.code, f"{tmp_path}/link is a link" in ran.err) == (PRECONDITION, True)


def check_without_root(data_dir, socket):
    place = {"data_dir": str(data_dir), "admin_socket": str(socket)}
    config = load({"node_id": "1", "peers": f"1=127.0.0.1:{free_port()}", **place}, {})
    problems = check_start(config)  # Another user may be unable to import what it needs.
    return problems if os.geteuid() else as_nobody(partial(check_start, config))


@pytest.mark.parametrize("below", [".", "data"])
@pytest.mark.parametrize(
    ("target", "problem"),
    [
        ("unmounted", "which does not exist"),
        ("closed/disk", "enter the folders above"),
        ("link", "symbolic links form a loop"),
    ],
)
def test_the_check_does_not_blame_the_folder_of_a_link(below, target, problem):
    """A service may seldom write to it, as to /var/lib, and has no need to."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "closed").mkdir(mode=0)
        (folder / "link").symlink_to(folder / target)
        folder.chmod(0o555)
        data, socket = check_without_root(folder / "link" / below, folder / "link" / "run" / "s")
        assert problem in data
        assert "correct the link or the permissions on its way" in socket


def run_raftd(folder, socket, *flags):
    """Return the exit status and the errors of a node with its data in ``folder / "data"``."""
    command = [sys.executable, "-m", "raftd", "--id", "1", "--peers", f"1=127.0.0.1:{free_port()}"]
    command += ["--data-dir", folder / "data", "--admin-socket", folder / socket, *flags]
    ran = subprocess.run(
        command, env=environment(), capture_output=True, text=True, timeout=DEADLINE, check=False
    )
    return ran.returncode, ran.stderr


@pytest.mark.parametrize(
    ("link", "target", "socket", "problem", "status"),
    [
        ("link", "unmounted", "link/run/s", "link cannot be followed", 1),
        ("link", "link", "link/run/s", "link cannot be followed", 1),
        ("link", "unmounted", "link/s", "give the socket a path in a real one", 1),
        ("data", "unmounted", "data/run/s", "which does not exist", PRECONDITION),
        ("data/LOCK", "lock", "s", "correct the link", DISK),
    ],
)
def test_the_check_and_the_start_agree_on_a_link(short_dir, link, target, socket, problem, status):
    (short_dir / link).parent.mkdir(mode=0o700, exist_ok=True)
    (short_dir / link).symlink_to(short_dir / target)
    for flags, expected in (["--check-config"], 2), ([], status):
        ended, errors = run_raftd(short_dir, socket, *flags)
        assert (ended, problem in errors) == (expected, True), errors


@pytest.mark.parametrize("target", ["own/data", "own/data/snapshots"])
def test_the_check_passes_a_link_to_a_directory_that_the_start_makes(target):
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "own").mkdir()
        (folder / "own").chmod(0o1777)
        (folder / "link").symlink_to(target)
        folder.chmod(0o555)
        assert check_without_root(folder / "own" / "data", folder / "link" / "run" / "s") == []


def test_a_node_that_begins_in_its_sticky_directory_starts_again(cluster):
    node = cluster[1]
    shutil.rmtree(node.data_dir)
    node.data_dir.mkdir()
    node.data_dir.chmod(0o1755)
    cluster.start()
    with node.client() as client:
        client.kv.put("key", "value")
    node.kill()
    require_value(cluster)


def test_a_sticky_directory_with_data_is_not_given_up(cluster):
    node = cluster[1]
    node.data_dir.chmod(0o1777)
    status, message = failed_start(node)
    assert (status, "chmod o-w,-t" in message) == (PRECONDITION, True)
    subprocess.run(["chmod", "o-w,-t", node.data_dir], check=True)
    require_value(cluster)


def test_salvage_names_the_file_that_it_leaves_out(cluster, tmp_path, monkeypatch):
    data, opening = cluster[1].data_dir, Path.open
    wal = max(data.glob("db/*.log"))

    def open_or_fail(file, *args, **keywords):
        if file in (wal, data / "db" / "LOG"):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return opening(file, *args, **keywords)

    monkeypatch.setattr(Path, "open", open_or_fail)
    done = salvage.run({"data_dir": str(data), "to": str(tmp_path / "new")})
    (named,) = [text for text in done["lost"] if "cannot open" in text]
    assert f"db/{wal.name}" in named
    assert not done["complete"]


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


@pytest.mark.parametrize("is_finished", [True, False])
def test_the_check_refuses_the_same_permissions_as_a_start(cluster, is_finished):
    source = cluster[1].data_dir
    (source / ".bounds.tmp").touch()
    if not is_finished:
        (source / "initializing.json").touch()
    command = [sys.executable, "-m", "tests.daemon.storage.denying", source]
    outcomes = json.loads(subprocess.check_output(command, cwd=ROOT, env=environment()))
    for file, mode, problems, status in outcomes:
        assert bool(problems) == bool(status), (file, mode, problems)
        assert all(file in problem for problem in problems)
    assert {status for *_, status in outcomes} == {0, PERMISSION}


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


def make_loop(path):
    path.rename(path.with_name("away"))
    path.symlink_to(path.name)


def mend_loop(path):
    path.unlink()
    path.with_name("away").rename(path)


@pytest.mark.parametrize("pattern", ["db", "db/LOCK", "db/CURRENT", "db/*.log", "db/MANIFEST-*"])
def test_every_command_names_a_loop_of_links(cluster, tmp_path, pattern):
    node = cluster[1]
    make_loop(path := max(node.data_dir.glob(pattern)))
    assert "correct the link" in node.check_config().stderr
    error = raftctl(
        "offline", "salvage", "--data-dir", node.data_dir, "--to", tmp_path / "new", expect=1
    )
    assert "correct the link" in error["message"]
    status, message = failed_start(node)
    assert (status, "correct the link" in message) == (DISK, True)
    mend_loop(path)
    require_value(cluster)


def test_the_check_finds_a_loop_in_the_place_of_the_identity_of_rocksdb(cluster):
    make_loop(cluster[1].data_dir / "db" / "IDENTITY")
    assert "correct the link" in cluster[1].check_config().stderr
    assert failed_start(cluster[1])[0] == DISK


@pytest.mark.parametrize(
    ("target", "advice"),
    [("snapshots", "correct the link"), ("missing", "is a folder"), ("LOCK", "is a folder")],
)
def test_a_running_node_names_what_is_in_the_place_of_its_snapshots(cluster, target, advice):
    require_value(cluster)
    path = cluster[1].data_dir / "snapshots"
    path.rename(path.with_name("away"))
    path.symlink_to(target)
    error = raftctl("snapshot", "create", node=cluster[1], expect=QUOTA)
    assert advice in error["hint"]
    mend_loop(path)
    raftctl("snapshot", "create", node=cluster[1])


def test_salvage_refuses_a_target_below_a_loop_of_links(cluster, tmp_path):
    (tmp_path / "link").symlink_to("link")
    place = ("--data-dir", cluster[1].data_dir, "--to", tmp_path / "link" / "new")
    error = raftctl("offline", "salvage", *place, expect=PRECONDITION)
    assert "cannot be created" in error["message"]
