"""A call, reads and a setter take turns at random lines; the call must get the initial values."""

import random
import sys
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from threading import RLock, Semaphore

import pytest

import raftd
from raftd.objects.format.features import applying
from raftd.objects.state import visits
from raftd.objects.state.containers import shallow_copy
from raftd.objects.state.publish import empty_caches
from raftd.objects.state.runner import run_read

pytestmark = pytest.mark.usefixtures("declared")


class Turns:
    """Runs one thread at a time, and switches at random lines."""

    def __init__(self, numbers):
        self._numbers, self._lines = numbers, 0
        self._gates, self._running, self._waits = [], None, 0

    def run(self, *jobs):
        self._gates = [Semaphore(0) for _ in jobs]
        with ThreadPoolExecutor(len(jobs)) as pool:
            results = pool.map(self._run, self._gates.copy(), jobs)
            self._wake_next()
            list(results)
        assert self._waits < 1000, "deadlock"

    def wait(self):
        """Let another thread run; return False if all have only been waiting."""
        self._waits += 1
        self._switch()
        return self._waits < 1000

    def _run(self, gate, job):
        gate.acquire()
        sys.settrace(self._trace)
        try:
            job()
        finally:
            sys.settrace(None)
            self._gates.remove(gate)
            if self._gates:
                self._wake_next()

    def _wake_next(self):
        others = [gate for gate in self._gates if gate is not self._running]
        self._running = self._numbers.choice(others or self._gates)
        self._running.release()

    def _switch(self):
        gate, self._lines = self._running, int(3000 ** self._numbers.random())
        self._wake_next()
        gate.acquire()

    def _trace(self, frame, *_):
        is_ours = frame.f_globals.get("__name__", "").startswith("raftd.objects.state.")
        if not (is_ours or frame.f_code is Key.__hash__.__code__):
            return None
        if self._waits < 1000:
            self._waits = 0
        self._lines -= 1
        if self._lines <= 0 or (not is_ours and self._numbers.random() < 0.05):
            self._switch()
        return self._trace


class TurnLock:
    def __init__(self, turns):
        self._turns, self._lock = turns, RLock()

    def __enter__(self):
        while not self._lock.acquire(blocking=False):
            assert self._turns.wait(), "deadlock"

    def __exit__(self, *_):
        self._lock.release()


def _program(lock):
    """Return a class whose method holds the lock that the hooks of its values take."""

    @raftd.storable
    @dataclass
    class Box:
        items: dict

        def __getstate__(self):
            with lock:
                return vars(self).copy()

    class Part(raftd.Replicated):
        __slots__ = ("_slot",)
        _default, _of_class, of_class = 9, {0: [0]}, {0: [0]}

        def __init__(self):
            self._small, self._slot, self._default, self._alias = ({0: [0]} for _ in range(4))
            self._other, self._box = {0: self._alias[0]}, Box({0: [0]})
            self._large = {key: [0] for key in range(8)}
            self._ordered = OrderedDict({0: [0]} | {Key(key): 0 for key in range(8)})

        @raftd.replicated
        def seen(self, name, is_locked):
            with lock if is_locked else nullcontext():
                return [repr(getattr(self, name)), list(applying.transaction.copies)]

        @raftd.readonly
        def look(self, change):
            change(self)

        run = property(fset=lambda self, change: change(self))

    class Root(raftd.Replicated):
        def __init__(self):
            self.part = Part()

    return Root


@dataclass(frozen=True)
class Key:
    number: int

    def __hash__(self):
        return self.number + 100


NAMES = "_small _slot _default _alias _box _large _ordered _of_class of_class".split()  # noqa: SIM905
STEPS = "look add add inner remove refer assign equal derive swap delete".split()  # noqa: SIM905


def _change(root, steps, lock, part):
    with lock, suppress(AttributeError, LookupError, TypeError):  # An earlier step has removed it.
        for number, (name, step) in enumerate(steps):
            if step in ("assign", "delete") and name[0] == "_":
                setattr(part, name, {0: [1]}) if step == "assign" else delattr(part, name)
                continue
            if step == "equal" and name[0] == "_":
                setattr(part, name, {0: [0]})
                continue
            value = getattr(part, name)
            items = value if isinstance(value, dict) else value.items
            if step in ("add", "refer"):
                items[Key(20 + number)] = root if step == "refer" else 1
            elif step == "inner":
                items[0].append(1)
            elif step == "remove":
                del items[0]
            elif step == "derive" and name[0] == "_":
                setattr(part, name, {0: items[0], 1: 1})
            elif step == "swap" and name[0] == "_":
                setattr(part, name, {})
                setattr(part, name, value)


def interleave(member, seed, kinds, holder):
    numbers = random.Random(seed)
    turns = Turns(numbers)
    node = member(_program(lock := TurnLock(turns)), 4)
    state, part = node.machine.state, node.root.part
    state.lock, state.trace_lock = TurnLock(turns), TurnLock(turns)
    name = "_box" if holder else numbers.choice(NAMES)
    names = [name, "_other"] if name == "_alias" else [name]
    expected = {each: node.call("part.seen", each, False) for each in names}
    # The manual names these among the changes that stay visible.
    is_excluded = {"delete": name == "_of_class", "swap": kinds == "read setter"}
    allowed = [step for step in STEPS if not is_excluded.get(step)]

    def calls(used):
        for each in used:
            assert node.call("part.seen", each, holder == "method") == expected[each], (seed, each)

    def uses(kind):
        for _ in range(4):
            count = numbers.randint(1, 3)
            steps = [(numbers.choice(names), numbers.choice(allowed)) for _ in range(count)]
            change = partial(_change, node.root, steps, lock if holder == kind else nullcontext())
            if kind == "setter":
                part.run = change
            elif (chance := numbers.random()) < 0.4:
                part.look(change)
            elif chance < 0.8:
                run_read(state, "part.look", [change], {})
            else:
                with state.lock:
                    empty_caches(state)

    jobs = [partial(uses, kind) for kind in kinds.split()]
    turns.run(partial(calls, numbers.choices(names, k=3)), *jobs)
    calls(names)


@pytest.fixture(autouse=True)
def _small_stand_ins(monkeypatch):
    monkeypatch.setattr(visits, "LARGE_ITEMS", 6)


@pytest.mark.sample(7)
@pytest.mark.parametrize("seed", range(100))
@pytest.mark.parametrize("kinds", ["read", "setter", "read setter", "setter setter"])
def test_no_call_sees_a_change_of_a_read_or_a_setter(member, kinds, seed):
    interleave(member, seed, kinds, None)


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", ["read", "setter"])
@pytest.mark.parametrize("is_the_methods", [True, False])
def test_a_copy_needs_a_lock_that_the_other_side_holds(member, kind, is_the_methods):
    for seed in range(4):
        interleave(member, seed, kind, "method" if is_the_methods else kind)


def test_a_copy_survives_an_item_that_comes_and_goes():
    changes = []

    class Interrupted:
        def __hash__(self):  # Another thread can run here.
            if changes:
                items[key := changes.pop()] = 1
                del items[key]
            return 7

    items = OrderedDict({Interrupted(): 0, "last": 0})
    changes.append("cached")
    assert shallow_copy(items) == items
    assert not changes


def test_a_copy_that_always_fails_is_given_up():
    class Broken(dict):
        def __copy__(self):
            raise KeyError("always")

    with pytest.raises(KeyError):
        shallow_copy(Broken())
