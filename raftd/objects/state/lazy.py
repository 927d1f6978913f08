"""The keys or values of a large dict in a replicated method, which may need only the first.

They are a list that fills itself when it is used. But ``heapq`` and pydantic read a list without
calling its methods. So until it is filled it holds placeholders, which notice that; the call is
then run again with ordinary lists. It is also run again if nothing is known of a list's use.
"""

import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import count, islice
from threading import get_ident
from typing import Any, Final, Literal, NoReturn, SupportsIndex

from raftd.objects.format.codec import ItemView
from raftd.objects.format.features import applying
from raftd.objects.state import representers
from raftd.objects.state.views import DictView

LAZY_ITEMS_LEAST: Final = 1000
"""The list of a smaller dict is always made."""

_PLACEHOLDERS: Final = 3
"""Enough that ``heapq`` compares two of them, even after it has taken one."""


class NeedsLists(BaseException):
    """The call must be run again without `Features.reads_lazily`."""


class Loan:
    """What has become of one lazy list during a call."""

    def __init__(self, made: "_LazyList") -> None:
        self.list = weakref.ref(made)
        self._thread, self._has_copies = get_ident(), False
        self.is_used = self.is_filled = self.is_bypassed = False
        placeholders = [_Placeholder(self) for _ in range(_PLACEHOLDERS)]
        self._placeholders = list(map(weakref.ref, placeholders))
        list.extend(made, placeholders)

    def fill(self) -> None:
        if self.is_filled or (made := self.list()) is None:
            return
        if get_ident() != self._thread:  # The method's changes of these items would be lost.
            self._has_copies = True
        is_intact = list.__len__(made) == _PLACEHOLDERS
        list.__setitem__(made, slice(None), list(made._items))
        self.is_used = self.is_filled = True
        self.is_bypassed |= not is_intact or self._has_placeholders()

    def _has_placeholders(self) -> bool:
        return any(each() is not None for each in self._placeholders)

    def end(self, error: Exception | None) -> bool:
        """Fill a list that outlives the call; return whether it has acted as an ordinary one."""
        # A placeholder may have caused the exception; its traceback then holds the list.
        is_suspect = isinstance(error, TypeError) or (error is not None and self.list() is not None)
        is_known = self.is_filled or (self.is_used and not is_suspect)
        self.fill()
        return is_known and not (self.is_bypassed or self._has_copies or self._has_placeholders())


class _Placeholder:
    __slots__ = ("__weakref__", "_loan")

    def __init__(self, loan: Loan) -> None:
        object.__setattr__(self, "_loan", loan)


def _bypassed(placeholder: _Placeholder, /, *_: object, **__: object) -> NoReturn:
    object.__getattribute__(placeholder, "_loan").is_bypassed = True
    raise NeedsLists


# All that can be done with a value.
for _name in {*vars(int), *vars(str), *vars(dict), *vars(set), "__setattr__", "__call__"}:
    if _name[:2] == "__" and _name not in (*vars(_Placeholder), "__new__", "__class_getitem__"):
        setattr(_Placeholder, _name, _bypassed)


class _LazyList(list[Any], ItemView):
    __slots__ = ("__weakref__", "_items", "_loan", "_size")
    _items: Iterable[Any]
    _loan: Loan
    _size: int

    def __new__(cls, /, *args: Any) -> Any:
        """Make an ordinary list, for ``type(value)(items)`` as in ``dataclasses.asdict``."""
        return list(*args)

    def __len__(self) -> int:
        self._loan.is_used = True
        return super().__len__() if self._loan.is_filled else self._size

    def __iter__(self) -> Iterator[Any]:
        self._loan.is_used = True
        return (
            super().__iter__() if self._loan.is_filled else _iterate(self._loan, iter(self._items))
        )

    def __getitem__(self, index: Any) -> Any:
        loan = self._loan
        if type(index) is int and not loan.is_filled:
            if index == 0:
                return next(iter(self))
            # ``array`` takes the number of placeholders for the length, and then asks for each.
            loan.is_bypassed |= 0 < index < _PLACEHOLDERS
        loan.fill()
        return super().__getitem__(index)

    def __radd__(self, other: object) -> Any:
        self._loan.fill()
        return NotImplemented  # Python goes on with ``+`` or ``+=`` of the other list.

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        # YAML asks for this protocol, and would write a tag; copy and pickle use later ones.
        self._loan.is_bypassed |= protocol == 2
        return list, (self.copy(),)


def _for_yaml(lazy: _LazyList) -> list[Any]:
    lazy._loan.is_bypassed = True  # Copies would get no anchor.
    return lazy.copy()


def _iterate(loan: Loan, items: Iterator[Any]) -> Iterator[Any]:
    """Yield the first item by itself, and the others as an iterator of the list would."""
    for at in count():
        if at or loan.is_filled:
            loan.fill()
            if (whole := loan.list()) is not None:
                yield from islice(list.__iter__(whole), at, None)
                return
        try:
            yield next(items)
        except StopIteration:
            return


def _filling(name: str) -> Callable[..., Any]:
    def method(*args: Any, **kwargs: Any) -> Any:
        for each in args:
            if type(each) is _LazyList:
                each._loan.fill()
        return getattr(list, name)(*args, **kwargs)

    return method


for _name, _method in vars(list).items():
    is_own = _name in (*vars(_LazyList), "__new__", "__getattribute__", "__class_getitem__")
    if callable(_method) and not is_own:
        setattr(_LazyList, _name, _filling(_name))


def as_list(items: Mapping[str, Any], part: Literal["keys", "values"]) -> list[Any]:
    """Return the keys or the values of a dict, for its method of that name."""
    is_lazy = applying.version and applying.features.reads_lazily
    if not (is_lazy and isinstance(items, DictView) and len(items) >= LAZY_ITEMS_LEAST):
        return list(items if part == "keys" else items.values())
    representers.register(_LazyList, _for_yaml)
    made = list.__new__(_LazyList)
    made._items, made._size, made._loan = items.moment(part), len(items), Loan(made)
    applying.transaction.loans.append(made._loan)
    return made
