"""Programs with embedded nodes go from 0.2.0 to today's release and back, under object calls."""

import random

import pytest

from tests.harness.ctl import raftctl
from tests.harness.processes import wait_for
from tests.releases import THIRD
from tests.releases.upgrade.mixed import TODAY, check_verify, python
from tests.torture.embedded.scene import EmbeddedScene, Program

HOLD = ("--max-cluster-version", "2")


class ReleaseProgram(Program):
    release = THIRD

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
def test_a_rolling_upgrade_under_object_calls_goes_back_and_forward_again(how):
    """After a kill, the other release applies the last calls again."""
    with MixedScene(3, random.Random(1)) as cluster:
        cluster.start()
        cluster.wait_for_more_calls()
        # The second member gets a snapshot, in each direction.
        for release, options in ((TODAY, HOLD), (THIRD, ())):
            for node_id in (1, 2, 3):
                cluster.restart(node_id, release, *options, how=how, lags=node_id == 2)
                cluster.check_calls()
            assert cluster.version() == 2
        for node_id in (1, 2, 3):
            cluster.restart(node_id, TODAY, how=how)
        wait_for("cluster version 3", lambda: cluster.version() == 3)
        cluster.restart(1, TODAY, how=how)
        cluster.restart(2, TODAY, how=how, lags=True)
        ends = cluster.check_calls()
        assert all(ends[end] for end in ("returned", "raised", "unstorable", "read")), ends
