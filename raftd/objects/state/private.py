"""Copies and compares the private attributes that are not stored.

A method gets a copy of such an attribute. If the copy has changed when the method returns, it is
stored, or the call is refused. So no change stays in the memory of one process.

What serves the process is shared instead, and its changes are its own: callbacks, locks, loggers,
files and connections.
"""

import dataclasses
import enum
import operator
import re
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, MappingView, Sized
from contextlib import suppress
from datetime import tzinfo
from functools import cached_property, lru_cache, partial
from pathlib import PurePath
from types import (
    GetSetDescriptorType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any, Final, NoReturn

from raftd.objects.format import classes, log, standard_types
from raftd.objects.format.carried import carried_by
from raftd.objects.format.codec import Unstorable, parse_text, text_of
from raftd.objects.format.features import applying
from raftd.objects.format.instances import new_value, parts_of, set_state
from raftd.objects.format.namespaces import defined_in, members_of
from raftd.objects.format.placeholders import Unknown, meaning
from raftd.objects.format.schemas import Schema
from raftd.objects.format.sets import OrderedFrozenSet, OrderedSet
from raftd.objects.state import subclasses
from raftd.objects.state.base import (
    Place,
    Stateful,
    assign,
    attributes_of,
    dict_of,
    is_private,
    layout,
)
from raftd.objects.state.state import State

Own = Callable[[Stateful], Stateful | None]
"""Returns the stand-in for an object of the state in question; None for any other."""

_PLAIN: Final = frozenset({str, int, bool, bytes, type(None)})
_IMMUTABLE: Final = frozenset({float, complex, range, re.Pattern, *standard_types.BY_TYPE})
_SETS: Final[dict[type, Any]] = {
    set: OrderedSet,
    frozenset: OrderedFrozenSet,
    OrderedSet: OrderedSet,
    OrderedFrozenSet: OrderedFrozenSet,
}
_COLLECTIONS: Final = (defaultdict, OrderedDict, Counter, deque)
SHARED_PACKAGES: Final = frozenset(
    "_asyncio _contextvars _queue _thread _weakrefset asyncio concurrent logging multiprocessing"  # noqa: SIM905
    " queue selectors socket ssl threading weakref zoneinfo"
    " datadog loguru opentelemetry prometheus_client raftwire statsd structlog".split()
)
_SHARED_PROTOCOLS: Final = (
    ("__call__",),
    ("__enter__",),
    ("__aenter__",),
    ("acquire", "release"),
    ("debug", "info", "warning", "error"),
)
_SHARED_DATA: Final = (PurePath, tzinfo, re.Match, MappingProxyType, MappingView)
"""Values that methods may get without a copy, although they do not serve the process."""


@lru_cache(1024)
def warn_of_guess(where: str, why: str) -> None:
    """Say once that an attribute is taken to belong to the process."""
    log.warning(
        "%s %s, so it is taken to belong to this process, and its changes are not stored; if that"
        " is right, name it in local= of the class; otherwise keep the data in a public attribute",
        where,
        why,
    )


@lru_cache(1024)
def warn_of_class_value(owner: str, name: str, route: str) -> None:
    """Say once that calls get a mutable value of a class without a copy."""
    log.warning(
        "%s.%s is a value of the class, and calls get it without a copy %s, so its changes are not"
        " stored; if it is data, set it in __init__ under a public name; if it is a constant, write"
        " its name in capitals",
        owner,
        name,
        route,
    )


def package_of(kind: type) -> str:
    """The class of a proxy may have a descriptor as its ``__module__``, and one in C none."""
    return str(getattr(kind, "__module__", "")).partition(".")[0]


def warn_if_guessed(where: str, kind: type) -> None:
    package = package_of(kind)
    is_known = package in sys.stdlib_module_names or package in {*SHARED_PACKAGES, "raftd"}
    if not is_known and not issubclass(kind, (enum.Enum, type)):
        warn_of_guess(where, f"holds a {kind.__name__}")


@lru_cache(1024)
def _is_shared(kind: type) -> bool:
    """Return whether the instances of a class belong to the process, or never change."""
    if issubclass(kind, (enum.Enum, ModuleType, Unknown)):
        return True
    if kind in classes.BY_TYPE or dataclasses.is_dataclass(kind):
        return False
    names = set(members_of(kind))
    return (
        any(package_of(base) in SHARED_PACKAGES for base in kind.__mro__)
        or any(names.issuperset(protocol) for protocol in _SHARED_PROTOCOLS)
        or ("__del__" in names and "__next__" not in names)  # A copy would release what it holds.
    )


def has_a_node(instance: Stateful) -> bool:
    binding = instance._raftd
    return binding is not None and not (isinstance(binding, Place) and binding.state.link.local)


@lru_cache(1024)
def class_values(kind: type) -> tuple[str, ...]:
    """Return the attributes of a class that a method could change in place through ``self``.

    Those with names in capitals are taken to be constants, and are not copied for each call.
    """
    names = []
    for name, value in _variables(kind):
        held: Any = type(value)
        if hasattr(held, "__get__") or held in {*_PLAIN, *_IMMUTABLE, tuple, frozenset, object}:
            continue
        if isinstance(value, Stateful) or not _is_shared(held):
            names.append(name)
        else:
            warn_if_guessed(f"{kind.__name__}.{name}", held)
    return tuple(names)


def _variables(kind: type) -> list[tuple[str, Any]]:
    return [
        (name, value)
        for name, value in sorted(members_of(kind).items())
        if not name.startswith(("__", "_raftd", "_abc_"))
        if not (name.rpartition("__")[2].isupper() or name in layout(kind).local)
    ]


def warn_of_tuples(kind: type) -> None:
    """Name the tuples of a class that have mutable items; too slow for a call if one is large."""
    for name, value in _variables(kind):
        parts = reachable(value, inner_values).values() if type(value) is tuple else ()
        if any(map(_changes_in_place, set(map(type, parts)))):
            warn_of_class_value(kind.__name__, name, "because it is a tuple")


def _changes_in_place(kind: Any) -> bool:
    is_constant = issubclass(kind, (tuple, frozenset, *_SHARED_DATA))
    return (is_data(kind) and not is_constant) or issubclass(kind, Stateful)


def present(instance: Stateful, name: str) -> tuple[Any, ...]:
    """Return the value, or none, that an object has for itself or from its class."""
    values = attributes_of(instance) if name in layout(type(instance)).slots else dict_of(instance)
    try:
        return (values[name],)  # In one step, since another thread may delete it.
    except KeyError:
        kind: type = type(instance)
        return (getattr(kind, name),) if name in class_values(kind) else ()


def is_covered(instance: Stateful, name: str) -> bool:
    """Return whether a reset has covered a public value of the class, which calls must not get."""
    kind: type = type(instance)
    return not is_private(name) and name in class_values(kind) and name in dict_of(instance)


def note_initial_private(state: State) -> None:
    """Note the private attributes of nested objects that have not been noted yet."""
    for path in state.prototypes.keys() - state.initial_private.keys():
        values = attributes_of(state.prototypes[path])
        for name, own in state.shadowed.get(path, {}).items():
            values.pop(name, None)
            if own:
                values[name] = own[0]
        state.initial_private[path] = {
            name: Fingerprint(value, partial(is_in, state), identities=False)
            for name, value in values.items()
            if is_private(name) and name not in layout(type(state.prototypes[path])).local
        }


def is_in(state: State, instance: Stateful) -> bool:
    """Return whether an object is one of the program's objects of this state."""
    place = instance._raftd
    return isinstance(place, Place) and state.objects.get(place.path) is instance


def belongs_to_process(value: Any) -> bool:
    """Return whether a value is shared with methods, such as a lock or a callback."""
    kind: Any = type(value)
    return not issubclass(kind, (enum.Enum, Stateful, Unknown)) and _is_shared(kind)


def is_resource(value: Any) -> bool:
    """The same, except for plain data such as a path or a zone."""
    return belongs_to_process(value) and not issubclass(type(value), _SHARED_DATA)


def shared_in(state: State, value: Any) -> list[int]:
    """Return the ids of the parts of a value that belong to the process."""
    return [
        id(part)
        for part in Fingerprint(value, lambda instance: True, for_reads=True).shared
        if not issubclass(type(part), _SHARED_DATA)
        and not (issubclass(type(part), Stateful) and is_in(state, part))
    ]


@lru_cache(1024)
def is_data(kind: Any) -> bool:
    """Return whether something in an instance may change, and it does not serve the process."""
    if issubclass(kind, (dict, list, set, deque)):
        return True
    if _is_shared(kind) or issubclass(kind, (Stateful, Iterator)):
        return False
    return not (kind in _PLAIN or kind in _IMMUTABLE or kind is object)


def is_watched(kind: Any) -> bool:
    """Return whether the changes that a read makes in an instance are hidden from calls."""
    is_container = issubclass(kind, (dict, list, tuple, set, deque, bytearray))
    return (is_container or kind in classes.BY_TYPE) and is_data(kind)


def mutable_parts(value: Any) -> dict[int, Any]:
    """Return the parts of a value that can be changed in place, by their ids; outer ones first."""
    return {key: part for key, part in reachable(value, inner_values).items() if is_mutable(part)}


def is_mutable(part: Any) -> bool:
    kind: Any = type(part)
    return is_data(kind) and kind not in (tuple, frozenset)


def repeated_parts(value: Any) -> list[Any]:
    """Return the parts of a value that it holds in several places."""
    parts = reachable(value, inner_values)
    counts = Counter(id(each) for part in ([value], *parts.values()) for each in inner_values(part))
    return [part for key, part in parts.items() if counts[key] > 1]


def reachable(first: Any, following: Callable[[Any], Iterable[Any]]) -> dict[int, Any]:
    """Return a value and all that it leads to, by their ids."""
    found: dict[int, Any] = {}
    waiting = [first]
    while waiting:
        value = waiting.pop()
        # A class without a hash cannot be looked up, and its instances are never stored.
        metaclass: Any = type(type(value))
        if metaclass.__hash__ and type(value) not in _PLAIN and id(value) not in found:
            found[id(value)] = value
            waiting += following(value)
    return found


@lru_cache(1024)
def slots_of(kind: type) -> list[Any]:
    """Return the descriptors of the slots of a class, and that of its ``__dict__``."""
    return [
        member
        for base in kind.__mro__
        for name, member in defined_in(base).items()
        if isinstance(member, MemberDescriptorType)
        or (name == "__dict__" and isinstance(member, GetSetDescriptorType))
        if member.__objclass__ in kind.__mro__  # A decorator may have copied it from another class.
    ]


def inner_values(value: Any) -> Iterator[Any]:
    """Yield the keys, items, slots and ``__dict__`` of a value, without running its code."""
    kind: Any = type(value)
    if not is_data(kind):
        return
    if issubclass(kind, dict):
        yield from list(dict.values(value))
    for base in (dict, list, tuple, set, frozenset, deque):
        if issubclass(kind, base):
            yield from list(base.__iter__(value))
    yield from slot_values(value)


def slot_values(value: Any) -> Iterator[Any]:
    """Yield the slots and ``__dict__`` of a value, without running its code."""
    kind: Any = type(value)
    for slot in slots_of(kind):
        with suppress(AttributeError):
            yield slot.__get__(value)


def _contents(instance: Stateful) -> dict[Any, Any]:
    """Return the attributes of an object without a node, including the items of a collection."""
    values = attributes_of(instance)
    for name in layout(type(instance)).item_tables:
        if hasattr(instance, name):
            values[name] = getattr(instance, name).copy()
    return values


class _Unusable:
    """Stands for an iterator, which each use would change."""

    def __init__(self, where: str) -> None:
        self._where = where

    def __iter__(self) -> "_Unusable":
        return self

    def __next__(self) -> NoReturn:
        raise Unstorable(f"{self._where} holds an iterator, which cannot be stored; use a number")


class Overtaken(BaseException):
    """A read or a setter may have changed the value that was being copied."""


def duplicate(
    value: Any,
    where: str,
    own: Own,
    *,
    ordered: bool = True,
    sharing: Callable[[str, Any], None] | None = None,
    overtaken: Sized = (),
) -> Any:
    """Return a copy of a value that shares only what belongs to the process.

    Args:
        ordered: The copy is for a replicated method, so its sets have a fixed order.
        sharing: Is called with ``where`` and each part that is not copied.
        overtaken: Once it has an item, the next part raises `Overtaken` and has no other effect.
    """
    if type(value) in _PLAIN:
        return value
    return _Copier(where, own, ordered, sharing, overtaken).copy(value)


def new_copier() -> Callable[[Any], Any]:
    """Return a `duplicate` for readers, which copies each part once over all its calls."""
    return _Copier("", lambda instance: instance, False).copy


class _Copier:
    _for_reads = False

    def __init__(
        self,
        where: str,
        own: Own,
        ordered: bool,
        sharing: Callable[[str, Any], None] | None = None,
        overtaken: Sized = (),
    ) -> None:
        self._overtaken = overtaken
        self._sharing = sharing
        self._where = where
        self._own = own
        self._ordered = ordered
        # By id. The original is kept, so that its id is not used again.
        self._done: dict[int, tuple[Any, Any]] = {}

    def _key(self, key: Any) -> Any:
        return self.copy(key)

    def _note(self, value: Any, result: Any) -> Any:
        self._done[id(value)] = value, result
        return result

    def copy(self, value: Any) -> Any:
        kind: Any = type(value)
        if kind in _PLAIN or kind in _IMMUTABLE:
            return value
        if self._overtaken:
            raise Overtaken
        if id(value) in self._done:
            return self._done[id(value)][1]
        if kind is list:
            result = self._note(value, [])
            result += [item if type(item) in _PLAIN else self.copy(item) for item in value.copy()]
            return result
        if kind is dict:
            result = self._note(value, {})
            for key, item in value.copy().items():
                result[self._key(key)] = item if type(item) in _PLAIN else self.copy(item)
            return result
        if kind is tuple:
            return tuple([self.copy(item) for item in value])
        if kind in _SETS:
            made = _SETS[kind] if self._ordered else kind
            return self._note(value, made([self._key(item) for item in value.copy()]))
        if issubclass(kind, Stateful):
            return self._replicated(value)
        if kind is MethodType or hasattr(kind, "_raftd_rebound"):
            if self._sharing:
                self._sharing(self._where, value)
            return self._method(value)
        if _is_shared(kind):
            return self._shared(value)
        if issubclass(kind, Iterator):
            return _Unusable(self._where) if self._ordered else value
        return self._object(value)

    def _shared(self, value: Any) -> Any:
        if self._ordered:
            warn_if_guessed(self._where, type(value))
        if not applying.features.follows_references:
            return value
        if self._sharing:
            self._sharing(self._where, value)
        return self._note(value, self._partial(value) if type(value) is partial else value)

    def _partial(self, value: "partial[Any]") -> Any:
        """Bind a partial to the stand-ins of the object and its methods."""

        def bind(part: Any) -> Any:
            if isinstance(part, Stateful):
                stand_in = self._own(part)
                return part if stand_in is None else stand_in
            is_method = type(part) is MethodType or hasattr(type(part), "_raftd_rebound")
            return self._method(part) if is_method else part

        if self._ordered and applying.transaction is not None:
            value = applying.transaction.state.partials.get(value, value)
        parts = [value.func, *value.args, *value.keywords.values()]
        bound = list(map(bind, parts))
        if all(map(operator.is_, parts, bound, strict=True)):
            return value
        count = 1 + len(value.args)
        return partial(
            bound[0], *bound[1:count], **dict(zip(value.keywords, bound[count:], strict=True))
        )

    def _replicated(self, instance: Stateful) -> Any:
        if (stand_in := self._own(instance)) is not None:
            return stand_in
        if has_a_node(instance):
            return instance
        result = self._note(instance, object.__new__(type(instance)))
        values = _contents(instance)
        try:
            names = sorted(values)
        except TypeError:  # The other keys of ``vars`` may be a cache of this member alone.
            names = sorted(name for name in values if isinstance(name, str))
        for name in names:
            assign(result, name, self.copy(values[name]))
        return result

    def _method(self, method: Any) -> Any:
        """Bind a method of the object itself to its stand-in; any other is a callback."""
        target = method.__self__
        if not isinstance(target, Stateful) or (stand_in := self._own(target)) is None:
            return method
        if type(method) is MethodType:
            return MethodType(method.__func__, stand_in)
        return method._raftd_rebound(stand_in)

    def _object(self, value: Any) -> Any:
        try:
            parts = parts_of(value, for_reads=self._for_reads)
        finally:
            if self._overtaken:  # Also instead of an error that the change has caused.
                raise Overtaken
        if parts is None or type(value) is object:
            return self._shared(value)
        factory, arguments, state, items, pairs = parts
        try:
            result = self._note(value, factory(*self.copy(arguments)))
            if state is not None:
                set_state(result, self.copy(state))
            for item in items:
                result.append(self.copy(item))
            for key, item in pairs:
                result[self._key(key)] = self.copy(item)
        except RecursionError:
            raise
        except Exception:
            return self._note(value, self._shared(value))  # What cannot be copied is not mere data.
        return result


class Fingerprint:
    """The types, contents and order of a value at one moment.

    Args:
        is_own: Tells the objects of the state in question, whose contents are not included.
        identities: Tell one lock or callback from another.
        schemas: Given if the result decides what is stored, which must not depend on the fields
            that this member's classes have.
        for_reads: See `parts_of`.
    """

    def __init__(
        self,
        value: Any,
        is_own: Callable[[Stateful], bool],
        *,
        identities: bool = True,
        schemas: Mapping[str, Schema] | None = None,
        for_reads: bool = False,
    ) -> None:
        self.has_shared = self._has_data = False
        self.shared: list[Any] = []  # Without the factories of defaultdicts.
        self._is_own = is_own
        self._identities = identities
        self._schemas = schemas or {}
        self._for_reads = for_reads
        self._seen: dict[int, tuple[int, Any]] = {}  # By id: a number, and the value itself.
        self._caches: list[tuple[int, dict[str, Any]]] = []  # With the number of their owner.
        self.parts = self._of(value), self._of(self._caches) if self._caches else None
        del self._seen, self._is_own, self._caches

    def for_call(self) -> Any:
        """Return the parts that decide whether a call stores the value."""
        return self.parts[0] if applying.features.ignores_caches else self.parts

    def differs_from(self, initial: "Fingerprint | None") -> bool:
        """Return whether the value must be stored, in an object that would get ``initial``.

        Locks and callbacks are always those of the process, and so are the places for them: a
        program may fill in None or an empty list on some members only.
        """
        if not self._has_data and (self.has_shared or (initial and initial.has_shared)):
            return False
        return initial is None or bool(self.for_call() != initial.for_call())

    def _of(self, value: Any) -> Any:
        kind: Any = type(value)
        if kind in _PLAIN or kind in _IMMUTABLE or issubclass(kind, enum.Enum):
            self._has_data = self._has_data or value is not None
            return value if kind is str else (kind, repr(value) if kind in _IMMUTABLE else value)
        if kind is tuple:
            return kind, *map(self._of, value)
        if kind in _SETS:
            return _SETS[kind], frozenset(map(self._of, value.copy()))
        if kind is Unknown:
            return kind, self._of(meaning(value))
        is_replicated = issubclass(kind, Stateful)
        if (self._is_own(value) or has_a_node(value)) if is_replicated else _is_shared(kind):
            return self._shared(value)
        if id(value) in self._seen:
            return self._seen[id(value)][0]
        self._seen[id(value)] = len(self._seen), value
        if kind is list:
            return kind, *map(self._of, value)
        if kind is dict:
            items = value.copy()  # Another thread may be changing it.
            return kind, *map(self._of, items), *map(self._of, items.values())
        if is_replicated:
            return kind, self._of(dict(sorted(_contents(value).items())))
        parts = None if issubclass(kind, Iterator) else parts_of(value, for_reads=self._for_reads)
        if parts and (names := _cached_properties(kind)):
            parts[2] = self._without_caches(parts[2], names)
        if parts and isinstance(form := classes.BY_TYPE.get(kind), classes.Record):
            # A carried field counts unless it has its default, as on the members that have it.
            kept = carried_by(value)
            parts += [(name, kept.values[name]) for name in sorted(kept.unusual)]
            if form.keeps_attributes and form.name in self._schemas:
                parts[2] = _without_carried_defaults(parts[2], form, self._schemas[form.name])
        first = len(self.shared)
        found = self._shared(value) if parts is None else (kind, self._of(parts[1:]))
        has_more = len(self.shared) > first
        if kind is defaultdict and has_more and self.shared[first] is value.default_factory:
            del self.shared[first]
        return found

    def _without_caches(self, state: Any, names: frozenset[str]) -> Any:
        """Set aside the caches that `parts_of` leaves: beside slots, and in a pydantic model."""

        def rest(own: dict[str, Any]) -> dict[str, Any] | None:
            if cached := {key: item for key, item in own.items() if key in names}:
                self._caches.append((len(self._seen), cached))
            return {key: item for key, item in own.items() if key not in names} or None

        if type(state) is tuple and len(state) == 2 and type(state[0]) is dict:
            return rest(state[0].copy()), state[1]
        if type(state) is dict and type(state.get("__dict__")) is dict:
            return state | {"__dict__": rest(state["__dict__"].copy())}
        return state

    def _shared(self, value: Any) -> Any:
        if isinstance(value, type):  # The arguments of most objects name their class.
            return type, value
        self.has_shared = True
        if not self._identities:  # Such a fingerprint is kept, and must not hold a connection open.
            return "shared", 0
        self.shared.append(value)
        return "shared", id(value)


@lru_cache(1024)
def _cached_properties(kind: type) -> frozenset[str]:
    members = members_of(kind)
    return frozenset(k for k, each in members.items() if issubclass(type(each), cached_property))


def _without_carried_defaults(state: Any, form: classes.Record, schema: Schema) -> Any:
    """Return the state of a stored dataclass as its constructor would have made it."""
    if type(state) is not dict:
        return state
    defaults = {
        name
        for name in (schema.parts.keys() - form.name_set) & state.keys()
        if form.stored_name(name) == name
        if text_of(state[name]) == text_of(new_value(schema.parts[name].default, parse_text))
    }
    return {name: item for name, item in state.items() if name not in defaults} or None


class _Saver(_Copier):
    _for_reads = True

    def __init__(
        self, earlier: Mapping[int, tuple[Any, Any]], undone: Callable[[Any], Any]
    ) -> None:
        super().__init__("", lambda instance: instance, False)
        self.classes: set[type] = set()
        self.declared: list[Any] = []  # The outermost instances of declared classes.
        self.has_skipped = self._is_in_declared = False
        self._earlier, self._undone = earlier, undone

    def copy(self, value: Any) -> Any:
        if type(value) in _PLAIN:
            return value
        if found := self._earlier.get(id(value)) or self._done.get(id(value)):
            return found[1]
        if (former := self._undone(value)) is value:
            return super().copy(value)
        return self._note(value, super().copy(former))

    def _key(self, key: Any) -> Any:
        return key  # A read must still find it, and its hash may be its identity.

    def _method(self, method: Any) -> Any:
        return method

    def _object(self, value: Any) -> Any:
        outer = self._is_in_declared
        if not (outer or is_watched(type(value))):
            self.has_skipped |= type(value) is not object
            return value
        if type(value) not in _COLLECTIONS:
            self.classes.add(type(value))
        self._is_in_declared = outer or type(value) in classes.BY_TYPE  # Hooks may store any part.
        if self._is_in_declared and not outer:
            self.declared.append(value)
        kind: Any = type(value)
        try:
            if (base := subclasses.base_of(kind)) is None:
                return super()._object(value)
            result = self._note(value, base.__new__(kind))
            subclasses.fill(result, value, self.copy)
            return result
        finally:
            self._is_in_declared = outer


def save(
    value: Any, copies: dict[int, tuple[Any, Any]], undone: Callable[[Any], Any]
) -> tuple[Any, set[type]]:
    """Return a copy of the containers and declared classes, and the classes of its instances.

    Args:
        copies: By id, the parts that have a copy already, with that copy; it gets the new ones.
        undone: Returns the value to copy in the place of a part.
    """
    saver = _Saver(copies, undone)
    result = saver.copy(value)
    if saver.has_skipped and (declared := saver.declared):
        saver = _Saver(copies, undone)
        result = saver.copy((declared, value))[1]  # Those first: they may hold a skipped object.
    copies.update(saver._done)
    return result, saver.classes
