"""Finds what a read changes in a container, at the cost of the parts that the read uses.

A small container is compared with a copy. For a large one the read gets a stand-in: a subclass
that passes each operation on to the container, after it has saved the parts that can be changed
through it. The stand-in also holds the items, for built-in functions that call none of its methods;
so it is kept for later reads.
"""

import copy
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, ItemsView, Iterator, ValuesView
from contextlib import suppress
from itertools import tee
from typing import Any, Final

from raftd.objects.format.codec import ItemView
from raftd.objects.format.namespaces import defined_in
from raftd.objects.state.census import Census
from raftd.objects.state.containers import shallow_copy
from raftd.objects.state.equality import are_equal, fingerprint
from raftd.objects.state.identities import rejoin_keys
from raftd.objects.state.private import is_watched, mutable_parts, repeated_parts, save
from raftd.objects.state.unsaved import Unsaved, Wrapper

LARGE_ITEMS: Final = 500
"""A container with more items than this, those of the containers in it included, has a stand-in."""

_ABSENT: Final = object()
_SCAN_SHARE: Final = 64
"""Once a read has saved one in this many items, it is faster to compare the whole container."""

_INNER_SCAN_SHARE: Final = 8
"""The same for the items of inner containers, which are often scanned one container at a time."""

_CENSUS_SHARE: Final = 2048
"""The same for the references in a value that has a `Census`."""

_HARMLESS: Final = frozenset(
    "__contains__ __len__ __eq__ __ne__ __lt__ __le__ __gt__ __ge__ __repr__"  # noqa: SIM905
    " __sizeof__ keys count index total isdisjoint issubset issuperset intersection union"
    " difference symmetric_difference __and__ __rand__ __sub__ __rsub__ __xor__ __rxor__".split()
)
"""The methods that change nothing, and return no item that could be changed."""

_REPEATED: Final = frozenset(
    "__setitem__ __delitem__ __iadd__ __ior__ __isub__ __ixor__ append appendleft"  # noqa: SIM905
    " discard extend extendleft insert move_to_end pop popitem popleft remove rotate subtract"
    " update difference_update symmetric_difference_update".split()
)
"""The changes that a stand-in repeats on its own items; filling it would make a loop quadratic."""

_NOT_PASSED_ON: Final = frozenset(
    "__new__ __init__ __getattribute__ __class_getitem__ __missing__ fromkeys".split()  # noqa: SIM905
)

Path = tuple[Any, ...]
"""The keys and indexes that lead from an attribute's value to a part of it."""

Lenders = dict[int, tuple["Visit", Path, Any]]
"""By the id of a large container: the visit that has lent its stand-in, its path, and itself."""


class _Past:
    """The parts of a value before a read; by id, since several keys may lead to one."""

    def __init__(self) -> None:
        self.copies: dict[int, tuple[Any, Any]] = {}
        self.items: dict[int, tuple[Any, dict[Any, Any]]] = {}  # A container, and replaced items.
        self.classes: frozenset[type] = frozenset()  # Of the instances among the copies.

    def save(self, value: Any) -> Any:
        """Return a copy of a part as it was."""
        done: dict[int, Any] = {}  # It may contain itself.

        def undone(part: Any) -> Any:
            if id(part) in self.items and id(part) not in done:
                done[id(part)] = former = shallow_copy(part)
                for key, item in reversed(self.items[id(part)][1].copy().items()):
                    _set_item(type(part), former, key, item)
            return done.get(id(part), part)

        made, classes = save(value, self.copies, undone)
        self.classes |= classes
        return rejoin_keys(made, self.copies, self.classes) if self.classes else made


class Saved:
    """A copy of a value, which tells whether the value has changed since."""

    __slots__ = ("_fingerprint", "census", "copy", "is_costly")
    copy: Any

    def __init__(self, value: Any, past: _Past | None = None) -> None:
        self.copy, self._fingerprint, self.is_costly = _ABSENT, None, False
        self.census: Census | None = None
        if value is not _ABSENT:
            try:
                past = past or _Past()
                self.copy, has_objects = past.save(value), bool(past.classes)
                # An instance need not equal its copy, so it is compared with its own past.
                self._fingerprint = fingerprint(value) if has_objects else None
                self.is_costly = has_objects and _has_large_object(value)
            except Exception:  # It is too deep, or a thread changes it; the read must not fail.
                self.copy = value

    def matches(self, value: Any, *, often: bool = False) -> bool:
        """Return whether a value is as it was; ``often`` makes the next comparisons faster."""
        try:
            if (census := self.census) is not None and census.is_current(value):
                return True
            if often:  # First, in case of another thread.
                census = Census(value, with_objects=self._fingerprint is not None)
            if self._fingerprint is None:
                is_same = are_equal(self.copy, value)
            else:
                is_same = self._fingerprint == fingerprint(value)
        except Exception:
            return False
        self.census = census if is_same else None
        return is_same


class Aids:
    """What the reads of one attribute keep for the later ones.

    Attributes:
        is_held: The program can change the value without fetching the attribute; None: unknown.
    """

    def __init__(self) -> None:
        self.is_held: bool | None = None
        self.has_shared_parts: bool | None = None
        self.unsaved: Unsaved | None = None
        self.is_assigned = False  # By a read or a setter, though the attribute is stored.
        self.stand_ins: dict[Path, StandIn] = {}
        self.whole: Saved | None = None  # Comparing is faster than copying.
        self.for_aliases: Any = None  # See `aliases.Group`.
        self._constant: Any = _ABSENT

    def is_constant(self, value: tuple[Any, ...] | frozenset[Any]) -> bool:
        """Return whether no item can change; only the first read looks at all of them."""
        if value is not self._constant and all(map(_is_constant, value)):
            self._constant = value
        return value is self._constant


def _is_constant(value: Any) -> bool:
    return all(map(_is_constant, value)) if isinstance(value, tuple) else not can_change(value)


class Visit:
    """One read of one attribute.

    Args:
        lenders: Shared with the visits of its aliases; a second stand-in would miss changes.
        can_reload: The value is stored, so the whole of it need not be saved.
    """

    def __init__(
        self, value: Any, aids: Aids, lenders: Lenders, *, can_reload: bool = False
    ) -> None:
        self.value = value
        self.aids = aids
        self._lenders = lenders
        self._can_reload = can_reload
        self._has_compared = self._is_withdrawn = False
        self._saved: dict[Path, tuple[Any, Saved]] = {}  # A part, and a copy from before its use.
        self._past, self._measured_at = _Past(), LARGE_ITEMS
        self._lent: dict[int, StandIn] = {}  # By the id of their container.
        self._parents: dict[Path, Any] = {}  # The first large container that each path has led to.
        self._for_aliases: dict[Path, Any] = {}  # The containers that it watches for other visits.

    def lend(self, path: Path, part: Any) -> Any:
        """Return a part of the value, or its stand-in."""
        if not can_change(part):
            return part
        if (first := self._lenders.get(id(part))) and first[0] is not self:
            lender, path, _ = first
            lender._for_aliases[path] = part
            return lender.lend(path, part)
        if id(part) in self._lent:
            self._lent[id(part)]._take_back()
        if path and () not in self._saved and self._is_scan(path):
            self.save((), self.value)
        if self._is_saved(path):
            return self.in_use(part)
        if (found := self._lent.get(id(part))) is not None:
            return found
        if not is_large(part) or getattr(part, "__dict__", None):  # A stand-in has only items.
            self.save(path, part)
            return part
        found = self.aids.stand_ins.get(path)
        if found is None or found._part is not part or not found._is_current():
            found = self.aids.stand_ins[path] = _STAND_INS[type(part)]._of(part, path)
        elif self.aids.is_held and type(part) is set:
            # Functions such as ``set`` read the stand-in's own items, and a set has no last one.
            self._has_compared = True
            if not set.__eq__(part, found):
                found._fill()
        found._visit, found._has_inner, self._lent[id(part)] = self, False, found
        self._lenders[id(part)] = self, path, part
        self._parents.setdefault(path, part)
        if type(part) is list and not self._can_reload:
            for first in part[:1]:  # ``heappop`` hands it out unseen.
                if can_change(first) and not is_large(first):
                    self.save((*path, 0), first)
        return found

    def _is_scan(self, path: Path) -> bool:
        """Return whether comparing the whole value is faster than saving further parts."""
        count, census = len(self._saved), (whole := self.aids.whole) and whole.census
        if census:
            return count > census.size // _CENSUS_SHARE
        if len(path) == 1:
            return count > max(LARGE_ITEMS, len(self.value) // _SCAN_SHARE)
        if count <= self._measured_at:
            return False
        self._measured_at = 2 * count
        return not is_large(self.value, count * _INNER_SCAN_SHARE)

    def in_use(self, part: Any) -> Any:
        """Return a saved part, or the stand-in that the read still needs and must keep current."""
        if self._is_withdrawn or (key := id(part)) not in self._lent:
            return part
        self._lent[key]._take_back()
        if self._lent[key]._has_inner:
            return self._lent[key]
        self.aids.stand_ins.pop(self._lent[key]._path, None)
        reference = weakref.ref(self._lent.pop(key))
        return part if (held := reference()) is None else self._lent.setdefault(key, held)

    def take_back(self) -> None:
        """Pass on what built-in functions have done to its stand-ins and its aliases'."""
        for key, (lender, _, _) in list(self._lenders.items()):
            if key in lender._lent:
                lender._lent[key]._take_back()

    def save_item(self, path: Path, container: Any) -> None:
        """Keep the item of a large container that is about to be replaced."""
        item = part_at(container, path[-1:])
        self._past.items.setdefault(id(container), (container, {}))[1].setdefault(path[-1], item)
        self.save(path, item)

    def _is_saved(self, path: Path) -> bool:
        saved = self._saved
        return () in saved or any(path[:end] in saved for end in range(1, len(path) + 1))

    def save(self, path: Path, part: Any) -> None:
        """Keep a copy of a part that is about to be handed out or changed."""
        if self._is_saved(path):
            return
        if path:
            self._saved[path] = part, Saved(part, self._past)
        elif self._can_reload:
            self._saved[()] = part, Saved(_ABSENT)
        else:
            if (whole := self.aids.whole) is None or not whole.matches(part, often=True):
                whole = self.aids.whole = Saved(part, self._past)
            self._saved[()] = part, whole

    @property
    def is_costly(self) -> bool:
        """Whether the read pays for a large part, however little of it it has used."""
        return self._has_compared or any(before.is_costly for _, before in self._saved.values())

    def withdraw_outdated(self) -> bool:
        """Lend the value itself from now on if it has changed under a stand-in; return whether."""
        if all(each._is_current() for each in self._lent.values()):
            return False
        self.save((), self.value)
        self._is_withdrawn = True
        return True

    def end(self) -> None:
        self.take_back()
        self._lenders.clear()  # The cycle would keep the value alive.
        for stand_in in self._lent.values():
            path, stand_in._visit = stand_in._path, None
            if self._is_saved(path):  # The read may have changed the container directly since.
                self.aids.stand_ins.pop(path, None)

    def displaced(self) -> list[Path]:
        """Return the paths that have lost an alias's container, and no longer show its changes."""
        return [at for at, part in self._for_aliases.items() if part_at(self.value, at) is not part]

    def changes(self) -> list[Path]:
        """Return the parts that the read may have changed."""
        return [
            path
            for path, (_, before) in self._saved.items()
            if not before.matches(part_at(self.value, path))
        ] + self.displaced()

    def undo(self, *, has_aliases: bool) -> Any:
        """Return the value as it was; with aliases, the value itself even if that has failed."""
        aids, saved = self.aids, self._saved
        is_intact = () not in saved and all(was.matches(part) for part, was in saved.values())
        if has_aliases and not is_intact:
            return self.value
        if () in saved or not (is_intact or aids.has_shared_parts is False):
            value = self.former()
            if aids.has_shared_parts is None and () not in saved:
                aids.has_shared_parts = not all(map(_is_constant, repeated_parts(value)))
            return value
        for path, (part, before) in reversed(self._saved.items()):
            parent, item = part_at(self.value, path[:-1]), part if is_intact else before.copy
            if parent is not self._parents.get(path[:-1]):  # Such as a replacement by an alias.
                continue
            _set_item(type(parent), parent, path[-1], item)
            if (stand_in := self._lent.get(id(parent))) is not None:
                stand_in._hold(path[-1], item)
        # It may have saved an item while another route had changed it.
        return self.former() if is_intact and not has_aliases and self.changes() else self.value

    def former(self) -> Any:
        """Return a copy of the value as it was, even while another thread runs the read."""
        while () not in self._saved:
            progress, past = (len(self._saved), len(self._past.items)), copy.copy(self._past)
            past.copies = past.copies.copy()
            value = Saved(self.value, past).copy
            if progress == (len(self._saved), len(self._past.items)):  # It saves before it changes.
                return value
        self.aids.whole = None
        return self._saved[()][1].copy


def can_change(value: Any) -> bool:
    return is_watched(type(value))


def is_large(value: Any, limit: int = 0) -> bool:
    left, waiting = limit or LARGE_ITEMS, [value] if type(value) in _STAND_INS else []
    while waiting:
        container = waiting.pop()
        left -= len(container)
        if left < 0:
            return True
        items = container.values() if isinstance(container, dict) else container
        waiting += [item for item in list(items) if type(item) in _STAND_INS]
    return False


def _has_large_object(value: Any) -> bool:
    if is_large(value):
        return True
    parts = mutable_parts(value).values()
    return sum(len(part) if type(part) in _STAND_INS else 1 for part in parts) > LARGE_ITEMS


def part_at(value: Any, path: Path) -> Any:
    try:
        for key in path:
            if type(value) not in _STAND_INS:  # A replacement, whose code must not run.
                return _ABSENT
            if isinstance(value, set):
                return key if key in value else _ABSENT
            value = dict.get(value, key, _ABSENT) if isinstance(value, dict) else value[key]
    except LookupError, TypeError:
        return _ABSENT
    return value


def _set_item(kind: Any, container: Any, key: Any, item: Any) -> None:
    """Set, add or remove an item, by the methods of a built-in class."""
    if kind is set:
        (set.discard if item is _ABSENT else set.add)(container, key)
    elif item is _ABSENT:
        with suppress(LookupError):
            kind.__delitem__(container, key)
    elif kind in (list, deque) and key >= kind.__len__(container):
        kind.append(container, item)
    else:
        kind.__setitem__(container, key, item)


class StandIn(ItemView, Wrapper):
    """Outside a read it passes everything on to its container, and saves nothing."""

    _kind: Any  # The class of the container.
    _base: Any  # The built-in class in which the stand-in holds the items.
    _path: Path
    _visit: Visit | None = None
    _has_inner = False  # It has lent a stand-in, which a route past it would leave outdated.

    def __new__(cls, /, *args: Any, **kwargs: Any) -> Any:
        """Make an ordinary container, for ``type(value)(items)`` as in ``dataclasses.asdict``."""
        return cls._kind(*args, **kwargs)

    @classmethod
    def _of(cls, part: Any, path: Path) -> "StandIn":
        made: StandIn = cls._base.__new__(cls)
        made._part, made._path = part, path
        made._fill()
        return made

    def _fill(self) -> None:
        self._base.clear(self)
        self._base.__init__(self, self._part, *([self._part.maxlen] if self._base is deque else []))

    def _repeat(self, name: str, args: list[Any], kwargs: dict[str, Any], result: Any) -> None:
        """Do to the items that it holds what a method has done to the container."""
        if self._kind is set and name == "pop":
            self._hold(result, _ABSENT)
        elif self._kind is Counter and name in ("update", "subtract"):
            for key in Counter(*args, **kwargs):
                self._hold(key, self._part[key])
        elif self._kind is Counter and name.startswith("__i"):  # These visit all items anyway.
            self._fill()
        else:
            getattr(self._base, name)(self, *args, **kwargs)

    def _is_current(self) -> bool:
        if self._base.__len__(self) != len(self._part):
            return False
        with suppress(RuntimeError):  # A thread is changing it.
            return self._base is set or (
                next(self._base.__reversed__(self), None) is next(reversed(self._part), None)
            )
        return False

    def _hold(self, key: Any, item: Any) -> None:
        _set_item(self._base, self, key, item)

    def _write(self, key: Any, item: Any) -> None:
        item = unwrapped(item)
        self._save(key)
        _set_item(self._kind, self._part, key, item)
        self._hold(key, item)

    def _save(self, key: Any) -> None:
        self._take_back()
        if self._visit is not None:
            self._visit.save_item((*self._path, key), self._part)

    def _take_back(self) -> None:
        """Pass on what a built-in function has done to the items that the stand-in holds."""

    def _lend(self, key: Any, item: Any) -> Any:
        lent = item if self._visit is None else self._visit.lend((*self._path, key), item)
        if lent is not item:
            self._has_inner = True
        return lent

    def _each(self, pairs: Any) -> Iterator[tuple[Any, Any]]:
        for key, item in pairs:
            visit = self._visit
            is_plain = visit is None or (() in visit._saved and not self._has_inner)
            yield key, item if is_plain else self._lend(key, item)

    def _current(self) -> Any:
        """Return the container, for an operation that changes nothing and hands out no item."""
        self._take_back()
        if self._has_inner and self._visit is not None:
            self._visit.take_back()
        return self._part

    def _whole(self) -> Any:
        """Return the container, for an operation that may use or change all of it."""
        self._current()
        if self._visit is not None:
            self._visit.save(self._path, self._part)
        return self._part

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._kind

    def copy(self) -> Any:
        return copy.copy(self._whole())

    __copy__ = copy

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        return copy.deepcopy(self._whole(), memo)

    def __reduce_ex__(self, protocol: Any) -> Any:
        return self._whole().__reduce_ex__(protocol)


def unwrapped(value: Any) -> Any:
    """Return the container of a stand-in, or any other value itself."""
    return value._whole() if issubclass(type(value), StandIn) else value


class _Dict(StandIn):
    _base: Any = dict

    def __iter__(self) -> Iterator[Any]:
        items: Iterator[Any] = iter(self._part)
        return items

    def __reversed__(self) -> Iterator[Any]:
        keys: Iterator[Any] = reversed(self._part)
        return keys

    def __getitem__(self, key: Any) -> Any:
        if key in self._part or self._kind is not defaultdict:
            return self._lend(key, self._part[key])
        self._save(key)
        self._hold(key, item := self._part[key])
        return item

    def __setitem__(self, key: Any, item: Any) -> None:
        self._write(key, item)

    # By the operator, since the classes of both sides decide: a Counter inherits dict's __ror__.
    def __or__(self, other: Any) -> Any:
        return self._whole() | other

    def __ror__(self, other: Any) -> Any:
        return other | self._whole()

    def get(self, key: Any, default: Any = None) -> Any:
        return self[key] if key in self._part else default

    def setdefault(self, key: Any, default: Any = None) -> Any:
        if key not in self._part:
            self[key] = default
        return self[key]

    def values(self) -> Collection[Any]:
        return _Values(self)  # type: ignore[arg-type]

    def items(self) -> Collection[Any]:
        return _Items(self)  # type: ignore[arg-type]


class _OrderedDict(_Dict):
    """Holds the order too, which ``==`` of another one reads without calling a method."""

    _base: Any = OrderedDict

    def _fill(self) -> None:
        self._base.clear(self)
        put = self._base.__setitem__  # Its ``__init__`` would call that of the stand-in.
        for key, item in dict(self._part).items():
            put(self, key, item)


class _Items(ItemsView[Any, Any]):
    _mapping: Any

    def __iter__(self) -> Any:
        return self._mapping._each(iter(self._mapping._part.items()))

    def __reversed__(self) -> Any:
        return self._mapping._each(reversed(self._mapping._part.items()))

    def __contains__(self, pair: object) -> bool:
        return pair in self._mapping._part.items()

    def __repr__(self) -> str:
        return repr(self._mapping._current().items())


class _Values(ValuesView[Any]):
    _mapping: Any

    def __iter__(self) -> Iterator[Any]:
        return (item for _, item in _Items(self._mapping))

    def __reversed__(self) -> Iterator[Any]:
        return (item for _, item in reversed(_Items(self._mapping)))

    def __repr__(self) -> str:
        return repr(self._mapping._current().values())


class _Sequence(StandIn):
    def __getitem__(self, index: Any) -> Any:
        self._take_back()
        found, at = self._part[index], range(len(self._part))[index]
        if isinstance(index, slice):
            return [item for _, item in self._each(zip(at, found, strict=True))]
        return self._lend(at, found)

    def __iter__(self) -> Iterator[Any]:
        self._take_back()
        return (item for _, item in self._each(enumerate(self._part)))

    def __reversed__(self) -> Iterator[Any]:
        self._take_back()
        indexes = reversed(range(len(self._part)))
        return (item for _, item in self._each(zip(indexes, reversed(self._part), strict=False)))


class _List(_Sequence):
    """``heapq`` changes the items that it holds, and with them their number or the first one."""

    _mark: tuple[int, int]

    def _marked(self) -> tuple[int, int]:
        size = self._base.__len__(self)
        return size, size and id(self._base.__getitem__(self, 0))

    def _fill(self) -> None:
        super()._fill()
        self._mark = self._marked()

    def _hold(self, key: Any, item: Any) -> None:
        super()._hold(key, item)
        self._mark = self._marked()

    def _repeat(self, *call: Any) -> None:
        super()._repeat(*call)
        self._mark = self._marked()

    def _take_back(self) -> None:
        if self._mark != (mark := self._marked()):
            self._mark = mark
            self._whole()[:] = self._base.copy(self)

    def append(self, item: Any) -> None:
        self._take_back()
        self._write(len(self._part), item)

    def __radd__(self, other: object) -> Any:
        self._whole()
        return NotImplemented  # Python goes on with ``+`` or ``+=`` of the other list.


class _Set(StandIn):
    def add(self, item: Any) -> None:
        if item not in self._part:
            self._write(item, item)

    def __iter__(self) -> Iterator[Any]:
        items: Iterator[Any] = iter(self._part)
        return items


def _passing_on(name: str) -> Callable[..., Any]:
    def harmless(self: StandIn, /, *args: Any, **kwargs: Any) -> Any:
        self._take_back()
        if name not in ("__len__", "__contains__", "keys"):
            self._current()
            args = tuple(a._current() if issubclass(type(a), StandIn) else a for a in args)
        return getattr(self._part, name)(*args, **kwargs)

    def other(self: StandIn, /, *args: Any, **kwargs: Any) -> Any:
        whole = self._whole()
        try:
            result = getattr(whole, name)(*map(unwrapped, args), **kwargs)
            return self if result is whole else result
        finally:
            self._fill()

    def repeated(self: StandIn, /, *args: Any, **kwargs: Any) -> Any:
        whole = self._whole()
        given = list(map(unwrapped, args))
        again = given.copy()
        for at, each in enumerate(given):
            if isinstance(each, Iterator) and (takes_items or type(args[0]) is slice):
                given[at], again[at] = tee(each)
        try:
            result = getattr(whole, name)(*given, **kwargs)
            with suppress(LookupError, ValueError):  # The container was changed directly, too.
                self._repeat(name, again, kwargs, result)
            if result is whole:  # After ``+=``, all names must still lead to one object.
                return self
            return result if self._visit is None else self._visit.in_use(result)
        finally:
            if not self._is_current():
                self._fill()

    takes_items = name.startswith(("extend", "subtract", "__i")) or name.endswith("update")
    return harmless if name in _HARMLESS else repeated if name in _REPEATED else other


def _property(name: str) -> property:
    return property(
        lambda self: getattr(self._part, name),
        lambda self, value: setattr(self._whole(), name, value),
    )


def _stand_in_for(kind: Any, own: Any) -> Any:
    names = {name for base in kind.__mro__[:-1] for name in defined_in(base)}
    names -= {*_NOT_PASSED_ON, *(name for base in own.__mro__[:-1] for name in vars(base))}
    namespace: dict[str, Any] = {"_kind": kind, "_base": getattr(own, "_base", kind)}
    for name in names:
        if callable(getattr(kind, name)):
            namespace[name] = _passing_on(name)
        elif name[0] != "_":  # Such as ``default_factory``.
            namespace[name] = _property(name)
    return type(kind.__name__, (own, kind), namespace)


_STAND_INS: Final[dict[type, Any]] = {
    kind: _stand_in_for(kind, own)
    for kind, own in (
        *((kind, _Dict) for kind in (dict, defaultdict, Counter)),
        (OrderedDict, _OrderedDict),
        (list, _List),
        (deque, _Sequence),
        (set, _Set),
    )
}
