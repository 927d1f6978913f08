"""Publishes a committed transaction, or loaded tables, to the program's objects."""

import operator
from collections import deque
from itertools import starmap
from typing import Any

from raftd.objects.format.calls import join
from raftd.objects.format.codec import decode
from raftd.objects.format.tables import DELETED, DICT, OBJECT, STAMP, Table, is_below
from raftd.objects.state.base import (
    VIEWS,
    Place,
    Stateful,
    assignment,
    attributes_of,
    class_at,
    layout,
    removal,
)
from raftd.objects.state.history import RowChange
from raftd.objects.state.state import State
from raftd.objects.state.timers import Timers
from raftd.objects.state.transaction import Drafts, ObjectTransaction

_Step = tuple[Any, ...]
"""A built-in function and its arguments."""


def commit(transaction: ObjectTransaction, drafts: Drafts, *, announce: bool = True) -> None:
    """Publish the changes of a transaction atomically.

    Args:
        drafts: Its `ObjectTransaction.changed_drafts`.
        announce: Record the changes for watchers, under the transaction's revision.
    """
    state = transaction.state
    if not drafts and not transaction.written:
        return
    changes = _changes(transaction, drafts) if announce else []
    cleared: list[str] = []
    with state.lock:
        for path, draft in drafts:
            state.tables[path] = table = draft.commit()
            if draft.cleared:
                cleared.append(path)
            if table.timers is not None:
                for key, row in draft.writes.items():
                    table.timers.restart(key, row)
        if transaction.written or cleared:
            _update_objects(transaction, cleared)
        if announce:
            state.history.add(transaction.revision, changes)
    state.wake()


def _update_objects(transaction: ObjectTransaction, cleared: list[str]) -> None:
    """Assign the attributes that a committed transaction has written to the program's objects."""
    state = transaction.state
    steps: list[_Step] = []
    state.prototypes |= transaction.adopted
    emptied = [path.rpartition(".")[::2] for path in cleared]
    for parent, name in dict.fromkeys([*transaction.written, *emptied]):
        if parent in state.tables and name in state.tables[parent].rows:
            _publish_attribute(state, parent, name, steps)
    for path in cleared:
        if not (state.row(path) or b"").startswith((OBJECT, *VIEWS)):
            del state.tables[path]
    _run_atomically(steps)


def replace(state: State, stored: dict[str, Table], revision: int) -> None:
    """Publish loaded tables; attributes that they lack get their initial values."""
    unstored: set[str] = set()
    _add_initial_values(stored, state.initial or {}, "", unstored)
    steps: list[_Step] = []
    with state.lock:
        before = state.tables
        state.tables, state.unstored = stored, unstored
        for path, instance in state.objects.items():
            table = stored.get(path) or Table()
            gone = before[path].rows.keys() - table.rows.keys() if path in before else ()
            steps += [removal(instance, name) for name in gone]
        for name in stored[""].rows:
            _publish_attribute(state, "", name, steps)
        _run_atomically(steps)
        state.history.reset(revision)
    state.wake()


def _add_initial_values(
    tables: dict[str, Table], initial: dict[str, Table], path: str, unstored: set[str]
) -> None:
    """Add initial values to the object at ``path``."""
    rows = tables.setdefault(path, Table()).rows
    defaults = initial[path].rows if path in initial else {}
    for name, row in defaults.items():
        if name not in rows:
            at = join(path, name)
            rows[name] = row
            unstored.add(at)
            if row in VIEWS:
                tables[at] = Table(initial[at].rows.copy())
                tables[at].first = initial[at].first
    for name, row in rows.items():
        at = join(path, name)
        if row.startswith(OBJECT):
            _add_initial_values(tables, initial if defaults.get(name) == row else {}, at, unstored)
        elif row in VIEWS:
            tables.setdefault(at, Table())


def _publish_attribute(state: State, path: str, name: str, steps: list[_Step]) -> None:
    """Add the steps that copy an attribute from its table to the program's object."""
    instance, at = state.objects[path], join(path, name)
    row = state.tables[path].rows[name]
    if row.startswith(OBJECT):
        kind = class_at(state, at, row)
        child = state.prototypes.get(at)
        if type(child) is not kind:
            child = state.objects.get(at)
        if type(child) is not kind:
            child = object.__new__(kind)
        _bind(state, at, child, steps)
        steps.append(assignment(instance, name, child))
        return
    if at in state.objects:
        for inner in [inner for inner in state.objects if is_below(inner, at)]:
            del state.objects[inner]
    if row in VIEWS:
        table = state.tables.setdefault(at, Table())
        declared = layout(type(instance)).item_tables.get(name)
        if declared is not None and declared.timed and table.timers is None:
            table.timers = Timers(table.rows)
    if row in VIEWS or row == DELETED:
        steps.append(removal(instance, name))
    else:
        steps.append(assignment(instance, name, decode(row)))


def _bind(state: State, path: str, child: Stateful, steps: list[_Step]) -> None:
    state.objects[path] = child
    vars(child)["_raftd"] = Place(state, path)
    rows = state.tables.setdefault(path, Table()).rows
    for name in attributes_of(child):
        if name[0] != "_" and name not in rows:
            steps.append(removal(child, name))
    for name in rows:
        _publish_attribute(state, path, name, steps)


def _run_atomically(steps: list[_Step]) -> None:
    """Run the steps without any Python code between them, so that no other thread runs either."""
    deque(starmap(operator.call, steps), maxlen=0)


def _changes(transaction: ObjectTransaction, drafts: Drafts) -> list[RowChange]:
    changes: list[RowChange] = []
    for path, draft in drafts:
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
