"""Publishes a committed transaction, or loaded tables, to the program's objects.

The objects are a cache of the tables, and the tables one of the store. A commit and a load bring
both up to date with the same functions, so a running member has what a restarted one would load.
"""

import operator
from collections import deque
from collections.abc import Container
from itertools import starmap
from typing import Any

from raftd.objects.format import placeholders
from raftd.objects.format.calls import join
from raftd.objects.format.codec import decode, is_tagged
from raftd.objects.format.features import applying, using_schemas
from raftd.objects.format.keys import key_of_row
from raftd.objects.format.rows import with_present_defaults
from raftd.objects.format.schemas import Schema, id_of
from raftd.objects.format.tables import (
    DELETED,
    DICT,
    OBJECT,
    STAMP,
    Table,
    is_below,
    row_at,
    sets_in,
)
from raftd.objects.state.aliases import with_aliases
from raftd.objects.state.base import (
    VIEWS,
    Place,
    Stateful,
    assignment,
    attributes_of,
    class_at,
    dict_of,
    is_private,
    layout,
    removal,
)
from raftd.objects.state.caches import holders, left_by_reads, of_replaced, survives_reset, whole
from raftd.objects.state.history import RowChange
from raftd.objects.state.private import class_values
from raftd.objects.state.shapes import is_record
from raftd.objects.state.state import Attribute, State
from raftd.objects.state.timers import Timers
from raftd.objects.state.transaction import Drafts, ObjectTransaction
from raftd.objects.state.visits import Saved


def commit(transaction: ObjectTransaction, drafts: Drafts, *, announce: bool = True) -> None:
    """Publish the changes of a transaction atomically.

    Args:
        drafts: Its `ObjectTransaction.changed_drafts`.
        announce: Record the changes for watchers, under the transaction's revision.
    """
    state = transaction.state
    state.removed_caches.update(transaction.removed_caches)
    if not drafts and not transaction.written:
        with state.lock:
            _note_used_caches(transaction)
            _refresh(transaction)
        return
    changes = _changes(transaction, drafts) if announce else []
    written = transaction.written
    grown: list[str] = []  # The objects that have a new attribute.
    with state.lock:
        if transaction.used and state.has_traces:
            _note_used_caches(transaction)
        for path, draft in drafts:
            if path in state.objects and any(
                draft.base.rows.get(name, DELETED) == DELETED for name in draft.writes
            ):
                grown.append(path)
            state.tables[path] = table = draft.commit()
            if draft.cleared:
                written = [*written, path.rpartition(".")[::2]]
            if table.timers is not None:
                for key, row in draft.writes.items():
                    table.timers.restart(key, row)
        if written or grown:
            _update_objects(state, transaction.adopted, written, grown)
        if transaction.stale:
            _refresh(transaction)
        if announce:
            state.history.add(transaction.revision, changes)
    state.wake()


def show(state: State, schemas: dict[str, Schema]) -> None:
    """Let the program's objects show their rows with other schemas."""
    with state.lock:
        state.schemas, state.schemas_id = schemas, id_of(schemas)
        _adapt_unstored(state)
        for table in state.tables.values():
            table.snapshot = None
        for path in state.objects:
            rows = state.tables[path].rows
            state.handed_out.update((path, name) for name, row in rows.items() if is_tagged(row))
        restore(state)


def restore(state: State) -> None:
    """Undo what the program has changed in place; the state's lock is held."""
    if state.handed_out:
        keys = whole(state, state.handed_out.copy())
        state.handed_out -= keys
        reset(state, keys)


def reset(
    state: State, keys: set[Attribute], filled: dict[Attribute, tuple[Any, ...]] | None = None
) -> None:
    """Give attributes the values that a call would get; the state's lock is held.

    Args:
        filled: For further attributes: the value, or none, that plain reads get from now on.
    """
    update = _Update(state)
    with state.trace_lock:
        for (path, name), value in filled.items() if filled else ():
            state.traces.pop((path, name), None)
            update._set(state.objects[path], name, *value)
        for path, name in with_aliases(state, keys).difference(filled or ()) | holders(state, keys):
            if path in state.objects:
                update.reset(path, name)
        update.run()


def empty_caches(state: State) -> None:
    """Undo what reads have left, because a snapshot does not tell which calls it stands for."""
    reset(state, set(left_by_reads(state)) - state.from_setters)


def _note_used_caches(transaction: ObjectTransaction) -> None:
    """Mark the filled caches that a call has used; ``clear()`` does not change its empty copy.

    The state's lock is held, because until the commit a read fills them from the former values.
    """
    state = transaction.state
    for path, fetched, assigned in transaction.used:
        kind: type = type(state.objects[path])
        used = {
            (path, name)
            for name in fetched | assigned
            if is_private(name) or name in class_values(kind) or name in layout(kind).caches
        }
        if "__dict__" in fetched:  # It may have looked for an attribute that only reads create.
            used.update(
                key
                for key, was in state.untraced.copy().items()
                if key[0] == path and not was and key not in state.from_setters
            )
        if filled := set(filter(state.may_differ, used)):
            transaction.stale += whole(state, filled)


def _refresh(transaction: ObjectTransaction) -> None:
    """Undo what reads have left in the attributes that a call has reset."""
    reset(transaction.state, set(transaction.stale).difference(transaction.written))


def _update_objects(
    state: State, adopted: dict[str, Stateful], written: list[tuple[str, str]], grown: list[str]
) -> None:
    """Assign the attributes that a committed transaction has written to the program's objects."""
    update = _Update(state)
    for path, prototype in adopted.items():
        state.prototypes[path] = prototype
        state.initial_private.pop(path, None)
    replaced: list[str] = []
    for parent, name in dict.fromkeys(written):
        path = join(parent, name)
        if parent not in state.objects or any(is_below(parent, other) for other in replaced):
            continue
        row = state.tables[parent].rows[name]
        if path in state.tables or row.startswith(b"@"):
            replaced.append(path)
            state.unstored -= {at for at in state.unstored if is_below(at, path) and at != path}
            _complete(state, state.tables, path, row, state.unstored)
            _adapt_unstored(state, path)
            update.prune(path)
        update.attribute(parent, name)
    for path in grown:
        if path in state.objects:
            _sort(state.tables[path])
            update.order(path)
    update.run()


def replace(
    state: State, stored: dict[str, Table], schemas: dict[str, Schema], revision: int
) -> None:
    """Publish loaded tables; attributes that they lack get their initial values."""
    unstored: set[str] = set()
    _complete(state, stored, "", OBJECT, unstored)
    update = _Update(state)
    with state.lock:
        state.tables, state.schemas, state.unstored = stored, schemas, unstored
        state.schemas_id = id_of(schemas)
        _adapt_unstored(state)
        update.prune("")
        update.bind("", state.objects[""])
        update.run()
        _retry_unreadable(state)
        state.history.reset(revision)
    state.wake()


def _retry_unreadable(state: State) -> None:
    """Decode attributes again, since their hooks may have needed one that was not assigned yet."""
    with using_schemas(state.schemas):
        keys = {
            (path, name)
            for path, instance in state.objects.items()
            for name, value in attributes_of(instance).items()
            if is_tagged(state.tables[path].rows.get(name, b""))
            if placeholders.find(value) is not None
        }
    reset(state, keys)
    state.handed_out |= keys  # It may belong to an object that is loaded later.


def _complete(
    state: State, tables: dict[str, Table], path: str, marker: bytes, unstored: set[str]
) -> None:
    """Add the tables and initial values that the store lacks for the attribute at ``path``."""
    if marker not in VIEWS and not marker.startswith(OBJECT):
        return
    table = tables.setdefault(path, Table())
    if marker in VIEWS:
        return
    for name, row in state.initial_rows(path, marker).items():
        if name not in table.rows:
            at = join(path, name)
            table.rows[name] = row
            unstored.add(at)
            if row in VIEWS:
                assert state.initial is not None
                tables[at] = Table(state.initial[at].rows.copy())
                tables[at].first = state.initial[at].first
    _sort(table)
    for name, row in table.rows.items():
        _complete(state, tables, join(path, name), row, unstored)


def _adapt_unstored(state: State, within: str = "") -> None:
    """Give initial values the defaults and keys of the schemas, which ``__init__`` did not have.

    A call may use such a value, and then stores it as it is.
    """
    if not (state.schemas and state.unstored and state.initial):
        return
    sets = set(sets_in(state.tables, state.objects[""]._raftd_marker))
    with using_schemas(state.schemas):
        for path in (each for each in state.unstored - {within} if is_below(each, within)):
            parent, _, name = path.rpartition(".")
            if (own := row_at(state.initial, path)) is None:  # Its name has a dot.
                continue
            state.tables[parent].rows[name] = with_present_defaults(own)
            if own in VIEWS:
                rows = _adapted(state.initial[path], own, is_set=path in sets)
                state.tables[path].before_change()
                state.tables[path].rows = rows


def _adapted(items: Table, marker: bytes, *, is_set: bool) -> dict[str, bytes]:
    rows, start = items.rows.copy(), STAMP.size * (marker == DICT)
    if any(each.parts != each.for_new_instances.parts for each in applying.schemas.values()):
        rows = {key: row[:start] + with_present_defaults(row[start:]) for key, row in rows.items()}
    if not is_set:
        return rows
    merged: dict[str, bytes] = {}
    for key, row in rows.items():
        merged.setdefault(key_of_row(key, row), row)  # A later stamp would move it in a restart.
    return merged


def _sort(attributes: Table) -> None:
    """Give the attributes of an object the one order that does not depend on their history."""
    attributes.rows = dict(sorted(attributes.rows.items()))


class _Update:
    """Changes of the program's objects, which other threads see all at once."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._steps: list[tuple[Any, ...]] = []  # Each a built-in function and its arguments.
        self._values: dict[tuple[int, str], tuple[Any, ...]] = {}  # What `_set` was given.
        self._replaced: list[Any] = []  # Their finalizers must not run between the steps.

    def run(self) -> None:
        """Run the steps without any Python code between them, so that no other thread runs."""
        deque(starmap(operator.call, self._steps), maxlen=0)

    def _set(self, instance: Stateful, name: str, *value: Any) -> None:
        """Assign an attribute; remove it if no value is given."""
        self._replaced += (before := self._value(instance, name))
        if value:
            self._steps.append(assignment(instance, name, *value))
        elif before:
            self._steps.append(removal(instance, name))
        self._values[id(instance), name] = value

    def _value(self, instance: Stateful, name: str) -> tuple[Any, ...]:
        """Return the value that an attribute has after the steps so far, or none."""
        if (id(instance), name) in self._values:
            return self._values[id(instance), name]
        values = (
            attributes_of(instance) if name in layout(type(instance)).slots else dict_of(instance)
        )
        try:
            return (values[name],)  # In one step, since a setter may delete it.
        except KeyError:
            return ()

    def prune(self, path: str) -> None:
        """Forget the tables and objects at and below ``path`` that no row leads to."""
        state = self._state
        for at in sorted(at for at in state.tables if is_below(at, path)):
            if at and not is_record(at) and not (state.row(at) or b"").startswith((OBJECT, *VIEWS)):
                del state.tables[at]
        for at in [at for at in state.objects if at and is_below(at, path)]:
            if not (state.row(at) or b"").startswith(OBJECT):
                self._unshadow(at, ())
                del state.objects[at]

    def attribute(self, path: str, name: str) -> None:
        """Copy an attribute from its table to the program's object."""
        state = self._state
        instance, row = state.objects[path], state.tables[path].rows[name]
        state.read_aids.pop((path, name), None)
        state.handed_out.discard((path, name))
        state.tied_properties.discard((path, name))
        if is_private(name):
            own = state.untraced.pop((path, name), None)  # A late setter may have left another.
            if name not in state.shadowed.setdefault(path, {}):
                state.shadowed[path][name] = self._value(instance, name) if own is None else own
        if row.startswith(OBJECT):
            at = join(path, name)
            kind = class_at(state, at, row)
            candidates = state.prototypes.get(at), state.objects.get(at)
            child = next((each for each in candidates if type(each) is kind), None)
            self.bind(at, object.__new__(kind) if child is None else child)
            self._set(instance, name, state.objects[at])
        elif row in VIEWS:
            table = state.tables[join(path, name)]
            declared = layout(type(instance)).item_tables.get(name)
            if declared is not None and declared.timed and table.timers is None:
                table.timers = Timers(table.rows)
            self._set(instance, name)
        elif row == DELETED:
            self._set(instance, name)
        else:
            outer, applying.schemas = applying.schemas, state.schemas
            try:
                self._set(instance, name, decode(row))
            finally:
                applying.schemas = outer

    def reset(self, path: str, name: str) -> None:
        """Give an attribute its stored value, or empty it if it is a cache that a read filled."""
        state = self._state
        instance, row = state.objects[path], state.tables[path].rows.get(name)
        if row is not None:
            if row in VIEWS:
                state.tables[join(path, name)].snapshot = None
            elif not row.startswith(OBJECT):
                self.attribute(path, name)
            return
        if (untraced := state.untraced.get((path, name))) is not None:
            state.read_aids.pop((path, name), None)
            state.traces.pop((path, name), None)
            self._set(instance, name, *untraced)
            state.unhidden.discard((path, name))
            if not untraced:
                state.forget((path, name))  # A memo in ``vars`` has a key for each argument.
            if untraced and not is_private(name):
                # Calls would get the class's value, which is still filled.
                state.untraced[path, name] = tuple(Saved(each).copy for each in untraced)
            else:  # A running method needs it until the object has it.
                self._steps.append((state.untraced.pop, (path, name), None))
        state.tied_properties.discard((path, name))
        value = self._value(instance, name) if name in layout(type(instance)).caches else ()
        if value and (not is_private(name) or not survives_reset(state, (path, name), *value)):
            self._set(instance, name)

    def bind(self, path: str, instance: Stateful) -> None:
        """Make ``instance`` the object at ``path``, with the attributes of its table."""
        state = self._state
        rows = state.tables[path].rows
        self._unshadow(path, rows if state.objects.get(path) is instance else ())
        state.objects[path] = instance
        dict_of(instance)["_raftd"] = Place(state, path)
        for name in attributes_of(instance):
            if not is_private(name) and name not in rows:
                self._set(instance, name)
        for name in layout(type(instance)).caches - rows.keys():
            self.reset(path, name)
        for name in of_replaced(state, path):
            self._set(instance, name)
        for name in rows:
            self.attribute(path, name)
        self.order(path)

    def _unshadow(self, path: str, stored: Container[str]) -> None:
        """Give the object at ``path`` its own private attributes back, unless they are stored."""
        shadowed = self._state.shadowed.get(path, {})
        for name in [name for name in shadowed if name not in stored]:
            self._state.untraced.pop((path, name), None)  # Of the stored value.
            self._set(self._state.objects[path], name, *shadowed.pop(name))

    def order(self, path: str) -> None:
        """Put the stored attributes of an object in the order of their table."""
        instance = self._state.objects[path]
        slots = layout(type(instance)).slots
        for name in self._state.tables[path].rows:
            if name not in slots and (value := self._value(instance, name)):
                self._set(instance, name)
                self._set(instance, name, *value)


def _changes(transaction: ObjectTransaction, drafts: Drafts) -> list[RowChange]:
    changes: list[RowChange] = []
    for path, draft in drafts:
        if is_record(path):
            continue
        marker = transaction.row(path) if path else OBJECT
        if marker not in VIEWS:
            for name, row in draft.writes.items():
                if row is None or row == DELETED:
                    changes.append(("delete", join(path, name), None, b"null"))
                elif not row.startswith(b"@"):
                    changes.append(("set", join(path, name), None, row))
            continue
        if draft.cleared:
            changes.append(("clear", path, None, b"null"))
        skip = STAMP.size if marker == DICT else 0
        for key, row in draft.writes.items():
            if row is None:
                changes.append(("delete", path, key, draft.base.rows[key][skip:]))
            else:
                changes.append(("set", path, key, row[skip:]))
    return changes
