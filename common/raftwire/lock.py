"""Locks and elections on the key-value store: one holder at a time, first come, first served.

The holder is the client whose key under the lock's name was created first. Each key has a lease
that its client renews. When the client dies, the lease expires and the next client holds the lock.
The revision that created the key is the fencing token, so later holders have greater ones. A
resource that refuses lower tokens than it has seen is safe even from a holder that was suspended
and continues after its lease has expired.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from os import getpid
from typing import TYPE_CHECKING, Any, Protocol, Self, TypeVar

from raftwire._locks._claim import DELETED, RENEWALS, Claim, Lease
from raftwire._locks._lock_base import BaseLock
from raftwire._transport._waits import Waits
from raftwire.admin import Response, Steps
from raftwire.errors import LockLost

if TYPE_CHECKING:
    from raftwire.async_lock import AsyncLock

__all__ = ["RENEWALS", "AsyncLock", "Lease", "Lock", "LockLost"]

T = TypeVar("T")


class _Client(Protocol):
    """The part of ``raftwire.Client`` that a lock uses."""

    timeout: float
    last: Response | None
    _waits: Waits

    def _perform(self, work: Steps[T], waits: Waits) -> T: ...
    def _drop_all_idle(self) -> None: ...


class Lock(BaseLock):
    """A lock that one client at a time holds.

    Example::

        with client.lock("nightly-report", ttl=10) as lock:
            write_report(fencing_token=lock.token)

    While it is held, a thread renews its lease and watches its key. When the lock is lost, ``lost``
    is set and ``on_lost`` is called in that thread. The ``with`` block is not interrupted; it
    raises ``LockLost`` at its end.

    Args:
        client: The ``Client`` whose connections are used. ``Client.lock`` passes itself.
        name: The name of the lock. Its keys in the store begin with ``name/``.
        value: The value of the holder's key, which other clients can read.
        ttl: Seconds after which another client gets the lock if this one dies. A fraction is
            rounded up to whole seconds.
        timeout: Seconds to wait for the lock; None: no limit.
        on_lost: Called once if the lock is lost while it is held.
    """

    def __init__(
        self,
        client: _Client,
        name: str,
        value: bytes | str = b"",
        *,
        ttl: float = 10,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> None:
        super().__init__(name, value, ttl, timeout)
        #: A ``threading.Event``, set when the lock is lost.
        self.lost = threading.Event()
        self._client = client
        self._on_lost = on_lost
        self._use = threading.Lock()
        self._releasing = threading.Lock()
        self._waiting, self._keeping, self._client_waits = Waits(), Waits(), Waits()
        self._keeper: threading.Thread | None = None
        self._pid = 0

    def __enter__(self) -> Self:
        """Wait for the lock.

        Raises:
            TimeoutError: The lock was not free within ``timeout``.
            AdminError: As ``acquire``.
        """
        if not self.acquire():
            raise self._busy()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Release the lock.

        Raises:
            LockLost: The lock was lost, and the block raised no exception of its own.
        """
        self._release()
        if self._reason and error is None:
            raise LockLost(self.name, self._reason)

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Wait for the lock; return False if other clients hold it until the timeout.

        The wait outlasts restarts and elections. A waiter whose lease expires meanwhile queues
        again.

        Args:
            blocking: False: return at once if another client holds the lock.
            timeout: Seconds; None: the lock's ``timeout``.

        Raises:
            AdminError: CANCELLED: ``cancel()`` was called, or the client was closed. Other codes:
                the cluster refused the claim, was never reached, or did not answer before the
                timeout.
        """
        seconds, client = self._wait_seconds(blocking, timeout), self._client
        if not self._use.acquire(blocking=False):
            raise self._in_use()
        waits = self._waiting = Waits()
        self._client_waits = client._waits
        waits.attach(client._waits)
        claim = Claim(self.name, self._value, self.ttl, client.timeout, self.renewals)
        self._reason, self._pid, acquired = "", getpid(), False
        self.lost.clear()
        try:
            if client._perform(claim.acquire(seconds, reached=client.last is not None), waits):
                self._start_keeper(claim)
                acquired = True
        finally:
            waits.detach()
            if not acquired:
                self._keeping.end()
                self._held = None
                self._finish(claim.withdraw())
        return acquired

    def cancel(self) -> None:
        """End the wait of ``acquire`` from another thread or a signal handler."""
        self._waiting.end()

    def release(self) -> None:
        """Release the lock, from any thread. If the cluster does not answer, the lease expires.

        Raises:
            LockLost: The lock was lost before.
            RuntimeError: The lock is not acquired.
        """
        if not self._release():
            raise self._not_acquired()
        if self._reason:
            raise LockLost(self.name, self._reason)

    def _release(self) -> bool:
        with self._releasing:
            claim, keeper = self._held, self._keeper
            self._held = None
        if claim is None:
            return False
        if self._pid != getpid():
            self._use.release()  # A forked child leaves the lock to its parent.
            return True
        self._keeping.end()
        try:
            if keeper is not None and keeper is not threading.current_thread():
                keeper.join()
        finally:
            if not self._finish(claim.release()):
                self._reason = self._reason or DELETED
                self.lost.set()
        return True

    def _finish(self, steps: Steps[T]) -> T:
        """Revoke the lease, even if the client is closed meanwhile, and allow another acquire."""
        try:
            return self._client._perform(steps, Waits())
        finally:
            self._use.release()
            if self._client_waits.ended:
                self._client._drop_all_idle()

    def _start_keeper(self, claim: Claim) -> None:
        self._keeping = Waits()
        self._keeper = threading.Thread(
            target=self._keep,
            args=(claim, self._keeping, threading.get_native_id()),
            name=f"lock {self.name}",
            daemon=True,
        )
        self._held = claim
        self._keeper.start()

    def _keep(self, claim: Claim, waits: Waits, holder_thread: int) -> None:
        """Keep the lock until it is released or lost; notify the holder of any other end."""
        # Only the main thread runs signal handlers, so it must be the one that is interrupted.
        # A greenlet shares the signal mask of its thread, and must leave it alone.
        is_thread = threading.get_native_id() != holder_thread
        own = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP) if is_thread else ()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, own)
        try:
            reason = self._client._perform(claim.keep(), waits)
        except BaseException as error:
            reason = f"the thread that renews its lease failed with {error!r}"
        if waits.ended:
            return
        self._reason = reason
        self.lost.set()
        if is_thread:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)  # Child processes inherit it.
        if self._on_lost is not None:
            with suppress(LockLost):  # It may call release().
                self._on_lost()


def __getattr__(name: str) -> Any:
    """Load ``AsyncLock``, and with it asyncio, only when it is asked for."""
    if name != "AsyncLock":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from raftwire.async_lock import AsyncLock

    return AsyncLock
