"""A replicated counter on the library alone, with its network in memory."""

import contextlib
import uuid
from collections.abc import Callable

from raft import Config, MemStorage, RawNode, ReadState, SnapshotStatus, StateRole, StepPeerNotFound
from raft.eraftpb import Entry, EntryNormal, Message, MsgSnapshot


class Counter:
    """One node. A real one keeps `storage`, `total` and `applied` on disk."""

    def __init__(self, node_id: int, storage: MemStorage, total: int = 0, applied: int = 0) -> None:
        self.storage, self.total, self.applied = storage, total, applied
        self.node = RawNode(Config(id=node_id, applied=applied), storage)
        self.callbacks: dict[bytes, Callable[[int], None]] = {}
        self.reads: list[ReadState] = []

    def add(self, number: int, callback: Callable[[int], None]) -> None:
        """Propose an addition; `callback` gets the total when this node applies it."""
        request_id = uuid.uuid4().bytes
        self.node.propose(request_id, b"%d" % number)
        self.callbacks[request_id] = callback

    def handle_ready(self, send: Callable[[list[Message]], None]) -> None:
        """Carry out one Ready."""
        ready = self.node.ready()
        send(ready.messages)
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
            self.total = int(ready.snapshot.data)
            self.applied = ready.snapshot.metadata.index
            self.take_snapshot()
        self.storage.append(ready.entries)
        if ready.hard_state is not None:
            self.storage.set_hardstate(ready.hard_state)
        send(ready.persisted_messages)
        for entry in ready.committed_entries:
            self.apply(entry)
        self.reads += ready.read_states
        self.node.advance(ready)

    def apply(self, entry: Entry) -> None:
        """Apply one committed entry."""
        if entry.entry_type != EntryNormal:
            self.storage.set_conf_state(self.node.apply_conf_entry(entry))
        elif entry.data:  # A new leader's first entry is empty.
            self.total += int(entry.data)
            if entry.context in self.callbacks:
                self.callbacks.pop(entry.context)(self.total)
        self.applied = entry.index
        # A real node takes a snapshot after membership entries, and otherwise rarely.
        self.take_snapshot()

    def take_snapshot(self) -> None:
        """Keep the state for followers whose entries are gone."""
        members = self.storage.initial_state().conf_state
        self.storage.create_snapshot(self.applied, members, b"%d" % self.total)


class Cluster:
    """The clock and the network of several nodes."""

    def __init__(self, voters: list[int]) -> None:
        stores = {i: MemStorage.new_with_conf_state((voters, [])) for i in voters}
        self.counters = {i: Counter(i, storage) for i, storage in stores.items()}

    def run(self, ticks: int) -> None:
        """Let time pass; messages arrive at once."""
        for _ in range(ticks):
            for counter in self.counters.values():
                counter.node.tick()
            while busy := [c for c in self.counters.values() if c.node.has_ready()]:
                busy[0].handle_ready(self.send)

    def send(self, messages: list[Message]) -> None:
        """Deliver messages; those to nodes that do not run are lost."""
        for message in messages:
            if receiver := self.counters.get(message.to):
                with contextlib.suppress(StepPeerNotFound):  # From a removed node.
                    receiver.node.step(message)
            if message.msg_type == MsgSnapshot:
                status = SnapshotStatus.Finish if receiver else SnapshotStatus.Failure
                self.counters[message.from_].node.report_snapshot(message.to, status)

    def leader(self) -> RawNode[MemStorage]:
        """Run until there is a leader, and return its node."""
        while True:
            self.run(ticks=1)
            for counter in self.counters.values():
                if counter.node.raft.state is StateRole.Leader:
                    return counter.node

    def totals(self) -> dict[int, int]:
        """Return the total of each node that runs."""
        return {i: counter.total for i, counter in sorted(self.counters.items())}


if __name__ == "__main__":
    cluster = Cluster([1, 2, 3])
    cluster.leader()
    cluster.counters[1].add(40, lambda total: print("node 1 answers", total))
    cluster.run(ticks=1)
    cluster.counters[2].add(2, lambda total: print("node 2 answers", total))
    cluster.run(ticks=1)
    print(cluster.totals())
