"""Real nodes on full, failing and slow disks.

A full disk is a small tmpfs below one node's data, where mounting is allowed. strace makes system
calls fail or take long, and marks them, so a test counts only the calls that were changed. Damaged
data is in `test_damaged_data`; tests/RELIABILITY.md has the table.
"""

from __future__ import annotations

import contextlib
import os
import resource
import subprocess
import threading
from collections.abc import Iterator
from io import FileIO
from pathlib import Path

import pytest

from raftctl.ports import free_port
from raftwire import AdminError, Client
from tests.harness.processes import (
    Cluster,
    Node,
    Writers,
    check_written,
    running_cluster,
    wait_for,
)
from tests.harness.snapshot_proxy import SnapshotProxy
from tests.harness.strace import DELAYED, INJECTED, Strace, needs_strace

DISK = 74
"""Exit status of a node whose disk fails."""
LIMIT = 71


@contextlib.contextmanager
def small_disk(node: Node, megabytes: int) -> Iterator[None]:
    """Put a node's data on a file system of its own; skip where mounting is not allowed."""
    node.data_dir.mkdir(mode=0o700)
    options = f"size={megabytes}m,mode=0700"
    done = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", options, "tmpfs", node.data_dir],
        capture_output=True,
        check=False,
    )
    if done.returncode:
        pytest.skip(f"mounting is not allowed: {done.stderr.decode().strip()}")
    try:
        yield
    finally:
        node.kill()
        subprocess.run(["umount", "-l", node.data_dir], check=True)


def fill(node: Node, leave: int = 0) -> Path:
    """Fill a node's disk except for ``leave`` bytes; return the file to remove."""
    filler = node.data_dir / "filler"
    with filler.open("wb", buffering=0) as stream:
        # Nothing is allocated if the node has written in the meantime.
        wait_for("the disk to be full", lambda: top_up(stream, leave))
        with contextlib.suppress(OSError):
            while leave == 0:
                stream.seek(0, os.SEEK_END)
                stream.write(bytes(4096))
    return filler


def top_up(stream: FileIO, leave: int) -> bool:
    """Extend a file until ``leave`` bytes are free; return whether no more are free."""
    descriptor = stream.fileno()
    found = os.fstatvfs(descriptor)
    more = found.f_bavail * found.f_frsize - leave
    if more > 0:
        with contextlib.suppress(OSError):
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, more)
    found = os.fstatvfs(descriptor)
    return found.f_bavail * found.f_frsize <= leave


@contextlib.contextmanager
def kept_full(node: Node, leave: int) -> Iterator[None]:
    """Leave at most ``leave`` bytes free, also when the store deletes files that it has merged."""
    done = threading.Event()
    filler = fill(node, leave=leave)

    def refill() -> None:
        with filler.open("r+b", buffering=0) as stream:
            while not done.wait(0.005):
                top_up(stream, leave)

    thread = threading.Thread(target=refill)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
        filler.unlink()


def stopped_by_its_disk(node: Node, *words: str, status: int = DISK) -> None:
    """Wait until a node has stopped; fail unless it names one of these reasons, and the advice."""
    wait_for(f"node {node.id} to stop", lambda: not node.running)
    assert node.wait() == status, node.last_lines()
    last = node.last_lines(40)
    assert any(word in last for word in words), last
    assert "start the node again" in last or "start it again" in last, "the advice is missing"


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with running_cluster(3) as cluster:
        yield cluster


@pytest.fixture
def three(running: Cluster) -> Cluster:
    """Three running nodes."""
    running.start()
    return running


@pytest.fixture(scope="module")
def patient() -> Iterator[Cluster]:
    """A cluster in which a busy machine causes no election."""
    with running_cluster(3, "--election-timeout", "10s") as cluster:
        yield cluster


# --- full ---------------------------------------------------------------------------------------


@pytest.mark.sample(1)
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_full_disk_stops_its_node_and_nothing_is_lost(role: str) -> None:
    with Cluster(3, "--min-free-disk", "0") as cluster, small_disk(cluster[1], 48):
        victim = cluster[1]
        cluster.start()
        with cluster.client(timeout=30.0) as client:
            client.transfer_leader(1 if role == "leader" else 2)
        cluster.settle()
        with Writers(cluster, 1, ids=(2, 3)) as writers:
            writers.wait_for_progress()
            filler = fill(victim)
            stopped_by_its_disk(victim, "No space left")
            writers.wait_for_progress()
            filler.unlink()
            cluster.start(1)
            writers.wait_for_progress()
            written = writers.finish()
        # After a split vote, an election can last longer than a node holds a write.
        by_election = {"NO_LEADER", "NOT_LEADER"} if role == "leader" else set()
        refusals = {code for code in written.codes if not code.endswith("_UNKNOWN")}
        assert refusals <= by_election, "the others had free space"
        check_written(written, cluster.check_equal())


def test_below_min_free_disk_proposals_are_refused_until_space_is_freed() -> None:
    with Cluster(1, "--min-free-disk", "16MiB") as cluster, small_disk(cluster[1], 64):
        cluster.start()
        with cluster[1].client() as client:
            client.propose(b"room")
            filler = fill(cluster[1], leave=8 * 2**20)

            said = []

            def refused() -> bool:
                try:
                    client.propose(b"more")
                except AdminError as error:
                    said.append(error)
                    return True
                return False

            wait_for("proposals to be refused", refused)
            assert said[0].code == "QUOTA"
            assert str(16 * 2**20) in said[0].message, "the limit"
            assert client.status().role == "leader"
            filler.unlink()
            wait_for("proposals to be accepted again", lambda: not refused())


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("puts", "least", "leave"), [(6, "0", 3 * 2**20), (24, "16MiB", 24 * 2**20)]
)
def test_without_space_for_a_snapshot_the_node_still_serves(
    puts: int, least: str, leave: int
) -> None:
    """The snapshot reaches the end of the disk, or --min-free-disk."""
    options = ("--state-machine", "kv", "--min-free-disk", least)
    with Cluster(1, *options) as cluster, small_disk(cluster[1], 192):
        cluster.start()
        folder = cluster[1].data_dir / "snapshots"
        with cluster[1].client(30.0) as client:
            for number in range(puts):
                client.kv.put(f"big-{number}", os.urandom(900_000))
            with kept_full(cluster[1], leave):
                with pytest.raises(AdminError) as caught:
                    client.snapshot_create()
                assert not caught.value.retryable
                assert caught.value.code == "QUOTA"
                assert list(folder.iterdir()) == []
                assert client.kv.get("big-1") is not None
            assert client.snapshot_create().snapshot.bytes > puts * 900_000


def test_a_snapshot_is_sent_again_when_the_receiver_has_space() -> None:
    options = ("--state-machine", "kv", "--min-free-disk", "0", "--compact-entries", "1")
    with (
        running_cluster(1, *options, "--compact-trailing", "2") as cluster,
        cluster[1].client(30.0) as client,
    ):
        for number in range(8):
            client.kv.put(f"big-{number}", os.urandom(900_000))
        port = free_port()
        with SnapshotProxy(port) as proxy:
            node = cluster.nodes[2] = Node(2, f"127.0.0.1:{proxy.port}", cluster.folder)
            node.arguments = [
                "--join",
                cluster[1].address,
                "--listen",
                f"127.0.0.1:{port}",
                "--advertise",
                node.address,
                *cluster.options,
            ]
            with small_disk(node, 96):
                node.start()
                wait_for("the new node to answer", lambda: node.status() is not None)
                proxy.hold_from = 512 * 1024
                client.member_add_learner(2, node.address)
                wait_for("512 KiB", lambda: proxy.carried == 512 * 1024 and proxy.holding)
                with kept_full(node, leave=100_000):
                    attempts = proxy.attempts
                    proxy.hold_from = None
                    # The first attempt finds the disk full; the next is refused at once.
                    wait_for("another attempt", lambda: proxy.attempts > attempts)
                    assert list((node.data_dir / "snapshots").iterdir()) == []
                    status = node.status()
                    assert status is not None, "the node has stopped"
                    assert status.applied == 0

                    def both_name_the_cause() -> bool:
                        said = (client.status(), node.status())
                        return all(one and "to install, and" in str(one.health) for one in said)

                    wait_for("health to name the lack of space", both_name_the_cause)
                    assert "member add" not in str(node.status().health)
                wait_for(
                    "the new node to catch up",
                    lambda: (
                        (status := node.status()) is not None
                        and status.applied == client.status().applied
                    ),
                )


# --- failing ------------------------------------------------------------------------------------


def newest(node: Node, pattern: str) -> Path:
    return max((node.data_dir / "db").glob(pattern), key=lambda path: path.name)


@pytest.mark.sample(2)
@needs_strace
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("call", ["fdatasync", "write"])
def test_an_error_of_the_disk_stops_its_node_and_nothing_is_lost(
    three: Cluster, role: str, call: str
) -> None:
    leader = three.settle()
    victim = three[leader if role == "leader" else three.follower()]
    others = [node.id for node in three.nodes.values() if node is not victim]
    # Only writes to its journal fail; writes to sockets use the same call.
    journal = newest(victim, "*.log")
    before = three.catch_up()
    with Writers(three, 1, ids=others) as writers:
        writers.wait_for_progress()
        strace = Strace(victim, f"{call}:error=EIO:when=3+", journal)
        try:
            # The flush fails, or the next write, which reports the failed flush.
            stopped_by_its_disk(victim, "Input/output error", "Seen error")
        finally:
            strace.detach()
        assert strace.calls(INJECTED) > 0
        writers.wait_for_progress()
        three.start(victim.id)
        writers.wait_for_progress()
        written = writers.finish()
    check_written(written, [entry for entry in three.check_equal() if entry.index > before])


def read_all(client: Client) -> None:
    for number in range(60):
        assert client.kv.get(f"k{number}", consistency="stale") is not None, "a key is missing"


@needs_strace
def test_an_error_while_reading_stops_the_node() -> None:
    with running_cluster(1, "--state-machine", "kv") as cluster:
        node = cluster[1]
        with node.client(30.0) as client:
            for number in range(60):
                client.kv.put(f"k{number}", os.urandom(50_000))
        # After a restart the data is in tables, and not in a cache.
        assert node.terminate() == 0
        cluster.start()
        tables = list((node.data_dir / "db").glob("*.sst"))
        strace = Strace(node, "pread64:error=EIO:when=1+", *tables)
        try:
            with node.client() as client, pytest.raises(AdminError) as caught:
                read_all(client)
            assert caught.value.code != "NOT_FOUND"
            stopped_by_its_disk(node, "Input/output error")
        finally:
            strace.detach()
        assert strace.calls(INJECTED) > 0
        cluster.start()
        with node.client() as client:
            read_all(client)


def test_a_node_stops_when_its_data_is_removed(three: Cluster) -> None:
    """RocksDB still writes to removed files, which a restart would not find."""
    victim = three[three.follower()]
    aside = victim.data_dir.with_name("aside")
    victim.data_dir.rename(aside)
    stopped_by_its_disk(victim, "no longer where it was")
    aside.rename(victim.data_dir)
    three.start(victim.id)
    three.catch_up()


# --- slow ---------------------------------------------------------------------------------------


@pytest.mark.sample(1)
@needs_strace
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_slow_disk_causes_no_needless_election(patient: Cluster, role: str) -> None:
    three = patient
    leader = three.settle()
    victim = three[leader if role == "leader" else three.follower()]
    others = [node.id for node in three.nodes.values() if node is not victim]
    status = three[leader].status()
    assert status is not None
    before = three.catch_up()
    with Writers(three, 1, ids=others) as writers:
        writers.wait_for_progress()
        strace = Strace(victim, "fdatasync:delay_exit=2000000")
        try:
            wait_for("a flush to be slow", lambda: strace.calls(DELAYED) > 0)
            # The other two are a quorum.
            writers.wait_for_progress(50)
        finally:
            strace.detach()
        written = writers.finish()
    assert victim.running
    settled = three.settle()
    after = three[settled].status()
    assert after is not None
    if role == "follower":
        assert (after.term, settled) == (status.term, leader), "there was an election"
    else:
        # The leader may hand over because of its first slow flush.
        assert after.term <= status.term + 2
    check_written(written, [entry for entry in three.check_equal() if entry.index > before])


# --- descriptors --------------------------------------------------------------------------------


def limit_descriptors(node: Node, more: int) -> None:
    """Let a node open only ``more`` further files."""
    used = {int(path.name) for path in Path(f"/proc/{node.pid}/fd").iterdir()}
    free = [number for number in range(max(used) + more + 2) if number not in used]
    hard = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)[1]
    # The limit is the highest number plus one; unused numbers below it are free.
    limit = free[more] if more < len(free) else max(used) + 1
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (limit, hard))


def test_without_descriptors_open_connections_are_served_and_new_ones_wait(
    patient: Cluster,
) -> None:
    leader = patient[patient.settle()]
    limits = resource.prlimit(leader.pid, resource.RLIMIT_NOFILE)
    with leader.client() as client, contextlib.ExitStack() as stack:
        before = client.status()
        limit_descriptors(leader, 3)
        for _ in range(8):
            # Each takes a descriptor while there is one.
            crowd = stack.enter_context(Client(str(leader.socket), timeout=0.3, retries=False))
            with contextlib.suppress(AdminError):
                crowd.status()
        for number in range(20):
            client.propose(b"crowded %d" % number)
        after = client.status()
        assert (after.term, after.leader) == (before.term, leader.id)
        resource.prlimit(leader.pid, resource.RLIMIT_NOFILE, limits)
    wait_for("new connections to be served", lambda: leader.status() is not None)


def test_a_new_term_without_descriptors_names_the_limit() -> None:
    with running_cluster(3) as cluster:
        leader = cluster[cluster.settle()]
        with leader.client() as client, contextlib.suppress(AdminError):
            client.status()
            client.waits_for_restarts = False
            resource.prlimit(leader.pid, resource.RLIMIT_NOFILE, (3, 3))
            client.transfer_leader(leader.id % 3 + 1, timeout=2)
        stopped_by_its_disk(leader, "Too many open files", status=LIMIT)


def test_a_store_without_descriptors_stops_its_node() -> None:
    with running_cluster(1) as cluster, cluster[1].client(30.0) as client:
        node = cluster[1]
        acknowledged = client.propose(b"connected").index
        limit_descriptors(node, 0)
        client.waits_for_restarts = False
        # Until the store opens a new journal or table.
        with contextlib.suppress(AdminError):
            for _ in range(100):
                acknowledged = client.propose(os.urandom(900_000)).index
        stopped_by_its_disk(node, "Too many open files", status=LIMIT)
        cluster.start()
        assert client.status().commit >= acknowledged
        assert client.log_stat().last_index >= acknowledged
