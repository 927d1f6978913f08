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
from operator import call
from types import FrameType
from typing import TYPE_CHECKING, Any, Self

from raftwire._locks._keeper import BlockingClient, Keeper
from raftwire._locks._lease import RENEWALS, LeaseClock
from raftwire._locks._lock_base import BaseLock, Turn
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
        if (turn := self._acquire(self._wait_seconds(True, None))) is None:
            raise self._busy()
        self._block_frame = sys._getframe(1)
        self._blocks.append(turn)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Release the lock.

        Raises:
            LockLost: The lock was lost, and the block raised no exception of its own.
        """
        if (turn := self._end_block(threading.current_thread())) is None:
            return
        self._release(turn)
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
        return self._acquire(seconds) is not None

    def _check_not_reentered(self) -> None:
        # The thread does not tell: in a pool, it may have left a block suspended in a generator,
        # which another thread will end.
        frame: FrameType | None = sys._getframe() if self._open_block() else None
        while frame is not None:
            if frame is self._block_frame:
                raise self._reentered()
            frame = frame.f_back

    def _acquire(self, seconds: float | None) -> Turn[Keeper] | None:
        client, acquired = self._client, False
        claim = self._new_claim(client.timeout)
        keeper = Keeper(client, claim, f"lock {self.name}", self.lost, self._on_lost)
        turn = Turn(threading.current_thread(), seconds, claim, keeper, call)
        turn.waits.attach(client._waits)
        try:
            if client._perform(self._wait_for(turn), turn.queued):
                self.lost.clear()
                if client._perform(turn.acquire(reached=client.last is not None), turn.waits):
                    self._held = turn
                    keeper.start()
                    acquired = True
        finally:
            turn.waits.detach()
            if not acquired:
                self._end_hold(turn)
                try:
                    keeper.finish(claim.withdraw())
                finally:
                    self._give_up(turn)
        return turn if acquired else None

    def release(self) -> None:
        """Release the lock, from any thread. If the cluster does not answer, the lease expires.

        Raises:
            LockLost: The lock was lost before.
            RuntimeError: The lock is not acquired, or this thread has just failed to acquire it
                while another one had this object.
        """
        turn = self._to_release(threading.current_thread())
        self._release(turn)
        if turn.keeper.reason:
            raise LockLost(self.name, turn.keeper.reason)

    def _release(self, turn: Turn[Keeper]) -> None:
        if self._end_hold(turn):
            self._block_frame = None
            try:
                turn.keeper.release()
            finally:
                self._leave(turn)
            turn.keeper.join()  # Last, because `on_lost` may wait for a turn of its own.


def __getattr__(name: str) -> Any:
    """Load ``AsyncLock``, and with it asyncio, only when it is asked for."""
    if name != "AsyncLock":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from raftwire.async_lock import AsyncLock

    return AsyncLock
