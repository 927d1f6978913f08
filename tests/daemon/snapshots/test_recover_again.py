"""Repeating and undoing a recovery."""

import shutil
from pathlib import Path

from tests.harness.ctl import raftctl
from tests.harness.processes import running_cluster


def test_a_recovery_can_be_repeated_and_undone(short_dir):
    with running_cluster(1) as cluster:
        node, report, plan = cluster[1], short_dir / "report", short_dir / "plan"
        with node.client(30) as client:
            client.kv.put("key", "before")
            old_id = client.status().cluster_id
        node.kill()
        raftctl("recover", "collect", "--data-dir", node.data_dir, "--out", report)
        raftctl("recover", "plan", report, "--force", "--out", plan)
        apply = ("recover", "apply", plan, "--data-dir", node.data_dir, "--yes")
        first = raftctl(*apply)
        # As after a kill just before the command could report its success.
        assert raftctl(*apply) == {**first, "resumed": True}

        cluster.start()
        with node.client(30) as client:
            client.kv.put("key", "after")
        node.kill()
        assert "applied already" in raftctl(*apply, expect=4)["message"]

        shutil.rmtree(node.data_dir)
        Path(first["backup"]).rename(node.data_dir)
        cluster.start()
        with node.client(30) as client:
            assert client.status().cluster_id == old_id
            assert client.kv.get("key").value == b"before"
