"""Converts between instances of declared classes and what is stored for them.

The recorded schema decides which fields are written, and what a missing one means. A class that has
none, as below cluster version 4, is written as this member has it.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import DecimalException, localcontext
from functools import reduce
from itertools import chain, repeat
from operator import or_
from typing import Any, Final, NamedTuple

from raftd.objects.format import carried, classes
from raftd.objects.format.features import (
    ProbeRefused,
    applying,
    probing_defaults,
    run_factory,
    using_schemas,
)
from raftd.objects.format.namespaces import has_cached_property
from raftd.objects.format.notes import EXACT, NAMES, VERSION
from raftd.objects.format.placeholders import Unknown, meaning
from raftd.objects.format.schemas import FLAG, RECORDS, Schema, for_new_instances, has_class

Text = Callable[[Any], str | None]
"""Returns the JSON text of a value; None if it cannot be stored."""
Parse = Callable[[str], Any]
"""Returns the value of JSON text."""

_LISTING_RETRIES: Final = 20
"""Another thread may change a container after ``__reduce_ex__`` has made an iterator of it."""


class Stored(NamedTuple):
    """An instance apart from its class. The values in ``data`` are not converted yet."""

    name: str
    data: Any
    notes: dict[str, Any]


def notes_in(tagged: dict[str, Any]) -> dict[str, Any]:
    """Return the notes beside the tag of an instance; ValueError if they are malformed."""
    notes: dict[str, Any] = {key: tagged[key] for key in (NAMES, VERSION, EXACT) if key in tagged}
    flags, version = notes.get(NAMES, []), notes.get(VERSION, 2)
    if not (type(flags) is list and {str, int} >= set(map(type, flags))):
        raise ValueError(flags)
    if type(version) is not int or version < 2 or notes.get(EXACT, True) is not True:
        raise ValueError(notes)
    return notes


def needs(form: classes.Form | None, stored: Stored) -> Iterable[str]:
    """Return the parts of a class that a member must have to read a value without loss."""
    if NAMES in stored.notes:
        return [flag for flag in stored.notes[NAMES] if type(flag) is str]
    if VERSION in stored.notes:
        return [classes.version_name(stored.notes[VERSION])]
    return () if form is None else map(str, form.needs(stored.data))


def needs_of_flag(
    normalized: Stored, schema: Schema, *, has_names: bool
) -> Iterable[tuple[str, str, str]]:
    """Yield what members need for a flag.

    A client of 0.3.0 sends only a number, which gets the names that its bits first had. If a member
    has other names for them, so may that client.
    """
    flags, bits = needs(None, normalized), unnamed_bits(normalized)
    yield from (("class", normalized.name, flag) for flag in flags)
    if bits:
        yield "bits", normalized.name, str(bits)
    for flag, part in () if has_names else schema.parts.items():
        # The log would have a present bit without its name, so a replay could give another flag.
        if flag in flags or (int(part.renumbered or 0) & bits and not part.is_retired):
            yield "bit of", normalized.name, f"{flag} = {part.first}"


def unnamed_bits(normalized: Stored) -> int:
    """Return the bits of a flag that its writer had no name for; members may have one."""
    return reduce(or_, (flag for flag in normalized.notes[NAMES] if type(flag) is int), 0)


def schema_for_writing(name: str) -> Schema | None:
    """Return the recorded schema; None outside an entry, where a caller says all that it knows."""
    return applying.schemas.get(name) if applying.features.in_entry else None


def write(
    form: classes.Form, value: Any, schema: Schema | None, text: Text, parse: Parse
) -> Stored:
    """Take an instance apart."""
    if isinstance(form, classes.Hooks):
        version = _lowest_version(form, value, text, parse)
        return Stored(
            form.name, form.write(value, version), {VERSION: version} if version > 1 else {}
        )
    data = form.write(value)
    if isinstance(form, classes.Flag):
        flags = form.split(data)
        if schema is not None:
            data = sum({_bit(flag, schema) or form.number([flag]) for flag in flags})
        is_named = schema is not None or not applying.features.in_entry
        return Stored(form.name, data, {NAMES: flags} if is_named else {})
    if schema is not None and isinstance(form, classes.Record):
        data = _recorded_fields(form, data, carried.carried_by(value), schema, text, parse)
    elif applying.writes_answer and isinstance(form, classes.Record):
        schema = applying.schemas.get(form.name)
        if schema is not None:
            _drop_new_defaults(form, data, carried.carried_by(value), schema, text, parse)
    return Stored(form.name, data, {})


def _lowest_version(form: classes.Hooks, value: Any, text: Text, parse: Parse) -> int:
    """Return the first version that loses nothing, so that members without the later ones agree."""
    newest = len(form.versions)
    if newest == 1 or (applying.compares_hooks and applying.chosen_hooks is None):
        return newest
    outer = applying.compares_hooks, applying.chosen_hooks
    chosen = {} if applying.chosen_hooks is None else applying.chosen_hooks
    if id(value) in chosen:
        return chosen[id(value)][0]

    def written(instance: Any, version: int) -> str | None:
        return text(form.write(instance, version))

    def is_lossless(version: int, whole: str | None) -> bool:
        if (stored := written(value, version)) is None:
            return False
        again = form.read(new_value(stored, parse), version)
        # If the newest version cannot store the value, it cannot tell what is lost either.
        return _is_same(value, again, {}) if whole is None else written(again, newest) == whole

    applying.compares_hooks, applying.chosen_hooks = True, None
    try:
        if (whole := tried(written, value, newest)) is None:
            applying.chosen_hooks = chosen
        lowest = next((n for n in range(1, newest) if tried(is_lossless, n, whole)), newest)
        chosen[id(value)] = lowest, value
        return lowest
    finally:
        applying.compares_hooks, applying.chosen_hooks = outer


def tried(function: Callable[..., Any], *args: Any) -> Any:
    """Return None if the hooks that a function calls cannot express the value."""
    try:
        return function(*args)
    except classes.HOST_FAULTS:
        raise
    except Exception:
        return None


def written_again(form: classes.Hooks, copy: Any, version: int, text: Text) -> Any:
    """Return the JSON of a result of ``decode``; None if ``encode`` does not take it.

    It may be of another class. That decides nothing, so it must not start `PostponedTrials`.
    """
    failures, again = applying.failed_encodes, tried(lambda: text(form.write(copy, version)))
    applying.failed_encodes = failures
    return again


def _is_same(one: Any, other: Any, seen: dict[tuple[int, int], Any]) -> bool:
    """Compare all that ``copy`` would copy; an ``__eq__`` may be missing, or leave out a part."""
    if one is other or (id(one), id(other)) in seen:
        return True
    seen[id(one), id(other)] = one, other  # Their ids must not be used again.
    if type(one) is Unknown or type(other) is Unknown:
        return type(one) is type(other) and _is_same(meaning(one), meaning(other), seen)
    if isinstance(one, (set, frozenset)):  # A method has them as a subclass.
        equals = {item: item for item in other}
        return one == other and all(_is_same(item, equals[item], seen) for item in one)
    if (kind := type(one)) is not type(other):
        return False
    if kind in (str, bytes, int, bool, float):
        return repr(one) == repr(other)
    if kind is dict:
        return _is_same({*one}, {*other}, seen) and all(
            _is_same(one[k], other[k], seen) for k in one
        )
    if kind is list or kind is tuple:
        return len(one) == len(other) and all(map(_is_same, one, other, repeat(seen)))
    mine, theirs = parts_of(one), parts_of(other)
    if mine is None or theirs is None:
        return False
    for name in carried.carried_by(one).unusual:
        mine.append(carried.carried_by(one).values[name])
        theirs.append(carried.carried_by(other).values.get(name, object()))
    return _is_same(mine[1:], theirs[1:], seen)


def parts_of(
    value: Any, retries: int = _LISTING_RETRIES, *, for_reads: bool = False
) -> list[Any] | None:
    """Return factory, arguments, state, items and pairs of an object; None if it does not tell.

    Args:
        for_reads: They serve to hide the changes of reads. Calls and commits go on with that work,
            and must get the same parts as the read, at any cluster version.
    """
    try:
        reduced = value.__reduce_ex__(4)
    except RecursionError:
        raise
    except Exception:
        return None
    if isinstance(reduced, str):
        return None
    factory, arguments, state, items, pairs = (*reduced, None, None, None)[:5]
    try:
        # Keeping the pairs would start the garbage collector, whose finalizers let threads run.
        items, flat = list(items or ()), list(chain.from_iterable(pairs or ()))
    except RuntimeError as error:
        if not retries or type(error) is not RuntimeError:
            raise
        return parts_of(value, retries - 1, for_reads=for_reads)
    if type(state) is dict:  # To fill a cache is not a change.
        state = state.copy()  # Another thread may be filling one.
        may_raise = not (for_reads or applying.features.ignores_caches)  # As a call of 0.3.0 does.
        cached = {k for k in state if has_cached_property(type(value), k, may_raise=may_raise)}
        state = {key: item for key, item in state.items() if key not in cached} or None
    return [factory, arguments, state, items, list(zip(flat[::2], flat[1::2], strict=False))]


def set_state(instance: Any, state: Any) -> None:
    """Give a new instance the state that `parts_of` has returned."""
    if hasattr(type(instance), "__setstate__"):
        instance.__setstate__(state)
        return
    attributes, slots = state if type(state) is tuple else (state, {})
    if attributes:
        vars(instance).update(attributes)
    for name, value in slots.items():
        object.__setattr__(instance, name, value)


def _recorded_fields(
    form: classes.Record,
    own: dict[str, Any],
    kept: carried.Carried,
    schema: Schema,
    text: Text,
    parse: Parse,
) -> dict[str, Any]:
    data = kept.values | own
    for name, part in schema.parts.items():
        if name not in data and name not in form.names:
            if not part.is_retired and carried.is_listed(form.name, name):
                applying.lacking = (
                    f"a method has listed the fields of a value that has the field {form.name}."
                    f"{name}, which this program lacks, and writes one without it (before the"
                    " next rollback, let it use dataclasses.replace, _replace or model_copy)"
                )
            data[name] = new_value(part.default, parse)
    _drop_new_defaults(form, data, kept, schema, text, parse)
    return data


def _drop_new_defaults(
    form: classes.Record,
    data: dict[str, Any],
    kept: carried.Carried,
    schema: Schema,
    text: Text,
    parse: Parse,
) -> None:
    for name in form.names:
        # Members that lack a new field do not write it either.
        is_new = name not in schema.parts and name not in kept.values and name in data
        if is_new and _is_initial(form, name, text(data[name]), text, parse):
            del data[name]
            if classes.FIELDS_SET in data:
                data[classes.FIELDS_SET] = [k for k in data[classes.FIELDS_SET] if k != name]


def initial_value(
    form: classes.Record, name: str, schema: Schema | None, text: Text, parse: Parse
) -> Any:
    """Return the value of a field that is neither stored nor recorded."""
    if schema is None and (copied := tried(lambda: [form.initial(name)])):
        return copied[0]
    # Decoded as it will be once it is recorded, so that a method gets its sets in a fixed order.
    if (made := _initial_text(form, name, text)) is not None:
        return as_unstored(new_value, made, parse)
    copied = tried(lambda: [form.initial(name)])
    return copied[0] if copied else form.new_default(name)


def _initial_text(form: classes.Record, name: str, text: Text) -> str | None:
    if made := form.made(name, text):
        return made
    copied = tried(form.initial, name)
    return text(form.shared_initial(name) if copied is None else copied)


def _is_initial(
    form: classes.Record, name: str, value: str | None, text: Text, parse: Parse
) -> bool:
    """Return whether JSON is a default as it is made, or as it is read: hooks may round it."""
    made = _initial_text(form, name, text)
    return value == made or value == text(as_unstored(new_value, made, parse))


def _value(text: str | None, parse: Parse) -> Any:
    return None if text is None else parse(text)


def new_value(default: str | None, parse: Parse) -> Any:
    """Decode a default or an argument; a field that its instances lack has today's default."""
    if not has_class(default):
        return _value(default, parse)
    with using_schemas(for_new_instances(applying.schemas)):
        return _value(default, parse)


def as_unstored(decode: Callable[..., Any], *args: Any) -> Any:
    """Decode a value that no row or entry has, such as a default or the argument of a read.

    An unrecorded field of a row stays even with its default, as on the members that lack it. In
    this value it would give another row and key than those of a new instance.
    """
    outer, applying.reads_unstored = applying.reads_unstored, True
    try:
        return decode(*args)
    finally:
        applying.reads_unstored = outer


def as_answer(encode: Callable[[], bytes]) -> bytes:
    """Encode a value for a client without the unrecorded fields that a row would lack.

    A client without such a field would take it for an attribute, and write it back as that.
    """
    outer, applying.writes_answer = applying.writes_answer, True
    try:
        return encode()
    finally:
        applying.writes_answer = outer


def _bit(flag: str | int, schema: Schema) -> int:
    part = schema.parts.get(flag) if isinstance(flag, str) else None
    return int(part.first or 0) if part else 0


def normalize(stored: Stored, defaults: dict[str, Any], schema: Schema, parse: Parse) -> Stored:
    """Return a value as the schema has it, whichever member or release has written it.

    A member that lacks the class stores the result, so it has the form that `write` leads to.

    Args:
        defaults: Further fields, which had their default where it was written.
    """
    name, data, notes = stored
    if schema.family in RECORDS and (defaults or not schema.parts.keys() <= data.keys()):
        missing = {
            key: defaults[key] if key in defaults else _value(part.first, parse)
            for key, part in schema.parts.items()
            if key not in data
        }
        if classes.FIELDS_SET in data and (dropped := defaults.keys() - schema.parts.keys()):
            missing[classes.FIELDS_SET] = [k for k in data[classes.FIELDS_SET] if k not in dropped]
        return Stored(name, dict(sorted((data | missing).items())), notes)
    if schema.family == FLAG and NAMES not in notes:
        names, rest = list[Any](), data
        for key in schema.parts:
            if rest & _bit(key, schema):
                names, rest = [*names, key], rest & ~_bit(key, schema)
        return Stored(name, data, {NAMES: sorted(names) + [rest] * bool(rest)})
    if schema.family == FLAG:
        bits = {flag if type(flag) is int else _bit(flag, schema) for flag in notes[NAMES]}
        return Stored(name, sum(bits) if all(bits) else data, notes)
    return stored


def read(
    form: classes.Form, stored: Stored, schema: Schema | None, text: Text, parse: Parse
) -> Any:
    """Make an instance; any exception if this version of the class cannot."""
    _, data, notes = stored
    if isinstance(form, classes.Hooks):
        return _read_by_hook(form, stored)
    if isinstance(form, classes.Flag) and NAMES in notes:
        return form.read(form.number(notes[NAMES]))
    if not isinstance(form, classes.Record) or (schema is None and applying.features.in_entry):
        return form.read(data)
    if data.keys() == form.name_set and (schema is None or schema.parts.keys() == data.keys()):
        return form.read(data)
    initial = {
        name: initial_value(form, name, schema, text, parse)
        for name in form.names
        if name not in data
    }
    kept = _to_carry(form, data, schema, text, parse)
    if kept.values and form.keeps_attributes and not applying.features.in_entry:
        # A member whose method a field would hide is refused at its start, but a client is not.
        hiding = [name for name in kept.values.keys() - form.name_set if _is_method(form, name)]
        data = {name: value for name, value in data.items() if name not in hiding}
    return carried.carry(form.read(initial | data), kept)


def _is_method(form: classes.Form, name: str) -> bool:
    """Return whether a class has a method or a cached property of this name."""
    member = next((vars(base)[name] for base in form.kind.__mro__ if name in vars(base)), None)
    return hasattr(member, "__get__") and not hasattr(member, "__set__")


def _read_by_hook(form: classes.Hooks, stored: Stored) -> Any:
    # The hook may change its argument, which a member that then fails must keep as it is.
    try:
        return form.read(copy_of_data(stored.data), stored.notes.get(VERSION, 1))
    except KeyError:
        if type(stored.data) is dict and not stored.notes:
            with suppress(KeyError):
                form.read(_Popped(form.name, copy_of_data(stored.data)))
        raise


class EncodeFailed(Exception):
    """This member's ``encode`` fails on a value that another process has encoded."""


def try_encode(form: classes.Hooks, data: str, version: int, parse: Parse) -> None:
    """Raise `EncodeFailed` unless this member can store a value with hooks again.

    Once a method has had the value, such a failure could not be told from the method's mistake.
    A failure that all members may share must not count, so this repeats the trial that the value
    has passed: on a copy made from its JSON, with plain sets, and outside the running method.
    """
    outer, applying.version = applying.version, 0
    try:
        # Only a failure is probed, since an interrupted hook may leave its cache half filled.
        if _encode_failure(form, data, version, parse):
            with suppress(ProbeRefused), probing_defaults():
                if error := run_factory(lambda: _encode_failure(form, data, version, parse)):
                    raise EncodeFailed(f"an encode= of {form.name} that works ({error})")
    finally:
        applying.version = outer


def _encode_failure(form: classes.Hooks, data: str, version: int, parse: Parse) -> str:
    with localcontext() as context:
        context.clear_flags()
        try:
            instance = None
            with suppress(Exception):  # The real decoding reports it.
                instance = form.read(parse(data), version)
            if classes.BY_TYPE.get(type(instance)) is form:  # Another class has its own form.
                form.write(instance, version)
        except RecursionError, MemoryError:
            raise
        except Exception as error:
            # The value may have passed with another precision.
            if not (isinstance(error, DecimalException) or any(context.flags.values())):
                return repr(error)
    return ""


class PostponedTrials:
    """The trials of a call's stored values. They run after it, if an ``encode`` has raised."""

    def __init__(self) -> None:
        self.trials: list[tuple[classes.Hooks, str, int, Parse]] = []
        self._failures = applying.failed_encodes

    def run(self) -> None:
        """Note missing code if an ``encode`` has failed in the call, and fails on these too."""
        try:
            for trial in self.trials if applying.failed_encodes != self._failures else ():
                try_encode(*trial)
        except EncodeFailed as error:
            applying.lacking = f"a stored value needs {error}, which this program lacks"


def copy_of_data(data: Any) -> Any:
    """Return the data of hooks with dicts and lists of its own, which ``decode`` may edit."""
    if type(data) is dict:
        return {key: copy_of_data(value) for key, value in data.items()}
    return [copy_of_data(item) for item in data] if type(data) is list else data


class Damaged(Exception):
    """No member can read a stored value."""


class _Popped(dict[Any, Any]):
    """Finds the values that release 0.3.0 has damaged, so that they stop no member.

    It stored what ``decode`` had left of its argument, and so never a key that ``decode`` removes.
    """

    def __init__(self, name: str, data: dict[Any, Any]) -> None:
        super().__init__(data)
        self._name = name

    def pop(self, key: Any, /, *default: Any) -> Any:
        if key not in self and not default:
            raise Damaged(
                f"a stored {self._name} lacks {key!r}, which its decode= has removed before an"
                " earlier release stored it; replace or delete the value"
            )
        return super().pop(key, *default)

    def __delitem__(self, key: Any) -> None:
        self.pop(key)


def _to_carry(
    form: classes.Record, data: dict[str, Any], schema: Schema | None, text: Text, parse: Parse
) -> carried.Carried:
    parts = schema.parts if schema else {}
    values, distinct, unusual = {}, {}, set()
    is_stored = schema is not None and not applying.reads_unstored
    for name, value in sorted(data.items()):
        part, is_own = parts.get(name), name in form.name_set
        if part is None:
            # A renamed field may have taken the name of an attribute.
            is_attribute = form.is_attribute(name) and form.stored_name(name) == name
            if is_stored if is_own else not (name[:1] == "$" or is_attribute):
                values[name] = value
        elif not is_own:
            default = new_value(part.default, parse)
            is_default = text(value) == text(default)
            # In an entry also the default, which tells a stored instance from one built anew.
            is_shared = applying.features.in_entry and not part.is_retired
            # Outside a method too, since the default may change before it is written back.
            if is_shared or applying.transaction is None or not is_default:
                values[name] = value
            if not is_default:
                unusual.add(name)
            if part.is_compared and not is_default:
                distinct[name] = list(parts).index(name), default
    uncopied = frozenset(
        name
        for name in values
        if not (parts[name].is_copied if name in parts else form.stored_name(name) == name)
    )
    usual = frozenset(values.keys() & parts.keys()) - unusual
    return carried.Carried(values, distinct, frozenset(unusual), uncopied, usual)


def schema_of(value: Any) -> Schema | None:
    """Return the recorded schema of a value's class, also of one that this member cannot make."""
    if type(value) is Unknown:
        return applying.schemas.get(value._raftd_payload[0])
    form = classes.BY_TYPE.get(type(value))
    return None if form is None else applying.schemas.get(form.name)


def identity(value: Any, text: Text, parse: Parse) -> tuple[Schema, Stored] | None:
    """Take a value apart as an entry would; None unless its class is recorded."""
    if (schema := schema_of(value)) is None:
        return None
    if type(value) is Unknown:
        return schema, Stored(value._raftd_payload[0], value._raftd_payload[1], value._raftd_notes)
    return schema, write(classes.BY_TYPE[type(value)], value, schema, text, parse)


def later_flags(stored: Stored, schema: Schema) -> tuple[int, list[str]]:
    """Return the bits of a combination as they were first recorded, and the names of newer ones."""
    bits, later = 0, []
    for flag in stored.notes[NAMES]:
        if isinstance(flag, int):
            bits |= flag
        elif flag in schema.parts and not schema.parts[flag].is_added:
            bits |= _bit(flag, schema)
        else:
            later.append(flag)
    return bits, later
