"""The lock of the asyncio client; see ``raftwire.lock``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Self, cast

from raftwire._locks._async_keeper import AsyncioClient, AsyncKeeper
from raftwire._locks._lock_base import BaseLock, Turn
from raftwire._transport._link import call_in
from raftwire.errors import LockLost
from raftwire.kv_methods import AsyncKv


class AsyncLock(BaseLock[AsyncKeeper]):
    """A lock that one client at a time holds, for asyncio.

    Example::

        async with client.lock("nightly-report", ttl=10) as lock:
            await write_report(fencing_token=lock.token)

    While it is held, a task renews its lease and watches its key. When the lock is lost, an ``async
    with`` block is cancelled and raises ``LockLost``. After ``acquire()`` nothing is cancelled: use
    ``on_lost`` or ``locked()``. ``token``, ``fence`` and ``remaining`` are as for ``Lock``.

    Tasks may share the object as they would an ``asyncio.Lock``, also those of several event loops:
    one holds it, and the others wait in the order of their calls. It is not reentrant.

    Args:
        store: The ``kv`` of a client. ``AsyncClient.lock`` passes its own.
        name, value, ttl, timeout: As for ``raftwire.Lock``.
        on_lost: A function or coroutine function, called once if the lock is lost while it is held.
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
        self._client = cast(AsyncioClient, store._client)
        self._on_lost = on_lost
        # The keeper of the latest turn that was the first.
        self._keeper: AsyncKeeper | None = None

    @property
    def lost(self) -> bool:
        """Whether the lock is lost."""
        return self._keeper is not None and bool(self._keeper.reason)

    async def __aenter__(self) -> Self:
        """Wait for the lock.

        Raises:
            TimeoutError: The lock was not free within ``timeout``.
            AdminError: As ``acquire``.
        """
        self._check_not_reentered()
        if (turn := await self._acquire(self._wait_seconds(True, None))) is None:
            raise self._busy()
        self._blocks.append(turn)
        turn.keeper.enter_block()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Release the lock.

        Raises:
            LockLost: The lock was lost, and the block raised no exception of its own.
        """
        if (turn := self._end_block(asyncio.current_task())) is None:
            return
        reports = turn.keeper.leave_block(error)
        await self._release(turn)
        if turn.keeper.reason and reports:
            raise LockLost(self.name, turn.keeper.reason) from error

    async def acquire(
        self,
        blocking: bool = True,
        timeout: float | None = None,  # noqa: ASYNC109  (as in redis-py)
    ) -> bool:
        """Wait for the lock; see ``raftwire.Lock.acquire``."""
        seconds = self._wait_seconds(blocking, timeout)
        if seconds is None:
            self._check_not_reentered()
        return await self._acquire(seconds) is not None

    def _check_not_reentered(self) -> None:
        block = self._open_block()
        if block is not None and block.owner is asyncio.current_task():
            raise self._reentered()

    async def _acquire(self, seconds: float | None) -> Turn[AsyncKeeper] | None:
        client, pool = self._client, self._client._pool()
        claim = self._new_claim(client.timeout)
        keeper = AsyncKeeper(client, claim, f"lock {self.name}", self._on_lost)
        turn = Turn(asyncio.current_task(), seconds, claim, keeper, partial(call_in, pool.loop))
        turn.waits.attach(pool.waits)
        try:
            if await client._perform(self._wait_for(turn), turn.queued):
                self._keeper = keeper
                if await client._perform(turn.acquire(reached=client.last is not None), turn.waits):
                    self._held = turn
                    keeper.start()
                    return turn
        except GeneratorExit:
            self._give_up(turn)  # The event loop is gone; the lease will expire.
            raise
        except BaseException:
            await self._withdraw(turn)
            raise
        finally:
            turn.waits.detach()
        await self._withdraw(turn)
        return None

    async def _withdraw(self, turn: Turn[AsyncKeeper]) -> None:
        try:
            await turn.keeper.finish(turn.claim.withdraw())
        finally:
            self._give_up(turn)

    async def release(self) -> None:
        """Release the lock; see ``raftwire.Lock.release``."""
        turn = self._to_release(asyncio.current_task())
        await self._release(turn)
        if turn.keeper.reason:
            raise LockLost(self.name, turn.keeper.reason)

    async def _release(self, turn: Turn[AsyncKeeper]) -> None:
        if self._end_hold(turn):
            try:
                await turn.keeper.release()
            finally:
                self._leave(turn)
