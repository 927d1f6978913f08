"""Nodes that do not campaign still give up on a leader that no longer leads them."""

import os

import pytest

from raftwire import AdminError, Code
from tests.harness.ctl import raftctl
from tests.harness.processes import DEADLINE, wait_for
from tests.harness.proxied import ProxiedCluster
from tests.torture.proxy import CUT, between

BEGIN = ("member", "begin", "--voters", "1,2", "--learners", "3", "--force")
ABORT = ("member", "abort", "--yes", "--timeout", "20s")
TO_NODE_3 = [(1, 3), (2, 3)]
"""On a busy host, node 2 may win an election once it votes."""


@pytest.fixture
def cluster():
    """Return voter 1, learner 2, and node 3, which waits to be added."""
    timing = ("--election-timeout", "500ms", "--heartbeat", "50ms")
    with ProxiedCluster(1, "--state-machine", "kv", *timing) as cluster:
        cluster.start()
        cluster.join(2, 1)
        cluster.join(3, 1)
        raftctl("member", "add-learner", "2", cluster[2].address, node=cluster[1])
        cluster.catch_up([1, 2])
        yield cluster


def begin(cluster):
    raftctl(*BEGIN, "--addr", f"3={cluster[3].address}", node=cluster[1])


def prepare_slow_snapshot(cluster):
    with cluster.client(1, timeout=DEADLINE) as client:
        for number in range(6):
            client.kv.put(f"key-{number}", os.urandom(500_000))
        cluster.catch_up([1, 2])
        client.compact(keep=1, force=True)
    cluster.links.thin(TO_NODE_3, 256)


def lose_quorum_during_snapshot(cluster):
    goal = cluster.links.carried(TO_NODE_3) + 30_000
    wait_for("the snapshot", lambda: cluster.links.carried(TO_NODE_3) > goal)
    cluster[2].kill()
    wait_for("node 1 to step down", lambda: not cluster[1].status().leader)


@pytest.mark.long
def test_an_abort_through_a_learner_that_still_receives_a_snapshot(cluster):
    begin(cluster)
    cluster.catch_up()
    cluster[3].terminate()
    prepare_slow_snapshot(cluster)
    cluster.start(3)
    lose_quorum_during_snapshot(cluster)
    raftctl(*ABORT, node=cluster[3])
    assert cluster[1].status().role == "leader"


def test_a_newcomer_without_a_leader_refers_to_the_members(cluster):
    prepare_slow_snapshot(cluster)
    begin(cluster)
    lose_quorum_during_snapshot(cluster)
    with cluster[3].client(3.0) as client:

        def refusal():
            with pytest.raises(AdminError) as refused:
                client.member_finalize()
            assert refused.value.code != Code.NOT_MEMBER
            return refused.value if refused.value.code == Code.NO_LEADER else None

        assert "on a member" in wait_for("a refusal for lack of a leader", refusal).hint


@pytest.mark.sample(1)
@pytest.mark.parametrize("misses_abort", [False, True])
def test_a_node_that_an_abort_has_dropped_asks_to_be_added_again(cluster, misses_abort):
    begin(cluster)
    cluster.catch_up()
    if misses_abort:
        cluster.links.rule(between([3], [1, 2]), CUT)
    raftctl(*ABORT, node=cluster[1])
    cluster.links.heal()

    def has_given_up():
        status = cluster[3].status()
        advice = " ".join(reason.advice for reason in status.health.reasons)
        return status.leader_contact_ms > 2000 and not status.leader and "member add 3" in advice

    wait_for("node 3 to give up on its leader", has_given_up)
    raftctl("member", "add", "3", cluster[3].address, node=cluster[1])
    cluster.catch_up()


HANG_BEFORE_A_CHANGE = """
import threading
from raftd.consensus import flush, loop

def hang(self, _flush=flush.Flusher._flush):
    if self._done.__self__.raft.has_unapplied_committed():
        threading.Event().wait()
    return _flush(self)

flush.Flusher._flush, loop.INLINE_SECONDS_MAX = hang, -1
"""


@pytest.mark.long
def test_a_voter_that_has_yet_to_apply_a_change_gives_up_on_its_leader(cluster):
    raftctl("member", "promote", "2", "--wait", node=cluster[1])
    cluster.catch_up([1, 2])
    cluster[2].terminate()
    cluster[2].customize(HANG_BEFORE_A_CHANGE)
    cluster.start(2)
    with cluster[1].client(DEADLINE) as client:
        client.transfer_leader(1)
        client.member_add_learner(3, cluster[3].address, no_wait=True)

    def is_held_up():
        begin = cluster[1].status().config
        return begin.joint and cluster[2].status().commit >= begin.index

    wait_for("node 2 to learn that the change is committed", is_held_up)
    wait_for("node 1 to step down", lambda: not cluster[1].status().leader)
    wait_for("node 2 to give up on its leader", lambda: not cluster[2].status().leader)
    wait_for("the silence to show", lambda: cluster[2].status().leader_contact_ms > 1500)
