"""The classes that a program has declared storable, and how their instances are taken apart.

Stored data has the declared name of a class, and only a class that was declared is ever made.
"""

import copy
import dataclasses
import enum
import inspect
import json
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from types import MemberDescriptorType, MethodType
from typing import Any, Final

from raft._signature import signature_of
from raftd.objects.format import pydantic_fields, schemas
from raftd.objects.format.features import (
    ProbeRefused,
    applying,
    converting,
    probing_defaults,
    run_factory,
)
from raftd.objects.format.namespaces import members_of
from raftd.objects.format.schemas import Part, Schema

FEATURE_PREFIX: Final = "class "
FIELDS_SET: Final = "$set"
EXTRA: Final = "$extra"

HOST_FAULTS: Final = (RecursionError, MemoryError, ImportError)
"""What a hook may raise because of this host, whatever the value is."""

KEY_TYPES: Final = (tuple, list, dict, int, float, str, frozenset)
"""In a `ReplicatedSet`, a subclass of one of these has the key of the plain value."""

BY_TYPE: Final[dict[type, "Form"]] = {}
BY_NAME: Final[dict[str, "Form"]] = {}

EMPTY_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)
_MISSING: Final = dataclasses.MISSING

_Hook = Callable[[Any], Any]
_Text = Callable[[Any], str | None]


class Form:
    """How the instances of one class are stored.

    Args:
        renamed: The stored names of fields or members, by their names in the class.

    Attributes:
        names: The stored names of its fields or members.
        defaults: The fields whose default is a constant, with that value.
        descriptors: See `Schema.descriptors`.
        is_enum: A value that it cannot read is then a newer member, rather than malformed.
        schema: The schema of the class in this program, once `codec.own_schema` has made it.
        failures: The errors of the factories that raised while the schema was made, by field.
        follows_log: Its constructor takes the recorded defaults; see `defaults`.
    """

    family: str
    is_enum = False

    def __init__(self, kind: type, name: str, renamed: Mapping[str, str]) -> None:
        self.kind: Any = kind
        self.name = name
        self.names: list[str] = []
        self.descriptors: frozenset[str] = frozenset()
        self.defaults: dict[str, Any] = {}
        self.schema: Schema | None = None
        self.failures: dict[str, str] = {}
        self.follows_log = False
        self._stored = dict(renamed)
        self._own = {stored: own for own, stored in renamed.items()}

    @cached_property
    def name_set(self) -> frozenset[str]:
        return frozenset(self.names)

    def stored_name(self, own: str) -> str:
        return self._stored.get(own, own)

    def own_name(self, stored: str) -> str:
        return self._own.get(stored, stored)

    def is_attribute(self, stored: str) -> bool:
        """Return whether an instance can hold a value of this name that is not a field."""
        return False

    def write(self, value: Any) -> Any:
        """Return a storable value from which `read` makes an equal instance."""
        raise NotImplementedError

    def read(self, data: Any) -> Any:
        raise NotImplementedError

    def needs(self, data: Any) -> Iterable[str]:
        """Return the parts of `feature` that a member must know to read ``data`` without loss."""
        return ()

    def feature(self) -> str:
        return FEATURE_PREFIX + json.dumps([self.name, self._announced()])

    def _announced(self) -> list[str]:
        return self.names

    def parts(self, text: _Text) -> dict[str, Part]:
        """Describe the fields or members; ``text`` returns the JSON of a value, if it has any."""
        raise NotImplementedError


class Hooks(Form):
    """A class that the program converts itself.

    Attributes:
        versions: The functions ``encode`` and ``decode`` of each version, from 1 on.
    """

    family = schemas.HOOKS

    def __init__(self, kind: type, name: str, versions: list[tuple[_Hook, _Hook]]) -> None:
        super().__init__(kind, name, {})
        self.versions = versions
        self.names = [version_name(number + 1) for number in range(len(versions))]

    def write(self, value: Any, version: int = 1) -> Any:
        try:
            return converting(self.versions[version - 1][0], value)
        except Exception:
            applying.failed_encodes += 1
            raise

    def read(self, data: Any, version: int = 1) -> Any:
        return converting(self.versions[version - 1][1], data)

    def _announced(self) -> list[str]:
        return self.names[1:]

    def parts(self, text: _Text) -> dict[str, Part]:
        bases = (each.__name__ for each in KEY_TYPES if issubclass(self.kind, each))
        return dict.fromkeys(self.names, Part(type=next(bases, "") if self.kind.__hash__ else ""))


def version_name(version: int) -> str:
    return f"version {version}"


class Enum(Form):
    """A member is stored by its name."""

    family = schemas.ENUM
    is_enum = True

    def __init__(self, kind: type[enum.Enum], name: str, renamed: Mapping[str, str]) -> None:
        super().__init__(kind, name, renamed)
        self._members = {self.stored_name(key): each for key, each in kind.__members__.items()}
        self.names = list(self._members)

    def write(self, value: enum.Enum) -> Any:
        return self.stored_name(value.name)

    def read(self, data: Any) -> Any:
        return self._members[data]

    def needs(self, data: Any) -> Iterable[str]:
        return [data]

    def parts(self, text: _Text) -> dict[str, Part]:
        members = {self.write(each): each for each in self._members.values()}
        base = next((each for each in KEY_TYPES if issubclass(self.kind, each)), None)
        if base is None or base is dict:
            return _with_aliases(self, dict.fromkeys(members, Part()))
        # Not ``value``, which ``__new__`` may set to anything.
        plain: _Hook = str.__str__ if base is str else base
        # A container may hold a path or a date, and so be another one at each start.
        is_fixed = base in (int, float, str)
        parts = {name: Part(text(plain(each)), is_fixed=is_fixed) for name, each in members.items()}
        return _with_aliases(self, parts)


def _with_aliases(form: Form, parts: dict[str, Part]) -> dict[str, Part]:
    for alias in sorted(form.name_set - parts.keys()):
        name = form.stored_name(form.kind.__members__[alias].name)
        parts[name] = parts[name]._replace(aliases=(*parts[name].aliases, alias))
    return parts


class Flag(Form):
    """A combination is stored as the names of its flags; below cluster version 4, as a number."""

    family = schemas.FLAG
    is_enum = True

    def __init__(self, kind: type[enum.Flag], name: str, renamed: Mapping[str, str]) -> None:
        super().__init__(kind, name, renamed)
        self._bits = {
            self.stored_name(key): each.value
            for key, each in kind.__members__.items()
            if each.value > 0 and each.value.bit_count() == 1
        }
        self.names = list(self._bits)
        self._written = {self.stored_name(str(kind(bit).name)): bit for bit in self._bits.values()}

    def write(self, value: enum.Flag) -> Any:
        return value.value

    def read(self, data: Any) -> Any:
        return self.kind(data)

    def split(self, number: int) -> list[Any]:
        """Return the names of the flags in a number, and then its other bits if it has any."""
        rest = number & ~sum(self._written.values())
        names = sorted(name for name, bit in self._written.items() if number & bit)
        return [*names, rest] if rest else [*names]

    def number(self, flags: list[Any]) -> int:
        """Return the number that this class has for the result of `split`."""
        number = 0
        for flag in flags:
            number |= flag if type(flag) is int else self._bits[flag]
        return number

    def needs(self, data: Any) -> Iterable[str]:
        return [f"flag {1 << bit}" for bit in range(data.bit_length()) if data >> bit & 1]

    def _announced(self) -> list[str]:
        members = self.kind.__members__.values()
        return sorted({bit for each in members for bit in self.needs(each.value)}) + self.names

    def parts(self, text: _Text) -> dict[str, Part]:
        is_fixed = issubclass(self.kind, int)
        parts = {name: Part(str(bit), is_fixed=is_fixed) for name, bit in self._written.items()}
        return _with_aliases(self, parts)


class Record(Form):
    """An instance is stored as its fields, and made again without ``__init__`` or validation.

    Attributes:
        keeps_attributes: It stores attributes of any name, beside its fields.
        is_ordered: Its instances are sorted by the positions of their fields.
        class_defaults: The descriptors of `defaults`, for fields that ``__init__`` does not assign.
    """

    keeps_attributes = False
    is_ordered = False

    def __init__(self, kind: type, name: str, renamed: Mapping[str, str]) -> None:
        super().__init__(kind, name, renamed)
        self.class_defaults: dict[str, Any] = {}
        self._factories: dict[str, Callable[[], Any]] = {}
        self._made: dict[str, set[str | None]] = {}

    @property
    def validates(self) -> bool:
        """Whether it is a model or a dataclass of pydantic, and not a plain one that extends it."""
        has_fields = bool(getattr(self.kind, "__pydantic_fields__", None))
        return isinstance(self, Model) or (has_fields and not is_generated(self.kind.__init__))

    @cached_property
    def _validated(self) -> dict[str, Any]:
        """The fields that pydantic converts, as it has them."""
        fields = pydantic_fields.completed_fields(self.kind) if self.validates else {}
        return {self.stored_name(key): field for key, field in fields.items()}

    def _add_field(self, own: str, default: Any, factory: Any = None) -> None:
        self.names.append(name := self.stored_name(own))
        if any(factory is each for each in EMPTY_FACTORIES):
            self.defaults[name] = factory()
        elif factory is not None:
            self._factories[name] = factory
        elif default is not _MISSING:
            self.defaults[name] = default

    def write(self, value: Any) -> Any:
        data = self._fields_of(value)
        if not self._stored:
            return data
        for own, name in self._stored.items():
            is_taken = name in data and own in data and name not in self._stored
            if is_taken and data[name] is not data[own] and data[name] != data[own]:
                raise TypeError(
                    f"{self.name}.{own} is stored as {name}, so the attribute {name} would"
                    " overwrite it; give the attribute another name, or make it a property"
                )
        return {self.stored_name(k): v for k, v in data.items()}

    def read(self, data: Any) -> Any:
        """Make an instance; fields that ``data`` lacks get their default."""
        fields = {
            name: data[name] if name in data else self.new_default(name) for name in self.names
        }
        others = {k: v for k, v in data.items() if k not in fields and k not in self._stored}
        if self._own:
            fields = {self.own_name(name): value for name, value in fields.items()}
            others = {self.own_name(name): value for name, value in others.items()}
        return self._make(self.kind, fields, others)

    def _fields_of(self, value: Any) -> dict[str, Any]:
        raise NotImplementedError

    def _make(self, kind: Any, fields: dict[str, Any], others: dict[str, Any]) -> Any:
        raise NotImplementedError

    def new_default(self, name: str) -> Any:
        """Return a copy of a field's constant, or the value of its factory."""
        if name not in self._factories:
            return copy.deepcopy(self.defaults.get(name))
        return _or_none(_constant_of(self._factories[name]))

    def initial(self, name: str) -> Any:
        """Return the value of a field in a new instance; None if it has none or a random one."""
        return copy.deepcopy(self.shared_initial(name))

    def shared_initial(self, name: str) -> Any:
        """Return that value without a copy, which a lock in it would prevent."""
        return _or_none(self._initials[name][0])

    def made(self, name: str, text: _Text) -> str | None:
        """Return the JSON of a factory whose values are not equal, if they are stored alike."""
        if name not in self._made:
            field, texts = self._validated.get(name), set()
            factory = field.default_factory if field else self._factories.get(name)
            if factory is not None and self._initials[name][0] is _MISSING:
                try:
                    with suppress(ProbeRefused), probing_defaults():
                        texts = {text(run_factory(factory)), text(run_factory(factory))}
                except Exception as error:
                    if not self._is_indirect(name):
                        self.failures[name] = repr(error)
            self._made[name] = texts
        return next(iter(self._made[name])) if len(self._made[name]) == 1 else None

    @cached_property
    @probing_defaults()
    def _initials(self) -> dict[str, tuple[Any, Any]]:
        """The default of each field, and the value from which pydantic makes it, if it does."""
        found, earlier = {}, dict[str, Any]()
        for name in self.names:
            value, factory = self.defaults.get(name, _MISSING), self._factories.get(name)
            field = self._validated.get(name, value if pydantic_fields.is_field(value) else None)
            if field is not None:
                value, factory = pydantic_fields.default_of(field), field.default_factory
            value = value if factory is None else _constant_of(factory)
            own, written = self.own_name(name), _MISSING
            if value is not _MISSING:
                if pydantic_fields.validates_default(self.kind, field):
                    written = value
                    value = pydantic_fields.converted_default(self.kind, own, field, value, earlier)
                earlier[own] = value
            found[name] = value, written
        return found

    def needs(self, data: Any) -> Iterable[str]:
        return [name for name in data if name[:1] != "$"]

    def compared(self, value: Any) -> dict[str, Any]:
        """Return the fields that decide whether two instances are equal."""
        return {name: item for name, item in self.write(value).items() if name != FIELDS_SET}

    def parts(self, text: _Text) -> dict[str, Part]:
        def stored(value: Any) -> str | None:
            with suppress(ImportError):  # The program may never store it on this host.
                return None if value is _MISSING else text(value)
            return None

        found = {}
        for name, values in self._initials.items():
            default, unvalidated = map(stored, values)
            default = self.made(name, text) or default
            written = text(self.defaults[name]) if default and name in self.defaults else None
            has_value = values[0] is not _MISSING or None in self._made[name]
            field = self._validated.get(name)
            is_optional = name in self.defaults or name in self._factories
            has_factory = name in self._factories or bool(field and field.default_factory)
            hint = field and pydantic_fields.resolved(self.kind, field.annotation, list(BY_TYPE))
            found[name] = Part(
                default,
                default,
                unvalidated=default and unvalidated,  # Not that of a `SecretStr`.
                is_required=not is_optional if field is None else field.is_required(),
                is_compared=self.is_compared(name),
                is_hashed=self._is_hashed(name),
                is_ordered=self.is_ordered and self.is_compared(name),
                is_copied=self._is_copied(name),
                is_implied=written is not None,
                written=None if written == default else written,
                # A factory may be a clock, which gives another value at each start.
                is_fixed=not (has_factory or self._can_follow(name, stored)),
                type="" if field is None else pydantic_fields.type_name(hint, BY_TYPE),
                is_indirect=self._is_indirect(name),
                is_unstorable=has_value and default is None,
                aliases=tuple({self.own_name(name)} - {name}),
                must_be_passed=bool(default) and self.requires(self.own_name(name)),
            )
        return found

    def _is_indirect(self, name: str) -> bool:
        if (field := self._validated.get(name)) is not None:
            return pydantic_fields.takes_fields(field.default_factory)
        is_field = pydantic_fields.is_field(self.defaults.get(name))
        return is_field or pydantic_fields.takes_fields(self._factories.get(name))

    def is_compared(self, name: str) -> bool:
        return True

    def _is_hashed(self, name: str) -> bool:
        return True

    def _is_copied(self, name: str) -> bool:
        return True

    def _can_follow(self, name: str, text: _Text) -> bool:
        """Return whether `defaults` can give new instances another default than the class has."""
        if self.validates or is_generated(self.kind.__init__):
            return True
        parameter = self.parameters.get(self.own_name(name))
        if parameter is None or parameter.kind is parameter.POSITIONAL_ONLY:
            return False
        # Another default of the parameter may override that of the field, or stand for it.
        given = parameter.default
        default = self.defaults.get(name, given)
        return given is inspect.Parameter.empty or text(given) == text(default)

    @cached_property
    def assigned(self) -> dict[str, dataclasses.Field[Any]]:
        """The fields that a generated ``__init__`` assigns; it may be that of a base."""
        for base in self.kind.__mro__:
            if getattr(vars(base).get("__dataclass_params__"), "init", False):
                return {
                    each.name: each for each in dataclasses.fields(base) if _assigns(base, each)
                }
        return {}

    def takes(self, own: str) -> bool:
        """Return whether a constructor that is not pydantic's takes a field as a keyword."""
        found = self.parameters.get(own)
        return found is not None and found.kind in (found.POSITIONAL_OR_KEYWORD, found.KEYWORD_ONLY)

    def requires(self, own: str) -> bool:
        """Return whether the program's own constructor takes a field, and has no default for it."""
        if self.validates or is_generated(self.kind.__init__):
            return False
        return self.takes(own) and self.parameters[own].default is inspect.Parameter.empty

    @cached_property
    def parameters(self) -> dict[str, inspect.Parameter]:
        """Those of the constructor; the class may have inherited another ``__signature__``."""
        constructor = self.kind.__new__ if issubclass(self.kind, tuple) else self.kind.__init__
        return dict(signature_of(MethodType(constructor, self.kind), unwrap=True).parameters)


def is_generated(method: Any) -> bool:
    """Return whether ``dataclasses`` has written a method."""
    method = inspect.unwrap(method, stop=lambda each: not inspect.isfunction(each))
    return inspect.isfunction(method) and method.__code__.co_qualname.startswith("__create_fn__.")


def _assigns(kind: type, field: dataclasses.Field[Any]) -> bool:
    """Return whether the ``__init__`` that is generated for a class assigns a field."""
    is_slot = inspect.ismemberdescriptor(inspect.getattr_static(kind, field.name, None))
    return field.init or field.default_factory is not _MISSING or is_slot


def _or_none(value: Any) -> Any:
    return None if value is _MISSING else value


_CLOCK_READS_MAX: Final = 200
"""Ends the wait for a clock that the program's tests have frozen."""


def _constant_of(factory: Callable[[], Any]) -> Any:
    with suppress(Exception, ProbeRefused):  # A factory of pydantic may want the other fields.
        first, began = run_factory(factory), time.time_ns()
        for _ in range(_CLOCK_READS_MAX):  # Or `datetime.now` could give the same microsecond.
            if time.time_ns() - began > 1000:
                break
        if first == run_factory(factory):  # Otherwise it is a clock or a random id.
            return first
    return _MISSING


class NamedTuple(Record):
    family = schemas.TUPLE
    is_ordered = True

    def __init__(self, kind: Any, name: str, renamed: Mapping[str, str]) -> None:
        super().__init__(kind, name, renamed)
        for field in kind._fields:
            self._add_field(field, kind._field_defaults.get(field, _MISSING))

    def _fields_of(self, value: Any) -> dict[str, Any]:
        return dict(zip(self.kind._fields, tuple.__iter__(value), strict=True))

    def _make(self, kind: Any, fields: dict[str, Any], others: dict[str, Any]) -> Any:
        return tuple.__new__(kind, fields.values())


class Dataclass(Record):
    """Other attributes than fields are stored too, such as those of ``__post_init__``."""

    family = schemas.DATACLASS

    def __init__(self, kind: Any, name: str, renamed: Mapping[str, str]) -> None:
        super().__init__(kind, name, renamed)
        self.is_ordered = bool(kind.__dataclass_params__.order)
        self.keeps_attributes = hasattr(object.__new__(kind), "__dict__")
        members = members_of(kind)
        self._slots = {k: v for k, v in members.items() if isinstance(v, MemberDescriptorType)}
        self._caches = {k for k, v in members.items() if isinstance(v, cached_property)}
        self._caches.add("__orig_class__")
        for field in dataclasses.fields(kind):
            # A field that is a property keeps its value in another attribute.
            if field.name in self._slots or not hasattr(members.get(field.name), "__set__"):
                factory = field.default_factory
                self._add_field(field.name, field.default, None if factory is _MISSING else factory)
            else:
                self.descriptors |= {field.name}
        self._own_defaults = {self.own_name(key): value for key, value in self.defaults.items()}

    def parts(self, text: _Text) -> dict[str, Part]:
        """A field that is declared again still gets its default from an inherited ``__init__``."""
        found = super().parts(text)
        inherited = Record(self.kind, self.name, self._stored)
        for name in self.names if is_generated(self.kind.__init__) else ():
            field = self.kind.__dataclass_fields__[own := self.own_name(name)]
            if (used := self.assigned.get(own, field)) is not field:
                inherited._add_field(own, used.default, _or_none(used.default_factory))
            elif own not in self.assigned and field.default is not _MISSING:
                found[name] = found[name]._replace(is_class_value=True)
        for name, part in inherited.parts(text).items():
            found[name] = found[name]._replace(
                default=part.default, is_indirect=part.is_indirect, is_unstorable=part.is_unstorable
            )
        return found

    def _fields_of(self, value: Any) -> dict[str, Any]:
        attributes = vars(value).copy() if self.keeps_attributes else {}
        data = self._own_defaults | {k: v for k, v in attributes.items() if k not in self._caches}
        for name, default in self.class_defaults.items():
            if name not in attributes:
                data[name] = default.__get__(value, self.kind)
        for name, slot in self._slots.items():
            with suppress(AttributeError):
                data[name] = slot.__get__(value)
        return data

    def _make(self, kind: Any, fields: dict[str, Any], others: dict[str, Any]) -> Any:
        instance = object.__new__(kind)
        for name, value in (fields | others).items():
            if name in self._slots:
                self._slots[name].__set__(instance, value)
            elif self.keeps_attributes:
                vars(instance)[name] = value
        return instance

    def is_attribute(self, stored: str) -> bool:
        has_place = self.keeps_attributes or self.own_name(stored) in self._slots
        return has_place and stored not in self.name_set

    def needs(self, data: Any) -> Iterable[str]:
        return [name for name in data if name in self.names or not self.keeps_attributes]

    def compared(self, value: Any) -> dict[str, Any]:
        if not self.kind.__dataclass_params__.eq:
            return super().compared(value)
        fields = [field.name for field in dataclasses.fields(self.kind) if field.compare]
        return {self.stored_name(name): getattr(value, name, None) for name in fields}

    def is_compared(self, name: str) -> bool:
        field = self.kind.__dataclass_fields__[self.own_name(name)]
        return bool(field.compare) or not self.kind.__dataclass_params__.eq

    def _is_hashed(self, name: str) -> bool:
        return self.kind.__dataclass_fields__[self.own_name(name)].hash is not False

    def _is_copied(self, name: str) -> bool:
        return bool(self.kind.__dataclass_fields__[self.own_name(name)].init)


class Model(Record):
    """A model of pydantic 2, which is not imported here."""

    family = schemas.MODEL

    def __init__(self, kind: Any, name: str, renamed: Mapping[str, str]) -> None:
        super().__init__(kind, name, renamed)
        if kind.model_config.get("extra") == "allow":
            self.family = schemas.OPEN_MODEL
        for key, field in (kind.model_fields | kind.__private_attributes__).items():
            self._add_field(key, pydantic_fields.default_of(field), field.default_factory)
        # In ``model_fields_set``, a carried field must not count as one that has taken its name.
        for taken in renamed.keys() - renamed.values():
            self._own[taken], self._stored[f"${taken}$"] = f"${taken}$", taken

    def _fields_of(self, value: Any) -> dict[str, Any]:
        found = vars(value) | (value.__pydantic_private__ or {})
        data = {name: found[name] for name in map(self.own_name, self.names) if name in found}
        data[FIELDS_SET] = sorted(map(self.stored_name, value.model_fields_set))
        if value.model_extra:
            data[EXTRA] = value.model_extra
        return data

    def _make(self, kind: Any, fields: dict[str, Any], others: dict[str, Any]) -> Any:
        private = {name: fields.pop(name) for name in kind.__private_attributes__}
        allows_extra = self.family == schemas.OPEN_MODEL
        instance = kind.__new__(kind)
        instance.__setstate__(
            {
                "__dict__": fields,
                "__pydantic_fields_set__": set(map(self.own_name, others.get(FIELDS_SET, ()))),
                "__pydantic_extra__": others.get(EXTRA, {}) if allows_extra else None,
                "__pydantic_private__": private or None,
            }
        )
        return instance
