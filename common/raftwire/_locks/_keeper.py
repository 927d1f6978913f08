"""Renews a lease in the background, for locks and leases of the blocking client."""

from __future__ import annotations

import _thread
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from math import inf
from os import getpid
from typing import Protocol, TypeVar

from raftwire._locks._lease import Tenure
from raftwire._locks._statement import Statement
from raftwire._transport._waits import Waits, in_node_thread, new_rlock, start_thread
from raftwire.admin import Response, Steps
from raftwire.errors import LeaseLost, LockLost

T = TypeVar("T")


class BlockingClient(Protocol):
    """The part of ``raftwire.Client`` that locks and leases use."""

    timeout: float
    last: Response | None
    _waits: Waits

    def _perform(self, work: Steps[T], waits: Waits) -> T: ...
    def _drop_all_idle(self) -> None: ...


class BaseKeeper:
    """The holder's view of a lease; the keeper of the asyncio client shares it."""

    def __init__(self, tenure: Tenure) -> None:
        self.tenure = tenure
        #: Why the lease was lost; empty if it was not.
        self.reason = ""
        #: The holder's ``with`` statement, until its exit method has run.
        self.statement: Statement | None = None
        #: The holder was interrupted. An ``except`` clause sets this first, without a call, so that
        #: the renewals stop even if a second interrupt prevents the rest.
        self.abandoned = False
        self._pid = getpid()
        self._once = threading.Lock()

    @property
    def remaining(self) -> float:
        """Seconds for which the lease is sure to last."""
        is_held = not self.reason and not self.ended and self.is_wanted()
        # A forked child would not learn of a release or a loss.
        return max(0.0, self.tenure.lease.left) if is_held and not self.is_inherited else 0.0

    def is_wanted(self) -> bool:
        """Return False if the holder has gone without releasing the lease."""
        return not self.abandoned

    @property
    def ended(self) -> bool:
        """Whether `end` was called."""
        return self._once.locked()

    def end(self) -> bool:
        """Return True to the first caller only, which must then call ``release``."""
        return self._once.acquire(blocking=False)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child, which leaves the lease to its parent."""
        return self._pid != getpid()


class Keeper(BaseKeeper):
    """Keeps a lease in a thread. At a loss it sets ``lost``, and calls ``on_lost`` there."""

    def __init__(
        self,
        client: BlockingClient,
        tenure: Tenure,
        name: str,
        lost: threading.Event,
        on_lost: Callable[[], object] | None,
    ) -> None:
        super().__init__(tenure)
        self._client, self._client_waits = client, client._waits
        self._lost, self._on_lost = lost, on_lost
        self._keeping = Waits(strict=True)
        # After `release` has begun, the thread must not set `lost`: the next holder shares it.
        self._reporting = new_rlock()
        self._thread = threading.Thread(
            target=self._keep, args=(threading.get_native_id(),), name=name, daemon=True
        )

    def is_wanted(self) -> bool:
        statement = self.statement
        return not self.abandoned and (statement is None or statement() is not None)

    def clear_loss(self) -> None:
        """Forget the loss of an earlier holder."""
        # Only if needed: an interrupt inside `clear` can leave the event's mutex locked.
        if self._lost.is_set():
            self._lost.clear()

    def start(self) -> None:
        start_thread(self._thread)

    def abandon(self) -> None:
        """Withdraw after an interrupt."""
        self.abandoned, self.statement = True, None
        self.withdraw()

    def withdraw(self) -> None:
        """Stop renewing and revoke the lease, from any state and as often as needed."""
        self.end()
        if not self.is_inherited:
            self.finish(self.tenure.withdraw())

    def release(self) -> None:
        """Stop renewing, and revoke the lease."""
        if self.is_inherited:
            return
        if in_node_thread():
            self.abandoned = True
            with suppress(RuntimeError):  # No thread can start; the lease will expire.
                _thread.start_new_thread(self.finish, (self.tenure.release(),))
        elif not self.finish(self.tenure.release()):
            self._lose(self.tenure.GONE)

    def finish(self, steps: Steps[T]) -> T:
        """Stop renewing and run the last steps, even if the client is closed meanwhile."""
        with self._reporting:
            self._keeping.end()
        try:
            return self._client._perform(steps, Waits())
        finally:
            if self._client_waits.ended:
                self._client._drop_all_idle()

    def join(self) -> None:
        """Wait for the thread, and so for ``on_lost``, unless that is the caller."""
        can_run = not (self.is_inherited or sys.is_finalizing() or in_node_thread())
        # A signal handler or another thread may release before the thread has started.
        if can_run and self._thread is not threading.current_thread() and self._thread.is_alive():
            self._thread.join()

    def _lose(self, reason: str) -> None:
        self.reason = self.reason or reason
        self._lost.set()

    def _is_to_renew(self) -> bool:
        # Under gevent the thread is a greenlet, and a forked child has it too.
        return self.is_wanted() and not self.is_inherited

    def _keep(self, holder_thread: int) -> None:
        """Keep the lease until it is released or lost; notify the holder of any other end."""
        # Only the main thread runs signal handlers, so it must be the one that is interrupted.
        # A greenlet shares the signal mask of its thread, and must leave it alone.
        is_thread = threading.get_native_id() != holder_thread
        own = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP) if is_thread else ()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, own)
        try:
            reason = self._client._perform(self.tenure.keep(self._is_to_renew), self._keeping)
        except BaseException as error:
            reason = f"the thread that renews the lease failed with {error!r}"
        if self.is_inherited:
            Waits().sleep(inf)  # A thread that ends in gevent's child prints a KeyError.
        if not self.is_wanted():
            return
        with self._reporting:
            if self._keeping.ended:
                return
            self._lose(reason)
        if is_thread:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)  # Child processes inherit it.
        if self._on_lost is not None:
            with suppress(LockLost, LeaseLost):  # It may call release() or revoke().
                self._on_lost()
