"""Ranges of keys: their bounds, and the pairs that a request selects from them."""

import heapq
import math
import operator
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv.commands import is_bounded
from raftd.state_machine.kv.parsing import query_parser
from raftd.state_machine.kv.records import KEY, KEY_END, META_BYTES, fill, unpack_meta
from raftd.state_machine.kv.refusals import Reason, refused
from raftd.state_machine.kv.revisions import Found, Pair
from raftwire.limits import KIB, MIB
from raftwire.proto import PARSE_ERRORS, kv_pb2 as pb

_parse_watch = query_parser(pb.KvWatch)

KEY_BYTES_MAX: Final = 16 * KIB

PAGE_PAIRS_MAX: Final = 500
PAGE_BYTES_MAX: Final = 1 * MIB
"""Bounds of the pairs in one page; at least one pair is returned."""

COUNT_MAX: Final = 1_000
"""Keys counted for one answer to a counting query; the client continues after ``next``."""

PAGE_COST_MAX: Final = 4 * MIB
"""The work for one page, in bytes read; a single pair may exceed it."""

TO_THE_END: Final = b"\x00"
"""The end of a range that has none, as in etcd."""

_PAIR_COST: Final = 1 * KIB
_COUNTED_COST: Final = 256
_STEP_COST: Final = 256 * KIB
"""Work is measured in bytes read: the overhead of a selected pair, of one that is counted or
skipped, and one step."""

_RUN_PAIRS: Final = 500
"""Pairs that are sorted in one step."""

Load = Callable[[bytes], tuple[bytes, int]]
"""Returns the record of a stored key that a scan has left out, and the cost of that."""

SORT_KEYS: Final[Mapping[int, Callable[[Pair], Any]]] = {
    pb.KvRange.KEY: operator.itemgetter(0),
    pb.KvRange.VERSION: lambda pair: unpack_meta(pair[1])[2],
    pb.KvRange.CREATE: lambda pair: unpack_meta(pair[1])[0],
    pb.KvRange.MOD: lambda pair: unpack_meta(pair[1])[1],
    pb.KvRange.VALUE: lambda pair: pair[1][META_BYTES:],
}


def check_key(key: bytes) -> None:
    """Refuse a key that is empty or too long."""
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise refused(Reason.INVALID, f"a key has 1 to {KEY_BYTES_MAX} bytes, not {len(key)}")


def span(key: bytes, range_end: bytes = b"", *, prefix: bool = False) -> tuple[bytes, bytes]:
    """Return the stored keys ``[start, end)`` that a request names; one key if it names no end."""
    if prefix:
        if range_end:
            raise refused(
                Reason.INVALID, "a request names a prefix or the end of a range, not both"
            )
        bare = key.rstrip(b"\xff")
        end = KEY + bare[:-1] + bytes((bare[-1] + 1,)) if bare else KEY_END
        return KEY + key, end
    if not range_end:
        check_key(key)
        return KEY + key, KEY + key + b"\x00"
    return KEY + key, KEY_END if range_end == TO_THE_END else KEY + range_end


def span_of(wanted: pb.KvRange) -> tuple[bytes, bytes]:
    """Return the stored keys ``[start, end)`` that a range, or its next page, reads."""
    start, end = span(wanted.key, wanted.range_end, prefix=wanted.prefix)
    return max(start, KEY + wanted.after + b"\x00") if wanted.after else start, end


def watched(request: bytes) -> tuple[pb.KvWatch, bytes, bytes]:
    """Return the ``KvWatch`` in a request, and the stored keys ``[start, end)`` that it names."""
    try:
        watch = _parse_watch(request)
    except PARSE_ERRORS:
        raise refused(Reason.INVALID, "this is not a watch of the state machine 'kv'") from None
    return watch, *span(watch.key, watch.range_end, prefix=watch.prefix)


def is_sorted(wanted: pb.KvRange) -> bool:
    """Return whether a range asks for another order than that of its keys."""
    return bool(wanted.sort_target or wanted.descending)


def is_reversed(wanted: pb.KvRange) -> bool:
    """Return whether `select` wants the pairs from the last key to the first."""
    return wanted.descending and not wanted.sort_target


def read_page(found: Iterator[Found], wanted: pb.KvRange, load: Load | None) -> pb.KvQueryResult:
    """Return a page of pairs, or of their number. It may end early, and even be empty."""
    page = pb.KvQueryResult()
    count_only, keys_only = wanted.count_only, wanted.keys_only
    limit = COUNT_MAX if count_only else min(wanted.limit or PAGE_PAIRS_MAX, PAGE_PAIRS_MAX)
    count = cost = size = 0
    last = b""
    for stored, record in found:
        cost += _COUNTED_COST + len(stored) + len(record or b"")
        if (last and cost > PAGE_COST_MAX) or (count == limit and record is not None):
            page.more = True
            break
        if record is not None:
            if not (record or count_only) and load is not None:
                record, load_cost = load(stored)  # noqa: PLW2901
                cost += load_cost + len(record)
            if not count_only:
                shown = record[:META_BYTES] if keys_only else record
                size += len(stored) + len(shown) - META_BYTES
                if count and size > PAGE_BYTES_MAX:
                    page.more = True
                    break
                fill(page.kvs.add(), stored[1:], shown)
            count += 1
        last = stored
    page.count = count if count_only else 0
    page.next = last[1:] if page.more else b""
    return page


@dataclass(slots=True)
class Selection:
    """The pairs selected from a range.

    Attributes:
        pairs: In the requested order. Their records may include values despite ``keys_only``.
        more: Other pairs would follow.
        count: Keys of the range that were read, whether they are within its bounds or not.
    """

    pairs: list[Pair] = field(default_factory=list)
    more: bool = False
    count: int = 0


def select(
    found: Iterator[Found],
    wanted: pb.KvRange,
    bytes_max: int,
    too_large: Callable[[], CommandRefused],
    *,
    load: Load | None = None,
    may_cut: bool = False,
    at_once: bool = False,
) -> Generator[None, None, Selection]:
    """Select the pairs that a range returns, in steps; read no more of ``found`` than that takes.

    Args:
        found: The pairs of the range, by key; see `is_reversed`.
        wanted: The range.
        bytes_max: The limit on the selected keys and values.
        too_large: Returns the refusal of a larger selection.
        load: For the records that ``found`` leaves out.
        may_cut: If the range has a limit and is in the order of its keys, return fewer pairs and
            ``more`` instead of refusing: its client can continue after the last one.
        at_once: The caller does not pause between the steps, so sort in one, which is faster.
    """
    selection = Selection()
    if wanted.count_only:
        return selection
    matches = _bounds_of(wanted) if is_bounded(wanted) else None
    limit, pairs = wanted.limit or math.inf, selection.pairs
    order = _Order(wanted, bytes_max, too_large, at_once) if wanted.sort_target else None
    bare = wanted.keys_only and wanted.sort_target != pb.KvRange.VALUE
    count = cost = size = 0
    for key, stored in found:
        if cost >= _STEP_COST:
            cost = 0
            yield
        if stored is None:
            cost += _COUNTED_COST + len(key)
            continue
        count += 1
        if matches is None and len(pairs) == limit:
            selection.more = True
            break
        record, load_cost = (stored, 0) if stored or load is None else load(key)
        cost += _PAIR_COST + len(key) + len(record) + load_cost
        if matches is not None and not matches(record):
            continue
        pair = key, record[:META_BYTES] if bare else record
        if order is not None:
            if order.add(pair):
                yield from order.shrink()
            continue
        size += _size(pair)
        if len(pairs) == limit or (size > bytes_max and pairs and may_cut and wanted.limit):
            selection.more = True
            break
        if size > bytes_max:
            raise too_large()
        pairs.append(pair)
    selection.count = count
    if order is not None:
        selection.pairs = yield from order.merge()
        selection.more = order.dropped
    return selection


def count_rest(found: Iterator[Found]) -> Generator[None, None, int]:
    """Count the pairs that an iterator has left, in steps."""
    count = cost = 0
    for key, record in found:
        cost += _COUNTED_COST + len(key)
        if record is not None:
            count += 1
            cost += len(record)
        if cost >= _STEP_COST:
            cost = 0
            yield
    return count


def answer_too_large(bytes_max: int = 0) -> CommandRefused:
    """Return the refusal of ranges with more pairs than one answer can hold.

    Args:
        bytes_max: The limit; 0 for a command below cluster version 3, whose text must not change.
    """
    limit = f" (at most {bytes_max // MIB} MiB)" if bytes_max else ""
    return refused(
        Reason.ANSWER_TOO_LARGE,
        f"the pairs are too large for one answer{limit}, and nothing was changed; set a limit, and"
        " read the range in pages",
    )


def _size(pair: Pair) -> int:
    return len(pair[0]) - len(KEY) + len(pair[1]) - META_BYTES


def _bounds_of(wanted: pb.KvRange) -> Callable[[bytes], bool]:
    first_created, last_created = wanted.min_create_revision, wanted.max_create_revision or math.inf
    first_changed, last_changed = wanted.min_mod_revision, wanted.max_mod_revision or math.inf

    def matches(record: bytes) -> bool:
        created, changed, _, _ = unpack_meta(record)
        return bool(
            first_created <= created <= last_created and first_changed <= changed <= last_changed
        )

    return matches


class _Order:
    """Sorts pairs in steps, and holds at most about twice as many as its range returns.

    Pairs that tie stay in the order of their keys.
    """

    def __init__(
        self,
        wanted: pb.KvRange,
        bytes_max: int,
        too_large: Callable[[], CommandRefused],
        at_once: bool,
    ) -> None:
        self._key, self._reverse = SORT_KEYS[wanted.sort_target], wanted.descending
        self._run_pairs = math.inf if at_once else _RUN_PAIRS
        self._limit = wanted.limit or math.inf
        self._bytes_max, self._too_large = bytes_max, too_large
        self._runs: list[list[Pair]] = [[]]  # All but the last one are sorted.
        self._count = self._size = 0
        self.dropped = False

    def add(self, pair: Pair) -> bool:
        """Add a pair, and return whether `shrink` is due."""
        last = self._runs[-1]
        last.append(pair)
        self._count += 1
        self._size += _size(pair)
        if self._count > 2 * self._limit + _RUN_PAIRS or self._size > 2 * self._bytes_max:
            return True
        if len(last) == self._run_pairs:
            last.sort(key=self._key, reverse=self._reverse)
            self._runs.append([])
        return False

    def shrink(self) -> Generator[None]:
        """Drop the pairs beyond the limit."""
        self._runs = [(yield from self.merge()), []]

    def merge(self) -> Generator[None, None, list[Pair]]:
        """Return the first pairs, up to the limit."""
        self._runs[-1].sort(key=self._key, reverse=self._reverse)
        first: list[Pair] = []
        self._size = 0
        for pair in heapq.merge(*self._runs, key=self._key, reverse=self._reverse):
            if len(first) == self._limit:
                self.dropped = True
                break
            first.append(pair)
            self._size += _size(pair)
            if self._size > self._bytes_max:
                raise self._too_large()
            if len(first) % _RUN_PAIRS == 0:
                yield
        self._count = len(first)
        return first
