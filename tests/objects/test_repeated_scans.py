"""Reads that scan a private container again and again are cheap, and still leave no trace."""

import array
import collections
import dataclasses
import sys

import pydantic
import pytest

import raftd
from raftd.objects.state import visits

pytestmark = pytest.mark.usefixtures("declared")


@dataclasses.dataclass
class Plain:
    value: object


@dataclasses.dataclass(slots=True)
class Slotted:
    value: object


class Model(pydantic.BaseModel):
    value: object


class Catalog(raftd.Replicated):
    def __init__(self, items):
        self._shelves = {"top": items}

    @raftd.readonly
    def scan(self, statement=""):
        exec(statement, {"x": list(self._shelves["top"])[-1]})

    @raftd.replicated
    def last(self):
        return repr(self._shelves["top"][-1])


_CHANGES = {
    "x.value = True": lambda: 1,
    "del x.value": lambda: 1,
    "x.value['b'] = x.value.pop('a')": lambda: {"a": 1},
    "x.value['a'] = 2": lambda: {"a": 1},
    "x.value[0].append(x.value[1].pop())": lambda: ([], [1]),
    "x.value.move_to_end('a')": lambda: collections.OrderedDict(a=1, b=1),
    "x.value.default_factory = None": lambda: collections.defaultdict(int),
    "x.value.rotate()": lambda: collections.deque("ab"),
    "x.value ^= {1, 2}": lambda: {1},
    "x.value[0] = 1": lambda: bytearray(1),
    "x.value[0] = 2": lambda: array.array("b", [0]),
}


@pytest.mark.sample(2)
@pytest.mark.parametrize("size", [1, 12])
@pytest.mark.parametrize("kind", [Plain, Slotted, Model])
def test_a_change_after_many_scans_has_no_trace(member, monkeypatch, kind, size):
    monkeypatch.setattr(visits, "LARGE_ITEMS", 4)
    raftd.storable(kind)
    for statement, make in _CHANGES.items():
        one = member(lambda make=make: Catalog([kind(value=make()) for _ in range(size)]), 4)
        before = one.call("last")
        for each in ("", "", "", statement):
            assert not one.machine.state.untraced
            one.root.scan(each)
        assert one.call("last") == before, statement


@pytest.mark.sample(1)
@pytest.mark.parametrize("size", [400, 1500])
@pytest.mark.parametrize("kind", [Plain, Slotted, Model])
def test_a_repeated_scan_runs_few_functions_for_each_item(member, kind, size):
    raftd.storable(kind)
    values = [pydantic.HttpUrl("http://a.example"), *([n] for n in range(size))]
    root = member(lambda: Catalog([kind(value=each) for each in values]), 4).root
    for _ in range(2):
        root.scan()
    events = collections.Counter()
    sys.setprofile(lambda frame, event, argument: events.update([event]))
    try:
        root.scan()
    finally:
        sys.setprofile(None)
    assert events["call"] < 5 * size
