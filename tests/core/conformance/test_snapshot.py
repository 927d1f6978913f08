"""Snapshots: when one is sent, what installing it changes, and how replication continues."""

from __future__ import annotations

import pytest

from raft import (
    Config,
    InvariantViolation,
    Progress,
    RaftLog,
    RequestSnapshotDropped,
    SnapshotStatus,
    SnapshotTemporarilyUnavailable,
    StorageError,
)
from raft.eraftpb import (
    AddLearnerNode,
    ConfState,
    Entry,
    HardState,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgSnapshot,
    Snapshot,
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
from tests.harness.network import Loop, Member, Network


def a_compacted_leader(**settings: object) -> Member:
    """Return a leader at index 12 whose earlier entries were compacted."""
    leader = a_leader(terms=[1] * 9, commit=10, applied=10, **settings)  # type: ignore[arg-type]
    leader.propose(b"x")
    leader.acknowledge_all()
    leader.compact(12)
    return leader


def set_matched(leader: Member, node_id: int, matched: int = 2) -> None:
    """Set the match index that the leader knows of a follower."""
    progress = leader.raft.prs.progress[node_id]
    progress.matched = matched
    progress.become_probe()


@pytest.mark.parametrize("loop", Loop)
def test_a_follower_that_lags_too_far_gets_a_snapshot(loop: Loop) -> None:
    network = Network(1, 2, 3, loop=loop)
    network.elect(1)
    network.isolate(3)
    for i in range(10):
        network.propose(1, b"%d" % i)
    network[1].compact(network[1].committed)
    network.heal()
    network.keep_log = True
    network.tick(1, times=3)
    assert only(of_type(network.log, MsgSnapshot)).to == 3
    assert network[3].committed == network[1].committed
    network.propose(1, b"after")
    network.tick()
    assert network[3].data == [b"after"]
    assert network[1].raft.prs.progress[3].state.name == "Replicate"
    # The snapshot is still there after a restart.
    network[3].restart()
    assert network[3].raft.raft_log.applied == network[1].committed


def test_no_entries_are_sent_until_a_snapshot_is_acknowledged() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    sent = only(of_type(leader.heard(2), MsgSnapshot))
    assert sent.snapshot.metadata.index == 12
    progress = leader.raft.prs.progress[2]
    assert (progress.state.name, progress.pending_snapshot) == ("Snapshot", 12)
    assert [m for m in leader.propose(b"y") if m.to == 2] == []
    assert [m.msg_type for m in leader.heard(2) if m.to == 2] == []


def test_no_snapshot_is_sent_to_an_inactive_peer() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    leader.raft.prs.progress[2].recent_active = False
    leader.raft.send_append(2)
    assert leader.pump() == []
    assert of_type(leader.heard(2), MsgSnapshot)


def test_an_unavailable_snapshot_is_requested_from_the_storage_again() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    leader.storage.wl().trigger_snap_unavailable()
    assert of_type(leader.heard(2), MsgSnapshot) == []
    assert leader.raft.prs.progress[2].state.name == "Probe"
    assert len(of_type(leader.heard(2), MsgSnapshot)) == 1


def test_replication_continues_after_an_acknowledged_snapshot() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    leader.heard(2)
    leader.propose(b"y")
    sent = leader.receive(MsgAppendResponse, 2, index=12)
    progress = leader.raft.prs.progress[2]
    assert (progress.state.name, progress.matched) == ("Replicate", 12)
    assert [e.data for m in sent if m.to == 2 for e in m.entries] == [b"y"]


def test_a_failed_snapshot_is_sent_again_after_a_heartbeat_answer() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    leader.heard(2)
    leader.node.report_snapshot(2, SnapshotStatus.Failure)
    progress = leader.raft.prs.progress[2]
    assert (progress.state.name, progress.next_idx, progress.paused) == ("Probe", 3, True)
    assert leader.pump() == []
    assert len(of_type(leader.heard(2), MsgSnapshot)) == 1


def test_after_a_finished_snapshot_the_follower_is_probed() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    leader.heard(2)
    leader.node.report_snapshot(2, SnapshotStatus.Finish)
    progress = leader.raft.prs.progress[2]
    assert (progress.state.name, progress.next_idx, progress.paused) == ("Probe", 13, True)
    assert [m for m in leader.pump() if m.to == 2] == []
    leader.receive(MsgAppendResponse, 2, index=12)
    assert progress.state.name == "Replicate"


def test_replication_continues_after_any_snapshot_that_reaches_the_log() -> None:
    # Another leader sent it an earlier or later snapshot; entries can follow that one.
    leader = a_compacted_leader()
    set_matched(leader, 2)
    leader.heard(2)
    leader.raft.prs.progress[2].pending_snapshot = 50
    for _ in range(3):
        leader.propose(b"y")
    leader.receive(MsgAppendResponse, 2, index=12)
    assert leader.raft.prs.progress[2].state.name == "Replicate"


def test_an_acknowledgement_before_the_first_index_does_not_end_the_snapshot_state() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    leader.heard(2)
    leader.receive(MsgAppendResponse, 2, index=5)
    assert leader.raft.prs.progress[2].state.name == "Snapshot"


def test_a_new_leader_probes_a_follower_that_was_sent_a_snapshot() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    leader.heard(2)
    leader.receive(MsgHeartbeat, 3, term=5)
    leader.lead(acknowledged=False)
    assert leader.raft.prs.progress[2].state.name == "Probe"


def test_the_storage_gets_the_peer_and_the_lowest_index_of_a_request() -> None:
    asked: list[tuple[int, int]] = []

    class Asked(MemStorage):
        def snapshot(self, request_index: int = 0, to: int = 0) -> Snapshot:
            asked.append((request_index, to))
            return super().snapshot(request_index, to)

    storage = Asked.new_with_conf_state(([1, 2, 3], []))
    leader = Member(a_config(applied=1), storage).lead()
    leader.storage.wl().compact(3)
    leader.receive(MsgAppendResponse, 2, reject=True, index=2, request_snapshot=2)
    assert asked == [(2, 2)]


def test_an_empty_snapshot_of_the_storage_is_an_invariant_violation() -> None:
    class Empty(MemStorage):
        def snapshot(self, request_index: int = 0, to: int = 0) -> Snapshot:
            return Snapshot()

    leader = Member(a_config(applied=1), Empty.new_with_conf_state(([1, 2, 3], []))).lead()
    leader.storage.wl().compact(3)
    set_matched(leader, 2, 0)
    with pytest.raises(InvariantViolation, match="empty snapshot"):
        leader.heard(2)


# Installing.


def test_a_snapshot_replaces_log_and_configuration() -> None:
    member = a_member(terms=[1, 1, 1])
    answer = only(
        member.receive(MsgSnapshot, 2, term=3, snapshot=a_snapshot(20, 3, ((1, 2, 4), (5,))))
    )
    assert (answer.msg_type, answer.index, answer.reject) == (MsgAppendResponse, 20, False)
    assert (member.committed, member.last_index, member.raft.raft_log.first_index()) == (20, 20, 21)
    assert member.raft.prs.voter_ids() == {1, 2, 4}
    assert member.raft.prs.learner_ids() == {5}
    assert member.log() == []


def test_an_old_snapshot_is_answered_with_the_commit_index() -> None:
    member = a_member(terms=[1] * 10, commit=9)
    for snapshot in (a_snapshot(5), a_snapshot(9, 2)):
        answer = only(member.receive(MsgSnapshot, 2, term=2, snapshot=snapshot))
        assert (answer.index, member.last_index) == (9, 11)


def test_a_log_that_contains_the_last_entry_of_the_snapshot_is_kept() -> None:
    member = a_member(terms=[1, 1, 2, 2], commit=2)
    answer = only(member.receive(MsgSnapshot, 2, term=2, snapshot=a_snapshot(4, 2)))
    assert answer.index == 4
    assert (member.committed, member.last_index) == (4, 5)


def test_restore_tells_whether_the_log_was_replaced() -> None:
    raft = a_member(terms=[1, 1]).raft
    assert raft.restore(a_snapshot(2, 1)) is False
    assert raft.restore(a_snapshot(9, 1, ((2, 3), ()))) is False
    assert raft.restore(a_snapshot(9, 1)) is True


def test_a_log_that_contradicts_the_snapshot_is_dropped() -> None:
    # Entries after the snapshot would have no valid predecessor (hashicorp/raft issue 697).
    member = a_member(terms=[1, 1, 1, 1, 1, 1], commit=2)
    answer = only(member.receive(MsgSnapshot, 2, term=3, snapshot=a_snapshot(5, 2)))
    assert answer.index == 5
    assert (member.committed, member.last_index) == (5, 5)
    assert member.storage.last_index() == 5


def test_a_snapshot_without_this_node_as_a_member_is_not_installed() -> None:
    member = a_member()
    answer = only(member.receive(MsgSnapshot, 2, term=3, snapshot=a_snapshot(9, 3, ((2, 3), ()))))
    assert answer.index == 1
    assert member.raft.prs.voter_ids() == {1, 2, 3}


def test_an_empty_node_learns_its_role_from_the_snapshot() -> None:
    for members, learner in ((([1, 2, 4], []), False), (([1, 2], [4]), True)):
        newcomer = Member(Config(id=4), MemStorage())
        newcomer.receive(MsgSnapshot, 1, term=3, snapshot=a_snapshot(9, 3, members))
        assert newcomer.raft.is_learner is learner
        assert newcomer.raft.promotable() is not learner


def test_a_snapshot_can_turn_a_voter_into_a_learner_and_back() -> None:
    member = a_member()
    member.receive(MsgSnapshot, 2, term=3, snapshot=a_snapshot(9, 3, ((2, 3), (1,))))
    assert member.raft.is_learner
    member.receive(MsgSnapshot, 2, snapshot=a_snapshot(19, 3, ((1, 2, 3), ())))
    assert not member.raft.is_learner


def test_a_snapshot_contains_the_joint_state() -> None:
    conf_state = ConfState(
        voters=[1, 4],
        voters_outgoing=[1, 2, 3],
        learners_next=[3],
        auto_leave=True,
        begin_index=7,
        config_index=7,
    )
    member = a_member()
    member.receive(MsgSnapshot, 2, term=3, snapshot=a_snapshot(9, 3, conf_state))
    assert member.raft.is_in_membership_change()
    assert member.raft.prs.to_conf_state() == conf_state
    # A snapshot that is not joint ends the joint state.
    member.receive(MsgSnapshot, 2, snapshot=a_snapshot(19, 3, ((1, 4), (3,))))
    assert not member.raft.is_in_membership_change()
    assert member.raft.pending_membership_change() is None


def test_the_earlier_format_of_a_joint_state_is_understood() -> None:
    snapshot = a_snapshot(9, 3, ((1, 2), ()))
    snapshot.metadata.pending_membership_change.voters.extend([1, 3])
    snapshot.metadata.pending_membership_change.learners.extend([2, 4])
    snapshot.metadata.pending_membership_change_index = 7
    member = a_member()
    member.receive(MsgSnapshot, 2, term=3, snapshot=snapshot)
    prs = member.raft.prs
    assert prs.is_in_membership_change()
    assert prs.configuration.voters == {1, 2}
    assert prs.next_configuration is not None
    assert prs.next_configuration.voters == {1, 3}
    assert prs.next_configuration.learners == {2, 4}
    assert member.raft.prs.begin_index == 7


def test_a_candidate_that_gets_a_snapshot_becomes_a_follower() -> None:
    member = a_member()
    member.campaign()
    member.receive(MsgSnapshot, 2, snapshot=a_snapshot(9, 2))
    assert (member.role, member.raft.leader_id) == ("Follower", 2)


def test_a_node_does_not_campaign_while_a_snapshot_is_pending() -> None:
    member = a_member()
    node = member.node
    node.step(Message(msg_type=MsgSnapshot, from_=2, to=1, term=2, snapshot=a_snapshot(9, 2)))
    assert not member.raft.promotable()
    node.campaign()
    assert member.role == "Follower"
    member.pump()
    member.campaign()
    assert member.role == "Candidate"


def test_a_snapshot_is_acknowledged_after_it_was_stored() -> None:
    member = a_member(loop=Loop.ASYNC)
    member.syncs_at_once = False
    assert member.receive(MsgSnapshot, 2, term=2, snapshot=a_snapshot(9, 2)) == []
    assert only(of_type(member.sync(), MsgAppendResponse)).index == 9


def test_a_snapshot_request_gets_the_pending_snapshot() -> None:
    member = a_member()
    member.node.step(
        Message(msg_type=MsgSnapshot, from_=2, to=1, term=2, snapshot=a_snapshot(9, 2))
    )
    log = member.raft.raft_log
    assert log.snapshot(5, 2).metadata.index == 9
    with pytest.raises(StorageError):
        log.snapshot(10, 2)


def test_a_restart_from_a_snapshot_alone() -> None:
    storage = MemStorage()
    with storage.wl() as writer:
        writer.apply_snapshot(a_snapshot(30, 4))
        writer.set_hardstate(HardState(term=6, vote=2, commit=30))
    member = Member(a_config(applied=30), storage)
    assert (member.term, member.committed, member.last_index) == (6, 30, 30)
    member.lead()
    member.propose(b"x")
    assert member.log() == [(31, 7), (32, 7)]


# Requested ones.


def test_a_follower_can_request_a_snapshot() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    for i in range(3):
        network.propose(1, b"%d" % i)
    network.tick()
    member = network[2]
    member.node.request_snapshot(3)
    network.keep_log = True
    network.run()
    snapshot = only(of_type(network.log, MsgSnapshot)).snapshot
    assert snapshot.metadata.index >= 3
    assert member.raft.pending_request_snapshot == 0
    network.propose(1, b"after")
    network.tick()
    assert member.data[-1] == b"after"
    assert network[1].raft.prs.progress[2].state.name == "Replicate"


def test_a_snapshot_request_is_repeated_until_it_is_served() -> None:
    member = a_member()
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2]), commit=2)
    member.node.request_snapshot(2)
    first = only(member.pump())
    assert (first.msg_type, first.reject, first.request_snapshot) == (MsgAppendResponse, True, 2)
    for again in (
        member.receive(MsgHeartbeat, 2),
        member.receive(MsgAppend, 2, index=2, log_term=2, entries=entries_of([2], 3)),
    ):
        assert only(again).request_snapshot == 2
    assert member.last_index == 2
    member.receive(MsgSnapshot, 2, snapshot=a_snapshot(2, 2))
    assert member.raft.pending_request_snapshot == 0
    assert member.raft.raft_log.first_index() == 3


def test_a_snapshot_request_is_served_when_a_snapshot_is_new_enough() -> None:
    leader = a_leader()
    request = {"index": 2, "reject": True, "reject_hint": 2, "request_snapshot": 3}
    assert leader.receive(MsgAppendResponse, 2, **request) == []
    leader.propose(b"x")
    leader.receive(MsgAppendResponse, 3, index=3)
    sent = of_type(leader.receive(MsgAppendResponse, 2, **request), MsgSnapshot)
    assert only(sent).snapshot.metadata.index == 3


def unavailable(request_index: int = 0, to: int = 0) -> Snapshot:
    raise SnapshotTemporarilyUnavailable


def test_a_snapshot_request_expires_after_an_election_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose(1, b"x")
    network.tick()
    monkeypatch.setattr(network[1].storage, "snapshot", unavailable)
    network[2].node.request_snapshot(3)
    network.run()
    network.propose(1, b"y")
    assert network[2].data == [b"x"]
    network.tick(times=2 * network[2].config.election_tick)
    assert network[2].data == [b"x", b"y"]


def test_the_first_append_after_a_snapshot_request_has_expired_is_stored() -> None:
    learner = a_member(4, (1, 2, 3), (4,))
    learner.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2]), commit=2)
    learner.node.request_snapshot(2)
    learner.tick(learner.config.election_tick)
    answer = only(learner.receive(MsgAppend, 2, index=2, log_term=2, entries=entries_of([2], 3)))
    assert (answer.reject, answer.index, learner.last_index) == (False, 3, 3)


def test_a_refused_snapshot_is_sent_again_after_the_next_heartbeat_answer() -> None:
    leader = a_compacted_leader()
    set_matched(leader, 2)
    sent = of_type(leader.heard(2), MsgSnapshot)
    for _ in range(5):
        leader.node.report_snapshot(2, SnapshotStatus.Finish)
        sent += of_type(leader.receive(MsgAppendResponse, 2, index=2), MsgSnapshot)
    assert len(sent) == 1
    leader.heard(2)
    refusal = {"reject": True, "index": 12, "reject_hint": 2}
    assert of_type(leader.receive(MsgAppendResponse, 2, **refusal), MsgSnapshot)


def test_the_storage_makes_no_snapshot_while_a_membership_entry_is_applied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The application may be applying a batch, so its state belongs to no index yet."""
    leader = a_compacted_leader()
    leader.propose_members(([1, 2, 3, 4], []))
    leader.applies = False
    leader.receive(MsgAppendResponse, 2, index=leader.last_index)
    asked: list[int] = []
    given = leader.storage.snapshot

    def snapshot(request_index: int = 0, to: int = 0) -> Snapshot:
        asked.append(to)
        return given(request_index, to)

    monkeypatch.setattr(leader.storage, "snapshot", snapshot)
    set_matched(leader, 3)
    leader.node.apply_conf_entry(leader.unapplied[-1])
    assert leader.raft.is_in_membership_change()
    assert asked == []
    leader.pump()
    assert asked == [3]


def test_a_snapshot_request_is_served_under_load() -> None:
    # The follower's commit index is always behind the index that it has acknowledged.
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose(1)
    network.tick()
    network[2].node.request_snapshot(2)
    network.keep_log = True
    for i in range(30):
        network[1].node.propose(b"", b"%d" % i)
        for _ in range(3):
            network.collect()
            network.deliver_one()
    network.run()
    network.tick()
    assert of_type(network.log, MsgSnapshot)
    assert network[2].committed == network[1].committed


def test_snapshot_requests_that_are_refused() -> None:
    with pytest.raises(RequestSnapshotDropped, match="leads"):
        a_leader().node.request_snapshot(1)
    member = a_member()
    with pytest.raises(RequestSnapshotDropped, match="no leader"):
        member.node.request_snapshot(1)
    member.receive(MsgHeartbeat, 2, term=2)
    with pytest.raises(RequestSnapshotDropped, match="present term"):
        member.node.request_snapshot(1)
    member.receive(MsgAppend, 2, index=1, log_term=1, entries=[Entry(index=2, term=2)])
    member.node.request_snapshot(1)
    with pytest.raises(RequestSnapshotDropped, match="already"):
        member.node.request_snapshot(1)
    other = a_member()
    other.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[Entry(index=2, term=2)])
    other.node.step(Message(msg_type=MsgSnapshot, from_=2, to=1, term=2, snapshot=a_snapshot(9, 2)))
    with pytest.raises(RequestSnapshotDropped, match="installed"):
        other.node.request_snapshot(1)


def test_a_snapshot_request_ends_with_the_leaders_term() -> None:
    member = a_member()
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=[Entry(index=2, term=2)])
    member.node.request_snapshot(1)
    member.pump()
    member.receive(MsgHeartbeat, 3, term=3)
    assert member.raft.pending_request_snapshot == 0
    assert of_type(member.receive(MsgHeartbeat, 3), MsgHeartbeatResponse)


def test_a_learner_that_joins_gets_a_snapshot_and_then_entries() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    for i in range(3):
        network.propose(1, b"%d" % i)
    network.add(4)
    network.propose_change(1, v1(AddLearnerNode, 4))
    network.tick(times=3)
    network.propose(1, b"x")
    network.tick()
    assert network[4].data[-1:] == [b"x"]
    assert network[4].raft.is_learner


def probing(leader: Member, matched: int, next_idx: int) -> Progress:
    progress = leader.raft.prs.progress[2]
    progress.reset(next_idx)
    progress.matched = matched
    progress.recent_active = True
    return progress


def test_an_answer_that_reports_a_later_term_does_not_cause_a_snapshot() -> None:
    """An answer that reports a later term has index 0. By then the sender may lead that term."""
    leader = a_compacted_leader()
    progress = probing(leader, 0, leader.last_index + 1)
    assert leader.receive(MsgAppendResponse, 2, index=0) == []
    assert (progress.state.name, progress.next_idx) == ("Probe", leader.last_index + 1)


def test_an_acknowledgement_at_the_match_index_ends_probing() -> None:
    leader = a_leader(terms=[1] * 9, commit=10, applied=10)
    # A late answer with a lower index than the match index does not end probing.
    progress = probing(leader, 8, 9)
    leader.receive(MsgAppendResponse, 2, index=7)
    assert progress.state.name == "Probe"
    leader.receive(MsgAppendResponse, 2, index=8)
    assert progress.state.name == "Replicate"
    # The follower's log is empty, as probed: it gets a snapshot.
    progress = probing(leader, 0, 1)
    assert only(leader.receive(MsgAppendResponse, 2, index=0)).msg_type == MsgSnapshot


@pytest.mark.parametrize(("matched", "state"), [(11, "Replicate"), (10, "Probe")])
def test_a_repeated_acknowledgement_ends_probing_only_if_the_log_has_the_next_entry(
    matched: int, state: str
) -> None:
    leader = a_compacted_leader()
    assert leader.raft.raft_log.first_index() == 12
    progress = probing(leader, matched, matched + 1)
    leader.receive(MsgAppendResponse, 2, index=matched)
    assert progress.state.name == state


def test_a_snapshot_below_the_requested_index_is_not_installed() -> None:
    member = a_member(terms=[2, 2, 2], term=2, commit=2)
    member.receive(MsgHeartbeat, 2, commit=2)
    member.node.request_snapshot(9)
    member.pump()
    member.receive(MsgSnapshot, 2, snapshot=a_snapshot(8, 2))
    assert (member.last_index, member.raft.pending_request_snapshot) == (4, 9)
    member.receive(MsgSnapshot, 2, snapshot=a_snapshot(9, 2))
    assert (member.last_index, member.raft.pending_request_snapshot) == (9, 0)


def test_a_snapshot_beyond_the_commit_index_cannot_be_persisted() -> None:
    log = RaftLog(a_storage(terms=[1, 1, 1]))
    log.committed, log.persisted = 2, 1
    with pytest.raises(InvariantViolation):
        log.maybe_persist_snap(3)
    assert log.maybe_persist_snap(2)


def test_a_snapshot_that_is_not_installed_is_answered_with_the_commit_index() -> None:
    """Only committed entries are known to agree with the leader's log."""
    member = a_member(terms=[1, 1, 1], term=2, commit=2)
    without_this_node = a_snapshot(7, 2, ((2, 3), ()))
    out = member.receive(MsgSnapshot, 2, snapshot=without_this_node)
    assert only(of_type(out, MsgAppendResponse)).index == 2
    assert member.log() == [(2, 1), (3, 1), (4, 1)]


def test_a_snapshot_older_than_the_log_is_ignored() -> None:
    member = a_member(terms=[1, 1, 1, 1], commit=5, applied=5)
    member.compact(4)
    out = member.receive(MsgSnapshot, 2, snapshot=a_snapshot(2))
    assert only(of_type(out, MsgAppendResponse)).index == 5
    assert (member.committed, member.last_index) == (5, 5)


def test_entries_are_acknowledged_before_a_snapshot_is_requested() -> None:
    member = a_member()
    member.receive(MsgAppend, 2, term=2, index=1, log_term=1, entries=entries_of([2]))
    assert member.committed == 1
    member.node.request_snapshot(9)
    answers = of_type(member.pump(), MsgAppendResponse)
    assert [(m.reject, m.index) for m in answers] == [(False, 2), (True, 1)]


@pytest.mark.parametrize("failed", [False, True])
def test_the_request_for_a_snapshot_is_cleared_when_the_snapshot_ends(failed: bool) -> None:
    progress = Progress(5, 8)
    progress.pending_request_snapshot = 4
    progress.become_snapshot(4)
    progress.snapshot_ended(failed=failed)
    assert progress.pending_request_snapshot == 0
