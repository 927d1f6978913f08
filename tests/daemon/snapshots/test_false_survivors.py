"""A node that has lost its data and started empty is no survivor in a recovery."""

import shutil

import pytest

from tests.harness.ctl import raftctl
from tests.harness.processes import running_cluster, wait_for


@pytest.mark.long
def test_the_report_of_a_node_that_started_empty_is_refused(short_dir):
    with running_cluster(3) as cluster:
        raftctl("propose", "before", node=cluster[1])
        cluster.catch_up()
        cluster[1].kill()
        cluster.settle([2, 3])
        raftctl("propose", "only on nodes 2 and 3", node=cluster[2])
        cluster[2].kill()
        cluster[3].kill()
        shutil.rmtree(cluster[2].data_dir)
        cluster[2].start()
        wait_for("the empty node to answer", lambda: cluster[2].status() is not None)
        cluster[2].kill()
        reports = [short_dir / f"{n}.json" for n in (1, 2)]
        for n, report in enumerate(reports, 1):
            raftctl("recover", "collect", "--data-dir", cluster[n].data_dir, "--out", report)

    for arguments in ((*reports, "--force"), reports, reports[1:]):
        refusal = raftctl("recover", "plan", *arguments, expect=4)
        assert "leave its report out" in refusal["message"]
    assert raftctl("recover", "plan", reports[0])["may_lose"]
