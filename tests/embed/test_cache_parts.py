"""The parts of a cache stay consistent, whichever reads have filled or deleted them."""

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
