"""raftctl snapshot, compact, verify and outcome on real nodes."""

from __future__ import annotations

import re
import signal
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftctl.ports import free_port
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from raftwire import AdminError, Code, kv
from raftwire.admin import new_key
from tests.harness.ctl import raftctl, run_ctl
from tests.harness.processes import Cluster, Node, environment, running_cluster, wait_for


@pytest.fixture(scope="module")
def running() -> Iterator[Cluster]:
    with running_cluster(3, "--state-machine", "kv") as made:
        fill(made)
        yield made


@pytest.fixture
def cluster(running: Cluster) -> Cluster:
    """Three running nodes with the data of `fill`."""
    running.start()
    return running


def fill(cluster: Cluster) -> None:
    with cluster[1].client(30.0) as client:
        for number in range(200):
            client.kv.put(f"k{number % 50}", str(number), idempotency_key=f"order-{number}")


@pytest.mark.long
def test_a_saved_snapshot_makes_a_new_cluster(cluster: Cluster, short_dir: Path) -> None:
    file = short_dir / "backup"
    made = raftctl("snapshot", "create", node=cluster[2])["snapshot"]
    listed = raftctl("snapshot", "list", node=cluster[2])["snapshots"]
    assert made["id"] in [one["id"] for one in listed]
    assert made["voters"] == [1, 2, 3]
    with cluster[1].client() as client:
        client.kv.put("last", "word")
    cluster.catch_up()
    saved = raftctl("snapshot", "save", file, node=cluster[2])
    assert saved["index"] > made["index"]
    assert saved["bytes"] == file.stat().st_size
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert sorted(path.name for path in short_dir.iterdir()) == ["backup"]
    refused = raftctl("snapshot", "save", file, node=cluster[2], expect=4)
    assert "exists" in refused["message"]
    with cluster[2].client() as client:
        before = [(pair.key, pair.value, pair.mod_revision) for pair in client.kv.range()]
        old_cluster = client.status().cluster_id
    term = max(status.term for node in cluster.running() if (status := node.status()))

    found = raftctl("snapshot", "inspect", file)
    assert found["format_version"] == found["settings"]["cluster_version"] == CLUSTER_VERSION_MAX
    shown = run_ctl("snapshot", "inspect", str(file)).out
    assert re.search(rf"format version:? +{CLUSTER_VERSION_MAX}\n", shown)
    assert (found["index"], found["sha256"]) == (saved["index"], saved["sha256"])
    assert (found["cluster_id"], found["state_machine"]) == (old_cluster, "kv")
    assert found["config"]["voters"] == [1, 2, 3]

    with Cluster(0) as restored:
        ports = [free_port(), free_port()]
        peers = f"7=127.0.0.1:{ports[0]},8=127.0.0.1:{ports[1]}"
        ids = set()
        for node_id, port in zip((7, 8), ports, strict=True):
            node = restored.nodes[node_id] = Node(
                node_id, f"127.0.0.1:{port}", restored.folder, ["--peers", peers]
            )
            # An empty directory is accepted, one with data is not.
            node.data_dir.mkdir(mode=0o700)
            where = ("--data-dir", node.data_dir, "--id", str(node_id), "--peers", peers)
            done = raftctl("snapshot", "restore", file, *where)
            ids.add(done["cluster_id"])
            assert done["next"].startswith(f"raftd --id {node_id} --data-dir {node.data_dir}")
            again = raftctl("snapshot", "restore", file, *where, expect=4)
            assert "holds a store already" in again["message"]
        assert len(ids) == 1
        assert ids != {old_cluster}
        restored.start()
        with restored.client(7, 8) as client:
            assert client.status().cluster_id in ids
            assert client.status().term > term
            after = [(pair.key, pair.value, pair.mod_revision) for pair in client.kv.range()]
            assert after == before
            # A key from before the backup is not applied again.
            again_put = client.kv.put("k0", "0", idempotency_key="order-0")
            assert again_put.revision == 2
            assert client.kv.put("new", "one").revision > 10**12, "a revision was used twice"
        restored.catch_up()


def test_save_writes_a_snapshot_to_a_pipe(cluster: Cluster, short_dir: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "raftctl", "-s", str(cluster[1].socket), "snapshot", "save", "-"],
        env=environment(),
        capture_output=True,
        check=True,
        timeout=60,
    )
    piped = short_dir / "piped"
    piped.write_bytes(done.stdout)
    assert raftctl("snapshot", "inspect", piped)["ok"]
    error = raftctl("snapshot", "save", short_dir / "no" / "f", node=cluster[1], expect=1)
    assert "No such file" in error["message"]


def test_a_damaged_file_is_not_restored(cluster: Cluster, short_dir: Path) -> None:
    file, target = short_dir / "backup", short_dir / "data"
    raftctl("snapshot", "save", file, node=cluster[1])
    data = file.read_bytes()
    middle = len(data) // 2
    flipped = data[:middle] + bytes([data[middle] ^ 4]) + data[middle + 1 :]
    for damaged in (data[:-1], flipped, b"something else entirely"):
        file.write_bytes(damaged)
        assert raftctl("snapshot", "inspect", file, expect=9)["code"] == "CORRUPT"
        where = ("--data-dir", target, "--id", "1", "--peers", "1=127.0.0.1:7001")
        assert raftctl("snapshot", "restore", file, *where, expect=9)["code"] == "CORRUPT"
        assert not target.exists()


def test_compact_keeps_what_a_slow_follower_needs() -> None:
    with running_cluster(3) as cluster:
        leader = cluster[cluster.leader()]
        last = 0
        with leader.client() as client:
            for number in range(50):
                last = client.propose(b"%d" % number).index
        cluster.catch_up()
        assert raftctl("compact", "--to", "40", node=leader)["first_index"] == 41
        with leader.client() as client:
            assert client.log_stat().first_index == 41
            # The state machine still has the first entry.
            assert next(client.log_read(types=["normal"])).data == b"0"
            with pytest.raises(AdminError) as caught:
                client.compact(last + 1000)
            assert caught.value.code == Code.OUT_OF_RANGE
        victim = cluster[cluster.follower()]
        victim.signal(signal.SIGSTOP)
        with leader.client() as client:
            for number in range(50):
                last = client.propose(b"more %d" % number).index
            refused = raftctl("compact", "--keep", "1", node=leader, expect=4)
            assert refused["details"]["slowest"] == str(victim.id)
            assert raftctl("compact", "--keep", "1", "--yes", node=leader)["dropped"] > 0
        victim.signal(signal.SIGCONT)
        # The follower gets a snapshot.
        cluster.catch_up()
        assert raftctl("verify", node=victim)["ok"]


def test_verify_compares_the_members_and_names_those_that_do_not_answer(cluster: Cluster) -> None:
    for node in cluster.nodes.values():
        found = raftctl("verify", node=node)
        assert {row["agrees"] for row in found["rows"]} == {True}
    leader, victim = cluster[cluster.leader()], cluster.follower()
    cluster[victim].signal(signal.SIGSTOP)
    # While a member that hangs is waited for, the clocks of the others are not slow.
    found = raftctl("doctor", node=leader)["findings"]
    assert {row["state"] for row in found if row["check"] == "clocks"} == {"ok"}
    cluster[victim].kill()
    error = raftctl("verify", node=leader, expect=7)
    assert f"node {victim}" in error["message"]


def test_outcomes_of_keys() -> None:
    with running_cluster(1, "--state-machine", "kv") as cluster, cluster[1].client() as client:
        assert raftctl("outcome", "a", node=cluster[1])["state"] == "not_seen"
        index = client.propose(kv.put("a", "v"), key="a").index
        found = raftctl("outcome", "a", node=cluster[1])
        assert (found["state"], found["index"], found["forgotten_index"]) == ("applied", index, 0)
        with pytest.raises(AdminError):
            client.propose(b"\xff\xff no command", key="b")
        found = raftctl("outcome", "b", node=cluster[1])
        assert found["state"] == "refused"
        assert found["result"]


def test_keys_expire() -> None:
    with (
        running_cluster(1, "--state-machine", "kv", "--dedup-ttl", "1s") as cluster,
        cluster[1].client() as client,
    ):
        index = client.propose(kv.put("a", "v"), key="a").index

        def forgotten() -> bool:
            client.propose(kv.put("b", "v"), key=new_key())
            return client.outcome("a").forgotten_index >= index

        wait_for("the key to be forgotten", forgotten)
        assert raftctl("outcome", "a", node=cluster[1])["state"] in ("expired", "not_seen")


def test_reads_of_each_consistency(cluster: Cluster) -> None:
    with cluster[1].client() as client:
        client.kv.put("k", "v")
    cluster.catch_up()
    for node in cluster.nodes.values():
        for consistency in ("linearizable", "lease", "stale"):
            found = raftctl("kv", "get", "k", "--consistency", consistency, node=node)
            assert found["kv"]["value"] == "v"


REFUSES_TO_OPEN = """
import errno, pathlib
from raftd.snapshot import files

def open_file(path, *args, real=files.open_file, flag=pathlib.Path({flag!r})):
    if flag.exists() and path.name.startswith(flag.read_text()):
        raise OSError(errno.EACCES, "Permission denied", str(path))
    return real(path, *args)

files.open_file = open_file
"""


def test_create_does_not_name_a_file_that_cannot_be_opened(short_dir: Path) -> None:
    flag = short_dir / "unreadable"
    with running_cluster(1) as cluster:
        node = cluster[1]
        node.terminate()
        node.customize(REFUSES_TO_OPEN.format(flag=str(flag)))
        cluster.start()
        raftctl("propose", "one", node=node)
        first = raftctl("snapshot", "create", node=node)["snapshot"]["id"]
        assert raftctl("snapshot", "create", node=node)["snapshot"]["id"] == first
        flag.write_text(first)
        second = raftctl("snapshot", "create", node=node)["snapshot"]["id"]
        listed = raftctl("snapshot", "list", node=node)["snapshots"]
        assert [one["id"] for one in listed] == [second] != [first]
