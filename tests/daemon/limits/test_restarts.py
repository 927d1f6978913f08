"""Each quantity with a limit is right after a restart, however short the runs are."""

import asyncio
import errno
import os
from contextlib import closing
from pathlib import Path

import pytest

from raftd.duties import compaction, leader
from raftd.state_machine import control, state
from raftd.state_machine.applier import ApplyOutcome
from raftd.state_machine.kv import machine
from raftd.storage.kvstore import ColumnFamily
from raftd.storage.rocksdb import RocksStore
from raftwire import kv
from raftwire.errors import Code
from raftwire.limits import KIB, MIB
from tests.costs.rounds import Nodes, until
from tests.unit.raftd.builders import bootstrap


def cluster_test(**options):
    """Run an asynchronous test with a cluster of one node."""

    def decorate(test):
        def run(short_dir, monkeypatch):
            async def main():
                async with Nodes(short_dir, election_timeout="200ms", **options) as nodes:
                    nodes.patch = monkeypatch
                    await test(nodes)

            asyncio.run(main())

        return run

    return decorate


def puts(count, size=10 * KIB):
    return [kv.put(f"k{n % 5}", os.urandom(size)) for n in range(count)]


def log_bytes(member):
    return sum(len(entry) for _, entry in member.store.kv.scan(ColumnFamily.LOG))


async def measured(member):
    await until(lambda: not member.compaction._inherited.measuring)
    return member


@pytest.mark.long
@cluster_test(compact_trailing_bytes="1MiB")
async def test_the_size_of_the_log(nodes):
    for _ in range(10):
        await nodes.apply(puts(20))
        member = await measured(await nodes.restart())
    assert MIB // 2 < log_bytes(member) < 1.4 * MIB


@cluster_test()
async def test_a_log_above_a_new_limit_is_compacted_without_a_write(nodes):
    await nodes.apply(puts(300))
    nodes.options["compact_trailing_bytes"] = "1MiB"
    member = await nodes.restart()
    await until(lambda: member.store.first_index() > 2)
    assert 0.8 * MIB < log_bytes(await measured(member)) < 1.4 * MIB


@pytest.mark.long
@cluster_test(compact_entries="10", compact_trailing="20")
async def test_the_entries_of_the_log(nodes):
    for _ in range(8):
        await nodes.apply(puts(7, 1))
        store = (await nodes.restart()).store
    assert store.last_index() - store.first_index() < 40


@pytest.mark.long
@cluster_test(compact_trailing_bytes="256KiB")
async def test_the_space_of_dropped_entries(nodes):
    await nodes.apply(puts(50))
    await until(lambda: nodes.members[1].store.first_index() > 2)
    reclaims = []
    nodes.patch.setattr(compaction.Compaction, "reclaim", lambda *_, **__: reclaims.append(True))
    member = await measured(await nodes.restart())
    # A quarter more than the limit is dropped, even if the first run has left an empty log.
    await nodes.apply(puts(40))
    member.ticked()
    assert reclaims


def test_the_space_of_deleted_keys(tmp_path):
    with closing(RocksStore.create(tmp_path / "data")) as store:
        bootstrap(store)
        batch = store.new_batch()
        batch.put_all(ColumnFamily.STATE, ((b"%d" % n, b"") for n in range(500)))
        store.write(batch)
        store.flush()
        batch = store.new_batch()
        for number in range(500):
            batch.delete(ColumnFamily.STATE, b"%d" % number)
        store.write(batch)
    for is_due in (True, False):
        with closing(RocksStore.open(tmp_path / "data")) as store:
            assert store.worth_reclaiming is is_due
            store.reclaim()


async def snapshots_in_short_runs(nodes):
    made = set()
    for _ in range(8):
        await nodes.apply(puts(10))
        member = await measured(await nodes.leader())
        member.snapshots.consider()
        await until(lambda member=member: member.snapshots._maker._task is None)
        made.update(file.id for file in member.snapshots.files.list())
        await nodes.restart()
    return len(made)


@pytest.mark.long
@cluster_test(snapshot_bytes="512KiB", history_entries="1")
async def test_the_bytes_between_snapshots(nodes):
    assert 1 <= await snapshots_in_short_runs(nodes) <= 4


@pytest.mark.long
@cluster_test(snapshot_entries="35", compact_entries="1", compact_trailing="1")
async def test_the_entries_between_snapshots(nodes):
    assert await snapshots_in_short_runs(nodes) == 2


@cluster_test(snapshot_keep="3")
async def test_the_number_of_snapshots(nodes):
    for command in puts(3):
        await nodes.propose(command)
        await nodes.members[1].snapshots.fresh()
    nodes.options["snapshot_keep"] = "1"
    assert len((await nodes.restart()).snapshots.files.list()) == 1


@cluster_test(snapshot_keep="2")
async def test_a_snapshot_that_cannot_be_deleted_stops_nothing(nodes):
    def refuse(path, missing_ok=False, unlink=Path.unlink):
        if path.suffix == ".raftsnap":
            raise PermissionError(errno.EPERM, "immutable")
        unlink(path, missing_ok)

    for command in puts(2):
        await nodes.propose(command)
        await nodes.members[1].snapshots.fresh()
    nodes.options["snapshot_keep"] = "1"
    nodes.patch.setattr(Path, "unlink", refuse)
    snapshots = (await nodes.restart()).snapshots
    assert len(snapshots.files.list()) == 2
    await nodes.apply(puts(1))
    assert await snapshots.fresh() == snapshots.files.latest()
    assert len(snapshots.files.list()) == 3


@cluster_test(snapshot_keep="1")
async def test_the_number_of_snapshots_where_a_deleted_file_has_no_status(nodes):
    def stale(descriptor, fstat=os.fstat):
        if not (found := fstat(descriptor)).st_nlink:
            raise OSError(errno.ESTALE, "Stale file handle")
        return found

    with nodes.patch.context() as patch:  # pytest captures output in deleted files.
        patch.setattr(os, "fstat", stale)
        for command in puts(2):
            await nodes.propose(command)
            await nodes.members[1].snapshots.fresh()
    assert len(nodes.members[1].snapshots.files.list()) == 1


@pytest.mark.long
@cluster_test()
async def test_the_quota(nodes):
    await nodes.apply(puts(20, 500 * KIB))
    await nodes.stop(1)
    nodes.options["quota"] = "2MiB"
    assert (await nodes.start(1)).consensus.proposals.refusal.code == Code.QUOTA


@pytest.mark.long
@cluster_test()
async def test_leases_and_denied_clients(nodes):
    nodes.patch.setattr(machine, "LEASES_MAX", 2)
    nodes.patch.setattr(machine, "DENIED_MAX", 2)
    for number, outcome in enumerate([ApplyOutcome.APPLIED] * 2 + [ApplyOutcome.REFUSED], 1):
        for command in (kv.lease_grant(number, 600), kv.deny([f"client{number}"])):
            assert (await nodes.propose(command)).outcome is outcome
        await nodes.restart()


@pytest.mark.long
@cluster_test(history_bytes="1MiB")
async def test_the_history(nodes):
    for _ in range(6):
        await nodes.apply(puts(4, 100 * KIB))
        history = (await nodes.restart()).applier.machine.history
    assert MIB <= history.bytes < 3.5 * MIB
    assert history.first > 2


@cluster_test(dedup_entries="3")
async def test_idempotency_keys(nodes):
    """No run is as long as the usual interval between advances of the cluster's clock."""
    nodes.patch.setattr(leader, "_EARLY_ADVANCE_SECONDS", 0.01)
    for module in (control, state):
        nodes.patch.setattr(module, "KEPT_MS", 1)
    for run in range(3):
        member = await nodes.restart()
        for number in range(8):
            await nodes.propose(kv.put("k", ""), key=f"{run}/{number}")
            await asyncio.sleep(0.011)  # The least age that makes an advance due.
            member.ticked()
    assert len(member.applier.sessions) < 12
