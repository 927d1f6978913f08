"""Reads of the program's object by a closure, during a call."""

import json
import threading
from collections import defaultdict
from functools import cached_property

import pytest

import raftd
from raftd.objects.state import copies, private, publish
from tests.objects.changes import callbacks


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


@pytest.mark.parametrize("change", ["", "self.stock['a']"])
def test_a_change_of_an_item_stays_in_the_copy_and_warns(member, monkeypatch, change):
    one, warned = member(Shop, 4), []
    monkeypatch.setattr(copies, "_warn_of_change", warned.append)
    one.call("run", change, "self.stock['a'].append(1)")
    assert (one.root.stock["a"], warned) == ([], ["Shop.stock.items"])


def test_an_item_that_is_passed_to_the_callback_is_stored(member, monkeypatch):
    one, warned = member(Shop, 4), []
    monkeypatch.setattr(copies, "_warn_of_change", warned.append)
    one.root._add = lambda item: item.append({len(one.root.stock["a"])})
    one.call("run", "self._add(self.stock['a'])", "self.stock.copy()")
    assert (one.call("run", "", "self.stock['a']"), warned) == ([{0}], [])


def test_a_listener_may_keep_all_items(member):
    one, kept = member(Shop, 4), []
    one.root._callback = lambda _: kept.append([one.root.stock.items, one.root.jobs.items])
    one.call("run", FILL, "")
    one.call("stock.set", "c", 1)
    assert json.dumps(kept) == '[[{"a": [], "b": 2}, [3]]]'


@pytest.mark.parametrize("change", ["held.append(1)", "self.stock['b'] = 1", "self.stock.clear()"])
def test_all_items_are_copied_once_for_each_change(member, change):
    read = "self._callback('self.stock.items')"
    steps = "held = self.stock['a']", f"assert {read} is {read}", change
    member(Shop, 4).call("run", "; ".join([*steps, f"assert {read} == self.stock.copy()"]), "0")


def test_a_cached_property_that_was_stored_is_not_stored_again(member):
    one, other = member(Shop, 4), member(Shop, 4)
    other.root._callback = lambda _: 5
    for each in one, other:
        each.call("run", "self.total", "5")
        assert each.call("run", f"{FILL}; del self.total", "self.total") == 5
    assert one.digest == other.digest


@pytest.mark.long
@pytest.mark.usefixtures("declared")
def test_random_calls():
    for seed in range(20):
        callbacks.run(seed)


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


EDIT = "[item.append(1) for _, item in self.stock.items()]"


def test_a_callback_does_not_get_the_items_that_another_has_edited(member):
    one = member(Shop, 4)
    assert one.call("run", f"self._callback({EDIT!r})", "dict(self.stock.items())") == {"a": []}


def test_a_barrier_undoes_an_edit_of_listed_items(member):
    one = member(Shop, 4)
    one.root._callback(EDIT)
    publish.restore(one.machine.state)
    assert (items := one.root.stock.items) == {"a": []}
    publish.restore(one.machine.state)
    assert one.root.stock.items is items  # A lookup after each barrier must not decode all.


def test_the_items_of_a_moved_collection_are_copies(member):
    one = member(Shop, 4)
    rotate = f"{FILL}; self.old, self.stock = self.stock, raftd.ReplicatedDict()"
    assert one.call("run", rotate, "self.old['a'].append(1) or self.old['b']") == 2
    assert (one.root.old, one.root.stock) == ({"a": [], "b": 2}, {})


@pytest.mark.parametrize("change", ["", "self.stock, self.tags = self.tags, self.stock"])
def test_a_closure_moves_collections_with_the_changes_of_the_call(member, change):
    one = member(Shop, 4)
    swap = "exec('self.stock, self.tags = self.tags, self.stock')"
    one.call("run", f"{FILL}; {change}", swap)
    assert (one.root.stock if change else one.root.tags) == {"a": [], "b": 2}


class Account:
    def __init__(self, balance):
        self.balance, self.lock = balance, threading.Lock()


@pytest.mark.usefixtures("declared")
@pytest.mark.parametrize("balance", [1, 2])
def test_only_a_change_of_an_item_with_a_lock_warns(member, monkeypatch, balance):
    raftd.storable(Account, encode=lambda account: account.balance, decode=Account)
    monkeypatch.setattr(copies, "_warn_of_change", (warned := []).append)
    one = member(Shop, 4)
    one.call("stock.set", "a", Account(1))
    one.call("run", "", f"setattr(self.stock['a'], 'balance', {balance})")
    assert bool(warned) == (balance != 1)


@pytest.mark.parametrize("removal", ["self.jobs.get()", "self.jobs.items.clear()"])
def test_an_iterator_yields_a_copy_of_a_removed_item(member, removal):
    one = member(Shop, 4)
    one.call("jobs.put", [1])
    begin = "jobs = self._callback('iter(self.jobs)'); self.done = self.jobs.items[0]"
    one.call("run", f"{begin}; {removal}; next(jobs).clear()", "0")
    assert one.root.done == [1]


def test_a_warning_names_a_number_that_a_read_has_left(member, monkeypatch):
    one, warned = member(Shop, 4), []
    monkeypatch.setattr(private, "warn_of_guess", lambda where, _: warned.append(where))
    one.call("run", "", "self._memo")
    assert not warned
    one.root.size()
    one.call("run", "", "self._memo")
    assert warned == ["Shop._memo"]
