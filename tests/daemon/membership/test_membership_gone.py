"""Nodes that were removed or have lost their data: they start no election and are refused."""

from __future__ import annotations

import shutil
import signal

import pytest

from raftwire import Code
from raftwire.errors import ExitCode
from tests.daemon.membership.reshaping import SECONDS, change, ctl, join, role, same_configuration
from tests.harness.false_peer import FalsePeer
from tests.harness.processes import (
    DEADLINE,
    Cluster,
    Node,
    Writers,
    check_written,
    running_cluster,
    wait_for,
)

TICKS = 100
"""More than two election timeouts: a member without a leader would have campaigned."""
REFUSED = 4
"""Exit status of a raftd that may not take part."""


def ticks(node: Node) -> int:
    """Return how often a node's timer has fired."""
    status = node.status()
    return 0 if status is None else status.counters["ticks"]


def stays_removed(cluster: Cluster, gone: int, *rest: int) -> None:
    """Fail unless a node reports that it was removed, and does not campaign."""
    node = cluster[gone]
    wait_for(f"node {gone} to know that it was removed", lambda: role(cluster, gone) == "removed")
    assert "removed from the cluster" in node.last_lines(200)
    assert "removed" in ctl(cluster, gone, "status").out.lower()
    voters = ",".join(map(str, rest))
    for command in (("propose", "x"), ("member", "change", "--voters", voters), ("progress",)):
        refused = ctl(cluster, gone, *command, "--json")
        assert refused.code == ExitCode.PRECONDITION
        assert refused.json["error"]["code"] == Code.NOT_MEMBER
        assert str(rest[0]) in refused.json["error"]["hint"]
    said, before = len(node.log_path.read_bytes()), ticks(node)
    wait_for("two election timeouts", lambda: ticks(node) > before + TICKS)
    assert b"candidate" not in node.log_path.read_bytes()[said:]


def wipe(node: Node) -> None:
    """Kill a node and delete its data."""
    node.kill()
    shutil.rmtree(node.data_dir)


def refused_start(node: Node, code: Code, *words: str) -> None:
    """Start a node; fail unless it stops by itself and logs the reason and the advice."""
    said = len(node.log_path.read_bytes())
    node.start()
    assert node.wait() == REFUSED, node.last_lines()
    text = node.log_path.read_bytes()[said:].decode()
    last = text.splitlines()[-1]
    assert code in last + text
    for word in ("advice", *words):
        assert word in text, text
    assert "candidate" not in text


@pytest.mark.long
def test_removed_nodes_start_no_election_also_after_a_restart() -> None:
    with running_cluster(5) as cluster:
        gone = cluster.leader()
        cluster.catch_up()
        # One is removed while it is down, and learns it after its start.
        down = next(i for i in range(1, 6) if i != gone)
        rest = sorted({*range(1, 6)} - {gone, down})
        cluster[down].kill()
        with Writers(cluster, per_node=1, ids=rest) as writers:
            writers.wait_for_progress()
            for removed in (down, gone):
                ran = ctl(cluster, rest[0], "member", "remove", str(removed))
                assert ran.code == ExitCode.OK, ran.err
            writers.wait_for_progress()
            cluster[down].start()
            stays_removed(cluster, down, *rest)
            cluster[down].kill()  # It does not know that the other one is removed too.
            # A restart with its data and its first arguments.
            cluster[gone].kill()
            cluster[gone].start()
            stays_removed(cluster, gone, *rest)
            # Without its data it is refused, as a first member and with --join.
            wipe(cluster[gone])
            refused_start(cluster[gone], Code.REMOVED_MEMBER, "a new id")
            wipe(cluster[gone])
            contacts = ",".join(cluster[node_id].address for node_id in rest)
            cluster[gone].arguments = ["--join", contacts, "--listen", cluster[gone].address]
            refused_start(cluster[gone], Code.REMOVED_MEMBER, "a new id")
            writers.wait_for_progress()
            written = writers.finish()
        check_written(written, cluster.check_equal(rest))


def test_a_node_disconnects_a_member_that_was_added_and_removed_while_it_was_down() -> None:
    """It gets the change by a snapshot, when it already has a connection of that node."""
    with running_cluster(3, "--compact-entries", "10", "--compact-trailing", "20") as cluster:
        leader, away = cluster.leader(), cluster.follower()
        other = ({1, 2, 3} - {leader, away}).pop()
        status = cluster[leader].status()
        assert status is not None
        cluster[away].kill()
        with (
            FalsePeer(4, cluster[leader], status.cluster_id) as peer,
            cluster.client(leader, timeout=SECONDS) as client,
        ):
            change(client, "add_learner", member=4, addr=peer.address)
            change(client, "remove", member=4)
            for number in range(100):
                client.propose(b"%d" % number)
        for node_id in (leader, other):
            cluster[node_id].signal(signal.SIGSTOP)
        cluster[away].start()
        wait_for("the node to answer", lambda: cluster[away].status() is not None)
        with FalsePeer(4, cluster[away], status.cluster_id) as peer:
            assert peer.hello().ok
            for node_id in (leader, other):
                cluster[node_id].signal(signal.SIGCONT)
            peer.connection.settimeout(DEADLINE)
            assert peer.connection.recv(1) == b""
            assert peer.hello(peer.connect()).code == Code.REMOVED_MEMBER


@pytest.mark.long
def test_a_wiped_member_is_refused_and_does_not_vote() -> None:
    with running_cluster() as cluster:
        with cluster.client(timeout=30.0) as client:
            for number in range(20):
                client.propose(b"%d" % number)
        cluster.catch_up()
        leader = cluster.leader()
        down, wiped = sorted({1, 2, 3} - {leader})
        cluster[down].kill()
        wipe(cluster[wiped])
        wait_for("the leader to step down", lambda: role(cluster, leader) != "leader")
        # With its vote, a node could lead that lacks acknowledged writes.
        for _ in range(2):
            refused_start(cluster[wiped], Code.DATA_LOST, "member replace OLD NEW")
        alone = cluster[leader].status()
        assert alone is not None
        assert alone.leader == 0
        cluster[down].start()
        cluster.settle([leader, down])
        # Follow the advice that was logged.
        join(cluster, 4, contacts=(leader, down))
        ran = ctl(cluster, leader, "member", "replace", str(wiped), f"4={cluster[4].address}")
        assert ran.code == ExitCode.OK, ran.err
        same_configuration(cluster, (leader, down, 4), voters=[leader, down, 4])
        log = cluster.check_equal([leader, down, 4])
        data = [entry.data for entry in log if entry.type == "normal"]
        assert data == [b"%d" % number for number in range(20)]
        refused_start(cluster[wiped], Code.REMOVED_MEMBER)
        # An older copy of the data lacks what was acknowledged since.
        member = cluster[next(i for i in (down, 4) if i != cluster.leader())]
        member.kill()
        copy = shutil.copytree(member.data_dir, cluster.folder / "copy")
        member.start()
        with cluster.client(timeout=30.0) as client:
            client.propose(b"more")
        cluster.catch_up()
        wipe(member)
        copy.rename(member.data_dir)
        refused_start(member, Code.DATA_LOST, "old copy", "member replace OLD NEW")
