"""Answers about the membership need a majority: a node that is cut off has an old view."""

import signal

import pytest

from raftwire import AdminError, Code
from raftwire.admin import member_change, wait_for
from tests.harness.processes import DEADLINE, running_cluster


def test_a_node_without_a_majority_confirms_nothing_about_the_members():
    # With this timeout the leader does not notice that it is alone.
    with running_cluster(2, "--election-timeout", "60s") as cluster:
        leader, follower = cluster.leader(), cluster.follower()

        def calls(timeout):
            return (
                wait_for("stable-config", timeout=timeout),
                wait_for("member", member=leader, role="voter", timeout=timeout),
                wait_for("member", member=9, role="absent", timeout=timeout),
                member_change("remove", member=follower, dry_run=True, timeout=timeout),
            )

        for asked, paused in ((leader, follower), (follower, leader)):
            with cluster[asked].client(DEADLINE) as client:
                cluster[paused].signal(signal.SIGSTOP)
                for call in calls(0.1):
                    with pytest.raises(AdminError):
                        client.call(call)
                cluster[paused].signal(signal.SIGCONT)
                for call in calls(DEADLINE):
                    client.call(call)


@pytest.mark.long
def test_a_removed_node_does_not_call_the_configuration_stable():
    with running_cluster() as cluster:
        leader, removed = cluster.leader(), cluster.follower()
        with cluster[leader].client(DEADLINE) as client:
            client.call(member_change("remove", member=removed))
        with cluster[removed].client(DEADLINE) as client:
            client.call(wait_for("member", member=removed, role="absent"))
            with pytest.raises(AdminError) as caught:
                client.call(wait_for("stable-config"))
            assert caught.value.code == Code.NOT_MEMBER
