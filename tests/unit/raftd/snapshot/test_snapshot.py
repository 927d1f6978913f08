"""Snapshots: making, installing, damage, transfers, and restoring."""

from __future__ import annotations

import asyncio
import io
import json
import random
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from raft.eraftpb import Entry, SnapshotMetadata
from raft.errors import SnapshotOutOfDate
from raftd.offline.restore import restore
from raftd.snapshot import format as snapshot_format
from raftd.snapshot.files import OffsetMismatch, SnapshotFile, SnapshotManifest, SnapshotStore
from raftd.snapshot.format import (
    SnapshotDamaged,
    SnapshotRefused,
    StreamReader,
    StreamWriter,
    verify,
)
from raftd.snapshot.install import Stager, clear_stage
from raftd.snapshot.make import SnapshotMaker, SnapshotWriter, header_of
from raftd.state_machine.applier import Applier
from raftd.state_machine.interface import HistoryCompacted
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import ColumnFamily, KeyValueStore
from raftd.storage.log_check import check_log
from raftd.storage.log_store import LogStore
from raftd.storage.rocksdb import RocksStore
from raftd.storage.timeline import TimelineState
from raftwire import kv as wire
from raftwire.errors import AdminError, Code
from tests.harness.memory_store import MemoryStore, PowerCut
from tests.harness.processes import wait_for
from tests.harness.restoring import NOW_MS, restored
from tests.unit.raftd.builders import (
    ADDRESSES,
    CLUSTER,
    advance_clock,
    applier,
    apply,
    bootstrap,
    entries,
    identity,
    proposal,
)


def commands(low: int, high: int, size: int = 20) -> list[Entry]:
    """Return puts with and without keys, and entries that advance the clock."""
    found = []
    for index in range(low, high):
        if index % 17 == 0:
            found.append(advance_clock(index, 1000, since=index - 17))
        else:
            data = wire.put(b"key%d" % (index % 50), b"%d" % index * (size // 2))
            found.append(proposal(index, data, key=b"c%d" % index if index % 3 else b""))
    return found


def node(kv: KeyValueStore | None = None, up_to: int = 200) -> tuple[LogStore, Applier]:
    """Return a `kv` node that has applied some entries."""
    store = bootstrap(kv, machine="kv", settings=ClusterSettings(history_count=60))
    by = applier(store)
    for low in range(2, up_to, 40):
        apply(store, by, commands(low, min(low + 40, up_to)))
    return store, by


def taken(store: LogStore, by: Applier) -> bytes:
    """Return a snapshot of the node's state, as bytes."""
    stream = io.BytesIO()
    view = store.kv.view(ColumnFamily.STATE, ColumnFamily.SESSIONS)
    writer = StreamWriter(stream, header_of(store, by), view, by.epoch)
    while writer.step():
        pass
    return stream.getvalue()


def behind(kv: KeyValueStore | None = None, up_to: int = 30) -> tuple[LogStore, Applier]:
    """Return a node that has applied fewer entries, and has others that it must drop."""
    store, by = node(kv, up_to)
    batch = store.new_batch()
    store.append(batch, entries(up_to, up_to + 5, term=1))
    store.write(batch)
    store.sync()
    return store, by


def state(store: LogStore, by: Applier) -> tuple[object, ...]:
    """Return everything that must be equal on two nodes."""
    return (
        by.index,
        by.term,
        by.digest,
        by.machine.digest(by.reader),
        by.clock.now_ms,
        by.sessions.counters,
        [by.sessions.lookup(b"c%d" % index) for index in range(0, 220, 7)],
        sorted(store.conf_state.voters),
        dict(by.addresses),
        by.settings,
    )


def staged(store: LogStore, by: Applier, data: bytes) -> Stager:
    stager = Stager(store.kv, io.BytesIO(data), store.identity, by.epoch)
    while stager.step():
        pass
    return stager


def installed(store: LogStore, by: Applier, data: bytes) -> None:
    """Stage and install as the daemon does."""
    stager = staged(store, by, data)
    batch = store.new_batch()
    stager.install(batch, store, stager.header.metadata())
    store.write(batch)
    by.reload()
    store.sync()


def reopened(kv: KeyValueStore) -> tuple[LogStore, Applier]:
    store = LogStore.open(kv)
    clear_stage(kv, store.load_epoch())
    return store, applier(store)


# -- making and installing -------------------------------------------------------------------------


@pytest.mark.parametrize("rocks", [False, True])
def test_a_snapshot_has_the_complete_state(rocks: bool, short_dir: Path) -> None:
    kinds: list[Callable[[str], KeyValueStore]] = [
        lambda _: MemoryStore(),
        lambda name: RocksStore.create(short_dir / name),
    ]
    source, source_by = node(kinds[rocks]("a"))
    target, target_by = behind(kinds[rocks]("b"))
    expected = state(source, source_by)
    assert state(target, target_by) != expected
    installed(target, target_by, taken(source, source_by))
    assert state(target, target_by) == expected
    assert (target.first_index(), target.last_index()) == (200, 199)
    # The same further entries, with a retry of an old key, give the same state.
    more = [*commands(200, 230), proposal(230, wire.put(b"x", b"again"), key=b"c100")]
    for each, by in ((source, source_by), (target, target_by)):
        apply(each, by, more)
    assert state(target, target_by) == state(source, source_by)
    record = target_by.sessions.lookup(b"c100")
    assert record is not None
    assert record.index == 100
    for each in (source, target):
        each.close()
    if rocks:
        found, by = reopened(RocksStore.open(short_dir / "b"))
        assert by.index == 230
        assert not check_log(found).problems
        found.close()


def test_installing_removes_the_old_state() -> None:
    source, source_by = node()
    target, target_by = behind()
    for number in range(3):
        apply(source, source_by, commands(200 + 10 * number, 210 + 10 * number))
        installed(target, target_by, taken(source, source_by))
        assert target_by.epoch == (number + 1) % 2
        assert state(target, target_by) == state(source, source_by)
        for family in (ColumnFamily.STATE, ColumnFamily.SESSIONS):
            count = len(list(source.kv.scan(family)))
            assert len(list(target.kv.scan(family))) == count
            assert {key[0] for key, _ in target.kv.scan(family)} == {target_by.epoch}


def test_a_snapshot_does_not_see_later_writes(short_dir: Path) -> None:
    source, by = node(RocksStore.create(short_dir / "a"))
    expected = state(source, by)
    files = SnapshotStore(short_dir / "snapshots")
    writer = SnapshotWriter(files.directory, source, by, created_ms=5)
    low = 200
    more = True
    while more:
        apply(source, by, commands(low, low + 20), sync=False)
        source.kv.flush()
        low += 20
        more = writer.step()
    file = writer.finish()
    files.add(file)
    assert (file.header.index, file.header.created_ms) == (199, 5)
    target, target_by = behind()
    installed(target, target_by, file.path.read_bytes())
    assert state(target, target_by) == expected
    source.close()


def test_snapshots_of_equal_states_are_equal() -> None:
    one, one_by = node()
    other, other_by = node()
    installed(other, other_by, taken(one, one_by))
    assert taken(one, one_by) == taken(other, other_by)


# -- crashes ---------------------------------------------------------------------------------------


def test_a_crash_at_any_step_leaves_the_old_or_the_new_state(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshot_format, "CHUNK_BYTES", 500)
    source, source_by = node(up_to=120)
    data = taken(source, source_by)
    new = state(source, source_by)
    base, base_by = behind()
    old = state(base, base_by)
    kv = base.kv
    assert isinstance(kv, MemoryStore)
    seen: set[str] = set()
    finished = False
    stop = 0
    while not finished:
        copy = kv.clone()
        target = LogStore.open(copy)
        by = applier(target)
        copy.steps_left = stop
        try:
            installed(target, by, data)
            finished = True
        except PowerCut:
            pass
        copy.steps_left = None
        for keep in {0, 1, copy.unsynced // 2, max(copy.unsynced - 1, 0), copy.unsynced}:
            if keep > copy.unsynced:
                continue
            found, found_by = reopened(copy.clone().crash(keep))
            now = state(found, found_by)
            assert now in (old, new), (stop, keep)
            seen.add("new" if now == new else "old")
            bounds = (found.first_index(), found.last_index())
            assert bounds == ((120, 119) if now == new else (2, 34))
            assert found.initial_state().hard_state.commit == found_by.index
            assert not check_log(found).problems
            assert {key[0] for key, _ in found.kv.scan(ColumnFamily.STATE)} == {found_by.epoch}
            # An interrupted installation can be repeated.
            if now == old and keep == copy.unsynced:
                installed(found, found_by, data)
                assert state(found, found_by) == new
        stop += 1
    assert seen == {"old", "new"}
    assert stop > 20, "too few steps"


def test_entries_are_applied_while_a_snapshot_is_staged() -> None:
    source, source_by = node()
    target, by = node(up_to=30)
    stager = Stager(target.kv, io.BytesIO(taken(source, source_by)), target.identity, by.epoch)
    low = 30
    while stager.step():
        apply(target, by, commands(low, low + 3))
        low += 3
    reference, reference_by = node(up_to=30)
    apply(reference, reference_by, commands(30, low))
    assert by.digest == reference_by.digest
    assert by.machine.digest(by.reader) == reference_by.machine.digest(reference_by.reader)
    batch = target.new_batch()
    stager.install(batch, target, stager.header.metadata())
    target.write(batch)
    by.reload()
    assert state(target, by) == state(source, source_by)


def test_an_older_or_different_snapshot_is_not_installed() -> None:
    source, source_by = node(up_to=30)
    data = taken(source, source_by)
    target, by = node(up_to=60)
    before = state(target, by)
    older = staged(target, by, data)
    with pytest.raises(SnapshotOutOfDate):
        older.install(target.new_batch(), target, older.header.metadata())
    other = SnapshotMetadata(index=29, term=2)
    with pytest.raises(SnapshotRefused, match="term 2"):
        older.install(target.new_batch(), target, other)
    assert state(target, by) == before
    assert clear_stage(target.kv, by.epoch)
    assert not clear_stage(target.kv, by.epoch)


# -- damage ----------------------------------------------------------------------------------------


def test_any_damage_is_refused(rng: random.Random, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_format, "CHUNK_BYTES", 500)
    source, by = node(up_to=60)
    data = taken(source, by)
    target, target_by = behind()
    before = state(target, target_by)

    def refused(wrong: bytes) -> None:
        with pytest.raises((SnapshotDamaged, SnapshotRefused)):
            staged(target, target_by, wrong)
        assert state(target, target_by) == before

    for cut in [0, 1, 10, 20, len(data) // 2, len(data) - 33, len(data) - 1]:
        refused(data[:cut])
    refused(data + b"x")
    for _ in range(150):
        position = rng.randrange(len(data))
        wrong = bytearray(data)
        wrong[position] ^= 1 << rng.randrange(8)
        refused(bytes(wrong))


def test_missing_or_swapped_chunks_are_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(snapshot_format, "CHUNK_BYTES", 500)
    source, by = node(up_to=60)
    data = taken(source, by)
    _, _, header = snapshot_format._PREAMBLE.unpack_from(data)
    offset = snapshot_format._PREAMBLE.size + header
    chunks = []
    while True:
        length, _ = snapshot_format._CHUNK.unpack_from(data, offset)
        if not length:
            break
        end = offset + snapshot_format._CHUNK.size + length
        chunks.append(data[offset:end])
        offset = end
    begin, rest = data[: snapshot_format._PREAMBLE.size + header], data[offset:]
    for wrong in (chunks[1:], chunks[:-1], chunks[::-1], [*chunks, chunks[0]], []):
        with pytest.raises(SnapshotDamaged, match="SHA-256"):
            list(StreamReader(io.BytesIO(begin + b"".join(wrong) + rest)).chunks())


def test_impossible_sizes_are_refused_before_reading() -> None:
    huge = snapshot_format._PREAMBLE.pack(b"RAFTSNAP", 1, 0xFFFFFFFF)
    with pytest.raises(SnapshotDamaged, match="header claims"):
        StreamReader(io.BytesIO(huge + bytes(100)))
    source, by = node(up_to=10)
    data = taken(source, by)
    header = snapshot_format._PREAMBLE.unpack_from(data)[2]
    begin = data[: snapshot_format._PREAMBLE.size + header]
    claimed = snapshot_format._CHUNK.pack(0x7FFFFFFF, 0)
    with pytest.raises(SnapshotDamaged, match="chunk of the snapshot claims"):
        list(StreamReader(io.BytesIO(begin + claimed)).chunks())


def test_snapshots_of_other_clusters_and_versions_are_refused() -> None:
    source, by = node()
    data = taken(source, by)
    for wrong, what in (
        (identity(machine="kv", cluster_id=b"f" * 16), "cluster"),
        (identity(machine="log"), "state machine"),
    ):
        with pytest.raises(SnapshotRefused, match=what):
            Stager(source.kv, io.BytesIO(data), wrong, 0)
    newer = bytearray(data)
    newer[8:10] = (99).to_bytes(2, "big")
    with pytest.raises(SnapshotRefused, match="version 99"):
        StreamReader(io.BytesIO(bytes(newer)))
    with pytest.raises(SnapshotDamaged, match="RAFTSNAP"):
        StreamReader(io.BytesIO(b"\x7fELF" + bytes(200)))


# -- files -----------------------------------------------------------------------------------------


def made(files: SnapshotStore, store: LogStore, by: Applier) -> SnapshotFile:
    writer = SnapshotWriter(files.directory, store, by)
    while writer.step():
        pass
    file = writer.finish()
    files.add(file)
    return file


def offered(folder: Path) -> tuple[SnapshotManifest, bytes]:
    """Make a snapshot; return its manifest and its bytes."""
    file = made(SnapshotStore(folder / "sender"), *node())
    return SnapshotManifest(file.id, file.size, file.sha256), file.path.read_bytes()


def test_files_are_listed_and_pruned(short_dir: Path) -> None:
    directory = short_dir / "snapshots"
    files = SnapshotStore(directory, keep=2)
    store, by = node(up_to=20)
    made_files = []
    sources = []
    for low in (20, 30, 40):
        apply(store, by, commands(low, low + 10))
        made_files.append(made(files, store, by))
        sources.append(made_files[-1].path.open("rb"))
    assert [file.header.index for file in files.list()] == [49, 39]
    assert files.latest() == made_files[2]
    assert files.latest(50) is None
    assert files.find(made_files[0].id) is None
    assert files.find(made_files[1].id) == made_files[1]
    # A file that is pruned while it is sent can be read to its end.
    data = sources[0].read()
    for source in sources:
        source.close()
    assert len(data) == made_files[0].size
    assert Stager(store.kv, io.BytesIO(data), store.identity, by.epoch).header.index == 29
    again = SnapshotStore(directory)
    assert again.list() == files.list()
    info = verify(made_files[2].path)
    assert (info.header.index, info.header.cluster_id) == (49, CLUSTER)
    assert (info.size, info.sha256) == (made_files[2].size, made_files[2].sha256)
    assert info.records > 50
    assert list(info.header.conf_state.voters) == [1, 2, 3]
    assert info.header.addresses == ADDRESSES


def test_unfinished_and_damaged_files_are_not_listed(short_dir: Path) -> None:
    directory = short_dir / "snapshots"
    files = SnapshotStore(directory)
    store, by = node(up_to=40)
    file = made(files, store, by)
    writer = SnapshotWriter(files.directory, store, by)
    writer.step()
    receiver = files.receive(SnapshotManifest("9-1-0123456789abcdef", 10, bytes(32)))
    receiver.write(0, b"12345")
    names = {path.suffix for path in directory.iterdir()}
    assert names == {".raftsnap", ".tmp", ".part"}
    data = bytearray(file.path.read_bytes())
    data[len(data) // 2] ^= 1
    wrong = directory / f"41-1-{bytes(32).hex()}.raftsnap"
    wrong.write_bytes(data)
    (directory / "stranger.raftsnap").write_bytes(b"")
    again = SnapshotStore(directory)
    assert file in again.list()
    assert again.damaged == [directory / "stranger.raftsnap"]
    # A partly received file is kept, as its transfer may continue.
    assert {path.suffix for path in directory.iterdir()} == {".raftsnap", ".part"}
    assert wrong.exists(), "an operator may want to inspect it"
    with pytest.raises(SnapshotDamaged):
        verify(wrong)


def test_an_aborted_writer_keeps_no_replaced_tables(short_dir, monkeypatch):
    monkeypatch.setattr("raftd.snapshot.format.CHUNK_BYTES", 1)
    store, by = node(RocksStore.create(short_dir / "a"))
    store.kv.flush()
    writer = SnapshotWriter(SnapshotStore(short_dir / "snapshots").directory, store, by)
    assert writer.step()
    writer.abort()
    apply(store, by, commands(200, 220), sync=False)
    store.kv.reclaim()
    live = {table["name"].lstrip("/") for table in store.kv._db.live_files()}
    wait_for("only live tables", lambda: {path.name for path in short_dir.rglob("*.sst")} <= live)
    store.kv.close()


def test_an_aborted_writer_leaves_nothing(short_dir: Path) -> None:
    files = SnapshotStore(short_dir / "snapshots")
    store, by = node(up_to=40)
    SnapshotWriter(files.directory, store, by).abort()
    assert list((short_dir / "snapshots").iterdir()) == []


def test_removing_all_includes_the_files_that_are_not_registered_yet(short_dir):
    files = SnapshotStore(short_dir / "snapshots")
    writers = [SnapshotWriter(files.directory, *node(up_to=last)) for last in (20, 30, 40)]
    for writer in writers:
        while writer.step():
            pass
    kept = writers[0].finish()
    writers[1].finish()
    files.remove_all_but(kept)
    with pytest.raises(FileNotFoundError):
        writers[2].finish()
    assert list(files.directory.iterdir()) == [kept.path]


def test_all_requests_for_a_snapshot_fail_on_a_full_disk(short_dir: Path) -> None:
    store, by = node()
    replica = Mock(store=store, applier=by, bytes_written=0)
    on_full_disk = Mock(config=Mock(min_free_disk=2**62))
    files = SnapshotStore(short_dir)

    async def ask_twice() -> tuple[object, ...]:
        on_full_disk.loop = asyncio.get_running_loop()
        making = SnapshotMaker(on_full_disk, replica, files, Mock())
        return await asyncio.gather(making.fresh(), making.fresh(), return_exceptions=True)

    for error in asyncio.run(ask_twice()):
        assert isinstance(error, AdminError)
        assert error.code == Code.QUOTA


def test_transfers_resume_and_are_checked(short_dir: Path) -> None:
    store, by = node()
    sender = SnapshotStore(short_dir / "sender")
    file = made(sender, store, by)
    manifest = SnapshotManifest.decode(file.message().data)
    assert manifest == SnapshotManifest(file.id, file.size, file.sha256)
    data = file.path.read_bytes()
    files = SnapshotStore(short_dir / "receiver")
    receiver = files.receive(manifest)
    receiver.write(0, data[:1000])
    for offset in (0, 999, 1001, 5000):
        with pytest.raises(OffsetMismatch) as raised:
            receiver.write(offset, b"x")
        assert raised.value.expected == 1000
    # After a lost connection the same file is offered again.
    resumed = files.receive(manifest)
    assert resumed.offset == 1000
    resumed.write(1000, data[1000:])
    with pytest.raises(SnapshotDamaged, match="announced with"):
        resumed.write(len(data), b"x")
    assert resumed.complete
    got = resumed.finish()
    files.add(got)
    assert (got.id, got.path.read_bytes()) == (file.id, data)
    assert files.latest() == got
    assert got.header.index == 199


def test_a_transfer_continues_after_a_restart(short_dir: Path) -> None:
    manifest, data = offered(short_dir)
    receiver = SnapshotStore(short_dir / "receiver").receive(manifest)
    receiver.write(0, data[:3000])
    receiver.settle()
    files = SnapshotStore(short_dir / "receiver")
    again = files.receive(manifest)
    assert again.offset == 3000
    again.write(3000, data[3000:])
    files.add(again.finish())
    assert [found.path.read_bytes() for found in files.list()] == [data]
    assert [path.suffix for path in (short_dir / "receiver").iterdir()] == [".raftsnap"]


@pytest.mark.parametrize("left", ["zeros", "longer"])
def test_a_partly_received_file_is_checked_after_a_crash(short_dir: Path, left: str) -> None:
    manifest, data = offered(short_dir)
    files = SnapshotStore(short_dir / "receiver")
    part = short_dir / "receiver" / f"{manifest.id}.part"
    part.write_bytes(data[:1000] + bytes(1000) if left == "zeros" else data + b"x")
    receiver = files.receive(manifest)
    if left == "zeros":
        receiver.write(2000, data[2000:])
        with pytest.raises(SnapshotDamaged):
            receiver.finish()
        assert not part.exists()
        # The next transfer of the same file begins at its start.
        receiver = files.receive(manifest)
    assert receiver.offset == 0
    receiver.write(0, data)
    assert receiver.finish().path.read_bytes() == data


def test_a_pinned_file_is_not_pruned(short_dir: Path) -> None:
    store, by = node(up_to=20)
    files = SnapshotStore(short_dir / "snapshots", keep=1)
    first = made(files, store, by)
    files.pinned = [first.id]
    apply(store, by, commands(20, 30))
    second = made(files, store, by)
    assert files.list() == [second, first]
    assert SnapshotStore(short_dir / "snapshots", 1, CLUSTER).list() == [second, first]
    assert SnapshotStore(short_dir / "snapshots", 1, bytes(16)).list() == []
    files.pinned = []
    files.prune()
    assert files.list() == [second]
    assert not first.path.exists()


@pytest.mark.parametrize("wrong", ["flip", "short", "other"])
def test_a_file_with_another_size_or_hash_is_deleted(short_dir: Path, wrong: str) -> None:
    manifest, sent = offered(short_dir)
    data = bytearray(sent)
    files = SnapshotStore(short_dir / "receiver")
    receiver = files.receive(manifest)
    if wrong == "flip":
        data[-40] ^= 1
    elif wrong == "short":
        del data[-1:]
    else:
        data = bytearray(len(data))
    receiver.write(0, bytes(data))
    with pytest.raises(SnapshotDamaged):
        receiver.finish()
    assert list((short_dir / "receiver").iterdir()) == []


def test_a_new_offer_replaces_the_unfinished_one(short_dir: Path) -> None:
    files = SnapshotStore(short_dir / "receiver")
    first = files.receive(SnapshotManifest("9-1-0123456789abcdef", 10, bytes(32)))
    first.write(0, b"123")
    files.receive(SnapshotManifest("10-1-0123456789abcdef", 10, bytes(32)))
    assert [path.name for path in (short_dir / "receiver").iterdir()] == [
        "10-1-0123456789abcdef.part"
    ]
    files.drop("10-1-0123456789abcdef")
    assert list((short_dir / "receiver").iterdir()) == []


@pytest.mark.parametrize(
    "wrong", ["", "../../etc/passwd", "1-1-0123456789abcde", "1-1-0123456789abcdef/x", "a" * 4096]
)
def test_ids_that_are_paths_are_refused(short_dir: Path, wrong: str) -> None:
    files = SnapshotStore(short_dir / "snapshots")
    with pytest.raises(SnapshotRefused):
        files.receive(SnapshotManifest(wrong, 10, bytes(32)))
    manifest = {"id": wrong, "size": 10, "sha256": "00" * 32}
    with pytest.raises(SnapshotRefused):
        SnapshotManifest.decode(json.dumps(manifest).encode())


# -- restoring into a new cluster ------------------------------------------------------------------


def pairs(by: Applier) -> list[wire.KeyValue]:
    return list(wire.read_query(by.query(wire.range_())).kvs)


def test_a_new_cluster_from_a_snapshot(short_dir: Path) -> None:
    source, source_by = node()
    file = made(SnapshotStore(short_dir / "snapshots"), source, source_by)
    store, by = restored(file.path.read_bytes())
    # Numbers after the snapshot may belong to lost changes, so they are skipped.
    index = NOW_MS * 1000
    assert (store.first_index(), store.last_index()) == (index + 1, index)
    assert store.term(index) == store.hard_state.term == NOW_MS
    assert (by.index, by.digest) == (index, source_by.digest)
    assert pairs(by) == pairs(source_by)
    lost = source_by.machine.changes(source_by.reader, wire.watch(prefix=True), -1).next
    assert by.machine.changes(by.reader, wire.watch(prefix=True), lost).empty
    with pytest.raises(HistoryCompacted, match="a restored backup replaced"):
        by.machine.changes(by.reader, wire.watch(prefix=True), lost + 1)
    assert by.addresses == {1: "host1"}
    assert by.sessions.lookup(b"c100") == source_by.sessions.lookup(b"c100")


def test_a_failed_restore_can_be_repeated(short_dir: Path) -> None:
    source, source_by = node()
    intact = made(SnapshotStore(short_dir / "snapshots"), source, source_by).path.read_bytes()
    damaged = bytearray(intact)
    damaged[-50] ^= 1
    arguments = identity(machine="kv"), ADDRESSES, TimelineState("00")
    kv = RocksStore.create(short_dir / "n")
    with pytest.raises(SnapshotDamaged):
        restore(kv, io.BytesIO(damaged), *arguments)
    kv.close()
    store = restore(RocksStore.create(short_dir / "n"), io.BytesIO(intact), *arguments)
    assert store.applied.index == 199
    store.close()


def test_a_restore_drops_the_planned_membership_change() -> None:
    """With --keep-cluster-id the restored cluster would otherwise continue it."""
    store = bootstrap(machine="kv", settings=ClusterSettings(planned_change="0a00"))
    restored_store, _ = restored(taken(store, applier(store)))
    assert restored_store.load_settings().planned_change == ""


def test_a_record_above_the_chunk_limit_can_be_read_back(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing limits the size of a value that a user's state machine stores."""
    monkeypatch.setattr(snapshot_format, "CHUNK_BYTES_MAX", 200_000)
    store, by = node(up_to=10)
    batch, value = store.new_batch(), random.Random(1).randbytes(300_000)
    batch.put(ColumnFamily.STATE, bytes([by.epoch]) + b"zz", value)
    store.write(batch)
    data = taken(store, by)
    records = [record for chunk in StreamReader(io.BytesIO(data)).chunks() for record in chunk]
    assert (ColumnFamily.STATE, b"zz", value) in records

    # A damaged length is still refused before that much memory is allocated.
    stream = io.BytesIO(data)
    StreamReader(stream)
    damaged = data[: stream.tell()] + b"\x7f" + data[stream.tell() + 1 :]
    with pytest.raises(SnapshotDamaged, match="claims"):
        list(StreamReader(io.BytesIO(damaged)).chunks())
