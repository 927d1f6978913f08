"""Random damage to the WAL files and the manifests of random stores.

A start refuses the store or keeps a prefix of its writes, a reader agrees with it, and salvage
reports what it loses.
"""

import shutil
from contextlib import closing
from itertools import product

import pytest

from raftd.storage import wal
from raftd.storage.fragments import read_record
from raftd.storage.identity import IdentityError
from raftd.storage.kvstore import ColumnFamily, CorruptionError
from raftd.storage.rocksdb import RocksStore
from raftd.storage.rocksdb_salvage import DamagedStore
from raftd.storage.wal_verdict import Expected
from tests.torture.store_history import (
    MANIFEST_SIZES,
    copy_of,
    families_of,
    manifest_in,
    open_store,
    write,
    writes_in,
)

REFUSED = "refused"


def crashed_store(folder, rng):
    """Return the files that a crash leaves, their writes, and those that the sync mark covers.

    There are too few flushes for a compaction, which would change files while they are copied.
    """
    manifest_bytes, count = rng.choice(MANIFEST_SIZES), rng.randint(4, 14)
    marked = rng.choice([0, rng.randint(0, count), count])
    store = open_store(folder / "running", manifest_bytes)
    for number in range(count):
        if rng.random() < 0.1:
            store.close()
            store, marked = open_store(store.data_dir, manifest_bytes), max(marked, number)
        write(store, number, rng)
        if number < marked:
            store.sync()
        if rng.random() < 0.4:
            store._tables[families_of(number)[0]].flush()
        if rng.random() < 0.2:  # This begins a manifest too, if the old one is large.
            store._tables[0].set_options({"max_write_buffer_number": "5"})
    with closing(store):
        return copy_of(store, folder / "crashed"), count, marked


def starts_of_records(data):
    starts = [0]
    while starts[-1] < len(data):
        starts.append(read_record(data, starts[-1], verify=False)[1])
    return starts


def damage(file, rng):
    data = bytearray(file.read_bytes())
    starts = starts_of_records(data)
    kind = rng.choice(["gone", "cut", "zeroed"])
    offset = rng.choice([0, rng.choice(starts), rng.randint(0, len(data))])
    if kind == "zeroed":
        del data[rng.choice([len(data), rng.randint(offset, len(data))]) :]
        sector = slice(offset - offset % 512, offset - offset % 512 + 512)
        data[sector] = bytes(len(data[sector]))
    else:
        del data[offset:]
    file.write_bytes(data)
    if kind == "gone":
        file.unlink()
    return file.name, kind, offset


def outcome(opening, data_dir, **how):
    try:
        with closing(opening(data_dir, **how)) as store:
            return writes_in(store)
    except CorruptionError, IdentityError:
        return REFUSED


@pytest.mark.sample(6)
@pytest.mark.parametrize("attempt", range(300))
def test_no_damage_passes_for_a_prefix(tmp_path, rng, attempt):
    intact, count, marked = crashed_store(tmp_path, rng)
    assert outcome(RocksStore.open_read_only, intact, stopped=True) == count
    for trial in range(6):
        copy = shutil.copytree(intact, tmp_path / f"copy-{trial}")
        files = wal.wal_files(copy / "db")
        chosen = {rng.choice([files[0], rng.choice(files)]) for _ in range(rng.randint(1, 3))}
        if trial >= 4:
            chosen = {manifest_in(copy)}
        how = [damage(file, rng) for file in sorted(chosen)]
        with closing(DamagedStore(copy, tmp_path / f"work-{trial}", lambda _: None)) as damaged:
            salvaged = writes_in(damaged)
            if salvaged is None:
                assert damaged.lost, how
            elif salvaged < marked:
                assert damaged.lost or damaged.wal_is_cut, how
        seen = outcome(RocksStore.open_read_only, copy, stopped=True)
        assert outcome(RocksStore.open, copy) == seen, how
        assert seen is not None, how
        assert seen == REFUSED or seen >= marked, how


SPOILED = {
    "gone": lambda file: file.unlink(),
    "empty": lambda file: file.write_bytes(b""),
    "zeroed": lambda file: file.write_bytes(bytes(file.stat().st_size)),
    "cut": lambda file: file.write_bytes(file.read_bytes()[:-3]),
    "longer": lambda file: file.write_bytes(file.read_bytes() + b"\n"),
    # An IDENTITY then looks like that of another database.
    "changed": lambda file: file.write_bytes(file.read_bytes()[:-8] + b"01234567"),
}


@pytest.mark.sample(2)
@pytest.mark.parametrize("attempt", range(60))
def test_damage_to_another_file_hides_no_loss_in_the_wal(tmp_path, rng, attempt):
    count = rng.randint(2, 8)
    limit, is_recorded = rng.choice(MANIFEST_SIZES), bool(attempt % 2)
    for _ in range(rng.randint(0, 2)):
        open_store(tmp_path / "running", limit, is_recorded=is_recorded).close()
    with closing(open_store(tmp_path / "running", limit, is_recorded=is_recorded)) as store:
        for number in range(count):
            write(store, number, rng)
        store.sync()
        intact = copy_of(store, tmp_path / "crashed")
    log = wal.wal_files(intact / "db")[-1]  # An obsolete one may await its deletion.
    # Nothing in the WAL itself shows a loss of whole records.
    kept = log.read_bytes()[: rng.choice(starts_of_records(log.read_bytes())[1:-1])]
    others = [file for file in intact.rglob("*") if file.is_file() and file != log]
    copy, work = tmp_path / "copy", tmp_path / "work"
    for file, kind in product(sorted(file.relative_to(intact) for file in others), SPOILED):
        shutil.copytree(intact, copy)
        (copy / "db" / log.name).write_bytes(kept)
        SPOILED[kind](copy / file)
        with closing(DamagedStore(copy, work, lambda _: None)) as damaged:
            assert damaged.wal_is_cut, (file, kind)
        # A start cannot tell that from what a power loss leaves.
        if file.name != "synced" or kind == "longer":
            assert outcome(RocksStore.open_read_only, copy, stopped=True) == REFUSED, (file, kind)
            assert outcome(RocksStore.open, copy) == REFUSED, (file, kind)
        shutil.rmtree(copy)
        shutil.rmtree(work)


@pytest.mark.parametrize("kind", SPOILED)
def test_the_files_of_an_earlier_database_demand_nothing(tmp_path, rng, kind):
    with closing(open_store(tmp_path / "earlier", MANIFEST_SIZES[-1])) as store:
        write(store, 0, rng)
        store.sync()
    open_store(data_dir := tmp_path / "recreated", MANIFEST_SIZES[-1]).close()
    for name in ("synced", "opened.json"):
        shutil.copy(store.data_dir / name, data_dir)
    SPOILED[kind](data_dir / "db" / "IDENTITY")
    expected = Expected.read(data_dir)
    assert (expected.has_mark, expected.opening) == (False, None)
    assert outcome(RocksStore.open, data_dir) == 0


@pytest.mark.parametrize("kind", SPOILED)
def test_a_store_goes_on_without_its_identity_file(tmp_path, rng, kind):
    data_dir = tmp_path / "running"
    for run in range(3):
        with closing(open_store(data_dir, MANIFEST_SIZES[-1])) as store:
            assert writes_in(store) == run
            write(store, run, rng)
            store.sync()
            data_dir = copy_of(store, tmp_path / f"crashed-{run}")
        SPOILED[kind if run == 0 else "gone"](data_dir / "db" / "IDENTITY")
        assert Expected.read(data_dir).has_mark


@pytest.mark.sample(2)
@pytest.mark.parametrize("attempt", range(40))
def test_a_power_loss_during_a_write_to_the_manifest_is_no_damage(tmp_path, rng, attempt):
    count = rng.randint(1, 6)
    with closing(open_store(tmp_path / "running", MANIFEST_SIZES[-1])) as store:
        for number in range(count):
            write(store, number, rng)
        # The record of a flush has the first and the last key of its table.
        batch = store.new_batch()
        batch.put(ColumnFamily.STATE, b"k" * rng.choice([600, 3000, 40_000]), b"")
        store.write(batch)
        store.sync()
        copy = copy_of(store, tmp_path / "crashed")
        store._tables[ColumnFamily.STATE].flush()
        file = manifest_in(copy)
        old, new = file.read_bytes(), bytearray((store.data_dir / "db" / file.name).read_bytes())
        for table in (store.data_dir / "db").glob("*.sst"):
            shutil.copy(table, copy / "db")
    sectors = range(len(old) // 512 * 512, len(new), 512)
    for start in rng.sample(sectors, rng.choice([1, rng.randint(1, len(sectors))])):
        new[start : start + 512] = bytes(len(new[start : start + 512]))
    file.write_bytes(old + new[len(old) :])
    with closing(DamagedStore(copy, tmp_path / "work", lambda _: None)) as damaged:
        assert (writes_in(damaged), damaged.lost, damaged.wal_is_cut) == (count, [], False)
    assert outcome(RocksStore.open_read_only, copy, stopped=True) == count
    assert outcome(RocksStore.open, copy) == count
