"""raftctl against three real nodes, with and without a quorum."""

from __future__ import annotations

import json
import signal
import socket
import struct
import subprocess
import sys
from pathlib import Path

import pytest

from raftd.transport.local_users import UNKNOWN, user_at
from tests.harness.ctl import Ran, on
from tests.harness.processes import Cluster, environment, running_cluster, wait_for


def ctl(cluster: Cluster, node_id: int, line: str, stdin: bytes = b"") -> Ran:
    """Run a line of raftctl on a node."""
    return on(cluster[node_id], *line.split(), stdin=stdin)


def test_an_answer_through_any_node_has_the_same_shape(cluster: Cluster) -> None:
    leader = cluster.settle()
    for node_id in cluster.nodes:
        envelope = ctl(cluster, node_id, "propose hello --json").json
        assert (envelope["node"], envelope["leader"]) == (node_id, leader)
        assert envelope["data"]["outcome"] == "applied"
        index = envelope["data"]["index"]
        assert ctl(cluster, 1, f"wait applied {index}").code == 0
        assert f"{index:>6} t" in ctl(cluster, 1, "log show").out


@pytest.mark.parametrize("line", ["put k v", "del k", "get k", "range"])
def test_kv_commands_leave_a_log_alone(cluster: Cluster, line: str) -> None:
    """The state machine ``log`` would store a kv command as data."""
    before = ctl(cluster, 1, "log digest --type normal").out
    ran = ctl(cluster, 1, f"kv {line} --json")
    assert ran.json["ok"] or ran.json["error"]["code"] in ("NOT_FOUND", "PRECONDITION")
    assert ctl(cluster, 1, "log digest --type normal").out == before


def test_many_proposals_are_in_every_log(cluster: Cluster) -> None:
    ran = ctl(cluster, 3, "propose --stdin-lines --json", stdin=b"a\nb\nc\n")
    indexes = [result["index"] for result in ran.data["results"]]
    low, high = min(indexes), max(indexes)
    digests = set()
    for node_id in cluster.nodes:
        assert ctl(cluster, node_id, f"wait applied {high}").code == 0
        entries = ctl(cluster, node_id, f"log show {low}..{high} --type normal --json").data[
            "entries"
        ]
        assert [entry["data"] for entry in entries] == ["a", "b", "c"]
        digests.add(ctl(cluster, node_id, f"log digest ..{high} --json").data["sha256"])
    assert len(digests) == 1


def test_log_tail_continues_after_a_restart_of_its_node(cluster: Cluster) -> None:
    assert ctl(cluster, 3, "propose seen --timeout 10s").code == 0
    line = f"-s {cluster[3].socket} log tail -f -n 1 --type normal --json --timeout 30s"
    process = subprocess.Popen(
        [sys.executable, "-m", "raftctl", *line.split()],
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    try:
        first = json.loads(process.stdout.readline())["index"]
        cluster[3].kill()
        index = ctl(cluster, 1, "propose unseen --timeout 10s --json").data["index"]
        cluster.start()
        seen = json.loads(process.stdout.readline())
        assert (seen["index"], seen["data"]) == (index, "unseen")
        assert index > first
    finally:
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=20)
    assert process.returncode == -signal.SIGINT
    assert errors.strip() == ""


@pytest.mark.sample(1)
@pytest.mark.parametrize("command", ["log tail -f -n 1", "events -f"])
def test_a_following_command_exits_when_its_pipe_closes(cluster: Cluster, command: str) -> None:
    line = f"{sys.executable} -m raftctl -s {cluster[1].socket} {command} | head -1"
    shell = ["bash", "-c", f"{line}; exit ${{PIPESTATUS[0]}}"]
    assert subprocess.run(shell, env=environment(), timeout=30, check=False).returncode == 141


def test_leadership_moves_on_request(cluster: Cluster) -> None:
    old = cluster.settle()
    new, other = (i for i in cluster.nodes if i != old)
    ran = ctl(cluster, other, f"transfer-leader {new} --json")
    assert (ran.data["from_id"], ran.data["to_id"]) == (old, new)
    assert cluster.settle() == new
    progress = ctl(cluster, other, "progress --json").data
    assert progress["leader"] == new
    assert {row["id"] for row in progress["rows"]} == {1, 2, 3}
    assert ctl(cluster, old, "step-down").code == 0
    wait_for("another leader", lambda: cluster.settle() != new)
    # A node cannot take over from a healthy leader, and the command says what to do instead.
    follower = cluster.follower()
    ran = ctl(cluster, follower, "campaign --json")
    assert (ran.code, ran.json["error"]["code"]) == (1, "CAMPAIGN_LOST")
    assert f"transfer-leader {follower}" in ran.json["error"]["hint"]


def test_without_a_quorum_nothing_is_applied_and_status_still_answers(cluster: Cluster) -> None:
    cluster.settle()
    cluster[3].kill()
    assert ctl(cluster, 3, "status --json").json["error"]["code"] == "CONNECT"
    wait_for("degraded health", lambda: ctl(cluster, 1, "health --strict").code == 7)
    cluster[2].kill()
    wait_for("the loss of the leader", lambda: ctl(cluster, 1, "status --json").data["leader"] == 0)
    ran = ctl(cluster, 1, "propose lost --timeout 1s --json")
    assert ran.code == 5, ran.out
    error = ran.json["error"]
    assert error["outcome"] == "not_applied"
    assert error["code"] in ("NO_LEADER", "NO_QUORUM")
    assert error["hint"]
    # Commands that help to find the cause need no leader.
    for line in (
        "log show",
        "log stat",
        "member list",
        "member status",
        "progress",
        "events",
        "config show",
        "metrics",
        "version",
        "status --cluster",
    ):
        ran = ctl(cluster, 1, f"{line} --timeout 3s")
        assert ran.code == 0, f"{line}: {ran.err}"
    rows = ctl(cluster, 1, "progress --json").data["rows"]
    assert [(row["id"], row["state"]) for row in rows] == [(1, "self")]
    assert ctl(cluster, 1, "health").code == 7
    assert ctl(cluster, 1, "wait leader --timeout 300ms").code == 5
    cluster.start()
    assert "lost" not in ctl(cluster, 1, "log show --type normal").out


def test_an_unknown_outcome_has_exit_code_6(cluster: Cluster) -> None:
    leader = cluster.settle()
    others = [node for node in cluster.nodes.values() if node.id != leader]
    for node in others:
        node.signal(signal.SIGSTOP)
    try:
        ran = ctl(cluster, leader, "propose perhaps --timeout 300ms --json")
    finally:
        for node in others:
            node.signal(signal.SIGCONT)
    assert ran.code == 6, ran.out
    assert ran.json["error"]["outcome"] == "unknown"
    assert "log show" in ran.json["error"]["hint"]


@pytest.mark.parametrize("resets", [False, True])
def test_a_connection_that_ends_at_once_is_not_blamed_on_another_user(resets: bool) -> None:
    """That of a port probe, or of a member that stops dialing, while this node is busy."""
    with running_cluster(1) as cluster:
        node = cluster[1]
        host, port = node.address.split(":")
        node.signal(signal.SIGSTOP)
        wait_for("the stop", lambda: "T (stopped)" in Path(f"/proc/{node.pid}/status").read_text())
        with socket.create_connection((host, int(port))) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
        node.signal(signal.SIGCONT)
        wait_for("the refusal", lambda: "peer connection refused" in node.log_path.read_text())
        findings = ctl(cluster, 1, "doctor --json").json["data"]["findings"]
        assert [one["text"] for one in findings if one["check"] == "refused"] == []
        assert node.status().counters["refused_connection_closed"] == 1


def test_doctor_reports_an_open_connection_whose_user_is_not_found() -> None:
    """A member behind a translated port is refused for good. A bound device needs no privilege."""
    with running_cluster(1) as cluster, socket.socket() as peer:
        node = cluster[1]
        host, port = node.address.split(":")
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        peer.connect((host, int(port)))
        if user_at(peer.getsockname(), (host, int(port))) != UNKNOWN:
            pytest.skip("this kernel finds the socket")
        wait_for("the refusal", lambda: "peer connection refused" in node.log_path.read_text())
        findings = ctl(cluster, 1, "doctor --json").json["data"]["findings"]
        assert [one["text"] for one in findings if one["check"] == "refused"] == [
            "1 connection refused since the start: user"
        ]
        assert "connect directly or use TLS" in node.log_path.read_text()
