"""The classes that a program has declared storable, and how their instances are taken apart.

Stored data has the declared name of a class, and only a class that was declared is ever made.
"""

import copy
import dataclasses
import enum
import json
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property, partial
from types import MemberDescriptorType
from typing import Any, Final, NoReturn, TypeVar, overload

from raftd.objects.format import standard_types
from raftd.objects.format.features import applying, lacking

T = TypeVar("T")

FEATURE_PREFIX: Final = "class "

BY_TYPE: Final[dict[type, "Form"]] = {}
BY_NAME: Final[dict[str, "Form"]] = {}

_EMPTY_FACTORIES: Final = (list, dict, set, frozenset, tuple, str, bytes, int, float, bool)
_OWN_FORMS: Final = (*_EMPTY_FACTORIES, type(None))
_FIELDS_SET: Final = "$set"
_EXTRA: Final = "$extra"


class Form:
    """How the instances of one class are stored.

    Attributes:
        names: Its fields or members, which a node announces.
        defaults: The fields whose default is a constant, with that value.
        is_enum: A value that it cannot read is then a newer member, rather than malformed.
    """

    def __init__(self, kind: type, name: str) -> None:
        self.kind: Any = kind
        self.is_enum = False
        self.name = name
        self.names: list[str] = []
        self.defaults: dict[str, Any] = {}

    def write(self, value: Any) -> Any:
        """Return a storable value from which `read` makes an equal instance."""
        raise NotImplementedError

    def read(self, data: Any) -> Any:
        raise NotImplementedError

    def needs(self, data: Any) -> Iterable[str]:
        """Return the `names` that a member must know to read ``data`` without loss."""
        return ()

    def feature(self) -> str:
        return FEATURE_PREFIX + json.dumps([self.name, self.names])


class _Hooks(Form):
    def __init__(
        self, kind: type, name: str, encode: Callable[[Any], Any], decode: Callable[[Any], Any]
    ) -> None:
        super().__init__(kind, name)
        self._encode, self._decode = encode, decode

    def write(self, value: Any) -> Any:
        data = self._encode(value)
        self._decode(data)  # The call fails now, rather than every later one.
        return data

    def read(self, data: Any) -> Any:
        return self._decode(data)


class _Enum(Form):
    """A member is stored by its name, and a combination of flags by its number."""

    def __init__(self, kind: type[enum.Enum], name: str) -> None:
        super().__init__(kind, name)
        self.is_enum, self._is_flag = True, issubclass(kind, enum.Flag)
        members = kind.__members__
        if self._is_flag:
            self.names = sorted(
                {bit for each in members.values() for bit in self.needs(each.value)}
            )
        else:
            self.names = list(members)

    def write(self, value: enum.Enum) -> Any:
        return value.value if self._is_flag else value.name

    def read(self, data: Any) -> Any:
        return self.kind(data) if self._is_flag else self.kind[data]

    def needs(self, data: Any) -> Iterable[str]:
        if self._is_flag:
            return [f"flag {1 << bit}" for bit in range(data.bit_length()) if data >> bit & 1]
        return [data]


class Record(Form):
    """An instance is stored as its fields, and made again without ``__init__`` or validation."""

    def __init__(self, kind: type, name: str) -> None:
        super().__init__(kind, name)
        self._factories: dict[str, Callable[[], Any]] = {}

    def _add_field(self, name: str, default: Any, factory: Any = None) -> None:
        self.names.append(name)
        if any(factory is each for each in _EMPTY_FACTORIES):
            self.defaults[name] = factory()
        elif factory is not None:
            self._factories[name] = factory
        elif default is not dataclasses.MISSING:
            self.defaults[name] = default

    def _complete(self, data: dict[str, Any]) -> dict[str, Any]:
        """Return all fields in their order; those that the class has gained get their default."""
        return {name: data[name] if name in data else self._default(name) for name in self.names}

    def _default(self, name: str) -> Any:
        if name not in self._factories:
            return copy.deepcopy(self.defaults.get(name))
        with suppress(TypeError):  # A factory of pydantic may want the other fields.
            first, second = self._factories[name](), self._factories[name]()
            if first == second:  # Otherwise it is a clock or a random id, and members would differ.
                return first
        return None

    def needs(self, data: Any) -> Iterable[str]:
        return [name for name in data if name[:1] != "$"]

    def compared(self, value: Any) -> dict[str, Any]:
        """Return the fields that decide whether two instances are equal."""
        return {name: item for name, item in self.write(value).items() if name != _FIELDS_SET}


class _NamedTuple(Record):
    def __init__(self, kind: Any, name: str) -> None:
        super().__init__(kind, name)
        for field in kind._fields:
            self._add_field(field, kind._field_defaults.get(field, dataclasses.MISSING))

    def write(self, value: Any) -> Any:
        return dict(zip(self.names, value, strict=True))

    def read(self, data: Any) -> Any:
        return tuple.__new__(self.kind, self._complete(data).values())


class _Dataclass(Record):
    """Other attributes than fields are stored too, such as those of ``__post_init__``."""

    def __init__(self, kind: Any, name: str) -> None:
        super().__init__(kind, name)
        self._has_dict = hasattr(object.__new__(kind), "__dict__")
        members = {key: item for base in kind.__mro__[::-1] for key, item in vars(base).items()}
        self._slots = {k: v for k, v in members.items() if isinstance(v, MemberDescriptorType)}
        self._caches = {k for k, v in members.items() if isinstance(v, cached_property)}
        self._caches.add("__orig_class__")
        for field in dataclasses.fields(kind):
            # A field that is a property keeps its value in another attribute.
            if field.name in self._slots or not hasattr(members.get(field.name), "__set__"):
                factory = field.default_factory
                self._add_field(
                    field.name, field.default, None if factory is dataclasses.MISSING else factory
                )

    def write(self, value: Any) -> Any:
        attributes = vars(value) if self._has_dict else {}
        data = self.defaults | {k: v for k, v in attributes.items() if k not in self._caches}
        for name, slot in self._slots.items():
            with suppress(AttributeError):
                data[name] = slot.__get__(value)
        return data

    def read(self, data: Any) -> Any:
        instance = object.__new__(self.kind)
        for name, value in (self._complete(data) | data).items():
            if name in self._slots:
                self._slots[name].__set__(instance, value)
            elif self._has_dict:
                vars(instance)[name] = value
        return instance

    def needs(self, data: Any) -> Iterable[str]:
        return [name for name in data if name in self.names or not self._has_dict]

    def compared(self, value: Any) -> dict[str, Any]:
        if not self.kind.__dataclass_params__.eq:
            return super().compared(value)
        fields = [field.name for field in dataclasses.fields(value) if field.compare]
        return {name: getattr(value, name, None) for name in fields}


class _Model(Record):
    """A model of pydantic 2, which is not imported here."""

    def __init__(self, kind: Any, name: str) -> None:
        super().__init__(kind, name)
        for key, field in (kind.model_fields | kind.__private_attributes__).items():
            has_default = type(field.default).__name__ != "PydanticUndefinedType"
            default = field.default if has_default else dataclasses.MISSING
            self._add_field(key, default, field.default_factory)

    def write(self, value: Any) -> Any:
        found = vars(value) | (value.__pydantic_private__ or {})
        data = {name: found[name] for name in self.names if name in found}
        data[_FIELDS_SET] = sorted(value.model_fields_set)
        if value.model_extra:
            data[_EXTRA] = value.model_extra
        return data

    def read(self, data: Any) -> Any:
        values, kind = self._complete(data), self.kind
        private = {name: values.pop(name) for name in kind.__private_attributes__}
        allows_extra = kind.model_config.get("extra") == "allow"
        instance = kind.__new__(kind)
        instance.__setstate__(
            {
                "__dict__": values,
                "__pydantic_fields_set__": set(data.get(_FIELDS_SET, ())),
                "__pydantic_extra__": data.get(_EXTRA, {}) if allows_extra else None,
                "__pydantic_private__": private or None,
            }
        )
        return instance


class Unknown:
    """A stored value that this program cannot make: it lacks the class, or a member of an enum.

    Older code can keep and move it, as it keeps attributes that it does not know. Any other use
    reports the missing code.
    """

    __slots__ = ("_raftd_payload",)
    _raftd_payload: list[Any]

    def __init__(self, payload: list[Any]) -> None:
        object.__setattr__(self, "_raftd_payload", payload)

    def _lack(self, *_: object) -> NoReturn:
        name = self._raftd_payload[0]
        if name in BY_NAME:
            lacking(f"a version of the class {name} that can read it")
        lacking(f"the class {name}, declared with raftd.storable")

    __getattr__ = __setattr__ = __bool__ = __format__ = __iter__ = __len__ = _lack
    __getitem__ = __lt__ = __le__ = __gt__ = __ge__ = __int__ = __float__ = __index__ = _lack
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __or__ = __and__ = _lack

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Consulted by ``isinstance``, whose answer a method must not get wrong."""
        return self._lack() if applying.version else Unknown

    def __eq__(self, other: object) -> bool:
        if type(other) is Unknown:
            return bool(self._raftd_payload == other._raftd_payload)
        return self._lack() if applying.version else False

    def __hash__(self) -> int:
        return hash(self._raftd_payload[0])

    def __repr__(self) -> str:
        if applying.version:
            self._lack()
        return f"<stored {self._raftd_payload[0]}, which this program cannot read>"

    def __deepcopy__(self, memo: object) -> "Unknown":
        return self


@overload
def storable(
    kind: type[T],
    /,
    *,
    name: str | None = None,
    encode: Callable[[T], Any] | None = None,
    decode: Callable[[Any], T] | None = None,
) -> type[T]: ...
@overload
def storable(
    *,
    name: str | None = None,
    encode: Callable[[Any], Any] | None = None,
    decode: Callable[[Any], Any] | None = None,
) -> Callable[[type[T]], type[T]]: ...
def storable(
    kind: Any = None, /, *, name: Any = None, encode: Any = None, decode: Any = None
) -> Any:
    """Declare that replicated objects may hold, take and return instances of a class.

    ::

        @raftd.storable
        @dataclass
        class Order: ...


        raftd.storable(Fraction, encode=str, decode=Fraction)

    An enum, a dataclass, a named tuple or a pydantic model needs nothing more; any other class
    needs ``encode`` and ``decode``. Declare it in every process, before the node is started. A
    subclass needs a declaration of its own.

    Args:
        name: Its name in stored data; by default that of the class, without its module. Give the
            old one if you rename the class.
        encode: Returns a storable value for an instance.
        decode: Makes the instance from such a value. Both must do the same on every member.

    Raises:
        TypeError: The class needs ``encode`` and ``decode``, or cannot be stored as a value.
        ValueError: Another class has this name.
    """
    if kind is None:
        return partial(storable, name=name, encode=encode, decode=decode)
    if not isinstance(kind, type):
        raise TypeError(f"raftd.storable takes a class, not {kind!r}")
    if name is not None and not (isinstance(name, str) and name):
        raise ValueError(f"the name of a storable class is a string, not {name!r}")
    form = _form_of(kind, name or kind.__qualname__.rpartition("<locals>.")[2], encode, decode)
    other = BY_NAME.get(form.name)
    # A module may be loaded again, or be __main__ and be imported too. The newest class is made.
    modules = {kind.__module__, other.kind.__module__ if other else kind.__module__}
    if other and len(modules) > 1 and not modules & {"__main__", "__mp_main__"}:
        raise ValueError(
            f"a class of {other.kind.__module__} is stored as {form.name!r} already; give this one"
            " another name with raftd.storable(name=...)"
        )
    BY_TYPE[kind] = BY_NAME[form.name] = form
    return kind


def _form_of(kind: type, name: str, encode: Any, decode: Any) -> Form:
    if hasattr(kind, "_raftd_marker"):
        raise TypeError(f"{name} is a replicated class; it is stored in an attribute as it is")
    if kind in _OWN_FORMS or kind in standard_types.BY_TYPE:
        raise TypeError(f"{name} needs no declaration")
    if encode is not None or decode is not None:
        if not (callable(encode) and callable(decode)):
            raise TypeError(f"{name} needs both encode= and decode=")
        return _Hooks(kind, name, encode, decode)
    if issubclass(kind, enum.Enum):
        return _Enum(kind, name)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return _NamedTuple(kind, name)
    if hasattr(kind, "__pydantic_fields_set__") and hasattr(kind, "model_fields"):
        return _Model(kind, name)
    if dataclasses.is_dataclass(kind):
        with suppress(TypeError):  # It is abstract, or extends a built-in type.
            return _Dataclass(kind, name)
    raise TypeError(
        f"{name} is not an enum, a dataclass, a named tuple or a pydantic model; say how it is"
        f" stored with raftd.storable({name}, encode=..., decode=...), or put @raftd.storable above"
        " @dataclass"
    )
