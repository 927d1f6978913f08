"""The state that the blocking and the asyncio lock share."""

from __future__ import annotations

from math import isnan

from raftwire._locks._claim import RENEWALS, Claim
from raftwire.errors import LocalError, LockLost
from raftwire.kv import Fence
from raftwire.kv_methods import whole_seconds


class BaseLock:
    """The state of a lock object; see ``raftwire.Lock``."""

    def __init__(self, name: str, value: bytes | str, ttl: float, timeout: float | None) -> None:
        self.name = name
        self.ttl = whole_seconds(ttl)
        if not self.ttl:
            raise LocalError("a ttl is more than 0 seconds, not 0")
        #: The number of renewals per TTL.
        self.renewals = RENEWALS
        self._value = value
        self._timeout = timeout
        # Set while this object has acquired the lock and not released it.
        self._held: Claim | None = None
        self._reason = ""

    @property
    def token(self) -> int:
        """The fencing token: greater than that of every earlier holder. 0: not acquired."""
        return self._held.token if self._held else 0

    @property
    def fence(self) -> Fence:
        """The holder's key and token, for another process; raises LockLost if not acquired."""
        if self._held is None:
            raise LockLost(self.name, "it is not acquired, or was released")
        return self._held.fence

    @property
    def waited(self) -> bool:
        """Whether another client held the lock when this one asked for it."""
        return self._held is not None and self._held.waited

    @property
    def remaining(self) -> float:
        """Seconds for which no other client can get the lock, unless its key is deleted."""
        claim = self._held
        return 0.0 if claim is None or self._reason else max(0.0, claim.lease.left)

    def locked(self) -> bool:
        """Return whether this object holds the lock. ``client.holder()`` returns any holder."""
        return self.remaining > 0

    owned = locked

    def _wait_seconds(self, blocking: bool, timeout: float | None) -> float | None:
        """Return how long ``acquire`` waits."""
        if not isinstance(blocking, int):
            raise LocalError(f"write acquire(timeout={blocking!r}): blocking is True or False")
        if not blocking:
            return 0.0
        if timeout == -1:  # As in threading.
            return None
        timeout = self._timeout if timeout is None else timeout
        if timeout is not None and isnan(timeout):
            raise LocalError("a timeout is a number of seconds, not nan")
        return None if timeout is None else max(0.0, timeout)

    def _in_use(self) -> RuntimeError:
        return RuntimeError(
            f"this object is in use for the lock {self.name!r} already; every `with` or acquire()"
            f" at the same time needs its own: client.lock({self.name!r})"
        )

    def _not_acquired(self) -> RuntimeError:
        return RuntimeError(f"the lock {self.name!r} cannot be released: it is not acquired")

    def _busy(self) -> TimeoutError:
        return TimeoutError(f"the lock {self.name!r} is held by another client")
