"""The changes of one call, found by comparing the working copy that the method has run on."""

import copy
from collections import deque
from typing import Any, NamedTuple

from raftd.objects.format.calls import join
from raftd.objects.format.codec import Unstorable, decode, encode
from raftd.objects.format.tables import DELETED, DICT, OBJECT, STAMP, Draft, Table, is_below
from raftd.objects.state.base import (
    VIEWS,
    Place,
    Scope,
    Stateful,
    assign,
    attributes_of,
    class_at,
    layout,
)
from raftd.objects.state.state import State
from raftd.objects.state.views import RowView

Drafts = list[tuple[str, Draft]]
"""Paths with their drafts."""


class _Attribute(NamedTuple):
    """An attribute to be written."""

    parent: str  # The path of its object.
    name: str
    row: bytes
    items: Any = None  # The new contents of a collection.


class ObjectTransaction:
    """Drafts of the tables that a call has used.

    Args:
        revision: The object's revision after the call, if it changes anything.
    """

    def __init__(self, state: State, revision: int) -> None:
        self.state = state
        self.revision = revision
        self.drafts: dict[str, Draft] = {}
        self.views: dict[str, RowView] = {}
        # Objects of the program that `absorb` has found at new places.
        self.adopted: dict[str, Stateful] = {}
        self.written: list[tuple[str, str]] = []  # Parent and name of the attributes that were set.
        self._copies: dict[str, Stateful] = {}
        self._count = 0

    def draft(self, path: str) -> Draft:
        draft = self.drafts.get(path)
        if draft is None:
            draft = self.drafts[path] = Draft(self.state.tables.get(path) or Table())
        return draft

    def row(self, path: str) -> bytes | None:
        """Return the row of the attribute at ``path``."""
        parent, _, name = path.rpartition(".")
        draft = self.drafts.get(parent)
        return self.state.row(path) if draft is None else draft.get(name)

    def changed_drafts(self) -> Drafts:
        """Return the drafts with changes, each after those of the objects that contain it."""
        return sorted([pair for pair in self.drafts.items() if pair[1].writes or pair[1].cleared])

    def _stamp(self) -> bytes:
        self._count += 1
        return STAMP.pack(self.revision, self._count)

    def _unique_id(self) -> str:
        self._count += 1
        return f"{self.revision}.{self._count}"

    def _where(self, path: str) -> str:
        return f"{type(self.state.objects['']).__name__}.{path}"

    def _view(self, path: str, marker: bytes) -> Any:
        view = VIEWS[marker](
            self.draft(path), self._where(path), self._stamp, self.state.string_keys
        )
        self.views[path] = view
        return view

    # --- the working copy ---------------------------------------------------------------------

    def working_copy(self, path: str) -> Stateful:
        """Return a copy of the object at ``path``; its collections are views of the drafts."""
        original = self.state.objects[path]
        kind = type(original)
        instance: Stateful = object.__new__(kind)
        self._copies[path] = instance
        values, slots = vars(instance), layout(kind).slots
        values["_raftd"] = Scope(self._borrow, self._unique_id, path)
        rows, prefix = self.state.tables[path].rows, f"{path}." if path else ""
        for name, row in rows.items():
            if row in VIEWS:
                value = self._view(prefix + name, row)
            elif row.startswith(OBJECT):
                value = self.working_copy(prefix + name)
            elif row == DELETED:
                continue
            else:
                value = decode(row)
            if name in slots:
                slots[name].__set__(instance, value)
            else:
                values[name] = value
        # Private attributes are copied on first access, but a class attribute would hide these.
        for name in list(vars(original)):
            if name[0] == "_" and name != "_raftd" and name not in rows and hasattr(kind, name):
                self._borrow(instance, name)
        return instance

    def _borrow(self, instance: Stateful, name: str) -> None:
        """Give a working copy a private attribute of the program's object, if it has that."""
        scope = instance._raftd
        assert isinstance(scope, Scope)
        private = attributes_of(self.state.objects[scope.path])
        if name[:1] == "_" and name in private and self.row(join(scope.path, name)) is None:
            scope.borrowed[name] = private[name]
            assign(instance, name, copy_containers(private[name]))

    def release(self) -> None:
        """Break the reference cycle with the working copy, so that both are freed at once."""
        self._copies.clear()
        self.views.clear()

    # --- from objects to rows -----------------------------------------------------------------

    def absorb(self, instance: Stateful, path: str) -> None:
        """Write the current attributes of an object, and of the objects in it, to the drafts.

        Raises:
            Unstorable: An attribute cannot be stored.
        """
        # Read everything before writing, because a collection may have moved to another attribute.
        attributes: list[_Attribute] = []
        self._collect(instance, path, attributes, {id(instance)}, new=False)
        for view in self.views.values():
            view.flush()
        for attribute in attributes:
            self.write(*attribute)

    def write(self, parent: str, name: str, row: bytes, items: Any = None) -> None:
        """Set an attribute. If it was an object or a collection, its contents are removed."""
        path, before = join(parent, name), self.draft(parent).get(name)
        if before is not None and before.startswith(b"@"):
            for table in [*self.state.tables, *self.drafts]:
                if is_below(table, path):
                    self.draft(table).clear()
        self.draft(parent).put(name, row)
        self.written.append((parent, name))
        if row in VIEWS:
            view = self._view(path, row)
            if row == DICT:
                view.update(items)
            else:
                view.extend(items)
            view.flush()

    def _collect(
        self, instance: Stateful, path: str, found: list[_Attribute], seen: set[int], *, new: bool
    ) -> None:
        values = attributes_of(instance)
        stored = {} if new else self.state.tables[path].rows
        item_tables = layout(type(instance)).item_tables
        if isinstance(instance._raftd, Place):
            for name in item_tables.keys() - values.keys():
                if not new:
                    values[name] = _UNCHANGED
                elif hasattr(instance, name):
                    values[name] = getattr(instance, name)
        prefix = f"{path}." if path else ""
        for name, value in sorted(values.items()):
            at = prefix + name
            if value is _UNCHANGED or (not new and value is self.views.get(at, _UNCHANGED)):
                continue
            if name[0] == "_" and name not in stored and not _is_state(instance, name, value, seen):
                continue
            if "." in name and isinstance(values.get(name.partition(".")[0]), Stateful):
                raise Unstorable(f"the name {at!r} is also the path of an attribute in an object")
            if isinstance(value, Stateful):
                if "." in name or "\0" in name:
                    raise Unstorable(f"{at!r} cannot be the name of a replicated object")
                self._collect_object(value, at, found, seen, _state_of(instance), new=new)
            elif name in item_tables and item_tables[name].accepts(value):
                found.append(_Attribute(path, name, item_tables[name].marker, value.copy()))
            else:
                row = encode(value, self._where(at), string_keys=self.state.string_keys)
                if row != stored.get(name):
                    found.append(_Attribute(path, name, row))
        for name, row in stored.items():
            if name not in values and row != DELETED:
                found.append(_Attribute(path, name, DELETED))

    def _collect_object(
        self,
        child: Stateful,
        path: str,
        found: list[_Attribute],
        seen: set[int],
        parent_state: State | None,
        *,
        new: bool,
    ) -> None:
        if id(child) in seen:
            raise Unstorable(f"{self._where(path)} is an object that another attribute holds too")
        seen.add(id(child))
        in_call = bool(self._copies)
        if new or child is not (self._copies if in_call else self.state.objects).get(path):
            where = self._where(path)
            if _has_another_owner(child, (self.state, parent_state)):
                raise Unstorable(f"{where} is an object that a node or another object has already")
            if not in_call:
                self.adopted[path] = child
            elif type(child) is not class_at(self.state, path, child._raftd_marker):
                raise Unstorable(
                    f"{where} cannot be given a {type(child).__name__}: a member could not tell its"
                    " class after a restart; give it one of that class in __init__"
                )
            parent, _, name = path.rpartition(".")
            found.append(_Attribute(parent, name, child._raftd_marker))
            new = True
        self._collect(child, path, found, seen, new=new)


_UNCHANGED = object()


def _state_of(instance: Stateful) -> State | None:
    return instance._raftd.state if isinstance(instance._raftd, Place) else None


def _has_another_owner(instance: Stateful, own: tuple[State | None, ...]) -> bool:
    """Return whether an object belongs to a node, or is an attribute outside the states ``own``."""
    place = instance._raftd
    if not isinstance(place, Place) or place.state.objects.get(place.path) is not instance:
        return False
    return not place.state.link.local or (bool(place.path) and place.state not in own)


def _is_state(instance: Stateful, name: str, value: Any, seen: set[int]) -> bool:
    """Return whether a private attribute is stored: it is a collection, or a call changed it."""
    if name in layout(type(instance)).item_tables:
        return True
    binding = instance._raftd
    if isinstance(binding, Scope):
        if name in binding.assigned or name not in binding.borrowed:
            return True
        before = binding.borrowed[name]
        return value is not before and bool(value != before)
    if isinstance(value, Stateful):
        # Any other object may be a reference to something outside, such as the parent.
        is_collection = value._raftd_marker != OBJECT + b"Replicated"
        foreign = _has_another_owner(value, (_state_of(instance),))
        return is_collection and id(value) not in seen and not foreign
    return binding is not None and binding.state.row(join(binding.path, name)) is not None


def copy_containers(value: Any) -> Any:
    """Return a copy that shares no built-in container with ``value``; other objects are shared."""
    if not isinstance(value, (dict, list, set, deque, bytearray)):
        return value
    result: Any = copy.copy(value)
    if isinstance(value, dict):
        for key, item in value.items():
            result[key] = copy_containers(item)
    elif isinstance(value, list):
        result[:] = map(copy_containers, value)
    return result
