"""The result of `ReplicatedQueue.take`."""

from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar

if TYPE_CHECKING:
    T = TypeVar("T", default=Any)
else:  # A default would forbid a program's own parameter after this one.
    T = TypeVar("T")


class Delivery(NamedTuple, Generic[T]):
    """An item that a consumer has taken from a `ReplicatedQueue`.

    Attributes:
        item: The value that was put into the queue.
        receipt: Identifies this delivery, for ``ack``, ``release`` and ``extend``.
        attempt: 1 for the first delivery of the item.
    """

    item: T
    receipt: str
    attempt: int
