"""A snapshot connection leaves no task behind, for which an embedded node's close would wait."""

import asyncio
from unittest import mock

import pytest

from raftd.snapshot.receive import Receiver, SnapshotSession
from raftd.snapshot.snapshots import Snapshots
from raftwire.peer import PeerFrame


@pytest.mark.parametrize("turns", [0, 1, 2])
@pytest.mark.parametrize("end", ["close", "lost"])
def test_no_task_outlives_an_early_end(end, turns):
    async def run():
        receiver = Receiver(*(mock.Mock() for _ in range(8)))
        session = SnapshotSession(receiver, 2, mock.Mock())
        for _ in range(turns):
            await asyncio.sleep(0)
        (receiver.close if end == "close" else session.lost)()
        for _ in range(5):
            await asyncio.sleep(0)
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(run())


def test_a_connection_may_be_idle_only_during_its_transfer(monkeypatch):
    monkeypatch.setattr("raftd.snapshot.receive._parse_offer", mock.Mock())
    wire, seen = mock.Mock(may_idle=False), []

    def refuse(*_):
        seen.append(wire.may_idle)
        return "another snapshot is being received"

    async def run():
        receiver = Receiver(*(mock.Mock() for _ in range(8)))
        receiver._admit, receiver._has_entries = refuse, lambda _: False
        session = SnapshotSession(receiver, 2, wire)
        await asyncio.sleep(0)
        seen.append(wire.may_idle)
        session.frame(PeerFrame(offer={}))
        await session._task

    asyncio.run(run())
    assert [*seen, wire.may_idle] == [False, True, False]


@pytest.mark.parametrize("needed", ["", "repairs", "installing", "lagging"])
@pytest.mark.parametrize("term", [2, 3])
def test_a_download_ends_when_the_log_has_made_it_obsolete(needed, term):
    node, replica = mock.Mock(), mock.Mock()
    node.raft.term = term
    replica.applier.index = 9 if needed == "lagging" else 10
    session = mock.Mock(repairs=needed == "repairs", installing=needed == "installing")
    session.message.term, session.message.snapshot.metadata.index = 2, 10
    receiver = Receiver(node, replica, *(mock.Mock() for _ in range(6)))
    receiver._session = session
    Snapshots.consider(mock.Mock(_receiver=receiver))
    answer = [mock.call.lost(), mock.call.send_result(None, ""), mock.call.discard_frames()]
    assert session.mock_calls == ([] if needed else answer)


@pytest.mark.parametrize("is_opening", [False, True])
@pytest.mark.parametrize("outvoted_at", [0, 5])
def test_an_obsolete_part_is_deleted_without_another_entry(monkeypatch, is_opening, outvoted_at):
    monkeypatch.setattr("raftd.snapshot.receive._parse_offer", lambda *_: mock.Mock(size=1))
    node, replica, files = mock.Mock(), mock.Mock(), mock.Mock()
    node.raft.term, node.cluster.outvoted_at, node.config.min_free_disk = 3, outvoted_at, 0
    replica.applier.index = replica.store.kv.free_bytes.return_value = 10
    node.raft.raft_log.committed = -1  # Before the index of the empty offer.
    node.raft.raft_log.match_term.return_value = False
    files.find.return_value, files.bytes_present.return_value = None, 0

    async def take_turns():
        for _ in range(10):
            await asyncio.sleep(0)

    async def run():
        opened = asyncio.Event()

        async def open_part(_):
            if is_opening:
                await opened.wait()
            return mock.Mock(offset=0, complete=False)

        receiver = Receiver(node, replica, files, *(mock.MagicMock() for _ in range(5)))
        receiver._threads.run = open_part
        SnapshotSession(receiver, 2, mock.Mock()).frame(PeerFrame(offer={}))
        await take_turns()
        assert receiver.busy
        receiver.end_obsolete()
        await take_turns()
        assert not (is_opening and files.drop_obsolete_parts.called)
        opened.set()
        await take_turns()

    asyncio.run(run())
    assert files.drop_obsolete_parts.called == (not outvoted_at)
