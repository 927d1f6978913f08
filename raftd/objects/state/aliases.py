"""Finds the private attributes that share a mutable part, in any objects of this process.

What a read does to one of them may show in the others, so they are set aside together.
"""

import threading
import weakref
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from raftd.objects.state import private
from raftd.objects.state.base import attributes_of, layout
from raftd.objects.state.equality import is_it
from raftd.objects.state.state import Attribute, State
from raftd.objects.state.visits import Aids, Saved, is_large


class _Alias(NamedTuple):
    state: weakref.ref[State]
    key: Attribute
    identity: int  # Of its value; an attribute that has got another one is no alias any more.


# An attribute that held each part, by the id of the part.
_holders: Final = weakref.WeakKeyDictionary[State, dict[int, _Alias]]()
_lock: Final = threading.Lock()


def note_aliases(state: State) -> None:
    """Group the attributes of a state, when a node first starts, with all that are known."""
    with _lock:
        own = _holders[state] = {}
        for key in unstored(state):
            value = _value_for_calls(state, key)
            alias, parts = _Alias(weakref.ref(state), key, id(value)), private.mutable_parts(value)
            for holder, known in list(_holders.items()) if parts else ():
                for other in {known[each] for each in known.keys() & parts.keys()}:
                    if holder is state or _still_holds(holder, other.key, parts):
                        group = state.aliases.get(key, {alias})
                        _assign(group | holder.aliases.get(other.key, {other}))
            own.update(dict.fromkeys(parts, alias))


def unstored(state: State) -> Iterator[Attribute]:
    """Yield the attributes of which a call gets a copy."""
    for path, instance in state.objects.items():
        kind: type = type(instance)
        names = {*attributes_of(instance), *private.class_values(kind)}
        for name in names - {*state.tables[path].rows, *layout(kind).local, *layout(kind).caches}:
            yield path, name


def _still_holds(state: State, key: Attribute, parts: dict[int, Any]) -> bool:
    """Tell a shared part from one that has got the id of an earlier one."""
    return not parts.keys().isdisjoint(private.mutable_parts(_value_for_calls(state, key)))


def _assign(group: set[_Alias]) -> None:
    living = {alias: state for alias in group if (state := alias.state()) is not None}
    group = set(living)
    for alias, state in living.items():
        state.aliases[alias.key] = group


def _value_for_calls(state: State, key: Attribute) -> Any:
    """Return the value of which a call gets a copy; None if there is none."""
    found = state.untraced.get(key)
    if found is None and (instance := state.objects.get(key[0])) is not None:
        found = private.present(instance, key[1])
    return found[0] if found else None


def group_of(state: State, key: Attribute) -> dict[tuple[State, Attribute], Any]:
    """Return the values of an attribute and its aliases; none if it has no alias."""
    found = {}
    for reference, other, identity in state.aliases.get(key, ()):
        if (holder := reference()) and id(value := _value_for_calls(holder, other)) == identity:
            found[holder, other] = value
    return found if len(found) > 1 and (state, key) in found else {}


def forget_aids(state: State, key: Attribute) -> None:
    """Drop the copies of an attribute that the program may be about to change, and its aliases'."""
    state.read_aids.pop(key, None)
    for holder, alias in group_of(state, key) if key in state.aliases else ():
        holder.read_aids.pop(alias, None)


class Group:
    """An attribute and its aliases, for all reads and setters that are using any of them.

    Attributes:
        originals: Their values when the first of these uses began.
        saved: Their former values. They never change, since a method may be copying one.
    """

    def __init__(self, state: State, key: Attribute) -> None:
        self._is_set_aside = False
        self.originals = group_of(state, key)
        self.saved: dict[tuple[State, Attribute], Saved] = {}
        for (holder, alias), original in self.originals.items():
            value = holder.former(alias, original)
            aids = holder.read_aids.setdefault(alias, Aids())
            saved = aids.for_aliases
            if saved is None or not (is_large(value) or saved.matches(value, often=True)):
                saved = aids.for_aliases = Saved(value)
            self.saved[holder, alias] = saved

    def is_intact(self, state: State, key: Attribute) -> bool:
        """Return whether an attribute has been neither replaced nor set aside."""
        instance = state.objects.get(key[0])
        found = () if instance is None else private.present(instance, key[1])
        return not self._is_set_aside and is_it(found, self.originals[state, key])

    def is_unchanged(self, state: State, key: Attribute) -> bool:
        """Return whether an attribute's original has been neither changed nor set aside."""
        return not self._is_set_aside and self.saved[state, key].matches(self.originals[state, key])

    def set_aside(self, state: State, changed: Attribute) -> None:
        """Let calls get the former values, since one of the attributes may have changed."""
        if self._is_set_aside:
            return
        is_setters = changed in state.from_setters
        for (holder, alias), saved in self.saved.items():
            # Otherwise a call or the program has given it another value.
            if alias in holder.untraced or self.is_intact(holder, alias):
                holder.untraced[alias] = (Saved(saved.copy).copy,)
                (holder.from_setters.add if is_setters else holder.from_setters.discard)(alias)
                holder.traces[alias] = state.traces.get(changed)
            holder.read_aids.pop(alias, None)
            holder.aliases.pop(alias, None)
        self._is_set_aside = True
