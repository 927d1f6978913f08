"""Warns of a call that changes a value which ``__init__`` made, and which rows have replaced.

A callback or a helper may still hold such an original. Once a call gets something that is shared
with the process, all originals that this leads to are compared at the end of the call. The result
of the call never depends on that: the change may be that of a thread or callback of one member.

Captured private data and memoized methods are not compared; a starting node names them.
"""

import gc
import sys
import weakref
from collections.abc import Callable, Iterable
from functools import _lru_cache_wrapper, lru_cache
from types import FrameType, FunctionType, ModuleType
from typing import Any, Final

from raftd.objects.format import classes, log
from raftd.objects.format.calls import join
from raftd.objects.format.codec import text_of
from raftd.objects.format.features import OUTSIDE, using
from raftd.objects.format.namespaces import defined_in
from raftd.objects.state import aliases, private
from raftd.objects.state.base import Stateful
from raftd.objects.state.state import State

_HOLDERS_MAX: Final = 1024
"""Number of shared objects for which the search for originals is remembered."""

_Reached = dict[int, tuple[str, Any]]
"""By id: the first attribute that leads to an object, and that object."""


def note_replaced(state: State, path: str, value: Any) -> None:
    """Note the mutable parts of a value of the program that a decoded one is about to replace."""
    for key, part in private.mutable_parts(value).items():
        state.replaced.setdefault(key, (path, part))
    state.holders.clear()


def forget_unused(state: State) -> None:
    """Drop the originals that nothing else holds; in most programs that leaves none."""
    unused = _references(("", object()))
    for key in list(state.replaced):  # A value comes before its parts, and holds them.
        if _references(state.replaced[key]) == unused:
            del state.replaced[key]
    state.holders.clear()


def _references(entry: tuple[str, Any]) -> int:
    return sys.getrefcount(entry[1])


def _held_by(state: State, holder: Any) -> list[int]:
    """Return the ids of the outermost originals that an object leads to."""
    if id(holder) not in state.holders:
        if len(state.holders) >= _HOLDERS_MAX:
            state.holders.clear()
        replaced = state.replaced
        found = private.reachable(holder, lambda each: () if id(each) in replaced else _held(each))
        state.holders[id(holder)] = holder, [key for key in found if key in replaced]
    return state.holders[id(holder)][1]


def _held(value: Any) -> Iterable[Any]:
    """Return what an object refers to, except the ways that lead to the whole process."""
    kind: Any = type(value)
    if kind is FunctionType:
        return value.__closure__, value.__defaults__, value.__kwdefaults__, vars(value)
    if issubclass(kind, weakref.ref):
        return (weakref.ref.__call__(value),)
    return () if _ends_search(kind) else gc.get_referents(value)


@lru_cache(1024)
def _ends_search(kind: type) -> bool:
    package = private.package_of(kind)
    is_known = package == "raftd" or package in private.SHARED_PACKAGES
    return is_known or issubclass(kind, (type, ModuleType, FrameType, Stateful))


def _search(
    where: str, first: Any, following: Callable[[Any], Iterable[Any]], known: _Reached
) -> Iterable[Any]:
    """Note and return what a value leads to; many callbacks may lead to one large application."""
    found = private.reachable(first, lambda each: () if id(each) in known else following(each))
    for key, part in found.items():
        known.setdefault(key, (where, part))
    return found.values()


def warn_of_unseen(state: State) -> None:
    """Name captured private data, memoized methods, detached objects and tuples of the class."""
    values = {
        f"{type(state.objects['']).__name__}.{join(path, name)}": value
        for path, name in sorted(aliases.unstored(state))
        for value in private.present(state.objects[path], name)
    }
    captured: _Reached = {}
    memoized: _Reached = {}
    data: _Reached = {}
    for where, value in values.items():
        parts = _search(where, value, private.inner_values, data)
        objects = (each for each in parts if issubclass(type(each), Stateful))
        if not all(private.is_in(state, each) or private.has_a_node(each) for each in objects):
            _warn_of_detached(where)
        shared = list(filter(private.belongs_to_process, parts))
        _search(where, shared, _held, captured)
        memos = [each for each in shared if type(each) is _lru_cache_wrapper]
        if any(issubclass(type(one), Stateful) for one in _search(where, memos, _held, memoized)):
            _warn_of_memo(where)
    both = (key for key in data.keys() & captured.keys() if private.is_mutable(data[key][1]))
    for where, owner in sorted({(captured[key][0], data[key][0]) for key in both}):
        log.warning(
            "%s has captured %s or a part of it, so it misses the changes of calls, and its own"
            " are not stored; let it reach that data through a method of the object, or name"
            " the data in local= of the class if it belongs to this process",
            where,
            owner,
        )
    kinds = set(map(type, state.objects.values()))
    for kind in kinds:
        private.warn_of_tuples(kind)
    for kind in {base for each in kinds for base in each.__mro__}:
        for name, member in defined_in(kind).items():
            if type(member.fget if type(member) is property else member) is _lru_cache_wrapper:
                _warn_of_memo(f"{kind.__name__}.{name}")


def _warn_of_detached(where: str) -> None:
    log.warning(
        "%s holds a replicated object that does not belong to the node, so until a replicated"
        " method has stored it, direct calls of it change only this process; give it a public"
        " attribute of its own in __init__, or make it private and name it in local= of the class",
        where,
    )


def _warn_of_memo(where: str) -> None:
    log.warning(
        "%s has an lru_cache, which neither a snapshot nor a failed call resets; if it depends on"
        " stored data, reads may be wrong, so memoize a function of its arguments alone, or let a"
        " read-only method fill a private dict",
        where,
    )


class Originals:
    """The originals that one call can reach, as they were before."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._saved: dict[int, tuple[str, str, Any, Any]] = {}

    def watch(self, where: str, holder: Any) -> None:
        """Save those that ``holder``, a part of the attribute ``where``, leads to."""
        for key in _held_by(self._state, holder):
            if key not in self._saved:
                path, value = self._state.replaced[key]
                self._saved[key] = where, path, value, _contents(value)

    def warn_of_changes(self) -> None:
        """Name each attribute whose original has changed, and stop watching it."""
        state, saved = self._state, self._saved.values()
        changed = {path: where for where, path, value, was in saved if _contents(value) != was}
        for path, where in changed.items():
            state.replaced = {key: each for key, each in state.replaced.items() if each[0] != path}
            state.holders.clear()
            log.warning(
                "the value that __init__ gave to %s has changed in a call that uses %s, but it is"
                " not the stored one; to store such changes use self.%s, otherwise assign a copy",
                path,
                where,
                path,
            )


def _contents(value: Any) -> Any:
    """Return what would be stored of a value, so that a cache in it does not count."""
    with using(OUTSIDE):
        try:
            return text_of(value) or private.Fingerprint(value, lambda _: True).parts
        except classes.HOST_FAULTS:
            raise
        except Exception:  # A change has made its hook fail.
            return None
