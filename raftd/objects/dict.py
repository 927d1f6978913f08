"""A replicated dict."""

from typing import Any

from raftd.objects.replicated import Replicated, replicated


class ReplicatedDict(Replicated):
    """A dict that all members share: ``items``. Keys are strings."""

    def __init__(self) -> None:
        self.items: dict[str, Any] = {}

    @replicated
    def set(self, key: str, value: Any) -> None:
        """Set ``key`` to ``value``."""
        self.items[key] = value

    @replicated
    def pop(self, key: str, default: Any = None) -> Any:
        """Remove ``key``, and return its value."""
        return self.items.pop(key, default)
