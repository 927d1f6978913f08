"""The tables of an object in the node's store, at cluster version 2: one record for each row.

``t PATH NUL KEY`` holds a row, ``h`` the header, and ``a NAME`` the initial value of an attribute
that a later version of the class has added.
"""

import re
from struct import Struct
from typing import Any, Final
from zlib import crc32

from raftd.objects.base import BUILT_IN, VIEWS
from raftd.objects.calls import join
from raftd.objects.codec import decode, encode
from raftd.objects.publish import changed_drafts
from raftd.objects.state import State
from raftd.objects.tables import DELETED, DICT, OBJECT, Draft, Table, is_below
from raftd.objects.transaction import Transaction
from raftd.state_machine.interface import ApplyContext, CannotApply, Reader

_ADDED_PREFIX: Final = b"a"
_HEADER_KEY: Final = b"h"
_HEADER: Final = Struct(">BQ?")
"""Format, revision, and whether the keys of dicts become strings."""
_FORMAT: Final = 2
_PATH: Final = re.compile(r"((?!__|_raftd)[^.\0]+(\.(?!$)|$))+")


def load_header(reader: Reader) -> tuple[int, bool]:
    """Return the revision, and whether the keys of dicts become strings."""
    header = reader.get(_HEADER_KEY)
    if header is None:
        return 0, False
    if header[0] != _FORMAT:
        raise CannotApply(f"a later raftd has stored this object, in format {header[0]}; run that")
    _, revision, string_keys = _HEADER.unpack(header)
    return revision, string_keys


def store_header(context: ApplyContext, state: State, revision: int) -> None:
    context.put(_HEADER_KEY, _HEADER.pack(_FORMAT, revision, state.string_keys))


def store_added(context: ApplyContext, transaction: Transaction) -> None:
    """Note the initial values of attributes that a later version of the class has added."""
    for name, row in transaction.draft("").writes.items():
        context.put(_ADDED_PREFIX + name.encode(), row or b"")


def load_added(reader: Reader, name: str) -> bytes | None:
    return reader.get(_ADDED_PREFIX + name.encode())


def load_tables(reader: Reader) -> dict[str, Table]:
    tables: dict[str, Table] = {}
    current, rows = None, Table().rows
    for stored_key, row in reader.scan(b"t", b"u"):
        path, _, key = stored_key.partition(b"\0")
        if path != current:
            current, rows = path, tables.setdefault(path[1:].decode(), Table()).rows
        rows[key.decode("utf-8", "surrogatepass")] = row
    return tables


def store_row(context: ApplyContext, path: str, key: str, row: bytes | None, crc: int = 0) -> int:
    """Store or delete one row; return the checksum ``crc``, continued with it."""
    stored_key = b"t%b\0%b" % (path.encode(), key.encode("utf-8", "surrogatepass"))
    if row is None:
        context.delete(stored_key)
    else:
        context.put(stored_key, row)
    return crc32(row or b"", crc32(stored_key, crc))


def store_attribute(context: ApplyContext, state: State, path: str) -> None:
    """Store an attribute as it is in memory, with everything in it."""
    parent, _, name = path.rpartition(".")
    row = state.tables[parent].rows[name]
    store_row(context, parent, name, row)
    state.unstored.discard(path)
    if row in VIEWS:
        for key, item in state.tables[path].rows.items():
            store_row(context, path, key, item)
    elif row.startswith(OBJECT):
        for inner in state.tables[path].rows:
            store_attribute(context, state, join(path, inner))


def store_changes(context: ApplyContext, transaction: Transaction) -> int | None:
    """Store what a transaction has changed; return a checksum of it, or None if that is nothing."""
    state, drafts = transaction.state, changed_drafts(transaction)
    if not drafts:
        return None
    # The changes alone are too few for a collection that changes for the first time.
    for path in sorted(state.unstored):
        if path in state.unstored and any(is_below(changed, path) for changed, _ in drafts):
            store_attribute(context, state, path)
    return store_drafts(context, transaction)


def store_drafts(context: ApplyContext, transaction: Transaction) -> int:
    """Store the rows that a transaction has written; return their checksum."""
    state, checksum = transaction.state, 0
    for path, draft in changed_drafts(transaction):
        if state.unstored and path in state.objects:
            names = state.tables[path].rows if draft.cleared else draft.writes
            state.unstored -= {join(path, name) for name in names}
        if draft.cleared:
            context.delete_range(b"t%b\0" % path.encode(), b"t%b\1" % path.encode())
        for key, row in draft.writes.items():
            checksum = store_row(context, path, key, row, checksum)
    return checksum


def initial_values(state: State) -> list[Any]:
    """Return the attributes that are not stored yet, as the arguments of `initialize`."""
    found = []
    for path in sorted(state.unstored):
        row = state.row(path) or DELETED
        items = None
        if row in VIEWS:
            view = VIEWS[row](Draft(state.tables[path]), path, bytes, False)
            items = encode(view, path).decode()
        found.append([path, row.decode(), items])
    return found


def initialize(transaction: Transaction, values: list[Any]) -> None:
    """Give attributes that are not stored yet the initial values of the member that sent them.

    So all members begin with the same state, whatever their own ``__init__`` has made.

    Raises:
        ValueError, TypeError, AttributeError: The values are malformed.
    """
    state, done = transaction.state, {""}
    for path, text, items in values:
        row: bytes = text.encode()
        contents = decode(items.encode()) if row in VIEWS else None
        if not _PATH.fullmatch(path) or (
            row in VIEWS and type(contents) is not (dict if row == DICT else list)
        ):
            raise ValueError(path)
        if row not in VIEWS and row not in BUILT_IN and row != DELETED:
            decode(row)
        parent, _, name = path.rpartition(".")
        parent_is_stored = parent in done or (
            parent in state.objects and parent not in state.unstored
        )
        is_stored = transaction.row(path) is not None and path not in state.unstored
        if is_stored or not parent_is_stored:
            continue
        if row in VIEWS or row != transaction.row(path):
            transaction.write(path, row, contents)
        transaction.draft(parent).writes[name] = row  # Also if it is this member's own value.
        if row in BUILT_IN:
            done.add(path)
