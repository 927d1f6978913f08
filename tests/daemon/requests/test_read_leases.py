"""Read leases between members whose settings differ."""

import signal
from functools import partial
from pathlib import Path

import pytest

from raftwire import AdminError, Client
from tests.harness.ctl import run_ctl
from tests.harness.processes import Cluster, wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import CUT, between

LEASES = ("--state-machine", "kv", "--read-mode", "lease", "--heartbeat", "50ms")
LONG, SHORT = ("--election-timeout", "8s"), ("--election-timeout", "500ms")


def is_suspended(node):
    return Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def has_lease(cluster):
    """Return whether node 1, the leader, answers a read while the others are suspended."""
    others = [node for node in cluster.running() if node.id != 1]
    with Client(str(cluster[1].socket), timeout=0.3, retries=False) as client:
        for node in others:
            node.signal(signal.SIGSTOP)
            wait_for("it to stop", partial(is_suspended, node))
        try:
            return client.kv.get("k") is not None
        except AdminError:
            return False
        finally:
            for node in others:
                node.signal(signal.SIGCONT)


def lead(cluster, *ids):
    cluster.start(*ids)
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


@pytest.mark.long
def test_only_a_member_in_lease_mode_gives_a_lease():
    with Cluster(2, *LEASES, *LONG) as cluster:
        cluster[2].start("--read-mode", "readindex")
        lead(cluster)
        assert not has_lease(cluster)
        cluster[2].kill()
        lead(cluster)
        wait_for("a lease", lambda: has_lease(cluster))


def test_a_lease_ends_with_the_shortest_promise():
    with ProxiedCluster(3, *LEASES) as cluster:
        for node in cluster.nodes.values():
            node.arguments += LONG if node.id == 1 else SHORT
        lead(cluster)
        cluster.links.rule(between([1], [2, 3]), CUT)
        check_no_stale_read(cluster)


@pytest.mark.long
@pytest.mark.parametrize("others", [SHORT, (*SHORT, "--read-mode", "readindex")], ids=" ".join)
def test_a_promise_outlives_a_restart_with_other_settings(others):
    with ProxiedCluster(3, *LEASES, *LONG) as cluster:
        lead(cluster)
        wait_for("a lease", lambda: has_lease(cluster))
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
