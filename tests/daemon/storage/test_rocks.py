"""The store on RocksDB: damage, crashes, locks, and the owner of the directory."""

from __future__ import annotations

import contextlib
import os
import pickle
import shutil
import stat
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raft.eraftpb import HardState
from raftd.consensus.flush import one_at_a_time
from raftd.storage.data_dir import is_initialized
from raftd.storage.growth import Growth, load_growth, save_growth
from raftd.storage.identity import (
    IdentityError,
    MissingMeta,
)
from raftd.storage.kvstore import (
    ColumnFamily,
    CorruptionError,
    DataDirError,
    KeyValueStore,
    LockedError,
    StoreClosed,
    StoreWriteError,
)
from raftd.storage.log_check import check_log
from raftd.storage.log_store import LogStore
from raftd.storage.records import AppliedState
from raftd.storage.rocksdb import RocksStore
from raftd.storage.sync_mark import SYNC_MARK_FILE
from tests.harness.memory_store import MemoryStore
from tests.unit.raftd.builders import bootstrap, entries, identity

LOG = ColumnFamily.LOG
STATE = ColumnFamily.STATE
HOLDER = """
import sys
from raftd.storage.rocksdb import RocksStore
store = RocksStore.open(sys.argv[1])
print("open", flush=True)
sys.stdin.read()
"""
WRITER = """
import os, sys
from raft.eraftpb import HardState
from raftd.storage.rocksdb import RocksStore
from raftd.storage.log_store import LogStore
from tests.unit.raftd.builders import entries
store = LogStore.open(RocksStore.open(sys.argv[1]))
for index in range(2, 102):
    batch = store.new_batch()
    store.append(batch, entries(index, index + 1, size=80))
    store.set_hard_state(batch, HardState(term=1, vote=2, commit=index))
    store.write(batch)
    store.sync()
os._exit(0)
"""


@pytest.fixture
def data_dir() -> Iterator[Path]:
    path = Path(tempfile.mkdtemp(dir="/tmp"))
    yield path / "node"
    shutil.rmtree(path, ignore_errors=True)


def make(data_dir: Path) -> None:
    """Create a node's store and close it."""
    bootstrap(RocksStore.create(data_dir)).close()


def run(code: str, *arguments: str) -> None:
    subprocess.run(
        [sys.executable, "-c", code, *arguments],
        check=True,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)},
        timeout=60,
    )


def crashed(data_dir: Path) -> None:
    """Create a store, and write a hundred synced entries in a process that does not close it."""
    make(data_dir)
    run(WRITER, str(data_dir))


def newest_wal(data_dir: Path) -> Path:
    return max((data_dir / "db").glob("*.log"))


def flip(path: Path, at: float, bit: int = 3) -> None:
    """Flip one bit of a file at this fraction of its length."""
    data = bytearray(path.read_bytes())
    data[int(len(data) * at)] ^= 1 << bit
    path.write_bytes(data)


def reopen(data_dir: Path) -> LogStore:
    kv = RocksStore.open(data_dir)
    try:
        return LogStore.open(kv)
    except BaseException:
        kv.close()
        raise


# -- values are bytes ------------------------------------------------------------------------------


class Trap:
    """Writes a file when it is unpickled."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, tuple[str, int]]:
        return os.mkdir, (str(self.path), 0o700)


def test_a_crafted_pickle_is_read_as_bytes(data_dir: Path) -> None:
    sprung = data_dir.parent / "sprung"
    crafted = pickle.dumps(Trap(sprung))
    # The default mode of rocksdict marks a pickled value by a leading byte; try them all.
    values = [crafted, *(bytes((mark,)) + crafted for mark in range(16))]
    store = RocksStore.create(data_dir)
    batch = store.new_batch()
    for number, value in enumerate(values):
        batch.put(STATE, bytes((number,)) + crafted, value)
    store.write(batch)
    view = store.view(STATE)
    for number, value in enumerate(values):
        assert store.get(STATE, bytes((number,)) + crafted) == value
    assert [value for _, value in store.scan(STATE)] == values
    assert [value for _, value in view.scan(STATE, b"", b"\xff")] == values
    store.close()
    assert not sprung.exists()
    pickle.loads(crafted)
    assert sprung.exists(), "the pickle has no effect"


# -- reading and writing ---------------------------------------------------------------------------


@pytest.fixture(params=["rocks", "memory"])
def store(request: pytest.FixtureRequest, data_dir: Path) -> Iterator[KeyValueStore]:
    """A store on disk and that of the simulator, which must behave alike."""
    made = RocksStore.create(data_dir) if request.param == "rocks" else MemoryStore()
    yield made
    made.close()


def test_scan_bounds_and_order(store: KeyValueStore) -> None:
    batch = store.new_batch()
    for number in range(10):
        batch.put(STATE, b"%d" % number, b"v%d" % number)
    store.write(batch)

    def keys(**bounds: object) -> bytes:
        return b"".join(key for key, _ in store.scan(STATE, **bounds))  # type: ignore[arg-type]

    assert keys() == b"0123456789"
    assert keys(start=b"3") == b"3456789"
    assert keys(end=b"3") == b"012"
    assert keys(start=b"3", end=b"6") == b"345"
    assert keys(start=b"3", end=b"6", reverse=True) == b"543"
    assert keys(start=b"3", reverse=True, limit=2) == b"98"
    assert keys(start=b"3", limit=2) == b"34"
    assert keys(start=b"6", end=b"3") == b""


def test_a_view_does_not_see_later_writes(store: KeyValueStore) -> None:
    batch = store.new_batch()
    batch.put(STATE, b"a", b"1")
    batch.put(STATE, b"b", b"1")
    batch.put(ColumnFamily.SESSIONS, b"s", b"1")
    store.write(batch)
    view = store.view(STATE, ColumnFamily.SESSIONS)
    batch = store.new_batch()
    batch.put(STATE, b"a", b"2")
    batch.delete_range(STATE, b"b", b"c")
    batch.put(STATE, b"c", b"2")
    batch.delete(ColumnFamily.SESSIONS, b"s")
    store.write(batch)
    store.flush()
    store.compact(STATE, None, None)
    assert list(view.scan(STATE, b"", b"\xff")) == [(b"a", b"1"), (b"b", b"1")]
    assert list(view.scan(STATE, b"b", b"c")) == [(b"b", b"1")]
    assert list(view.scan(ColumnFamily.SESSIONS, b"", b"\xff")) == [(b"s", b"1")]
    view.close()
    assert list(store.scan(STATE)) == [(b"a", b"2"), (b"c", b"2")]


def test_closing_releases_the_directory_despite_open_batches_and_views(data_dir: Path) -> None:
    store = RocksStore.create(data_dir)
    store.side_delete("initializing")
    batch, view = store.new_batch(), store.view(STATE)
    batch.put(STATE, b"k", b"v")
    store.close()
    store.close()
    with pytest.raises(StoreClosed):
        store.get(STATE, b"k")
    with pytest.raises(StoreClosed):
        store.write(batch)
    with pytest.raises(StoreClosed):
        store.sync()
    RocksStore.open(data_dir).close()
    del view


def test_a_checkpoint_is_a_complete_copy(data_dir: Path) -> None:
    store = bootstrap(RocksStore.create(data_dir))
    batch = store.new_batch()
    store.append(batch, entries(2, 50))
    store.write(batch)
    copy = data_dir.parent / "copy"
    copy.mkdir(mode=0o700)
    store.kv.checkpoint(str(copy / "db"))
    store.close()
    for name in ("identity.json", "bounds.json"):
        shutil.copy(data_dir / name, copy / name)
    kv = RocksStore.open_read_only(copy)
    assert kv.get(LOG, (49).to_bytes(8, "big")) is not None
    kv.close()


def test_after_a_failed_write_all_writes_fail(data_dir: Path) -> None:
    store = bootstrap(RocksStore.create(data_dir))
    kv = store.kv
    assert isinstance(kv, RocksStore)
    side = data_dir / ".bounds.tmp"
    side.mkdir()
    with pytest.raises(StoreWriteError, match=r"bounds\.json.*must stop"):
        kv.side_write("bounds", b"{}")
    failure = kv.failure
    assert failure is not None
    side.rmdir()
    batch = store.new_batch()
    attempts: list[Callable[[], None]] = [
        lambda: kv.write(batch),
        kv.sync,
        lambda: kv.side_write("x", b""),
    ]
    for attempt in attempts:
        with pytest.raises(StoreWriteError) as raised:
            attempt()
        assert raised.value is failure
    # Closing succeeds without a write, and releases the directory.
    store.close()
    reopen(data_dir).close()


# -- crashes and damage ----------------------------------------------------------------------------


def test_synced_entries_survive_a_kill(data_dir: Path) -> None:
    crashed(data_dir)
    store = reopen(data_dir)
    assert store.last_index() == 101
    assert store.hard_state == HardState(term=1, vote=2, commit=101)
    assert not check_log(store).problems
    store.close()


@pytest.mark.sample(1)
@pytest.mark.parametrize("cut", [7, 333])
def test_a_torn_tail_is_dropped(data_dir: Path, cut: int) -> None:
    crashed(data_dir)
    # As if the last sync had not returned.
    (data_dir / SYNC_MARK_FILE).unlink()
    wal = newest_wal(data_dir)
    wal.write_bytes(wal.read_bytes()[:-cut])
    store = reopen(data_dir)
    assert 95 <= store.last_index() < 101
    assert store.hard_state.commit == store.last_index()
    assert not check_log(store).problems
    store.close()


def test_a_wal_lost_after_a_clean_stop_is_detected(data_dir: Path) -> None:
    store = bootstrap(RocksStore.create(data_dir))
    batch = store.new_batch()
    store.append(batch, entries(2, 10))
    store.write(batch)
    store.close()
    for wal in (data_dir / "db").glob("*.log"):
        wal.unlink()
    with pytest.raises(IdentityError, match="write-ahead file 0"):
        reopen(data_dir)


def filled(data_dir: Path, count: int) -> None:
    """Create a store whose entries are in table files."""
    store = bootstrap(RocksStore.create(data_dir))
    for low in range(2, count + 2, 1000):
        batch = store.new_batch()
        store.append(batch, entries(low, min(low + 1000, count + 2), size=200))
        store.write(batch)
    store.kv.flush()
    store.close()


@pytest.mark.parametrize("name", ["identity.json", "bounds.json"])
def test_damaged_or_missing_side_files_are_refused(data_dir: Path, name: str) -> None:
    crashed(data_dir)
    path = data_dir / name
    kept = path.read_bytes()
    path.write_bytes(kept.replace(b"1", b"2", 1))
    with pytest.raises(CorruptionError, match=name):
        reopen(data_dir)
    path.write_bytes(kept[: len(kept) // 2])
    with pytest.raises(CorruptionError, match=name):
        reopen(data_dir)
    path.unlink()
    with pytest.raises(MissingMeta, match=name):
        reopen(data_dir)
    path.write_bytes(kept)
    reopen(data_dir).close()


# -- identity --------------------------------------------------------------------------------------


def test_a_database_of_another_node_is_refused(data_dir: Path) -> None:
    make(data_dir)
    other = data_dir.parent / "other"
    LogStore.create(RocksStore.create(other), identity(node_id=9)).close()
    shutil.rmtree(data_dir / "db")
    shutil.move(other / "db", data_dir / "db")
    with pytest.raises(IdentityError, match=r"node 1.*node 9"):
        reopen(data_dir)


def test_a_store_is_created_once(data_dir: Path) -> None:
    make(data_dir)
    with pytest.raises(DataDirError, match="holds a store already"):
        RocksStore.create(data_dir)
    kv = RocksStore.open(data_dir)
    with pytest.raises(IdentityError, match="a node already"):
        LogStore.create(kv, identity())
    kv.close()


def test_a_new_store_forgets_the_voters_of_an_earlier_one(data_dir: Path) -> None:
    with contextlib.closing(RocksStore.create(data_dir)) as kv:
        save_growth(kv, Growth(7, 100, [1, 2, 3]))
    with contextlib.closing(RocksStore.create(data_dir)) as kv:
        assert load_growth(kv) is None


def test_two_threads_may_sync_at_once(data_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The event loop syncs after a change of the members, also while the flush thread does."""
    store, both = bootstrap(RocksStore.create(data_dir)), threading.Barrier(2)
    batch = store.new_batch()
    store.set_hard_state(batch, HardState(term=9, commit=1))
    store.write(batch)

    def slow_fsync(fd: int) -> None:
        with contextlib.suppress(threading.BrokenBarrierError):
            both.wait(0.5)

    monkeypatch.setattr(os, "fsync", slow_fsync)
    sync = one_at_a_time(store.sync)
    with ThreadPoolExecutor(2) as threads:
        for call in [threads.submit(sync) for _ in range(2)]:
            call.result()
    store.close()
    with contextlib.closing(reopen(data_dir)) as store:
        assert store.hard_state.term == 9


def test_opening_creates_no_store(data_dir: Path) -> None:
    with pytest.raises(DataDirError, match="does not exist"):
        RocksStore.open(data_dir)
    data_dir.mkdir(mode=0o700)
    with pytest.raises(DataDirError, match="never initialized"):
        RocksStore.open(data_dir)
    assert sorted(path.name for path in data_dir.iterdir()) == ["LOCK"]


def test_an_unfinished_creation_is_repeated(data_dir: Path) -> None:
    RocksStore.create(data_dir).close()
    assert not is_initialized(data_dir)
    with pytest.raises(DataDirError, match="did not finish"):
        RocksStore.open(data_dir)
    # Written shortly before the end.
    (data_dir / "identity.json").write_text("{}")
    make(data_dir)
    assert is_initialized(data_dir)
    reopen(data_dir).close()


# -- the directory ---------------------------------------------------------------------------------


@pytest.mark.parametrize("mode", [0o2770, 0o777, 0o702])
def test_a_directory_that_others_may_use_is_made_private(data_dir: Path, mode: int) -> None:
    """Kubernetes gives the volume's group access at each mount."""
    make(data_dir)
    data_dir.chmod(mode)
    RocksStore.open(data_dir).close()
    # Root's directory is closed to its group only by a node; see test_group_volumes.
    keeps_group = os.geteuid() == 0 and mode & stat.S_IWGRP
    assert data_dir.stat().st_mode & 0o777 == (0o770 if keeps_group else 0o700)


def test_a_shared_directory_is_refused_and_not_changed(data_dir: Path) -> None:
    """Such as /tmp, which other programs need."""
    data_dir.mkdir()
    data_dir.chmod(0o1777)
    (data_dir / "file").touch()
    for use in (RocksStore.create, RocksStore.open):
        with pytest.raises(DataDirError, match="shared by all users"):
            use(data_dir)
    assert stat.S_IMODE(data_dir.stat().st_mode) == 0o1777


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may give files away")
def test_a_directory_of_another_user_is_refused(
    data_dir: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make(data_dir)
    os.chown(data_dir, 4711, -1)
    with pytest.raises(DataDirError, match="start raftd as user 4711"):
        RocksStore.open(data_dir)
    # A mounted volume belongs to root, and a group of this process has access.
    os.chown(data_dir, 0, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 4711)
    RocksStore.open(data_dir).close()
    data_dir.chmod(0o777)
    with pytest.raises(DataDirError, match=r"every user may write to it.*o-w,-t\)$"):
        RocksStore.open(data_dir)
    (empty := data_dir / "empty").mkdir()
    empty.chmod(0o777)
    with pytest.raises(DataDirError, match="a new directory in it"):
        RocksStore.create(empty)


def test_a_file_in_the_place_of_the_directory(data_dir: Path) -> None:
    data_dir.write_bytes(b"")
    with pytest.raises(DataDirError, match="not a directory"):
        RocksStore.open(data_dir)
    with pytest.raises(DataDirError):
        RocksStore.create(data_dir)


def test_the_lock_names_its_holder(data_dir: Path) -> None:
    make(data_dir)
    holder = subprocess.Popen(
        [sys.executable, "-c", HOLDER, str(data_dir)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)},
    )
    try:
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"open\n"
        with pytest.raises(LockedError, match=f"process {holder.pid}") as raised:
            RocksStore.open(data_dir)
        assert raised.value.pid == holder.pid
        # Others may open it read-only.
        kv = RocksStore.open_read_only(data_dir)
        found = LogStore.open(kv, read_only=True)
        assert found.last_index() == 1
        with pytest.raises(StoreWriteError):
            kv.side_write("x", b"")
        kv.close()
    finally:
        assert holder.stdin is not None
        holder.stdin.close()
        holder.wait(30)
        assert holder.stdout is not None
        holder.stdout.close()
    RocksStore.open(data_dir).close()


# -- size ------------------------------------------------------------------------------------------


@pytest.mark.long
def test_a_long_log_opens_quickly_and_in_little_memory(data_dir: Path) -> None:
    """The number of reads at the start does not depend on the length of the log."""
    store = bootstrap(RocksStore.create(data_dir))
    count = 200_000
    for low in range(2, count + 2, 2000):
        batch = store.new_batch()
        store.append(batch, entries(low, low + 2000, term=1 + low // 40_000, size=64))
        store.set_hard_state(batch, HardState(term=9, commit=low))
        store.write(batch)
    store.close()
    reads = 0

    class Counting(RocksStore):
        def get(self, cf: ColumnFamily, key: bytes) -> bytes | None:
            nonlocal reads
            reads += 1
            return super().get(cf, key)

    store = LogStore.open(Counting.open(data_dir))
    assert store.last_index() == count + 1
    assert reads < 200
    assert len(store.entries(count - 10, count)) == 10
    assert [store.term(index) for index in (2, 39_999, 40_002, count)] == [1, 1, 2, 5]
    first = store.entries(2, count, max_size=1000)
    assert first[0].index == 2
    assert len(first) < 20
    progress: list[int] = []
    report = check_log(store, progress.append)
    assert not report.problems
    assert (report.entries, len(progress)) == (count, count // 10_000)
    store.close()


def test_many_deleted_keys_in_a_row_are_soon_gone(data_dir: Path) -> None:
    """Otherwise each scan steps over them."""
    store, deadline = RocksStore.create(data_dir), time.monotonic() + 30
    for value in (b"there", None):
        batch = store.new_batch()
        for number in range(5000):
            key = b"%d" % number
            batch.delete(STATE, key) if value is None else batch.put(STATE, key, value)
        store.write(batch)
        store.flush()
    while any(table["num_deletions"] for table in store._db.live_files()):
        assert time.monotonic() < deadline
        time.sleep(0.01)
    store.close()


def test_compaction_frees_space(data_dir: Path) -> None:
    filled(data_dir, 60_000)
    store = reopen(data_dir)
    before = store.kv.disk_usage()
    batch = store.new_batch()
    state = AppliedState(index=60_001, term=1)
    store.set_applied(batch, state)
    store.compact(batch, 60_000)
    store.write(batch)
    store.reclaim()
    store.kv.flush()
    assert store.kv.disk_usage() < before / 3
    assert [each.index for each in store.entries(60_000, 60_002)] == [60_000, 60_001]
    store.close()
    store = reopen(data_dir)
    assert (store.first_index(), store.last_index()) == (60_000, 60_001)
    store.close()


@pytest.mark.parametrize("reverse", [False, True])
def test_the_bounds_of_a_scan_stay_allocated(data_dir: Path, reverse: bool) -> None:
    store = RocksStore.create(data_dir)
    try:
        keys = [number.to_bytes(8, "big") for number in range(200)]
        batch = store.new_batch()
        for key in keys:
            batch.put(LOG, key, b"v" * 64)
        store.write(batch)
        for first in range(0, 190, 5):
            # New objects each time: a bound that was freed too early shows as a short scan.
            start, end = bytes(bytearray(keys[first])), bytes(bytearray(keys[first + 9]))
            found = [key for key, _ in store.scan(LOG, start, end, reverse=reverse)]
            assert found == sorted(keys[first : first + 9], reverse=reverse)
    finally:
        store.close()


@pytest.mark.long
def test_a_lookup_among_a_million_keys_reads_a_few_blocks(data_dir: Path) -> None:
    """A table's whole filter would not fit into the cache, and be read for every lookup."""

    def key(number: int) -> bytes:
        return b"\0kuser/%010d" % (number * 2654435761 % 2**32)

    def bytes_read() -> int:
        return int(Path("/proc/thread-self/io").read_text().split()[1])

    store = RocksStore.create(data_dir)
    for low in range(0, 1_000_000, 50_000):
        batch = store.new_batch()
        batch.put_all(STATE, sorted((key(n), bytes(33)) for n in range(low, low + 50_000)))
        store.write(batch)
    store.flush()
    store.compact(STATE, None, None)
    before = bytes_read()
    assert all(store.get(STATE, key(number)) for number in range(0, 1_000_000, 1000))
    assert bytes_read() - before < 1000 * 16_384
    store.close()
