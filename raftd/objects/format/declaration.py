"""The function with which a program declares a class, and the checks of its arguments."""

import dataclasses
import enum
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar, overload

from raftd.objects.format import classes, standard_types

T = TypeVar("T")

_OWN_FORMS: Final = (*classes.EMPTY_FACTORIES, type(None))


@overload
def storable(
    kind: type[T],
    /,
    *,
    name: str | None = None,
    encode: Callable[[T], Any] | None = None,
    decode: Callable[[Any], T] | None = None,
    version: int = 1,
    renamed: Mapping[str, str] | None = None,
) -> type[T]: ...
@overload
def storable(
    *,
    name: str | None = None,
    encode: Callable[[Any], Any] | None = None,
    decode: Callable[[Any], Any] | None = None,
    version: int = 1,
    renamed: Mapping[str, str] | None = None,
) -> Callable[[type[T]], type[T]]: ...
def storable(
    kind: Any = None,
    /,
    *,
    name: Any = None,
    encode: Any = None,
    decode: Any = None,
    version: int = 1,
    renamed: Any = None,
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
        version: Of these two functions. To change what they store, keep the declaration, and add
            another one after it with the next version.
        renamed: The stored names of fields or members that were renamed: ``{"new": "old"}``.

    Raises:
        TypeError: The class needs ``encode`` and ``decode``, or cannot be stored as a value.
        ValueError: Another class has this name, or ``version`` or ``renamed`` does not fit it.
    """
    if kind is None:
        return partial(
            storable, name=name, encode=encode, decode=decode, version=version, renamed=renamed
        )
    if not isinstance(kind, type):
        raise TypeError(f"raftd.storable takes a class, not {kind!r}")
    if name is not None and not (isinstance(name, str) and name):
        raise ValueError(f"the name of a storable class is a string, not {name!r}")
    if version != 1 and kind in classes.BY_TYPE:
        name = name or classes.BY_TYPE[kind].name
    name = name or kind.__qualname__.rpartition("<locals>.")[2]
    if hasattr(kind, "_raftd_marker"):
        raise TypeError(f"{name} is a replicated class; it is stored in an attribute as it is")
    if kind in _OWN_FORMS or kind in standard_types.BY_TYPE:
        raise TypeError(f"{name} needs no declaration")
    if encode is not None or decode is not None or version != 1:
        form: classes.Form = _hooks_of(kind, name, (encode, decode), version)
    else:
        form = _form_of(kind, name, _checked_names(renamed))
    _check_renamed(form, renamed or {})
    other = classes.BY_NAME.get(form.name)
    # A module may be loaded again, or be __main__ and be imported too. The newest class is made.
    modules = {kind.__module__, other.kind.__module__ if other else kind.__module__}
    if other and len(modules) > 1 and not modules & {"__main__", "__mp_main__"}:
        raise ValueError(
            f"a class of {other.kind.__module__} is stored as {form.name!r} already; give this one"
            " another name with raftd.storable(name=...)"
        )
    classes.BY_TYPE[kind] = classes.BY_NAME[form.name] = form
    return kind


def _hooks_of(kind: type, name: str, hooks: tuple[Any, Any], version: int) -> classes.Hooks:
    if not all(map(callable, hooks)):
        raise TypeError(f"{name} needs both encode= and decode=")
    before = classes.BY_TYPE.get(kind)
    earlier = before.versions if isinstance(before, classes.Hooks) and before.name == name else []
    if type(version) is not int or not 1 <= version <= len(earlier) + 1:
        raise ValueError(
            f"the next version of {name} is {len(earlier) + 1}, not {version!r}; keep the"
            " declarations of all earlier versions, because stored values need them"
        )
    return classes.Hooks(kind, name, [*earlier[: version - 1], hooks])


def _checked_names(renamed: Any) -> Mapping[str, str]:
    names = {} if renamed is None else renamed
    if isinstance(names, Mapping) and all(type(each) is str for each in (*names, *names.values())):
        return names
    raise ValueError(f'renamed= takes a dict such as {{"new": "old"}}, not {renamed!r}')


def _check_renamed(form: classes.Form, renamed: Mapping[str, str]) -> None:
    kind = form.kind
    lists = ("_fields", "model_fields", "__private_attributes__", "__dataclass_fields__")
    own = {name for each in lists for name in getattr(kind, each, ())}
    own |= {each.name for each in kind.__members__.values()} if form.is_enum else set()
    for new, old in renamed.items():
        is_mangled = form.is_attribute(old) and new[:1] == "_" and "__" in new
        if isinstance(form, classes.Hooks) or not (new in own or is_mangled):
            raise ValueError(f"{form.name} has no field or member {new!r} that could be renamed")
        if list(map(form.stored_name, {*own, *renamed})).count(old) > 1:
            raise ValueError(f"{form.name} would store two fields or members as {old!r}")


def _form_of(kind: type, name: str, renamed: Mapping[str, str]) -> classes.Form:
    if issubclass(kind, enum.Flag):
        return classes.Flag(kind, name, renamed)
    if issubclass(kind, enum.Enum):
        return classes.Enum(kind, name, renamed)
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return classes.NamedTuple(kind, name, renamed)
    if hasattr(kind, "__pydantic_fields_set__") and hasattr(kind, "model_fields"):
        return classes.Model(kind, name, renamed)
    if dataclasses.is_dataclass(kind):
        with suppress(TypeError):  # It is abstract, or extends a built-in type.
            return classes.Dataclass(kind, name, renamed)
    raise TypeError(
        f"{name} is not an enum, a dataclass, a named tuple or a pydantic model; say how it is"
        f" stored with raftd.storable({name}, encode=..., decode=...), or put @raftd.storable above"
        " @dataclass"
    )
