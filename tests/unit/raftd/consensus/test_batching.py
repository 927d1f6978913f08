"""A leader lets its next batch grow only while that delays nothing."""

from types import SimpleNamespace
from unittest.mock import MagicMock

from raft import Config, MemStorage, RawNode
from raft.eraftpb import Message, MsgAppendResponse, MsgRequestVoteResponse
from raftd.config.daemon_config import load
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import CallbackClient
from raftd.consensus.ready import Driver


class Leader:
    """A leader of three whose flushes run in a thread, and end when the test says so."""

    def __init__(self):
        self.storage = MemStorage.new_with_conf_state(([1, 2, 3], []))
        self.raw = RawNode(Config(id=1, pre_vote=False, batch_append=True), self.storage)
        self.soon, self.flushes, self.batches = [], [], []
        self.node = RaftLoop(
            load({"node_id": "1", "peers": "1=127.0.0.1:7001"}, {}),
            self.raw,
            Driver(self.raw, self.persist),
            sync=lambda: None,
            network=MagicMock(),
            owner=MagicMock(),
            incarnation=1,
            log=MagicMock(),
            loop=SimpleNamespace(time=lambda: 1.0, call_soon=self.soon.append),
            flusher=self.flusher,
        )
        self.node.flush_times.mean = 1.0
        self.node.call(self.raw.campaign)
        self.end_flush()
        self.receive(MsgRequestVoteResponse)
        self.end_flush()
        self.receive(MsgAppendResponse)
        self.batches.clear()

    def flusher(self, loop, sync, done):
        return SimpleNamespace(flush=lambda mark: self.flushes.append(lambda: done(mark, 1, None)))

    def persist(self, ready):
        if ready.entries:
            self.storage.wl().append(ready.entries)
            self.batches.append(len(ready.entries))
        return ()

    def settle(self):
        while self.soon:
            self.soon.pop(0)()

    def end_flush(self):
        self.settle()
        self.flushes.pop(0)()
        self.settle()

    def receive(self, kind):
        term, index = self.raw.raft.term, self.raw.raft.raft_log.last_index()
        for peer in (2, 3):
            message = Message(msg_type=kind, from_=peer, to=1, term=term, index=index)
            self.node.receive(peer, [message])
        self.settle()

    def propose(self, *commands):
        for data in commands:
            assert self.node.propose(CallbackClient(), 0, data, "", 5.0) is None
            self.settle()


def test_proposals_during_a_flush_share_the_next_batch():
    leader = Leader()
    leader.propose(b"first", b"a", b"b", b"c")
    assert leader.batches == [1]
    leader.end_flush()
    assert leader.batches == [1, 3]


def test_a_slow_disk_of_the_leader_does_not_hold_back_what_the_followers_can_commit():
    leader = Leader()
    leader.propose(b"first", b"a", b"b")
    leader.receive(MsgAppendResponse)
    assert leader.flushes
    assert leader.batches == [1, 2]


def test_a_large_batch_does_not_wait():
    leader = Leader()
    leader.propose(b"first", bytes(300_000))
    assert leader.batches == [1, 1]


def test_peers_are_heard_only_after_a_flush_that_began_after_their_record():
    leader = Leader()
    log = leader.raw.raft.raft_log
    leader.propose(b"a")
    leader.node.hear_after_flush({2, 3})
    for _ in range(2):
        leader.receive(MsgAppendResponse)
        assert log.committed < log.last_index()
        leader.end_flush()
    leader.receive(MsgAppendResponse)
    assert log.committed == log.last_index()


def test_a_stopped_node_starts_no_flush_for_a_peer():
    leader = Leader()
    leader.node.fail(RuntimeError("stopped"))
    leader.node.hear_after_flush({2})
    assert not leader.flushes
