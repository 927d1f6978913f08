"""A node that is cut off or removed does not report success from its own, stale view."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from raftctl.ports import free_port
from raftwire import AdminError, Code
from raftwire.admin import member_change
from raftwire.errors import Outcome
from tests.harness.processes import DEADLINE, running_cluster, wait_for


@pytest.mark.long
def test_a_leader_without_a_majority_does_not_say_that_nothing_is_to_do():
    """It cannot know whether the others have elected another leader, or changed the members."""
    with running_cluster(3, "--election-timeout", "10s") as cluster:
        leader = cluster.leader()
        with cluster[leader].client(DEADLINE) as client:
            assert client.campaign().won
            assert client.transfer_leader(leader).to_id == leader
            assert client.call(member_change("promote", member=leader)).unchanged
        for node in cluster.running():
            if node.id != leader:
                node.kill()
        with cluster[leader].client(0.3) as client:
            with pytest.raises(AdminError):
                client.campaign()
            with pytest.raises(AdminError):
                client.transfer_leader(leader)
            with pytest.raises(AdminError):
                client.call(member_change("promote", member=leader))


@pytest.mark.long
def test_a_node_removed_by_another_request_does_not_report_its_change_as_done():
    with running_cluster(3, "--election-timeout", "10s") as cluster, ThreadPoolExecutor() as pool:
        leader, asked = cluster.leader(), cluster.follower()
        with cluster[asked].client(DEADLINE) as first, cluster[leader].client(DEADLINE) as second:
            # Node 4 never runs, so it never becomes a voter.
            address = f"127.0.0.1:{free_port()}"
            adding = pool.submit(
                first.call, member_change("add", member=4, addr=address, wait=True)
            )

            def waits_for_promotion():
                status = second.member_status()
                return 4 in status.config.promotable and not status.HasField("planned")

            wait_for("node 4 to be a learner", waits_for_promotion)
            second.call(member_change("remove", member=asked))
            with pytest.raises(AdminError) as caught:
                adding.result()
        assert (caught.value.code, caught.value.outcome) == (Code.NOT_MEMBER, Outcome.UNKNOWN)
