"""Reads without a log entry, which wait for the leader to prove that it still leads (thesis §6.4).

A read may be answered from the state at the commit index of its arrival once the leader knows that
no other leader existed then. The proof is a heartbeat sent after the arrival and acknowledged by a
quorum: a *round*. Its number travels in the heartbeat's context. The readers' own contexts cannot
be used for that: a delayed read with the same context would confirm a new one (etcd issue 20418).

All reads that arrive before a round's heartbeats are handed out share that round, and a quorum for
one round confirms all earlier ones.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from raft.config import ReadOnlyOption
from raft.eraftpb import Message

_CONTEXT_BYTES = 8


@dataclass(slots=True)
class ReadState:
    """A confirmed read: it may be served once the state machine has applied `index`.

    Attributes:
        index: Commit index when the read arrived at the leader.
        request_ctx: What the reader passed to `RawNode.read_index`.

    Source: raft-rs ``ReadState``.
    """

    index: int
    request_ctx: bytes


@dataclass(slots=True)
class ReadRequest:
    """A read that waits for its round, with its origin, context and commit index."""

    origin: int
    context: bytes
    index: int


@dataclass(slots=True)
class Round:
    """One heartbeat round: its number, send time, acknowledgements and waiting reads."""

    number: int
    sent_at_tick: int
    acks: set[int] = field(default_factory=set)
    reads: list[ReadRequest] = field(default_factory=list)


def context_of(number: int) -> bytes:
    """Return the heartbeat context that names round `number`."""
    return number.to_bytes(_CONTEXT_BYTES, "little")


class ReadOnly:
    """The reads a leader has accepted and not yet answered.

    Attributes:
        option: Safe (a round a read) or LeaseBased (no round while the lease is live).
        postponed: Requests that came before this leader's first own commit; until then it does not
            know the newest commit index (Raft §8).
        open_round: The round whose heartbeats are not handed out yet; new reads join it.
        rounds_made: Heartbeat rounds that were made for reads, beside those that were due anyway.
    """

    def __init__(self, option: ReadOnlyOption) -> None:
        self.option = option
        self.postponed: list[Message] = []
        self.rounds_made = 0
        self._next = 1
        self.open_round: Round | None = None
        self._rounds: deque[Round] = deque()
        self._lease_from = 1
        """The first round that may grant a lease; earlier ones predate a pause of the process."""
        self.lease_until = 0
        """First tick at which the lease is over."""
        self.lease_usable = True
        """False for the rest of a term in which a TimeoutNow was sent, since a transfer elects
        another leader regardless of leases (raft-rs issue 234).
        """

    def reset(self) -> None:
        """Forget everything but the counter, so that late answers match no new round."""
        self.postponed.clear()
        self._rounds.clear()
        self.open_round = None
        self.lease_until = 0
        self.lease_usable = True

    def renew_lease(self, one: Round, ticks: int) -> None:
        """Extend the lease to `ticks` after the heartbeats of the confirmed round `one`."""
        if one.number >= self._lease_from:
            self.lease_until = max(self.lease_until, one.sent_at_tick + ticks)

    def expire_lease(self) -> None:
        """End the lease after a pause of the process. Rounds already begun cannot renew it."""
        self.lease_until = 0
        self._lease_from = self._next

    def pending_read_count(self) -> int:
        """Return how many reads wait, postponed ones included."""
        return len(self.postponed) + sum(len(one.reads) for one in self._rounds)

    def join_round(self, request: ReadRequest | None, tick: int) -> tuple[int, bool]:
        """Put a read (None: only a lease renewal) into the open round.

        Returns its number, and whether the round is new, so that its heartbeats must be sent.
        """
        if new := self.open_round is None:
            self.open_round = Round(self._next, tick)
            self._next += 1
            self._rounds.append(self.open_round)
        one = self.open_round
        assert one is not None
        if request is not None:
            one.reads.append(request)
        return one.number, new

    def close_round(self) -> None:
        """Close the open round: its heartbeats leave, so later reads need another one."""
        self.open_round = None

    def last_pending_context(self) -> bytes:
        """Return the newest round's context, for heartbeats that are due anyway; empty: none."""
        return context_of(self._rounds[-1].number) if self._rounds else b""

    def receive_ack(self, node_id: int, context: bytes) -> set[int] | None:
        """Count `node_id` for the round that `context` names and all before it.

        Return all nodes that have acknowledged that round; None if there is no such round.
        """
        if len(context) != _CONTEXT_BYTES:
            return None
        number = int.from_bytes(context, "little")
        acks: set[int] | None = None
        for one in self._rounds:
            if one.number > number:
                break
            one.acks.add(node_id)
            if one.number == number:
                acks = one.acks
        return acks

    def rounds(self) -> list[Round]:
        """Return the unconfirmed rounds, oldest first."""
        return list(self._rounds)

    def confirm_up_to(self, number: int) -> list[Round]:
        """Remove and return all rounds up to `number`, oldest first."""
        confirmed = []
        while self._rounds and self._rounds[0].number <= number:
            one = self._rounds.popleft()
            if one is self.open_round:
                self.open_round = None
            confirmed.append(one)
        return confirmed
