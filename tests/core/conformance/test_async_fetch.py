"""Asynchronous log fetch: the storage may answer a leader's request for old entries later."""

from __future__ import annotations

import pytest

from raft import Config, ConfigInvalid, GetEntriesContext, MemStorage, RawNode
from raft.eraftpb import MsgAppendResponse, MsgHeartbeat, RemoveNode
from tests.core.crate.six_steps import Cluster
from tests.harness.builders import a_leader, only, v1


def waiting_leader(**settings):
    """Return a leader whose storage is fetching entries for node 2, and the context."""
    leader = a_leader(async_log_fetch=True, **settings)
    leader.propose(b"x")
    leader.raft.prs.progress[2].become_probe()
    leader.storage.trigger_log_unavailable()
    leader.raft.send_append(2)
    assert leader.pump() == []
    leader.storage.trigger_log_unavailable(False)
    return leader, leader.storage.take_get_entries_context()


def test_entries_are_sent_when_they_have_been_fetched():
    leader, context = waiting_leader()
    assert context == GetEntriesContext(can_async=True, to=2, term=2, aggressively=False)
    assert leader.storage.take_get_entries_context() is None
    leader.node.on_entries_fetched(context)
    assert [e.data for e in only(leader.pump()).entries] == [b"x"]


def test_an_aggressive_fetch_fills_the_window():
    leader = a_leader(async_log_fetch=True, max_size_per_msg=0)
    for data in (b"0", b"1", b"2"):
        leader.propose(data)
    leader.raft.prs.progress[2].become_replicate()
    leader.storage.trigger_log_unavailable()
    leader.receive(MsgAppendResponse, 2, index=3)
    context = leader.storage.take_get_entries_context()
    assert context.aggressively
    leader.storage.trigger_log_unavailable(False)
    leader.node.on_entries_fetched(context)
    assert [e.data for m in leader.pump() for e in m.entries] == [b"1", b"2"]


def test_a_fetch_of_an_earlier_term_sends_nothing():
    leader, context = waiting_leader()
    leader.receive(MsgHeartbeat, 3, term=3)
    leader.node.on_entries_fetched(context)
    assert leader.pump() == []
    leader.lead()
    leader.raft.prs.progress[2].resume()
    leader.node.on_entries_fetched(context)
    assert leader.pump() == []


def test_a_fetch_for_a_removed_node_sends_nothing():
    leader, context = waiting_leader()
    leader.node.apply_conf_change(v1(RemoveNode, 2))
    leader.pump()
    leader.node.on_entries_fetched(context)
    assert leader.pump() == []


@pytest.mark.parametrize("batch_append", [False, True])
def test_a_lagging_follower_catches_up_while_the_others_commit(batch_append):
    def config(node_id):
        return Config(id=node_id, async_log_fetch=True, batch_append=batch_append)

    cluster = Cluster([1, 2, 3], config=config)
    leader = cluster[1]
    leader.node.campaign()
    cluster.settle()
    cluster.cut_off = {3}
    leader.node.propose(b"", b"old")
    cluster.settle()
    cluster.cut_off = set()
    leader.storage.trigger_log_unavailable()
    leader.node.propose(b"", b"new")
    cluster.tick(10)
    assert (leader.log, cluster[2].log, cluster[3].log) == ([b"old", b"new"], [b"old", b"new"], [])
    leader.storage.trigger_log_unavailable(False)
    leader.node.on_entries_fetched(leader.storage.take_get_entries_context())
    cluster.settle()
    assert cluster[3].log == [b"old", b"new"]


def test_without_the_switch_the_storage_must_answer_at_once():
    leader = a_leader()
    leader.propose(b"x")
    leader.raft.prs.progress[2].become_probe()
    leader.storage.trigger_log_unavailable()
    leader.raft.send_append(2)
    assert [e.data for e in only(leader.pump()).entries] == [b"x"]


def test_the_switch_needs_a_storage_that_takes_the_context():
    class Plain(MemStorage):
        def entries(self, low, high, max_size=None):
            return super().entries(low, high, max_size)

    with pytest.raises(ConfigInvalid, match="fourth argument"):
        RawNode(Config(id=1, async_log_fetch=True), Plain.new_with_conf_state(([1], [])))
