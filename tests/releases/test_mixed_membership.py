"""Membership changes while some members still run release 0.2.0, which reports less."""

import signal

import pytest

from raftwire import AdminError, Code
from tests.daemon.membership.reshaping import join, lead, same_configuration
from tests.harness.processes import wait_for
from tests.releases.upgrade.mixed import TODAY, Mixed

OLD = "1d5127a"


@pytest.mark.long
def test_leaders_of_both_releases_carry_out_the_same_changes():
    with Mixed([TODAY, OLD, OLD]) as cluster:
        cluster.start()
        lead(cluster, 1)
        join(cluster, 4, 5)
        with cluster[2].client(60.0) as client:
            assert 4 in client.member_add(4, cluster[4].address, wait=True).after.voters
            client.member_demote(4)
            # An old member has just frozen, and the next voters would need it.
            cluster[3].signal(signal.SIGSTOP)
            with pytest.raises(AdminError) as waits:
                client.member_demote(2, timeout=2.0)
            assert waits.value.code == Code.TIMEOUT_UNKNOWN
            client.propose(b"while it waits")
            assert list(client.member_status().waits_for) == [3]
            client.member_abort()
            cluster[3].signal(signal.SIGCONT)
            # The new leader begins this change, and its old successor ends it.
            lead(cluster, 1)
            client.member_change([2, 3, 5], [1, 4], successor=2)
            assert cluster.settle([2, 3, 5]) == 2
            # And the other way round.
            client.member_change([1, 3, 5], [2, 4], successor=1)
        same_configuration(cluster, (1, 2, 3, 4, 5), voters=[1, 3, 5])


@pytest.mark.long
def test_a_new_node_of_the_old_release_is_told_to_upgrade():
    with Mixed([TODAY]) as cluster:
        cluster.start()
        with cluster[1].client(60.0) as client:
            leader_log = cluster[1].log_path
            wait_for("the cluster version", lambda: "version raised" in leader_log.read_text())
            node = cluster._new(2)
            node.arguments = ["--peers", f"1={cluster[1].address},2={node.address}"]
            node.restart_as(OLD)
            wait_for("its port", lambda: node.status() is not None)
            with pytest.raises(AdminError) as refused:
                client.member_add(2, node.address)
        assert "the release of node 2 is too old" in refused.value.message
        assert refused.value.hint.startswith("upgrade the node")
