"""The wire protocols of raftd, and its Python clients.

``raftwire.frame``, ``peer`` and ``admin`` are sans-I/O: they encode, decode and validate messages.
``raftwire.Client`` (blocking) and ``raftwire.AsyncClient`` (asyncio) speak the admin protocol with
a running ``raftd``:

    >>> import raftwire
    >>> with raftwire.Client("/run/raftd/1.sock") as client:          # doctest: +SKIP
    ...     client.propose(b"hello", idempotency_key="order-17").index
    1042

Importing the package is cheap, because each name is loaded on first use.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raftwire.aio import AsyncClient
    from raftwire.async_lease import AsyncLease
    from raftwire.async_lock import AsyncLock
    from raftwire.client import Client
    from raftwire.endpoints import InProcess
    from raftwire.errors import (
        AdminError,
        Code,
        FrameError,
        LeaseLost,
        LocalError,
        LockLost,
        Outcome,
        RemoteError,
        WireError,
    )
    from raftwire.kv import Fence
    from raftwire.kv_methods import AsyncKv, Kv
    from raftwire.lease import Lease
    from raftwire.lock import Lock

__all__ = [
    "AdminError",
    "AsyncClient",
    "AsyncKv",
    "AsyncLease",
    "AsyncLock",
    "Client",
    "Code",
    "Fence",
    "FrameError",
    "InProcess",
    "Kv",
    "Lease",
    "LeaseLost",
    "LocalError",
    "Lock",
    "LockLost",
    "Outcome",
    "RemoteError",
    "WireError",
]

_MODULES = {
    "AsyncClient": "raftwire.aio",
    "AsyncKv": "raftwire.kv_methods",
    "AsyncLease": "raftwire.async_lease",
    "AsyncLock": "raftwire.async_lock",
    "Client": "raftwire.client",
    "Fence": "raftwire.kv",
    "InProcess": "raftwire.endpoints",
    "Kv": "raftwire.kv_methods",
    "Lease": "raftwire.lease",
    "Lock": "raftwire.lock",
}


if not TYPE_CHECKING:  # A type checker would accept any name.

    def __getattr__(name: str) -> Any:
        """Load a public name from the module that defines it, once."""
        if name not in __all__:
            raise AttributeError(f"module 'raftwire' has no attribute {name!r}")
        from importlib import import_module

        value = getattr(import_module(_MODULES.get(name, "raftwire.errors")), name)
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    """List the public names, loaded or not."""
    return sorted({*globals(), *__all__})
