"""A member behind a thin link catches up, with little waste and without an election."""

import os
import random
import time

import pytest

from tests.harness.processes import DEADLINE, wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture import spaces
from tests.torture.proxy import between

KV = ("--state-machine", "kv")
long = pytest.mark.long


def put(cluster, leader, sizes):
    with cluster.client(leader, timeout=DEADLINE) as client:
        for number, size in enumerate(sizes):
            client.kv.put(f"key-{number}", os.urandom(size))


def wait_while_bytes_arrive(count, most, holds):
    """Wait for a condition as long as a count of bytes grows, but by no more than ``most``."""
    began = seen = count()
    moved_at = time.monotonic()
    while not holds():
        carried = count()
        assert carried - began <= most, "too many bytes were sent"
        if carried - seen > 20_000:  # More than heartbeats.
            seen, moved_at = carried, time.monotonic()
        assert time.monotonic() - moved_at < DEADLINE, "the transfer has stalled"
        time.sleep(0.2)


def has_applied(node, index):
    return (status := node.status()) is not None and status.applied >= index


@pytest.mark.long
@pytest.mark.parametrize(
    ("by", "kbit", "sizes"),
    [
        pytest.param("log", 512, [10_000] * 80, id="log"),
        pytest.param("log", 256, [10_000] * 110, id="log at 256", marks=long),
        pytest.param("log", 256, [1_900_000], id="one large entry", marks=long),
        pytest.param("log", 40_000, [500_000] * 300, id="more than a queue", marks=long),
        pytest.param("snapshot", 256, [10_000] * 130, id="snapshot", marks=long),
    ],
)
def test_a_member_catches_up(by, kbit, sizes):
    with ProxiedCluster(3, *KV, "--history-bytes", "1KiB", "--compact-entries", "0") as cluster:
        cluster.start()
        leader, far = cluster.leader(), cluster[cluster.follower()]
        far.kill()
        put(cluster, leader, sizes)
        missing = sum(sizes)
        with cluster.client(leader, timeout=DEADLINE) as client:
            if by == "snapshot":
                missing = client.snapshot_create().snapshot.bytes
                client.compact(keep=1, force=True)
            before = client.status()
            links = between([far.id], cluster.nodes)
            cluster.links.thin(links, kbit)
            far.start()
            wait_while_bytes_arrive(
                lambda: cluster.links.carried(links),
                2 * missing,
                lambda: has_applied(far, before.applied),
            )
            assert (client.status().term, client.status().leader) == (before.term, leader)
        assert ("restoring snapshot" in far.log_path.read_text()) == (by == "snapshot")
        assert "refused_connection_timeout" not in far.status().counters


@long
@pytest.mark.parametrize("by", ["log", "snapshot"])
def test_a_member_catches_up_through_a_kernel_queue_that_drops_packets(by):
    if reason := spaces.missing():
        pytest.skip(reason)
    with spaces.SpaceScene(3, random.Random(1), "--history-bytes", "1KiB") as scene:
        scene.start()
        leader, far = scene.leader(), scene[scene.follower()]
        scene.strike([far.id])
        sizes = [10_000] * 110
        put(scene, leader, sizes)
        missing = sum(sizes)
        with scene.client(leader, timeout=DEADLINE) as client:
            if by == "snapshot":
                missing = client.snapshot_create().snapshot.bytes
                client.compact(keep=1, force=True)
            before = client.status()
            scene.spaces.throttle(far.id, 256)
            scene.revive()
            wait_while_bytes_arrive(
                lambda: scene.spaces.carried(far.id),
                2 * missing,
                lambda: has_applied(far, before.applied),
            )
            assert (client.status().term, client.status().leader) == (before.term, leader)
            print(missing, scene.spaces.carried(far.id), far.status().counters["elections"])


@pytest.mark.parametrize("direction", ["to the follower", "from the follower"])
def test_an_entry_that_takes_several_election_timeouts_needs_no_election(direction):
    """Heartbeats, or their responses, wait behind it on the only link of the leader."""
    with ProxiedCluster(2, *KV) as cluster:
        cluster.start()
        leader, follower = cluster.leader(), cluster.follower()
        before = {node.id: node.status() for node in cluster.running()}
        link = (leader, follower) if direction == "to the follower" else (follower, leader)
        cluster.links.thin([link], 256)
        put(cluster, link[0], [130_000])
        for node in cluster.running():
            after = node.status()
            assert after.term == before[node.id].term
            assert after.counters["leader_changes"] == before[node.id].counters["leader_changes"]


@long
def test_a_former_leader_does_not_keep_sending_its_entries():
    with ProxiedCluster(3, *KV) as cluster:
        cluster.start()
        old, far = cluster.leader(), cluster.follower()
        (new,) = cluster.nodes.keys() - {old, far}
        cluster.links.thin([(old, far)], 256)
        put(cluster, old, [500_000] * 8)
        wait_for("some of them to arrive", lambda: cluster.links.carried([(old, far)]) > 100_000)
        connected = cluster[old].log_path.read_text().count("peer connected")
        with cluster.client(old, timeout=DEADLINE) as client:
            client.transfer_leader(new)
        wait_for(
            "the link to be dialed again",
            lambda: cluster[old].log_path.read_text().count("peer connected") > connected,
        )
        cluster.catch_up()
