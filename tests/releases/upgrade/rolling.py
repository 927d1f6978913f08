"""A cluster of an earlier release is upgraded as man/upgrade.md says, and loses nothing."""

import json

import pytest

from tests.harness.ctl import on, raftctl
from tests.harness.processes import wait_for
from tests.releases import FIRST, FOURTH, ROOT, SECOND, THIRD
from tests.releases.programs.contents import contents
from tests.releases.upgrade.mixed import (
    TODAY,
    Mixed,
    Workload,
    check_membership_commands,
    check_verify,
    ctl,
    run,
)


def version_line(node):
    return next(line for line in on(node, "status").out.splitlines() if "cluster version" in line)


@pytest.mark.parametrize(
    ("earlier", "name", "version", "machine"),
    [(SECOND, "0.1.0", 1, "kv"), (THIRD, "0.2.0", 2, "log"), (FOURTH, "0.3.0", 3, "kv")],
)
def test_a_rolling_upgrade_that_goes_back_and_forward_again(earlier, name, version, machine):
    hold = ("--max-cluster-version", str(version))
    with Mixed([earlier] * 3, "--state-machine", machine) as cluster:
        cluster.start()
        with Workload(earlier, cluster) as old, Workload(TODAY, cluster) as new:

            def restart(node_id, release, *options):
                cluster[node_id].restart_as(release, *options)
                raftctl("wait", "healthy", node=cluster[node_id])
                for _ in range(2):  # As a follower, and as the leader.
                    old.check_goes_on()
                    new.check_goes_on()
                    if cluster.leader() != node_id:
                        raftctl("transfer-leader", str(node_id), node=cluster[node_id])
                check_verify(cluster, node_id)

            restart(1, TODAY, *hold)
            assert f"node 2 runs raftd {name}, node 3 runs raftd {name}" in version_line(cluster[1])
            # A later node is at its highest cluster version, so it only reports the difference.
            assert "upgrade the other members" in on(cluster[1], "doctor").out
            warning = "upgrade the other members" if earlier == SECOND else "[warn] versions"
            assert warning in on(cluster[2], "doctor").out
            restart(2, TODAY, *hold)
            restart(3, TODAY, *hold)
            assert version_line(cluster[1]).count(f"has max-cluster-version {version}") == 3

            raftctl("snapshot", "create", node=cluster[2])
            for node_id in (2, 3, 1):
                restart(node_id, earlier)
            for node_id in (1, 2, 3):
                restart(node_id, TODAY, *hold)

            for node_id in (1, 2, 3):
                assert version_line(cluster[1]).startswith(f"cluster version {version}")
                restart(node_id, TODAY)
            assert version_line(cluster[1]) == "cluster version 4"

            cluster[3].restart_as(earlier)
            assert cluster[3].wait() != 0
            assert "damaged" not in cluster[3].last_lines(3)
            restart(3, TODAY)
            old.check_nothing_is_lost()
            new.check_nothing_is_lost()
        check_membership_commands(cluster)


@pytest.mark.parametrize(
    ("sender", "receiver"),
    [pair for release in (SECOND, THIRD, FOURTH) for pair in ((TODAY, release), (release, TODAY))],
)
def test_a_snapshot_goes_from_one_release_to_the_other(sender, receiver):
    with Mixed([sender, sender, receiver], "--state-machine", "kv") as cluster:
        cluster.start()
        cluster[3].kill()
        with cluster.client(1, 2, timeout=30) as client:
            for number in range(50):
                client.kv.put(f"k{number}", "v" * 5000, idempotency_key=f"k{number}")
        cluster.catch_up()
        for node_id in (1, 2):
            with cluster[node_id].client(30) as client:
                client.compact(keep=1, force=True)
        cluster.start(3)
        cluster.catch_up()
        assert cluster[3].status().first_index > 50
        check_verify(cluster)
        with cluster[3].client(30) as client:
            assert client.kv.count("k") == 50


WRITE = """
import json, sys, raftwire
from tests.releases.programs.contents import contents
with raftwire.Client(sys.argv[1], timeout=30) as client:
    for number in range(200):
        client.kv.put(f"k{number % 50}", "v" * 40 * number, idempotency_key=f"key-{number}")
    client.kv.cas("seat", "ann", expect_absent=True)
    client.kv.delete("k7")
    print(json.dumps(contents(client, "kv", ["key-0", "key-199"], 1, 202)))
"""


@pytest.mark.parametrize("how", ["terminate", "kill"])
def test_the_first_release_is_upgraded_with_a_stop_of_all_nodes(how):
    with Mixed([FIRST] * 3, "--state-machine", "kv") as cluster:
        for node in cluster.nodes.values():
            node.start()
        assert ctl(FIRST, cluster[1], "wait", "leader").returncode == 0
        program = f"import sys; sys.path.append({str(ROOT)!r})\n{WRITE}"
        written = run(FIRST, "-B", "-c", program, cluster[1].socket)
        assert written.returncode == 0, written.stderr
        for node in cluster.nodes.values():
            getattr(node, how)()
        for node in cluster.nodes.values():
            node.restart_as(TODAY)
        for node in cluster.nodes.values():
            raftctl("wait", "healthy", node=node)
            with node.client(30) as client:
                found = contents(client, "kv", ["key-0", "key-199"], 1, 202)
            assert found == json.loads(written.stdout)
        check_verify(cluster)
        wait_for("version 4", lambda: version_line(cluster[1]) == "cluster version 4")
        check_membership_commands(cluster)
