"""A cluster whose stores begin with voters and an empty log takes in a node."""

import random
from functools import partial

import pytest

from raft import Config, MemStorage, MessageRefused, Raft, RawNode, SnapshotStatus
from raft.eraftpb import (
    AddLearnerNode,
    AddNode,
    ConfChange,
    ConfChangeSingle,
    ConfChangeV2,
    ConfState,
    Entry,
    EntryConfChange,
    Explicit,
    FinalizeMembershipChange,
    HardState,
    MsgSnapshot,
    Snapshot,
)
from raft.errors import SnapshotTemporarilyUnavailable, StepPeerNotFound

FIRST = [1, 2, 3]


class WithoutSnapshots(MemStorage):
    def snapshot(self, request_index=0, to=0):
        raise SnapshotTemporarilyUnavailable


class WithEmptySnapshots(MemStorage):
    def snapshot(self, request_index=0, to=0):
        return Snapshot()


class WithOneSnapshot(MemStorage):
    def snapshot(self, request_index=0, to=0):
        return self.create_snapshot(1, ConfState(voters=FIRST), b"")


def with_voters(kind=MemStorage, voters=FIRST):
    store = kind()
    store.set_conf_state(ConfState(voters=voters))
    return store


def change(change_type, node_id):
    return ConfChange(change_type=change_type, node_id=node_id)


class Program:
    """Nodes whose state is the concatenation of their commands."""

    def __init__(self, stores, *, snapshots=True):
        self.nodes, self.states, self.refusals, self.snapshots = {}, {}, [], snapshots
        for node_id, store in stores.items():
            self.start(node_id, store)
        self.run(1)
        self.leader = self.nodes[1]
        self.leader.campaign()
        self.run(1)
        self.leader.propose(b"", b"a")
        self.run(1)

    def start(self, node_id, store, applied=0):
        config = Config(id=node_id, applied=applied)
        self.nodes[node_id] = RawNode(config, store, rng=random.Random(node_id))
        self.states.setdefault(node_id, b"")

    def run(self, ticks):
        for _ in range(ticks):
            for node in self.nodes.values():
                node.tick()
            for _ in range(1000):
                if not (busy := [node for node in self.nodes.values() if node.has_ready()]):
                    break
                self._carry_out(busy[0])
            else:
                pytest.fail("the messages never end")

    def _carry_out(self, node):
        ready, store, node_id = node.ready(), node.store, node.raft.id
        if ready.snapshot is not None:
            store.apply_snapshot(ready.snapshot)
            self.states[node_id] = ready.snapshot.data
        store.append(ready.entries)
        if ready.hard_state is not None:
            store.set_hardstate(ready.hard_state)
        for entry in ready.committed_entries:
            if not entry.entry_type:
                self.states[node_id] += entry.data
                continue
            store.set_conf_state(conf_state := node.apply_conf_entry(entry))
            if self.snapshots:
                store.create_snapshot(entry.index, conf_state, self.states[node_id])
        messages = ready.messages + ready.persisted_messages
        node.advance(ready)
        for message in messages:
            try:
                if message.to in self.nodes:
                    self.nodes[message.to].step(message)
            except MessageRefused as refusal:
                self.refusals.append(str(refusal))
            except StepPeerNotFound:
                pass  # The answer of a node that has just been removed.
            if message.msg_type == MsgSnapshot:
                node.report_snapshot(message.to, SnapshotStatus.Finish)

    def change(self, *changes):
        for each in changes:
            if isinstance(each, tuple):
                self.leader.propose_membership_change(each)
            else:
                self.leader.propose_conf_change(b"", each)
            self.run(3)
        self.leader.propose(b"", b"b")
        self.run(3)

    def voters(self, node_id):
        return sorted(self.nodes[node_id].raft.prs.voter_ids())


WAYS = {
    "voter": [change(AddNode, 4)],
    "promoted": [change(AddLearnerNode, 4), change(AddNode, 4)],
    "v2": [ConfChangeV2(changes=[ConfChangeSingle(change_type=AddNode, node_id=4)])],
    "joint": [([1, 2, 3, 4], [])],
    "joint twice": [([1, 2, 3], [4]), ([1, 2, 3, 4], [])],
}
every_way = pytest.mark.parametrize("changes", WAYS.values(), ids=WAYS)


@every_way
def test_an_empty_newcomer_learns_the_configuration_from_a_snapshot(changes):
    program = Program({**{i: with_voters() for i in FIRST}, 4: MemStorage()})
    program.change(*changes)
    assert (program.voters(4), program.states[4], program.refusals) == ([1, 2, 3, 4], b"ab", [])
    newcomer = program.nodes[4]
    program.nodes.clear()
    program.start(4, newcomer.store, newcomer.raft.raft_log.applied)
    program.run(100)
    assert not program.nodes[4].raft.is_leader()


def test_a_single_voter_goes_on_after_it_has_added_the_second():
    program = Program({1: with_voters(voters=[1]), 2: MemStorage()})
    program.change(change(AddNode, 2))
    assert (program.voters(2), program.states) == ([1, 2], {1: b"ab", 2: b"ab"})


@pytest.mark.parametrize(
    "kind", [MemStorage, WithoutSnapshots, WithEmptySnapshots, WithOneSnapshot]
)
def test_without_a_snapshot_the_newcomer_says_what_is_missing(kind):
    program = Program({**{i: with_voters(kind) for i in FIRST}, 4: MemStorage()}, snapshots=False)
    program.change(change(AddNode, 4))
    assert not program.refusals
    program.run(50)
    assert "provide a snapshot at index 3 or later" in program.refusals[0]
    assert (program.voters(4), program.states[1]) == ([], b"ab")


def test_a_late_snapshot_ends_the_refusals():
    program = Program({**{i: with_voters() for i in FIRST}, 4: MemStorage()}, snapshots=False)
    program.change(change(AddNode, 4))
    program.run(50)
    program.leader.store.create_snapshot(3, ConfState(voters=[1, 2, 3, 4]), b"a")
    program.run(3)
    assert (program.voters(4), program.states[4]) == ([1, 2, 3, 4], b"ab")


@every_way
def test_a_newcomer_with_the_first_configuration_needs_no_snapshot(changes):
    program = Program({i: with_voters(WithoutSnapshots) for i in (*FIRST, 4)})
    program.change(*changes)
    assert (program.voters(4), program.states[4]) == ([1, 2, 3, 4], b"ab")


def with_empty_newcomers(first, *newcomers):
    stores = {i: with_voters(WithoutSnapshots, first) for i in first}
    return Program({**stores, **{i: MemStorage() for i in newcomers}}, snapshots=False)


def test_an_empty_learner_needs_no_snapshot_and_derives_no_voters():
    program = with_empty_newcomers(FIRST, 4)
    program.change(change(AddLearnerNode, 4), change(AddNode, 5))
    assert (program.voters(4), program.states[4], program.refusals) == ([], b"ab", [])


@pytest.mark.parametrize(
    "changes",
    [
        WAYS["joint"],
        WAYS["joint twice"],
        [([1, 2, 3], [4]), change(AddNode, 4)],
        [([1, 2], []), change(AddNode, 5), ([1, 2, 5], []), change(AddNode, 4)],
    ],
)
def test_a_joint_change_tells_an_empty_newcomer_the_configuration(changes):
    program = with_empty_newcomers(FIRST, 4, 5)
    program.change(*changes)
    program.run(50)
    assert 4 in program.voters(4)
    assert (program.voters(4), program.states[4]) == (program.voters(1), b"ab")
    assert not program.refusals


@pytest.mark.parametrize("restarts", [False, True])
def test_newcomers_need_the_old_voters_until_the_change_is_finalized(restarts):
    program = with_empty_newcomers([1], 2, 3)
    program.leader.propose_membership_change(([2, 3], []), auto_finalize=False)
    program.run(3)
    program.leader.propose(b"", b"b")
    program.run(3)
    assert program.states[2] == b"ab"
    for i in (2, 3) if restarts else ():
        program.start(i, program.nodes[i].store, program.nodes[i].raft.raft_log.applied)
    del program.nodes[1]
    program.run(100)
    assert not any(node.raft.is_leader() for node in program.nodes.values())
    program.nodes[1] = program.leader
    program.run(100)
    next(node for node in program.nodes.values() if node.raft.is_leader()).propose_finalize()
    program.run(100)
    assert program.voters(2) == program.voters(3) == [2, 3]
    assert program.nodes[2].raft.leader_id in (2, 3)


def test_a_change_that_was_rolled_back_leaves_a_newcomer_the_old_configuration():
    program = with_empty_newcomers(FIRST, 4)
    program.leader.propose_membership_change(([1, 2, 4], []), auto_finalize=False)
    program.run(3)
    program.leader.propose_rollback()
    program.run(3)
    program.change(change(AddNode, 4))
    program.run(50)
    assert (program.voters(4), program.refusals) == ([1, 2, 3, 4], [])


def test_a_learner_that_an_earlier_release_has_stored_alone_is_no_configuration():
    store = with_log([None, change(AddLearnerNode, 4), change(AddNode, 4)])
    store.set_conf_state(ConfState(learners=[4], config_index=2))
    node = RawNode(Config(id=4, applied=2), store)
    ready = node.ready()
    node.apply_conf_entry(ready.committed_entries[0])
    node.advance(ready)
    node.campaign()
    assert not node.raft.is_leader()


def with_log(entries):
    store = WithoutSnapshots()
    store.append(
        [
            Entry(index=at, term=1, entry_type=EntryConfChange, data=each.SerializeToString())
            if each
            else Entry(index=at, term=1)
            for at, each in enumerate(entries, 1)
        ]
    )
    store.set_hardstate(HardState(term=1, commit=len(entries)))
    return store


def test_a_log_that_begins_with_the_first_members_is_enough():
    first = [change(AddNode, i) for i in FIRST]
    program = Program({**{i: with_log(first) for i in FIRST}, 4: MemStorage()})
    program.change(change(AddNode, 4))
    assert (program.voters(4), program.states[4]) == ([1, 2, 3, 4], b"ab")


BEGIN = ConfChange(change_type="BeginMembershipChange", configuration={"voters": [4]})


@pytest.mark.parametrize(
    ("stored", "apply"),
    [
        (change(AddNode, 4), lambda node: node.apply_conf_change(change(AddNode, 4))),
        (change(AddNode, 4), lambda node: node.raft.add_node(4)),
        (BEGIN, lambda node: node.raft.begin_membership_change(BEGIN, 2)),
    ],
)
def test_a_change_that_an_earlier_release_has_stored_makes_no_configuration(stored, apply):
    node = RawNode(Config(id=4), with_log([None, stored]))
    ready = node.ready()
    apply(node)
    node.advance(ready)
    node.campaign()
    assert (node.raft.prs.ids(), node.raft.is_leader()) == ((), False)


@pytest.fixture
def earlier_release(monkeypatch):
    """Let leaders write a Begin as 0.3.0 does, without the previous configuration."""
    prepare = Raft._prepare_change

    def without_previous(self, entry, index):
        prepare(self, entry, index)
        if entry.entry_type == EntryConfChange:
            written = ConfChange.FromString(entry.data)
            written.ClearField("previous")
            entry.data = written.SerializeToString()

    monkeypatch.setattr(Raft, "_prepare_change", without_previous)


@pytest.mark.usefixtures("earlier_release")
@pytest.mark.parametrize("changes", [WAYS["joint"], [([1, 2, 3], [4]), change(AddNode, 4)]])
def test_a_joint_change_of_an_earlier_release_needs_no_snapshot(changes):
    program = with_empty_newcomers(FIRST, 4)
    program.change(*changes)
    program.run(50)
    assert (program.voters(4), program.states[4], program.refusals) == ([1, 2, 3, 4], b"ab", [])
    assert program.nodes[4].raft.prs.config_index == program.leader.raft.prs.config_index


@pytest.mark.usefixtures("earlier_release")
def test_a_promotion_in_one_append_with_such_a_change_needs_no_snapshot(monkeypatch):
    monkeypatch.setitem(globals(), "Config", partial(Config, max_size_per_msg=1 << 20))
    program = Program({i: with_voters(WithoutSnapshots) for i in FIRST})
    program.change(([1, 2, 3], [4]), change(AddNode, 4))
    program.start(4, MemStorage())
    program.run(20)
    assert (program.voters(4), program.states[4], program.refusals) == ([1, 2, 3, 4], b"ab", [])


@pytest.mark.usefixtures("earlier_release")
def test_nodes_that_replay_the_log_of_an_earlier_release_find_their_configuration():
    program = with_empty_newcomers(FIRST, 4, 5)
    program.change(([1, 4, 5], []), ([4, 5], []))
    stores = {i: program.nodes[i].store for i in (4, 5)}
    program.nodes.clear()
    program.states.clear()
    for node_id, store in stores.items():
        store.set_conf_state(ConfState())  # This program stores only the log and the hard state.
        program.start(node_id, store)
    program.run(100)
    assert program.voters(4) == program.voters(5) == [4, 5]
    assert program.nodes[4].raft.leader_id in (4, 5)


@pytest.mark.usefixtures("earlier_release")
def test_the_target_of_an_earlier_release_counts_only_once_it_is_finalized():
    program = with_empty_newcomers([1], 2)
    program.leader.propose_membership_change(([2], []), auto_finalize=False)
    program.run(3)
    assert (program.voters(2), program.states[2]) == ([], b"a")
    program.leader.propose_rollback()
    program.run(100)
    assert program.voters(2) == []


@pytest.mark.usefixtures("earlier_release")
@pytest.mark.parametrize("restarts", [False, True])
def test_a_newcomer_that_has_compacted_the_begin_of_an_earlier_release_learns_it(restarts):
    program = Program({i: with_voters() for i in FIRST})
    program.start(4, store := MemStorage())
    program.leader.propose_membership_change(([1, 2, 3, 4], []), auto_finalize=False)
    program.run(3)
    program.change()
    applied = program.nodes[4].raft.raft_log.applied
    store.create_snapshot(applied, ConfState(), program.states[4])
    store.compact(applied)
    if restarts:
        program.start(4, store, applied)
    program.leader.propose_finalize()
    program.run(10)
    assert (program.voters(4), program.states[4], program.refusals) == ([1, 2, 3, 4], b"ab", [])


def test_a_finalize_that_tells_no_configuration_does_not_replace_the_snapshot(monkeypatch):
    monkeypatch.setitem(globals(), "Config", partial(Config, max_size_per_msg=1 << 20))
    program = Program({i: with_voters() for i in FIRST})
    learner = ConfChangeSingle(change_type=AddLearnerNode, node_id=4)
    program.change(ConfChangeV2(changes=[learner], transition=Explicit))
    program.change(ConfChange(change_type=FinalizeMembershipChange), change(AddNode, 4))
    program.start(4, MemStorage())
    program.run(20)
    assert program.voters(4) == [1, 2, 3, 4]


def compact(program, node_id):
    """Drop the applied entries of a node; return the last one's index."""
    node = program.nodes[node_id]
    applied = node.raft.raft_log.applied
    node.store.create_snapshot(applied, node.raft.prs.to_conf_state(), program.states[node_id])
    node.store.compact(applied)
    return applied


def with_a_learner_in_a_joint_change(voters):
    """Return a program whose node 2 has followed the log from index 1, which is compacted now."""
    program = Program({1: with_voters(voters=[1]), 2: MemStorage()})
    program.change(change(AddLearnerNode, 2))
    compact(program, 1)
    program.leader.propose_membership_change((voters, []), auto_finalize=False)
    program.run(3)
    program.change()
    return program


def test_a_learner_is_told_the_configuration_by_a_leader_that_has_compacted_its_log():
    program = with_a_learner_in_a_joint_change([2])
    program.leader.propose_finalize(hand_over=False)
    for node in program.nodes.values():
        program._carry_out(node)
    newcomer = program.nodes.pop(2)  # It misses the commit of the Finalize.
    program.run(1)
    assert program.voters(1) == [2]
    program.nodes[2] = newcomer
    program.run(200)
    assert newcomer.raft.is_leader()


@pytest.mark.usefixtures("earlier_release")
@pytest.mark.parametrize("end", [ConfChange(change_type=FinalizeMembershipChange), ConfChangeV2()])
def test_a_newcomer_that_the_finalize_needs_takes_a_snapshot_from_before_it(end):
    program = with_a_learner_in_a_joint_change([1, 2])
    program.start(2, program.nodes[2].store, compact(program, 2))
    program.leader.propose_conf_change(b"", end)
    program.run(5)
    compact(program, 1)
    program.run(5)
    program.change()
    assert (program.voters(2), program.states[2]) == ([1, 2], program.states[1])
    assert not program.leader.raft.is_in_membership_change()


@pytest.mark.usefixtures("earlier_release")
def test_the_begin_of_an_earlier_release_may_end_with_an_empty_v2_change():
    program = with_a_learner_in_a_joint_change([1, 2])
    program.change(ConfChangeV2())
    assert program.voters(2) == [1, 2]
