"""Records the schemas of a member's classes in the log, and checks a member against them.

The command ``@schemas`` has the next schema of some classes, or items of sets whose keys are not
those of their schema: release 0.3.0 made keys from the class as it was at the time.
"""

import json
import logging
import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from raftd.objects.format import classes, schemas
from raftd.objects.format.calls import Command
from raftd.objects.format.codec import decode_given, own_schema, parse_text, text_of
from raftd.objects.format.defaults import follow
from raftd.objects.format.features import using_schemas
from raftd.objects.format.keys import key_of_row
from raftd.objects.format.schemas import Part, Schema
from raftd.objects.format.tables import STAMP, Table, sets_in
from raftd.objects.state.base import attributes_of, layout
from raftd.objects.state.shapes import SCHEMAS
from raftd.objects.state.state import State
from raftd.objects.state.transaction import ObjectTransaction
from raftd.state_machine.interface import CannotApply

RECORD: Final = "@schemas"
"""The name of the command."""

_UNCHECKED: Final = ""
"""The key of a row beside the schemas while the keys of sets have not been compared with them."""

_OBJECT_PREFIX: Final = "@"
_MANGLED: Final = re.compile(r"_[^_].*?__.+(?<!__)")
_CODEC: Final = text_of, parse_text
_STEP_ITEMS: Final = 200
_COMMAND_BYTES: Final = 1024 * 1024
"""Schemas beyond this go into further commands; half the default of ``max_entry_bytes``."""

Features = frozenset[str]

_log = logging.getLogger("raftd")


def own_schemas(state: State) -> dict[str, Schema]:
    """Return the schemas of this program: of all declared classes, and of the objects."""
    forms = list(classes.BY_NAME.items())
    return {name: own_schema(form) for name, form in forms if _has_schema(form)} | state.mangled


def _has_schema(form: classes.Form) -> bool:
    """Release 0.3.0 takes a class of any size, so a larger one is stored as it was there."""
    if len(form.names) > schemas.PARTS_MAX:
        _warn_of_size(form.name, len(form.names))
    return len(form.names) <= schemas.PARTS_MAX


@lru_cache(1024)
def _warn_of_size(name: str, size: int) -> None:
    _log.warning(
        "%s has %d members or fields, and the log records at most %d, so raftd cannot refuse an"
        " unsafe change of it; only add members, or store their values instead",
        name,
        size,
        schemas.PARTS_MAX,
    )


def note_mangled(state: State) -> None:
    """Note the attributes whose names depend on that of a class, when a node first starts."""
    for path, instance in state.objects.items():
        names = filter(_MANGLED.fullmatch, attributes_of(instance))
        if own := sorted(set(names) - layout(type(instance)).local):
            parts = dict.fromkeys(own, Part())
            state.mangled[_OBJECT_PREFIX + path] = Schema(schemas.OBJECT, parts)


def features(state: State) -> set[str]:
    return {
        f"{schemas.FEATURE_PREFIX}[{json.dumps(name)},{json.dumps(schema.text())}]"
        for name, schema in own_schemas(state).items()
    }


@lru_cache(256)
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


def next_command(state: State, members: Iterable[Features]) -> bytes | None:
    """Return the next command that records what all members have; None if that is done."""
    each = [announced(member) for member in members]
    changed = {}
    for name in sorted({*state.schemas, *(name for member in each for name in member)}):
        having = [member[name] for member in each if name in member]
        if (schema := schemas.successor(name, state.schemas.get(name), having)) is not None:
            changed[name] = schema.text()
    first, size = dict[str, str](), 0
    # Large enums come last, because a starting member does not wait for all commands.
    for name in sorted(changed, key=lambda name: len(changed[name])):
        size += len(json.dumps([name, changed[name]]))
        if first and size > _COMMAND_BYTES:
            break
        first[name] = changed[name]
    return _command(schemas=first) if first else None


def _command(**keywords: Any) -> bytes:
    return json.dumps([RECORD, [], keywords, []]).encode()


def key_commands(state: State) -> Iterator[bytes | None]:
    """Yield the commands that correct the keys of sets, and None after each short step."""
    if _UNCHECKED not in state.tables.get(SCHEMAS, Table()).rows:
        return
    for path in _stored_sets(state):
        rows = list(state.tables[path].rows.items()) if path in state.tables else []
        for start in range(0, len(rows), _STEP_ITEMS):
            with using_schemas(state.schemas):
                step = rows[start : start + _STEP_ITEMS]
                wrong = [[path, key] for key, row in step if key_of_row(key, row) != key]
            yield _command(keys=wrong) if wrong else None
    yield _command(checked=True)


def _stored_sets(state: State) -> list[str]:
    """Return the tables of the sets that all members have, whatever their ``__init__`` makes."""
    sets = sets_in(state.tables, state.objects[""]._raftd_marker)
    return [path for path in sets if path not in state.unstored]


def _schemas_in(command: Command) -> dict[str, Schema]:
    """Return the schemas of a command; ValueError if it is malformed."""
    try:
        given = command.kwargs.get("schemas", {})
        if _UNCHECKED in given:
            raise ValueError(_UNCHECKED)
        return {name: Schema.parse(text, _CODEC) for name, text in given.items()}
    except (TypeError, AttributeError) as error:
        raise ValueError(error) from None


def lacks(command: Command, member: Features) -> str:
    """Return what keeps a member from following the schemas of a command; empty if nothing."""
    own = announced(member)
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
    sets = _stored_sets(state)
    mine = own_schemas(state)
    for name, schema in _schemas_in(command).items():
        before = state.schemas.get(name)
        if not schemas.follows(schema, before):
            continue  # Another member has proposed it too.
        values = (text for part in schema.parts.values() for text in part.values())
        decode_given(f"[{','.join(values)}]".encode(), set())
        own = mine.get(name)
        if own is not None and (why := schemas.conflict(name, schema, own)):
            raise CannotApply(why)
        draft.put(name, schema.text().encode())
        if before is None and any(state.tables[path].rows for path in sets):
            draft.put(_UNCHECKED, b"1")
    for path, key in command.kwargs.get("keys", ()):
        row = transaction.draft(path).get(key) if path in sets else None
        if row is not None and (right := key_of_row(key, row)) != key:
            transaction.draft(path).delete(key)
            if transaction.draft(path).get(right) is None:
                transaction.draft(path).put(right, transaction.stamp() + row[STAMP.size :])
    if command.kwargs.get("checked"):
        draft.delete(_UNCHECKED)


def load_schemas(state: State, tables: Mapping[str, Table]) -> dict[str, Schema]:
    """Return the recorded schemas, and have the classes of this program follow them."""
    rows = tables[SCHEMAS].rows if SCHEMAS in tables else {}
    texts = {name: row.decode() for name, row in rows.items() if name != _UNCHECKED}
    found = {name: Schema.parse(text, _CODEC) for name, text in texts.items()}
    state.redirected = follow(found)
    return found
