"""The keys, locks and leases of the cluster, for the node classes whose methods block."""

from collections.abc import Callable

from raftwire import Client, Kv, Lease, Lock


class ClientMethods:
    """Shortcuts to the methods of ``client``."""

    client: Client

    @property
    def kv(self) -> Kv:
        """The cluster's key-value store; see raftwire(3)."""
        return self.client.kv

    def lock(
        self,
        name: str,
        value: bytes | str = b"",
        *,
        ttl: float = 10,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lock:
        """Return a lock of the cluster, for ``with``; see `raftwire.Client.lock`."""
        return self.client.lock(name, value, ttl=ttl, timeout=timeout, on_lost=on_lost)

    def lease(
        self,
        ttl: float = 10,
        *,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Lease:
        """Return a lease that renews itself, for ``with``; see `raftwire.Lease`."""
        return self.client.lease(ttl, timeout=timeout, on_lost=on_lost)
