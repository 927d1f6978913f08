"""The keys or values of a large dict in a replicated method, which may need only the first."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, Literal, NoReturn

from raftd.objects.format.codec import ItemView
from raftd.objects.format.features import applying
from raftd.objects.state.views import DictView, Moment

LAZY_ITEMS_LEAST: Final = 1000
"""A method gets the keys and values of a smaller dict as a plain list."""


class _NotRead:
    """What code finds that passes over the methods of a `LazyList`, as ``heapq`` does."""

    def __lt__(self, other: object) -> NoReturn:
        raise TypeError("the items of this large dict are not read yet; pass list(...) of them")


_NOT_READ: Final = _NotRead()


class LazyList(list[Any], ItemView):
    """A list that is filled by its first use other than iteration, ``len`` and ``[0]``."""

    def __init__(self, moment: Moment, items: Callable[[Moment], Iterator[Any]]) -> None:
        super().__init__([_NOT_READ] * 2)
        self._moment: Moment | None = moment
        self._items = items

    def _fill(self) -> None:
        if self._moment is not None:
            list.__init__(self, list(self._items(self._moment)))
            self._moment = None

    def __iter__(self) -> Iterator[Any]:
        return super().__iter__() if self._moment is None else self._items(self._moment)

    def __len__(self) -> int:
        return super().__len__() if self._moment is None else self._moment.size

    def __getitem__(self, index: Any) -> Any:
        if self._moment is not None and type(index) is int and index == 0:
            return next(iter(self))
        self._fill()
        return super().__getitem__(index)

    def __radd__(self, other: list[Any]) -> list[Any]:
        return other + self.copy()

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return list, (self.copy(),)


def _filling(method: Callable[..., Any]) -> Callable[..., Any]:
    def filled(*args: Any, **kwargs: Any) -> Any:
        for each in args:
            if type(each) is LazyList:
                each._fill()
        return method(*args, **kwargs)

    return filled


_NOT_OF_ITEMS: Final = ("__getattribute__", "__new__", "__class_getitem__")
for _name, _method in vars(list).items():
    if callable(_method) and _name not in (*vars(LazyList), *_NOT_OF_ITEMS):
        setattr(LazyList, _name, _filling(_method))


def as_list(items: Mapping[str, Any], part: Literal["keys", "values"]) -> list[Any]:
    """Return the keys or the values of a dict."""
    is_lazy = applying.version and applying.features.reads_lazily
    if is_lazy and isinstance(items, DictView) and len(items) >= LAZY_ITEMS_LEAST:
        return LazyList(items.moment(), Moment.keys if part == "keys" else Moment.values)
    return list(items if part == "keys" else items.values())
