"""The order of writes, flushes and messages of a Ready."""

from __future__ import annotations

import random

import pytest

from raft import Config, MemStorage, RawNode, Ready
from raft.eraftpb import (
    AddLearnerNode,
    ConfChange,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgRequestVoteResponse,
)
from raftd.consensus.ready import Driver


class Disk:
    """A node's disk."""

    def __init__(self) -> None:
        self.storage = MemStorage.new_with_conf_state(([1, 2, 3], []))
        self.written: list[Ready] = []

    def persist(self, ready: Ready) -> tuple[()]:
        self.written.append(ready)
        with self.storage.wl() as core:
            if ready.entries:
                core.append(list(ready.entries))
            if ready.hard_state is not None:
                core.set_hardstate(ready.hard_state)
        return ()


class Member:
    """One of three nodes, with its disk and the daemon's driver."""

    def __init__(self, node_id: int) -> None:
        self.disk = Disk()
        config = Config(id=node_id, election_tick=10, applied=1, pre_vote=False)
        self.raw = RawNode(config, self.disk.storage, rng=random.Random(node_id))
        self.driver: Driver[None] = Driver(self.raw, self.disk.persist)
        self.sent: list[Message] = []
        self.driver.send = self.sent.extend

    def pump(self) -> None:
        while self.raw.has_ready():
            self.driver.carry_out(self.raw.ready())

    def settle(self) -> list[Message]:
        """Pump and flush until there is nothing to do; return the sent messages."""
        while True:
            self.pump()
            if self.driver.unsynced:
                self.driver.end_sync(self.driver.begin_sync())
            elif not self.raw.has_ready():
                sent, self.sent[:] = self.sent[:], []
                return sent


def elect(members: dict[int, Member], leader: int) -> None:
    members[leader].raw.campaign()
    deliver(members, members[leader].settle())
    assert members[leader].raw.raft.is_leader()


def deliver(members: dict[int, Member], messages: list[Message]) -> None:
    while messages:
        message = messages.pop(0)
        if message.to in members:
            members[message.to].raw.step(message)
            messages += members[message.to].settle()


def three() -> dict[int, Member]:
    return {node_id: Member(node_id) for node_id in (1, 2, 3)}


def test_appends_are_sent_before_the_leaders_own_write_is_durable() -> None:
    members = three()
    elect(members, 1)
    leader = members[1]
    leader.raw.propose(b"", b"x")
    leader.pump()
    assert {m.to for m in leader.sent if m.msg_type == MsgAppend} == {2, 3}
    assert leader.driver.unsynced


@pytest.mark.parametrize("kind", [MsgAppendResponse, MsgRequestVoteResponse])
def test_promises_wait_for_the_flush(kind: int) -> None:
    members = three()
    if kind == MsgAppendResponse:
        elect(members, 1)
        members[1].raw.propose(b"", b"x")
        message = next(m for m in members[1].settle() if m.msg_type == MsgAppend and m.to == 2)
    else:
        members[1].raw.campaign()
        message = next(m for m in members[1].settle() if m.to == 2)
    follower = members[2]
    follower.raw.step(message)
    follower.pump()
    assert not [m for m in follower.sent if m.msg_type == kind]
    mark = follower.driver.begin_sync()
    follower.driver.end_sync(mark)
    follower.pump()
    assert [m.msg_type for m in follower.sent] == [kind]  # Once.


def test_proposals_during_a_flush_are_the_next_batch() -> None:
    members = three()
    elect(members, 1)
    leader = members[1]
    leader.raw.propose(b"", b"first")
    leader.pump()
    mark = leader.driver.begin_sync()
    for number in range(5):
        leader.raw.propose(b"", b"%d" % number)
    leader.pump()
    leader.driver.end_sync(mark)
    assert leader.driver.unsynced
    written = [len(done.entries) for done in leader.disk.written if done.entries]
    assert written[-2:] == [1, 5]
    before = leader.driver.begin_sync()
    leader.driver.end_sync(before)
    assert not leader.driver.unsynced


def test_appends_are_sent_before_the_write() -> None:
    members = three()
    elect(members, 1)
    leader = members[1]
    order: list[str] = []
    persist = leader.disk.persist

    def noted(ready: Ready) -> tuple[()]:
        order.append(f"write {[entry.index for entry in ready.entries]}")
        return persist(ready)

    leader.driver = Driver(leader.raw, noted)
    leader.driver.send = lambda messages: order.append(
        f"send {[(m.to, [entry.index for entry in m.entries]) for m in messages]}"
    )
    leader.raw.propose(b"", b"x")
    leader.pump()
    assert order == ["send [(2, [3]), (3, [3])]", "write [3]"]


def test_a_change_is_applied_only_after_its_commit_is_flushed() -> None:
    members = three()
    elect(members, 1)
    leader, follower = members[1], members[2]
    leader.raw.propose(b"", b"before")
    leader.raw.propose_conf_change(b"", ConfChange(change_type=AddLearnerNode, node_id=4))
    for message in leader.settle():
        if message.to == 2:
            follower.raw.step(message)
    for message in follower.settle():
        leader.raw.step(message)

    def next_entries() -> list[int]:
        ready = leader.raw.ready()
        leader.driver.hold_back_change(ready)
        for entry in ready.committed_entries:
            if entry.entry_type:
                leader.raw.apply_conf_entry(entry)
        leader.driver.carry_out(ready)
        return [entry.index for entry in ready.committed_entries]

    assert (next_entries(), next_entries()) == ([3], [])
    assert leader.driver.unsynced[0].hard_state.commit == 4
    leader.driver.end_sync(leader.driver.begin_sync())
    assert next_entries() == [4]
    assert not leader.driver.unsynced
