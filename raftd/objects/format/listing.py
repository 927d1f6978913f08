"""Reads of a whole collection, which must not hold up the node however large it is.

Only the table of encoded rows is copied between two calls. The rows are decoded afterwards by the
reading thread, or sent to a client in chunks without being decoded.
"""

from collections.abc import Iterator
from typing import Any, Final, Literal

from raftd.objects.format.codec import TAG, decode, encode
from raftd.objects.format.tables import DICT, STAMP, Table

Part = Literal["items", "keys", "values"]

_STAMP_BYTES: Final = STAMP.size
_FRAGMENT_BYTES: Final = 64 * 1024


class Listing:
    """A collection at one moment; create it while the state's lock is held.

    Args:
        marker: Whether the table is a dict or a list.
        part: Which part of a dict to return.
    """

    def __init__(self, table: Table, marker: bytes, part: Part = "items") -> None:
        self._rows = table.rows.copy()
        self._first = table.first
        self._is_dict = marker == DICT
        self._part = part if self._is_dict else "values"

    def _values(self) -> Iterator[bytes]:
        if self._is_dict:
            return (row[_STAMP_BYTES:] for row in self._rows.values())
        return (self._rows[str(self._first + at)] for at in range(len(self._rows)))

    def value(self) -> Any:
        """Return the dict or list."""
        if self._part == "keys":
            return list(self._rows)
        if self._part == "values":
            return [decode(value) for value in self._values()]
        return {key: decode(value) for key, value in zip(self._rows, self._values(), strict=True)}

    def json(self) -> Iterator[bytes]:
        """Yield the same as JSON, in fragments."""
        keys = (encode(key, "") for key in self._rows)
        if self._part != "items":
            start, end, elements = b"[", b"]", keys if self._part == "keys" else self._values()
        elif TAG in self._rows:
            start, end = b'{"%b":["dict",[' % TAG.encode(), b"]]}"
            elements = (b"[%b,%b]" % pair for pair in zip(keys, self._values(), strict=True))
        else:
            start, end = b"{", b"}"
            elements = map(b":".join, zip(keys, self._values(), strict=True))
        fragment, separator = bytearray(start), b""
        for element in elements:
            fragment += separator + element
            separator = b","
            if len(fragment) >= _FRAGMENT_BYTES:
                yield bytes(fragment)
                fragment.clear()
        yield bytes(fragment) + end
