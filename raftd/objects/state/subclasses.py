"""Copies a subclass of a built-in container without running its methods.

``copy`` restores the attributes, and then adds each item again. A method of the subclass may drop,
move or convert the item, or count it twice in an attribute.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from functools import cached_property, lru_cache
from itertools import chain
from typing import Any, Final

_BASES: Final = (OrderedDict, defaultdict, dict, list, set, deque)
_HOOKS: Final = ("__new__", "__reduce__", "__reduce_ex__", "__getstate__", "__setstate__")

_Copy = Callable[[Any], Any]


@lru_cache(1024)
def base_of(kind: Any) -> Any:
    """Return the container that a class extends; None also if the class says how it is copied."""
    base = next((each for each in _BASES if issubclass(kind, each)), None)
    own = [each for each in kind.__mro__ if each not in (object, Counter, *_BASES)]
    return base if own and not any(hook in vars(each) for each in own for hook in _HOOKS) else None


def rebuild(
    value: Any, done: dict[int, tuple[Any, Any]], *, key: _Copy, item: _Copy, attribute: _Copy
) -> Any:
    """Return a copy, with a function for each kind of part.

    Args:
        done: Gets the value and its copy by id, before any part that may lead back to it.
    """
    kind: Any = type(value)
    base = base_of(kind)
    result = base.__new__(kind)
    done[id(value)] = value, result
    if issubclass(base, dict):
        if base is defaultdict:
            base.__init__(result, attribute(value.default_factory))
        flat = list(chain.from_iterable(base.items(value)))  # In one step, as in `parts_of`.
        for name, part in zip(flat[::2], flat[1::2], strict=True):
            base.__setitem__(result, key(name), item(part))
    else:
        parts = map(key if base is set else item, list(base.__iter__(value)))
        base.__init__(result, parts, *([value.maxlen] if base is deque else []))
    state: Any = object.__getstate__(value)
    attributes, slots = state if type(state) is tuple else (state, {})
    if kind.__dictoffset__ and vars(value) is value:  # Its items are its attributes.
        object.__setattr__(result, "__dict__", result)
    else:
        for name, part in dict(attributes or {}).items():
            if not isinstance(getattr(kind, str(name), None), cached_property):
                vars(result)[name] = attribute(part)
    for name, part in slots.items():
        object.__setattr__(result, name, attribute(part))
    return result
