"""The schema of a declared class: what a member announces, and what the log records.

From cluster version 4 on, the recorded schema says what stored values mean, whichever version of
the class a member has. A part is never removed from it, and `Part.first` never changes, so no row
and no key of a set is ever rewritten.
"""

import json
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from itertools import product
from typing import Any, Final, NamedTuple
from zlib import crc32

FEATURE_PREFIX: Final = "schema "

PARTS_MAX: Final = 10_000
"""Members or fields of a class whose schema is recorded, which a node does without a pause."""

DATACLASS: Final = "dataclass"
TUPLE: Final = "named tuple"
MODEL: Final = "pydantic model"
OPEN_MODEL: Final = "pydantic model with extra='allow'"
RECORDS: Final = frozenset({DATACLASS, TUPLE, MODEL, OPEN_MODEL})
ENUM: Final = "enum"
FLAG: Final = "flag"
HOOKS: Final = "class with hooks"
OBJECT: Final = "replicated object"
"""The families of classes. The parts of an object are its attributes with mangled names."""

_INDIRECT: Final = "a factory that takes the other fields, or a pydantic.Field in a plain class"
_REPLACE: Final = (
    "keep the class, declare the new one under another name, and convert the values in a method"
)


class Part(NamedTuple):
    """A field, a member of an enum, or a version of hooks. Values are JSON text."""

    # Of a field: its value where none is stored. Of a member: its bit, or the value that it equals.
    first: str | None = None
    default: str | None = None  # For new instances; None if it has none, or a random one.
    is_required: bool = False
    is_compared: bool = True
    is_hashed: bool = True  # False with ``hash=False``.
    is_ordered: bool = False  # ``<`` compares it, by its position in the class.
    is_copied: bool = True  # ``dataclasses.replace`` passes it on.
    is_implied: bool = False  # The key of a set leaves it out while it has the value `implied`.
    is_fixed: bool = False  # A member cannot follow another value than its own.
    type: str = ""  # That to which the class converts the field. Of hooks: the built-in base.
    is_added: bool = False  # The class was recorded without it.
    is_retired: bool = False  # No member has it any longer.
    unvalidated: str | None = None  # The default as it is written, if pydantic validates it.
    # A member without the field cannot tell its value in a new instance: its factory takes the
    # other fields, or it is a ``pydantic.Field`` that works only inside another class.
    is_indirect: bool = False
    is_unstorable: bool = False  # Its default cannot be stored, so a call that keeps it fails.
    aliases: tuple[str, ...] = ()  # Its other names on any node: aliases, or a field's new name.
    # The default that the keys of release 0.3.0 leave out, if pydantic converts it to `first`.
    written: str | None = None
    is_class_value: bool = False  # Only the class has this attribute, or the field's default.
    must_be_passed: bool = False  # The class's own constructor requires it, despite its default.
    renumbered: str | None = None  # Of a flag: the bit on which members last agreed, unless first.

    @property
    def implied(self) -> str | None:
        return self.written or self.first

    @property
    def bit(self) -> str | None:
        """Of a flag: the bit on which members last agreed."""
        return self.renumbered or self.first

    def values(self) -> list[str]:
        texts = self.first, self.default, self.unvalidated, self.written
        return [each for each in texts if each is not None]


_USUAL: Final = list(Part._field_defaults.items())
"""Left out of the text, which each member announces for all parts of all classes."""


@dataclass(frozen=True)
class Schema:
    """The parts of a class by their stored names, in the order in which they were recorded.

    Attributes:
        number: Counts the changes of a recorded schema, so that a late proposal undoes none.
        hashing: By what sets and keys tell its instances apart: identity or value; empty: no hash.
        descriptors: The fields of a dataclass that are properties or the like when it is declared.
            They are not parts, since their own code decides which attributes are stored.
        is_retired: No member declares the class any longer. Its parts may not show that: it may
            have none.
        is_replacement: It is new or has returned, and each member with it lacks another class. So
            it may be that class under another name.
        returned: The parts that were retired, and that only some members have again.
        is_returning: It stays retired until all members have it, but some already do.
        codec: Of a recorded one: `codec.text_of` and `codec.parse_text`, for the modules below it.
        cache: For values that are derived from it.
    """

    family: str
    parts: dict[str, Part]
    number: int = 0
    hashing: str = ""
    descriptors: frozenset[str] = frozenset()
    is_retired: bool = False
    is_replacement: bool = False
    returned: frozenset[str] = frozenset()
    is_returning: bool = False
    codec: Any = field(default=None, compare=False, repr=False)
    cache: dict[Any, Any] = field(default_factory=dict, compare=False, repr=False)

    @cached_property
    def for_new_instances(self) -> "Schema":
        """The same, except that a missing field has its present default, not its first one."""
        if self.family not in RECORDS:
            return self
        parts = dict(self.parts)
        for key, part in parts.items():
            # Only a client can lack the other fields; its values count as older ones.
            if part.default or not (part.is_required or part.is_indirect):
                parts[key] = part._replace(first=part.default)
        return replace(self, parts=parts, cache={})

    @cached_property
    def aliases(self) -> frozenset[str]:
        return frozenset(alias for part in self.parts.values() for alias in part.aliases)

    @cached_property
    def unchecked(self) -> frozenset[str]:
        """The parts that a starting member with them must try on the stored values."""
        return self.returned.union(key for key, part in self.parts.items() if part.is_retired)

    def text(self) -> str:
        return self._text

    @cached_property
    def _text(self) -> str:
        written = {
            part: {key: own for (key, usual), own in zip(_USUAL, part, strict=True) if own != usual}
            for part in set(self.parts.values())
        }
        parts = {name: written[part] for name, part in self.parts.items()}
        rest = [self.hashing, sorted(self.descriptors), self.is_retired]
        rest += [self.is_replacement, sorted(self.returned), self.is_returning]
        while rest and not rest[-1]:
            rest.pop()
        return json.dumps([self.family, self.number, parts, *rest], separators=(",", ":"))

    @classmethod
    def parse(cls, text: str, codec: Any = None) -> "Schema":
        """Return the schema of `text`; ValueError, TypeError or AttributeError if it is none."""
        return cls(*_parse(text), codec)


@lru_cache(1024)
def _parse(
    text: str,
) -> tuple[str, dict[str, Part], int, str, frozenset[str], bool, bool, frozenset[str], bool]:
    """Parse a schema once, although each member announces it, and each change loads them all."""
    family, number, given, *rest = json.loads(text)
    usual = Part()
    parts = {name: usual if part == {} else _part(**part) for name, part in given.items()}
    if type(number) is not int or family not in {*RECORDS, ENUM, FLAG, HOOKS, OBJECT}:
        raise ValueError(text)
    for part in set(parts.values()):
        values = [json.loads(each) for each in part.values()]
        if family == FLAG and not (values and type(values[0]) is int and values[0] > 0):
            raise ValueError(text)
    descriptors = frozenset(str(name) for names in rest[1:2] for name in names)
    returned = frozenset(name for names in rest[4:5] for name in names if name in parts)
    notes = any(rest[2:3]), any(rest[3:4]), returned, any(rest[5:6])
    return family, parts, number, "".join(rest[:1]), descriptors, *notes


def _part(aliases: Sequence[str] = (), **others: Any) -> Part:
    return Part(aliases=tuple(map(str, aliases)), **others)


def has_class(value: str | None) -> bool:
    """Return whether a value of a `Part` may contain an instance of a declared class."""
    return value is not None and '["class",' in value


class _ForNewInstances(Mapping[str, Schema]):
    """A view, since one is made for each value, which must not cost all declared classes."""

    def __init__(self, recorded: Mapping[str, Schema]) -> None:
        self._recorded = recorded

    def __getitem__(self, name: str) -> Schema:
        return self._recorded[name].for_new_instances

    def __iter__(self) -> Iterator[str]:
        return iter(self._recorded)

    def __len__(self) -> int:
        return len(self._recorded)


def for_new_instances(recorded: Mapping[str, Schema]) -> Mapping[str, Schema]:
    is_same = not recorded or type(recorded) is _ForNewInstances
    return recorded if is_same else _ForNewInstances(recorded)


def of_records(recorded: Mapping[str, Schema]) -> dict[str, str]:
    """Return the schemas that a client needs, as text: those of the classes with fields."""
    return {name: each.text() for name, each in sorted(recorded.items()) if each.family in RECORDS}


def id_of(recorded: Mapping[str, Schema]) -> str:
    """Return a checksum of `of_records`, of a fixed length; empty if there are none."""
    texts = of_records(recorded)
    return f"{crc32(json.dumps(texts).encode()):08x}" if texts else ""


def conflict(name: str, recorded: Schema, own: Schema, stored: Container[str] = ()) -> str:
    """Return why a member with the class ``own`` cannot follow the log; empty if it can.

    Args:
        stored: For an object, the attributes that have a row.
    """
    if own.family != recorded.family:
        return f"{name} is stored as a {recorded.family}, and is a {own.family} here; {_REPLACE}"
    if own.hashing != recorded.hashing:
        change = f"gained a hash by {own.hashing}" if own.hashing else "lost its hash"
        return (
            f"{name} has {change}, as by a change of frozen=, eq= or __eq__, so sets and keys would"
            f" differ between members; undo that, or {_REPLACE}"
        )
    if key := min(own.descriptors ^ recorded.descriptors, default=""):
        return (
            f"{name}.{key} is {'now' if key in own.descriptors else 'no longer'} a field with a"
            " property or descriptor, so members would store it differently, or miss its stored"
            f" value; undo that (a plain field can be checked in __setattr__), or {_REPLACE}"
        )
    if own.parts == recorded.parts:
        return _reordered(name, recorded, own)
    lacked = [k for k, part in recorded.parts.items() if k not in own.parts and not part.is_retired]
    new = [key for key in own.parts if key not in recorded.parts]
    gained = new + [k for k, part in recorded.parts.items() if part.is_retired and k in own.parts]
    if own.family == OBJECT:
        return _renamed_attribute(product(lacked, gained), recorded, own, stored)
    if lacked and gained:
        return undeclared_rename(name, lacked[0], gained[0])
    aliases = own.aliases.intersection(lacked) | recorded.aliases.intersection(gained)
    if aliases and own.family not in RECORDS:
        alias = min(aliases)
        return (
            f"{name}.{alias} is {'now' if alias in lacked else 'no longer'} an alias of another"
            " member, so nodes would store it differently; first run a release without that name"
            " on all of them"
        )
    # All parts of a retired class are retired, also those that could not have been removed.
    absent = [k for k in recorded.parts if k not in own.parts] if recorded.is_retired else lacked
    if required := [key for key in absent if recorded.parts[key].is_required]:
        return (
            f"{name} has lost the field {required[0]}, which has no default; give it one, and run"
            " that on all members before you remove it, or give an unrelated class another name"
        )
    if required := [key for key in new if own.parts[key].is_required]:
        return f"the new field {name}.{required[0]} has no default for older values; give it one"
    for key, part in own.parts.items():
        if part.is_unstorable and (key in new or recorded.parts[key].default is not None):
            return (
                f"the default of {name}.{key} cannot be stored; declare its class with"
                " raftd.storable, set up all that its encode= needs or imports before start(), or"
                " give the field another default"
            )
    if indirect := [key for key in absent if recorded.parts[key].is_indirect]:
        return _without_indirect(f"{name}.{indirect[0]}", recorded.parts[indirect[0]])
    kept = {key for key, part in recorded.parts.items() if recorded.is_retired and part.is_indirect}
    if indirect := [key for key in gained if own.parts[key].is_indirect and key not in kept]:
        return (
            f"the default of the new field {name}.{indirect[0]} is {_INDIRECT}, so members without"
            " the field would store another value; give it a constant default"
        )
    changes = (
        _change(f"{name}.{key}", own, recorded.parts[key], part)
        for key, part in own.parts.items()
        if recorded.parts.get(key, part) != part
    )
    why = next(filter(None, changes), "")
    return why or _shared_key(name, recorded, own) or _reordered(name, recorded, own)


def undeclared_rename(name: str, lost: str, gained: str) -> str:
    return (
        f"{name} has lost {lost} and gained {gained}; if that is a rename, declare it with"
        f" raftd.storable(renamed={{{gained!r}: {lost!r}}}) (after several renames, map the present"
        f" name to {lost!r}), otherwise run one change on all members before the other"
    )


def _shared_key(name: str, recorded: Schema, own: Schema) -> str:
    """Check that different members of an enum stay apart in a set, by their first values."""
    holders: dict[str | None, str] = {}
    for key, part in own.parts.items() if own.family == ENUM else ():
        first = recorded.parts.get(key, part).first
        if own.parts[other := holders.setdefault(first, key)].first != part.first:
            return (
                f"{name}.{other} and {name}.{key} both began as {first}, so a set could not tell"
                " them apart; give the older one its earlier value, or the newer one another"
            )
    return ""


def _renamed_attribute(
    pairs: Iterable[tuple[str, str]], recorded: Schema, own: Schema, stored: Container[str]
) -> str:
    """Return the conflict if a former and a new mangled name stand for the same attribute."""
    for old, new in pairs:
        if old.split("__", 1)[1] != new.split("__", 1)[1]:
            continue
        may_be_constant = recorded.parts[old].is_class_value or own.parts[new].is_class_value
        if old in stored or not may_be_constant:
            in_body = f", and {old} in its body" if own.parts[new].is_class_value else ""
            return (
                f"the attribute {old} would begin anew as {new}, because its class has another"
                f" name; write self.{old} in the class{in_body}"
            )
    return ""


def _without_indirect(name: str, recorded: Part) -> str:
    first = "" if recorded.default else "make the field required and pass it in your methods, then "
    return (
        f"the default of {name} was {_INDIRECT}, so other members would store another value;"
        f" {first}give it a constant default, and run each change on all members before the next"
    )


def _reordered(name: str, recorded: Schema, own: Schema) -> str:
    ordered = {key: part for key, part in own.parts.items() if part.is_ordered}
    expected = [key for key in recorded.parts | ordered if key in ordered]
    if list(ordered) == expected:
        return ""
    return (
        f"{name} is sorted by the positions of its fields, which would differ between members;"
        f" declare them in the order {', '.join(expected)}"
    )


def _change(name: str, schema: Schema, recorded: Part, own: Part) -> str:
    if own.type != recorded.type:
        if schema.family == HOOKS:
            return (
                f"{name.rpartition('.')[0]} extends {own.type or 'object'} instead of"
                f" {recorded.type or 'object'}, which changes its keys; undo that, or {_REPLACE}"
            )
        if not (own.type and recorded.type):
            return (
                f"{name} is {'now' if own.type else 'no longer'} validated by pydantic, so members"
                f" would convert it differently; undo that, or {_REPLACE}"
            )
        return (
            f"{name} has the type {own.type} instead of {recorded.type}, and pydantic would convert"
            " it differently on each member; keep the field, and add another one"
        )
    if schema.hashing and own.is_compared != recorded.is_compared:
        return (
            f"{name} has compare={own.is_compared}, which changes what sets and keys tell apart;"
            f" give it compare={recorded.is_compared}, or {_REPLACE}"
        )
    if schema.hashing and own.is_hashed != recorded.is_hashed:
        return (
            f"{name} has hash={own.is_hashed}, so a set or a key might work on some members only;"
            f" give it hash={recorded.is_hashed}, or {_REPLACE}"
        )
    if own.is_copied != recorded.is_copied:
        return (
            f"{name} has init={own.is_copied}, so dataclasses.replace would reset it on some"
            f" members only; give it init={recorded.is_copied}, and add another field"
        )
    is_fixed = own.is_fixed or recorded.is_fixed
    if schema.family not in RECORDS:
        if own.is_fixed != recorded.is_fixed:
            return (
                f"{name} {'now' if own.is_fixed else 'no longer'} equals a number or a string,"
                f" which changes its keys; give the enum its earlier base class, or {_REPLACE}"
            )
        is_fixed = is_fixed or not (own.first and recorded.first)
        if is_fixed and own.first != recorded.first:
            return (
                f"{name} equals {own.first or 'no value'} instead of {recorded.first or 'none'},"
                " which stored keys rely on; give it its earlier value"
            )
    elif recorded.is_indirect and not recorded.default and own.default and not own.is_indirect:
        return _without_indirect(name, recorded)
    elif is_fixed and recorded.default is not None and own.default != recorded.default:
        return (
            f"{name} has another default than {recorded.default}, and the class's own constructor"
            " does not take it, or has a default of its own; keep that default, or first give the"
            " constructor a parameter of that name with that default or none, on all members"
        )
    return ""
