"""Bits that the network changes between members reach no member's data."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from raftwire import Code
from tests.daemon.soundness.incident import Incident, logged
from tests.harness.ctl import on, raftctl
from tests.harness.processes import DEADLINE, Cluster, wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import NOISY, all_links

OPTIONS = ("--state-machine", "kv", "--election-timeout", "5s", "--heartbeat", "100ms")


def damaged(node):
    return node.status().counters["damaged_frames"]


def test_a_forwarded_write_that_is_damaged_is_counted_and_sent_again():
    with ProxiedCluster(3, *OPTIONS) as cluster:
        cluster.start()
        leader, follower = cluster[cluster.leader()], cluster[cluster.follower()]
        with follower.client(DEADLINE) as client:
            client.retries = False
            client.kv.put("first", "")
            for number in range(3):
                cluster.links.replace_once((follower.id, leader.id), b"balance=1", b"balance=9")
                client.kv.put("account", f"balance=1{number}")
        cluster.catch_up()
        for node in cluster.nodes.values():
            with node.client(DEADLINE) as client:
                pair = client.kv.get("account")
            assert (pair.value, pair.version) == (b"balance=12", 3)
            assert damaged(node) == (3 if node is leader else 0)
        assert logged(leader, "frame damaged") == 1
        assert "3 frames from other members were damaged" in on(leader, "doctor").out


@pytest.mark.long
@pytest.mark.parametrize("size", [0, 2000])
def test_dropped_or_added_bytes_neither_repeat_nor_lose_a_later_write(size):
    with ProxiedCluster(3, *OPTIONS) as cluster:
        cluster.start()
        link = cluster.follower(), cluster.leader()
        with cluster[link[0]].client(DEADLINE) as client:
            client.retries = False
            cluster.links.replace_once(link, b"z" * 300, b"z" * size)
            client.kv.put("first", "z" * 300)
            for _ in range(3):
                client.kv.put("account", "")
            cluster.links.replace_once(link, b"balance=1", b"balance=9")
            client.kv.put("account", "balance=1")
            assert client.kv.get("account").version == 4
        assert damaged(cluster[link[1]]) == 2


SHORTENS_A_FRAME = """
from raftd.transport.checksums import SealedDecoder

def feed(self, data, feed=SealedDecoder.feed, left=[800_000]):
    if left[0] and b"z" * 100 in data:
        shorter = data.replace(b"z", b"", left[0])
        left[0] -= len(data) - len(shorter)
        data = shorter
    return feed(self, data)

SealedDecoder.feed = feed
"""


@pytest.mark.long
def test_a_frame_that_has_lost_many_bytes_does_not_pass_for_a_slow_one():
    """Heartbeats would take minutes to fill it. The forward is hit first, then both appends."""
    with ProxiedCluster(3, *OPTIONS) as cluster:
        for node in cluster.nodes.values():
            node.customize(SHORTENS_A_FRAME)
        cluster.start()
        with cluster[cluster.follower()].client(DEADLINE) as client:
            client.kv.put("large", "z" * 900_000, idempotency_key="once")
            assert client.kv.get("large").value == b"z" * 900_000
        wait_for("all to count it", lambda: all(map(damaged, cluster.nodes.values())))


DAMAGES_AN_ANSWER = """
from raftd.transport.dial import Dialer
from raftwire.peer import Hello, parse_hello

def data_received(self, data, receive=Dialer.data_received, left=[Hello.{kind}]):
    if parse_hello(self._hello[4:]).kind in left and self.accepted.done() == {after_hello}:
        left.clear()
        data = data[:-1] + bytes([data[-1] ^ 0x80])
    receive(self, data)

Dialer.data_received = data_received
"""


def test_a_damaged_answer_to_a_hello_is_counted():
    with Cluster(2, *OPTIONS) as cluster:
        cluster[1].customize(DAMAGES_AN_ANSWER.format(kind="RAFT", after_hello=False))
        cluster.start()
        assert damaged(cluster[1]) == 1
        wait_for("the warning", lambda: logged(cluster[1], "frame damaged"))


@pytest.mark.long
def test_a_damaged_answer_to_an_announcement_is_counted():
    with Cluster(1, *OPTIONS) as cluster:
        cluster.start()
        node = cluster.join(2, 1)
        node.kill()
        node.customize(DAMAGES_AN_ANSWER.format(kind="JOIN", after_hello=False))
        node.start()
        wait_for("the count", lambda: node.status() and damaged(node))


@pytest.mark.long
def test_a_damaged_answer_to_a_snapshot_is_counted():
    with Incident(suspects=()) as cluster:
        cluster[1].customize(DAMAGES_AN_ANSWER.format(kind="SNAPSHOT", after_hello=True))
        cluster.start()
        cluster.lead(1)
        cluster[3].kill()
        cluster.go_on_without_the_log(1, 2)
        cluster[3].start()
        cluster.catch_up()
        assert damaged(cluster[1]) == 1


LOSES_A_CONNECTION = """
from raftd.transport.inbound import Connection

def data_received(self, data, receive=Connection.data_received, left=[b"unlucky"]):
    if left and left[0] in data:
        left.clear()
        return self.abort()
    receive(self, data)

Connection.data_received = data_received
"""


@pytest.mark.long
def test_a_keyed_write_that_is_lost_with_its_connection_is_repeated():
    with Cluster(3, "--state-machine", "kv", "--election-timeout", "1s") as cluster:
        for node in cluster.nodes.values():
            node.customize(LOSES_A_CONNECTION)
        cluster.start()
        follower = cluster[cluster.follower()]
        with ThreadPoolExecutor() as pool, follower.client(10 * DEADLINE) as client:
            pool.submit(client.kv.put, "unlucky", "", idempotency_key="once").result(DEADLINE)
            assert client.kv.get("unlucky").version == 1


@pytest.mark.long
def test_a_lost_write_without_a_key_fails_before_its_timeout():
    with (
        ThreadPoolExecutor() as pool,
        Cluster(3, "--state-machine", "kv", "--election-timeout", "2s") as cluster,
    ):
        for node in cluster.nodes.values():
            node.customize(LOSES_A_CONNECTION)
        cluster.start()
        with cluster[cluster.follower()].client(10 * DEADLINE) as client:
            error = pool.submit(client.propose, b"unlucky").exception(DEADLINE)
        assert error.code == Code.LEADERSHIP_LOST_UNKNOWN


@pytest.mark.long
def test_writes_and_a_snapshot_pass_noisy_links_unchanged():
    with ProxiedCluster(3, *OPTIONS) as cluster:
        cluster.start()
        late = cluster[cluster.follower()]
        late.kill()
        expected = {b"k%d" % number: b"%d" % number * 2000 for number in range(300)}
        cluster.links.rule(all_links(cluster.nodes), NOISY, 0.05)
        for node in cluster.running():
            with node.client(DEADLINE) as client:
                for key, value in expected.items():
                    client.kv.put(key, value, idempotency_key=f"{node.id} {key}")
        for node in cluster.running():
            raftctl("compact", "--keep", 1, "--yes", node=node)
        late.start()
        wait_for("the late node to answer", lambda: late.status() is not None)
        wait_for("its snapshot", lambda: late.status().first_index > 500, 4 * DEADLINE)
        assert sum(map(damaged, cluster.nodes.values())) > 10
        cluster.links.heal()
        for node in cluster.nodes.values():
            with node.client(DEADLINE) as client:
                pairs = list(client.kv.range("k"))
            assert {pair.key: pair.value for pair in pairs} == expected
            assert {pair.version for pair in pairs} == {2}
        raftctl("verify", node=late)
