"""Watches and log readers on real nodes: each change once, in order, or an error."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftwire import AdminError, Code, kv
from raftwire.kv import KvWatchEvent
from tests.harness.ctl import raftctl
from tests.harness.processes import running_cluster, wait_for


def revisions(events: Iterator[KvWatchEvent], count: int) -> list[int]:
    return [next(events).kv.mod_revision for _ in range(count)]


def test_a_slow_watcher_misses_no_change() -> None:
    with running_cluster(1, "--state-machine", "kv") as cluster, cluster[1].client() as client:
        client.kv.put("s/0", "first")
        with cluster[1].client() as watcher:
            events = watcher.kv.watch("s/", prefix=True, start_revision=1, timeout=30.0)
            assert revisions(events, 1) == [2]
            # More than the socket's buffer holds, so the node has to wait for the reader.
            for number in range(1, 9):
                client.kv.put(f"s/{number}", b"x" * 400_000)
            assert revisions(events, 8) == list(range(3, 11))


def test_a_watch_from_a_later_revision_waits_for_it() -> None:
    with running_cluster(1) as cluster, cluster[1].client() as client:
        start = client.kv.put("k", "now").revision + 3
        with cluster[1].client() as watcher, ThreadPoolExecutor() as pool:
            events = watcher.kv.watch("k", start_revision=start, timeout=30.0)
            seen = pool.submit(revisions, events, 2)
            wait_for("the watch to begin", lambda: events.revision > 0 or seen.done())
            for number in range(4):
                client.kv.put("k", str(number))
            assert seen.result() == [start, start + 1]


def test_a_watch_of_an_unchanged_prefix_survives_the_compaction_of_other_changes() -> None:
    options = ("--state-machine", "kv", "--history-entries", "1000")
    with running_cluster(1, *options) as cluster, cluster[1].client(20.0) as watcher:  # noqa: SIM117
        with cluster[1].client() as client:
            events = watcher.kv.watch("quiet/", prefix=True, start_revision=1, timeout=20.0)
            client.kv.put("quiet/a", "1")
            assert next(events).kv.key == b"quiet/a"
            for _ in client.propose_many([kv.put(f"busy/{n % 10}", "x") for n in range(3000)]):
                pass
            cluster[1].terminate()
            cluster.start()
            with cluster[1].client(20.0) as again:
                again.wait("leader", timeout=20.0)
                again.kv.put("quiet/b", "2")
            assert next(events).kv.key == b"quiet/b"


def test_revisions_that_a_restored_backup_lacks_are_refused(short_dir: Path) -> None:
    with running_cluster(1, "--state-machine", "kv") as cluster:
        node, saved = cluster[1], short_dir / "saved"
        with node.client() as client:
            client.kv.put("a", "kept")
            raftctl("snapshot", "save", saved, node=node)
            lost = client.kv.put("a", "lost").revision
        with node.client(30.0) as watcher:
            events = watcher.kv.watch("a", start_revision=lost, timeout=30.0)
            assert next(events).kv.value == b"lost"
            node.terminate()
            node.data_dir.rename(node.folder / "old")
            raftctl(
                "snapshot",
                "restore",
                saved,
                "--id",
                "1",
                "--data-dir",
                node.data_dir,
                "--peers",
                f"1={node.address}",
            )
            cluster.start()
            with node.client() as client:
                now = client.kv.put("a", "new")
                assert now.revision > 10**12
                assert not client.kv.cas("a", "wrong", expect_revision=lost).succeeded
                listed = client.kv.get("a")
                assert listed is not None
                assert listed.value == b"new"
            with pytest.raises(AdminError, match="replaced") as refused:
                next(events)
            assert refused.value.code == Code.COMPACTED
            assert refused.value.details["first_index"] == str(now.revision)


def test_the_log_reads_the_same_before_and_after_compaction() -> None:
    command = ("log", "tail", "--from", "1", "--type", "normal", "-n", "0")
    with running_cluster(3) as cluster:
        with cluster[1].client() as client:
            for _ in range(3):
                client.propose(b"once", key="k")
            client.propose(b"then")
        cluster.catch_up()
        before = [raftctl(*command, node=node)["entries"] for node in cluster.nodes.values()]
        assert [entry["data"] for entry in before[0]] == ["once", "then"]
        with cluster[2].client() as client:
            client.compact(keep=1, force=True)
            assert client.log_stat().first_index > 4
        after = [raftctl(*command, node=node)["entries"] for node in cluster.nodes.values()]
        assert after == before
        digests = {
            raftctl("log", "digest", "--type", "normal", node=node)["sha256"]
            for node in cluster.nodes.values()
        }
        assert len(digests) == 1
