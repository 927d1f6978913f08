"""Removed fields in the hands of clients, and their names in dataclasses."""

import dataclasses

import pytest

from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome, success
from raftd.objects.format.codec import encode
from raftd.objects.state.runner import run_read
from tests.objects.changes.cluster import Cluster, Refused
from tests.objects.test_carried_fields import _FROZEN, _MODEL, _PLAIN, _TUPLE, deploy, source

pytestmark = pytest.mark.usefixtures("declared")


def run(cluster, code):
    return cluster.call(cluster.nodes[0], "run", code)


def read(node, client):
    """Return the job as a client of ``node`` gets it, which has the code of ``client``."""
    node.program.enter()
    answer = encode(run_read(node.machine.state, "jobs.get", ["job"], {}), "")
    client.program.enter()
    return outcome(success(answer), node.machine.state.schemas)


@pytest.mark.sample(4)
@pytest.mark.parametrize("asked", [0, 2])
@pytest.mark.parametrize("head", [_PLAIN, _FROZEN, _TUPLE, _MODEL])
def test_a_client_writes_back_a_field_that_it_lacks(head, asked):
    cluster = Cluster(source(head, "b: int = 3"))
    new, _, old = cluster.nodes
    deploy(cluster, source(head, "b: int = 5"), cluster.nodes)
    run(cluster, "self.put('job', Job(a=1))")
    deploy(cluster, source(head), [old])
    job = read(cluster.nodes[asked], old)
    cluster.call(old, "put", "job", dataclasses.replace(job, a=2) if head == _PLAIN else job)
    assert read(new, new).b == 5


def test_a_client_reads_a_field_that_its_node_lacks():
    cluster = Cluster(source(_MODEL, "b: int = 3"))
    new, _, old = cluster.nodes
    run(cluster, "self.put('job', Job(a=1, b=5))")
    deploy(cluster, source(_MODEL), [old])
    assert read(old, new).b == 5


def test_a_value_is_written_back_without_the_class_of_a_removed_field():
    color = "import enum, raftd\nColor = raftd.storable(enum.Enum('Color', 'RED'))"
    cluster = Cluster(color + source(_PLAIN, "b: Color = Color.RED"))
    deploy(cluster, source(_PLAIN), cluster.nodes)
    run(cluster, "self.put('job', Job(1))")
    node = cluster.nodes[0]
    cluster.call(node, "put", "job", read(node, node))


@pytest.mark.parametrize("body", ["b = 5", "def b(self): ...", "b = functools.cached_property(id)"])
def test_a_removed_field_may_not_hide_a_part_of_its_class(body):
    cluster = Cluster(source(_PLAIN, "b: int = 3"))
    for harmless in ("b = 3", "b = property(id)"):
        deploy(cluster, source(_PLAIN, harmless), cluster.nodes)
    with pytest.raises(Refused, match=r"would hide Job\.b"):
        deploy(cluster, "import functools" + source(_PLAIN, body), cluster.nodes)


def test_a_method_pickles_a_value_without_the_class_of_a_removed_field():
    color = "import enum, raftd\nColor = raftd.storable(enum.Enum('Color', 'RED BLUE'))"
    cluster = Cluster(color + source(_FROZEN, "b: Color = Color.RED"))
    run(cluster, "self.put('job', Job(1, Color.BLUE))")
    deploy(cluster, source(_FROZEN), cluster.nodes[2:])
    assert run(cluster, "pickle.loads(pickle.dumps(job))").b.name == "BLUE"
    assert len(cluster.running()) == 3


def test_a_field_does_not_hide_the_method_of_a_client():
    cluster = Cluster(source(_PLAIN, "b: int = 3"))
    node, client = cluster.nodes[0], Cluster(source(_PLAIN, "def b(self): return 1")).nodes[0]
    run(cluster, "self.put('job', Job(1, 5))")
    job = read(node, client)
    assert job.b() == 1
    command = ObjectCall(MethodSpec(outcome, "put", ""), "", ("new", job), {}).command()
    node.program.enter()
    cluster.propose(node, command)
    assert run(cluster, "new.b") == 5


def test_an_attribute_becomes_a_field_only_with_a_default_that_it_never_has():
    body = "def __post_init__(self): self.b = 0"
    cluster = Cluster(source(_PLAIN, body=body))
    run(cluster, "self.put('old', Job(1))")
    deploy(cluster, source(_PLAIN, "b: int = -1", body), cluster.nodes[:1])
    assert run(cluster, "self.put('new', Job(1)) or old.b") == 0
    with pytest.raises(Refused, match="already an attribute"):
        deploy(cluster, source(_PLAIN, "b: int = 0", body), cluster.nodes[1:])


def test_a_client_sets_an_attribute_that_only_its_node_has_as_a_field():
    cluster = Cluster(source(_PLAIN))
    new, _, old = cluster.nodes
    deploy(cluster, source(_PLAIN, "b: int = 3"), [new])
    run(cluster, "self.put('job', Job(1))")
    job = read(new, old)
    job.b = 5
    cluster.call(old, "put", "job", job)
    assert read(old, old).b == 5
