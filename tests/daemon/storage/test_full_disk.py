"""Full disks: writes continue with a majority that has room, else every interface reports it."""

from __future__ import annotations

import pytest

from raftwire.errors import AdminError, Code
from tests.daemon.process.watched import Watched
from tests.harness.ctl import run_ctl
from tests.harness.processes import Cluster, wait_for

FULL = ("--min-free-disk", "9999GiB")


def test_one_full_disk_of_three_stops_no_writes() -> None:
    with Cluster(3) as cluster:
        cluster[1].arguments += FULL
        cluster.start()
        with cluster[1].client() as client:
            # If the full node was elected, it hands leadership over.
            wait_for("another leader", lambda: client.status().leader not in (0, 1))
            leader = client.status().leader
            client.propose(b"through the full node")
            wait_for("the other nodes to know it", lambda: len(client.health().health.reasons) == 1)
        with cluster[leader].client() as client:
            client.propose(b"through the leader")
            client.transfer_leader(1)
            wait_for("the full node to hand over", lambda: client.status().leader not in (0, 1))
            client.propose(b"afterwards")
            (reason,) = client.health().health.reasons
        assert (reason.cause, reason.state) == ("member_full", "degraded")
        assert "--min-free-disk" in reason.text
        assert "--min-free-disk" in reason.advice


def test_every_interface_reports_full_disks() -> None:
    with Watched(1) as cluster:
        cluster[1].arguments += FULL
        cluster.start()
        socket = str(cluster[1].socket)
        with cluster[1].client() as client:
            wait_for("the alarm", lambda: client.health().health.state == "read_only")
            with pytest.raises(AdminError) as refused:
                client.propose(b"x")
            assert refused.value.code == Code.QUOTA
            assert "--min-free-disk" in refused.value.message
            assert "--min-free-disk" in refused.value.hint
            with pytest.raises(AdminError):
                client.wait("ready", timeout=0.2)
        assert run_ctl("-s", socket, "health").code == 7
        assert "READ-ONLY" in run_ctl("-s", socket, "status").out
        doctor = run_ctl("-s", socket, "doctor")
        assert doctor.code == 7
        assert doctor.out.startswith("[fail] writes refused")
        web = cluster.web[1]
        assert web.status("/livez") == 200
        assert web.status("/readyz") == 503
        assert web.metrics()[("raftd_health", "read_only")] == 1
        assert b'"read_only"' in web.get("/status.json")[1]
