"""Checks that this member's code can still use the defaults that the log has recorded."""

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping
from decimal import localcontext
from graphlib import CycleError, TopologicalSorter
from itertools import groupby, islice, product
from operator import itemgetter
from typing import Final

from raftd.objects.apply.inspection import (
    Inspection,
    decoded,
    instances_in,
    parts_in,
    walk,
    warn_of_hooks,
    without_objects,
)
from raftd.objects.apply.recording import if_slow, stored_schemas
from raftd.objects.format import classes, placeholders, schemas
from raftd.objects.format.codec import decode, hashable, parse_text, text_of
from raftd.objects.format.encoded import fields_in
from raftd.objects.format.features import applying, using_schemas
from raftd.objects.format.instances import Stored, tried
from raftd.objects.format.keys import key_of
from raftd.objects.format.schemas import Schema
from raftd.objects.format.standard_types import DECIMAL_CONTEXT
from raftd.objects.format.tables import Table, row_at, sets_in
from raftd.objects.state.base import is_built_in
from raftd.objects.state.shapes import SHAPES

_KEYS: Final = 100
"""Items of each set whose keys are tried; a correct program may repeat that at every start."""

_Field = tuple[str, str]
"""The stored names of a class and of its field."""


class FormerDefaults(Inspection):
    """Each check yields obstacles to a start, or empty texts."""

    def failures(self, own: dict[str, Schema]) -> Iterator[str]:
        """Try the hashes and hooks in the former defaults of these classes, and in shapes."""
        for name in sorted(self._recorded.keys() & own.keys()):
            if self._recorded[name].family in schemas.RECORDS:
                yield from self._unusable_defaults(name, self._recorded[name], own[name])
        yield from self._unusable_shapes()

    def cycle(self, own: dict[str, Schema]) -> str:
        """Look for a new or removed field whose default leads back to it, so that calls fail."""
        recorded, mine = _fields(self._recorded), _fields(own)
        common = self._recorded.keys() & own.keys()
        changed = {field for field in recorded.keys() ^ mine.keys() if field[0] in common}
        if not changed:
            return ""
        before, after = mine | recorded, recorded | mine
        found = (
            _cycle({field: part.first for field, part in before.items()}, set())
            or _cycle({field: part.default for field, part in before.items()}, changed)
            or _cycle({field: part.default for field, part in after.items()}, changed)
        )
        if changed.isdisjoint(found):
            return ""
        field = min((found - recorded.keys()) & changed or found & changed)
        return (
            f"the default of the {'new' if field in mine else 'removed'} field {'.'.join(field)}"
            f" leads back to it, through {' and '.join(sorted(map('.'.join, found)))}, so calls"
            " would recurse without end; declare that field with the default None"
        )

    def missing_class(self, gone: str, own: dict[str, Schema]) -> Iterator[str]:
        """Look for a class that is gone in the recorded defaults, which methods still get."""
        for name in sorted(own.keys() & self._recorded.keys()):
            for key, part in self._recorded[name].parts.items():
                mine = own[name].parts.get(key)
                if self._makes_keys(gone, own[name], key, part):
                    yield (
                        f"the class {gone} is gone, but a ReplicatedSet needs its hooks to compare"
                        f" {name}.{key} with a former default; declare {gone} as long as {name}"
                    )
                if mine is None or mine.is_required or part.is_retired:
                    continue
                if any(instances_in(gone, part.default, part.unvalidated)):
                    yield (
                        f"the class {gone} is gone, but methods get the former default of"
                        f" {name}.{key} until all members have the new one; declare {gone} again,"
                        " and remove it in a later release, once no stored value has it"
                    )

    def _makes_keys(self, gone: str, own: Schema, key: str, part: schemas.Part) -> bool:
        """Return whether a set may need hooks for a field, to make a subclass of a JSON type."""
        schema, marker = self._recorded[gone], self._state.objects[""]._raftd_marker
        if schema.family != schemas.HOOKS or not any(each.type for each in schema.parts.values()):
            return False
        is_implied = part.is_added if own.family == schemas.TUPLE else part.is_implied
        first, implied = (part.first, part.implied) if is_implied else (None, None)
        default = None if key in own.parts else part.default
        return (
            bool(own.hashing and part.is_compared)
            and implied != default  # Otherwise the key leaves the field out.
            and any(instances_in(gone, first, implied, default))
            and any(sets_in(each, marker) for each in (self._tables, self._state.initial or {}))
        )

    def _unusable_defaults(self, name: str, schema: Schema, own: Schema) -> Iterator[str]:
        """Try the former defaults that methods, keys and carried fields still use."""
        for key, part in schema.parts.items():
            mine = own.parts.get(key)
            # Even a class without a hash enters keys, through hooks or ``hash=False``.
            uses_first = mine is None or part.is_retired or part.is_implied
            used = (part if uses_first else part._replace(first=None)).values()
            former = {*part.values()} - {*(mine.values() if mine else ())}
            # An unchanged program must start, even if it cannot read its own default.
            for text in sorted({*part.values()} if part.is_added else former):
                if text in former and text in used:
                    yield without_objects(_unusable, text, f"default of {name}.{key}")
                yield without_objects(self._undecodable, name, own, key, text)
        for key, part in own.parts.items():
            if key not in schema.parts and part.default:
                yield without_objects(_undecodable_new, f"{name}.{key}", part.default)

    def _undecodable(self, name: str, own: Schema, key: str, default: str) -> str:
        """Return who needs a former default that ``decode`` rejects; else empty."""
        with localcontext(DECIMAL_CONTEXT):
            for inner in sorted(_rejected_in(default) & self._recorded.keys()):
                if use := next(self._uses(name, own, key, default, inner), ""):
                    return (
                        f"{inner} cannot read a recorded default of {name}.{key}, {default:.300},"
                        f" which {use}; let its decode= and constructor accept that value"
                    )
        return ""

    def _uses(self, name: str, own: Schema, key: str, default: str, inner: str) -> Iterator[str]:
        """Yield the uses that would stop this member; an unchanged program may have none."""
        part, mine = self._recorded[name].parts[key], own.parts.get(key)
        is_replaced = mine and not (mine.is_required or part.is_retired or default in mine.values())
        # A built-in collection makes no instance, and only moves a placeholder.
        has_methods = not all(is_built_in(type(each)) for each in self._state.objects.values())
        is_given = is_replaced and default in (part.default, part.unvalidated)
        if is_given and has_methods and _has_placeholder(default.encode()):
            yield "methods get until all members have the new one"
        if mine and default == part.first and (part.is_added or has_methods):
            first = json.loads(default)
            for where, row, _ in self._rows(name):
                has_first = any(each.get(key, first) == first for each in fields_in(row, name))
                if has_first and _has_placeholder(row):
                    yield f"older values in {where} have until you assign that field"
        is_subclass = any(each.type for each in self._recorded[inner].parts.values())
        if own.hashing and part.is_compared and is_subclass:
            is_carried = mine is None and default == part.default  # Also by each new item.
            needs_all = is_carried and self._makes_keys(inner, own, key, part)
            # Calls must not find the keys of this trial in the cache of their schemas.
            copies = stored_schemas(self._tables)
            items = (found for found in self._rows(name) if found[2])
            for where, rows in groupby(items, itemgetter(0)):
                if needs_all or any(_lacks_key(row, copies) for _, row, _ in islice(rows, _KEYS)):
                    yield f"the keys of the set {where} need"

    def _unusable_shapes(self) -> Iterator[str]:
        """Try the removed attributes that a nested object still gets when a method makes it."""
        initial = self._state.initial or {}
        # Without schemas they may be from any earlier release, since none is ever forgotten.
        for path, row in self._tables.get(SHAPES, Table()).rows.items() if self._recorded else ():
            if path.partition(".")[0] in initial and row_at(initial, path) is None:
                for text in filter(schemas.has_class, json.loads(row)):
                    yield without_objects(_unusable, text, f"initial value of {path}")


def _fields(found: Mapping[str, Schema]) -> dict[_Field, schemas.Part]:
    records = (each for each in found.items() if each[1].family in schemas.RECORDS)
    return {(name, key): part for name, schema in records for key, part in schema.parts.items()}


def _cycle(defaults: dict[_Field, str | None], compared: set[_Field]) -> set[_Field]:
    """Return fields whose defaults need each other; a ``compared`` one even if it is given."""
    texts = {field: str(text) for field, text in defaults.items() if schemas.has_class(text)}
    keys = defaultdict[str, list[str]](list)
    for name, key in texts:
        keys[name].append(key)
    graph = TopologicalSorter[_Field]()
    for field, text in texts.items():
        found = tried(list, walk(json.loads(text), None, False)) or ()
        for name in {one.name for one, _ in found}:
            for given, key in product(fields_in(text.encode(), name), keys[name]):
                if key not in given or (name, key) in compared:
                    graph.add(field, (name, key))
    try:
        graph.prepare()
    except CycleError as error:
        return set(error.args[1])
    return set()


def _hashed_and_hooked(default: str) -> tuple[list[Stored], list[Stored]]:
    """Return the instances in the sets and keys of a default, and its instances with hooks."""
    # Nothing has checked the contents of an undeclared class, which any client can send.
    found = tried(list, walk(json.loads(default), None, False)) or ()
    hashed = [one for one, is_key in found if is_key]
    hooked = [one for one, _ in found if isinstance(classes.BY_NAME.get(one.name), classes.Hooks)]
    return hashed, hooked


def _unusable(default: str, what: str) -> str:
    """Return why a hash or an ``encode`` fails on a former default; else empty."""
    hashed, hooked = _hashed_and_hooked(default)
    # A program may import a class only at times.
    has_all = all(one.name in classes.BY_NAME for one in hashed)
    if (hashed or hooked) and (has_all or any(map(_lacks_part, hashed))):
        advice = f"let __hash__ and __eq__ accept the values in {default:.300}"
        try:
            with localcontext(DECIMAL_CONTEXT), if_slow(warn_of_hooks, f"a former {what}"):
                value = parse_text(default)
                advice = (
                    f"let encode= store the values in {default:.300} exactly as before, and"
                    " declare a stricter one as the next version"
                )
                # An unchanged decode may return an undeclared class.
                kinds = (type(decoded(one)) for one in hooked)
                if text_of(value) is None and all(kind in classes.BY_TYPE for kind in kinds):
                    raise TypeError("the result of encode= cannot be stored")
        except RecursionError, MemoryError:
            raise
        except Exception as error:
            return (
                f"a former {what}, which calls still use, raises {error!r:.200}; declare again"
                f" what it needs, or {advice}"
            )
    return ""


def _undecodable_new(field: str, default: str) -> str:
    with localcontext(DECIMAL_CONTEXT):
        inner = min(_rejected_in(default), default="")
    return inner and (
        f"{inner} cannot read the default of the new field {field}, {default:.300}, which older"
        " values would get; set up all that its decode= needs before start(), let it accept that"
        " value, or give the field another default"
    )


def _rejected_in(default: str) -> set[str]:
    """Return the declared classes whose own ``decode`` fails on a part of a default."""
    _, hooked = _hashed_and_hooked(default)
    if not hooked:
        return set()
    names = set()
    with if_slow(warn_of_hooks, " or ".join(sorted({one.name for one in hooked}))):
        for one in hooked:
            value = tried(decoded, one)
            if type(value) is placeholders.Unknown and placeholders.find(value) is value:
                names.add(one.name)
    return names


def _has_placeholder(row: bytes) -> bool:
    return placeholders.find(tried(decode, row)) is not None


def _lacks_key(item: bytes, recorded: dict[str, Schema]) -> bool:
    with using_schemas(recorded):
        return tried(lambda: key_of(hashable(decode(item)))) is None


def _lacks_part(stored: Stored) -> bool:
    """Return whether a declared class lacks a member or a version that a value needs."""
    form, schema = classes.BY_NAME.get(stored.name), applying.schemas.get(stored.name)
    if form is None or schema is None or schema.family in schemas.RECORDS:
        return False
    return not form.name_set.issuperset(parts_in(stored, schema))
