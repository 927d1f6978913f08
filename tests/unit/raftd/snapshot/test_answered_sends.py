"""A sender stops as soon as the receiver has answered, even if the link is congested."""

import asyncio
from unittest.mock import Mock

import pytest

from raft.eraftpb import Message
from raftd.snapshot.files import SnapshotStore
from raftd.snapshot.send import Sender
from raftwire.peer import PeerFrame
from tests.unit.raftd.snapshot import test_snapshot as snapshots


class CongestedLink:
    """Its send buffer never drains. The first chunk is answered, or ends the connection."""

    def __init__(self, answer):
        self._answer, self.transport = answer, Mock()
        self.closed = asyncio.get_running_loop().create_future()

    async def dial(self, _to, on_frame):
        self._on_frame = on_frame
        return self

    def write(self, frame):
        if frame.HasField("offer"):
            self._on_frame(PeerFrame(resume={"offset": 0}))
        elif self._answer:
            asyncio.get_running_loop().call_soon(self._on_frame, PeerFrame(done=self._answer))
        else:
            self.reset()

    async def drain(self):
        await asyncio.shield(self.closed)
        raise ConnectionResetError

    def reset(self):
        if not self.closed.done():
            self.closed.set_result("")


async def transfer(tmp_path, answer):
    files, link = SnapshotStore(tmp_path), CongestedLink(answer)
    file = snapshots.made(files, *snapshots.node())
    witnesses = Mock(lineage=list, standing=Mock(outvoted_at=0))
    sender = Sender(Mock(), files, witnesses, link.dial, Mock())
    async with asyncio.timeout(30):
        return await sender.transfer(file, Message(to=2, snapshot=file.message()))


@pytest.mark.parametrize("answer", [{"ok": True}, {"error": "the disk is full"}])
def test_an_answer_ends_the_wait_for_the_link(tmp_path, answer):
    assert asyncio.run(transfer(tmp_path, answer)) == answer.get("error", "")


def test_a_connection_that_ends_without_an_answer_is_a_failure(tmp_path):
    with pytest.raises(ConnectionResetError):
        asyncio.run(transfer(tmp_path, None))
