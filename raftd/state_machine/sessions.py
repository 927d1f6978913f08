"""Exactly once by idempotency key: the replicated table of first results.

A proposal may carry a key. The first entry with a key is applied and its result remembered; a later
one with the same key and the same command changes nothing and is answered with that result.

If there are more keys than ``sessions_max`` of the cluster's settings, the oldest (by first use; a
retry does not renew) are removed, but none in its first ``KEPT_MS``. Keys first used at or below
the floor are forgotten. The applier raises it as keys become older than ``session_ttl_ms`` by the
cluster's clock. Such a key counts as unknown at once. Its record is removed a little later: each
new key removes at most two old ones, each control entry at most ``SWEEP_KEYS``, so that no single
entry takes long to apply.
"""

from dataclasses import dataclass
from hashlib import blake2b
from struct import Struct
from typing import Final

from raftd.state_machine.write_buffer import Records
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily, CorruptionError, KeyValueStore

KEPT_MS: Final = 5 * 60 * 1000
"""The least time for which a key is remembered, however many others are used."""

SWEEP_KEYS: Final = 1024
"""Old keys removed by one control entry."""

RESULT_BYTES_MAX: Final = 64 * 1024
"""A longer result is not remembered, only that the command was carried out and where."""

UNKNOWN_COMMAND: Final = bytes(16)
"""In place of the hash, in records of release 0.1a: any command counts as the same."""

_RECORD: Final = Struct(">QQB16s")
_TOO_LONG: Final = 0x80
_pack_u64 = keys.pack_u64
# Copying a hasher is faster than constructing one.
_new_hasher = blake2b(digest_size=16).copy
_new_named_hasher = blake2b(digest_size=16, person=b"named").copy


@dataclass(slots=True)
class SessionRecord:
    """The outcome of the first proposal with an idempotency key."""

    # The position of its entry.
    index: int
    term: int
    outcome: int  # ``applier.ApplyOutcome`` as an int.
    command: bytes  # Hash of the command, by ``command_hash``.
    # The state machine's answer, or its refusal; None if it was too long to keep.
    result: bytes | None


def command_hash(command: bytes, machine: str = "") -> bytes:
    """Return the 16 bytes by which a command is recognized when its key is used again."""
    if machine:
        hasher = _new_named_hasher()
        hasher.update(machine.encode() + b"\x00")
    else:
        hasher = _new_hasher()
    hasher.update(command)
    return hasher.digest()


class Sessions(Records):
    """The table stored under ``epoch``; ``counters`` are stored with the applied position."""

    def __init__(self, kv: KeyValueStore, epoch: int, counters: tuple[int, int, int]) -> None:
        super().__init__(kv, ColumnFamily.SESSIONS, epoch)
        # Only keys first used up to this index may be removed because there are too many.
        self.settled = 0
        self._next, self._oldest, self._floor = counters
        # The index of the oldest key's first use, and that key; None: not looked up.
        self._oldest_key: tuple[int, bytes] | None = None

    def __len__(self) -> int:
        """Return the number of keys remembered, those about to be removed included."""
        return self._next - self._oldest

    @property
    def counters(self) -> tuple[int, int, int]:
        """The numbers of the next and the oldest key, and the index up to which keys expired."""
        return self._next, self._oldest, self._floor

    def lookup(self, key: bytes) -> SessionRecord | None:
        """Return the outcome of the first proposal with ``key``; None if it is not remembered."""
        data = self.get(keys.SESSION_BY_KEY + key)
        if data is None:
            return None
        record = _decode(data)
        return record if record.index > self._floor else None

    def remains(self, key: bytes) -> bool:
        """Return whether there is a record of ``key``, even if it is too old to count."""
        return self.get(keys.SESSION_BY_KEY + key) is not None

    def forgotten_index(self, applied: int) -> int:
        """Return the index up to which keys first used have been forgotten; 0: none ever was."""
        if not self._oldest:
            return self._floor
        if self._oldest >= self._next:
            return applied
        return max(self._floor, self._aged(self._oldest)[0] - 1)

    def record(self, key: bytes, record: SessionRecord, sessions_max: int) -> None:
        """Remember the outcome of a new key, and forget the oldest if there are too many."""
        result, flags = record.result, record.outcome
        if result is None or len(result) > RESULT_BYTES_MAX:
            flags, result = flags | _TOO_LONG, b""
        # An expired record of the same key may still be there: it is replaced, and the sweep, when
        # it comes to the old number, tells by the index that the record is no longer that one.
        found = _RECORD.pack(record.index, record.term, flags, record.command) + result
        self.unsaved[keys.SESSION_BY_KEY + key] = found
        self.unsaved[keys.SESSION_BY_AGE + _pack_u64(self._next)] = _pack_u64(record.index) + key
        self._next += 1
        self.sweep(sessions_max, 2)

    def expire_up_to(self, index: int) -> None:
        """Expire the keys that were first used at or below ``index``."""
        self._floor = max(self._floor, index)

    def sweep(self, sessions_max: int, limit: int = SWEEP_KEYS) -> None:
        """Remove up to ``limit`` keys that have expired or exceed ``sessions_max``."""
        while limit and self._oldest < self._next:
            limit -= 1
            self._oldest_key = self._oldest_key or self._aged(self._oldest)
            index, key = self._oldest_key
            too_many = index <= self.settled and len(self) > sessions_max
            if not too_many and index > self._floor:
                return
            by_key = keys.SESSION_BY_KEY + key
            data = self.get(by_key)
            if data is not None and _decode(data).index == index:
                self.unsaved[by_key] = None
            self.unsaved[keys.SESSION_BY_AGE + _pack_u64(self._oldest)] = None
            self._oldest += 1
            self._oldest_key = None

    def _aged(self, number: int) -> tuple[int, bytes]:
        """Return the index at which key ``number`` was first used, and the key."""
        data = self.get(keys.SESSION_BY_AGE + _pack_u64(number))
        if data is None or len(data) < 8:
            raise CorruptionError(f"client key number {number} is missing from the store")
        return int.from_bytes(data[:8]), data[8:]


def _decode(data: bytes) -> SessionRecord:
    if len(data) < _RECORD.size:
        raise CorruptionError(f"the record of a client key has {len(data)} bytes")
    index, term, flags, command = _RECORD.unpack_from(data)
    result = None if flags & _TOO_LONG else data[_RECORD.size :]
    return SessionRecord(index, term, flags & ~_TOO_LONG, command, result)
