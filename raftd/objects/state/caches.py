"""The values that reads have left in private attributes and cached properties.

Each member has other reads, so a replicated method never sees such a value. The attributes that
reads fill and use together are one cache, which is kept or reset as a whole.
"""

from functools import lru_cache
from typing import Any

from raftd.objects.format import log
from raftd.objects.format.codec import decode
from raftd.objects.format.features import applying, using_schemas
from raftd.objects.state import advice, aliases
from raftd.objects.state.base import Scope, Stateful, dict_of, layout
from raftd.objects.state.equality import are_equal
from raftd.objects.state.private import belongs_to_process, is_resource, is_watched, present
from raftd.objects.state.shapes import has_been
from raftd.objects.state.state import Attribute, State
from raftd.objects.state.unsaved import METHODS, holds


class WatchedAttributes(dict[str, Any]):
    """The ``__dict__`` of a working copy. It notes the names that a method tries to remove."""

    __slots__ = ("_removed", "_sought")

    def __init__(self, scope: Scope) -> None:
        self._sought, self._removed = scope.sought, scope.removed

    def pop(self, name: str, /, *default: Any) -> Any:
        self._removed.add(name)
        return super().pop(name, *default)

    def __delitem__(self, name: str) -> None:
        self._removed.add(name)
        super().__delitem__(name)

    def __contains__(self, name: Any) -> bool:
        # The method would go on to delete a value that it found, but it finds none of a read.
        self._sought.add(name)
        return super().__contains__(name)


def note_initial_caches(state: State) -> None:
    """Note the cached properties that have a value when a node first starts."""
    state.initial_caches = {
        (path, name)
        for path, instance in state.objects.items()
        for name in layout(type(instance)).caches & dict_of(instance).keys()
    }


def is_cached(instance: Stateful, name: str) -> bool:
    """Return whether an attribute is a cached property that is not in ``local``."""
    declared = layout(type(instance))
    return name in declared.caches and name not in declared.local


def is_early(state: State, key: Attribute) -> bool:
    """Return whether a cached property has had its value before the start."""
    return state.initial is None or key in state.initial_caches


def is_lent(state: State, key: Attribute, value: Any, where: str) -> bool:
    """Return whether a call gets the value of a private cached property that has no row."""
    if is_early(state, key):
        return True
    if not belongs_to_process(value):
        return False
    if not callable(value) or key[1] in layout(type(state.objects[key[0]])).local:
        return True
    is_method = type(value) in METHODS
    target = type(value.__self__ if is_method else None)
    if not issubclass(target, Stateful):
        _warn_of_function(where)
    # A method such as ``self.names.append`` would act on this process's copy of the data.
    return not (applying.features.ignores_caches and is_watched(target))


@lru_cache(1024)
def _warn_of_function(where: str) -> None:
    log.warning(
        "%s caches a function, which is taken to belong to this process; stored data that it has"
        " captured is a copy, so it may be outdated, and members may differ if a call uses it;"
        " make it a method or a plain property, or name it in local= if it has captured none",
        where,
    )


def survives_reset(state: State, key: Attribute, value: Any) -> bool:
    """Return whether a private cached property without a row keeps its value in a reset."""
    return key not in state.removed_caches and (is_early(state, key) or belongs_to_process(value))


def of_replaced(state: State, path: str) -> list[str]:
    """Return the cached data, such as zones, that may be from an earlier object at a path."""
    instance = state.objects[path]
    declared, own = layout(type(instance)), dict_of(instance)
    if not has_been(state, path, instance._raftd_marker):
        return []
    return [
        name
        for name in declared.caches - declared.local - state.tables[path].rows.keys()
        if not is_early(state, (path, name)) and not is_resource(own.get(name))
    ]


def left_by_reads(state: State) -> list[Attribute]:
    """Return the attributes that reads or setters have changed, and the program has not."""
    with state.trace_lock:
        return [key for key in list(state.untraced) if not is_shared(state, key)]


def is_shared(state: State, key: Attribute, asking: object = None) -> bool:
    """Return whether the program was seen to change an attribute that a read has changed."""
    trace = state.traces.get(key)
    if trace and not any(key in each._seen for each in state.watches - {asking}):
        trace.check_shared()
    return bool(trace and trace.is_shared)


def note_deletion(state: State, instance: Stateful, key: Attribute) -> None:
    """Note an attribute that a read or a setter is about to delete, since calls still get it.

    The name stays after a reset: a call takes no lock, and may just have missed it in the object.
    """
    path, name = key
    known = (each for each in state.deleted_names.get(path, ()) if each != name)
    others = [each for each in known if state.untraced.get((path, each), present(instance, each))]
    state.deleted_names[path] = [*others, name]


def is_filled(state: State, key: Attribute) -> bool:
    """Return whether the program's object has another value than a call would get."""
    row = state.row_of(*key)
    if row is None or key not in state.handed_out:
        return key in state.untraced or key in state.tied_properties
    with using_schemas(state.schemas):
        stored = () if row[:1] == b"@" else (decode(row),)
    return not are_equal(stored, present(state.objects[key[0]], key[1]))


def holders(state: State, keys: set[Attribute]) -> set[Attribute]:
    """Return the cached properties that would keep the value of a tied one after its reset."""
    return {
        (path, other)
        for path, name in keys & state.tied_properties
        if (instance := state.objects.get(path)) is not None
        for value in present(instance, name)
        for other in layout(type(instance)).caches - layout(type(instance)).local - {name}
        if holds(dict_of(instance).get(other), value)
    }


def whole(state: State, keys: set[Attribute]) -> set[Attribute]:
    """Return these attributes, and the other parts of the caches of those that are filled."""
    found = set(keys := aliases.with_aliases(state, keys))
    if not (groups := state.caches_of(keys)):
        return found
    left = (set(left_by_reads(state)) - state.from_setters) | state.handed_out
    left |= state.tied_properties
    for group in groups:
        if (others := (group & left) - found) and any(is_filled(state, at) for at in group & keys):
            found |= others
            for other in others & state.tied_properties:
                advice.give(advice.warn_of_reset, state, *other)
    return found
