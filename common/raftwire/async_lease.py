"""The lease of the asyncio client; see ``raftwire.lease``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Self

from raftwire._locks._async_keeper import AsyncioClient, AsyncKeeper
from raftwire._locks._lease import Tenure
from raftwire._locks._lease_base import BaseLease
from raftwire._locks._statement import at_end, watched

__all__ = ["AsyncLease"]


class AsyncLease(BaseLease[AsyncKeeper]):
    """A lease that is renewed while it is held, and revoked afterwards, for asyncio.

    Example::

        async with client.lease(10) as lease:
            await client.kv.put("workers/7", "10.0.0.7:8000", lease=lease)
            await serve()

    A task renews it. When the lease is lost, an ``async with`` block is cancelled and raises
    ``LeaseLost``. After ``grant()`` nothing is cancelled: use ``on_lost`` or ``lost``. ``id`` and
    ``remaining`` are as for ``Lease``.

    Args:
        client: The ``AsyncClient`` whose connections are used. Its ``lease`` passes itself.
        ttl, timeout: As for ``raftwire.Lease``.
        on_lost: A function or coroutine function, called once if the lease is lost while it is
            held.
    """

    def __init__(
        self,
        client: AsyncioClient,
        ttl: float = 10,
        *,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> None:
        super().__init__(ttl, timeout)
        self._client = client
        self._on_lost = on_lost

    @property
    def lost(self) -> bool:
        """Whether the lease is lost."""
        return self._keeper is not None and bool(self._keeper.reason)

    async def __aenter__(self) -> Self:
        keeper = self._new_keeper()
        keeper.statement = at_end(self, keeper.unless_exited(keeper.abandon))
        await self._grant(keeper)
        # Apart from the latest grant, which `on_lost` may have replaced by the end of the block.
        self._block_keeper = keeper
        keeper.enter_block()
        return self

    @watched
    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Revoke the lease.

        Raises:
            LeaseLost: The lease was lost, and the block raised no exception of its own.
        """
        keeper = self._block_keeper
        reports = keeper.leave_block(error)
        await self._revoke()
        if keeper.reason and reports:
            raise self._loss(keeper) from error

    async def grant(self) -> Self:
        """Create the lease and start renewing it; see ``raftwire.Lease.grant``."""
        return await self._grant(self._new_keeper())

    def _new_keeper(self) -> AsyncKeeper:
        return AsyncKeeper(self._client, Tenure(self.ttl), "lease", self._on_lost)

    async def _grant(self, keeper: AsyncKeeper) -> Self:
        client = self._client
        try:
            self._begin_grant(keeper)
            await client._perform(keeper.tenure.grant(self._timeout), client._pool().waits)
            self._keeper = keeper
            keeper.start()
            self._granting = None
            return self
        except BaseException as interrupt:
            keeper.abandoned = True
            keeper.abandon()
            await keeper.withdrawn(interrupt)
            raise

    async def revoke(self) -> None:
        """End the lease and delete its keys; see ``raftwire.Lease.revoke``."""
        keeper = await self._revoke()
        if keeper.reason:
            raise self._loss(keeper)

    async def _revoke(self) -> AsyncKeeper:
        keeper = self._keeper
        try:
            keeper = self._granted()
            keeper.statement = None
            if keeper.end():
                await keeper.release()
            return keeper
        except BaseException as interrupt:
            if keeper is not None:
                keeper.abandoned = True
                keeper.abandon()
                await keeper.withdrawn(interrupt)
            raise
