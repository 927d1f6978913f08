"""The lock of the asyncio client; see ``raftwire.lock``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Self, cast

from raftwire._locks._async_keeper import AsyncioClient, AsyncKeeper
from raftwire._locks._lock_base import BaseLock, Turn
from raftwire._locks._statement import at_end, watched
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
        turn = self._new_turn(self._wait_seconds(True, None))
        keeper = turn.keeper
        try:
            ended = keeper.unless_exited(partial(self._abandon_block, turn))
            keeper.statement = at_end(self, ended)
            if await self._acquire(turn):
                self._blocks.append(turn)
                keeper.enter_block()
                return self
            keeper.statement = None
        except BaseException as interrupt:
            keeper.abandoned = True
            self._abandon_block(turn)
            await keeper.withdrawn(interrupt)
            raise
        raise self._busy(turn)

    @watched
    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Release the lock.

        Raises:
            LockLost: The lock was lost, and the block raised no exception of its own.
        """
        turn = None
        try:
            if (turn := self._block_of(asyncio.current_task())) is None:
                return
            turn.keeper.statement = None
            self._end_block(turn)
            reports = turn.keeper.leave_block(error)
            await self._release(turn)
        except BaseException as interrupt:
            if turn := turn or self._block_of(asyncio.current_task()):
                turn.keeper.abandoned = True
                self._abandon_block(turn)
                await turn.keeper.withdrawn(interrupt)
            raise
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
        turn = self._new_turn(seconds)
        try:
            return await self._acquire(turn)
        except BaseException as interrupt:
            turn.keeper.abandoned = True
            self._abandon(turn)
            await turn.keeper.withdrawn(interrupt)
            raise

    async def proclaim(
        self,
        value: bytes | str,
        *,
        timeout: float | None = None,  # noqa: ASYNC109  (it travels to the node)
    ) -> None:
        """Change the value that other clients see; see ``raftwire.Lock.proclaim``."""
        client = self._client
        await client._perform(self._held_claim().proclaim(value, timeout), client._pool().waits)

    def _check_not_reentered(self) -> None:
        block = self._open_block()
        if block is not None and block.owner is asyncio.current_task():
            raise self._reentered()

    def _new_turn(self, seconds: float | None) -> Turn[AsyncKeeper]:
        claim = self._new_claim(self._client.timeout)
        keeper = AsyncKeeper(self._client, claim, f"lock {self.name}", self._on_lost)
        run = partial(call_in, asyncio.get_running_loop())
        return Turn(asyncio.current_task(), seconds, claim, keeper, run)

    async def _acquire(self, turn: Turn[AsyncKeeper]) -> bool:
        """Wait for the lock; after any exception the caller must call `_abandon`."""
        client = self._client
        turn.waits.attach(client._pool().waits)
        if await client._perform(self._wait_for(turn), turn.queued):
            self._keeper = turn.keeper
            if await client._perform(turn.acquire(reached=client.last is not None), turn.waits):
                turn.waits.detach()
                self._held = turn
                turn.keeper.start()
                return True
        turn.waits.detach()
        await turn.keeper.finish(turn.claim.withdraw())
        self._give_up(turn)
        return False

    def _abandon(self, turn: Turn[AsyncKeeper]) -> None:
        """End a turn at whatever point of acquiring or releasing it has stopped."""
        turn.waits.detach()
        self._end_hold(turn)
        turn.keeper.abandon()
        self._give_up(turn)

    def _abandon_block(self, turn: Turn[AsyncKeeper]) -> None:
        turn.keeper.abandoned, turn.keeper.statement = True, None
        self._end_block(turn)
        self._abandon(turn)

    async def release(self) -> None:
        """Release the lock; see ``raftwire.Lock.release``."""
        turn = self._held
        try:
            if may_release := self._may_release(turn, asyncio.current_task()):
                assert turn is not None
                await self._release(turn)
        except BaseException as interrupt:
            if self._may_release(turn, asyncio.current_task()):
                turn.keeper.abandoned = True
                self._abandon(turn)
                await turn.keeper.withdrawn(interrupt)
            raise
        if turn is None or not may_release:
            raise self._not_releasable(turn, asyncio.current_task())
        if turn.keeper.reason:
            raise LockLost(self.name, turn.keeper.reason)

    async def _release(self, turn: Turn[AsyncKeeper]) -> None:
        if self._end_hold(turn):
            await turn.keeper.release()
            self._leave(turn)
