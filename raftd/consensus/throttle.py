"""Limits bursts of large writes while the leader's disk is nearly full.

An accepted write is stored even after a member's alarm, and a member needs about a second to free
space or to report that it has none. A burst would use up ``--min-free-disk`` in that time.

Until an alarm only the bytes in flight are limited, so a sequential writer is never refused.
"""

import math
from collections.abc import Callable
from typing import Any, Final

from raft import DropReason, ProposalDropped, RawNode
from raftwire.envelope import CONTROL
from raftwire.limits import KIB, MIB
from raftwire.peer import ControlCommand

SMALL_BYTES_MAX: Final = 512
"""Commands up to this size always pass, so that locks and most deletes do not wait."""

MEDIUM_BYTES_MAX: Final = 16 * KIB
"""Commands up to this size have twice the limit, so that bulk writers do not keep them out."""

LIMIT_BYTES_MIN: Final = 4 * MIB
"""The limit until writes are refused altogether."""

MARGIN_BYTES_MAX: Final = 128 * MIB
"""Twice the bytes by which WALs and compactions make members with equal disks differ."""

SLOW_SECONDS: Final = 30.0
"""For so long after an alarm, the limit also holds for each second."""

_COPIES: Final = 4
"""Until it is compacted, a command is in the log and the state, each in the WAL and in a table."""

_LIMIT_BYTES_MAX: Final = 256 * MIB
"""No node is this fast, so a higher limit needs no accounting."""


def is_from_client(kind: int, data: bytes) -> bool:
    """Return whether a command has a client's data, including the padding of `raftctl bench`."""
    return kind != CONTROL or bool(ControlCommand.FromString(data).noop.padding)


class Throttle:
    """Guards the leader's log; after an alarm, as a leaky bucket for one second of writes."""

    def __init__(self, raw: RawNode[Any], time: Callable[[], float]) -> None:
        self._raw, self._time = raw, time
        self._limit = 0  # In bytes; 0: none.
        self._level = self._level_at = 0.0
        self._slow_until = -math.inf
        self._large_at = -math.inf  # When a command above the medium size last passed.

    def note_alarm(self) -> None:
        """This node has too little free space."""
        self._slow_until = self._time() + SLOW_SECONDS

    def adapt(self, free: int, min_free_disk: int) -> None:
        """Set the limit for a disk with ``free`` bytes."""
        margin = min(2 * min_free_disk, MARGIN_BYTES_MAX)
        limit = max((free - margin) // _COPIES, LIMIT_BYTES_MIN)
        self._limit = limit if min_free_disk and limit < _LIMIT_BYTES_MAX else 0
        # Earlier writes are part of the measurement, so they must not block for many seconds.
        self._level = min(self._level, 2 * limit)

    def append(self, items: list[tuple[bytes, bytes]]) -> None:
        """Append all contexts with their commands, or none and raise `ProposalDropped`."""
        size = self._admit(items) if self._limit else 0
        self._raw.propose_batch(items)
        self._level += size

    def _admit(self, items: list[tuple[bytes, bytes]]) -> int:
        """Return the bytes that count; raise if they are too many."""
        raft, now = self._raw.raft, self._time()
        sizes = [
            len(data)
            for context, data in items
            if len(data) > SMALL_BYTES_MAX and is_from_client(context[0], data)
        ]
        if not sizes or raft.lead_transferee:  # During a transfer they wait for the next leader.
            return 0
        is_slow = now < self._slow_until
        recent = self._level - self._limit * (now - self._level_at) if is_slow else 0
        self._level, self._level_at = max(recent, raft.uncommitted_size), now
        is_large = max(sizes) > MEDIUM_BYTES_MAX
        # Medium commands alone can keep the level above the limit.
        is_overdue = is_large and len(sizes) == 1 and now - self._large_at >= 1
        level = raft.uncommitted_size if is_overdue else self._level
        # The last one may overflow, or one that exceeds the limit would never pass.
        if level + sum(sizes[:-1]) >= (self._limit if is_large else 2 * self._limit):
            raise ProposalDropped(
                DropReason.UNCOMMITTED_LIMIT,
                f"the disk of leader {raft.id} is nearly full, so it accepts {self._limit} bytes "
                f"{'a second' if is_slow else 'in flight'} (--min-free-disk); write more slowly, "
                "or free space there",
            )
        if is_large:
            self._large_at = now
        return sum(sizes)
