"""The limits of a value are the same on all members, and a changed class blocks no other call."""

import pytest

from raftd.objects.format import codec
from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")

WITHOUT_CLASS = f"""{kinds.HEAD}
class Root(raftd.Replicated):
    def __init__(self):
        self.held, self.calls, self.queue = None, 0, raftd.ReplicatedQueue()
        self.prices = raftd.ReplicatedDict()

    @raftd.replicated
    def run(self, code):
        exec(code, globals() | locals())
        self.calls += 1

def chain(levels):
    return Item(chain(levels - 1)) if levels else 0
"""
RECORD = WITHOUT_CLASS + "@raftd.storable\n@dataclasses.dataclass\nclass Item:\n    a: object\n"
HOOKS = RECORD + "raftd.storable(Item, encode=lambda item: item.a, decode=Item)"


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(codec, "VALUE_BYTES_MAX", 4000)
    monkeypatch.setattr(codec, "VALUE_DEPTH_MAX", 20)


def deploy(cluster, source, count):
    for node in cluster.nodes[-count:]:
        node.start(Program(source), node.checkpoint())
    cluster.record(cluster.nodes[0])


@pytest.mark.parametrize(
    ("value", "smaller", "larger"),
    [
        ("[Item(1)] * 100", "self.held[1:]", "self.held + [1]"),
        ("chain(20)", "self.held.a", "Item(self.held)"),
    ],
    ids=["size", "depth"],
)
def test_a_value_that_a_new_field_takes_over_a_limit_may_stay_and_shrink(value, smaller, larger):
    cluster = Cluster(RECORD)
    node = cluster.nodes[0]
    cluster.call(node, "run", f"self.held = {value}")
    deploy(cluster, RECORD + "    tags: tuple = ()", 3)
    cluster.call(node, "run", "pass")
    with pytest.raises(TypeError, match="be stored"):
        cluster.call(node, "run", f"self.held = {larger}")
    cluster.call(node, "run", f"self.held = {smaller}")
    assert [each.root.calls for each in cluster.nodes] == [3] * 3


def test_a_member_without_the_hooks_counts_the_same_size():
    cluster = Cluster(HOOKS)
    first, _, last = cluster.nodes
    last.is_up = False
    items = [first.program.enter().Item(1)] * 100
    cluster.call(first, "queue.put", items)
    deploy(cluster, WITHOUT_CLASS, 1)
    cluster.catch_up(last)
    assert len(last.root.queue) == 1


def test_a_member_without_the_class_counts_the_same_depth():
    cluster = Cluster(RECORD)
    cluster.call(cluster.nodes[0], "run", "self.queue.put(chain(15))")
    deploy(cluster, WITHOUT_CLASS, 1)
    cluster.call(cluster.nodes[0], "queue.get")
    assert [len(node.root.queue) for node in cluster.nodes] == [0] * 3


def test_a_member_without_the_hooks_also_finds_a_value_unchanged():
    cluster = Cluster(HOOKS)
    first, _, last = cluster.nodes
    price = first.program.enter().Item(1)
    cluster.call(first, "prices.set", "tea", price)
    last.is_up = False
    cluster.call(first, "prices.set", "tea", price)
    deploy(cluster, WITHOUT_CLASS, 1)
    cluster.catch_up(last)
    assert last.digest == first.digest
