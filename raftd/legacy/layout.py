"""The storage formats of release 0.1a, where they differ from the current ones.

META      ``applied``            also holds the cluster's clock, as Unix time
STATE     ``k`` + key            create revision, mod revision, version, value (``kv``)
          ``v`` + revision       a large value; pair and history hold only its length
          ``hc``/``jc`` + number a chunk of the history of ``kv``/``log``, by its first record
          ``hs``/``js``          the counters of that history
SESSIONS  ``k`` + key            index, term, time, outcome, result; no hash of the command
          ``o`` + number         index, time, key
"""

from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

from raftd.storage.kvstore import CorruptionError
from raftd.storage.records import AppliedState

RELEASE: Final = "0.1a"

U64: Final = Struct(">Q")
APPLIED: Final = Struct(">QQ16sQQQQ")
SESSION: Final = Struct(">QQQB")
SESSION_AGE: Final = Struct(">QQ")
RESULT_OMITTED: Final = 0x80
"""Flag in a session record's outcome: the result was too long to keep."""

HISTORY_PREFIXES: Final = {"kv": b"h", "log": b"j"}
HISTORY_COUNTERS: Final = Struct(">QQQQ")
LARGE_VALUE: Final = b"v"
LARGE_VALUE_BYTES: Final = 4096
PUT: Final = 0
DELETE: Final = 1

_PAIR: Final = Struct(">QQQ")
_IS_LARGE: Final = 1 << 63
_RECORD: Final = Struct(">QQI")
_EVENT: Final = Struct(">BIIQ")


class Pair(NamedTuple):
    """A stored ``kv`` pair. For a large value, ``value`` is empty and ``large_bytes`` is set."""

    created: int
    modified: int
    version: int
    value: bytes
    large_bytes: int


class Change(NamedTuple):
    """A change to one key. ``previous`` is the revision of the replaced pair, or 0."""

    kind: int
    key: bytes
    record: bytes
    previous: int


def decode_applied(data: bytes) -> tuple[AppliedState, int]:
    """Return the applied position and the cluster's clock."""
    index, term, digest, log_time_ms, *sessions = APPLIED.unpack(data)
    return AppliedState(index, term, digest, *sessions), log_time_ms


def decode_pair(record: bytes) -> Pair:
    """Return the pair in a record of the state or of the history."""
    created, modified, version = unpack(_PAIR, record, "a pair of 'kv'")
    rest = record[_PAIR.size :]
    if created & _IS_LARGE:
        return Pair(created ^ _IS_LARGE, modified, version, b"", int.from_bytes(rest))
    return Pair(created, modified, version, rest, 0)


def history_records(chunk: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield number, time and payload of the records in a chunk of a history."""
    at = 0
    while at < len(chunk):
        number, time_ms, length = unpack(_RECORD, chunk, "a record of the history", at)
        at += _RECORD.size + length
        if at > len(chunk):
            raise CorruptionError("a record of the history is cut short")
        yield number, time_ms, chunk[at - length : at]


def changes(payload: bytes) -> Iterator[Change]:
    """Yield the changes of one revision, with records as 0.1a stored them."""
    at = 0
    while at < len(payload):
        kind, key_bytes, record_bytes, previous = unpack(_EVENT, payload, "a change of 'kv'", at)
        record_at = at + _EVENT.size + key_bytes
        at = record_at + record_bytes
        yield Change(
            kind, payload[record_at - key_bytes : record_at], payload[record_at:at], previous
        )


def change_bytes(key_bytes: int, value_bytes: int) -> int:
    """Return the size that 0.1a counted for a change against the history's byte limit."""
    reference = U64.size if value_bytes >= LARGE_VALUE_BYTES else 0
    return _EVENT.size + key_bytes + _PAIR.size + value_bytes + reference


def unpack(form: Struct, data: bytes | None, what: str, at: int = 0) -> tuple[int, ...]:
    """Unpack ``form`` at ``at``; raise CorruptionError, naming ``what``, if data is missing."""
    if data is None or len(data) < at + form.size:
        raise CorruptionError(f"{what} is missing or cut short")
    return form.unpack_from(data, at)
