"""Reads of a whole collection, which must not hold up the node however large it is.

Only the table of encoded rows is copied between two calls. The rows are decoded afterwards by the
reading thread, or sent to a client in chunks without being decoded.
"""

import json
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager
from operator import length_hint
from typing import Any, Final, Literal
from weakref import WeakSet

from raftd.objects.format.codec import CLASS_BYTES, TAG, decode, encode
from raftd.objects.format.encoded import complete
from raftd.objects.format.features import using_schemas
from raftd.objects.format.schemas import FLAG, RECORDS, Schema
from raftd.objects.format.tables import DICT, STAMP, Table
from raftwire._transport._waits import new_rlock

Part = Literal["items", "keys", "values"]

_STAMP_BYTES: Final = STAMP.size
_FRAGMENT_BYTES: Final = 64 * 1024


class Listing:
    """A collection at one moment; create it while the state's lock is held.

    Args:
        marker: Whether the table is a dict or a list.
        part: Which part of a dict to return.
        lock: If given, the rows are copied only when more than the first is read, or one changes.
    """

    def __init__(
        self,
        table: Table,
        marker: bytes,
        schemas: Mapping[str, Schema],
        part: Part = "items",
        lock: AbstractContextManager[object] | None = None,
    ) -> None:
        self._rows = table.rows
        self._first, self.size = table.first, len(table.rows)
        self._is_dict = marker == DICT
        self._part = part if self._is_dict else "values"
        self._schemas = schemas
        self._lock = lock
        self._is_detached = False
        if lock is None:
            self.detach()
        else:
            table.listings = WeakSet() if table.listings is None else table.listings
            table.listings.add(self)

    def detach(self) -> None:
        """Copy the rows; the state's lock is held."""
        if not self._is_detached:
            self._rows, self._is_detached = self._rows.copy(), True

    def _values(self) -> Iterator[bytes]:
        if self._is_dict:
            return (row[_STAMP_BYTES:] for row in self._rows.values())
        return (self._rows[str(self._first + at)] for at in range(len(self._rows)))

    def value(self) -> Any:
        """Return the dict or list."""
        if self._part == "keys":
            return list(self._rows)
        with using_schemas(self._schemas):
            values = [decode(value) for value in self._values()]
        return values if self._part == "values" else dict(zip(self._rows, values, strict=True))

    def __iter__(self) -> Iterator[Any]:
        """Return the keys or the values."""
        return _Cursor(self)

    def first(self) -> Any:
        assert self._lock is not None
        with self._lock, using_schemas(self._schemas):
            return next(iter(self._rows) if self._part == "keys" else map(decode, self._values()))

    def _completed(self) -> Iterator[bytes]:
        """Yield the values for a client; one of 0.3.0 does not know what a missing field means."""
        lacking: list[str] = []

        def check(found: dict[str, Any]) -> dict[str, Any]:
            if TAG in found and found[TAG][0] == "class":
                name, data = found[TAG][1][:2]
                schema = self._schemas.get(name)
                if schema and (
                    not schema.parts.keys() <= data.keys()
                    if schema.family in RECORDS and type(data) is dict
                    else schema.family == FLAG
                ):
                    lacking.append(name)
            return found

        # The schema cannot tell: a row of release 0.3.0 may lack any field.
        scan = json.JSONDecoder(object_hook=check).raw_decode
        for value in self._values():
            completed = value
            if self._schemas and value.find(CLASS_BYTES) >= 0:
                scan(value.decode())
            if lacking:
                lacking.clear()
                with using_schemas(self._schemas):
                    completed = complete(value)
            yield completed

    def json(self) -> Iterator[bytes]:
        """Yield the same as JSON, in fragments."""
        keys = (encode(key, "") for key in self._rows)
        if self._part != "items":
            start, end, elements = b"[", b"]", keys if self._part == "keys" else self._completed()
        elif TAG in self._rows:
            start, end = b'{"%b":["dict",[' % TAG.encode(), b"]]}"
            elements = (b"[%b,%b]" % pair for pair in zip(keys, self._completed(), strict=True))
        else:
            start, end = b"{", b"}"
            elements = map(b":".join, zip(keys, self._completed(), strict=True))
        fragment, separator = bytearray(start), b""
        for element in elements:
            fragment += separator + element
            separator = b","
            if len(fragment) >= _FRAGMENT_BYTES:
                yield bytes(fragment)
                fragment.clear()
        yield bytes(fragment) + end


class _Cursor(Iterator[Any]):
    """Threads can share it and ``copy`` can copy it, as that of a list and unlike a generator."""

    def __init__(self, listing: Listing) -> None:
        self._listing, self._positions = listing, iter(range(listing.size))
        self._items: list[Any] = []
        self._decoding = new_rlock()

    def _all(self) -> list[Any]:
        assert self._listing._lock is not None
        with self._listing._lock:
            self._listing.detach()
        with self._decoding:
            self._items = self._items or self._listing.value()
        return self._items

    def __next__(self) -> Any:
        at = next(self._positions)
        return (self._items or self._all())[at] if at else self._listing.first()

    def __length_hint__(self) -> int:
        return length_hint(self._positions)

    def __reduce__(self) -> tuple[Any, ...]:
        return iter, (self._all()[self._listing.size - length_hint(self) :],)
