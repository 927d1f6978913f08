"""The commands for a stopped node say so when another member has contradicted its data."""

import pytest

from tests.daemon.soundness.incident import Incident
from tests.harness.ctl import raftctl, run_ctl


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_decided", [False, True])
def test_info_and_salvage_warn_of_differing_data(is_decided):
    with Incident() as cluster:
        if is_decided:
            cluster.start()
            cluster.outvote(3)
        else:
            cluster.start_in_dispute()
        for node in cluster.running():
            node.kill()
        expected = "the majority" if is_decided else "node 1, and no majority has decided"
        for node_id in (2, 3):
            where = "--data-dir", str(cluster[node_id].data_dir)
            opponents = [1] if node_id == 3 and not is_decided else []
            assert ("disputed" in run_ctl("offline", "info", *where).out) == bool(opponents)
            assert raftctl("offline", "info", *where)["differs_from"] == opponents
            ran = run_ctl("offline", "salvage", *where, "--to", str(cluster.folder / f"s{node_id}"))
            assert ran.code == 0
            assert ("MAY BE WRONG" in ran.out) == (expected in ran.out) == (node_id == 3)
            assert ('under "Disputes"' in ran.out) == bool(opponents)


@pytest.mark.long
def test_only_the_removed_node_keeps_its_dispute_with_the_last_member():
    with Incident(2, suspects=(2,)) as cluster:
        cluster.start_in_dispute(wrong=2, absent=())
        raftctl("member", "remove", 2, "--yes", node=cluster[1])
        for node_id, opponents in ((1, []), (2, [1])):
            cluster[node_id].terminate()
            where = "--data-dir", cluster[node_id].data_dir
            salvage = "offline", "salvage", "--to", cluster.folder / f"s{node_id}"
            for command in (("offline", "info"), ("recover", "collect"), salvage):
                assert raftctl(*command, *where)["differs_from"] == opponents
