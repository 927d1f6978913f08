"""A copy of a container has its items, whatever its own methods do with new ones."""

from collections import Counter, OrderedDict, deque

import pytest
from werkzeug.datastructures import MultiDict

import raftd


def _newest_first(base):
    class Recent(base):
        def append(self, item):
            self.insert(0, item)

    return Recent(["a", "b"])


def _doubling(base):
    class Doubling(base):
        def __setitem__(self, key, item):
            super().__setitem__(key, 2 * item)

    return Doubling(a=1, b=2)


def _unique(base):
    class Unique(base):
        def append(self, item):
            if item not in self.seen:
                self.seen.add(item)
                super().append(item)

    made = Unique(["a", "b"])
    made.seen = {"a", "b"}
    return made


def _named(base):
    class Named(base):
        def __init__(self, name=""):
            super().__init__()

    made = Named()
    made["a"] = 1
    return made


def _items(value):
    return [list(pair) for pair in value.items()] if isinstance(value, dict) else list(value)


@pytest.mark.parametrize(
    ("make", "base"),
    [
        *((make, base) for make in (_newest_first, _unique) for base in (list, deque)),
        *((make, base) for make in (_doubling, _named) for base in (dict, OrderedDict, Counter)),
    ],
)
def test_a_call_sees_the_items_of_a_private_container(member, make, base):
    class Root(raftd.Replicated):
        def __init__(self):
            self._held = make(base)

        @raftd.replicated
        def look(self):
            return _items(self._held)

    node = member(Root, 4)
    assert node.call("look") == node.restarted().call("look") == _items(make(base))


def test_a_read_returns_all_values_of_a_multidict():
    class Root(raftd.Replicated):
        @raftd.readonly
        def query(self):
            return MultiDict([("tag", "a"), ("tag", "b")])

    assert Root().query().getlist("tag") == ["a", "b"]
