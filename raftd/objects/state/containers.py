"""Copies the containers in a value, such as the result of a read, and shares its other objects."""

import copy
from collections import Counter, OrderedDict, defaultdict, deque
from typing import Any, Final

from raftd.objects.format import classes
from raftd.objects.format.codec import is_scalar
from raftd.objects.state.private import inner_values, new_copier, reachable

_CONTAINERS: Final = (dict, list, set, bytearray, defaultdict, OrderedDict, Counter, deque)


def shallow_copy(container: Any) -> Any:
    """Copy a container to which a read is adding items, or from which it is removing them again."""
    sizes = [len(container)]
    while True:
        try:
            return copy.copy(container)
        except RuntimeError, KeyError:  # An OrderedDict lets other threads run meanwhile.
            # One attempt can span the read's last addition and its first removal, but not two.
            if sizes[-2:] == [size := len(container)] * 2:
                raise
            sizes.append(size)


def copy_containers(value: Any, *, declared: bool = False) -> Any:
    """Return a value with its lists, dicts and sets copied at every depth.

    Args:
        declared: Copy tuples and declared classes too. Other objects are always shared.
    """
    return value if is_scalar(value) else _Tree(declared).copy(value)


class _Tree:
    """Gives each place its own copy, as a client gets it, since the caller may edit just one."""

    def __init__(self, declared: bool) -> None:
        self._declared = declared
        self._done: dict[int, tuple[Any, Any]] = {}  # By id: a container and its copy.
        self._keeps_copies = False
        self._in_deques: _DequeItems | None = None

    def copy(self, value: Any) -> Any:
        if is_scalar(value):
            return value
        if self._declared and type(value) in classes.BY_TYPE:
            return self._instance(value)
        if self._declared and type(value) is tuple:
            return tuple([self.copy(item) for item in value])
        if not isinstance(value, (dict, list, set, deque, bytearray)):
            return value
        if id(value) in self._done:
            self._keeps_copies = True  # With cycles, the number of places may be exponential.
            return self._done[id(value)][1]
        # Another thread may change the value, so it is copied in one step, and not used after that.
        is_ordered = type(value) is OrderedDict and not vars(value)
        result: Any = value.copy() if is_ordered else copy.copy(value)
        # But the constructor or ``append`` of a subclass may have dropped or moved items.
        source: Any = result if type(value) in _CONTAINERS else value
        if self._declared:  # It may contain itself. Cluster version 2 copies as release 0.2.0 does.
            self._done[id(value)] = value, result
        if isinstance(value, dict):
            for key, item in list(source.items()):
                result[key] = self.copy(item)
        elif isinstance(value, list):
            result[:] = [self.copy(item) for item in source]
        elif self._declared and isinstance(value, deque):
            self._fill_deque(result, source)
        if not self._keeps_copies:
            self._done.pop(id(value), None)
        return result

    def _instance(self, value: Any) -> Any:
        return new_copier()(value)

    def _fill_deque(self, result: deque[Any], source: deque[Any]) -> None:
        self._in_deques = self._in_deques or _DequeItems()
        self._in_deques._fill_deque(result, source)


class _DequeItems(_Tree):
    """Release 0.3.0 copies nothing inside a deque, so a shared part stays one, and costs once."""

    def __init__(self) -> None:
        super().__init__(declared=True)
        self._keeps_copies = True
        self._copier = new_copier()
        self._searched: dict[int, Any] = {}
        self._with_subclass: set[int] = set()

    def copy(self, value: Any) -> Any:
        return value if _is_subclass(value) else super().copy(value)

    def _instance(self, value: Any) -> Any:
        self._search(value)
        return value if id(value) in self._with_subclass else self._copier(value)

    def _search(self, value: Any) -> None:
        """Note the parts of a value that lead to a subclass."""
        holders: dict[int, list[Any]] = defaultdict(list)

        def following(part: Any) -> list[Any]:
            inner = [] if id(part) in self._searched else list(inner_values(part))
            for each in inner:
                holders[id(each)].append(part)
            return inner

        parts = reachable(value, following)
        self._searched |= parts
        waiting = [v for k, v in parts.items() if k in self._with_subclass or _is_subclass(v)]
        while waiting:
            self._with_subclass.add(key := id(waiting.pop()))
            waiting += holders.pop(key, ())

    def _fill_deque(self, result: deque[Any], source: deque[Any]) -> None:
        # Release 0.3.0 returns a deque with any items, and runs no further method of a subclass.
        try:
            items = [self.copy(item) for item in list(deque.__iter__(source))]
            deque.clear(result)
            deque.extend(result, items)
        except Exception:
            self._copier = new_copier()  # The former one remembers incomplete copies.


def _is_subclass(value: Any) -> bool:
    """Return whether it is of a container's undeclared subclass, whose copy may be wrong."""
    if not issubclass(type(value), _CONTAINERS):
        return False
    kind = value.__class__  # A stand-in has that of its container.
    return kind not in _CONTAINERS and kind not in classes.BY_TYPE
