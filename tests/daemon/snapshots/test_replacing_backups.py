"""`snapshot save --force` keeps a backup when the cluster has lost the data that is in it."""

import shutil

import pytest

from tests.daemon.snapshots.test_backups import refused
from tests.harness.ctl import raftctl
from tests.harness.processes import running_cluster


def lose_the_disk(node):
    node.kill()
    shutil.rmtree(node.data_dir)


@pytest.mark.long
def test_a_restored_cluster_that_started_empty_does_not_replace_its_backup(short_dir):
    file = short_dir / "night"
    with running_cluster(1) as cluster:
        node = cluster[1]
        raftctl("propose", "data", node=node)
        raftctl("snapshot", "save", file, node=node)
        [address] = raftctl("snapshot", "inspect", file)["addresses"].values()
        for _ in range(2):
            lose_the_disk(node)
            place = ("--id", "1", "--data-dir", node.data_dir, "--peers", f"1={address}")
            raftctl("snapshot", "restore", file, *place)
            cluster.start()
            raftctl("snapshot", "save", "--force", file, node=node)

        lose_the_disk(node)
        cluster.start()
        assert "started empty" in refused(node, file)
        raftctl("propose", "a client has not noticed", node=node)
        assert "started empty" in refused(node, file)


@pytest.mark.long
def test_an_empty_cluster_does_not_replace_a_backup_when_its_index_has_passed(short_dir):
    file = short_dir / "night"
    with running_cluster(1) as cluster:
        node = cluster[1]
        raftctl("kv", "put", "a", "1", node=node)
        index = raftctl("snapshot", "save", file, node=node)["index"]
        lose_the_disk(node)
        cluster.start()
        while node.status().applied <= index:  # Each election adds an entry.
            node.kill()
            cluster.start()
        assert "started empty" in refused(node, file)


@pytest.mark.long
def test_another_cluster_replaces_a_backup_only_if_it_has_data(short_dir):
    file = short_dir / "night"
    file.write_text("not a backup")
    with running_cluster(1) as one, running_cluster(1, "--cluster-token", "other") as other:
        for _ in range(2):
            raftctl("snapshot", "save", "--force", file, node=one[1])
        for _ in range(5):
            raftctl("propose", "data", node=one[1])
        raftctl("snapshot", "save", "--force", file, node=one[1])
        assert "started empty" in refused(other[1], file)
        raftctl("kv", "put", "a", "1", node=other[1])
        raftctl("snapshot", "save", "--force", file, node=other[1])
