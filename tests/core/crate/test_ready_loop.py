"""The six steps of the crate's Ready loop on several nodes, with crashes between the steps."""

from __future__ import annotations

import contextlib

import pytest

import raft
from raft import Config, StateRole
from raft.eraftpb import (
    AddLearnerNode,
    AddNode,
    ConfChange,
    FinalizeMembershipChange,
    MsgAppendResponse,
    MsgRequestVote,
    RemoveNode,
)
from tests.core.crate.six_steps import Cluster
from tests.harness.builders import a_member

CONFIGS = pytest.mark.parametrize(
    "config", [Config.new, lambda node_id: Config(id=node_id)], ids=["crate", "default"]
)


def led_by_1(voters=(1, 2, 3), spare=(), **options):
    cluster = Cluster(voters, spare, **options)
    cluster[1].node.campaign()
    cluster.settle()
    assert cluster.leader() is cluster[1]
    return cluster


def crash_after(program, step):
    while program.next_step() not in (step, None):
        pass
    program.restart()


@CONFIGS
def test_three_nodes_replicate(config):
    cluster = led_by_1(config=config)
    cluster[1].node.propose(b"", b"a")
    cluster[2].node.propose(b"", b"b")
    cluster.settle()
    assert [cluster[i].log for i in (1, 2, 3)] == [[b"a", b"b"]] * 3


@CONFIGS
@pytest.mark.parametrize("step", range(7))
@pytest.mark.parametrize("victim", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize("nth_ready", range(2))
def test_a_crash_after_any_step_loses_nothing(config, step, victim, nth_ready):
    cluster = led_by_1(config=config)
    cluster[1].node.propose(b"", b"acknowledged")
    cluster.settle()
    cluster[1].node.propose(b"", b"uncertain")
    readys = 0
    for _ in range(200):
        for program in cluster.programs.values():
            if program.next_step() == step and program.id == victim:
                readys += 1
                if readys == nth_ready + 1:
                    program.restart()
        if cluster.network:
            cluster.deliver(cluster.network.pop(0))
    assert readys > nth_ready
    cluster.tick(100)
    cluster.leader().node.propose(b"", b"later")
    cluster.tick(3)
    logs = [cluster[i].log for i in (1, 2, 3)]
    assert logs[0] == logs[1] == logs[2]
    assert logs[0] in ([b"acknowledged", b"later"], [b"acknowledged", b"uncertain", b"later"])


@CONFIGS
@pytest.mark.parametrize("step", range(7))
def test_a_crash_while_a_snapshot_is_installed(config, step):
    cluster = led_by_1(config=config)
    cluster.cut_off = {3}
    cluster[1].node.propose(b"", b"a")
    cluster.settle()
    cluster[1].storage.compact(cluster[1].last_apply_index + 1)
    cluster.cut_off = set()
    while cluster[3].node.get_snap() is None:
        for program in cluster.programs.values():
            while program.next_step() is not None:
                pass
        if cluster.network:
            cluster.deliver(cluster.network.pop(0))
        else:
            cluster[1].node.tick()
    crash_after(cluster[3], step)
    cluster.tick(10)
    assert cluster[3].log == [b"a"]


@pytest.mark.sample(4)
@CONFIGS
@pytest.mark.parametrize("seed", range(12))
def test_random_crashes_and_lost_messages_during_a_membership_change(config, seed):
    cluster = led_by_1(spare=(4, 5), config=config, seed=seed)
    rng, programs = cluster.rng, list(cluster.programs.values())
    target = ([3, 4, 5], [1])
    for number in range(6000):
        program, chance = rng.choice(programs), rng.random()
        if chance < 0.55:
            program.next_step()
            if program.running and rng.random() < 0.01:
                program.restart()
        elif chance < 0.75 and cluster.network:
            message = cluster.network.pop(rng.randrange(min(4, len(cluster.network))))
            cluster.cut_off = {message.to} if rng.random() < 0.05 else set()
            cluster.deliver(message)
        elif chance < 0.99:
            program.node.tick()
        else:
            with contextlib.suppress(raft.ProposalDropped, raft.ConfChangeError):
                program.node.propose(b"", b"%d" % number)
                if number > 1000:
                    program.node.raft.propose_membership_change(target)
    cluster.cut_off = set()
    cluster.tick(300)
    cluster.leader().node.raft.propose_membership_change(target)
    cluster.tick(100)
    cluster.leader().node.propose(b"", b"last")
    cluster.tick(5)
    written = [e.data for _, e in sorted(cluster.committed.items()) if e.data and not e.entry_type]
    assert written[-1] == b"last"
    for node_id in (1, 3, 4, 5):
        assert cluster[node_id].log == written
        assert cluster[node_id].node.raft.prs.voter_ids() == {3, 4, 5}


def test_unread_persisted_messages_come_once_and_only_after_the_write():
    node = a_member().node
    node.campaign()
    first = node.ready()
    assert first.messages == []
    node.store.set_hardstate(first.hs)
    node.advance_append_async(first)
    assert not node.has_ready()
    node.on_persist_ready(first.number)
    assert node.has_ready()
    second = node.ready()
    assert [(m.msg_type, m.to) for m in second.messages] == [(MsgRequestVote, i) for i in (2, 3)]
    node.advance(second)
    assert not node.has_ready()


def test_persisted_messages_that_are_read_after_advance_do_not_come_again():
    node = a_member().node
    node.campaign()
    ready = node.ready()
    node.advance(ready)
    assert len(ready.persisted_messages) == 2
    assert not node.has_ready()
    assert node.ready().messages == []


def test_a_term_that_only_the_log_knows_is_stored_before_anything_is_acknowledged():
    cluster = Cluster((1, 2, 3))
    cluster.cut_off = {3}
    cluster[1].node.campaign()
    cluster.settle()
    cluster.cut_off = set()
    term = cluster[1].node.raft.term
    cluster[1].node.raft.prs.get(3).resume()
    cluster[1].node.raft.send_append(3)
    cluster[1].next_step()
    cluster.deliver(cluster.network.pop())
    crash_after(cluster[3], 2)
    assert cluster[3].storage.hard_state().term < term == cluster[3].storage.term(2)

    assert cluster[3].node.raft.term == term
    ready = cluster[3].node.ready()
    assert (ready.hs.term, ready.hs.vote, ready.must_sync) == (term, 0, True)


def test_a_node_that_stored_finalize_without_the_commit_index_does_not_campaign_by_the_old_voters():
    # Otherwise nodes 2 and 3 could elect a leader while the new voters elect another one.
    cluster = led_by_1(spare=(4, 5), config=lambda i: Config(id=i, pre_vote=False))
    cluster.cut_off = {3}
    cluster[1].node.raft.propose_membership_change(([1, 4, 5], []))
    cluster.tick(10)
    *_, begin, finalize = cluster[1].node.raft.raft_log.all_entries()
    assert ConfChange.FromString(finalize.data).change_type == FinalizeMembershipChange

    cluster[3].storage.append([begin, finalize])  # Step 2; the crash comes before step 3.
    cluster[3].restart()
    cluster[3].node.campaign()
    assert cluster[3].node.raft.state is StateRole.Follower
    cluster.settle()
    assert cluster[3].node.raft.is_in_membership_change()

    cluster.cut_off = {1, 4, 5}
    cluster[2].restart()
    cluster[3].node.campaign()
    cluster.settle()
    assert cluster[3].node.raft.state is not StateRole.Leader


@CONFIGS
def test_single_changes_applied_by_the_methods_of_raft(config):
    cluster = led_by_1(spare=(4,), config=config)
    for change_type, node_id in [(AddLearnerNode, 4), (AddNode, 4), (RemoveNode, 2)]:
        change = ConfChange(change_type=change_type, node_id=node_id)
        cluster[1].node.propose_conf_change(b"", change)
        cluster.tick(5)
    for node_id in (1, 3, 4):
        assert cluster[node_id].node.raft.prs.voter_ids() == {1, 3, 4}


@pytest.mark.parametrize("by_raw_node", [False, True])
def test_changes_that_are_replayed_after_a_restart_change_nothing(by_raw_node):
    cluster = led_by_1(spare=(4, 5))
    for change_type, node_id in [(AddLearnerNode, 4), (RemoveNode, 4)]:
        change = ConfChange(change_type=change_type, node_id=node_id)
        cluster[1].node.propose_conf_change(b"", change)
        cluster.tick(5)
    cluster[1].node.raft.propose_membership_change(([1, 2, 5], []))
    cluster.tick(10)

    # The documentation's loop does not store the applied index.
    program = cluster[2]
    before = program.node.raft.prs.to_conf_state()
    program.last_apply_index = 0
    program.restart()
    if by_raw_node:
        program.handle_conf_change = lambda entry: program.node.apply_conf_change(
            ConfChange.FromString(entry.data)
        )
    cluster.settle()
    assert program.last_apply_index == cluster[1].last_apply_index
    assert program.node.raft.prs.to_conf_state() == before
    assert list(before.voters) == [1, 2, 5]


def test_an_acknowledgement_is_never_in_the_ready_of_its_entries():
    cluster = led_by_1()
    cluster[1].node.propose(b"", b"x")
    cluster[1].next_step()
    cluster.deliver(next(m for m in cluster.network if m.to == 2))
    node = cluster[2].node
    ready = node.ready()
    assert (len(ready.entries), ready.messages) == (1, [])
    node.store.append(ready.entries)
    node.advance(ready)
    assert [m.msg_type for m in node.ready().messages] == [MsgAppendResponse]
