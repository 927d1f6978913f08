"""The lock protocol, as steps that both clients run. Sans-I/O.

A client that wants the lock NAME puts a *claim*: the key ``NAME/<lease in hex>`` with that lease.
The claim that was created first holds the lock, and its create revision is the fencing token.
The holder watches its own claim. A waiter watches its *predecessor*, the claim just before its
own, so a release wakes only one client. Both renew their leases between watches.

Taking and releasing a lock costs two replication rounds: one for the grant together with the claim,
and one for the revocation. Reading the queue needs no round; see `Claim._read_queue`.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from os import getpid
from typing import Final

from raftwire import admin, kv
from raftwire._kv_calls import read, write
from raftwire._locks import _clock
from raftwire._locks._lease import RETRY_S, Tenure
from raftwire._transport._attempts import TRY_ANOTHER_MEMBER, after_unknown, is_closed
from raftwire.admin import Call, Pause, Poll, Steps
from raftwire.errors import AdminError, Code, Outcome
from raftwire.kv import Fence, KeyValue, KvCompare, KvQueryResult, KvResult, KvWatchEvents

_REQUEST_MIN_S: Final = 1.0
"""A request of ``acquire`` gets this time even if less is left of its timeout."""

_WATCH_DELAY_S: Final = 0.02
"""A holder starts its watch after this delay, so that a briefly held lock needs none."""

_RESTARTS_MAX: Final = 2
"""How often a claim that vanishes is put again although the timeout has passed."""

_NOT_SENT: Final = (Code.CANCELLED, Code.UNSUPPORTED_VERSION)
"""With the outcome NOT_APPLIED, these errors mean that the request did not reach the log."""


class Claim(Tenure):
    """One client's claim to a lock: waiting for it, holding it and releasing it.

    Args:
        name, value, ttl: As ``raftwire.Lock``.
        request_timeout: The client's timeout, seconds.
        renewals: Renewals per TTL.
    """

    GONE = "its key was deleted, or its lease has ended"
    NOT_RENEWED = "its lease could not be renewed in time"

    def __init__(
        self, name: str, value: bytes | str, ttl: int, request_timeout: float, renewals: int
    ) -> None:
        super().__init__(ttl, renewals)
        self.name = name
        #: The create revision of the key; 0 while there is none.
        self.token = 0
        #: Another client was seen to hold the lock.
        self.waited = False
        #: This claim was seen to be the first of the queue.
        self.acquired = False
        #: Why the latest check of the queue has failed; None if it has not.
        self.outage: AdminError | None = None
        self._value = value
        self._request_timeout = request_timeout
        self._restarts = 0
        self._predecessor: KeyValue | None = None
        # The revision of the latest known change to the queue; 0: it may have changed since.
        self._changed_at = 0
        # The holder's watch begins after this revision; 0: the key must be read first.
        self._revision = 0
        self._deadline = inf
        self._requests_deadline = inf
        self._pid = getpid()

    @property
    def key(self) -> bytes:
        return kv.claim_key(self.name, self.lease.id)

    @property
    def fence(self) -> Fence:
        return Fence(self.key, self.token)

    # ---- waiting ---------------------------------------------------------------------------------

    def acquire(self, timeout: float | None, *, reached: bool) -> Steps[bool]:
        """Wait for the lock, through outages of any length; return False at the timeout.

        Args:
            timeout: Seconds; None: without limit; 0: only if it is free.
            reached: The client has had a response before. Until it has, an endpoint that stays
                unreachable for the timeout of a request is more likely wrong than restarting, and
                ends a wait without limit.
        """
        reached = reached or timeout is not None
        self._deadline = inf if timeout is None else _clock.now() + timeout
        self._requests_deadline = self._deadline if timeout else inf
        unknown = False  # Whether the claim was put.
        # Under gevent a forked child has the waiter too, and both would hold with one token.
        while self._pid == getpid():
            try:
                if (yield from self._advance()) and self._pid == getpid():
                    return True
            except AdminError as error:
                self.outage = error
                reached = reached or self._grant is not None or not _is_unreachable(error)
                if not (reached and _is_transient(error)):
                    raise
                if self._deadline == inf and is_closed(error):
                    raise
                unknown = not self.token and (unknown or error.outcome is Outcome.UNKNOWN)
                if (left := self._time_left()) > 0:
                    yield Pause(min(RETRY_S, left))
                if self._time_left() <= 0 and not self.waited:
                    # Reporting the lock as held would be a guess.
                    raise (after_unknown(error) if unknown else error) from None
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
        raise self.inherited()

    def require_cluster(self, *, is_late: bool) -> Steps[None]:
        """Raise the cause if the queue cannot be read; ``is_late``: a timeout has passed."""
        yield from holder(self.name, min(self._request_timeout, _REQUEST_MIN_S if is_late else inf))

    def inherited(self) -> AdminError:
        """Return the error that ends a parent's wait in its child."""
        return AdminError(
            Code.CANCELLED,
            f"the wait for the lock {self.name!r} began before a fork, and belongs to the parent",
            hint="acquire the lock again if this process needs it too",
        )

    def _time_left(self) -> float:
        return self._deadline - _clock.now()

    def _timeout(self) -> float:
        """Return the timeout for one request of a waiter."""
        left = self._requests_deadline - _clock.now()
        return min(self._request_timeout, max(left, _REQUEST_MIN_S))

    def _advance(self) -> Steps[bool]:
        """Check the queue once, and wait for it to change; return whether the lock is held."""
        queued = yield from (self._renew_if_due(self._timeout()) if self.token else self._enqueue())
        revision = (yield from self._find_predecessor()) if queued else 0
        # Those requests may have taken long, and a new holder should have most of its lease.
        if not (revision and (yield from self._renew_if_due(self._timeout()))):
            self._start_again()
            return False
        self.outage = None
        if self._predecessor is None:
            if self.lease.left <= 0:
                raise self._too_slow()
            self._revision, self.acquired = revision, True
            return True
        self.waited = True
        if self._time_left() > 0:
            changes = yield _changes(
                self._predecessor.key, revision, lambda: min(self.lease.due_in, self._time_left())
            )
            self._changed_at = changes.revision if changes else 0
        return False

    def _start_again(self) -> None:
        """Queue again at the end, because the lease or the key is gone."""
        self._grant, self.token, self._predecessor = None, 0, None
        self._restarts += 1

    def _enqueue(self) -> Steps[bool]:
        """Grant the lease and put the claim in one round; False if the lease has expired."""
        first = self._grant is None
        grant = self._grant = self._grant or self._new_grant()
        try:
            result = yield self._put_claim()._replace(preceded_by=grant.request)
        except AdminError as error:
            if error.code != Code.REFUSED:
                unavailable = _is_transient(error) or error.code in _NOT_SENT
                if first and unavailable and error.outcome is Outcome.NOT_APPLIED:
                    self._grant = None  # There is no claim, so `withdraw` need not wait.
                raise
            # The grant may have failed or come second. Sent alone, each reports its own error.
            yield grant._replace(timeout=self._timeout())
            try:
                result = yield self._put_claim()
            except AdminError as again:
                if again.code != Code.REFUSED or (yield from self._renew(self._timeout())):
                    raise
                return False
        mine = kv.current(result)
        assert mine is not None
        self.token, self._changed_at = mine.create_revision, result.revision
        return True

    def _put_claim(self) -> Call[KvResult]:
        """Return the call that puts the key, unless an earlier attempt has, and reads it."""
        key = self.key
        look = kv.look(key)
        put = kv.put(key, self._value, lease=self.lease.id)
        command = kv.txn([KvCompare(key=key, version=0)], [put, look], [look])
        return write(command, admin.new_key(), self._timeout())

    def _find_predecessor(self) -> Steps[int]:
        """Update `_predecessor`; return the revision that was read, or 0 if the claim is gone."""
        changed_at, self._changed_at = self._changed_at, 0
        if self._predecessor is not None and not changed_at:
            found: KvQueryResult = yield read(
                kv.get(self._predecessor.key), timeout=self._timeout()
            )
            if _has(found, self._predecessor):
                return found.revision
        while True:
            found = yield from self._read_queue(changed_at)
            if not found.kvs or (found.kvs[0].key, found.kvs[0].create_revision) != self.fence:
                return 0
            if len(found.kvs) > 1 or not found.more:
                self._predecessor = found.kvs[1] if len(found.kvs) > 1 else None
                return found.revision
            # There is a predecessor, but the values of both claims do not fit into one page.
            found = yield from _claims(self.name, self.token - 1, 1, self._timeout())
            if found.kvs:
                self._predecessor = found.kvs[0]
                return found.revision
            changed_at = found.revision  # It has just ended, and so may this claim have.

    def _read_queue(self, changed_at: int) -> Steps[KvQueryResult]:
        """Return this claim and its predecessor, at revision ``changed_at`` or later.

        That revision is no older than the claim, so any state that includes it was current at some
        moment of this ``acquire``, which is all that a linearizable read would guarantee. A node
        that has applied it can therefore answer without asking a quorum.
        """
        if changed_at:
            query = kv.claims(self.name, up_to=self.token, descending=True, limit=2)
            local = read(query, "stale", self._timeout())._replace(prefers_leader=True)
            try:
                found: KvQueryResult = yield local
            except AdminError as error:
                if error.code != Code.REFUSED:
                    raise
            else:
                if found.revision >= changed_at:
                    return found
        return (yield from _claims(self.name, self.token, 2, self._timeout()))

    # ---- holding ---------------------------------------------------------------------------------

    def keep(self, is_wanted: Callable[[], bool]) -> Steps[str]:
        """Renew the lease and watch the key; return why the lock is lost."""
        yield Pause(_WATCH_DELAY_S)
        return (yield from super().keep(is_wanted))

    def _hold(self, timeout: float) -> Steps[bool]:
        """Watch the key until the next renewal is due; False if it is gone."""
        lease = self.lease
        revision, self._revision = self._revision, 0
        if not revision:
            found = yield read(kv.get(self.key), timeout=timeout)
            if not _has(found, KeyValue(create_revision=self.token, lease=lease.id)):
                return False
            revision = found.revision
        changes = yield _changes(self.key, revision, lambda: lease.due_in)
        # This also detects a delete, whose event has no lease.
        return changes is None or all(event.kv.lease == lease.id for event in changes.events)

    def proclaim(self, value: bytes | str, timeout: float | None) -> Steps[None]:
        """Change the value of the holder's key; raise LockLost if that is gone."""
        yield write(kv.put(self.key, value), admin.new_key(), timeout, fence=self.fence)

    def _revoke(self, timeout: float) -> Steps[bool]:
        """Revoke the lease; return whether the key was still there."""
        revoke = write(kv.lease_revoke(self.lease.id), admin.new_key(), timeout)
        if self._grant is not None and not self.token:
            # The grant and the claim may still be in flight. Once the grant's idempotency key is
            # used up here, they cannot create a claim after the revocation.
            revoke = revoke._replace(preceded_by=self._grant.request)
        result: KvResult = yield revoke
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
    """Return whether an error is temporary: a restart, an election, overload, a lagging watch."""
    if error.code == Code.QUOTA:
        return False  # It needs an operator, so it must be reported.
    if error.code == Code.SHUTTING_DOWN:
        return error.retryable  # Not if the node is that of the process before a fork.
    return error.retryable or error.code in TRY_ANOTHER_MEMBER or error.code == Code.COMPACTED


# ---- reading the queue ---------------------------------------------------------------------------


def holder(name: str, timeout: float | None) -> Steps[KeyValue | None]:
    """Return the claim that holds a lock."""
    found = yield from _claims(name, 0, 1, timeout)
    return found.kvs[0] if found.kvs else None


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
