"""An outvoted voter that is elected in a joint configuration."""

import pytest

from tests.daemon.membership.reshaping import SECONDS, change, join, role, same_configuration
from tests.daemon.soundness.incident import Incident
from tests.harness.processes import wait_for

pytestmark = pytest.mark.long


@pytest.fixture
def cluster():
    with Incident() as cluster:
        cluster.start()
        cluster.lead(2)
        cluster.outvote(3)
        yield cluster


def test_it_answers_the_abort_of_a_waiting_finalize(cluster):
    join(cluster, 4)
    with cluster[2].client(SECONDS) as client:
        change(client, "begin", voters=[3, 4], unsafe=True)
        change(client, "finalize", wait=True, no_wait=True)
    cluster.catch_up()
    cluster[4].kill()
    cluster[2].kill()
    wait_for("the loss of the leader", lambda: not cluster[3].status().leader)
    with cluster[3].client(SECONDS) as client:
        assert change(client, "abort", campaign=True).after.voters == [1, 2, 3]
    same_configuration(cluster, [1, 3], [1, 2, 3])


def test_it_hands_over_to_an_old_voter_if_no_new_one_is_sound(cluster):
    with cluster[2].client(SECONDS) as client:
        change(client, "begin", voters=[3], unsafe=True)
    cluster[1].kill()
    cluster.put("key", on=2)
    cluster[2].kill()
    cluster.restart(1)
    wait_for("node 1 to lead", lambda: role(cluster, 1) == "leader")
