"""Locks and elections on the key-value store: one holder at a time, in the order of asking.

The holder is the client whose key under the lock's name was created first. Each key has a lease,
which its client renews; when the client dies, the lease ends, and the next one holds the lock. The
revision that created the key is the fencing token: later holders have greater ones. A resource that
refuses smaller tokens than it has seen is safe even from a holder that was stopped, and continues
after its lease has ended.
"""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, suppress
from time import monotonic
from typing import Final, Self

from raftwire import admin, kv
from raftwire._attempts import GRACE_S
from raftwire.errors import AdminError, Code
from raftwire.kv import KvCompare
from raftwire.kv_methods import AsyncKv, write

RENEWALS: Final = 3
"""Attempts to renew a lease within its time."""


class LockLost(Exception):
    """The lock is held no longer, or may not be: its lease was not renewed in time."""

    def __init__(self, name: str) -> None:
        super().__init__(
            f"the lock {name!r} was lost: its lease could not be renewed in time; another client"
            " may hold it now"
        )


def take(use: threading.Lock, name: str) -> None:
    """Refuse a second ``with`` on a lock object that is in use: each would end the other."""
    if not use.acquire(blocking=False):
        raise RuntimeError(
            f"this object is in use for the lock {name!r} already; every `with` needs its own:"
            f" client.lock({name!r})"
        )


class Lease:
    """Until when a lease is sure to last, by this client's clock.

    The node counts its time from when a renewal arrives, so it ends later than this.
    """

    def __init__(self, ttl: int) -> None:
        self.ttl = ttl
        self.id = 0
        self.good_until = monotonic() + ttl

    @property
    def left(self) -> float:
        """Seconds that it surely lasts."""
        return self.good_until - monotonic()

    @property
    def pause(self) -> float:
        """Seconds until the next renewal: few if the last one failed, none if it may have ended."""
        due = self.left - self.ttl * (1 - 1 / RENEWALS)
        return max(0.0, min(max(due, self.ttl / 30), self.left))

    @property
    def patience(self) -> float:
        """Seconds that a renewal may take now; a call may take `GRACE_S` longer. 0: too late."""
        return max(0.0, min(self.ttl / RENEWALS, self.left) - GRACE_S)


class AsyncLock:
    """A lock that one client at a time holds, as an asynchronous context manager.

        async with client.lock("nightly-report", ttl=10) as lock:
            await write_report(fencing_token=lock.token)

    A task renews the lease. When that fails for ``ttl`` seconds, the lock is lost: the block is
    cancelled, and raises `LockLost`.

    Args:
        store: The key-value commands of a client.
        name: Of the lock. Its keys in the store begin with it.
        value: What others see of the holder.
        ttl: Seconds after which another client gets the lock if this one dies; at least 1.
        timeout: How long to wait for another client, seconds; None: without limit.

    Attributes:
        token: The fencing token: greater than that of every holder before. 0: not held.
        lost: Whether the lock is lost.
    """

    def __init__(
        self, store: AsyncKv, name: str, value: bytes | str, *, ttl: int, timeout: float | None
    ) -> None:
        self.name = name
        self.token = 0
        self.lost = False
        self._use = threading.Lock()
        self._kv = store
        self._value = value
        self._ttl = ttl
        self._timeout = timeout

    async def __aenter__(self) -> Self:
        """Wait for the lock.

        Raises:
            TimeoutError: It was not free within ``timeout``.
            LockLost: Its lease ended while it waited.
            AdminError: The cluster does not answer.
        """
        task = asyncio.current_task()
        assert task is not None
        take(self._use, self.name)
        self._holder, self._cancelling = task, task.cancelling()
        self._lease, self.lost = Lease(self._ttl), False
        try:
            self._lease.id = await self._kv.grant(self._ttl)
        except BaseException:
            self._use.release()
            raise
        self._renewer = asyncio.create_task(self._renew(), name=f"lock {self.name}")
        try:
            self.token = await self._acquire()
        except BaseException as error:
            await self._release()
            self._raise_lost(error)
            raise
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Release the lock.

        Raises:
            LockLost: It was lost, and the block was cancelled therefore.
        """
        try:
            await self._release()
        except asyncio.CancelledError as late:
            if not self.lost:
                raise
            error = error or late
        self._raise_lost(error)

    def _raise_lost(self, error: BaseException | None) -> None:
        if not self.lost:
            return
        # As asyncio.timeout does: the cancellation was this lock's own.
        cancelled = self._holder.uncancel() <= self._cancelling
        if error is None or (cancelled and isinstance(error, asyncio.CancelledError)):
            raise LockLost(self.name) from error

    async def _release(self) -> None:
        self.token = 0
        self._renewer.cancel()
        try:
            await asyncio.wait({self._renewer})
        finally:
            self._use.release()
            await asyncio.shield(self._revoke(self._lease))

    async def _revoke(self, lease: Lease) -> None:
        with suppress(AdminError):  # If the cluster does not answer, the lease ends by itself.
            await self._kv.revoke(lease.id, timeout=max(0.1, min(lease.left, 5.0)))

    async def _acquire(self) -> int:
        end = None if self._timeout is None else asyncio.get_running_loop().time() + self._timeout
        key = f"{self.name}/{self._lease.id:x}"
        claim = [kv.put(key, self._value, lease=self._lease.id), kv.look(key)]
        absent = KvCompare(key=key.encode(), version=0)
        command = kv.txn([absent], claim, [kv.look(key)])
        mine = kv.current(await self._kv.call(write(command, admin.new_key())))
        while True:
            pairs = self._kv.range(self.name + "/")
            claims = kv.lock_claims([pair async for pair in pairs], self.name)
            if mine not in claims:
                raise LockLost(self.name)
            place = claims.index(mine)
            if not place:
                return mine.create_revision
            try:
                async with asyncio.timeout_at(end):
                    # If all clients waited for the holder, all would be woken whenever one ends.
                    await self._wait(claims[place - 1].key, pairs.revision + 1)
            except TimeoutError:
                raise TimeoutError(f"the lock {self.name!r} is held by another client") from None

    async def _wait(self, key: bytes, revision: int) -> None:
        """Wait until a key is deleted, from a revision on."""
        changes = self._kv.watch(key, start_revision=revision)
        try:
            async for change in changes:
                if change.type == kv.KvWatchEvent.DELETE:
                    return
        except AdminError as error:
            if error.code is not Code.COMPACTED:
                raise
        finally:
            await changes.aclose()

    async def _renew(self) -> None:
        lease = self._lease
        while lease.left > 0:
            await asyncio.sleep(lease.pause)
            if (patience := lease.patience) > 0:
                asked_at = monotonic()
                with suppress(AdminError):
                    times = await self._kv.renew(lease.id, timeout=patience)
                    lease.good_until = asked_at + lease.ttl if times[lease.id] else 0.0
        self.lost = True
        self._holder.cancel()


class Lock:
    """The same for programs without an event loop: a thread holds an `AsyncLock`.

        with client.lock("nightly-report", ttl=10) as lock:
            write_report(fencing_token=lock.token)

    When the lock is lost, ``lost`` is set, ``on_lost`` is called in that thread, and the ``with``
    block raises `LockLost` at its end.

    Args:
        client: Is closed when the lock is released.
        held: Its lock.
        on_lost: Called once if the lock is lost.

    Attributes:
        token: As `AsyncLock`.
        lost: Set when the lock is lost.
    """

    def __init__(
        self,
        client: AbstractAsyncContextManager[object],
        held: AsyncLock,
        on_lost: Callable[[], object] | None,
    ) -> None:
        self.token = 0
        self.lost = threading.Event()
        self._use = threading.Lock()
        self._client = client
        self._held = held
        self._on_lost = on_lost

    def __enter__(self) -> Self:
        """Wait for the lock.

        Raises:
            TimeoutError: It was not free within ``timeout``.
            LockLost: Its lease ended while it waited.
            AdminError: The cluster does not answer.
        """
        take(self._use, self._held.name)
        self.lost.clear()
        self._token: Future[int] = Future()
        self._loop = asyncio.new_event_loop()
        self._holding = self._loop.create_task(self._hold())
        self._thread = threading.Thread(target=self._run, name="lock", daemon=True)
        self._thread.start()
        try:
            self.token = self._token.result()
        except BaseException:
            self._release()
            raise
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Release the lock.

        Raises:
            LockLost: It was lost before, and the block did not fail by itself.
        """
        self._release()
        if self.lost.is_set() and error is None:
            raise LockLost(self._held.name)

    def _release(self) -> None:
        # A lock that is lost ends by itself; to interrupt that would leave a task behind.
        self._loop.call_soon_threadsafe(lambda: self._held.lost or self._holding.cancel())
        self._thread.join()
        self._loop.close()
        self.token = 0
        self._use.release()

    def _run(self) -> None:
        # Only the main thread runs handlers of signals: it must be the one that is interrupted.
        own = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        self._unmasked = signal.pthread_sigmask(signal.SIG_BLOCK, own)
        with suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._holding)

    async def _hold(self) -> None:
        """Get the lock, and hold it until this task is cancelled."""
        try:
            async with self._client, self._held:
                self._token.set_result(self._held.token)
                try:
                    await asyncio.Event().wait()
                finally:
                    if self._held.lost:
                        self.lost.set()
                        # Processes inherit it.
                        signal.pthread_sigmask(signal.SIG_SETMASK, self._unmasked)
                        if self._on_lost is not None:
                            self._on_lost()
        except Exception as error:
            if not self._token.done():
                self._token.set_exception(error)
            elif not isinstance(error, LockLost):
                raise
