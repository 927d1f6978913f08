"""A read sees what the program has done to a large private set through another reference."""

import pytest

from raftd.objects.state.runner import run_read
from tests.objects.changes.cluster import CLUSTER_VERSION, Node, Program

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
import copy, raftd
HELD = set(range(600))
INDEX = {"a": set(HELD)}
class Root(raftd.Replicated):
    _of_class = set(HELD)
    _first = _second = set(HELD)
    def __init__(self): self._held, self._sets_by_key, self._own = HELD, INDEX, set(HELD)
    @raftd.readonly
    def copies_once(self):
        index, inner = copy.deepcopy([self._sets_by_key, self._sets_by_key["a"]])
        return index["a"] is inner
    @raftd.readonly
    def read(self, name): return sorted({1, 700}.intersection(eval(f"self.{name}")))
"""


@pytest.mark.parametrize(
    ("name", "reference"),
    [
        ("_held", "HELD"),
        ("_sets_by_key['a']", "INDEX['a']"),
        ("_of_class", "Root._of_class"),
        ("_own", "root._own"),
    ],
)
def test_an_item_is_replaced(name, reference):
    node = Node(Program(_SOURCE), CLUSTER_VERSION)
    state = node.machine.state
    held = eval(reference, vars(node.program.module), {"root": state.objects[""]})
    assert run_read(state, "read", [name], {}) == [1]
    held ^= {1, 700}
    assert run_read(state, "read", [name], {}) == [700]


def test_a_set_that_only_the_object_holds_is_not_compared(monkeypatch):
    monkeypatch.setattr("raftd.objects.state.advice.warn_of_cost", pytest.fail)
    state = Node(Program(_SOURCE), CLUSTER_VERSION).machine.state
    assert [run_read(state, "read", ["_own"], {}) for _ in range(2)] == [[1], [1]]


def test_two_attributes_hold_one_set():
    node = Node(Program(_SOURCE), CLUSTER_VERSION)
    for expected in [1], [700]:
        for name in "_first", "_second":
            assert run_read(node.machine.state, "read", [name], {}) == expected
        node.program.module.Root._first.symmetric_difference_update({1, 700})


def test_a_deep_copy_keeps_a_set_shared():
    assert run_read(Node(Program(_SOURCE), CLUSTER_VERSION).machine.state, "copies_once", [], {})
