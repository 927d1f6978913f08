"""The table of idempotency keys, and the clock by which they expire."""

from __future__ import annotations

import random

import pytest

from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.sessions import (
    RESULT_BYTES_MAX,
    SWEEP_KEYS,
    SessionRecord,
    Sessions,
    command_hash,
)
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import ColumnFamily, CorruptionError
from tests.harness.memory_store import MemoryStore

MANY = 1000


def table(kv: MemoryStore, counters: tuple[int, int, int] = (0, 0, 0)) -> Sessions:
    sessions = Sessions(kv, 0, counters)
    sessions.settled = 10**9
    return sessions


def write(sessions: Sessions, kv: MemoryStore) -> None:
    batch = kv.new_batch()
    sessions.flush(batch)
    kv.write(batch)
    sessions.settle()


def record(index: int, result: bytes | None = b"r") -> SessionRecord:
    return SessionRecord(index, 1, 1, command_hash(b"c"), result)


def test_a_key_is_found_before_and_after_it_is_written() -> None:
    kv = MemoryStore()
    sessions = table(kv)
    wanted = SessionRecord(5, 2, 2, command_hash(b"x"), b"refused")
    sessions.record(b"key", wanted, MANY)
    assert sessions.lookup(b"key") == wanted
    write(sessions, kv)
    assert sessions.lookup(b"key") == wanted
    assert table(kv, sessions.counters).lookup(b"key") == wanted
    assert sessions.lookup(b"ke") is None


def test_a_long_result_is_not_stored() -> None:
    sessions = table(MemoryStore())
    for size, kept in ((RESULT_BYTES_MAX, True), (RESULT_BYTES_MAX + 1, False)):
        sessions.record(b"%d" % size, record(1, result=b"x" * size), MANY)
        found = sessions.lookup(b"%d" % size)
        assert found is not None
        assert (found.result is not None) == kept


def test_a_sweep_removes_a_limited_number_of_keys() -> None:
    sessions = table(MemoryStore())
    for index in range(1, 2 * SWEEP_KEYS + 1):
        sessions.record(b"%d" % index, record(index), 10**6)
    sessions.expire_up_to(10 * SWEEP_KEYS)
    sessions.sweep(10**6)
    assert len(sessions) == SWEEP_KEYS
    sessions.record(b"new", record(20 * SWEEP_KEYS), 10**6)
    assert len(sessions) == SWEEP_KEYS - 1


def test_against_a_model(rng: random.Random) -> None:
    """Compared with a list of all keys."""
    for _ in range(20):
        kv = MemoryStore()
        most = rng.choice([3, 20])
        sessions = table(kv)
        order: list[tuple[bytes, int]] = []
        floor = 0
        for index in range(1, 200):
            action = rng.randrange(10)
            if action == 0:
                floor = max(floor, rng.randrange(index))
                sessions.expire_up_to(floor)
                sessions.sweep(most)
            elif action == 1:
                write(sessions, kv)
                if rng.randrange(2):
                    sessions = table(kv, sessions.counters)
            else:
                key = b"%d" % rng.randrange(40)
                if sessions.lookup(key) is None:
                    sessions.record(key, record(index), most)
                    order.append((key, index))
            for key in (b"%d" % number for number in range(40)):
                alive = [at for each, at in order[-most:] if each == key and at > floor]
                found = sessions.lookup(key)
                assert (found.index if found else None) == (alive[-1] if alive else None)
        write(sessions, kv)
        assert len(list(kv.scan(ColumnFamily.SESSIONS))) <= 2 * len(sessions)


def test_a_missing_record_is_corruption() -> None:
    sessions = table(MemoryStore(), (5, 0, 0))
    with pytest.raises(CorruptionError, match="client key number 0"):
        sessions.record(b"k", record(1), 1)


def test_invalid_settings_are_refused() -> None:
    with pytest.raises(ValueError, match="sessions_max"):
        ClusterSettings(sessions_max=0)
    with pytest.raises(ValueError, match="history_bytes"):
        ClusterSettings(history_bytes=-1)
    settings = ClusterSettings(history_count=3)
    assert ClusterSettings.decode(settings.encode()) == settings
    for damaged in (b"", b"[]", b'{"new": 1}', b'{"sessions_max": 0}'):
        with pytest.raises(CorruptionError):
            ClusterSettings.decode(damaged)


def test_the_age_of_entries_is_never_overestimated(rng: random.Random) -> None:
    """Several members advance the clock; some restart, some have not applied the last advance."""
    for _ in range(50):
        clock = ClusterClock(MemoryStore())
        clock.open(0)
        now = 0
        appended = [0]
        # For each member: the last advance that it applied, and the time.
        members = [(0, 0)] * 3
        for index in range(1, 400):
            now += rng.choice([0, 1, 10, 5000])
            appended.append(now)
            at = rng.randrange(3)
            since, applied = members[at]
            action = rng.randrange(6)
            if action == 0:
                clock.advance(index, since, rng.randint(0, now - applied))
            elif action < 4:
                members[at] = (clock.advanced_at, now if clock.advanced_at != since else applied)
            elif action == 4:
                members[at] = (since, now)
            age = rng.choice([1, 100, 20_000])
            old = clock.index_older_than(age)
            assert now - appended[old] > age or not old
        assert clock.now_ms <= now
        batch = (kv := MemoryStore()).new_batch()
        clock.flush(batch)
        kv.write(batch)
        assert sum(len(value) for _, value in kv.scan(ColumnFamily.SESSIONS)) < 200 * 16
