"""The sets that a replicated method sees: they have the same order on every member.

The order of Python's own sets depends on the hash seed of the process, and on their history.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise, starmap
from operator import eq, itemgetter
from typing import Any

from raftd.objects.format import carried, classes, instances, standard_types
from raftd.objects.format.features import applying
from raftd.objects.format.notes import NAMES, VERSION
from raftd.objects.format.placeholders import Unknown, meaning

_Key = tuple[Any, ...]


def in_order(items: Iterable[Any]) -> list[Any]:
    """Sort any storable values; numbers and strings ascend."""
    pairs = sorted([(_key(item), item) for item in items], key=itemgetter(0))
    if any(starmap(eq, pairwise(map(itemgetter(0), pairs)))):
        pairs.sort(key=lambda pair: (pair[0], _whole_key(pair[1])))
    return [item for _, item in pairs]


def _whole_key(value: Any) -> _Key:
    """Tell apart values without a schema that differ in carried fields or in later hooks."""
    return _key(value, is_whole=True)


def _key(value: Any, is_whole: bool = False) -> _Key:
    kind = type(value)
    if kind is str:
        return 2, value
    inner = _whole_key if is_whole else _key
    if applying.schemas and (recorded := _recorded_key(value, inner)):
        return recorded
    if kind is Unknown:
        name, data, *_ = value._raftd_payload
        return 7, name, inner(meaning(value) if is_whole else data)
    if form := classes.BY_TYPE.get(kind):
        return 7, form.name, inner(_data(form, value, is_whole))
    if standard := standard_types.BY_TYPE.get(kind):
        return 6, standard.tag, inner(standard.write(value))
    if isinstance(value, (int, float)) and value == value:  # noqa: PLR0124 (not NaN)
        return 1, value
    if isinstance(value, str):
        return 2, str.__str__(value)
    if isinstance(value, (tuple, list)):
        return 3, *map(inner, value)
    if isinstance(value, (set, frozenset)):
        return 4, *sorted(map(inner, value))
    if isinstance(value, dict):
        return 5, *sorted(map(inner, value.items()))
    return 0, kind.__name__


def _data(form: classes.Form, value: Any, is_whole: bool) -> Any:
    """Return what orders an instance without a schema; a new field or version keeps the order."""
    if isinstance(form, classes.Hooks) and len(form.versions) > 1:
        versions = range(len(form.versions) if is_whole else 1, 0, -1)
        written = (instances.tried(form.write, value, version) for version in versions)
        return next((data for data in written if data is not None), None)
    data = form.write(value)
    if form.defaults:
        data = {k: v for k, v in data.items() if k not in form.defaults or v != form.defaults[k]}
    is_carrying = is_whole and isinstance(form, classes.Record)
    return carried.carried_by(value).values | data if is_carrying else data


def _recorded_key(value: Any, inner: Callable[[Any], _Key]) -> _Key:
    """Return the key of a value whose class is recorded, whichever version this member has."""
    schema = instances.schema_of(value)
    if schema is None or not (found := instances.identity(value, *schema.codec)):
        return ()
    name, data, notes = found[1]
    return 7, name, inner(data), inner(notes.get(NAMES)), notes.get(VERSION, 1)


def _ordered(kind: Any) -> Any:
    """Make a subclass iterate in order, and return itself from the operations of its base."""
    base = kind.__base__

    def keeping_order(operation: Callable[..., Any]) -> Callable[..., Any]:
        def method(self: Any, *others: Any) -> Any:
            result = operation(self, *others)
            return result if result is NotImplemented else kind(result)

        return method

    def iterate(self: Any) -> Iterator[Any]:
        return iter(in_order(base.__iter__(self)))

    def represent(self: Any) -> str:
        items = "{" + ", ".join(map(repr, self)) + "}" if self else ""
        return items if items and base is set else f"{base.__name__}({items})"

    names = ["copy", "union", "intersection", "difference", "symmetric_difference"]
    names += [f"__{side}{name}__" for side in ("", "r") for name in ("or", "and", "sub", "xor")]
    for name in names:
        setattr(kind, name, keeping_order(getattr(base, name)))
    kind.__iter__, kind.__repr__, kind.__name__ = iterate, represent, base.__name__
    return kind


@_ordered
class OrderedSet(set[Any]):
    __slots__ = ("_next",)

    def pop(self) -> Any:
        """Remove an item: the first of those that the set had when it was last sorted for this."""
        waiting: list[Any] = getattr(self, "_next", [])
        while waiting and waiting[-1] not in self:
            waiting.pop()
        if not self:
            raise KeyError("pop from an empty set")
        self._next = waiting = waiting or list(self)[::-1]
        self.remove(waiting[-1])
        return waiting.pop()


@_ordered
class OrderedFrozenSet(frozenset[Any]):
    __slots__ = ()
