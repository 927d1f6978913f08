"""Reads of the program's object by a closure, during a call."""

from collections import defaultdict
from functools import cached_property

import pytest

import raftd


class Shop(raftd.Replicated):
    def __init__(self):
        self.stock = raftd.ReplicatedDict({"a": []})
        self.tags, self.jobs = raftd.ReplicatedSet(), raftd.ReplicatedQueue()
        self.counts, self._memo = defaultdict(int), None
        self._callback = lambda code: eval(code, {"self": self})

    @raftd.replicated
    def run(self, change, code):
        exec(change)
        return self._callback(code)

    @raftd.readonly
    def count(self, name):
        return self.counts[name]

    @raftd.readonly
    def size(self):
        self._memo = self._memo or len(self.counts) + len(self.stock)
        return self._memo

    @cached_property
    def total(self):
        return sum(self.counts.values()) + len(self.jobs)


FILL = "self.stock['b'] = 2; self.tags |= {1}; self.jobs.put(3); self.counts['c'] = 4"


@pytest.mark.parametrize(
    ("code", "before", "after"),
    [
        ("len(self.stock)", 1, 2),
        ("self.stock.keys()", ["a"], ["a", "b"]),
        ("dict(self.stock.items())", {"a": []}, {"a": [], "b": 2}),
        ("1 in self.tags", False, True),
        ("[job for job in self.jobs]", [], [3]),
        ("'3' in repr(self.jobs)", False, True),
    ],
)
def test_a_collection_has_the_changes_of_the_call(member, code, before, after):
    assert member(Shop, 3).call("run", FILL, code) == before
    assert member(Shop, 4).call("run", FILL, code) == after


def test_a_replaced_collection_is_the_new_one(member):
    change = "self.stock = raftd.ReplicatedDict({'z': 1})"
    assert member(Shop, 4).call("run", change, "list(self.stock)") == ["z"]


def test_a_change_of_an_item_is_stored(member):
    one = member(Shop, 4)
    one.call("run", "", "self.stock['a'].append(1)")
    assert one.root.stock["a"] == [1]


def test_a_read_only_method_sees_no_trace_and_stores_none(member):
    one = member(Shop, 4)
    assert (one.root.count("missing"), one.root.size()) == (0, 2)
    assert one.call("run", FILL, "self.size(), self.count('other')") == [1, 0]
    assert one.root.counts == {"c": 4}
    assert one.machine.state.row("_memo") is None


def test_a_failed_call_leaves_nothing_in_a_cached_property(member):
    one = member(Shop, 4)
    with pytest.raises(ZeroDivisionError):
        one.call("run", FILL, "self.total / 0")
    assert one.root.total == 0


def test_a_listener_gets_an_ordinary_list(member):
    change = "self.stock.update({str(n): n for n in range(1000)})"
    code = "[type(keys) is list for keys in [self.stock.keys()] if keys]"
    assert member(Shop, 4).call("run", change, code) == [True]
