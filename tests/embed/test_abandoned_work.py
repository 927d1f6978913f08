"""Work that goes on without its client still stops an embedded node whose data is unreadable."""

import asyncio
import threading

import pytest

from raftd.snapshot import make
from raftd.snapshot.files import SnapshotStore
from raftd.storage.kvstore import StoreReadError
from raftwire import AdminError, Client
from tests.harness.processes import DEADLINE


def test_a_fatal_error_in_an_abandoned_verification_stops_the_node(start, monkeypatch):
    cluster, abandoned, result_of = start(size=1), threading.Event(), make.result_of

    async def noting_the_end(*arguments):
        try:
            return await result_of(*arguments)
        finally:
            abandoned.set()

    async def unreadable(*_):
        await asyncio.to_thread(abandoned.wait, DEADLINE)
        raise StoreReadError("a bad block")

    node = cluster.node(cluster.leader())
    with Client(cluster.socket(1), timeout=DEADLINE, retries=False) as client:
        client.snapshot_create()
        monkeypatch.setattr(make, "result_of", noting_the_end)
        monkeypatch.setattr(SnapshotStore, "remove_if_damaged", unreadable)
        with pytest.raises(AdminError):
            client.snapshot_create(timeout=1)
    cluster.wait_for(lambda: node.failure is not None)
    assert "a bad block" in str(node.failure)
