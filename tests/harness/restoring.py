"""Restored and recovered stores in memory, moved to their timeline without a running node."""

import io

from raft.eraftpb import ConfState, SnapshotMetadata
from raftd.offline.restore import restore
from raftd.snapshot.agreement import Report, new_timeline
from raftd.snapshot.format import StreamReader
from raftd.snapshot.timeline import TimelineStart
from raftd.state_machine.applier import Applier
from raftd.state_machine.registry import create
from raftd.storage.identity import Identity
from raftd.storage.log_store import LogStore
from raftd.storage.timeline import TimelineState, load_timeline
from tests.harness.memory_store import MemoryStore

NOW_MS = 1_800_000_000_000


def restored(file: bytes, now_ms: int = NOW_MS) -> tuple[LogStore, Applier]:
    """Restore a snapshot as the only voter, and begin its timeline."""
    machine = StreamReader(io.BytesIO(file)).header.state_machine
    identity = Identity(bytes(16), 1, machine)
    store = restore(MemoryStore(), io.BytesIO(file), identity, {1: "host1"}, TimelineState("00"))
    return store, begin_timeline(store, now_ms)


def begin_timeline(store: LogStore, now_ms: int = NOW_MS) -> Applier:
    """Apply the log of a pending store, and move it to a new timeline."""
    applier = Applier(store, create(store.identity.state_machine), lambda _: ConfState())
    batch = store.new_batch()
    applier.apply(batch, store.entries(applier.index + 1, store.last_index() + 1))
    store.write(batch)
    pending = load_timeline(store.kv)
    assert pending is not None
    founders = {store.identity.node_id: Report(pending, 0)}
    timeline = new_timeline("ab" * 16, applier.index, store.hard_state.term, now_ms, founders)
    begun = TimelineState(pending.origin, timeline=timeline, begun=True)
    start = SnapshotMetadata(conf_state=store.conf_state, index=timeline.index, term=timeline.term)
    batch = store.new_batch()
    TimelineStart(applier, begun).install(batch, store, start)
    store.write(batch)
    applier.reload()
    return applier
