"""Access to the attributes and methods of a replicated object, for the other modules."""

import inspect
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from threading import get_ident
from types import MemberDescriptorType
from typing import Any, ClassVar, Final, NamedTuple, TypeVar, cast

from raftd.objects.format.calls import MethodSpec, join
from raftd.objects.format.codec import ItemView
from raftd.objects.format.features import applying
from raftd.objects.format.listing import Listing
from raftd.objects.format.namespaces import defined_in
from raftd.objects.format.tables import DICT, LIST, OBJECT, STAMP, ReadOnlyDraft
from raftd.objects.state.state import State
from raftd.objects.state.views import DictView, Items, ListView, RowView, freeze

_Class = TypeVar("_Class", bound=type["Stateful"])

VIEWS: Final[dict[bytes, type[RowView]]] = {DICT: DictView, LIST: ListView}

BUILT_IN: Final[dict[bytes, type["Stateful"]]] = {}
"""The built-in classes by their marker."""

PLAIN_OBJECT: Final = OBJECT + b"Replicated"
"""The marker of every class that is not a collection."""


class Place(NamedTuple):
    """The state that one of the program's objects belongs to, and its path there."""

    state: State
    path: str


@dataclass(slots=True)
class Scope:
    """The context of the call that runs on a working copy."""

    missing: Callable[[Any, str], None]  # Called for a missing attribute; may add it.
    unique_id: Callable[[], str]  # Returns an id that is unique within the object.
    path: str = ""
    assigned: set[str] = field(default_factory=set)
    fetched: set[str] = field(default_factory=set)
    deleted: set[str] = field(default_factory=set)  # Only private ones.
    sought: set[str] = field(default_factory=set)  # It has looked for these in ``__dict__``.
    removed: set[str] = field(default_factory=set)  # It has tried to remove these.
    # For the attributes that are copies of the process's own: what to compare them with.
    borrowed: dict[str, Any] = field(default_factory=dict)
    unreadable: tuple[str, ...] = ()  # The attributes that need a class which this member lacks.


class Stateful:
    """The base of `raftd.Replicated`."""

    _raftd: Place | Scope | None = None
    _raftd_marker: ClassVar[bytes]
    _raftd_version: ClassVar[int] = 1
    _raftd_local: ClassVar[frozenset[str]] = frozenset()


def built_in(kind: _Class) -> _Class:
    """Register a class that stored state may name; no other is instantiated from data."""
    kind._raftd_marker = OBJECT + kind.__name__.encode()
    BUILT_IN[kind._raftd_marker] = kind
    return kind


def is_built_in(kind: type[Stateful]) -> bool:
    return BUILT_IN.get(kind._raftd_marker) is kind


def in_call(instance: Stateful) -> Any:
    """Return the working copy of a program's object that a method has reached; else None."""
    transaction = applying.transaction
    if transaction is None or applying.converts or transaction.state.reader == get_ident():
        return None
    return transaction.stand_in(instance) if applying.features.follows_references else None


def behind_proxy(instance: Stateful) -> Any:
    """Return the node's object if one of its own calls or reads has reached its proxy; else itself.

    The closures of a `SharedNode` lead there, and its node cannot answer a request meanwhile.
    """
    place = object.__getattribute__(instance, "_raftd")
    if type(place) is not Place or (hosted := place.state.hosted) is None:
        return instance
    is_call = applying.transaction is not None and applying.transaction.state is hosted
    if hosted.reader == get_ident() or (is_call and applying.features.follows_references):
        return hosted.objects.get(place.path, instance)
    return instance


def is_read_by_its_node(instance: Stateful) -> bool:
    """Return whether a read-only method on a `SharedNode` has reached this proxy."""
    hosted = behind_proxy(instance)
    return hosted is not instance and cast(Place, hosted._raftd).state.reader == get_ident()


class ItemTable:
    """Declares that an attribute is a dict or a list that is stored item by item.

    During a call, and until the object is first used, the value is in the object's ``__dict__``.
    Otherwise this descriptor builds it from the table.

    Args:
        timed: Each member keeps `Timers` for its rows.
    """

    def __init__(self, marker: bytes, *, timed: bool = False) -> None:
        self.marker = marker
        self.timed = timed

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def accepts(self, value: object) -> bool:
        return isinstance(value, (dict, DictView) if self.marker == DICT else (list, ListView))

    def __get__(self, instance: Stateful | None, owner: type) -> Any:
        if instance is None:
            return self
        place = instance._raftd
        if not isinstance(place, Place):
            raise AttributeError(self._name)
        if applying.version and (copy := in_call(instance)) is not None:
            items = getattr(applying.transaction.for_callback(copy), self._name)
            return items._copies.whole(items) if isinstance(items, RowView) else items
        state, path = place.state, join(place.path, self._name)
        state.require_readable()
        with state.lock:
            if state.row(path) != self.marker:
                raise AttributeError(self._name)
            table = state.tables[path]
            if state.reader == get_ident():
                return VIEWS[self.marker](ReadOnlyDraft(table), path, _no_stamp, False)
            if isinstance(table.snapshot, ItemView):
                return table.snapshot
            listing = Listing(table, self.marker, state.schemas)
            if state.initial is None:
                # Without a node the program may change it, as in the set-up of a test.
                items = Items(listing.value()) if self.marker == DICT else listing.value()
                return dict_of(instance).setdefault(self._name, items)
            table.snapshot = listing  # The next change of the table removes this.
        snapshot = freeze(listing.value(), lambda: state.handed_out.add((place.path, self._name)))
        with state.lock:
            if table.snapshot is listing:
                table.snapshot = snapshot
        return snapshot


def _no_stamp() -> bytes:
    return bytes(STAMP.size)


class Layout(NamedTuple):
    """The slots, item tables, methods and cached properties that a class declares or inherits."""

    kind: type
    slots: dict[str, Any]
    item_tables: dict[str, ItemTable]
    methods: dict[str, tuple[MethodSpec, Callable[..., Any]]]
    caches: set[str]
    has_own_getattr: bool  # It hides the one by which a working copy gets private attributes.
    local: frozenset[str]  # The attributes that are declared to belong to the process.


def layout(kind: type) -> Layout:
    """Return the layout of a class, which is cached in the class."""
    found: Layout | None = getattr(kind, "_raftd_layout", None)
    if found is None or found.kind is not kind:  # Inherited, or copied by a dataclass with slots.
        found = _inspect(kind)
        type.__setattr__(kind, "_raftd_layout", found)
    return found


def _inspect(kind: type) -> Layout:
    hook = getattr(kind, "__getattr__", None)
    has_own_getattr = hook is not None and getattr(hook, "__module__", "") != "raftd.objects.object"
    local = frozenset(name for base in kind.__mro__ for name in vars(base).get("_raftd_local", ()))
    found = Layout(kind, {}, {}, {}, set(), has_own_getattr, local)
    for base in reversed(kind.__mro__):
        for name, value in defined_in(base).items():
            found.caches.discard(name)
            if isinstance(value, MemberDescriptorType):
                found.slots[name] = value
            elif isinstance(value, ItemTable):
                found.item_tables[name] = value
            elif isinstance(value, cached_property):
                found.caches.add(name)
            # Other decorators around the method have copied this attribute.
            elif isinstance(spec := getattr(value, "_raftd_spec", None), MethodSpec):
                found.methods[name] = spec, value
            elif isinstance(value, property) and hasattr(value.fget, "_raftd_spec"):
                found.methods[name] = value.fget._raftd_spec, value.fget  # type: ignore[union-attr, assignment]
    return found


def dict_of(instance: Stateful) -> dict[str, Any]:
    """Return the ``__dict__`` of an object; ``vars`` gives the guarded one of the program."""
    values: dict[str, Any] = object.__getattribute__(instance, "__dict__")
    return values


def attributes_of(instance: Stateful) -> dict[str, Any]:
    """Return an object's instance attributes, including those in slots."""
    found = dict_of(instance).copy()
    found.pop("_raftd", None)
    found.pop("__orig_class__", None)  # Set by ``ReplicatedDict[int]()``.
    for name, slot in layout(type(instance)).slots.items():
        try:
            found[name] = slot.__get__(instance)
        except AttributeError:
            continue
    return found


def is_held(instance: Stateful, name: str) -> bool:
    """Return whether anything but an object's own attribute refers to its value."""
    attribute = {name: object()}
    copies = dict(attributes_of(instance)), dict(attribute)
    own, alone = (sys.getrefcount(each.get(name)) for each in copies)
    return own > alone  # Also for a value of the class: many refer to None.


def of_class(instance: Stateful, name: str) -> Any:
    """Return an attribute as an object without a value of its own has it; else AttributeError."""
    kind = type(instance)
    found = [vars(base)[name] for base in kind.__mro__ if name in vars(base)]
    if not found or name in layout(kind).slots:
        raise AttributeError(name)
    return found[0].__get__(instance, kind) if hasattr(type(found[0]), "__get__") else found[0]


def is_private(name: object) -> bool:
    """Return whether a name begins with ``_``; a key of ``vars`` may be empty, or no string."""
    return isinstance(name, str) and name[:1] == "_"


def is_plain_attribute(kind: type, name: object) -> bool:
    """Return whether an attribute is assigned and deleted without any code of the program."""
    if not isinstance(name, str):  # Only ``vars`` can assign such a key.
        return False
    member = inspect.getattr_static(kind, name, None)
    return name in layout(kind).slots or not inspect.isdatadescriptor(member)


def assignment(instance: Stateful, name: str, value: Any) -> tuple[Any, ...]:
    """Return a built-in function and its arguments, which set an attribute without any hook."""
    slot = layout(type(instance)).slots.get(name)
    if slot is None:
        return dict_of(instance).__setitem__, name, value
    return slot.__set__, instance, value


def assign(instance: Stateful, name: str, value: Any) -> None:
    function, *arguments = assignment(instance, name, value)
    function(*arguments)


def removal(instance: Stateful, name: str) -> tuple[Any, ...]:
    """Like `assignment`, but for removing an attribute that the object has by then."""
    slot = layout(type(instance)).slots.get(name)
    return (dict_of(instance).pop, name, None) if slot is None else (slot.__delete__, instance)


def class_at(state: State, path: str, marker: bytes) -> type[Stateful]:
    """Return the class of the object that is stored at ``path`` with this marker."""
    known = state.prototypes.get(path)
    if known is not None and known._raftd_marker == marker:
        return type(known)
    return BUILT_IN[marker]
