"""Ranges of keys: their bounds, their order, and pages of their pairs."""

import math
import operator
from collections.abc import Callable, Mapping
from typing import Any, Final

from google.protobuf.message import DecodeError

from raftd.state_machine.interface import (
    CommandRefused,
    Reader,
)
from raftd.state_machine.kv.records import (
    KEY,
    KEY_END,
    META_BYTES,
    pair_of,
    unpack_meta,
)
from raftwire.proto import kv_pb2 as pb

KEY_BYTES_MAX: Final = 16 * 1024

PAGE_PAIRS_MAX: Final = 500
PAGE_BYTES_MAX: Final = 1024 * 1024
"""Bounds of the pairs in one answer; at least one pair is returned."""

_TO_THE_END: Final = b"\x00"
"""The end of a range that has none, as in etcd."""

SORT_KEYS: Final[Mapping[int, Callable[[tuple[bytes, bytes]], Any]]] = {
    pb.KvRange.KEY: operator.itemgetter(0),
    pb.KvRange.VERSION: lambda pair: unpack_meta(pair[1])[2],
    pb.KvRange.CREATE: lambda pair: unpack_meta(pair[1])[0],
    pb.KvRange.MOD: lambda pair: unpack_meta(pair[1])[1],
    pb.KvRange.VALUE: lambda pair: pair[1][META_BYTES:],
}


def is_sorted(wanted: pb.KvRange) -> bool:
    return bool(wanted.sort_target or wanted.descending)


def read_range(
    reader: Reader, wanted: pb.KvRange, pairs_max: int, count_max: int, scan_bytes: float = math.inf
) -> pb.KvQueryResult:
    """Return a page of pairs, or the number of keys."""
    start, end = span(wanted.key, wanted.range_end, prefix=wanted.prefix)
    if wanted.after:
        start = max(start, KEY + wanted.after + b"\x00")
    result = pb.KvQueryResult()
    if wanted.count_only:
        for stored, record in reader.scan(start, end, limit=count_max + 1):
            scan_bytes -= len(record)
            if result.count == count_max or (result.count and scan_bytes < 0):
                result.more = True
                return result
            result.count += 1
            result.next = stored[1:]
        result.next = b""
        return result
    limit = min(wanted.limit or pairs_max, pairs_max)
    left = PAGE_BYTES_MAX
    last = wanted.after
    if is_sorted(wanted):  # In a transaction: `_check` has counted them.
        key = SORT_KEYS[wanted.sort_target]
        found = iter(sorted(reader.scan(start, end), key=key, reverse=wanted.descending))
    else:
        found = reader.scan(start, end, limit=limit + 1)
    for stored, record in found:
        left -= len(stored) + (0 if wanted.keys_only else len(record) - META_BYTES)
        scan_bytes -= len(record)
        if len(result.kvs) == limit or (result.kvs and (left < 0 or scan_bytes < 0)):
            result.more = True
            result.next = last
            break
        last = stored[1:]
        result.kvs.append(pair_of(last, record[:META_BYTES] if wanted.keys_only else record))
    return result


def check_key(key: bytes) -> None:
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise CommandRefused(f"a key has 1 to {KEY_BYTES_MAX} bytes, not {len(key)}")


def span(key: bytes, range_end: bytes = b"", *, prefix: bool = False) -> tuple[bytes, bytes]:
    """Return the stored keys ``[start, end)`` that a request names; one key if it names no end."""
    if prefix:
        if range_end:
            raise CommandRefused("a request names a prefix or the end of a range, not both")
        bare = key.rstrip(b"\xff")
        end = KEY + bare[:-1] + bytes((bare[-1] + 1,)) if bare else KEY_END
        return KEY + key, end
    if not range_end:
        check_key(key)
        return KEY + key, KEY + key + b"\x00"
    return KEY + key, KEY_END if range_end == _TO_THE_END else KEY + range_end


def watched(request: bytes) -> tuple[pb.KvWatch, bytes, bytes]:
    """Return the ``KvWatch`` in a request, and the stored keys ``[start, end)`` that it names."""
    try:
        watch = pb.KvWatch.FromString(request)
    except DecodeError:
        raise CommandRefused("this is not a watch of the state machine 'kv'") from None
    return watch, *span(watch.key, watch.range_end, prefix=watch.prefix)
