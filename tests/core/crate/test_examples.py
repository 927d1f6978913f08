"""The examples of the crate's documentation, call by call, apart from the Ready loop."""

from __future__ import annotations

import queue

import pytest

import raft
from raft import Config, Configuration, StateRole
from raft.eraftpb import (
    BeginMembershipChange,
    ConfChange,
    ConfState,
    Entry,
    EntryConfChange,
    Message,
    MsgAppend,
    MsgPropose,
)
from raft.raw_node import RawNode
from raft.storage import MemStorage
from tests.core.crate.six_steps import Cluster


def coaxed_leader(voters):
    config = Config(id=1)
    config.validate()
    storage = MemStorage.new_with_conf_state((voters, []))
    node = RawNode.new(config, storage)
    node.raft.become_candidate()
    node.raft.become_leader()
    return node


def last_change(node):
    index = node.raft.raft_log.last_index()
    entry = node.raft.raft_log.entries(index, 1)[0]
    conf_change = ConfChange()
    conf_change.MergeFromString(entry.data)
    return index, conf_change


def test_creating_a_node():
    assert coaxed_leader([1]).raft.state is StateRole.Leader


def test_ticking():
    node = RawNode.new(Config(id=1), MemStorage.new_with_conf_state(([1], [])))
    for _ in range(2 * node.raft.get_election_timeout()):
        node.tick()
    assert node.raft.state is StateRole.Leader


def test_proposing_and_stepping():
    cluster = Cluster([1])
    node = cluster[1].node
    node.raft.become_candidate()
    node.raft.become_leader()
    channel, cbs, answered = queue.SimpleQueue(), {}, []
    channel.put((1, lambda: answered.append(1)))
    channel.put(Message(msg_type=MsgPropose, entries=[Entry(data=b"\x02")]))
    while not channel.empty():
        match channel.get():
            case (request_id, callback):
                cbs[request_id] = callback
                node.propose(b"", bytes([request_id]))
            case message:
                node.step(message)
        node.tick()
    cluster.settle()
    assert cluster[1].log == [b"\x01", b"\x02"]
    cbs.pop(cluster[1].log[0][0])()
    assert answered == [1]


TARGET = ([1, 3], [4, 5, 6])


def by_a_normal_proposal(node):
    target = ConfState(voters=TARGET[0], learners=TARGET[1])
    change = ConfChange(change_type=BeginMembershipChange, configuration=target)
    entry = Entry(entry_type=EntryConfChange, data=change.SerializeToString())
    node.step(Message(msg_type=MsgPropose, entries=[entry]))


@pytest.mark.parametrize(
    "propose",
    [
        lambda node: node.raft.propose_membership_change(TARGET),
        lambda node: node.raft.propose_membership_change((iter([1, 3]), range(4, 7))),
        lambda node: node.raft.propose_membership_change(Configuration.new(*TARGET)),
        lambda node: node.raft.propose_membership_change(Configuration(*TARGET).to_conf_state()),
        lambda node: node.propose_membership_change(TARGET),
        by_a_normal_proposal,
    ],
)
def test_a_membership_change_from_begin_to_finalize(propose):
    node = coaxed_leader([1, 2])
    propose(node)

    index, conf_change = last_change(node)
    node.raft.begin_membership_change(conf_change)
    assert node.raft.is_in_membership_change()
    assert node.raft.began_membership_change_at() == index
    assert node.raft.prs.voter_ids() == {1, 2, 3}

    node.raft.raft_log.commit_to(index)
    node.raft.commit_apply(index)

    _, conf_change = last_change(node)
    node.raft.finalize_membership_change(conf_change)
    assert not node.raft.is_in_membership_change()
    assert node.raft.began_membership_change_at() is None
    assert (node.raft.prs.voter_ids(), node.raft.prs.learner_ids()) == ({1, 3}, {4, 5, 6})


def test_the_membership_change_on_six_nodes():
    cluster = Cluster([1, 2], spare=[3, 4, 5, 6])
    cluster[1].node.campaign()
    cluster.settle()
    cluster[1].node.raft.propose_membership_change(TARGET)
    cluster.tick(10)
    cluster.cut_off = {2}
    cluster[1].node.propose(b"", b"x")
    cluster.tick(3)
    for node_id in (1, 3, 4, 5, 6):
        assert cluster[node_id].node.raft.prs.configuration == Configuration(*TARGET)
        assert not cluster[node_id].node.raft.is_in_membership_change()
        assert cluster[node_id].log == [b"x"]


def test_only_a_leader_proposes_a_membership_change():
    node = RawNode.new(Config(id=1), MemStorage.new_with_conf_state(([1, 2], [])))
    with pytest.raises(raft.InvalidState) as raised:
        node.raft.propose_membership_change(TARGET)
    assert raised.value.role is StateRole.Follower
    assert isinstance(raised.value, raft.ConfChangeError)
    assert raised.value.reason is raft.ConfChangeReason.NOT_LEADER


# The documentation passes a change in when it is in `entries`, that is, before its commit.


def test_no_finalize_is_proposed_before_the_begin_is_committed():
    node = coaxed_leader([1, 2])
    node.raft.propose_membership_change(TARGET)
    index, conf_change = last_change(node)
    node.raft.begin_membership_change(conf_change)
    node.raft.raft_log.commit_to(index - 1)
    node.raft.commit_apply(index - 1)
    assert node.raft.raft_log.last_index() == index


def test_a_begin_that_is_truncated_is_undone():
    node = coaxed_leader([1, 2])
    before = node.raft.prs.to_conf_state()
    node.raft.propose_membership_change(TARGET)
    node.raft.begin_membership_change(last_change(node)[1])
    other = Entry(term=3, index=2)
    node.step(
        Message(msg_type=MsgAppend, from_=2, to=1, term=3, index=1, log_term=1, entries=[other])
    )
    assert node.raft.prs.to_conf_state() == before


def test_a_finalize_that_is_passed_in_twice_does_not_end_the_next_change():
    leader = Cluster([1, 2, 3])
    leader[1].node.campaign()
    leader.settle()
    leader[1].node.raft.propose_membership_change(([1, 2], [3]))
    leader.settle()
    leader[1].node.propose_membership_change(([1, 2, 3], []), auto_finalize=False)
    leader.settle()
    entries = leader[1].node.raft.raft_log.all_entries()
    first, finalize, second = (ConfChange.FromString(e.data) for e in entries if e.entry_type)

    node = RawNode.new(Config(id=2), MemStorage.new_with_conf_state(([1, 2, 3], [])))
    node.step(
        Message(msg_type=MsgAppend, from_=1, to=2, term=2, index=1, log_term=1, entries=entries)
    )
    for _ in ("in entries", "in committed_entries"):
        node.raft.begin_membership_change(first)
        node.raft.finalize_membership_change(finalize)
        node.raft.begin_membership_change(second)
        assert node.raft.began_membership_change_at() == second.start_index
