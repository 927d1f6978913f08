"""Keeps an instance that is found by identity one object in the copy that a read saves.

That copy shares its keys with the original. If a node of a graph were copied where it is an item,
it would no longer be found where it is a key.
"""

from collections.abc import Hashable, Iterable
from typing import Any

from raftd.objects.state.private import inner_values, reachable, save


def rejoin_keys(copy: Any, copies: dict[int, tuple[Any, Any]], classes: Iterable[type]) -> Any:
    """Return a saved value that has the originals of such keys in all places.

    Args:
        copies: By id, each part that was copied, with its copy.
        classes: Those of the copied instances.
    """
    if not any(issubclass(kind, Hashable) for kind in classes):
        return copy
    keys = [
        key
        for part in reachable(copy, inner_values).values()
        for base in (dict, set, frozenset)
        if issubclass(type(part), base)
        for key in list(base.__iter__(part))
    ]
    compared = reachable(keys, lambda part: () if _has_identity(type(part)) else inner_values(part))
    originals = {
        id(each): (each, part)
        for part in compared.values()
        if (pair := copies.get(id(part))) and (_has_identity(type(part)) or _differ_in_hash(*pair))
        for each in pair
    }
    return save(copy, originals, lambda part: part)[0] if originals else copy


def _differ_in_hash(original: Any, copy: Any) -> bool:
    try:
        return hash(original) != hash(copy)
    except Exception:  # Not every part of a key needs a hash.
        return False


def _has_identity(kind: Any) -> bool:
    return kind.__eq__ is object.__eq__
