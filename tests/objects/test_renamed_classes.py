"""A class that is renamed without a declaration is refused."""

import pytest

from tests.objects.changes import renames
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.parametrize("history", renames.HISTORIES)
@pytest.mark.parametrize("shape", renames.SHAPES)
def test_an_undeclared_rename_is_refused(shape, history):
    renames.replace(shape, history)


def test_a_class_that_replaces_an_unused_one_is_recorded_once_all_members_have_it():
    source = "import enum, raftd\nRoot = raftd.ReplicatedSet\nraftd.storable(enum.Enum({!r}, {!r}))"
    cluster = Cluster(source.format("Old", "A"))
    for node in cluster.nodes:
        assert "New" not in node.machine.state.schemas
        node.start(Program(source.format("New", "B")), node.checkpoint())
        cluster.prepare(node)
    recorded = node.machine.state.schemas
    assert (recorded["Old"].is_retired, recorded["New"].is_retired) == (True, False)
