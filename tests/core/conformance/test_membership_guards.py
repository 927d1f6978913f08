"""Joint states from other implementations, and the guards of simple changes."""

from __future__ import annotations

import pytest

from raft import ConfChangeError, Config, MemStorage, RawNode, _membership
from raft._state import ChangeKind
from raft.eraftpb import (
    AddNode,
    ConfChange,
    ConfChangeSingle,
    ConfChangeV2,
    ConfState,
    EntryConfChange,
    EntryConfChangeV2,
    FinalizeMembershipChange,
    HardState,
    Message,
    MsgSnapshot,
    new_conf_change,
    new_entry,
    new_snapshot,
)
from tests.harness.builders import a_leader

OF_ETCD = ConfState(voters=[1], voters_outgoing=[1], learners=[2], auto_leave=True)


def last_entry_as_leader(node):
    node.campaign()
    return node.raft.raft_log.all_entries()[-1]


def test_a_stored_joint_state_of_etcd_ends_with_an_empty_conf_change_v2():
    entry = last_entry_as_leader(RawNode(Config(id=1), MemStorage.new_with_conf_state(OF_ETCD)))
    assert (entry.entry_type, entry.data) == (EntryConfChangeV2, b"")


def test_a_joint_state_in_a_snapshot_of_etcd_ends_so_too_also_after_a_restart():
    node = RawNode(Config(id=1), MemStorage())
    snapshot = new_snapshot(7, 3, OF_ETCD)
    node.step(Message(msg_type=MsgSnapshot, from_=2, to=1, term=3, snapshot=snapshot))
    ready = node.ready()
    node.store.apply_snapshot(ready.snapshot)
    node.store.set_conf_state(node.raft.prs.to_conf_state())
    node.advance(ready)
    for each in (RawNode(Config(id=1), node.store), node):
        assert last_entry_as_leader(each).entry_type == EntryConfChangeV2


def test_a_joint_state_of_this_library_ends_with_finalize():
    ours = ConfState(voters=[1], voters_outgoing=[1], auto_leave=True, begin_index=1)
    entry = last_entry_as_leader(RawNode(Config(id=1), MemStorage.new_with_conf_state(ours)))
    assert entry.entry_type == EntryConfChange
    assert ConfChange.FromString(entry.data).change_type == FinalizeMembershipChange


def test_a_change_of_two_voters_that_is_taken_for_simple_is_neither_proposed_nor_applied(
    monkeypatch,
):
    leader = a_leader()
    before = leader.raft.prs.to_conf_state()
    change = ConfChangeV2(changes=[ConfChangeSingle(node_id=4), ConfChangeSingle(node_id=5)])
    monkeypatch.setattr(_membership, "kind_of", lambda change: ChangeKind.SIMPLE)
    with pytest.raises(ConfChangeError, match="more than one voter differs"):
        leader.node.propose_conf_change(b"", change)
    assert leader.node.apply_conf_change(change, 9) == before
    with pytest.raises(ConfChangeError, match="more than one voter differs"):
        _membership.change_configuration(leader.raft, change, 9)


@pytest.mark.parametrize(
    ("change_types", "committed"),
    [
        ([AddNode], 1),
        ([AddNode, AddNode], 2),
        ([AddNode, AddNode, AddNode], 3),
        ([FinalizeMembershipChange, FinalizeMembershipChange], 1),
    ],
)
def test_at_a_start_a_membership_entry_proves_the_commit_of_the_one_before(change_types, committed):
    storage = MemStorage.new_with_conf_state(([1, 2, 3], []))
    for index, change_type in enumerate(change_types, 2):
        data = new_conf_change(change_type, index + 2).SerializeToString()
        storage.append([new_entry(1, index, data, entry_type=EntryConfChange)])
    node = RawNode(Config(id=1), storage)
    assert node.raft.raft_log.committed == committed
    assert node.ready().hs == (HardState(term=1, commit=committed) if committed > 1 else None)
