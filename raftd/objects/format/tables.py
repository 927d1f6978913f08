"""The state of an object as tables of encoded rows, and the changes of one call to them.

Each object has a table of its attributes, named by its path: ``""`` for the outermost, ``stock``
for the one in that attribute. Each collection has a table of its items, such as ``stock.items``. An
attribute's row is its value as JSON, or a marker, which begins with ``@``.
"""

from collections.abc import Callable, Iterator, Mapping
from copy import copy
from struct import Struct
from typing import Any, Final, NoReturn
from weakref import WeakSet

DICT: Final = b"@dict"
LIST: Final = b"@list"
OBJECT: Final = b"@object "
"""Followed by the name of the built-in class that the object is an instance of."""
SET: Final = OBJECT + b"ReplicatedSet"
DELETED: Final = b"@deleted"
"""Without it, the value that ``__init__`` gives the attribute would return after a restart."""

STAMP: Final = Struct(">QI")
"""Begins each row of a dict: the revision of its insertion and a count, which give the order."""

REVISION_OFFSET: Final = 1 << 48
"""Entries add this to the revision in a stamp, from cluster version 4 on.

A lower stamp may be from a member's own ``__init__``, which counts its calls as revisions."""

LOW_STAMP: Final = bytes(2)
"""Begins the rows whose stamp lacks that offset, and no others."""

_Order = Callable[[dict[str, bytes]], Iterator[str]]
"""``iter`` or ``reversed``."""


class Table:
    """Committed rows. Those of a dict are in the order of insertion."""

    __slots__ = ("drafts", "first", "listings", "rows", "snapshot", "timers")

    def __init__(self, rows: dict[str, bytes] | None = None) -> None:
        self.rows = {} if rows is None else rows
        self.first = 0  # A list's rows are numbered from here.
        self.snapshot: Any = None  # A cache of all items, decoded; cleared by each change.
        self.timers: Any = None  # Its `Timers`, if it has any.
        self.listings: WeakSet[Any] | None = None  # Each `Listing` that has not copied the rows.
        self.drafts: WeakSet[Draft] | None = None  # Each `Draft.copy` that reads the rows.

    def __getstate__(self) -> tuple[None, dict[str, Any]]:
        slots = {name: getattr(self, name) for name in self.__slots__}
        return None, slots | {"drafts": None, "listings": None}

    def __setstate__(self, state: tuple[None, dict[str, Any]]) -> None:
        for name in self.__slots__:  # A pickle of 0.3.0 lacks some.
            setattr(self, name, state[1].get(name))

    def before_change(self) -> None:
        """Drop the cache, and let those who are reading the rows keep them as they are."""
        self.snapshot = None
        if self.listings is not None:
            listings, self.listings = self.listings, None
            for listing in list(listings):
                listing.detach()
        if self.drafts:  # An iterator has outlived its call.
            self.rows = self.rows.copy()
        self.drafts = None


class Draft:
    """A table with the changes of one call on top."""

    __slots__ = (
        "__weakref__",
        "_ends",
        "_sharers",
        "added",
        "base",
        "cleared",
        "first",
        "size",
        "writes",
    )

    def __init__(self, base: Table) -> None:
        self.base = base
        self.cleared = False
        self.first = base.first
        self.size = len(base.rows)
        self.writes: dict[str, bytes | None] = {}  # None: the row is deleted.
        self.added: dict[str, None] = {}  # Keys that come after those of the base, in order.
        self._ends: dict[_Order, tuple[str | None, Iterator[str]]] = {}
        self._sharers: WeakSet[Draft] | None = None  # Copies with the same `writes` and `added`.

    def get(self, key: str) -> bytes | None:
        return self.writes[key] if key in self.writes else self.base.rows.get(key)

    def put(self, key: str, row: bytes) -> None:
        if self._sharers:
            self._unshare()
        before = self.get(key)
        if before is None:
            self.added[key] = None
            self.size += 1
        if row != before:
            self.writes[key] = row

    def delete(self, key: str) -> None:
        if self.get(key) is None:
            return
        if self._sharers:
            self._unshare()
        self.added.pop(key, None)
        self.size -= 1
        if key in self.base.rows:
            self.writes[key] = None
        else:
            del self.writes[key]

    def clear(self) -> None:
        if self.base.rows:
            self.cleared, self.base = True, Table()
        self.first = self.size = 0
        self.writes, self.added, self._ends = {}, {}, {}

    def __iter__(self) -> Iterator[str]:
        yield from self._kept(iter)
        yield from list(self.added)

    def __reversed__(self) -> Iterator[str]:
        yield from reversed(list(self.added))
        yield from self._kept(reversed)

    def _kept(self, order: _Order) -> Iterator[str]:
        """Yield the keys of the base that are still in their place."""
        rows, end = self.base.rows, self._end(order)
        if end is not None:
            yield end
        for key in order(rows):
            if key is not end and (key not in self.writes or self._is_kept(key)):
                yield key

    def _is_kept(self, key: str) -> bool:
        return self.writes.get(key, b"") is not None and key not in self.added

    def _end(self, order: _Order) -> str | None:
        """Return the first of those keys; None if there is none, or nothing has changed.

        The search goes on where the last one has ended, or a loop of removals would be quadratic.
        """
        if not self.writes:
            return None
        key, rest = self._ends.get(order) or (None, order(self.base.rows))
        if key is None or not self._is_kept(key):
            key = next(filter(self._is_kept, rest), None)
            self._ends[order] = key, rest
        return key

    def copy(self) -> "Draft":
        """Return a draft for reading, which the later changes and commits do not reach."""
        other = copy(self)
        other.base = Table(self.base.rows)
        self.base.drafts = self.base.drafts or WeakSet()
        self.base.drafts.add(other)
        other._ends = {iter: (self._end(iter), iter(()))}
        self._sharers = self._sharers or WeakSet()
        self._sharers.add(other)
        return other

    def _unshare(self) -> None:
        self.writes, self.added, self._sharers = self.writes.copy(), self.added.copy(), None

    def commit(self) -> Table:
        """Apply the changes to the base, and return it."""
        table = self.base
        table.before_change()
        self._ends.clear()
        rows = table.rows
        for key, row in self.writes.items():
            if row is None or key in self.added:
                rows.pop(key, None)
            else:
                rows[key] = row
        for key in self.added:
            rows[key] = self.writes[key] or b""
        table.first = self.first if rows else 0
        return table


class ReadOnlyDraft(Draft):
    """The draft of a read-only method."""

    __slots__ = ()

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise TypeError("a read-only method cannot change the object; mark it @raftd.replicated")

    put = delete = clear = _refuse


def is_below(path: str, parent: str) -> bool:
    """Return whether ``path`` is ``parent`` or inside it."""
    return not parent or path == parent or path.startswith(parent + ".")


def row_at(tables: Mapping[str, Table], path: str) -> bytes | None:
    """Return the row of the attribute at ``path``; None if its name has a dot."""
    parent, dot, name = path.rpartition(".")
    table = tables.get(parent)
    if table is None or (dot and not (row_at(tables, parent) or b"").startswith(OBJECT)):
        return None  # ".x" is not "x", and "items.x" is not an item.
    return table.rows.get(name)


def sets_in(tables: Mapping[str, Table], root_marker: bytes) -> list[str]:
    """Return the paths of the tables that hold the items of a `ReplicatedSet`."""
    found = []
    for path in list(tables):
        owner, _, name = path.rpartition(".")
        if name == "items" and (row_at(tables, owner) if owner else root_marker) == SET:
            found.append(path)
    return found
