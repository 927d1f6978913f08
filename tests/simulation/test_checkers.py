"""Checks of the simulator that no planted bug of `tests.mutation.planted` triggers first."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from raft.eraftpb import Entry, Message, MsgAppend
from tests.harness.checkers import Violation
from tests.harness.cluster import Op, World
from tests.simulation.engine.node import SimNode
from tests.simulation.engine.swarm import Settings


def a_cluster() -> World:
    """Return three nodes with node 1 as leader, which have applied the same entries."""
    world = World(Settings(voters=3), random.Random(0))
    while not world.nodes[1].raft.is_leader():
        world.tick(1)
        deliver_all(world)
    world.operate(1, "ping")
    deliver_all(world)
    assert world.checker.committed == world.nodes[3].applied
    return world


def deliver_all(world: World) -> None:
    while world.outbox:
        _, m = world.outbox.pop(0)
        world.deliver(m)


def propose(world: World) -> None:
    """Append an entry to the log of the leader without sending it."""
    data = world.encode_op("put", b"k", b"v", b"")
    world.invoke(Op(b"c0-1", "put", b"k", b"v", b"", 0, data), 1)
    world.outbox.clear()


def a_leader_replaces(world: World, node: SimNode) -> None:
    last = world.checker.views[1].last
    world.checker.persisted(node, [Entry(index=last, term=node.raft.term, data=b"x")], None)


def something_is_raised(world: World, node: SimNode) -> None:
    def fail(_: SimNode) -> None:
        raise RuntimeError("not documented")

    world.perform(1, fail)


def a_message_above_its_size(world: World, node: SimNode) -> None:
    node.raft.config.max_size_per_msg = 100
    entries = [Entry(index=index, term=node.raft.term, data=b"x" * 60) for index in (8, 9)]
    m = Message(msg_type=MsgAppend, to=2, from_=1, term=node.raft.term, entries=entries)
    world.checker.sent(node, m)


def more_uncommitted_than_allowed(world: World, node: SimNode) -> None:
    for _ in range(2):
        propose(world)
    node.raft.uncommitted.limit = 1
    world.checker.observe(node)


def a_window_above_its_cap(world: World, node: SimNode) -> None:
    window = node.raft.prs.progress[2].ins
    for index in (8, 9):
        window.add(index)
    window.cap = 1
    world.checker.observe(node)


@pytest.mark.parametrize(
    ("check", "violate"),
    [
        ("I2", a_leader_replaces),
        ("I14", something_is_raised),
        ("I14", a_message_above_its_size),
        ("I14", more_uncommitted_than_allowed),
        ("I14", a_window_above_its_cap),
    ],
    ids=lambda one: one if isinstance(one, str) else one.__name__,
)
def test_a_violation_is_reported(check: str, violate: Callable[[World, SimNode], None]) -> None:
    world = a_cluster()
    with pytest.raises(Violation) as raised:
        violate(world, world.nodes[1])
    assert raised.value.check == check
