"""Instances that carry stored fields which their class lacks, so that writing them loses none.

Such an instance is of exactly the declared class, as it is on the members that have the fields. So
they are kept in a table by its identity. When a class first has such an instance, it gets wrappers
that pass the fields on to copies and compare them; for other instances these change nothing.

An instance that a method builds from a listing of another one's fields cannot get them. The
wrappers count such listings, so that the member stops before it stores what others would not.
"""

import dataclasses
import functools
import inspect
import operator
import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, NamedTuple

from raftd.objects.format import classes
from raftd.objects.format.features import applying
from raftd.objects.format.pydantic_fields import config_of

_COPIERS: Final = ("__copy__", "__deepcopy__", "__replace__", "_replace", "__setstate__")
_LISTERS: Final = ("__iter__", "_asdict")
_DUMPERS: Final = ("model_dump", "model_dump_json")
_VALIDATORS: Final = ("__init__", "model_validate")
_ORDERINGS: Final = ("__lt__", "__le__", "__gt__", "__ge__")
_UNPRUNED_LEAST: Final = 64


class Carried(NamedTuple):
    """Fields by their stored names."""

    values: dict[str, Any]
    # Those that tell it from an instance without them: the position in the schema, and the default.
    distinct: dict[str, tuple[int, Any]]
    unusual: frozenset[str] = frozenset()  # Those that do not have their default.
    # Those that ``dataclasses.replace`` gives their default again.
    uncopied: frozenset[str] = frozenset()
    usual: frozenset[str] = frozenset()  # Those with their recorded default, as in a new instance.


NOTHING: Final = Carried({}, {})


class _Table:
    """The carried fields by the id of their instance.

    Tuples and slots allow no weak reference. So an entry holds its instance, whose id is then never
    used again, and is removed some time after nothing else does.
    """

    def __init__(self) -> None:
        self.entries: dict[int, tuple[Any, Carried]] = {}
        self._prune_at = _UNPRUNED_LEAST

    def add(self, instance: Any, carried: Carried) -> None:
        self.entries[id(instance)] = instance, carried
        if len(self.entries) > self._prune_at:
            self._prune()

    def _prune(self) -> None:
        unused = _references((object(), NOTHING))
        # The newest first: an instance is made after those in its fields, and holds them.
        for key in reversed(list(self.entries)):
            if (entry := self.entries.get(key)) and _references(entry) == unused:
                self.entries.pop(key, None)
        self._prune_at = 2 * len(self.entries) + _UNPRUNED_LEAST


def _references(entry: tuple[Any, Carried]) -> int:
    return sys.getrefcount(entry[0])


_table: Final = _Table()
_preparing: Final = threading.RLock()


def _after_fork() -> None:
    with suppress(RuntimeError):  # A host that forks in C may run only the hooks of the child.
        _preparing.release()


# A client in a forked child must find neither this lock taken nor a class half prepared.
os.register_at_fork(
    before=_preparing.acquire, after_in_parent=_preparing.release, after_in_child=_after_fork
)


def carried_by(value: Any) -> Carried:
    entry = _table.entries.get(id(value))
    return NOTHING if entry is None else entry[1]


def carry(instance: Any, carried: Carried) -> Any:
    """Give an instance these fields, and return it."""
    if carried.values:
        if "_raftd_carried" not in vars(type(instance)):
            _prepare(type(instance))
        _table.add(instance, carried)
    return instance


def _prepare(kind: Any) -> None:
    wrappers: dict[str, Callable[[Any], Any]] = {"__reduce_ex__": _reducing}
    wrappers |= dict.fromkeys(_COPIERS, _copying)
    if isinstance(classes.BY_TYPE.get(kind), classes.Model):
        wrappers["copy"] = _copying
    if not dataclasses.is_dataclass(kind):
        wrappers |= dict.fromkeys(_LISTERS, _listing)
    with _preparing:
        if "_raftd_carried" in vars(kind):
            return
        if _compares_fields(kind.__eq__):
            wrappers |= {"__eq__": _equating, "__hash__": _hashing}
            if kind.__ne__ is tuple.__ne__:
                kind.__ne__ = object.__ne__
        for name in _ORDERINGS:
            if _compares_fields(getattr(kind, name)):
                wrappers[name] = _ordering
        if dataclasses.is_dataclass(kind):
            wrappers["__init__"] = _initializing
            del wrappers["__replace__"]  # It is ``dataclasses.replace``.
            type.__setattr__(kind, "__dataclass_fields__", _FieldsOf(kind.__dataclass_fields__))
        for name, wrap in wrappers.items():
            if (original := getattr(kind, name, None)) is not None:
                setattr(kind, name, functools.wraps(original)(wrap(original)))
        for form in list(classes.BY_TYPE.values()):
            if isinstance(form, classes.Record) and form.validates:
                _prepare_holder(form.kind, rebuilds=_is_rebuilt(kind, form.kind))
        # Last, since other threads no longer wait for the lock once they see it.
        type.__setattr__(kind, "_raftd_carried", property(_replaced))


# --- copies -------------------------------------------------------------------------------------


def _copying(original: Any) -> Callable[..., Any]:
    def copy(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        result = _unlisted(original, self, *args, **kwargs)
        is_copy = type(result) is type(self) and result is not self
        return carry(result, carried_by(self)) if is_copy else result

    return copy


def _reducing(original: Any) -> Callable[..., Any]:
    def reduce(self: Any, protocol: int, /) -> Any:
        reduced, carried = _unlisted(original, self, protocol), carried_by(self)
        if carried is NOTHING or isinstance(reduced, str):
            return reduced
        if protocol == 2:  # YAML asks for it, and needs a factory with a name.
            is_plain = carried.values.keys() <= carried.usual and not applying.version
            whole = _rebuild, (carried, reduced[0], *reduced[1]), *reduced[2:]
            return reduced if is_plain else whole
        return functools.partial(_rebuild, carried, reduced[0]), *reduced[1:]

    return reduce


def _rebuild(carried: Carried, factory: Callable[..., Any], /, *args: Any) -> Any:
    return carry(factory(*args), carried)


@dataclasses.dataclass
class _Replaceable:
    """``dataclasses.replace`` passes this on to the constructor, while ``fields`` hides it."""

    _raftd_carried: dataclasses.InitVar[Any] = None


class _FieldsToReplace(dict[str, Any]):
    def values(self) -> Any:
        return [*super().values(), *_Replaceable.__dataclass_fields__.values()]


class _FieldsOf(dict[str, Any]):
    """The ``__dataclass_fields__`` of a class, which has one more for an instance that carries."""

    def __init__(self, fields: dict[str, Any]) -> None:
        super().__init__(fields)  # Pydantic takes it from ``vars`` of a base class.
        self._own, self._extended = fields, _FieldsToReplace(fields)

    def __get__(self, instance: Any, owner: type | None = None) -> dict[str, Any]:
        if carried_by(instance) is NOTHING:
            return self._own
        _count_listing(instance, 1)
        return self._extended


def _replaced(instance: Any) -> Carried:
    """Return the fields that ``dataclasses.replace`` would pass on if the class had them."""
    _count_listing(instance, -1)
    values, distinct, unusual, uncopied, usual = carried_by(instance)
    return Carried(
        {name: value for name, value in values.items() if name not in uncopied},
        {name: place for name, place in distinct.items() if name not in uncopied},
        unusual - uncopied,
        uncopied,
        usual - uncopied,
    )


def _initializing(original: Any) -> Callable[..., None]:
    def initialize(self: Any, /, *args: Any, _raftd_carried: Any = NOTHING, **kwargs: Any) -> None:
        original(carry(self, _raftd_carried), *args, **kwargs)

    return initialize


# --- listings -----------------------------------------------------------------------------------


def _count_listing(instance: Any, step: int, *, is_revalidated: bool = False) -> None:
    if applying.version and applying.transaction is not None:
        listed, form = applying.transaction.listed, classes.BY_TYPE[type(instance)]
        fields = carried_by(instance).unusual
        if isinstance(form, classes.Model) and not is_revalidated:
            # Where the listing has a default, a model that is built from it counts that as set.
            fields |= {name for name in carried_by(instance).values if name[:1] != "_"}
        for field in fields:
            listed[form.name, field] = listed.get((form.name, field), 0) + step


def is_listed(name: str, field: str) -> bool:
    """Return whether the running call has taken apart an instance with a value in this field."""
    return (
        applying.transaction is not None and applying.transaction.listed.get((name, field), 0) > 0
    )


def _listing(original: Any) -> Callable[..., Any]:
    def list_fields(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if carried_by(self) is not NOTHING:
            _count_listing(self, 1)
        return original(self, *args, **kwargs)

    return list_fields


def _prepare_holder(kind: Any, *, rebuilds: bool) -> None:
    """Count the instances that pydantic takes apart in another class, without calling them."""
    for name in (*_DUMPERS, *_VALIDATORS * rebuilds):
        method = inspect.getattr_static(kind, name, None)
        original = getattr(method, "__func__", method)
        if original is not None and not hasattr(original, "_raftd_lists_parts"):
            wrapper = _listing_parts(original, validates=name in _VALIDATORS)
            setattr(kind, name, wrapper if method is original else type(method)(wrapper))


def _listing_parts(original: Any, *, validates: bool) -> Any:
    @functools.wraps(original)
    def list_parts(*args: Any, **kwargs: Any) -> Any:
        if applying.version and validates:
            _count_parts(
                [args[1:], kwargs], args[0] if isinstance(args[0], type) else type(args[0])
            )
        elif applying.version:
            _count_parts(args[0], None)
        return original(*args, **kwargs)

    vars(list_parts)["_raftd_lists_parts"] = True
    return list_parts


def _is_rebuilt(kind: type, holder: type) -> bool:
    """Return whether the validation of ``holder`` makes a given instance anew from its fields."""
    config = config_of(holder if config_of(kind) is None else kind)
    return issubclass(kind, tuple) or (
        type(config) is dict and config.get("revalidate_instances") == "always"
    )


def _count_parts(value: Any, holder: type | None) -> None:
    """Count a listing of each instance in a value that is dumped, or validated by ``holder``."""
    form = classes.BY_TYPE.get(type(value))
    if isinstance(form, classes.Record) and (holder is None or _is_rebuilt(type(value), holder)):
        _count_listing(value, 1, is_revalidated=holder is not None)
        value = form.write(value)
    if issubclass(type(value), (dict, list, tuple, set, frozenset)):
        for item in (*value, *value.values()) if isinstance(value, dict) else value:
            _count_parts(item, holder)


def _unlisted(function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Call a function whose result gets the carried fields, so that its listings are harmless."""
    if (transaction := applying.transaction) is None:
        return function(*args, **kwargs)
    before = transaction.listed.copy()
    try:
        return function(*args, **kwargs)
    finally:
        transaction.listed = before


# --- comparisons --------------------------------------------------------------------------------


def _compares_fields(method: Any) -> bool:
    """Return whether a method would use a field that is added; the program's own would not."""
    method = inspect.unwrap(method, stop=lambda each: not inspect.isfunction(each))
    if not inspect.isfunction(method):
        return getattr(method, "__objclass__", None) is tuple
    return classes.is_generated(method) or method.__module__ == "pydantic.main"


def _hidden(one: Any, other: Any) -> list[list[Any]]:
    """Return the values by which a class with the carried fields would go on to compare the two."""
    both = carried_by(one), carried_by(other)
    places = both[0].distinct | both[1].distinct
    names = sorted(places, key=lambda name: places[name][0])
    return [[each.values.get(name, places[name][1]) for name in names] for each in both]


def _equating(original: Any) -> Callable[[Any, Any], Any]:
    def equals(self: Any, other: Any) -> Any:
        result = original(self, other)
        mine, theirs = carried_by(self).distinct, carried_by(other).distinct
        # A method must get the answer of a member that has the fields, now or when it replays the
        # call. Other code compares a value with one that it has made, and expects its own fields.
        if result is True and ((mine or theirs) if applying.version else (mine and theirs)):
            return operator.eq(*_hidden(self, other))
        return result

    return equals


def _hashing(original: Any) -> Callable[[Any], int]:
    def hash_of(self: Any) -> int:
        # Apart from an instance without these fields, or a stored set would lose an item.
        own: int = original(self)
        carried = carried_by(self)
        for name, (_, default) in carried.distinct.items():
            value = carried.values[name]
            code = _hash_of_field(value)
            # It may equal the default although it is stored otherwise, as 0.00 and 0 are.
            if not _equals_default(value, code, default):
                own = hash((own, name, code))
        return own

    return hash_of


def _hash_of_field(value: Any) -> int | None:
    try:
        return hash(value)
    except TypeError:  # The hash of its class may leave out a field that has none.
        return None


def _equals_default(value: Any, code: int | None, default: Any) -> bool:
    """Compare as a method would, since a hash is the same everywhere; False if that fails."""
    outer = applying.version, applying.fills_container, applying.lacking
    try:
        if code != _hash_of_field(default):  # A later hash may reject the former default.
            return False
        applying.version, applying.fills_container = applying.version or 1, False
        return bool(_unlisted(operator.eq, value, default))
    except classes.HOST_FAULTS:
        raise
    except Exception:
        return False
    finally:
        applying.version, applying.fills_container, applying.lacking = outer


def _ordering(original: Any) -> Callable[[Any, Any], Any]:
    compare = getattr(operator, original.__name__)

    def order(self: Any, other: Any) -> Any:
        result = original(self, other)
        is_hidden = carried_by(self).distinct or carried_by(other).distinct
        if is_hidden and type(other) is type(self) and result == original(other, self):
            return compare(*_hidden(self, other))  # The other fields are equal.
        return result

    return order
