"""A data directory that has the database of another one is refused, and both stay usable."""

import errno
import fcntl
import os
import shutil
import stat
import subprocess
from contextlib import closing
from functools import partial

import pytest

from raftd.storage import wal
from raftd.storage.data_dir import LOCK_FILE
from raftd.storage.kvstore import LockedError
from raftd.storage.rocksdb import RocksStore
from tests.harness.ctl import raftctl
from tests.harness.folders import copy_in_use
from tests.harness.processes import Cluster, running_cluster, wait_for
from tests.releases import FIRST, SECOND
from tests.releases.build import build, clean_environment

KV = ("--state-machine", "kv")
MIXED = "two data directories were mixed"


@pytest.fixture
def cluster():
    with running_cluster(1, *KV) as cluster:
        put_and_kill(cluster[1], "value", 1)
        yield cluster


def put_and_kill(node, value, times):
    with node.client(30.0) as client:
        for _ in range(times):
            client.kv.put("key", value)
    node.kill()


def assert_serves(cluster):
    cluster.start()
    with cluster[1].client(30.0) as client:
        assert client.kv.get("key").value == b"value"


def plan_for(cluster):
    report, plan = cluster.folder / "report.json", cluster.folder / "plan.json"
    raftctl("recover", "collect", "--data-dir", cluster[1].data_dir, "--out", report)
    raftctl("recover", "plan", report, "--force", "--out", plan)
    return plan


def recovered(cluster, other):
    """Its database has the same id in RocksDB, so the sync mark applies to both."""
    shutil.copytree(cluster[1].data_dir, other)
    raftctl("recover", "apply", plan_for(cluster), "--data-dir", other, "--yes", "--no-backup")


def unrelated(cluster, other):
    with running_cluster(1, *KV) as second:
        put_and_kill(second[1], "foreign", 20)
        shutil.copytree(second[1].data_dir, other)


def bootstrapped_again(cluster, other):
    """It has the same node id and cluster id."""
    node = cluster[1]
    kept = node.data_dir.rename(cluster.folder / "kept")
    cluster.start()
    put_and_kill(node, "foreign", 20)
    node.data_dir.rename(other)
    kept.rename(node.data_dir)


def run_further(cluster, other):
    """It is a later copy of the node's own."""
    node = cluster[1]
    kept = shutil.copytree(node.data_dir, cluster.folder / "kept")
    cluster.start()
    put_and_kill(node, "later", 20)
    node.data_dir.rename(other)
    kept.rename(node.data_dir)


def swap_databases(one, other):
    aside = (one / "db").rename(one / "aside")
    (other / "db").rename(one / "db")
    aside.rename(other / "db")


def guards_of(data_dir):
    return [(data_dir / name).read_bytes() for name in ("synced", "bounds.json", "identity.json")]


@pytest.mark.parametrize("make", [recovered, unrelated, bootstrapped_again])
def test_a_start_refuses_a_foreign_database(cluster, make):
    node, other = cluster[1], cluster.folder / "other"
    make(cluster, other)
    guards = guards_of(node.data_dir)
    swap_databases(node.data_dir, other)
    node.start()
    assert node.wait() == 4
    assert MIXED in node.last_lines()
    assert guards_of(node.data_dir) == guards
    swap_databases(node.data_dir, other)
    raftctl("offline", "check", "--data-dir", other)
    assert_serves(cluster)


@pytest.mark.parametrize("make", [unrelated, bootstrapped_again, run_further])
def test_a_repeated_recovery_refuses_a_foreign_database(cluster, make):
    data_dir, other = cluster[1].data_dir, cluster.folder / "other"
    make(cluster, other)
    plan = plan_for(cluster)
    shutil.copy(plan, data_dir / "recovering.json")  # As after an interruption.
    guards = guards_of(data_dir)
    swap_databases(data_dir, other)
    refusal = raftctl("recover", "apply", plan, "--data-dir", data_dir, "--yes", expect=9)
    assert MIXED in str(refusal)
    assert guards_of(data_dir) == guards
    swap_databases(data_dir, other)
    raftctl("offline", "check", "--data-dir", other)
    assert raftctl("recover", "apply", plan, "--data-dir", data_dir, "--yes")["resumed"]
    assert_serves(cluster)


@pytest.mark.parametrize("link", ["symbolic", "hard"])
def test_a_link_to_the_database_of_a_running_node_changes_nothing(cluster, link):
    node, other = cluster[1], cluster.folder / "other"
    assert_serves(cluster)
    with node.client(30.0) as client:
        client.kv.put("other key", "value")
    shutil.copytree(node.data_dir, other, ignore=shutil.ignore_patterns("db"))
    if link == "symbolic":
        (other / "db").symlink_to(node.data_dir / "db")
    else:
        copy_in_use(node.data_dir / "db", other / "db", os.link)
    file = wal.wal_files(node.data_dir / "db")[-1]
    with file.open("ab") as stream:  # As in the middle of a write.
        stream.write(file.read_bytes()[:10])
    written = file.read_bytes()
    with pytest.raises(LockedError), closing(RocksStore.open(other)):
        pass
    assert file.read_bytes().startswith(written)


@pytest.mark.parametrize("is_torn", [True, False])
@pytest.mark.parametrize("link", [os.link, os.symlink])
def test_a_copy_made_of_links_leaves_the_wal_of_a_running_node_alone(cluster, link, is_torn):
    """RocksDB itself truncates the newest file, to the size that it saw a moment before."""
    node, other = cluster[1], cluster.folder / "other"
    assert_serves(cluster)
    with node.client(30.0) as client:
        client.kv.put("other key", "value")
    shutil.copytree(node.data_dir, other, ignore=shutil.ignore_patterns("db"))
    copy_in_use(node.data_dir / "db", other / "db", link)
    (other / "db/LOCK").unlink()
    file = wal.wal_files(node.data_dir / "db")[-1]
    with file.open("ab") as stream:
        stream.write(file.read_bytes()[:10] if is_torn else b"")
    before = file.read_bytes(), file.stat().st_mtime_ns
    with closing(RocksStore.open(other)) as copy:
        assert copy.torn_bytes == (10 if is_torn else 0)
    assert (file.read_bytes(), file.stat().st_mtime_ns) == before
    node.kill()
    assert_serves(cluster)


def test_a_start_removes_the_copy_that_a_killed_one_has_left(cluster):
    left = cluster[1].data_dir / "db/truncated.tmp"
    left.write_bytes(b"part of a WAL file")
    assert_serves(cluster)
    assert not left.exists()


def test_a_torn_end_is_dropped_though_a_backup_links_to_the_file(cluster):
    node = cluster[1]
    file = wal.wal_files(node.data_dir / "db")[-1]
    with file.open("ab") as stream:
        stream.write(file.read_bytes()[:10])
    written = file.read_bytes()
    os.link(file, backup := cluster.folder / "backup")
    os.link(file, node.data_dir / "db/truncated.tmp")  # Left by an interrupted start.
    assert_serves(cluster)
    assert backup.read_bytes() == written
    assert not list((node.data_dir / "db").glob("*.tmp"))


def test_a_repeated_recovery_replaces_a_damaged_identity_file(cluster):
    data_dir, plan = cluster[1].data_dir, plan_for(cluster)
    shutil.copy(plan, data_dir / "recovering.json")
    (data_dir / "identity.json").write_text("{")
    assert raftctl("recover", "apply", plan, "--data-dir", data_dir, "--yes")["resumed"]
    assert_serves(cluster)


def flock_only_files(fd, operation, flock=fcntl.flock):
    if stat.S_ISDIR(os.fstat(fd).st_mode):
        raise OSError(errno.EBADF, os.strerror(errno.EBADF))
    flock(fd, operation)


@pytest.mark.parametrize("locks_folders", [True, False])
@pytest.mark.parametrize("way", ["link", "hard links", "deleted lock"])
def test_a_second_store_of_the_same_process_is_refused(cluster, monkeypatch, way, locks_folders):
    node, second = cluster[1], cluster.folder / "other"
    if not locks_folders:
        monkeypatch.setattr(fcntl, "flock", flock_only_files)
    with closing(RocksStore.open(node.data_dir)):
        shutil.copytree(node.data_dir, second, ignore=shutil.ignore_patterns("db"))
        if way == "link":
            (second / "db").symlink_to(node.data_dir / "db")
        elif way == "hard links":
            copy_in_use(node.data_dir / "db", second / "db", os.link)
        else:
            second = node.data_dir
            (second / LOCK_FILE).unlink()
        file = wal.wal_files(node.data_dir / "db")[-1]
        with file.open("ab") as stream:
            stream.write(b"\1\2\3")
        with pytest.raises(LockedError), closing(RocksStore.open(second)):
            pass
        assert file.read_bytes().endswith(b"\1\2\3")
        node.start()
        assert node.wait() == 75
    assert_serves(cluster)


def test_a_repeated_recovery_refuses_a_copy_that_was_recovered_and_has_run(cluster):
    node, plan = cluster[1], plan_for(cluster)
    apply = "recover", "apply", plan, "--yes", "--no-backup", "--data-dir"
    interrupted = shutil.copytree(node.data_dir, cluster.folder / "interrupted")
    shutil.copy(plan, interrupted / "recovering.json")
    raftctl(*apply, node.data_dir)
    cluster.start()
    put_and_kill(node, "value", 1)
    swap_databases(interrupted, node.data_dir)
    assert MIXED in str(raftctl(*apply, interrupted, expect=9))
    swap_databases(interrupted, node.data_dir)
    assert_serves(cluster)


def old_ctl(old, node, *words):
    """Not in the repository, where its helper process would import today's code."""
    command = [old.program("raftctl"), "--timeout", "30s", *words]
    return subprocess.check_output(command, cwd=node.folder, env=clean_environment())


def write_and_compact(old, node, value):
    def has_empty_log():
        info = raftctl("offline", "info", "--data-dir", node.data_dir, "--read-only")
        return info["first_index"] > info["last_index"]

    command = [old.program("raftd"), "--id", "1", "--peers", f"1={node.address}", *KV]
    command += ["--data-dir", node.data_dir, "--admin-socket", node.socket]
    command += ["--compact-trailing", "0", "--compact-entries", "1"]
    with subprocess.Popen(command, env=clean_environment()) as process:
        try:
            wait_for("the socket", node.socket.exists)
            old_ctl(old, node, "-s", node.socket, "kv", "put", "key", value)
            wait_for("an empty log", has_empty_log)
        finally:
            process.terminate()


def old_plan(old, node):
    report, plan = node.folder / "report.json", node.folder / "plan.json"
    old_ctl(old, node, "recover", "collect", "--data-dir", node.data_dir, "--out", report)
    old_ctl(old, node, "recover", "plan", report, "--force", "--out", plan)
    return plan


@pytest.mark.long
@pytest.mark.parametrize("commit", [FIRST, SECOND])
def test_a_repeated_recovery_refuses_an_old_copy_that_has_run_and_compacted(commit):
    """These releases did not record that a recovered node has run."""
    old = build(commit)
    with Cluster(1, *KV) as cluster:
        node, folder = cluster[1], cluster.folder
        write_and_compact(old, node, "value")
        plan = old_plan(old, node)
        apply = "recover", "apply", plan, "--yes", "--no-backup", "--data-dir"
        old_ctl(old, node, *apply, node.data_dir)
        interrupted = shutil.copytree(node.data_dir, folder / "interrupted")
        shutil.copy(plan, interrupted / "recovering.json")
        write_and_compact(old, node, "later")
        swap_databases(interrupted, node.data_dir)
        assert MIXED in str(raftctl(*apply, interrupted, expect=9))
        swap_databases(interrupted, node.data_dir)
        assert raftctl(*apply, interrupted)["resumed"]
        shutil.rmtree(node.data_dir)
        interrupted.rename(node.data_dir)
        assert_serves(cluster)


@pytest.mark.long
def test_a_recovery_is_finished_after_two_releases_were_interrupted_in_it():
    """Today's adds an entry, and 0.1b then skips indexes."""
    old = build(SECOND)
    with Cluster(1, *KV) as cluster:
        node, data_dir = cluster[1], cluster[1].data_dir
        write_and_compact(old, node, "value")
        plan = old_plan(old, node)
        identity = (data_dir / "identity.json").read_bytes()
        apply = "recover", "apply", plan, "--data-dir", data_dir, "--yes", "--no-backup"
        for run in (raftctl, partial(old_ctl, old, node)):
            run(*apply)
            (data_dir / "identity.json").write_bytes(identity)  # As before the last steps.
            shutil.copy(plan, data_dir / "recovering.json")
        assert raftctl(*apply)["resumed"]
        assert_serves(cluster)
