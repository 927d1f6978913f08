"""Numbered writes to a RocksDB store, from which a check can tell which of them it has.

``python -m tests.torture.store_history DIR SEED MANIFEST_BYTES`` writes to a store until it kills
itself, and prints the number of writes that each sync has made durable.
"""

import os
import random
import shutil
import signal
import sys
import threading
from pathlib import Path
from unittest import mock

from raftd.storage import rocksdb
from raftd.storage.bounds import Bounds, recorded_bounds, save_bounds
from raftd.storage.data_dir import INITIALIZING
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.rocksdb import RocksStore
from raftd.storage.rocksdb_options import options_for
from tests.harness.folders import copy_in_use

WRITES_MAX = 400
MANIFEST_SIZES = (1, 1500, 4 * 2**20)
"""With these limits RocksDB begins a new manifest at each change, at some, and at none."""


def families_of(number):
    rng = random.Random(number)
    return rng.sample(list(ColumnFamily), rng.choice([1, 1, 2]))


def write(store, number, rng):
    batch = store.new_batch()
    for family in families_of(number):
        batch.put(family, b"%04d" % number, rng.randbytes(rng.choice([99, 99, 5000, 40_000])))
    store.write(batch)


def writes_in(store):
    """Return how many writes a store has; None if they are not the first ones, each whole."""
    found = [
        [store.get(family, b"%04d" % number) is not None for family in families_of(number)]
        for number in range(WRITES_MAX)
    ]
    count = sum(map(all, found))
    return None if any(map(any, found[count:])) else count


def open_store(data_dir, manifest_bytes, *, is_recorded=True):
    """Open or create a store with another limit for the size of its manifest."""

    def options(*args, **keywords):
        made = options_for(*args, **keywords)
        made.set_max_manifest_file_size(manifest_bytes)
        return made

    with mock.patch.object(rocksdb, "options_for", options):
        store = (RocksStore.open if data_dir.exists() else RocksStore.create)(data_dir)
    store.side_delete(INITIALIZING)
    count_opening(store, is_recorded=is_recorded)
    return store


def count_opening(store, *, is_recorded=True):
    """Do as the log store does; that of an earlier release keeps no record."""
    opens = recorded_bounds(store.data_dir).opens + 1
    save_bounds(store, Bounds(opens=opens))
    if is_recorded:
        store.note_opening(opens)


def manifest_in(data_dir):
    return data_dir / "db" / (data_dir / "db" / "CURRENT").read_text().strip()


def copy_of(store, target):
    """Copy the files of an open store that does no flush or compaction, as a kill leaves them."""
    shutil.rmtree(target, ignore_errors=True)
    return copy_in_use(store.data_dir, target)


def _write_until_killed(data_dir, seed, manifest_bytes):
    rng = random.Random(seed)
    store = open_store(data_dir, manifest_bytes)
    first, syncs = writes_in(store), rng.choice([0, 0.2])
    killer = threading.Timer(rng.random() / 20, os.kill, (os.getpid(), signal.SIGKILL))
    killer.start()
    for number in range(first, first + 12):
        write(store, number, rng)
        if rng.random() < syncs:
            store.sync()
            print(number + 1, flush=True)
        if rng.random() < 0.4:
            store._tables[families_of(number)[0]].flush(rng.random() < 0.2)
        elif rng.random() < 0.1:
            store.compact(rng.choice(list(ColumnFamily)), None, None)
    killer.join()


if __name__ == "__main__":
    _write_until_killed(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
