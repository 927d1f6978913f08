"""Membership across restarts, snapshots and lost messages."""

from __future__ import annotations

import pytest

from raft import (
    RawNode,
    _membership,
)
from raft.eraftpb import (
    AddLearnerNode,
    AddNode,
    BeginMembershipChange,
    ConfChange,
    ConfState,
    Entry,
    HardState,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgRequestVoteResponse,
    MsgSnapshot,
    RemoveNode,
)
from tests.core.conformance.members import change, joint_network, shape, shapes
from tests.harness.builders import (
    a_leader,
    a_member,
    a_snapshot,
    a_storage,
    change_entry,
    of_type,
    only,
    v1,
    v2,
)
from tests.harness.network import Network


def test_a_restart_understands_the_earlier_format_of_a_joint_state() -> None:
    member = a_member()
    pending = (ConfState(voters=[1, 4], learners=[2]), 1)
    member.storage.wl().set_conf_state(ConfState(voters=[1, 2, 3]), pending)

    node = RawNode(member.config, member.storage)
    conf_state = node.raft.prs.to_conf_state()
    assert list(conf_state.voters_outgoing) == [1, 2, 3]
    assert list(conf_state.voters) == [1, 4]
    assert list(conf_state.learners_next) == [2]
    assert conf_state.auto_leave


def test_a_snapshot_from_after_the_change_ends_the_joint_state() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose_members(1, ([1, 2, 3], [4]), auto_finalize=False)
    network.tick(1)
    network.isolate(3)
    network[1].node.propose_finalize()
    network.run()
    network.tick(1, 2)
    network.propose(1)
    network[1].compact(network[1].committed)
    network.heal()
    network.tick(1, times=3)
    assert shapes(network, (1, 2, 3)) == {"(1 2 3 | 4)"}


def test_membership_entries_that_are_applied_again_have_no_effect() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    change(network, v1(AddLearnerNode, 4))
    change(network, v1(RemoveNode, 4))
    member = network[1]
    before = member.raft.prs.to_conf_state()
    for index, entry in sorted(member.applied.items()):
        if entry.entry_type:
            assert member.node.apply_conf_entry(entry) == before
            assert index <= member.raft.prs.config_index


def test_changes_older_than_the_configuration_of_a_snapshot_are_ignored() -> None:
    member = a_member()
    conf_state = ConfState(voters=[1, 2, 4], config_index=8)

    member.receive(MsgSnapshot, 2, term=2, snapshot=a_snapshot(9, 2, conf_state))
    assert member.node.apply_conf_change(v1(AddNode, 9), 5) == conf_state


def test_the_leader_sets_the_index_of_a_begin() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network.propose(1)
    begin = v1(
        BeginMembershipChange, configuration=ConfState(voters=[1, 2]), start_index=77, hold=True
    )
    change(network, begin, at=2)
    stored = ConfChange.FromString(network[2].applied[4].data)
    assert stored.start_index == 4
    assert {m.raft.prs.begin_index for m in network.members.values()} == {4}


def test_every_node_ignores_an_invalid_committed_change() -> None:
    for member in (a_leader(), a_member()):
        before = member.raft.prs.to_conf_state()
        bad = v1(BeginMembershipChange, configuration=ConfState(voters=[1], learners=[1]))
        assert member.node.apply_conf_change(bad, 9) == before
        assert member.node.apply_conf_change(
            v2((RemoveNode, 1), (RemoveNode, 2), (RemoveNode, 3)), 9
        ) == (before)


def test_a_committed_begin_that_is_not_applied_blocks_a_campaign() -> None:
    network = Network(1, 2, 3)
    network.elect(1)
    network[2].applies = False
    network.propose_members(1, ([1, 2], []), auto_finalize=False)
    network.tick(1)
    network[2].node.campaign()
    network[2].tick(50)
    assert network[2].role == "Follower"
    assert network[2].raft.election_elapsed < 50
    network.send(network[2].apply_now())
    network[2].node.campaign()
    assert network[2].role == "Candidate"


def test_a_candidate_that_learns_of_a_committed_change_becomes_a_follower() -> None:
    member = a_member()
    entry = change_entry(v1(AddNode, 4), index=2, term=1)
    member.receive(MsgAppend, 2, index=1, log_term=1, entries=[entry], commit=1)
    member.campaign()
    assert member.role == "Candidate"
    member.receive(MsgRequestVoteResponse, 3, reject=True, commit=2, commit_term=1)
    assert member.role == "Follower"
    assert shape(member) == "(1 2 3 4)"


def test_heartbeats_are_sent_to_both_configurations() -> None:
    network = joint_network()
    sent = of_type(network[1].tick(), MsgHeartbeat)
    assert {m.to for m in sent} == {2, 3, 4, 5}


def test_the_finalize_is_not_subject_to_the_limit_of_uncommitted_bytes() -> None:
    network = Network(1, 2, 3, max_uncommitted_size=10, max_size_per_msg=10)
    network.elect(1)
    network.propose_members(1, ([1, 2], []))
    network.tick(times=2)
    assert shapes(network, (1, 2)) == {"(1 2)"}
    assert network[1].raft.uncommitted_size == 0


def test_a_change_is_one_entry_with_the_given_context() -> None:
    leader = a_leader()
    leader.node.propose_membership_change(([1, 2], []), context=b"who")
    entry = only([e for e in leader.raft.raft_log.all_entries() if e.entry_type])
    assert entry.context == b"who"


def test_the_earlier_format_of_a_joint_state_has_its_begin_index() -> None:
    storage = a_storage(terms=[1, 1])
    with storage.wl() as core:
        core.set_conf_state(ConfState(voters=[1, 2]), (ConfState(voters=[1, 3]), 3))
    member = a_member()
    member.storage = storage
    member.config.applied = 3
    storage.wl().set_hardstate(HardState(term=1, commit=3))
    assert member._start().raft.prs.begin_index == 3


def test_applied_changes_are_not_pending_after_a_restart() -> None:
    storage = a_storage(terms=[1], commit=3)
    with storage.wl() as core:
        core.append([change_entry(v1(AddNode, 4), 3, 1), Entry(index=4, term=1)])
    member = a_member()
    member.storage, member.config.applied = storage, 3
    assert member._start().raft.membership_log == []
    member.config.applied = 2
    assert [change.index for change in member._start().raft.membership_log] == [3]


def test_a_successor_is_part_of_the_stored_configuration() -> None:
    leader = a_leader()
    leader.propose_members(([2, 3], []), auto_finalize=False, successor=3)
    leader.receive(MsgAppendResponse, 2, index=3)
    assert leader.raft.prs.successor == 3
    assert leader.raft.prs.to_conf_state().successor == 3
    leader.restart()
    assert leader.raft.prs.successor == 3


def test_changes_on_every_page_of_the_log_are_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_membership, "_SCAN_PAGE_BYTES", 1)
    storage = a_storage()
    changes = [change_entry(v1(AddLearnerNode, 4 + at), 2 + at, 1) for at in range(4)]
    with storage.wl() as core:
        core.append(changes)
    member = a_member()
    member.storage = storage
    assert [one.index for one in member._start().raft.membership_log] == [2, 3, 4, 5]
