"""A replicated queue."""

from typing import Any

from raftd.objects.replicated import Replicated, replicated


class ReplicatedQueue(Replicated):
    """A queue that all members share: ``items``, the oldest first."""

    def __init__(self) -> None:
        self.items: list[Any] = []

    @replicated
    def put(self, item: Any) -> None:
        """Append ``item``."""
        self.items.append(item)

    @replicated
    def get(self) -> Any:
        """Remove the oldest item, and return it; IndexError if the queue is empty."""
        return self.items.pop(0)
