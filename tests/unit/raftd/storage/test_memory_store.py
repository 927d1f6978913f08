"""The simulated disk: a crash keeps all synced batches, and a prefix of the others."""

from __future__ import annotations

import pytest

from raftd.storage.kvstore import ColumnFamily, StoreClosed, StoreWriteError
from tests.harness.memory_store import MemoryStore

STATE = ColumnFamily.STATE


def put(store: MemoryStore, key: bytes, value: bytes) -> None:
    batch = store.new_batch()
    batch.put(STATE, key, value)
    store.write(batch)


def test_a_crash_keeps_a_prefix_of_the_unsynced_batches() -> None:
    for keep in range(4):
        store = MemoryStore()
        put(store, b"a", b"0")
        store.sync()
        put(store, b"a", b"1")
        put(store, b"b", b"2")
        batch = store.new_batch()
        batch.delete_range(STATE, b"a", b"c")
        batch.put(STATE, b"c", b"3")
        store.write(batch)
        assert store.unsynced == 3
        after = store.crash(keep)
        expected = [[(b"a", b"0")], [(b"a", b"1")], [(b"a", b"1"), (b"b", b"2")], [(b"c", b"3")]]
        assert list(after.scan(STATE)) == expected[keep]
        assert after.position().sequence == 1 + keep
        with pytest.raises(StoreClosed):
            store.get(STATE, b"a")


def test_side_files_are_durable_at_once() -> None:
    store = MemoryStore()
    store.side_write("x", b"1")
    store.side_write("y", b"1")
    store.side_delete("y")
    after = store.crash()
    assert after.side_read("x") == b"1"
    assert after.side_read("y") is None


def test_after_a_failed_sync_all_writes_fail_and_its_batches_may_be_lost() -> None:
    for keep in (0, 1):
        store = MemoryStore()
        store.fail_sync = "EIO"
        put(store, b"a", b"1")
        with pytest.raises(StoreWriteError, match="EIO"):
            store.sync()
        store.fail_sync = None
        with pytest.raises(StoreWriteError):
            store.sync()
        with pytest.raises(StoreWriteError):
            put(store, b"b", b"1")
        store.close()
        assert (store.crash(keep).get(STATE, b"a") is not None) == bool(keep)


def test_a_clone_is_independent() -> None:
    store = MemoryStore()
    put(store, b"a", b"1")
    twin = store.clone()
    put(store, b"b", b"1")
    assert twin.get(STATE, b"b") is None
    assert list(twin.crash(0).scan(STATE)) == []
    assert len(list(store.scan(STATE))) == 2
