"""The write-ahead log after a power loss, damage, and I/O errors."""

import errno
import os
import random
import shutil
import tempfile
from contextlib import closing
from itertools import pairwise, product
from pathlib import Path

import pytest
import rocksdict

from raftd.storage import wal
from raftd.storage.damage import clear_damage
from raftd.storage.identity import IdentityError
from raftd.storage.kvstore import ColumnFamily, CorruptionError, StoreReadError
from raftd.storage.manifest import Manifest
from raftd.storage.rocksdb import RocksStore
from raftd.storage.rocksdb_opening import read_manifest
from raftd.storage.rocksdb_salvage import DamagedStore
from raftd.storage.sync_mark import SYNC_MARK_FILE
from raftd.storage.wal_verdict import EVIDENCE, Expected, judge
from tests.torture.store_history import copy_of, count_opening, manifest_in, open_store

STATE = ColumnFamily.STATE
PAGE = 4096
SYNCED = 40
STARTS = ("this runs", "this fails", "earlier runs", "earlier fails", "earlier recovers")


def put(store, number, size):
    batch = store.new_batch()
    batch.put(STATE, b"%04d" % number, random.Random(number).randbytes(size))
    store.write(batch)


def newest_wal(data_dir):
    return wal.wal_files(data_dir / "db")[-1]


def keys_in(data_dir, opening=RocksStore.open):
    store = opening(data_dir)
    try:
        return [int(key) for key, _ in store.scan(STATE)]
    finally:
        store.close()


@pytest.fixture
def store(tmp_path):
    """An open store with 40 synced keys; a copy of its directory is what a crash leaves."""
    made = RocksStore.create(tmp_path / "running")
    made.side_delete("initializing")
    count_opening(made)
    for number in range(SYNCED):
        put(made, number, 200)
        made.sync()
    yield made
    made.close()


def crash(store, name="crashed"):
    return copy_of(store, store.data_dir.with_name(name))


def change(file, offset, data):
    with open(file, "r+b") as stream:
        stream.seek(offset)
        stream.write(data)


def flip(file, offset, mask):
    change(file, offset, bytes([file.read_bytes()[offset] ^ mask]))


@pytest.mark.long
def test_any_loss_of_unsynced_pages_leaves_a_prefix_with_all_synced_writes(store, rng):
    durable = newest_wal(store.data_dir).stat().st_size
    for number, size in enumerate((9000, 100, 40_000, 10, 70_000, 300, 5000), SYNCED):
        put(store, number, size)
    lengths = set()
    for attempt in range(8):
        copy = crash(store)
        file = newest_wal(copy)
        size = file.stat().st_size
        for start, end in pairwise([durable, *range(-(-durable // PAGE) * PAGE, size, PAGE), size]):
            if rng.random() < 0.1 or attempt == 0:
                change(file, start, bytes(end - start))
        if rng.random() < 0.5:
            os.truncate(file, rng.randint(durable, size))
        if rng.random() < 0.5:
            (copy / SYNC_MARK_FILE).write_bytes(b"")
        before = file.read_bytes()
        seen = keys_in(copy, read_stopped)
        assert file.read_bytes() == before
        found = keys_in(copy)
        assert seen == found == list(range(max(len(found), SYNCED)))
        lengths.add(len(found))
    assert len(lengths) > 1


def read_stopped(data_dir):
    return RocksStore.open_read_only(data_dir, stopped=True)


def crash_with_a_torn_batch(store):
    """The last batch has lost a page in its first block, and its end."""
    put(store, SYNCED, 100_000)
    copy = crash(store)
    change(newest_wal(copy), 4 * PAGE, bytes(PAGE))
    os.truncate(newest_wal(copy), 80_000)
    return copy


def test_a_reader_leaves_out_a_batch_that_is_both_zeroed_and_cut(store):
    copy = crash_with_a_torn_batch(store)
    assert keys_in(copy, read_stopped) == keys_in(copy) == list(range(SYNCED))


def test_without_a_temporary_directory_a_reader_uses_the_data_directory(store, monkeypatch):
    copy = crash_with_a_torn_batch(store)
    before = set(copy.iterdir())
    monkeypatch.setattr(tempfile, "tempdir", str(copy / "missing"))
    assert keys_in(copy, read_stopped) == list(range(SYNCED))
    assert set(copy.iterdir()) == before
    with closing(read_stopped(copy)) as reader:
        (folder,) = set(copy.iterdir()) - before
        killed = crash(reader, "killed")
    assert keys_in(killed) == list(range(SYNCED))
    assert not (killed / folder.name).exists()


@pytest.mark.parametrize("writer", ["copy", "rocksdict"])
def test_a_reader_names_the_temporary_directory_if_that_is_full(store, monkeypatch, writer):
    copy, opening = crash_with_a_torn_batch(store), rocksdict.Rdict

    def refuse(path, *args, **keywords):
        if path == str(copy / "db"):
            return opening(path, *args, **keywords)
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    patched = (type(copy), "write_bytes") if writer == "copy" else (rocksdict, "Rdict")
    monkeypatch.setattr(*patched, refuse)
    with pytest.raises(StoreReadError, match="set TMPDIR"):
        read_stopped(copy)


def without_a_temporary_folder(monkeypatch, number):
    def refuse(prefix, **_):
        raise OSError(number, os.strerror(number), f"/tmp/{prefix}x")

    monkeypatch.setattr(tempfile, "TemporaryDirectory", refuse)


def test_a_reader_names_the_temporary_directory_if_it_may_write_nowhere(store, monkeypatch):
    copy = crash_with_a_torn_batch(store)
    without_a_temporary_folder(monkeypatch, errno.EACCES)
    with pytest.raises(StoreReadError, match="set TMPDIR"):
        read_stopped(copy)


def test_a_reader_that_may_not_list_the_database_does_not_name_the_temporary_directory(
    store, monkeypatch
):
    copy, opening = crash_with_a_torn_batch(store), tempfile.TemporaryDirectory

    def deny(folder):
        raise OSError(errno.EACCES, os.strerror(errno.EACCES), str(folder))

    def make_then_deny(**keywords):
        monkeypatch.setattr(Path, "iterdir", deny)
        return opening(**keywords)

    monkeypatch.setattr(tempfile, "TemporaryDirectory", make_then_deny)
    with pytest.raises(StoreReadError, match="chown"):
        read_stopped(copy)


@pytest.mark.parametrize("node_is", ["the owner", "in the group"])
def test_another_user_creates_no_file_in_the_database(store, monkeypatch, node_is):
    copy = crash(store)
    (copy / "db" / "rocksdict-config.json").unlink()
    before = set((copy / "db").iterdir())
    if node_is == "the owner":
        monkeypatch.setattr(os, "geteuid", lambda: copy.stat().st_uid + 1)
    elif os.geteuid() == 0:
        (copy / "db").chmod(0o770)
    else:
        pytest.skip("only root's database is used through its group")
    assert keys_in(copy, read_stopped) == list(range(SYNCED))
    without_a_temporary_folder(monkeypatch, errno.ENOSPC)
    with pytest.raises(StoreReadError, match="set TMPDIR"):
        read_stopped(copy)
    assert set((copy / "db").iterdir()) == before


def test_the_owner_needs_no_temporary_directory_without_the_file_of_rocksdict(store, monkeypatch):
    copy, opening = crash(store), rocksdict.Rdict
    (copy / "db" / "rocksdict-config.json").unlink()
    (copy / "db").chmod(0o770 if os.geteuid() else 0o700)

    def refuse(path, *args, **keywords):
        if path != str(copy / "db"):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return opening(path, *args, **keywords)

    monkeypatch.setattr(rocksdict, "Rdict", refuse)
    assert keys_in(copy) == list(range(SYNCED))


def test_a_record_of_the_opening_that_cannot_be_read_is_an_io_error(store):
    copy = crash(store)
    (copy / "opened.json").unlink()
    (copy / "opened.json").symlink_to("opened.json")
    with pytest.raises(StoreReadError, match="may well be intact"):
        read_stopped(copy)


def test_salvage_finds_the_tables_that_a_shortened_manifest_does_not_list(store, tmp_path):
    size = manifest_in(store.data_dir).stat().st_size
    store.close()
    copy = crash(store)
    os.truncate(manifest_in(copy), size)
    with pytest.raises(CorruptionError):
        keys_in(copy)
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert len(list(damaged.scan(STATE, b"0", b"1"))) == SYNCED
        assert len(damaged.lost) == 1


@pytest.mark.parametrize("loss", ["a sector", "all files"])
def test_salvage_finds_the_tables_after_a_zeroed_record_if_the_wal_is_damaged(
    store, tmp_path, loss
):
    size = manifest_in(store.data_dir).stat().st_size
    batch = store.new_batch()
    batch.put(ColumnFamily.META, b"keeps the WAL", b"")
    batch.put(STATE, b"z" * 2000, b"makes the record long")
    store.write(batch)
    store._tables[STATE].flush()
    copy = crash(store)
    change(manifest_in(copy), (size // 512 + 2) * 512, bytes(512))
    files = wal.wal_files(copy / "db")
    change(files[0], 0, bytes(512))
    for file in files if loss == "all files" else ():
        file.unlink()
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert len(list(damaged.scan(STATE, b"0", b"1"))) == SYNCED


@pytest.mark.parametrize("loss", ["a sector", "its end"])
def test_zeros_in_the_manifest_do_not_excuse_a_loss_in_a_closed_file(store, tmp_path, loss):
    size = manifest_in(store.data_dir).stat().st_size
    record = newest_wal(store.data_dir).stat().st_size // SYNCED
    batch = store.new_batch()
    batch.put(ColumnFamily.META, b"keeps the WAL", b"")
    batch.put(STATE, b"z" * 2000, b"makes the record long")
    store.write(batch)
    store._tables[STATE].flush()
    put(store, SYNCED, 200)
    copy = crash(store)
    (copy / SYNC_MARK_FILE).unlink()
    change(manifest_in(copy), (size // 512 + 2) * 512, bytes(512))
    closed = wal.wal_files(copy / "db")[0]
    if loss == "a sector":
        change(closed, PAGE, bytes(512))
    else:
        os.truncate(closed, 10 * record)
    with pytest.raises(CorruptionError, match="the manifest has lost records"):
        keys_in(copy)
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert len(list(damaged.scan(STATE, b"0", b"1"))) >= SYNCED


def test_an_interrupted_table_makes_salvage_rebuild_nothing(store, tmp_path):
    start_another_file(store, SYNCED)
    copy = crash(store)
    wal.wal_files(copy / "db")[0].unlink()
    (copy / "db" / "000099.sst").write_bytes(b"the first blocks")
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert not any("rebuilt" in text for text in damaged.lost)


def test_only_the_manifest_of_an_opening_looks_like_one(store):
    with closing(open_store(crash(store), manifest_bytes=2**22)) as reopened:
        assert read_manifest(reopened.data_dir).is_of_opening
    with closing(open_store(reopened.data_dir, manifest_bytes=1)) as renewed:
        start_another_file(renewed, SYNCED)
        assert not read_manifest(renewed.data_dir).is_of_opening


def test_garbage_after_the_last_record_is_dropped(store, rng):
    copy = crash(store)
    with open(newest_wal(copy), "ab") as stream:
        stream.write(rng.randbytes(3000))
    reopened = RocksStore.open(copy)
    assert reopened.torn_bytes == 3000
    reopened.close()
    assert keys_in(copy) == list(range(SYNCED))


@pytest.mark.parametrize("cut", [0, 50])
def test_a_newer_file_is_not_replayed_after_the_lost_end_of_an_older_one(store, cut):
    older = newest_wal(store.data_dir)
    durable = older.stat().st_size
    put(store, SYNCED, 200)
    copy = crash(store)
    store.flush()
    put(store, SYNCED + 1, 200)
    shutil.copy(newest_wal(store.data_dir), copy / "db")
    os.truncate(copy / "db" / older.name, durable + cut)
    assert keys_in(copy, read_stopped) == list(range(SYNCED))
    assert keys_in(copy) == list(range(SYNCED))


def start_another_file(store, number):
    """Flush one family. The WAL files stay, because another has writes that are only in them."""
    batch = store.new_batch()
    batch.put(ColumnFamily.LOG, b"%04d" % number, b"entry")
    store.write(batch)
    store._tables[ColumnFamily.LOG].flush()
    put(store, number, 200)
    store.sync()


@pytest.mark.parametrize("past", ["new", "reopened", "flushed"])
@pytest.mark.parametrize("loss", ["one gone", "two gone", "emptied", "zeroed", "cut"])
def test_the_loss_of_the_oldest_files_is_refused_and_reported(store, tmp_path, past, loss):
    if past == "flushed":
        store._tables[STATE].flush()
    with closing(RocksStore.open(crash(store)) if past == "reopened" else store) as used:
        put(used, SYNCED, 200)
        for number in (SYNCED + 1, SYNCED + 2):
            start_another_file(used, number)
        copy = crash(used, "copy")
    assert len(keys_in(shutil.copytree(copy, tmp_path / "intact"))) == SYNCED + 3
    first, second, *_ = wal.live_files(copy / "db", read_manifest(copy))
    if loss == "zeroed":
        change(first, 0, bytes(512))
    elif loss in ("emptied", "cut"):
        os.truncate(first, 0 if loss == "emptied" else 10)
    else:
        first.unlink()
    if loss == "two gone":
        second.unlink()
    with pytest.raises(CorruptionError, match="start of the write-ahead log"):
        keys_in(copy)
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert "ANY record may be missing" in damaged.lost[0]


@pytest.mark.parametrize("past", ["new", "reopened", "flushed"])
def test_a_deleted_file_is_noticed_under_a_new_manifest(tmp_path, past):
    path = tmp_path / "running"
    store = open_store(path, manifest_bytes=1)
    put(store, 0, 200)
    if past == "reopened":
        store.close()
        store = open_store(path, manifest_bytes=1)
    elif past == "flushed":
        store.flush()
    with closing(store):
        put(store, 1, 200)
        start_another_file(store, 2)
        copy = crash(store)
    wal.live_files(copy / "db", read_manifest(copy))[0].unlink()
    with pytest.raises(CorruptionError, match="start of the write-ahead log"):
        keys_in(copy)


def test_a_manifest_that_follows_the_second_file_is_not_taken_for_an_opening(tmp_path):
    with closing(open_store(tmp_path / "running", manifest_bytes=1)) as store:
        put(store, 0, 200)
        start_another_file(store, 1)
        copy = crash(store)
    first, second = wal.wal_files(copy / "db")
    file = manifest_in(copy).rename(copy / "db" / f"MANIFEST-{int(second.stem) + 1:06}")
    (copy / "db" / "CURRENT").write_text(f"{file.name}\n")
    first.unlink()
    with pytest.raises(CorruptionError, match="start of the write-ahead log"):
        keys_in(copy)


@pytest.mark.parametrize("manifest_bytes", [1, 2**22])
@pytest.mark.parametrize("starts", [*product(STARTS, repeat=3)], ids=", ".join)
@pytest.mark.sample(12)
def test_no_rollback_leaves_a_record_that_refuses_intact_data(store, starts, manifest_bytes):
    path = crash(store)
    for turn, start in enumerate(starts):
        is_earlier, file = start.startswith("earlier"), path / "opened.json"
        record = file.read_bytes() if file.exists() else None
        if start.endswith("fails"):
            opened = RocksStore.open(path)
        elif start.endswith("recovers"):
            opened = RocksStore.open(path)
            start_another_file(opened, SYNCED - 1)
        else:
            opened = open_store(path, manifest_bytes, is_recorded=not is_earlier)
            start_another_file(opened, SYNCED - 1)
        with closing(opened):
            path = crash(opened, f"turn-{turn}")
        if is_earlier and record is not None:
            (path / file.name).write_bytes(record)
    assert keys_in(path) == list(range(SYNCED))


def test_a_flipped_bit_at_the_start_of_the_oldest_file_is_repaired(store, tmp_path):
    start_another_file(store, SYNCED)
    copy = crash(store)
    flip(wal.wal_files(copy / "db")[0], 100, 4)
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert (len(damaged.repaired), damaged.lost, damaged.wal_is_cut) == (1, [], False)


def test_an_oldest_file_that_was_never_synced_may_be_empty(store):
    store.flush()
    put(store, SYNCED, 200)
    copy = crash(store)
    store.flush()
    put(store, SYNCED + 1, 200)
    os.truncate(newest_wal(copy), 0)
    shutil.copy(newest_wal(store.data_dir), copy / "db")
    assert keys_in(copy) == list(range(SYNCED))


def test_a_flush_shows_that_an_empty_oldest_file_had_been_synced(store, tmp_path):
    batch = store.new_batch()
    batch.put(ColumnFamily.LOG, b"key", b"entry")
    store.write(batch)
    put(store, SYNCED, 200)  # The last write of the file is in no table.
    store._tables[ColumnFamily.LOG].flush()
    put(store, SYNCED + 1, 200)
    copy = crash(store)
    os.truncate(wal.wal_files(copy / "db")[0], 0)
    (copy / SYNC_MARK_FILE).unlink()
    with pytest.raises(CorruptionError, match="start of the write-ahead log"):
        keys_in(copy)
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert "writes may be applied twice" in damaged.lost[0]


def fail_to_open(monkeypatch, failing, number):
    """Let the first opening of a file fail."""
    opening, pending = Path.open, {failing}

    def open_or_fail(file, *args, **keywords):
        if file in pending:
            pending.clear()
            raise OSError(number, os.strerror(number))
        return opening(file, *args, **keywords)

    monkeypatch.setattr(Path, "open", open_or_fail)


@pytest.mark.parametrize("name", EVIDENCE)
@pytest.mark.parametrize("number", [errno.EIO, errno.ESTALE, errno.EISDIR])
def test_salvage_reports_a_possible_loss_without_a_side_file_that_cannot_be_read(
    store, tmp_path, monkeypatch, name, number
):
    copy = crash(store)
    fail_to_open(monkeypatch, copy / name, number)
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert len(list(damaged.scan(STATE, b"0", b"1"))) == SYNCED
        assert damaged.wal_is_cut


@pytest.mark.parametrize("name", EVIDENCE)
@pytest.mark.parametrize(
    ("folder", "number"),
    [("crashed", errno.EACCES), ("work/copy", errno.ENOSPC), ("work/copy", errno.EIO)],
)
def test_salvage_ignores_no_intact_side_file(store, tmp_path, monkeypatch, name, folder, number):
    copy = crash(store)
    fail_to_open(monkeypatch, tmp_path / folder / name, number)
    with pytest.raises(OSError, match=os.strerror(number)):
        DamagedStore(copy, tmp_path / "work", lambda done: None)


def fail_to_find(monkeypatch, failing, number):
    """Let the system fail to read a file's inode."""
    finding = os.stat

    def find_or_fail(file, *args, **keywords):
        if str(file) == str(failing):
            raise OSError(number, os.strerror(number))
        return finding(file, *args, **keywords)

    monkeypatch.setattr(os, "stat", find_or_fail)


@pytest.mark.parametrize("fail", [fail_to_find, fail_to_open])
def test_salvage_goes_on_without_any_file_that_the_disk_cannot_open(
    store, tmp_path, monkeypatch, fail
):
    copy = crash(store)
    for file in sorted((copy / "db").iterdir()):
        with monkeypatch.context() as patched:
            fail(patched, file, errno.EIO)
            work = tmp_path / "work" / file.name
            with closing(DamagedStore(copy, work, lambda done: None)) as damaged:
                found = len(list(damaged.scan(STATE, b"0", b"1")))
                has_data = not file.name.startswith(("LOG", "LOCK", "rocksdict"))
                assert damaged.left_out == [file.name] * has_data
                assert damaged.wal_is_cut == has_data
        assert found == (0 if file == newest_wal(copy) else SYNCED), file.name


@pytest.mark.parametrize("fail", [fail_to_find, fail_to_open])
def test_salvage_leaves_out_no_file_that_is_only_denied(store, tmp_path, monkeypatch, fail):
    copy = crash(store)
    fail(monkeypatch, newest_wal(copy), errno.EACCES)
    with pytest.raises(PermissionError):
        DamagedStore(copy, tmp_path / "work", lambda done: None)


@pytest.mark.parametrize("later", ["no file", "an empty file", "a write"])
def test_a_cut_write_costs_a_vote_only_if_another_follows(store, tmp_path, later):
    put(store, SYNCED, 10_000)
    copy = crash(store)
    cut = newest_wal(copy)
    os.truncate(cut, cut.stat().st_size - 5000)
    if later != "no file":  # RocksDB begins one when it is closed on a full disk.
        start_another_file(store, SYNCED + 1)
        following = shutil.copy(newest_wal(store.data_dir), copy / "db")
        if later == "an empty file":
            os.truncate(following, 0)
    is_in_doubt = later == "a write"
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert damaged.wal_is_cut == is_in_doubt
    assert keys_in(copy, read_stopped) == keys_in(copy) == list(range(SYNCED))
    assert (copy / "incomplete.json").exists() == is_in_doubt


def test_a_log_that_ends_between_records_before_a_table_does_is_refused(store, tmp_path):
    end = newest_wal(store.data_dir).stat().st_size
    mark = (store.data_dir / SYNC_MARK_FILE).read_bytes()
    start_another_file(store, SYNCED)
    copy = crash(store)
    (copy / SYNC_MARK_FILE).write_bytes(mark)  # As a power loss can leave it.
    first, second = wal.wal_files(copy / "db")
    os.truncate(first, end)
    os.truncate(second, 0)
    with pytest.raises(CorruptionError, match="ends before the writes that are in tables"):
        keys_in(copy)
    with closing(DamagedStore(copy, tmp_path / "work", lambda done: None)) as damaged:
        assert "applied twice" in damaged.lost[0]


def test_the_sequence_of_the_manifest_is_that_of_the_newest_write_in_a_table(store):
    store.flush()
    flushed = store.position().sequence
    put(store, SYNCED, 200)
    store._tables[STATE].set_options({"max_write_buffer_number": "5"})
    store._tables[ColumnFamily.LOG].compact_range(None, None)
    assert read_manifest(store.data_dir).sequence == flushed < store.position().sequence


def test_no_order_of_flushes_and_openings_looks_like_a_lost_file(tmp_path, rng):
    for attempt in range(8):
        store = RocksStore.create(tmp_path / str(attempt))
        store.side_delete("initializing")
        # Too few tables for a compaction, which would delete files while the manifest is read.
        families = list(ColumnFamily)
        for family in rng.sample(families, len(families)):
            batch = store.new_batch()
            batch.put(family, b"key", b"value")
            store.write(batch)
            for flushed in rng.sample(families, rng.randrange(3)):
                store._tables[flushed].flush()
            if rng.random() < 0.3:
                store.close()
                store = RocksStore.open(store.data_dir)
            path = store.data_dir
            assert not judge(path / "db", read_manifest(path), Expected.read(path)).lacks_start
        store.close()


def test_an_obsolete_file_that_a_power_loss_brings_back_is_ignored(store):
    older = newest_wal(store.data_dir)
    torn = older.read_bytes()[:-100]
    store.flush()
    put(store, SYNCED, 200)
    store.sync()
    copy = crash(store)
    (copy / "db" / older.name).write_bytes(torn)
    assert keys_in(copy) == list(range(SYNCED + 1))


@pytest.mark.sample(2)
@pytest.mark.parametrize("mark", ["kept", "lost"])
@pytest.mark.parametrize("record", [0, 18, SYNCED - 1])
def test_a_flipped_bit_is_never_taken_for_a_torn_tail(store, mark, record):
    size = newest_wal(store.data_dir).stat().st_size // SYNCED
    # The checksum, both bytes of the length, the type, the sequence number, the value.
    for place, mask in ((1, 4), (4, 1), (4, 32), (5, 64), (6, 1), (8, 2), (size - 1, 128)):
        copy = crash(store)
        if mark == "lost":
            (copy / SYNC_MARK_FILE).unlink()
        flip(newest_wal(copy), record * size + place, mask)
        damaged = newest_wal(copy).read_bytes()
        with pytest.raises(CorruptionError, match="salvage"):
            RocksStore.open(copy)
        assert newest_wal(copy).read_bytes() == damaged
        tail = wal.inspect(copy / "db", read_manifest(copy), 0).tail
        assert tail.flipped == (record * size + place, mask)


@pytest.mark.parametrize(
    "damage",
    [
        lambda file: change(file, 0, bytes(PAGE)),
        lambda file: change(file, PAGE, bytes(PAGE)),
        lambda file: change(file, 2 * PAGE, bytes(file.stat().st_size - 2 * PAGE)),
        lambda file: os.truncate(file, file.stat().st_size - 7),
        lambda file: os.truncate(file, file.stat().st_size // 2),
        lambda file: os.truncate(file, 0),
        lambda file: file.unlink(),
    ],
)
def test_the_loss_of_synced_records_is_refused_at_every_start(store, damage):
    copy = crash(store)
    damage(newest_wal(copy))
    for _ in range(2):
        with pytest.raises((CorruptionError, IdentityError), match="salvage"):
            RocksStore.open(copy)


def test_a_torn_tail_does_not_hide_damage_before_it(store):
    copy = crash(store)
    flip(newest_wal(copy), 3000, 1)
    change(newest_wal(copy), newest_wal(copy).stat().st_size, bytes(PAGE))
    with pytest.raises(CorruptionError):
        RocksStore.open_read_only(copy, stopped=True)
    with pytest.raises(CorruptionError):
        RocksStore.open(copy)


def test_the_mark_of_another_database_is_ignored(store, tmp_path):
    other = RocksStore.create(tmp_path / "other")
    other.side_delete("initializing")
    other.close()
    shutil.copy(store.data_dir / SYNC_MARK_FILE, other.data_dir)
    assert keys_in(other.data_dir) == []


@pytest.mark.parametrize("finder", ["scan", "compaction"])
def test_the_verdict_on_a_damaged_table_stays_until_it_is_cleared(store, finder):
    store.flush()
    table = max((store.data_dir / "db").glob("*.sst"), key=lambda file: file.stat().st_size)
    put(store, 20, 10)
    store.flush()
    flip(table, 5000, 1)

    def find():
        if finder == "compaction":
            store.compact(STATE, None, None)
            put(store, 0, 1)
        list(store.scan(STATE))

    with pytest.raises(CorruptionError, match=finder.replace("scan", "returned")):
        find()
    store.close()
    flip(table, 5000, 1)
    with pytest.raises(CorruptionError, match=r"(?s)was found damaged.*offline check"):
        RocksStore.open(store.data_dir)
    clear_damage(store.data_dir)
    assert keys_in(store.data_dir) == list(range(SYNCED))


@pytest.mark.sample(6)
@pytest.mark.parametrize("name", ["EDQUOT", "EIO", "EROFS", "ENOSPC", "ESTALE", "ENOMEM", "EMFILE"])
@pytest.mark.parametrize(
    "wording",
    [
        "IO error: While appending to file: /data/db/000012.sst: {}",
        "Corruption: Can't access /000012.sst: IO error: while stat a file for size: /x: {}",
    ],
)
def test_an_io_error_at_the_opening_is_not_damage(store, monkeypatch, name, wording):
    def refuse(*_, **__):
        raise RuntimeError(wording.format(os.strerror(getattr(errno, name))))

    store.close()
    with monkeypatch.context() as patched:
        patched.setattr(rocksdict, "Rdict", refuse)
        with pytest.raises(StoreReadError, match="may well be intact"):
            RocksStore.open(store.data_dir)
    assert keys_in(store.data_dir) == list(range(SYNCED))


@pytest.mark.parametrize("fault", ["torn start of the new file", "lost end of the closed file"])
@pytest.mark.parametrize("is_in_a_table", [False, True])
def test_a_flush_vouches_only_for_the_writes_up_to_its_own(store, tmp_path, fault, is_in_a_table):
    ends = []
    for number in (SYNCED, SYNCED + 1, SYNCED + 2):
        ends.append(newest_wal(store.data_dir).stat().st_size)
        put(store, number, 200)
    data = newest_wal(store.data_dir).read_bytes()
    lost = fault.startswith("lost")
    (tmp_path / "000010.log").write_bytes(data[: ends[1] if lost else ends[2]])
    (tmp_path / "000020.log").write_bytes(data[ends[2] :] if lost else bytes(PAGE))
    (tmp_path / "000021.log").write_bytes(b"")
    readable = store.position().sequence - (2 if lost else 1)
    manifest = Manifest(first_file=10, sequence=readable + is_in_a_table)
    tail = wal.inspect(tmp_path, manifest, synced=0).tail
    assert (tail.file.name, tail.offset) == ("000020.log", 0)
    assert tail.damage == (wal.FLUSHED_LATER if is_in_a_table else "")
