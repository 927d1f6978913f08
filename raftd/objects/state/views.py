"""Dicts and lists whose items are rows of a table, decoded only when they are used."""

from collections.abc import Callable, Iterable, Iterator, MutableMapping, MutableSequence
from threading import get_ident
from typing import Any, Final, NoReturn
from weakref import WeakSet

from raftd.objects.format.codec import ItemView, decode, is_scalar, string_key
from raftd.objects.format.features import applying
from raftd.objects.format.placeholders import hand_over
from raftd.objects.format.rows import encode_row
from raftd.objects.format.tables import STAMP, Draft

_STAMP_BYTES: Final = STAMP.size


class Moment:
    """The values of a view at one moment, which are decoded only when they are used."""

    def __init__(self, view: "RowView") -> None:
        self._view, self._draft = view, view.draft.copy()
        self._thread, self._schemas = get_ident(), applying.schemas
        self.held: dict[str, Any] = {}  # Its values for the keys that were changed since.
        self._decoded = view._mutable  # Those of the others, shared with the view.

    def __iter__(self) -> Iterator[Any]:
        draft = self._draft
        numbers = range(draft.first, draft.first + draft.size)
        return map(self._value, map(str, numbers) if isinstance(self._view, ListView) else draft)

    def _value(self, key: str) -> Any:
        # `held` last: the method fills it before a change, and this may be a listener's thread.
        value = self._decoded.get(key, self)
        if (value := self.held.get(key, value)) is not self:
            return self._view._give(value)
        # `using_schemas` would cost three times as much as decoding a number.
        outer, applying.schemas = applying.schemas, self._schemas
        try:
            value = self._view._decode(self._draft.get(key) or b"")
        finally:
            applying.schemas = outer
        # Another thread would overwrite the value that the method has changed meanwhile.
        if not (is_scalar(value) or self._view._copies) and get_ident() == self._thread:
            self._decoded[key] = value
        return value


class RowView(ItemView):
    """A view of one table during one call.

    Args:
        where: The attribute, for errors.
        stamp: Returns a stamp that is greater than all before it.
    """

    __slots__ = ("_copies", "_moments", "_mutable", "_stamp", "_string_keys", "_where", "draft")

    _prefix_bytes = 0

    def __init__(
        self, draft: Draft, where: str, stamp: Callable[[], bytes], string_keys: bool
    ) -> None:
        self.draft = draft
        self._where = where
        self._stamp = stamp
        self._string_keys = string_keys
        # Lists and dicts that the method holds, and may change in place until it returns.
        self._mutable: dict[str, Any] = {}
        self._moments: WeakSet[Moment] | None = None
        self._copies: Any = None

    def lending(self, copies: Any) -> "RowView":
        """Return a view for reading the same items, which it gets from an `ItemCopies`."""
        view = type(self)(self.draft, self._where, self._stamp, self._string_keys)
        self._moments = WeakSet() if self._moments is None else self._moments
        view._copies, view._moments, view._mutable = copies, self._moments, self._mutable
        return view

    def moment(self, part: str) -> Iterable[Any]:
        """Return the present keys or values, which later changes of the view do not alter."""
        if part == "keys":
            return self.draft.copy()
        moment = Moment(self)
        self._moments = WeakSet() if self._moments is None else self._moments
        self._moments.add(moment)
        return moment

    def _keep(self, key: str) -> None:
        """Give the moments a value that is about to be replaced."""
        row = self.draft.get(key)
        for moment in self._moments or ():
            if row is not None and key not in moment.held:
                moment.held[key] = self._read(key, row)

    def _decode(self, row: bytes) -> Any:
        value = hand_over(decode(row[self._prefix_bytes :]))
        return self._copies.lend(self._where, value) if self._copies else value

    def _give(self, value: Any) -> Any:
        """Return an item that the method may hold; to a callback, a copy of it."""
        return self._copies.of_value(self._where, value) if self._copies else value

    def _read(self, key: str, row: bytes) -> Any:
        if key in self._mutable:
            return self._give(self._mutable[key])
        if self._copies:
            return self._decode(row)
        value = decode(row[self._prefix_bytes :])
        # The method may have got the item while a listener's thread was decoding it.
        return value if is_scalar(value) else self._mutable.setdefault(key, hand_over(value))

    def _write(self, key: str, prefix: bytes, value: Any) -> None:
        if self._moments:
            self._keep(key)
        if is_scalar(value):
            self._mutable.pop(key, None)
            self.draft.put(key, prefix + encode_row(value, self._where, None, False))
        else:
            self._mutable[key] = value
            # The value itself is written by `flush`.
            self.draft.put(key, self.draft.get(key) or prefix + b"null")

    def _remove(self, key: str) -> None:
        if self._moments:
            self._keep(key)
        self._mutable.pop(key, None)
        self.draft.delete(key)

    def flush(self) -> None:
        """Write the values that may have been changed in place."""
        for key, value in list(self._mutable.items()) if self._mutable else ():
            row, skip = self.draft.get(key) or b"", self._prefix_bytes
            data = encode_row(value, self._where, row[skip:], self._string_keys)
            self.draft.put(key, row[:skip] + data)

    def clear(self) -> None:
        self._moments, self._mutable = None, {}  # The moments go on sharing the former values.
        self.draft.clear()

    def __len__(self) -> int:
        return self.draft.size

    def __repr__(self) -> str:
        return repr(self.copy())


class DictView(RowView, MutableMapping[str, Any]):
    """A dict with string keys."""

    __slots__ = ()

    _prefix_bytes = _STAMP_BYTES

    def _key(self, key: object) -> str:
        return key if type(key) is str else string_key(key, self._where)

    def __getitem__(self, key: str) -> Any:
        name = self._key(key)
        row = self.draft.get(name)
        if row is None:
            raise KeyError(key)
        return self._read(name, row)

    def __setitem__(self, key: str, value: Any) -> None:
        name = self._key(key)
        row = self.draft.get(name)
        self._write(name, self._stamp() if row is None else row[:_STAMP_BYTES], value)

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self._remove(self._key(key))

    def __contains__(self, key: object) -> bool:
        return self.draft.get(self._key(key)) is not None

    def __iter__(self) -> Iterator[str]:
        return iter(self.draft)

    def __reversed__(self) -> Iterator[str]:
        return reversed(self.draft)

    def __or__(self, other: dict[str, Any]) -> dict[str, Any]:
        return self.copy() | other

    def __ror__(self, other: dict[str, Any]) -> dict[str, Any]:
        return other | self.copy()

    def __ior__(self, other: dict[str, Any]) -> "DictView":
        self.update(other)
        return self

    def __call__(self) -> Iterable[tuple[str, Any]]:
        """Let ``items`` also be used as the method of a dict."""
        return self.items()

    def popitem(self) -> tuple[str, Any]:
        for key in reversed(self):
            return key, self.pop(key)
        raise KeyError("popitem(): dictionary is empty")

    def copy(self) -> dict[str, Any]:
        return {key: self[key] for key in self}


class ListView(RowView, MutableSequence[Any]):
    """A list. Adding and removing at either end is cheap; elsewhere it rewrites all items."""

    __slots__ = ()

    def _key(self, index: int) -> str:
        size = self.draft.size
        if not -size <= index < size:
            raise IndexError("list index out of range")
        return str(self.draft.first + index % size)

    def _rewrite(self, change: Callable[[list[Any]], object]) -> None:
        items = self.copy()
        change(items)
        self.clear()
        self.extend(items)

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return [self[at] for at in range(*index.indices(len(self)))]
        key = self._key(index)
        return self._read(key, self.draft.get(key) or b"")

    def __setitem__(self, index: Any, value: Any) -> None:
        if isinstance(index, slice):
            self._rewrite(lambda items: items.__setitem__(index, value))
        else:
            self._write(self._key(index), b"", value)

    def __delitem__(self, index: Any) -> None:
        if index in (0, -len(self)):
            self._remove(self._key(0))
            self.draft.first = self.draft.first + 1 if self.draft.size else 0
        elif index in (-1, len(self) - 1):
            self._remove(self._key(-1))
        else:
            self._rewrite(lambda items: items.__delitem__(index))

    def insert(self, index: int, value: Any) -> None:
        if index >= len(self):
            self._write(str(self.draft.first + len(self)), b"", value)
        elif index == 0:
            self.draft.first -= 1
            self._write(str(self.draft.first), b"", value)
        else:
            self._rewrite(lambda items: items.insert(index, value))

    def pop(self, index: int = -1) -> Any:
        if not self:
            raise IndexError("pop from empty list")
        return super().pop(index)

    def sort(self, **options: Any) -> None:
        self._rewrite(lambda items: items.sort(**options))

    def __eq__(self, other: object) -> bool:
        return self.copy() == other

    __hash__ = None  # type: ignore[assignment]

    def __add__(self, other: list[Any]) -> list[Any]:
        return self.copy() + other

    def __radd__(self, other: list[Any]) -> list[Any]:
        return other + self.copy()

    def copy(self) -> list[Any]:
        return [self[index] for index in range(len(self))]


class Items(dict[str, Any], ItemView):
    """The items of a dict outside a call: ``d.items[key]`` and ``d.items()`` both work."""

    def __call__(self) -> Iterable[tuple[str, Any]]:
        """Return the pairs."""
        return self.items()


def _refuse(*_: object, **__: object) -> NoReturn:
    raise TypeError("this is a copy of replicated state; change it by calling a replicated method")


class FrozenItems(Items):
    """`Items` of an object that belongs to a node; read-only, because a change would be lost."""

    __setitem__ = __delitem__ = __ior__ = _refuse
    clear = pop = popitem = setdefault = update = _refuse

    _on_listing: Callable[[], object] | None = None

    def __call__(self) -> Iterable[tuple[str, Any]]:
        if self._on_listing:
            self._on_listing()
        return self.items()

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (self.copy(),)


class FrozenList(list[Any], ItemView):
    """The items of a list outside a call, of an object that belongs to a node."""

    __setitem__ = __delitem__ = __iadd__ = __imul__ = _refuse
    append = clear = extend = insert = pop = remove = reverse = sort = _refuse

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (self.copy(),)


def freeze(items: Any, on_listing: Callable[[], object]) -> FrozenItems | FrozenList:
    """Return all items of a collection, for a cache that makes ``d.items[key]`` cheap.

    Args:
        on_listing: Is called when ``d.items()`` hands out values that the reader may change.
    """
    if not isinstance(items, dict):
        return FrozenList(items)
    frozen = FrozenItems(items)
    if not all(map(is_scalar, items.values())):
        frozen._on_listing = on_listing
    return frozen
