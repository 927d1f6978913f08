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
def test_another_cluster_does_not_replace_a_backup(short_dir):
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
        assert "another cluster" in refused(other[1], file)


@pytest.mark.parametrize(
    "options", [(), pytest.param(("--max-cluster-version", "2"), marks=pytest.mark.long)]
)
def test_writes_to_a_cluster_that_started_empty_do_not_replace_its_backup(short_dir, options):
    file = short_dir / "night"
    with running_cluster(1, *options) as cluster:
        node = cluster[1]
        raftctl("kv", "put", "a", "1", node=node)
        index = raftctl("snapshot", "save", file, node=node)["index"]
        lose_the_disk(node)
        cluster.start()
        while node.status().applied <= index:
            raftctl("kv", "put", "heartbeat", "1", node=node)
        assert "another history" in refused(node, file)

        raftctl("snapshot", "save", "--discard-history", file, node=node)
        raftctl("kv", "put", "heartbeat", "2", node=node)
        raftctl("snapshot", "save", "--force", file, node=node)


@pytest.mark.long
def test_a_cluster_restored_from_an_older_backup_does_not_replace_a_newer_one(short_dir):
    monday, tuesday = short_dir / "monday", short_dir / "tuesday"
    with running_cluster(1) as cluster:
        node = cluster[1]
        place = ("--id", "1", "--data-dir", node.data_dir, "--peers", f"1={node.address}")
        raftctl("kv", "put", "a", "1", node=node)
        raftctl("snapshot", "save", monday, node=node)
        # The second time, both files are of timelines, with the same cluster id.
        for _ in range(2):
            raftctl("kv", "put", "b", "1", node=node)
            raftctl("snapshot", "save", "--discard-history", tuesday, node=node)
            lose_the_disk(node)
            raftctl("snapshot", "restore", monday, *place, "--keep-cluster-id", "--yes")
            cluster.start()
            assert "older than the last restore" in refused(node, tuesday)


@pytest.mark.long
def test_a_backup_of_a_later_release_is_not_replaced_unread(short_dir):
    file = short_dir / "night"
    file.write_bytes(b"RAFTSNAP\xff\xff" + bytes(4))
    with running_cluster(1) as cluster:
        assert "cannot be compared" in refused(cluster[1], file)
