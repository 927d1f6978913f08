"""Granting, renewing and revoking a lease, as steps that both clients run. Sans-I/O."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftwire import admin, kv
from raftwire._kv_calls import write
from raftwire._kv_delete import revoke_any_size
from raftwire._locks import _clock
from raftwire._transport._attempts import GRACE_S, POLL_STEP_S
from raftwire.admin import Call, Pause, Steps
from raftwire.errors import AdminError, Code, LocalError
from raftwire.kv import KvResult
from raftwire.kv_methods import new_lease_id, whole_seconds

RENEWALS: Final = 3
"""Renewals per TTL."""

RETRY_S: Final = 0.2
"""Pause after a request has failed despite the client's own retries."""

_RENEWAL_FIRST_S: Final = 1.5
"""Timeout of a renewal before another node is tried; it doubles with each consecutive timeout."""

_GRANTS_MAX: Final = 2
"""One outage can delay the answer to a grant until its lease has expired; another is then made."""

_RELEASE_S: Final = 5.0

_WITHDRAW_S: Final = 1.0
"""Timeout of the revocation after a failure or an interrupt, which it must not delay for long."""


def checked_ttl(ttl: float) -> int:
    """Return a TTL in whole seconds; raise LocalError unless it is a positive number."""
    if not (seconds := whole_seconds(ttl)):
        raise LocalError("a ttl is more than 0 seconds, not 0")
    return seconds


class LeaseClock:
    """The time until which a lease is sure to last, by this client's clock.

    The client counts from before it sends a renewal and the node from when it arrives, so the lease
    never expires earlier.
    """

    def __init__(self, ttl: int, renewals: int = RENEWALS) -> None:
        self.ttl = ttl
        self.id = 0
        self.good_until = _clock.now() + ttl
        self._renewals = renewals

    @property
    def left(self) -> float:
        """Seconds for which the lease is sure to last."""
        return self.good_until - _clock.now()

    @property
    def due_in(self) -> float:
        """Seconds until the next renewal; negative if it is overdue."""
        return self.left - self.ttl * (1 - 1 / self._renewals)

    @property
    def pause(self) -> float:
        """Seconds until the next attempt to renew: short after a failure, 0 once it has expired."""
        return max(0.0, min(max(self.due_in, min(self.ttl / 30, RETRY_S)), self.left))

    @property
    def patience(self) -> float:
        """The longest timeout of a request that still ends within the lease; 0: too late."""
        return max(0.0, self.left - GRACE_S)


class Tenure:
    """A lease from its grant to its revocation. The claim to a lock extends it.

    Args:
        ttl: Seconds.
        renewals: Renewals per TTL.
    """

    #: The two reasons of a loss, as they are told to the holder.
    GONE = "it was revoked, or has expired"
    NOT_RENEWED = "it could not be renewed in time"

    def __init__(self, ttl: int, renewals: int = RENEWALS) -> None:
        self.lease = LeaseClock(ttl, renewals)
        self._renewals = renewals
        # The request that grants the lease; None while there is nothing to withdraw.
        self._grant: Call[KvResult] | None = None

    def grant(self, timeout: float | None) -> Steps[None]:
        """Create the lease. If that fails it has no keys, and may be left to expire."""
        for _ in range(_GRANTS_MAX):
            grant = self._new_grant()
            yield grant._replace(timeout=timeout)
            # It may have waited for an election, and the holder should have most of its lease.
            if (yield from self._renew_if_due(timeout)) and self.lease.left > 0:
                self._grant = grant
                return
        raise self._too_slow()

    def _new_grant(self) -> Call[KvResult]:
        """Start the clock of a new lease, and return the call that grants it."""
        lease = self.lease = LeaseClock(self.lease.ttl, self._renewals)
        lease.id = new_lease_id()
        return write(kv.lease_grant(lease.id, lease.ttl), admin.new_key())

    def _too_slow(self) -> AdminError:
        return AdminError(
            Code.TIMEOUT,
            f"renewing the lease takes longer than its ttl of {self.lease.ttl} s",
            hint="use a longer ttl",
        )

    def _renew_if_due(self, timeout: float | None) -> Steps[bool]:
        """Renew the lease when it is time; False if it has ended."""
        return self.lease.due_in > 0 or (yield from self._renew(timeout))

    def _renew(self, timeout: float | None) -> Steps[bool]:
        """Renew the lease; False if it has ended."""
        lease, asked_at = self.lease, _clock.now()
        reply = yield admin.leases([lease.id], renew=True, timeout=timeout).for_machine("kv")
        if not any(each.left_ms for each in reply.leases):
            return False
        lease.good_until = asked_at + lease.ttl
        return True

    def keep(self, is_wanted: Callable[[], bool]) -> Steps[str]:
        """Renew the lease for as long as it is possible and wanted; return why it is lost."""
        lease, timeout = self.lease, _RENEWAL_FIRST_S
        while lease.left > 0 and is_wanted():
            try:
                if lease.patience <= 0:
                    yield Pause(lease.left)
                else:
                    step = self._hold if lease.due_in > 0 else self._renew
                    if not (yield from step(min(timeout, lease.patience))):
                        return self.GONE
                timeout = _RENEWAL_FIRST_S
            except AdminError as error:
                if error.code == Code.CANCELLED:
                    raise
                if error.code == Code.TIMEOUT:
                    timeout = min(2 * timeout, lease.ttl)
                yield Pause(min(lease.pause, RETRY_S))
        return self.NOT_RENEWED

    def _hold(self, timeout: float) -> Steps[bool]:
        """Wait, at most until the next renewal is due; False if a loss was seen meanwhile."""
        # In short steps, because a sleep does not count the time of a system suspend.
        yield Pause(min(self.lease.due_in, POLL_STEP_S))
        return True

    def release(self) -> Steps[bool]:
        """Revoke the lease, and with it its keys; return whether it was held until now."""
        left = self.lease.left
        try:
            held = yield from self._revoke(min(max(left, 0.1), _RELEASE_S))
        except AdminError as error:
            # If the cluster does not answer, the lease expires.
            held = left > 0 and error.code != Code.REFUSED
        self._grant = None
        return held

    def withdraw(self) -> Steps[None]:
        """Revoke the lease if it may still exist, however far its grant or release has come."""
        if self._grant is not None:
            with suppress(AdminError):  # The lease expires.
                yield from self._revoke(_WITHDRAW_S)
            self._grant = None

    def _revoke(self, timeout: float) -> Steps[bool]:
        yield from revoke_any_size(self.lease.id, timeout)
        return True
