"""Stale reads, reads by lease, and linearizable reads of real nodes."""

from __future__ import annotations

import random
import re
import signal
import socket
import threading
import time
from collections.abc import Callable

import pytest

from raftwire import AdminError, Client
from raftwire.errors import Code
from raftwire.frame import FrameDecoder, encode_frame
from raftwire.kv import get, read_query
from raftwire.limits import ADMIN_RESPONSE_BYTES_MAX, NUMBER_MAX
from raftwire.proto.admin_pb2 import QueryReply, QueryRequest, Request, Response
from tests.harness.processes import Cluster, Node, Threads, running_cluster, wait_for
from tests.torture.proxy import CUT, DEAF, between
from tests.torture.scene import Scene

KV = ("--state-machine", "kv")
QUICK = ("--heartbeat", "50ms", "--election-timeout", "500ms")
LEASE = ("--read-mode", "lease")


def stale(client: Client, key: str, max_stale_ms: int = 0) -> QueryReply:
    return client.query(get(key), consistency="stale", max_stale_ms=max_stale_ms)


def value(reply: QueryReply) -> bytes | None:
    found = read_query(reply.result).kvs
    return found[0].value if found else None


def pause(seconds: float) -> None:
    end = time.monotonic() + seconds
    wait_for("time to pass", lambda: time.monotonic() > end)


def rounds(node: Node) -> int:
    """Return the number of heartbeat rounds that a node has made for reads."""
    with node.client() as client:
        found = re.search(r"^raftd_read_rounds_total (\S+)$", client.metrics(), re.MULTILINE)
    assert found
    return int(float(found[1]))


# --- stale reads --------------------------------------------------------------------------------


@pytest.mark.long
def test_stale_reads_report_the_age_of_the_state() -> None:
    with running_cluster(3, *KV, *QUICK) as cluster:
        follower = cluster[cluster.follower()]
        others = [node for node in cluster.nodes.values() if node is not follower]
        with follower.client() as client:
            # It answers also while the age is not known.
            assert stale(client, "k").stale_ms in (*range(10_000), NUMBER_MAX)
            wait_for("a confirmation", lambda: stale(client, "k").stale_ms < 1000)
            # An acknowledged write may be missing only if the age allows it.
            with others[0].client() as writer:
                for number in range(20):
                    writer.kv.put("k", str(number))
                    done = asked = time.monotonic()
                    while value(reply := stale(client, "k")) != str(number).encode():
                        assert reply.stale_ms >= 1000 * (asked - done)
                        asked = time.monotonic()
                # A state that is older than the limit is confirmed first.
                writer.kv.put("k", "last")
                pause(0.01)
                assert value(stale(client, "k", 10)) == b"last"
            for node in others:
                node.signal(signal.SIGSTOP)
            # Without a leader the age grows.
            for seconds in (0.7, 1.4):
                pause(0.7)
                reply = stale(client, "k")
                assert reply.stale_ms >= 1000 * seconds
                assert value(reply) == b"last"
            with pytest.raises(AdminError) as failed:
                stale(client, "k", 1000)
            assert failed.value.code == Code.STALE
            assert "limit is 1000 ms" in failed.value.message
            # After a restart the age is not known.
            follower.kill()
            follower.start()
            wait_for("the follower to answer", lambda: follower.status() is not None)
            assert stale(client, "k").stale_ms == NUMBER_MAX
            with pytest.raises(AdminError) as failed:
                stale(client, "k", 60_000)
            assert failed.value.code == Code.STALE
            for node in others:
                node.signal(signal.SIGCONT)
            cluster.settle()
            wait_for("a confirmation", lambda: stale(client, "k").stale_ms < 1000)
            assert value(stale(client, "k", 1000)) == b"last"


def asking(
    node: Node, count: int, **options: object
) -> tuple[list[threading.Thread], list[object]]:
    """Start threads that read ``k`` at a node; return them, and a list for their answers."""
    answers: list[object] = []

    def ask() -> None:
        with Client(str(node.socket), timeout=20.0, retries=False) as client:
            try:
                answers.append(client.query(get("k"), **options))  # type: ignore[arg-type]
            except AdminError as error:
                answers.append(error)

    threads = [threading.Thread(target=ask) for _ in range(count)]
    for thread in threads:
        thread.start()
    return threads, answers


def test_a_node_that_was_paused_does_not_take_old_heartbeats_for_new_ones() -> None:
    with running_cluster(3, *KV, *QUICK) as cluster:
        follower = cluster[cluster.follower()]
        with cluster.client(cluster.leader()) as writer, follower.client() as client:
            writer.kv.put("k", "old")
            wait_for("a confirmation", lambda: stale(client, "k").stale_ms < 1000)
            follower.signal(signal.SIGSTOP)
            writer.kv.put("k", "new")
            written = time.monotonic()
            # When it continues, its sockets hold these requests and old heartbeats.
            threads, answers = asking(follower, 8, consistency="stale")
            pause(1.5)
            continued = time.monotonic()
            follower.signal(signal.SIGCONT)
            for thread in threads:
                thread.join()
            assert len(answers) == 8
            for reply in answers:
                assert isinstance(reply, QueryReply)
                if value(reply) != b"new":
                    assert reply.stale_ms >= 1000 * (continued - written)


# --- rounds -------------------------------------------------------------------------------------


def read_many(node: Node, count: int) -> None:
    """Send reads in one piece, so that the node gets them together also when it is busy."""
    query = QueryRequest(data=get("k"))
    sent = b"".join(
        encode_frame(Request(id=number, deadline_ms=20_000, query=query).SerializeToString())
        for number in range(1, count + 1)
    )
    with socket.socket(socket.AF_UNIX) as sock:
        sock.settimeout(20.0)
        sock.connect(str(node.socket))
        sock.sendall(sent)
        decoder, left = FrameDecoder(ADMIN_RESPONSE_BYTES_MAX), count
        while left:
            for frame in decoder.feed(sock.recv(65536)):
                assert Response.FromString(frame).WhichOneof("body") == "query"
                left -= 1


def test_many_reads_share_a_round() -> None:
    with running_cluster(3, *KV) as cluster:
        leader = cluster.leader()
        follower = cluster.follower()
        for node_id in (leader, follower):
            before = rounds(cluster[leader])
            read_many(cluster[node_id], 500)
            assert 1 <= rounds(cluster[leader]) - before <= 5
        assert cluster.leader() == leader


# --- leases -------------------------------------------------------------------------------------


def wait_for_another(cluster: Cluster, old: Node) -> None:
    """Wait until the other nodes have elected one of them."""

    def elected() -> bool:
        replies = [node.status() for node in cluster.nodes.values() if node is not old]
        return any(reply is not None and reply.role == "leader" for reply in replies)

    wait_for("another leader", elected)


def test_reads_by_lease_make_no_rounds_until_the_lease_ends() -> None:
    options = (*KV, *LEASE, "--heartbeat", "200ms", "--election-timeout", "2s")
    with running_cluster(3, *options) as cluster:
        leader = cluster[cluster.leader()]
        with leader.client() as client:
            client.kv.put("k", "1")

            def none_made() -> bool:
                # On a busy machine a late tick may end the lease for some time.
                before = rounds(leader)
                for _ in range(50):
                    assert client.query(get("k"), consistency="lease").index
                return rounds(leader) == before

            wait_for("50 reads without a round", none_made)
            # Without answers of the others the lease ends, and reads need a round.
            others = [node for node in cluster.nodes.values() if node is not leader]
            for node in others:
                node.signal(signal.SIGSTOP)
            pause(2.0)
            with pytest.raises(AdminError) as failed:
                client.query(get("k"), consistency="lease", timeout=1.0)
            assert failed.value.code in (Code.TIMEOUT, Code.NO_QUORUM, Code.NO_LEADER)
            for node in others:
                node.signal(signal.SIGCONT)
            with cluster.client(timeout=20.0) as any_of_them:
                assert value(any_of_them.query(get("k"), consistency="lease")) == b"1"


@pytest.mark.long
def test_a_leader_that_was_paused_does_not_read_by_an_expired_lease() -> None:
    with Scene(3, random.Random(1), *QUICK, *LEASE) as cluster:
        cluster.start()
        for number in range(3):
            leader = cluster[cluster.leader()]
            others = [node.id for node in cluster.nodes.values() if node is not leader]
            with leader.client() as client:
                client.kv.put("k", f"old {number}")
            leader.signal(signal.SIGSTOP)
            # It hears nothing of the other leader: it has only its clock, and old answers to its
            # heartbeats.
            cluster.network.rule(between([leader.id], others), DEAF)
            threads, answers = asking(leader, 8, consistency="lease")
            wait_for_another(cluster, leader)
            with cluster.client(*others, timeout=20.0) as client:
                client.kv.put("k", f"new {number}", idempotency_key=f"new {number}")
            leader.signal(signal.SIGCONT)
            wait_for(
                "the old leader to step down",
                lambda: (status := leader.status()) is not None and status.role != "leader",  # noqa: B023
            )
            cluster.network.heal()
            for thread in threads:
                thread.join()
            assert len(answers) == 8
            for answer in answers:
                if isinstance(answer, QueryReply):
                    assert value(answer) == f"new {number}".encode()
            cluster.settle()


# DEAF: in a third of the runs the leader steps down before the election of another one, and a
# lease without end would not show. CUT: the leader refuses reads because connections break.
@pytest.mark.sample(1)
@pytest.mark.parametrize(("mode", "times"), [(CUT, 1), (DEAF, 4)])
def test_a_leader_without_its_followers_does_not_read_by_an_expired_lease(
    mode: str, times: int
) -> None:
    acknowledged = 0

    def floor() -> int:
        return acknowledged

    with Scene(3, random.Random(1), *QUICK, *LEASE) as cluster:
        cluster.start()
        with cluster.client() as client:
            client.kv.put("k", "0")
        for _ in range(times):
            leader = cluster[cluster.leader()]
            others = [node.id for node in cluster.nodes.values() if node is not leader]
            with Readers(leader, floor) as readers:
                wait_for("reads by the lease", lambda: readers.answered > 50)
                cluster.network.rule(between([leader.id], others), mode)
                with cluster.client(*others, timeout=20.0) as client:
                    for _ in range(50):
                        # With a key the put is repeated after a change of leaders.
                        number = str(acknowledged + 1)
                        client.kv.put("k", number, idempotency_key=number)
                        acknowledged += 1
                cluster.network.heal()
                wait_for("the newest value to be read", lambda: readers.newest == acknowledged)  # noqa: B023
            assert not readers.wrong


class Readers(Threads):
    """Clients that read ``k`` at a node by its lease until `stop`.

    Args:
        node: The node.
        acknowledged: Returns the highest number whose write was acknowledged.
    """

    def __init__(self, node: Node, acknowledged: Callable[[], int]) -> None:
        self.answered = 0
        self.newest = 0
        self.wrong: list[str] = []
        self._node = node
        self._acknowledged = acknowledged
        super().__init__([self._run] * 3)

    def _run(self) -> None:
        with self._node.client(2.0) as client:
            while not self._stop.is_set():
                least = self._acknowledged()
                try:
                    found = value(client.query(get("k"), consistency="lease", timeout=0.3))
                except AdminError:
                    continue
                self.answered += 1
                self.newest = int(found or b"0")
                if self.newest < least:
                    self.wrong.append(f"{found!r} after {least} was acknowledged")
