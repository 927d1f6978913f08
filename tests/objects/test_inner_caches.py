"""Filling a cached property does not change the private object that has it."""

import pytest

from tests.objects.changes import inner_caches
from tests.objects.changes.cluster import Cluster

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.sample(8)
@pytest.mark.parametrize("case", inner_caches.CASES, ids=str)
def test_members_agree_after_a_read_on_one(case):
    inner_caches.compare(*case)


@pytest.mark.parametrize("statement", ["pass", "self.a = Part()"])
def test_version_3_stores_a_model_as_released(statement):
    head = inner_caches.HEADS["model"]
    cluster = Cluster(inner_caches.SOURCE.format(head=head, is_declared=True, hooks=""), 3)
    cluster.call(cluster.nodes[0], "run", statement)
    assert cluster.nodes[0].machine.state.row("a._settings")
