"""The values that reads have left in the `functools.cached_property` attributes of objects.

Each member has other reads, so a replicated method never sees such a value. When the method
invalidates the attribute of its working copy, the program's object loses its value too.
"""

from typing import Any

from raftd.objects.state.base import dict_of, layout
from raftd.objects.state.private import belongs_to_process
from raftd.objects.state.state import Attribute, State


class WatchedAttributes(dict[str, Any]):
    """The ``__dict__`` of a working copy. It notes the names that a method tries to remove."""

    __slots__ = ("_invalidated",)

    def __init__(self, invalidated: set[str]) -> None:
        self._invalidated = invalidated

    def pop(self, name: str, /, *default: Any) -> Any:
        self._invalidated.add(name)
        return super().pop(name, *default)

    def __delitem__(self, name: str) -> None:
        self._invalidated.add(name)
        super().__delitem__(name)

    def __contains__(self, name: Any) -> bool:
        # The method would go on to delete a value that it found, but it finds none of a read.
        self._invalidated.add(name)
        return super().__contains__(name)


def note_initial_caches(state: State) -> None:
    """Note the cached properties that have a value when a node first starts."""
    state.initial_caches = {
        (path, name)
        for path, instance in state.objects.items()
        for name in layout(type(instance)).caches & dict_of(instance).keys()
    }


def is_from_read(state: State, path: str, name: str, value: Any) -> bool:
    """Return whether a restart would leave empty a cached property that has no row."""
    is_late = state.initial is not None and (path, name) not in state.initial_caches
    return is_late and not belongs_to_process(value)


def left_by_reads(state: State) -> list[Attribute]:
    """Return the attributes that reads or setters have changed, and the program has not."""
    with state.lock:
        traces = {key: state.traces.get(key) for key in list(state.untraced)}
        return [key for key, trace in traces.items() if not (trace and trace.check_shared())]


def note_parts(state: State, keys: set[Attribute]) -> None:
    """Note that attributes may be parts of one cache, such as an index and its "built" flag."""
    group = keys.union(*(state.caches.get(key, ()) for key in keys))
    if len(group) > 1:
        state.caches.update(dict.fromkeys(group, group))


def other_parts(state: State, key: Attribute) -> set[Attribute]:
    """Return the attributes that must be reset together with this one."""
    if key not in state.caches:
        return set()
    filled = (set(left_by_reads(state)) - state.from_setters) | state.handed_out
    return (state.caches[key] & filled) - {key}
