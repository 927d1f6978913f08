"""A snapshot connection leaves no task behind, for which an embedded node's close would wait."""

import asyncio
from unittest import mock

import pytest

from raftd.snapshot.receive import Receiver, SnapshotSession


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
