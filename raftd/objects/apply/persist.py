"""The tables of an object in the node's store, from cluster version 2 on: one record for each row.

``t PATH NUL KEY`` holds a row, ``h`` the header, and ``a NAME`` the initial value of an attribute
that a later version of the class has added. ``c PATH`` marks a private cached property that a call
has removed. For ``s``, see `samples`.
"""

import re
from collections.abc import Iterable
from itertools import accumulate
from struct import Struct
from typing import Any, Final
from zlib import crc32

from raftd.objects.apply.admission import require_parts
from raftd.objects.apply.samples import EXACT_NOTE, store_samples
from raftd.objects.format.calls import initialize_command, join
from raftd.objects.format.codec import Need, decode_given, is_tagged
from raftd.objects.format.encoded import complete, is_typed, without_defaults, without_notes
from raftd.objects.format.features import Features, applying
from raftd.objects.format.notes import VERSION
from raftd.objects.format.rows import with_present_defaults
from raftd.objects.format.tables import DELETED, DICT, LOW_STAMP, OBJECT, STAMP, Table, is_below
from raftd.objects.state import shapes
from raftd.objects.state.base import BUILT_IN, VIEWS
from raftd.objects.state.state import Attribute, State
from raftd.objects.state.transaction import Drafts, ObjectTransaction
from raftd.state_machine.interface import ApplyContext, CannotApply, Reader, digest_of

ROWS_START: Final = b"t"
ROWS_END: Final = b"u"
"""The range of the keys of all rows."""

_ADDED_PREFIX: Final = b"a"
_REMOVED_START: Final = b"c"
_REMOVED_END: Final = b"d"
_HEADER_KEY: Final = b"h"
_HEADER: Final = Struct(">BQ?")
"""Format, revision, and whether the keys of dicts become strings."""
_FORMAT: Final = 2
_FORMAT_AHEAD: Final = 3
"""The same, with a revision above the log index; code without batches would reuse revisions."""
INITIAL_PATH: Final = re.compile(r"((?!__|_raftd)[^.\0]+(\.(?!$)|$))+")
"""Any other path gets its whole command refused, and may lead to the row of another attribute."""


def load_header(reader: Reader) -> tuple[int, bool]:
    """Return the revision, and whether the keys of dicts become strings."""
    header = reader.get(_HEADER_KEY)
    if header is None:
        return 0, False
    if header[0] not in (_FORMAT, _FORMAT_AHEAD):
        raise CannotApply(f"a later raftd has stored this object, in format {header[0]}; run that")
    _, revision, string_keys = _HEADER.unpack(header)
    return revision, string_keys


def store_header(context: ApplyContext, state: State, revision: int) -> None:
    format_number = _FORMAT_AHEAD if revision > context.index else _FORMAT
    context.put(_HEADER_KEY, _HEADER.pack(format_number, revision, state.string_keys))


def store_added(context: ApplyContext, transaction: ObjectTransaction) -> None:
    """Store the initial values of attributes that a later version of the class has added."""
    for name, row in transaction.draft("").writes.items():
        context.put(_ADDED_PREFIX + name.encode(), row or b"")


def load_added(reader: Reader, name: str) -> bytes | None:
    return reader.get(_ADDED_PREFIX + name.encode())


def store_removed_cache(context: ApplyContext, key: Attribute) -> None:
    """Have snapshots reset a cached property. It is in no checksum: only some members may do so."""
    context.put(_REMOVED_START + join(*key).encode(), b"1")


def load_removed_caches(reader: Reader) -> set[Attribute]:
    keys = (key for key, _ in reader.scan(_REMOVED_START, _REMOVED_END))
    return {key.removeprefix(_REMOVED_START).decode().rpartition(".")[::2] for key in keys}


def digest_of_store(reader: Reader) -> bytes:
    """Return a hash of the records that all members have."""
    return digest_of(each for each in reader.scan() if not _REMOVED_START <= each[0] < _REMOVED_END)


def store_rows(
    context: ApplyContext, path: str, rows: Iterable[tuple[str, bytes | None]], checksum: int = 0
) -> int:
    """Store rows, or delete those that are None; return ``checksum``, continued with them."""
    prefix, put = b"t%b\0" % path.encode(), context.put
    for key, row in rows:
        stored_key = prefix + key.encode("utf-8", "surrogatepass")
        checksum = crc32(stored_key, checksum)
        if row is None:
            context.delete(stored_key)
        else:
            put(stored_key, row)
            may_be_own = row.startswith(LOW_STAMP) and applying.features.records_schemas
            common = row[STAMP.size :] if may_be_own else row
            if not is_tagged(row):
                checksum = crc32(common, checksum)
                continue
            checksum = crc32(without_defaults(common), checksum)
            if EXACT_NOTE in row and applying.features.records_schemas:
                store_samples(context, row)
    return checksum


def store_attribute(context: ApplyContext, state: State, parent: str, name: str) -> None:
    """Store an attribute as it is in memory, with everything in it."""
    path, row = join(parent, name), state.tables[parent].rows[name]
    store_rows(context, parent, [(name, row)])
    state.unstored.discard(path)
    if row in VIEWS:
        store_rows(context, path, state.tables[path].rows.items())
    elif row.startswith(OBJECT):
        for inner in state.tables[path].rows:
            store_attribute(context, state, path, inner)


def store_changes(context: ApplyContext, state: State, drafts: Drafts, checksum: int) -> int:
    """Store the changes of a call; return ``checksum``, continued with them."""
    # A collection that changes for the first time also needs its initial items stored.
    for path in sorted(state.unstored):
        if path in state.unstored and any(is_below(changed, path) for changed, _ in drafts):
            parent, _, name = path.rpartition(".")
            if not applying.features.records_schemas:
                store_attribute(context, state, parent, name)
                continue
            # The other attributes of an object still wait for the values in the log.
            marker, draft = state.tables[parent].rows[name], dict(drafts).get(path)
            store_rows(context, parent, [(name, marker)])
            state.unstored.discard(path)
            if marker in VIEWS and draft is not None:
                store_rows(context, path, draft.base.rows.items())
                checksum = _checksum_of_own(draft.base, marker, checksum)
    return store_drafts(context, state, drafts, checksum)


def _checksum_of_own(items: Table, marker: bytes, checksum: int) -> int:
    """Continue a checksum with items from this member's ``__init__``, as the schemas read them."""
    for key, row in items.rows.items():
        text = complete(row[STAMP.size :] if marker == DICT else row)
        checksum = crc32(key.encode("utf-8", "surrogatepass") + without_defaults(text), checksum)
    return checksum


def store_drafts(context: ApplyContext, state: State, drafts: Drafts, checksum: int = 0) -> int:
    """Store the rows that were written to drafts; return ``checksum``, continued with them."""
    for path, draft in drafts:
        if state.unstored and path in state.objects:
            names = state.tables[path].rows if draft.cleared else draft.writes
            state.unstored -= {join(path, name) for name in names}
        if draft.cleared:
            context.delete_range(b"t%b\0" % path.encode(), b"t%b\1" % path.encode())
        checksum = store_rows(context, path, draft.writes.items(), checksum)
    return checksum


def checksum_of_items(transaction: ObjectTransaction, drafts: Drafts) -> int:
    """Return a checksum of the keys of initial items, which each member makes itself.

    Rows are left out: they have the values of the command.
    """
    checksum = 0
    for path, draft in drafts:
        if path and transaction.row(path) == DICT:
            for key in draft.writes:
                checksum = crc32(key.encode("utf-8", "surrogatepass"), checksum)
    return checksum


def shapes_command(state: State, features: Features) -> bytes | None:
    """Return the command that records this member's nested objects; None if that is done."""
    parts = shapes.unrecorded(state) if features.records_shapes else []
    parts = [part for part in parts if INITIAL_PATH.fullmatch(part.path)]
    known = [part.as_utf8() for part in _as_known(parts, features)]
    return initialize_command([], utf8=True, shapes=known) if known else None


def _as_known(values: list[shapes.Initial], features: Features) -> list[shapes.Initial]:
    """Return initial values in the form that the cluster version has, as far as it has one."""
    if features.records_schemas:
        return values

    def plain(text: str) -> str:
        return without_notes(text.encode()).decode()

    found = (
        shapes.Initial(path, plain(row), items and plain(items)) for path, row, items in values
    )
    return [value for value in found if VERSION not in (value.items or value.row)]


def initial_values_command(
    state: State, features: Features, paths: Iterable[str] | None = None
) -> bytes | None:
    """Return the command that stores these unstored attributes, or all, as far as they can be."""
    values = []
    for path in sorted(filter(INITIAL_PATH.fullmatch, state.unstored if paths is None else paths)):
        value = shapes.unstored_value(state, path)
        if features.typed_values or not is_typed((value.items or value.row).encode()):
            values.append(value.as_utf8() if features.utf8_text else value)
    values = _as_known(values, features)
    if features.records_shapes:
        values = _stored_owners(state, values) + values
    return initialize_command(values, utf8=features.utf8_text) if values else None


def _stored_owners(state: State, values: list[shapes.Initial]) -> list[shapes.Initial]:
    """Return the stored objects above these attributes, so that `initialize` sees a replacement."""
    owners = {path for value in values for path in accumulate(value.path.split("."), join)}
    return [
        shapes.Initial(path, state.objects[path]._raftd_marker.decode(), None)
        for path in sorted((owners & state.objects.keys()) - state.unstored)
    ]


def _checked(path: str, text: str, items: str | None) -> tuple[bytes, Any]:
    """Return the row and the contents of an initial value; an error if it is malformed."""
    row, contents, needs = text.encode(), None, set[Need]()
    if row in VIEWS:
        contents = decode_given((items or "").encode(), needs)
        require_parts(frozenset(needs))  # This member would make other rows of them.
        if type(contents) is not (dict if row == DICT else list):
            raise ValueError(path)
    elif row not in BUILT_IN and row != DELETED:
        decode_given(row, set())
        row = with_present_defaults(row)
    if not INITIAL_PATH.fullmatch(path):
        raise ValueError(path)
    return row, contents


def record_shapes(transaction: ObjectTransaction, values: list[Any]) -> None:
    """Record the initial attributes of nested objects; errors as in `initialize`."""
    draft = transaction.draft(shapes.SHAPES)
    for path, text, items in values:
        row, _ = _checked(path, text, items)
        shapes.record(draft, shapes.Initial(path, text, items if row in VIEWS else None))


def initialize(transaction: ObjectTransaction, values: list[Any]) -> None:
    """Give attributes that are not stored yet the initial values of the member that sent them.

    So all members begin with the same state, even if their own ``__init__`` sets other values.

    Raises:
        ValueError, TypeError, AttributeError: The values are malformed.
    """
    state, done = transaction.state, {""}
    replaced: list[str] = []  # A call has put another kind of object there since they were sent.
    for path, text, items in values:
        row, contents = _checked(path, text, items)
        parent, _, name = path.rpartition(".")
        parent_is_stored = parent in done or (
            parent in state.objects and parent not in state.unstored
        )
        is_stored = transaction.row(path) is not None and path not in state.unstored
        is_other = is_stored and row.startswith(OBJECT) and row != transaction.row(path)
        if is_other and applying.features.records_shapes:
            replaced.append(path)
        if is_stored or not parent_is_stored or any(is_below(path, one) for one in replaced):
            continue
        if row in VIEWS or row != transaction.row(path):
            transaction.write(parent, name, row, contents)
        transaction.draft(parent).writes[name] = row  # Also if it is this member's own value.
        if row in BUILT_IN:
            done.add(path)
