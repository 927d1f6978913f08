"""Instances that carry stored fields which their class lacks, so that writing them loses none.

Such an instance has a subclass of the declared class. So the fields also follow it through
``dataclasses.replace``, ``_replace``, ``model_copy`` and other copies.
"""

import copy
import dataclasses
from abc import ABCMeta
from collections.abc import Callable
from functools import cache
from typing import Any, Final, NamedTuple

from raftd.objects.format import classes
from raftd.objects.format.features import applying


class Carried(NamedTuple):
    """Fields by their stored names."""

    values: dict[str, Any]
    # The names of those that tell it from an instance with the same other fields.
    distinct: tuple[str, ...] = ()
    # Other members have one of these, and so would tell it from an instance that a method makes.
    is_in_use: bool = False


NOTHING: Final = Carried({})


def carried_by(value: Any) -> Carried:
    return getattr(value, "_raftd_carried", NOTHING) if issubclass(type(value), _Base) else NOTHING


def make(form: classes.Record, data: dict[str, Any], carried: Carried) -> Any:
    """Return an instance with these fields."""
    if not carried.values:
        return form.read(data)
    kind = _carrier(form.kind)
    classes.BY_TYPE[kind] = form
    instance = form.read(data, kind)
    object.__setattr__(instance, "_raftd_carried", carried)
    return instance


def _carrying(plain: Any, carried: Carried) -> Any:
    form: Any = classes.BY_TYPE[type(plain)]
    return make(form, form.write(plain), carried)


def _plain(value: Any) -> Any:
    if not issubclass(type(value), _Base):
        return value
    form = classes.BY_TYPE[type(value)]
    return form.read(form.write(value))


class _Base:
    __slots__ = ()

    def __init_subclass__(cls) -> None:
        """The program's own hook for subclasses is not meant for these."""

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return _carrying, (_plain(self), carried_by(self))

    def __copy__(self) -> Any:
        return _carrying(copy.copy(_plain(self)), carried_by(self))

    def __deepcopy__(self, memo: Any = None) -> Any:
        return _carrying(*copy.deepcopy((_plain(self), carried_by(self)), memo))


@dataclasses.dataclass
class _Replaceable:
    """``dataclasses.replace`` passes this on to the constructor, while ``fields`` hides it."""

    _raftd_carried: dataclasses.InitVar[Carried] = NOTHING


@cache
def _carrier(kind: Any) -> type:
    namespace = {"__module__": kind.__module__, "__qualname__": kind.__qualname__}
    if issubclass(kind, tuple):
        namespace["_replace"] = namespace["__replace__"] = _replace
    else:
        namespace["__slots__"] = ("_raftd_carried",)
    if dataclasses.is_dataclass(kind):
        fields = kind.__dataclass_fields__ | _Replaceable.__dataclass_fields__
        namespace |= {"__dataclass_fields__": fields, "__init__": _initializer(kind)}
    if kind.__eq__ is not object.__eq__:
        namespace |= {"__eq__": _equals, "__ne__": object.__ne__}
        namespace["__hash__"] = kind.__hash__ and _hash
    namespace |= {name: _comparison(name) for name in ("__lt__", "__le__", "__gt__", "__ge__")}
    # The metaclass of pydantic would build the model anew.
    new: Any = ABCMeta.__new__ if isinstance(kind, ABCMeta) else type.__new__
    made: type = new(type(kind), kind.__name__, (_Base, kind), namespace)
    return made


def _initializer(kind: Any) -> Callable[..., None]:
    def initialize(self: Any, /, *args: Any, _raftd_carried: Any = NOTHING, **kwargs: Any) -> None:
        kind.__init__(self, *args, **kwargs)
        object.__setattr__(self, "_raftd_carried", _raftd_carried)

    return initialize


def _replace(self: Any, /, **changes: Any) -> Any:
    return _carrying(_plain(self)._replace(**changes), carried_by(self))


def _equals(self: Any, other: Any) -> Any:
    mine, theirs = carried_by(self), carried_by(other)
    if mine.distinct and theirs.distinct:
        if any(
            mine.values.get(name) != theirs.values.get(name)
            for name in {*mine.distinct, *theirs.distinct}
        ):
            return False
    elif applying.version and (mine.is_in_use or theirs.is_in_use):
        return False
    return _plain(self) == _plain(other)


def _hash(self: Any) -> int:
    """Keep it apart from an instance without these fields, or a stored set would lose an item."""
    distinct = carried_by(self).distinct
    return hash((_plain(self), distinct)) if distinct else hash(_plain(self))


def _comparison(name: str) -> Callable[[Any, Any], Any]:
    return lambda self, other: getattr(_plain(self), name)(_plain(other))
