"""Read leases between members whose settings differ."""

import pytest

from raftwire import AdminError
from tests.harness.ctl import run_ctl
from tests.harness.processes import Cluster, wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import CUT, between

LEASES = ("--state-machine", "kv", "--read-mode", "lease", "--heartbeat", "50ms")
LONG, SHORT = ("--election-timeout", "8s"), ("--election-timeout", "500ms")


def reads_by_lease(node):
    """Return whether the leader answers a read without a round of heartbeats."""
    with node.client() as client:
        before = read_rounds(client)
        client.kv.get("k")
        return read_rounds(client) == before


def read_rounds(client):
    lines = client.metrics().splitlines()
    return next(line for line in lines if line.startswith("raftd_read_rounds"))


def lead(cluster):
    cluster.start()
    with cluster[1].client(30.0) as client:
        client.kv.put("k", "old")
        client.transfer_leader(1)
    wait_for("node 1 to lead", lambda: cluster.settle() == 1)


def check_no_stale_read(cluster):
    """The others elect a leader and write; node 1, which is cut off, must not answer."""
    with cluster.client(2, 3, timeout=30.0) as client:
        wait_for("another leader", lambda: (cluster[2].status() or client.status()).leader > 1)
        client.kv.put("k", "new", idempotency_key="new")
    with cluster[1].client(0.5) as client, pytest.raises(AdminError):
        client.kv.get("k")


@pytest.mark.parametrize("others", [SHORT, (*SHORT, "--read-mode", "readindex")], ids=" ".join)
def test_a_lease_ends_with_the_shortest_promise(others):
    with ProxiedCluster(3, *LEASES) as cluster:
        for node in cluster.nodes.values():
            node.arguments += LONG if node.id == 1 else others
        lead(cluster)
        if "readindex" in others:
            assert not any(reads_by_lease(cluster[1]) for _ in range(20))
        else:
            wait_for("a lease", lambda: reads_by_lease(cluster[1]))
        cluster.links.rule(between([1], [2, 3]), CUT)
        check_no_stale_read(cluster)


@pytest.mark.long
@pytest.mark.parametrize("others", [SHORT, (*SHORT, "--read-mode", "readindex")], ids=" ".join)
def test_a_promise_outlives_a_restart_with_other_settings(others):
    with ProxiedCluster(3, *LEASES, *LONG) as cluster:
        lead(cluster)
        wait_for("a lease", lambda: reads_by_lease(cluster[1]))
        cluster.links.rule(between([1], [2, 3]), CUT)
        for _ in range(2):
            for node in (cluster[2], cluster[3]):
                node.kill()
                node.start(*others)
            wait_for("both to answer", lambda: cluster[2].status() and cluster[3].status())
        check_no_stale_read(cluster)


def test_doctor_shows_settings_that_differ():
    with Cluster(2, *LEASES) as cluster:
        cluster[2].arguments += [*SHORT, "--fsync", "unsafe-never"]
        cluster.start()
        ran = run_ctl("-s", str(cluster[1].socket), "--json", "doctor")
    found = {f["text"]: f["state"] for f in ran.data["findings"] if f["check"] == "settings"}
    assert found == {
        "raft.election_timeout differs between the members: 1s on 1; 500ms on 2": "warn",
        "storage.fsync differs between the members: always on 1; unsafe-never on 2": "fail",
    }
