"""The server side of h2, with the limits of the client port, and without its repeated work.

The calls of a gRPC connection have the same few headers. Decoding, validating and encoding them
anew each time would be half of h2's work, so the results are cached. h2 still does all of it once.
Each connection has its own caches, so no client's headers affect another.
"""

from collections.abc import Iterable
from typing import Any, Final

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes, Settings
from h2.utilities import HeaderValidationFlags, validate_headers
from hpack import Decoder, Encoder, HeaderTuple

from raftwire.limits import KIB, MIB

STREAMS_MAX: Final = 1000
"""Calls of one connection at a time; clients queue further ones."""

HEADER_BYTES_MAX: Final = 16 * KIB
"""The headers of one call."""

WINDOW_BYTES: Final = 1 * MIB
"""Bytes that a client may send ahead, on a connection and on each of its streams."""

_CACHE_ENTRIES_MAX: Final = 8
_CACHED_BYTES_MAX: Final = 1 * KIB
"""The lists of headers in each cache, and the size of each list."""

_CLEANUP_STREAMS: Final = 64
"""Closed streams that may collect before h2 drops them, besides as many as are open."""

Header = tuple[bytes, bytes]

_CONFIGURATION: Final = H2Configuration(
    client_side=False,
    validate_inbound_headers=False,  # `request_headers` and `check_trailers` have h2 do it.
    normalize_inbound_headers=False,  # It only joins cookies.
    validate_outbound_headers=False,
    normalize_outbound_headers=False,
)
_REQUEST: Final = HeaderValidationFlags(
    is_client=False, is_trailer=False, is_response_header=False, is_push_promise=False
)


class Http2Connection(H2Connection):
    """A server's connection. Pass received headers to `request_headers` or `check_trailers`."""

    MAX_CLOSED_STREAMS = 4 * STREAMS_MAX  # By default it remembers 6 MB of them.

    def __init__(self) -> None:
        super().__init__(_CONFIGURATION)
        limits = {
            SettingCodes.MAX_CONCURRENT_STREAMS: STREAMS_MAX,
            SettingCodes.MAX_HEADER_LIST_SIZE: HEADER_BYTES_MAX,
            SettingCodes.INITIAL_WINDOW_SIZE: WINDOW_BYTES,
        }
        self.local_settings = Settings(client=False, initial_values=limits)
        self.encoder, self.decoder = CachingEncoder(), CachingDecoder(HEADER_BYTES_MAX)
        self._count_again_at = 0
        self._valid: set[tuple[Header, ...]] = set()

    @property
    def open_inbound_streams(self) -> int:
        """The open streams; well below the limit, some closed ones may be counted too.

        h2 compares this with the limit for each new stream. Its own count visits every stream, and
        drops the closed ones.
        """
        if len(self.streams) < self._count_again_at:
            return len(self.streams)
        count = super().open_inbound_streams
        self._count_again_at = min(2 * count + _CLEANUP_STREAMS, STREAMS_MAX)
        return count

    def request_headers(self, headers: list[Header]) -> dict[bytes, bytes]:
        """Return the headers of a request by their names; ProtocolError if they are malformed."""
        by_name = dict(headers)
        if (timeout := by_name.get(b"grpc-timeout", b"")).isalnum():
            # It differs from call to call, and all values of letters and digits are equally valid.
            headers = headers.copy()
            headers[headers.index((b"grpc-timeout", timeout))] = (b"grpc-timeout", b"1S")
        if (key := tuple(headers)) not in self._valid:
            list(validate_headers(key, _REQUEST))
            if len(self._valid) >= _CACHE_ENTRIES_MAX:
                self._valid.clear()
            if _is_small(key):
                self._valid.add(key)
        return by_name

    def check_trailers(self, headers: list[Header]) -> None:
        """Raise ProtocolError if the trailers of a request are malformed."""
        list(validate_headers(headers, _REQUEST._replace(is_trailer=True)))


def _is_small(headers: Iterable[Header]) -> bool:
    """Return whether headers may be cached. As in HPACK, each counts 32 bytes more than it has."""
    return sum(len(name) + len(value) + 32 for name, value in headers) <= _CACHED_BYTES_MAX


def _table_state(coder: Decoder | Encoder) -> tuple[int, int, object]:
    """Return a value that `_is_unchanged` compares after a header block."""
    table = coder.header_table
    entries = table.dynamic_entries
    return table.maxsize, len(entries), entries[0] if entries else None


def _is_unchanged(coder: Decoder | Encoder, before: tuple[int, int, object]) -> bool:
    """Return whether HPACK's dynamic table is as before. Each insertion makes a new first entry."""
    now = _table_state(coder)
    return now == before and now[2] is before[2]


class CachingDecoder(Decoder):
    """A header block that leaves the dynamic table unchanged means the same until that changes."""

    def __init__(self, header_bytes_max: int) -> None:
        super().__init__(header_bytes_max)
        self._decoded: dict[bytes, Iterable[HeaderTuple]] = {}

    def decode(self, data: bytes, raw: bool = False) -> Iterable[HeaderTuple]:
        """Return the headers of a block as bytes; the caller must not change the list."""
        assert raw
        if (headers := self._decoded.get(data)) is not None:
            return headers
        before = _table_state(self)
        headers = list(super().decode(data, raw))
        if not _is_unchanged(self, before) or len(self._decoded) >= _CACHE_ENTRIES_MAX:
            self._decoded.clear()
        elif len(data) <= _CACHED_BYTES_MAX and _is_small(headers):
            self._decoded[data] = headers
        return headers


class CachingEncoder(Encoder):
    """Headers that are all in the table have the same encoding until the table changes."""

    def __init__(self) -> None:
        super().__init__()
        self._encoded: dict[tuple[Header, ...], bytes] = {}

    def encode(self, headers: Any, huffman: bool = True) -> bytes:
        """Return the header block of a list of pairs of bytes."""
        key, resized = tuple(headers), self.header_table.resized
        if not resized and (block := self._encoded.get(key)) is not None:
            return block
        before = _table_state(self)
        block = super().encode(key, huffman)
        if resized or not _is_unchanged(self, before) or len(self._encoded) >= _CACHE_ENTRIES_MAX:
            self._encoded.clear()
        elif _is_small(key):
            self._encoded[key] = block
        return block
