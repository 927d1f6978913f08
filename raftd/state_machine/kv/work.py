"""The cost of a command: everything else waits while it is applied, so all its work is counted.

The unit is the cost of reading one byte, about a nanosecond. A cost follows from the command and
the replicated state alone, never from a member's caches or files. From cluster version 3 on it
decides results, so these numbers, and the places that charge them, are part of the replicated
format. ``python -m tests.costs`` compares them with processor time.
"""

import math
from collections.abc import Callable
from typing import Final

from raftd.state_machine.interface import ApplyContext
from raftd.state_machine.kv.refusals import Reason, refused
from raftd.storage.cluster_settings import LONG_LOOKUPS_VERSION, WORK_LIMIT_VERSION

COST_MAX: Final = 250_000_000
"""The cost of one command."""

OPERATION: Final = 20_000
"""A command or a comparison in a transaction."""
SEEK: Final = 80_000
"""Beginning to read a range, or a page of the history."""
LOOKUP: Final = 13_000
"""Reading one key of a lease."""
LOOKUP_KEY_BYTE: Final = 25
LOOKUP_FREE_BYTES: Final = 1024
"""On top of that, for each byte of the key beyond these: long keys have large index blocks."""
VISIT: Final = 2_000
"""A pair of a range, whether it is returned, counted or skipped; its bytes come on top."""
SORT: Final = 400
"""A pair that is sorted, beside its `VISIT`."""
RETURN: Final = 2_400
"""A pair in the result, beside its `VISIT`; its bytes count once more."""
UNDO: Final = 4_000
"""A change that is taken back to read an earlier revision, and each revision of such changes; their
bytes count three times."""
SKIP: Final = 4_000
"""A key that a range at an earlier revision steps over, because it did not exist yet."""
WRITE: Final = 6_000
WRITE_KEY_BYTE: Final = 10
"""A key that is put or deleted, and each of its bytes, which the store and the history copy."""
LEASE_PERCENT: Final = 40
"""On top of that, for a key that gains or loses a lease."""

_REPORT_COST: Final = 20_000_000


def limits_work(context: ApplyContext) -> bool:
    """Return whether `COST_MAX` is in force; members of earlier releases do not know it."""
    return context.settings.cluster_version >= WORK_LIMIT_VERSION


def of_lookup(context: ApplyContext, key: bytes) -> int:
    """Return the cost of reading one key of a lease."""
    cost, excess = LOOKUP + len(key), len(key) - LOOKUP_FREE_BYTES
    if excess > 0 and context.settings.cluster_version >= LONG_LOOKUPS_VERSION:
        cost += LOOKUP_KEY_BYTE * excess
    return cost


class Meter:
    """Adds up the cost of one command.

    Args:
        report: Called with the cost since its last call, also in the middle of a long command.
        refuses: `add` refuses the command above `COST_MAX`.
    """

    def __init__(self, report: Callable[[int], None], *, refuses: bool = False) -> None:
        self.spent = self._reported = 0
        self._report = report
        self._most = COST_MAX if refuses else math.inf
        self._due = min(_REPORT_COST, self._most)

    def add(self, cost: int) -> None:
        """Count some work, before it is done if possible."""
        self.spent = spent = self.spent + cost
        if spent > self._due:
            self.report()
            self._due = min(spent + _REPORT_COST, self._most)
            if spent > self._most:
                raise refused(
                    Reason.TOO_MANY_KEYS,
                    f"the command reads and writes too much, and nothing was changed: its cost"
                    f" exceeds {COST_MAX}, where a byte costs 1 and a key some thousands; use"
                    " fewer or smaller ranges",
                )

    @property
    def exhausted(self) -> bool:
        """Whether a command that can continue in another entry should end here."""
        return self.spent > COST_MAX

    def report(self) -> None:
        """Report the cost that was not reported yet."""
        cost, self._reported = self.spent - self._reported, self.spent
        self._report(cost)
