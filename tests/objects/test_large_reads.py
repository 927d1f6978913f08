"""A read of a large attribute gives what plain Python gives, and leaves no trace."""

import bisect
import collections
import copy
import dataclasses
import heapq
import json
import pickle
import random

import pydantic
import pytest

import raftd
from raftd.objects.state import visits
from raftd.objects.state.runner import run_read

_SIZE = 12
_NAMES = {each.__name__: each for each in (bisect, collections, copy, heapq, json, pickle)}
_NAMES["dump"] = pydantic.TypeAdapter(dict | list | set | collections.deque).dump_python

_ON_DICTS = (
    "x['3']; x.get('3'); x.get('no', 1); x['no']; '3' in x; list(x); list(reversed(x)); dict(x);"
    " {**x}; x.copy(); list(x.items()); list(reversed(x.values())); x.keys() & {'1'}; x | {};"
    " ('3', [3]) in x.items(); x['3'].append(1); x.get('4').clear();"
    " x.setdefault('n', []).append(1); x.__setitem__('3', [0]); x.__setitem__('m', [0]);"
    " x.pop('5', None); x.popitem(); x.update(z=[1]); [v.append(0) for v in x.values()];"
    " next(iter(x.items()))[1].append(2); dict(x)['6'].append(1); x.copy()['7'].append(1);"
    " x.move_to_end('2'); x.default_factory is list; json.dumps(x); dump(x)"
)
_ON_SEQUENCES = (
    "x[3]; x[-1]; x[99]; x[2:5]; list(reversed(x)); [3] in x; x.index([3]); [[0]] + x; x + x;"
    " sorted(x); bisect.bisect(x, [4]); x[3].append(1); x[-2].append(1); x[1:3][1].append(1);"
    " x.append([0]); x.pop(); x.reverse(); x.insert(1, [1]); x.extend(x); heapq.heappop(x);"
    " heapq.heappush(x, [-1]); heapq.heapreplace(x, [50]); [v.append(0) for v in x]; x.rotate();"
    " x.__setitem__(2, [7]); x.maxlen; json.dumps(x); dump(x)"
)
_ON_SETS = "3 in x; x.add(50); x.add(3); x.discard(4); x & {1}; {1} | x; {1, 99} - x; dump(x)"
_ON_ALL = (
    "x; len(x); bool(x); x == copy.copy(x); copy.deepcopy(x); pickle.loads(pickle.dumps(x));"
    " isinstance(x, dict); x.__class__.__name__"
)


def _pairs():
    return {str(n): [n] for n in range(_SIZE)}


_KINDS = {
    "dict": (_pairs, _ON_DICTS),
    "defaultdict": (lambda: collections.defaultdict(list, _pairs()), _ON_DICTS),
    # Pydantic ignores ``move_to_end`` in a plain OrderedDict, so its order is no reference.
    "OrderedDict": (
        lambda: collections.OrderedDict(_pairs()),
        _ON_DICTS.replace("dump(x)", "sorted(dump(x).items())"),
    ),
    "Counter": (lambda: collections.Counter(_pairs().keys()), _ON_DICTS + "; x.most_common(2)"),
    "list": (lambda: list(_pairs().values()), _ON_SEQUENCES),
    "set": (lambda: set(range(_SIZE)), _ON_SETS),
    "deque": (lambda: collections.deque(_pairs().values(), 14), _ON_SEQUENCES),
}


@pytest.fixture(autouse=True)
def _small_limit(monkeypatch):
    monkeypatch.setattr(visits, "LARGE_ITEMS", 4)


def _results(fetch, codes):
    found, held = [], fetch()
    for code in codes:
        try:
            result = eval(code, {**_NAMES, "x": held if codes[0] < "x" else fetch()})
            found.append(repr(sorted(result) if isinstance(result, set) else result))
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            found.append(type(error).__name__)
    return found


class Tables(raftd.Replicated):
    def __init__(self, make, name):
        self._name = name
        setattr(self, name, make())

    @raftd.readonly
    def read(self, codes, path):
        return _results(lambda: eval(f"value{path}", {"value": getattr(self, self._name)}), codes)

    @raftd.replicated
    def look(self, path):
        return self.read(["x"], path)


@pytest.mark.sample(2)
@pytest.mark.parametrize("seeds", [20, pytest.param(1000, marks=pytest.mark.long)])
@pytest.mark.parametrize(
    ("kind", "name"),
    [(kind, "_table") for kind in _KINDS] + [("defaultdict", "table"), ("list", "table")],
)
def test_reads_of_a_large_container(member, kind, name, seeds):
    make, codes = _KINDS[kind]
    codes = f"{codes}; {_ON_ALL}".split("; ")
    for seed in range(seeds):
        chance = random.Random(seed)
        path, whole = chance.choice([("", make), ("['in'][0]", lambda: {"in": [make(), []]})])
        one = member(lambda whole=whole: Tables(whole, name), 4)
        for _ in range(6):
            some = chance.choices(codes, k=chance.randint(1, 4))
            if chance.random() < 0.2:
                one.root.read(some, path)
                continue
            found = run_read(one.machine.state, "read", [some, path], {})
            assert found == _results(lambda plain=make(): plain, some), (seed, some)  # noqa: B008
        assert one.call("look", path) == _results(make, ["x"]), seed


def test_plain_reads_keep_their_cache_and_see_what_the_program_changes(member):
    table = _pairs()
    root = member(lambda: Tables(lambda: table, "_table"), 4).root
    assert root.read(["x['1']"], "") == ["[1]"]
    table["1"] = "through another name"
    assert root.read(["x['1']"], "") == ["'through another name'"]
    root._table["2"] = "through the object"
    assert root.read(["dump(x)['2']"], "") == ["'through the object'"]
    root.read(["x.setdefault('cached', 1)"], "")
    assert (root.read(["x['cached']"], ""), table["cached"]) == (["1"], 1)


@pytest.mark.parametrize("kind", _KINDS)
def test_a_read_makes_another_container_of_the_same_class(member, monkeypatch, kind):
    report = dataclasses.make_dataclass("Report", ["x"])
    monkeypatch.setitem(_NAMES, "asdict", lambda x: dataclasses.asdict(report(x)))
    codes = ["asdict(x)", "type(x)()", "type(x)(x)"] + ["x.fromkeys('a')"] * ("ict" in kind)
    make = _KINDS[kind][0]
    assert member(lambda: Tables(make, "_table"), 4).root.read(codes, "") == _results(make, codes)


@dataclasses.dataclass
class Entry:
    hits: int = dataclasses.field(default=0, compare=False)


@pytest.mark.parametrize("size", [1, _SIZE])
@pytest.mark.parametrize(
    "code",
    [
        "x.__setitem__('in', x.pop('in'))",
        "x['in'].__setitem__('a', x['in'].pop('a'))",
        "x['in'].__setitem__('a', True)",
        "setattr(x['in']['b'], 'hits', 1)",
    ],
)
@pytest.mark.usefixtures("declared")
def test_a_change_that_leaves_a_value_equal_has_no_trace(member, size, code):
    def make():
        return {"in": {"a": 1, "b": Entry()}, **dict.fromkeys(map(str, range(size)))}

    raftd.storable(Entry)
    one = member(lambda: Tables(make, "_table"), 4)
    for _ in range(2):
        assert run_read(one.machine.state, "read", [["x", code], ""], {})[0] == repr(make())
        one.root.read([code], "")
    assert one.call("look", "") == [repr(make())]


def test_a_read_of_a_tree_whose_nodes_know_their_parent(member):
    tree = {"children": []}
    tree["children"].append({"parent": tree})
    one = member(lambda: Tables(lambda: tree, "_table"), 4)
    assert one.root.read(["len(x.copy())", "x['children'].sort(key=id)"], "") == ["1", "None"]
    assert not one.machine.state.untraced
    assert one.root.read(["x['children'].pop()['parent']['children']"], "") == ["[]"]
    assert one.call("look", "['children'].__len__()") == ["1"]


def test_a_change_that_a_read_takes_back_is_gone_for_the_next(member):
    root = member(lambda: Tables(lambda: list(range(_SIZE)), "_table"), 4).root
    root.read(["x.reverse()", "x.reverse()"], "")
    assert root.read(["heapq.heappop(x)"], "") == ["0"]


def test_a_part_that_two_keys_lead_to_has_no_trace(member):
    one = member(lambda: Tables(lambda: dict.fromkeys(_pairs(), []), "_table"), 4)  # noqa: RUF024
    one.root.read(["x['1'].append(1)"], "")
    assert one.call("look", "['2']") == ["[]"]


def test_a_read_compares_only_the_items_that_it_uses(member):
    compared = []

    class Item(list):
        def __iter__(self):
            compared.append(self)
            return super().__iter__()

    one = member(lambda: Tables(lambda: {n: Item([n]) for n in range(100)}, "_table"), 4)
    for _ in range(2):
        one.root.read(["x[5]"], "")
        run_read(one.machine.state, "read", [["x[5]"], ""], {})
    assert {item[0] for item in compared} == {5}
