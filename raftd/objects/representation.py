"""The ``repr`` of the built-in collections."""

from collections.abc import Callable
from typing import Any, Final

from raftd.objects.calling.methods import BoundMethod
from raftwire.errors import AdminError

ITEMS_SHOWN: Final = 20

_TIMEOUT_SECONDS: Final = 1.0
"""A debugger or a log line must not wait long for a node that does not answer."""


def represent(read: BoundMethod[[], Any], text: Callable[[Any], str]) -> str:
    """Return the ``repr`` of the object of a read-only method, whose result ``text`` converts."""
    name = type(read.__self__).__name__
    try:
        return f"{name}({text(read.options(timeout=_TIMEOUT_SECONDS)())})"
    except AdminError, AttributeError, RuntimeError:
        return f"<{name}, not available>"


def listed(brackets: str, first: list[str], size: int) -> str:
    """Return the first items of a collection, and the number of the others."""
    more = [f"... {size - len(first)} more"] if size > len(first) else []
    return brackets[0] + ", ".join(first + more) + brackets[1]
