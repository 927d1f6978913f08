"""Health learns of a failed transfer only if the member still needs the snapshot."""

import asyncio
import errno
from unittest.mock import AsyncMock, Mock, patch

import pytest

from raft.eraftpb import Message
from raft.progress import Progress
from raftd.snapshot.files import SnapshotStore
from raftd.snapshot.format import SnapshotDamaged
from raftd.snapshot.receive import Receiver
from raftd.snapshot.send import Sender
from raftwire.errors import AdminError, Code
from raftwire.peer import PeerFrame
from tests.unit.raftd.snapshot import test_snapshot as snapshots
from tests.unit.raftd.snapshot.test_snapshot_space import log_near, session_offering


@pytest.mark.parametrize("connects", [True, False])
def test_a_leader_without_descriptors_blames_itself(tmp_path, connects):
    files, node, progress = SnapshotStore(tmp_path), Mock(), Progress(1, 8)
    file = snapshots.made(files, *snapshots.node())
    node.config.heartbeat, node.raft.prs = 0, {2: progress}
    progress.become_snapshot(9)

    async def run():
        dial = AsyncMock(side_effect=[Mock() if connects else error])
        sender = Sender(node, files, Mock(), dial, Mock())
        await sender._run(Message(to=2, snapshot=file.message()))

    error = OSError(errno.EMFILE, "Too many open files")
    with patch("raftd.snapshot.files.open_file", side_effect=error):
        asyncio.run(run())
    node.cluster.sync.snapshot_failed.assert_not_called()
    assert "ulimit" in node.cluster.sync.snapshot_unavailable.call_args.args[2]


def test_a_refusal_after_the_last_chunk_lengthens_the_pause(tmp_path):
    files, node = SnapshotStore(tmp_path), Mock()
    file = snapshots.made(files, *snapshots.node())
    node.config.heartbeat = 1
    answers = [PeerFrame(resume={"offset": file.size}), PeerFrame(done={"error": "full"})]

    async def run():
        sender = Sender(node, files, Mock(lineage=list), AsyncMock(return_value=Mock()), Mock())
        sender._answer = AsyncMock(side_effect=answers * 3)
        for _ in range(3):
            await sender._run(Message(to=2, snapshot=file.message()))

    with patch("asyncio.sleep") as sleep:
        asyncio.run(run())
    assert node.log.warning.call_args.kwargs["reason"] == "full"
    assert [call.args[0] for call in sleep.call_args_list] == [1, 2, 4]


@pytest.mark.parametrize("member", ["waits", "replicates", "has left", "gets a bad file"])
def test_a_leader_reports_a_failure_only_while_the_member_waits(member):
    node, progress = Mock(), Progress(1, 8)
    node.config.heartbeat, node.raft.prs = 0, {2: progress}
    progress.become_snapshot(9)

    async def fail(_):
        if member == "replicates":
            progress.become_replicate()
        elif member == "has left":
            node.raft.prs.clear()
        raise ConnectionResetError

    async def run():
        sender = Sender(node, *(Mock() for _ in range(4)))
        sender._send = fail
        sender._files.find.return_value = None if "bad" in member else Mock()
        await sender._run(Message(to=2))

    asyncio.run(run())
    assert node.cluster.sync.snapshot_failed.called == (member == "waits")
    node.snapshot_sent.assert_called_once_with(2, False)


@pytest.mark.parametrize("error", [OSError(), SnapshotDamaged("x"), AdminError(Code.QUOTA, "x")])
@pytest.mark.parametrize("state", ["missing", "conflicting", "stored", "committed"])
def test_a_receiver_reports_a_failure_only_while_it_lacks_the_entries(tmp_path, state, error):
    files = SnapshotStore(tmp_path)
    file = snapshots.made(files, *snapshots.node())
    session, node, replica = session_offering(file), Mock(), Mock()
    node.config.min_free_disk, replica.store.kv.free_bytes.return_value = 0, 2**30
    node.raft.raft_log = log_near(file.header, "missing")

    def fail(*_):
        node.raft.raft_log = log_near(file.header, state)
        raise error

    receiver = Receiver(node, replica, files, Mock(outvoted=dict), *(Mock() for _ in range(4)))
    receiver._install = AsyncMock(side_effect=fail)
    asyncio.run(receiver._run(session))
    assert node.cluster.sync.snapshot_failed.called == (state in ("missing", "conflicting"))
    assert all(session.send_result.call_args.args)


@pytest.mark.parametrize("free", [0, 2**30])
@pytest.mark.parametrize("error", [OSError(), SnapshotDamaged("x"), AdminError(Code.QUOTA, "x")])
def test_a_failed_repair_is_not_reported_as_a_refusal_of_writes(tmp_path, free, error):
    files = SnapshotStore(tmp_path)
    file = snapshots.made(files, *snapshots.node())
    session, node, replica = session_offering(file), Mock(), Mock()
    session.next.return_value.offer.repair = True
    node.config.min_free_disk, replica.store.kv.free_bytes.return_value = 0, free
    node.raft.raft_log = log_near(file.header, "committed")
    repair = Mock(awaits=session.peer_id)
    receiver = Receiver(node, replica, files, Mock(outvoted=dict), repair, Mock(), Mock(), Mock())
    receiver._install = AsyncMock(side_effect=error)
    asyncio.run(receiver._run(session))
    assert receiver._install.called == bool(free)
    assert all(session.send_result.call_args.args)
    node.cluster.sync.snapshot_failed.assert_not_called()
