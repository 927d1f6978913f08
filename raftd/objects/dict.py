"""A replicated dict."""

from __future__ import annotations

import builtins
from collections.abc import ItemsView, Iterator, Mapping, MutableMapping
from itertools import islice
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from raftd.objects.calling.methods import (
    Marker,
    call_and_wait,
    iterate,
    listing,
    readonly,
    replicated,
)
from raftd.objects.format.codec import string_key
from raftd.objects.format.features import ROWS_VERSION, TYPES_VERSION, applying
from raftd.objects.format.tables import DICT
from raftd.objects.object import Replicated
from raftd.objects.representation import ITEMS_SHOWN, listed, represent
from raftd.objects.state.base import ItemTable, built_in
from raftd.objects.state.lazy import as_list
from raftd.objects.state.views import Items

if TYPE_CHECKING:
    V = TypeVar("V", default=Any)
else:  # A default would forbid a program's own parameter after this one.
    V = TypeVar("V")

if TYPE_CHECKING:
    from collections.abc import Coroutine
    from typing import Self, overload

    from raftd.objects.calling.methods import BoundMethod
    from raftd.objects.calling.result_types import OtherResult

    class _Items(dict[str, V]):
        def __call__(self) -> ItemsView[str, V]: ...

    class _ItemsAttribute(Generic[V]):
        def __get__(self, instance: object, owner: type) -> _Items[V]: ...
        def __set__(self, instance: object, value: dict[str, V]) -> None: ...

    D = TypeVar("D")

    class _Get(Generic[V]):
        """`ReplicatedDict.get` as a `BoundMethod`, whose result depends on the default."""

        @overload
        def __call__(self, key: str, default: None = None) -> V | None: ...
        @overload
        def __call__(self, key: str, default: V) -> V: ...
        @overload
        def __call__(self, key: str, default: D) -> V | D: ...
        def __call__(self, key: str, default: object = None) -> object: ...

        @property
        def aio(self) -> _Awaited[V]: ...
        @property
        def blocking(self) -> _Get[V]: ...
        def options(
            self, *, idempotency_key: str | None = None, timeout: float | None = None
        ) -> Self: ...

    class _Awaited(Generic[V]):
        @overload
        def __call__(self, key: str, default: None = None) -> Coroutine[Any, Any, V | None]: ...
        @overload
        def __call__(self, key: str, default: V) -> Coroutine[Any, Any, V]: ...
        @overload
        def __call__(self, key: str, default: D) -> Coroutine[Any, Any, V | D]: ...
        def __call__(self, key: str, default: object = None) -> object: ...

    class _Pop(_Get[V]):
        """The same for `ReplicatedDict.pop`, whose plain call may have to be awaited."""

        @overload
        def __call__(self, key: str, default: None = None) -> OtherResult[V | None] | Any: ...
        @overload
        def __call__(self, key: str, default: V) -> OtherResult[V] | Any: ...
        @overload
        def __call__(self, key: str, default: D) -> OtherResult[V | D] | Any: ...
        def __call__(self, key: str, default: object = None) -> Any: ...


@built_in
class ReplicatedDict(Replicated, Generic[V], MutableMapping[str, V]):
    """A dict with string keys that all members share; ``ReplicatedDict[int]`` holds numbers.

    It is a ``MutableMapping`` in the order of insertion. ``d[key] = value`` and ``del d[key]`` are
    `set` and `delete` for code that may block.

    Inside a replicated method, a value that is a list or dict can be changed in place. Elsewhere
    such a value is a copy.

    Args:
        items: The initial items. They are used only if the cluster has not stored the dict yet.

    Attributes:
        items: All items as a dict, which outside a replicated method is a copy.
    """

    items: _ItemsAttribute[V] = ItemTable(DICT)  # type: ignore[assignment]

    def __init__(self, items: Mapping[str, V] | None = None) -> None:
        first = {} if items is None else {_key(key): value for key, value in items.items()}
        self.items = Items(first)

    @replicated
    def set(self, key: str, value: V) -> None:
        """Set ``key`` to ``value``."""
        self.items[key] = value

    @Marker(cluster_version=TYPES_VERSION, frees_space=True)
    def _pop_last(self) -> list[Any]:
        return list(self.items.popitem())

    def popitem(self) -> tuple[str, V]:
        """Remove the newest item, and return its key and value. This blocks, as ``del`` does."""
        key, value = call_and_wait(self._pop_last)
        return key, value

    @Marker(cluster_version=ROWS_VERSION, frees_space=True)
    def delete(self, key: str) -> None:
        """Remove ``key``; KeyError if it is absent."""
        del self.items[key]

    @Marker(cluster_version=ROWS_VERSION)
    def setdefault(self, key: str, default: V) -> V:
        """Set ``key`` to ``default`` if it is absent; return its value."""
        return self.items.setdefault(key, default)

    @Marker(cluster_version=ROWS_VERSION)
    def update(self, items: Mapping[str, V]) -> None:
        """Set several keys in one call."""
        self.items.update(items)

    @Marker(cluster_version=ROWS_VERSION, frees_space=True)
    def clear(self) -> None:
        """Remove all items."""
        self.items.clear()

    if TYPE_CHECKING:

        @property
        def get(self) -> _Get[V]: ...
        @property
        def pop(self) -> _Pop[V]: ...

        # For `dict(d)`, pyright does not look through a descriptor.
        keys: BoundMethod[[], list[str]]  # type: ignore[assignment]

    else:

        @Marker(frees_space=True)
        def pop(self, key: str, default: V | None = None) -> V | None:
            """Remove ``key``, and return its value, or ``default`` if it is absent."""
            return self.items.pop(key, default)

        @readonly
        def get(self, key: str, default: V | None = None) -> V | None:
            """Return the value of ``key``, or ``default``."""
            return self.items.get(_key(key), default)

        @listing("keys")
        def keys(self) -> list[str]:
            """Return all keys."""
            return as_list(self.items, "keys")

    @listing("values")
    def values(self) -> list[V]:  # type: ignore[override]
        """Return all values."""
        return as_list(self.items, "values")

    @listing("items")
    def copy(self) -> builtins.dict[str, V]:
        """Return all items, as they are at one moment."""
        return self.items.copy()

    @readonly
    def size(self) -> int:
        """Return the number of items."""
        return len(self.items)

    @readonly
    def _lookup(self, key: str) -> V:
        return self.items[_key(key)]

    @readonly
    def _has(self, key: str) -> bool:
        return _key(key) in self.items

    def __getitem__(self, key: str) -> V:
        return self._lookup(key)

    def __setitem__(self, key: str, value: V) -> None:
        call_and_wait(self.set, key, value)

    def __delitem__(self, key: str) -> None:
        call_and_wait(self.delete, key)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str | int | float | None) and self._has(_key(key))

    def __iter__(self) -> Iterator[str]:
        return iterate(self, "keys", ReplicatedDict.keys)  # type: ignore[arg-type]

    def __reversed__(self) -> Iterator[str]:
        return reversed(ReplicatedDict.keys(self))  # type: ignore[call-arg]

    def __len__(self) -> int:
        return ReplicatedDict.size(self)

    def __eq__(self, other: object) -> bool:
        kind = Mapping if applying.features.compares_collections else dict
        return ReplicatedDict.copy(self) == other if isinstance(other, kind) else NotImplemented

    __hash__ = object.__hash__

    @readonly
    def _repr_items(self) -> list[Any]:
        return [
            [[key, self.items[key]] for key in islice(self.items, ITEMS_SHOWN)],
            len(self.items),
        ]

    def __repr__(self) -> str:
        def text(found: list[Any]) -> str:
            return listed("{}", [f"{key!r}: {value!r}" for key, value in found[0]], found[1])

        return represent(self._repr_items, text)


def _key(key: object) -> str:
    return key if type(key) is str else string_key(key, "a ReplicatedDict")
