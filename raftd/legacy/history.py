"""The history of an inherited state: stored in the current format, trimmed by the old rules.

Release 8f384db forgot record by record, by count, by its own measure of bytes, and by the time of
each record. The ledger has those. It found the pair before a change by looking it up in the
history, so a change keeps that pair exactly as long as the record that made it is kept.

Each record is a chunk of its own, so that it can be removed or rewritten alone. At the end of the
inheritance all records become one block, which the current rules forget as a whole.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from raftd.legacy.layout import PUT, U64, Change, change_bytes, unpack
from raftd.state_machine.kv.records import META_BYTES, pack_change, unpack_changes, unpack_meta
from raftd.state_machine.write_buffer import Records, WriteBuffer
from raftd.storage import keys

_PREVIOUS_BYTES_MAX: Final = 4 * 1024 * 1024
"""Bytes of replaced pairs that one revision keeps. Each of its changes has an equal share, so that
whether a pair is kept does not depend on which others are still in the history."""

# The forms of `raftd.state_machine.history`.
_HEADER: Final = Struct(">QQI")
_COUNTERS: Final = Struct(">QQQQQ")
_BLOCK: Final = Struct(">QQQQ")

_AGE: Final = keys.INHERITED + b"h"
"""Followed by the value that ``first`` has when a record is the oldest: its number, time, bytes."""
_AGE_FORM: Final = Struct(">QQQ")
_REPLACED_AT: Final = keys.INHERITED + b"r"
"""Followed by the revision of a put: the revision that replaced or deleted its pair."""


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
        # Revisions that hold a previous pair whose own record was forgotten since `flush`.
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
        self._ledger.unsaved[_AGE + U64.pack(self.last + 1)] = _AGE_FORM.pack(number, time_ms, size)
        self.last = number
        self.count += 1
        self.bytes += size

    def trim(self) -> None:
        """Forget the oldest records, as 8f384db did after each record and each clock stamp."""
        settings, ledger = self._records.settings, self._ledger
        age_ms = settings.history_age_ms
        while self.count:
            place = _AGE + U64.pack(self.first)
            number, time_ms, size = unpack(_AGE_FORM, ledger.get(place), "a record of the history")
            if not (
                0 < settings.history_count < self.count
                or (0 < settings.history_bytes < self.bytes and self.count > 1)
                or 0 < age_ms < self._records.log_time_ms - time_ms
            ):
                return
            self.first = number + 1
            self.count -= 1
            self.bytes -= size
            ledger.unsaved[place] = None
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
        """Make one block of all records, as old as entry ``index``. ``flush`` must follow."""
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
