"""Decides whether this member's classes can serve the stored data, before it does."""

import json
import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from decimal import localcontext
from functools import cache, lru_cache
from itertools import chain, islice
from typing import Any, Final

from raftd.objects.apply.common_defaults import CommonDefaults
from raftd.objects.apply.former_defaults import FormerDefaults
from raftd.objects.apply.inspection import (
    Inspection,
    decoded,
    defaults_of,
    instances_in,
    parts_in,
    walk,
    warn_of_hooks,
    without_objects,
)
from raftd.objects.apply.recording import OBJECT_PREFIX, if_slow, own_schemas, stored_schemas
from raftd.objects.apply.samples import load_sample
from raftd.objects.apply.succession import Succession
from raftd.objects.format import classes, placeholders, schemas
from raftd.objects.format.calls import join
from raftd.objects.format.codec import TAG, Need, decode, encode, parse, parse_text, text_of
from raftd.objects.format.encoded import complete, defaults_in, fields_in, row_filter
from raftd.objects.format.features import (
    SCHEMAS_VERSION,
    applying,
    features_at,
    using,
    using_schemas,
)
from raftd.objects.format.instances import Stored, normalize, tried, unnamed_bits
from raftd.objects.format.keys import corrected_key
from raftd.objects.format.namespaces import members_of
from raftd.objects.format.notes import EXACT, VERSION
from raftd.objects.format.schemas import Schema
from raftd.objects.format.standard_types import DECIMAL_CONTEXT
from raftd.objects.format.tables import STAMP, Table, sets_in
from raftd.objects.state.base import layout
from raftd.objects.state.shapes import SHAPES, own_shape
from raftd.objects.state.state import State
from raftd.state_machine.interface import CannotApply, Reader

_SAMPLES: Final = 10
"""Stored values on which the hooks of a class are tried."""

_STEP_VALUES: Final = 50

_HASHED: Final = re.compile(r'\{"\$raftd":\["[\w ]*(set|[dD]ict|Counter)"')
"""The start of a set, or of a dict whose keys need not be strings."""


def obstacle(
    state: State, recorded: Mapping[str, Schema], tables: Mapping[str, Table], reader: Reader
) -> str:
    """Return why this program must not serve these tables, and what to do; empty if it may."""
    return next(filter(None, _Admission(state, recorded, tables, reader).obstacles()), "")


def try_new_hooks(state: State, tables: Mapping[str, Table], reader: Reader) -> Iterator[str]:
    """Try new versions of hooks in short steps; after each, yield an obstacle or an empty text."""
    for form in list(classes.BY_NAME.values()):
        if isinstance(form, classes.Hooks) and len(form.versions) > 1:
            yield from _Admission(state, stored_schemas(tables), tables, reader).try_version(form)


def require_parts(needs: frozenset[Need]) -> None:
    """Stop at an argument with a member of an enum, or a version of hooks, that this program lacks.

    `obstacle` sees only the saved state, and after a crash the value may be in the log alone.

    Raises:
        CannotApply: It lacks one.
    """
    for _, name, part in sorted(need for need in needs if len(need) == 3 and need[0] == "class"):
        form, schema = classes.BY_NAME.get(name), applying.schemas.get(name)
        if schema is None or schema.family in schemas.RECORDS:
            continue
        # Members that have the hooks may store the value in a lower version than it was sent in.
        is_lacking = schema.family == schemas.HOOKS if form is None else part not in form.name_set
        if is_lacking and (part in schema.parts or part in schema.aliases):
            raise CannotApply(f"an argument needs {name}.{part}, which this program lacks")
    for _, name, _, key in sorted(need for need in needs if len(need) == 4):
        form = classes.BY_NAME.get(name)
        if form is not None and form.stored_name(key) in form.name_set:
            raise CannotApply(f"an argument with an extra needs {name} without the field {key}")


class _Admission(Inspection):
    def obstacles(self) -> Iterator[str]:
        for path, instance in {**self._state.prototypes, "": self._state.objects[""]}.items():
            for name in sorted(layout(type(instance)).local):
                if name in self._tables.get(path, Table()).rows:
                    yield (
                        f"{join(path, name)} is named in local=, but the cluster has stored it;"
                        " give the attribute of this process another name"
                    )
        declared = classes.BY_NAME.copy()  # First, since another thread may be declaring more.
        own = own_schemas(self._state, self._recorded)
        defaults = FormerDefaults(self._state, self._recorded, self._tables, self._reader)
        yield defaults.cycle(own)  # First, since the other checks decode values.
        common = CommonDefaults(own, self._recorded)
        for name, schema in self._recorded.items():
            if name not in own and name in declared:
                yield (
                    f"{name} has {len(declared[name].names)} members or fields, and a class"
                    f" whose schema is recorded may have {schemas.PARTS_MAX}; put the further ones"
                    " into another class"
                )
            if name not in own:
                yield self._renamed_class(name, schema)
                yield from defaults.missing_class(name, own)
                continue
            table = self._tables.get(name.removeprefix(OBJECT_PREFIX), Table())
            yield schemas.conflict(name, schema, own[name], table.rows)
            yield from self._returning(name, schema, own[name])
            for key, part in schema.parts.items():
                default = own[name].parts.get(key, part).default
                if default and part.default and not common.is_unchanged(default, part.default):
                    yield self._default_in_new_value(name, key, default)
                if key not in own[name].parts and not part.is_retired:
                    yield self._missing_part(name, schema, key)
            if schema.family == schemas.ENUM:
                yield self._merged_keys(name, schema, own[name])
            if schema.family == schemas.FLAG:
                yield self._named_bit(name, schema, own[name])
                yield self._freed_bit(name, schema, own[name])
            yield from self._changed_aliases(name, schema, own[name])
            if isinstance(form := classes.BY_NAME.get(name), classes.Hooks):
                yield without_objects(self._changed_hooks, form)
            for key, error in form.failures.items() if form else ():
                if key not in schema.parts:
                    yield (
                        f"the factory of the new field {name}.{key} raises {error}, so older values"
                        " would have no default; set up all that it needs before start(), or give"
                        " the field a constant default"
                    )
            for key, part in own[name].parts.items() if schema.hashing else ():
                if key not in schema.parts and part.default and part.default[0] in "[{":
                    yield self._broken_hash(name, key)
                if key not in schema.parts and part.is_compared and part.is_hashed:
                    yield self._unhashable_value(name, key)
            for key in own[name].parts if schema.family == schemas.OPEN_MODEL else ():
                if key not in schema.parts or key in schema.unchecked:
                    yield self._hidden_extra(name, key)
            if isinstance(form, classes.Record) and schema.family == schemas.DATACLASS:
                yield from self._name_clashes(form, schema, own[name])
        # Last, since the removal of a member that is still in use has better advice.
        yield from defaults.failures({name: own[name] for name in declared.keys() & own.keys()})
        for name, schema in self._recorded.items():
            if name in own and schema.family in schemas.RECORDS:
                yield self._changed_key(name, common.schema(name))

    def _changed_key(self, name: str, own: Schema) -> str:
        """Look for an item of a set that stores the name of a new field, and gets another key."""
        schema = self._recorded[name]
        if not (new := own.parts.keys() - schema.parts.keys()):
            return ""
        tests = [row_filter(name, f'"{field}":') for field in new]
        moved = Succession({name: schema}, [{name: own}]).successor(name, [own])
        later = {**self._recorded, name: moved or schema}

        def trial(path: str, key: str, row: bytes) -> str:
            stored = new.intersection(chain(*fields_in(row[STAMP.size :], name)))
            for recorded in (self._recorded, later) if stored else ():
                with using_schemas(recorded):
                    if tried(corrected_key, key, row) not in (key, None):
                        fields = " and ".join(f"{name}.{field}" for field in sorted(stored))
                        return (
                            f"an item of {path} already stores {fields}, as an attribute or a"
                            " former field, so lookups would miss it with the new field; give the"
                            " field another name, or first remove those items"
                        )
            return ""

        found = (
            without_objects(trial, path, key, row)
            for path in sets_in(self._tables, self._state.objects[""]._raftd_marker)
            for key, row in self._tables[path].rows.items()
            if any(may_have(row) for may_have in tests)
        )
        return next(filter(None, found), "")

    def _returning(self, name: str, schema: Schema, own: Schema) -> Iterator[str]:
        """Check a class or a field that no member has had for a while; its values have stayed."""
        retired = [key for key, part in schema.parts.items() if part.is_retired]
        is_whole, has_fields = schema.is_retired, schema.family in schemas.RECORDS
        new = [key for key in own.parts if key not in schema.parts]
        gone = [key for key in retired if key not in own.parts]
        if is_whole and has_fields:
            # Its fields are not read: an unchanged program may import a class only at times.
            if gone and new and any(self._instances(name)):
                yield schemas.undeclared_rename(name, gone[0], new[0])
        elif is_whole:
            yield from (self._missing_part(name, schema, key) for key in gone)
        if has_fields:
            # A new one may have been removed before the first schema.
            for key in new if is_whole else sorted(schema.unchecked) + new:
                if key in own.parts:
                    yield without_objects(self._unreadable_field, name, schema, key)

    def _unreadable_field(self, name: str, schema: Schema, key: str) -> str:
        """Look for a former value at which a method would stop this member."""
        part = schema.parts.get(key, schemas.Part())
        places = dict.fromkeys((part.default, part.unvalidated), "its recorded default")
        for where, row, _ in self._rows(name, "" if key in schema.parts else f'"{key}":'):
            for fields in fields_in(row, name):
                text = json.dumps(fields[key]) if key in fields else part.first
                if schemas.has_class(text):
                    places.setdefault(text, f"a value in {where}")
        for text, where in places.items():
            if text and (found := placeholders.find(tried(parse_text, text))) is not None:
                field = classes.BY_NAME[name].own_name(key)
                return (
                    f"an earlier release had the field {name}.{key}, and this program cannot read"
                    f" the {found._raftd_payload[0]} in {where}; declare that class as it was, or"
                    f" store the field anew with raftd.storable(renamed={{{field!r}: '{key}2'}})"
                )
        return ""

    def _merged_keys(self, name: str, schema: Schema, own: Schema) -> str:
        """Look for a member whose other value makes it equal to a plain key beside it."""
        changed = {
            k for k, part in own.parts.items() if schema.parts.get(k, part).first != part.first
        }
        for where, text, _ in self._rows(name) if changed else ():
            for found in _hashed_in(text):
                members = {one.data for one, is_key in walk(found, name, False) if is_key} & changed
                if members and len(parse_text(json.dumps(found))) < len(found[TAG][-1]):
                    return (
                        f"with the new value of {name}.{' or '.join(sorted(members))}, two keys or"
                        f" items of a set in {where} would become one; give it its earlier value,"
                        " and first remove one of them"
                    )
        return ""

    def _named_bit(self, name: str, schema: Schema, own: Schema) -> str:
        """Look for a stored bit without a name, which only this member would store under one."""
        bits = {key: part.bit for key, part in schema.parts.items() if key not in schema.unchecked}
        changed = [key for key, part in own.parts.items() if bits.get(key) != part.first]

        def taken(stored: Stored) -> list[str]:
            unnamed = unnamed_bits(normalize(stored, {}, schema, json.loads))
            return [key for key in changed if int(own.parts[key].first or 0) & unnamed]

        def refusal(keys: list[str], holder: str, advice: str) -> str:
            return (
                f"{name}.{' or '.join(keys)} now has a bit that {holder} has without a name, as"
                " from ALL = 0xFF, so members would store it differently; use a bit that no value"
                f" has, or {advice}"
            )

        @cache
        def is_needed(key: str) -> bool:
            """A flag that values have by name must be able to return."""
            is_same = key in schema.parts and schema.parts[key].bit == own.parts[key].first
            return is_same and bool(self._holder_of(name, schema, key))

        # Calls store a former default again once its field is removed, and any class may return.
        for field, text in self._recorded_defaults if changed else ():
            for stored in tried(list, instances_in(name, text)) or ():
                if keys := [key for key in taken(stored) if not is_needed(key)]:
                    other = "a class of another name; former defaults count too"
                    return refusal(keys, f"the default of {field}", other)
        for where, stored, _ in self._instances(name) if changed else ():
            if keys := taken(stored):
                clear = "first clear that bit in those values (if this node is new, remove it)"
                return refusal(keys, f"a value in {where}", clear)
        return ""

    def _freed_bit(self, name: str, schema: Schema, own: Schema) -> str:
        """Look for a new default with an unnamed bit that the other members still name.

        It may be recorded from this member alone, and would stay after a rollback.
        """
        freed = {
            key: int(part.bit or 0)
            for key, part in schema.parts.items()
            if not part.is_retired and own.parts.get(key, schemas.Part()).first != part.bit
        }
        declared = own_schemas(self._state, self._state.declared) if freed else {}
        for field, text in sorted({*defaults_of(declared)} - {*self._recorded_defaults}):
            for stored in tried(list, instances_in(name, text)) or ():
                unnamed = unnamed_bits(normalize(stored, {}, schema, json.loads))
                if key := next((key for key, bit in freed.items() if bit & unnamed), ""):
                    return (
                        f"the new default of {field} has the former bit of {name}.{key} without a"
                        f" name, as from ALL = 0xFF; run the change of {name} on all members first,"
                        " with a default that lacks this bit"
                    )
        return ""

    def _changed_aliases(self, name: str, schema: Schema, own: Schema) -> Iterator[str]:
        if schema.family not in schemas.RECORDS:
            # A row from before the schema may have a name that had become an alias by then.
            for alias in sorted(schema.aliases - own.aliases - own.parts.keys()):
                yield self._missing_part(name, schema, alias)
            return
        fields = {*schema.parts, *own.parts}
        for key in sorted(own.aliases - schema.aliases):
            for where, stored, _ in self._instances(name, f'"{key}":'):
                is_extra = key in stored.data.get(classes.EXTRA, ())
                is_attribute = schema.family == schemas.DATACLASS and key not in fields
                if is_extra or (is_attribute and key in stored.data):
                    what = "extra" if is_extra else "attribute"
                    yield (
                        f"the renamed field {name}.{key} would hide the {what} of that name in"
                        f" {where}; give the field another name, or first remove those {what}s"
                    )

    def _name_clashes(self, form: classes.Record, schema: Schema, own: Schema) -> Iterator[str]:
        """Check the names that a dataclass has turned from fields into attributes, or back."""
        members = members_of(form.kind)
        for key in sorted(schema.parts.keys() - own.parts.keys()) if form.keeps_attributes else ():
            if key not in members or form.stored_name(key) != key:
                continue
            default = schema.parts[key].default or "null"
            if not hasattr(members[key], "__set__") and text_of(members[key]) != default:
                yield (
                    f"values of {form.name} carry the removed field {key}, which would hide"
                    f" {form.name}.{key}; give that another name, or make it a property"
                )
        for key in sorted(own.parts.keys() - schema.parts.keys()):
            # This member would leave the default out, while the others store their attribute.
            is_default = _test_for(own.parts[key].default)
            for where, stored, _ in self._instances(form.name, f'"{key}":'):
                if key in stored.data and is_default(stored.data[key]):
                    yield (
                        f"the new field {form.name}.{key} is already an attribute in {where}, so"
                        " members would store it differently; give the field another name, or a"
                        " default that the attribute never has"
                    )

    def _default_in_new_value(self, name: str, key: str, default: str) -> str:
        """Look for a changed default in new fields, and in the new attributes of nested objects.

        A method would make their values with the recorded one, and other members could not follow.
        """
        value = json.loads(default)
        for where, text in self._new_values():
            found = walk(json.loads(text), name, False)
            if any(one.data.get(key, value) == value for one, _ in found):
                return (
                    f"{where} is new, and begins with the changed default of {name}.{key}; run one"
                    " change on all members before the other, or give the field another value there"
                )
        return ""

    def _new_values(self) -> Iterator[tuple[str, str]]:
        """Yield the name and initial JSON of those fields and attributes."""
        for name, own in own_schemas(self._state, self._recorded).items():
            recorded = self._recorded.get(name, own).parts
            for key, part in sorted(own.parts.items()):
                # A field that returns counts as new, unless its default is a constant.
                if key not in recorded or (recorded[key].is_retired and not part.is_implied):
                    yield f"{name}.{key}", part.default or "null"
        known = self._tables.get(SHAPES, Table()).rows
        for path, table in (self._state.initial or {}).items():
            new = [each for each in table.rows if join(path, each) not in known]
            for attribute in new if path in known and path in self._state.prototypes else ():
                with using_schemas({}):  # Like defaults: items would get fields that it lacks.
                    shape = list(own_shape(self._state, path, attribute))
                for _, row, items in shape:
                    yield join(path, attribute), items or ("null" if row[0] == "@" else row)

    def _hidden_extra(self, name: str, key: str) -> str:
        for where, stored, _ in self._instances(name, classes.EXTRA):
            if key in stored.data.get(classes.EXTRA, ()):
                return (
                    f"the new field {name}.{key} would hide the extra of that name in {where};"
                    " give the field another name, or first remove those extras"
                )
        return ""

    def _broken_hash(self, name: str, key: str) -> str:
        """Try stored sets and keys with a new field whose default may have no hash."""
        rows = (
            (where, text)
            for where, text, _ in self._rows(name)
            if any(is_key for _, is_key in walk(parse(text), name, False))
        )
        for where, text in islice(rows, _SAMPLES):
            try:
                decode(text)
            except TypeError as error:
                return (
                    f"with the new field {name}.{key}, a set or a key in {where} cannot be read"
                    f" ({error}); use a tuple or a frozenset, or give the field hash=False"
                )
        return ""

    def _unhashable_value(self, name: str, key: str) -> str:
        """Try the plain sets and keys that already store the name of a new field."""

        def trial(where: str, text: bytes) -> str:
            if tried(decode, text) is not None:
                return ""
            return (
                f"a set or a key in {where} already stores {name}.{key}, as an attribute or a"
                " former field, and cannot be read with the new field; give the field hash=False or"
                " another name, or first remove those values"
            )

        found = (
            without_objects(trial, where, text)
            for where, text, _ in self._rows(name, f'"{key}":')
            if any(is_key for _, is_key in walk(parse(text), name, False))
            if any(key in one for one in fields_in(text, name))
        )
        return next(filter(None, found), "")

    def _renamed_class(self, name: str, schema: Schema) -> str:
        if (schema.is_retired and not schema.is_returning) or schema.family == schemas.OBJECT:
            return ""
        in_use = {key for key, part in schema.parts.items() if not part.is_retired}
        present = {key for key, each in self._recorded.items() if not each.is_retired}
        own = own_schemas(self._state, self._state.declared - present)
        new = [k for k in own if own[k].family != schemas.OBJECT]
        alike = [k for k in new if (own[k].family, {*own[k].parts}) == (schema.family, in_use)]
        # Not by likeness: the members of one cluster may declare different classes for good.
        replacing = (key for key, each in self._recorded.items() if each.is_replacement)
        new += sorted(self._state.declared.intersection(replacing))
        # It may have changed as well, and the first method to use a value would stop all members.
        if alike or (new and any(self._instances(name))):
            return (
                f"the class {name} is gone and {(alike or new)[0]} is new; if that is a rename,"
                f" declare it with raftd.storable(name={name!r}), otherwise declare {name} again,"
                " and remove it in a later release, once no stored value has it"
            )
        return ""

    def _missing_part(self, name: str, schema: Schema, key: str) -> str:
        part = schema.parts.get(key, schemas.Part())
        if schema.family == schemas.OBJECT:
            return ""
        if schema.family not in schemas.RECORDS:
            if where := self._holder_of(name, schema, key):
                return (
                    f"{name} lacks {key}, which a value in {where} has; declare it again, and"
                    " change those values before you remove it"
                )
            return ""
        if part.is_compared and not part.is_added:  # Code from before an added one may return.
            is_default = _test_for(part.default)
            for where, stored, is_key in self._instances(name):
                if is_key and key in stored.data and not is_default(stored.data[key]):
                    return (
                        f"{name} lacks the field {key}, by which {where} tells its items or keys"
                        " apart; keep the field, or first give them its default"
                    )
        return ""

    def _holder_of(self, name: str, schema: Schema, key: str) -> str:
        """Return an attribute or a default that needs this member or version of a class."""

        def has_it(stored: Stored) -> bool:
            return key in parts_in(stored, schema)

        if where := next((at for at, one, _ in self._instances(name) if has_it(one)), ""):
            return where
        for owner, record in self._recorded.items():
            for field, part in record.parts.items() if record.family in schemas.RECORDS else ():
                found = instances_in(name, part.default, part.unvalidated)
                if not part.is_retired and any(map(has_it, found)):
                    return f"the default of {owner}.{field}"
        return ""

    def _samples(self, form: classes.Hooks) -> Iterator[tuple[str, bytes, int]]:
        """Yield values that the hooks have once reproduced: their place, data and version."""
        exact = (each for each in self._instances(form.name, EXACT) if EXACT in each[1].notes)
        for where, stored, _ in islice(exact, _SAMPLES):
            yield f"in {where}", json.dumps(stored.data).encode(), stored.notes.get(VERSION, 1)
        for version in range(1, len(form.versions) + 1):
            if (data := load_sample(self._reader, form.name, version)) is not None:
                yield "(the value that a call has taken or stored last)", data, version

    def _changed_hooks(self, form: classes.Hooks) -> str:
        # As in an entry, where an instance that ``encode`` makes gets the fields that it lacks.
        with using(features_at(SCHEMAS_VERSION)), if_slow(warn_of_hooks, form.name):
            for where, data, version in self._samples(form):
                with localcontext(DECIMAL_CONTEXT):
                    why = _reproduce(form, data, version, where)
                # Arguments and initial items were tried in the decimal context of the program.
                if why and _reproduce(form, data, version, where):
                    return why
        return ""

    def try_version(self, form: classes.Hooks) -> Iterator[str]:
        """Try a new version on all values; each call stores the attributes of its object again."""
        schema = self._recorded.get(form.name)
        if schema and form.names[-1] in schema.parts.keys() - schema.unchecked:
            return
        # A row without an instance counts too, since searching it takes time.
        in_rows = (
            (_store_again, at, one)
            for at, row, _ in self._rows(form.name)
            for one in [each for each, _ in walk(parse(row), form.name, False)] or (None,)
        )
        in_defaults = ((_moved_default, *each) for each in self._in_defaults(form.name))
        found, features = chain(in_rows, in_defaults), features_at(SCHEMAS_VERSION)
        while step := list(islice(found, _STEP_VALUES)):
            with using(features), using_schemas(self._recorded), localcontext(DECIMAL_CONTEXT):
                trials = (without_objects(trial, form, one, at) for trial, at, one in step if one)
                why = next(filter(None, trials), "")
            yield why

    def _in_defaults(self, name: str) -> Iterator[tuple[str, Stored]]:
        """Yield the instances in the defaults that calls store, also those of removed fields."""
        for owner, schema in self._recorded.items():
            is_declared = isinstance(classes.BY_NAME.get(owner), classes.Record)
            for key, part in schema.parts.items() if is_declared else ():
                first = part.first if part.is_retired else None  # `_rows` fills in the others.
                found = tried(list, instances_in(name, part.default, part.unvalidated, first))
                yield from ((f"{owner}.{key}", one) for one in found or ())


def classes_within_keys(row: bytes) -> set[tuple[str, str]]:
    """Pair the class of each instance in a plain set or a key with the classes inside it."""
    data = parse(complete(row))  # A hash also gets the fields that have their default.
    keys = (one for one, is_key in walk(data, None, False) if is_key)
    pairs = {(key.name, inner.name) for key in keys for inner, _ in walk(key.data, None, False)}
    # Members decode the default of a field that is not recorded yet, before they drop it.
    return pairs.union(*map(classes_within_keys, defaults_in(row)))


def _hashed_in(row: bytes) -> Iterator[Any]:
    """Yield those sets and dicts of a row whose keys may be instances, as parsed JSON."""
    text, read = row.decode(), json.JSONDecoder().raw_decode
    return (read(text, found.start())[0] for found in _HASHED.finditer(text))


def _test_for(default: str | None) -> Callable[[Any], bool]:
    """Return a test for a default in stored JSON, where an instance has another form."""
    text = default or "null"
    plain, rewritten = json.loads(text), lru_cache(lambda each: text_of(parse_text(each)))
    return lambda data: (
        data == plain or (TAG in text and rewritten(json.dumps(data)) == rewritten(text))
    )


def _reproduce(form: classes.Hooks, data: bytes, version: int, where: str) -> str:
    """Return why the hooks no longer give the data that they have read; else empty."""
    advice = (
        "make them store the former data, without any new attribute, and declare the new ones after"
        f" them with raftd.storable(version={len(form.versions) + 1})"
    )
    try:
        before = text_of(decode(data))  # It runs the hooks of inner values.
        again = text_of(form.write(form.read(decode(data), version), version))
    except classes.HOST_FAULTS:
        raise
    except Exception as error:
        return (
            f"encode= or decode= of {form.name} raises {error!r:.200} on {data.decode():.200}"
            f" {where}; set up all that they need before start(); if they have changed, {advice}"
        )
    # Unchanged hooks may write the items of a set, which each process orders differently.
    if Counter(again) != Counter(before):
        return (
            f"encode= and decode= of {form.name} have changed: they turn {before:.200}"
            f" {where} into {again or 'no value':.200}; {advice}"
        )
    return ""


def _moved_default(form: classes.Hooks, stored: Stored, field: str) -> str:
    """Return why calls would store a default in another version; errors are checked apart."""
    again = tried(lambda: parse(encode(decoded(stored), field, quiet=True)))
    version = stored.notes.get(VERSION, 1)
    if isinstance(again, dict) and (other := again.get(VERSION, 1)) != version:
        return (
            f"{form.name} would move {json.dumps(stored.data):.200} in a recorded default of"
            f" {field} from version {version} to {other}, unlike the other members; let the"
            f" decode= of version {version} make it without a random or rounded part, and the new"
            " encode= keep all of it"
        )
    return ""


def _store_again(form: classes.Hooks, stored: Stored, where: str) -> str:
    """Return why a call could not read a value and store it in the same version; else empty."""
    name, data, notes = stored
    shown, version = f"{json.dumps(data):.200} in {where}", notes.get(VERSION, 1)
    value = decoded(stored)
    if type(value) is placeholders.Unknown and placeholders.find(value) is value:
        return (
            f"version {version} of {name} cannot read {shown}; make its decode= and the"
            " constructor handle that value, or first change the value"
        )
    try:
        again = parse(encode(value, "its result", quiet=True))
    except classes.HOST_FAULTS:
        raise
    except Exception as error:
        return (
            f"{form.names[-1]} of {name} cannot store {shown} ({error!r}); make its encode="
            " handle that value, or first change the value"
        )
    if isinstance(again, dict) and (other := again.get(VERSION, 1)) != version:
        return (
            f"{name} would move {shown} from version {version} to {other}, unlike the other members"
            "; look for a random or rounded part, or one that the new encode= drops, or first"
            " change the value"
        )
    return ""
