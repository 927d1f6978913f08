"""A bounded history of numbered records inside a state machine's state.

``log`` keeps its applied entries in one, ``kv`` its changes for watchers. Records are forgotten in
blocks. Where a block ends, and when it is forgotten, follows from the records and the cluster's
settings alone, so every member keeps the same ones. Records are stored in chunks, each
time the state is saved; how they are divided into chunks differs between members.
"""

import hashlib
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, takewhile
from struct import Struct
from typing import Final, NamedTuple

from raftd.state_machine.interface import ApplyContext, HistoryCompacted, Reader
from raftd.storage.kvstore import CorruptionError

BLOCK_RECORDS: Final = 1024
BLOCK_BYTES: Final = 1024 * 1024
"""A block ends with the record that reaches one of these. Part of the replicated format."""

CHUNK_BYTES: Final = 64 * 1024
"""A chunk ends when it has this size."""

RECENT_BYTES: Final = 256 * 1024
"""The newest chunks are kept in memory, for watchers that are nearly up to date."""

_HEADER: Final = Struct(">QQI")
_NUMBER: Final = Struct(">Q")
_STATE: Final = Struct(">QQQQQ")
_GAP: Final = Struct(">QQ")
_pack_header = _HEADER.pack
_unpack_header = _HEADER.unpack_from
_HEADER_BYTES: Final = _HEADER.size


class Record(NamedTuple):
    """One record: its number, the index of the entry that made it, its bytes."""

    number: int
    entry_index: int
    payload: bytes


class Page(NamedTuple):
    """Records in order, the number to continue at, and whether there are more already."""

    records: list[Record]
    next: int
    more: bool


class _Block(NamedTuple):
    """Records that are forgotten together: the last number and entry, how many, their bytes."""

    last: int
    records: int
    size: int
    entry_index: int


_BLOCK: Final = Struct(">QQQQ")


class History:
    """Numbered records; the oldest are forgotten first.

    It keeps at least as much as the settings ask for, and at most one block more.

    Args:
        prefix: The prefix of its keys in the machine's state; no other key may start with it.

    Attributes:
        first: Records with lower numbers are forgotten.
        last: Number of the newest record; ``first - 1`` if there was none.
    """

    def __init__(self, prefix: bytes) -> None:
        self._block_prefix = prefix + b"b"
        self._chunk_prefix = prefix + b"c"
        self._chunk_end = prefix + b"d"
        self._gaps_key = prefix + b"g"
        self._state_key = prefix + b"s"
        # The last number before, and the last one in, each range that `skip` has left out.
        self._gaps: list[tuple[int, int]] = []
        self._load((1, 0, 0, 0, 0), ())

    def open(self, reader: Reader) -> None:
        """Load the counters."""
        state = reader.get(self._state_key)
        if state is not None and len(state) != _STATE.size:
            raise CorruptionError("the counters of the state machine's history are cut short")
        blocks = reader.scan(self._block_prefix, self._chunk_prefix)
        self._load(
            _STATE.unpack(state) if state is not None else (1, 0, 0, 0, 0),
            (_Block(*_BLOCK.unpack(value)) for _, value in blocks),
        )
        self._gaps = list(_GAP.iter_unpack(reader.get(self._gaps_key) or b""))

    def _load(self, state: tuple[int, ...], blocks: Iterator[_Block] | tuple[()]) -> None:
        # For the open block: its number of records, their bytes, and the index of the newest one.
        self.first, self.last, self._open_count, self._open_bytes, self._entry_index = state
        self._blocks = deque(blocks)
        # Totals of the closed blocks.
        self._closed_count = sum(block.records for block in self._blocks)
        self._closed_bytes = sum(block.size for block in self._blocks)
        # The records that are not stored yet, each with its header.
        self._pending: list[bytes] = []
        self._begin_chunk()
        # The newest stored chunks: the last number in each, and its records.
        self._recent: deque[tuple[int, bytes]] = deque()
        self._recent_first = self.last + 1
        self._recent_bytes = 0
        self._stored_state = state
        self._deleted_to = self._chunk_prefix  # No chunk is stored before this key.

    def append(self, context: ApplyContext, number: int, payload: bytes) -> None:
        """Add a record, numbered above all before it. Reads see it at once; `flush` stores it."""
        size = len(payload)
        self._entry_index = entry_index = context.index
        self._pending.append(_pack_header(number, entry_index, size) + payload)
        self.last = number
        self._open_count = count = self._open_count + 1
        self._open_bytes = size = self._open_bytes + size
        if count >= BLOCK_RECORDS or size >= self._chunk_limit:
            if len(payload) >= CHUNK_BYTES and len(self._pending) > 1:
                # Otherwise reading one of the small records before it would read it too.
                large = self._pending.pop()
                self._store_chunk(context)
                self._pending.append(large)
            self._store_chunk(context)
            if count >= BLOCK_RECORDS or size >= BLOCK_BYTES:
                self._end_block(context)
                self.trim(context)

    def skip(self, context: ApplyContext, known: int) -> None:
        """Skip the numbers after ``known``: lost changes may have used them.

        Numbering continues at the log index, which is above all of them.
        """
        self._store_chunk(context)
        self.last = max(known + 1, context.index)
        self._gaps.append((known, self.last))
        context.put(self._gaps_key, b"".join(_GAP.pack(*gap) for gap in self._gaps))
        self._recent_first = self.last + 1
        self._recent.clear()
        self._recent_bytes = 0

    def trim(self, context: ApplyContext) -> None:
        """Forget the blocks that exceed the limits of count, size or age."""
        settings = context.settings
        count, size, age = settings.history_count, settings.history_bytes, settings.history_age_ms
        too_old = context.index_older_than(age) if age else 0
        if self._open_count and self._entry_index <= too_old:
            self._end_block(context)
        while self._blocks:
            block = self._blocks[0]
            if not (
                (count and self.count - block.records >= count)
                or (size and self.bytes - block.size >= size)
                or block.entry_index <= too_old
            ):
                return
            self.forget(context, block.last + 1)

    def clear(self, context: ApplyContext) -> None:
        """Forget all records."""
        if self._open_count:
            self._end_block(context)
        self.forget(context, self.last + 1)

    def forget(self, context: ApplyContext, first: int) -> None:
        """Forget the records before number ``first``; they take space until their block ends."""
        if first <= self.first:
            return
        self.first = min(first, self.last + 1)
        end = self._deleted_to
        while self._blocks and self._blocks[0].last < first:
            block = self._blocks.popleft()
            self._closed_count -= block.records
            self._closed_bytes -= block.size
            context.delete(self._block_prefix + _NUMBER.pack(block.last))
            end = self._chunk_prefix + _NUMBER.pack(block.last + 1)
        if end != self._deleted_to:
            # One range for all blocks, because reads check each range until it is saved. Ranges
            # that overlap would make RocksDB count their bytes again, and compact too often.
            context.delete_range(self._deleted_to, end)
            self._deleted_to = end

    def _end_block(self, context: ApplyContext) -> None:
        self._store_chunk(context)
        block = _Block(self.last, self._open_count, self._open_bytes, self._entry_index)
        self._blocks.append(block)
        self._closed_count += block.records
        self._closed_bytes += block.size
        self._open_count = self._open_bytes = 0
        self._begin_chunk()
        context.put(self._block_prefix + _NUMBER.pack(block.last), _BLOCK.pack(*block))

    def _store_chunk(self, context: ApplyContext) -> None:
        if not self._pending:
            return
        chunk = b"".join(self._pending)
        # Keyed by its last number, so that a scan from a record's number starts at its chunk.
        number = self._pending[-1][: _NUMBER.size]
        context.put(self._chunk_prefix + number, chunk)
        self._recent.append((int.from_bytes(number), chunk))
        self._recent_bytes += len(chunk)
        while self._recent_bytes > RECENT_BYTES and len(self._recent) > 1:
            last, old = self._recent.popleft()
            self._recent_bytes -= len(old)
            self._recent_first = last + 1
        self._pending = []
        self._begin_chunk()

    def _begin_chunk(self) -> None:
        # The size of the open block at which the chunk, or the block itself, is full.
        self._chunk_limit = min(self._open_bytes + CHUNK_BYTES, BLOCK_BYTES)

    def flush(self, context: ApplyContext) -> None:
        """Store the records added since the last flush, and the counters."""
        self._store_chunk(context)
        state = (self.first, self.last, self._open_count, self._open_bytes, self._entry_index)
        if state != self._stored_state:
            self._stored_state = state
            context.put(self._state_key, _STATE.pack(*state))

    def read(
        self, reader: Reader, start: int, count_max: int = 1000, bytes_max: int = 256 * 1024
    ) -> Page:
        """Return records from number ``start`` on; at least one, if there is one."""
        return next(self.pages(reader, start, count_max, bytes_max))

    def pages(self, reader: Reader, start: int, count_max: int, bytes_max: int) -> Iterator[Page]:
        """Yield what successive calls of `read` return, while the history does not change.

        They share one scan, whose beginning reads a block of each table in RocksDB's level 0.
        """
        rest = self._from(reader, start)
        ahead: Record | None = None
        while True:
            self._require_kept(start)
            records: list[Record] = []
            left = bytes_max
            while (record := ahead or next(rest, None)) is not None:
                left -= len(record.payload)
                if records and left < 0:
                    ahead = record
                    break
                ahead = None
                records.append(record)
                if len(records) >= count_max:
                    break
            start = records[-1].number + 1 if records else max(start, self.last + 1)
            yield Page(records, start, more=start <= self.last)

    def _require_kept(self, start: int) -> None:
        if start < self.first:
            raise HistoryCompacted(start, self.first)
        for before, last in self._gaps:
            if before + 1 < start <= last:
                raise HistoryCompacted(start, last + 1, replaced=True)

    def first_of_last(self, reader: Reader, count: int, end: int) -> int:
        """Return the number of the first of the last ``count`` records below ``end``."""
        width = count
        while True:
            start = max(self.first, end - width)
            found = [record.number for record in self._from(reader, start) if record.number < end]
            if len(found) >= count or start == self.first:
                return found[-count] if len(found) >= count else start
            width *= 4

    def _from(self, reader: Reader, start: int) -> Iterator[Record]:
        if start > self.last:
            return
        # A header starts with the number, so pending records are sorted as bytes.
        pending = self._pending[bisect_left(self._pending, _NUMBER.pack(start)) :]
        chunks: Iterable[bytes]
        if start >= self._recent_first:
            # Search from the newest: nearly every reader wants only the last few.
            newest = takewhile(lambda recent: recent[0] >= start, reversed(self._recent))
            chunks = [chunk for _, chunk in newest][::-1]
        else:
            begin = self._chunk_prefix + _NUMBER.pack(start)
            chunks = (chunk for _, chunk in reader.scan(begin, self._chunk_end))
        for chunk in chain(chunks, pending):
            yield from _records(chunk, start)

    def digest(self, reader: Reader) -> bytes:
        """Return a hash over all records kept, however they are divided into chunks."""
        total = hashlib.blake2b(digest_size=16)
        total.update(_NUMBER.pack(self.first) + _NUMBER.pack(self.last))
        for record in self._from(reader, self.first):
            total.update(_pack_header(record.number, record.entry_index, len(record.payload)))
            total.update(record.payload)
        return total.digest()

    @property
    def count(self) -> int:
        """The number of records that take space."""
        return self._closed_count + self._open_count

    @property
    def bytes(self) -> int:
        """The bytes of their payloads."""
        return self._closed_bytes + self._open_bytes


def _records(chunk: bytes, first: int) -> Iterator[Record]:
    at, size = 0, len(chunk)
    while at < size:
        start = at + _HEADER_BYTES
        if start > size:
            raise CorruptionError("a record of the state machine's history is cut short")
        number, entry_index, length = _unpack_header(chunk, at)
        at = start + length
        if at > size:
            raise CorruptionError("a record of the state machine's history is cut short")
        if number >= first:
            yield Record(number, entry_index, chunk[start:at])
