"""Recovery of real clusters that have lost their majority permanently."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from raftwire import AdminError
from tests.harness.ctl import raftctl
from tests.harness.processes import (
    Cluster,
    Node,
    Writers,
    check_written,
    running_cluster,
    wait_for,
)


def collected(node: Node, folder: Path) -> Path:
    """Write the report of a stopped node; return its file."""
    report = folder / f"{node.id}.json"
    raftctl("recover", "collect", "--data-dir", node.data_dir, "--out", report)
    return report


def recovered(cluster: Cluster, node: Node, folder: Path, *reports: Path) -> dict[str, object]:
    """Plan, apply and verify a recovery; return the answer of the last step."""
    plan = folder / "plan.json"
    raftctl("recover", "plan", *reports, "--out", plan)
    done = raftctl("recover", "apply", plan, "--data-dir", node.data_dir, "--yes")
    assert Path(done["backup"]).is_dir()
    found: dict[str, object] = raftctl("recover", "verify", "--data-dir", node.data_dir)
    assert str(found["next"]).startswith(f"raftd --id {node.id} --data-dir {node.data_dir}")
    node.arguments = ["--peers", f"{node.id}={node.address}", *cluster.options]
    return found


@pytest.mark.long
def test_recovery_after_the_loss_of_two_of_three(short_dir: Path) -> None:
    with running_cluster(3) as cluster:
        with Writers(cluster) as writers:
            writers.wait_for_progress(200)
            written = writers.finish()
        with cluster[1].client() as client:
            kept = client.propose(b"with a key", key="order-17").index
        cluster.catch_up()
        old_cluster = cluster[1].status()
        assert old_cluster is not None
        # The data of 2 and 3 is lost, except for a copy that is found later.
        for node in cluster.nodes.values():
            node.kill()
        attic = short_dir / "attic"
        shutil.copytree(cluster[2].data_dir, attic)
        for node_id in (2, 3):
            shutil.rmtree(cluster[node_id].data_dir)

        report = collected(cluster[1], short_dir)
        shown = raftctl("recover", "plan", report)
        assert shown["may_lose"]
        assert shown["lost"] == [2, 3]
        # Planning has changed nothing.
        assert (
            raftctl("offline", "info", "--data-dir", cluster[1].data_dir)["recovered_from"] is None
        )
        recovered(cluster, cluster[1], short_dir, report)

        cluster.start(1)
        with cluster[1].client() as client:
            status = client.status()
            assert status.cluster_id != old_cluster.cluster_id
            assert status.term > old_cluster.term
            assert list(status.config.voters) == [1]
            assert list(status.config.removed) == [2, 3]
            index = client.propose(b"alone").index
        check_written(written, cluster.applied(1, "normal"))

        # The old node 2 returns, and each refuses the other.
        shutil.copytree(attic, cluster[2].data_dir)
        cluster[2].start()
        wait_for("node 2 to answer", lambda: cluster[2].status() is not None)
        wait_for("the refusal", lambda: "another cluster" in refusals(cluster[2]))
        with cluster[2].client() as client, pytest.raises(AdminError):
            client.propose(b"to the old cluster", timeout=1.0)
        with cluster[1].client() as client:
            assert client.status().counters["refused_connection_cluster_mismatch"] > 0
            assert client.propose(b"still alone").index == index + 1
        # Its id cannot be used again.
        cluster[2].kill()
        error = raftctl("member", "add", "2", cluster[2].address, node=cluster[1], expect=4)
        assert error["code"] == "REMOVED_MEMBER"

        # The cluster grows again with new ids.
        new = cluster.join(4, 1)
        with cluster[1].client(30.0) as client:
            client.member_add(4, new.address, wait=True, timeout=30.0)
        assert raftctl("verify", node=new)["ok"]
        cluster.check_equal([1, 4])
        check_written(written, cluster.applied(4, "normal"))
        with new.client() as client:
            again = client.propose(b"with a key", key="order-17")
            assert (again.deduplicated, again.index) == (True, kept)

        # Node 1 committed entries alone until it had applied that addition.
        new.terminate()
        assert raftctl("recover", "plan", collected(new, short_dir))["may_lose"]


def refusals(node: Node) -> str:
    status = node.status()
    return "" if status is None else " ".join(peer.error for peer in status.peers)


@pytest.mark.long
def test_the_survivor_with_the_newest_log_is_recovered(short_dir: Path) -> None:
    with running_cluster(5) as cluster:
        with cluster[1].client() as client:
            for number in range(20):
                client.propose(b"%d" % number)
        cluster.catch_up()
        behind = next(node_id for node_id in (4, 5) if node_id != cluster.leader())
        cluster[behind].kill()
        ahead = 9 - behind
        with cluster[ahead].client() as client:
            last = client.propose(b"not on all nodes").index
        cluster.catch_up()
        for node in cluster.nodes.values():
            node.kill()
        reports = [collected(cluster[node_id], short_dir) for node_id in (4, 5)]
        plan = raftctl("recover", "plan", *reports)
        assert plan["node_id"] == ahead
        assert plan["others"] == [behind]
        refused = raftctl("recover", "plan", *reports, "--survivor", str(behind), expect=4)
        assert f"node {ahead} holds more" in refused["message"]
        recovered(cluster, cluster[ahead], short_dir, *reports)
        cluster.start(ahead)
        with cluster[ahead].client() as client:
            entries = {entry.index: entry.data for entry in client.log_read(types=["normal"])}
        assert entries[last] == b"not on all nodes"
        # The other survivor is of the old cluster, and is refused.
        cluster[behind].start()
        wait_for("the node to answer", lambda: cluster[behind].status() is not None)
        wait_for("the refusal", lambda: "another cluster" in refusals(cluster[behind]))


@pytest.mark.long
def test_data_that_has_changed_since_the_report_is_not_recovered(short_dir: Path) -> None:
    with running_cluster(1) as cluster:
        cluster[1].kill()
        report, plan = collected(cluster[1], short_dir), short_dir / "plan.json"
        refused = raftctl("recover", "plan", report, expect=4)
        assert "start them" in refused["message"], "a majority is there"
        raftctl("recover", "plan", report, "--force", "--out", plan)
        command = ("recover", "apply", plan, "--data-dir", cluster[1].data_dir)
        assert raftctl(*command, expect=2)["code"] == "NOT_CONFIRMED"
        cluster.start()
        assert raftctl(*command, "--yes", expect=4)["code"] == "LOCKED"
        with cluster[1].client() as client:
            client.propose(b"after the report")
        assert cluster[1].terminate() == 0
        error = raftctl(*command, "--yes", expect=4)
        assert "changed since it was collected" in error["message"]
        cluster.start()


def test_the_copy_from_before_a_recovery_has_its_own_sync_mark(short_dir: Path) -> None:
    with running_cluster(1, "--state-machine", "kv") as cluster:
        node, plan = cluster[1], short_dir / "plan.json"
        with node.client(30.0) as client:
            client.kv.put("key", "value")
        node.kill()
        raftctl("recover", "plan", collected(node, short_dir), "--force", "--out", plan)
        copy = raftctl("recover", "apply", plan, "--data-dir", node.data_dir, "--yes")["backup"]
        # As for a data directory that is a mount point, and cannot be renamed.
        shutil.rmtree(node.data_dir / "db")
        shutil.copytree(copy, node.data_dir, dirs_exist_ok=True)
        cluster.start()
        with node.client(30.0) as client:
            assert client.kv.get("key").value == b"value"
        salvaged = raftctl("offline", "salvage", "--data-dir", copy, "--to", short_dir / "new")
        assert salvaged["complete"]


def test_the_copy_from_before_a_recovery_knows_that_others_have_voted(short_dir: Path) -> None:
    with running_cluster(1) as cluster:
        first, second = cluster[1], cluster.join(2, 1)
        with first.client(30.0) as client:
            client.member_add(2, second.address, wait=True)
        first.kill()
        second.kill()
        growth = (first.data_dir / "growth.json").read_bytes()
        recovered(cluster, first, short_dir, collected(first, short_dir))
        (copy,) = cluster.folder.glob("*.before-recovery*")
        assert (copy / "growth.json").read_bytes() == growth
        assert not (first.data_dir / "growth.json").exists()
