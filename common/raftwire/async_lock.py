"""The lock of the asyncio client; see ``raftwire.lock``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from inspect import isawaitable
from typing import Any, Protocol, Self, TypeVar, cast

from raftwire._locks._claim import DELETED, Claim
from raftwire._locks._lock_base import BaseLock
from raftwire._transport._waits import Waits
from raftwire.admin import Response, Steps
from raftwire.errors import LockLost
from raftwire.kv_methods import AsyncKv

T = TypeVar("T")

_RUNNING: set[asyncio.Future[Any]] = set()
"""Keeps background tasks alive, because an event loop has only weak references to them."""


class _Client(Protocol):
    """The part of ``raftwire.AsyncClient`` that a lock uses."""

    timeout: float
    last: Response | None
    _waits: Waits

    def _perform(self, work: Steps[T], waits: Waits) -> Coroutine[Any, Any, T]: ...
    def _bind_to_loop(self) -> None: ...


def _in_background(awaitable: Any) -> asyncio.Future[Any]:
    task: asyncio.Future[Any] = asyncio.ensure_future(awaitable)
    _RUNNING.add(task)
    task.add_done_callback(_RUNNING.discard)
    return task


class AsyncLock(BaseLock):
    """A lock that one client at a time holds, for asyncio.

    Example::

        async with client.lock("nightly-report", ttl=10) as lock:
            await write_report(fencing_token=lock.token)

    While it is held, a task renews its lease and watches its key. When the lock is lost, an ``async
    with`` block is cancelled and raises ``LockLost``. After ``acquire()`` nothing is cancelled: use
    ``on_lost`` or ``locked()``. ``token``, ``fence`` and ``remaining`` are as for ``Lock``.

    Args:
        store: The ``kv`` of a client. ``AsyncClient.lock`` passes its own.
        name, value, ttl, timeout: As for ``raftwire.Lock``.
        on_lost: A function or coroutine function, called once if the lock is lost while it is held.

    Attributes:
        lost: Whether the lock is lost.
    """

    def __init__(
        self,
        store: AsyncKv,
        name: str,
        value: bytes | str = b"",
        *,
        ttl: float = 10,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> None:
        super().__init__(name, value, ttl, timeout)
        self.lost = False
        self._client = cast(_Client, store._client)
        self._on_lost = on_lost
        self._used = False
        self._waiting = Waits()
        self._keeper: asyncio.Task[str] | None = None
        # The task of the `async with` block, its pending cancellations at the start, and whether
        # this lock has added one.
        self._block: asyncio.Task[Any] | None = None
        self._cancelling = 0
        self._cancelled = False

    async def __aenter__(self) -> Self:
        """Wait for the lock.

        Raises:
            TimeoutError: The lock was not free within ``timeout``.
            AdminError: As ``acquire``.
        """
        if not await self.acquire():
            raise self._busy()
        task = self._block = asyncio.current_task()
        assert task is not None
        self._cancelling, self._cancelled = task.cancelling(), False
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Release the lock.

        Raises:
            LockLost: The lock was lost, and the block raised no exception of its own.
        """
        task, self._block = self._block, None
        # As asyncio.timeout does: distinguish this lock's cancellation from others.
        ours = self._cancelled and task is not None and task.uncancel() <= self._cancelling
        await self._release()
        if self.lost and (error is None or (ours and isinstance(error, asyncio.CancelledError))):
            raise LockLost(self.name, self._reason) from error

    async def acquire(
        self,
        blocking: bool = True,
        timeout: float | None = None,  # noqa: ASYNC109  (as in redis-py)
    ) -> bool:
        """Wait for the lock; see ``raftwire.Lock.acquire``."""
        seconds, client = self._wait_seconds(blocking, timeout), self._client
        if self._used:
            raise self._in_use()
        client._bind_to_loop()
        self._used, self.lost, self._reason = True, False, ""
        waits = self._waiting = Waits()
        waits.attach(client._waits)
        claim = Claim(self.name, self._value, self.ttl, client.timeout, self.renewals)
        try:
            reached = client.last is not None
            if await client._perform(claim.acquire(seconds, reached=reached), waits):
                self._held = claim
                keeping = client._perform(claim.keep(), Waits())
                self._keeper = asyncio.create_task(keeping, name=f"lock {self.name}")
                self._keeper.add_done_callback(self._keeper_ended)
                return True
        except GeneratorExit:
            raise  # The event loop is gone; the lease will expire.
        except BaseException:
            waits.detach()
            await self._finish(claim.withdraw())
            raise
        finally:
            waits.detach()
        await self._finish(claim.withdraw())
        return False

    def cancel(self) -> None:
        """End the wait of ``acquire`` from another task."""
        self._waiting.end()

    async def release(self) -> None:
        """Release the lock; see ``raftwire.Lock.release``."""
        if self._held is None:
            raise self._not_acquired()
        await self._release()
        if self.lost:
            raise LockLost(self.name, self._reason)

    async def _release(self) -> None:
        claim, keeper = self._held, self._keeper
        if claim is None or keeper is None:
            return
        self._held = self._keeper = self._block = None
        keeper.cancel()
        if not await self._finish(claim.release()):
            self.lost, self._reason = True, self._reason or DELETED

    async def _finish(self, steps: Steps[Any]) -> Any:
        """Revoke the lease, even if this task is cancelled meanwhile, and allow another acquire."""
        revoking = _in_background(self._client._perform(steps, Waits()))
        try:
            return await asyncio.shield(revoking)
        except asyncio.CancelledError:
            # The event loop may end right after this task. The request is short and bounded.
            await asyncio.wait({revoking})
            raise
        finally:
            self._used = False

    def _keeper_ended(self, keeper: asyncio.Task[str]) -> None:
        """Notify the holder that the lock is lost, however the task has ended."""
        error = None if keeper.cancelled() else keeper.exception()
        if keeper is not self._keeper:
            return  # Released.
        if keeper.cancelled():
            self._reason = "the task that renews its lease was cancelled"
        elif error is not None:
            self._reason = f"the task that renews its lease failed with {error!r}"
        else:
            self._reason = keeper.result()
        self.lost = True
        if self._block is not None:
            self._cancelled = self._block.cancel()
        if self._on_lost is not None and isawaitable(result := self._on_lost()):
            _in_background(result)
