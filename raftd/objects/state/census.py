"""Shows that nothing in a value has changed, without Python code for each of its parts.

Reads compare the same value again and again. If each part still refers to the same objects, it
cannot have changed; otherwise it takes a full comparison to tell.
"""

import gc
import operator
from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterable
from functools import lru_cache
from itertools import chain
from types import BuiltinFunctionType
from typing import Any, Final

from raftd.objects.format.codec import ItemView
from raftd.objects.state.equality import fingerprint
from raftd.objects.state.private import inner_values, is_data, is_watched, reachable

_CONTAINERS: Final[tuple[Any, ...]] = (dict, OrderedDict, list, set, deque)
_KNOWN: Final = {*_CONTAINERS, defaultdict, tuple, frozenset, str, bytes, int, float, object}
_HEAP_TYPE: Final = 1 << 9
_OPAQUE_COST: Final = 500
"""A part with state in C takes about as long to check as this many references."""


@lru_cache(1024)
def _has_only_references(kind: type) -> bool:
    """Return whether a class has no mutable state in C, unlike ``bytearray``."""
    return not issubclass(kind, ItemView) and all(
        base.__flags__ & _HEAP_TYPE and type(vars(base).get("__new__")) is not BuiltinFunctionType
        for base in kind.__mro__
        if base not in _KNOWN
    )


class Census:
    """The references in a value at one moment, and the contents of its parts with state in C.

    Args:
        with_objects: Look into objects of undeclared classes too.
    """

    def __init__(self, value: Any, *, with_objects: bool) -> None:
        counts = is_data if with_objects else is_watched

        def following(part: Any) -> Iterable[Any]:
            kind: Any = type(part)
            return inner_values(part) if counts(kind) and _has_only_references(kind) else ()

        by_kind: dict[Any, list[Any]] = defaultdict(list)
        for part in reachable(value, following).values():
            by_kind[type(part)].append(part)
        kinds = list(filter(counts, by_kind))
        self._opaque = [
            part for kind in kinds if not _has_only_references(kind) for part in by_kind[kind]
        ]
        self._contents = fingerprint(self._opaque)
        self._value = value
        self._containers = [
            (base, by_kind[kind])
            for kind in kinds
            for base in _CONTAINERS
            if issubclass(kind, base)
        ]
        self._objects = [
            part for kind in kinds if kind not in (dict, list, set, tuple) for part in by_kind[kind]
        ]
        self._lengths, self._references = self._count()

    @property
    def size(self) -> int:
        return len(self._references) + _OPAQUE_COST * len(self._opaque)

    def _count(self) -> tuple[list[int], list[Any]]:
        lengths: list[int] = []
        references = gc.get_referents(*self._objects)  # It would omit the keys of a dict.
        for base, parts in self._containers:
            lengths += map(base.__len__, parts)
            references += chain.from_iterable(map(base.__iter__, parts))
            if base is dict:
                references += chain.from_iterable(map(dict.values, parts))
        return [*lengths, len(references)], references

    def is_current(self, value: Any) -> bool:
        if value is not self._value or (
            self._opaque and fingerprint(self._opaque) != self._contents
        ):
            return False
        lengths, references = self._count()
        if lengths != self._lengths:
            return False
        return all(map(operator.is_, references, self._references, strict=True))
