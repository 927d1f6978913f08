"""Ways to an object's own copy that the generator lacks, and programs that must keep working."""

import collections
import contextlib
import copy
import functools
import itertools
import json
import random
import threading
import types

import pytest

import raftd
from raftd.objects.apply import executor
from raftd.objects.state.runner import run_read
from tests.objects.changes.reach import _warnings

pytestmark = pytest.mark.usefixtures("declared")


class Helper:
    def __init__(self, held=None):
        self.held = held

    def add(self):
        self.held.append(1)


class Root(raftd.Replicated, local=["_own"]):
    def __init__(self, **values):
        vars(self).update(values)

    def act(self, code):
        return eval(code, {"self": self, "json": json, "copy": copy, "KEY": KEY})

    run, read = raftd.replicated(act), raftd.readonly(act)


KEY = Helper()


@pytest.fixture
def holding(member):
    return lambda version=4, **values: member(functools.partial(Root, **values), version)


def fresh(one, code):
    return run_read(one.machine.state, "read", [code], {})


def test_a_callback_of_one_member_may_change_the_list_that_init_got(holding):
    items = []
    one, other = holding(items=items, _add=Helper(items).add), holding(items=[], _add=None)
    with _warnings() as warnings:
        for each in (one, other) * 2:
            each.call("run", "self.items.append(2), self._add and self._add()")
    assert [items, one.root.items, other.root.items] == [[1, 1], [2, 2], [2, 2]]
    assert ["Root._add" in each and "use self.items" in each for each in warnings] == [True]


def test_a_thread_may_change_a_captured_value_during_a_call(holding):
    items = []

    def notify():
        thread = threading.Thread(target=items.append, args=[1])
        thread.start()
        thread.join()

    one = holding(items=items, _notify=notify)
    one.call("run", "self.items.append(2), self._notify()")
    assert [items, one.root.items] == [[1], [2]]


@pytest.mark.parametrize(("version", "name"), [(3, "_add"), (4, "_own")])
def test_version_3_and_a_local_attribute_may_change_a_captured_value(holding, version, name):
    items = []
    holding(version, items=items, **{name: Helper(items).add}).call("run", f"self.{name}()")
    assert items == [1]


def test_the_program_may_change_a_captured_value_between_calls(holding):
    items = []
    one = holding(items=items, _count=items.__len__)
    for count in range(3):
        assert one.call("run", "self._count()") == count
        items.append(1)


def test_a_captured_instance_with_its_state_in_c_is_compared(holding):
    def decode(state):
        made = random.Random()
        made.setstate(state)
        return made

    raftd.storable(random.Random, encode=random.Random.getstate, decode=decode)
    dice = random.Random(1)
    one = holding(dice=dice, _seed=dice.seed)
    with _warnings() as warnings:
        one.call("run", "self._seed(2)")
    assert "not the stored one" in warnings[0]


def test_initial_values_that_nothing_holds_are_not_kept(member):
    one = member(lambda: Root(a=[[{}]], b=raftd.ReplicatedDict({"a": [[]]})), 4)
    assert not one.machine.state.replaced


def test_a_read_leaves_no_trace_in_another_object(holding):
    memo = []
    one, other = holding(_a=memo), holding(_b={"in": memo})
    one.root.read("self._a.append(1)")
    assert fresh(other, "self._b") == other.call("run", "self._b") == {"in": []}


@pytest.mark.parametrize("name", ["n", "new", "_new"])
def test_an_assignment_through_vars_leaves_no_trace(holding, name):
    one = holding(n=0)
    one.root.read(f"vars(self).update({name}=1)")
    assert fresh(one, f"[getattr(self, {name!r}, 0), vars(self).get({name!r}, 0)]") == [0, 0]


def test_vars_is_a_dict_in_a_read(holding):
    one = holding(a=[1], _b=2)
    for code in ("{}.copy()", "copy.copy({})", "dict({})", "({} | dict())", "(dict() | {})"):
        assert fresh(one, code.format("vars(self)") + "['a']") == [1]
    assert json.loads(fresh(one, "json.dumps(vars(self), default=str)"))["_b"] == 2
    assert fresh(one, "'{a}'.format(**vars(self))") == "[1]"


def test_a_read_that_changes_nothing_sets_nothing_aside(holding):
    chain = functools.reduce(lambda inner, _: Helper(inner), range(2000), None)
    parts = [threading.Lock(), itertools.count(), {Helper(), Helper()}, float("nan"), object()]
    one = holding(_a=Helper(parts), _b=chain, _c=types.SimpleNamespace(parts=parts))
    parts += [one.root, one.root.act, one.root.run]
    for _ in range(2):
        assert fresh(one, "bool(self._a and self._b and self._c)")
    assert not one.machine.state.untraced


def test_a_key_is_found_by_identity_after_a_read_has_changed_its_dict(holding):
    one = holding(_table={KEY: []})
    one.root.read("self._table[KEY].append(1)")
    assert fresh(one, "self._table[KEY]") == []


@pytest.mark.parametrize("version", [3, 4])
@pytest.mark.parametrize("route", ["self._stats", "self._all['a'][0]"])
def test_reads_share_an_object_of_an_undeclared_class(holding, version, route):
    stats = Helper([])
    one = holding(version, _stats=stats, _all={"a": [stats]})
    for count in (1, 2, 3):
        assert fresh(one, f"{route}.add() or len({route}.held)") == count
    one.call("run", f"bool({route})")
    assert one.root.read(route) is stats


def test_reads_advance_a_random_generator(holding):
    one = holding(_dice=random.Random(1))
    assert len({fresh(one, "self._dice.random()") for _ in range(5)}) == 5


def test_a_warning_names_a_declared_object_that_a_read_pays_for(holding):
    class Index(Helper):
        pass

    raftd.storable(Index, encode=lambda index: index.held, decode=Index)
    one = holding(_index=Index(list(range(600))), _other=Helper(list(range(600))))
    with _warnings() as warnings:
        for _ in range(2):
            fresh(one, "self._index.held[0], self._other.held[0]")
    assert ["_index" in each for each in warnings] == [True]


def _in_a_thread(function):
    def run():
        thread = threading.Thread(target=function)
        thread.start()
        thread.join()

    return run


@pytest.mark.parametrize("read", [fresh, lambda one, code: one.root.read(code)])
@pytest.mark.parametrize("size", [0, 600])
@pytest.mark.parametrize("through_object", [False, True])
def test_reads_follow_a_dict_that_a_thread_has_changed_during_one(
    holding, read, size, through_object
):
    health = {"down": [], **dict.fromkeys(range(size))}
    probe = _in_a_thread(lambda: (one.root._a if through_object else health)["down"].append(1))
    one = holding(_a=health, _b=health, _own=probe)
    read(one, "self._a['down'], self._own()")
    if through_object:
        assert fresh(one, "self._a['down']") == [1]
    probe()
    assert fresh(one, "self._b['down']") == fresh(one, "self._a['down']") == [1, 1]


def test_a_call_does_not_see_a_cache_that_the_program_has_changed_too(holding):
    one = holding(_memo=[])
    one.root.read("self._memo.extend([2, 1])")
    one.root._memo.sort()
    assert fresh(one, "self._memo") == [1, 2]
    assert one.call("run", "self._memo") == fresh(one, "self._memo") == []
    one.root.read("self._memo.append(1)")
    assert fresh(one, "self._memo") == []


def test_a_warning_names_an_attribute_that_has_changed_during_a_read(holding):
    one = holding(_turn=0, _unchanged=[])
    with _warnings() as warnings:
        for _ in range(3):
            fresh(one, "setattr(self, '_turn', self._turn + 1), self._unchanged")
    assert ["Root._turn" in each and "local=" in each for each in warnings] == [True]


@pytest.mark.parametrize("kind", [set, dict.fromkeys, lambda items: collections.deque(items, 600)])
def test_a_thread_may_add_an_item_while_a_read_copies_a_large_container(holding, kind):
    items, new = kind(range(600)), [600]
    add = getattr(items, "update", None) or items.extend
    one = holding(_items=items, _own=_in_a_thread(lambda: new and add({new.pop(): 0})))
    assert 600 in fresh(one, "[self._own() or item for item in self._items]")


def test_a_nested_object_that_a_call_replaces_loses_its_cache(member):
    class Part(Root):
        def __init__(self, n):
            self.n, self._memo = n, {}

    one = member(lambda: Root(part=Part(1)), 4)
    for n in (1, 2):
        assert one.root.part.read("self._memo.setdefault('n', self.n)") == n
        one.call("run", "setattr(self, 'part', type(self.part)(2))")


def test_a_read_does_not_fail_while_its_changes_are_examined(holding):
    class Growing:
        def __reduce_ex__(self, protocol):
            table[len(table)] = 0  # As another thread may do at this moment.
            return Growing, ()

    table = {"a": Growing()}
    assert fresh(holding(_table=table), "self._table.setdefault('b', 1)") == 1


def test_a_snapshot_keeps_what_a_setter_or_a_thread_has_changed(member):
    class Tuned(Root):
        level = property(None, lambda self, value: setattr(self, "_level", value))

    down = []
    probe = _in_a_thread(lambda: down.append(1))
    one = member(lambda: Tuned(_level=0, _down=down, _own=probe), 4)
    one.root.level = 3
    one.root.read("self._down, self._own()")
    probe()
    one.install(one.checkpoint())
    assert one.root._level == 3
    assert one.root._down is down


def test_reads_follow_a_large_dict_to_which_a_thread_adds_other_keys(holding):
    table = dict.fromkeys(range(600)) | {"down": []}
    one = holding(_a=table, _own=_in_a_thread(lambda: table["down"].append(1)))
    fresh(one, "self._a['down'], self._own()")
    table["new"] = 2
    assert fresh(one, "[self._a['down'], self._a['new']]") == [[1], 2]


def test_a_call_empties_a_cache_that_is_filled_just_before_its_commit(holding, monkeypatch):
    one, commit = holding(items=[], _memo={}), executor.commit
    read = functools.partial(one.root.read, "self._memo.setdefault('n', len(self.items))")
    monkeypatch.setattr(executor, "commit", lambda *args: (_in_a_thread(read)(), commit(*args)))
    one.call("run", "self.items.append(1), self._memo.clear()")
    assert read() == 1


@contextlib.contextmanager
def _paused(one, read):
    """Hold a read in another thread at its ``self._own()``; its result is then in the list."""
    reached, resume, results = threading.Event(), threading.Event(), []
    one.root._own = lambda: (reached.set(), resume.wait(30) or results.append("blocked"))
    one.root._own.resume = resume.set
    thread = threading.Thread(target=lambda: results.append(read()))
    thread.start()
    try:
        assert reached.wait(30)
        yield results
    finally:
        resume.set()
        thread.join()


@pytest.mark.parametrize("read", [fresh, lambda one, code: one.root.read(code)])
@pytest.mark.parametrize("size", [0, 600])
@pytest.mark.parametrize("name", ["_a", "_alias"])
def test_a_method_does_not_wait_for_a_read_that_waits_for_it(holding, read, size, name):
    items = [0] * size
    one = holding(_a=items, _alias=items)
    with _paused(one, lambda: read(one, "self._a.append(1) or self._own() and 1")) as results:
        assert one.call("run", f"len(self.{name}), self._own.resume()") == [size, None]
    assert results == [1]


def test_a_read_may_cache_a_value_that_cannot_be_compared(holding):
    class Array(bytes):
        __hash__ = None

        def __eq__(self, other):
            raise ValueError("the truth value of an array is ambiguous")

    one = holding(_array=None, _own=Array)
    one.root.read("setattr(self, '_array', self._own())")
    assert one.call("run", "self._array is None")
