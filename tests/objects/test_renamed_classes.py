"""A class that is renamed without a declaration is refused."""

import pytest

from tests.objects.changes import renames
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.parametrize("history", renames.HISTORIES)
@pytest.mark.parametrize("shape", renames.SHAPES)
def test_an_undeclared_rename_is_refused(shape, history):
    renames.replace(shape, history)


@pytest.mark.parametrize("history", renames.NEWCOMERS)
@pytest.mark.parametrize("what", renames.RETURNS)
def test_a_return_that_cannot_read_its_values_is_refused(what, history):
    renames.bring_back(what, history)


def test_a_class_that_replaces_an_unused_one_is_recorded_from_the_first_member():
    source = "import enum, raftd\nRoot = raftd.ReplicatedSet\nraftd.storable(enum.Enum({!r}, {!r}))"
    cluster = Cluster(source.format("Old", "A"))
    for node in cluster.nodes:
        node.start(Program(source.format("New", "B")), node.checkpoint())
        cluster.prepare(node)
        recorded = node.machine.state.schemas
        assert not recorded["New"].is_retired
        assert recorded["Old"].is_retired == (node is cluster.nodes[-1])


@pytest.mark.parametrize("first", ["", "a: int = 1"])
def test_a_member_without_data_holds_up_no_schema(first):
    def source(fields):
        job = f"@raftd.storable\n@dataclasses.dataclass\nclass Job: {fields}" if fields else ""
        return f"import dataclasses, raftd\nRoot = raftd.ReplicatedSet\n{job}"

    cluster = Cluster(source(first))
    cluster.admit(source("a: int = 1; c: int = 3"))
    for node in cluster.nodes:
        node.start(Program(source("a: int = 1; b: int = 2")), node.checkpoint())
        cluster.prepare(node)
    assert list(node.machine.state.schemas["Job"].parts) == ["a", "b"]
