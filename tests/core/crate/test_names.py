"""The crate's public names exist, and its functions take the crate's arguments."""

from __future__ import annotations

import inspect
import pkgutil
import subprocess
import sys
import typing
from unittest.mock import Mock

import pytest

import raft
from raft import Config, MemStorage, Raft, RawNode
from raft.eraftpb import (
    BeginMembershipChange,
    ConfChange,
    ConfState,
    Entry,
    HardState,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgHeartbeat,
    MsgHeartbeatResponse,
    MsgTimeoutNow,
    new_snapshot,
)
from tests.harness.builders import a_leader

DOCUMENTED = """
    NO_LIMIT raft_log.NO_LIMIT is_empty_snap raw_node.is_empty_snap Peer raw_node.Peer RawNode
    raw_node.RawNode Ready raw_node.Ready SnapshotStatus raw_node.SnapshotStatus RaftState
    storage.RaftState Storage storage.Storage storage.MemStorage eraftpb prelude raw_node storage
    util Config Configuration Inflights Progress ProgressSet Raft RaftLog ReadState SoftState Status
    StatusRef Unstable Error ProgressState ReadOnlyOption StateRole StorageError INVALID_ID
    INVALID_INDEX majority vote_resp_msg_type Result
"""

# Every public function of the crate's types, as name:number of arguments. Without a number it is a
# field or a plain getter, and so an attribute here.
MEMBERS = {
    "RawNode": """
        raft new:2 with_logger:1 tick:0 campaign:0 propose:2 ping:0 propose_conf_change:2
        apply_conf_change:1 step:1 ready_since:1 ready:0 has_ready_since:1 has_ready:0 get_snap:0
        advance:1 advance_append:1 advance_apply:1 status:0 status_ref:0 report_unreachable:1
        report_snapshot:2 request_snapshot:1 transfer_leader:1 read_index:1 get_store:0 mut_store:0
        skip_bcast_commit:1 set_batch_append:1
    """,
    "Ready": "committed_entries messages ss hs read_states entries snapshot must_sync",
    "Raft": """
        term vote id read_states raft_log max_inflight max_msg_size pending_request_snapshot state
        is_learner votes msgs leader_id lead_transferee pending_conf_index read_only
        election_elapsed check_quorum pre_vote prs pending_membership_change:0 new:2 with_logger:1
        get_store:0 mut_store:0 get_snap:0 pending_read_count:0 ready_read_count:0 soft_state:0
        hard_state:0 in_lease:0 set_randomized_election_timeout:1 get_election_timeout:0
        get_heartbeat_timeout:0 get_heartbeat_elapsed:0 get_randomized_election_timeout:0
        began_membership_change_at:0 set_batch_append:1 send_append:2 bcast_append:0 ping:0
        bcast_heartbeat:0 maybe_commit:0 commit_apply:1 reset:1 append_entry:1 tick:0
        tick_election:0 become_follower:2 become_candidate:0 become_pre_candidate:0 become_leader:0
        campaign:1 step:1 begin_membership_change:1 finalize_membership_change:1 request_snapshot:1
        handle_append_entries:1 handle_heartbeat:1 restore:1 has_pending_conf:0
        should_bcast_commit:0 promotable:0 propose_membership_change:1 add_node:1 add_learner:1
        remove_node:1 set_progress:4 take_prs:0 set_prs:1 mut_prs:0 load_state:1
        pass_election_timeout:0 reset_randomized_election_timeout:0 send_timeout_now:1
        abort_leader_transfer:0 is_in_membership_change:0 skip_bcast_commit
    """,
    "RaftLog": """
        store unstable committed applied new:2 with_logger:1 last_term:0 get_store:0 mut_store:0
        term:1 first_index:0 last_index:0 find_conflict:1 match_term:2 maybe_append:4 commit_to:1
        applied_to:1 get_applied:0 stable_to:2 stable_snap_to:1 get_unstable:0 append:1
        unstable_entries:0 entries:2 all_entries:0 is_up_to_date:2 next_entries_since:1
        next_entries:0 has_next_entries_since:1 has_next_entries:0 snapshot:1 maybe_commit:2 slice:3
        restore:1
    """,
    "Unstable": """
        snapshot entries offset new:2 maybe_first_index:0 maybe_last_index:0 maybe_term:1
        stable_to:2 stable_snap_to:1 restore:1 truncate_and_append:1 slice:2
        must_check_outofbounds:2
    """,
    "Configuration": "voters learners new:2 valid:0 contains:1",
    "ProgressSet": """
        configuration next_configuration new:0 with_capacity:2 with_logger:1 voters:0 learners:0
        voters_mut:0 learners_mut:0 voter_ids:0 learner_ids:0 get:1 get_mut:1 iter:0 iter_mut:0
        insert_voter:2 insert_learner:2 remove:1 promote_learner:1 maximal_committed_index:0
        candidacy_status:1 quorum_recently_active:1 has_quorum:1 is_in_membership_change:0
        finalize_membership_change:0
    """,
    "Progress": """
        matched next_idx state paused pending_snapshot pending_request_snapshot recent_active ins
        new:2 become_probe:0 become_replicate:0 become_snapshot:1 snapshot_failure:0
        maybe_snapshot_abort:0 maybe_update:1 optimistic_update:1 maybe_decr_to:3 is_paused:0
        resume:0 pause:0 update_state:1
    """,
    "Inflights": "cap new:1 full:0 add:1 free_to:1 free_first_one:0 reset:0",
    "Config": """
        id election_tick heartbeat_tick applied max_size_per_msg max_inflight_msgs check_quorum
        pre_vote min_election_tick max_election_tick read_only_option skip_bcast_commit tag
        batch_append new:1 validate:0
    """,
    "RaftState": "hard_state conf_state pending_conf_state new:2 initialized:0",
    "MemStorage": """
        new:0 new_with_conf_state:1 initialize_with_conf_state:1 rl:0 wl:0 initial_state:0 entries:3
        term:1 first_index:0 last_index:0 snapshot:1 set_hardstate:1 hard_state:0 mut_hard_state:0
        commit_to:1 set_conf_state:2 apply_snapshot:1 compact:1 append:1
        commit_to_and_set_conf_states:3 trigger_snap_unavailable:0
    """,
    "Status": "id hs ss applied progress new:1",
    "SoftState": "leader_id raft_state",
    "ReadState": "index request_ctx",
    "Peer": "id context",
}


def a_raft():
    return Raft.new(Config.new(1), MemStorage.new_with_conf_state(([1, 2, 3], [])))


def instances():
    """Return one object of each type, made by the crate's constructor if there is one."""
    store = MemStorage.new_with_conf_state(([1], []))
    node = RawNode.new(Config.new(1), store)
    objects = [
        *(node, node.ready(), a_raft(), store, node.raft.soft_state(), Config.new(1)),
        *(raft.RaftLog.new(store, "tag"), raft.Unstable.new(1, "tag"), raft.ProgressSet.new()),
        *(raft.Configuration.new([1], []), raft.Progress.new(1, 8), raft.Inflights.new(8)),
        *(raft.RaftState.new(HardState(), ConfState()), raft.Status.new(node.raft)),
        *(raft.ReadState(1, b""), raft.Peer(1)),
    ]
    return {type(each).__name__: each for each in objects}


def test_every_documented_name_is_there_after_import_raft():
    program = "import raft\n" + "\n".join(f"raft.{name}" for name in DOCUMENTED.split())
    subprocess.run([sys.executable, "-c", program], check=True)
    assert pkgutil.resolve_name("raft.raw_node.Peer") is raft.Peer


@pytest.mark.parametrize("type_name", MEMBERS)
def test_members_take_the_arguments_of_the_crate(type_name):
    instance = instances()[type_name]
    for member in MEMBERS[type_name].split():
        name, _, count = member.partition(":")
        value = getattr(instance, name)
        assert callable(value) == bool(count), member
        if count:
            inspect.signature(value).bind(*range(int(count)))


def test_result_is_the_type_of_the_value():
    def function() -> raft.Result[int]: ...

    assert typing.get_type_hints(function) == {"return": int}


def test_names_of_the_generated_messages():
    assert Entry(entry_type=1).get_entry_type() == raft.eraftpb.EntryType.EntryConfChange
    assert ConfState(voters=[1, 2]).nodes == [1, 2]


def test_with_logger_on_the_class_and_on_a_node():
    first, second = Mock(), Mock()
    node = RawNode.with_logger(Config(id=1), MemStorage.new_with_conf_state(([1], [])), first)
    assert first.info.call_args.args == ("started",)
    assert node.with_logger(second) is node
    node.campaign()
    assert second.info.call_args.args == ("leader",)
    assert node.raft.prs.with_logger(second).voter_ids() == {1}


def test_getters_and_public_fields():
    node = a_raft()
    assert node.get_store() is node.mut_store() is node.raft_log.get_store() is node.store
    assert node.take_prs() is node.mut_prs() is node.prs
    assert (node.get_election_timeout(), node.get_heartbeat_timeout()) == (20, 2)
    assert (node.get_heartbeat_elapsed(), node.raft_log.get_applied()) == (0, 1)
    assert node.raft_log.get_unstable() is node.raft_log.unstable
    node.check_quorum, node.max_msg_size = True, 7
    assert (node.config.check_quorum, node.config.max_size_per_msg) == (True, 7)
    node.set_randomized_election_timeout(39)
    assert node.get_randomized_election_timeout() == 39
    with pytest.raises(raft.ViolatesContract):
        node.set_randomized_election_timeout(40)
    assert node.prs.candidacy_status([(1, True), (2, True)]) is raft.CandidacyStatus.Elected


def test_single_steps_of_a_follower():
    node = a_raft()
    node.load_state(HardState(term=2, vote=2, commit=1))
    assert (node.term, node.vote) == (2, 2)
    entries = [Entry(term=2, index=2)]
    node.handle_append_entries(
        Message(msg_type=MsgAppend, from_=2, index=1, log_term=1, entries=entries)
    )
    node.handle_heartbeat(Message(msg_type=MsgHeartbeat, from_=2, commit=2))
    assert [m.msg_type for m in node.msgs] == [MsgAppendResponse, MsgHeartbeatResponse]
    assert node.raft_log.committed == 2
    assert node.restore(new_snapshot(9, 2, ([1, 2], [])))
    assert node.get_snap().metadata.index == 9
    with pytest.raises(raft.InvariantViolation):
        node.raft_log.unstable.must_check_outofbounds(9, 10)


def test_single_steps_of_a_leader():
    leader = a_leader()
    node = leader.raft
    leader.node.read_index(b"read")
    assert (node.pending_read_count(), node.ready_read_count()) == (1, 0)
    node.take_messages()
    node.append_entry([Entry(data=b"x")])
    node.set_progress(4, 1, 3, True)
    node.send_append(4, node.prs.get(4))
    node.send_timeout_now(2)
    append, timeout_now = node.take_messages()
    assert (append.to, [e.data for e in append.entries]) == (4, [b"x"])
    assert (timeout_now.to, timeout_now.msg_type) == (2, MsgTimeoutNow)
    assert node.prs.learner_ids() == {4}
    other = raft.ProgressSet.new()
    node.set_prs(other)
    assert node.prs is other


def test_a_storage_takes_the_begin_as_the_pending_change():
    store = MemStorage.new_with_conf_state(([1, 2], []))
    target = ConfState(voters=[1, 3])
    begin = ConfChange(change_type=BeginMembershipChange, configuration=target, start_index=1)
    store.wl().commit_to_and_set_conf_states(1, ConfState(voters=[1, 2]), begin)
    assert Raft.new(Config(id=1), store).prs.voter_ids() == {1, 2, 3}
