"""Notices changes in the parts of a private attribute that a read cannot save.

A cache with such a part cannot be set aside as a whole, and its other parts must not be set aside
alone: a cursor would go back while its index stays filled.
"""

import gc
from collections import deque
from collections.abc import Callable, Iterable, MappingView
from contextlib import suppress
from datetime import tzinfo
from functools import lru_cache
from itertools import islice
from pathlib import PurePath
from queue import Queue
from types import BuiltinMethodType, MappingProxyType, MethodType, MethodWrapperType
from typing import Any, Final

from raftd.objects.format import classes, standard_types
from raftd.objects.format.codec import is_scalar
from raftd.objects.state.private import is_data, is_mutable, is_watched, slot_values

PARTS_MAX: Final = 100
"""Only this many of the outermost parts of a value are looked at, so that no read pays for more."""

_CONTAINERS: Final[tuple[Any, ...]] = (dict, list, tuple, set, deque)
METHODS: Final = (MethodType, BuiltinMethodType, MethodWrapperType)
_CONSTANT: Final = (PurePath, tzinfo, frozenset)
"""The first two cache things in themselves."""


class Wrapper:
    """The base of `visits.StandIn`. Only its container counts; the rest changes with each read."""

    __slots__ = ()
    _part: Any


class Unsaved:
    """The objects of undeclared classes, queues and bound methods in a value; false if none."""

    def __init__(self, value: Any) -> None:
        parts = _outermost([value], lambda kind: is_watched(kind) and kind not in classes.BY_TYPE)
        self._parts = [part for part in parts if _is_unsaved(type(part))]
        self._outline = outline(self._parts)

    def __bool__(self) -> bool:
        return bool(self._parts)

    def take_change(self) -> bool:
        """Return whether they have changed since the last call."""
        before, self._outline = self._outline, outline(self._parts)
        return before != self._outline


def _is_unsaved(kind: Any) -> bool:
    return _can_change(kind) and not is_watched(kind)


@lru_cache(1024)
def _can_change(kind: Any) -> bool:
    if kind in METHODS or issubclass(kind, Queue):
        return True
    return is_data(kind) and not issubclass(kind, _CONSTANT)


def outline(values: list[Any]) -> list[Any]:
    """Return something that differs once the outermost parts of these values have changed."""
    values = [each for each in values if _metaclass(each).__hash__]
    return [part if is_scalar(part) else _mark(part) for part in _outermost(values, _can_change)]


def holds(value: Any, part: Any) -> bool:
    """Return whether a mutable object, or a view of it, is among the outermost parts of a value."""
    found = _outermost([[value]], _can_change)
    views = [each for each in found if issubclass(type(each), (MappingView, MappingProxyType))]
    return any(each is part for each in found + gc.get_referents(*views)) and is_mutable(part)


def _mark(part: Any) -> tuple[Any, ...]:
    kind: Any = type(part)
    if kind is dict or kind is list:
        return id(part), len(part)
    if kind in standard_types.BY_TYPE or issubclass(kind, _CONSTANT):
        return id(part), None, part  # It is held, or its successor might get the same id.
    return id(part), [base.__len__(part) for base in _bases(kind)]


def _outermost(values: list[Any], enters: Callable[[Any], bool]) -> list[Any]:
    """Return values and their parts, breadth first, without running their code."""
    found = values.copy()
    for part in found:
        if (free := PARTS_MAX - len(found)) <= 1:  # A container would get none.
            break
        if enters(type(part)):
            # A class without a hash cannot be looked up.
            found += [each for each in _inside(part, free) if _metaclass(each).__hash__]
    return found


def _metaclass(value: Any) -> Any:
    return type(type(value))


@lru_cache(1024)
def _bases(kind: Any) -> list[Any]:
    return [base for base in _CONTAINERS if issubclass(kind, base)]


def _inside(value: Any, count: int) -> Iterable[Any]:
    kind: Any = type(value)
    if kind is list or kind is tuple:
        return list(value[: count // 2])
    if kind in METHODS:
        return [value.__self__]
    if issubclass(kind, Wrapper):
        return [value._part]
    found = list(slot_values(value))
    for base in _bases(kind):
        # Half, so that a long container leaves some for the attributes beside it.
        items = dict.values(value) if base is dict else base.__iter__(value)
        with suppress(RuntimeError):  # Another thread is changing it.
            found += islice(items, count // 2)
    return found
