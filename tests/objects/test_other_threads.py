"""The program's other threads may run at any point of a start, a call, a read or a snapshot."""

import enum
import gc
import random
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property

import pydantic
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


# --- values -------------------------------------------------------------------------------------


class Helper:
    def __init__(self):
        self.host, self.port = "a", 1

    @cached_property
    def url(self):
        return f"{self.host}:{self.port}"


@dataclass
class Settings(Helper):
    host: str = "a"
    port: int = 1


class Model(pydantic.BaseModel, Helper):
    host: str = "a"
    port: int = 1


VALUES = {
    "object": Helper,
    "dataclass": Settings,
    "model": Model,
    "dict": lambda: {"a": 1, "b": 2},
    "defaultdict": lambda: defaultdict(int, a=1, b=2),
    "OrderedDict": lambda: OrderedDict(a=1, b=2),
    "Counter": lambda: Counter("ab"),
    "set": lambda: set("ab"),
    "deque": lambda: deque("ab"),
}


def _change(value):
    """Add or remove an item, or the value of a cached property."""
    if isinstance(value, deque):
        value.rotate()
    elif isinstance(value, set):
        value ^= {"url"}
    elif not (items := value if isinstance(value, dict) else vars(value)).pop("url", None):
        items["url"] = 1


def _holder(value):
    class Holder(raftd.Replicated):
        def __init__(self):
            self._value = value

        @raftd.replicated
        def use(self, *_):
            return bool(self._value)

        @raftd.readonly
        def get(self):
            return self._value

    return Holder


@pytest.mark.parametrize("use", ["start", "call", "read"])
@pytest.mark.parametrize("kind", VALUES)
def test_a_private_value_changes_while_it_is_copied(member, kind, use):
    value = VALUES[kind]()
    arguments = [value] * (type(value) in map(raftd.storable, (Settings, Model)))

    class Root(raftd.Replicated):
        def __init__(self):
            self.part = _holder(value)()

    node = member(Root, 4)
    run = {
        "start": node.restarted,
        "call": lambda: node.call("part.use", *arguments),
        "read": node.root.part.get,
    }[use]
    with _switching(lambda: _change(value), _at_random(0.1)):
        assert all(run() for _ in range(2 if use == "start" else 8))


@pytest.mark.parametrize("kind", ["defaultdict", "OrderedDict"])
def test_a_large_value_changes_at_each_garbage_collection(member, kind):
    """On Python 3.11 a finalizer lets other threads run even inside ``list(d.items())``."""
    value = VALUES[kind]()
    value.update(dict.fromkeys(range(5000)))
    node = member(_holder(value), 4)
    gc.callbacks.append(callback := lambda phase, _: phase == "start" and _change(value))
    try:
        assert node.call("use")
    finally:
        gc.callbacks.remove(callback)
