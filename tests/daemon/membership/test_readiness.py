"""Ready, healthy and "tolerates N failures" hold only while members keep up with the leader."""

import json
import os

import pytest

from raftwire import AdminError
from tests.daemon.process.watched import Watched
from tests.harness.ctl import on, raftctl
from tests.harness.processes import running_cluster, wait_for
from tests.torture.proxy import CUT
from tests.torture.scene import Scene


def health(node):
    with node.client() as client:
        return client.health()


def causes(node):
    return [reason.cause for reason in health(node).health.reasons]


@pytest.mark.long
def test_a_member_that_receives_a_snapshot_does_not_count():
    with Watched(3, "--state-machine", "kv", "--snapshot-rate", "64KiB") as cluster:
        cluster.start()
        cluster[3].terminate()
        with cluster.client(1, 2, timeout=30) as client:
            for number in range(10):
                client.kv.put(f"k{number}", os.urandom(500_000))
        cluster.catch_up()
        for node_id in (1, 2):
            with cluster[node_id].client(30) as client:
                client.compact(keep=1, force=True)
        cluster.start(3)
        leader = cluster[cluster.leader()]
        follower = cluster[3 - leader.id]

        # From its first answer on, with no time in which it looks well.
        assert cluster.web[3].status("/readyz") == 503
        wait_for("the snapshot", lambda: "snapshot" in str(health(leader).health.reasons))
        wait_for("its report", lambda: "behind" in str(health(follower).health.reasons))
        assert causes(cluster[3]) == ["catching_up"]
        assert on(cluster[3], "health").code == 7
        assert on(cluster[3], "wait", "ready", "--timeout", "200ms").code == 7
        for node in cluster.nodes.values():
            assert on(node, "wait", "healthy", "--timeout", "200ms").code == 7
        for node in (leader, follower):
            found = health(node)
            assert (found.ready, found.health.state, found.health.tolerance) == (
                True,
                "degraded",
                0,
            )
            assert list(found.health.in_sync) == [1, 2]
            assert cluster.web[node.id].metrics()["raftd_member_in_sync", "3"] == 0
        findings = json.loads(on(follower, "--json", "doctor").out)["data"]["findings"]
        assert (findings[0]["check"], findings[0]["state"]) == ("lag", "warn")

        # The member commands count as health does, also in a joint state.
        removal = raftctl("member", "remove", str(follower.id), "--dry-run", node=leader)
        assert (
            removal["quorum_before"] | {"reachable": 3, "in_sync": 2, "tolerance": 0}
            == (removal["quorum_before"])
        )
        assert removal["quorum_after"]["in_sync"] == 1
        assert any("node 3 is receiving a snapshot" in text for text in removal["warnings"])
        (majority,) = raftctl("member", "status", node=leader)["majorities"]
        assert majority["missing"] == [3]

        follower.kill()
        wait_for("the leader to miss its quorum", lambda: not health(leader).ready)
        assert cluster.web[leader.id].status("/readyz") == 503

        for node in (leader, follower):
            node.kill()
            node.start("--snapshot-rate", "100MiB")
        raftctl("wait", "healthy", node=cluster[3])
        with cluster[3].client() as client:
            assert client.kv.get("k9", consistency="stale") is not None
        assert health(cluster[3]).health.tolerance == 1


@pytest.mark.long
def test_voters_that_do_not_reach_each_other_tolerate_no_failure(rng):
    with Scene(3, rng) as scene:
        scene.start()
        leader = scene[scene.leader()]
        raftctl("wait", "healthy", node=leader)
        one, other = scene.nodes.keys() - {leader.id}
        scene.network.rule([(one, other), (other, one)], CUT)
        wait_for("the leader to learn of it", lambda: causes(leader) == ["link_down"])
        assert health(leader).health.tolerance == 0
        leader.kill()
        with scene.client(one, timeout=1) as client, pytest.raises(AdminError):
            client.kv.put("a", "1")


def test_member_add_shows_the_majority_that_the_new_voter_belongs_to():
    with running_cluster(1) as cluster:
        new = cluster.join(2, 1)
        preview = on(cluster[1], "member", "add", "2", new.address, "--dry-run").out
        assert "2 of 2" in next(line for line in preview.splitlines() if "new majority" in line)
        added = raftctl("member", "add", "2", new.address, node=cluster[1])
        expected = {"voters": 2, "needed": 2, "reachable": 2, "in_sync": 2, "tolerance": 0}
        assert (added["quorum_after"], added["promoted"]) == (expected, True)
        assert added["warnings"] == ["2 voters: the new configuration tolerates no failure"]
        third = cluster.join(3, 1)
        changed = raftctl("member", "change", "--voters", "1,3", node=cluster[1])
        assert changed["steps"] == ["added 3 as a learner", "3 caught up"]
        assert changed["config"]["voters"] == [1, third.id]


@pytest.mark.long
def test_a_rolling_restart_that_waits_for_healthy_keeps_the_writes_going():
    """The procedure of raftd-operations(7), with a member that needs a slow snapshot first."""
    with running_cluster(3, "--snapshot-rate", "256KiB", "--history-entries", "1000") as cluster:
        cluster[3].terminate()
        with cluster.client(1, 2, timeout=30) as client:
            for _ in range(8):
                client.propose(os.urandom(500_000))
        cluster.catch_up()
        for node_id in (1, 2):
            with cluster[node_id].client(30) as client:
                client.compact(keep=1, force=True)
        for node_id in (3, 1, 2):
            node = cluster[node_id]
            if node.running:
                node.terminate()
                # The two others are a majority that works now, not once a snapshot has arrived.
                others = cluster.nodes.keys() - {node_id}
                with cluster.client(*others, timeout=8) as client:
                    client.propose(b"during the restart", key=f"restart-{node_id}")
            node.start()
            raftctl("wait", "healthy", node=node)
        assert raftctl("verify", node=cluster[1])["ok"]


def test_status_and_doctor_name_what_holds_the_cluster_version_back(tmp_path):
    settings = tmp_path / "raftd.toml"
    settings.write_text("[upgrade]\nmax_cluster_version = 1\n")
    with running_cluster(1, "--config", str(settings)) as cluster:
        node = cluster[1]
        held = "cluster version 1 of 4; held back: node 1 has max-cluster-version 1"
        assert held in on(node, "status").out
        assert held in on(node, "doctor").out
        assert raftctl("health", node=node)["live"] is True
        assert "apply" in on(node, "top", "--count", "1", "--json").out
        settings.write_text("")
        raftctl("reload", node=node)
        wait_for("version 4", lambda: "cluster version 4\n" in on(node, "status").out)
