"""The parts of a cache stay consistent, whichever reads have filled or deleted them."""

import random
import threading
from functools import cached_property
from itertools import product
from types import SimpleNamespace

import pytest

import raftd
from raftd.objects.state import caches


class Index(raftd.Replicated):
    def __init__(self):
        self._index, self._client = [], SimpleNamespace(requests=0)

    @cached_property
    def _size(self):
        return len(self._index)

    @raftd.readonly
    def add(self, key):
        if not vars(self).get(key):
            vars(self)[key] = True
            self._index.append(key)
        return self._index.count(key)

    @raftd.readonly
    def size(self):
        return self._size

    @raftd.readonly
    def send(self):
        self._client.requests += len(self._index)

    @raftd.replicated
    def clear(self):
        self._index.clear()
        vars(self).pop("_size", None)


@pytest.mark.sample(3)
@pytest.mark.parametrize("reveal", ["size", "send"])
@pytest.mark.parametrize("keys", [("a", "b"), ("_a", "_b")])
def test_a_linearizable_read_sees_all_parts_or_none(start, keys, reveal):
    index = start(Index)[1]
    for reveals, add in product([True, False], [index.add, index.add.blocking]):
        for key in keys:
            assert add(key) == 1
            if reveals and key == keys[0]:
                getattr(index, reveal)()
            assert index.add.blocking(key) == index.add(key) == 1
        index.clear()


def test_a_reset_looks_at_each_part_once_and_forgets_it(start, monkeypatch):
    index, checks = start(Index)[1], []
    for number in range(30):
        index.add(f"_{number}")
    monkeypatch.setattr(caches, "is_shared", lambda *args: checks.append(args))
    index.clear()
    assert len(checks) <= 31
    assert list(index._raftd.state.caches) == [("", "_index")]


@pytest.mark.parametrize("fallback", [{"_a": 0, "_b": 0}, {"__getattr__": lambda *_: 0}])
def test_a_call_gets_the_attribute_that_a_read_has_deleted(start, fallback):
    class Pair(type("Fallback", (), fallback), raftd.Replicated):
        def __init__(self):
            self._a, self._b = 1, 2

        @raftd.readonly
        def drop(self):
            del self._a

        @raftd.replicated
        def show(self):
            return [self._a, *vars(self)]

    pair = start(Pair)[1]
    before = pair.show()
    pair.drop()
    assert pair.show() == pair.show() == before


class Indexes(raftd.Replicated):
    def __init__(self):
        self._a, self._b, self._locks = [], [], []
        self._client = SimpleNamespace(requests=0)

    @cached_property
    def _size(self):
        return len(self._a)

    @raftd.readonly
    def read(self, steps):
        for step, name in steps:
            if step == "lock":
                self.fill("_locks", threading.Lock())
            elif step == "fill":
                self.fill(name, 1)
            elif step == "send":
                self._client.requests += 1
            else:
                getattr(self, "_size" if step == "size" else name)

    def fill(self, name, item):
        if not hasattr(self, f"{name}_is_built"):
            getattr(self, name).append(item)
            setattr(self, f"{name}_is_built", True)
        assert len(getattr(self, name)) == 1


@pytest.mark.sample(1)
@pytest.mark.parametrize("reveal", ["size", "send", "lock"])
def test_random_reads_join_visible_and_hidden_caches(start, reveal):
    class Many(raftd.Replicated):
        def __init__(self):
            for seed in range(60):
                setattr(self, f"n{seed}", Indexes())

    many, steps = start(Many)[1], list(product(["fill", "look", reveal], ["_a", "_b"]))
    for seed in range(60):
        read, rng = getattr(many, f"n{seed}").read, random.Random(seed)
        read([("fill", "_b")])
        read([("fill", "_a"), (reveal, "")])
        for _ in range(4):
            rng.choice([read, read.blocking])(rng.sample(steps, 2))


class Defaults(raftd.Replicated):
    _a = _b = 0
    _x, _y = [], []

    def __init__(self):
        self._a = self._b = self._c = 1

    @raftd.readonly
    def read(self, name, *value):
        (setattr if value else delattr)(self, name, *value)

    @raftd.replicated
    def names(self):
        return list(vars(self))


def test_the_order_of_vars_in_a_call_does_not_depend_on_the_member(start):
    defaults = start(Defaults)[1]
    before = defaults.names()
    defaults.read("_y", [1])
    assert defaults.names() == before
    del defaults._a
    defaults._a = 1
    assert defaults.names() == before


def test_calls_do_not_pay_for_the_locks_that_reads_have_deleted(start):
    defaults = start(Defaults)[1]
    for number in range(5):
        setattr(defaults, f"_{number}", threading.Lock())
        defaults.read(f"_{number}")
    assert len(defaults._raftd.state.deleted_names[""]) <= 1
