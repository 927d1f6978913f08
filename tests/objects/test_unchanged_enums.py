"""An unchanged enum of cluster version 3 starts and keeps its keys, whatever its values hold."""

import pytest

from tests.objects.changes import kinds
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
@raftd.storable
@dataclasses.dataclass(frozen=True)
class Limit:
    rate: int
    burst: int = 5

class Price:
    def __init__(self, amount): self.amount = amount

raftd.storable(Price, encode=lambda price: int(price.amount), decode=Price)

class Root(raftd.Replicated):
    def __init__(self):
        self.plans, self.named = raftd.ReplicatedSet(), raftd.ReplicatedDict()
"""
_BASES = ["tuple", "list", "frozenset"]
_LIMITS = "frozenset([Limit(1), Limit(2, 1), Limit(3, 9)])"
_CONSTANTS = ["1.0", "0.1", "'é'", "Decimal('1.10')", "(1, b'x')", "Limit(1)", "Price(2)", _LIMITS]
_RANDOM = "uuid.uuid4()"


def _source(base, value):
    enum = f"@raftd.storable\nclass Plan({base}, enum.Enum):\n"
    return f"{kinds.HEAD}{_SOURCE}{enum}    PRO = {base}(['pro', {value}])"


def _restarted(cluster, source):
    for node in cluster.nodes:
        node.start(Program(source), node.checkpoint())
        cluster.record(node)
        yield node, node.program.enter()


@pytest.mark.sample(5)
@pytest.mark.parametrize("value", [*_CONSTANTS, _RANDOM, "len", "Price(float('inf'))"])
@pytest.mark.parametrize("base", _BASES)
def test_it_starts_again(base, value):
    cluster = Cluster(source := _source(base, value))
    for node, module in _restarted(cluster, source):
        assert "Plan" in node.machine.state.schemas
        assert cluster.call(node, "named.setdefault", "a", module.Plan.PRO) is module.Plan.PRO


@pytest.mark.sample(2)
@pytest.mark.parametrize("value", [*_CONSTANTS, _RANDOM])
@pytest.mark.parametrize("base", _BASES)
def test_it_has_one_key(base, value):
    keys = []
    for version in [4] if value == _RANDOM else [3, 4]:
        cluster = Cluster(source := _source(base, value), version)
        for node, module in _restarted(cluster, source):
            cluster.call(node, "plans.add", module.Plan.PRO)
            assert module.Plan.PRO in node.root.plans
            keys += node.root.plans.items
    assert len(set(keys)) == 1


def test_a_new_class_with_a_fixed_set_starts_again():
    cluster = Cluster(source := kinds.HEAD + _SOURCE)
    source += "@raftd.storable\n@dataclasses.dataclass\nclass Quota:\n"
    source += f"    limits: frozenset = dataclasses.field(default={_LIMITS}, init=False)"
    for _ in range(2):
        assert all(node.is_up for node, _ in _restarted(cluster, source))
