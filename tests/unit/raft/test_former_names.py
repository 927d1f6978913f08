"""Names and arguments of release 0.1a still work."""

from __future__ import annotations

import importlib

import pytest

import raft
from raft import Config, MemStorage, RawNode, eraftpb
from raft.eraftpb import ConfChange, ConfState
from tests.harness.builders import a_leader, a_member

SETTINGS = {
    "election_timeout": "election_tick",
    "heartbeat_timeout": "heartbeat_tick",
    "max_apply_unpersisted": "max_apply_unpersisted_log_limit",
    "fetches_asynchronously": "async_log_fetch",
    **{
        name: name
        for name in """
            allow_removed_ids batch_append catch_up_rounds disable_proposal_forwarding
            max_committed_size_per_ready max_inflight_bytes max_pending_reads max_uncommitted_size
            skip_bcast_commit step_down_on_removal check_quorum pre_vote priority
        """.split()  # noqa: SIM905
    },
}


@pytest.mark.parametrize(("name", "field"), SETTINGS.items())
def test_a_setting_is_read_and_written_on_the_raft(name, field):
    node = a_member().node.raft
    assert getattr(node, name) == getattr(node.config, field)
    setattr(node, name, 77)
    assert getattr(node, name) == getattr(node.config, field) == 77


def test_methods_of_the_raft():
    node = a_leader().raft
    assert (node.committed_index(), node.membership_change_start_index()) == (2, 0)
    assert node.catch_up_round_ticks == node.successor_ticks == node.election_timeout
    assert node.catch_up == {}
    node.set_skip_bcast_commit(True)
    assert not node.should_bcast_commit()
    node.read_only.lease_until = 9
    node.expire_lease()
    assert node.read_only.lease_until == 0
    assert not node.has_messages()
    node.ping()
    assert node.has_messages()


def test_renamed_state():
    node = a_leader().raft
    node.quiet_until, node.departed_leader, node.lead_transferee = 9, 3, 2
    assert (node.lease_granted_until, node.removed_leader, node.transfer.target) == (9, 3, 2)
    assert eraftpb.Message(commit_only=True).news


def test_immediate_messages():
    leader = a_leader()
    leader.node.propose(b"", b"x")
    ready = leader.node.ready()
    assert ready.immediate_messages == ready.messages != []


def test_promotable():
    leader = a_leader(voters=[1])
    leader.node.propose_membership_change(([1], [2]), False, promotable=[2])
    change = ConfChange.FromString(leader.raft.raft_log.all_entries()[-1].data)
    assert change.configuration.promotable == [2]
    leader.pump()
    assert (leader.raft.prs.promotable, leader.raft.prs.promotable_outgoing) == ({2}, set())
    state = ConfState(voters=[1], promotable=[2], promotable_outgoing=[3])
    state.promotable.append(4)
    assert (state.awaiting_promotion, state.awaiting_promotion_outgoing) == ([2, 4], [3])


def test_a_storage_whose_entries_require_the_context():
    class Storage(MemStorage):
        def entries(self, low, high, max_size, context):
            return super().entries(low, high, max_size, context)

    storage = Storage.new_with_conf_state(([1], []))
    storage.append([eraftpb.new_entry(1, 2, b"x")])
    log = RawNode(Config(id=1), storage).raft.raft_log
    context = raft.GetEntriesContext()
    for entries in (log.entries(2), log.slice(2, 3, None, context), *log.scan(2, 3, 9, context)):
        assert [entry.data for entry in entries] == [b"x"]


def test_both_forms_of_the_constructor_of_unstable():
    for unstable in (raft.Unstable(5, 2), raft.Unstable(5, raft.NullLogger(), 2)):
        assert (unstable.offset, unstable.last_term) == (5, 2)


def test_builders():
    message = eraftpb.new_message(2, eraftpb.MsgAppend, 1, term=3)
    assert (message.to, message.from_, message.term) == (2, 1, 3)
    metadata = eraftpb.new_snapshot(5, 2, ([1], [2])).metadata
    assert (metadata.index, metadata.term, metadata.conf_state.learners) == (5, 2, [2])
    assert eraftpb.new_conf_change(eraftpb.RemoveNode, 3, context=b"c").context == b"c"


def test_modules_and_exports():
    assert importlib.import_module("raft.status").Status is raft.Status
    assert importlib.import_module("raft.read_only_option").ReadOnlyOption is raft.ReadOnlyOption
    assert {"Peer", "RawNode", "Message"} <= set(raft.prelude.__all__)
    assert {"new_entry", "conf_state_of", "MsgAppend"} <= set(eraftpb.__all__)
    assert (Config.new(7).tag, Config(id=1, tag="blue").tag) == ("7", "blue")
