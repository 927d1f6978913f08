"""Converts the records of release 0.1a to an inherited state, in steps of bounded size."""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from raftd.failpoints import hit
from raftd.legacy import layout
from raftd.legacy.history import InheritedHistory
from raftd.legacy.state import InheritedState
from raftd.state_machine.kv.records import KEY, KEY_END, REVISION, pack_meta
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily, CorruptionError, KeyValueStore

STEP_BYTES: Final = 512 * 1024
RECORD_BYTES: Final = 128
"""Bytes converted per step, and the overhead counted for each record."""

_STATE: Final = ColumnFamily.STATE


class Progress(NamedTuple):
    """Number of converted records in one part of the data. ``total`` is 0 if unknown."""

    part: str
    done: int
    total: int = 0


class Conversion:
    """Copies the state under ``epoch`` of ``source`` to ``target``, which must be empty."""

    def __init__(
        self, source: KeyValueStore, epoch: int, log_time_ms: int, target: InheritedState
    ) -> None:
        self._source = source
        self._epoch = epoch
        self._target = target
        target.clock.now_ms = log_time_ms

    def steps(self) -> Iterator[Progress]:
        """Convert and write everything; CorruptionError if records are missing or damaged."""
        target = self._target
        if target.machine == "kv":
            target.revision = int.from_bytes(self._get(REVISION) or b"")
            yield from self._in_steps("keys", self._pairs())
        if target.history is None:
            yield from self._in_steps("state", self._records_unchanged())
        else:
            yield from self._history(target.history)
        count = target.sessions.next - target.sessions.oldest
        yield from self._in_steps("idempotency keys", self._sessions(keys.SESSION_BY_KEY), count)
        yield from self._in_steps("key ages", self._sessions(keys.SESSION_BY_AGE), count)

    def _in_steps(self, part: str, sizes: Iterable[int], total: int = 0) -> Iterator[Progress]:
        """Write a batch every ``STEP_BYTES``. ``sizes`` converts records and yields their sizes."""
        done = unwritten = 0
        for done, size in enumerate(sizes, 1):
            unwritten += size + RECORD_BYTES
            if unwritten >= STEP_BYTES:
                unwritten = 0
                self._target.write()
                hit("migrate.copy")
                yield Progress(part, done, total)
        self._target.write()
        hit("migrate.copy")
        yield Progress(part, done, done)

    def _records_unchanged(self) -> Iterator[int]:
        for key, value in self._scan(_STATE, b"", None):
            self._target.records.put(key, value)
            yield len(key) + len(value)

    def _pairs(self) -> Iterator[int]:
        for key, stored in self._scan(_STATE, KEY, KEY_END):
            record = self._record(stored)
            self._target.records.put(key, record)
            yield len(key) + len(record)

    def _record(self, stored: bytes) -> bytes:
        """Convert an old pair to the current format, inlining a large value."""
        pair = layout.decode_pair(stored)
        value = pair.value
        if pair.large_bytes:
            value = self._get(layout.LARGE_VALUE + layout.U64.pack(pair.modified)) or b""
            if len(value) != pair.large_bytes:
                raise CorruptionError(f"the value of revision {pair.modified} is missing")
        return pack_meta(pair.created, pair.modified, pair.version, 0) + value

    def _history(self, history: InheritedHistory) -> Iterator[Progress]:
        prefix = layout.HISTORY_PREFIXES[self._target.machine]
        stored = self._get(prefix + b"s")
        if stored is None:
            return
        counters = layout.unpack(layout.HISTORY_COUNTERS, stored, "the history's counters")
        history.first, history.last = counters[0], counters[0] - 1
        yield from self._in_steps("history", self._history_records(history, prefix), counters[2])
        found = history.first, history.last, history.count, history.bytes
        if found != counters:
            raise CorruptionError(
                f"the history has first, last, count and bytes {found}; its counters say {counters}"
            )

    def _history_records(self, history: InheritedHistory, prefix: bytes) -> Iterator[int]:
        for _, chunk in self._scan(_STATE, prefix + b"c", prefix + b"d"):
            for number, time_ms, payload in layout.history_records(chunk):
                if number < history.first:
                    continue  # Already trimmed; its chunk also has later records.
                if self._target.machine == "log":
                    yield history.add_proposal(number, time_ms, payload)
                else:
                    changes = [
                        change._replace(record=self._record(change.record))
                        for change in layout.changes(payload)
                    ]
                    yield history.add_revision(number, time_ms, changes)

    def _sessions(self, prefix: bytes) -> Iterator[int]:
        for key, value in self._scan(ColumnFamily.SESSIONS, prefix, bytes((prefix[0] + 1,))):
            self._target.sessions.store(key, value)
            yield 2 * (len(key) + len(value))

    def _get(self, key: bytes) -> bytes | None:
        return self._source.get(_STATE, keys.epoch_prefix(self._epoch) + key)

    def _scan(
        self, family: ColumnFamily, start: bytes, end: bytes | None
    ) -> Iterator[tuple[bytes, bytes]]:
        prefix, top = keys.epoch_range(self._epoch)
        found = self._source.scan(family, prefix + start, top if end is None else prefix + end)
        return ((key[1:], value) for key, value in found)
