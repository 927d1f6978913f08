"""The pipelined Ready loop, with a disk whose flush completes later."""

from raft import Config, MemStorage, RawNode, Ready
from raft.eraftpb import EntryNormal, Message

storage = MemStorage.new_with_conf_state(([1], []))
node = RawNode(Config(id=1), storage)
being_flushed: list[Ready] = []
sent: list[Message] = []
applied: list[bytes] = []


def take_readys() -> None:
    """Start the write of each Ready, without waiting for the disk."""
    while node.has_ready():
        ready = node.ready()
        sent.extend(ready.messages)
        storage.append(ready.entries)  # Readable now, durable later.
        if ready.hard_state is not None:
            storage.set_hardstate(ready.hard_state)
        node.advance_append_async(ready)
        being_flushed.append(ready)
        for entry in ready.committed_entries:
            if entry.entry_type == EntryNormal and entry.data:
                applied.append(entry.data)
            node.advance_apply_to(entry.index)


def flush_done() -> None:
    """Release what waited for the disk."""
    for ready in being_flushed:
        sent.extend(ready.persisted_messages)
    node.on_persist_ready(being_flushed[-1].number)
    being_flushed.clear()


node.campaign()
for data in (b"a", b"b", b"c"):
    node.propose(b"", data)
    take_readys()
print("before the flush:", applied)
flush_done()
take_readys()
print("after the flush:", applied)
