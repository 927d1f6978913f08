"""What the cluster has recorded about the nested objects of a state, from cluster version 3 on.

A method that makes a nested object runs its ``__init__``, which sets more attributes in newer code
than in older. So the cluster records the initial attributes of each nested object. Code that lacks
one gives a new object the recorded value; code that has one that is not recorded yet leaves it
unstored. Either way all members write the same rows.

It also records the kinds of object that calls have put at each path. That tells a call for a
collection that has been replaced from a call that needs newer code.

These are tables whose paths no attribute can have, and are stored and loaded like the others.
"""

import json
from collections.abc import Iterator
from typing import Final, NamedTuple

from raftd.objects.format.calls import join
from raftd.objects.format.codec import dump, encode, parse
from raftd.objects.format.tables import DELETED, OBJECT, Draft, Table, is_below, row_at
from raftd.objects.state.base import VIEWS, is_built_in
from raftd.objects.state.state import State

SHAPES: Final = ".@shapes"
"""By path: the row and the items of an attribute of a nested object, as ``__init__`` set them."""

KINDS: Final = ".@kinds"
"""A row for each path and marker, with a space between them."""

SCHEMAS: Final = ".@schemas"
"""From cluster version 4 on: the `Schema` of each declared class, by its name."""


class Initial(NamedTuple):
    """The initial value of an attribute, as it is in the log."""

    path: str
    row: str
    items: str | None  # Those of a collection, as JSON.

    def as_utf8(self) -> "Initial":
        def unescaped(text: str) -> str:
            return dump(parse(text.encode()), utf8=True).decode() if "\\u" in text else text

        return Initial(self.path, unescaped(self.row), self.items and unescaped(self.items))

    def as_row(self) -> bytes:
        return json.dumps([self.row, self.items]).encode()


def is_record(path: str) -> bool:
    """Return whether a table is one of these, rather than part of the program's state."""
    return path[:1] == "."


def initial_value(tables: dict[str, Table], path: str, row: bytes) -> Initial:
    items = None
    if row in VIEWS:
        items = encode(VIEWS[row](Draft(tables[path]), path, bytes, False), path).decode()
    return Initial(path, row.decode(), items)


def unstored_value(state: State, path: str) -> Initial:
    """Return an attribute as ``__init__`` has made it, without the fields that schemas add."""
    tables = state.initial if state.initial and state.schemas else state.tables
    return initial_value(tables, path, row_at(tables, path) or DELETED)


def own_shape(state: State, parent: str, name: str) -> Iterator[Initial]:
    """Yield an attribute as this member's ``__init__`` has made it, and then what is in it."""
    assert state.initial is not None
    path, row = join(parent, name), state.initial[parent].rows[name]
    yield initial_value(state.initial, path, row)
    if row.startswith(OBJECT):
        for inner in sorted(state.initial[path].rows):
            if "." not in inner:
                yield from own_shape(state, path, inner)


def unrecorded(state: State) -> list[Initial]:
    """Return the parts of this member's nested objects that the cluster has not recorded."""
    known = recorded(state)
    return [part for part in own_parts(state) if part.path not in known]


def own_parts(state: State) -> list[Initial]:
    """Return the parts of the nested objects that this member's ``__init__`` has made."""
    outermost: list[str] = []  # The objects of the program's own classes that are in no other.
    for path, prototype in sorted(state.prototypes.items()):
        is_placed = path in (state.initial or ())
        if is_placed and not is_built_in(type(prototype)):
            outermost += [] if any(is_below(path, other) for other in outermost) else [path]
    shapes = (own_shape(state, *path.rpartition(".")[::2]) for path in outermost)
    return [part for shape in shapes for part in shape]


def recorded(state: State) -> dict[str, bytes]:
    table = state.tables.get(SHAPES)
    return {} if table is None else table.rows


def record(draft: Draft, part: Initial) -> None:
    """Record a part, unless another member has done so before."""
    if draft.get(part.path) is None:
        draft.put(part.path, part.as_row())


def recorded_shape(state: State, path: str) -> list[Initial]:
    """Return the recorded attribute at ``path``, and then what is in it."""
    rows = recorded(state)
    found: dict[str, Initial] = {}
    for at in sorted((at for at in rows if is_below(at, path)), key=lambda at: at.split(".")):
        owner = found.get(at.rpartition(".")[0])
        if at == path or (owner is not None and owner.row.encode().startswith(OBJECT)):
            found[at] = Initial(at, *json.loads(rows[at]))
    return list(found.values())


def recorded_names(state: State, path: str, marker: bytes) -> list[str] | None:
    """Return the recorded attributes of the object at ``path``; None if it is not recorded."""
    rows = recorded(state)
    if path not in rows or json.loads(rows[path])[0] != marker.decode():
        return None
    return [name for parent, _, name in (at.rpartition(".") for at in rows) if parent == path]


def kind_key(path: str, marker: bytes) -> str:
    return f"{path} {marker.decode()}"


def has_been(state: State, path: str, marker: bytes) -> bool:
    """Return whether a call has ever put an object with this marker at ``path``."""
    return KINDS in state.tables and kind_key(path, marker) in state.tables[KINDS].rows
