"""Repeated reads do not decode a large stored value that cannot change."""

from dataclasses import dataclass, field
from functools import cached_property

import pytest

import raftd
from raftd.objects.state import caches, publish
from raftd.objects.state.runner import run_read
from raftd.objects.state.visits import LARGE_ITEMS

VALUES = {
    "frozenset": lambda first: frozenset([first, *range(9, 9 + LARGE_ITEMS)]),
    "frozenset of tuples": lambda first: frozenset([first, *enumerate(range(LARGE_ITEMS))]),
    "bytes": lambda first: bytes([first] * (1 + LARGE_ITEMS)),
    "set": lambda first: {first, *range(9, 9 + LARGE_ITEMS)},
}


class Filter(raftd.Replicated):
    def __init__(self):
        self._memo = {}

    _limit = cached_property(lambda self: 3)
    _hits = cached_property(lambda self: [])

    @raftd.replicated
    def block(self, kind, number):
        self.blocked = self._blocked = VALUES[kind](number)

    @raftd.readonly
    def has(self, name, number, beside):
        BESIDE[beside](self)
        return number in getattr(self, name)


BESIDE = {
    "nothing": lambda self: None,
    "constant": lambda self: self._limit,
    "counter": lambda self: self._hits.append(1),
    "memo": lambda self: self._memo.setdefault(0, self._limit),
}


@pytest.mark.sample(12)
@pytest.mark.parametrize("kind", VALUES)
@pytest.mark.parametrize("beside", BESIDE)
@pytest.mark.parametrize("name", ["blocked", "_blocked"])
@pytest.mark.parametrize("way", ["plain", "linearizable"])
def test_a_lookup_decodes_nothing(member, monkeypatch, kind, beside, name, way):
    def has(number):
        args = [name, number, beside]
        return (
            one.root.has(*args) if way == "plain" else run_read(one.machine.state, "has", args, {})
        )

    one = member(Filter, 4)
    for number in (1, 2):
        one.call("block", kind, number)
        assert has(number)
        with monkeypatch.context() as patch:
            for module in (caches, publish):
                patch.setattr(module, "decode", lambda row: pytest.fail("it was decoded again"))
            assert has(number)
            assert not has(number - 1)


@pytest.mark.usefixtures("declared")
def test_a_change_inside_an_item_of_a_large_frozenset_is_undone(member):
    @raftd.storable
    @dataclass(unsafe_hash=True)
    class Tag:
        number: int
        uses: int = field(default=0, compare=False)

    class Tags(raftd.Replicated):
        def __init__(self):
            self.all = frozenset(map(Tag, range(LARGE_ITEMS + 1)))

        @raftd.readonly
        def use(self):
            first = min(self.all, key=lambda tag: tag.number)
            first.uses += 1
            return first.uses

    state = member(Tags, 4).machine.state
    assert [run_read(state, "use", [], {}) for _ in range(3)] == [1, 1, 1]
