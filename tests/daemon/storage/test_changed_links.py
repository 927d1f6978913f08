"""A node stays with the directory that it has locked, though a link to it is changed."""

import os
import shutil
import subprocess
from contextlib import closing
from unittest.mock import Mock

import pytest

import raftd
from raftd.storage import rocksdb
from raftd.storage.data_dir import leads_to
from raftd.storage.kvstore import ColumnFamily, DataDirError
from raftd.storage.rocksdb import RocksStore
from tests.harness.ctl import raftctl
from tests.harness.processes import free_port, running_cluster, wait_for


@pytest.fixture
def cluster():
    with running_cluster(1, "--state-machine", "kv") as cluster:
        with cluster[1].client(30.0) as client:
            client.kv.put("key", "earlier")
        cluster[1].kill()
        yield cluster


def contents(folder):
    return {file: file.read_bytes() for file in folder.rglob("*") if file.is_file()}


def lead(link, target):
    (new := link.with_name("new link")).symlink_to(target)
    new.replace(link)


def behind_link(path):
    """Put a link in the place of a folder; return the folder and a copy of it."""
    own = path.rename(path.with_name("own"))
    path.symlink_to(own)
    return own, shutil.copytree(own, path.with_name("other"))


def write_and_flush(store):
    batch = store.new_batch()
    batch.put(ColumnFamily.META, b"test", b"later")
    store.write(batch)
    store.flush()


@pytest.mark.parametrize("linked", ["", "db"])
def test_a_node_leaves_the_new_target_of_a_link_alone(cluster, linked):
    node = cluster[1]
    link = node.data_dir / linked
    own, other = behind_link(link)
    before = contents(other)
    cluster.start()
    lead(link, other)
    with node.client(30.0) as client:
        for number in range(80):  # More than a memtable holds.
            client.kv.put(f"large/{number}", os.urandom(500_000))
        client.kv.put("key", "later")
    raftctl("-s", node.socket, "snapshot", "create")
    assert node.terminate() == 0
    assert contents(other) == before
    lead(link, own)
    cluster.start()
    with node.client(30.0) as client:
        assert client.kv.get("key").value == b"later"


def test_a_new_store_leaves_the_new_target_of_a_link_alone(tmp_path):
    (link := tmp_path / "current").mkdir()
    own, other = behind_link(link)
    with closing(RocksStore.create(link / "data")) as store:
        lead(link, other)
        write_and_flush(store)
        store.side_delete("initializing")
    assert not list(other.iterdir())
    with closing(RocksStore.open(own / "data")) as store:
        assert store.get(ColumnFamily.META, b"test") == b"later"


def test_the_new_target_of_a_link_can_be_opened_beside_the_former_one(cluster):
    link = cluster[1].data_dir
    _, other = behind_link(link)
    with closing(RocksStore.open(link)) as first:
        lead(link, other)
        write_and_flush(first)
        with closing(RocksStore.open(link)) as second:
            assert second.position().sequence == first.recovered.sequence


@pytest.mark.parametrize("linked", ["", "db"])
@pytest.mark.parametrize("target", ["other", "missing"])
def test_a_node_reports_that_its_next_start_would_use_other_data(cluster, linked, target):
    def problems():
        with node.client(30.0) as client:
            client.reload()
            return list(client.status().settings_problems)

    node = cluster[1]
    link = node.data_dir / linked
    own, _ = behind_link(link)
    cluster.start()
    assert not problems()
    lead(link, target)
    (problem,) = problems()
    assert f"{link} no longer leads to {own}" in problem
    lead(link, own)
    assert not problems()


def test_a_link_to_the_database_may_not_change_once_that_was_checked(cluster, monkeypatch):
    def judge_and_change(*arguments, judge=rocksdb.judge):
        verdict = judge(*arguments)
        lead(link, other)
        return verdict

    link = cluster[1].data_dir / "db"
    _, other = behind_link(link)
    before = contents(other)
    monkeypatch.setattr(rocksdb, "judge", judge_and_change)
    with pytest.raises(DataDirError, match="was replaced"):
        RocksStore.open(cluster[1].data_dir).close()
    assert contents(other) == before


def shared_node(node, data_dir, **options):
    return raftd.SharedNode(1, {1: node.address}, data_dir=data_dir, state_machine="kv", **options)


@pytest.mark.parametrize("linked", ["", "db"])
@pytest.mark.parametrize("target", ["other", "missing"])
def test_a_standby_takes_over_only_the_data_of_its_host(cluster, caplog, linked, target):
    node, link = cluster[1], cluster[1].data_dir / linked
    own, other = behind_link(link)
    before = contents(other)
    host, standby = (shared_node(node, node.data_dir, admin_socket=node.socket) for _ in range(2))
    with host, standby:
        lead(link, target)
        standby.client.kv.put("key", "later")
        wait_for("the refusal", lambda: f"no longer leads to {own}" in caplog.text)
        host.close()
        checks = Mock(wraps=standby._changed_link)
        standby._changed_link = checks
        wait_for("further checks", lambda: checks.call_count > 2)
        assert not standby.is_host
        lead(link, own)
        wait_for("the takeover", lambda: standby.is_host)
        assert standby.client.kv.get("key").value == b"later"
    assert contents(other) == before


def test_a_host_does_not_start_again_where_a_link_has_led_since_its_start(
    cluster, monkeypatch, caplog
):
    node, link = cluster[1], cluster[1].data_dir
    own, other = behind_link(link)
    monkeypatch.setattr("raftd.bootstrap.close_to_group", lambda _: lead(link, other))
    monkeypatch.setattr("raftd.embed.shared_node._RESTART_SECONDS", 0.05)
    with shared_node(node, link, admin_socket=node.socket) as shared:
        member = shared._node._node._member
        member.loop.call_soon_threadsafe(member.failed, OSError("a fault of the disk"))
        wait_for("the refusal", lambda: f"no longer leads to {own}" in caplog.text)
        assert not shared.is_host


def test_a_shared_node_looks_for_the_target_of_a_link_at_each_start(cluster):
    link = cluster[1].data_dir
    own, _ = behind_link(link)
    shared = shared_node(cluster[1], link / "data")
    with shared:
        shared.client.kv.put("key", "later")
    moved = own.rename(own.with_name("moved"))
    with pytest.raises(DataDirError, match="mount its disk"):
        shared.start()
    lead(link, moved)
    with shared:
        assert shared.client.kv.get("key").value == b"later"


def test_a_shared_node_that_joins_uses_a_corrected_link(cluster, monkeypatch, caplog):
    monkeypatch.setattr("raftd.embed.shared_node._RESTART_SECONDS", 0.05)
    cluster.start()
    (link := cluster.folder / "current").symlink_to("mistyped")
    options = {"join": [cluster[1].address], "listen": f"127.0.0.1:{free_port()}"}
    with raftd.SharedNode(2, data_dir=link / "2", state_machine="kv", **options) as shared:
        wait_for("the refusal", lambda: "correct the link" in caplog.text)
        lead(link, cluster.folder)
        wait_for("the start", lambda: shared.is_host)
    assert (cluster.folder / "2/identity.json").exists()


def test_a_shared_node_finds_its_socket_if_the_path_goes_back_through_a_link(cluster):
    (link := cluster.folder / "current").symlink_to(cluster[1].data_dir / "db")
    with shared_node(cluster[1], link / ".." / cluster[1].data_dir.name) as shared:
        assert shared.client.kv.get("key").value == b"earlier"


@pytest.mark.parametrize("way", ["", "alias"])
def test_the_admin_socket_does_not_put_a_folder_in_the_place_of_a_link(cluster, way):
    node, link = cluster[1], cluster[1].data_dir
    behind_link(link)
    (link.parent / "alias").symlink_to(".")
    path = link.parent / way / link.name / "run/admin.sock"
    node.start(f"--admin-socket={path}")
    wait_for("the socket", path.exists)
    raftctl("-s", path, "--timeout", "30s", "kv", "get", "key")
    link.unlink()
    wait_for("the check of the socket", lambda: "admin socket m" in node.last_lines())
    assert not link.exists()


def test_a_link_as_the_directory_of_the_socket_is_named(cluster):
    behind_link(cluster[1].data_dir)
    with pytest.raises(OSError, match="is a symbolic link"):
        shared_node(cluster[1], cluster[1].data_dir).start()


def test_a_bind_mount_of_the_same_directory_is_no_change(tmp_path):
    (own := tmp_path / "own").mkdir()
    (mount := tmp_path / "mount").mkdir()
    if subprocess.run(["mount", "--bind", own, mount], capture_output=True, check=False).returncode:
        pytest.skip("mounting is not allowed")
    try:
        assert leads_to(mount, own)
    finally:
        subprocess.run(["umount", "-l", mount], check=True)
    assert not leads_to(mount, own)


def not_utf8(folder):
    return folder / os.fsdecode(b"\xff")


def nearly_too_long(folder):
    while (room := os.pathconf("/", "PC_PATH_MAX") - 10 - len(str(folder))) > 1:
        folder /= "x" * min(room - 1, 200)
    folder.parent.mkdir(parents=True)
    return folder


@pytest.mark.parametrize("name", [not_utf8, nearly_too_long])
def test_a_link_still_leads_to_a_directory_whose_real_path_is_unusable(cluster, name):
    node = cluster[1]
    node.data_dir.symlink_to(node.data_dir.rename(name(cluster.folder)))
    cluster.start()
    with node.client(30.0) as client:
        assert client.kv.get("key").value == b"earlier"
