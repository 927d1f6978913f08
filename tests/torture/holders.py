"""Clients that take one lock while members are killed, and whether ever two of them held it."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable
from itertools import pairwise
from typing import Any, Final, NamedTuple

from raftwire import Client
from tests.harness.checkers import Violation
from tests.torture.remote import Visitors

NAME: Final = "lock"
TTL: Final = 3
"""Seconds that a lock lasts without its holder."""
_HOLD_SECONDS: Final = 0.5


class Hold(NamedTuple):
    """One time that a client held the lock: from when to when it was sure to, and its token."""

    began: float
    ended: float
    token: int


class Holders(Visitors):
    """Clients that take the lock in turn; now and then one dies with it."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.holds: list[Hold] = []

    def _visit(self, client: Client, rng: random.Random) -> None:
        with client.lock(NAME, ttl=TTL, timeout=4.0) as lock:
            began, token, lease = time.monotonic(), lock.token, lock._held.claim.lease
            until = began + rng.random() * _HOLD_SECONDS
            if rng.random() < 0.2:
                # As if it was killed: nothing is renewed, and the lock ends by itself.
                lock._held.keeper._keeping.end()
                until = lease.good_until
            while time.monotonic() < until and not lock.lost.wait(0.01):
                pass
            self.holds.append(Hold(began, min(time.monotonic(), lease.good_until), token))


def check_holds(holds: Iterable[Hold]) -> int:
    """Check that one client at a time held the lock, with a greater token each time; count them.

    Raises:
        Violation: Two held it, or a token was not greater than that before.
    """
    ordered = sorted(holds)
    for before, after in pairwise(ordered):
        if after.began < before.ended or after.token <= before.token:
            raise Violation("lock", f"{before} and {after}: two clients held the lock")
    return len(ordered)
