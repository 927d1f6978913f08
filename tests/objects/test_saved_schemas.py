"""A member that was killed checks its classes against the last schemas and shapes."""

import pytest

from raftd.state_machine.applier import Applier
from tests.objects.changes import kinds, places
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.kinds import Field

pytestmark = pytest.mark.usefixtures("declared")


@pytest.fixture(autouse=True)
def saved_only_when_due(monkeypatch):
    def apply(applier, batch, entries):
        results = applier.stage(batch, entries)
        if applier.due:
            applier.save(batch)
        return results

    monkeypatch.setattr(Applier, "apply", apply)


def release(*fields):
    return kinds.HEAD + kinds.record("dataclass", [Field("a"), *fields]) + places.source("list")


def test_an_unsafe_change_is_refused_after_a_crash():
    cluster = Cluster(release())
    node = cluster.nodes[0]
    cluster.call(node, "make", 1)
    with pytest.raises(Refused, match="has no default"):
        node.start(Program(release(Field("b"))), node.checkpoint())
    node.start(Program(release()), node.checkpoint())
    assert ".@shapes" in node.machine.state.tables
    assert not node.root.held  # An ordinary call is still saved later.


def test_two_safe_releases_are_not_taken_for_one_after_a_crash():
    cluster = Cluster(release(Field("b", default="0")))
    for source in (release(), release(Field("c", default="0"))):
        for node in cluster.nodes:
            node.start(Program(source), node.checkpoint())
            cluster.catch_up(node)
        cluster.record(cluster.nodes[0])
    assert all(node.is_up for node in cluster.nodes)
