"""Compactions fit into the default --min-free-disk, so a disk that fills up has a way out."""

import asyncio
import os
import random
import re
import shutil
import signal
from contextlib import closing, suppress
from unittest.mock import Mock

import pytest

from raftd.duties.quota import Quota
from raftd.storage.data_dir import INITIALIZING
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.rocksdb import RocksStore
from raftd.storage.rocksdb_space import had_small_compactions
from raftwire import AdminError, AsyncClient
from raftwire.errors import Code
from raftwire.limits import KIB, MIB
from tests.daemon.storage.test_disks import fill, small_disk
from tests.harness.processes import Cluster, wait_for

VALUE = os.urandom(256 * KIB)


def rocksdb_log(data_dir):
    return "".join(path.read_text() for path in (data_dir / "db").glob("LOG*"))


def largest_compaction(data_dir):
    return max(map(int, re.findall(r"Compacted .* => (\d+) bytes", rocksdb_log(data_dir))))


def write(store, count, rng):
    for _ in range(count):
        batch = store.new_batch()
        batch.put(ColumnFamily.STATE, rng.randbytes(8), VALUE)
        store.write(batch)


def leave(store, mebibytes):
    """Let a store see so much free space for some seconds."""
    store.free_bytes = lambda: mebibytes * MIB
    for _ in ColumnFamily:
        store.tune()


def create(path):
    store = RocksStore.create(path)
    store.side_delete(INITIALIZING)
    leave(store, 3000)
    return closing(store)


@pytest.mark.sample(1)
@pytest.mark.parametrize(("free_mib", "is_small"), [(70, True), (3000, False)])
def test_compactions_are_small_while_space_is_low(tmp_path, free_mib, is_small):
    rng = random.Random(0)
    with create(tmp_path) as store:
        write(store, 360, rng)
        wait_for("the rewrite", store.reclaim)
    for path in (tmp_path / "db").glob("LOG*"):
        path.unlink()
    with closing(RocksStore.open(tmp_path)) as store:
        leave(store, free_mib)
        assert not had_small_compactions(tmp_path / "db"), "the change itself might not fit"
        write(store, 10, rng)
        wait_for("the rewrite", store.reclaim)
        assert sum(1 for _ in store.scan(ColumnFamily.STATE)) == 370
    assert (largest_compaction(tmp_path) < 48 * MIB) == is_small


def test_the_sizes_outlast_restarts_until_there_is_space_again(tmp_path):
    with create(tmp_path) as store:
        leave(store, 900)
    for free_mib, is_small in (10, True), (1500, True), (3000, False), (1500, False):
        with closing(RocksStore.open(tmp_path)) as store:
            leave(store, free_mib)
        assert had_small_compactions(tmp_path / "db") == is_small


def test_a_rewrite_waits_for_a_scan_that_keeps_its_tables(tmp_path):
    with create(tmp_path) as store:
        leave(store, 900)
        write(store, 240, random.Random(0))
        assert store.reclaim()
        scan = store.scan(ColumnFamily.STATE, b"", None)
        keys = [key for key, _ in store.scan(ColumnFamily.STATE, b"", None)]
        store.free_bytes = lambda: 16 * MIB
        for key in keys[::4]:
            batch = store.new_batch()
            batch.delete(ColumnFamily.STATE, key)
            store.write(batch)
        assert not store.reclaim()
        assert not store.reclaim()
        assert [key for key, _ in scan] == keys
        wait_for("the end of the rewrite", store.reclaim)
    assert sum(map(os.path.getsize, tmp_path.rglob("*.sst"))) < 50 * MIB


def test_an_opening_never_records_the_usual_sizes_in_between(tmp_path, monkeypatch):
    with create(tmp_path) as store:
        leave(store, 900)
    monkeypatch.setattr("raftd.storage.rocksdb_space.set_options", Mock())  # As after a crash.
    RocksStore.open(tmp_path).close()
    assert had_small_compactions(tmp_path / "db")


def test_a_large_database_gets_small_compactions_if_the_change_fits(tmp_path):
    with create(tmp_path) as store:
        store._usage = 5000 * MIB
        leave(store, 300)
    assert had_small_compactions(tmp_path / "db")


def test_writes_are_refused_while_a_backlog_needs_the_free_space(tmp_path):
    node = Mock(config=Mock(quota=0, min_free_disk=64 * MIB), clock=lambda: 0)
    with create(tmp_path) as store:
        quota = Quota(node, Mock(store=Mock(kv=store), bytes_written=0), Mock(), Mock())
        leave(store, 80)
        store._tables[ColumnFamily.STATE].set_options({"disable_auto_compactions": "true"})
        write(store, 240, random.Random(0))
        store.flush()
        quota.update()
        assert "compactions are about to need" in quota.error.message
        wait_for("the rewrite", store.reclaim)
        quota.update()
        assert quota.error is None


@pytest.mark.parametrize(("quota", "spared_mib"), [(0, 7), (32 * MIB, 1)])
def test_some_log_is_spared_until_writes_are_refused(quota, spared_mib):
    node, attempts = Mock(config=Mock(quota=quota, min_free_disk=64 * MIB)), []
    disk = Mock(disk_usage=lambda: MIB, compaction_backlog=int, worth_reclaiming=False)
    replica = Mock(store=Mock(kv=disk), bytes_written=0)
    subject = Quota(node, replica, Mock(make_room=attempts.append), Mock())
    for now in range(60):
        node.clock.return_value = now
        disk.free_bytes.return_value = (70 if now < 30 else 60) * MIB
        subject.update()
    assert attempts == [spared_mib * MIB, 0]


SPACE_RUNS_LOW = """
from pathlib import Path
from raftd.storage.rocksdb import RocksStore

RocksStore.free_bytes = lambda self: (76 if Path({0!r}, "low").exists() else 5000) * 2**20
"""


@pytest.mark.long
@pytest.mark.parametrize("restarts", [True, pytest.param(False, marks=pytest.mark.long)])
def test_a_member_that_lags_briefly_needs_no_snapshot(tmp_path, restarts):
    with Cluster(3) as cluster:
        for node in cluster.nodes.values():
            node.customize(SPACE_RUNS_LOW.format(str(tmp_path)))
        cluster.start()
        lagging = cluster[cluster.follower()]
        others = [node for node in cluster.running() if node is not lagging]
        with others[0].client(timeout=60) as client:
            for _ in range(32):
                client.propose(VALUE)
            cluster.catch_up()
            lagging.kill() if restarts else lagging.signal(signal.SIGSTOP)
            missed = [client.propose(VALUE).index for _ in range(8)]
        (tmp_path / "low").touch()
        wait_for("shorter logs", lambda: all(node.status().first_index > 2 for node in others))
        assert all(node.status().first_index <= missed[0] for node in others)
        lagging.start() if restarts else lagging.signal(signal.SIGCONT)
        cluster.catch_up()
        assert not any((lagging.data_dir / "snapshots").glob("*"))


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


@pytest.mark.long
@pytest.mark.parametrize("in_flight", [1, 200])
@pytest.mark.parametrize("kind", ["delete", "put"])
def test_small_commands_that_remove_large_values_do_not_fill_the_disk(kind, in_flight):
    keys = [random.Random(n).randbytes(8) for n in range(200)]

    async def remove(client, rest):
        for key in rest:
            try:
                await (client.kv.delete(key) if kind == "delete" else client.kv.put(key, ""))
            except AdminError as error:
                if (kind, error.code) != ("put", Code.QUOTA):
                    raise

    async def remove_all():
        async with AsyncClient(node.socket, timeout=60) as client:
            rest = iter(keys)
            await asyncio.gather(*(remove(client, rest) for _ in range(in_flight)))

    def is_pressed():
        """Take the space that RocksDB frees by itself, but not all that an alarm frees."""
        status, size = client.status(), filler.stat().st_size
        if "disk full" in node.log_path.read_text() or status.storage.bytes < 210 * MIB:
            return True
        more = min(shutil.disk_usage(node.data_dir).free - 60 * MIB, 600 * MIB - size)
        if more > 0:
            with filler.open("r+b") as stream, suppress(OSError):  # The node may have written.
                os.posix_fallocate(stream.fileno(), size, more)
        return False

    with Cluster(1) as cluster, small_disk(node := cluster[1], 1000):
        cluster.start()
        with node.client(timeout=60) as client:
            for key in keys:
                client.kv.put(key, os.urandom(1000 * KIB))
            # An alarm drops the log and the history, which would otherwise free space later.
            (filler := node.data_dir / "filler").touch()
            wait_for("an alarm", is_pressed)
            wait_for("the rewrite", lambda: client.status().storage.bytes < 210 * MIB, 120)
            wait_for("the end of the alarm", lambda: not client.status().health.reasons)
            filler.unlink()
            # The end of another alarm shows that the node has measured the remaining 100 MiB.
            fill(node, 55 * MIB)
            wait_for("an alarm", lambda: client.status().health.reasons)
            os.truncate(filler, filler.stat().st_size - 45 * MIB)
            wait_for("its end", lambda: not client.status().health.reasons)
            client.kv.put("deletes copy values again", "after a put")
            asyncio.run(remove_all())
            client.kv.delete("none")
        assert "No space left" not in rocksdb_log(node.data_dir)
