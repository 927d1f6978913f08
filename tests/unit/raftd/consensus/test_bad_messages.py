"""Messages that no correct member sends: each is refused and counted, and changes nothing."""

from __future__ import annotations

import pytest

from raft.eraftpb import (
    ConfState,
    Entry,
    Message,
    MsgAppend,
    MsgAppendResponse,
    MsgBeat,
    MsgCheckQuorum,
    MsgHeartbeat,
    MsgHup,
    MsgPropose,
    MsgReadIndex,
    MsgRequestPreVote,
    MsgRequestVote,
    MsgSnapshot,
    MsgSnapStatus,
    MsgUnreachable,
    SnapshotMetadata,
)
from raftd.consensus.validate import Reason
from tests.unit.raftd.consensus.follower import Clock, an_engine

TERM = 2


def message(msg_type: int, **fields: object) -> Message:
    """Return a message of member 2, the leader, to node 1."""
    values: dict[str, object] = {"to": 1, "from_": 2, "term": TERM, **fields}
    return Message(msg_type=msg_type, **values)  # type: ignore[arg-type]


def append(*entries: Entry, **fields: object) -> Message:
    return message(MsgAppend, **{"index": 10, "log_term": 1, "entries": list(entries), **fields})


def odd_entry(entry_type: int, **fields: object) -> Entry:
    return Entry(entry_type=entry_type, **fields)  # type: ignore[arg-type]


def snapshot(**metadata: object) -> Message:
    made = message(MsgSnapshot)
    made.snapshot.metadata.CopyFrom(SnapshotMetadata(**metadata))  # type: ignore[arg-type]
    return made


#: Name: the message, and the reason it is counted under.
MESSAGES: dict[str, tuple[Message, Reason]] = {
    # Messages that a node sends only to itself.
    "hup": (message(MsgHup), Reason.PROTOCOL),
    "beat": (message(MsgBeat), Reason.PROTOCOL),
    "unreachable": (message(MsgUnreachable), Reason.PROTOCOL),
    "snap status": (message(MsgSnapStatus), Reason.PROTOCOL),
    "check quorum": (message(MsgCheckQuorum), Reason.PROTOCOL),
    "an unknown type": (message(19), Reason.PROTOCOL),
    "a type of 2^31-1": (message(2**31 - 1), Reason.PROTOCOL),
    # Sender and recipient.
    "of another member": (message(MsgAppendResponse, from_=77), Reason.WRONG_SENDER),
    "without a sender": (message(MsgAppendResponse, from_=0), Reason.WRONG_SENDER),
    "of the node itself": (
        message(MsgAppendResponse, from_=1),
        Reason.WRONG_SENDER,
    ),
    "a vote in another's name": (message(MsgRequestVote, from_=1000), Reason.WRONG_SENDER),
    "to another node": (message(MsgAppendResponse, to=77), Reason.WRONG_RECIPIENT),
    "without a recipient": (message(MsgAppendResponse, to=0), Reason.WRONG_RECIPIENT),
    "a proposal without a sender": (
        message(MsgPropose, from_=0, term=0, entries=[Entry(data=b"x")]),
        Reason.WRONG_CONNECTION,
    ),
    # Numbers and entries.
    "append in term 0": (append(term=0), Reason.PROTOCOL),
    "heartbeat in term 0": (message(MsgHeartbeat, term=0), Reason.PROTOCOL),
    "vote request in term 0": (message(MsgRequestVote, term=0), Reason.PROTOCOL),
    "term 2^63": (append(term=2**63), Reason.PROTOCOL),
    "term 2^64-1": (message(MsgRequestPreVote, term=2**64 - 1), Reason.PROTOCOL),
    "index 2^63": (append(index=2**63), Reason.PROTOCOL),
    "index 2^64-1": (append(index=2**64 - 1), Reason.PROTOCOL),
    "commit 2^63": (append(commit=2**63), Reason.PROTOCOL),
    "commit 2^64-1": (message(MsgHeartbeat, commit=2**64 - 1), Reason.PROTOCOL),
    "log term 2^64-1": (append(log_term=2**64 - 1), Reason.PROTOCOL),
    "entries before the first": (
        append(Entry(index=1, term=1), index=0, log_term=1),
        Reason.PROTOCOL,
    ),
    "a term without an index": (append(index=0, log_term=2), Reason.PROTOCOL),
    "an index without a term": (append(index=5, log_term=0), Reason.PROTOCOL),
    "a past of a later term": (append(log_term=10**6), Reason.PROTOCOL),
    "entries with a hole": (
        append(Entry(index=11, term=1), Entry(index=13, term=1)),
        Reason.PROTOCOL,
    ),
    "entries that begin late": (append(Entry(index=12, term=1)), Reason.PROTOCOL),
    "entries twice": (append(Entry(index=11, term=1), Entry(index=11, term=1)), Reason.PROTOCOL),
    "an entry of term 0": (append(Entry(index=11)), Reason.PROTOCOL),
    "an entry of a later term": (append(Entry(index=11, term=10**6)), Reason.PROTOCOL),
    "an entry at 2^64-1": (append(Entry(index=2**64 - 1, term=1)), Reason.PROTOCOL),
    "terms that go back": (
        append(Entry(index=11, term=2), Entry(index=12, term=1), Entry(index=13, term=2)),
        Reason.PROTOCOL,
    ),
    "an unknown type of entry": (
        append(odd_entry(9, index=11, term=1)),
        Reason.PROTOCOL,
    ),
    "a change that does not parse": (
        append(odd_entry(1, index=11, term=1, data=b"\xff\xff")),
        Reason.PROTOCOL,
    ),
    "a proposal of nothing": (message(MsgPropose, term=0), Reason.WRONG_CONNECTION),
    "a proposal of a broken change": (
        message(MsgPropose, term=0, entries=[odd_entry(1, data=b"\xff")]),
        Reason.WRONG_CONNECTION,
    ),
    "a proposal of an unknown type": (
        message(MsgPropose, term=0, entries=[odd_entry(7)]),
        Reason.WRONG_CONNECTION,
    ),
    "a read of nothing": (message(MsgReadIndex, term=0), Reason.PROTOCOL),
    # Snapshots, which have connections of their own.
    "a snapshot without its file": (
        snapshot(index=1000, term=1, conf_state=ConfState(voters=[1, 2, 3])),
        Reason.WRONG_CONNECTION,
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", MESSAGES)
def test_a_bad_message(name: str) -> None:
    bad, reason = MESSAGES[name]
    engine = an_engine("readindex", Clock())
    entries = [Entry(index=n, term=1) for n in range(2, 21)]
    for good in (message(MsgHeartbeat), append(*entries, index=1)):
        engine.raw.step(good)
    raft = engine.raft

    def state() -> tuple[int, ...]:
        log = raft.raft_log
        return raft.term, raft.vote, raft.leader_id, log.last_index(), log.committed

    before = state()
    assert before[3] == 20
    engine.receive(2, [bad])
    assert engine.refusals == {reason: 1}
    assert state() == before
