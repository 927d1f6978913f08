"""A replicated set."""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Generic

from raftd.objects.calling.methods import Marker, listing, readonly
from raftd.objects.format.codec import encode, hashable
from raftd.objects.format.tables import DICT
from raftd.objects.object import Replicated
from raftd.objects.state.base import ItemTable, built_in

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    T = TypeVar("T", default=Any)
else:
    from typing import TypeVar

    T = TypeVar("T")


@built_in
class ReplicatedSet(Replicated, Generic[T]):
    """A set of strings, numbers or tuples of them that all members share.

    ``x in s``, ``len(s)`` and iteration read it. Unlike Python's set, it keeps the order
    of insertion, so a replicated method may iterate over it.

    Args:
        items: The initial items. They are used only if the cluster has not stored the set yet.
    """

    # The key of an item is its JSON text.
    items: dict[str, Any] = ItemTable(DICT)  # type: ignore[assignment]

    def __init__(self, items: Iterable[T] = ()) -> None:
        self.items = dict(_pairs(items))

    @Marker(cluster_version=2, tuples=True)
    def add(self, item: T) -> bool:
        """Add ``item``; return whether it is new."""
        key = _key(item)
        if key in self.items:
            return False
        self.items[key] = _stored(item)
        return True

    @Marker(cluster_version=2, tuples=True, iterable=True)
    def update(self, items: Iterable[T]) -> None:
        """Add several items in one call."""
        for key, item in _pairs(items):
            self.items.setdefault(key, item)

    @Marker(cluster_version=2, tuples=True, frees_space=True)
    def discard(self, item: T) -> bool:
        """Remove ``item``; return whether it was there."""
        return self.items.pop(_key(item), self) is not self

    @Marker(cluster_version=2, tuples=True, frees_space=True)
    def remove(self, item: T) -> None:
        """Remove ``item``; KeyError if it is absent."""
        if not self.discard(item):
            raise KeyError(item)

    @Marker(cluster_version=2, frees_space=True)
    def clear(self) -> None:
        """Remove all items."""
        self.items.clear()

    @readonly
    def contains(self, item: object) -> bool:
        """Return whether ``item`` is in the set."""
        return _key(item) in self.items

    @readonly
    def size(self) -> int:
        """Return the number of items."""
        return len(self.items)

    @listing("values")
    def _all(self) -> list[Any]:
        return list(self.items.values())

    def __contains__(self, item: object) -> bool:
        return self.contains(item)

    def __iter__(self) -> Iterator[T]:
        return map(hashable, self._all())

    def __len__(self) -> int:
        return self.size()

    def __eq__(self, other: object) -> bool:
        if isinstance(other, (builtins.set, frozenset)):
            return frozenset(self) == other
        return NotImplemented

    __hash__ = object.__hash__


def _pairs(items: Iterable[Any]) -> list[tuple[str, Any]]:
    pairs = [(_key(item), _stored(item)) for item in items]
    # The order of a Python set differs from process to process.
    return sorted(pairs) if isinstance(items, (set, frozenset)) else pairs


def _stored(item: Any) -> Any:
    return list(map(_stored, item)) if isinstance(item, (tuple, list)) else item


def _key(item: Any) -> str:
    return encode(_canonical(item), "an item of a ReplicatedSet", quiet=True).decode()


def _canonical(item: Any) -> Any:
    """Return one form for all items that are equal, such as 1, 1.0 and True."""
    if isinstance(item, (tuple, list)):
        return list(map(_canonical, item))
    if isinstance(item, bool) or (isinstance(item, float) and item.is_integer()):
        return int(item)
    if isinstance(item, dict):
        raise TypeError("unhashable type: 'dict'")
    return item
