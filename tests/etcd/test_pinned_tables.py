"""A long scan keeps replaced tables on the disk. They neither fill it nor count as data."""

import asyncio
import os
import threading
from contextlib import asynccontextmanager

import pytest

from raftd.snapshot.make import SnapshotWriter
from raftd.state_machine.kv import paging
from raftd.storage import scan_guard
from raftd.storage.kvstore import ColumnFamily
from raftwire import AdminError
from raftwire.limits import KIB, MIB
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import b64
from tests.harness.processes import wait_for

ALL = {"key": b64("k/"), "range_end": b64("k0")}
READS = {
    "range": ("kv/range", ALL),
    "count": ("kv/range", {**ALL, "count_only": True}),
    "compare": ("kv/txn", {"compare": [{**ALL, "target": "VERSION", "version": 1}]}),
}


async def write_tables(port):
    for number in range(8):
        value = os.urandom(128 * KIB).hex()
        await port.post("kv/put", {"key": b64(f"k/{number}"), "value": b64(value)})
    member = port.backend.member
    member._replica.save()
    member.store.kv.flush()
    member.store.kv.compact(ColumnFamily.STATE, None, None)


@asynccontextmanager
async def pinning_read(folder, monkeypatch, read):
    """Yield a member, a read whose tables have been replaced, and the event that lets it go on."""
    has_begun, may_go_on, select = asyncio.Event(), asyncio.Event(), paging.select

    def slow_select(*arguments, **options):
        has_begun.set()
        while not may_go_on.is_set():
            yield
        return (yield from select(*arguments, **options))

    monkeypatch.setattr(paging, "select", slow_select)
    monkeypatch.setattr(scan_guard, "_CHECK_SECONDS", 0)
    async with node_in_this_loop(folder, min_free_disk="0") as port:
        await write_tables(port)
        _, answer = port.begin(*READS[read])
        await has_begun.wait()
        await write_tables(port)
        yield port.backend.member, answer, may_go_on


@pytest.mark.parametrize(
    ("read", "free_mib", "status"), [*((read, 4, 503) for read in READS), ("count", 70, 200)]
)
def test_a_read_ends_if_the_disk_needs_its_tables(tmp_path, monkeypatch, read, free_mib, status):
    async def run():
        async with pinning_read(tmp_path, monkeypatch, read) as (member, answer, may_go_on):
            disk = member.store.kv
            assert disk.pinned_bytes() >= MIB
            disk.free_bytes = lambda: free_mib * MIB
            may_go_on.set()
            assert (await answer).status == status
            wait_for("the end of the compactions", lambda: not disk.pinned_bytes())

    asyncio.run(run())


def test_its_tables_do_not_count_towards_the_quota(tmp_path, monkeypatch):
    async def run():
        async with pinning_read(tmp_path, monkeypatch, "count") as (member, answer, may_go_on):
            member.quota.update()
            files = (member.store.kv.data_dir / "db").iterdir()
            assert member.quota.used <= sum(file.stat().st_blocks * 512 for file in files) - MIB
            may_go_on.set()
            assert (await answer).status == 200

    asyncio.run(run())


def test_a_snapshot_releases_its_tables_even_while_it_waits_for_the_disk(tmp_path, monkeypatch):
    is_syncing, has_synced = threading.Event(), threading.Event()

    def slow_settle(_writer):
        is_syncing.set()
        has_synced.wait(100)

    async def run():
        async with node_in_this_loop(tmp_path, min_free_disk="0") as port:
            await write_tables(port)
            disk = port.backend.member.store.kv
            snapshot = asyncio.create_task(port.backend.member.snapshots.fresh())
            assert await asyncio.to_thread(is_syncing.wait, 100)
            await write_tables(port)
            assert disk.pinned_bytes() >= MIB
            disk.free_bytes = lambda: 9 * MIB
            await asyncio.to_thread(wait_for, "free tables", lambda: not disk.pinned_bytes())
            has_synced.set()
            with pytest.raises(AdminError, match="the disk is nearly full"):
                await snapshot

    monkeypatch.setattr(SnapshotWriter, "settle", slow_settle)
    monkeypatch.setattr("raftd.consensus.flush.SETTLE_BYTES", 1)
    asyncio.run(run())
