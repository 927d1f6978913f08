"""The state that the blocking and the asyncio lease share."""

from __future__ import annotations

from typing import Generic, TypeVar

from raftwire._locks._keeper import BaseKeeper
from raftwire._locks._lease import checked_ttl
from raftwire.errors import LeaseLost

K = TypeVar("K", bound=BaseKeeper)


class BaseLease(Generic[K]):
    """The state of a lease object; see ``raftwire.Lease``."""

    def __init__(self, ttl: float, timeout: float | None) -> None:
        self.ttl = checked_ttl(ttl)
        self._timeout = timeout
        # The keeper of the latest grant; it stays after the revocation.
        self._keeper: K | None = None
        # The keeper of a grant that is in progress.
        self._granting: K | None = None

    @property
    def id(self) -> int:
        """The id of the lease; raises RuntimeError before it is granted."""
        # It is never 0, with which a put would store a key that stays for ever.
        return self._granted().tenure.lease.id

    def __index__(self) -> int:
        return self.id

    @property
    def remaining(self) -> float:
        """Seconds for which the lease is sure to last, unless it is revoked; 0: it is not held."""
        keeper = self._keeper
        return keeper.remaining if keeper else 0.0

    def _granted(self) -> K:
        if self._keeper is None:
            raise RuntimeError("the lease is not granted yet: use it in `with`, or call grant()")
        return self._keeper

    def _begin_grant(self, keeper: K) -> None:
        # In a forked child the object holds nothing: that lease is the parent's.
        others = (each for each in (self._granting, self._keeper) if each and not each.is_inherited)
        if any(other.is_wanted() and not other.ended for other in others):
            raise RuntimeError(
                "this object has a lease already: revoke that first, or make another object with"
                " client.lease()"
            )
        self._granting = keeper

    @staticmethod
    def _loss(keeper: K) -> LeaseLost:
        return LeaseLost(keeper.tenure.lease.id, keeper.reason)
