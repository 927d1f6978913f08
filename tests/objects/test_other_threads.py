"""The program's other threads may run at any point of a start, a call, a read or a snapshot."""

import enum
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest

import raftd

pytestmark = pytest.mark.usefixtures("declared")


@contextmanager
def _switching(action, may_switch=lambda: True):
    """Run an action in another thread, before lines of raftd and of ``copy``."""

    def trace(frame, event, _):
        if not frame.f_globals.get("__name__", "").startswith(("raftd.objects.", "copy")):
            return None
        if event == "line" and may_switch():
            pool.submit(action).result()
        return trace

    with ThreadPoolExecutor(1) as pool:
        former = sys.gettrace()
        sys.settrace(trace)
        try:
            yield
        finally:
            sys.settrace(former)


def _at_random(share, seed=0):
    numbers = random.Random(seed)
    return lambda: numbers.random() < share


def _record(node):
    while command := node.machine._raftd_next_command([node.machine.features()]):
        node.apply(command)


# --- declarations -------------------------------------------------------------------------------


def test_recorded_classes_are_declared_during_a_start(member, declared):
    kinds = [raftd.storable(enum.Enum(f"Kind{number}", "A")) for number in range(100)]
    _record(node := member(raftd.ReplicatedCounter, 4))
    declared.clear()
    with _switching(lambda: kinds and raftd.storable(kinds.pop()), _at_random(0.005)):
        assert node.restarted().call("add", 2) == 2


@pytest.mark.parametrize("event", ["snapshot", "schema", "call"])
def test_a_running_node_leaves_the_factories_of_a_later_class_alone(member, event):
    """One might wait for the import of its module, which is waiting for a call."""
    raftd.storable(enum.Enum("Kind", "A"))
    node, runs = member(raftd.ReplicatedCounter, 4), []
    features = node.machine.features()
    command = node.machine._raftd_next_command([features])
    if event != "schema":
        node.apply(command)

    @raftd.storable
    @dataclass
    class Plugin:
        tags: list = field(default_factory=lambda: runs.append(1))

    if event == "snapshot":
        node.install(node.checkpoint())
    elif event == "schema":
        node.apply(command)
    else:
        node.machine.state.unstored.add("value")
        node.machine.state.sends_initial_values = True
        assert not node.machine.lacks(node.command("add", 1), features)
        assert node.machine.lacks(node.command("gone.add", 1), features)
    assert not runs
