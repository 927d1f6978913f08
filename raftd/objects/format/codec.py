"""Values of replicated objects as JSON.

A value that plain JSON cannot restore is written as ``{"$raftd": [tag, ..., payload]}``:

    ["dict", [[key, value], ...]]       also OrderedDict, Counter, and defaultdict with its factory
    ["set", [item, ...]]                also frozenset and tuple
    ["Decimal", "1.50"]                 and the others of standard_types.py
    ["class", [name, data]]             a class of classes.py
    ["class", [name, fields, {"$raftd": ["defaults", "JSON text"]}]]

The last form is that of a class without a recorded schema, and of arguments. It has the fields that
equal their default apart from the others: a member need not know them, and checksums leave them
out. Further keys beside the tag are those of notes.py.

Any other subclass of a JSON type, such as an undeclared IntEnum, becomes that type, with a warning.
So does a tuple, as in earlier releases, unless it is inside a set or a declared class. Everything
else is refused. No name in the data is ever imported.
"""

import json
import math
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from decimal import Decimal, localcontext
from functools import lru_cache, partial
from typing import Any, Final

from raftd.objects.format import carried, classes, instances, log, placeholders, standard_types
from raftd.objects.format.features import OUTSIDE, applying, converting, using, using_schemas
from raftd.objects.format.instances import Stored
from raftd.objects.format.nesting import parse_without_stack
from raftd.objects.format.notes import CARRIED, EXACT, NAMES, VERSION
from raftd.objects.format.placeholders import Unknown
from raftd.objects.format.remedies import remedy_for
from raftd.objects.format.schemas import FLAG, OPEN_MODEL, RECORDS, Schema, has_class
from raftd.objects.format.sets import OrderedFrozenSet, OrderedSet, in_order

TAG: Final = "$raftd"

VALUE_DEPTH_MAX: Final = 200
"""Levels of lists, dicts and other containers in an attribute, an item or a result."""

VALUE_BYTES_MAX: Final = 64 * 1024 * 1024
"""Size of one attribute or item of a replicated object, as JSON."""

Need = tuple[str, ...]
"""What a member needs to read a value: ``(tag,)``, ``("zone", key)``, ``("class", name)``, or the
last with a field or member, or with `classes.EXTRA` and a name that must not be a field."""

NEEDS_SCHEMAS: Final[Need] = ("notes",)

TAG_BYTES: Final = b'"$raftd"'
CLASS_BYTES: Final = b'"$raftd":["class"'
EXACT_BYTES: Final = b',"%b":true' % EXACT.encode()
_SCALARS: Final = frozenset({str, int, float, bool, type(None)})
_FACTORIES: Final[dict[str, Any]] = {
    factory.__name__: factory for factory in (int, float, str, bool, list, dict, Counter)
}
_TYPED_FACTORIES: Final[dict[str, Any]] = {"set": set, "Decimal": Decimal, "timedelta": timedelta}
_DICTS: Final[dict[str, Any]] = {kind.__name__: kind for kind in (dict, OrderedDict, Counter)}
_SETS: Final = frozenset({set, frozenset, OrderedSet, OrderedFrozenSet})
_CONTAINERS: Final[dict[str, Any]] = {"tuple": tuple, "set": set, "frozenset": frozenset}
_ORDERED_CONTAINERS: Final = _CONTAINERS | {"set": OrderedSet, "frozenset": OrderedFrozenSet}

_dumps = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode
_dumps_utf8 = json.JSONEncoder(
    separators=(",", ":"), check_circular=False, ensure_ascii=False
).encode
_parse_prefix = json.JSONDecoder().raw_decode
_quote = json.encoder.encode_basestring_ascii


class Unstorable(TypeError):
    """A value cannot be stored; the text names the attribute or argument that holds it."""

    __module__ = "raftd.objects.codec"  # Part of results and digests, so it never changes.


class Unreadable(ValueError):
    """This member's hook or hash of a class fails on a value of a command."""


class ItemView:
    """A collection that is stored item by item. As part of another value it is copied."""

    __slots__ = ()

    def copy(self) -> Any:
        """Return the items as a dict or a list."""
        raise NotImplementedError


def encode(
    value: Any,
    where: str,
    *,
    string_keys: bool = False,
    quiet: bool = False,
    exact: bool = False,
    depth_max: float = math.inf,
) -> bytes:
    """Return ``value`` as JSON.

    Args:
        where: The attribute or argument, for errors and warnings.
        string_keys: Convert the keys of dicts to strings, as cluster version 1 does.
        quiet: Convert without a warning.
        exact: Keep tuples.

    Raises:
        Unstorable: It cannot be stored.
    """
    kind = type(value)
    if kind is str and value.isascii():
        return _quote(value).encode()
    if kind is int:
        return b"%d" % value
    if value is None:
        return b"null"
    features = applying.features
    if kind not in _SCALARS:
        encoder = _Encoder(where, string_keys, quiet, exact, features.typed_values, depth_max)
        value = encoder.convert(value)
    return dump(value, utf8=features.utf8_text)


def dump(value: Any, *, utf8: bool) -> bytes:
    """Return plain JSON. Text with a lone surrogate has no UTF-8, and is always escaped."""
    if utf8:
        try:
            return _dumps_utf8(value).encode()
        except UnicodeEncodeError:
            pass
    return _dumps(value).encode()


def encode_result(value: Any, where: str) -> bytes:
    """Return the result of a replicated method as JSON; Unstorable if it cannot be."""
    if type(value) in _SCALARS or not applying.features.fixed_limits:
        return encode(value, where, quiet=True)
    return encode(value, where, quiet=True, depth_max=VALUE_DEPTH_MAX)


def decode(data: bytes) -> Any:
    """Return the value that `encode` has converted to ``data``, however deep it is."""
    try:
        if TAG_BYTES not in data:
            return parse(data)
        decoder = _ORDERED if applying.version else _PLAIN
        if applying.transaction and data.find(EXACT_BYTES) >= 0:
            return decoder.parse_and_try(data.decode())
        return decoder.parse(data.decode())
    except RecursionError:
        return parse_without_stack(data, (_ORDERED if applying.version else _PLAIN).restore)


def decode_given(
    data: bytes, needs: set[Need], *, ordered: bool = False, tries: bool = False
) -> Any:
    """Decode a value of a command, which may be malformed; add to ``needs`` what it needs.

    Raises:
        ValueError: It is malformed, or has a type that the cluster version lacks.
    """
    try:
        decoder = _Decoder(ordered, needs)
        value = (decoder.parse_and_try if tries else decoder.parse)(data.decode())
    except (*classes.HOST_FAULTS, Unreadable):
        raise
    except Exception as error:  # The hash of a class may raise anything.
        raise ValueError(error) from None
    if needs and not applying.features.typed_values:
        raise ValueError(needs)
    return value


def text_of(value: Any) -> str | None:
    """Return the JSON by which to compare a value; None if it cannot be stored."""
    try:
        converted = _Encoder("", False, True, True, True, math.inf, tries=False).convert(value)
    except Unstorable:
        return None
    return _dumps(converted)


def parse_text(text: str) -> Any:
    return decode(text.encode())


def own_schema(form: classes.Form) -> Schema:
    """Return the schema of a class as this program has it."""
    if form.schema is None:
        text = partial(instances.tried, text_of)  # The program may never store such a value.
        outer, applying.version = applying.version, 0  # Its factories get no recorded defaults.
        try:
            with using(OUTSIDE), using_schemas({}):  # These would give sets another order.
                own = getattr(form.kind.__hash__, "__wrapped__", form.kind.__hash__)
                hashing = "" if own is None else "identity" if own is object.__hash__ else "value"
                with localcontext(standard_types.DECIMAL_CONTEXT):  # As in a method.
                    form.schema = Schema(
                        form.family, form.parts(text), 0, hashing, form.descriptors
                    )
        finally:
            applying.version = outer
    return form.schema


def parse(data: bytes) -> Any:
    """Return ``json.loads(data)``, in half the time unless there is white space around it."""
    try:
        text = data.decode()
        value, end = _parse_prefix(text)
    except ValueError:
        return json.loads(data)
    return value if end == len(text) else json.loads(data)


def is_tagged(data: bytes) -> bool:
    """Return whether `decode` may differ from a plain JSON parser on ``data``."""
    return data.find(TAG_BYTES) >= 0  # `in` first tries it as an integer, which costs more.


def is_storable(value: Any) -> bool:
    try:
        encode(value, "", quiet=True)
    except Unstorable:
        return False
    return True


def is_scalar(value: object) -> bool:
    """Return whether ``value`` is JSON and cannot be changed in place."""
    return type(value) in _SCALARS


def string_key(key: object, where: str) -> str:
    """Return the string that JSON makes of a dict's key."""
    if isinstance(key, str):
        return str.__str__(key)
    if key is None or isinstance(key, (int, float)):
        _warn(where, f"a key of type {type(key).__name__}", "str")
        return _dumps(key)
    raise Unstorable(f"{where} has a key of type {type(key).__name__}; its keys are strings")


def hashable(value: Any) -> Any:
    """Return a decoded key or set member with its lists as tuples again."""
    return tuple(map(hashable, value)) if type(value) is list else value


@lru_cache(1024)
def _warn(where: str, given: str, stored: str) -> None:
    log.warning("%s holds %s, which is stored as %s and read back as that", where, given, stored)


class _Encoder:
    """Converts one value to a form that the json module writes without loss."""

    __slots__ = (
        "_conversions",
        "_depth_max",
        "_exact",
        "_parents",
        "_quiet",
        "_string_keys",
        "_tries",
        "_typed",
        "_where",
    )

    def __init__(
        self,
        where: str,
        string_keys: bool,
        quiet: bool,
        exact: bool,
        typed: bool,
        depth_max: float,
        *,
        tries: bool = True,
    ) -> None:
        self._tries = tries  # Whether it checks that the hooks can read what they have written.
        self._where = where
        self._string_keys = string_keys
        self._quiet = quiet
        self._exact = exact
        self._typed = typed
        self._depth_max = depth_max
        self._parents: set[int] = set()
        self._conversions = 0  # Values so far that come back as another type.

    def convert(self, value: Any) -> Any:
        kind = type(value)
        if kind in _SCALARS:
            return value
        method: Callable[[Any], Any] | None = None
        if kind is not dict and kind is not list and self._typed:
            if standard := standard_types.BY_TYPE.get(kind):
                return {TAG: [standard.tag, standard.write(value)]}
            if kind in _SETS or kind in classes.BY_TYPE or kind is Unknown:
                method = self._exactly
        if method is None:
            if isinstance(value, ItemView):
                return self.convert(value.copy())
            if not isinstance(value, (dict, list, tuple)):
                return self._scalar(value)
            method = self._dict if isinstance(value, dict) else self._list
        parents = self._parents
        if id(value) in parents:
            raise Unstorable(f"{self._where} contains itself, which cannot be stored")
        if len(parents) >= self._depth_max:
            raise Unstorable(
                f"{self._where} is nested more than {VALUE_DEPTH_MAX} levels deep, which cannot be"
                " stored; keep its parts in a list or a raftd.ReplicatedDict"
            )
        parents.add(id(value))
        converted = method(value)
        parents.remove(id(value))
        return converted

    def _scalar(self, value: Any) -> Any:
        for base in (str, int, float):
            if isinstance(value, base):
                self._report_conversion(value, base)
                return value
        name, advice = type(value).__name__, remedy_for(value, typed=self._typed)
        raise Unstorable(
            f"{self._where} holds a value of type {name}, which cannot be stored; {advice}"
        )

    def _report_conversion(self, value: object, stored: type) -> None:
        self._conversions += 1
        if not self._quiet:
            _warn(self._where, f"a value of type {type(value).__name__}", stored.__name__)

    def _list(self, value: list[Any] | tuple[Any, ...]) -> Any:
        stored = tuple if self._exact and isinstance(value, tuple) else list
        if type(value) is not stored:
            self._report_conversion(value, stored)
        items = [item if type(item) in _SCALARS else self.convert(item) for item in value]
        return items if stored is list else {TAG: ["tuple", items]}

    def _dict(self, value: dict[Any, Any]) -> dict[str, Any]:
        kind = self._kind(value)
        if not all(type(key) is str for key in value):
            if self._string_keys:
                value = {string_key(key, self._where): item for key, item in value.items()}
            else:
                return self._pairs(kind, value)
        if kind != ["dict"] or TAG in value:
            return self._pairs(kind, value)
        return {k: v if type(v) in _SCALARS else self.convert(v) for k, v in value.items()}

    def _kind(self, value: dict[Any, Any]) -> list[str]:
        name = type(value).__name__
        if _DICTS.get(name) is type(value):
            return [name]
        if type(value) is defaultdict:
            made = set if value.default_factory is OrderedSet else value.default_factory
            factory = getattr(made, "__name__", "")
            if factory in _FACTORIES and _FACTORIES[factory] is made:
                return [name, factory]
            if self._typed and factory in _TYPED_FACTORIES and _TYPED_FACTORIES[factory] is made:
                return ["typed " + name, factory]
        self._report_conversion(value, dict)
        return ["dict"]

    def _pairs(self, kind: list[str], value: dict[Any, Any]) -> dict[str, Any]:
        return {TAG: [*kind, [[self._key(k), self.convert(v)] for k, v in value.items()]]}

    def _key(self, key: Any) -> Any:
        is_declared = self._typed and type(key) in classes.BY_TYPE
        if issubclass(type(key), tuple) and not is_declared:
            return list(map(self._key, key))
        conversions, converted = self._conversions, self.convert(key)
        if self._conversions != conversions and self._typed and type(converted) is dict:
            self._check_readable(key, {TAG: ["dict", [[converted, None]]]})
        return converted

    def _check_readable(self, value: Any, converted: Any) -> None:
        """Refuse a value whose hash or ``decode`` fails on the parts that have lost their type."""
        try:
            again = _Decoder(False, set()).parse(_dumps(converted))
            form = classes.BY_TYPE.get(type(value))
            if type(again) is Unknown and isinstance(form, classes.Hooks):
                # In an entry, a placeholder hides the failure of its hook.
                form.read(again._raftd_payload[1], converted.get(VERSION, 1))
        except classes.HOST_FAULTS:
            raise
        except Exception as error:
            raise Unstorable(
                f"{self._where} holds a value of type {type(value).__name__} that could not be read"
                f" back ({error}); declare all classes in it with raftd.storable"
            ) from None

    def _exactly(self, value: Any) -> dict[str, Any]:
        """Convert a set or a declared class. No earlier release has changed what is in them."""
        outer, conversions = (self._exact, self._string_keys), self._conversions
        self._exact, self._string_keys = True, False
        if type(value) in _SETS:
            tagged = {TAG: [type(value).__name__, [self.convert(item) for item in in_order(value)]]}
        elif type(value) is Unknown:
            name, data, *defaults = value._raftd_payload
            schema = applying.schemas.get(name)
            # Fields are no level of their own, as on the members that have the class.
            has_fields = schema is not None and schema.family in RECORDS and type(data) is dict
            data = self._dict(data) if has_fields else self.convert(data)
            payload = [name, data, *map(defaults_part, defaults)]
            tagged = {TAG: ["class", payload], **value._raftd_notes}
            if not self._tries:
                tagged.pop(EXACT, None)  # An instance would not get it either.
        else:
            tagged = self._instance(classes.BY_TYPE[type(value)], value)
        self._exact, self._string_keys = outer
        if self._conversions != conversions:
            self._check_readable(value, tagged)
        return tagged

    def _instance(self, form: classes.Form, value: Any) -> dict[str, Any]:
        schema = instances.schema_for_writing(form.name)
        name, data, notes = instances.write(form, value, schema, text_of, parse_text)
        if isinstance(form, classes.Record):
            fields = {key: self.convert(data[key]) for key in sorted(data)}
            if schema is not None:
                return {TAG: ["class", [name, fields]]}
            return self._unrecorded(form, data, fields, carried.carried_by(value))
        if VERSION in notes and not (applying.features.records_schemas or applying.compares_hooks):
            raise Unstorable(
                f"{self._where} holds a {name} that only version {notes[VERSION]} of its hooks can"
                " store, which needs cluster version 4"
            )
        if isinstance(form, classes.Enum) and data not in form.name_set:
            raise Unstorable(
                f"{self._where} holds a value that is not a member of {form.name}; to store those"
                " of _missing_, declare the class with encode= and decode="
            )
        conversions, converted = self._conversions, self.convert(data)
        if isinstance(form, classes.Hooks) and self._tries:
            features = applying.features
            if not features.keeps_hook_data and VERSION not in notes:
                data = instances.copy_of_data(data) if features.records_schemas else data
                converted = self._as_released(form, data, converted)
            elif conversions == self._conversions:  # Otherwise `_check_readable` follows.
                version = notes.get(VERSION, 1)
                # The call fails now, rather than every later one. The hook gets a copy.
                copy = form.read(_PLAIN.parse(_dumps(converted)), version)
                again = instances.written_again(form, copy, version, text_of)
                is_exact = again == _dumps(converted).replace(EXACT_BYTES.decode(), "")
                # In a nested call, the hooks may work only with the set-up of the outer method.
                if is_exact and features.in_entry and not applying.version:
                    notes = {**notes, EXACT: True}
        return {TAG: ["class", [name, converted]], **notes}

    def _unrecorded(
        self, form: classes.Record, data: Any, fields: dict[str, Any], kept: carried.Carried
    ) -> dict[str, Any]:
        """Convert an instance so that a reader need not know its defaults and carried fields."""
        defaults = {
            name: fields.pop(name)
            for name in list(fields)
            if name in form.defaults and _is_default(data[name], fields[name], form.defaults[name])
        }
        payload = [form.name, fields, *([defaults_part(_dumps(defaults))] if defaults else [])]
        foreign = kept.values and sorted(kept.values.keys() - form.name_set)
        if not foreign or applying.features.in_entry:
            return {TAG: ["class", payload]}
        values = {
            name: fields.pop(name) if name in fields else self.convert(kept.values[name])
            for name in foreign
        }
        for name in () if self._tries else kept.usual:  # In comparisons it is like a new one.
            if name not in data or data[name] is kept.values[name]:
                del values[name]
        return {TAG: ["class", payload], **({CARRIED: _dumps(values)} if values else {})}

    def _as_released(self, form: classes.Hooks, data: Any, whole: Any) -> Any:
        """Return what ``decode`` leaves of its argument, as 0.3.0 stores it, if it is readable."""
        form.read(data)
        left = self.convert(data)
        try:
            if left != whole:
                # The cause may be an inner ``encode`` that consumes its value, as by reading it.
                form.read(copy := _PLAIN.parse(text := _dumps(whole)))
                edited = has_class(text) and text_of(copy)
                if edited and edited == text_of(_PLAIN.parse(text)):
                    return whole
                if edited and edited != text_of(copy):  # Both hooks change their argument.
                    form.read(copy := _PLAIN.parse(text))
                    left = self.convert(copy)
                form.read(_PLAIN.parse(_dumps(left)))
        except classes.HOST_FAULTS:
            raise
        except Exception:
            return whole
        return left


def defaults_part(text: str) -> dict[str, Any]:
    """Return the fields with their default as one string, which a pattern can cut out."""
    return {TAG: ["defaults", text]}


def _is_default(value: Any, converted: Any, default: Any) -> bool:
    with suppress(Unstorable):
        other = _Encoder("", False, True, True, True, math.inf).convert(default)
        if other and converted != other and not (is_scalar(other) or applying.features.in_entry):
            # It may differ only in the defaults that its instances carry.
            return has_class(text := _dumps(other)) and text_of(value) == text
        # The text tells 1 from True, and 0.0 from -0.0.
        return bool(converted == other) and _dumps(converted) == _dumps(other)
    return False


class _Decoder:
    """Restores tagged values.

    Args:
        ordered: The value is for a replicated method.
        needs: If given, it receives what the value needs, and one that cannot be made is an error.
    """

    def __init__(self, ordered: bool, needs: set[Need] | None = None) -> None:
        self.parse = json.JSONDecoder(object_hook=self.restore).decode
        self._containers = _ORDERED_CONTAINERS if ordered else _CONTAINERS
        self._needs = needs

    def _value(self, text: str) -> Any:
        """Decode a value that the command does not bring, such as a recorded default."""
        return (_PLAIN if self._containers is _CONTAINERS else _ORDERED).parse(text)

    def parse_and_try(self, text: str) -> Any:
        """Decode a value, and try ``encode`` on those of its parts for which it has worked."""
        if not (applying.features.tries_encode and '"class"' in text):
            return self.parse(text)
        # Both passes meet the objects in the same order.
        originals = deque[dict[str, Any]]()

        def keep(found: dict[str, Any]) -> dict[str, Any]:
            originals.append(found)
            return found

        json.loads(text, object_hook=keep)
        return json.loads(text, object_hook=lambda found: self.restore(found, originals.popleft()))

    def restore(self, found: dict[str, Any], original: Any = None) -> Any:
        """Return the value of a JSON object; ``original`` is the same with its parts undecoded."""
        if TAG not in found:
            return found
        tag, *factory, payload = found[TAG]
        value: Any
        if tag == "typed defaultdict":
            made = self._containers.get(factory[0]) or _TYPED_FACTORIES[factory[0]]
            value = defaultdict(made, self._hashed(_items, payload))
        elif factory:
            return defaultdict(_FACTORIES[factory[0]], self._hashed(_items, payload))
        elif tag in _DICTS:
            return _DICTS[tag](self._hashed(_items, payload))
        elif tag == "class":
            value = self._instance(payload, found, original)
        elif tag == "defaults":
            value = str(payload)
        elif tag in self._containers:
            value = self._hashed(self._containers[tag], payload)
        else:
            value = standard_types.BY_TAG[tag].read(payload)
        if self._needs is not None:
            self._needs.add((tag,))
            zone = getattr(value, "tzinfo", None) if tag in ("datetime", "time") else None
            if isinstance(zone, standard_types.RecordedZone):
                self._needs.add(("zone", zone.key))
        return value

    def _hashed(self, container: Callable[[Any], Any], items: Any) -> Any:
        """Fill a set or a dict. A hash is the program's code, and may work on other members."""
        try:
            if applying.has_placeholders:
                return placeholders.fill(container, items)
            return tuple(items) if container is tuple else converting(container, items)
        except classes.HOST_FAULTS:
            raise
        except Exception as error:
            needs = self._needs or ()
            if names := sorted(name for name in [*classes.BY_NAME] if ("class", name) in needs):
                raise Unreadable(f"a hash of {' or '.join(names)} that works ({error})") from None
            raise

    def _instance(self, payload: list[Any], found: dict[str, Any], original: Any) -> Any:
        name, data, *rest = payload
        if type(payload) is not list or {type(name), *map(type, rest)} != {str}:
            raise ValueError("this is not an instance of a class")
        form, schema = classes.BY_NAME.get(name), applying.schemas.get(name)
        stored = Stored(name, data, instances.notes_in(found) if len(found) > 1 else {})
        if self._needs is not None:
            self._needs.add(("class", name))
            if len(found) > 1:
                self._needs.add(NEEDS_SCHEMAS)
            self._needs.update(("class", name, each) for each in instances.needs(form, stored))
        try:
            read = self.parse_and_try if original else self.parse
            defaults = read(rest[0]) if rest and (form or schema) else {}
            if schema is not None:
                if self._needs is not None and schema.family == OPEN_MODEL:
                    extras = {*map(str, data.get(classes.EXTRA, ()))} - {*data, *defaults}
                    self._needs.update(("class", name, classes.EXTRA, key) for key in extras)
                if CARRIED in found:  # No member needs the classes in it.
                    defaults |= self._value(found[CARRIED])
                    if self._needs is not None and not applying.features.in_entry:
                        self._needs |= _needs_of_carried(found[CARRIED].encode())
                if self._needs is None:
                    stored = instances.normalize(stored, defaults, schema, self._value)
                else:  # It is new if it lacks a field, since a stored one would carry that.
                    new = partial(instances.new_value, parse=self._value)
                    stored = instances.normalize(stored, defaults, schema.for_new_instances, new)
                    if schema.family == FLAG:
                        self._needs.update(
                            instances.needs_of_flag(stored, schema, has_names=NAMES in found)
                        )
                payload = [name, stored.data]
            elif form is not None and rest:
                data = {key: defaults[key] for key in form.names if key in defaults} | data
                stored = stored._replace(data=data)
            # A hook would make another value of a placeholder than other members get.
            is_hooked = schema is not None and isinstance(form, classes.Hooks)
            if form is not None and not (is_hooked and placeholders.find(data) is not None):
                if original and isinstance(form, classes.Hooks):
                    self._try_encode(form, original)
                instance = self._read(form, stored, schema)
                if schema is None and CARRIED in found and applying.compares_hooks:
                    carried.carry(instance, carried.Carried(self._value(found[CARRIED]), {}))
                return instance
        except RecursionError, MemoryError:
            raise
        except instances.EncodeFailed as error:
            if self._needs is not None:  # A placeholder would be stored without its `EXACT`.
                raise Unreadable(error) from None
        except Exception as error:
            # In stored data the class has changed, which must not keep a node from starting.
            if self._needs is not None and not (form and form.is_enum):
                if not isinstance(form, classes.Hooks) or isinstance(error, ImportError):
                    raise
                if not (applying.features.in_entry and applying.features.records_schemas):
                    raise Unreadable(f"a decode= of {name} that can read it ({error!r})") from None
            elif isinstance(error, instances.Damaged):
                return Unknown(payload, stored.notes, str(error))
        applying.has_placeholders = True
        return Unknown(payload, stored.notes, "", schema and placeholders.compared(*stored, schema))

    def _try_encode(self, form: classes.Hooks, original: dict[str, Any]) -> None:
        # The proposing node has tried an argument, and a call each value with this note.
        is_proven = self._needs is not None or EXACT in original
        # A schema may be recorded between the proposal and its entry.
        if is_proven and (form.name in applying.schemas or not applying.features.in_entry):
            trial = form, _dumps(original[TAG][-1][1]), original.get(VERSION, 1), _PLAIN.parse
            if applying.transaction and applying.transaction.postponed:
                applying.transaction.postponed.trials.append(trial)
            else:
                instances.try_encode(*trial)

    def _read(self, form: classes.Form, stored: Stored, schema: Schema | None) -> Any:
        # With a schema, a new field among the data would count as stored, and be written again.
        for key, default in form.defaults.items() if schema is None else ():
            if type(default) in _SETS and key not in stored.data:
                ordered = self._containers[type(default).__name__](default)
                stored = stored._replace(data={**stored.data, key: ordered})
        return instances.read(form, stored, schema, text_of, self._value)


def _needs_of_carried(data: bytes) -> set[Need]:
    """Return the needs for unnamed bits, and for fields that a member could take for attributes."""
    needs: set[Need] = set()
    if CLASS_BYTES in data:
        with suppress(ValueError, ImportError):  # A carried value need not be readable.
            decode_given(data, needs)
    return {
        need
        for need in needs
        if len(need) == 3 and (schema := applying.schemas.get(need[1]))
        if need[0] == "bits" or (schema.family in RECORDS and need[2] not in schema.parts)
    }


def _items(pairs: list[Any]) -> dict[Any, Any]:
    return {hashable(key): value for key, value in pairs}


_PLAIN: Final = _Decoder(ordered=False)
_ORDERED: Final = _Decoder(ordered=True)
