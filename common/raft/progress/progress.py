"""The leader's view of one follower's replication progress."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, unique
from typing import Final

from raft.errors import InvariantViolation
from raft.progress.inflights import Inflights


@unique
class ProgressState(Enum):
    """How a leader sends to a follower."""

    Probe = 0
    """One message at a time, until it is known where the follower's log agrees."""

    Replicate = 1
    """Pipelined appends, as many as the in-flight window allows."""

    Snapshot = 2
    """No appends, because a snapshot is in flight."""


# Looked up for every message, and a member of an enum is slow to look up.
REPLICATE: Final = ProgressState.Replicate


@dataclass(slots=True)
class CatchUp:
    """How a learner that awaits promotion catches up, in rounds (`raft._promotion`)."""

    target: int
    """Last index of the leader's log when the round began."""
    elapsed: int = 0
    """Ticks since then."""
    round: int = 1
    """Restarts at 1 after too many slow rounds."""
    caught_up: bool = False
    """Whether the last finished round was short enough."""


class Progress:
    """What a leader knows of one follower.

    Args:
        ins_size, ins_bytes: The `cap` and `max_bytes` of `ins`.

    Attributes:
        matched: The highest index known to be the same in both logs.
        next_idx: The index of the next entry to send; always above `matched`. In `Replicate`, the
            entries between the two are in flight; in `Probe` it is a guess.
        state: Probing, replicating, or waiting for a snapshot. Every change of state clears
            `paused`, `pending_snapshot` and `ins`.
        paused: In `Probe`: a message is out, and nothing more is sent until an answer.
        pending_snapshot: In `Snapshot`: the index of the snapshot in flight.
        pending_request_snapshot: The least index of a snapshot that the follower asked for; 0:
            it asked for none.
        is_active: Whether it has answered this leader within an election timeout, as a successor
            must have.
        silent_ticks: The ticks since its last answer; without one, since the election.
        ins: The append messages in flight to it; empty unless the state is `Replicate`.
        commit_group_id: Its commit group; 0: none.
        committed_index: The highest commit index that it has reported.
        sent_commit: The highest commit index that was sent to it and may arrive.
        catch_up: The rounds of a learner that awaits promotion, once they have begun.
    """

    def __init__(self, next_idx: int, ins_size: int, ins_bytes: int = 0) -> None:
        self.ins = Inflights(ins_size, ins_bytes)
        self.commit_group_id = 0
        self.reset(next_idx)

    @classmethod
    def new(cls, next_idx: int, ins_size: int) -> Progress:
        """Return `Progress(next_idx, ins_size)`."""
        return cls(next_idx, ins_size)

    def __repr__(self) -> str:
        return (
            f"Progress(matched={self.matched}, next_idx={self.next_idx}, "
            f"state={self.state.name}, paused={self.paused}, "
            f"pending_snapshot={self.pending_snapshot}, "
            f"pending_request_snapshot={self.pending_request_snapshot}, "
            f"recent_active={self.recent_active}, inflight={self.ins.count})"
        )

    def reset(self, next_idx: int) -> None:
        """Reset all but the commit group, as a new leader does: `next_idx` is a guess."""
        self.matched = 0
        self.next_idx = next_idx
        self.pending_request_snapshot = 0
        self._recent_active = False
        self.is_active = False
        self.silent_ticks = 0
        self.committed_index = 0
        self.sent_commit = 0
        self.catch_up: CatchUp | None = None
        self._reset_state(ProgressState.Probe)

    def _reset_state(self, state: ProgressState) -> None:
        self.state = state
        self.paused = False
        self.pending_snapshot = 0
        self.ins.reset()

    @property
    def recent_active(self) -> bool:
        """Whether it has sent a message since the last check of the quorum.

        Setting it also sets `is_active`; True counts as an answer.
        """
        return self._recent_active

    @recent_active.setter
    def recent_active(self, active: bool) -> None:
        self._recent_active = self.is_active = active
        if active:
            self.silent_ticks = 0

    def become_probe(self) -> None:
        """Send one message at a time, after `matched` or after a snapshot that has not failed."""
        next_idx = self.matched + 1
        if self.state is ProgressState.Snapshot:
            # A snapshot that was installed is not sent again, even if its answer was lost.
            next_idx = max(next_idx, self.pending_snapshot + 1)
        self._reset_state(ProgressState.Probe)
        self._send_again_from(next_idx)

    def become_replicate(self) -> None:
        """Pipeline appends, starting after the last matched entry."""
        self._reset_state(ProgressState.Replicate)
        self._send_again_from(self.matched + 1)

    def become_snapshot(self, snapshot_index: int) -> None:
        """Send nothing more until the snapshot at `snapshot_index` was installed or failed."""
        self._reset_state(ProgressState.Snapshot)
        self.pending_snapshot = snapshot_index
        # The snapshot carries the commit up to its own index, and nothing else is in flight.
        self.sent_commit = snapshot_index

    def _send_again_from(self, next_idx: int) -> None:
        self.next_idx = next_idx
        # The follower caps a commit index at its last matching entry, and the one in a lost message
        # never arrived.
        self.sent_commit = min(self.sent_commit, next_idx - 1)

    def snapshot_failure(self) -> None:
        """Record that the snapshot was not installed."""
        self.pending_snapshot = 0

    def snapshot_ended(self, *, failed: bool) -> None:
        """Record the end of a snapshot transfer, and probe after the next response."""
        if failed:
            self.snapshot_failure()
        self.become_probe()
        self.pause()
        self.pending_request_snapshot = 0

    def maybe_snapshot_abort(self, first_index: int | None = None) -> bool:
        """Return whether the state is `Snapshot` and the follower needs no snapshot any more.

        With `first_index`, of the leader's log, any snapshot that reaches the log is enough.
        """
        if self.state is not ProgressState.Snapshot:
            return False
        if self.matched >= self.pending_snapshot:
            return True
        return first_index is not None and self.matched + 1 >= first_index

    def maybe_update(self, index: int) -> bool:
        """Record that the follower has all entries up to `index`; return whether that is new."""
        if self.next_idx <= index:
            self.next_idx = index + 1
        if self.matched >= index:
            return False
        self.matched = index
        self.paused = False
        return True

    def update_committed(self, committed_index: int) -> None:
        """Record the follower's commit index; a lower one changes nothing."""
        self.committed_index = max(self.committed_index, committed_index)
        self.sent_commit = max(self.sent_commit, committed_index)

    def optimistic_update(self, index: int) -> None:
        """Continue after `index`, without an answer."""
        self.next_idx = index + 1

    def maybe_decr_to(self, rejected: int, match_hint: int, request_snapshot: int = 0) -> bool:
        """Handle a rejected append after index `rejected`; return False if it is stale.

        Args:
            rejected: The index before the entries that were refused.
            match_hint: Where the follower's log may agree, at most its last index.
            request_snapshot: The lowest index of a snapshot it asks for; 0: it asks for none.
        """
        if self.state is ProgressState.Replicate:
            if rejected < self.matched or (rejected == self.matched and not request_snapshot):
                return False
            if request_snapshot:
                self.pending_request_snapshot = request_snapshot
            else:
                # Everything after the match is resent, so clear the window.
                self.ins.reset()
                self._send_again_from(self.matched + 1)
            return True
        if request_snapshot:
            # A request is independent of what was sent; the first one counts.
            if not self.pending_request_snapshot:
                self.pending_request_snapshot = request_snapshot
        elif self.next_idx - 1 != rejected:
            return False
        else:
            # Never at or below what is known to agree, whatever the hint says (rs#557).
            self._send_again_from(max(min(rejected, match_hint + 1), self.matched + 1))
        self.paused = False
        return True

    def is_paused(self) -> bool:
        """Return whether nothing may be sent now."""
        if self.state is REPLICATE:
            return self.ins.filled
        return self.paused or self.state is ProgressState.Snapshot

    def pause(self) -> None:
        """In `Probe`, send nothing more until an answer. No effect in `Replicate`."""
        self.paused = True

    def resume(self) -> None:
        """Undo `pause`."""
        self.paused = False

    def update_state(self, last: int, size: int = 0) -> None:
        """Record that entries up to `last`, of `size` bytes, were sent.

        Raises:
            InvariantViolation: The state is `Snapshot`, or `ins` is full.
        """
        if self.state is REPLICATE:
            self.next_idx = last + 1
            self.ins.add(last, size)
        elif self.state is ProgressState.Probe:
            self.paused = True
        else:
            raise InvariantViolation(
                "entries were sent to a follower that waits for a snapshot",
                {"last": last, "pending_snapshot": self.pending_snapshot},
            )
