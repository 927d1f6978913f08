"""Starts of real nodes with another cluster's data, token, addresses or port."""

from __future__ import annotations

import json
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftctl.ports import free_port
from tests.harness.processes import Cluster, Node, wait_for


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three nodes with the cluster token ``one``; tests change the third."""
    with Cluster(3, "--cluster-token", "one", "--election-timeout", "10s") as made:
        made.start()
        made.settle()
        with made.client() as client:
            client.propose(b"something")
        made.catch_up()
        yield made


def refusal(node: Node) -> dict[str, Any]:
    """Start a node that must not start; return its last log line."""
    before = node.log_path.stat().st_size if node.log_path.exists() else 0
    node.start()
    assert node.wait() == 4
    lines = node.log_path.read_text()[before:].splitlines()
    found: dict[str, Any] = json.loads(lines[-1])
    assert found["event"] == "raftd stops"
    assert found["status"] == 4
    # One sentence for the operator, no traceback.
    assert "exception" not in lines[-1]
    return found


def highest_term(cluster: Cluster) -> int:
    return max(status.term for node in cluster.running() if (status := node.status()))


def test_data_of_another_cluster_is_refused(cluster: Cluster) -> None:
    node = cluster[3]
    node.terminate()
    arguments, node.arguments = node.arguments, [*node.arguments, "--cluster-token", "two"]
    said = refusal(node)
    assert "another --cluster-token" in said["reason"]
    assert "--data-dir" in said["reason"]
    node.arguments = arguments
    node.start()
    cluster.settle()


def test_a_node_of_another_cluster_is_refused_by_its_peers(
    cluster: Cluster, short_dir: Path
) -> None:
    """It has the id of a member, and the addresses of two others."""
    term = highest_term(cluster)
    own = f"3=127.0.0.1:{free_port()}"
    peers = f"1={cluster[1].address},2={cluster[2].address},{own}"
    options = ["--peers", peers, "--cluster-token", "two"]
    stranger = Node(3, own.partition("=")[2], short_dir, options)
    try:
        stranger.start()

        def errors() -> set[str]:
            status = stranger.status()
            return {peer.error for peer in status.peers if peer.error} if status else set()

        # On a busy machine a hello may be repeated, which is logged first.
        wait_for(
            "both refusals", lambda: sum("another cluster" in error for error in errors()) == 2
        )
        lines = [json.loads(line) for line in stranger.log_path.read_text().splitlines()]
        logged = [line for line in lines if "another cluster" in line.get("reason", "")]
        assert {line["event"] for line in logged} == {"peer unreachable"}
        assert {line["peer"] for line in logged} == {1, 2}
        status = stranger.status()
        assert status is not None
        advised = [line["advice"] for line in logged] + [r.advice for r in status.health.reasons]
        assert all("check addresses and data directories" in advice for advice in advised)
    finally:
        stranger.kill()
    assert highest_term(cluster) == term
    refused = [
        json.loads(line)
        for line in cluster[1].log_path.read_text().splitlines()
        if "cluster_mismatch" in line
    ]
    # There were many attempts; one line a minute counts them.
    assert 1 <= len(refused) <= 3


def test_a_second_process_with_a_copy_of_the_data_is_refused(
    cluster: Cluster, short_dir: Path
) -> None:
    node, address = cluster[3], f"127.0.0.1:{free_port()}"
    node.terminate()
    shutil.copytree(node.data_dir, short_dir / "3")
    cluster.start()
    copy = Node(3, address, short_dir, [*node.arguments, "--listen", address])
    try:
        copy.start()

        def refused() -> bool:
            status = copy.status()
            return status is not None and status.health.reasons[0].text.count("SAME_ID") == 2

        wait_for("both refusals", refused)
        cluster.settle()
    finally:
        copy.kill()


def test_the_stored_members_win_over_peers_and_the_difference_is_logged(cluster: Cluster) -> None:
    node = cluster[3]
    node.terminate()
    arguments = node.arguments
    node.arguments = [
        "--cluster-token",
        "one",
        "--peers",
        f"1={cluster[1].address},3={node.address},9=127.0.0.1:9",
    ]
    before = node.log_path.stat().st_size
    node.start()
    cluster.settle()
    lines = [json.loads(line) for line in node.log_path.read_text()[before:].splitlines()]
    logged = {line["peer"]: (line["flag"], line["group"]) for line in lines if "flag" in line}
    assert logged == {2: ("absent", cluster[2].address), 9: ("127.0.0.1:9", "absent")}
    node.arguments = arguments


def test_a_port_in_use_is_reported_in_one_line(cluster: Cluster, short_dir: Path) -> None:
    port = cluster[1].address
    other = Node(7, port, short_dir, ["--peers", f"7={port}"])
    other.start()
    assert other.wait() == 1
    last = json.loads(other.log_path.read_text().splitlines()[-1])
    assert last["event"] == "raftd stops"
    assert "is another raftd running there" in last["reason"]


def test_a_node_that_is_stopped_stays_a_member(cluster: Cluster) -> None:
    for number in (signal.SIGTERM, signal.SIGINT):
        cluster[3].signal(number)
        assert cluster[3].wait() == 0
        with cluster.client(1, 2) as client:
            assert sorted(client.status().config.voters) == [1, 2, 3]
        cluster[3].start()
        cluster.settle()
