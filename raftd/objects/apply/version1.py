"""Objects at cluster version 1, whose whole state is one JSON record.

Every byte that is stored or returned here must stay as release 0.1b has it: members that run that
release apply the same log, and compare digests.
"""

import json
from contextlib import suppress
from copy import deepcopy
from types import MethodType
from typing import Any, Final
from zlib import crc32

from raftd.objects.calling.methods import BoundMethod
from raftd.objects.format.calls import parse_command
from raftd.objects.format.codec import decode, encode
from raftd.objects.format.encoded import is_typed
from raftd.objects.format.features import applying
from raftd.objects.format.tables import DICT, STAMP, Table
from raftd.objects.state.base import VIEWS, Scope, Stateful, dict_of, layout
from raftd.objects.state.runner import LOCAL_FAULTS, find_method
from raftd.objects.state.state import State

RECORD_KEY: Final = b""


def first_record(state: State) -> bytes:
    """Return the initial state, without the attributes that version 1 cannot store."""
    assert state.initial is not None
    slots = layout(type(state.objects[""])).slots
    values: dict[str, Any] = {}
    for name, row in sorted(state.initial[""].rows.items()):
        rows = state.initial[name].rows if row in VIEWS else {}
        if name[0] == "_" or name in slots or any(map(is_typed, (row, *rows.values()))):
            continue
        if row == DICT:
            values[name] = {key: decode(item[STAMP.size :]) for key, item in rows.items()}
        elif row in VIEWS:
            values[name] = [decode(rows[key]) for key in sorted(rows, key=int)]
        elif not row.startswith(b"@"):
            values[name] = decode(row)
    return json.dumps(values).encode()


def tables_of(kind: type, record: bytes) -> dict[str, Table]:
    """Return the tables of a record. All members get the same ones."""
    tables = {"": Table()}
    for name, value in json.loads(record).items():
        declared = layout(kind).item_tables.get(name)
        if declared is None or not declared.accepts(value):
            tables[""].rows[name] = encode(value, name)
            continue
        tables[""].rows[name] = declared.marker
        if declared.marker == DICT:
            pairs = enumerate(value.items())
            rows = {key: STAMP.pack(0, at) + encode(item, name) for at, (key, item) in pairs}
        else:
            rows = {str(at): encode(item, name) for at, item in enumerate(value)}
        tables[name] = Table(rows)
    return tables


def apply_call(
    state: State, first: bytes, record: bytes, command: bytes
) -> tuple[bytes, bytes, int]:
    """Run one call; return the new record, the result and the record's checksum.

    Raises:
        CannotApply: This version of the class lacks the method, or one of its arguments.
    """
    name, args, kwargs, seen = json.loads(command)
    if seen and len([*seen]) != 3:
        raise TypeError("the last element of a call is empty or has three numbers")
    with suppress(ValueError, AttributeError):  # Malformed calls fail alike on every member.
        find_method(state, parse_command(command))
    kind = type(state.objects[""])
    values = json.loads(record)
    # Members with an older class do not know these: they are stored from their first change on.
    added = {key: value for key, value in json.loads(first).items() if key not in values}
    instance: Stateful = object.__new__(kind)
    scope = Scope(lambda _, missing: _refuse_collection(state, missing), lambda: "")
    dict_of(instance).update(values | deepcopy(added), _raftd=scope)
    outer, applying.version = applying.version, 1
    try:
        if not getattr(getattr(kind, name, None), "is_replicated", False):
            raise AttributeError(f"{kind.__name__} has no replicated method {name!r}")
        method = getattr(instance, name)
        if isinstance(method, BoundMethod):  # Python's errors name the callee's module.
            method = MethodType(method.__func__, instance)
        answer = [json.dumps(method(*args, **kwargs)), ""]
        public = {key: value for key, value in sorted(dict_of(instance).items()) if key[0] != "_"}
        changed = {k: v for k, v in public.items() if k not in added or v != added[k]}
        record = json.dumps(changed).encode()
    except LOCAL_FAULTS:
        raise
    except Exception as error:
        answer = [str(error), type(error).__name__]
    finally:
        applying.version = outer
    checksum = crc32(record)
    return record, json.dumps([*answer, checksum]).encode(), checksum


def _refuse_collection(state: State, name: str) -> None:
    if name in state.prototypes:
        raise RuntimeError(f"the attribute {name} is an object, which needs cluster version 2")
