"""Names that earlier releases had, for the programs that still use them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

CAUGHT_UP_LAG_MAX: Final = 1_000
"""No limit any more: the lag of a new voter is measured in time."""

_MOVED: Final = {
    "raftwire.admin.Code": "raftwire.errors.Code",
    "raftwire.admin.MessageError": "raftwire.errors.MessageError",
    "raftwire.admin.Outcome": "raftwire.errors.Outcome",
    "raftwire.admin.Whole": "raftwire.admin.Aggregate",
    "raftwire.aio.AsyncKv": "raftwire.kv_methods.AsyncKv",
    "raftwire.client.Kv": "raftwire.kv_methods.Kv",
    "raftwire.limits.CAUGHT_UP_LAG_MAX": "raftwire._old_names.CAUGHT_UP_LAG_MAX",
    "raftwire.methods.Asyncio": "raftwire.methods.AsyncCaller",
    "raftwire.methods.Blocking": "raftwire.methods.BlockingCaller",
    "raftwire.methods.Requests": "raftwire.methods.AdminMethods",
}


def module_getattr(module: str) -> Callable[[str], Any]:
    """Return the ``__getattr__`` with which a module finds its old names."""

    def find(name: str) -> Any:
        if (moved := _MOVED.get(f"{module}.{name}")) is None:
            raise AttributeError(f"module {module!r} has no attribute {name!r}")
        from importlib import import_module

        home, _, new_name = moved.rpartition(".")
        return getattr(import_module(home), new_name)

    return find
