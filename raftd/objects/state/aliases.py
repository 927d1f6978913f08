"""Finds the private attributes that share a mutable part, in any objects of this process.

What a read does to one of them may show in the others, so they are set aside together. Their
copies share the same parts, and so are aliases in turn.
"""

import inspect
import threading
import weakref
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from raftd.objects.state import private
from raftd.objects.state.base import Stateful, attributes_of, is_private, layout
from raftd.objects.state.equality import are_equal, is_it
from raftd.objects.state.state import Attribute, State
from raftd.objects.state.visits import Aids, Saved, is_large

_Values = dict[tuple[State, Attribute], Any]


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
                        group = state.aliases.setdefault(key, {alias})
                        _assign(group | holder.aliases.setdefault(other.key, {other}))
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


def _remaining(group: Iterable[_Alias]) -> Iterator[tuple[_Alias, State]]:
    """Yield the attributes that have not left their group, with their states."""
    for alias in group:
        if (state := alias.state()) is not None and state.aliases.get(alias.key):
            yield alias, state


def _assign(group: set[_Alias]) -> None:
    living = dict(_remaining(group))
    group = set(living)
    for alias, state in living.items():
        state.aliases[alias.key] = group


def _value_for_calls(state: State, key: Attribute) -> Any:
    """Return the value of which a call gets a copy; None if there is none."""
    found = state.untraced.get(key)
    if found is None and (instance := state.objects.get(key[0])) is not None:
        found = private.present(instance, key[1])
    return found[0] if found else None


def group_of(state: State, key: Attribute) -> _Values:
    """Return the values of an attribute and its aliases; none if it has no alias."""
    found = {}
    for (_, other, identity), holder in _remaining(state.aliases.get(key, ())):
        if id(value := _value_for_calls(holder, other)) == identity:
            found[holder, other] = value
    return found if len(found) > 1 and (state, key) in found else {}


def note_assignment(state: State, instance: Stateful, key: Attribute, *value: Any) -> None:
    """Take an attribute out of its group if the program gives it another value, or none.

    Its former value may be freed now, and a later one may get the same id.
    """
    if group := state.aliases.get(key):
        new = id(value[0] if value else inspect.getattr_static(type(instance), key[1], None))
        # The group may know either: a read may have assigned it, or a setter may have saved a copy.
        former = *state.untraced.get(key, ()), *private.present(instance, key[1])
        if new not in map(id, former) or _Alias(weakref.ref(state), key, new) not in group:
            state.aliases[key] = set()  # Without an entry, a later node would group it again.


def forget_aids(state: State, key: Attribute) -> None:
    """Drop the copies of an attribute that the program may be about to change, and its aliases'."""
    state.read_aids.pop(key, None)
    for holder, alias in group_of(state, key) if state.aliases.get(key) else ():
        holder.read_aids.pop(alias, None)


def is_aside(state: State, key: Attribute) -> bool:
    """Return whether the former value of an attribute is a part of a copy of its group."""
    return key in state.from_groups and key in state.untraced


def with_aliases(state: State, keys: set[Attribute]) -> set[Attribute]:
    """Return these attributes, and those that were set aside together with any of them."""
    found: set[Attribute] = set()
    for key in keys & state.from_groups:
        if key not in found and is_aside(state, key):
            group = (alias for holder, alias in group_of(state, key) if holder is state)
            found.update(alias for alias in group if is_aside(state, alias))
    return keys | found


def _copy_together(values: _Values) -> _Values:
    originals = list(values.values())
    if (copies := Saved(originals).copy) is originals:  # One of them cannot be copied.
        copies = [Saved(value).copy for value in originals]
    return dict(zip(values, copies, strict=True))


class _Backup:
    """The copies of a group's values in one state, which later reads use again."""

    def __init__(self, values: _Values, copies: _Values) -> None:
        # By id: a reference would count for `Aids.is_held`.
        self.copies = {id(value): copies[at] for at, value in values.items()}
        self.small = {id(value): Saved(value) for value in values.values() if not is_large(value)}

    def is_current(self, values: _Values) -> bool:
        """Compare the small values; a large one loses its aids when it may change."""
        return all(
            small.matches(value, often=True)
            if (small := self.small.get(id(value)))
            else id(value) in self.copies and _backup_of(*at) is self
            for at, value in values.items()
        )


def _keep_backup(values: _Values, copies: _Values) -> _Backup:
    backup = _Backup(values, copies)
    for holder, alias in values:
        holder.read_aids.setdefault(alias, Aids()).for_aliases = backup
    return backup


def _backup_of(state: State, key: Attribute) -> _Backup | None:
    return aids.for_aliases if (aids := state.read_aids.get(key)) else None


def _back_up(values: _Values) -> _Backup:
    for backup in {_backup_of(*at) for at in values}:
        if backup and backup.is_current(values):
            return backup
    return _keep_backup(values, _copy_together(values))


class Group:
    """An attribute and its aliases, for all reads and setters that are using any of them.

    Attributes:
        originals: Their values for calls when the first of these uses began, or since `set_aside`.
        saved: Copies of those. They never change, since a method may be copying one.
    """

    def __init__(self, state: State, key: Attribute) -> None:
        self._was_set_aside = False
        self.originals = group_of(state, key)
        self.saved: _Values = {}
        self._small: dict[int, Saved] = {}
        by_state: dict[State, _Values] = {}
        for (holder, alias), value in self.originals.items():
            by_state.setdefault(holder, {})[holder, alias] = holder.former(alias, value)
        for values in by_state.values():
            backup = _back_up(values)
            self.saved |= {at: backup.copies[id(value)] for at, value in values.items()}
            self._small |= backup.small

    def is_intact(self, state: State, key: Attribute) -> bool:
        """Return whether the program's object has the original of an attribute."""
        instance = state.objects.get(key[0])
        found = () if instance is None else private.present(instance, key[1])
        return is_it(found, self.originals[state, key])

    def is_unchanged(self, state: State, key: Attribute) -> bool:
        """Return whether an attribute's original has been neither changed nor set aside."""
        if self._was_set_aside:
            return False
        small = self._small.get(id(value := self.originals[state, key]))
        return small.matches(value) if small else are_equal(self.saved[state, key], value)

    def set_aside(self, state: State, changed: Attribute) -> None:
        """Let calls get the former values, since one of the attributes may have changed."""
        # Another state has its own locks, and a public value of the class stays aside in a reset.
        parts: dict[tuple[State, Attribute | None], _Values] = {}
        for (holder, alias), saved in self.saved.items():
            if holder is state or not self._was_set_aside:
                part = parts.setdefault((holder, None if is_private(alias[1]) else alias), {})
                part[holder, alias] = saved
        self._was_set_aside = True
        is_setters, trace = changed in state.from_setters, state.traces.get(changed)
        for (holder, _), part in parts.items():
            copies = _copy_together(part)
            for (_, alias), copy in copies.items():
                # Otherwise a call or the program has given it another value.
                if alias in holder.untraced or self.is_intact(holder, alias):
                    holder.untraced[alias], holder.traces[alias] = (copy,), trace
                    (holder.from_setters.add if is_setters else holder.from_setters.discard)(alias)
                    holder.from_groups.add(alias)
                holder.read_aids.pop(alias, None)
                if len(copies) == 1:
                    holder.aliases[alias] = set()
            self.originals |= copies
            if len(copies) > 1:
                _assign({_Alias(weakref.ref(at[0]), at[1], id(copies[at])) for at in copies})
                _keep_backup(copies, self.saved)
                holder.join_caches({alias for _, alias in copies})  # A reset takes all of them.
