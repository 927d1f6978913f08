"""Follows "Disputes" of man/raftctl-repair.1.md and "Going back" of man/upgrade.md."""

import pytest

import raftwire
from raftctl.ports import free_port
from tests.daemon.soundness.incident import Incident, restore_all
from tests.harness import faulty
from tests.harness.ctl import on, raftctl
from tests.harness.processes import DEADLINE, Node, wait_for
from tests.releases import FOURTH
from tests.releases.upgrade.mixed import TODAY, Workload, ctl

pytestmark = pytest.mark.long


def balance(target):
    with raftwire.Client(target, timeout=DEADLINE, discover=False) as client:
        return client.kv.get("balance").value


def cluster_version(node):
    return node.status().versions.cluster_version


def test_the_other_side_is_replaced_if_a_majority_has_the_right_state(short_dir):
    with Incident(releases=[TODAY, FOURTH, TODAY]) as cluster:  # 0.3.0 is no witness.
        cluster.start_in_dispute(absent=(), leader=3)
        for node in cluster.running():
            raftctl("snapshot", "save", short_dir / str(node.id), node=node)
        found = [balance(cluster.url(node_id)) for node_id in (1, 2, 3)]
        assert found == [b"right", b"right", faulty.WRONG]
        assert cluster[3].terminate() == 0
        cluster.lead(1)
        address = cluster.join(4, 1).address
        raftctl("member", "replace", 3, f"4={address}", "--yes", node=cluster[1])
        cluster.check_sound(balance="right")


def test_the_right_state_is_restored_from_a_member_that_cannot_start(short_dir):
    with Incident(2, "--max-cluster-version", "3", suspects=(2,)) as cluster:
        cluster.start_in_dispute(wrong=2, absent=())
        assert cluster[1].terminate() == 0
        (cluster[1].data_dir / "db" / "CURRENT").write_text("damaged")
        cluster[1].start()
        assert cluster[1].wait() == 9

        copy = Node(1, f"127.0.0.1:{free_port()}", short_dir)
        where = "--data-dir", cluster[1].data_dir, "--to", copy.data_dir
        assert raftctl("offline", "salvage", *where)["differs_from"] == [2]
        hold = "--max-cluster-version", str(cluster_version(cluster[2]))
        copy.start("--peers", f"1={copy.address}", *hold)
        try:
            raftctl("wait", "ready", node=copy)
            raftctl("snapshot", "save", short_dir / "right", node=copy)
            assert balance(copy.socket) == b"right"
        finally:
            copy.kill()
        raftctl("snapshot", "save", "--stale", short_dir / "wrong", node=cluster[2])
        with cluster[2].client(DEADLINE) as client:
            assert client.kv.get("balance", consistency="stale").value == faulty.WRONG

        restore_all(cluster, short_dir / "right")
        cluster.check_sound(balance="right")
        assert cluster_version(cluster[1]) == 3


def test_a_cluster_goes_back_although_its_version_was_held_late():
    with Incident(suspects=(), releases=[FOURTH] * 3) as cluster:
        settings = cluster.folder / "raftd.toml"
        settings.touch()
        cluster.start()
        with Workload(FOURTH, cluster) as workload:
            for node_id in (1, 2):
                cluster[node_id].restart_as(TODAY, "--config", str(settings))
                raftctl("wait", "healthy", node=cluster[node_id])
            settings.write_text("[upgrade]\nmax_cluster_version = 3\n")
            for node_id in (1, 2):
                raftctl("reload", node=cluster[node_id])
            wait_for(
                "status to name both holds",
                lambda: on(cluster[1], "status").out.count("has max-cluster-version 3") == 2,
            )
            cluster[3].restart_as(TODAY, "--config", str(settings))

            for node in cluster.nodes.values():
                raftctl("wait", "healthy", node=node)
                raftctl("verify", node=node)
                assert cluster_version(node) == 3
                node.restart_as(FOURTH)
                wait_for("verify", lambda node=node: ctl(FOURTH, node, "verify").returncode == 0)
                workload.check_goes_on()
            workload.check_nothing_is_lost()


@pytest.mark.parametrize("is_decided", [True, False])
def test_a_difference_shows_before_going_back_although_its_member_is_down(is_decided):
    with Incident(3, "--max-cluster-version", "3") as cluster:
        if is_decided:
            cluster.start()
            cluster.outvote(3)
        else:
            cluster.start_in_dispute()
        cluster[3].kill()
        cluster.restart(1)
        recorded = raftctl("offline", "info", "--data-dir", cluster[3].data_dir)
        assert bool(recorded["outvoted_at"]) == is_decided
        assert recorded["differs_from"] == ([] if is_decided else [1])
        assert on(cluster[1], "verify", "--timeout", "3s").code != 0
        if not is_decided:
            assert "neither has a majority" in on(cluster[1], "health").out
