"""Compactions fit into the default --min-free-disk, so a disk that fills up has a way out."""

import os
import random
import re
import shutil
from contextlib import closing

import pytest

from raftd.storage.data_dir import INITIALIZING
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.rocksdb import RocksStore
from raftwire import AdminError
from raftwire.errors import Code
from raftwire.limits import KIB, MIB
from tests.daemon.storage.test_disks import small_disk
from tests.harness.processes import Cluster, wait_for

VALUE = os.urandom(256 * KIB)


def rocksdb_log(data_dir):
    return "".join(path.read_text() for path in (data_dir / "db").glob("LOG*"))


def largest_compaction(data_dir):
    return max(map(int, re.findall(r"Compacted .* => (\d+) bytes", rocksdb_log(data_dir))))


def write_and_reclaim(store, count, rng):
    for _ in range(count):
        batch = store.new_batch()
        batch.put(ColumnFamily.STATE, rng.randbytes(8), VALUE)
        store.write(batch)
    store.reclaim()


@pytest.mark.parametrize(
    ("free_mib", "is_small"), [([70], True), ([70, 1500], True), ([70, 3000], False)]
)
def test_compactions_are_small_while_space_is_low(tmp_path, free_mib, is_small):
    rng = random.Random(0)
    with closing(RocksStore.create(tmp_path)) as store:
        store.side_delete(INITIALIZING)
        write_and_reclaim(store, 360, rng)
    for path in (tmp_path / "db").glob("LOG*"):
        path.unlink()
    with closing(RocksStore.open(tmp_path)) as store:
        for free in free_mib:
            store.free_bytes = lambda free=free: free * MIB
            store.tune()
        write_and_reclaim(store, 10, rng)
        assert sum(1 for _ in store.scan(ColumnFamily.STATE)) == 370
    assert (largest_compaction(tmp_path) < 48 * MIB) == is_small


@pytest.mark.long
def test_deletes_free_a_disk_that_the_node_has_filled():
    with Cluster(1) as cluster, small_disk(node := cluster[1], 900):
        cluster.start()
        keys, rng = [], random.Random(0)
        with node.client(timeout=60) as client:

            def is_stored():
                try:
                    client.kv.put(key := rng.randbytes(8), VALUE)
                except AdminError as error:
                    if error.code != Code.QUOTA:
                        raise
                    return False
                keys.append(key)
                return True

            # The node is full several times, and then drops its log and the history.
            while len(keys) * len(VALUE) < 780 * MIB:
                wait_for("space for a value", is_stored, 120)
            for key in keys[::2]:
                client.kv.delete(key)
            wait_for("free space", lambda: shutil.disk_usage(node.data_dir).free > 200 * MIB, 120)
            assert all(client.kv.get(key).value == VALUE for key in keys[1::2])
        assert "No space left" not in rocksdb_log(node.data_dir)
