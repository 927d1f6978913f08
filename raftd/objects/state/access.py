"""Guards the program's own copy of an object, which only a commit or a load may change for good.

A method may reach that copy through a closure or another object; its stored attributes are then
those of the working copy. Any other code may change a value in place, so a value that was handed
out is decoded again before a linearizable read. Private attributes are left to `watches`.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial, wraps
from typing import Any

from raftd.objects.format.codec import is_scalar
from raftd.objects.format.features import applying, refuse_probe, using
from raftd.objects.format.placeholders import hand_over
from raftd.objects.format.tables import DICT, LIST, OBJECT
from raftd.objects.state import aliases, caches, private
from raftd.objects.state.attributes import Attributes
from raftd.objects.state.base import (
    BUILT_IN,
    PLAIN_OBJECT,
    Place,
    Scope,
    Stateful,
    attributes_of,
    behind_proxy,
    dict_of,
    in_call,
    is_plain_attribute,
    is_private,
    is_read_by_its_node,
    layout,
)
from raftd.objects.state.callbacks import note_class_value, note_use_by_callback
from raftd.objects.state.state import Attribute, State
from raftd.objects.state.visits import (
    Aids,
)
from raftd.objects.state.watches import GUARDS, Fetch, Watch, change_attribute, current

_own = object.__getattribute__


def get_attribute(instance: Stateful, name: str, fetch: Fetch = _own) -> Any:
    """The ``__getattribute__`` of the program's own classes."""
    place = _own(instance, "_raftd")
    if type(place) is Scope:
        place.fetched.add(name)
        value = _own(instance, name)
        return _readable(place, name, value) if place.unreadable else value
    if applying.version and not name.startswith(("__", "_raftd")) and current.watch is None:
        note_class_value(instance, name)
    if type(place) is not Place or name.startswith(("__", "_raftd")):
        is_dict = name == "__dict__" and type(place) is Place
        return _attributes(instance, *place) if is_dict else fetch(instance, name)
    if applying.probes_defaults:  # Also for an attribute that a later call may store.
        refuse_probe()
    state, path = place
    table = state.tables.get(path)
    row = None if table is None else table.rows.get(name)
    if applying.version and (copy := _working_copy(instance)) is not None:
        # A nested object stays the program's, which may pass it to a task, unless it is new.
        if is_new := name in copy._raftd.assigned:
            value = attributes_of(copy).get(name)
            for at, nested in applying.transaction.copies.items():
                if nested is value:
                    return state.objects[at]
        if is_new or (row is not None and not row.startswith((OBJECT, DICT, LIST))):
            if name in layout(type(instance)).caches and name not in attributes_of(copy):
                # The working copy would store it, on the members that have this callback.
                return getattr(type(instance), name).func(instance)
            return getattr(copy, name) if fetch is _own else vars(copy)[name]
        own = attributes_of(instance).get(name)
        if row is None and (not is_scalar(own) or (path, name) in state.untraced):
            note_use_by_callback(instance, state, (path, name), own)
        if name in layout(type(instance)).caches:
            # Reads share its value, so it must not come from a call that may still fail.
            with using(replace(applying.features, follows_references=False)):
                return fetch(instance, name)
    if row is None:
        if watch := _watch_of(instance, state, (path, name)):
            value = watch.get(instance, (path, name), fetch)
        elif (
            (watch := current.watch) and watch._state is state and caches.is_cached(instance, name)
        ):
            value = watch.get_cached(instance, (path, name), fetch)
        else:
            if (state.read_aids or state.aliases) and (path, name) not in state.untraced:
                aliases.forget_aids(state, (path, name))
            value = fetch(instance, name)
        state.note_late_use(path, name)
        return value
    if not row.startswith(OBJECT):
        state.link.require_sound()
    watch = current.watch
    if watch and watch._state is state and (name[0] == "_" or caches.is_cached(instance, name)):
        watch._see((path, name))
    value = fetch(instance, name)
    if not is_scalar(value) and row[:1] != b"@" and state.initial is not None:
        if watch and watch._state is state:
            return watch.get_stored((path, name), value)
        state.handed_out.add((path, name))
    return value


GUARDS.append(get_attribute)


def _attributes(instance: Stateful, state: State, path: str) -> dict[str, Any]:
    """Return ``vars`` of the program's object, whose items are guarded as its attributes are."""
    own, watch = dict_of(instance), current.watch
    if getattr(state, "initial", None) is None:  # Also while ``copy`` is filling the state.
        return own
    if applying.probes_defaults:
        refuse_probe()
    if watch is not None and watch._state is state:
        names = partial(watch.names, path, own)
    elif applying.version and _working_copy(instance) is not None:
        names = partial(list, own)
    else:
        state.handed_out.update((path, name) for name in list(own) if state.row_of(path, name))
        for name in list(own):
            aliases.forget_aids(state, (path, name))
        return own

    def fetch(_: Stateful, name: str) -> Any:
        return own[name]

    def get(name: Any) -> Any:
        if isinstance(name, str):
            return get_attribute(instance, name, fetch)
        reading = _watch_of(instance, state, (path, name))  # Any other key can only be a cache.
        return reading.get(instance, (path, name), fetch) if reading else own[name]

    def assign(name: str, *value: Any) -> bool:
        if state.row_of(path, name) is not None:
            if not intercept(instance, name, *value):
                change: Any = own.__setitem__ if value else own.__delitem__
                change(name, *value)
            state.handed_out.add((path, name))
            return True
        is_cache = name in layout(type(instance)).caches
        if watch is not None and watch._state is state and not is_private(name) and not is_cache:
            return watch.set(instance, (path, name), value)
        # Any other is a cache, which only some members are filling now.
        return is_private(name) and not is_cache and intercept(instance, name, *value)

    return Attributes(own, names, get, assign)


def around(hook: Callable[[Any, str], Any]) -> Callable[[Any, str], Any]:
    """Guard the methods and callbacks of a class that has a ``__getattribute__`` of its own."""

    @wraps(hook)
    def get(instance: Stateful, name: str) -> Any:
        scope = _own(instance, "_raftd")
        if applying.version and type(scope) is Place and not name.startswith(("__", "_raftd")):
            row, copy = scope.state.row_of(scope.path, name), _working_copy(instance)
            if copy is not None and (name in copy._raftd.assigned or (row and row[:1] != b"@")):
                return get_attribute(instance, name)  # It runs the hook on the working copy.
        if type(scope) is Scope:
            scope.fetched.add(name)
        elif applying.version and current.watch is None:
            note_class_value(instance, name)
        value = hook(instance, name)
        return _readable(scope, name, value) if type(scope) is Scope and scope.unreadable else value

    return get


def _readable(scope: Scope, name: str, value: Any) -> Any:
    """Return an attribute of a working copy; CannotApply if this member lacks a class in it."""
    if name == "__dict__":
        return Attributes(
            value, partial(list, value), lambda key: _readable(scope, key, value[key])
        )
    return hand_over(value) if name in scope.unreadable else value


def intercept(instance: Stateful, name: str, *value: Any) -> bool:
    """Handle an assignment to the program's object, or a deletion; return whether it is done."""
    place = instance._raftd
    if not isinstance(place, Place):
        return False
    state, path = place
    is_stored = state.row_of(path, name) is not None
    if applying.version and _working_copy(behind_proxy(instance)) is not None:
        # The program's own ``__setattr__`` has run by now, or was bypassed on purpose.
        if _assign_in_call(BUILT_IN[PLAIN_OBJECT], instance, name, *value):
            return True
        note_use_by_callback(instance, state, (path, name), *value)
    if (
        name[0] == "_"
        and is_read_by_its_node(instance)
        and is_plain_attribute(type(instance), name)
    ):
        # It may be a cache, which calls must reset, or a value for the program; so both get it.
        if not intercept(hosted := behind_proxy(instance), name, *value):
            with suppress(AttributeError):
                change_attribute(hosted, name, *value)
        return not value and name not in attributes_of(instance)
    if name[0] != "_" or state.initial is None:
        return False
    if is_stored:
        if watch := _watch_of(instance, state, (path, name)):
            watch._see((path, name))
            state.read_aids.setdefault((path, name), Aids()).is_assigned = True
        # First, or a linearizable read could clear the mark, and later ones would see the change.
        if is_plain := is_plain_attribute(type(instance), name):
            change_attribute(instance, name, *value)
        state.handed_out.add((path, name))
        return is_plain
    if watch := _watch_of(instance, state, (path, name)):
        return watch.set(instance, (path, name), value)
    aliases.note_assignment(state, instance, (path, name), *value)
    state.untraced.pop((path, name), None)  # The program means it.
    state.read_aids.pop((path, name), None)
    return False


def guard_assignments(kind: type) -> None:
    """Let a class's own ``__setattr__`` and ``__delattr__`` run on the working copy alone.

    The class must be finished: a decorator may add these hooks, or refuse a class that has them.
    """
    for name in ("__setattr__", "__delattr__"):
        hook = getattr(kind, name)
        known = getattr(BUILT_IN[PLAIN_OBJECT], name), getattr(hook, "_raftd_wrapper", None)
        if hook not in known and hasattr(hook, "__get__"):
            type.__setattr__(kind, name, _around_assignment(kind, name))


def _around_assignment(kind: Any, hook: str) -> Callable[..., None]:
    own = vars(kind).get(hook)

    @wraps(getattr(kind, hook))
    def assign(instance: Stateful, /, *args: Any, **kwargs: Any) -> None:
        if kwargs or not (applying.version and _assign_in_call(type(instance), instance, *args)):
            original = own.__get__(instance) if own else getattr(super(kind, instance), hook)
            original(*args, **kwargs)
            if args:
                _note_hook(instance, args[0])

    vars(assign)["_raftd_wrapper"] = assign
    return assign


def _note_hook(instance: Stateful, name: str) -> None:
    """Note a change by the program's own hook, which may have used that of ``object``."""
    place = _own(instance, "_raftd")
    if type(place) is Scope:
        place.fetched.add(name)  # In `Scope.assigned`, it would be stored even if it is equal.
        if name[:1] == "_" and applying.transaction is not None:
            applying.transaction.stale.append((place.path, name))
    elif type(place) is Place:
        state, key = place.state, (place.path, name)
        watch = _watch_of(instance, state, key)
        if watch and key not in state.untraced and key not in state.handed_out:
            watch._see(key)
            watch.ties.bypassed.add(key)


def _assign_in_call(kind: Any, instance: Stateful, name: str, *value: Any) -> bool:
    """Pass a callback's change of state to the working copy, as ``kind`` does; return whether."""
    place = _own(instance := behind_proxy(instance), "_raftd")
    if type(place) is not Place or (copy := _working_copy(instance)) is None:
        return False
    if name[:1] == "_" and place.state.row_of(place.path, name) is None:
        return False
    if value and isinstance(value[0], Stateful):
        moved = in_call(behind_proxy(value[0]))  # It may be a nested object.
        value = value if moved is None else (moved,)
    (kind.__setattr__ if value else kind.__delattr__)(copy, name, *value)
    return True


def _working_copy(instance: Stateful) -> Any:
    return in_call(instance) if current.watch is None else None


def _watch_of(instance: Stateful, state: State, key: Attribute) -> Watch | None:
    watch, name = current.watch, key[1]
    if watch is None or watch._state is not state or state.initial is None:
        return None
    kind: type = type(instance)
    if (
        not is_private(name)
        and name not in private.class_values(kind)
        and key not in state.untraced
    ):
        return None
    declared = layout(kind)
    return None if name in declared.local or name in declared.caches else watch
