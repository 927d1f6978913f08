"""Locks and elections on the key-value store: one holder at a time, first come, first served.

The holder is the client whose key under the lock's name was created first. Each key has a lease
that its client renews. When the client dies, the lease expires and the next client holds the lock.
The revision that created the key is the fencing token, so later holders have greater ones. A
resource that refuses lower tokens than it has seen is safe even from a holder that was suspended
and continues after its lease has expired.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from functools import partial
from operator import call
from types import FrameType
from typing import TYPE_CHECKING, Any, Self

from raftwire._locks._keeper import BlockingClient, Keeper
from raftwire._locks._lease import RENEWALS, LeaseClock
from raftwire._locks._lock_base import BaseLock, Turn
from raftwire._locks._statement import at_end, watched
from raftwire.errors import LockLost

if TYPE_CHECKING:
    from raftwire.async_lock import AsyncLock

__all__ = ["RENEWALS", "AsyncLock", "Lease", "Lock", "LockLost"]

Lease = LeaseClock
"""The name under which earlier releases had this clock. It is not ``raftwire.Lease``."""


class Lock(BaseLock[Keeper]):
    """A lock that one client at a time holds.

    Example::

        with client.lock("nightly-report", ttl=10) as lock:
            write_report(fencing_token=lock.token)

    While it is held, a thread renews its lease and watches its key. When the lock is lost, ``lost``
    is set and ``on_lost`` is called in that thread. The ``with`` block is not interrupted; it
    raises ``LockLost`` at its end.

    Threads may share the object as they would a ``threading.Lock``: one holds it, and the others
    wait in the order of their calls. It is not reentrant.

    An exception from a signal handler, such as ``KeyboardInterrupt``, that arrives while the lock
    is acquired or released leaves it free.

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
        client: BlockingClient,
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
        # The frame that has the `with` statement of the latest block.
        self._block_frame: FrameType | None = None

    def __enter__(self) -> Self:
        """Wait for the lock.

        Raises:
            TimeoutError: The lock was not free within ``timeout``.
            AdminError: As ``acquire``.
        """
        self._check_not_reentered()
        turn = self._new_turn(self._wait_seconds(True, None))
        try:
            turn.keeper.statement = at_end(self, partial(self._abandon_block, turn))
            if self._acquire(turn):
                self._block_frame = sys._getframe(1)
                self._blocks.append(turn)
                return self
            turn.keeper.statement = None
        except BaseException:
            turn.keeper.abandoned = True
            self._abandon_block(turn)
            raise
        raise self._busy(turn)

    @watched
    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Release the lock.

        Raises:
            LockLost: The lock was lost, and the block raised no exception of its own.
        """
        turn = None
        try:
            if (turn := self._block_of(threading.current_thread())) is None:
                return
            turn.keeper.statement = None
            self._end_block(turn)
            self._release(turn)
        except BaseException:
            if turn := turn or self._block_of(threading.current_thread()):
                turn.keeper.abandoned = True
                self._abandon_block(turn)
            raise
        if turn.keeper.reason and error is None:
            raise LockLost(self.name, turn.keeper.reason)

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        """Wait for the lock; return False if others hold it until the timeout.

        The wait outlasts restarts and elections. A waiter whose lease expires meanwhile queues
        again.

        Args:
            blocking: False: return at once if another client or thread holds the lock.
            timeout: Seconds; None: the lock's ``timeout``.

        Raises:
            AdminError: CANCELLED: ``cancel()`` was called, or the client was closed. Other codes:
                the cluster refused the claim, was never reached, or did not answer before the
                timeout.
        """
        seconds = self._wait_seconds(blocking, timeout)
        if seconds is None:
            self._check_not_reentered()
        turn = self._new_turn(seconds)
        try:
            return self._acquire(turn)
        except BaseException:
            turn.keeper.abandoned = True
            self._abandon(turn)
            raise

    def proclaim(self, value: bytes | str, *, timeout: float | None = None) -> None:
        """Change the value that other clients see, until the release. The token stays the same.

        Raises:
            LockLost: The lock is not held; the value was not changed.
            AdminError: The cluster refused the value, or did not answer in time.
        """
        self._client._perform(self._held_claim().proclaim(value, timeout), self._client._waits)

    def _check_not_reentered(self) -> None:
        # The thread does not tell: in a pool, it may have left a block suspended in a generator,
        # which another thread will end.
        frame: FrameType | None = sys._getframe() if self._open_block() else None
        while frame is not None:
            if frame is self._block_frame:
                raise self._reentered()
            frame = frame.f_back

    def _new_turn(self, seconds: float | None) -> Turn[Keeper]:
        claim = self._new_claim(self._client.timeout)
        keeper = Keeper(self._client, claim, f"lock {self.name}", self.lost, self._on_lost)
        return Turn(threading.current_thread(), seconds, claim, keeper, call)

    def _acquire(self, turn: Turn[Keeper]) -> bool:
        """Wait for the lock; after any exception the caller must call `_abandon`."""
        client = self._client
        turn.waits.attach(client._waits)
        if client._perform(self._wait_for(turn), turn.queued):
            turn.keeper.clear_loss()
            if client._perform(turn.acquire(reached=client.last is not None), turn.waits):
                turn.waits.detach()
                self._held = turn
                turn.keeper.start()
                return True
        self._abandon(turn)
        return False

    def _abandon(self, turn: Turn[Keeper]) -> None:
        """End a turn at whatever point of acquiring or releasing it has stopped."""
        turn.waits.detach()
        self._end_hold(turn)
        try:
            turn.keeper.withdraw()
        finally:
            self._give_up(turn)

    def _abandon_block(self, turn: Turn[Keeper]) -> None:
        turn.keeper.abandoned, turn.keeper.statement = True, None
        if self._held is turn:
            self._block_frame = None
        self._end_block(turn)
        self._abandon(turn)

    def release(self) -> None:
        """Release the lock, from any thread. If the cluster does not answer, the lease expires.

        Raises:
            LockLost: The lock was lost before.
            RuntimeError: The lock is not acquired, or this thread has just failed to acquire it
                while another one had this object.
        """
        turn = self._held
        try:
            if may_release := self._may_release(turn, threading.current_thread()):
                assert turn is not None
                self._release(turn)
        except BaseException:
            if self._may_release(turn, threading.current_thread()):
                turn.keeper.abandoned = True
                self._abandon(turn)
            raise
        if turn is None or not may_release:
            raise self._not_releasable(turn, threading.current_thread())
        if turn.keeper.reason:
            raise LockLost(self.name, turn.keeper.reason)

    def _release(self, turn: Turn[Keeper]) -> None:
        if self._end_hold(turn):
            self._block_frame = None
            turn.keeper.release()
            self._leave(turn)
            turn.keeper.join()  # Last, because `on_lost` may wait for a turn of its own.


if not TYPE_CHECKING:  # A type checker would accept any name.

    def __getattr__(name: str) -> Any:
        """Load ``AsyncLock``, and with it asyncio, only when it is asked for."""
        if name != "AsyncLock":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from raftwire.async_lock import AsyncLock

        return AsyncLock
