"""RawNode and its Readys: their content and order, and that nothing is lost or duplicated."""

from __future__ import annotations

import pytest

from raft import (
    NO_LIMIT,
    InvariantViolation,
    MessageRefused,
    RawNode,
    Ready,
    SnapshotStatus,
    StateRole,
    StepLocalMsg,
    StepPeerNotFound,
    ViolatesContract,
    describe,
)
from raft.eraftpb import (
    AddLearnerNode,
    Entry,
    HardState,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgBeat,
    MsgCheckQuorum,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgHup,
    MsgReadIndex,
    MsgRequestPreVoteResponse,
    MsgRequestVote,
    MsgRequestVoteResponse,
    MsgSnapshot,
    MsgSnapStatus,
    MsgUnreachable,
)
from raft.storage import MemStorage
from tests.harness.builders import (
    a_config,
    a_leader,
    a_member,
    a_snapshot,
    a_storage,
    entries_of,
    of_type,
    only,
    v1,
)
from tests.harness.network import Loop, Network


def a_node(**settings: object) -> RawNode[MemStorage]:
    """Return a node whose Readys the test handles itself."""
    member = a_member(**settings)  # type: ignore[arg-type]
    return member.node


def persist(node: RawNode[MemStorage], rd: Ready) -> list[Message]:
    """Write the contents of a Ready; return the messages that can be sent afterwards."""
    with node.store.wl() as store:
        if rd.snapshot is not None:
            store.apply_snapshot(rd.snapshot)
        store.append(rd.entries)
        if rd.hs is not None:
            store.set_hardstate(rd.hs)
    return rd.persisted_messages


def settle(node: RawNode[MemStorage]) -> list[Message]:
    """Carry out the simple loop."""
    out = []
    while node.has_ready():
        rd = node.ready()
        persist(node, rd)
        out += rd.messages + rd.persisted_messages
        node.advance(rd)
    return out


@pytest.mark.parametrize(
    "msg_type", [MsgHup, MsgBeat, MsgUnreachable, MsgSnapStatus, MsgCheckQuorum]
)
def test_local_messages_are_refused_from_peers(msg_type: int) -> None:
    node = a_node()
    with pytest.raises(StepLocalMsg):
        node.step(Message(msg_type=msg_type, from_=2, to=1, term=1))  # type: ignore[arg-type]
    assert not node.has_ready()


@pytest.mark.parametrize(
    "msg_type",
    [MsgAppendResponse, MsgHeartbeatResponse, MsgRequestVoteResponse, MsgRequestPreVoteResponse],
)
def test_answers_of_nodes_that_are_no_members_are_refused(msg_type: int) -> None:
    node = a_node()
    with pytest.raises(StepPeerNotFound) as caught:
        node.step(Message(msg_type=msg_type, from_=9, to=1, term=99))  # type: ignore[arg-type]
    assert caught.value.id == 9
    assert node.raft.term == 1


def test_a_fresh_node_has_nothing_ready() -> None:
    node = a_node()
    assert not node.has_ready()
    rd = node.ready()
    assert (rd.ss, rd.hs, rd.entries, rd.messages, rd.committed_entries) == (None, None, [], [], [])
    assert not rd.must_sync
    assert rd.snapshot is None


def test_readys_are_numbered() -> None:
    node = a_node()
    numbers = []
    for _ in range(3):
        rd = node.ready()
        numbers.append(rd.number)
        node.advance(rd)
    assert numbers == [1, 2, 3]


def test_the_readys_of_a_single_node() -> None:
    node = a_node(voters=[1])
    node.campaign()
    first = node.ready()
    assert first.ss is not None
    assert first.ss.raft_state is StateRole.Leader
    assert first.hs == HardState(term=2, vote=1, commit=1)
    assert [(e.index, e.term) for e in first.entries] == [(2, 2)]
    assert first.must_sync
    # Not committed before it is on disk (etcd issue 14370).
    assert first.committed_entries == []
    persist(node, first)
    node.advance(first)
    second = node.ready()
    assert [e.index for e in second.committed_entries] == [2]
    assert second.hs == HardState(term=2, vote=1, commit=2)
    assert not second.must_sync
    assert second.entries == []
    persist(node, second)
    node.advance(second)
    assert not node.has_ready()
    node.propose(b"ctx", b"data")
    third = node.ready()
    entry = only(third.entries)
    assert (entry.index, entry.data, entry.context) == (3, b"data", b"ctx")
    assert third.hs is None
    assert third.must_sync
    persist(node, third)
    node.advance(third)
    assert [e.index for e in node.ready().committed_entries] == [3]


def test_the_simple_loop_applies_every_entry_once() -> None:
    # Entries that were committed by persisting are in the next Ready; advance drops nothing.
    member = a_member(voters=[1])
    member.campaign()
    for i in range(10):
        member.propose(b"%d" % i)
    assert member.data == [b"%d" % i for i in range(10)]
    indexes = [e.index for rd in member.readies for e in rd.committed_entries]
    assert indexes == list(range(2, 13))


def test_read_states_between_ready_and_advance_are_kept() -> None:
    node = a_node(voters=[1])
    node.campaign()
    settle(node)
    node.read_index(b"one")
    rd = node.ready()
    node.read_index(b"two")
    assert [r.request_ctx for r in rd.read_states] == [b"one"]
    node.advance(rd)
    assert node.has_ready()
    assert [r.request_ctx for r in node.ready().read_states] == [b"two"]


def test_messages_between_ready_and_advance_are_kept() -> None:
    leader = a_leader()
    node = leader.node
    node.propose(b"", b"one")
    rd = node.ready()
    node.propose(b"", b"two")
    persist(node, rd)
    node.advance(rd)
    rd2 = node.ready()
    assert [e.data for m in rd.messages for e in m.entries] == [b"one"] * 2
    assert [e.data for m in rd2.messages for e in m.entries] == [b"two"] * 2
    assert [e.data for e in rd2.entries] == [b"two"]


def test_entries_replaced_between_ready_and_advance_are_handed_out_again() -> None:
    node = a_node()
    append = Message(
        msg_type=MsgAppend, from_=2, to=1, term=2, index=1, log_term=1, entries=entries_of([2, 2])
    )
    node.step(append)
    rd = node.ready()
    node.step(
        Message(
            msg_type=MsgAppend,
            from_=3,
            to=1,
            term=3,
            index=2,
            log_term=2,
            entries=entries_of([3], 3),
        )
    )
    persist(node, rd)
    node.advance(rd)
    rd2 = node.ready()
    assert [(e.index, e.term) for e in rd2.entries][-1] == (3, 3)
    persist(node, rd2)
    node.advance(rd2)
    assert node.store.term(3) == 3
    assert node.raft.raft_log.persisted == 3


def test_a_leader_sends_entries_before_its_write_and_a_follower_answers_after_it() -> None:
    leader, follower = a_leader().node, a_node(id=2)
    leader.propose(b"", b"x")
    rd = leader.ready()
    assert {m.to for m in rd.messages} == {2, 3}
    assert rd.persisted_messages == []
    follower.step(Message.FromString(rd.messages[0].SerializeToString()))
    follower.step(Message(msg_type=MsgHeartbeat, from_=1, to=2, term=2))
    rd = follower.ready()
    assert rd.messages == []
    assert {m.msg_type for m in rd.persisted_messages} == {MsgAppendResponse, MsgHeartbeatResponse}


def test_calls_in_the_wrong_order_are_refused() -> None:
    node = a_node()
    node.campaign()
    rd = node.ready()
    with pytest.raises(ViolatesContract, match="Ready 1 was taken and not advanced"):
        node.ready()
    node.advance(rd)
    asked = rd.persisted_messages
    assert {m.msg_type for m in asked} == {MsgRequestVote}
    node.on_persist_ready(rd.number)
    with pytest.raises(ViolatesContract, match="advanced before"):
        node.advance(rd)


def test_a_membership_entry_cannot_be_skipped() -> None:
    leader = a_leader(voters=[1])
    leader.applies = False
    leader.propose_change(v1(AddLearnerNode, 2))
    with pytest.raises(ViolatesContract, match=r"entry 3 changes the membership"):
        leader.node.advance_apply_to(3)
    leader.node.apply_conf_entry(leader.unapplied[-1])
    leader.node.advance_apply_to(3)


def test_describe_lists_the_steps_of_a_ready() -> None:
    leader = a_leader()
    leader.node.propose(b"", b"x")
    leader.node.propose(b"", b"y")
    rd = leader.node.ready()
    assert describe(rd).splitlines() == [
        "1. send MsgAppend to 2 (2 times), MsgAppend to 3 (2 times)",
        "2. write entries 3 to 4, and sync",
        "3. advance",
    ]
    assert "write entries 3 to 4" in repr(rd)


def test_a_leader_sends_nothing_before_its_term_and_vote_are_stored() -> None:
    # The only voter is elected immediately. If it lost the term in a crash, it would lead the same
    # term again with other entries, and a learner could have entries of both.
    node = a_node(voters=[1], learners=[2])
    node.campaign()
    rd = node.ready()
    assert rd.hs is not None
    assert rd.hs.term == 2
    assert rd.messages == []
    assert only(rd.persisted_messages).msg_type == MsgAppend


def test_a_leader_waits_for_its_vote_in_the_asynchronous_loop_too() -> None:
    node = a_node(voters=[1], learners=[2])
    node.campaign()
    first = node.ready()
    persist(node, first)
    node.advance_append_async(first)
    node.ping()
    second = node.ready()
    assert second.messages == []
    assert {m.msg_type for m in second.persisted_messages} == {MsgHeartbeat}
    node.advance_append_async(second)
    node.on_persist_ready(first.number)
    node.ping()
    third = node.ready()
    assert MsgHeartbeat in {m.msg_type for m in third.messages}


def test_must_sync_is_set_for_terms_votes_entries_and_snapshots_only() -> None:
    member = a_member()
    member.receive(MsgHeartbeat, 2, term=2)
    assert member.readies[-1].must_sync  # term
    member.receive(MsgAppend, 2, index=1, log_term=1, entries=entries_of([2]))
    assert member.readies[-1].must_sync  # entries
    member.receive(MsgHeartbeat, 2, commit=2)
    assert member.readies[-1].hs is not None
    assert not member.readies[-1].must_sync  # commit alone
    member.receive(MsgRequestVote, 3, term=3, index=2, log_term=2)
    assert member.readies[-1].must_sync  # vote
    member.receive(MsgSnapshot, 3, snapshot=a_snapshot(9, 3))
    assert member.readies[-1].must_sync  # snapshot
    member.receive(MsgHeartbeat, 3)
    assert not member.readies[-1].must_sync


def test_a_ready_has_the_hard_state_only_when_it_changed() -> None:
    member = a_member()
    member.receive(MsgHeartbeat, 2, term=2)
    assert member.readies[-1].hs == HardState(term=2, commit=1)
    member.receive(MsgHeartbeat, 2, term=2)
    assert member.readies[-1].hs is None


def test_the_commit_index_is_in_the_same_ready_as_its_entries() -> None:
    member = a_member()
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2, 2]), commit=3)
    with_entries = [rd for rd in member.readies if rd.entries]
    assert len(with_entries) == 1
    hs = with_entries[0].hs
    assert hs is not None
    assert hs.commit == 3


def test_a_snapshot_is_handed_out_and_applied_entries_start_after_it() -> None:
    member = a_member()
    member.receive(MsgSnapshot, 2, term=3, snapshot=a_snapshot(20, 3))
    snapshot = member.readies[-1].snapshot
    assert snapshot is not None
    assert snapshot.metadata.index == 20
    member.receive(MsgAppend, 2, index=20, log_term=3, entries=entries_of([3], 21), commit=21)
    assert sorted(member.applied) == [21]
    assert member.raft.raft_log.applied == 21


def test_get_snap_returns_the_pending_snapshot() -> None:
    node = a_node()
    assert node.get_snap() is None
    node.step(Message(msg_type=MsgSnapshot, from_=2, to=1, term=2, snapshot=a_snapshot(9, 2)))
    snapshot = node.get_snap()
    assert snapshot is not None
    assert snapshot.metadata.index == 9


# Restarts.


def test_after_a_restart_committed_entries_that_were_not_applied_are_in_the_ready() -> None:
    member = a_member(voters=[1], terms=[1, 1], commit=2, applied=1)
    rd = member.node.ready()
    assert [e.index for e in rd.committed_entries] == [2]
    assert rd.hs is None
    assert not rd.must_sync


def test_after_a_restart_applied_entries_are_not_in_the_ready() -> None:
    node = RawNode(a_config(applied=3), a_storage(((1,), ()), [1, 1, 1], commit=3))
    assert not node.has_ready()


@pytest.mark.parametrize("loop", Loop)
def test_a_restart_keeps_acknowledged_entries(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    for i in range(5):
        network.propose(1, b"%d" % i)
    network.stop(1, 2, 3)
    network.start(1, 2, 3)
    network.elect(2)
    assert network[2].data == [b"0", b"1", b"2", b"3", b"4"]


def test_an_inconsistent_store_is_refused() -> None:
    with pytest.raises(InvariantViolation):
        RawNode(a_config(), a_storage(terms=[1], commit=5))
    with pytest.raises(InvariantViolation):
        RawNode(a_config(applied=3), a_storage(terms=[1, 1, 1], commit=2))


# Advancing without waiting for the state machine or the disk.


def test_advance_append_returns_a_light_ready() -> None:
    node = a_node(voters=[1])
    node.campaign()
    rd = node.ready()
    persist(node, rd)
    light = node.advance_append(rd)
    assert light.commit_index == 2
    assert [e.index for e in light.committed_entries] == [2]
    assert light.messages == []
    node.advance_apply()
    assert node.raft.raft_log.applied == 2
    # The LightReady had the commit index, so no Ready is needed for it.
    assert not node.has_ready()


def test_a_light_ready_carries_the_messages_of_a_new_commit() -> None:
    # The leader's disk completes the majority, and the new commit index is sent immediately.
    leader = a_leader(loop=Loop.LIGHT)
    node = leader.node
    node.propose(b"", b"x")
    rd = node.ready()
    node.step(Message(msg_type=MsgAppendResponse, from_=2, to=1, term=2, index=3))
    persist(node, rd)
    light = node.advance_append(rd)
    assert light.commit_index == 3
    assert {m.commit for m in of_type(light.messages, MsgAppend)} == {3}


def test_a_light_ready_without_changes_is_empty() -> None:
    node = a_node()
    heartbeat = Message(msg_type=MsgHeartbeat, from_=2, to=1, term=2)
    node.step(heartbeat)
    rd = node.ready()
    persist(node, rd)
    light = node.advance_append(rd)
    assert (light.commit_index, light.committed_entries, light.messages) == (None, [], [])
    node.step(heartbeat)
    rd = node.ready()
    node.step(heartbeat)
    persist(node, rd)
    # Nothing is to be written for the second answer.
    assert len(node.advance_append(rd).messages) == 1


def test_a_light_ready_acknowledges_nothing_that_is_not_on_disk() -> None:
    # A message arrives between the Ready and its advance. Its answer waits for its write.
    append = Message(
        msg_type=MsgAppend,
        from_=2,
        to=1,
        term=2,
        index=1,
        log_term=1,
        entries=entries_of([2]),
        commit=2,
    )
    snapshot = Message(msg_type=MsgSnapshot, from_=2, to=1, term=2, snapshot=a_snapshot(9, 2))
    vote = Message(msg_type=MsgRequestVote, from_=3, to=1, term=5, index=9, log_term=4)
    for m in (append, snapshot, vote):
        node = a_node()
        node.step(Message(msg_type=MsgHeartbeat, from_=2, to=1, term=2))
        rd = node.ready()
        node.step(m)
        persist(node, rd)
        light = node.advance_append(rd)
        assert light.messages == []
        # The commit index is not beyond the entries on disk either.
        assert light.commit_index is None
        rd = node.ready()
        assert rd.must_sync
        assert len(rd.persisted_messages) == 1
        assert rd.hs is not None
        assert rd.hs.commit == node.raft.raft_log.committed


def test_an_asynchronous_write_is_acknowledged_when_it_is_on_disk() -> None:
    leader = a_leader(voters=[1], loop=Loop.ASYNC)
    node = leader.node
    numbers = []
    for i in range(3):
        node.propose(b"", b"%d" % i)
        rd = node.ready()
        assert [e.data for e in rd.entries] == [b"%d" % i]
        persist(node, rd)
        node.advance_append_async(rd)
        numbers.append(rd.number)
    first = numbers[0]
    assert node.raft.raft_log.persisted == 2
    assert not node.has_ready()
    node.on_persist_ready(first + 1)
    assert node.raft.raft_log.committed == 4
    rd = node.ready()
    assert [e.index for e in rd.committed_entries] == [3, 4]
    node.advance_append_async(rd)
    node.on_persist_ready(first + 2)
    assert [e.index for e in node.ready().committed_entries] == [5]


def test_an_asynchronous_follower_acknowledges_in_order() -> None:
    member = a_member(loop=Loop.ASYNC)
    member.syncs_at_once = False
    for index in (1, 2, 3):
        sent = member.receive(
            MsgAppend,
            2,
            term=2,
            index=index,
            log_term=1 if index == 1 else 2,
            entries=entries_of([2], index + 1),
        )
        assert sent == []
    assert [m.index for m in member.sync()] == [2]
    assert [m.index for m in member.sync(2)] == [3, 4]


def test_an_acknowledgement_without_a_write_waits_for_the_writes_before_it() -> None:
    member = a_member(loop=Loop.ASYNC)
    member.syncs_at_once = False
    append = {"term": 2, "index": 1, "log_term": 1, "entries": entries_of([2])}
    member.receive(MsgAppend, 2, **append)
    assert member.receive(MsgAppend, 2, **append) == []  # A repeated append, with nothing to write.
    assert len(member.pending) == 2
    assert [m.index for m in member.sync()] == [2]
    assert [m.index for m in member.sync()] == [2]


def test_late_acknowledgements_of_replaced_entries_are_ignored() -> None:
    member = a_member(loop=Loop.ASYNC)
    member.syncs_at_once = False
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2, 2]))
    member.receive(MsgAppend, 3, term=3, index=2, log_term=2, entries=entries_of([3], 3))
    member.sync()
    assert member.raft.raft_log.persisted <= 2
    member.sync()
    assert member.raft.raft_log.persisted == 3


def test_an_asynchronous_snapshot_replaces_entries_written_before() -> None:
    member = a_member(loop=Loop.ASYNC)
    member.syncs_at_once = False
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2, 2]))
    member.receive(MsgSnapshot, 2, term=2, snapshot=a_snapshot(20, 2))
    answers = member.sync(2)
    assert [m.index for m in of_type(answers, MsgAppendResponse)] == [3, 20]
    assert member.raft.raft_log.persisted == 20
    assert member.raft.raft_log.applied == 20


def test_entries_can_be_applied_later() -> None:
    node = a_node(voters=[1], max_committed_size_per_ready=0)
    node.campaign()
    for i in range(3):
        node.propose(b"", b"%d" % i)
    rd = node.ready()
    persist(node, rd)
    light = node.advance_append(rd)
    assert [e.index for e in light.committed_entries] == [2]
    rd = node.ready()
    assert [e.index for e in rd.committed_entries] == [3]
    assert node.raft.raft_log.applied == 1
    node.advance_apply_to(2)
    assert node.raft.raft_log.applied == 2
    node.advance_apply()
    assert node.raft.raft_log.applied == 3
    node.advance_apply_to(2)  # A late call: the index never decreases.
    assert node.raft.raft_log.applied == 3


def test_advance_apply_takes_an_index_as_in_the_crate() -> None:
    node = a_node(voters=[1])
    node.campaign()
    node.propose(b"", b"x")
    rd = node.ready()
    persist(node, rd)
    node.advance_append(rd)
    node.advance_apply(2)
    assert node.raft.raft_log.applied == 2
    node.advance_apply()
    assert node.raft.raft_log.applied == 3


def test_ready_since_starts_at_the_given_index() -> None:
    node = a_node(voters=[1], terms=[1, 1, 1], commit=4, applied=1)
    assert node.has_ready_since(1)
    assert node.has_ready_since(None)
    assert not node.has_ready_since(4)
    rd = node.ready_since(2)
    assert [e.index for e in rd.committed_entries] == [3, 4]


@pytest.mark.parametrize(
    ("limit", "expected"),
    [(2 * 110, [[2, 3], [4, 5], [6, 7]]), (1, [[2], [3], [4], [5], [6], [7]])],
)
def test_committed_entries_come_in_pages(limit: int, expected: list[list[int]]) -> None:
    node = RawNode(
        a_config(applied=1, max_committed_size_per_ready=limit),
        a_storage(((1,), ()), [1] * 6, commit=7, data=b"d" * 100),
    )
    pages = []
    while node.has_ready():
        rd = node.ready()
        pages.append([e.index for e in rd.committed_entries])
        node.advance(rd)
    assert pages == expected


def test_entries_that_are_not_persisted_are_applied_up_to_the_limit() -> None:
    for limit, handed_out in ((0, []), (1, [3]), (2, [3, 4]), (NO_LIMIT >> 1, [3, 4, 5])):
        leader = a_leader(max_apply_unpersisted_log_limit=limit)
        node = leader.node
        for i in range(3):
            node.propose(b"", b"%d" % i)
        for node_id in (2, 3):
            node.step(Message(msg_type=MsgAppendResponse, from_=node_id, to=1, term=2, index=5))
        assert node.raft.raft_log.committed == 5
        assert [e.index for e in node.ready().committed_entries] == handed_out


def test_a_follower_applies_only_what_it_has_persisted() -> None:
    member = a_member(max_apply_unpersisted_log_limit=10, loop=Loop.ASYNC)
    member.syncs_at_once = False
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2, 2]), commit=3)
    assert not member.applied
    member.sync()
    member.pump()
    assert sorted(member.applied) == [2, 3]


def test_a_deposed_leader_applies_only_what_it_has_persisted() -> None:
    leader = a_leader(max_apply_unpersisted_log_limit=10)
    node = leader.node
    node.propose(b"", b"x")
    for node_id in (2, 3):
        node.step(Message(msg_type=MsgAppendResponse, from_=node_id, to=1, term=2, index=3))
    node.step(Message(msg_type=MsgHeartbeat, from_=2, to=1, term=3))
    assert node.ready().committed_entries == []


# Other calls.


def test_status_has_the_state_of_the_node() -> None:
    leader = a_leader()
    status = leader.node.status()
    assert (status.id, status.applied) == (1, 2)
    assert status.hs == HardState(term=2, vote=1, commit=2)
    assert status.ss.raft_state is StateRole.Leader
    assert status.progress is leader.raft.prs
    follower = a_member()
    assert follower.node.status().progress is None
    assert follower.node.status_ref().ss.leader_id == 0


def test_ping_sends_heartbeats_of_a_leader_only() -> None:
    leader = a_leader()
    leader.node.ping()
    assert {m.msg_type for m in leader.pump()} == {MsgHeartbeat}
    follower = a_member()
    follower.node.ping()
    assert follower.pump() == []


def test_report_unreachable_starts_probing() -> None:
    leader = a_leader()
    leader.node.report_unreachable(2)
    assert leader.raft.prs.progress[2].state.name == "Probe"
    leader.node.report_unreachable(9)
    a_member().node.report_unreachable(2)


def test_report_snapshot_is_ignored_without_a_snapshot_in_progress() -> None:
    leader = a_leader()
    leader.node.report_snapshot(2, SnapshotStatus.Failure)
    leader.node.report_snapshot(9, SnapshotStatus.Finish)
    assert leader.raft.prs.progress[2].state.name == "Replicate"


def test_a_batch_is_one_append_and_one_message() -> None:
    leader = a_leader()
    leader.node.propose_batch([(b"a", b"1"), (b"b", b"2"), (b"", b"3")])
    sent = of_type(leader.pump(), MsgAppend)
    assert {m.to for m in sent} == {2, 3}
    assert len(sent) == 2
    assert [(e.context, e.data) for e in sent[0].entries] == [
        (b"a", b"1"),
        (b"b", b"2"),
        (b"", b"3"),
    ]


def test_an_empty_batch_is_refused() -> None:
    for member in (a_leader(), a_member()):
        with pytest.raises(MessageRefused):
            member.node.propose_batch([])


def test_all_names_of_the_store_return_the_same_object() -> None:
    node = a_node()
    assert node.store is node.get_store() is node.mut_store() is node.raft.store


def test_settings_reach_the_core() -> None:
    node = a_node()
    node.set_priority(4)
    node.skip_bcast_commit(True)
    node.set_batch_append(True)
    node.set_check_quorum(True)
    raft = node.raft
    assert (raft.config.priority, raft.config.skip_bcast_commit) == (4, True)
    assert (raft.config.batch_append, raft.config.check_quorum) == (True, True)


def test_role_changes_are_logged() -> None:
    heard: list[str] = []

    class RecordingLogger:
        def debug(self, event: str, /, **values: object) -> None:
            heard.append(event)

        info = warning = error = critical = debug

    node = RawNode.with_logger(a_config(), a_storage(((1,), ())), RecordingLogger())
    node.campaign()
    assert {"started", "candidate", "leader"} <= set(heard)


def test_a_read_request_of_the_node_itself_needs_no_sender() -> None:
    leader = a_leader(voters=[1])
    leader.node.step(Message(msg_type=MsgReadIndex, entries=[Entry(data=b"r")]))
    leader.pump()
    assert leader.reads[0].request_ctx == b"r"


def test_tick_returns_whether_there_is_something_to_do() -> None:
    leader = a_leader(heartbeat_tick=2, check_quorum=True)
    assert not leader.node.raft.tick()
    assert leader.node.raft.tick()
    leader.pump()
    came = False
    while leader.leads:
        came = leader.node.raft.tick()
    assert came
    follower = a_member()
    assert not follower.node.raft.tick()


def test_a_change_of_term_or_role_alone_causes_a_ready() -> None:
    member = a_member()
    member.pump()
    assert not member.node.has_ready()
    member.raft.become_follower(9, 0)
    assert member.node.has_ready()
    member.pump()
    member.raft.become_pre_candidate()
    assert member.node.has_ready()


def test_a_commit_index_alone_is_not_in_the_next_ready() -> None:
    leader = a_leader(voters=[1], learners=[2])
    leader.node.propose(b"", b"x")
    rd = leader.node.ready()
    leader.storage.wl().append(rd.entries)
    light = leader.node.advance_append(rd)
    assert light.commit_index == 3
    leader.node.advance_apply()
    leader.node.ping()
    rd = leader.node.ready()
    assert [m.msg_type for m in rd.messages] == [MsgHeartbeat]
    assert rd.hs is None


def test_a_change_of_leader_alone_causes_a_ready() -> None:
    member = a_member()
    member.receive(MsgHeartbeat, 2)
    assert not member.node.has_ready()
    member.raft.forget_leader()
    assert member.node.has_ready()
    assert member.node.ready().ss is not None
