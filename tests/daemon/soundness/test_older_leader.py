"""A leader of 0.3.0 passes on the members' hashes, but not who is outvoted."""

import pytest

from tests.daemon.soundness.incident import Incident, is_withheld
from tests.harness.ctl import raftctl
from tests.releases import FOURTH

pytestmark = pytest.mark.long  # It builds that release, which needs the whole history.


@pytest.fixture
def cluster():
    with Incident(3, "--max-cluster-version", "3") as cluster:
        cluster.start()
        cluster.lead(2)
        cluster.outvote(3)
        cluster[1].restart_as(FOURTH)
        cluster.lead(1)
        yield cluster


def test_verify_names_the_outvoted_member_whatever_its_hash(cluster):
    assert "node 3 is outvoted" in raftctl("verify", node=cluster[2], expect=9)["message"]
    cluster[3].kill()
    cluster.go_on_without_the_log(1, 2)
    cluster[3].start()
    cluster.catch_up()
    assert is_withheld(cluster[3])
    assert "node 3 is outvoted" in raftctl("verify", node=cluster[2], expect=9)["message"]


def test_a_repair_names_the_voter_to_upgrade(cluster):
    cluster.put("later")
    cluster.catch_up()
    assert "upgrade node 1" in raftctl("repair", "--yes", node=cluster[3], expect=5)["hint"]
