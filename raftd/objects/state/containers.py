"""Copies the containers of a value for a reader, and for a call at cluster version 2."""

import copy
from collections import OrderedDict, deque
from inspect import isfunction
from typing import Any

from raftd.objects.format import classes
from raftd.objects.state import subclasses
from raftd.objects.state.private import COLLECTIONS, PLAIN, duplicate


def copy_containers(value: Any, *, declared: bool = False) -> Any:
    """Return a copy that shares no built-in container with ``value``.

    Args:
        declared: Copy tuples and declared classes too. Other objects are always shared.
    """
    return _copy_containers(value, declared, {})


def _hides_items(value: Any) -> bool:
    """Recognize a dict such as a ``MultiDict``, of which only its own ``__copy__`` has all."""
    kind: Any = type(value)
    return isinstance(value, dict) and hasattr(kind, "__copy__") and isfunction(kind.items)


def _copy_containers(value: Any, declared: bool, done: dict[int, tuple[Any, Any]]) -> Any:
    if type(value) in PLAIN:
        return value
    if declared and type(value) in classes.BY_TYPE:
        return duplicate(value, "", lambda instance: instance, ordered=False)
    if declared and type(value) is tuple:
        return tuple([_copy_containers(item, declared, done) for item in value])
    if not isinstance(value, (dict, list, set, deque, bytearray)):
        return value
    if id(value) in done:
        return done[id(value)][1]
    if declared and subclasses.base_of(type(value)) and not hasattr(type(value), "__copy__"):
        return subclasses.rebuild(
            value,
            done,
            key=lambda key: key,
            item=lambda item: _copy_containers(item, declared, done),
            # Unless it is an item too, it may be a linked list that is too deep to copy.
            attribute=lambda part: done.get(id(part), (part, part))[1],
        )
    # Another thread may change the value, so it is copied in one step, and not used after that.
    is_ordered = type(value) is OrderedDict and not vars(value)
    result: Any = value.copy() if is_ordered else copy.copy(value)
    # But the constructor or ``append`` of a subclass may have dropped or moved items.
    source: Any = result if type(value) in (dict, list, *COLLECTIONS) else value
    if declared:  # It may contain itself. Cluster version 2 copies as release 0.2.0 does.
        done[id(value)] = value, result
    if declared and result is not value and _hides_items(result):
        for key, item in list(dict.items(result)):
            dict.__setitem__(result, key, _copy_containers(item, declared, done))
    elif isinstance(value, dict):
        for key, item in list(source.items()):
            result[key] = _copy_containers(item, declared, done)
    elif isinstance(value, list):
        result[:] = [_copy_containers(item, declared, done) for item in source]
    elif declared and isinstance(value, deque):
        items = [_copy_containers(item, declared, done) for item in list(source)]
        result.clear()
        result.extend(items)
    return result
