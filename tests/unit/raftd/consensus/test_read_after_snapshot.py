"""A read that waits for a snapshot is answered when that is durable, without a further entry."""

from types import SimpleNamespace
from unittest.mock import MagicMock

from raft import Config, MemStorage, RawNode
from raft.eraftpb import (
    ConfState,
    Entry,
    Message,
    MsgHeartbeat,
    MsgReadIndex,
    MsgReadIndexResp,
    MsgSnapshot,
    Snapshot,
    SnapshotMetadata,
)
from raftd.config.daemon_config import load
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import CallbackClient
from raftd.consensus.ready import Driver


def test_a_follower_answers_a_read_once_its_snapshot_is_durable():
    storage = MemStorage.new_with_conf_state(([1, 2, 3], []))
    raw = RawNode(Config(id=1), storage)

    def persist(ready):
        if ready.snapshot is not None:
            storage.wl().apply_snapshot(ready.snapshot)
        return ()

    sent, soon, answers = [], [], []
    node = RaftLoop(
        load({"node_id": "1", "peers": "1=127.0.0.1:7001"}, {}),
        raw,
        Driver(raw, persist),
        sync=lambda: None,
        network=MagicMock(send=sent.extend),
        owner=MagicMock(),
        incarnation=1,
        log=MagicMock(),
        loop=SimpleNamespace(time=lambda: 1.0, call_soon=soon.append),
        clock=lambda: 1.0,
    )

    def settle():
        while soon:
            soon.pop(0)()

    def from_leader(kind, **fields):
        return Message(msg_type=kind, from_=2, to=1, term=2, **fields)

    node.receive(2, [from_leader(MsgHeartbeat)])
    assert node.read(CallbackClient(answers.append), 0, None, 10.0) is None
    settle()
    context = [each for each in sent if each.msg_type == MsgReadIndex][-1].entries[0].data
    node.receive(2, [from_leader(MsgReadIndexResp, index=9, entries=[Entry(data=context)])])
    settle()
    assert answers == []
    metadata = SnapshotMetadata(index=9, term=2, conf_state=ConfState(voters=[1, 2, 3]))
    node.receive_snapshot(2, from_leader(MsgSnapshot, snapshot=Snapshot(metadata=metadata)))
    settle()
    assert answers == [9]
