"""The type of a plain call of a replicated method, for type checkers.

Whether such a call returns its result or a coroutine depends on the object's node, which a type
checker does not know. So the type is both. Python cannot express that for an arbitrary result: the
JSON types have a class each, and any other result is checked only after ``await``.
"""

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

from raftd.objects.calling.delivery import Delivery

K = TypeVar("K")
R = TypeVar("R")

if TYPE_CHECKING:

    class BoolResult(bool, Coroutine[Any, Any, bool]):  # type: ignore[misc]
        """A bool, or a coroutine that returns it."""

    class IntResult(int, Coroutine[Any, Any, int]):
        """An int, or a coroutine that returns it."""

    class FloatResult(float, Coroutine[Any, Any, float]):
        """A float, or a coroutine that returns it."""

    class StrResult(str, Coroutine[Any, Any, str]):
        """A string, or a coroutine that returns it."""

    class ListResult(list[R], Coroutine[Any, Any, list[R]]):
        """A list, or a coroutine that returns it."""

    class DictResult(dict[K, R], Coroutine[Any, Any, dict[K, R]]):
        """A dict, or a coroutine that returns it."""

    class DeliveryResult(Delivery[R], Coroutine[Any, Any, Delivery[R]]):
        """A delivery, or a coroutine that returns it."""

    class OtherResult(Coroutine[Any, Any, R], Any):  # type: ignore[misc]
        """Any value, or a coroutine that returns it."""
