"""The idempotency keys of an inherited state.

The ledger holds the table in the format of release 0.1a, and the old rules operate on it. Each
change is mirrored in the current table, which clients read and which outlives the ledger.
"""

from bisect import bisect_right
from struct import Struct
from typing import Final, NamedTuple

from raftd.legacy import messages
from raftd.legacy.layout import RESULT_OMITTED, SESSION, SESSION_AGE, U64, unpack
from raftd.state_machine.hosted import ApplyOutcome
from raftd.state_machine.sessions import UNKNOWN_COMMAND
from raftd.state_machine.write_buffer import Records
from raftd.storage import keys
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.records import AppliedState
from raftwire.proto import kv_pb2

SWEEP_BY_CONTROL: Final = 1024
_SWEEP_BY_KEY: Final = 2
_RESULT_BYTES_MAX: Final = 64 * 1024
_CLOCK_MARKS: Final = 64
"""Number of clock marks. An inherited key expires late by at most 1/64 of the oldest key's age."""

# The record layout of `raftd.state_machine.sessions`.
_CURRENT: Final = Struct(">QQB16s")


class StoredOutcome(NamedTuple):
    """The outcome of the first proposal with a key; the result is empty if it was too long."""

    outcome: ApplyOutcome
    result: bytes


class InheritedSessions:
    """The old table in ``ledger``. ``of_kv`` is true if its results are ``kv`` results."""

    def __init__(self, ledger: Records, applied: AppliedState, *, of_kv: bool) -> None:
        self._ledger = ledger
        self._of_kv = of_kv
        self.next = applied.sessions_next
        self.oldest = applied.sessions_oldest
        self.floor = applied.sessions_floor

    def store(self, key: bytes, value: bytes | None) -> None:
        """Set or delete a record of the old table, and its counterpart in the current one."""
        self._ledger.unsaved[keys.INHERITED + key] = value
        self._ledger.unsaved[key] = None if value is None else self._converted(key, value)

    def _converted(self, key: bytes, value: bytes) -> bytes:
        if key.startswith(keys.SESSION_BY_AGE):
            index, _ = unpack(SESSION_AGE, value, "the age of an idempotency key")
            return U64.pack(index) + value[SESSION_AGE.size :]
        index, term, _, flags = unpack(SESSION, value, "the record of an idempotency key")
        result = value[SESSION.size :]
        if self._of_kv and flags == ApplyOutcome.APPLIED:
            result = _current_kv_result(result)
        return _CURRENT.pack(index, term, flags, UNKNOWN_COMMAND) + result

    def lookup(self, key: bytes, now_ms: int, settings: ClusterSettings) -> StoredOutcome | None:
        """Return the outcome of the first proposal with ``key``; None if unknown or expired."""
        value = self._ledger.get(keys.INHERITED + keys.SESSION_BY_KEY + key)
        if value is None:
            return None
        index, _, time_ms, flags = SESSION.unpack_from(value)
        if index <= self.floor or _is_expired(time_ms, now_ms, settings):
            return None
        return StoredOutcome(ApplyOutcome(flags & ~RESULT_OMITTED), value[SESSION.size :])

    def record(
        self,
        key: bytes,
        position: tuple[int, int],
        first: StoredOutcome,
        now_ms: int,
        settings: ClusterSettings,
    ) -> None:
        """Record the outcome of a new key, first used at ``position`` (index, term)."""
        flags, result = int(first.outcome), first.result
        if len(result) > _RESULT_BYTES_MAX:
            flags, result = flags | RESULT_OMITTED, b""
        self.store(keys.SESSION_BY_KEY + key, SESSION.pack(*position, now_ms, flags) + result)
        age = SESSION_AGE.pack(position[0], now_ms) + key
        self.store(keys.SESSION_BY_AGE + U64.pack(self.next), age)
        self.next += 1
        self.sweep(now_ms, settings, _SWEEP_BY_KEY)

    def sweep(self, now_ms: int, settings: ClusterSettings, limit: int) -> None:
        """Remove up to ``limit`` of the oldest keys, if they are expired or too many."""
        for _ in range(min(limit, self.next - self.oldest)):
            index, time_ms, key = self._age_record(self.oldest)
            if not (
                self.next - self.oldest > settings.sessions_max
                or index <= self.floor
                or _is_expired(time_ms, now_ms, settings)
            ):
                return
            value = self._ledger.get(keys.INHERITED + keys.SESSION_BY_KEY + key)
            # The key may have been used again after it had expired.
            if value is not None and SESSION.unpack_from(value)[0] == index:
                self.store(keys.SESSION_BY_KEY + key, None)
            self.store(keys.SESSION_BY_AGE + U64.pack(self.oldest), None)
            self.oldest += 1

    def end(self, now_ms: int, settings: ClusterSettings) -> list[tuple[int, int]]:
        """Convert the keys' times to log indexes, by which the current rules expire them.

        Expired keys fall below the floor. For the others, return marks for the cluster's clock:
        times before ``now_ms``, each with the last index used by then.
        """
        if settings.session_ttl_ms:
            expired = self._last_used_by(now_ms - settings.session_ttl_ms - 1)
            self.floor = max(self.floor, expired)
        if self.oldest == self.next:
            return []
        since = self._age_record(self.oldest)[1]
        if settings.session_ttl_ms:
            since = max(since, now_ms - settings.session_ttl_ms)
        times = {since + (now_ms - since) * part // _CLOCK_MARKS for part in range(_CLOCK_MARKS)}
        return [(time_ms, self._last_used_by(time_ms)) for time_ms in sorted(times - {now_ms})]

    def _last_used_by(self, time_ms: int) -> int:
        """Return the index of the newest key first used by ``time_ms``; 0 if there is none."""
        numbers = range(self.oldest, self.next)
        count = bisect_right(numbers, time_ms, key=lambda number: self._age_record(number)[1])
        return self._age_record(numbers[count - 1])[0] if count else 0

    def _age_record(self, number: int) -> tuple[int, int, bytes]:
        value = self._ledger.get(keys.INHERITED + keys.SESSION_BY_AGE + U64.pack(number)) or b""
        index, time_ms = unpack(SESSION_AGE, value, f"idempotency key number {number}")
        return index, time_ms, value[SESSION_AGE.size :]


def _is_expired(time_ms: int, now_ms: int, settings: ClusterSettings) -> bool:
    return 0 < settings.session_ttl_ms < now_ms - time_ms


def _current_kv_result(result: bytes) -> bytes:
    """Convert a result of ``kv``: compare-and-swap is now a transaction that reads its key."""
    old = messages.Result.FromString(result)
    if not old.HasField("current"):
        return result
    new = kv_pb2.KvResult(revision=old.revision, succeeded=old.succeeded, deleted=old.deleted)
    if old.succeeded:
        new.parts.add(succeeded=True)
    new.parts.add(succeeded=True).range.kvs.add().ParseFromString(old.current.SerializeToString())
    return new.SerializeToString()
