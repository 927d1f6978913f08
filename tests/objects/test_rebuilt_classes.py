"""A decorator that makes a class anew, as for slots, keeps the hooks that the class inherits."""

from dataclasses import dataclass, field

import pytest

import raftd


@pytest.mark.parametrize("slots", [False, True])
def test_each_inherited_hook_runs_once(member, slots):
    class Doubling:
        def __setattr__(self, name, value):
            super().__setattr__(name, 2 * value if name == "number" else value)

        def __delattr__(self, name):
            super().__delattr__(name.lower())

    @dataclass(slots=slots)
    class Base(Doubling, raftd.Replicated):
        number: int

    @dataclass(slots=slots)
    class Root(Base):
        @raftd.replicated
        def run(self):
            del self.NUMBER
            self.number = 3
            return self.number

    assert (Base(1).number, member(lambda: Root(1), 4).call("run")) == (2, 6)


@pytest.mark.parametrize("slots", [False, True])
def test_a_decorator_finds_no_hook_that_the_class_has_only_inherited(member, slots):
    @dataclass(frozen=True, slots=slots)
    class Base(raftd.Replicated):
        names: list = field(default_factory=list)

    member(Base, 4)

    @dataclass(frozen=True, slots=slots)
    class Root(Base):
        @raftd.replicated
        def run(self):
            self.names.append("a")
            return self.names

    assert member(Root, 4).call("run") == ["a"]
