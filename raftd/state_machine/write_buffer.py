"""Buffers the writes of applied entries in memory until they are saved."""

import enum
import heapq
from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from itertools import islice
from operator import itemgetter
from typing import Final
from weakref import WeakSet

from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.digests import DigestHistory
from raftd.storage import keys
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import Batch, ColumnFamily, KeyValueStore

_CACHED_RECORDS: Final = 16_384
_CACHED_BYTES: Final = 512
"""Limits of the read cache: its records, and the size of one with its key. A read from RocksDB
takes several microseconds."""


class _Absent(enum.Enum):
    """Markers in the undo log: the key had no unsaved write, or the write deleted a range."""

    ABSENT = 0
    RANGE = 1


_ABSENT: Final = _Absent.ABSENT
_RANGE: Final = _Absent.RANGE


class Records:
    """The stored records of one family and epoch, overlaid with the unsaved writes."""

    def __init__(self, kv: KeyValueStore, family: ColumnFamily, epoch: int) -> None:
        self._kv = kv
        self._family = family
        self.epoch = epoch
        self._prefix = keys.epoch_prefix(epoch)
        self.unsaved: dict[bytes, bytes | None] = {}  # None: the record is deleted.

    def get(self, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None."""
        if key in self.unsaved:
            return self.unsaved[key]
        return self._kv.get(self._family, self._prefix + key)

    def stored(self, kind: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the saved records whose keys begin with the byte ``kind``, without that byte."""
        start, end = keys.kind_range(self.epoch, kind)
        for key, value in self._kv.scan(self._family, start, end):
            yield key[len(start) :], value

    def flush(self, batch: Batch) -> None:
        """Put all changes into ``batch``."""
        prefix = self._prefix
        puts: list[tuple[bytes, bytes]] = []
        for key, value in self.unsaved.items():
            if value is None:
                batch.delete(self._family, prefix + key)
            else:
                puts.append((prefix + key, value))
        # Each key occurs once, so the order of deletes and puts does not matter.
        batch.put_all(self._family, puts)

    def settle(self) -> None:
        """Drop the buffered writes: the batch of ``flush`` has been written."""
        self.unsaved.clear()


class _Unsaved(Iterator[tuple[bytes, bytes | None]]):
    """The unsaved writes that one scan sees.

    They are read in place until the buffer is about to change. Copying them when the scan begins
    would make each of a transaction's thousand scans pay for all unsaved deletes.
    """

    def __init__(self, writes: Iterator[tuple[bytes, bytes | None]], limit: int) -> None:
        self._writes, self._limit = writes, limit

    def __next__(self) -> tuple[bytes, bytes | None]:
        return next(self._writes)

    def detach(self) -> None:
        """Copy those that the scan may still need."""
        rest, present = [], 0
        for write in self._writes:
            rest.append(write)
            present += write[1] is not None
            if present == self._limit > 0:
                break
        self._writes = iter(rest)


class WriteBuffer(Records):
    """The state machine's records: the applier's ``ApplyContext``.

    Args:
        name: The name of the state machine; empty for the default one.
    """

    def __init__(
        self,
        kv: KeyValueStore,
        epoch: int,
        settings: ClusterSettings,
        clock: ClusterClock,
        name: str = "",
    ) -> None:
        super().__init__(kv, ColumnFamily.SESSIONS if name else ColumnFamily.STATE, epoch)
        self._end = keys.epoch_range(epoch)[1]
        if name:
            start = self._prefix + keys.MACHINE_RECORDS + name.encode()
            self._prefix, self._end = start + b"\x00", start + b"\x01"
        self.index = 0
        self.term = 0
        self.restored_index = 0
        self.digests: DigestHistory | None = None  # The applier's, since it loaded these records.
        self.settings = settings
        self.clock = clock
        self.index_older_than = clock.index_older_than
        #: Keys and ranges deleted since the last `flush`.
        self.deletes = 0
        #: Bytes of the values since then; a key that is set again counts with its first one.
        self.added_bytes = 0
        #: Set by a machine whose next start should find the changes so far, even after a crash.
        self.wants_save = False
        # The undo log: for each write since `begin`, its key and the previous unsaved value.
        self._undo: list[tuple[bytes, bytes | _Absent | None]] = []
        # Bound to this list, so `_undo` must be changed in place and never assigned again.
        self.begin = self._undo.clear
        """Begin a command: ``undo`` reverts the writes from now on."""
        self._ranges: list[tuple[bytes, bytes]] = []
        # The keys of `unsaved` in order, once a scan has needed that.
        self._order: list[bytes] = []
        self._scans: WeakSet[_Unsaved] = WeakSet()  # Those that read `_order` in place.
        # The read cache has records as they are in the store, so `unsaved` takes precedence.
        self._cache: dict[bytes, bytes | None] = {}
        self._lowest_cached = b""

    @property
    def log_time_ms(self) -> int:
        """The cluster's clock."""
        return self.clock.now_ms

    def get(self, key: bytes) -> bytes | None:
        """Return the value of ``key``, or None."""
        unsaved = self.unsaved
        if key in unsaved:
            return unsaved[key]
        cache = self._cache
        if key in cache:
            return cache[key]
        if self._ranges and _in_any(self._ranges, key):
            return None
        value = self._kv.get(self._family, self._prefix + key)
        if len(key) + len(value or b"") <= _CACHED_BYTES:
            if len(cache) >= _CACHED_RECORDS:
                cache.clear()
            if not cache or key < self._lowest_cached:
                self._lowest_cached = key
            cache[key] = value
        return value

    def note_lookups(self, count: int) -> None:
        """Note how many lookups a command has made so far; slow ones widen the cache."""
        self._kv.note_lookups(self._family, count)

    def widen_cache(self) -> None:
        """Prepare the store for many lookups of neighbouring keys."""
        self._kv.widen_cache(self._family)

    def scan(
        self, start: bytes = b"", end: bytes | None = None, *, limit: int = 0, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yield the pairs with keys in ``[start, end)``, as they are when the scan begins."""
        first, last = self._prefix + start, self._end if end is None else self._prefix + end
        skip = len(self._prefix)
        unsaved, dropped = self.unsaved, tuple(self._ranges)
        order = self._order = self._order or sorted(unsaved)
        low = bisect_left(order, start)
        high = len(order) if end is None else bisect_left(order, end)
        if low >= high and not dropped:
            found = self._kv.scan(self._family, first, last, limit=limit, reverse=reverse)
            return ((key[skip:], value) for key, value in found)
        stored = (
            (key[skip:], value)
            for key, value in self._kv.scan(self._family, first, last, reverse=reverse)
        )
        kept = (pair for pair in stored if not _in_any(dropped, pair[0])) if dropped else stored
        places = range(high - 1, low - 1, -1) if reverse else range(low, high)
        changed = _Unsaved(((order[at], unsaved[order[at]]) for at in places), limit)
        if places:
            self._scans.add(changed)
        return islice(_merged(changed, kept, reverse), limit or None)

    def put(self, key: bytes, value: bytes) -> None:
        """Set ``key`` to ``value``."""
        if type(key) is not bytes or type(value) is not bytes:  # Saves most puts a call.
            _require_bytes(key, value)
        before = self.unsaved.get(key, _ABSENT)
        self._undo.append((key, before))
        if before is _ABSENT:
            self.added_bytes += len(value)
        if self._order:
            self._add_to_order(key)
        self.unsaved[key] = value

    def _add_to_order(self, key: bytes) -> None:
        if self._scans:
            self._detach_scans()
        if key not in self.unsaved:
            insort(self._order, key)

    def _detach_scans(self) -> None:
        while self._scans:
            self._scans.pop().detach()

    def _forget_order(self) -> None:
        if self._order:
            self._detach_scans()
            self._order = []

    def put_once(self, key: bytes, value: bytes) -> None:
        """A former name of `put`."""
        self.put(key, value)

    def delete(self, key: bytes) -> None:
        """Remove ``key``."""
        self.put(key, b"")
        self.unsaved[key] = None
        self.deletes += 1

    def delete_range(self, start: bytes, end: bytes) -> None:
        """Remove every key in ``[start, end)``."""
        _require_bytes(start, end)
        if start >= end:
            return
        self._forget_order()
        for key in [key for key in self.unsaved if start <= key < end]:
            self._undo.append((key, self.unsaved.pop(key)))
        self._undo.append((b"", _RANGE))
        self.deletes += 1
        self._ranges.append((start, end))
        if (
            end > self._lowest_cached
        ):  # The history often deletes ranges, but below all cached keys.
            self._cache.clear()

    def undo(self) -> bool:
        """Revert the writes since ``begin``; return whether there were any."""
        written = bool(self._undo)
        self._forget_order()
        while self._undo:
            key, before = self._undo.pop()
            if before is _RANGE:
                self._ranges.pop()
            elif isinstance(before, _Absent):
                del self.unsaved[key]
            else:
                self.unsaved[key] = before
        return written

    def flush(self, batch: Batch) -> None:
        """Put all changes into ``batch``: ranges first, because any put inside one came later."""
        self.deletes, self.added_bytes, self.wants_save = 0, 0, False
        for start, end in self._ranges:
            batch.delete_range(self._family, self._prefix + start, self._prefix + end)
        super().flush(batch)

    def settle(self) -> None:
        """Drop the buffered writes: the batch of ``flush`` has been written."""
        unsaved, cache = self.unsaved, self._cache
        for key in unsaved.keys() & cache.keys():
            value = unsaved[key]
            if len(key) + len(value or b"") <= _CACHED_BYTES:
                cache[key] = value
            else:
                del cache[key]
        self._forget_order()
        super().settle()
        self._ranges.clear()


class TrustedWriteBuffer(WriteBuffer):
    """The records of a built-in machine, whose writes are neither type-checked nor undone.

    If such a machine fails after a write, the node stops without saving.
    """

    def put(self, key: bytes, value: bytes) -> None:
        """Set ``key`` to ``value``."""
        if self._order:
            self._add_to_order(key)
        if key not in self.unsaved:
            self.added_bytes += len(value)
        self.unsaved[key] = value
        self._undo.append((key, None))

    def undo(self) -> bool:
        """Return whether anything was written since ``begin``."""
        return bool(self._undo)


def _merged(
    changed: Iterable[tuple[bytes, bytes | None]],
    stored: Iterable[tuple[bytes, bytes]],
    reverse: bool,
) -> Iterator[tuple[bytes, bytes]]:
    """Yield pairs in order; a changed pair replaces the stored one with the same key."""
    last: bytes | None = None
    for key, value in heapq.merge(changed, stored, key=itemgetter(0), reverse=reverse):
        if key != last and value is not None:
            yield key, value
        last = key


def _require_bytes(*given: object) -> None:
    """Fail the command now; a wrong type that reached the store would stop the node."""
    for each in given:
        if not isinstance(each, bytes):
            raise TypeError(f"keys and values are bytes, not {type(each).__name__}")


def _in_any(ranges: Iterable[tuple[bytes, bytes]], key: bytes) -> bool:
    return any(start <= key < end for start, end in ranges)
