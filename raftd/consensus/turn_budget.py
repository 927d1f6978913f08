"""Limits the time for which one round of the event loop applies entries."""

import math
from collections.abc import Callable
from typing import Final

ELECTION_TIMEOUT_SHARE: Final = 0.1
"""The part of an election timeout after which a turn applies no further entry."""


class TurnBudget:
    """The seconds that are left for applying; when they are spent, there are new ones next round.

    A round may carry out many Readys: after each flush, and for each link with messages. So all
    draw on one budget. It is renewed only when it is spent, which costs a usual turn nothing.

    Args:
        call_soon: Calls a function in the next round of the event loop.
        renewed: Called when entries may be applied again.
    """

    def __init__(
        self,
        seconds: float = math.inf,
        call_soon: Callable[[Callable[[], None]], object] = lambda callback: None,
        renewed: Callable[[], None] = lambda: None,
    ) -> None:
        self.left = self._seconds = seconds
        self._call_soon, self._renewed = call_soon, renewed

    def spend(self, seconds: float) -> None:
        """Count the time of work that began while some was left."""
        self.left -= seconds
        if self.left <= 0:
            self._call_soon(self._renew)

    def _renew(self) -> None:
        self.left = self._seconds
        self._renewed()
