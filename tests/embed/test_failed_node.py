"""A node that has failed counts as down, although its program goes on and has not closed it."""

import errno

import pytest

import raftd
from tests.harness.ctl import run_ctl


@pytest.mark.sample(1)
@pytest.mark.parametrize("leads", [False, True])
def test_the_others_report_it_as_unreachable(start, leads):
    cluster = start(raftd.ReplicatedCounter, 3)
    cluster[1].add()
    cluster.sync()
    failing = cluster.leader() if leads else cluster.leader() % 3 + 1
    other = failing % 3 + 1

    def health():
        return cluster.node(other).client.status().health

    cluster.wait_for(lambda: not health().reasons)
    member = cluster.node(failing)._node._member
    # As when it cannot save its state in an idle cluster: it lacks no entry.
    member.loop.call_soon_threadsafe(member.consensus.fail, OSError(errno.EIO, "disk"))
    cluster.wait_for(lambda: any("unreachable" in each.cause for each in health().reasons))
    assert cluster[other].add() == 2
    for command in "status", "health", "doctor", "member status":
        ran = run_ctl("-s", str(cluster.socket(failing)), *command.split())
        assert f"node {failing} has failed: [Errno 5] disk" in ran.out

    cluster.restart(failing)
    assert cluster[failing].add() == 3
    cluster.wait_for(lambda: not health().reasons)
