"""Gives announced defaults the form in which they are recorded: that of a row written now.

A member announces an instance in a default with the fields of its own class. A row lacks a field
that is not recorded and has its default, and has the recorded fields that the class lacks.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any

from raftd.objects.apply.inspection import parts_in, walk
from raftd.objects.format.classes import FIELDS_SET
from raftd.objects.format.codec import TAG, defaults_part, dump
from raftd.objects.format.encoded import complete
from raftd.objects.format.features import using_schemas
from raftd.objects.format.instances import tried
from raftd.objects.format.schemas import RECORDS, Part, Schema, for_new_instances, has_class

_Schemas = Mapping[str, Schema]


def candidates(members: Sequence[_Schemas], recorded: _Schemas) -> dict[str, list[Schema]]:
    """Return the members' schemas of each class; the first gives new fields their default."""
    releases = [own for at, own in enumerate(members) if own not in members[:at]]
    result: dict[str, list[Schema]] = {name: [] for name in recorded}
    for own in releases:
        common = CommonDefaults(own, recorded, releases)
        for name in own:
            result.setdefault(name, []).append(common.schema(name))
    for name, schema in recorded.items():
        if len(found := result[name]) > 1:
            having = [own for own in releases if name in own]
            new = set.intersection(*({*each.parts} for each in found)) - schema.parts.keys()
            found.sort(key=lambda one: sum(_is_foreign(one.parts[k].default, having) for k in new))
    return result


def _is_foreign(default: str | None, members: Sequence[_Schemas]) -> bool:
    """Return whether a default needs a class, or a part of one, that only some members have."""
    for stored, _ in walk(json.loads(str(default)), None, False) if has_class(default) else ():
        found = [own[stored.name] for own in members if stored.name in own]
        for schema in found:
            used = stored.data if schema.family in RECORDS else parts_in(stored, schema)
            lacked = (k in schema.parts and k not in each.parts for k in used for each in found)
            if len(found) < len(members) or any(lacked):
                return True
    return False


class CommonDefaults:
    """Converts the defaults of one member, without running any code of the program.

    Args:
        members: The schemas of all members, if their common fields are about to be recorded.
    """

    def __init__(self, own: _Schemas, recorded: _Schemas, members: Sequence[_Schemas] = ()) -> None:
        self._own, self._recorded = own, recorded
        # The defaults of the fields that stay unrecorded, by class.
        self._omitted: dict[str, dict[str, str | None]] = {}
        self._shrunk: set[str] = set()  # The classes that lack a recorded field.
        for name in (name for name in recorded if name in own and own[name].family in RECORDS):
            parts, known = own[name].parts, recorded[name].parts
            for key in parts.keys() - known.keys():
                if {key in each[name].parts for each in members if name in each} != {True}:
                    self._omitted.setdefault(name, {})[key] = parts[key].default
            if known.keys() - parts.keys():
                self._shrunk.add(name)

    def schema(self, name: str) -> Schema:
        schema = self._own[name]
        if schema.family not in RECORDS or not (self._omitted or self._shrunk):
            return schema
        known = self._recorded[name].parts if name in self._recorded else {}
        converted = {
            key: self._part(part, is_new=key not in known)
            for key, part in schema.parts.items()
            if any(map(has_class, part.values()))
        }
        return replace(schema, parts=schema.parts | converted, cache={})

    def _part(self, part: Part, *, is_new: bool) -> Part:
        if is_new:
            first = tried(self._first, part.first) or part.first  # Any client can record a default.
            part = part._replace(first=first, written=self.text(part.written))
        if part.is_fixed:  # Its member would be refused with any other text.
            return part
        return part._replace(
            default=self.text(part.default), unvalidated=self.text(part.unvalidated)
        )

    def is_unchanged(self, default: str, recorded: str) -> bool:
        """Return whether a method gets the same value from both, whichever fields they name."""
        if default == recorded:
            return True
        with using_schemas(for_new_instances(self._recorded)):
            own = tried(complete, str(self.text(default)).encode())
            return own is not None and own == tried(complete, recorded.encode())

    def text(self, default: str | None) -> str | None:
        """Return a default without the unrecorded fields that have their own default."""
        if not _contains(default, self._omitted):
            return default
        return _text(self._reduced(json.loads(str(default))))

    def _reduced(self, found: Any) -> Any:
        match found:
            case {"$raftd": ["class", [str(name), dict(data), *rest]]}:
                both = data, json.loads(rest[0][TAG][1]) if rest else {}
                gone = {k for each in both for k in each if self._is_omitted(name, k, each[k])}
                data, apart = (
                    self._reduced({k: each[k] for k in each if k not in gone}) for each in both
                )
                if gone and FIELDS_SET in data:
                    data[FIELDS_SET] = [key for key in data[FIELDS_SET] if key not in gone]
                rest = [defaults_part(_text(apart))] if apart else []
                return {**found, TAG: ["class", [name, data, *rest]]}
            case dict():
                return {key: self._reduced(each) for key, each in found.items()}
            case list():
                return list(map(self._reduced, found))
        return found

    def _is_omitted(self, name: str, key: str, value: Any) -> bool:
        return key in self._omitted.get(name, ()) and _text(value) == self._omitted[name][key]

    def _first(self, default: str | None) -> str | None:
        """It is read like an older row, where a missing field would have its first default."""
        text = self.text(default)
        return _text(self._filled(text)) if _contains(text, self._shrunk) else text

    def _filled(self, text: str | None, within: tuple[tuple[str, str], ...] = ()) -> Any:
        def fill(found: dict[str, Any]) -> dict[str, Any]:
            match found.get(TAG):
                case ["defaults", str(apart)]:
                    return defaults_part(_text(self._filled(apart, within)))
                case ["class", [name, dict(data), *rest]] if schema := self._recorded.get(name):
                    given = data | (json.loads(rest[0][TAG][1]) if rest else {})
                    for key, part in schema.for_new_instances.parts.items():
                        if key not in given and (name, key) not in within:
                            value = self._filled(part.first, (*within, (name, key)))
                            if _text(value) != (schema.parts[key].first or "null"):
                                # A member without the class stores them in this order.
                                found[TAG][1][1] = data = dict(
                                    sorted([*data.items(), (key, value)])
                                )
            return found

        return json.loads(text or "null", object_hook=fill)


def _contains(default: str | None, names: Collection[str]) -> bool:
    """Return whether it has one of these classes; converting all would hold up the leader."""
    return bool(names) and has_class(default) and any(k in names for k in _classes_in(default))


@lru_cache(1024)
def _classes_in(default: str) -> frozenset[str]:
    return frozenset(stored.name for stored, _ in walk(json.loads(default), None, False))


def _text(found: Any) -> str:
    return dump(found, utf8=False).decode()
