"""A snapshot that has outlived its database may be the last copy, so new data must not cost it."""

import shutil

import pytest

from raftd.snapshot.files import set_aside
from raftd.storage.kvstore import StoreReadError
from tests.daemon.soundness.incident import Incident, logged, value_in
from tests.harness.ctl import raftctl
from tests.harness.processes import wait_for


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
