"""Reads ranges outside transactions, at any revision, at a cost proportional to the page.

Two things would otherwise be done again for each page: reading the history since its revision, and
counting the rest of its range. Both are remembered here. Applying entries never depends on them.
"""

from collections.abc import Generator, Iterator
from functools import partial
from typing import Final

from raftd.state_machine.history import History
from raftd.state_machine.interface import CommandRefused, Reader
from raftd.state_machine.kv.ranges import (
    PAGE_COST_MAX,
    Selection,
    answer_too_large,
    count_rest,
    is_reversed,
    read_page,
    select,
    span_of,
)
from raftd.state_machine.kv.records import DELETE, KEY, creates, is_one_key, unpack_changes
from raftd.state_machine.kv.revisions import (
    Found,
    PastReader,
    Payloads,
    Rewind,
    changes_after,
    check_revision,
    scan,
)
from raftwire.proto import kv_pb2 as pb

REWINDS_MAX: Final = 64
REWIND_KEYS_MAX: Final = 100_000
"""Rewinds that are remembered, and their total keys, not counting the largest and the newest."""

REWIND_STEPS_MAX: Final = 4
"""Pages of the history that one query reads; the client asks again if there are more."""

COUNTS_MAX: Final = 256
"""Ranges whose number of keys is remembered."""

_Span = tuple[bytes, bytes]


class Pager:
    """Reads ranges of one store."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._payloads = Payloads(history)
        # Both are ordered from least to most recently used.
        self._rewinds: list[Rewind] = []
        self._counts: dict[_Span, tuple[int, int]] = {}  # A revision, and the keys at it.

    def _past(self, reader: Reader, span: _Span, revision: int, newest: int) -> PastReader:
        """Return a reader of a range at a revision; refuse one that cannot be read."""
        check_revision(self._history, revision, newest)
        start, end = span
        rewinds = self._rewinds = [
            each for each in self._rewinds if each.revision >= self._history.first
        ]
        for rewind in rewinds:
            if rewind.revision == revision and rewind.start <= start and end <= rewind.end:
                rewinds.remove(rewind)
                break
        else:
            rewind = Rewind(revision, start, end)
        # Without the largest: any other read would make its client begin again, and never finish.
        sizes = [len(each.first_changes) for each in rewinds]
        while len(sizes) >= REWINDS_MAX or sum(sizes) - max(sizes, default=0) > REWIND_KEYS_MAX:
            del rewinds[0], sizes[0]
        rewinds.append(rewind)
        return PastReader(reader, self._history, rewind, newest, self._payloads)

    def page(self, reader: Reader, wanted: pb.KvRange, newest: int) -> pb.KvQueryResult:
        """Answer a query for a range, in one step; with ``more``, its client asks again."""
        span, revision = span_of(wanted), wanted.revision
        if revision in (0, newest):
            page = read_page(scan(reader, *span), wanted, None)
        else:
            past, cost = self._past(reader, span, revision, newest), 0
            for steps, size in enumerate(past.prepare(), 1):
                cost += size
                if steps == REWIND_STEPS_MAX or cost > PAGE_COST_MAX:
                    return pb.KvQueryResult(more=True, next=wanted.after, read_revision=revision)
            page = read_page(past.scan(*span), wanted, past.load)
        page.read_revision = revision
        return page

    def read(
        self,
        reader: Reader,
        wanted: pb.KvRange,
        newest: int,
        bytes_max: int,
        *,
        may_cut: bool,
        bytes_used: int = 0,
    ) -> Generator[None, None, Selection]:
        """Return the steps that read a range and count all of its keys; see `select`.

        The answer reflects the state at this call, whatever is applied between the steps. Do not
        continue them after a snapshot has replaced ``reader``. Of ``bytes_max``, earlier ranges of
        the same answer have taken ``bytes_used``.
        """
        span, revision, reverse = span_of(wanted), wanted.revision or newest, is_reversed(wanted)
        found: Iterator[Found]
        if revision == newest:
            past, found = None, scan(reader, *span, reverse)
        else:
            past = self._past(reader, span, revision, newest)
            found = past.scan(*span, reverse)

        def steps() -> Generator[None, None, Selection]:
            for _ in past.prepare() if past is not None else ():
                yield
            load = past.load if past is not None else None
            left, too_large = bytes_max - bytes_used, partial(answer_too_large, bytes_max)
            selection = yield from select(
                found, wanted, left, too_large, load=load, may_cut=may_cut
            )
            if wanted.count_only or (selection.more and not wanted.sort_target):
                yield from self._count(reader, span, revision, found, selection, reverse)
            return selection

        return steps()

    def _count(
        self,
        reader: Reader,
        span: _Span,
        revision: int,
        rest: Iterator[Found],
        selection: Selection,
        reverse: bool,
    ) -> Generator[None]:
        """Complete the count of a selection, and remember those of the ranges that may follow."""
        read = selection.count
        count = yield from self._recall(reader, span, revision)
        if count is None:
            count = read + (yield from count_rest(rest))
        selection.count = count
        start, end = span
        if not is_one_key(start, end):
            self._remember(span, revision, count)
        # With bounds for revisions, keys may have been skipped after the last pair.
        if selection.pairs and read == len(selection.pairs) + 1:
            last, left = selection.pairs[-1][0], count - len(selection.pairs)
            after = last + b"\x00"
            self._remember((start, last) if reverse else (after, end), revision, left)
            self._remember((start, after) if reverse else (last, end), revision, left + 1)

    def _remember(self, span: _Span, revision: int, count: int) -> None:
        self._counts.pop(span, None)
        self._counts[span] = revision, count
        if len(self._counts) > COUNTS_MAX:
            del self._counts[next(iter(self._counts))]

    def _recall(
        self, reader: Reader, span: _Span, revision: int
    ) -> Generator[None, None, int | None]:
        """Return the keys in a range from an earlier count and the changes in between, if cheap."""
        if span not in self._counts:
            return None
        counted_at, count = self._counts[span]
        low, high = sorted((counted_at, revision))
        if high - low > count:
            return None
        (start, end), position, grown = span, low + 1, 0
        while position <= high:
            try:
                page = next(changes_after(self._history, reader, low, position))
            except CommandRefused:
                return None
            for number, _, payload in page.records:
                for kind, key, record, _ in unpack_changes(payload) if number <= high else ():
                    if start <= KEY + key < end:
                        grown += creates(kind, record) - (kind == DELETE)
            position = page.next
            yield
        return count + (grown if revision > counted_at else -grown)
