"""`RawNode.apply_again_after`: a follower goes back in its log without changing it."""

import pytest

from raft import MemStorage, RawNode
from raft.eraftpb import AddLearnerNode, Message, MsgAppend
from raft.errors import ViolatesContract
from tests.harness.builders import a_config, a_leader, a_storage, change_entry, v1


def follower():
    """Return a follower that has applied the entries up to 6, and has one more."""
    storage = a_storage(terms=[2] * 6, term=2, vote=3, commit=6)
    return RawNode(a_config(applied=6), storage)


def handed_out(node):
    ready = node.ready()
    assert (ready.hard_state, list(ready.entries), list(ready.messages)) == (None, [], [])
    indexes = [entry.index for entry in ready.committed_entries]
    node.advance(ready)
    return indexes


@pytest.mark.parametrize("index", [1, 3, 5])
def test_the_committed_entries_after_the_index_are_handed_out_once_more(index):
    node = follower()
    for _ in range(2):
        assert not node.has_ready()
        node.apply_again_after(index)
        assert handed_out(node) == list(range(index + 1, 7))
    log = node.raft.raft_log
    assert (log.applied, log.committed, log.last_index()) == (6, 6, 7)
    assert (node.raft.term, node.raft.vote) == (2, 3)


def test_the_applied_index_itself_changes_nothing():
    node = follower()
    node.apply_again_after(6)
    assert not node.has_ready()


@pytest.mark.parametrize("index", [2, 7])
def test_a_compacted_or_unapplied_index_is_refused(index):
    node = follower()
    with node.store.wl() as writer:
        writer.compact(4)
    with pytest.raises(ViolatesContract, match="cannot be applied again"):
        node.apply_again_after(index)
    assert node.raft.raft_log.applied == 6


def test_it_is_refused_until_all_that_was_handed_out_is_applied():
    node = follower()
    node.apply_again_after(4)
    node.advance_append(node.ready())
    with pytest.raises(ViolatesContract):
        node.apply_again_after(3)
    node.advance_apply()
    node.apply_again_after(3)


def test_a_change_of_the_members_is_never_applied_again():
    node, change = follower(), v1(AddLearnerNode, 4)
    append = Message(msg_type=MsgAppend, from_=3, to=1, term=2, index=7, log_term=2, commit=8)
    append.entries.append(change_entry(change, 8, 2))
    node.step(append)
    while node.raft.raft_log.applied < 8:
        ready = node.ready()
        with node.store.wl() as writer:
            writer.append(ready.entries)
        if any(entry.index == 8 for entry in ready.committed_entries):
            node.apply_conf_change(change)
        node.advance(ready)
    with pytest.raises(ViolatesContract):
        node.apply_again_after(7)
    node.apply_again_after(8)


def test_a_leader_cannot_go_back():
    with pytest.raises(ViolatesContract, match="only a follower"):
        a_leader().node.apply_again_after(1)


def test_a_node_without_a_configuration_cannot_go_back_to_derive_one():
    with pytest.raises(ViolatesContract, match="no configuration"):
        RawNode(a_config(), MemStorage()).apply_again_after(0)
