"""The result of `ReplicatedQueue.take`."""

from typing import Any, Generic, NamedTuple, TypeVar

T = TypeVar("T", default=Any)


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
