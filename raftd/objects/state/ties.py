"""Finds the attributes that a read has filled beside a change which linearizable reads see.

Those must see them too: otherwise a cursor would go back while its index stays filled.
"""

from typing import Any

from raftd.objects.format.codec import is_scalar
from raftd.objects.state import advice, aliases
from raftd.objects.state.caches import is_filled, survives_reset
from raftd.objects.state.private import belongs_to_process, is_watched, present, shared_in
from raftd.objects.state.state import Attribute, State
from raftd.objects.state.traces import Trace
from raftd.objects.state.unsaved import Unsaved, outline


class Ties:
    """The attributes that one read has used, and whose changes cannot be hidden."""

    def __init__(self, state: State) -> None:
        self._state = state
        self.bypassed: set[Attribute] = set()  # Assigned by a hook that does not call ours.
        self.unsaved: dict[Attribute, Unsaved] = {}
        # Cached properties without a row, and their outlines when this read first used them.
        self.properties: dict[Attribute, list[Any]] = {}
        self.getters: dict[Attribute, set[Attribute]] = {}  # What computing them has used.
        self._unhidden: set[Attribute] = set()
        self._kept: set[Attribute] = set()  # Beside a part that a snapshot cannot reset.
        self._has_visible = False

    def note_visible(self, key: Attribute) -> None:
        """Note a change that is not set aside, since methods must get its lock or callback."""
        advice.give(advice.warn_of_trace, self._state, *key)
        self._has_visible = True
        if self._state.aliases.get(key):  # Their saved copies lack it.
            aliases.forget_aids(self._state, key)

    def find(self, used: set[Attribute]) -> bool:
        """Return whether the read has tied any of the attributes that it has used."""
        state = self._state
        filled = used.intersection(state.untraced) - state.from_setters
        stored = used & state.handed_out
        if not (filled or stored):
            return False
        for key in self.bypassed - stored:
            advice.give(advice.warn_of_bypass, state, *key)
        lasting = self._join_properties(filled, stored) if self.properties else []
        if (
            self.bypassed
            or self._has_visible
            or filled & state.unhidden
            or not state.tied_properties.isdisjoint(self.properties)
        ):
            self._unhidden = filled
        if loose := {key for key in filled if not _is_shared(state, key)}:
            lasting += [key for key, each in self.unsaved.items() if each.take_change()]
            for key in lasting:
                _warn(state, key, loose)
                self._kept = loose
        return bool(self._unhidden or self._kept)

    def _join_properties(self, filled: set[Attribute], stored: set[Attribute]) -> list[Attribute]:
        """Add the changed cached properties to the cache; return those that no reset removes."""
        state, parts, lasting = self._state, filled | stored, []
        # Comparing the stored ones with their rows would cost each read their size.
        has_cache = bool(filled) or any(_is_assigned(state, key) for key in stored)
        for key in self.properties.keys() - state.tied_properties:
            for value in _value(state, key):
                by_getter = any(is_filled(state, at) for at in parts & self.getters.get(key, set()))
                if not (by_getter or has_cache):
                    continue
                after = outline([value])
                if not after or belongs_to_process(value):
                    continue
                if after == self.properties[key] and not by_getter:
                    continue
                self._unhidden = filled
                if key[1][0] == "_" and survives_reset(state, key, value):
                    lasting.append(key)
                elif not (is_scalar(value) or is_watched(type(value))):  # As in `Unsaved`.
                    _warn(state, key, parts)
                else:
                    state.tied_properties.add(key)
        return lasting

    def reveal(self) -> None:
        """Let later linearizable reads see all parts of the cache that `find` has found."""
        state = self._state
        if found := (self._unhidden | self._kept) - state.unhidden:
            parts = found.union(*state.caches_of(found))
            state.unhidden |= parts.intersection(state.untraced) - state.from_setters
        for key in self._kept:
            state.traces[key] = Trace(None, [], is_shared=True)


def serves_process(state: State, before: tuple[Any, ...], after: tuple[Any, ...]) -> bool:
    """Return whether a change is about a lock or a callback, which methods must then get."""
    try:
        shared = shared_in(state, after)
    except RuntimeError:  # Another thread is changing it, or it is too deep.
        return True
    is_empty = not after or after[0] is None
    return bool(shared or is_empty) and shared != shared_in(state, before)


def _is_assigned(state: State, key: Attribute) -> bool:
    return bool((aids := state.read_aids.get(key)) and aids.is_assigned)


def _is_shared(state: State, key: Attribute) -> bool:
    return bool((trace := state.traces.get(key)) and trace.is_shared)


def _value(state: State, key: Attribute) -> tuple[Any, ...]:
    return present(state.objects[key[0]], key[1]) if key[0] in state.objects else ()


def _warn(state: State, key: Attribute, others: set[Attribute]) -> None:
    names = ", ".join(sorted({advice.label(name) for _, name in others}))
    advice.give(advice.warn_of_unsaved, state, *key, names)
