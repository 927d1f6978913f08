"""Small tools for messages and entries: limits, majorities, sizes."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate, takewhile
from operator import ge
from typing import Final

from raft import eraftpb
from raft.eraftpb import Entry, Message, MessageType, Snapshot

NO_LIMIT: Final = 2**64 - 1
"""A size in bytes that means: no limit."""

INVALID_ID: Final = 0
"""The id that no node has; as a leader's id it means: none known."""

INVALID_INDEX: Final = 0
"""The index that no entry has; the log starts at 1."""

entry_size: Final[Callable[[Entry], int]] = Entry.ByteSize
"""The encoded size of an entry in bytes. It is not cached, so call it once per entry."""


def majority(total: int) -> int:
    """Return how many of `total` voters are a majority: 2 of 3, 3 of 4."""
    return total // 2 + 1


def vote_resp_msg_type(msg_type: MessageType) -> MessageType:
    """Return the type of the answer to a vote or pre-vote request.

    Raises:
        ValueError: `msg_type` is neither.
    """
    if msg_type == eraftpb.MsgRequestVote:
        return eraftpb.MsgRequestVoteResponse
    if msg_type == eraftpb.MsgRequestPreVote:
        return eraftpb.MsgRequestPreVoteResponse
    name = MessageType.Name(msg_type)
    raise ValueError(f"{name} asks for no vote, so it has no response type")


def is_empty_snap(snapshot: Snapshot | None) -> bool:
    """Return whether there is no snapshot: None, or one that covers nothing, as on the wire."""
    return snapshot is None or snapshot.metadata.index == 0


def is_continuous_ents(message: Message, entries: Sequence[Entry]) -> bool:
    """Return whether `entries` continue those of the message; true if either has none."""
    if not entries or not message.entries:
        return True
    return message.entries[-1].index + 1 == entries[0].index


def fitting_count(entries: Sequence[Entry], start: int, stop: int, max_size: int | None) -> int:
    """Return how many of `entries[start:stop]` fit in `max_size` bytes (None: all), at least one.

    The time depends on how many fit, not on how many there are.
    """
    if stop - start <= 1 or max_size is None or max_size == NO_LIMIT:
        return stop - start
    totals = accumulate(map(entry_size, map(entries.__getitem__, range(start, stop))))
    return len(list(takewhile(partial(ge, max_size), totals))) or 1


def limit_size(entries: list[Entry], max_size: int | None) -> None:
    """Cut `entries` in place to the longest prefix of `max_size` bytes (None: all), at least one.

    Source: raft-rs ``util::limit_size``.
    """
    count = fitting_count(entries, 0, len(entries), max_size)
    if count < len(entries):
        del entries[count:]
