"""Compares a value with its copy from before a read, in all that a method could tell apart."""

import operator
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Collection
from typing import Any, Final

from raftd.objects.format import standard_types
from raftd.objects.state.base import Stateful
from raftd.objects.state.private import Fingerprint, is_data, is_watched

_SETTINGS: Final[dict[type, str]] = {
    defaultdict: "default_factory",
    deque: "maxlen",
    OrderedDict: "__dict__",
}
"""The state of a container apart from its items."""


def are_equal(one: Any, other: Any) -> bool:
    """Compare a value with a copy. Unlike ``==``, order, types and all fields count."""
    try:
        try:
            return _are_equal(one, other)
        except RecursionError:  # It contains itself.
            return bool(fingerprint(one) == fingerprint(other))
    except Exception:  # Such as the comparison of two arrays.
        return False


def _are_equal(one: Any, other: Any) -> bool:
    if one is other:
        return True
    kind: Any = type(one)
    if kind is not type(other):
        return False
    if (name := _SETTINGS.get(kind)) and not _are_equal(getattr(one, name), getattr(other, name)):
        return False
    if kind is list or kind is tuple or kind is deque:
        return _have_equal_items(one, other)
    if kind in (dict, defaultdict, OrderedDict, Counter):
        return _have_equal_items(one, other) and _have_equal_items(one.values(), other.values())
    if kind is float or kind in standard_types.BY_TYPE:  # Such as one instant in two zones.
        return repr(one) == repr(other)
    if kind is set or kind is frozenset:
        return bool(one == other) and (
            {*map(type, one), *map(type, other)} <= {str, int, bytes}
            or _have_equal_items(one, [*map(dict(zip(other, other, strict=True)).get, one)])
        )
    if is_watched(kind) or issubclass(kind, Stateful):
        return bool(fingerprint(one) == fingerprint(other))
    has_parts = is_data(kind)  # type: ignore[arg-type]
    return bool(one == other) and (not has_parts or fingerprint(one) == fingerprint(other))


def is_it(found: tuple[Any, ...], value: Any) -> bool:
    """Return whether a value, or none, is this very object."""
    return bool(found) and found[0] is value


def fingerprint(value: Any) -> Any:
    return Fingerprint(value, lambda _: True, for_reads=True).parts


def _have_equal_items(one: Collection[Any], other: Collection[Any]) -> bool:
    # A copy shares the items that cannot change, so the first comparison often decides.
    return len(one) == len(other) and (
        all(map(operator.is_, one, other, strict=False))
        or all(map(_are_equal, one, other, strict=False))
    )
