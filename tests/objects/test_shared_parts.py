"""Attributes that share parts behave in reads as in plain Python; calls get the initial values."""

import random
from collections import UserDict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property, partial
from heapq import heappush
from itertools import permutations
from types import SimpleNamespace
from typing import ClassVar

import pytest

import raftd
from raftd.objects.state import aliases, visits
from raftd.objects.state.publish import empty_caches
from raftd.objects.state.runner import run_read
from tests.objects.test_former_values import Holder, _running

pytestmark = pytest.mark.usefixtures("declared")

NAMES = "_rows", "_same", "_index", "_first", "_ranks"
UNSET = {}


def _initial(tag):
    rows = [[tag(number)] for number in range(4)]
    values = rows, rows, dict(enumerate(rows)), rows[0], {row[0]: row[0].number for row in rows}
    return dict(zip(NAMES, values, strict=True), _lazy=UNSET, _flag=False)


def _add(o):
    o._rows.append(row := [o._same[0][0]])
    o._index[len(o._index)] = row


def _fill(o):
    if o._lazy is UNSET:
        o._lazy = {"filled": True}
    return o._lazy["filled"]


def _flag(o):
    o._flag = True


def _extend(o):
    o._first += [3]


def _derive(o):
    o._index = {**o._index, len(o._index): []}


CHANGES = [
    _add,
    _extend,
    _derive,
    lambda o: o._first.append(1),
    lambda o: o._index[1].append(2),
    lambda o: o._rows[2].append(4),
    lambda o: o._same.append(o._rows[3]),
    lambda o: o._rows.append(o._same[3]),
    lambda o: o._index.setdefault(len(o._index), []),
]
LOOKS = [
    _fill,
    _flag,
    lambda o: o._lazy is UNSET or o._lazy["filled"],
    lambda o: o._ranks[o._rows[1][0]],
    *(lambda o, name=name: repr(getattr(o, name)) for name in NAMES),
]


def _run(steps, o):
    return [repr(step(o)) for step in steps]


def _shown(o):
    return [repr(getattr(o, name)) for name in NAMES]


def compare(member, seed):
    @raftd.storable
    @dataclass(eq=False)
    class Tag:
        number: int

    class Root(Holder):
        def __init__(self):
            vars(self).update(_initial(Tag))

    def new():
        return SimpleNamespace(**_initial(Tag))

    numbers, node, model = random.Random(seed), member(Root, 4), new()
    state, root = node.machine.state, node.root
    for _ in range(16):
        kind = numbers.choice(["plain", "fresh", "fresh", "setter", "call", "snapshot"])
        steps = numbers.choices(CHANGES + LOOKS[3 * (kind == "setter") :], k=numbers.randint(1, 4))
        run, allowed = partial(_run, steps), [model]
        if kind == "plain":
            assert root.look(run) == run(model)
        elif kind == "fresh":  # Plain reads get all of its changes or none.
            allowed.append(new())
            assert run_read(state, "look", [run], {}) == run(allowed[-1])
        elif kind == "setter":
            root.run = run
            run(model)
        elif kind == "call":
            name = numbers.choice([*NAMES, "_lazy", "_flag"])
            assert node.call("seen", name) == repr(getattr(new(), name))
            allowed = [new()] if name in NAMES else [model, new()]
        else:
            empty_caches(state)
            allowed.append(new())
        found = _shown(SimpleNamespace(**object.__getattribute__(root, "__dict__")))
        assert found in map(_shown, allowed)
        model = next(each for each in allowed if _shown(each) == found)


@pytest.mark.sample(6)
@pytest.mark.parametrize("seed", range(100))
@pytest.mark.parametrize("large_items", [6, 500])
def test_reads_agree_with_plain_python(member, monkeypatch, large_items, seed):
    monkeypatch.setattr(visits, "LARGE_ITEMS", large_items)
    compare(member, seed)


def _fresh(node, read):
    return run_read(node.machine.state, "look", [read], {})


def test_plain_reads_take_over_a_cursor_with_the_rest_of_a_cache(member):
    (node := member(Holder, 4)).root._outer.append([1])
    node.root.look(move := lambda o: setattr(o, "_inner", o._outer[1]))
    _fresh(node, lambda o: (move(o), _flag(o)))
    assert node.root._inner is node.root._outer[1]


def test_a_setter_moves_a_cursor_and_a_call_resets_it(member):
    (node := member(Holder, 4)).root._outer.append([1])
    node.root.run = lambda o: setattr(o, "_inner", o._inner or o._outer[1])
    assert node.call("seen", "_inner") == "[]"
    assert node.root._inner is node.root._outer[0]


def test_a_group_is_set_aside_twice_during_a_setter(member):
    with _running(node := member(Holder, 4), "setter", lambda o: o._inner):
        for _ in range(2):
            node.root.look(lambda o: o._outer[0].append(1))
            assert node.call("seen", "_inner") == "[]"
    assert node.call("seen", "_outer") == "[[]]"


def test_adding_to_a_large_alias_does_not_copy_the_group_again(member, monkeypatch):
    (node := member(Holder, 4)).root._outer.extend(range(600))
    _fresh(node, add := lambda o: o._outer.append(o._inner) or len(o._outer))
    monkeypatch.delattr(aliases, "_copy_together")
    assert [_fresh(node, add), _fresh(node, add), node.root.look(add)] == [602, 602, 603]


def test_a_setter_sets_a_group_aside_during_a_read(member):
    with _running(node := member(Holder, 4), "read", lambda o: o._inner):
        node.root.run = lambda o: o._inner.append(1)
    assert _fresh(node, lambda o: o._inner is o._outer[0])


class Views(Holder):
    def __init__(self):
        self._left, self._right, self._memo = [0], [1], [2]
        self._rows = [self._left, self._right]
        self._has_left = self._has_right = self._has_memo = False


def _view(name, o):
    if not getattr(o, f"_has{name}"):
        setattr(o, name, [*getattr(o, name), "filled"])
        setattr(o, f"_has{name}", True)
    assert getattr(o, name)[1:] == ["filled"]


EVENTS = {
    "left": lambda node: node.root.look(partial(_view, "_left")),
    "right": lambda node: node.root.look(partial(_view, "_right")),
    "change": lambda node: node.root.look(lambda o: o._rows.append(1)),
    "call": lambda node: node.call("seen", "_has_left"),
    "take over": lambda node: _fresh(node, lambda o: (o._has_left, _flag(o))),
    "both": lambda node: _fresh(node, lambda o: (o._rows.append(1), o._has_memo)),
}


@pytest.mark.sample(2)
@pytest.mark.parametrize("last", ["call", "take over", "both"])
def test_a_flag_is_reset_with_its_alias(member, last):
    for events in permutations(["left", "right", "change", last]):
        (node := member(Views, 4)).root.look(partial(_view, "_memo"))
        for event in (*events, "right", "left"):
            EVENTS[event](node)


@pytest.mark.parametrize("is_fetched_first", [False, True])
def test_a_built_in_function_reads_a_large_alias(member, is_fetched_first):
    class Root(Holder):
        def __init__(self):
            self._seen = set(range(600))
            self._sets = [self._seen]

    def add(number, o):
        assert not is_fetched_first or o._sets[0]
        o._seen.add(number)
        return max(set(o._sets[0]))

    node = member(Root, 4)
    assert [_fresh(node, partial(add, number)) for number in (700, 701, 702)] == [700, 701, 702]


@pytest.mark.parametrize("are_aliases", [False, True])
def test_an_undeclared_object_is_inside_a_declared_one_and_outside(member, are_aliases):
    @raftd.storable
    @dataclass
    class Box:
        items: list

    class Root(Holder):
        def __init__(self):
            items = [SimpleNamespace(count=0)]
            self._pair = [None if are_aliases else items, Box(items)]
            # Many, since a group is copied in any order.
            vars(self).update({f"_items{number}": items for number in range(30 * are_aliases)})

    before = (node := member(Root, 4)).call("seen", "_pair")
    node.root.look(lambda o: setattr(o._pair[1].items[0], "count", 1))
    assert node.call("seen", "_pair") == before


class Buffers(Holder):
    def __init__(self):
        self._buffer = [0] * 600
        self._buffers = [self._buffer]


@pytest.mark.parametrize("is_aside", [False, True])
@pytest.mark.parametrize("has_flag", [False, True])
def test_a_large_alias_is_changed_and_leaves_the_attribute_used_first(member, is_aside, has_flag):
    def renew(o):
        assert o._buffers[0]
        o._buffer.append(1)
        o._buffers[0] = [0] * 600
        return has_flag and _flag(o)

    (node := member(Buffers, 4)).root.look(lambda o: is_aside and o._buffer.append(2))
    _fresh(node, renew)
    assert _fresh(node, lambda o: len(o._buffer)) == 600
    assert "1" not in node.call("seen", "_buffer")


@pytest.mark.parametrize("has_flag", [False, True])
def test_the_program_assigns_an_alias_during_a_linearizable_read(member, has_flag):
    def add(o):
        assert o._buffers[0]
        o._buffer.append(1)
        with ThreadPoolExecutor() as pool:
            pool.submit(setattr, o, "_buffers", []).result()
        return has_flag and _flag(o)

    (node := member(Buffers, 4)).root.look(lambda o: o._buffer.append(2))
    _fresh(node, add)
    assert "1" not in node.call("seen", "_buffer")
    assert node.call("seen", "_buffers") == "[]"


def test_heapq_changes_a_list_that_an_alias_has_lent(member):
    def push(o):
        heappush(o._buffers[0], len(o._buffer))
        return o._buffers == [[0] * 600 + [600]]

    assert member(Buffers, 4).root.look(lambda o: o._buffer and push(o))


class Tables(Holder):
    def __init__(self):
        super().__init__()
        self._rows = [[number] for number in range(600)]
        self._tables = [self._rows]
        self._shelves = [self._tables]
        self._pair = self._tables, None  # A tuple leads past the stand-ins.

    @cached_property
    def sources(self):
        return [self._rows]


def test_the_replacement_of_a_large_part_is_not_searched(member):
    class Memo(UserDict):
        def __missing__(self, key):
            self[key] = None

    def replace(o):
        assert o._shelves[0][0]
        assert o._rows
        o._shelves[0] = memo

    memo = Memo()
    member(Tables, 4).root.look(replace)
    assert not memo


@pytest.mark.parametrize("size", [None, 3, 600])
def test_a_linearizable_read_replaces_a_used_part_through_a_tuple(member, size):
    def replace(o):
        assert o._tables[0][2]
        o._pair[0][0] = new
        return len(o._tables[0] or ())

    new = size and [0] * size
    before = (node := member(Tables, 4)).call("seen", "_tables")
    node.root.look(lambda o: o._tables.append(1))
    assert _fresh(node, replace) == (size or 0)
    assert not any(new or ())
    assert node.call("seen", "_tables") == before


@pytest.mark.parametrize("keep", [lambda o: o.sources, lambda o: o._inner.append(o._rows)])
def test_keeping_a_large_container_does_not_reveal_a_memo(member, keep):
    (node := member(Tables, 4)).root.look(lambda o: (keep(o), o._outer, o._memo.update(new=1)))
    assert not _fresh(node, lambda o: "new" in o._memo)


def test_a_linearizable_read_uses_a_part_during_a_temporary_change(member):
    def last(o):
        (rows := o._memo["pair"][0]).reverse()
        found = o._memo["rows"][0]
        rows.reverse()
        return found

    rows = [[number] for number in range(600)]
    (node := member(Holder, 4)).root._memo.update(rows=rows, pair=(rows, None))
    before = node.call("seen", "_memo")
    node.root.look(lambda o: o._memo.update(new=1))
    assert _fresh(node, last) == [599]
    assert node.call("seen", "_memo") == before


def test_an_assigned_attribute_is_no_alias_even_if_its_former_id_returns(member):
    root = (node := member(Tables, 4)).root
    recycled, root._shelves = root._shelves, []
    recycled.clear()  # Python does the same when it reuses the memory of a freed list.
    root._shelves = recycled
    root.look(lambda o: o._rows.append(1))
    root._shelves.append(5)
    node.call("seen", "_rows")
    assert root._shelves == [5]


def test_an_augmented_assignment_keeps_an_alias(member):
    root = (node := member(Tables, 4)).root
    root._shelves += [5]
    before = node.call("seen", "_shelves")
    root.look(lambda o: o._rows.append(1))
    assert node.call("seen", "_shelves") == before


@pytest.mark.parametrize("kind", ["read", "setter"])
def test_an_augmented_assignment_keeps_an_alias_that_is_in_use(member, kind):
    with _running(node := member(Holder, 4), kind, lambda o: o._outer):
        node.root._outer += []
    node.root.look(lambda o: o._inner.append(1))
    assert node.call("seen", "_outer") == "[[]]"


def _with_class_aliases():
    class Root(Holder):
        _rows: ClassVar = []
        _tables: ClassVar = [_rows]

        def __init__(self):
            self._shelves, self._same = [self._rows], self._rows

    return Root


def test_a_failed_deletion_keeps_an_alias(member):
    node = member(_with_class_aliases(), 4)
    with pytest.raises(AttributeError):
        del node.root._tables
    node.root.look(lambda o: o._rows.append(1))
    assert node.call("seen", "_tables") == "[[]]"


def test_the_start_of_another_node_leaves_an_assigned_attribute_out(member):
    root = (node := member(kind := _with_class_aliases(), 4)).root
    recycled, root._shelves = root._shelves, []
    recycled.clear()
    root._shelves = recycled
    member(kind, 4)
    root.look(lambda o: o._rows.append(1))
    root._shelves.append(5)
    assert node.call("seen", "_shelves") == "[5]"


def test_the_end_of_a_read_leaves_an_assigned_attribute_out(member):
    with _running(node := member(Tables, 4), "read", lambda o: o._rows.append(1)):
        node.root._shelves = []
    # It would have the id of a freed copy, which a later value gets only by chance.
    assert not node.machine.state.aliases.get(("", "_shelves"))


@pytest.mark.parametrize("name", ["_shelves", "_tables"])  # A later node finds only one of them.
def test_a_later_node_leaves_out_an_attribute_with_its_first_value_back(member, name):
    rows = []

    class Root(Holder):
        def __init__(self):
            self._shelves, self._tables = [rows], [rows]

    root = (node := member(Root, 4)).root
    first = getattr(root, name)
    setattr(root, name, [])
    setattr(root, name, first)
    member(Root, 4).root.look(lambda o: o._tables[0].append(1))
    first[:] = [5]
    assert node.call("seen", name) == "[5]"


def test_a_later_node_leaves_out_an_assigned_attribute_that_was_set_aside_alone(member):
    rows = []

    class Root(Holder):
        def __init__(self):
            self._shelves = [rows]

    root = (node := member(Root, 4)).root
    member(Root, 4).root.look(lambda o: o._shelves[0].append(1))
    first, root._shelves = root._shelves, []
    root._shelves = first
    member(Root, 4).root.look(lambda o: o._shelves[0].append(2))
    first[:] = [5]
    assert node.call("seen", "_shelves") == "[5]"
