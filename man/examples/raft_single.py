"""One node, and the Ready loop in its simplest form."""

from raft import Config, MemStorage, RawNode

storage = MemStorage.new_with_conf_state(([1], []))  # Voters and learners.
node = RawNode(Config(id=1), storage)


def run() -> None:
    """Do what the node asks for, until it asks for nothing."""
    while node.has_ready():
        ready = node.ready()
        storage.append(ready.entries)  # Your disk: write these two, then fsync.
        if ready.hard_state is not None:
            storage.set_hardstate(ready.hard_state)
        for message in ready.messages:  # Your network. One node sends nothing.
            print("send to", message.to)
        for entry in ready.committed_entries:  # Your state machine.
            if entry.data:
                print("applied", entry.index, entry.data)
        node.advance(ready)


node.campaign()
run()
node.propose(b"", b"hello")
run()
