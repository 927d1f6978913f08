"""A snapshot that has outlived its database may be the last copy, so new data must not cost it."""

import shutil

import pytest

from raftd.snapshot.files import files_in, load, set_aside
from raftd.storage.kvstore import StoreReadError
from tests.daemon.soundness.incident import Incident, logged, value_in, wait_for_ticks
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, wait_for


@pytest.mark.parametrize("restores", [False, True])
def test_the_snapshot_of_a_lost_database_is_kept(restores):
    with Incident(1, suspects=()) as cluster:
        cluster.start()
        node, backup = cluster[1], cluster.folder / "backup"
        raftctl("snapshot", "save", backup, node=node)
        cluster.put("balance", "only here")
        index = raftctl("snapshot", "create", node=node)["snapshot"]["index"]
        node.kill()
        lost = node.data_dir.rename(cluster.folder / "lost")
        node.data_dir.mkdir()
        folder = (lost / "snapshots").rename(node.data_dir / "snapshots")
        (name,) = (file.name for file in folder.iterdir() if b"only here" in file.read_bytes())
        backup = backup.rename(folder / "nightly.raftsnap")
        if restores:
            where = "--id", 1, "--data-dir", node.data_dir, "--peers", f"1={node.address}"
            raftctl("snapshot", "restore", backup, *where, "--keep-cluster-id", "--yes")
        cluster.start()
        for _ in range(index + 2):
            cluster.put("balance", "new")
            raftctl("snapshot", "create", node=node)
        cluster.restart(1)
        (kept,) = folder.glob(f"{name}*")
        assert value_in(kept) == b"only here"
        assert backup.exists()
        assert restores or logged(node, "snapshot of lost data kept")


def test_a_snapshot_that_is_newer_than_its_database_is_kept():
    with Incident(1, suspects=()) as cluster:
        cluster.start()
        node = cluster[1]
        node.terminate()
        copy = shutil.copytree(node.data_dir, cluster.folder / "copy")
        cluster.start()
        cluster.put("balance", "only here")
        index = raftctl("snapshot", "create", node=node)["snapshot"]["index"]
        node.kill()
        shutil.copytree(node.data_dir / "snapshots", copy / "snapshots", dirs_exist_ok=True)
        shutil.rmtree(node.data_dir)
        (file,) = copy.rename(node.data_dir).glob("snapshots/*")
        cluster.start()
        for _ in range(index):
            cluster.put("balance", "new")
        wait_for("the node to pass the file", lambda: not file.exists())
        (kept,) = file.parent.glob("*.former")
        assert value_in(kept) == b"only here"
        wait_for("the warning", lambda: logged(node, "snapshot of lost data kept"))


def test_a_folder_that_cannot_be_listed_is_not_taken_for_an_empty_one(tmp_path):
    (tmp_path / "snapshots").touch()  # Permissions would not stop root.
    with pytest.raises(StoreReadError):
        set_aside(tmp_path, bytes(16))


def _lose_data_after(cluster, writes):
    """Return a node that has started empty, and its former directory with a snapshot."""
    cluster.start()
    node = cluster[1]
    _write(node, writes)
    raftctl("snapshot", "create", node=node)
    node.terminate()
    lost = node.data_dir.rename(cluster.folder / "lost")
    cluster.start()
    return node, lost


def test_a_file_above_the_applied_index_does_not_postpone_periodic_snapshots():
    with Incident(1, "--snapshot-entries", "10", suspects=()) as cluster:
        node, lost = _lose_data_after(cluster, writes=100)
        node.terminate()
        shutil.copytree(lost / "snapshots", node.data_dir / "snapshots", dirs_exist_ok=True)
        cluster.start()
        _write(node, 20)
        wait_for("a snapshot", lambda: node.status().snapshot.index)
        assert max(files_in(lost), key=_index_of).name in {f.name for f in files_in(node.data_dir)}


def test_a_file_above_the_applied_index_does_not_displace_the_own_one_at_a_start():
    with Incident(1, "--snapshot-keep", "1", suspects=()) as cluster:
        node, lost = _lose_data_after(cluster, writes=30)
        raftctl("snapshot", "create", node=node)
        node.terminate()
        shutil.copytree(lost / "snapshots", node.data_dir / "snapshots", dirs_exist_ok=True)
        cluster.start()
        assert len(files_in(node.data_dir)) == 2


@pytest.mark.long
def test_a_received_file_is_recognized_after_a_long_log():
    with Incident(suspects=()) as cluster:
        cluster.start()
        cluster.lead(1)
        node = cluster[3]
        node.terminate()
        _write(cluster[1], 10)
        cluster.compact(1)
        # As if one batch had passed the file by thousands of entries.
        node.customize("from raftd.state_machine import digests; digests.RECENT_ENTRIES = 1")
        node.variables["RAFTD_FAIL"] = "snapshot.received:1"
        node.start()
        node.wait()
        del node.variables["RAFTD_FAIL"]
        (file,) = files_in(node.data_dir)
        cluster.lead(2)
        _write(cluster[2], 600)  # Enough for a save, which trims the digests.
        node.start()
        cluster.catch_up()
        wait_for_ticks(node, 2)
        assert file.exists()
        assert node.status().snapshot.index == _index_of(file)


def _write(node, count):
    with node.client(DEADLINE) as client:
        for _ in range(count):
            client.kv.put("key", "value")


def _index_of(file):
    return load(file).header.index
