"""A program that knows only the crate's documentation, and a cluster of such programs."""

from __future__ import annotations

import random
from collections.abc import Iterator

import raft
from raft import Config, RawNode, StateRole
from raft.eraftpb import ConfChange, ConfChangeType, EntryType, Message, MessageType
from raft.storage import MemStorage


class Program:
    """One node. Its storage, `log` and `last_apply_index` survive a crash."""

    def __init__(self, cluster: Cluster, node_id: int, storage: MemStorage) -> None:
        self.cluster, self.id, self.storage = cluster, node_id, storage
        self.log: list[bytes] = []
        self.last_apply_index = 0
        self.restart()

    def restart(self) -> None:
        config = self.cluster.config(self.id)
        config.applied = self.last_apply_index
        self.node = RawNode.new(config, self.storage)
        self.node.raft.rng = self.cluster.rng
        self.node.raft.reset_randomized_election_timeout()
        self.running: Iterator[int] | None = None

    def next_step(self) -> int | None:
        """Do one step of the present Ready and return its number; None: nothing is ready."""
        self.running = self.running or self.on_ready()
        step = next(self.running, None)
        if step in (None, 6):
            self.running = None
        return step

    def on_ready(self) -> Iterator[int]:
        """Carry out one Ready as the documentation does; yield after each step."""
        node = self.node
        if not node.has_ready():
            return
        ready = node.ready()
        is_leader = node.raft.leader_id == node.raft.id
        if is_leader:
            self.send(ready.messages)
        yield 0

        if not raft.is_empty_snap(ready.snapshot):
            node.mut_store().wl().apply_snapshot(ready.snapshot)
            self.log = ready.snapshot.data.split()
            self.last_apply_index = ready.snapshot.metadata.index
        yield 1

        if ready.entries:
            node.mut_store().wl().append(ready.entries)
        yield 2

        if (hs := ready.hs) is not None:
            node.mut_store().wl().set_hardstate(hs)
        yield 3

        if not is_leader:
            self.send(ready.messages)
        yield 4

        for entry in ready.committed_entries:
            self.last_apply_index = entry.index
            assert self.cluster.committed.setdefault(entry.index, entry) == entry
            if not entry.data:
                continue
            match entry.get_entry_type():
                case EntryType.EntryNormal:
                    self.log.append(entry.data)
                case EntryType.EntryConfChange:
                    self.handle_conf_change(entry)
        if ready.committed_entries:
            self.save_snapshot()
        yield 5

        node.advance(ready)
        yield 6

    def handle_conf_change(self, entry) -> None:
        conf_change = ConfChange()
        conf_change.MergeFromString(entry.data)
        match conf_change.change_type:
            case ConfChangeType.BeginMembershipChange:
                self.node.raft.begin_membership_change(conf_change)
            case ConfChangeType.FinalizeMembershipChange:
                self.node.raft.finalize_membership_change(conf_change)
            case ConfChangeType.AddNode:
                self.node.raft.add_node(conf_change.node_id)
            case ConfChangeType.AddLearnerNode:
                self.node.raft.add_learner(conf_change.node_id)
            case ConfChangeType.RemoveNode:
                self.node.raft.remove_node(conf_change.node_id)
        self.storage.wl().set_conf_state(self.node.raft.prs.to_conf_state(), None)

    def save_snapshot(self) -> None:
        members = self.storage.initial_state().conf_state
        self.storage.create_snapshot(self.last_apply_index, members, b" ".join(self.log))

    def send(self, messages: list[Message]) -> None:
        while messages:
            message = messages.pop(0)
            self.check_promise(message)
            self.cluster.network.append(Message.FromString(message.SerializeToString()))

    def check_promise(self, m: Message) -> None:
        """A vote or an acknowledgement must be stored when it leaves."""
        stored = self.storage.hard_state()
        if m.msg_type == MessageType.MsgRequestVote:
            assert (stored.term, stored.vote) == (m.term, self.id) or stored.term > m.term
        elif m.msg_type == MessageType.MsgRequestVoteResponse and not m.reject:
            assert (stored.term, stored.vote) == (m.term, m.to) or stored.term > m.term
        elif m.msg_type == MessageType.MsgAppendResponse and not m.reject:
            assert stored.term >= m.term
            assert self.storage.last_index() >= m.index or stored.term > m.term


class Cluster:
    """Programs on a network that a test controls; `spare` nodes start empty."""

    def __init__(self, voters, spare=(), *, config=Config.new, seed=0) -> None:
        self.config, self.rng = config, random.Random(seed)
        self.network: list[Message] = []
        self.committed = {}
        self.leaders: dict[int, int] = {}
        self.cut_off: set[int] = set()
        storages = {i: MemStorage.new_with_conf_state((voters, [])) for i in voters}
        storages |= {i: MemStorage.new() for i in spare}
        self.programs = {i: Program(self, i, storage) for i, storage in storages.items()}

    def __getitem__(self, node_id: int) -> Program:
        return self.programs[node_id]

    def deliver(self, m: Message) -> None:
        lost = bool(self.cut_off & {m.from_, m.to})
        if not lost:
            node = self[m.to].node
            try:
                node.step(m)
            except raft.StepPeerNotFound, raft.ProposalDropped:
                return
            if node.raft.state is StateRole.Leader:
                assert self.leaders.setdefault(node.raft.term, m.to) == m.to, "two leaders"
        if m.msg_type == MessageType.MsgSnapshot:
            self[m.from_].node.report_snapshot(m.to, raft.SnapshotStatus.Failure)

    def settle(self) -> None:
        """Run until nothing is ready and no message is in flight."""
        while True:
            for program in self.programs.values():
                while program.next_step() is not None:
                    pass
            if not self.network:
                return
            messages, self.network = self.network, []
            for m in messages:
                self.deliver(m)

    def tick(self, ticks: int) -> None:
        for _ in range(ticks):
            self.settle()
            for program in self.programs.values():
                program.node.tick()
        self.settle()

    def leader(self) -> Program | None:
        leaders = [p for p in self.programs.values() if p.node.raft.state is StateRole.Leader]
        return max(leaders, key=lambda program: program.node.raft.term, default=None)
