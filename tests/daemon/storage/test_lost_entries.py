"""Acknowledged entries that one disk loses in a power cut do not vanish from the cluster.

`tests.simulation.combined` searches the orders of events; these are real WAL files.
"""

import os

import pytest

from raft.eraftpb import ConfState
from raftctl.ports import free_port
from raftd.storage.wal import _read_batch, wal_files
from tests.harness.ctl import raftctl
from tests.harness.processes import running_cluster, wait_for

OPTIONS = ("--state-machine", "kv", "--election-timeout", "500ms", "--heartbeat", "50ms")
ELECTION_TICKS = 40
KEYS = 40
NOT_THIS_NODES_DATA = 4
SECTOR = 512


def mark_of(node):
    return node.data_dir / "incomplete.json"


def zero_a_sector(wal, start):
    with wal.open("r+b") as stream:
        os.pwrite(stream.fileno(), bytes(SECTOR), (start // SECTOR + 2) * SECTOR)


def shorten(wal, start):
    os.truncate(wal, wal.stat().st_size - 3)


def write_and_lose(cluster, damage, *, leader_survives=False):
    """Commit keys on two nodes, cut their power, and damage the follower's WAL.

    Returns the leader, that follower, and the node that never had the keys.
    """
    leader = cluster[cluster.settle()]
    damaged, lagging = (node for node in cluster.nodes.values() if node is not leader)
    with leader.client(30.0) as client:
        client.kv.put("first", "v")
        cluster.catch_up()
        lagging.kill()
        mark, wal = (damaged.data_dir / "synced").read_bytes(), wal_files(damaged.data_dir / "db")
        start = wal[-1].stat().st_size
        for number in range(KEYS):
            client.kv.put(f"k{number}", "v")
        if leader_survives:
            cluster.start(lagging.id)
            client.transfer_leader(leader.id)
        else:
            leader.kill()
    damaged.kill()
    (damaged.data_dir / "synced").write_bytes(mark)  # As old as the kernel's last writeback.
    damage(wal[-1], start)
    return leader, damaged, lagging


def stays_without_leader(*nodes):
    """Let the nodes run, connected, for several election timeouts."""

    def waits(node):
        status = node.status()
        assert status is None or not status.leader, f"node {status.leader} was elected"
        return status is not None and status.health.reasons[0].cause == "log_incomplete"

    for node in nodes:
        wait_for("the reason", lambda node=node: waits(node))
    end = nodes[0].status().counters["ticks"] + 3 * ELECTION_TICKS
    wait_for(
        "some election timeouts",
        lambda: [waits(node) for node in nodes] and nodes[0].status().counters["ticks"] > end,
    )


def count(cluster):
    with cluster.client(timeout=30.0) as client:
        return client.kv.count("k")


@pytest.mark.parametrize("damage", [zero_a_sector, pytest.param(shorten, marks=pytest.mark.long)])
def test_a_node_that_dropped_its_tail_waits_for_the_other_copy(damage):
    with running_cluster(3, *OPTIONS) as cluster:
        leader, damaged, lagging = write_and_lose(cluster, damage)
        lagging.start()
        for _ in range(2):  # At the second start, the WAL shows nothing any more.
            damaged.kill()
            damaged.start()
            stays_without_leader(damaged, lagging)
        assert f"may be on node {leader.id}" in lagging.status().health.reasons[0].text

        cluster.start()
        assert count(cluster) == KEYS
        wait_for("the log to be complete", lambda: not mark_of(damaged).exists())
        leader.kill()
        cluster.settle()
        assert count(cluster) == KEYS


def test_torn_tails_on_all_nodes_need_no_operator():
    with running_cluster(3, *OPTIONS) as cluster:
        with cluster.client(timeout=30.0) as client:
            for number in range(KEYS):
                client.kv.put(f"k{number}", "v")
        for node in cluster.nodes.values():
            node.kill()
        for node in cluster.nodes.values():
            with wal_files(node.data_dir / "db")[-1].open("ab") as wal:
                wal.write(bytes(SECTOR))
            node.start()
        cluster.settle()
        assert count(cluster) == KEYS
        for node in cluster.nodes.values():
            assert "log may be incomplete" in node.log_path.read_text()
            wait_for("the log to be complete", lambda node=node: not mark_of(node).exists())


def tear_after(node, *contents):
    """Leave the WAL as a power cut does that follows the first batch with all these bytes."""
    wal = wal_files(node.data_dir / "db")[-1]
    data, start, end = wal.read_bytes(), 0, 0
    while not all(each in data[start:end] for each in contents):
        start, end = end, _read_batch(data, end, verify=False)[2]
    wal.write_bytes(data[:end] + bytes(SECTOR))
    (node.data_dir / "synced").unlink()


def test_voters_do_not_wait_for_a_learner_that_an_unapplied_change_names():
    with running_cluster(2, *OPTIONS) as cluster:
        address = f"127.0.0.1:{free_port()}"
        with cluster.client(timeout=30.0) as client:
            client.member_add_learner(3, address)
        cluster.catch_up()
        for node in cluster.nodes.values():
            node.kill()
        members = ConfState(voters=[1, 2], learners=[3]).SerializeToString()
        for node in cluster.nodes.values():
            tear_after(node, address.encode(), members)
            node.start()
        cluster.settle()


def test_a_member_with_other_committed_entries_than_the_leader_stops():
    with running_cluster(3, *OPTIONS) as cluster:
        intact, damaged, lagging = write_and_lose(cluster, zero_a_sector)
        damaged.start()
        lagging.start()
        wait_for("the mark", lambda: damaged.status() is not None)
        # The advice for a member that is lost permanently.
        assert damaged.terminate() == 0
        mark_of(damaged).unlink()
        cluster.start(damaged.id)
        assert count(cluster) < KEYS

        for _ in range(2):
            intact.start()
            assert intact.wait() == NOT_THIS_NODES_DATA
            assert "may have the only copy" in intact.last_lines(3)
        assert not (intact.data_dir / "damaged.json").exists()


@pytest.mark.long
def test_a_loss_that_the_leader_has_proven_is_remembered():
    with running_cluster(3, "--state-machine", "kv", "--election-timeout", "10s") as cluster:
        # A WAL that ends between two records shows nothing.
        leader, damaged, lagging = write_and_lose(cluster, os.truncate, leader_survives=True)
        damaged.start()
        assert damaged.wait() == NOT_THIS_NODES_DATA
        assert mark_of(damaged).exists()

        with leader.client(30.0) as client:
            client.transfer_leader(lagging.id)
        cluster.start()
        wait_for("the log to be complete", lambda: not mark_of(damaged).exists())
        cluster.check_equal()


def test_a_write_that_a_kill_has_cut_short_costs_no_vote():
    with running_cluster(1) as cluster:
        node = cluster[1]
        with node.client() as client:
            client.kv.put("key", "v")
        assert node.terminate() == 0
        with wal_files(node.data_dir / "db")[-1].open("ab") as wal:
            wal.write(b"\x01\x02\x03\x04\x00\x02\x01 the start of a record of 512 bytes")
        cluster.start()
        assert "torn write dropped" in node.log_path.read_text()
        assert "log may be incomplete" not in node.log_path.read_text()


def grow_and_lose(cluster):
    """Let the only voter add two more, cut all power, and damage its WAL before that change."""
    first = cluster[1]
    for node_id in 2, 3:
        cluster.join(node_id, 1)
    mark, wal = (first.data_dir / "synced").read_bytes(), wal_files(first.data_dir / "db")[-1]
    start = wal.stat().st_size
    with first.client(30.0) as client:
        client.kv.put("filler", "0" * 4 * SECTOR)
        client.member_change([1, 2, 3], addrs={i: cluster[i].address for i in (2, 3)})
        client.kv.put("k", "before")
    for node in cluster.nodes.values():
        node.kill()
    (first.data_dir / "synced").write_bytes(mark)
    zero_a_sector(wal, start)
    return first


def plan_recovery(*survivors):
    """Return the plan for these stopped nodes, which is written to ``plan`` beside their data."""
    folder = survivors[0].folder
    for node in survivors:
        report = folder / f"{node.id}.json"
        raftctl("recover", "collect", "--data-dir", node.data_dir, "--out", report)
    reports = (folder / f"{node.id}.json" for node in survivors)
    return raftctl("recover", "plan", *reports, "--out", folder / "plan")


def recover(cluster, plan):
    node = cluster[plan["node_id"]]
    raftctl("recover", "apply", cluster.folder / "plan", "--data-dir", node.data_dir, "--yes")
    cluster.start(node.id)
    with node.client(30.0) as client:
        client.kv.put("afterwards", "v")


@pytest.mark.long
@pytest.mark.parametrize("has_started", [False, True])
def test_a_majority_that_waits_for_a_lost_voter_is_recovered_with_a_warning(has_started):
    with running_cluster(3, *OPTIONS) as cluster:
        leader, damaged, lagging = write_and_lose(cluster, zero_a_sector)
        if has_started:
            damaged.start()
            wait_for("the mark", lambda: damaged.status() is not None)
            damaged.terminate()
        plan = plan_recovery(damaged, lagging)
        assert plan["may_lose"]
        assert f"the only copy may be on node {leader.id}" in " ".join(plan["words"])
        recover(cluster, plan)


@pytest.mark.long
def test_the_first_voter_is_recovered_with_a_warning_after_it_has_lost_the_growth():
    with running_cluster(1, *OPTIONS) as cluster:
        plan = plan_recovery(grow_and_lose(cluster))
        assert (plan["may_lose"], plan["lost"], plan["removed"]) == (True, [2, 3], [2, 3])
        recover(cluster, plan)


@pytest.mark.long
@pytest.mark.parametrize("has_lost", [False, True])
def test_the_advice_on_a_damaged_growth_keeps_every_write(has_lost):
    def end_of(node):
        found = raftctl("offline", "info", "--read-only", "--data-dir", node.data_dir)
        return found["last_term"], found["last_index"]

    with running_cluster(1, *OPTIONS) as cluster:
        first = cluster[1]
        if has_lost:
            grow_and_lose(cluster)
        else:
            cluster.join(2, 1)
            with first.client(30.0) as client:
                client.member_change([1, 2], addrs={2: cluster[2].address})
                client.kv.put("k", "before")
            for node in cluster.nodes.values():
                node.kill()
            with wal_files(first.data_dir / "db")[-1].open("ab") as wal:
                wal.write(bytes(SECTOR))
        (record := first.data_dir / "growth.json").write_text("")
        first.start()
        assert first.wait() == 9
        assert "no remaining log ends after its own" in first.log_path.read_text()
        if end_of(first) == max(map(end_of, cluster.nodes.values())):
            assert not has_lost
            record.unlink()
            cluster.start()
        elif has_lost:
            cluster.start(2, 3)
        else:  # The kill came between the sending of an entry and its write.
            recover(cluster, plan_recovery(cluster[2]))
        with cluster[2].client(30.0) as client:
            assert client.kv.get("k").value == b"before"


def test_the_first_voter_does_not_lead_alone_after_it_has_lost_the_growth():
    with running_cluster(1, *OPTIONS) as cluster:
        first = grow_and_lose(cluster)
        first.start()
        stays_without_leader(first)
        assert "may be on node 2, node 3" in first.status().health.reasons[0].text
        cluster.start()
        wait_for("the log to be complete", lambda: not mark_of(first).exists(), 60.0)
        with first.client(30.0) as client:
            assert client.kv.get("k").value == b"before"


def test_the_only_voter_starts_after_a_torn_write():
    with running_cluster(1, *OPTIONS) as cluster:
        node = cluster[1]
        with node.client(30.0) as client:
            client.member_add_learner(2, f"127.0.0.1:{free_port()}")
            client.kv.put("k", "v")
        node.kill()
        with wal_files(node.data_dir / "db")[-1].open("ab") as wal:
            wal.write(bytes(SECTOR))
        node.start()
        assert count(cluster) == 1
        assert "log may be incomplete" in node.log_path.read_text()
