"""Proposals with an idempotency key are applied once, whatever fails between the attempts."""

from __future__ import annotations

import contextlib
import functools
import itertools
import random
import socket
import threading

from raftwire import AdminError, kv
from raftwire.frame import encode_frame
from raftwire.proto.admin_pb2 import ProposeReply, Request
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, Node, running_cluster, wait_for

OPTIONS = ("--state-machine", "kv", "--heartbeat", "50ms", "--election-timeout", "500ms")


def order(name: str) -> bytes:
    """Return a command that raises the version of a key each time it is applied."""
    return kv.put(name, "x")


def send_and_leave(node: Node, name: str) -> None:
    """Send a proposal with a key, and close the connection before the answer."""
    request = Request(id=1, deadline_ms=10_000)
    request.propose.data, request.propose.key = order(name), name
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        sock.connect(str(node.socket))
        sock.sendall(encode_frame(request.SerializeToString()))


def retry(node: Node, name: str) -> ProposeReply:
    with node.client(20.0) as client:
        return client.propose(order(name), key=name)


def version(cluster: Cluster, name: str) -> int:
    with cluster.client(timeout=20.0) as client:
        found = client.kv.get(name)
    return found.version if found else 0


def settled(cluster: Cluster, name: str) -> list[ProposeReply]:
    """Retry through every node; fail unless all answers agree and it was applied once."""
    replies = [retry(node, name) for node in cluster.running()]
    assert len({reply.index for reply in replies}) == 1
    assert all(reply.deduplicated for reply in replies[1:])
    assert len({reply.result for reply in replies}) == 1
    assert version(cluster, name) == 1
    for node in cluster.running():
        with node.client(20.0) as client:
            found = client.outcome(name)
        assert (found.state, found.index) == ("applied", replies[0].index)
    return replies


def applied_at(node: Node, name: str) -> bool:
    with node.client() as client, contextlib.suppress(AdminError):
        return any(entry.key == name for entry in client.log_read(last=20, applied=True))
    return False


def test_a_retry_after_each_kind_of_failure() -> None:
    with running_cluster(3, *OPTIONS) as cluster:
        # After an answer, through another node.
        first = retry(cluster[1], "heard")
        assert not first.deduplicated
        assert settled(cluster, "heard")[0].index == first.index

        # The answer is lost; the retry may overtake the first attempt.
        for node, name in zip(itertools.cycle(cluster.nodes.values()), "abcd", strict=False):
            send_and_leave(node, f"lost {name}")
            settled(cluster, f"lost {name}")

        # The leader is killed after the entry was committed; the answer is lost.
        old = cluster.leader()
        send_and_leave(cluster[old], "killed")
        others = [node for node in cluster.nodes.values() if node.id != old]
        wait_for(
            "the entry to be applied", lambda: all(applied_at(node, "killed") for node in others)
        )
        cluster[old].kill()
        cluster.settle()
        assert all(reply.deduplicated for reply in settled(cluster, "killed"))
        cluster.start()

        # The leader is killed at any moment: before the entry is appended or after it is committed.
        for number in range(3):
            old = cluster.leader()
            send_and_leave(cluster[old], f"early {number}")
            threading.Event().wait(random.random() * 0.01)
            cluster[old].kill()
            cluster.settle()
            settled(cluster, f"early {number}")
            cluster.start()

        # Leadership is handed over.
        with cluster.client(timeout=20.0) as client:
            client.transfer_leader()
        cluster.settle()
        for name in ("heard", "lost a", "killed"):
            assert all(reply.deduplicated for reply in settled(cluster, name))

        # All are killed and started again.
        for node in cluster.nodes.values():
            node.kill()
        cluster.start()
        for name in ("heard", "lost a", "killed"):
            assert all(reply.deduplicated for reply in settled(cluster, name))

        # A node that got the keys by a snapshot answers, and then leads.
        new = cluster[cluster.follower()]
        new.kill()
        leader = cluster[cluster.leader()]
        with leader.client(20.0) as client:
            for number in range(20):
                client.kv.put("filler", str(number))
            client.snapshot_create()
            client.compact(keep=1, force=True)
        new.start()
        cluster.settle()
        cluster.catch_up()
        with new.client() as client:
            assert client.log_stat().first_index > settled(cluster, "heard")[0].index
        with leader.client(20.0) as client:
            client.transfer_leader(new.id)
        assert cluster.leader() == new.id
        for name in ("heard", "lost a", "killed"):
            assert all(reply.deduplicated for reply in settled(cluster, name))
        found = raftctl("outcome", "killed", node=new)
        assert (found["state"], found["key"]) == ("applied", "killed")
        assert raftctl("outcome", "never", node=new)["state"] == "not_seen"


def test_the_client_retries_while_leaders_are_killed() -> None:
    with running_cluster(3, *OPTIONS) as cluster:
        stop = threading.Event()
        names: list[str] = []
        failed: list[Exception] = []

        def write(writer: int) -> None:
            with cluster.client(timeout=30.0) as client:
                for number in itertools.count():
                    if stop.is_set():
                        return
                    name = f"{writer}/{number}"
                    try:
                        client.kv.put(name, "x", idempotency_key=name)
                    except Exception as error:
                        failed.append(error)
                        return
                    names.append(name)

        def reached(goal: int) -> bool:
            return bool(failed) or len(names) >= goal

        writers = [threading.Thread(target=write, args=(n,)) for n in range(4)]
        for writer in writers:
            writer.start()
        try:
            for _ in range(3):
                goal = len(names) + 20
                wait_for("20 more", functools.partial(reached, goal))
                old = cluster.leader()
                cluster[old].kill()
                cluster.settle()
                cluster[old].start()
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        assert not failed
        with cluster.client(timeout=20.0) as client:
            versions = {pair.key.decode(): pair.version for pair in client.kv.range()}
        assert versions == dict.fromkeys(names, 1)
