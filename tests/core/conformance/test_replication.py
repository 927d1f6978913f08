"""Replication: what a leader sends, what a follower accepts, and when entries are committed."""

from __future__ import annotations

import pytest

from raft import (
    NO_LIMIT,
    Config,
    DropReason,
    MemStorage,
    ProposalDropped,
    RawNode,
)
from raft._replication import append_own
from raft.eraftpb import (
    Entry,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgPropose,
    MsgTransferLeader,
    RemoveNode,
)
from raft.util import entry_size
from tests.harness.builders import (
    a_leader,
    a_member,
    entries_of,
    of_type,
    only,
    to,
    v1,
)
from tests.harness.network import Loop, Network


def test_a_proposal_is_applied_by_every_member(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    network.propose(1, b"x", b"ctx")
    network.tick()
    for member in network.members.values():
        assert member.data == [b"x"]
        assert member.applied[3].context == b"ctx"


def test_a_proposal_at_a_follower_is_forwarded(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    network.propose(2, b"x")
    network.tick()
    assert network[3].data == [b"x"]


def test_a_forwarded_proposal_goes_to_the_leader_unchanged() -> None:
    member = a_member()
    member.receive(MsgHeartbeat, 2)
    sent = only(member.propose(b"x", b"ctx"))
    assert (sent.msg_type, sent.to, sent.term) == (MsgPropose, 2, 0)
    assert (sent.entries[0].data, sent.entries[0].context) == (b"x", b"ctx")


def test_forwarding_of_proposals_can_be_disabled(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop, disable_proposal_forwarding=True)
    network.elect(1)
    with pytest.raises(ProposalDropped) as caught:
        network.propose(2)
    assert caught.value.reason is DropReason.FORWARDING_DISABLED
    network.propose(1, b"x")
    network.tick()
    assert network[2].data == [b"x"]


def test_reads_and_transfers_are_forwarded_when_proposals_are_not() -> None:
    member = a_member(disable_proposal_forwarding=True)
    member.receive(MsgHeartbeat, 2)
    member.node.read_index(b"r")
    member.node.transfer_leader(1)
    assert [m.to for m in member.pump()] == [2, 2]


def test_a_majority_commits_and_a_minority_does_not(loop: Loop) -> None:
    network = Network(1, 2, 3, 4, 5, loop=loop)
    network.elect(1)
    network.stop(4, 5)
    network.propose(1, b"x")
    assert network[1].data == [b"x"]
    network.stop(3)
    network.propose(1, b"y")
    assert network[1].data == [b"x"]
    network.start(3)
    network.tick(times=2)
    assert network[1].data == [b"x", b"y"]


@pytest.mark.parametrize(
    ("matched", "committed"),
    [
        ([5, 1, 1], 2),
        ([5, 5, 1], 5),
        ([5, 3, 1], 3),
        ([5, 3, 4], 4),
        ([3, 5, 5], 5),
        ([5, 4, 3, 1], 3),
        ([5, 5, 5, 1, 1], 5),
        ([5, 4, 3, 1, 1], 3),
    ],
)
def test_the_commit_index_is_that_of_a_majority(matched: list[int], committed: int) -> None:
    leader = a_leader(voters=range(1, len(matched) + 1))
    for _ in range(3):
        leader.node.propose(b"", b"x")
    rd = leader.node.ready()
    leader.storage.wl().append(rd.entries)
    raft = leader.raft
    raft.raft_log.stable_entries(5, 2)
    if matched[0] == 5:
        raft.on_persist_entries(5, 2)
    for node_id, index in enumerate(matched, 1):
        if node_id != 1:
            leader.node.step(
                Message(msg_type=MsgAppendResponse, from_=node_id, to=1, term=2, index=index)
            )
    assert leader.committed == committed


def test_a_leader_counts_itself_only_for_entries_on_its_disk() -> None:
    leader = a_leader(voters=[1, 2], loop=Loop.ASYNC)
    leader.syncs_at_once = False
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.committed == 2
    leader.sync()
    assert leader.committed == 3


def test_followers_can_commit_an_entry_before_it_is_on_the_leaders_disk() -> None:
    leader = a_leader(loop=Loop.ASYNC)
    leader.syncs_at_once = False
    leader.propose(b"x")
    for node_id in (2, 3):
        leader.receive(MsgAppendResponse, node_id, index=3)
    assert leader.committed == 3
    assert leader.data == []
    leader.sync()
    leader.pump()
    assert leader.data == [b"x"]


def test_a_follower_appends_entries_and_acknowledges_them() -> None:
    member = a_member()
    answer = only(
        member.receive(
            MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2, 2]), commit=2
        )
    )
    assert (answer.msg_type, answer.to, answer.index, answer.reject) == (
        MsgAppendResponse,
        2,
        3,
        False,
    )
    assert answer.commit == 2
    assert member.log() == [(2, 2), (3, 2)]


@pytest.mark.parametrize(
    ("index", "log_term", "entries", "commit", "rejected", "last", "committed"),
    [
        (3, 3, [], 3, True, 3, 1),
        (4, 4, [], 4, True, 3, 1),
        (2, 2, [], 2, False, 3, 2),
        (3, 2, [], 3, False, 3, 3),
        (3, 2, [], 9, False, 3, 3),
        (2, 2, [], 3, False, 3, 2),
        (1, 1, [3], 1, False, 2, 1),
        (1, 1, [3], 9, False, 2, 2),
        (3, 2, [3, 3], 4, False, 5, 4),
        (1, 1, [2], 3, False, 3, 2),
        (1, 1, [2, 2], 3, False, 3, 3),
    ],
)
def test_an_append_commits_no_more_than_its_last_entry(
    index: int,
    log_term: int,
    entries: list[int],
    commit: int,
    rejected: bool,
    last: int,
    committed: int,
) -> None:
    member = a_member(terms=[2, 2], term=4)
    fields = {"entries": entries_of(entries, index + 1), "commit": commit}
    answer = only(member.receive(MsgAppend, 2, index=index, log_term=log_term, **fields))
    assert answer.reject is rejected
    assert (member.last_index, member.committed) == (last, committed)


def test_the_commit_index_of_a_heartbeat_is_not_beyond_the_followers_log() -> None:
    leader = a_leader()
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    sent = of_type(leader.tick(), MsgHeartbeat)
    assert {m.to: m.commit for m in sent} == {2: 3, 3: 2}


def test_a_heartbeat_never_lowers_the_commit_index() -> None:
    member = a_member(terms=[1, 1], commit=2)
    for commit, expected in ((3, 3), (2, 3), (1, 3)):
        answer = only(member.receive(MsgHeartbeat, 2, term=2, commit=commit))
        assert (answer.msg_type, answer.commit) == (MsgHeartbeatResponse, expected)
        assert member.committed == expected


def test_heartbeats_are_sent_at_the_configured_interval() -> None:
    leader = a_leader(heartbeat_tick=3)
    assert [len(of_type(leader.tick(), MsgHeartbeat)) for _ in range(6)] == [0, 0, 2, 0, 0, 2]


def test_a_follower_that_lacks_entries_gets_them_after_its_heartbeat_answer() -> None:
    leader = a_leader()
    leader.propose(b"x")
    leader.raft.prs.progress[3].become_probe()
    leader.raft.prs.progress[3].pause()
    sent = only(of_type(leader.heard(3), MsgAppend))
    assert [e.index for e in sent.entries] == [3]


def test_a_follower_with_all_entries_gets_nothing_after_its_heartbeat_answer() -> None:
    leader = a_leader()
    assert leader.heard(3) == []


def test_a_lost_link_leaves_no_follower_in_probe_on_an_idle_cluster(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    network[1].node.report_unreachable(3)
    progress = network[1].raft.prs.progress[3]
    assert progress.state.name == "Probe"
    network.tick(times=4)
    assert progress.state.name == "Replicate"


def test_a_follower_that_does_not_know_the_commit_gets_it_after_its_heartbeat_answer() -> None:
    leader = a_leader()
    leader.raft.prs.progress[3].committed_index = 1
    sent = only(leader.heard(3, commit=1))
    assert (sent.msg_type, sent.commit, list(sent.entries)) == (MsgAppend, 2, [])


def test_a_new_commit_index_is_sent_immediately() -> None:
    leader = a_leader()
    leader.propose(b"x")
    sent = leader.receive(MsgAppendResponse, 2, index=3)
    assert {m.to: m.commit for m in of_type(sent, MsgAppend)} == {2: 3, 3: 3}


def test_commit_broadcasts_can_be_skipped() -> None:
    leader = a_leader(skip_bcast_commit=True)
    leader.propose(b"x")
    assert leader.receive(MsgAppendResponse, 2, index=3) == []
    assert leader.committed == 3
    sent = of_type(leader.propose(b"y"), MsgAppend)
    assert {m.commit for m in sent} == {3}
    leader.node.skip_bcast_commit(False)
    assert len(of_type(leader.receive(MsgAppendResponse, 2, index=4), MsgAppend)) == 2


def test_without_commit_broadcasts_heartbeats_carry_the_commit_index() -> None:
    network = Network(1, 2, 3, skip_bcast_commit=True)
    network.elect(1)
    network.propose(1, b"x")
    assert network[2].data == []
    network.tick(times=2)
    assert network[2].data == network[3].data == [b"x"]


def test_commit_broadcasts_are_skipped_with_batches_too() -> None:
    leader = a_leader(skip_bcast_commit=True, batch_append=True)
    leader.propose(b"x")
    assert leader.receive(MsgAppendResponse, 2, index=3) == []


# Batches.


def test_batched_appends_are_one_message_for_each_peer() -> None:
    leader = a_leader(batch_append=True)
    for i in range(5):
        leader.node.propose(b"", b"%d" % i)
    assert leader.node.has_ready()
    sent = of_type(leader.pump(), MsgAppend)
    assert [(m.to, len(m.entries)) for m in sent] == [(2, 5), (3, 5)]


def test_without_batches_each_proposal_is_a_message() -> None:
    leader = a_leader()
    for i in range(5):
        leader.node.propose(b"", b"%d" % i)
    assert [len(m.entries) for m in to(of_type(leader.pump(), MsgAppend), 2)] == [1] * 5


def test_batches_respect_the_size_of_a_message() -> None:
    size = entry_size(Entry(term=2, index=3, data=b"x" * 50))
    leader = a_leader(batch_append=True, max_size_per_msg=2 * size)
    for _ in range(5):
        leader.node.propose(b"", b"x" * 50)
    sent = to(of_type(leader.pump(), MsgAppend), 2)
    assert [len(m.entries) for m in sent] == [2, 2, 1]


def test_disabling_batches_loses_no_entry() -> None:
    leader = a_leader(batch_append=True)
    leader.node.propose(b"", b"x")
    leader.node.set_batch_append(False)
    leader.node.propose(b"", b"y")
    sent = to(of_type(leader.pump(), MsgAppend), 2)
    assert [e.data for m in sent for e in m.entries] == [b"x", b"y"]


def test_a_batch_of_a_deposed_leader_is_not_sent() -> None:
    leader = a_leader(batch_append=True)
    leader.node.propose(b"", b"x")
    leader.node.step(Message(msg_type=MsgHeartbeat, from_=2, to=1, term=5))
    assert of_type(leader.pump(), MsgAppend) == []


@pytest.mark.parametrize("batch", [False, True])
def test_a_long_stream_arrives_in_order(loop: Loop, batch: bool) -> None:
    network = Network(1, 2, 3, loop=loop, batch_append=batch, max_inflight_msgs=4)
    network.elect(1)
    for i in range(60):
        network[1].node.propose(b"", b"%d" % i)
        if i % 7 == 0:
            network.run()
    network.run()
    network.tick()
    for member in network.members.values():
        assert member.data == [b"%d" % i for i in range(60)]


@pytest.mark.parametrize("batch", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_a_stream_arrives_although_messages_are_lost(loop: Loop, batch: bool, seed: int) -> None:
    network = Network(1, 2, 3, loop=loop, batch_append=batch, max_inflight_msgs=3, seed=seed)
    network.elect(1)
    network.lose(0.4)
    for i in range(30):
        network[1].node.propose(b"", b"%d" % i)
        network.tick(1)
    network.heal()
    network.tick(1, times=20)
    for member in network.members.values():
        assert member.data == [b"%d" % i for i in range(30)]


# What may not be proposed.


def test_a_proposal_without_a_leader_is_dropped() -> None:
    member = a_member()
    for role in ("Follower", "Candidate"):
        assert member.role == role
        with pytest.raises(ProposalDropped, match="no leader") as caught:
            member.propose(b"x")
        assert caught.value.reason is DropReason.NO_LEADER
        member.campaign()


def test_a_transfer_without_a_leader_is_ignored() -> None:
    member = a_member()
    member.node.transfer_leader(2)
    assert member.pump() == []
    member.campaign()
    member.receive(MsgTransferLeader, 2, term=0)
    assert member.role == "Candidate"


def test_a_leader_that_is_no_member_refuses_proposals() -> None:
    leader = a_leader(voters=[1, 2], step_down_on_removal=False)
    leader.raft.remove_node(1)
    assert leader.leads
    with pytest.raises(ProposalDropped) as caught:
        leader.propose(b"x")
    assert caught.value.reason is DropReason.NOT_MEMBER


# Uncommitted bytes.


def test_proposals_are_bounded_until_they_are_committed() -> None:
    leader = a_leader(max_uncommitted_size=100, max_size_per_msg=100)
    leader.propose(b"x" * 60)
    with pytest.raises(ProposalDropped) as caught:
        leader.propose(b"x" * 60)
    assert caught.value.reason is DropReason.UNCOMMITTED_LIMIT
    assert "max_uncommitted_size" in str(caught.value)
    leader.propose(b"x" * 40)
    with pytest.raises(ProposalDropped):
        leader.propose(b"x")
    leader.acknowledge_all()
    assert leader.raft.uncommitted_size == 0
    leader.propose(b"x" * 60)


def test_one_proposal_larger_than_the_limit_is_accepted() -> None:
    leader = a_leader(max_uncommitted_size=10, max_size_per_msg=10)
    leader.propose(b"x" * 1000)
    with pytest.raises(ProposalDropped):
        leader.propose(b"x")
    leader.propose(b"")  # Otherwise a new leader could not append its first entry.


def test_empty_proposals_are_always_accepted() -> None:
    leader = a_leader(max_uncommitted_size=10, max_size_per_msg=10)
    leader.propose(b"x" * 10)
    for _ in range(5):
        leader.propose(b"")
    assert leader.raft.uncommitted_size == 10


def test_a_dropped_batch_appends_nothing() -> None:
    leader = a_leader(max_uncommitted_size=100, max_size_per_msg=100)
    leader.propose(b"x" * 60)
    last = leader.last_index
    with pytest.raises(ProposalDropped):
        leader.node.propose_batch([(b"", b"y" * 30), (b"", b"z" * 30)])
    assert (leader.last_index, leader.raft.uncommitted_size) == (last, 60)


def test_a_new_leader_starts_with_no_uncommitted_bytes() -> None:
    leader = a_leader(max_uncommitted_size=100, max_size_per_msg=100)
    leader.propose(b"x" * 100)
    leader.receive(MsgHeartbeat, 2, term=5)
    assert leader.raft.uncommitted_size == 0
    leader.lead()
    leader.propose(b"x" * 100)


def test_committing_entries_of_earlier_leaders_does_not_reduce_uncommitted_bytes() -> None:
    leader = a_member(
        terms=[1, 1], data=b"x" * 50, max_uncommitted_size=100, max_size_per_msg=100
    ).lead(acknowledged=False)
    leader.propose(b"y" * 80)
    # Their entries and the leader's empty one are committed, the proposal is not.
    leader.receive(MsgAppendResponse, 2, index=4)
    assert leader.committed == 4
    assert leader.raft.uncommitted_size == 80
    with pytest.raises(ProposalDropped):
        leader.propose(b"y" * 80)
    leader.acknowledge_all()
    assert leader.raft.uncommitted_size == 0


def test_by_default_uncommitted_bytes_have_no_limit() -> None:
    leader = a_leader()
    for _ in range(50):
        leader.propose(b"x" * 10_000)
    assert leader.raft.uncommitted_size == 0
    assert leader.config.max_uncommitted_size == NO_LIMIT


# Group commit.


def test_group_commit_waits_for_a_second_group() -> None:
    leader = a_leader(voters=[1, 2, 3])
    raft = leader.raft
    raft.assign_commit_groups([(1, 1), (2, 1), (3, 2)])
    raft.enable_group_commit(True)
    assert raft.group_commit()
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.committed == 2
    leader.receive(MsgAppendResponse, 3, index=3)
    assert leader.committed == 3
    assert raft.check_group_commit_consistent() is True


def test_if_a_member_has_no_commit_group_all_members_must_have_the_entry() -> None:
    leader = a_leader(voters=[1, 2, 3])
    leader.raft.enable_group_commit(True)
    leader.raft.assign_commit_groups([(1, 1), (2, 1)])
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.committed == 2
    assert leader.raft.check_group_commit_consistent() is False
    leader.raft.clear_commit_group()
    leader.receive(MsgAppendResponse, 3, index=3)
    assert leader.committed == 3


def test_commit_groups_can_be_cleared() -> None:
    raft = a_leader().raft
    raft.assign_commit_groups([(1, 1), (2, 2)])
    assert [progress.commit_group_id for _, progress in raft.prs.iter()] == [1, 2, 0]
    raft.clear_commit_group()
    assert [progress.commit_group_id for _, progress in raft.prs.iter()] == [0, 0, 0]


def test_group_commit_is_consistent_only_at_a_leader_with_a_commit_of_its_own() -> None:
    assert a_member().raft.check_group_commit_consistent() is None
    fresh = a_member().lead(acknowledged=False)
    assert fresh.raft.check_group_commit_consistent() is None


# Progress of peers.


def test_the_window_of_each_peer_can_be_changed() -> None:
    leader = a_leader(max_inflight_msgs=2)
    leader.raft.adjust_max_inflight_msgs(2, 5)
    leader.raft.adjust_max_inflight_msgs(9, 5)
    for i in range(8):
        leader.propose(b"%d" % i)
    assert leader.raft.prs.progress[2].ins.count == 5
    assert leader.raft.prs.progress[3].ins.count == 2


def test_a_heartbeat_answer_resumes_a_paused_probe() -> None:
    leader = a_member().lead(acknowledged=False)
    progress = leader.raft.prs.progress[2]
    assert progress.paused
    sent = of_type(leader.heard(2, commit=0), MsgAppend)
    assert len(sent) == 1
    assert progress.paused
    assert leader.propose(b"x") == []


def test_group_commit_consistency_is_known_once_the_leaders_entry_is_applied() -> None:
    """Its progress has its own commit index, which the answer about commit groups needs."""
    node = RawNode(Config(id=1), MemStorage.new_with_conf_state(((1,), ())))
    node.campaign()
    ready = node.ready()
    with node.store.wl() as store:
        store.append(ready.entries)
        if ready.hard_state is not None:
            store.set_hardstate(ready.hard_state)
    node.advance_append(ready)
    raft = node.raft
    committed = raft.raft_log.committed
    assert raft.raft_log.applied < committed
    assert raft.prs.progress[1].committed_index == committed
    assert raft.check_group_commit_consistent() is None
    node.advance_apply()
    assert raft.raft_log.applied == committed
    assert raft.check_group_commit_consistent() is not None


def test_a_leader_that_is_no_member_continues_to_persist_entries() -> None:
    leader = a_leader(step_down_on_removal=False)
    leader.propose_change(v1(RemoveNode, 1))
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.leads
    assert 1 not in leader.raft.prs.progress
    append_own(leader.raft, [Entry()])
    leader.pump()
    assert leader.raft.raft_log.persisted == 4


def test_a_follower_does_not_update_its_own_progress() -> None:
    member = a_member()
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2]))
    assert member.raft.raft_log.persisted == 2
    assert member.raft.prs.progress[1].matched == 1


def test_peers_with_different_next_indexes_get_different_entries() -> None:
    """Both messages have one entry, but not the same."""
    leader = a_leader(max_size_per_msg=0)
    for _ in range(4):
        leader.propose(b"x")
    for node_id, next_idx in ((2, 5), (3, 3)):
        progress = leader.raft.prs.progress[node_id]
        progress.become_probe()
        progress.next_idx = next_idx
    leader.raft.bcast_append()
    sent = {m.to: (m.index, m.entries[0].index) for m in of_type(leader.pump(), MsgAppend)}
    assert sent == {2: (4, 5), 3: (2, 3)}
