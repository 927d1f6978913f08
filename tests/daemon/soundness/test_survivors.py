"""Recovery and salvage say so when the data that they continue may be wrong, or is not all."""

import shutil

import pytest

from tests.daemon.soundness.incident import Incident, logged, saved, serves, value_in
from tests.harness import faulty
from tests.harness.ctl import on, raftctl, run_ctl
from tests.harness.processes import wait_for

pytestmark = pytest.mark.long


def plan(cluster, *ids):
    files = [str(cluster.folder / f"{node_id}.json") for node_id in ids]
    for node_id, file in zip(ids, files, strict=True):
        raftctl("recover", "collect", "--data-dir", cluster[node_id].data_dir, "--out", file)
    return run_ctl("recover", "plan", *files, "--force", "--out", str(cluster.folder / "plan"))


def stop(cluster):
    for node in cluster.running():
        node.kill()


def write_after_a_cold_copy(cluster, writes):
    """Copy the data of nodes 2 and 3 while all are stopped, then write in the next term."""
    cluster.start()
    cluster.put("old")
    cluster.catch_up()
    stop(cluster)
    for node_id in (2, 3):
        shutil.copytree(cluster[node_id].data_dir, cluster.folder / f"copy{node_id}")
    cluster.start()
    for _ in range(writes):
        cluster.put("only on node 1")
    cluster.catch_up()
    cluster[2].kill()
    cluster[3].kill()
    cluster[1].terminate()


def go_back_to_the_copies(cluster, writes):
    for node_id in (2, 3):
        shutil.rmtree(cluster[node_id].data_dir)
        (cluster.folder / f"copy{node_id}").rename(cluster[node_id].data_dir)
        cluster[node_id].start()
    cluster.settle()
    for number in range(writes):
        cluster.put(f"k{number}", on=2)


def test_old_copies_that_reach_the_same_term_are_another_history():
    with Incident(suspects=()) as cluster:
        write_after_a_cold_copy(cluster, 1)
        assert plan(cluster, 1, 2, 3).code == 0
        for file in (*cluster.folder.glob("*.json"), cluster.folder / "plan"):
            file.unlink()
        go_back_to_the_copies(cluster, 5)
        stop(cluster)
        ran = plan(cluster, 1, 2)
        assert "different histories" in ran.err, ran.out


@pytest.mark.parametrize(("own", "before", "after"), [(1, 8, 0), (30, 1, 0), (30, 0, 1)])
def test_a_member_stops_if_old_copies_have_filled_its_term_with_other_entries(own, before, after):
    with Incident(suspects=()) as cluster:
        write_after_a_cold_copy(cluster, own)
        go_back_to_the_copies(cluster, before)
        met = logged(cluster[1], "leadership")
        cluster[1].start()
        if after:
            wait_for(
                "node 1 to meet the leader",
                lambda: not cluster[1].running or logged(cluster[1], "leadership") > met,
            )
            cluster.put("later", on=2)
        assert cluster[1].wait() in (4, 9)
        assert "this node may have the only copy" in cluster[1].last_lines()
        stop(cluster)
        assert "different histories" in plan(cluster, 1, 2).err


def test_a_plan_warns_of_a_disputed_survivor():
    with Incident() as cluster:
        cluster.start_in_dispute()
        cluster[3].terminate()
        stop(cluster)
        assert "MAY BE WRONG: the data of node 3 differed" in plan(cluster, 3).out


def test_salvage_warns_of_outvoted_data():
    with Incident() as cluster:
        cluster.start()
        cluster.outvote(3)
        stop(cluster)
        for node_id in (1, 3):
            source, target = cluster[node_id].data_dir, cluster.folder / f"salvaged{node_id}"
            ran = run_ctl("offline", "salvage", "--data-dir", str(source), "--to", str(target))
            assert ran.code == 0
            assert ("MAY BE WRONG" in ran.out) == (node_id == 3)


def test_a_member_with_more_entries_than_old_copies_have_answers_no_read():
    with Incident(suspects=()) as cluster:
        write_after_a_cold_copy(cluster, 40)
        go_back_to_the_copies(cluster, 1)
        cluster.go_on_without_the_log(2, 3)  # So no append repeats an entry of node 1.
        cluster[1].start()
        wait_for("a read or a stop", lambda: not cluster[1].running or serves(cluster[1]))
        assert not cluster[1].running
        assert "this node may have the only copy" in cluster[1].last_lines()


@pytest.mark.parametrize("needs_snapshot", [True, False])
def test_a_member_that_old_copies_outvote_is_said_to_hold_the_only_copy(needs_snapshot):
    with Incident(suspects=()) as cluster:
        write_after_a_cold_copy(cluster, 1)
        go_back_to_the_copies(cluster, 8)
        if needs_snapshot:
            cluster.go_on_without_the_log(2, 3)
        else:  # The next leader repeats no entry of node 1.
            raftctl("transfer-leader", 5 - cluster.settle(), node=cluster[2])
        cluster[1].start()
        faulty.wait_until_outvoted(cluster[1])
        cluster.catch_up()
        for node_id, *command in ((1, "health"), (2, "verify"), (1, "repair", "--dry-run")):
            ran = on(cluster[node_id], *command)
            assert "only copy of acknowledged writes" in " ".join((ran.out + ran.err).split())
        # The steps of raftctl-repair(1).
        right = cluster.folder / "right.raftsnap"
        raftctl("snapshot", "save", "--force", right, node=cluster[1])
        assert bool(saved(cluster[1])) == needs_snapshot
        assert value_in([*saved(cluster[1]), right][0], "only on node 1") == b"right"
