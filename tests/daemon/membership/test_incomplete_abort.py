"""An abort without a leader, when the old voters may have lost the ends of their logs."""

from __future__ import annotations

import shutil

import pytest

from raftd import failpoints
from raftd.storage.incomplete import TERM_UNKNOWN
from raftwire.errors import Code
from tests.daemon.membership.reshaping import ctl, join, phase, start_ctl
from tests.harness.processes import Cluster, wait_for

pytestmark = pytest.mark.long


def crash_with_begin(cluster: Cluster) -> None:
    """Start the voters, and kill them when they have stored a Begin for the voters 4, 5 and 6."""
    old = [*cluster.nodes.values()]
    for node in old:
        node.variables[failpoints.VARIABLE] = "begin.durable"
    cluster.start()
    join(cluster, 4, 5, 6, contacts=[1])
    with start_ctl(cluster, 1, "member", "begin", "--voters", "4,5,6", "--force") as command:
        for node in old:
            node.wait()
            node.variables.clear()
        command.kill()


def start_incomplete(cluster: Cluster, *ids: int) -> None:
    for node_id in ids:
        (cluster[node_id].data_dir / "incomplete.json").write_bytes(TERM_UNKNOWN)
        cluster[node_id].start()
        wait_for("the start", cluster[node_id].status)


def lose_joint_write(cluster: Cluster, left_in: str) -> None:
    """Let the only old voter lose a write, and run with one new voter that has it."""
    old, copy = cluster[1], cluster.folder / "copy"
    crash_with_begin(cluster)
    if left_in == "joint":
        cluster.start()
        old.terminate()
    shutil.copytree(old.data_dir, copy)
    cluster.start()
    assert ctl(cluster, 1, "kv", "put", "key", "value").code == 0
    cluster.catch_up()
    for node_id in 4, 5, 6, 1:
        cluster[node_id].kill()
    shutil.copy(old.data_dir / "growth.json", copy)
    shutil.rmtree(old.data_dir)
    copy.rename(old.data_dir)
    cluster[4].start()
    wait_for("node 4", cluster[4].status)
    start_incomplete(cluster, 1)
    assert phase(cluster, 1) == left_in


@pytest.mark.parametrize("left_in", ["entering", "joint"])
def test_the_only_old_voter_does_not_discard_the_writes_of_a_new_one(left_in: str) -> None:
    with Cluster(1) as cluster:
        lose_joint_write(cluster, left_in)
        ran = ctl(cluster, 1, "member", "abort", "--campaign", "--json")
        assert ran.json.get("error", {}).get("code") == Code.CAMPAIGN_LOST
        cluster.start()
        assert ctl(cluster, 1, "member", "abort").code == 0
        assert "value" in ctl(cluster, 1, "kv", "get", "key").out


def test_an_abort_names_the_old_voter_that_it_waits_for() -> None:
    with Cluster(3, "--election-timeout", "1s") as cluster:
        crash_with_begin(cluster)
        start_incomplete(cluster, 1, 2)
        ran = ctl(cluster, 1, "--timeout", "15s", "member", "abort")
        assert "the only copy may be on node 3" in ran.err


def test_health_names_the_voters_of_a_forced_begin() -> None:
    with Cluster(3) as cluster:
        crash_with_begin(cluster)
        for node_id in 4, 5, 6:
            cluster[node_id].kill()  # Their reports would end the wait.
        start_incomplete(cluster, 1, 2, 3)
        wait_for("the cause", lambda: "may be on node 4" in ctl(cluster, 1, "health").out, 10.0)


def test_health_does_not_advise_to_discard_the_writes_of_a_running_node() -> None:
    with Cluster(1) as cluster:
        lose_joint_write(cluster, "entering")
        wait_for("the advice", lambda: "other nodes alone" in ctl(cluster, 1, "health").out, 10.0)
