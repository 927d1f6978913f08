"""Plain sets and dict keys on a member that lacks their classes."""

import pytest

from tests.objects.changes.cluster import Cluster
from tests.objects.test_row_limits import WITHOUT_CLASS, deploy

pytestmark = pytest.mark.usefixtures("declared")

KNOWN = f"""{WITHOUT_CLASS}
@raftd.storable
@dataclasses.dataclass(frozen=True)
class Known:
    a: object
    def __hash__(self):
        return hash(getattr(self.a, "name", self.a))
"""
ALL = f"""{KNOWN}
Right = raftd.storable(enum.Flag("Right", "READ WRITE"))
Token = raftd.storable(dataclasses.make_dataclass("Token", [], eq=False))

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Item:
    a: object
    notes: list = dataclasses.field(default_factory=list, hash=False)

Money = dataclasses.make_dataclass("Money", ["mills"], frozen=True)
raftd.storable(Money, encode=lambda money: money.mills // 10, decode=lambda n: Money(n * 10))
raftd.storable(Money, version=2, encode=lambda money: money.mills, decode=Money)
"""


@pytest.mark.parametrize("container", ["set", "dict.fromkeys"])
@pytest.mark.parametrize(
    "items",
    [
        "Item(None), Item(Right.READ)",
        "Item(Known(None)), Item(Known(Right.READ))",
        "Right.RUN, Right.WRITE",
        "Money(1), Money(10)",
        "Token(), Token()",
    ],
)
def test_they_stop_no_other_call_and_move_whole(container, items):
    cluster = Cluster(ALL)
    first = cluster.nodes[0]
    deploy(cluster, ALL.replace("READ WRITE", "READ RUN WRITE"), 3)
    cluster.call(first, "run", f"self.held = {container}([{items}]); self.queue.put(self.held)")
    deploy(cluster, KNOWN, 1)
    cluster.call(first, "run", "pass")
    assert len(cluster.call(first, "queue.get")) == 2
    assert [len(node.root.held) for node in cluster.running()] == [2] * 3


@pytest.mark.parametrize("item", ["Item(n)", "Item((Known(n),))", "Item(Money(n))"])
def test_their_hashes_differ_so_that_loading_is_not_quadratic(item):
    cluster = Cluster(ALL)
    cluster.call(cluster.nodes[0], "run", f"self.held = {{{item} for n in range(100, 200)}}")
    deploy(cluster, KNOWN, 1)
    held = cluster.nodes[2].root.held
    cluster.nodes[2].program.enter()
    assert len(set(map(hash, held))) == 100
