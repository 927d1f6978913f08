"""Snapshots between real nodes: delayed, interrupted, damaged, replaced, and complete at the end.

A proxy before the receiver decides for each chunk whether it is passed on, so a test reaches the
same point of a transfer on any machine. The tests count the chunks that were passed on.
"""

from __future__ import annotations

import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from raftctl.ports import free_port
from raftd import failpoints
from raftd.transport.checksums import SEAL_BYTES, seal_frame
from raftwire import Client
from raftwire.frame import HEADER_BYTES
from raftwire.peer import PeerFrame
from tests.harness.ctl import raftctl
from tests.harness.processes import Cluster, Node, running_cluster, wait_for
from tests.harness.snapshot_proxy import Cut, SnapshotProxy

KV = ("--state-machine", "kv")
SHORT_LOG = ("--compact-entries", "10", "--compact-trailing", "30", "--history-entries", "10")
PUTS = 40
CHUNK = 256 * 1024
"""Bytes of a chunk."""


def fill(client: Client, puts: int = PUTS, name: str = "big") -> None:
    """Put 64 KiB of random data under each key."""
    for number in range(puts):
        client.kv.put(f"{name}-{number}", os.urandom(64 * 1024), timeout=30.0)


class Joining:
    """A new node behind a proxy, and the events that other nodes have logged since its start."""

    def __init__(self, cluster: Cluster, node_id: int, contacts: tuple[int, ...]) -> None:
        self.cluster = cluster
        port = free_port()
        self.proxy = SnapshotProxy(port)
        self.node = cluster.nodes[node_id] = Node(
            node_id, f"127.0.0.1:{self.proxy.port}", cluster.folder
        )
        self.node.arguments = [
            "--join",
            ",".join(cluster[contact].address for contact in contacts),
            "--listen",
            f"127.0.0.1:{port}",
            "--advertise",
            self.node.address,
            *cluster.options,
        ]
        self.node.start()
        wait_for("the new node to answer", lambda: self.node.status() is not None)
        self._before = {id_: len(log_lines(node)) for id_, node in cluster.nodes.items()}

    def logged(self, event: str, node_id: int = 1) -> int:
        """Return how often a node has logged an event."""
        lines = log_lines(self.cluster[node_id])[self._before[node_id] :]
        return sum(f'"{event}"' in line for line in lines)

    def wait_until_sent(self, node_id: int = 1) -> None:
        """Wait until the sender has noted that its snapshot has arrived."""
        wait_for("one snapshot to be sent", lambda: self.logged("snapshot sent", node_id) == 1)


def log_lines(node: Node) -> list[str]:
    return node.log_path.read_text(errors="replace").splitlines()


@contextmanager
def joining(cluster: Cluster, *contacts: int) -> Iterator[Joining]:
    """Start a new node, and remove it from the cluster at the end."""
    node_id = max(cluster.nodes) + 1
    joiner = Joining(cluster, node_id, contacts or (1,))
    with joiner.proxy:
        try:
            yield joiner
            with cluster.client(timeout=30.0) as client:
                client.member_remove(node_id)
        finally:
            joiner.node.kill()


@pytest.fixture(scope="module")
def alone() -> Iterator[Cluster]:
    """A cluster of one node, whose snapshot has several chunks."""
    with running_cluster(1, *KV, *SHORT_LOG) as cluster:
        with cluster[1].client(30.0) as client:
            fill(client)
        yield cluster


def caught_up(client: Client, node: Node) -> bool:
    status = node.status()
    return status is not None and status.applied == client.status().applied > 0


def files(node: Node, suffix: str) -> list[Path]:
    return sorted((node.data_dir / "snapshots").glob(f"*{suffix}"))


def part_bytes(node: Node) -> int:
    return sum(path.stat().st_size for path in files(node, ".part"))


def whole(cluster: Cluster, leader: Node, node: Node) -> None:
    """Fail unless a node has the leader's state, and neither has an unfinished snapshot."""
    assert raftctl("verify", node=leader)["ok"]
    for one in (leader, node):
        names = [path.name for path in (one.data_dir / "snapshots").iterdir()]
        assert all(name.endswith(".raftsnap") for name in names), names
    status = node.status()
    assert status is not None
    with node.client() as at_node:
        assert at_node.kv.get("big-1", consistency="stale") is not None


def once(proxy: SnapshotProxy) -> int:
    """Fail unless each byte was passed on exactly once, in order; return their number."""
    expected = 0
    for sent in proxy.chunks:
        assert sent.offset == expected, f"{sent} after {expected} bytes"
        expected = sent.end
    return expected


def snapshot_bytes(client: Client) -> int:
    return client.snapshot_list(timeout=30.0).snapshots[0].bytes


@pytest.mark.long
def test_an_interrupted_transfer_continues_where_it_stopped(alone: Cluster) -> None:
    # Attempt: the chunk at which it is cut, and whether in the middle of that chunk.
    cuts = {1: (0, False), 2: (2, False), 3: (2, True), 4: (5, True), 5: (5, False), 6: (7, False)}

    def rule(attempt: int, frame: PeerFrame, payload: bytes) -> bytes:
        number, inside = cuts.get(attempt, (10**6, False))
        if frame.HasField("chunk") and frame.chunk.offset >= number * CHUNK:
            framed = len(payload).to_bytes(4, "big") + payload
            raise Cut(framed[: len(framed) // 2] if inside else b"")
        return payload

    with alone[1].client(30.0) as client, joining(alone) as joiner:
        cluster, node, proxy = alone, joiner.node, joiner.proxy
        proxy.rule = rule
        client.member_add_learner(node.id, node.address)
        wait_for("the new node to catch up", lambda: caught_up(client, node))
        assert proxy.attempts == len(cuts) + 1
        assert once(proxy) == snapshot_bytes(client)
        reached = [0, 0, 2, 2, 5, 5, 7]
        assert [proxy.resumed[n] for n in range(1, 8)] == [n * CHUNK for n in reached]
        whole(cluster, cluster[1], node)
        assert joiner.logged("snapshot made") == 1
        joiner.wait_until_sent()


@pytest.mark.sample(1)
@pytest.mark.parametrize("where", ["offer", "chunk", "checksum", "link"])
def test_a_damaged_frame_is_sent_again(alone: Cluster, where: str) -> None:
    """Damage from before the frame was sealed, and on the link."""

    def rule(attempt: int, frame: PeerFrame, payload: bytes) -> bytes:
        if attempt > 1:
            return payload
        if where == "link":
            return payload[:-1] + bytes([payload[-1] ^ (frame.chunk.offset == 3 * CHUNK)])
        damaged = PeerFrame.FromString(payload[SEAL_BYTES:])
        if where == "offer" and frame.HasField("offer"):
            damaged.offer.size += 1
        elif frame.HasField("chunk") and frame.chunk.offset == 3 * CHUNK:
            if where == "checksum":
                damaged.chunk.crc32 ^= 1 << 20
            else:
                data = bytearray(frame.chunk.data)
                data[CHUNK // 2] ^= 1
                damaged.chunk.data = bytes(data)
        return seal_frame(damaged.SerializeToString())[HEADER_BYTES:]

    with alone[1].client(30.0) as client, joining(alone) as joiner:
        cluster, node, proxy = alone, joiner.node, joiner.proxy
        proxy.rule = rule
        client.member_add_learner(node.id, node.address)
        wait_for("the new node to catch up", lambda: caught_up(client, node))
        assert proxy.attempts == 2
        assert proxy.resumed[2] == (0 if where == "offer" else 3 * CHUNK)
        taken = [p for p in proxy.chunks if p.attempt == 2 or p.offset < 3 * CHUNK]
        assert sum(sent.size for sent in taken) == snapshot_bytes(client)
        assert joiner.logged("snapshot not sent") == 1
        whole(cluster, cluster[1], node)


@pytest.mark.sample(1)
@pytest.mark.parametrize("side", ["sender", "receiver"])
def test_a_file_that_is_damaged_during_its_transfer_is_sent_again(
    alone: Cluster, side: str
) -> None:
    """Each chunk has a correct checksum; only the hash of the file shows the damage."""
    with alone[1].client(30.0) as client, joining(alone) as joiner:
        cluster, node, proxy = alone, joiner.node, joiner.proxy
        proxy.hold_from = 4 * CHUNK
        client.member_add_learner(node.id, node.address)
        wait_for("four chunks", lambda: part_bytes(node) == 4 * CHUNK)
        if side == "sender":
            newest = client.snapshot_list().snapshots[0].id
            rotten = next((cluster[1].data_dir / "snapshots").glob(f"{newest}*"))
            position = -100_000
        else:
            node.kill()
            rotten, position = files(node, ".part")[0], 2 * CHUNK
        content = bytearray(rotten.read_bytes())
        content[position] ^= 0x40
        rotten.write_bytes(content)
        proxy.cut()
        if side == "receiver":
            node.start()
        proxy.hold_from = None
        wait_for("the new node to catch up", lambda: caught_up(client, node))
        # The whole file is sent again, not only the damaged part.
        assert 0 in [offset for n, offset in proxy.resumed.items() if n > 1]
        assert joiner.logged("snapshot damaged") == (side == "sender")
        assert joiner.logged("snapshot made") == (2 if side == "sender" else 1)
        whole(cluster, cluster[1], node)


@pytest.mark.long
def test_the_log_is_kept_for_a_slow_transfer_and_no_longer() -> None:
    """During the transfer there are writes, newer snapshots and compactions."""
    rate = 2 * 2**20
    options = (*KV, *SHORT_LOG, "--snapshot-rate", str(rate), "--snapshot-keep", "1")
    with running_cluster(1, *options) as cluster, cluster[1].client(30.0) as client:
        fill(client)
        before = client.status()
        with joining(cluster) as joiner:
            node, proxy = joiner.node, joiner.proxy
            proxy.hold_from = 4 * CHUNK
            client.member_add_learner(node.id, node.address)
            seen = []

            def moving() -> bool:
                row = next(row for row in client.progress().rows if row.id == node.id)
                if row.snapshot_bytes and row.eta_ms:
                    seen.append(row)
                return bool(seen) and proxy.holding

            wait_for("the progress to show", moving)
            index = client.snapshot_list().snapshots[0].index
            for number in range(300):
                client.kv.put(f"meanwhile-{number % 40}", str(number))
                if number in (100, 200):
                    client.snapshot_create(timeout=30.0)
            stat = client.log_stat()
            assert stat.last_index - index >= 300
            assert stat.first_index <= index + 1, "entries that the new node needs were dropped"
            assert len(files(cluster[1], ".raftsnap")) == 2, "the one being sent, and the newest"
            proxy.hold_from = None
            wait_for("the new node to catch up", lambda: caught_up(client, node))
            joiner.wait_until_sent()
            assert proxy.attempts == 1
            size = once(proxy)
            assert all(0 < row.snapshot_bytes <= row.snapshot_bytes_total == size for row in seen)
            assert all(row.rate_bytes_per_s > 0 for row in seen)
            # The rate is limited from the first chunk on, also after the pause.
            first = proxy.chunks[0]
            for sent in proxy.chunks[:4]:
                assert sent.offset <= (sent.at - first.at) * rate + CHUNK
            # There was no election, and the log is compacted again.
            after = client.status()
            assert (after.term, after.leader) == (before.term, before.leader)
            for number in range(100):
                client.kv.put("after", str(number))
            stat = client.log_stat()
            assert stat.last_index - stat.first_index < 60
            assert len(files(cluster[1], ".raftsnap")) == 1
            whole(cluster, cluster[1], node)


def test_above_a_limit_the_log_is_not_kept_and_a_newer_snapshot_is_sent() -> None:
    options = (*KV, *SHORT_LOG, "--compact-trailing-bytes", "128KiB", "--snapshot-keep", "1")
    with running_cluster(1, *options) as cluster, cluster[1].client(30.0) as client:
        fill(client)
        with joining(cluster) as joiner:
            node, proxy = joiner.node, joiner.proxy
            proxy.hold_from = 4 * CHUNK
            client.member_add_learner(node.id, node.address)
            wait_for("four chunks", lambda: part_bytes(node) == 4 * CHUNK)
            index = client.snapshot_list().snapshots[0].index
            old = files(node, ".part")
            # More than the limit, which is eight times --compact-trailing-bytes.
            fill(client, 30, "more")
            assert client.log_stat().first_index > index + 1
            # The newer one is held too: otherwise its partial file could come and go unseen.
            proxy.cut()
            wait_for(
                "a newer snapshot",
                lambda: files(node, ".part") != old and part_bytes(node) == 4 * CHUNK,
            )
            assert len(files(node, ".part")) == 1, "the old part was not removed"
            proxy.hold_from = None
            wait_for("the new node to catch up", lambda: caught_up(client, node))
            joiner.wait_until_sent()
            assert len(files(cluster[1], ".raftsnap")) == 1
            whole(cluster, cluster[1], node)


@pytest.mark.sample(1)
@pytest.mark.parametrize("side", ["sender", "receiver"])
def test_after_kill_9_no_chunk_is_sent_again(alone: Cluster, side: str) -> None:
    with alone[1].client(30.0) as client, joining(alone) as joiner:
        cluster, node, proxy = alone, joiner.node, joiner.proxy
        proxy.hold_from = 5 * CHUNK
        client.member_add_learner(node.id, node.address)
        wait_for("five chunks", lambda: part_bytes(node) == 5 * CHUNK)
        size = snapshot_bytes(client)
        for number in range(100):
            client.kv.put(f"meanwhile-{number}", "x")
        victim = cluster[1] if side == "sender" else node
        victim.kill()
        proxy.cut()
        attempts = proxy.attempts
        if side == "sender":
            # After its start, and without a request of the new node, it keeps the log as well.
            node.signal(signal.SIGSTOP)
            victim.start()
            cluster.settle([1])
            for number in range(100):
                client.kv.put(f"alone-{number}", "x", timeout=30.0)
            node.signal(signal.SIGCONT)
        else:
            victim.start()
        proxy.hold_from = None
        wait_for("the new node to catch up", lambda: caught_up(client, node), 60.0)
        assert once(proxy) == size, "a chunk was sent twice"
        assert [offset for n, offset in proxy.resumed.items() if n > attempts] == [5 * CHUNK]
        assert joiner.logged("snapshot made") == 1
        whole(cluster, cluster[1], node)


@pytest.mark.sample(1)
@pytest.mark.parametrize("how", ["killed", "handed over"])
def test_another_leader_takes_over_a_transfer(how: str) -> None:
    with running_cluster(3, *KV, *SHORT_LOG) as cluster:
        with cluster.client(1, 2, 3, timeout=30.0) as client:
            fill(client, 24)
        leader = cluster.leader()
        others = [node_id for node_id in (1, 2, 3) if node_id != leader]
        with joining(cluster, *others) as joiner:
            node, proxy = joiner.node, joiner.proxy
            proxy.hold_from = 3 * CHUNK
            with cluster[leader].client(30.0) as client:
                client.member_add_learner(node.id, node.address)
                wait_for("four chunks", lambda: part_bytes(node) == 3 * CHUNK)
                old = files(node, ".part")
                if how == "handed over":
                    client.transfer_leader(others[0])
            if how == "killed":
                cluster[leader].kill()
            new = cluster.settle(others)
            with cluster[new].client(30.0) as client:
                # The new leader's offer replaces the old one.
                wait_for(
                    "the offer of the new leader", lambda: files(node, ".part") not in ([], old)
                )
                client.kv.put("meanwhile", "x")
                proxy.hold_from = None
                wait_for("the new node to catch up", lambda: caught_up(client, node), 60.0)
            if how == "killed":
                cluster.start(leader)
            assert joiner.logged("snapshot sent", leader) == 0
            joiner.wait_until_sent(new)
            whole(cluster, cluster[new], node)


@pytest.mark.long
def test_a_follower_that_missed_compacted_entries_gets_a_snapshot() -> None:
    with running_cluster(3, *KV, *SHORT_LOG) as cluster:
        victim = cluster.follower()
        cluster[victim].kill()
        others = [node_id for node_id in (1, 2, 3) if node_id != victim]
        with cluster.client(*others, timeout=30.0) as client:
            fill(client, 10)
            for number in range(100):
                client.kv.put("k", str(number))
            stat = client.log_stat()
            assert stat.first_index > 50
        for node_id in others:
            with cluster[node_id].client() as client:
                client.snapshot_create()
            # As an operator may do to free space.
            shutil.rmtree(cluster[node_id].data_dir / "snapshots")
        cluster.start(victim)
        cluster.catch_up()
        leader = cluster[cluster.leader()]
        whole(cluster, leader, cluster[victim])
        assert sum('"snapshot sent"' in line for line in log_lines(leader)) == 1


def test_a_received_file_that_is_damaged_before_its_installation_is_sent_again(
    alone: Cluster,
) -> None:
    with alone[1].client(30.0) as client, joining(alone) as joiner:
        node = joiner.node
        node.kill()
        node.variables = {failpoints.VARIABLE: "snapshot.received"}
        node.start()
        client.member_add_learner(node.id, node.address)
        node.wait()
        (file,) = files(node, ".raftsnap")
        content = bytearray(file.read_bytes())
        content[len(content) // 2] ^= 0x40
        file.write_bytes(content)
        node.variables = {}
        node.start()
        wait_for("the new node to catch up", lambda: caught_up(client, node))
        whole(alone, alone[1], node)
