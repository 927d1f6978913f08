"""A read saves a private container without running the methods that add its items."""

from collections import Counter, OrderedDict, defaultdict, deque

import pytest

import raftd

BASES = [list, deque, set, dict, defaultdict, OrderedDict, Counter]


def _add(held, key):
    if isinstance(held, dict):
        held[key] = [key]
    else:
        (held.add if isinstance(held, set) else held.append)(key)


def _indexed(base, slots, events):
    """Return a container that lists its keys in an attribute, and reports what is done to it."""
    name = "__setitem__" if issubclass(base, dict) else "add" if base is set else "append"

    def add(self, key, *item):
        events.append(key)
        self.order.append(key)
        getattr(base, name)(self, key, *item)

    def init(self, *_):
        events.append("made")
        self.order = []

    slots = slots or (() if base.__dictoffset__ else ("__dict__",))
    held = type("Indexed", (base,), {name: add, "__init__": init, "__slots__": slots})()
    _add(held, "a")
    return held


class Holder(raftd.Replicated):
    def __init__(self, held):
        self._held = held

    @raftd.replicated
    def look(self):
        return [list(self._held), list(self._held.order)]

    @raftd.readonly
    def count(self):
        return len(self._held)

    @raftd.readonly
    def touch(self):
        _add(self._held, "b")


@pytest.mark.parametrize("slots", [(), ("order",)])
@pytest.mark.parametrize("base", BASES)
def test_a_read_adds_no_item_again(member, base, slots):
    events = []
    node = member(lambda: Holder(_indexed(base, slots, events)), 4)
    events.clear()
    assert (node.root.count(), events) == (1, [])


@pytest.mark.parametrize("slots", [(), ("order",)])
@pytest.mark.parametrize("base", BASES)
def test_a_call_sees_the_same_on_the_member_that_was_read(member, base, slots):
    read, other = (member(lambda: Holder(_indexed(base, slots, [])), 4) for _ in range(2))
    read.root.touch()
    assert read.call("look") == other.call("look")
