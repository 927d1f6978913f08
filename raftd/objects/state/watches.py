"""Hides the changes that a read-only method or a setter makes in private attributes.

They are hidden from calls, and from linearizable reads unless the program changes the attribute
too, or the read has also changed something that cannot be hidden.
"""

import threading
from collections.abc import Callable, Container
from typing import Any, Final

from raftd.objects.state import advice, aliases, caches, claims, private, publish, representers
from raftd.objects.state.base import (
    Stateful,
    assign,
    dict_of,
    is_held,
    is_plain_attribute,
    of_class,
)
from raftd.objects.state.equality import are_equal, is_it
from raftd.objects.state.state import Attribute, State
from raftd.objects.state.ties import Ties, serves_process
from raftd.objects.state.traces import Trace
from raftd.objects.state.unsaved import Unsaved, outline
from raftd.objects.state.visits import (
    LARGE_ITEMS,
    Aids,
    Lenders,
    Saved,
    StandIn,
    Visit,
    can_change,
    is_large,
    unwrapped,
)

Fetch = Callable[[Stateful, str], Any]

GUARDS: Final[list[Fetch]] = []
"""Gets `access.get_attribute`, the ``__getattribute__`` that reports each fetch to the watch."""


class _Current(threading.local):
    watch: "Watch | None" = None


current: Final = _Current()


class Watch:
    """The context of a read-only method or a setter: finds the private attributes that it changes.

    Args:
        is_fresh: It is a linearizable read.
        setter: The name of the property, for a warning.
    """

    __slots__ = (
        "_getters",
        "_groups",
        "_hidden",
        "_inherited",
        "_is_ending",
        "_is_fresh",
        "_lenders",
        "_new_parts",
        "_outer",
        "_seen",
        "_setter",
        "_state",
        "_ties",
        "_traces",
        "_used",
        "_visits",
    )

    def __init__(self, state: State, *, is_fresh: bool = False, setter: str = "") -> None:
        self._state = state
        self._is_fresh = is_fresh
        self._is_ending = False
        self._setter = setter
        self._used: dict[Attribute, Stateful] = {}  # Those that had no trace before.
        self._seen: set[Attribute] = set()  # All private ones that it has used.
        self._getters: tuple[set[Attribute], ...] = ()  # The same for each running getter.
        self._traces: dict[Trace, Attribute] = {}
        self._visits: dict[Attribute, Visit] = {}
        self._ties: Ties | None = None
        self._hidden: dict[Attribute, tuple[Any, ...]] = {}  # What it has assigned to the others.
        self._inherited: dict[Attribute, Stateful] = {}  # See `_hand_over`.
        self._groups: dict[Attribute, aliases.Group] = {}
        self._lenders: dict[aliases.Group | Attribute, Lenders] = {}
        self._new_parts: dict[int, Any] | None = None  # See `_may_escape`.

    def __enter__(self) -> None:
        self._outer = outer = current.watch
        if outer is None or outer._state is not self._state:
            current.watch = self

    def __exit__(self, *_: object) -> None:
        current.watch, state = self._outer, self._state
        if self._seen or self._visits:
            with state.trace_lock:
                try:
                    self._is_ending = True
                    self._end()
                finally:  # Until then a method needs its former values.
                    state.watches.discard(self)

    def _see(self, key: Attribute) -> None:
        self._seen.add(key)
        self._state.watches.add(self)
        for used in self._getters:
            used.add(key)

    @property
    def ties(self) -> Ties:
        if self._ties is None:
            self._ties = Ties(self._state)
        return self._ties

    def former(self, key: Attribute, value: Any) -> Any:
        """Return a value without the changes that this read is making in it meanwhile."""
        if key in self._groups:  # First: the visit may follow a change through an alias.
            return self._groups[key].saved[self._state, key]
        visit = self._visits.get(key)
        return visit.former() if visit and visit.value is value else value

    def _end(self) -> None:
        state = self._state
        for trace, key in list(self._traces.items()):
            if not self._is_fresh or not self._hides(key):  # Else it has changed only a copy.
                trace.after_read()
        for key, instance in self._used.items():
            state.traces.pop(key, None)
            state.unhidden.discard(key)
            state.from_groups.discard(key)  # Its aliases must get its new trace too.
            for value in private.present(instance, key[1]) if key in state.untraced else ():
                if (plain := unwrapped(value)) is not value:  # As after ``self._seen |= more``.
                    assign(instance, key[1], plain)
        hidden_visits = {}
        hidden = self._hidden_values() if self._is_fresh and state.untraced else {}
        for key, visit in self._visits.items():
            if visit.is_costly and key in self._used:
                advice.give(advice.warn_of_cost, state, *key)
            visit.end()
            paths, before = visit.changes(), state.untraced.get(key)
            if state.row_of(*key) is not None:
                if paths:
                    state.handed_out.add(key)
            elif paths and key in self._used:
                # A setter's copy is more complete than ours.
                if before is None or is_it(before, visit.value):
                    state.untraced[key] = (visit.former(),)
                # Another thread has dropped the aids if it has fetched the attribute meanwhile.
                is_shared = state.read_aids.pop(key, None) is not visit.aids
                state.traces[key] = Trace(visit.value, paths[:LARGE_ITEMS], is_shared=is_shared)
            elif paths:
                hidden_visits[key] = visit
        for key, instance in self._used.items():
            self._compare(instance, key)
        if (self._ties or len(self._seen) > 1) and not self._setter:
            ties = self._ties if state.unhidden.isdisjoint(self._seen) else self.ties
            is_tied = ties is not None and ties.find(self._seen.union(self._groups))
            state.join_caches(set(filter(state.may_differ, self._seen)))
            if hidden and (is_tied or self._has_filled_a_part()):
                self._keep_whole(hidden, hidden_visits)
            if ties:
                ties.reveal()
        if hidden_visits:
            self._undo({key: each for key, each in hidden_visits.items() if key not in self._used})
        for key, instance in self._inherited.items():
            self._compare(instance, key)

    def _undo(self, visits: dict[Attribute, Visit]) -> None:
        """Take back the changes of a linearizable read in the former values."""
        state, groups = self._state, self._groups
        for key, visit in visits.items():
            if is_it(state.untraced.get(key, ()), visit.value):
                state.untraced[key] = (visit.undo(has_aliases=key in groups),)
        for group, key in {groups[key]: key for key in visits if key in groups}.items():
            # All of them: one may have saved a part after its change through another.
            if any(each.changes() for at, each in self._visits.items() if groups.get(at) is group):
                group.set_aside(state, key)

    def _compare(self, instance: Stateful, key: Attribute) -> None:
        """Drop the former value of an attribute, unless calls need it."""
        state, group = self._state, self._groups.get(key)
        if (before := state.untraced.get(key)) is None and not self._setter:
            return
        after, visit = private.present(instance, key[1]), self._visits.get(key)
        spares_aliases = group is None or (
            group.is_unchanged(state, key)
            and not (visit and visit.displaced())
            and not self._may_escape(key, group.originals[state, key], after)
        )
        if before is None:
            if group and not spares_aliases:  # A call has reset it, but not its aliases.
                group.set_aside(state, key)
            return
        if group and spares_aliases and not group.is_intact(state, key):
            # Instead of a setter's copy, which shares nothing with the aliases.
            before = state.untraced[key] = (group.originals[state, key],)
        # Only then a copy: reads may know the former value by its identity.
        if visit and is_it(before, visit.value) and self._may_escape(key, visit.value, after):
            before = state.untraced[key] = (visit.former(),)
        if before and (group or len(state.watches) > 1):  # Else no read is changing it.
            before = (state.former(key, before[0]),)
        if are_equal(before, after):
            if spares_aliases:
                if not (self._hand_over(instance, key) or private.is_covered(instance, key[1])):
                    state.untraced.pop(key, None)
                return
        elif serves_process(state, before, after):
            state.untraced.pop(key, None)
            self.ties.note_visible(key)
            return
        elif self._setter:
            advice.give(advice.warn_of_setter, state, key[0], self._setter, key[1])
        else:
            advice.give(advice.warn_of_read, state, *key)
        if group and not (spares_aliases or aliases.is_aside(state, key)):
            group.set_aside(state, key)

    def _may_escape(self, key: Attribute, value: Any, after: tuple[Any, ...]) -> bool:
        """Return whether a value was replaced, and can still be changed without notice."""
        state = self._state
        if is_it(after, value):
            return False
        if any(key in other._seen for other in state.watches - {self}):
            return True
        if self._new_parts is None:
            new = [
                private.present(instance, at[1])
                for at, instance in (self._used | self._inherited).items()
                if at in state.untraced
                if not (at in self._groups and self._groups[at].is_intact(state, at))
            ]
            self._new_parts = private.mutable_parts(new)
        return not self._new_parts.keys().isdisjoint(private.mutable_parts(value))

    def _hand_over(self, instance: Stateful, key: Attribute) -> bool:
        """Leave the comparison to a read or setter that may still change it; return whether."""
        for other in list(self._state.watches):
            if key in other._seen and not other._is_ending:
                # A linearizable read goes on with the former value, which has its own changes.
                (other._inherited if other._hides(key) else other._used)[key] = instance
                other._note_author(key)
                other._save_aliases(key)
                return True
        return False

    def _hidden_values(self) -> dict[Attribute, tuple[Any, ...]]:
        """Return the former values on which a linearizable read has run, with their aliases."""
        state = self._state
        return {
            key: before
            for key in aliases.with_aliases(state, self._seen).union(self._groups)
            if self._hides(key) and (before := state.untraced.get(key)) is not None
        }

    def _has_filled_a_part(self) -> bool:
        state = self._state
        visible = (self._used.keys() & state.untraced.keys()) | (self._seen & state.handed_out)
        return any(caches.is_filled(state, key) for key in visible)

    def _keep_whole(
        self, hidden: dict[Attribute, tuple[Any, ...]], changed: Container[Attribute]
    ) -> None:
        """Let plain reads see the whole cache of a linearizable read, as they see a part of it.

        They get its very values, as if it had been a plain read after a reset.
        """
        state, left = self._state, {}
        used = aliases.with_aliases(state, self._seen)  # This read may have set them aside.
        taken = used.intersection(hidden)
        others = set(filter(self._hides, set().union(*state.caches_of(taken)) - used))
        for key in taken.intersection(state.untraced) - state.from_setters:
            before = hidden[key]
            after = tuple(map(unwrapped, self._hidden.get(key, before)))
            is_same = is_it(after, *before) if before else not after
            if is_same and key not in changed and state.untraced.get(key) is before:
                others.add(key)
            else:
                left[key] = after
        publish.reset(state, others - state.from_setters, left)
        self._new_parts = None
        for key in left:
            self._use(state.objects[key[0]], key)
        for key, after in left.items():
            if not hidden[key] or aliases.is_aside(state, key):
                continue
            group, visit = self._groups.get(key), self._visits.get(key)
            is_lost = key in changed or state.untraced.get(key) is not hidden[key]
            if (group or visit) and (is_lost or self._may_escape(key, hidden[key][0], after)):
                if group:
                    group.set_aside(state, key)
                elif visit and is_it(state.untraced.get(key, ()), visit.value):
                    state.untraced[key] = (visit.former(),)
                    state.read_aids.pop(key, None)

    def _save_aliases(self, key: Attribute) -> None:
        state = self._state
        if state.aliases.get(key) and key not in self._groups:
            running = (each._groups[key] for each in list(state.watches) if key in each._groups)
            group = next(running, None) or aliases.Group(state, key)
            self._groups |= {alias: group for holder, alias in group.saved if holder is state}

    def get(self, instance: Stateful, key: Attribute, fetch: Fetch) -> Any:
        """Return a private attribute that is not stored."""
        state = self._state
        with state.trace_lock:
            self._see(key)
            aids = state.read_aids.get(key) or state.read_aids.setdefault(key, Aids())
            if aids.is_held is None and key not in state.untraced:
                aids.is_held = is_held(instance, key[1])
            if aids.unsaved is None:  # Of the former value: a reset drops what reads have added.
                aids.unsaved = Unsaved(state.untraced.get(key, private.present(instance, key[1])))
            if aids.unsaved:
                self.ties.unsaved[key] = aids.unsaved
            self._save_aliases(key)
            # An assignment by the program removes the former value without this lock.
            if self._hides(key) and (before := state.untraced.get(key)) is not None:
                if (found := self._hidden.get(key, before)) and key not in self._hidden:
                    visit = self._visits.get(key)  # A setter may have saved another copy since.
                    found = (self.visit(key, visit.value if visit else found[0]),)
                fetch = of_class
            elif found := private.present(instance, key[1]):
                found = (self._lend(instance, key, fetch(instance, key[1])),)
            elif key in state.untraced:  # A call may put it back before a setter has looked.
                fetch = of_class
            if state.claims:
                claims.serve(state, key, self._groups[key].saved if key in self._groups else ())
        return found[0] if found else fetch(instance, key[1])

    def get_cached(self, instance: Stateful, key: Attribute, fetch: Fetch) -> Any:
        """Return a cached property that is not stored."""
        outer, ties = self._getters, self.ties
        self._see(key)
        if is_new := key[1] not in dict_of(instance):
            self._getters += (ties.getters.setdefault(key, set()),)
        try:
            value = fetch(instance, key[1])
        finally:
            self._getters = outer
        if is_new or key not in ties.properties:
            ties.properties[key] = outline([value])
        return value

    def _lend(self, instance: Stateful, key: Attribute, value: Any) -> Any:
        state = self._state
        if key in self._visits and self._visits[key].value is value:
            return self.visit(key, value)
        if not can_change(value):
            return value
        if (before := state.untraced.get(key)) is not None:
            if is_it(before, value):  # An assignment has set it aside without a copy.
                self._use(instance, key)
                state.untraced[key] = (Saved(state.former(key, value)).copy,)
            return value
        if type(value) is tuple and state.read_aids.setdefault(key, Aids()).is_constant(value):
            return value
        self._use(instance, key)
        if not self._setter:
            return self.visit(key, value)
        # A setter does not hold the lock, so a call may need the former value at any time.
        state.untraced[key] = (Saved(state.former(key, value)).copy,)
        state.read_aids.pop(key, None)
        return value

    def names(self, path: str, own: dict[str, Any]) -> list[str]:
        """Return the keys of an object's ``__dict__``, as this read is to see them."""
        names = dict.fromkeys(own, True)
        for key, before in self._state.untraced.copy().items():
            if key[0] == path and self._hides(key) and self._state.row_of(*key) is None:
                names[key[1]] = bool(self._hidden.get(key, before))
        return [name for name, is_there in names.items() if is_there]

    def get_stored(self, key: Attribute, value: Any) -> Any:
        """Return a stored attribute, so that it is decoded again only if it may have changed."""
        visit = self._visits.get(key)
        may_lend = self._is_fresh and key not in self._state.handed_out  # It may have grown since.
        if visit.value is value if visit else may_lend and is_large(value):
            return self.visit(key, value, can_reload=True)
        if may_lend and type(value) in (frozenset, bytes) and len(value) > LARGE_ITEMS:
            aids = self._state.read_aids.setdefault(key, Aids())
            if type(value) is bytes or aids.is_constant(value):
                return value
        self._state.handed_out.add(key)
        return value

    def visit(self, key: Attribute, value: Any, *, can_reload: bool = False) -> Any:
        if key not in self._visits:
            aids = self._state.read_aids.setdefault(key, Aids())
            lenders = self._lenders.setdefault(self._groups.get(key, key), {})
            self._visits[key] = Visit(value, aids, lenders, can_reload=can_reload)
        if (lent := self._visits[key].lend((), value)) is not value:
            representers.register(StandIn, unwrapped)
        return lent

    def set(self, instance: Stateful, key: Attribute, value: tuple[Any, ...]) -> bool:
        """Note an assignment or a deletion; return whether that is all that must be done."""
        with self._state.trace_lock:
            self._see(key)
            if not value:
                caches.note_deletion(self._state, instance, key)
            if self._hides(key):
                self._hidden[key] = value
                return True
            before = private.present(instance, key[1])  # Its finalizer must not run in the lock.
            if key not in self._state.untraced:
                self._state.untraced[key] = before
                self._use(instance, key)
            claims.serve(self._state, key)
            if self._setter and is_plain_attribute(type(instance), key[1]):
                # At once, or a call could reset the attribute first, and later ones would see it.
                change_attribute(instance, key[1], *value)
                self._state.note_late_use(*key)
                return True
        return False

    def _use(self, instance: Stateful, key: Attribute) -> None:
        self._used[key] = instance
        self._state.from_groups.discard(key)
        self._note_author(key)

    def _note_author(self, key: Attribute) -> None:
        (self._state.from_setters.add if self._setter else self._state.from_setters.discard)(key)

    def _hides(self, key: Attribute) -> bool:
        if key not in self._state.untraced or key in self._used:
            return False
        trace = self._state.traces.get(key)
        if trace is not None and trace not in self._traces:
            self._traces[trace] = key
            caches.is_shared(self._state, key, self)
        kind: Any = type(self._state.objects.get(key[0]))
        if kind.__getattribute__ not in GUARDS:
            return False  # Its reads may bypass `get`, and would miss their own assignments.
        return (
            self._is_fresh and not (trace and trace.is_shared) and key not in self._state.unhidden
        )


def run_watched(state: State, read: Callable[[], Any]) -> Any:
    """Run a read-only method of the program."""
    with Watch(state):
        try:
            return read()
        except RuntimeError, KeyError:
            # Another thread can interrupt ``list(x.items())`` or ``dict(x)`` only with a stand-in.
            visits = current.watch._visits.values() if current.watch else ()
            if not [visit for visit in visits if visit.withdraw_outdated()]:
                raise
        return read()


def change_attribute(instance: Stateful, name: str, *value: Any) -> None:
    """Assign an attribute, or delete it."""
    change: Any = object.__setattr__ if value else object.__delattr__
    change(instance, name, *value)
