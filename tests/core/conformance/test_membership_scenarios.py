"""Changes of membership from begin to end, with each of the loops that applications use."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from raft import ConfChangeError, ConfChangeReason, Config, Configuration, MemStorage, RawNode
from raft.eraftpb import Entry, Message, MsgAppend, MsgTimeoutNow
from tests.core.conformance.members import shape, shapes
from tests.harness.network import Loop, Member, Network


class LoadedCluster:
    """A cluster that takes writes, and the list of those that were acknowledged.

    A write is acknowledged when the leader that it was proposed at has applied it.
    """

    def __init__(
        self, loop: Loop, voters: Iterable[int], learners: Iterable[int] = (), **config: Any
    ) -> None:
        self.network = Network(*voters, learners=learners, loop=loop, **config)
        self.first_members = set(self.network.members)
        self.acknowledged: list[bytes] = []
        self.written = 0

    def __getitem__(self, node_id: int) -> Member:
        return self.network[node_id]

    def leader(self) -> Member:
        """Return the leader; wait for an election if there is none."""
        network = self.network
        network.tick_until(lambda: network.leader() is not None)
        found = network.leader()
        assert found is not None
        return found

    def write(self) -> bool:
        """Write once at the leader; return whether it was acknowledged within a few ticks."""
        leader = self.leader()
        self.written += 1
        data = b"write %d" % self.written
        leader.node.propose(b"", data)
        self.network.run()
        for _ in range(3):
            if data in leader.data:
                self.acknowledged.append(data)
                return True
            self.network.tick()
        return False

    def wait_for_write(self) -> None:
        """Wait until a write is acknowledged."""
        for _ in range(60):
            leader = self.leader()
            if not leader.raft.lead_transferee and self.write():
                return
            self.network.tick()
        raise AssertionError("no write is acknowledged any more")

    def change(self, voters: Iterable[int], learners: Iterable[int] = (), **how: Any) -> None:
        """Propose a change at the leader; start the nodes that are new."""
        target = (list(voters), list(learners))
        for node_id in (*target[0], *target[1]):
            if node_id not in self.network.members:
                self.network.add(node_id)
        self.leader().node.propose_membership_change(Configuration(*target), **how)
        self.network.run()

    def wait_until_settled(self, members: str, ids: Iterable[int]) -> None:
        """Wait until these nodes have this configuration and all acknowledged writes."""
        ids = list(ids)
        self.network.tick_until(lambda: shapes(self.network, ids) == {members})
        self.wait_for_write()
        self.network.tick_until(lambda: all(self.has_all(i) for i in ids))

    def has_all(self, node_id: int) -> bool:
        """Return whether a node applied all acknowledged writes in order.

        Snapshots contain no writes here, so a node that joined has only the later ones.
        """
        known = set(self.acknowledged)
        has = [one for one in self[node_id].data if one in known]
        assert len(set(has)) == len(has)
        if node_id in self.first_members:
            return has == self.acknowledged
        return bool(has) and has == self.acknowledged[-len(has) :]


ONE_TO_FIVE = (1, 2, 3, 4, 5)


@pytest.mark.parametrize(
    ("old", "new", "then"),
    [
        ((1, 2, 3), (4, 5, 6), "(4 5 6)"),
        ((1,), ONE_TO_FIVE, "(1 2 3 4 5)"),
        (ONE_TO_FIVE, (1,), "(1)"),
        (ONE_TO_FIVE, (5,), "(5)"),
        ((1, 2), (2, 3), "(2 3)"),
    ],
    ids=["all replaced", "one to five", "five to one", "five to another", "one of two replaced"],
)
def test_a_cluster_is_changed_under_load(
    loop: Loop, old: tuple[int, ...], new: tuple[int, ...], then: str
) -> None:
    cluster = LoadedCluster(loop, old)
    cluster.wait_for_write()
    cluster.change(new)
    cluster.wait_for_write()
    cluster.wait_until_settled(then, new)
    # The removed nodes can be stopped, and their ids cannot be used again.
    removed_ids = set(old) - set(new)
    cluster.network.stop(*removed_ids)
    cluster.wait_until_settled(then, new)
    assert cluster.leader().raft.prs.removed == removed_ids
    for node_id in removed_ids:
        with pytest.raises(ConfChangeError) as refused:
            cluster.change((*new, node_id))
        assert refused.value.reason is ConfChangeReason.REMOVED_ID


def test_removed_nodes_do_not_disturb_the_cluster(loop: Loop) -> None:
    """They know that they were removed, and do not campaign."""
    cluster = LoadedCluster(loop, (1, 2, 3), check_quorum=True, pre_vote=True)
    cluster.change((4, 5, 6))
    cluster.wait_until_settled("(4 5 6)", (4, 5, 6))
    leader = cluster.leader()
    term = leader.term
    cluster.network.tick(times=100)
    assert cluster.leader() is leader
    assert leader.term == term
    for node_id in (1, 2, 3):
        assert not cluster[node_id].raft.promotable()


def test_promotion_and_demotion_in_one_change(loop: Loop) -> None:
    """The learner keeps its progress; the voter becomes a learner when the change is finalized."""
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4,))
    cluster.wait_for_write()
    before = cluster[1].raft.prs.progress[4].matched if cluster[1].leads else 0
    cluster.change((1, 2, 4), (3,), auto_finalize=False)
    leader = cluster.leader()
    cluster.network.tick_until(lambda: shapes(cluster.network) == {"(1 2 3 | 4)&(1 2 4 | 3)"})
    assert leader.raft.prs.progress[4].matched >= max(before, 2)
    # Both are voters in the joint state.
    assert leader.raft.prs.voter_ids() == {1, 2, 3, 4}
    assert leader.raft.prs.learner_ids() == frozenset()
    cluster.wait_for_write()
    leader.node.propose_finalize()
    cluster.wait_until_settled("(1 2 4 | 3)", (1, 2, 3, 4))
    assert cluster[3].raft.is_learner
    assert not cluster[3].raft.promotable()
    assert cluster[4].raft.promotable()
    # And back again, in one change.
    cluster.change((1, 2, 3), (4,))
    cluster.wait_until_settled("(1 2 3 | 4)", (1, 2, 3, 4))


@pytest.mark.parametrize("successor", [4, 5])
def test_the_successor_leads_after_the_leader_has_left(loop: Loop, successor: int) -> None:
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5))
    cluster.network.elect(1)
    cluster.wait_for_write()
    cluster.change((3, 4, 5), (), successor=successor)
    assert cluster.leader().id == successor
    cluster.wait_until_settled("(3 4 5)", (3, 4, 5))
    assert cluster.leader().id == successor


def test_without_a_successor_the_best_matched_new_voter_leads(loop: Loop) -> None:
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5))
    cluster.network.elect(1)
    cluster.change((3, 4, 5), auto_finalize=False)
    cluster.network.tick(times=3)
    cluster.network.isolate(3)
    cluster.wait_for_write()
    matched = {i: cluster[1].raft.prs.progress[i].matched for i in (3, 4, 5)}
    assert matched[3] < matched[4] == matched[5]
    cluster.leader().node.propose_finalize()
    cluster.network.run()
    assert cluster.leader().id == 4
    cluster.network.heal()
    cluster.wait_until_settled("(3 4 5)", (3, 4, 5))


def test_without_a_transfer_in_time_another_new_voter_is_elected(loop: Loop) -> None:
    """The leader that leaves finalizes the change and steps down; a new voter is elected."""
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5))
    cluster.network.elect(1)
    cluster.network.ignore(MsgTimeoutNow)
    cluster.change((3, 4, 5), successor=4)
    assert cluster[1].leads
    assert cluster[1].raft.lead_transferee == 4
    cluster.network.tick(1, times=cluster[1].raft.config.effective_transfer_ticks() + 1)
    assert not cluster[1].leads
    cluster.wait_until_settled("(3 4 5)", (3, 4, 5))


def test_if_the_successor_has_stopped_another_new_voter_leads(loop: Loop) -> None:
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5), check_quorum=True)
    cluster.network.elect(1)
    cluster.change((3, 4, 5), auto_finalize=False, successor=4)
    cluster.network.tick(times=2)
    cluster.network.stop(4)
    cluster.network.tick(times=25)  # Until CheckQuorum has marked it as inactive.
    cluster.leader().node.propose_finalize()
    cluster.network.run()
    cluster.wait_until_settled("(3 4 5)", (3, 5))
    assert cluster.leader().id in (3, 5)


def test_the_leader_stops_during_its_transfer(loop: Loop) -> None:
    """The next leader continues the change."""
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5))
    cluster.network.elect(1)
    cluster.network.ignore(MsgTimeoutNow)
    cluster.change((3, 4, 5), successor=4)
    cluster.network.stop(1)
    cluster.network.heal()
    cluster.wait_until_settled("(3 4 5)", (3, 4, 5))


def test_when_the_leader_is_removed_another_takes_over_immediately(loop: Loop) -> None:
    """The leader transfers leadership before it leaves, so no election timeout passes."""
    cluster = LoadedCluster(loop, (1, 2, 3))
    cluster.network.elect(1)
    cluster.wait_for_write()
    cluster.change((2, 3))
    leader = cluster.network.leader()
    assert leader is not None
    assert leader.id in (2, 3)
    cluster.wait_until_settled("(2 3)", (2, 3))
    assert not cluster[1].raft.promotable()


# -- Rolling back --------------------------------------------------------------------------------


def joint_without_new_majority(loop: Loop, **config: Any) -> LoadedCluster:
    """Return a cluster joint from {1,2,3} to {3,4,5}, in which 4 and 5 have stopped."""
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5), **config)
    cluster.network.elect(1)
    cluster.wait_for_write()
    cluster.change((3, 4, 5), auto_finalize=False)
    cluster.network.tick(times=2)
    assert shapes(cluster.network) == {"(1 2 3 | 4 5)&(3 4 5)"}
    cluster.network.stop(4, 5)
    return cluster


def test_a_rollback_when_the_new_majority_has_stopped(loop: Loop) -> None:
    """Nothing is committed until the change is rolled back; then all waiting writes are."""
    cluster = joint_without_new_majority(loop)
    assert not cluster.write()
    cluster[1].node.propose_rollback()
    cluster.network.run()
    cluster.wait_until_settled("(1 2 3 | 4 5)", (1, 2, 3))
    assert b"write 2" in cluster[1].data
    # 4 and 5 are learners again, and catch up.
    cluster.network.start(4, 5)
    cluster.wait_until_settled("(1 2 3 | 4 5)", (1, 2, 3, 4, 5))
    # The same change can be repeated.
    cluster.change((3, 4, 5))
    cluster.wait_until_settled("(3 4 5)", (3, 4, 5))


@pytest.mark.parametrize("pre_vote", [False, True], ids=["", "pre-vote"])
def test_a_rollback_when_the_leader_has_stopped_too(loop: Loop, pre_vote: bool) -> None:
    """No leader can be elected until a node campaigns with the votes of C_old alone."""
    cluster = joint_without_new_majority(loop, pre_vote=pre_vote, check_quorum=True)
    assert not cluster.write()
    cluster.network.stop(1)
    cluster.network.tick(times=60)
    assert cluster.network.leader() is None
    cluster[2].node.campaign_for_rollback()
    cluster.network.run()
    assert cluster[2].leads
    cluster.wait_until_settled("(1 2 3 | 4 5)", (2, 3))
    cluster.network.start(1)
    cluster.wait_until_settled("(1 2 3 | 4 5)", (1, 2, 3))


def test_a_failed_campaign_for_rollback_can_be_repeated(loop: Loop) -> None:
    cluster = joint_without_new_majority(loop)
    cluster.network.stop(1)
    cluster.network.isolate(2)
    cluster[2].node.campaign_for_rollback()
    cluster.network.run()
    assert not cluster[2].leads
    cluster.network.heal()
    # In the first campaign both may have voted for themselves in the same term.
    for _ in range(2):
        if not cluster[3].leads:
            cluster[3].node.campaign_for_rollback()
            cluster.network.run()
    assert cluster[3].leads
    cluster.wait_until_settled("(1 2 3 | 4 5)", (2, 3))


def test_a_rollback_while_the_new_majority_is_isolated(loop: Loop) -> None:
    """Without C_old, the majority of C_new can neither elect a leader nor commit."""
    cluster = joint_without_new_majority(loop)
    cluster.network.start(4, 5)
    cluster.network.partition((1, 2, 3), (4, 5))
    cluster.network.tick(4, 5, times=60)
    assert not cluster[4].leads
    assert not cluster[5].leads
    cluster[1].node.propose_rollback()
    cluster.network.run()
    cluster.wait_until_settled("(1 2 3 | 4 5)", (1, 2, 3))
    cluster.network.heal()
    cluster.wait_until_settled("(1 2 3 | 4 5)", (1, 2, 3, 4, 5))


def test_a_rollback_that_only_the_old_leader_had_is_lost(loop: Loop) -> None:
    """The next leader is still joint, and can finalize the change."""
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5))
    cluster.network.elect(1)
    cluster.change((3, 4, 5), auto_finalize=False)
    cluster.network.tick(times=2)
    cluster.network.isolate(1)
    cluster[1].node.propose_rollback()
    cluster.network.run()
    assert cluster[1].raft.prs.deciding_voters() == {1, 2, 3}
    cluster.network.stop(1)
    cluster.network.heal()
    leader = cluster.leader()
    assert leader.id != 1
    cluster.wait_for_write()
    leader.node.propose_finalize()
    cluster.network.run()
    cluster.wait_until_settled("(3 4 5)", (3, 4, 5))
    # The old leader's Rollback is truncated, and the node learns that it was removed.
    cluster.network.start(1)
    cluster.network.tick(times=30)
    assert shape(cluster[1]) in ("(3 4 5)", "(1 2 3 | 4 5)&(3 4 5)")
    assert not cluster[1].leads
    assert cluster.leader().id in (3, 4, 5)


# -- Crashes while joint -------------------------------------------------------------------------


@pytest.mark.parametrize("end", ["finalize", "rollback"])
@pytest.mark.parametrize("crashing", [1, 3, 4], ids=["leader", "member of both", "new member"])
@pytest.mark.sample(2)
def test_a_node_restarts_at_every_step(loop: Loop, crashing: int, end: str) -> None:
    """Repeats a change, with a restart after the first delivery, the second, and so on."""
    step = 1
    while restarted_after(step, LoadedCluster(loop, (1, 2, 3), learners=(4, 5)), crashing, end):
        step += 1
    assert step > 10


def restarted_after(step: int, cluster: LoadedCluster, crashing: int, end: str) -> bool:
    """Change members with a restart after `step` deliveries; return False if there are fewer."""
    network = cluster.network
    network.elect(1)
    cluster.wait_for_write()
    steps = Steps(cluster, crashing, step)
    network[1].node.propose_membership_change(([3, 4, 5], []), auto_finalize=False)
    steps.run()
    target = "(3 4 5)" if end == "finalize" else "(1 2 3 | 4 5)"
    staying = (3, 4, 5) if end == "finalize" else (1, 2, 3, 4, 5)
    for _ in range(200):
        leader = cluster.leader()
        if leader.raft.is_in_membership_change():
            propose_end(leader, end)
            steps.run()
        if shapes(network, staying) == {target}:
            break
        if shapes(network) == {"(1 2 3 | 4 5)"} and not steps.left:
            # The Begin was lost in the crash: the leader had not sent it yet.
            assert crashing == 1
            target, staying = "(1 2 3 | 4 5)", (1, 2, 3, 4, 5)
            break
        network.tick()
    cluster.wait_until_settled(target, staying)
    return not steps.left


def propose_end(leader: Member, end: str) -> None:
    try:
        if end == "finalize":
            leader.node.propose_finalize()
        else:
            leader.node.propose_rollback()
    except ConfChangeError as error:
        if error.reason not in (ConfChangeReason.FINALIZE_IN_LOG, ConfChangeReason.ROLLBACK_IN_LOG):
            raise
        # It was proposed already, by this or an earlier leader.


class Steps:
    """Delivers messages, and restarts a node after a number of them."""

    def __init__(self, cluster: LoadedCluster, crashing: int, step: int) -> None:
        self.cluster = cluster
        self.crashing = crashing
        self.left = step

    def run(self) -> None:
        """Deliver until no message is left."""
        network = self.cluster.network
        network.collect()
        while network.deliver_one() is not None:
            self.left = max(0, self.left - 1)
            if self.left == 0 and self.crashing:
                network.stop(self.crashing)
                network.start(self.crashing)
                network.collect()
                self.crashing = 0


def test_all_nodes_restart_while_joint(loop: Loop) -> None:
    """The joint state and the index of its Begin are on every disk."""
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5))
    cluster.wait_for_write()
    cluster.change((3, 4, 5), auto_finalize=False)
    cluster.wait_for_write()
    cluster.network.tick(times=2)
    begun = {member.raft.prs.begin_index for member in cluster.network.members.values()}
    assert len(begun) == 1
    cluster.network.stop(1, 2, 3, 4, 5)
    cluster.network.start(1, 2, 3, 4, 5)
    assert shapes(cluster.network) == {"(1 2 3 | 4 5)&(3 4 5)"}
    assert {member.raft.prs.begin_index for member in cluster.network.members.values()} == begun
    cluster.wait_for_write()
    cluster.leader().node.propose_finalize()
    cluster.network.run()
    cluster.wait_until_settled("(3 4 5)", (3, 4, 5))


# -- Snapshots while joint -----------------------------------------------------------------------


@pytest.mark.parametrize("end", ["finalize", "rollback"])
def test_a_snapshot_is_sent_while_joint(loop: Loop, end: str) -> None:
    """A member that missed the compacted Begin learns both configurations from a snapshot."""
    cluster = LoadedCluster(loop, (1, 2, 3), learners=(4, 5))
    cluster.network.elect(1)
    cluster.wait_for_write()
    cluster.network.stop(3)
    cluster.change((3, 4, 5), auto_finalize=False)
    cluster.network.tick(times=2)
    leader = cluster.leader()
    leader.compact(leader.raft.raft_log.applied + 1)
    cluster.network.start(3)
    cluster.network.tick(times=5)
    assert shape(cluster[3]) == "(1 2 3 | 4 5)&(3 4 5)"
    assert cluster[3].raft.prs.begin_index == leader.raft.prs.begin_index
    propose_end(leader, end)
    cluster.network.run()
    ids, members = [1, 2, 3, 4, 5], "(1 2 3 | 4 5)"
    if end == "finalize":
        assert cluster.leader().id in (3, 4, 5)
        ids, members = [3, 4, 5], "(3 4 5)"
    cluster.network.tick_until(lambda: shapes(cluster.network, ids) == {members})


def test_a_new_member_joins_by_a_change_after_a_rollback(loop: Loop) -> None:
    """The Rollback of the first change does not affect the second."""
    cluster = LoadedCluster(loop, (1, 2, 3))
    cluster.network.elect(1)
    cluster.change((2, 3, 4), auto_finalize=False)
    cluster.network.tick(times=2)
    cluster[1].node.propose_rollback()
    cluster.network.run()
    cluster.wait_until_settled("(1 2 3)", (1, 2, 3))
    cluster.change((2, 3, 5), auto_finalize=False)
    cluster.network.tick(times=4)
    assert shapes(cluster.network, (1, 2, 3, 5)) == {"(1 2 3)&(2 3 5)"}
    for node_id in (1, 2, 3, 5):
        assert cluster[node_id].raft.prs.deciding_voters() == {1, 2, 3, 5}
    cluster.leader().node.propose_finalize()
    cluster.network.run()
    cluster.network.tick_until(lambda: shapes(cluster.network, (2, 3, 5)) == {"(2 3 5)"})
    cluster.wait_for_write()


# -- What is on the disk -------------------------------------------------------------------------


def test_a_follower_stores_entries_with_the_commit_index_they_came_with(loop: Loop) -> None:
    """With two writes, a crash between them would let it campaign with an old configuration."""
    cluster = LoadedCluster(loop, (1, 2, 3))
    cluster.network.elect(1)
    cluster.wait_for_write()
    follower = cluster[2]
    log = follower.raft.raft_log
    follower.readies.clear()
    follower.node.step(
        append(cluster, index=log.last_index(), commit=log.last_index() + 1, data=b"late")
    )
    rd = follower.node.ready()
    assert [entry.data for entry in rd.entries] == [b"late"]
    assert rd.hs is not None
    assert rd.hs.commit == rd.entries[-1].index
    assert rd.must_sync


def append(cluster: LoadedCluster, *, index: int, commit: int, data: bytes) -> Message:
    """Return an append of one entry from the leader."""
    leader = cluster.leader()
    entry = Entry(index=index + 1, term=leader.term, data=data)
    return Message(
        msg_type=MsgAppend,
        to=2,
        from_=leader.id,
        term=leader.term,
        index=index,
        log_term=leader.raft.raft_log.term(index),
        entries=[entry],
        commit=commit,
    )


def test_entries_are_never_stored_without_the_commit_index_that_was_known() -> None:
    """An application need not write the commit index of a LightReady before its next write.

    A node with a Finalize on its disk must also have there that the Begin is committed. Otherwise
    it could campaign after a power loss with the configuration from before the Begin, beside a
    leader of C_new.
    """
    storage = MemStorage.new_with_conf_state(([1], []))
    node = RawNode(Config(id=1, applied=1), storage)
    node.campaign()
    while node.has_ready():
        rd = node.ready()
        storage.wl().append(rd.entries)
        node.advance_append(rd)
    node.propose(b"", b"first")
    rd = node.ready()
    storage.wl().append(rd.entries)
    light = node.advance_append(rd)
    assert light.commit_index == 3
    assert not node.has_ready()  # The commit index alone needs no write.
    node.propose(b"", b"second")
    rd = node.ready()
    assert [entry.index for entry in rd.entries] == [4]
    assert rd.hs is not None
    assert rd.hs.commit == 3
    storage.wl().append(rd.entries)
    node.advance_append(rd)
    node.propose(b"", b"third")
    rd = node.ready()
    assert rd.hs is not None
    assert rd.hs.commit == 4
