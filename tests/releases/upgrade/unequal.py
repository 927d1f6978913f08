"""Read leases and incomplete logs beside members of 0.2.0, which announce neither."""

from raftd.storage.wal import wal_files
from tests.daemon.requests.test_read_leases import LEASES, LONG, has_lease, lead
from tests.daemon.storage.test_lost_entries import mark_of
from tests.harness.ctl import run_ctl
from tests.harness.processes import wait_for
from tests.releases import THIRD
from tests.releases.upgrade.mixed import TODAY, Mixed


def test_members_of_the_previous_release_give_no_read_lease():
    with Mixed([TODAY, THIRD, THIRD], *LEASES, *LONG) as cluster:
        lead(cluster)
        assert not has_lease(cluster)
        assert "does not compare" in run_ctl("-s", str(cluster[1].socket), "doctor").out
        cluster[2].restart_as(TODAY)
        cluster[3].kill()
        lead(cluster, 2)
        wait_for("a lease", lambda: has_lease(cluster))


def test_incomplete_logs_elect_a_leader_beside_the_previous_release():
    with Mixed([TODAY, TODAY, THIRD]) as cluster:
        lead(cluster)
        for node in cluster.nodes.values():
            node.kill()
        for node in cluster.nodes.values():
            with wal_files(node.data_dir / "db")[-1].open("ab") as wal:
                wal.write(bytes(512))
        cluster.start()
        with cluster.client(timeout=30.0) as client:
            assert client.kv.get("k").value == b"old"
        wait_for("complete logs", lambda: not any(mark_of(cluster[n]).exists() for n in (1, 2)))
