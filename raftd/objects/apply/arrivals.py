"""Keeps the leader from recording a class or a field that today's data would refuse.

A member checks one that is new or returns against its own data, which may be older. The others
check only names that no member has, so the record would let them accept that release too.
"""

import json
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from functools import lru_cache
from itertools import chain, islice
from typing import Final

from raftd.objects.apply.inspection import Inspection, instances_in
from raftd.objects.format import log, schemas
from raftd.objects.format.encoded import fields_in, row_filter
from raftd.objects.format.schemas import Schema
from raftd.objects.state.state import State

_CHUNK_ROWS: Final = 100

_Schemas = Mapping[str, Schema]


def recordable(state: State, own: _Schemas) -> _Schemas:
    """Return a member's schemas without the classes and fields that must not be recorded."""
    return _Arrivals(state, state.schemas, state.tables, state.unstored).recordable(own)


class _Arrivals(Inspection):
    def recordable(self, own: _Schemas) -> _Schemas:
        present = {name for name, schema in self._recorded.items() if not schema.is_retired}
        new = {name for name in own.keys() - present if own[name].family != schemas.OBJECT}
        returning = [
            (name, key)
            for name in own.keys() & present
            for key, part in self._recorded[name].parts.items()
            if part.is_retired and key in own[name].parts and own[name].family in schemas.RECORDS
        ]
        if not (new or returning):
            return own
        lacked = self._stored_among(self._recorded.keys() - own.keys())
        result = dict(own)
        for name in sorted(new):
            if why := self._obstacle(name, own[name], lacked & present):
                _warn(name, why)
                del result[name]
        for name, key in returning:
            if unreadable := next(self._classes_in_field(name, key, lacked), ""):
                _warn(f"{name}.{key}", f"its former values have the class {unreadable}")
                parts = {k: part for k, part in result[name].parts.items() if k != key}
                result[name] = replace(result[name], parts=parts, cache={})
        return result

    def _stored_among(self, names: Collection[str]) -> set[str]:
        """Return those classes that stored values have."""
        tests, mentioned = {name: row_filter(name) for name in names}, set[str]()
        rows = chain.from_iterable(table.rows.values() for table in self._tables.values())
        # Testing each row for each class would hold up the leader for seconds.
        while tests and (chunk := list(islice(rows, _CHUNK_ROWS))):
            text = b"".join(chunk)
            mentioned.update(name for name, may_have in tests.items() if may_have(text))
        return {name for name in mentioned if any(self._instances(name))}

    def _obstacle(self, name: str, own: Schema, gone: Collection[str]) -> str:
        if gone:
            return f"it lacks the class {min(gone)}, which stored values have"
        return self._changed_while_retired(name, own) if name in self._recorded else ""

    def _classes_in_field(self, name: str, key: str, among: Collection[str]) -> Iterator[str]:
        for inner in sorted(among):
            for _, row, _ in self._rows(inner, f'"{key}":'):
                texts = (json.dumps(each[key]) for each in fields_in(row, name) if key in each)
                if any(instances_in(inner, *texts)):
                    yield inner


@lru_cache(1024)
def _warn(name: str, why: str) -> None:
    log.warning(
        "%s is not recorded, because the member that has it was checked against older data: %s;"
        " restart that member, which will then be refused and say what to do",
        name,
        why,
    )
