"""An outvoted voter that is elected in a joint configuration."""

import pytest

from tests.daemon.membership.reshaping import SECONDS, change, join, same_configuration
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
