"""Programs with embedded nodes go from a release to today's code and back, under object calls."""

import random

import pytest

from tests.harness.ctl import raftctl
from tests.harness.processes import wait_for
from tests.releases import FOURTH, THIRD
from tests.releases.upgrade.mixed import TODAY, check_verify, python
from tests.torture.embedded.scene import EmbeddedScene, Program


class ReleaseProgram(Program):
    release = TODAY

    def interpreter(self):
        return python(self.release)


class MixedScene(EmbeddedScene):
    program = ReleaseProgram
    modules = ("bank",)

    def restart(self, node_id, release, *options, how="terminate", lags=False):
        """Restart a member, and check it as a follower and as the leader."""
        node = self[node_id]
        self.down.add(node_id)
        assert getattr(node, how)() in (0, None)
        if lags:
            last = self[self.leader_now()].status().last_index
            self.wait_for_more_calls()
            for other in self.running():
                with other.client(30) as client:
                    client.compact(keep=1, force=True)
        node.release = release
        node.start(*options)
        self.down.clear()
        self.wait_for_calls()
        assert not lags or node.status().first_index > last
        self.wait_for_more_calls()
        if self.leader() != node_id:
            assert self.asked(lambda client: client.transfer_leader(node_id)) == ""
        self.wait_for_more_calls()
        check_verify(self, node_id)

    def wait_for_more_calls(self):
        goal = self.history.written + 60
        wait_for("more calls", lambda: self.history.written >= goal)

    def version(self):
        return raftctl("status", node=self[1])["versions"]["cluster_version"]


@pytest.mark.parametrize("how", ["terminate", "kill"])
@pytest.mark.parametrize(("earlier", "version"), [(THIRD, 2), (FOURTH, 3)])
def test_a_rolling_upgrade_under_object_calls_goes_back_and_forward_again(earlier, version, how):
    """After a kill, the other release applies the last calls again."""
    with MixedScene(3, random.Random(1)) as cluster:
        for node in cluster.nodes.values():
            node.release = earlier
        cluster.start()
        cluster.wait_for_more_calls()
        # The second member gets a snapshot, in each direction.
        for release, options in ((TODAY, ("--max-cluster-version", str(version))), (earlier, ())):
            for node_id in (1, 2, 3):
                cluster.restart(node_id, release, *options, how=how, lags=node_id == 2)
                cluster.check_calls()
            assert cluster.version() == version
        for node_id in (1, 2, 3):
            cluster.restart(node_id, TODAY, how=how)
        wait_for("cluster version 4", lambda: cluster.version() == 4)
        cluster.restart(1, TODAY, how=how)
        cluster.restart(2, TODAY, how=how, lags=True)
        ends = cluster.check_calls()
        assert all(ends[end] for end in ("returned", "raised", "unstorable", "read")), ends
