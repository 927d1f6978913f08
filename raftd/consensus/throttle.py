"""Limits the rate of large writes while the leader's disk is nearly full.

An accepted write is stored even after a member's alarm, and a member needs about a second to free
space or to report that it has none. A burst would use up ``--min-free-disk`` in that time.
"""

from collections.abc import Callable
from typing import Any, Final

from raft import DropReason, ProposalDropped, RawNode
from raftwire.envelope import CONTROL
from raftwire.limits import MIB

SMALL_BYTES_MAX: Final = 512
"""Commands up to this size always pass, so that locks and most deletes do not wait."""

RATE_BYTES_MIN: Final = 4 * MIB
"""Bytes a second that are accepted until writes are refused altogether."""

MARGIN_BYTES_MAX: Final = 128 * MIB
"""Twice the bytes by which WALs and compactions make members with equal disks differ."""

_COPIES: Final = 4
"""Until it is compacted, a command is in the log and the state, each in the WAL and in a table."""

_RATE_BYTES_MAX: Final = 256 * MIB
"""No node is this fast, so a higher rate needs no accounting."""


class Throttle:
    """A leaky bucket before the leader's log, which holds one second of writes."""

    def __init__(self, raw: RawNode[Any], time: Callable[[], float]) -> None:
        self._raw, self._time = raw, time
        self._rate = 0  # Bytes a second; 0: no limit.
        self._level = self._level_at = 0.0

    def adapt(self, free: int, min_free_disk: int) -> None:
        """Set the rate for a disk with ``free`` bytes."""
        rate = max((free - min(2 * min_free_disk, MARGIN_BYTES_MAX)) // _COPIES, RATE_BYTES_MIN)
        self._rate = rate if min_free_disk and rate < _RATE_BYTES_MAX else 0
        # Earlier writes are part of the measurement, so they must not block for many seconds.
        self._level = min(self._level, 2 * rate)

    def append(self, items: list[tuple[bytes, bytes]]) -> None:
        """Append all contexts with their commands, or none and raise `ProposalDropped`."""
        size = self._admit(items) if self._rate else 0
        self._raw.propose_batch(items)
        self._level += size

    def _admit(self, items: list[tuple[bytes, bytes]]) -> int:
        """Return the bytes that count; raise if they are too many."""
        raft, now = self._raw.raft, self._time()
        sizes = [
            len(data)
            for context, data in items
            if len(data) > SMALL_BYTES_MAX and context[0] != CONTROL
        ]
        if not sizes or raft.lead_transferee:  # During a transfer they wait for the next leader.
            return 0
        # Unapplied commands do not drain: a cluster that resumes stores them all at once.
        drained = self._level - self._rate * (now - self._level_at)
        self._level, self._level_at = max(drained, raft.uncommitted_size), now
        # The last one may overflow, or smaller commands could keep a large one out for ever.
        if self._level + sum(sizes[:-1]) >= self._rate:
            raise ProposalDropped(
                DropReason.UNCOMMITTED_LIMIT,
                f"the disk of leader {raft.id} is nearly full, so it accepts {self._rate} bytes a "
                "second (--min-free-disk); write more slowly, or free space there",
            )
        return sum(sizes)
