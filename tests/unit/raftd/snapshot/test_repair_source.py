"""The source of a repair keeps its file, so that an interrupted transfer can resume."""

import asyncio
from unittest import mock

import pytest

from raftd.snapshot.snapshots import Snapshots
from raftwire.errors import AdminError
from tests.unit.raftd.snapshot.test_snapshot import made, node as stored_node


@pytest.mark.parametrize("is_replaced", [False, True])
def test_only_the_last_transfer_releases_the_file(tmp_path, monkeypatch, is_replaced):
    monkeypatch.setattr("raftd.snapshot.snapshots.SnapshotMaker", mock.Mock())
    store, applier = stored_node()
    node = mock.Mock(id=1, config=mock.Mock(snapshot_keep=1))
    witnesses = mock.Mock(confirmed=applier.index)
    node.cluster.outvoted_at = node.loop.time.return_value = witnesses.standing.copied_at = 0

    async def run():
        replica = mock.Mock(store=store, applier=applier)
        source = Snapshots(node, replica, witnesses, *[mock.Mock()] * 3, tmp_path)
        file, results = made(source.files, store, applier), asyncio.Queue()
        source.fresh = source.compared = mock.AsyncMock(return_value=file)
        source._sender.transfer = lambda *_, repair: results.get()
        requests = []
        for _ in range(2):
            requests.append(asyncio.create_task(source.send_for_repair(3, 0)))
            await asyncio.sleep(0)
            if not is_replaced:
                witnesses.confirmed = 0  # The second request is refused.
        for request in requests:
            results.put_nowait("it was interrupted")
            with pytest.raises(AdminError):
                await request
            assert node.loop.call_at.call_count == all(one.done() for one in requests)
        assert source.files.for_repair == {3: file.id}
        node.loop.call_at.call_args.args[1]()
        assert not source.files.for_repair

    asyncio.run(run())
