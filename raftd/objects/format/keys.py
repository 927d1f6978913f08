"""The keys of the items of a `ReplicatedSet`: one text for all values that are equal.

The key of a declared class follows from its recorded schema, and stays the same when the class
changes. Until the class first changes it is also the key that release 0.3.0 gives it.
"""

import inspect
import json
from collections.abc import Container
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any, Final

from raftd.objects.format import classes, instances, placeholders, schemas
from raftd.objects.format.codec import (
    TAG,
    Unstorable,
    decode,
    dump,
    encode,
    hashable,
    is_scalar,
    parse,
    parse_text,
    text_of,
)
from raftd.objects.format.encoded import without_defaults
from raftd.objects.format.features import OUTSIDE, applying, lacking, using
from raftd.objects.format.instances import Stored
from raftd.objects.format.namespaces import has_property
from raftd.objects.format.notes import NAMES, VERSION
from raftd.objects.format.placeholders import Unknown
from raftd.objects.format.schemas import Schema
from raftd.objects.format.tables import STAMP
from raftd.state_machine.interface import CannotApply

_WHERE: Final = "an item of a ReplicatedSet"
_TAGGED: Final = b'"$raftd":["class",['
_PAIRS: Final = '"$raftd":["dict",'
_READING: Final = replace(OUTSIDE, utf8_text=True, in_entry=True)
"""A reader looks for the key that an entry has made."""
_UNRECORDED: Final = replace(_READING, keeps_hook_data=False)
"""Until schemas are recorded, that is the key of release 0.3.0."""


def key_of(item: Any) -> str:
    """Return the key of an item; TypeError if it has no hash, or cannot be stored."""
    features = applying.features
    if is_scalar(item) or not features.records_schemas or (features.in_entry and applying.schemas):
        return _key(item)
    with using(_READING if applying.schemas else _UNRECORDED):
        return _key(item)


def key_in(keys: Container[str], item: Any) -> str:
    """Return the key that an item has among ``keys``, or would get."""
    key = key_of(item)
    if "\x7f" in key and key not in keys and applying.features.records_schemas:
        escaped = dump(parse(key.encode()), utf8=False).decode()  # As at cluster version 2.
        return escaped if escaped in keys else key
    return key


def _item_in(row: bytes) -> Any:
    return hashable(decode(row[STAMP.size :]))


def key_of_row(key: str, row: bytes) -> str:
    """Return the key that the schemas give an initial item, whose key was made without them."""
    if _TAGGED not in row:
        return key
    try:
        return key_of(instances.as_unstored(_item_in, row))
    except TypeError, LookupError:
        return key


def corrected_key(key: str, row: bytes) -> str | None:
    """Return that of a stored item; None if it differs, and the row does not give the added item.

    Raises:
        Exception: This member lacks a class of the item, or its code fails on it.
    """
    if _TAGGED not in row:
        return key
    item = _item_in(row)
    if placeholders.find(item) is not None:
        raise LookupError(key)
    altered = []

    def check(found: dict[str, Any]) -> dict[str, Any]:
        if TAG in found and found[TAG][0] == "class":
            name, data = found[TAG][1][:2]
            if (form := classes.BY_NAME.get(name)) is None and name in applying.schemas:
                raise LookupError(name)  # It is in a carried field.
            if isinstance(form, classes.Hooks):
                version = found.get(VERSION, 1)
                altered.append(instances.tried(_is_altered, form, json.dumps(data), version))
        elif TAG in found and found[TAG][0] == "dict" and _PAIRS in key.replace("\\", ""):
            # Its keys extended ``str``; as plain strings they are written in another form.
            altered.append(all(type(name) is str and name != TAG for name, _ in found[TAG][1]))
        return found

    if (right := key_of(item)) != key:
        with using(_READING):
            json.loads(row[STAMP.size :], object_hook=check)
    return None if any(altered) else right


def _is_altered(form: classes.Hooks, text: str, version: int) -> bool:
    """Return whether hooks would store other data than they have read, as by rounding."""
    before = text_of(data := parse_text(text))
    again = instances.copy_of_data(form.write(form.read(data, version), version))
    if text_of(again) != before:
        form.read(again, version)  # Release 0.3.0 stores it as ``decode`` has left it.
    return text_of(again) != before


def _key(item: Any) -> str:
    key = _encoded(_canonical(item))
    # Stored keys have escaped text, at every cluster version.
    return (key if key.isascii() else dump(parse(key), utf8=False)).decode()


def _encoded(value: Any) -> bytes:
    data = without_defaults(encode(value, _WHERE, quiet=True))
    return dump(_stable(parse(data)), utf8=True) if applying.schemas and _TAGGED in data else data


def _stable(found: Any) -> Any:
    """Return parsed JSON without the parts that a later schema would write differently.

    Instances enter a key as JSON in the data of hooks, and in a field that has no hash.
    """
    if type(found) is not dict:
        return list(map(_stable, found)) if type(found) is list else found
    if TAG in found and found[TAG][0] == "class":
        name, data = found[TAG][1][:2]
        schema = applying.schemas.get(name)
        if schema and schema.family == schemas.FLAG and NAMES in found:
            bits, later = instances.later_flags(Stored(name, data, found), schema)
            return {TAG: ["class", [name, bits]], **({NAMES: later} if later else {})}
        if schema and schema.family in schemas.RECORDS and type(data) is dict:
            found = {TAG: ["class", [name, _without_implied(data, schema)]]}
    return {key: _stable(value) for key, value in found.items()}


def _without_implied(data: dict[str, Any], schema: Schema) -> dict[str, Any]:
    # An unset field counts as its row is read.
    unset = {name: _as_stored(schema.parts[name].first) for name in schema.parts.keys() - data}
    kept = dict(sorted((data | unset).items()))
    for field, part in schema.parts.items():
        if not part.is_implied:
            continue
        if (field, TAG) not in schema.cache:
            schema.cache[field, TAG] = dump(_as_stored(part.implied), utf8=False)
        if dump(kept[field], utf8=False) == schema.cache[field, TAG]:
            del kept[field]
            if part.is_added and classes.FIELDS_SET in kept:  # As before it was recorded.
                kept[classes.FIELDS_SET] = [k for k in kept[classes.FIELDS_SET] if k != field]
    return kept


def _as_stored(default: str | None) -> Any:
    row = encode(parse_text(default or "null"), _WHERE, quiet=True, exact=True)
    return parse(without_defaults(row))


def _canonical(item: Any) -> Any:
    """Return one form for all items that are equal, such as 1, 1.0 and True."""
    kind: Any = type(item)
    if kind is str:
        return item
    may_have_key = applying.schemas and (kind.__hash__ or issubclass(kind, Enum))
    found = may_have_key and instances.identity(item, text_of, parse_text)
    part = found and found[0].family == schemas.ENUM and found[0].parts.get(found[1].data)
    if part and part.first and (kind is Unknown or not part.is_fixed):
        plain = parse_text(part.first)
        if type(plain) is not float or plain.is_integer():  # A fraction has the key of its name.
            return _canonical(plain)
    # A subclass of a JSON type equals a value of that type, which its key must then be.
    if found and (found[0].family in schemas.RECORDS or not issubclass(kind, classes.KEY_TYPES)):
        return _recorded(item, *found)
    if isinstance(item, (tuple, list)):
        return list(map(_canonical, item))
    if isinstance(item, int) or (isinstance(item, float) and item.is_integer()):
        return int(item)
    if isinstance(item, dict):
        raise TypeError("unhashable type: 'dict'")
    return _canonical_typed(item) if applying.features.typed_values else item


def _recorded(item: Any, schema: Schema, stored: Stored) -> Any:
    name, data, notes = stored
    if not schema.hashing:  # Its placeholder has one.
        raise TypeError(f"unhashable type: {name!r}")
    if schema.family in schemas.RECORDS:
        return _recorded_fields(item, schema, name, data)
    if schema.family == schemas.HOOKS and any(part.type for part in schema.parts.values()):
        # Its key is that of the plain value, which this member could not make.
        if applying.version or applying.features is _READING:
            lacking(f"the hooks of {name}")
        raise CannotApply(f"{_WHERE} needs the hooks of {name}, which this program lacks")
    if schema.family == schemas.FLAG and any(part.is_fixed for part in schema.parts.values()):
        return data
    return Unknown([name, data], notes)


def _recorded_fields(item: Any, schema: Schema, name: str, data: dict[str, Any]) -> Any:
    parts = schema.parts
    is_tuple, fields = schema.family == schemas.TUPLE, {}
    for field in parts.keys() - data.keys():  # An unset field counts as its row is read.
        data = data | {field: parse_text(parts[field].first or "null")}
    form = classes.BY_TYPE.get(type(item))
    shown = form.compared(item) if isinstance(form, classes.Record) else {}
    for field, stored in data.items():
        part, value = parts.get(field), shown.get(field, stored)
        if form and value is not stored and not _has_getter(form, field):
            value = stored
        if part and part.is_compared and (part.is_added or not is_tuple):
            if applying.has_placeholders and _is_implied_instance(value, part):
                continue
            key = _field_key(value)
            if not part.is_implied or key != _implied_key(schema, field):
                fields[field] = key
    if isinstance(form, classes.Record):
        for field, value in shown.items():
            if field not in parts and (field in data or field not in form.name_set):
                key = _field_key(value)
                if field not in form.name_set or key != _unrecorded_key(form, schema, field):
                    fields[field] = key
    elif schema.family != schemas.DATACLASS or schema.hashing == "identity":
        # The class of this placeholder also compares its extras or attributes.
        for field in data.keys() - parts.keys() - {classes.FIELDS_SET}:
            fields[field] = _field_key(data[field])
    fields = dict(sorted(fields.items()))
    if is_tuple:  # It equals a plain tuple of its first fields.
        values = [_canonical(data[field]) for field, part in parts.items() if not part.is_added]
        return [*values, fields] if fields else values
    return {"class": name, "fields": fields}


def _has_getter(form: classes.Form, field: str) -> bool:
    """Return whether code gives a field its value; the stored one may then be a mere default."""
    is_property = has_property(form.kind, form.own_name(field))
    return is_property or inspect.isfunction(form.kind.__getattribute__)


def _is_implied_instance(value: Any, part: schemas.Part) -> bool:
    """Recognize a first default without making its key, which may need hooks that are gone."""
    if (
        not (part.is_implied and schemas.has_class(part.implied))
        or placeholders.find(value) is None
    ):
        return False
    return text_of(value) == text_of(parse_text(part.implied or "null"))


def _implied_key(schema: Schema, field: str) -> Any:
    if field not in schema.cache:
        schema.cache[field] = _field_key(parse_text(schema.parts[field].implied or "null"))
    return schema.cache[field]


def _unrecorded_key(form: classes.Record, schema: Schema, field: str) -> Any:
    """Return what `_implied_key` will be, so that recording the field changes no key."""
    return _field_key(instances.initial_value(form, field, schema, text_of, parse_text))


def _field_key(value: Any) -> Any:
    try:
        return parse(_key(value).encode())
    except TypeError:  # The hash of its class may leave out a field that has none.
        return _encoded(value).decode()


def _canonical_typed(item: Any) -> Any:
    if type(item).__hash__ is None:
        raise TypeError(f"unhashable type: {type(item).__name__!r}")
    if isinstance(item, str):
        return str.__str__(item)
    if isinstance(item, frozenset):
        return {"frozenset": sorted(map(_key, item))}
    if isinstance(form := classes.BY_TYPE.get(type(item)), classes.Record):
        fields = {name: _field_key(value) for name, value in sorted(form.compared(item).items())}
        for name, default in form.defaults.items():  # So that a new field does not change the key.
            with suppress(Unstorable):
                if name in fields and fields[name] == _field_key(default):
                    del fields[name]
        return {"class": form.name, "fields": fields}
    if type(item) is datetime and item.utcoffset() is not None:
        return item.astimezone(UTC)
    if type(item) is datetime or type(item) is time:
        return item.replace(fold=0)
    if type(item) is Decimal and not item.is_nan():
        if item == item.to_integral_value() and item.is_finite() and item.adjusted() < 1000:
            return int(item)
        if item == float(item):
            return float(item)
        sign, digits, exponent = item.as_tuple()
        kept = len("".join(map(str, digits)).rstrip("0"))
        return Decimal((sign, digits[:kept], int(exponent) + len(digits) - kept))
    return item
