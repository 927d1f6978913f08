"""Records the schemas of a member's classes in the log, and checks a member against them.

The command ``@schemas`` has the next schema of some classes, or items of sets whose keys are not
those of their schema: release 0.3.0 made keys from the class as it was at the time. The command has
the new keys, since a member may lack the code to make them.
"""

import json
import re
import threading
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from itertools import pairwise, permutations, product
from typing import Any, Final

from raftd.objects.apply.common_defaults import candidates
from raftd.objects.apply.succession import Succession, follows
from raftd.objects.format import classes, log, schemas
from raftd.objects.format.calls import Command
from raftd.objects.format.codec import TAG, decode_given, own_schema, parse_text, text_of
from raftd.objects.format.defaults import follow
from raftd.objects.format.encoded import fields_in, row_filter
from raftd.objects.format.features import applying, refuse_probe
from raftd.objects.format.instances import notes_in
from raftd.objects.format.namespaces import members_of
from raftd.objects.format.schemas import Part, Schema
from raftd.objects.format.tables import DICT, REVISION_OFFSET, STAMP, Table, sets_in
from raftd.objects.state.base import attributes_of, layout
from raftd.objects.state.shapes import SCHEMAS, is_record
from raftd.objects.state.state import State
from raftd.objects.state.transaction import ObjectTransaction
from raftd.state_machine.catalog import cached_by_features
from raftd.state_machine.interface import CannotApply

RECORD: Final = "@schemas"
"""The name of the command."""

UNCHECKED: Final = ""
"""The key of a row beside the schemas while the keys of sets have not been compared with them."""

OBJECT_PREFIX: Final = "@"
_MANGLED: Final = re.compile(r"_[^_].*?__.+(?<!__)")
_CODEC: Final = text_of, parse_text
_SLOW_SECONDS: Final = 5.0
COMMAND_BYTES: Final = 1024 * 1024
"""Schemas or keys beyond this go into further commands, even if an entry could hold them."""

_ENVELOPE_BYTES: Final = 40
"""Enough for a command without its schemas or keys."""

WITHHELD: Final = schemas.FEATURE_PREFIX + "withheld"
"""The feature of a member whose schemas are too large to announce."""

WITHOUT_DATA: Final = schemas.FEATURE_PREFIX + "untried"
"""The feature of a new node until it has loaded the data, which may still refuse its classes.

They are not recorded meanwhile: the other members would then accept that release too. Nor do they
hold up a schema, since a refused node may stay a member for long.
"""

_RAISE_LIMIT: Final = "raise max_entry_bytes, and max_pending_bytes if it is lower, on every member"

Features = frozenset[str]
Pair = tuple[str, Any]  # A class and its schema, or a set and a `Chain`.
Chain = tuple[list[str], list[int]]
"""Keys, and the revisions of the items that move from each of them to the next."""


def own_schemas(state: State, only: Container[str] | None = None) -> dict[str, Schema]:
    """Return the schemas of this program: of its declared classes, and of the objects.

    Args:
        only: The classes that are needed. The factory of another one may wait for an import that
            has just declared it, and is now waiting for this node.
    """
    forms = [each for each in classes.BY_NAME.copy().items() if only is None or each[0] in only]
    return {name: _probed(form) for name, form in forms if _has_schema(form)} | state.mangled


def probe_defaults() -> None:
    """Run the default factories in this thread, which is about to wait for that of a node.

    There a factory would wait for ever to import the module that is starting the node.
    """
    if applying.probes_defaults:  # A factory is starting the node again.
        refuse_probe()
    for form in list(classes.BY_NAME.values()):
        if isinstance(form, classes.Record):
            _probed(form)


def _probed(form: classes.Form) -> Schema:
    """Return the schema of a class, and warn while one of its factories holds up the node."""
    if form.schema is not None or not isinstance(form, classes.Record):
        return own_schema(form)
    with if_slow(_warn_of_factory, form.name):
        return own_schema(form)


@contextmanager
def if_slow(warn: Callable[[str], None], name: str) -> Iterator[None]:
    """Warn from another thread, since the program's code may never return."""
    timer = threading.Timer(_SLOW_SECONDS, warn, [name])
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()


def _warn_of_factory(name: str) -> None:
    log.warning(
        "the node is waiting for a default factory of %s, which it runs to record its value; if"
        " that needs this node, or a lock that the caller of start() holds, remove the factory and"
        " pass the field to the constructor",
        name,
    )


def _has_schema(form: classes.Form) -> bool:
    """Release 0.3.0 takes a class of any size, so a larger one is stored as it was there."""
    if len(form.names) > schemas.PARTS_MAX:
        _warn_of_size(form.name, len(form.names))
    return len(form.names) <= schemas.PARTS_MAX


@lru_cache(1024)
def _warn_of_size(name: str, size: int) -> None:
    log.warning(
        "%s has %d members or fields, and the log records at most %d, so raftd cannot refuse an"
        " unsafe change of it; only add members, or store their values instead",
        name,
        size,
        schemas.PARTS_MAX,
    )


def note_mangled(state: State) -> None:
    """Note the attributes whose names depend on that of a class, when a node first starts."""
    for path, instance in state.objects.items():
        own = attributes_of(instance)
        of_class = [
            name
            for name, value in members_of(type(instance)).items()
            # Neither methods, nor the sentinel that every mapping inherits.
            if type(value) is not object and not hasattr(type(value), "__get__")
        ]
        names = filter(_MANGLED.fullmatch, {*own, *of_class} - layout(type(instance)).local)
        if parts := {name: Part(is_class_value=name not in own) for name in sorted(names)}:
            state.mangled[OBJECT_PREFIX + path] = Schema(schemas.OBJECT, parts)


def features(state: State) -> set[str]:
    return {
        f"{schemas.FEATURE_PREFIX}[{json.dumps(name)},{json.dumps(schema.text())}]"
        for name, schema in own_schemas(state).items()
    }


def _has_data(member: Features) -> bool:
    return WITHOUT_DATA not in member


@cached_by_features
def announced(member: Features) -> dict[str, Schema]:
    """Return the schemas among the features of a member."""
    found = {}
    for feature in member:
        if feature.startswith(schemas.FEATURE_PREFIX):
            with suppress(ValueError, TypeError, AttributeError):  # A later release may write more.
                name, text = json.loads(feature.removeprefix(schemas.FEATURE_PREFIX))
                found[str(name)] = Schema.parse(text)
    return found


# --- commands -----------------------------------------------------------------------------------


def next_command(
    state: State, members: Sequence[Features], entry_bytes: int = COMMAND_BYTES
) -> bytes | None:
    """Return the next command that records what all members have; None if that is done."""
    if any(WITHHELD in member for member in members):
        return None  # Its classes might not fit those of the others.
    each = [announced(member) for member in members if _has_data(member)]
    succession, changed = Succession(state.schemas, each), []
    for name, having in sorted(candidates(each, state.schemas).items()) if each else ():
        if (schema := succession.successor(name, having)) is None:
            if name not in state.schemas:
                conflicts = (schemas.conflict(name, *pair) for pair in permutations(having, 2))
                _warn_of_conflict(name, next(filter(None, conflicts), "give all the same class"))
            continue
        if name not in state.schemas and (key := _lost_default(state, name, schema)):
            _warn_of_default(name, key)
        elif (size := entry_size((name, schema.text()))) <= entry_bytes:
            changed.append((name, schema.text()))
        elif having:
            warn_of_entry(f"the schema of {name}", size, "changes of the class are not checked")
    # Large enums come last, because calls are less likely to wait for them.
    changed.sort(key=lambda pair: len(pair[1]))
    return record_command(schemas=dict(next(chunks(changed, entry_bytes)))) if changed else None


def _lost_default(state: State, name: str, schema: Schema) -> str:
    """Return a field that this first schema would turn into None, in rows that lack it."""
    unstorable = {key for key, part in schema.parts.items() if part.is_unstorable}
    may_have = row_filter(name)
    for path, table in state.tables.items() if unstorable else ():
        skip = STAMP.size * (state.row(path) == DICT)
        for row in () if is_record(path) else table.rows.values():
            for fields in fields_in(row[skip:], name) if may_have(row) else ():
                if lacked := unstorable.difference(fields):
                    return min(lacked)
    return ""


@lru_cache(1024)
def _warn_of_default(name: str, key: str) -> None:
    log.warning(
        "%s has no schema, and any change of it is unsafe: older values lack its field %s, whose"
        " default cannot be stored; declare the class of that default, and set up all that its"
        " encode= needs or imports before start(), on all members",
        name,
        key,
    )


@lru_cache(1024)
def _warn_of_conflict(name: str, why: str) -> None:
    log.warning(
        "members differ in %s, so it has no schema, and any change of it is unsafe: %s", name, why
    )


def outgrown(state: State, entry_bytes: int) -> str:
    """Return why a change of a recorded class cannot be recorded; empty if all can."""
    own = own_schemas(state, state.schemas)
    having = candidates([own], state.schemas)
    # The notes of a schema are longest beside a member that has only the other classes.
    other = {name: schema for name, schema in state.schemas.items() if name not in own}
    stages = Succession(state.schemas, [own, other]), Succession(state.schemas, [own])
    for name, stage in product(sorted(own.keys() & state.schemas.keys()), stages):
        schema = stage.successor(name, having[name])
        if schema and (size := entry_size((name, schema.text()))) > entry_bytes:
            return (
                f"the changed schema of {name} needs an entry of {size} bytes, and the limit is"
                f" {entry_bytes}; make the class smaller, or first {_RAISE_LIMIT}"
            )
    return ""


def entry_size(pair: Pair) -> int:
    return _ENVELOPE_BYTES + len(json.dumps(pair))


def chunks(pairs: list[Pair], entry_bytes: int) -> Iterator[list[Pair]]:
    """Divide schemas or keys, each of which fits into an entry, among commands."""
    chunk, size = list[Pair](), 0
    for pair in pairs:
        needed = entry_size(pair)
        if chunk and size + needed > min(entry_bytes, COMMAND_BYTES):
            yield chunk
            chunk, size = [], 0
        chunk.append(pair)
        size += needed
    if chunk:
        yield chunk


@lru_cache(1024)
def warn_of_entry(what: str, size: int, effect: str) -> None:
    log.warning("%s needs an entry of %d bytes, so %s; %s", what, size, effect, _RAISE_LIMIT)


def record_command(**keywords: Any) -> bytes:
    return json.dumps([RECORD, [], keywords, []]).encode()


def added_at(row: bytes) -> int:
    """Return the revision that has added an item; 0 if members may have different stamps for it."""
    revision: int = STAMP.unpack_from(row)[0]
    return max(revision - REVISION_OFFSET, 0)


def stored_sets(state: State) -> list[str]:
    """Return the tables of the sets that all members have, whatever their ``__init__`` makes."""
    sets = sets_in(state.tables, state.objects[""]._raftd_marker)
    return [path for path in sets if path not in state.unstored]


def _schemas_in(command: Command) -> dict[str, Schema]:
    """Return the schemas of a command; ValueError if it is malformed."""
    try:
        given = command.kwargs.get("schemas", {})
        if UNCHECKED in given:
            raise ValueError(UNCHECKED)
        return {name: Schema.parse(text, _CODEC) for name, text in given.items()}
    except (TypeError, AttributeError) as error:
        raise ValueError(error) from None


def lacks(command: Command, member: Features) -> str:
    """Return what keeps a member from following the schemas of a command; empty if nothing."""
    own = announced(member) if _has_data(member) else {}
    for name, schema in _schemas_in(command).items():
        if name in own and (why := schemas.conflict(name, schema, own[name])):
            return f"the schema: {why}"
    return ""


# --- applying and loading -----------------------------------------------------------------------


def record(transaction: ObjectTransaction, command: Command) -> None:
    """Apply the command to the drafts.

    Raises:
        ValueError, TypeError: It is malformed.
        CannotApply: A class of this member does not fit its new schema.
    """
    state, draft = transaction.state, transaction.draft(SCHEMAS)
    sets = stored_sets(state)
    given = _schemas_in(command)
    mine = own_schemas(state, given)
    for name, schema in given.items():
        before = state.schemas.get(name)
        if not follows(schema, before):
            continue  # Another member has proposed it too.
        values = (text for part in schema.parts.values() for text in part.values())
        _check_values(f"[{','.join(values)}]")
        own = mine.get(name)
        if own is not None and (why := schemas.conflict(name, schema, own)):
            raise CannotApply(why)
        draft.put(name, schema.text().encode())
        if before is None and any(state.tables[path].rows for path in sets):
            draft.put(UNCHECKED, b"1")
    for path, (keys, revisions) in command.kwargs.get("keys", ()):
        if path in sets:
            _move(transaction, path, keys, revisions)
    if command.kwargs.get("checked"):
        draft.delete(UNCHECKED)


def _check_values(text: str) -> None:
    """Raise ValueError if defaults are malformed, without running a hook or a hash.

    Those may need a member of an enum that this release does not have yet, or no longer has.
    """
    contents = []

    def set_aside(found: dict[str, Any]) -> Any:
        match found.get(TAG):
            case ["class", [str(), data] | [str(), data, {"$raftd": ["defaults", str()]}]]:
                contents.append([data, notes_in(found)])
                return None
        return found

    outer = json.loads(text, object_hook=set_aside)
    decode_given(json.dumps([outer, contents]).encode(), set())


def _move(transaction: ObjectTransaction, path: str, keys: list[str], revisions: list[int]) -> None:
    """Apply a `Chain`; ValueError or TypeError if it is malformed."""
    if not all(map(str.isascii, keys)):
        raise ValueError(keys)
    draft, moved = transaction.draft(path), []
    for (key, right), revision in zip(pairwise(keys), revisions, strict=True):
        # A call, or the command of another member, may have put another item there since.
        if (row := draft.get(key)) is not None and added_at(row) == revision:
            draft.delete(key)
            moved.append((right, row))
    for right, row in moved:
        if draft.get(right) is None:  # Otherwise the set had the item twice.
            draft.put(right, transaction.stamp() + row[STAMP.size :])


def stored_schemas(tables: Mapping[str, Table]) -> dict[str, Schema]:
    rows = tables[SCHEMAS].rows if SCHEMAS in tables else {}
    texts = {name: row.decode() for name, row in rows.items() if name != UNCHECKED}
    return {name: Schema.parse(text, _CODEC) for name, text in texts.items()}


def load_schemas(state: State, tables: Mapping[str, Table]) -> dict[str, Schema]:
    """Return the recorded schemas, and have the classes of this program follow them."""
    found = stored_schemas(tables)
    state.redirected = follow(found)
    return found
