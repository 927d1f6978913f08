"""A read returns all items of a container, also of one that ``copy.copy`` does not reproduce."""

import itertools
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass

import pytest

import raftd
from raftd.objects.state.containers import copy_containers

BASES = [list, deque, dict, defaultdict, OrderedDict, Counter]
METHODS = {
    "__init__": lambda self, *_: None,
    "__copy__": lambda self: type(self)(),
    "append": lambda self, item: self.insert(0, item),
}


class Holder(raftd.Replicated):
    @raftd.readonly
    def get(self):
        return self._value


@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("base", BASES)
def test_a_subclass_keeps_its_items_and_their_order(member, base, method):
    holder = member(Holder, 4).root
    value = holder._value = type("Own", (base,), {method: METHODS[method]})()
    (value.update if isinstance(value, dict) else value.extend)({"b": 1, "a": 2})
    assert list(holder.get()) == ["b", "a"]


def _refuse(*_):
    raise TypeError("this container is read-only")


@pytest.mark.parametrize("method", ["clear", "extend", "update", "insert", "pop", "__delitem__"])
@pytest.mark.parametrize("base", [list, deque, dict, defaultdict, OrderedDict])
def test_a_result_is_not_emptied_and_filled_by_its_own_methods(member, base, method):
    holder = member(Holder, 4).root
    value = holder._value = type("Own", (base,), {method: _refuse})()
    (base.update if isinstance(value, dict) else base.extend)(value, {0: []})
    value[0] = []
    holder.get()[0].append(1)
    assert holder.get()[0] == []


@pytest.mark.parametrize("base", BASES)
def test_a_deque_is_returned_with_items_that_cannot_be_copied(member, base):
    holder = member(Holder, 4).root
    holder._value = deque([type("Own", (base,), {"__copy__": _refuse})()])
    assert holder.get() == deque([base()])


@raftd.storable
@dataclass
class Envelope:
    content: object


def _doubling(self, key, item):
    super(type(self), self).__setitem__(key, 2 * item)


PLACES = {
    "item": lambda value: value,
    "list": lambda value: [value],
    "tuple": lambda value: (value,),
    "dict": lambda value: {"a": value},
    "deque": lambda value: deque([value]),
    "declared": Envelope,
}


@pytest.mark.sample(20)
@pytest.mark.parametrize("setter", [_doubling, _refuse])
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("base", BASES)
def test_a_subclass_in_a_deque_is_intact_and_its_neighbours_are_copies(member, base, place, setter):
    holder, wrap = member(Holder, 4).root, PLACES[place]
    value = type("Own", (base,), {})()
    (value.update if isinstance(value, dict) else value.extend)({1: 1})
    type(value).__setitem__ = setter
    holder._value = deque([[], Envelope([]), wrap(value)])
    result = holder.get()
    result[0].append(1)
    result[1].content.append(1)
    assert holder.get() == deque([[], Envelope([]), wrap(value)])


@pytest.mark.sample(20)
@pytest.mark.parametrize("size", [1, 600])
@pytest.mark.parametrize("place", [place for place in PLACES if place != "deque"])
@pytest.mark.parametrize("base", [*BASES, set, bytearray])
def test_each_place_in_a_result_has_its_own_copy(member, base, place, size):
    def make():
        value = base()
        fill = value.update if isinstance(value, (dict, set)) else value.extend
        fill(bytes(size) if base is bytearray else dict.fromkeys(range(size), 1))
        return value

    holder, wrap, value = member(Holder, 4).root, PLACES[place], make()
    holder._value = [deque([value]), value, wrap(value)]
    result = holder.get()
    result[1].clear()
    assert result == [deque([make()]), base(), wrap(make())]


@pytest.mark.parametrize("base", [list, deque])
def test_a_graph_with_cycles_is_not_copied_once_for_each_path(member, base):
    holder, nodes = member(Holder, 4).root, [base() for _ in range(20)]
    for node in nodes:
        node.extend(nodes)
    holder._value = nodes
    assert holder.get()[1][2][3] is not nodes[3]


@pytest.mark.parametrize("part", [dict, type("Own", (dict,), {})])
@pytest.mark.parametrize("place", PLACES)
def test_a_part_that_the_items_of_a_deque_share_costs_once(place, part):
    def steps(size):
        shared, count = [[[] for _ in range(size)], part()], itertools.count()
        value = deque(PLACES[place](Envelope(shared)) for _ in range(size))
        former = sys.getprofile()
        sys.setprofile(lambda *_: next(count))
        try:
            copy_containers(value, declared=True)
        finally:
            sys.setprofile(former)
        return next(count)

    assert steps(40) < 5 * steps(10)


def test_a_failed_copy_leaves_no_incomplete_item():
    deep = []
    for _ in range(sys.getrecursionlimit()):
        deep = [deep]
    item = Envelope(deep)
    for each in copy_containers([deque([item]), deque([item])], declared=True):
        assert len(each[0].content) == 1
