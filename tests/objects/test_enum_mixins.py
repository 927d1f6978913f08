"""A member of an enum that extends a built-in type has one key, whichever code a node runs."""

import pytest

from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program
from tests.objects.changes.run import Run

pytestmark = [pytest.mark.usefixtures("declared"), pytest.mark.parametrize("kind", kinds.MIXINS)]

_SOURCE = """
@raftd.storable
@dataclasses.dataclass(frozen=True)
class Order:
    number: int
    {field}

class Root(raftd.Replicated):
    def __init__(self):
        self.orders = raftd.ReplicatedSet()

    @raftd.replicated
    def drain(self):
        plain, named = self.orders
        return [plain == named, self.orders.discard(named)]
"""


@pytest.mark.sample(1)
def test_other_values_keep_the_keys_or_are_refused(kind):
    (case,) = (each for each in kinds.cases() if each.name == f"{kind}: members get other values")
    Run(case, "ReplicatedSet", 1).run()


@pytest.mark.sample(4)
def test_a_node_that_only_carries_the_member_finds_its_item(kind):
    start, form = kinds.MIXINS[kind]
    old = kinds.HEAD + _SOURCE.format(field="")
    new = kinds.HEAD + _SOURCE.format(field="rate: object = None")
    new += f"@raftd.storable\nclass Rate{start}\n    LOW = {form.format(1)}"
    cluster = Cluster(old)
    caller, _, rolled_back = cluster.nodes
    for node in cluster.nodes:
        node.start(Program(new), node.checkpoint())
    cluster.record(caller)
    module = caller.program.enter()
    cluster.call(caller, "orders.update", [module.Order(1), module.Order(1, module.Rate.LOW)])
    rolled_back.start(Program(old), rolled_back.checkpoint())
    assert cluster.call(rolled_back, "drain") == [False, True]
