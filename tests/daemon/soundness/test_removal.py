"""A removal ends a difference for the cluster, so the removed node must tell of it."""

import pytest

from tests.daemon.soundness.incident import Incident, value_in
from tests.harness import faulty
from tests.harness.ctl import on, raftctl
from tests.harness.processes import wait_for

pytestmark = pytest.mark.long

SAVE = "snapshot save --stale --force"


def check_advises_a_backup(node):
    wait_for("the removal", lambda: "removed" in faulty.causes(node))
    assert SAVE in on(node, "health").out
    assert SAVE in node.log_path.read_text()
    refusal = raftctl("repair", "--yes", node=node, expect=4)
    assert "has been removed" in refusal["message"]
    assert SAVE in refusal["hint"]


@pytest.mark.parametrize("voters", ["1,3", "3"])
def test_a_removed_side_of_a_dispute_says_that_it_may_be_right(voters, short_dir):
    with Incident(2, suspects=(1,)) as cluster:
        # Under load a change can end before a new member has a digest in common with the others.
        cluster[2].customize(NEVER_COMPARES_WITH_3)
        cluster.start_in_dispute(wrong=1, absent=())
        cluster.compact(1)
        raftctl("member", "add-learner", 3, cluster.join(3, 1).address, node=cluster[1])
        raftctl("member", "change", "--voters", voters, "--yes", node=cluster[1])
        check_advises_a_backup(cluster[2])
        cluster.restart(2)
        check_advises_a_backup(cluster[2])
        raftctl(*SAVE.split(), short_dir / "removed", node=cluster[2])
    assert value_in(short_dir / "removed") == b"right"


NEVER_COMPARES_WITH_3 = """
from raftd.duties.witnesses import Witnesses

def heard(self, peer_id, report, heard=Witnesses.heard):
    heard(self, peer_id, type(report)() if peer_id == 3 else report)

Witnesses.heard = heard
"""


def test_a_removed_node_that_was_outvoted_advises_no_repair(short_dir):
    with Incident() as cluster:
        cluster.start()
        cluster.outvote(3)
        raftctl("member", "remove", 3, "--yes", node=cluster[1])
        check_advises_a_backup(cluster[3])
        assert SAVE in raftctl("kv", "get", "balance", node=cluster[3], expect=9)["hint"]
        raftctl(*SAVE.split(), short_dir / "removed", node=cluster[3])


def test_the_removal_of_one_side_warns_of_the_dispute():
    with Incident(2, suspects=(1,)) as cluster:
        cluster.start_in_dispute(wrong=1, absent=())
        for flags in (["--dry-run"], [], ["--yes"]):
            ran = on(cluster[1], "member", "remove", "2", *flags)
            assert "the only correct copy" in ran.out + ran.err, flags
