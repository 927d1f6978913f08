"""The agreement on a timeline, under random delays, and beside data of an earlier restore."""

import random

import pytest

from raftd.snapshot.agreement import ClockOutOfRange, Report, new_timeline, step
from raftd.storage.timeline import TimelineState

PENDING = TimelineState("00")


class Restored:
    """Nodes that read each other's state, and keep what they read for any time."""

    def __init__(self, voters, rng):
        self.voters, self.rng, self.now_ms = voters, rng, 1000
        self.nodes, self.seen = {}, {}
        self.restore(range(1, voters + 1))

    def restore(self, ids):
        self.now_ms += 1000
        for node_id in ids:
            self.nodes[node_id] = Report(PENDING, self.now_ms + node_id)
        self.seen = {node_id: {} for node_id in self.nodes}
        self.now_ms += 1000

    def propose(self, founders):
        return new_timeline(self.rng.randbytes(16).hex(), 5, 1, self.now_ms, founders)

    def run(self, ids, steps, loss=0.0):
        for _ in range(steps):
            node_id, peer = self.rng.sample(ids, 2)
            own, seen = self.nodes[node_id], self.seen[node_id]
            seen[peer] = self.nodes[peer]
            if self.rng.random() < loss:
                del seen[peer]
            if not own.state.begun:
                insist = self.rng.random() < 0.1
                reports = {**seen, node_id: own}
                state = step(node_id, reports, self.voters, self.propose, insist=insist)
                self.nodes[node_id] = Report(TimelineState.decode(state.encode()), own.made_ms)

    def timelines(self, ids):
        states = [self.nodes[node_id].state for node_id in ids]
        return {state.timeline if state.begun else None for state in states}


@pytest.mark.sample(1)
@pytest.mark.parametrize("voters", [2, 3, 5])
def test_all_begin_the_same_timeline(voters):
    for seed in range(40):
        rng = random.Random(seed)
        nodes, ids = Restored(voters, rng), list(range(1, voters + 1))
        for _ in range(6):
            nodes.run(rng.sample(ids, rng.randint(2, voters)), rng.randrange(25), loss=0.3)
        nodes.run(ids, 2000)
        (timeline,) = nodes.timelines(ids)
        assert timeline is not None, seed


def test_a_minority_begins_none():
    nodes = Restored(5, random.Random(1))
    nodes.run([1, 2], 500)
    assert nodes.timelines([1, 2]) == {None}


def test_a_node_that_was_not_restored_again_cannot_revive_its_timeline():
    for seed in range(200):
        rng = random.Random(seed)
        nodes = Restored(3, rng)
        nodes.run(rng.choice([[1, 2], [1, 3], [2, 3], [1, 2, 3]]), rng.randrange(40))
        earlier = {report.state.timeline for report in nodes.nodes.values()} - {None}
        again = rng.sample([1, 2, 3], 2)
        nodes.restore(again)
        (left_over,) = {1, 2, 3} - {*again}
        nodes.run([again[0], left_over], rng.randrange(60))
        nodes.run([1, 2, 3], 600)
        begun = nodes.timelines(again)
        assert not begun & earlier, seed
        assert len(begun - {None}) == 1, seed


def test_no_timeline_begins_near_the_largest_exact_number():
    with pytest.raises(ClockOutOfRange):
        new_timeline("00" * 16, 5, 1, 2**53 // 1000, {1: Report(PENDING, 0)})


@pytest.mark.parametrize("data", [b"", b"[]", b'{"timeline": 1}', b'{"timeline": null}'])
def test_a_malformed_state_is_a_value_error(data):
    with pytest.raises(ValueError, match="cannot be read"):
        TimelineState.decode(data)
