"""Finds what has changed in the objects that a call has run on, and writes it to the drafts."""

from collections.abc import Container, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

from raftd.objects.format import log
from raftd.objects.format.calls import join
from raftd.objects.format.codec import Unstorable, decode, encode, is_tagged
from raftd.objects.format.features import applying, using_schemas
from raftd.objects.format.rows import encode_row
from raftd.objects.format.schemas import Schema, for_new_instances
from raftd.objects.format.tables import DELETED, SET
from raftd.objects.state import shapes
from raftd.objects.state.base import (
    PLAIN_OBJECT,
    Place,
    Scope,
    Stateful,
    attributes_of,
    class_at,
    layout,
)
from raftd.objects.state.caches import is_early, left_by_reads
from raftd.objects.state.private import Fingerprint, belongs_to_process
from raftd.objects.state.state import State
from raftd.objects.state.transaction import ObjectTransaction
from raftd.objects.state.views import RowView

OBJECT_DEPTH_MAX: Final = 32
"""Levels of replicated objects in the attributes of others."""

_UNCHANGED: Final = object()


class _Attribute(NamedTuple):
    """An attribute to be written."""

    parent: str  # The path of its object.
    name: str
    row: bytes
    items: Any = None  # The new contents of a collection.
    is_moved: bool = False  # They are those of a table.

    @classmethod
    def of(cls, initial: shapes.Initial) -> "_Attribute":
        parent, _, name = initial.path.rpartition(".")
        items = None if initial.items is None else decode(initial.items.encode())
        return cls(parent, name, initial.row.encode(), items)

    @classmethod
    def as_written(
        cls, initial: shapes.Initial, schemas: Mapping[str, Schema], string_keys: bool
    ) -> "_Attribute":
        """Read an initial value with these schemas, and give it the row that a call would."""
        with using_schemas(schemas):
            found = cls.of(initial)
            if not (applying.features.records_schemas and is_tagged(found.row)):
                return found
            value = decode(found.row)
        return found._replace(row=encode(value, initial.path, string_keys=string_keys, quiet=True))

    def as_initial(self) -> shapes.Initial:
        items = None if self.items is None else encode(self.items, "", quiet=True).decode()
        return shapes.Initial(join(self.parent, self.name), self.row.decode(), items).as_utf8()


def absorb(transaction: ObjectTransaction, instance: Stateful, path: str) -> None:
    """Write the current attributes of an object, and of the objects in it, to the drafts.

    Raises:
        Unstorable: An attribute cannot be stored.
    """
    # Read everything before writing, because a collection may have moved to another attribute.
    collector = _Collector(transaction, instance)
    collector.collect(instance, path, new=False)
    for view in transaction.views.values():
        view.flush()
    for attribute in collector.found:
        transaction.write(*attribute)
        if (attribute.parent, attribute.name) in collector.lent:
            transaction.stores_lent = True


def check_names(instance: Stateful, names: Container[str]) -> None:
    """Raise Unstorable for an empty name, which no path can express."""
    if "" in names and applying.features.checks_names:
        raise Unstorable(
            f"{type(instance).__name__} cannot have an attribute with an empty name; keep such"
            " keys in a dict"
        )


class _Collector:
    def __init__(self, transaction: ObjectTransaction, root: Stateful) -> None:
        self.found: list[_Attribute] = []
        self.lent: set[tuple[str, str]] = set()  # By the paths that they have after the call.
        self._transaction = transaction
        self._state = transaction.state
        self._seen = {id(root)}
        self._in_call = bool(transaction.copies)
        self._tracks_private = self._in_call and applying.features.tracks_private

    def collect(self, instance: Stateful, path: str, *, new: bool) -> None:
        """Collect the changed attributes of an object; all of them if it is new at ``path``."""
        binding = instance._raftd
        if new and self._tracks_private and isinstance(binding, Scope):
            self._take_along(instance, binding, path)
        values = attributes_of(instance)
        check_names(instance, values)
        declared = layout(type(instance))
        for name in declared.local:
            values.pop(name, None)
        if declared.caches and isinstance(binding, Scope) and applying.features.ignores_caches:
            self._leave_out_caches(instance, binding, values)
        if isinstance(binding, Scope) and (binding.borrowed or binding.fetched):
            self._note_lent(type(instance), binding, path, values)
        if isinstance(binding, Place):
            for name in layout(type(instance)).item_tables.keys() - values.keys():
                if not new:
                    values[name] = _UNCHANGED
                elif hasattr(instance, name):
                    values[name] = getattr(instance, name)
        if new and self._in_call and applying.features.records_shapes:
            self._collect_shaped(instance, path, values)
            return
        stored = {} if new else self._state.tables[path].rows
        borrowed = binding.borrowed if isinstance(binding, Scope) else ()
        prefix, views = f"{path}." if path else "", self._transaction.views
        for name, value in sorted(values.items()):
            if value is _UNCHANGED or (not new and value is views.get(prefix + name, _UNCHANGED)):
                continue
            is_optional = name in borrowed or (name[0] == "_" and name not in stored)
            if not is_optional or self._is_state(instance, name, value):
                self._add(instance, path, name, values, stored.get(name), new=new)
        for name, row in stored.items():
            if name not in values and row != DELETED:
                self.found.append(_Attribute(path, name, DELETED))
        if not isinstance(binding, Scope):
            return
        if self._tracks_private and (binding.deleted or binding.borrowed):
            # One that was lent and is gone has been removed through ``__dict__``.
            for name in sorted({*binding.deleted, *binding.borrowed} - {*values, *stored}):
                self.found.append(_Attribute(path, name, DELETED))
        if not new:
            self._note_resets(instance, binding, path)

    def _note_lent(self, kind: type, scope: Scope, path: str, values: dict[str, Any]) -> None:
        """Note the values that the call has got from this process, and not from a row."""
        for name in scope.borrowed:
            self.lent.add((path, name))
        for name in scope.fetched:  # A number or a tuple of the class is used without a copy.
            if name in values and self._state.row_of(scope.path, name) is None:
                is_of_class = any(name in vars(base) for base in kind.__mro__)
                if is_of_class and name not in layout(kind).caches:
                    self.lent.add((path, name))

    def _leave_out_caches(self, instance: Stateful, scope: Scope, values: dict[str, Any]) -> None:
        """Write no row for the lock, path or callback that a read has cached on some members."""
        state, declared = self._state, layout(type(instance))
        for name in declared.caches - scope.assigned:
            key = scope.path, name
            if name[0] != "_" or (is_early(state, key) and name not in declared.local):
                continue
            was_lent = scope.borrowed.pop(name, None) is not None
            if belongs_to_process(values.get(name)):
                del values[name]
            if name in scope.removed:
                self._transaction.removed_caches.append(key)
                if was_lent and name in scope.sought:
                    _warn_of_removal(self._transaction.where(join(*key)), name)

    def _note_resets(self, instance: Stateful, scope: Scope, path: str) -> None:
        """Note the caches that the call has reset, as with ``self._total = None``."""
        stale = self._transaction.stale
        for name in scope.assigned:
            if name[0] == "_":
                stale.append((path, name))
        if "__dict__" in scope.fetched:  # It shows the attributes that were lent in advance.
            scope.fetched.update(scope.borrowed)
        if scope.fetched or scope.assigned:
            self._transaction.used.append((path, scope.fetched, scope.assigned))
        if scope.sought or scope.removed:
            names = (scope.sought | scope.removed) & layout(type(instance)).caches
            stale += [(path, name) for name in names]

    def _add(
        self,
        instance: Stateful,
        path: str,
        name: str,
        values: dict[str, Any],
        before: bytes | None,
        *,
        new: bool,
    ) -> None:
        value, at = values[name], join(path, name)
        if "." in name and isinstance(values.get(name.partition(".")[0]), Stateful):
            raise Unstorable(f"the name {at!r} is also the path of an attribute in an object")
        if isinstance(value, Stateful):
            if "." in name or "\0" in name:
                raise Unstorable(f"{at!r} cannot be the name of a replicated object")
            self._add_object(value, at, _state_of(instance), new=new)
            return
        declared = layout(type(instance)).item_tables.get(name)
        if declared is not None and declared.accepts(value):
            is_moved = isinstance(value, RowView)
            self.found.append(_Attribute(path, name, declared.marker, value.copy(), is_moved))
            return
        if self._state.unstored and self._transaction.is_provisional(at):
            scope = instance._raftd
            before = None if isinstance(scope, Scope) and name in scope.assigned else before
        row = encode_row(value, self._transaction.where(at), before, self._state.string_keys)
        if row != before:
            self.found.append(_Attribute(path, name, row))

    def _add_object(self, child: Stateful, path: str, owner: State | None, *, new: bool) -> None:
        transaction, state = self._transaction, self._state
        if id(child) in self._seen:
            where = transaction.where(path)
            raise Unstorable(f"{where} is an object that another attribute holds too")
        self._seen.add(id(child))
        if new or child is not (transaction.copies if self._in_call else state.objects).get(path):
            where = transaction.where(path)
            if _has_another_owner(child, (state, owner)):
                raise Unstorable(f"{where} is an object that a node or another object has already")
            if path.count(".") >= OBJECT_DEPTH_MAX and applying.features.fixed_limits:
                raise Unstorable(f"{where} is nested in more than {OBJECT_DEPTH_MAX} objects")
            if not self._in_call:
                transaction.adopted[path] = child
            elif type(child) is not class_at(state, path, child._raftd_marker):
                raise Unstorable(
                    f"{where} cannot be given a {type(child).__name__}: a member could not tell its"
                    " class after a restart; give it one of that class in __init__"
                )
            parent, _, name = path.rpartition(".")
            self.found.append(_Attribute(parent, name, child._raftd_marker))
            new = True
        self.collect(child, path, new=new)

    # --- private attributes -------------------------------------------------------------------

    def _is_state(self, instance: Stateful, name: str, value: Any) -> bool:
        """Return whether to store a private attribute: it is a collection, or has changed."""
        if name in layout(type(instance)).item_tables:
            return True
        binding = instance._raftd
        if isinstance(binding, Scope):
            if name in binding.assigned:
                return True
            if name not in binding.borrowed:
                # A cached property may have made a logger, which another member has already.
                is_cache = self._tracks_private and name in layout(type(instance)).caches
                return not (is_cache and belongs_to_process(value))
            before = binding.borrowed[name]
            if self._tracks_private:
                return bool(self._transaction.fingerprint(value) != before)
            return value is not before and bool(value != before)
        if isinstance(value, Stateful):
            # Any other object may be a reference to something outside, such as the parent.
            is_collection = value._raftd_marker != PLAIN_OBJECT
            foreign = _has_another_owner(value, (_state_of(instance),))
            return is_collection and id(value) not in self._seen and not foreign
        return binding is not None and binding.state.row_of(binding.path, name) is not None

    def _take_along(self, instance: Stateful, scope: Scope, path: str) -> None:
        """Have the private attributes of a moved object stored, if those at ``path`` differ."""
        there = self._state.initial_private.get(path, {})
        for name, here in self._state.initial_private.get(scope.path, {}).items():
            if here.differs_from(there.get(name)):
                self._transaction.borrow(instance, name)
                scope.assigned.add(name)

    def _differs_from_initial(self, path: str, name: str, value: Any) -> bool:
        """Return whether a new object's private attribute is not what a restart would give it."""
        own = Fingerprint(
            value, lambda other: id(other) in self._seen, identities=False, schemas=applying.schemas
        )
        return own.differs_from(self._state.initial_private.get(path, {}).get(name))

    # --- objects that a call has made or moved ------------------------------------------------

    def _collect_shaped(self, instance: Stateful, path: str, values: dict[str, Any]) -> None:
        """Collect an object so that a restart gives the same one, with any version of the code."""
        state, binding, marker = self._state, instance._raftd, instance._raftd_marker
        initial = state.initial_rows(path, marker)
        recorded = shapes.recorded_names(state, path, marker)
        deleted = self._deleted_in(instance)
        # The program keeps its instance, with the caches of the object that was at this path.
        self._transaction.stale += [key for key in left_by_reads(state) if key[0] == path]
        for name in sorted({*values, *initial, *deleted, *(recorded or ())}):
            is_unrecorded = name in initial and recorded is not None and name not in recorded
            if name in values:
                is_optional = name[0] == "_" and name not in initial
                if isinstance(binding, Scope):
                    if name in binding.borrowed and not self._is_state(
                        instance, name, values[name]
                    ):
                        continue
                    is_unrecorded = is_unrecorded and join(binding.path, name) in state.unstored
                elif is_optional and not (
                    self._is_state(instance, name, values[name])
                    or self._differs_from_initial(path, name, values[name])
                ):
                    continue
                start = len(self.found)
                self._add(instance, path, name, values, None, new=True)
                if is_unrecorded and self._is_own_shape(self.found[start:], path, name):
                    del self.found[start:]
            elif name in deleted or (name in initial and not is_unrecorded):
                self.found.append(_Attribute(path, name, DELETED))
            elif name not in initial:
                schemas = for_new_instances(state.schemas)
                self.found += [
                    _Attribute.as_written(part, schemas, state.string_keys)
                    for part in shapes.recorded_shape(state, join(path, name))
                ]

    def _deleted_in(self, instance: Stateful) -> set[str]:
        binding = instance._raftd
        if binding is None:
            return set()
        state = self._state if isinstance(binding, Scope) else binding.state
        table = state.tables.get(binding.path)
        names = {name for name, row in table.rows.items() if row == DELETED} if table else set()
        return names | binding.deleted if isinstance(binding, Scope) else names

    def _is_own_shape(self, found: list[_Attribute], path: str, name: str) -> bool:
        state = self._state

        def own(schemas: Mapping[str, Schema]) -> list[shapes.Initial]:
            with using_schemas(schemas):  # The items of a collection are decoded here too.
                return [part.as_utf8() for part in shapes.own_shape(state, path, name)]

        if not applying.features.records_schemas:
            return own({}) == [attribute.as_initial() for attribute in found]
        # A new object has it from its class alone; one that was moved has read it by the schemas.
        return _comparable(found) in (
            _comparable([_Attribute.as_written(part, by, state.string_keys) for part in own(by)])
            for by in ({}, state.schemas)
        )


@lru_cache(1024)
def _warn_of_removal(where: str, name: str) -> None:
    log.warning(
        "a call invalidates %s only on the members that have filled it, so one that catches up by"
        " a snapshot may keep its former value; if it depends on stored data, write"
        " self.__dict__.pop(%r, None) without a condition",
        where,
        name,
    )


def _comparable(attributes: list[_Attribute]) -> list[shapes.Initial]:
    """Return attributes as text, without the keys of sets, which depend on where they were made."""
    sets = {join(each.parent, each.name) for each in attributes if each.row == SET}
    found = []
    for each in attributes:
        items = each.items
        if each.parent in sets and each.name == "items" and items:
            items = sorted(encode(item, "", quiet=True).decode() for item in items.values())
        found.append(each._replace(items=items).as_initial())
    return found


def _state_of(instance: Stateful) -> State | None:
    return instance._raftd.state if isinstance(instance._raftd, Place) else None


def _has_another_owner(instance: Stateful, own: tuple[State | None, ...]) -> bool:
    """Return whether an object belongs to a node, or is an attribute outside the states ``own``."""
    place = instance._raftd
    if not isinstance(place, Place) or place.state.objects.get(place.path) is not instance:
        return False
    return not place.state.link.local or (bool(place.path) and place.state not in own)
