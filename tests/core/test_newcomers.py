"""Random histories of clusters whose first configuration is in no entry, with empty newcomers.

A seed draws the program (batch sizes, snapshots, what a restart finds), then membership changes of
every kind, lost messages, compactions and crashes. `Cluster(seed).run()` repeats one.
"""

import contextlib
import random

import pytest

from raft import (
    ConfChangeError,
    Config,
    MemStorage,
    MessageRefused,
    ProposalDropped,
    RawNode,
    SnapshotStatus,
    eraftpb as pb,
)
from raft.errors import ConfigInvalid, Exists, SnapshotTemporarilyUnavailable, StepPeerNotFound

IDS = range(1, 6)
ELECTION_TICKS = 5
REFUSED = (ConfChangeError, ConfigInvalid, Exists, ProposalDropped)


def members_after(members, entry):
    """The model: (voters, learners) of one configuration, or of the old and the new one."""
    if not entry.entry_type:
        return members
    if entry.entry_type == pb.EntryConfChange:
        change = pb.ConfChange.FromString(entry.data)
        if change.change_type == pb.BeginMembershipChange:
            return [*members, ({*change.configuration.voters}, {*change.configuration.learners})]
        if change.change_type == pb.RollbackMembershipChange:
            return members[:1]
        singles = [] if change.change_type == pb.FinalizeMembershipChange else [change]
        joint = False
    else:
        change = pb.ConfChangeV2.FromString(entry.data)
        singles, joint = change.changes, len(change.changes) > 1 or change.transition != pb.Auto
    if not singles:
        return members[-1:]
    voters, learners = map(set, members[0])
    for single in singles:
        voters.discard(single.node_id)
        learners.discard(single.node_id)
        if single.change_type != pb.RemoveNode:
            (voters if single.change_type == pb.AddNode else learners).add(single.node_id)
    return [*members, (voters, learners)] if joint else [(voters, learners)]


def lacks_previous(entry):
    """Return whether `entry` is a Begin as 0.3.0 writes it."""
    if entry.entry_type != pb.EntryConfChange:
        return False
    change = pb.ConfChange.FromString(entry.data)
    return change.change_type == pb.BeginMembershipChange and not change.HasField("previous")


def members_of(raft):
    halves = raft.prs.configuration, raft.prs.next_configuration
    return [({*half.voters}, {*half.learners}) for half in halves if half is not None]


class Disk(MemStorage):
    """A log, and the index and configuration of a state machine and of its last checkpoint."""

    def __init__(self, voters, has_snapshots):
        super().__init__()
        self.has_snapshots = has_snapshots
        self.set_conf_state(pb.ConfState(voters=voters))
        self.state = self.checkpoint = 0, pb.ConfState(voters=voters)

    def snapshot(self, request_index=0, to=0):
        index, conf_state = self.state
        if not self.has_snapshots or index < request_index:
            raise SnapshotTemporarilyUnavailable
        metadata = pb.SnapshotMetadata(index=index, term=self.term(index), conf_state=conf_state)
        return pb.Snapshot(metadata=metadata)


class Cluster:
    def __init__(self, seed):
        rng = self.rng = random.Random(seed)
        first = list(IDS[: rng.randint(1, 3)])
        self.has_snapshots = rng.random() < 0.8
        self.settings = {
            "max_size_per_msg": rng.choice([0, 60, 1 << 20]),
            "max_committed_size_per_ready": rng.choice([1, 60, 1 << 20]),
            "max_inflight_msgs": rng.choice([1, 256]),
            "batch_append": rng.random() < 0.5,
            "pre_vote": rng.random() < 0.7,
            "check_quorum": rng.random() < 0.7,
        }
        self.earlier_release = rng.choice([0, 0, 0.5, 1])  # The share of starts as 0.3.0.
        self.crash_rate = rng.choice([0, 0.01, 0.05])
        self.loss = rng.choice([0, 0.05, 0.2])
        self.disks = {
            i: Disk(first if i in first or rng.random() < 0.1 else [], self.has_snapshots)
            for i in IDS
        }
        self.nodes, self.messages, self.cut_off = {}, [], set()
        self.leaders, self.refused, self.untold = {}, set(), set()
        self.log, self.history = [None], [[({*first}, set())]]
        for node_id in IDS:
            self.start(node_id)

    # -- The program -------------------------------------------------------------------------

    def start(self, node_id):
        disk, rng = self.disks[node_id], self.rng
        if rng.random() < 0.3:  # A state machine in memory, which replays the log.
            disk.state = disk.checkpoint
            disk.set_conf_state(disk.state[1])
        if 0 < self.begin_before_unapplied_end(disk) < disk.first_index():
            self.untold.add(node_id)
        config = Config(
            id=node_id,
            applied=disk.state[0],
            election_tick=ELECTION_TICKS,
            heartbeat_tick=1,
            begin_names_previous=rng.random() >= self.earlier_release,
            **self.settings,
        )
        self.nodes[node_id] = RawNode(config, disk, rng=random.Random(rng.random()))

    def begin_before_unapplied_end(self, disk):
        """Return the index of a Begin of 0.3.0 whose end is stored and not applied; 0: none.

        raft(7) names two cases in which a newcomer then does not campaign: it restarts without that
        Begin, or never learns that the end is committed.
        """
        applied, conf_state = disk.state
        begin = next((e for e in reversed(self.log[1 : applied + 1]) if e.entry_type), None)
        if conf_state.voters or begin is None or not lacks_previous(begin):
            return 0
        stored = disk.entries(applied + 1, disk.last_index() + 1)
        return begin.index if any(entry.entry_type for entry in stored) else 0

    def carry_out(self, node_id, *, crashes=False):
        node, disk = self.nodes[node_id], self.disks[node_id]
        ready = node.ready()
        self.messages += ready.messages
        if ready.snapshot is not None:
            disk.apply_snapshot(ready.snapshot)
            metadata = ready.snapshot.metadata
            disk.state = disk.checkpoint = metadata.index, metadata.conf_state
        disk.append(ready.entries)
        if ready.hard_state is not None:
            disk.set_hardstate(ready.hard_state)
        self.messages += ready.persisted_messages
        if node.raft.is_leader():
            assert self.leaders.setdefault(node.raft.term, node_id) == node_id, "two leaders"
        for entry in ready.committed_entries:
            if crashes and self.rng.random() < 0.5:
                break
            self.note_committed(entry)
            conf_state = node.apply_conf_entry(entry) if entry.entry_type else disk.state[1]
            disk.state = entry.index, conf_state
            disk.set_conf_state(conf_state)
            if conf_state.voters and node.raft.prs.config_index <= entry.index:
                assert members_of(node.raft) == self.history[entry.index], "a wrong configuration"
        if crashes:
            self.start(node_id)
        else:
            node.advance(ready)

    def note_committed(self, entry):
        if entry.index == len(self.log):
            self.log.append(entry)
            self.history.append(members_after(self.history[-1], entry))
        assert self.log[entry.index] == entry, "committed entries differ"

    def deliver(self, message, *, lost=False):
        lost |= message.to not in self.nodes or bool({message.to, message.from_} & self.cut_off)
        try:
            if not lost:
                self.nodes[message.to].step(message)
        except MessageRefused as refusal:
            if "has no configuration" not in str(refusal):
                raise
            self.refused.add(message.to)
        except StepPeerNotFound:
            pass  # The answer of a node that has just been removed.
        if message.msg_type == pb.MsgSnapshot and message.from_ in self.nodes:
            status = SnapshotStatus.Failure if lost else SnapshotStatus.Finish
            self.nodes[message.from_].report_snapshot(message.to, status)

    def exchange(self, *, faults):
        """Let each node do one Ready, and deliver the messages; return whether there was any."""
        rng, busy = self.rng, [i for i, node in self.nodes.items() if node.has_ready()]
        for node_id in busy:
            self.carry_out(node_id, crashes=faults and rng.random() < self.crash_rate)
        messages, self.messages = self.messages, []
        for message in messages:
            if faults and rng.random() < self.loss:
                self.messages.append(message)  # It comes late, and perhaps twice.
                if rng.random() < 0.8:
                    continue
            self.deliver(message, lost=faults and rng.random() < self.loss)
        return bool(busy or messages)

    def tick(self):
        for node in self.nodes.values():
            node.tick()

    # -- The moves ---------------------------------------------------------------------------

    def change_members(self, leader):
        rng, prs = self.rng, leader.raft.prs
        ids = [i for i in IDS if i not in prs.removed]
        types = [pb.AddNode, pb.AddNode, pb.AddLearnerNode, pb.AddLearnerNode, pb.RemoveNode]
        some = rng.sample(ids, rng.randint(1, len(ids)))
        singles = [{"change_type": rng.choice(types), "node_id": i} for i in some]
        if prs.is_in_membership_change():
            rng.choice(
                [
                    leader.propose_rollback,
                    lambda: leader.propose_finalize(hand_over=rng.random() < 0.5),
                    lambda: leader.propose_conf_change(b"", pb.ConfChangeV2()),
                ]
            )()
        elif (way := rng.randrange(3)) == 0:
            leader.propose_conf_change(b"", pb.ConfChange(**singles[0]))
        elif way == 1:
            transition = rng.choice([pb.Auto, pb.Implicit, pb.Explicit])
            leader.propose_conf_change(b"", pb.ConfChangeV2(changes=singles, transition=transition))
        else:
            learners = [i for i in ids if i not in some and rng.random() < 0.6]
            promote = [i for i in learners if rng.random() < 0.3]
            leader.propose_membership_change((some, learners), rng.random() < 0.5, promote=promote)

    def compact(self, node_id):
        disk = self.disks[node_id]
        if self.has_snapshots:
            disk.checkpoint = disk.state
            disk.compact(disk.state[0] + 1)

    def move(self):
        rng = self.rng
        node_id, draw = rng.choice(IDS), rng.random()
        leaders = [node for node in self.nodes.values() if node.raft.is_leader()]
        if draw < 0.4 and leaders:
            with contextlib.suppress(*REFUSED):
                if draw < 0.3:
                    self.change_members(rng.choice(leaders))
                else:
                    rng.choice(leaders).propose(b"", b"%d" % rng.getrandbits(32))
        elif draw < 0.7:
            self.tick()
        elif draw < 0.8:
            self.compact(node_id)
        elif draw < 0.87:
            self.start(node_id)
        elif draw < 0.92:
            self.cut_off = set(rng.sample(IDS, rng.randrange(3)))
        for _ in range(rng.randrange(4)):
            self.exchange(faults=True)

    # -- The properties of a calm cluster ----------------------------------------------------

    def settles(self):
        """Run without faults; return whether all running members come to follow one leader."""
        for _ in range(60 * ELECTION_TICKS):
            self.tick()
            assert not all(self.exchange(faults=False) for _ in range(1000)), "endless messages"
            members = {i for half in self.history[-1] for ids in half for i in ids}
            rafts = [self.nodes[i].raft for i in members & self.nodes.keys()]
            last = len(self.log) - 1
            if all(raft.raft_log.applied == last for raft in rafts) and any(
                raft.is_leader()
                and (raft.raft_log.last_index(), raft.term) == (last, self.log[last].term)
                for raft in rafts
            ):
                return True
        return False

    def run(self):
        self.nodes[1].campaign()
        for _ in range(self.rng.choice([20, 50, 120])):
            self.move()
        if self.rng.random() < 0.5:  # The calm may begin with a power cut.
            self.messages.clear()
            for node_id in IDS:
                self.start(node_id)
        self.cut_off.clear()
        settled = self.settles()
        halves = [sorted(voters) for voters, _ in self.history[-1]]
        for node_id in halves[-1]:
            disk = self.disks[node_id]
            is_untold = node_id in self.untold and not disk.state[1].voters
            if is_untold or (not settled and self.begin_before_unapplied_end(disk)):
                return
        if not settled:
            assert self.refused, "no leader, or a member lags, and no node says why"
            assert not self.has_snapshots, "a node refuses entries although there are snapshots"
            return
        for node_id in halves[0] if len(halves) == 1 else ():
            assert members_of(self.nodes[node_id].raft) == self.history[-1], "an untold voter"
        self.nodes.clear()
        for voters in halves:
            for node_id in self.rng.sample(voters, len(voters) // 2 + 1):
                self.start(node_id)
        assert self.settles(), "a majority elects no leader"


@pytest.mark.parametrize("seed", range(20))
def test_a_random_history(seed):
    Cluster(seed).run()


@pytest.mark.long
@pytest.mark.parametrize("first", range(0, 5000, 100))
def test_many_random_histories(first):
    for seed in range(first, first + 100):
        print("seed", seed)
        Cluster(seed).run()
