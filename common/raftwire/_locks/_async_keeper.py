"""Renews a lease in the background, for locks and leases of the asyncio client."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from inspect import isawaitable
from typing import Any, Protocol, TypeVar

from raftwire._locks._keeper import BaseKeeper
from raftwire._locks._lease import Tenure
from raftwire._transport._link import call_in
from raftwire._transport._pool import Pool
from raftwire._transport._waits import Waits
from raftwire.admin import Response, Steps

T = TypeVar("T")

_RUNNING: set[asyncio.Future[Any]] = set()
"""Keeps background tasks alive, because an event loop has only weak references to them."""


class AsyncioClient(Protocol):
    """The part of ``raftwire.AsyncClient`` that locks and leases use."""

    timeout: float
    last: Response | None

    def _perform(self, work: Steps[T], waits: Waits) -> Coroutine[Any, Any, T]: ...
    def _pool(self) -> Pool: ...


def _in_background(awaitable: Awaitable[T]) -> asyncio.Future[T]:
    task = asyncio.ensure_future(awaitable)
    _RUNNING.add(task)
    task.add_done_callback(_RUNNING.discard)
    return task


class _Withdrawal(asyncio.Task[None]):
    """It ends only by its own timeout: ``asyncio.run`` cancels all tasks, and waits for them."""

    def cancel(self, msg: object = None) -> bool:
        return False


async def _despite_cancel(running: asyncio.Future[T]) -> T:
    try:
        return await asyncio.shield(running)
    except asyncio.CancelledError:
        # The event loop may end right after this task. The request is short and bounded.
        await asyncio.wait({running})
        raise


class AsyncKeeper(BaseKeeper):
    """Keeps a lease in a task. At a loss it cancels the holder's block, and calls ``on_lost``."""

    def __init__(
        self,
        client: AsyncioClient,
        tenure: Tenure,
        name: str,
        on_lost: Callable[[], object] | None,
    ) -> None:
        super().__init__(tenure)
        self._client, self._name, self._on_lost = client, name, on_lost
        self._task: asyncio.Task[str] | None = None
        self._withdrawal: asyncio.Future[None] | None = None
        # The task of the `async with` block, its pending cancellations at the start, and whether
        # this keeper has added one.
        self._block: asyncio.Task[Any] | None = None
        self._cancelling = 0
        self._cancelled = False

    def start(self) -> None:
        self._task = asyncio.create_task(self._keep(), name=self._name)
        self._task.add_done_callback(self._task_ended)

    async def _keep(self) -> str:
        return await self._client._perform(self.tenure.keep(self.is_wanted), Waits(strict=True))

    def unless_exited(self, abandon: Callable[[], object]) -> Callable[[], None]:
        """Return the callback for the end of an ``async with`` statement; see `at_end`."""
        loop = asyncio.get_running_loop()

        def check() -> None:
            # By now `__aexit__` has begun, or never will.
            if self.statement is not None:
                abandon()

        def ended() -> None:
            with suppress(RuntimeError):  # The loop is closed, so nothing renews the lease.
                loop.call_soon_threadsafe(check)

        return ended

    def abandon(self) -> None:
        """Stop renewing and revoke the lease in the background, from any state."""
        self.abandoned, self.statement = True, None
        self.end()
        if not self.is_inherited:
            self._stop_renewing()
            with suppress(RuntimeError):  # The event loop is gone; the lease will expire.
                loop = asyncio.get_running_loop()
                work = self._client._perform(self.tenure.withdraw(), Waits())
                self._withdrawal = _in_background(_Withdrawal(work, loop=loop))

    async def withdrawn(self, error: BaseException) -> None:
        """Wait for the revocation that `abandon` has begun because of an exception."""
        if self._withdrawal is not None and not isinstance(error, GeneratorExit):
            await _despite_cancel(self._withdrawal)

    def _stop_renewing(self) -> None:
        if self._task is not None:
            call_in(self._task.get_loop(), self._task.cancel)

    def enter_block(self) -> None:
        """Cancel the current task if the lease is lost, until `leave_block`."""
        task = self._block = asyncio.current_task()
        assert task is not None
        self._cancelling = task.cancelling()

    def leave_block(self, error: BaseException | None) -> bool:
        """Return whether the block has ended without an exception of its own."""
        task, self._block = self._block, None
        # As asyncio.timeout does: distinguish this keeper's cancellation from others.
        ours = self._cancelled and task is not None and task.uncancel() <= self._cancelling
        return error is None or (ours and isinstance(error, asyncio.CancelledError))

    async def release(self) -> None:
        """Stop renewing, and revoke the lease."""
        if self.is_inherited:
            return
        self._stop_renewing()
        if not await self.finish(self.tenure.release()):
            self.reason = self.reason or self.tenure.GONE

    async def finish(self, steps: Steps[T]) -> T:
        """Run the last steps, even if this task is cancelled or the client closed meanwhile."""
        return await _despite_cancel(_in_background(self._client._perform(steps, Waits())))

    def _task_ended(self, task: asyncio.Task[str]) -> None:
        """Notify the holder that the lease is lost, however the task has ended."""
        error = None if task.cancelled() else task.exception()
        if self.ended or self.abandoned:
            return
        if task.cancelled():
            block = self._block
            if block is not None and not block.done() and block.cancelling() > self._cancelling:
                self.start()  # All tasks were cancelled, and the block's cleanup needs the lease.
                return
            self.reason = "the task that renews the lease was cancelled"
        elif error is not None:
            self.reason = f"the task that renews the lease failed with {error!r}"
        else:
            self.reason = task.result()
        if self._block is not None:
            self._cancelled = self._block.cancel()
        if self._on_lost is not None and isawaitable(result := self._on_lost()):
            _in_background(result)
