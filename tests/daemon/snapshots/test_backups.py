"""A backup is current or refused, and a good file is never replaced by a worse one."""

import shutil
import signal

import pytest

from raftwire import AdminError, admin
from tests.harness.ctl import raftctl, run_ctl
from tests.harness.processes import running_cluster, wait_for


def refused(node, file, *options, timeout="30s"):
    """Fail unless a backup of the node is refused and leaves its folder as it was."""
    before = {path: path.read_bytes() for path in file.parent.iterdir()}
    save = ("snapshot", "save", "--force", *options, str(file))
    ran = run_ctl("-s", str(node.socket), "--timeout", timeout, *save)
    assert ran.code != 0, ran.out
    assert {path: path.read_bytes() for path in file.parent.iterdir()} == before
    return ran.err


@pytest.mark.long
def test_only_a_current_member_gives_a_backup(short_dir):
    good, stale = short_dir / "good", short_dir / "stale"
    with running_cluster(3, "--election-timeout", "500ms", "--heartbeat", "50ms") as cluster:
        slow = cluster[cluster.follower()]
        slow.signal(signal.SIGSTOP)
        with cluster.client(*{1, 2, 3} - {slow.id}, timeout=30.0) as client:
            acknowledged = max(client.propose(bytes(100_000)).index for _ in range(30))
        slow.signal(signal.SIGCONT)
        saved = raftctl("snapshot", "save", good, node=slow)
        assert saved["index"] >= acknowledged
        assert not saved["stale"]

        raftctl("member", "remove", "3", "--yes", node=cluster[1])
        wait_for("node 3 to leave", lambda: cluster[3].status().role == "removed")
        cluster.settle([1, 2])
        raftctl("propose", "later", node=cluster[1])
        raftctl("snapshot", "save", "--force", good, node=cluster[1])
        assert "--stale" in refused(cluster[3], good)
        assert "keep that file" in refused(cluster[3], good, "--stale")
        # As a client of an earlier release asks: without a read of its own.
        with pytest.raises(AdminError, match="no backup was made"), cluster[3].client() as client:
            next(client.stream(admin.snapshot_save()))

        cluster[2].kill()
        assert "--stale" in refused(cluster[1], good, timeout="1s")
        ran = run_ctl("-s", str(cluster[1].socket), "snapshot", "save", "--stale", str(stale))
        assert ran.code == 0
        assert "POSSIBLY STALE" in ran.out
        assert "may lack acknowledged writes" in ran.err

        cluster[1].kill()
        shutil.rmtree(cluster[2].data_dir)
        cluster[3].kill()
        cluster[2].start()
        wait_for("the empty node to answer", lambda: cluster[2].status() is not None)
        refused(cluster[2], good, timeout="1s")
        assert "holds no data" in refused(cluster[2], good, "--stale")


def test_a_cluster_that_started_empty_again_does_not_replace_its_backup(short_dir):
    with running_cluster(1) as cluster:
        for _ in range(5):
            raftctl("propose", "data", node=cluster[1])
        raftctl("snapshot", "save", short_dir / "good", node=cluster[1])
        cluster[1].kill()
        shutil.rmtree(cluster[1].data_dir)
        cluster.start()
        assert "started empty" in refused(cluster[1], short_dir / "good")
