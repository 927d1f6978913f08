"""Inspects and edits the JSON of codec.py without running any code of the program."""

import json
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from raftd.objects.format import classes, instances
from raftd.objects.format.codec import CLASS_BYTES, EXACT_BYTES, TAG, TAG_BYTES, defaults_part, dump
from raftd.objects.format.features import applying
from raftd.objects.format.instances import Stored
from raftd.objects.format.notes import CARRIED, NAMES

_DEFAULTS_BYTES: Final = b'"$raftd":["defaults"'
_DEFAULTS_PART: Final = re.compile(rb',\{"\$raftd":\["defaults","(?:[^"\\]++|\\.)*+"\]\}')
_NOTE_BYTES: Final = b'"$raftd.'
_TYPED: Final = re.compile(rb'"\$raftd": ?\["(?!(?:dict|OrderedDict|Counter|defaultdict)")')


def is_typed(data: bytes) -> bool:
    """Return whether JSON has a value that needs `Features.typed_values`."""
    return TAG_BYTES in data and _TYPED.search(data) is not None


def without_defaults(data: bytes) -> bytes:
    """Return JSON without the parts that members may write differently for the same value."""
    if TAG_BYTES not in data:
        return data
    if _DEFAULTS_BYTES in data:
        data = _DEFAULTS_PART.sub(b"", data)
    return data.replace(EXACT_BYTES, b"")  # A member that lacks the class cannot add it.


def defaults_in(data: bytes) -> list[bytes]:
    """Return the JSON of the fields that are kept apart as defaults, without repetitions."""
    return [json.loads(part[1:])[TAG][1].encode() for part in set(_DEFAULTS_PART.findall(data))]


def row_filter(name: str, containing: str = "") -> Callable[[bytes], bool]:
    """Return a quick test for the rows that may have an instance of a class, and this text."""
    # Instances among the defaults of another one are escaped, once for each level.
    # Text beyond ASCII is escaped in some rows, and in all defaults, so it is not searched.
    texts = '["class",[' + json.dumps(name) * name.isascii(), containing * containing.isascii()
    start, more = (each.encode().replace(b"\\", b"") for each in texts)
    return lambda row: start in (plain := row.replace(b"\\", b"")) and more in plain


def fields_in(row: bytes, name: str) -> list[dict[str, Any]]:
    """Return the stored fields of each instance of a class, with those kept apart as defaults."""
    result: list[dict[str, Any]] = []

    def note(found: dict[str, Any]) -> dict[str, Any]:
        match found.get(TAG):
            case ["class", [stored, dict(data), *rest]]:
                defaults = scan(rest[0][TAG][1]) if rest else {}
                if stored == name:
                    result.append(defaults | data)
        return found

    scan = json.JSONDecoder(object_hook=note).decode
    with suppress(ValueError, TypeError, LookupError):  # Nothing has checked an undeclared class.
        scan(row.decode())
    return result


def dataclass_fields(data: bytes) -> set[tuple[str, str]]:
    """Return the classes and names in arguments that are fields of this program's dataclasses.

    Those that are kept apart as defaults do not count, since a member need not know them.
    """
    fields: set[tuple[str, str]] = set()

    def note(found: dict[str, Any]) -> dict[str, Any]:
        match found.get(TAG):
            case ["defaults", str(apart)] if TAG in apart:
                scan(apart)
            case ["class", [name, dict(given), *_]]:
                if isinstance(form := classes.BY_NAME.get(name), classes.Dataclass):
                    fields.update((name, key) for key in given.keys() & form.name_set)
                if CARRIED in found:
                    scan(found[CARRIED])
        return found

    if CLASS_BYTES in data:
        scan = json.JSONDecoder(object_hook=note).decode
        scan(data.decode())
    return fields


def row_filler(values: dict[str, dict[str, str]]) -> Callable[[bytes], bytes]:
    """Return a function that adds missing fields to a row, given as JSON by class and name."""

    def fill(found: dict[str, Any]) -> dict[str, Any]:
        match found.get(TAG):
            case ["class", [name, dict(data), *rest]]:
                defaults = read(rest[0][TAG][1]) if rest else {}
                if rest:
                    rest[0][TAG][1] = dump(defaults, utf8=True).decode()
                for key, text in values.get(name, {}).items():
                    if key not in data and key not in defaults:
                        data[key] = read(text)
        return found

    def filled(row: bytes) -> bytes:
        with suppress(ValueError, TypeError, LookupError):  # As in `fields_in`.
            return dump(read(row.decode()), utf8=True)
        return row

    read = json.JSONDecoder(object_hook=fill).decode
    return filled


def complete(row: bytes) -> bytes:
    """Return stored JSON with all recorded fields, for a reader that has no schemas."""
    if CLASS_BYTES not in row:
        return row

    def fill(found: dict[str, Any]) -> dict[str, Any]:
        if TAG in found and found[TAG][0] == "class":
            name, data, *rest = found[TAG][1]
            if (schema := applying.schemas.get(name)) is not None:
                defaults = read(rest[0][TAG][1]) if rest else {}
                stored = Stored(name, data, instances.notes_in(found))
                _, data, notes = instances.normalize(stored, defaults, schema, read)
                return {TAG: ["class", [name, data]], **notes}
        return found

    read = json.JSONDecoder(object_hook=fill).decode
    return dump(read(row.decode()), utf8=True)


def has_notes(data: bytes) -> bool:
    return _NOTE_BYTES in data


def without_notes(data: bytes) -> bytes:
    """Return JSON as it is sent below cluster version 4; the version of hooks must stay."""

    def strip(found: dict[str, Any]) -> dict[str, Any]:
        if TAG in found and found[TAG][0] == "defaults":
            return defaults_part(without_notes(found[TAG][1].encode()).decode())
        return {k: v for k, v in found.items() if TAG not in found or k not in (NAMES, CARRIED)}

    if not has_notes(data):
        return data
    return dump(json.loads(data, object_hook=strip), utf8=not data.isascii())
