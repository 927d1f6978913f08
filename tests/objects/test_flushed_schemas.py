"""A power cut does not take a recorded schema from an idle member."""

import dataclasses

import pytest

import raftd
import raftd.testing
from raftd.storage.log_store import LogStore

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("inline_seconds", [0, 60], ids=["slow disk", "fast disk"])
def test_a_new_schema_is_flushed_without_a_further_entry(monkeypatch, inline_seconds, is_named):
    durable, sync = {}, LogStore.sync

    def noting(store):
        index = store.applied.index
        sync(store)
        durable[store] = index

    monkeypatch.setattr(LogStore, "sync", noting)
    monkeypatch.setattr("raftd.consensus.loop.INLINE_SECONDS_MAX", inline_seconds)
    kind = raftd.ReplicatedDict
    code = {"objects": {"jobs": kind}} if is_named else {"state_machine": kind}
    with raftd.testing.Cluster(**code) as cluster:
        raftd.storable(dataclasses.make_dataclass("Job", ["id"]))
        cluster.restart(3)
        cluster.sync(3)
        cluster.sync()
        stores = [cluster.node(id)._node._member.applier.log_store for id in cluster.running]
        saved = {store: store.applied.index for store in stores}
        assert "Job" in cluster.object(1, "jobs" * is_named)._raftd.state.schemas
        cluster.wait_for(lambda: all(durable[each] >= saved[each] for each in stores))
