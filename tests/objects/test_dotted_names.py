"""An attribute whose name has a dot is stored like any other, and is not taken for a path."""

import pytest

from tests.objects.changes.cluster import Cluster

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
import raftd

class Root(raftd.Replicated):
    def __getattr__(self, name): raise AttributeError(name)

    @raftd.replicated
    def begin(self, name): setattr(self, name, [])

    @raftd.replicated
    def add(self, name, item): getattr(self, name).append(item)
"""


@pytest.mark.parametrize("name", ["_hosts.eu", "hosts.eu"])
def test_a_call_does_not_see_the_programs_own_change(name):
    node = (cluster := Cluster(_SOURCE)).nodes[0]
    cluster.call(node, "begin", name)
    getattr(node.root, name).append("outside")
    cluster.call(node, "add", name, "inside")
    assert [getattr(each.root, name) for each in cluster.nodes] == [["inside"]] * 3
