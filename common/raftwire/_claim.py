"""The protocol of a lock, as steps that either client carries out. Sans-I/O.

A client that wants the lock NAME puts a *claim*: the key ``NAME/<lease in hex>`` with that lease.
The claim that was created first holds the lock, and its create revision is the fencing token.
Waiter and holder do the same in a loop: renew the lease, read one key, and watch that key until the
next renewal. A waiter's key is the claim before its own, so that a release wakes only one client.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf, isnan
from typing import Final

from raftwire import _clock, admin, kv
from raftwire._attempts import ELSEWHERE, GRACE_S
from raftwire._kv_calls import read, write
from raftwire.admin import Pause, Poll, Steps
from raftwire.errors import AdminError, Code, LocalError, LockLost
from raftwire.kv import Fence, KeyValue, KvCompare, KvQueryResult, KvResult, KvWatchEvents
from raftwire.kv_methods import new_lease_id, whole_seconds

RENEWALS: Final = 3
"""Renewals within the time of a lease."""

_RETRY_S: Final = 0.2
"""Pause after a failure that the client's own attempts did not mend."""

_REQUEST_MIN_S: Final = 1.0
"""A request of ``acquire`` gets this time even if less is left of its timeout."""

_RENEWAL_FIRST_S: Final = 1.5
"""Time for a renewal before it is tried elsewhere; it doubles with each failure in a row."""

_WATCH_DELAY_S: Final = 0.02
"""A lock that is released sooner is never watched, which saves a connection."""

_RELEASE_S: Final = 5.0

_RESTARTS_MAX: Final = 2
"""How often a claim that vanishes is put again although the time to wait is up."""

DELETED: Final = "its key was deleted, or its lease has ended"
NOT_RENEWED: Final = "its lease could not be renewed in time"


class Lease:
    """Until when a lease is sure to last, by this client's clock.

    The node counts its time from when a renewal arrives, so it ends later than this.
    """

    def __init__(self, ttl: int, renewals: int = RENEWALS) -> None:
        self.ttl = ttl
        self.id = 0
        self.good_until = _clock.now() + ttl
        self._renewals = renewals

    @property
    def left(self) -> float:
        """Seconds that it surely lasts."""
        return self.good_until - _clock.now()

    @property
    def due_in(self) -> float:
        """Seconds until the next renewal; negative if it is overdue."""
        return self.left - self.ttl * (1 - 1 / self._renewals)

    @property
    def pause(self) -> float:
        """Seconds until the next attempt: few if the last one failed, none if it may have ended."""
        return max(0.0, min(max(self.due_in, min(self.ttl / 30, _RETRY_S)), self.left))

    @property
    def patience(self) -> float:
        """Seconds that a request may take now; a call may take `GRACE_S` longer. 0: too late."""
        return max(0.0, self.left - GRACE_S)


class Claim:
    """One client's way to a lock and through its tenure.

    Args:
        name, value, ttl: As ``raftwire.Lock``.
        request_timeout: The client's timeout, seconds.
        renewals: How often the lease is renewed within its time.
    """

    def __init__(
        self, name: str, value: bytes | str, ttl: int, request_timeout: float, renewals: int
    ) -> None:
        self.name = name
        self.lease = Lease(ttl, renewals)
        #: The create revision of the key; 0 while there is none.
        self.token = 0
        #: Another client was seen to hold the lock.
        self.waited = False
        self._value = value
        self._request_timeout = request_timeout
        self._renewals = renewals
        self._granted = False
        self._restarts = 0
        self._ahead: KeyValue | None = None
        # The watch of the holder begins after this revision; 0: the key must be read first.
        self._revision = 0
        self._deadline = inf
        self._requests_by = inf

    @property
    def key(self) -> bytes:
        return kv.claim_key(self.name, self.lease.id)

    @property
    def fence(self) -> Fence:
        return Fence(self.key, self.token)

    # ---- waiting ---------------------------------------------------------------------------------

    def acquire(self, timeout: float | None, *, reached: bool) -> Steps[bool]:
        """Wait for the lock, through outages of any length; return False when the time is up.

        Args:
            timeout: Seconds; None: without limit; 0: only if it is free.
            reached: The client has had an answer before. Until it has, an endpoint that cannot be
                connected to is more likely wrong than restarting, and ends the wait.
        """
        self._deadline = inf if timeout is None else _clock.now() + timeout
        self._requests_by = self._deadline if timeout else inf
        while True:
            try:
                if (yield from self._advance()):
                    return True
            except AdminError as error:
                reached = reached or self._granted or not _is_unreachable(error)
                if not (reached and _is_transient(error)):
                    raise
                if self._time_left() <= 0 and not self.waited:
                    raise  # To say that the lock is held would be a guess.
                yield Pause(min(_RETRY_S, self._time_left()))
            if self._time_left() > 0:
                continue
            if self.waited:
                return False
            if self._restarts > _RESTARTS_MAX:
                raise AdminError(
                    Code.TIMEOUT,
                    f"the claim to the lock {self.name!r} was deleted, or its lease ended, "
                    f"{self._restarts} times before the lock could be taken",
                    hint="use a longer ttl, and do not delete the keys below the lock's name",
                )

    def _time_left(self) -> float:
        return self._deadline - _clock.now()

    def _timeout(self) -> float:
        """Return the time for one request of a waiter."""
        return min(self._request_timeout, max(self._requests_by - _clock.now(), _REQUEST_MIN_S))

    def _advance(self) -> Steps[bool]:
        """Take the next steps towards the lock; return whether it is held."""
        if not self._granted:
            yield from self._grant()
        elif self.lease.due_in <= 0 and not (yield from self._renew(self._timeout())):
            self._start_again()
            return False
        if not self.token and not (yield from self._put_claim()):
            self._start_again()
            return False
        found = None
        if self._ahead is not None:
            found = yield read(kv.get(self._ahead.key), timeout=self._timeout())
        if found is None or not _has(found, self._ahead):
            found = yield from _claims_up_to(self.name, self.token, self._timeout())
            if not found.kvs or (found.kvs[0].key, found.kvs[0].create_revision) != self.fence:
                self._start_again()
                return False
            self._ahead = found.kvs[1] if len(found.kvs) > 1 else None
        if self._ahead is None:
            return (yield from self._begin_tenure(found.revision))
        self.waited = True
        if self._time_left() > 0:
            yield _changes(
                self._ahead.key, found.revision, lambda: min(self.lease.due_in, self._time_left())
            )
        return False

    def _begin_tenure(self, revision: int) -> Steps[bool]:
        """Make sure that the holder starts with most of its lease."""
        if self.lease.due_in <= 0:
            if not (yield from self._renew(self._timeout())):
                self._start_again()
                return False
            if self.lease.left <= 0:
                raise AdminError(
                    Code.TIMEOUT,
                    f"renewing the lease takes longer than its ttl of {self.lease.ttl} s",
                    hint="use a longer ttl",
                )
        self._revision = revision
        return True

    def _start_again(self) -> None:
        """Queue again at the end, because the lease or the key is gone."""
        self._granted, self.token, self._ahead = False, 0, None
        self._restarts += 1

    def _grant(self) -> Steps[None]:
        lease = self.lease = Lease(self.lease.ttl, self._renewals)
        lease.id = new_lease_id()
        yield write(kv.lease_grant(lease.id, lease.ttl), admin.new_key(), self._timeout())
        self._granted = True

    def _put_claim(self) -> Steps[bool]:
        """Put the key, unless an earlier attempt has; False if the lease has ended."""
        key = self.key
        put = [kv.put(key, self._value, lease=self.lease.id), kv.look(key)]
        command = kv.txn([KvCompare(key=key, version=0)], put, [kv.look(key)])
        try:
            mine = kv.current((yield write(command, admin.new_key(), self._timeout())))
        except AdminError as error:
            if error.code != Code.REFUSED or (yield from self._renew(self._timeout())):
                raise
            return False
        assert mine is not None
        self.token = mine.create_revision
        return True

    def _renew(self, timeout: float) -> Steps[bool]:
        """Renew the lease; False if it has ended."""
        lease, asked_at = self.lease, _clock.now()
        reply = yield admin.leases([lease.id], renew=True, timeout=timeout).for_machine("kv")
        if not any(each.left_ms for each in reply.leases):
            return False
        lease.good_until = asked_at + lease.ttl
        return True

    # ---- holding ---------------------------------------------------------------------------------

    def keep(self) -> Steps[str]:
        """Renew the lease and watch the key; return why the lock is lost."""
        lease, timeout = self.lease, _RENEWAL_FIRST_S
        yield Pause(_WATCH_DELAY_S)
        while lease.left > 0:
            try:
                if lease.patience <= 0:
                    yield Pause(lease.left)
                elif not (yield from self._hold(timeout)):
                    return DELETED
                timeout = _RENEWAL_FIRST_S
            except AdminError as error:
                if error.code == Code.CANCELLED:
                    raise
                if error.code == Code.TIMEOUT:
                    timeout = min(2 * timeout, lease.ttl)
                yield Pause(min(lease.pause, _RETRY_S))
        return NOT_RENEWED

    def _hold(self, timeout: float) -> Steps[bool]:
        """Hold the lock until the next renewal is due; False if it is gone."""
        lease = self.lease
        if lease.due_in <= 0:
            return (yield from self._renew(min(timeout, lease.patience)))
        revision, self._revision = self._revision, 0
        if not revision:
            found = yield read(kv.get(self.key), timeout=min(timeout, lease.patience))
            if not _has(found, KeyValue(create_revision=self.token, lease=lease.id)):
                return False
            revision = found.revision
        changes = yield _changes(self.key, revision, lambda: lease.due_in)
        # A deleted key has no lease either.
        return changes is None or all(event.kv.lease == lease.id for event in changes.events)

    def release(self) -> Steps[bool]:
        """Revoke the lease, and with it the key; return whether the lock was held until now."""
        lease, held = self.lease, self.lease.left > 0
        timeout = min(max(lease.left, 0.1), _RELEASE_S)
        return (yield from self._revoke(timeout, otherwise=held))

    def withdraw(self) -> Steps[None]:
        """Leave the queue."""
        if self._granted:
            yield from self._revoke(_REQUEST_MIN_S, otherwise=False)

    def _revoke(self, timeout: float, *, otherwise: bool) -> Steps[bool]:
        try:
            result: KvResult = yield write(kv.lease_revoke(self.lease.id), admin.new_key(), timeout)
        except AdminError as error:
            # If the cluster does not answer, the lease ends by itself.
            return otherwise and error.code != Code.REFUSED
        return result.deleted > 0


def _has(found: KvQueryResult, claim: KeyValue | None) -> bool:
    """Return whether the key that was read is still that claim."""
    return claim is not None and any(
        (pair.create_revision, pair.lease) == (claim.create_revision, claim.lease)
        for pair in found.kvs
    )


def _changes(key: bytes, after: int, left: Callable[[], float]) -> Poll:
    """Wait for changes of a key after a revision."""
    call = admin.watch(kv.watch(key, start_revision=after + 1), state_machine="kv")

    def wanted(changes: KvWatchEvents) -> bool:
        return bool(changes.events)

    return Poll(call.returning(lambda reply: kv.read_events(reply.data)), wanted, left)


def _is_unreachable(error: AdminError) -> bool:
    return "socket" in error.details or "sockets" in error.details


def _is_transient(error: AdminError) -> bool:
    """Return whether an error may pass: a restart, an election, an overload, a lagging watch."""
    if error.code == Code.QUOTA:
        return False  # It needs an operator, who should hear of it.
    return error.retryable or error.code in ELSEWHERE or error.code == Code.COMPACTED


# ---- reading the queue ---------------------------------------------------------------------------


def holder(name: str, timeout: float | None) -> Steps[KeyValue | None]:
    """Return the claim that holds a lock."""
    found = yield from _claims(name, 0, 1, timeout)
    return found.kvs[0] if found.kvs else None


def _claims_up_to(name: str, token: int, timeout: float) -> Steps[KvQueryResult]:
    """Return the claim that was created at a revision, and the one before it."""
    return _claims(name, token, 2, timeout)


def _claims(name: str, up_to: int, limit: int, timeout: float | None) -> Steps[KvQueryResult]:
    """Return the first claims of a lock; with ``up_to``, the last up to that revision."""
    descending = bool(up_to)
    try:
        query = kv.claims(name, up_to=up_to, descending=descending, limit=limit)
        found: KvQueryResult = yield read(query, timeout=timeout)
    except AdminError as error:
        if error.code != Code.REFUSED:
            raise
    else:
        return found
    # A daemon of protocol 1 has no index of claims: read all keys below the name.
    best: list[KeyValue] = []
    revision, after = 0, b""
    while True:
        query = kv.range_(name + "/", after=after, keys_only=descending)
        page: KvQueryResult = yield read(query, timeout=timeout)
        revision, after = revision or page.revision, page.next
        claims = kv.lock_claims([*best, *page.kvs], name)
        if descending:
            claims = [each for each in reversed(claims) if each.create_revision <= up_to]
        best = claims[:limit]
        if not page.more:
            return KvQueryResult(revision=revision, kvs=best)


# ---- what both locks share -----------------------------------------------------------------------


class BaseLock:
    """The state of a lock object; see ``raftwire.Lock``."""

    def __init__(self, name: str, value: bytes | str, ttl: float, timeout: float | None) -> None:
        self.name = name
        self.ttl = whole_seconds(ttl)
        if not self.ttl:
            raise LocalError("a ttl is more than 0 seconds, not 0")
        #: How often the lease is renewed within its time.
        self.renewals = RENEWALS
        self._value = value
        self._timeout = timeout
        # Set while this object has acquired the lock and not released it.
        self._held: Claim | None = None
        self._reason = ""

    @property
    def token(self) -> int:
        """The fencing token: greater than that of every holder before. 0: not acquired."""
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
        """Return whether this object holds the lock. ``client.holder()`` says who else does."""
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
