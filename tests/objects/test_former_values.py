"""The value that calls get stays whole, and shares no mutable part with that of reads."""

import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from threading import Event

import pytest

import raftd
from raftd.objects.state import access
from raftd.objects.state.runner import run_read


class Holder(raftd.Replicated):
    def __init__(self):
        self._memo, self._inner = {0: []}, []
        self._outer = [self._inner]

    @raftd.replicated
    def seen(self, name):
        return repr(getattr(self, name))

    @raftd.readonly
    def look(self, change):
        return change(self)

    run = property(fset=lambda self, change: change(self))


def _use(node, kind, change):
    return node.root.look(change) if kind == "read" else setattr(node.root, "run", change)


@contextmanager
def _running(node, kind, change):
    """Keep a read or a setter running after its change; yield a function that ends it."""
    has_changed, may_end = Event(), Event()

    def end():
        may_end.set()
        use.result()

    with ThreadPoolExecutor(1) as pool:
        use = pool.submit(
            _use, node, kind, lambda o: (change(o), has_changed.set(), may_end.wait())
        )
        try:
            assert has_changed.wait(60)
            yield end
        finally:
            end()


def test_a_read_derives_a_value_and_another_changes_its_item(member):
    node = member(Holder, 4)
    node.root.look(lambda o: setattr(o, "_memo", o._memo | {1: []}))
    node.root.look(lambda o: o._memo[0].append(1))
    assert node.call("seen", "_memo") == "{0: []}"


@pytest.mark.parametrize("kind", ["read", "setter"])
def test_an_alias_is_changed_and_replaced_by_its_initial_value(member, kind):
    _use(node := member(Holder, 4), kind, lambda o: (o._inner.append(1), setattr(o, "_inner", [])))
    assert node.call("seen", "_outer") == "[[]]"


def test_a_call_resets_one_alias_during_a_setter(member):
    with _running(node := member(Holder, 4), "setter", lambda o: o._inner.append(1)):
        assert node.call("seen", "_inner") == "[]"
    assert node.call("seen", "_outer") == "[[]]"


def test_a_read_and_a_setter_overlap_on_different_aliases(member):
    with _running(node := member(Holder, 4), "setter", lambda o: o._inner) as end:
        node.root.look(lambda o: (outer := o._outer, end(), outer[0].append(1)))
    assert node.call("seen", "_inner") == "[]"


def test_a_read_fetches_an_alias_after_its_change(member):
    node = member(Holder, 4)
    with _running(node, "read", lambda o: (o._inner.append(1), o._outer)):
        assert node.machine.state.former(("", "_outer"), node.root._outer) == [[]]


@pytest.mark.parametrize(
    "fill", [lambda o: setattr(o, "_memo", {1: 1}), lambda o: o._memo.update({1: 1})]
)
def test_a_setter_without_effect_ends_during_a_linearizable_read(member, fill):
    with _running(node := member(Holder, 4), "setter", lambda o: o._memo) as end:
        found = run_read(node.machine.state, "look", [lambda o: (fill(o), end(), o._memo[1])], {})
    assert found[-1] == 1
    node.root._memo[2] = 2
    assert node.call("seen", "_memo") == "{0: [], 2: 2}"


def test_the_finalizer_of_a_cached_value_runs_a_read(member):
    node = member(Holder, 4)
    node.root.look(lambda o: setattr(o, "_memo", {1}))
    finalizer = weakref.finalize(node.root._memo, node.root.look, lambda o: o._memo[0].append(1))
    assert [node.call("seen", "_memo") for _ in range(2)] == ["{0: []}"] * 2
    assert not finalizer.alive


@pytest.mark.sample(1)
@pytest.mark.usefixtures("declared")
@pytest.mark.parametrize("size", [3, 600])
@pytest.mark.parametrize("key", [lambda vertex: vertex, lambda vertex: (vertex, 1)])
@pytest.mark.parametrize("eq", [False, True])
def test_an_instance_with_identity_is_an_item_and_a_key(member, size, key, eq):
    @raftd.storable
    @dataclass(eq=eq)
    class Vertex:
        marks: list = field(default_factory=list)

        def __hash__(self):
            return id(self)

    def found(o):
        return sum(key(vertex) in o._memo["keys"] for (vertex,) in o._memo["paths"])

    class Graph(Holder):
        def __init__(self):
            paths = [[Vertex()] for _ in range(size)]
            self._memo = {"paths": paths, "keys": {key(*path) for path in paths[1:]}}

        @raftd.replicated
        def count(self):
            return [found(self), self._memo["paths"][0][0].marks]

    node = member(Graph, 4)
    for _ in range(2):
        node.root.look(lambda o: (o._memo["paths"][1], o._memo["paths"][0][0].marks.append(1)))
        assert run_read(node.machine.state, "look", [found], {}) == size - 1
        assert node.call("count") == [size - 1, []]
        assert node.root.look(found) == size - 1


def test_a_setter_serves_a_claim_after_the_call_has_removed_the_object(member):
    claims = []

    class Spy:
        def __getstate__(self):
            claims.extend(states[0].claims if states else ())

    class Root(raftd.Replicated):
        def __init__(self):
            self.part = Holder()
            self.part._spy = Spy()

        @raftd.replicated
        def remove(self):
            self.part = bool(self.part._spy)

    states = []
    states.append((node := member(Root, 4)).machine.state)
    node.call("remove")
    assert claims[0].find()


@pytest.mark.parametrize("names", [["_first"], ["_first", "_second"]])
def test_a_read_replaces_a_sentinel(member, names):
    unset = {}

    class Lazy(Holder):
        def __init__(self):
            vars(self).update(dict.fromkeys(names, unset))

    def fill(o):
        if getattr(o, name) is unset:
            setattr(o, name, {1: []})
        return getattr(o, name)

    node = member(Lazy, 4)
    for name in names * 2:
        assert node.root.look(fill) == run_read(node.machine.state, "look", [fill], {}) == {1: []}
        assert node.call("seen", name) == "{}"


def test_a_read_moves_a_cursor_to_another_item(member):
    (node := member(Holder, 4)).root._outer.append([1])

    def move(o):
        is_first, o._inner = o._inner is o._outer[0], o._outer[1]
        return is_first

    assert all(run_read(node.machine.state, "look", [move], {}) for _ in range(2))


def test_a_read_exchanges_two_values_and_another_changes_them(member):
    def exchange(o):
        o._memo, o._inner = o._inner, o._memo

    (node := member(Holder, 4)).root.look(exchange)
    node.root.look(lambda o: (o._memo.append(1), o._inner.clear()))
    assert [node.call("seen", name) for name in ("_memo", "_outer")] == ["{0: []}", "[[]]"]


def test_a_call_resets_one_alias_during_a_setter_without_effect(member):
    with _running(node := member(Holder, 4), "setter", lambda o: (o._inner, o._outer)):
        node.call("seen", "_inner")
    node.root._outer.append(1)
    assert node.call("seen", "_outer") == "[[], 1]"


def test_a_read_adds_a_callback_to_a_part_of_a_large_alias(member):
    (node := member(Holder, 4)).root._outer.extend(range(600))
    node.root.look(lambda o: o._inner.append(print))
    with _running(node, "read", lambda o: o._outer):
        assert node.machine.state.former(("", "_outer"), None)[0] == [print]


def test_the_program_changes_a_part_of_a_large_alias_after_a_setter(member):
    (node := member(Holder, 4)).root._outer.extend(range(600))
    _use(node, "setter", lambda o: o._inner)
    node.root._inner.append(1)
    with _running(node, "read", lambda o: o._outer):
        assert node.machine.state.former(("", "_outer"), None)[0] == [1]


@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("is_setter", [False, True])
@pytest.mark.parametrize(
    "change",
    [lambda o: o._memo.clear(), lambda o: setattr(o, "_memo", 1), lambda o: delattr(o, "_memo")],
)
def test_a_commit_first_stores_an_attribute_during_its_use(
    member, monkeypatch, change, is_setter, is_replaced
):
    class Root(raftd.Replicated):
        def __init__(self):
            self.part = Holder()

        @raftd.replicated
        def store(self):
            self.part._memo = [1]

        @raftd.replicated
        def replace(self):
            self.part = Holder()

    def commit_first(*args):
        monkeypatch.undo()
        with ThreadPoolExecutor(1) as pool:
            pool.submit(node.call, "store").result()
        return access._watch_of(*args)

    part = (node := member(Root, 4)).root.part
    monkeypatch.setattr(access, "_watch_of", commit_first)
    setattr(part, "run", change) if is_setter else change(part)
    if is_replaced:
        node.call("replace")
        assert node.call("part.seen", "_memo") == "{0: []}"
    else:
        assert run_read(node.machine.state, "part.look", [lambda o: o._memo], {}) == [1]
