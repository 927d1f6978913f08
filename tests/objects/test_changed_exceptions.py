"""A call that raises changes no data, so a release may raise another class."""

from itertools import combinations

import pytest

from tests.objects.changes.cluster import Cluster, Program, Wrong

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
import raftd

class SoldOut(ValueError): pass
class OutOfStock(Exception): pass

class Root(raftd.Replicated):
    @raftd.replicated
    def order(self, number):
        if number % 2 == 0:
            {}
        self.last = number
"""
_FAILURES = "raise ValueError(1)", "raise SoldOut(1)", "raise OutOfStock('x' * 70_000)"


def order_during_upgrade(old, new, in_batch, cluster_version=4):
    cluster = Cluster(_SOURCE.format(old), cluster_version)
    node = cluster.nodes[0]
    node.start(Program(_SOURCE.format(new)), node.checkpoint())
    for _ in range(2):
        if in_batch:
            cluster.batch(node, "order", [(number,) for number in range(4)], b"key")
        else:
            cluster.propose(node, b'["order", [0], {}, []]', b"key")
    assert cluster.running() == cluster.nodes


@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize(("old", "new"), list(combinations(_FAILURES, 2)))
def test_members_agree_if_all_raise(old, new, in_batch):
    order_during_upgrade(old, new, in_batch)


@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize("new", ["return", "return 'raised'", "pass"])
def test_members_differ_if_only_some_raise(new, in_batch):
    with pytest.raises(Wrong, match="verify reports a difference"):
        order_during_upgrade(_FAILURES[0], new, in_batch)


def test_the_digest_of_version_3_has_the_class():
    with pytest.raises(Wrong, match="verify reports a difference"):
        order_during_upgrade(*_FAILURES[:2], in_batch=False, cluster_version=3)
