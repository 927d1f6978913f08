"""A node that is not a member does not know the roles of the members."""

import pytest

from raftwire import AdminError, Code
from raftwire.admin import member_change, wait_for
from tests.harness.processes import DEADLINE, running_cluster


@pytest.mark.long
def test_a_node_outside_the_cluster_confirms_only_its_own_absence():
    with running_cluster() as cluster:
        leader, removed = cluster.leader(), cluster.follower()
        with cluster[leader].client(DEADLINE) as client:
            client.call(member_change("remove", member=removed))
        joining = cluster.join(4, leader)
        for node, role in ((joining, "absent"), (cluster[removed], "voter")):
            with node.client(DEADLINE) as client:
                client.call(wait_for("member", member=node.id, role="absent"))
                with pytest.raises(AdminError) as caught:
                    client.call(wait_for("member", member=leader, role=role, timeout=0.2))
                assert caught.value.code == Code.TIMEOUT
