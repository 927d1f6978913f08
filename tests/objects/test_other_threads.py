"""The program's other threads may run at any point of a start, a call, a read or a snapshot."""

import enum
import gc
import random
import subprocess
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field, make_dataclass
from functools import cached_property
from threading import Event

import pydantic
import pytest

import raftd
from raftd.objects.format import classes
from raftd.objects.state.publish import empty_caches
from raftd.objects.state.runner import run_read
from raftd.objects.state.visits import Aids, Visit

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


def test_a_snapshot_takes_no_later_class_for_a_renamed_one(member, declared):
    raftd.storable(enum.Enum("Kind", "A"))
    _record(leader := member(raftd.ReplicatedCounter, 4))
    leader.call("add", 2)
    declared.clear()
    node = member(raftd.ReplicatedCounter, 4)
    raftd.storable(enum.Enum("Plugin", "A"))
    node.install(leader.checkpoint())
    assert node.root.value == 2
    with pytest.raises(raftd.CannotApply, match="if that is a rename"):
        member(raftd.ReplicatedCounter, 4).install(leader.checkpoint())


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


@pytest.mark.sample(5)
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


# --- setters ------------------------------------------------------------------------------------


class Dial(raftd.Replicated):
    def __init__(self):
        self._level, self._log = 0, []

    @raftd.replicated
    def seen(self):
        return [self._level, self._log]

    @raftd.readonly
    def look(self, change):
        change(self)

    run = property(fset=lambda self, change: change(self))


CHANGES = {
    "assign": lambda dial: setattr(dial, "_level", 1),
    "delete": lambda dial: vars(dial).pop("_level", None),
    "append": lambda dial: dial._log.append(1),
}


@pytest.mark.parametrize("change", CHANGES)
def test_no_call_sees_the_change_of_a_setter_that_it_interrupts(member, change):
    node = member(Dial, 4)
    lock, is_due = node.machine.state.trace_lock, _at_random(0.2)

    def call():
        assert node.call("seen") == [0, []]

    for _ in range(4):
        with _switching(call, lambda: not lock._is_owned() and is_due()):
            node.root.run = CHANGES[change]
        call()


@pytest.mark.parametrize("ways", ["read setter", "setter read", "setter setter"])
def test_no_call_sees_a_change_that_follows_the_end_of_another_use(member, ways):
    node, has_fetched, may_end = member(Dial, 4), Event(), Event()
    uses = {"read": node.root.look, "setter": lambda change: setattr(node.root, "run", change)}
    first, second = map(uses.get, ways.split())

    def append(dial):
        log = dial._log
        may_end.set()
        ended.result()
        log.append(1)

    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(first, lambda dial: (dial._log, has_fetched.set(), may_end.wait()))
        has_fetched.wait()
        second(append)
    assert node.call("seen") == [0, []]


def _in_thread(function, *args):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


def test_a_setter_and_a_running_read_change_other_parts_of_a_large_value(member):
    node, initial = member(Dial, 4), [0] * 600
    node.root._log = initial.copy()

    def append(dial):
        dial._log.append(1)
        _in_thread(setattr, dial, "run", lambda dial: dial._log.__setitem__(5, 1))
        assert node.machine.state.untraced["", "_log"] == (initial,)

    node.root.look(append)
    assert node.call("seen") == [0, initial]


def test_a_setter_uses_a_shared_part_that_a_running_read_has_changed(member):
    class Shared(Dial):
        def __init__(self):
            super().__init__()
            self._logs = [self._log]

    def append(dial):
        dial._logs[0].append(1)
        _in_thread(setattr, dial, "run", lambda dial: dial._logs[0].append(2))
        assert node.machine.state.untraced["", "_log"] == ([],)

    (node := member(Shared, 4)).root.look(append)


def test_a_setter_ends_between_two_uses_by_a_linearizable_read(member):
    node, has_fetched, may_end = member(Dial, 4), Event(), Event()

    def append(dial):
        len(dial._log), may_end.set(), ended.result()
        dial._log.append(1)

    with ThreadPoolExecutor(1) as pool:
        ended = pool.submit(
            setattr, node.root, "run", lambda dial: (dial._log, has_fetched.set(), may_end.wait())
        )
        has_fetched.wait()
        run_read(node.machine.state, "look", [append], {})
    assert node.call("seen") == [0, []]


def test_a_call_restores_an_attribute_while_a_setter_looks_for_it(member):
    node = member(Dial, 4)
    state = node.machine.state
    node.root.run = lambda dial: delattr(dial, "_log")
    with _switching(
        lambda: node.call("seen"), lambda: state.watches and not state.is_locked_here()
    ):
        node.root.run = lambda dial: getattr(dial, "_log", []).append(1)
    assert node.call("seen") == [0, []]


def test_a_call_resets_a_public_value_of_the_class_before_a_setter_ends(member):
    class Named(Dial):
        names = []

        @raftd.replicated
        def seen(self):
            return self.names

    node = member(Named, 4)
    node.root.run = lambda dial: (dial.names.append(1), _in_thread(node.call, "seen"))
    assert node.call("seen") == []


def test_a_read_uncovers_a_value_of_the_class_that_it_has_replaced(member):
    node = member(type("Dial", (Dial,), {"_level": 0, "_log": [], "__init__": lambda _: None}), 4)

    def change(dial):
        dial._log = None
        del dial._log
        dial._log.append(1)

    node.root.look(change)
    assert node.call("seen") == [0, []]


def test_a_call_does_not_hash_a_key_that_a_read_has_removed(member):
    node, key = member(Dial, 4), make_dataclass("Key", ["part"], unsafe_hash=True)(1)
    vars(node.root)[key] = 1
    node.root.look(lambda dial: vars(dial).pop(key))
    key.part = []
    assert node.call("seen") == [0, []]


def test_a_value_of_the_class_is_reset_after_a_call_has_listed_the_attributes(member):
    node = member(type("Dial", (Dial,), {"_level": 0, "_log": [], "__init__": lambda _: None}), 4)
    node.root.look(CHANGES["append"])

    class Interrupted(dict):
        def get(self, *args):
            _in_thread(empty_caches, node.machine.state)
            return super().get(*args)

    node.machine.state.deleted_names = Interrupted()
    assert node.call("seen") == [0, []]


@pytest.mark.parametrize("version", [2, 3, 4])
def test_a_method_does_not_wait_for_a_read_that_copies_a_value(member, version):
    """The copy may be waiting for a lock that the method holds."""

    class Counted(Dial):
        names = []

        @raftd.replicated
        def add(self, amount):
            self.total = amount + self._level + len(self._log + self.names)
            return self.total

    node = member(Counted, version)
    with ThreadPoolExecutor(1) as pool, node.machine.state.trace_lock:
        assert pool.submit(node.call, "add", 2).result(timeout=20) == 2


@pytest.mark.parametrize("fallback", [{"_level": 9, "_log": 9}, {"__getattr__": lambda *_: 9}])
def test_attributes_are_deleted_and_reset_while_a_call_lists_them(member, fallback):
    node, numbers = member(type("Dial", (Dial,), fallback), 4), random.Random(0)
    state = node.machine.state

    def change():
        for name in numbers.choices(["_level", "_log", None], k=2):
            if name is None:
                empty_caches(state)
            else:
                node.root.look(lambda dial, name=name: vars(dial).pop(name, None))

    class Interrupted(dict):
        def get(self, *args):
            if not state.is_locked_here():
                pool.submit(change).result()
            return super().get(*args)

    state.deleted_names = Interrupted()
    with ThreadPoolExecutor(1) as pool:
        for _ in range(100):
            change()
            assert node.call("seen") == [0, []]


@pytest.mark.parametrize("way", ["read", "setter"])
def test_a_value_is_changed_after_a_method_has_begun_to_copy_it(member, way):
    node = member(Dial, 4)
    due = [node.root.look if way == "read" else lambda change: setattr(node.root, "run", change)]

    class Pause:
        def __reduce__(self):
            if due:
                _in_thread(due.pop(), lambda dial: dial._log[1].append(1))
            return int, ()

    node.root._log = [Pause(), []]
    assert node.call("seen") == [0, [0, []]]


def test_a_read_is_undoing_its_additions_while_a_call_needs_the_former_value():
    """The order of an ``OrderedDict`` cannot be copied without the hashes of its keys."""
    due = []

    class Key:
        def __hash__(self):
            if due:
                del value[due.pop()]
            return 1

    value = OrderedDict.fromkeys(range(600))
    visit = Visit(value, Aids(), {})
    lent, key = visit.lend((), value), Key()
    lent["first"] = lent[key] = 1
    due.append(key)
    assert list(visit.former()) == list(range(600))


class StoredDial(Dial):
    @raftd.replicated
    def store(self):
        self._level, self._log, self.shown = 5, [5], 5

    @raftd.readonly
    def get(self):
        return [getattr(self, name, None) for name in ("_level", "_log", "shown")]


STORED_CHANGES = CHANGES | {"public": lambda dial: vars(dial).update(shown=1)}


@pytest.mark.parametrize("change", STORED_CHANGES)
def test_a_linearizable_read_interrupts_a_setter_of_a_stored_attribute(member, change):
    (node := member(StoredDial, 4)).call("store")
    state = node.machine.state

    def read():
        return run_read(state, "get", [], {})

    with _switching(read, lambda: not state.trace_lock._is_owned()):
        node.root.run = STORED_CHANGES[change]
    assert read() == [5, [5], 5]


def test_the_program_resets_a_cache_during_a_linearizable_read(member):
    node = member(Dial, 4)

    def fill(dial):
        vars(dial)["_log"].append(1)
        dial._level = 1

    for seed in range(60):
        node.root._level = 0
        node.root.look(CHANGES["append"])
        with _switching(lambda: setattr(node.root, "_log", []), _at_random(0.003, seed)):
            run_read(node.machine.state, "look", [fill], {})


# --- wrappers -----------------------------------------------------------------------------------


def test_a_class_counts_as_prepared_only_with_all_its_wrappers(member):
    """Another thread, or another node of this process, does not wait for them after that."""
    former = raftd.storable(make_dataclass("Job", [("size", int, 1), ("gone", int, 0)]))
    _record(node := member(raftd.ReplicatedDict, 4))
    node.call("set", "a", former(gone=1))
    job = raftd.storable(make_dataclass("Job", [("size", int, 2)]))
    holder = raftd.storable(pydantic.create_model("Holder", job=(job, ...)))
    constructor, dump, seen = job.__init__, holder.model_dump, set()

    def look():
        if classes.BY_TYPE[job].follows_log:
            seen.add(("defaults", job.__init__ is not constructor))
        if "_raftd_carried" in vars(job):
            seen.add(("fields", holder.model_dump is not dump))

    with _switching(look):
        assert node.restarted().root["a"].size == 1
    assert seen == {("defaults", True), ("fields", True)}


FORK_DURING_FIRST_USE = """
import dataclasses, os, signal, threading
from raftd.objects.format.carried import Carried, carry

entered, forking = threading.Event(), threading.Event()

class Slow(type):
    def __setattr__(cls, name, value):
        if threading.current_thread() is not threading.main_thread():
            entered.set()
            forking.wait()
        super().__setattr__(name, value)

@dataclasses.dataclass
class Job(metaclass=Slow):
    name: str

def use():
    carry(Job("a"), Carried({"retries": 1}, {}))

threading.Thread(target=use).start()
entered.wait()
os.register_at_fork(before=forking.set)
if not os.fork():
    signal.alarm(20)
    use()
    os._exit(0)
print(os.wait()[1])
"""


def test_a_child_can_use_a_class_that_a_thread_was_preparing_at_the_fork():
    command = [sys.executable, "-W", "ignore", "-c", FORK_DURING_FIRST_USE]
    assert subprocess.check_output(command, timeout=60) == b"0\n"


FORK_IN_C = """
import _imp, ctypes, os, raftd.objects
_imp.acquire_lock()  # Python 3.14 releases it in the child, and aborts if it is not held.
if not ctypes.pythonapi.fork():
    ctypes.pythonapi.PyOS_AfterFork_Child()
    os._exit(0)
print(os.wait()[1])
"""


def test_a_host_may_run_only_the_fork_hooks_of_the_child():
    command = [sys.executable, "-W", "ignore", "-c", FORK_IN_C]
    assert subprocess.check_output(command, stderr=subprocess.STDOUT, timeout=60) == b"0\n"
