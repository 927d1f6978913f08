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


def test_an_initial_value_that_is_not_stored_holds_up_no_class():
    def source(name, value):
        return (
            f"import dataclasses, raftd\n@raftd.storable\n@dataclasses.dataclass\nclass {name}:"
            f" {name.lower()}: int = 1\nclass Root(raftd.Replicated):\n def __init__(self): {value}"
        )

    cluster = Cluster(source("Old", "pass"))
    leader, other, _ = cluster.nodes
    leader.start(Program(source("Old", "self.added = Old()")), leader.checkpoint())
    other.start(Program(source("New", "pass")), other.checkpoint())
    cluster.record(leader)
    assert "New" in leader.machine.state.schemas
