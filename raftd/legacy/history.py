"""The history of an inherited state: stored in the current format, trimmed by the old rules.

Release 0.1a trimmed one record at a time, by count, by its own measure of bytes, and by age. The
ledger has those sizes and times. That release looked up a change's previous pair in the history, so
a change keeps that pair only as long as the record that created it is kept.

Each record is its own chunk, so that it can be removed or rewritten individually. When the
inherited phase ends, all records become one block, which the current rules trim as a whole.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from raftd.legacy.layout import PUT, U64, Change, change_bytes, unpack
from raftd.state_machine.kv.records import META_BYTES, pack_change, unpack_changes, unpack_meta
from raftd.state_machine.write_buffer import Records, WriteBuffer
from raftd.storage import keys

_PREVIOUS_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes of previous pairs that one revision keeps. Each change gets an equal share, so whether a
pair is kept does not depend on which others are still in the history.
"""

# The record layouts of `raftd.state_machine.history`.
_HEADER: Final = Struct(">QQI")
_COUNTERS: Final = Struct(">QQQQQ")
_BLOCK: Final = Struct(">QQQQ")

_AGE: Final = keys.INHERITED + b"h"
"""Ledger prefix of a record's number, time and size, keyed by the ``first`` that makes it oldest.
"""
_AGE_RECORD: Final = Struct(">QQQ")
_REPLACED_AT: Final = keys.INHERITED + b"r"
"""Ledger prefix that maps a put's revision to the revision that replaced or deleted its pair."""


class InheritedHistory:
    """The history under ``prefix`` of a state machine's ``records``."""

    def __init__(self, records: WriteBuffer, ledger: Records, prefix: bytes) -> None:
        self._records = records
        self._ledger = ledger
        self._prefix = prefix
        stored = records.get(prefix + b"s")
        counters = _COUNTERS.unpack(stored) if stored else (1, 0, 0, 0, 0)
        self.first: int = counters[0]
        self.last: int = counters[1]
        self.count: int = counters[2]
        self.bytes: int = counters[3]
        # Revisions whose previous pair comes from a record trimmed since the last `flush`.
        self._outdated: set[int] = set()

    def add_proposal(self, index: int, time_ms: int, payload: bytes) -> int:
        """Add a record of ``log``; return the bytes stored."""
        self._add(index, time_ms, len(payload))
        return self._store(index, index, payload)

    def add_revision(self, revision: int, time_ms: int, changes: Sequence[Change]) -> int:
        """Add a revision of ``kv``, with records in the current format; return the bytes stored."""
        share = _PREVIOUS_BYTES_MAX // len(changes)
        parts, size = [], 0
        for kind, key, record, previous in changes:
            before = b""
            if previous >= self.first:
                before = next(unpack_changes(self._payload(previous)))[2]
                self._ledger.unsaved[_REPLACED_AT + U64.pack(previous)] = U64.pack(revision)
            parts.append(pack_change(kind, key, record, before if len(before) <= share else b""))
            size += change_bytes(len(key), len(record) - META_BYTES if kind == PUT else 0)
        self._add(revision, time_ms, size)
        # The index of the entry that made a revision was not stored.
        return self._store(revision, 0, b"".join(parts))

    def _add(self, number: int, time_ms: int, size: int) -> None:
        self._ledger.unsaved[_AGE + U64.pack(self.last + 1)] = _AGE_RECORD.pack(
            number, time_ms, size
        )
        self.last = number
        self.count += 1
        self.bytes += size

    def trim(self) -> None:
        """Drop the oldest records, as 0.1a did after each record and each clock update."""
        settings, ledger = self._records.settings, self._ledger
        age_ms = settings.history_age_ms
        while self.count:
            age_key = _AGE + U64.pack(self.first)
            number, time_ms, size = unpack(
                _AGE_RECORD, ledger.get(age_key), "a record of the history"
            )
            if not (
                0 < settings.history_count < self.count
                or (0 < settings.history_bytes < self.bytes and self.count > 1)
                or 0 < age_ms < self._records.log_time_ms - time_ms
            ):
                return
            self.first = number + 1
            self.count -= 1
            self.bytes -= size
            ledger.unsaved[age_key] = None
            self._records.delete(self._chunk_key(number))
            if (successor := ledger.get(_REPLACED_AT + U64.pack(number))) is not None:
                self._outdated.add(int.from_bytes(successor))
                ledger.unsaved[_REPLACED_AT + U64.pack(number)] = None

    def flush(self) -> None:
        """Write the counters, and drop the previous pairs that a later conversion would lack."""
        for revision in sorted(self._outdated):
            if revision >= self.first:
                parts = [
                    pack_change(kind, key, record, before if self._is_kept(before) else b"")
                    for kind, key, record, before in unpack_changes(self._payload(revision))
                ]
                self._store(revision, 0, b"".join(parts))
        self._outdated.clear()
        counters = _COUNTERS.pack(self.first, self.last, self.count, self.bytes, 0)
        self._records.put(self._prefix + b"s", counters)

    def end(self, index: int) -> None:
        """Merge all records into one block, dated at entry ``index``. ``flush`` must follow."""
        if self.count:
            block = _BLOCK.pack(self.last, self.count, self.bytes, index)
            self._records.put(self._prefix + b"b" + U64.pack(self.last), block)
        self.count = self.bytes = 0

    def _is_kept(self, pair: bytes) -> bool:
        return bool(pair) and unpack_meta(pair)[1] >= self.first

    def _chunk_key(self, number: int) -> bytes:
        return self._prefix + b"c" + U64.pack(number)

    def _store(self, number: int, entry_index: int, payload: bytes) -> int:
        header = _HEADER.pack(number, entry_index, len(payload))
        self._records.put(self._chunk_key(number), header + payload)
        return len(payload)

    def _payload(self, number: int) -> bytes:
        chunk = self._records.get(self._chunk_key(number)) or b""
        unpack(_HEADER, chunk, f"revision {number} of the history")
        return chunk[_HEADER.size :]
