"""Finds and decodes the instances in tables that a member does not serve yet."""

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

from raftd.objects.format import classes, log, schemas
from raftd.objects.format.calls import join
from raftd.objects.format.codec import TAG, parse, parse_text
from raftd.objects.format.encoded import row_filler, row_filter
from raftd.objects.format.features import (
    ProbeRefused,
    probing_defaults,
    run_factory,
)
from raftd.objects.format.instances import Stored, normalize, notes_in
from raftd.objects.format.notes import NAMES, VERSION
from raftd.objects.format.schemas import Schema
from raftd.objects.format.tables import DICT, STAMP, Table, row_at, sets_in
from raftd.objects.state.shapes import is_record
from raftd.objects.state.state import State
from raftd.state_machine.interface import Reader

_Found = tuple[str, Stored, bool]
"""The attribute that holds an instance, the instance as JSON, and whether it is in a set or key."""


class Inspection:
    """The base of the checks of loaded tables."""

    def __init__(
        self,
        state: State,
        recorded: Mapping[str, Schema],
        tables: Mapping[str, Table],
        reader: Reader,
    ) -> None:
        self._reader = reader
        self._state = state
        self._recorded = recorded
        self._tables = tables

    def _instances(self, name: str, containing: str = "") -> Iterator[_Found]:
        """Yield the stored instances of a class, from rows that contain a text."""
        for where, text, is_key in self._rows(name, containing):
            yield from ((where, *each) for each in walk(parse(text), name, is_key))

    def _rows(self, name: str, containing: str = "") -> Iterator[tuple[str, bytes, bool]]:
        """Yield the values that may have such instances, and whether each is an item of a set.

        A field that an older row lacks is filled in if its first default may have one.
        """
        tests, firsts = [row_filter(name, containing)], dict[str, dict[str, str]]()
        for may_have in tests:
            for owner, key, first in self._first_defaults:
                if may_have(first.encode()):
                    if owner not in firsts:
                        tests.append(row_filter(owner))
                    firsts.setdefault(owner, {})[key] = first
        may_have = (lambda row: any(test(row) for test in tests)) if firsts else tests[0]
        fill = row_filler(firsts)
        sets = sets_in(self._tables, self._state.objects[""]._raftd_marker)
        for path, table in self._tables.items():
            marker = row_at(self._tables, path)
            for key, row in () if is_record(path) else table.rows.items():
                if may_have(row):
                    text = row[STAMP.size :] if marker == DICT else row
                    is_item = marker is not None and not marker.startswith(b"@object")
                    where = path if is_item else join(path, key)
                    yield where, fill(text) if firsts else text, path in sets

    @cached_property
    def _recorded_defaults(self) -> list[tuple[str, str]]:
        return defaults_of(self._recorded)

    @cached_property
    def _first_defaults(self) -> list[tuple[str, str, str]]:
        """Those with instances, after their class and field; no method gets a retired one."""
        return [
            (name, key, str(part.first))
            for name, schema in self._recorded.items()
            if schema.family in schemas.RECORDS
            for key, part in schema.parts.items()
            if schemas.has_class(part.first) and not part.is_retired
        ]


def walk(data: Any, name: str | None, is_key: bool) -> Iterator[tuple[Stored, bool]]:
    """Yield the instances of a class, or all, in JSON, and whether each is in a set or a key."""
    if type(data) is dict and TAG in data:
        tag, *_, payload = data[TAG]
        if tag == "class":
            if name in (None, payload[0]):
                yield Stored(payload[0], payload[1], notes_in(data)), is_key
            yield from walk(payload[1:], name, is_key)
        elif tag == "defaults":
            yield from walk(json.loads(payload), name, is_key)
        elif tag.lower().endswith(("dict", "counter")):
            for key, value in payload:
                yield from walk(key, name, True)
                yield from walk(value, name, is_key)
        else:
            yield from walk(payload, name, is_key or tag.endswith("set"))
    elif type(data) in (dict, list):
        for item in data.values() if type(data) is dict else data:
            yield from walk(item, name, is_key)


def defaults_of(owners: Mapping[str, Schema]) -> list[tuple[str, str]]:
    """Return all defaults with instances, even of retired fields, after the name of their field."""
    return [
        (f"{name}.{key}", text)
        for name, schema in owners.items()
        if schema.family in schemas.RECORDS
        for key, part in schema.parts.items()
        for text in filter(schemas.has_class, part.values())
    ]


def instances_in(name: str, *defaults: str | None) -> Iterator[Stored]:
    """Yield the instances of a class in recorded defaults."""
    for text in defaults:
        if text and TAG in text:
            yield from (one for one, _ in walk(json.loads(text), name, False))


def parts_in(stored: Stored, schema: Schema) -> list[str]:
    """Return the members of an enum, or the version of hooks, that a value needs."""
    if schema.family == schemas.HOOKS:
        return [classes.version_name(stored.notes.get(VERSION, 1))]
    notes = normalize(stored, {}, schema, json.loads).notes
    return [each for each in notes.get(NAMES, [stored.data]) if type(each) is str]


def decoded(stored: Stored) -> Any:
    return parse_text(json.dumps({TAG: ["class", [stored.name, stored.data]], **stored.notes}))


def without_objects(trial: Callable[..., str], *args: Any) -> str:
    """Try hooks, unless they use a replicated object, which does not have this data yet."""
    with suppress(ProbeRefused), probing_defaults():
        return str(run_factory(lambda: trial(*args)))
    return ""


def warn_of_hooks(name: str) -> None:
    log.warning(
        "the node is waiting for the hooks of %s, which it tries in its own thread; they must not"
        " import a module that is calling start(), nor need a lock that its caller holds",
        name,
    )
