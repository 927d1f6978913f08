"""Leases that renew themselves: keys that exist for as long as a program runs."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Self

from raftwire._locks._keeper import BlockingClient, Keeper
from raftwire._locks._lease import Tenure
from raftwire._locks._lease_base import BaseLease
from raftwire._locks._statement import at_end, watched

__all__ = ["Lease"]


class Lease(BaseLease[Keeper]):
    """A lease that is renewed while it is held, and revoked afterwards.

    Example::

        with client.lease(10) as lease:
            client.kv.put("workers/7", "10.0.0.7:8000", lease=lease)
            serve(until=lease.lost)

    A thread renews it three times per TTL. If it cannot be renewed in time, or a renewal finds it
    revoked, ``lost`` is set and ``on_lost`` is called in that thread. The ``with`` block is not
    interrupted; it raises ``LeaseLost`` at its end. The object stands for its ``id`` in ``kv.put``.

    Args:
        client: The ``Client`` whose connections are used. ``Client.lease`` passes itself.
        ttl: Seconds after which its keys are deleted if this program dies. A fraction is rounded
            up to whole seconds.
        timeout: Seconds to wait for the grant; None: the client's timeout.
        on_lost: Called once if the lease is lost while it is held.
    """

    def __init__(
        self,
        client: BlockingClient,
        ttl: float = 10,
        *,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> None:
        super().__init__(ttl, timeout)
        #: A ``threading.Event``, set when the lease is lost.
        self.lost = threading.Event()
        self._client = client
        self._on_lost = on_lost

    def __enter__(self) -> Self:
        keeper = self._new_keeper()
        keeper.statement = at_end(self, keeper.abandon)
        return self._grant(keeper)

    @watched
    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Revoke the lease.

        Raises:
            LeaseLost: The lease was lost, and the block raised no exception of its own.
        """
        keeper = self._revoke()
        if keeper.reason and error is None:
            raise self._loss(keeper)

    def grant(self) -> Self:
        """Create the lease, start renewing it, and return this object.

        After ``revoke()`` it may be called again, and creates a lease with another id.

        Raises:
            AdminError: The cluster refused the lease, or did not answer in time.
        """
        return self._grant(self._new_keeper())

    def _new_keeper(self) -> Keeper:
        return Keeper(self._client, Tenure(self.ttl), "lease", self.lost, self._on_lost)

    def _grant(self, keeper: Keeper) -> Self:
        client = self._client
        try:
            self._begin_grant(keeper)
            client._perform(keeper.tenure.grant(self._timeout), client._waits)
            keeper.clear_loss()
            self._keeper = keeper
            keeper.start()
            self._granting = None
            return self
        except BaseException:
            keeper.abandoned = True
            keeper.abandon()
            raise

    def revoke(self) -> None:
        """End the lease and delete its keys. If the cluster does not answer, the lease expires.

        Raises:
            LeaseLost: The lease was lost before.
        """
        keeper = self._revoke()
        if keeper.reason:
            raise self._loss(keeper)

    def _revoke(self) -> Keeper:
        keeper = self._keeper
        try:
            keeper = self._granted()
            keeper.statement = None
            if keeper.end():
                keeper.release()
                keeper.join()
            return keeper
        except BaseException:
            if keeper is not None:
                keeper.abandoned = True
                keeper.abandon()
            raise
