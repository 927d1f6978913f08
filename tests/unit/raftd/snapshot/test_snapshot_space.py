"""The disk space that a receiver requires for a snapshot, and gives back."""

import asyncio
import errno
from contextlib import nullcontext
from unittest.mock import AsyncMock, Mock, patch

import pytest

from raft import Config, MemStorage, RawNode
from raft.eraftpb import Entry, Message, MsgSnapshot, Snapshot
from raftd.consensus.flush import SETTLE_BYTES, Threads
from raftd.consensus.persist import Replica
from raftd.snapshot.files import SnapshotManifest, SnapshotStore
from raftd.snapshot.make import Failure, SnapshotMaker
from raftd.snapshot.receive import Receiver
from raftd.storage import keys
from raftd.storage.kvstore import ColumnFamily
from raftwire import AdminError
from raftwire.peer import PeerFrame
from raftwire.proto.peer_pb2 import SnapshotOffer
from tests.unit.raftd.snapshot import test_snapshot as snapshots

OFFERED = SnapshotManifest("9-1-" + "a" * 16, 1000, bytes(32))
OUTDATED = SnapshotManifest("5-1-" + "b" * 16, 1000, bytes(32))


def refusal(files, free):
    node, replica = Mock(), Mock()
    node.config.min_free_disk = 100
    replica.store.kv.free_bytes.return_value = free
    receiver = Receiver(node, replica, files, Mock(outvoted=dict), Mock(), Mock(), Mock(), Mock())
    receiver._has_entries = lambda _: False
    return receiver._admit(Mock(repairs=False), OFFERED)


def test_a_new_snapshot_needs_twice_its_size(tmp_path):
    assert "2100 bytes" in refusal(SnapshotStore(tmp_path), 2099)
    assert not refusal(SnapshotStore(tmp_path), 2100)


def test_a_partial_download_does_not_block_the_next_attempt(tmp_path):
    """It is either resumed or deleted, so its bytes are not needed a second time."""
    for partial in (OFFERED, OUTDATED):
        files = SnapshotStore(tmp_path / partial.id)
        receiver = files.receive(partial)
        receiver.write(0, bytes(900))
        receiver.stream.close()
        assert refusal(files, 1199)
        assert not refusal(files, 1200)


def session_offering(file):
    message = Message(msg_type=MsgSnapshot, from_=2, snapshot=file.message())
    offer = SnapshotOffer(
        message=message.SerializeToString(), id=file.id, size=file.size, sha256=file.sha256
    )
    frames = AsyncMock(return_value=PeerFrame(offer=offer))
    return Mock(
        peer_id=2, message=Message(), installing=True, next=frames, send_keepalives=AsyncMock()
    )


def log_near(header, state):
    """Return a log in which the last entry of a snapshot has the given state."""
    log = RawNode(Config(id=1), MemStorage.new_with_conf_state(([1, 2, 3], []))).raft.raft_log
    term = header.term + (state == "conflicting")
    last = header.index + (-1 if state == "missing" else 1)
    log.append([Entry(index=index, term=term) for index in range(2, last + 1)])
    log.commit_to(header.index - (state != "committed"))
    if state == "compacted":
        log.restore(Snapshot(metadata={"index": last, "term": term}))
    return log


@pytest.mark.sample(9)
@pytest.mark.parametrize("obstacle", ["", "no space", "a repair"])
@pytest.mark.parametrize("repairs", [False, True])
@pytest.mark.parametrize("state", ["missing", "conflicting", "stored", "committed", "compacted"])
def test_an_offer_of_known_entries_is_answered_at_once(tmp_path, state, repairs, obstacle):
    """A leader makes one if acknowledgements were lost."""
    file = snapshots.made(SnapshotStore(tmp_path / "leader"), *snapshots.node())
    session, node, replica = session_offering(file), Mock(until=AsyncMock()), Mock()
    session.next.return_value.offer.repair, session.installing = repairs, False
    node.config.min_free_disk = node.loop.time.return_value = 0
    node.raft.raft_log = log_near(file.header, state)
    replica.store.kv.free_bytes.return_value = 0 if obstacle == "no space" else 2**30
    parts = SnapshotStore(tmp_path / "follower"), Mock(outvoted=dict), Mock(awaits=2)
    receiver = Receiver(node, replica, *parts, Mock(), Mock(), Mock())
    receiver._download = AsyncMock(side_effect=OSError)
    repair = Mock(repairs=True, installing=True, displaced=False)
    receiver._session = previous = repair if obstacle == "a repair" else None
    asyncio.run(receiver._run(session))
    is_needed = repairs or state in ("missing", "conflicting")
    assert receiver._download.called == (is_needed and not obstacle)
    assert any(session.send_result.call_args.args) == is_needed
    assert node.receive_snapshot.called != is_needed
    assert receiver._session is previous
    assert is_needed or not repair.displaced
    assert session.discard_frames.called, "a paused connection does not notice its end"


@pytest.mark.parametrize("failed", [False, True])
def test_a_staged_snapshot_that_the_core_ignores_is_deleted(tmp_path, failed):
    """Except by a node that has failed: it may not know which of the two states is active."""
    files = SnapshotStore(tmp_path)
    session = session_offering(snapshots.made(files, *snapshots.node()))
    store, applier = snapshots.behind()
    before = snapshots.state(store, applier)
    node = Mock(has_work=False, failed=failed)
    node.config.min_free_disk = node.raft.raft_log.committed = 0
    node.raft.raft_log.match_term.return_value = False

    async def receive():
        threads = Threads()
        parts = Replica(store, applier), files, Mock(outvoted=dict), AsyncMock(), threads
        await Receiver(node, *parts, Mock(), Mock()).start(session)
        await threads.close()

    asyncio.run(receive())
    assert session.send_result.call_args.args[1] == "it is not wanted any more"
    left = list(store.kv.scan(ColumnFamily.STATE, *keys.epoch_range(1 - applier.epoch)))
    assert bool(left) == failed
    assert snapshots.state(store, applier) == before


def test_a_file_with_an_io_error_stays_in_the_list(tmp_path):
    files = SnapshotStore(tmp_path)
    file = snapshots.made(files, *snapshots.node())
    assert files.list() == [file]
    with patch("os.stat", side_effect=OSError(errno.EIO, "Input/output error")):
        found = files.list()
    assert found == [file]
    file.path.unlink()
    assert files.list() == []


@pytest.mark.parametrize(("number", "stays"), [(errno.EBADMSG, False), (errno.EMFILE, True)])
def test_a_file_that_cannot_be_opened_is_replaced_if_it_is_the_cause(tmp_path, number, stays):
    files = SnapshotStore(tmp_path)
    file = snapshots.made(files, *snapshots.node())
    failing = patch("raftd.snapshot.files.open_file", side_effect=OSError(number, "failed"))
    with failing, pytest.raises(OSError, match="failed"), files.open(file):
        pass
    assert files.list() == [file] * stays


def test_a_loop_of_links_counts_as_a_deleted_file(tmp_path):
    files = SnapshotStore(tmp_path)
    file = snapshots.made(files, *snapshots.node())
    file.path.unlink()
    file.path.symlink_to(file.path.name)
    assert files.list() == []


@pytest.mark.parametrize("number", [errno.EIO, errno.EBADMSG, errno.ENODATA, errno.ENOMEM])
def test_a_file_that_cannot_be_read_is_replaced_if_it_is_the_cause(tmp_path, number):
    files = SnapshotStore(tmp_path)
    file = snapshots.made(files, *snapshots.node())
    error, stays = OSError(number, "failed"), number == errno.ENOMEM
    files.on_damaged = Mock()
    with pytest.raises(OSError, match="cannot be read: failed"):
        files.read_chunk(file, Mock(read=Mock(side_effect=error)), 100)
    assert files.list() == [file] * stays
    files.on_damaged.assert_not_called()


@pytest.mark.parametrize("number", [0, errno.EBADMSG, errno.ENODATA, errno.ENOMEM])
def test_an_existing_file_is_read_before_it_counts_as_created(tmp_path, number):
    files = SnapshotStore(tmp_path)
    file = snapshots.made(files, *snapshots.node())
    replica, new = Mock(applier=Mock(index=file.header.index)), Mock(header=file.header)
    maker = SnapshotMaker(Mock(), replica, files, Mock(run=asyncio.to_thread))
    maker._made = AsyncMock(return_value=new)
    failing = patch("hashlib.file_digest", side_effect=OSError(number, "failed"))
    outcome = pytest.raises(AdminError, match="failed") if number == errno.ENOMEM else nullcontext()
    with failing if number else nullcontext(), outcome:
        assert asyncio.run(maker.verified()) == (new if number else file)
    assert file.path.exists() == (number in (0, errno.ENOMEM))


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EACCES, errno.EMFILE])
def test_only_a_full_disk_gets_the_advice_to_free_space(tmp_path, number):
    maker = SnapshotMaker(Mock(), Mock(applier=Mock(index=5)), SnapshotStore(tmp_path), Mock())
    maker._made = AsyncMock(side_effect=OSError(number, "failed"))
    with pytest.raises(AdminError, match="failed") as raised:
        asyncio.run(maker.fresh())
    assert ("free space" in raised.value.hint) == (number == errno.ENOSPC)


def test_concurrent_requests_read_an_existing_file_once(tmp_path):
    files, threads = SnapshotStore(tmp_path), AsyncMock()
    file = snapshots.made(files, *snapshots.node())
    maker = SnapshotMaker(Mock(), Mock(applier=Mock(index=file.header.index)), files, threads)

    async def create():
        return await asyncio.gather(*(maker.verified() for _ in range(5)))

    assert asyncio.run(create()) == [file] * 5
    assert threads.run.call_count == 1


def test_an_attempt_that_has_filled_the_disk_is_not_repeated_without_more_space(tmp_path):
    node, replica, attempts = Mock(), Replica(*snapshots.node()), []
    node.config.min_free_disk = node.loop.time.return_value = 0
    replica.store.kv.free_bytes = lambda: 10 - sum(p.stat().st_size for p in tmp_path.iterdir())

    async def in_steps(step, stream, settle):
        attempts.append(step())
        settle()

    maker = SnapshotMaker(node, replica, SnapshotStore(tmp_path), Mock(in_steps=in_steps))
    for used, expected in (1000, 1), (1000, 1), (500, 2):
        replica.store.kv.disk_usage = lambda used=used: used
        with pytest.raises(OSError, match="must stay free"):
            asyncio.run(maker._make())
        assert len(attempts) == expected
    with pytest.raises(AdminError, match="must stay free"):
        asyncio.run(maker.fresh())
    assert len(attempts) == 3, "a command always gets an attempt"


def test_a_leader_tries_again_in_a_new_term_although_it_has_just_failed(tmp_path):
    node = Mock()
    node.loop.time.return_value, node.raft.term = 0, 3
    maker = SnapshotMaker(node, Mock(), SnapshotStore(tmp_path), Mock())
    maker.make = Mock()
    maker._pause(failure := Failure("no space", "free some"))
    assert (maker.ask(), maker.make.call_count) == (failure, 0)
    node.raft.term = 5
    assert (maker.ask(), maker.make.call_count) == (None, 1)


def test_the_last_snapshot_does_not_count_once_the_data_has_shrunk(tmp_path):
    files, replica = SnapshotStore(tmp_path), Mock()
    file = snapshots.made(files, *snapshots.node())
    replica.store.kv.disk_usage.side_effect = [file.size, 10]
    maker = SnapshotMaker(Mock(), replica, files, Mock())
    assert [maker._expected_size() for _ in range(2)] == [file.size, 40]


def test_a_snapshot_that_does_not_fit_leaves_the_reserve_untouched(tmp_path):
    node, replica = Mock(), Replica(*snapshots.node())
    node.config.min_free_disk, free = 8 * SETTLE_BYTES, [int(10.5 * SETTLE_BYTES)]
    replica.store.kv.free_bytes = lambda: free[-1]

    async def in_steps(step, stream, settle):
        while True:
            free.append(free[-1] - SETTLE_BYTES)
            settle()

    maker = SnapshotMaker(node, replica, SnapshotStore(tmp_path), Mock(in_steps=in_steps))
    with pytest.raises(OSError, match="must stay free"):
        asyncio.run(maker._make())
    assert min(free) >= node.config.min_free_disk
