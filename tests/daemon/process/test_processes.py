"""Three real nodes that are killed, stopped, and started again."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftwire import AdminError, Client, Code
from raftwire.errors import Outcome
from tests.harness.processes import Cluster, Writers, check_written, running_cluster, wait_for


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with running_cluster() as made:
        yield made


@pytest.fixture
def cluster(running: Cluster) -> Cluster:
    """All three nodes run."""
    running.start()
    return running


def test_three_nodes_agree_and_a_reader_follows_the_log(cluster: Cluster) -> None:
    first = cluster.catch_up() + 1
    with cluster[1].client() as client:
        seen = client.log_read(first, follow=True, applied=True, types=["normal"], timeout=20.0)
        for node_id in (1, 2, 3):
            data = f"from {node_id}".encode()
            with cluster[node_id].client() as writer:
                index = writer.propose(data).index
            entry = next(seen)
            assert (entry.index, entry.data) == (index, data)
    cluster.check_equal()


@pytest.mark.parametrize("killed", ["leader", "follower", "all"])
def test_kill_9_under_load_loses_nothing_acknowledged(cluster: Cluster, killed: str) -> None:
    before = cluster.catch_up()
    with Writers(cluster) as writers:
        for _ in range(2):
            writers.wait_for_progress()
            if killed == "all":
                victims = [*cluster.nodes]
            else:
                victims = [cluster.leader() if killed == "leader" else cluster.follower()]
            for victim in victims:
                cluster[victim].kill()
            if killed != "all":
                writers.wait_for_progress()
            cluster.start()
        writers.wait_for_progress()
        written = writers.finish()
    check_written(written, [entry for entry in cluster.check_equal() if entry.index > before])


def test_sigterm_hands_leadership_over_and_loses_nothing(cluster: Cluster) -> None:
    leader = cluster.leader()
    with cluster[leader].client() as client:
        client.propose(b"before the stop")
    assert cluster[leader].terminate() == 0
    assert cluster.settle() != leader
    # Handed over: the others did not wait for a timeout.
    assert "handing leadership over" in cluster[leader].last_lines()
    for node in cluster.running():
        assert node.terminate() == 0, node.last_lines()
        assert not node.socket.exists()
    cluster.start()
    assert b"before the stop" in {entry.data for entry in cluster.check_equal()}


def test_sigterm_tries_a_second_successor_if_the_first_has_just_frozen() -> None:
    with Cluster(3) as cluster:
        cluster.start()
        cluster.check_equal()
        leader = cluster.leader()
        first, second = sorted(cluster.nodes.keys() - {leader})
        cluster[first].signal(signal.SIGSTOP)
        assert cluster[leader].terminate() == 0
        lines = cluster[leader].last_lines(50).splitlines()
        assert f'"to": {second},' in [line for line in lines if "handing leadership" in line][-1]


def test_an_error_without_a_quorum_names_the_missing_nodes(cluster: Cluster) -> None:
    leader = cluster.leader()
    others = [node_id for node_id in (1, 2, 3) if node_id != leader]
    for node_id in others:
        cluster[node_id].kill()
    with cluster[leader].client() as client:
        wait_for(
            "the connections to break", lambda: not any(p.reachable for p in client.status().peers)
        )
        with pytest.raises(AdminError) as caught:
            client.propose(b"without a majority")
        assert client.status().id == leader, "a status needs no majority"
    assert caught.value.code == Code.NO_QUORUM
    assert caught.value.outcome is Outcome.NOT_APPLIED
    for node_id in others:
        assert str(node_id) in caught.value.message


def test_256_clients_connect_at_once(cluster: Cluster) -> None:
    node = cluster[cluster.follower()]
    barrier = threading.Barrier(256)

    def connect(number: int) -> bytes:
        data = b"client %d" % number
        with Client(str(node.socket), timeout=30.0) as client:
            barrier.wait(30.0)
            client.propose(data)
        return data

    with ThreadPoolExecutor(256) as threads:
        written = set(threads.map(connect, range(256)))
    assert written <= {entry.data for entry in cluster.check_equal()}


def test_a_second_daemon_on_one_directory_is_refused(cluster: Cluster) -> None:
    first = cluster[1]
    second = Cluster(0)
    try:
        intruder = second._new(1)
        intruder.arguments = first.arguments
        intruder.start("--data-dir", str(first.data_dir))
        assert intruder.wait() == 75
        assert str(first.pid) in intruder.last_lines()
    finally:
        second.close()
    with first.client() as client:
        client.propose(b"still served")


def test_another_nodes_directory_is_refused(cluster: Cluster) -> None:
    assert cluster[2].terminate() == 0
    cluster[3].kill()
    cluster[3].start("--data-dir", str(cluster[2].data_dir))
    assert cluster[3].wait() == 4
    assert "node 2" in cluster[3].last_lines()
