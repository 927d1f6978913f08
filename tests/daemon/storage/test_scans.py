"""A scan of RocksDB ends with its range, however many deleted keys follow."""

import itertools
import random
from contextlib import closing
from types import SimpleNamespace

import pytest
import rocksdict

from raftd.storage import rocksdb_options, rocksdb_scans
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.rocksdb import RocksStore

STATE = ColumnFamily.STATE


@pytest.fixture
def store(tmp_path):
    with closing(RocksStore.create(tmp_path / "data")) as store:
        yield store


def write(store, puts=(), deletes=()):
    batch = store.new_batch()
    batch.put_all(STATE, ((key, key) for key in puts))
    for key in deletes:
        batch.delete(STATE, key)
    store.write(batch)


class Counting:
    """A table whose iterators fail when they step over a thousand dead records."""

    def __init__(self, table):
        self._table = table

    def iter(self, options=None):
        options = options or rocksdict.ReadOptions()
        options.set_max_skippable_internal_keys(1000)
        return self._table.iter(options)


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("kept", [[], [b"m1", b"m2"]])
def test_a_scan_leaves_the_deleted_keys_beside_its_range_alone(store, monkeypatch, kept, reverse):
    beside = [b"%s%05d" % (prefix, n) for prefix in (b"b", b"x") for n in range(3000)]
    write(store, [b"a", *kept, *beside, b"z"], beside)
    with monkeypatch.context() as patch:
        patch.setattr(store, "_tables", [Counting(table) for table in store._tables])
        found = [key for key, _ in store.scan(STATE, b"m", b"n", reverse=reverse)]
    assert found == sorted(kept, reverse=reverse)


class Landings:
    """A table that records the keys at which its iterators are asked for one."""

    def __init__(self, inner, keys):
        self._inner, self._keys = inner, keys

    def __getattr__(self, name):
        return getattr(self._inner, name)

    def iter(self, options):
        return Landings(self._inner.iter(options), self._keys)

    def key(self):
        self._keys.append(self._inner.key())
        return self._keys[-1]


@pytest.mark.parametrize("kept", [[], [b"m1", b"m2"]])
@pytest.mark.parametrize("inside", [0, 10])
def test_a_reverse_scan_does_not_cross_even_a_few_deleted_keys(store, monkeypatch, kept, inside):
    """Each may have had a large value, which RocksDB reads until it is compacted away."""
    deleted, reached = [b"b%d" % n for n in range(10)], []
    deleted += [b"m1%d" % n for n in range(inside)]  # They take the iterator without a limit.
    write(store, [b"a", *deleted, *kept], deleted)
    with monkeypatch.context() as patch:
        patch.setattr(store, "_tables", [Landings(table, reached) for table in store._tables])
        assert [key for key, _ in store.scan(STATE, b"m", b"n", reverse=True)] == kept[::-1]
    assert b"a" not in reached


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 9))]
)
def test_scans_show_their_moment_while_memory_is_reused(store, monkeypatch, seed):
    """An iterator only points to its bound; if that were freed, other keys would replace it."""
    monkeypatch.setattr(rocksdb_scans, "_SKIP_LIMITS", (2, 5))
    rng, present, scans = random.Random(seed), set(), []

    def key(number=None):
        return b"%04d" % (rng.randrange(300) if number is None else number)

    for _ in range(300):
        puts, first = {key() for _ in range(8)}, rng.randrange(300)
        deletes = {key(n) for n in range(first, first + rng.choice((1, 30)))}
        write(store, puts, deletes)
        present = (present | puts) - deletes
        if rng.random() < 0.02:
            store.flush()
        start, end = rng.choice((b"", key(), key())), rng.choice((None, key(), key(), key()))
        reverse, limit = rng.random() < 0.6, rng.choice((0, 0, 1, 7))
        inside = (each for each in present if start <= each and (end is None or each < end))
        expected = sorted(inside, reverse=reverse)[: limit or None]
        scans.append((store.scan(STATE, start, end, limit=limit, reverse=reverse), expected))
    for scan, expected in scans:
        assert [each for each, _ in scan if [key() for _ in range(3)]] == expected


@pytest.mark.parametrize(("seek_seconds", "is_kept"), [(0.002, True), (0.00002, False)])
def test_slow_seeks_keep_large_blocks_for_a_moment(store, monkeypatch, seek_seconds, is_kept):
    clock = SimpleNamespace(thread_time=itertools.count(step=seek_seconds).__next__)
    monkeypatch.setattr(rocksdb_options, "time", clock)
    for table in range(4):
        batch = store.new_batch()
        batch.put_all(STATE, [(b"a", b""), (b"z%d" % table, bytes(2**20))])
        store.write(batch)
        store.flush()
    for number in range(50):
        assert not list(store.scan(STATE, b"m%d" % number, b"n"))
    cache = store._budget.caches[STATE]
    assert (cache.get_usage() > 4 * 2**20) == is_kept
    store.tune()
    assert cache.get_usage() <= 2**20
