"""A leader judges a change by its own state, so its opponent cannot tell when the change begins."""

from tests.daemon.soundness.incident import Incident
from tests.harness.ctl import on, raftctl
from tests.harness.processes import wait_for


def test_its_removal_waits_for_a_transfer_and_no_start_is_promised():
    with Incident(2, suspects=(2,)) as cluster:
        cluster.start_in_dispute(wrong=2, leader=2, absent=())
        node = cluster[1]
        ran = on(node, "member", "remove", "2", "--yes", "--timeout", "3s")
        assert ran.code == 6
        assert "about to begin" not in ran.err
        raftctl("transfer-leader", 1, node=node)
        wait_for("the removal", lambda: node.status().config.voters == [1])
