"""An answer travels on the other member's own connection, which may come later than ours."""

import pytest

from raftwire import AdminError, Code
from raftwire.admin import transfer_leader
from raftwire.errors import Outcome
from tests.harness.processes import running_cluster, wait_for

NEVER_DIALS = """
from raftd.transport.links import Outbound
Outbound.set_peers = lambda *_: None
"""


@pytest.mark.long
def test_nothing_is_relayed_to_a_restarted_leader_that_has_not_connected():
    with running_cluster(2, "--election-timeout", "30s") as cluster:
        leader, follower = cluster[cluster.leader()], cluster[cluster.follower()]

        def is_linked():
            return any(peer.id == leader.id and peer.reachable for peer in follower.status().peers)

        leader.kill()
        wait_for("the link to break", lambda: not is_linked())
        leader.customize(NEVER_DIALS)
        leader.start()
        wait_for("the new link", is_linked)
        with follower.client(3.0) as client, pytest.raises(AdminError) as refused:
            client.call(transfer_leader(follower.id))
        # After some seconds the link counts as silent, and the last attempt may come that late.
        assert refused.value.code in (Code.MEMBER_UNREACHABLE, Code.NO_QUORUM)
        assert refused.value.outcome is Outcome.NOT_APPLIED
