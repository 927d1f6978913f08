"""The sets that a replicated method sees: they have the same order on every member.

The order of Python's own sets depends on the hash seed of the process, and on their history.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from raftd.objects.format import classes, instances, standard_types
from raftd.objects.format.features import applying
from raftd.objects.format.notes import NAMES, VERSION
from raftd.objects.format.placeholders import Unknown


def order_key(value: Any) -> tuple[Any, ...]:
    """Return a key that orders any storable values; numbers and strings ascend."""
    kind = type(value)
    if kind is str:
        return 2, value
    if applying.schemas and (recorded := _recorded_key(value)):
        return recorded
    if kind is Unknown:
        name, data, *_ = value._raftd_payload
        return 7, name, order_key(data)
    if form := classes.BY_TYPE.get(kind):
        data = form.write(value)
        if form.defaults:  # So that a new field does not change the order.
            data = {
                k: v for k, v in data.items() if k not in form.defaults or v != form.defaults[k]
            }
        return 7, form.name, order_key(data)
    if standard := standard_types.BY_TYPE.get(kind):
        return 6, standard.tag, order_key(standard.write(value))
    if isinstance(value, (int, float)) and value == value:  # noqa: PLR0124 (not NaN)
        return 1, value
    if isinstance(value, str):
        return 2, str.__str__(value)
    if isinstance(value, (tuple, list)):
        return 3, *map(order_key, value)
    if isinstance(value, (set, frozenset)):
        return 4, *sorted(map(order_key, value))
    if isinstance(value, dict):
        return 5, *sorted(map(order_key, value.items()))
    return 0, kind.__name__


def _recorded_key(value: Any) -> tuple[Any, ...]:
    """Return the key of a value whose class is recorded, whichever version this member has."""
    schema = instances.schema_of(value)
    if schema is None or not (found := instances.identity(value, *schema.codec)):
        return ()
    name, data, notes = found[1]
    return 7, name, order_key(data), order_key(notes.get(NAMES)), notes.get(VERSION, 1)


def in_order(items: Iterable[Any]) -> list[Any]:
    return sorted(items, key=order_key)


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
