"""Saves a subclass of a built-in container for a read, without running its methods.

``pickle`` restores the attributes, and then adds each item again. A method of the subclass may
drop, move or count the item, or call a listener, although the read has added nothing.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from functools import lru_cache
from itertools import chain
from typing import Any, Final

from raftd.objects.format.namespaces import has_cached_property

_BASES: Final = (OrderedDict, defaultdict, dict, list, set, deque)
_HOOKS: Final = ("__new__", "__reduce__", "__reduce_ex__", "__getstate__", "__setstate__")


@lru_cache(1024)
def base_of(kind: Any) -> Any:
    """Return the container that a class extends; None also if the class says how it is copied."""
    base = next((each for each in _BASES if issubclass(kind, each)), None)
    own = [each for each in kind.__mro__ if each not in (object, Counter, *_BASES)]
    return base if own and not any(hook in vars(each) for each in own for hook in _HOOKS) else None


def fill(result: Any, value: Any, copy: Callable[[Any], Any]) -> None:
    """Give a new instance the keys of ``value``, and copies of its items and attributes."""
    kind: Any = type(value)
    base = base_of(kind)
    if issubclass(base, dict):
        if base is defaultdict:
            base.__init__(result, value.default_factory)
        flat = list(chain.from_iterable(base.items(value)))  # In one step, as in `parts_of`.
        for key, item in zip(flat[::2], flat[1::2], strict=True):
            base.__setitem__(result, key, copy(item))
    else:
        items = list(base.__iter__(value))
        limit = [value.maxlen] if base is deque else []
        base.__init__(result, items if base is set else map(copy, items), *limit)
    state: Any = object.__getstate__(value)
    attributes, slots = state if type(state) is tuple else (state, {})
    if kind.__dictoffset__ and vars(value) is value:  # Its items are its attributes.
        object.__setattr__(result, "__dict__", result)
    else:
        for name, part in dict(attributes or {}).items():
            if not has_cached_property(kind, name):
                vars(result)[name] = copy(part)
    for name, part in slots.items():
        object.__setattr__(result, name, copy(part))
