"""The messages of Raft, typed: what protoc generated.

The types are the generated protobuf classes themselves, so what is in memory is what is on the
wire and on disk. Enum values are ints; `MessageType.Name(m.msg_type)` gives the name. Entries
are shared, not copied, between the log, the storage and what `ready()` returns: never change
one that was handed to the library or that it handed out.

What a `Message` says, by its `msg_type`. A node sends these to its peers:

- `MsgAppend`: a leader's entries after the one at `index`, of term `log_term`; `commit` is the
  leader's commit index. Without entries it asks whether the logs agree there.
- `MsgAppendResponse`: the follower has everything up to `index`; or, with `reject`, it lacks the
  entry before, and `reject_hint` and `log_term` tell where the logs may agree.
- `MsgHeartbeat`, `MsgHeartbeatResponse`: the leader is alive, and so is the follower. `context`
  names a round of reads.
- `MsgSnapshot`: a snapshot, for a follower that needs entries which the leader has dropped.
- `MsgRequestVote`, `MsgRequestVoteResponse`: a candidate asks for a vote; `reject` refuses it.
- `MsgRequestPreVote`, `MsgRequestPreVoteResponse`: whether a vote would be given.
- `MsgTimeoutNow`: the leader hands over; the receiver is to campaign at once.
- `MsgPropose`, `MsgReadIndex`, `MsgTransferLeader`: a follower forwards a proposal, a read or a
  request for a transfer to its leader. `MsgReadIndexResp` answers the read.

The others are made by the methods of `RawNode` and never sent: `MsgHup` (`campaign`), `MsgBeat`
(`ping`), `MsgUnreachable` (`report_unreachable`), `MsgSnapStatus` (`report_snapshot`) and
`MsgCheckQuorum`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from raft.proto.eraftpb_pb2 import *  # noqa: F403
from raft.proto.eraftpb_pb2 import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    EntryNormal,
    EntryType,
    Message,
    MessageType,
    Snapshot,
    SnapshotMetadata,
)


def member_ids(state: ConfState) -> set[int]:
    """Return all members of a configuration, joint or not."""
    old = state.voters_outgoing, state.learners_outgoing, state.learners_next
    return {*state.voters, *state.learners}.union(*old)


def conf_state_of(members: ConfState | tuple[Iterable[int], Iterable[int]]) -> ConfState:
    """Return a `ConfState` of its own from another one or from `(voters, learners)`."""
    if isinstance(members, ConfState):
        copy = ConfState()
        copy.CopyFrom(members)
        return copy
    voters, learners = members
    return ConfState(voters=voters, learners=learners)


def new_entry(
    term: int,
    index: int,
    data: bytes = b"",
    context: bytes = b"",
    entry_type: EntryType = EntryNormal,
) -> Entry:
    """Return an entry at `index` of `term`."""
    return Entry(entry_type=entry_type, term=term, index=index, data=data, context=context)


def new_message(to: int, msg_type: MessageType, from_: int = 0, **fields: Any) -> Message:
    """Return a message of `msg_type`; `fields` are further fields of `Message`."""
    return Message(msg_type=msg_type, to=to, from_=from_, **fields)


def new_snapshot(
    index: int,
    term: int,
    members: ConfState | tuple[Iterable[int], Iterable[int]] = ((), ()),
    data: bytes = b"",
) -> Snapshot:
    """Return a snapshot whose last entry is at `index` of `term`."""
    metadata = SnapshotMetadata(conf_state=conf_state_of(members), index=index, term=term)
    return Snapshot(data=data, metadata=metadata)


def new_conf_change(change_type: ConfChangeType, node_id: int = 0, **fields: Any) -> ConfChange:
    """Return a change of membership; `fields` are further fields of `ConfChange`."""
    return ConfChange(change_type=change_type, node_id=node_id, **fields)


__all__ = [
    name
    for name in dir()
    if not name.startswith("_") and name not in ("Any", "Iterable", "annotations")
]
