"""A leader reads the log for its lagging followers in small steps, and for each in turn."""

from types import SimpleNamespace
from unittest.mock import MagicMock

from raft import RawNode
from raft.eraftpb import ConfState, Entry, HardState, Message, MsgAppend, MsgAppendResponse
from raftd.config.daemon_config import load
from raftd.consensus.loop import RaftLoop
from raftd.consensus.ready import Driver
from raftd.member import core_config
from raftd.storage.identity import Identity
from raftd.storage.log_cache import TAIL_ENTRIES
from raftd.storage.log_store import FIRST_APPLIED, LogStore
from tests.harness.memory_store import MemoryStore

LAST = 3 * TAIL_ENTRIES
LEARNERS = (2, 3, 4)


def append(store, entries):
    batch = store.new_batch()
    store.append(batch, entries)
    store.set_hard_state(batch, HardState(term=entries[-1].term, commit=1))
    store.write(batch)


def test_a_turn_reads_one_message_from_disk():
    members = ConfState(voters=[1], learners=LEARNERS)
    store = LogStore.create(
        MemoryStore(), Identity(bytes(16), 1, "log"), applied=FIRST_APPLIED, conf_state=members
    )
    append(store, [Entry(index=index, term=1, data=bytes(100)) for index in range(2, LAST + 1)])
    config = load({"node_id": "1", "peers": "1=127.0.0.1:7001", "max_size_per_msg": "16KiB"}, {})
    raw = RawNode(core_config(config, store), store)
    soon, sent, reads = [], [], []

    def persist(ready):
        if ready.entries:
            append(store, ready.entries)
        return ()

    node = RaftLoop(
        config,
        raw,
        Driver(raw, persist),
        sync=lambda: None,
        network=MagicMock(send=sent.extend),
        owner=MagicMock(),
        incarnation=1,
        log=MagicMock(),
        loop=SimpleNamespace(time=lambda: 1.0, call_soon=soon.append),
        flusher=MagicMock(),
    )
    store.may_fetch = node.catch_up.may_fetch
    raw.raft.become_candidate()
    raw.raft.become_leader()
    iterate = store.iterate
    store.iterate = lambda low, high: reads.append(node.counters.turns) or iterate(low, high)

    for id_ in LEARNERS:
        answer = Message(msg_type=MsgAppendResponse, from_=id_, to=1, term=raw.raft.term, index=1)
        node.receive(id_, [answer])
    while soon:
        soon.pop(0)()

    assert not node.failed
    assert len(reads) == len(set(reads)) > 30
    appends = [message for message in sent if message.msg_type == MsgAppend]
    assert [message.to for message in appends[:6]] == [*LEARNERS, *LEARNERS]
    for id_ in LEARNERS:
        received = [entry.index for m in appends if m.to == id_ for entry in m.entries]
        assert received == list(range(2, LAST + 2))
