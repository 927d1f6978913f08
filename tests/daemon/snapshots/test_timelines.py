"""Each restore and each recovery is a new history, which nothing of an earlier one can harm."""

import asyncio
import shutil
from dataclasses import astuple, dataclass

import pytest

import raftd
from raftctl.ports import free_port
from raftd.failpoints import VARIABLE
from raftwire import AdminError
from tests.harness.ctl import raftctl
from tests.harness.folders import copy_in_use
from tests.harness.processes import Cluster, running_cluster, wait_for

OPTIONS = ("--state-machine", "kv", "--election-timeout", "500ms", "--heartbeat", "50ms")


@dataclass
class Numbers:
    """All numbers that a client may keep."""

    index: int
    term: int
    revision: int
    log_index: int

    def are_above(self, other):
        return all(
            theirs < ours < 2**53
            for ours, theirs in zip(astuple(self), astuple(other), strict=True)
        )


def write(cluster, *ids):
    with cluster.client(*ids, timeout=30.0) as client:
        revision = client.kv.put("key", "value").revision
        named = client.propose(b"entry", state_machine="log")
        return Numbers(client.status().applied, named.term, revision, named.index)


@pytest.fixture(scope="module")
def backups(tmp_path_factory):
    """Two backups of one cluster."""
    files = [tmp_path_factory.mktemp("backups") / name for name in ("older", "newer")]
    with running_cluster(1, *OPTIONS) as cluster, cluster[1].client(30.0) as client:
        for file in files:
            client.kv.put("saved", file.name)
            with file.open("wb") as stream:
                client.snapshot_save(stream.write)
    return files


def restore(cluster, file, ids, *options):
    for node_id in ids:
        cluster[node_id].kill()
    for node_id in ids:
        node = cluster[node_id]
        shutil.rmtree(node.data_dir, ignore_errors=True)
        node.log_path.unlink(missing_ok=True)
        where = ("--id", str(node_id), "--data-dir", node.data_dir, "--peers", node.arguments[1])
        raftctl("snapshot", "restore", file, *where, "--yes", *options)


def serve(cluster, *ids):
    for node_id in ids:
        if not cluster[node_id].running:
            cluster[node_id].start()
    cluster.settle(ids)
    return write(cluster, *ids)


def logs(node, words):
    wait_for(f"node {node.id} to log {words!r}", lambda: words in node.last_lines(200))


@pytest.mark.long
def test_numbers_rise_whichever_file_is_restored(backups):
    older, newer = backups
    with Cluster(1, *OPTIONS) as cluster:
        before = Numbers(0, 0, 0, 0)
        restored_cluster = cluster.folder / "of a restored cluster"
        for file in (newer, restored_cluster, restored_cluster, older):
            restore(cluster, file, [1])
            after = serve(cluster, 1)
            assert after.are_above(before)
            if not restored_cluster.exists():
                raftctl("snapshot", "save", restored_cluster, node=cluster[1])
            before = after


@pytest.mark.long
def test_a_clock_that_was_set_back_repeats_nothing(backups):
    with Cluster(1, *OPTIONS) as cluster:
        node, file = cluster[1], cluster.folder / "ahead"
        restore(cluster, backups[0], [1])
        node.shift_wall_clock(30 * 24 * 3600)
        ahead = serve(cluster, 1)
        raftctl("snapshot", "save", file, node=node)
        node.variables.clear()
        restore(cluster, backups[0], [1], "--above", str(ahead.index))
        assert serve(cluster, 1).are_above(ahead)
        restore(cluster, file, [1])
        assert serve(cluster, 1).are_above(ahead)


@pytest.mark.parametrize(
    "options",
    [
        (),
        pytest.param(("--keep-cluster-id",), marks=pytest.mark.long),
        pytest.param(("--new-cluster-id", "ab" * 16), marks=pytest.mark.long),
    ],
)
@pytest.mark.long
def test_a_node_left_over_from_the_same_restore_is_refused(backups, options):
    with Cluster(3, *OPTIONS) as cluster:
        restore(cluster, backups[0], [1, 2, 3], *options)
        first = serve(cluster, 1, 2, 3)
        restore(cluster, backups[0], [1, 2], *options)
        # Alone with the leftover, it would be a majority of the earlier history.
        cluster[1].start()
        logs(cluster[1], "timeline of an earlier restore")
        assert not cluster[1].status().leader
        second = serve(cluster, 1, 2)
        assert second.are_above(first)
        logs(cluster[3], "different timelines")
        with cluster.client(1, 2) as client:
            assert not client.kv.cas("key", "stale", expect_revision=first.revision).succeeded
        assert cluster[3].status().applied < second.index

        # Restored from another file, it is refused as well. From the right one it joins late.
        restore(cluster, backups[1], [3], *options)
        cluster[3].start()
        logs(cluster[3], "CLUSTER_MISMATCH")
        with pytest.raises(AdminError), cluster[3].client(0.5) as client:
            client.kv.put("key", "wrong file")
        restore(cluster, backups[0], [3], *options)
        assert serve(cluster, 1, 2, 3).revision == second.revision + 1
        assert raftctl("verify", node=cluster[3])["ok"]

        # A member that has taken part cannot be restored alone, and a new one learns the timeline.
        restore(cluster, backups[0], [3], *options)
        cluster[3].start()
        assert cluster[3].wait() == 4
        assert "restored again" in cluster[3].last_lines()
        new = cluster.join(4, 1)
        raftctl("member", "replace", "3", f"4={new.address}", "--yes", node=cluster[1])
        cluster.catch_up([1, 2, 4])


@pytest.mark.long
def test_the_cluster_whose_id_was_kept_is_refused():
    with running_cluster(3, *OPTIONS) as cluster:
        file = cluster.folder / "backup"
        raftctl("snapshot", "save", file, node=cluster[1])
        lost = write(cluster)
        restore(cluster, file, [1, 2], "--keep-cluster-id")
        assert serve(cluster, 1, 2).are_above(lost)
        logs(cluster[1], "different timelines")
        assert serve(cluster, 1, 2).index > cluster[3].status().applied


@pytest.mark.parametrize(
    "place", ["snapshot.installed", pytest.param("snapshot.install", marks=pytest.mark.long)]
)
def test_a_kill_at_the_first_start_is_survived(backups, place):
    with Cluster(2, *OPTIONS) as cluster:
        restore(cluster, backups[1], [1, 2])
        cluster[1].variables[VARIABLE] = f"{place}:1"
        for node in cluster.nodes.values():
            node.start()
        assert cluster[1].wait() == -9
        cluster[1].variables.clear()
        serve(cluster, 1, 2)
        with cluster[1].client() as client:
            assert client.kv.get("saved").value == b"newer"


@pytest.mark.long
def test_one_plan_applied_to_two_copies_gives_two_histories():
    with running_cluster(1, *OPTIONS) as cluster:
        node, copy = cluster[1], cluster.folder / "copy"
        report, plan = cluster.folder / "report", cluster.folder / "plan"
        before = write(cluster)
        node.kill()
        shutil.copytree(node.data_dir, copy)
        raftctl("recover", "collect", "--data-dir", node.data_dir, "--out", report)
        raftctl("recover", "plan", report, "--force", "--out", plan)
        for _ in range(2):
            node.kill()
            shutil.rmtree(node.data_dir)
            shutil.copytree(copy, node.data_dir)
            raftctl("recover", "apply", plan, "--data-dir", node.data_dir, "--no-backup", "--yes")
            cluster.start()
            with node.client(30.0) as client:
                assert client.kv.get("key").mod_revision < 100
            after = write(cluster)
            assert after.are_above(before)
            before = after


class Tally(raftd.Replicated):
    """A class that only this program has."""

    def __init__(self):
        super().__init__()
        self.total = 0

    @raftd.replicated
    def add(self, amount):
        self.total += amount
        return self.total


@pytest.mark.parametrize("way", ["restore", pytest.param("recover", marks=pytest.mark.long)])
def test_classes_of_an_embedding_program_are_covered(short_dir, way):
    peers, data = {1: f"127.0.0.1:{free_port()}"}, short_dir / "data"
    socket, backup, crashed = short_dir / "socket", short_dir / "backup", short_dir / "crashed"

    async def run(save):
        default, named = Tally(), Tally()
        options = {"state_machine": default, "objects": {"named": named}, "admin_socket": socket}
        async with raftd.Node(1, peers, data_dir=data, **options) as node:
            totals = await default.add(1), await named.add(10)
            revision = (await node.kv.put("key", "value")).revision
            if save:
                copy_in_use(data, crashed)  # These writes are only in its log.
                await asyncio.to_thread(raftctl, "-s", socket, "snapshot", "save", backup)
            return totals, revision

    assert asyncio.run(run(save=True))[0] == (1, 10)
    shutil.rmtree(data)
    if way == "restore":
        where = ("--id", "1", "--data-dir", data, "--peers", f"1={peers[1]}")
        raftctl("snapshot", "restore", backup, *where)
    else:
        crashed.rename(data)
        raftctl("recover", "collect", "--data-dir", data, "--out", short_dir / "report")
        raftctl("recover", "plan", short_dir / "report", "--force", "--out", short_dir / "plan")
        raftctl("recover", "apply", short_dir / "plan", "--data-dir", data, "--yes")
    totals, revision = asyncio.run(run(save=False))
    assert totals == (2, 20)
    assert revision > 10**15
