"""A replicated set."""

from __future__ import annotations

import builtins
from collections.abc import Container, Iterable, Iterator, MutableSet, Set as AbstractSet
from itertools import islice
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar

from raftd.objects.calling.methods import Marker, call_and_wait, iterate, listing, readonly
from raftd.objects.format import classes
from raftd.objects.format.codec import hashable
from raftd.objects.format.features import ROWS_VERSION, TYPES_VERSION, applying
from raftd.objects.format.keys import key_in
from raftd.objects.format.sets import OrderedSet
from raftd.objects.format.tables import DICT
from raftd.objects.object import Replicated
from raftd.objects.representation import ITEMS_SHOWN, listed, represent
from raftd.objects.state.base import ItemTable, built_in

if TYPE_CHECKING:
    T = TypeVar("T", default=Any)
else:  # A default would forbid a program's own parameter after this one.
    T = TypeVar("T")


@built_in
class ReplicatedSet(Replicated, Generic[T], MutableSet[T]):
    """A set of hashable, storable values that all members share.

    It is a ``MutableSet`` in the order of insertion. Operators such as ``|`` return a ``set``;
    those such as ``|=`` are one call each, for code that may block.

    Args:
        items: The initial items. They are used only if the cluster has not stored the set yet.
    """

    # The key of an item is its JSON text.
    items: dict[str, Any] = ItemTable(DICT)  # type: ignore[assignment]

    # Without tuple[()], pyright would infer from the default that no item fits.
    def __init__(self, items: Iterable[T] | tuple[()] = ()) -> None:
        self.items = dict(_pairs(items))

    @Marker(cluster_version=ROWS_VERSION, tuples=True)
    def add(self, item: T) -> bool:
        """Add ``item``; return whether it is new."""
        key = key_in(self.items, item)
        if key in self.items:
            return False
        self.items[key] = _stored(item)
        return True

    @Marker(cluster_version=ROWS_VERSION, tuples=True, iterable=True)
    def update(self, items: Iterable[T]) -> None:
        """Add several items in one call."""
        for key, item in _pairs(items, self.items):
            self.items.setdefault(key, item)

    @Marker(cluster_version=ROWS_VERSION, tuples=True, frees_space=True)
    def discard(self, item: T) -> bool:
        """Remove ``item``; return whether it was there."""
        return self.items.pop(key_in(self.items, item), self) is not self

    @Marker(cluster_version=ROWS_VERSION, tuples=True, frees_space=True)
    def remove(self, item: T) -> None:
        """Remove ``item``; KeyError if it is absent."""
        if not self.discard(item):
            raise KeyError(item)

    @Marker(cluster_version=ROWS_VERSION, frees_space=True)
    def clear(self) -> None:
        """Remove all items."""
        self.items.clear()

    @Marker(cluster_version=TYPES_VERSION, frees_space=True)
    def _pop_last(self) -> Any:
        if not self.items:
            raise KeyError("pop from an empty set")
        return self.items.popitem()[1]

    def pop(self) -> T:
        """Remove the newest item, and return it; KeyError if there is none. This blocks."""
        item: T = hashable(call_and_wait(self._pop_last))
        return item

    @Marker(cluster_version=TYPES_VERSION, tuples=True, iterable=True, frees_space=True)
    def _subtract(self, items: Iterable[Any]) -> None:
        for key, _ in _pairs(items, self.items):
            self.items.pop(key, None)

    @Marker(cluster_version=TYPES_VERSION, tuples=True, iterable=True, frees_space=True)
    def _intersect(self, items: Iterable[Any]) -> None:
        kept = dict(_pairs(items, self.items))
        for key in [key for key in self.items if key not in kept]:
            del self.items[key]

    @Marker(cluster_version=TYPES_VERSION, tuples=True, iterable=True)
    def _toggle(self, items: Iterable[T]) -> None:
        for key, item in dict(_pairs(items, self.items)).items():
            if self.items.pop(key, self) is self:
                self.items[key] = item

    def __ior__(self, items: AbstractSet[T]) -> Self:  # type: ignore[override, misc]
        call_and_wait(self.update, items)
        return self

    def __isub__(self, items: AbstractSet[Any]) -> Self:
        call_and_wait(self._subtract, items)
        return self

    def __iand__(self, items: AbstractSet[Any]) -> Self:
        call_and_wait(self._intersect, items)
        return self

    def __ixor__(self, items: AbstractSet[T]) -> Self:  # type: ignore[override, misc]
        call_and_wait(self._toggle, items)
        return self

    @classmethod
    def _from_iterable(cls, items: Iterable[Any]) -> builtins.set[Any]:
        return OrderedSet(items) if applying.version else builtins.set(items)

    @readonly
    def contains(self, item: object) -> bool:
        """Return whether ``item`` is in the set."""
        return key_in(self.items, item) in self.items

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
        return map(hashable, iterate(self, "values", ReplicatedSet._all))

    def __len__(self) -> int:
        return self.size()

    def __eq__(self, other: object) -> bool:
        if isinstance(other, (builtins.set, frozenset)):
            return frozenset(self) == other
        if isinstance(other, AbstractSet) and applying.features.compares_collections:
            return frozenset(self) == frozenset(other)
        return NotImplemented

    __hash__ = object.__hash__

    @readonly
    def _repr_items(self) -> list[Any]:
        return [list(islice(self.items.values(), ITEMS_SHOWN)), len(self.items)]

    def __repr__(self) -> str:
        def text(found: list[Any]) -> str:
            return listed("{}", [repr(hashable(item)) for item in found[0]], found[1]) * bool(
                found[1]
            )

        return represent(self._repr_items, text)


def _pairs(items: Iterable[Any], among: Container[str] = ()) -> list[tuple[str, Any]]:
    pairs = [(key_in(among, item), _stored(item)) for item in items]
    # The order of a Python set differs from process to process.
    return sorted(pairs) if isinstance(items, (set, frozenset)) else pairs


def _stored(item: Any) -> Any:
    is_declared = type(item) in classes.BY_TYPE and applying.features.typed_values
    return list(map(_stored, item)) if isinstance(item, (tuple, list)) and not is_declared else item
