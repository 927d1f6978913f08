"""The drafts of one call, and the working copy that its method runs on.

A working copy is made from the rows alone. Only private attributes that no call has changed come
from the program's objects, as copies.
"""

from contextlib import suppress
from functools import partial
from typing import Any

from raftd.objects.format import placeholders
from raftd.objects.format.calls import join
from raftd.objects.format.codec import decode, hashable, is_tagged
from raftd.objects.format.features import applying
from raftd.objects.format.instances import PostponedTrials
from raftd.objects.format.keys import key_of
from raftd.objects.format.namespaces import on_class
from raftd.objects.format.tables import DELETED, DICT, OBJECT, SET, STAMP, Draft, Table, is_below
from raftd.objects.state import advice, caches, private, shapes
from raftd.objects.state.base import (
    BUILT_IN,
    VIEWS,
    Place,
    Scope,
    Stateful,
    assign,
    attributes_of,
    dict_of,
    is_private,
    layout,
)
from raftd.objects.state.captured import Originals
from raftd.objects.state.claims import Claim, Lookup, untraced_or
from raftd.objects.state.containers import copy_containers
from raftd.objects.state.copies import ItemCopies
from raftd.objects.state.lazy import Loan
from raftd.objects.state.state import State
from raftd.objects.state.views import RowView

Drafts = list[tuple[str, Draft]]
"""Each draft with its path."""


class ObjectTransaction:
    """Drafts of the tables that a call has used.

    Args:
        revision: The object's revision after the call, if it changes anything.

    Attributes:
        needs_classes: Its method must get no placeholder. Those of built-in classes only move them.
        stores_lent: It stores or deletes an attribute whose former value is not in the log.
    """

    needs_classes = False
    stores_lent = False
    postponed: PostponedTrials | None = None
    originals: Originals | None = None
    item_copies: ItemCopies | None = None

    def __init__(self, state: State, revision: int) -> None:
        self.state = state
        self.revision = revision
        self.drafts: dict[str, Draft] = {}
        self.views: dict[str, RowView] = {}
        # Objects of the program that `absorb` has found at new places.
        self.adopted: dict[str, Stateful] = {}
        self.written: list[tuple[str, str]] = []  # Parent and name of the attributes that were set.
        # The same for those that the call has reset, where no row shows it. A read may have put a
        # value into the program's object.
        self.stale: list[tuple[str, str]] = []
        self.removed_caches: list[tuple[str, str]] = []  # See `State.removed_caches`.
        # The path of each working copy, and the names that the method has fetched and assigned.
        self.used: list[tuple[str, set[str], set[str]]] = []
        self.copies: dict[str, Stateful] = {}  # The working copies, by path.
        self.loans: list[Loan] = []  # Of the lazy lists that the method has got.
        self.listed: dict[tuple[str, str], int] = {}  # See `carried.is_listed`.
        self._count = 0

    def draft(self, path: str) -> Draft:
        draft = self.drafts.get(path)
        if draft is None:
            draft = self.drafts[path] = Draft(self.state.tables.get(path) or Table())
        return draft

    def row(self, path: str) -> bytes | None:
        """Return the row of the attribute at ``path``."""
        parent, _, name = path.rpartition(".")
        return None if path.startswith(".") else self.row_of(parent, name)  # As in `row_at`.

    def row_of(self, parent: str, name: str) -> bytes | None:
        """The same for an attribute whose name may have a dot."""
        draft = self.drafts.get(parent)
        return self.state.row_of(parent, name) if draft is None else draft.get(name)

    def changed_drafts(self) -> Drafts:
        """Return the drafts with changes, each after those of the objects that contain it."""
        return sorted([pair for pair in self.drafts.items() if pair[1].writes or pair[1].cleared])

    def stamp(self) -> bytes:
        self._count += 1
        return STAMP.pack(applying.features.revision_offset + self.revision, self._count)

    def _unique_id(self) -> str:
        self._count += 1
        return f"{self.revision}.{self._count}"

    def where(self, path: str) -> str:
        return advice.where(self.state, "", path)

    def _view(self, path: str, marker: bytes) -> Any:
        view = VIEWS[marker](self.draft(path), self.where(path), self.stamp, self.state.string_keys)
        self.views[path] = view
        return view

    # --- the working copy ---------------------------------------------------------------------

    def working_copy(self, path: str) -> Stateful:
        """Return a copy of the object at ``path``; its collections are views of the drafts."""
        if path in self.copies:
            return self.copies[path]
        original = self.state.objects[path]
        kind: Any = type(original)
        instance: Stateful = object.__new__(kind)
        self.copies[path] = instance
        scope, declared = Scope(self.borrow, self._unique_id, path), layout(kind)
        if declared.caches:
            object.__setattr__(instance, "__dict__", caches.WatchedAttributes(scope))
        values, slots = dict_of(instance), declared.slots
        values["_raftd"] = scope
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
                if self.needs_classes and is_tagged(row) and placeholders.find(value) is not None:
                    scope.unreadable += (name,)
            if name in slots:
                slots[name].__set__(instance, value)
            else:
                values[name] = value
        # Private attributes are copied on first access, but a class attribute would hide these.
        # The deleted names are read last, since a read may be about to delete another.
        count, deleted = len(values), self.state.deleted_names
        for name in [*dict_of(original), *deleted.get(path, ())]:
            is_unstored = is_private(name) and name != "_raftd" and name not in rows
            if is_unstored and on_class(kind, name) and name not in slots:
                self.borrow(instance, name)
        if applying.features.tracks_private:
            if declared.has_own_getattr:
                for name in [*attributes_of(original), *deleted.get(path, ())]:
                    self.borrow(instance, name)
            for name in private.class_values(kind):
                if name not in values:
                    self._lend(instance, name, partial(self._class_value, original, path, name))
        if len(values) > count and applying.features.ignores_caches:
            # Their order in the program's object depends on this member's reads and restarts.
            for name in sorted(list(values)[count:]):
                values[name] = dict.pop(values, name)
        return instance

    def _class_value(self, original: Stateful, path: str, name: str) -> tuple[Any, ...]:
        """Return a value of the class, or the copy that a reset has just put in its place."""
        found: tuple[Any, ...] = ()
        if is_private(name) and self.state.row_of(path, name) is None:
            found = self._own_value(original, path, name)
        return found or (getattr(type(original), name),)

    def borrow(self, instance: Stateful, name: str) -> None:
        """Give a working copy a private attribute of the program's object, if it has that."""
        scope = instance._raftd
        assert isinstance(scope, Scope)
        if not is_private(name) or self.row_of(scope.path, name) is not None:
            return
        # A setter may still use this after the commit has removed the object.
        own = partial(self._own_value, self.state.objects[scope.path], scope.path, name)
        if name in layout(type(instance)).local:
            for value in own():
                assign(instance, name, value)
        elif not applying.features.tracks_private:
            for value in untraced_or(self.state, (scope.path, name), own):
                scope.borrowed[name] = value
                assign(instance, name, copy_containers(value))
        elif not (name in scope.borrowed or name in scope.assigned):
            self._lend(instance, name, own)

    def _own_value(self, original: Stateful, path: str, name: str) -> tuple[Any, ...]:
        """Return the value, or none, that the program's object has for a call."""
        if name not in (own := attributes_of(original)):
            return ()
        if name in layout(type(original)).caches and not caches.is_lent(
            self.state, (path, name), own[name], self.where(join(path, name))
        ):
            return ()
        return (own[name],)

    def _lend(self, instance: Stateful, name: str, own: Lookup) -> None:
        scope = instance._raftd
        assert isinstance(scope, Scope)
        where = self.where(join(scope.path, name))
        duplicate = partial(private.duplicate, where=where, own=self.stand_in, sharing=self.share)
        claim, copy = Claim(self.state, (scope.path, name), own), None
        try:
            self.state.claims.add(claim)
            with suppress(private.Overtaken):
                if found := claim.find():
                    copy = duplicate(found[0], overtaken=claim.saved)
        finally:
            self.state.claims.discard(claim)
        if claim.saved and (found := claim.saved[0]):
            copy = duplicate(found[0])
        if found:
            scope.borrowed[name] = self.fingerprint(copy)
            assign(instance, name, copy)

    def fingerprint(self, value: Any) -> Any:
        """Return the form in which a lent attribute is compared before and after the call."""
        return private.Fingerprint(value, self.is_own, schemas=applying.schemas).for_call()

    def share(self, where: str, value: Any) -> None:
        """Note that the method gets an object of the process itself, rather than a copy."""
        if self.state.replaced and applying.features.follows_references:
            self.originals = self.originals or Originals(self.state)
            self.originals.watch(where, value)

    def is_own(self, instance: Stateful) -> bool:
        return private.is_in(self.state, instance)

    def stand_in(self, instance: Stateful) -> Stateful | None:
        """Return the working copy of an object that a private attribute refers to."""
        if not self.is_own(instance):
            return None
        assert isinstance(instance._raftd, Place)
        if instance._raftd.path not in self.copies:
            self.working_copy("")
        return self.working_copy(instance._raftd.path)

    def for_callback(self, working_copy: Stateful) -> Stateful:
        """Return a collection from which a callback reads copies of the present items."""
        self.item_copies = self.item_copies or ItemCopies()
        return self.item_copies.reader(working_copy)

    def release(self) -> None:
        """Break the reference cycle with the working copy, so that both are freed at once."""
        self.copies.clear()
        self.views.clear()

    # --- writing ------------------------------------------------------------------------------

    def write(
        self, parent: str, name: str, row: bytes, items: Any = None, is_moved: bool = False
    ) -> None:
        """Set an attribute. If it was an object or a collection, its contents are removed.

        Args:
            is_moved: The items keep their keys, which this member may be unable to make again.
        """
        path, before = join(parent, name), self.draft(parent).get(name)
        if before is not None and before.startswith(b"@"):
            for table in [*self.state.tables, *self.drafts]:
                if is_below(table, path):
                    self.draft(table).clear()
        self.draft(parent).put(name, row)
        if self.is_provisional(path):
            self.draft(parent).writes[name] = row
        self.written.append((parent, name))
        if row in VIEWS:
            view = self._view(path, row)
            is_set = row == DICT and name == "items" and self._is_set(parent)
            if is_set and is_moved:
                view.draft.base = Table()  # The keys of an emptied one may count as corrected.
            if is_set and applying.schemas and not is_moved:
                # They may be from ``__init__``, which has made their keys without a schema.
                view.update({key_of(hashable(item)): item for item in items.values()})
            elif row == DICT:
                view.update(items)
            else:
                view.extend(items)
            view.flush()
        elif row in BUILT_IN and self.copies and applying.features.records_shapes:
            self.draft(shapes.KINDS).put(shapes.kind_key(path, row), b"1")

    def is_provisional(self, path: str) -> bool:
        """Return whether only ``__init__`` has set an attribute, so any assignment changes it."""
        return path in self.state.unstored and applying.features.records_schemas

    def _is_set(self, path: str) -> bool:
        return (self.row(path) if path else self.state.objects[""]._raftd_marker) == SET
