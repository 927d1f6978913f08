"""Rows may lack a field, or keep it apart as a default; checks must still find its value."""

import pytest

from raftd.objects.apply import common_defaults
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.older_defaults import nested_trials, quick_trials, release, roll

pytestmark = pytest.mark.usefixtures("declared")


@pytest.mark.parametrize(
    ("run", "form"), [pytest.param(*trial, id=name) for name, *trial in quick_trials()]
)
@pytest.mark.sample(2)
def test_a_release_must_read_the_defaults_of_older_values(run, form):
    run(*form)


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("run", "form"), [pytest.param(*trial, id=name) for name, *trial in nested_trials()]
)
def test_a_default_is_recorded_with_the_fields_of_a_row(run, form):
    run(*form)


def test_a_default_is_not_converted_unless_a_class_in_it_changes(monkeypatch):
    converted, dump = [], common_defaults.dump
    monkeypatch.setattr(
        common_defaults, "dump", lambda data, utf8: converted.append(data) or dump(data, utf8=utf8)
    )
    source = release("1", "Inner()")
    cluster = Cluster(source)
    roll(cluster, source.replace("class Outer:", "class Outer:\n    other: object = Inner()"))
    roll(cluster, source)
    assert not converted


def test_no_schema_erases_a_default_inside_a_default():
    cluster = Cluster(release("", "Inner()"), 3)
    node, working = cluster.nodes[0], release("Mail('a')", "Inner()")
    cluster.call(node, "make")
    roll(cluster, working.replace("mail.text", "not_set_up"))
    cluster.raise_version(4)
    roll(cluster, working)
    assert cluster.call(node, "use")[0].part.part.text == "a"


def test_a_default_may_contain_its_own_class():
    field = "\n    next: object = dataclasses.field(default_factory=lambda: Inner(None, None))"
    cluster = Cluster(release("Kind.B" + field, ""))
    roll(cluster, later := release("None" + field, ""))
    roll(cluster, later.replace("STRICT = False", "STRICT = True"))


@pytest.mark.parametrize("default", ["Mail('')", "(1, Mail(''))"])
@pytest.mark.parametrize("is_recorded", [False, True])
def test_decode_must_accept_the_present_default_of_an_added_field(default, is_recorded):
    cluster = Cluster(release("", ""))
    cluster.call(cluster.nodes[0], "make")
    if is_recorded:
        roll(cluster, release("", default))
    with pytest.raises(Refused, match=r"Mail cannot read .* Outer\.part"):
        roll(cluster, release("", default).replace("STRICT = False", "STRICT = True"))


def test_an_unchanged_program_need_not_read_its_own_default():
    source = release("", "Mail('')").replace("STRICT = False", "STRICT = True")
    roll(Cluster(source), source)


@pytest.mark.parametrize("default", ["Kind.B", "Mail('')"])
@pytest.mark.parametrize("other", ["id: int = 0", "pass"])
def test_a_field_from_before_the_schema_must_be_readable_to_return(default, other):
    cluster, strict = Cluster(release("", default), 3), ("STRICT = False", "STRICT = True")
    cluster.call(cluster.nodes[0], "make")
    with_id = "class Outer:", f"class Outer:\n    {other}"
    roll(cluster, release("", "").replace(*strict).replace(*with_id))
    cluster.raise_version(4)
    with pytest.raises(Refused, match=r"an earlier release had the field Outer\.part"):
        roll(cluster, release("", "None").replace(*strict).replace(*with_id))


def test_a_reversed_relation_must_not_contain_itself():
    cluster = Cluster(release("", "Inner()"))
    cluster.call(cluster.nodes[0], "make")
    roll(cluster, release("", "None"))
    roll(cluster, release("", ""))
    with pytest.raises(Refused, match=r"new field Inner\.part .* without end"):
        roll(cluster, release("dataclasses.field(default_factory=lambda: Outer())", ""))


def test_a_default_that_cannot_be_copied_stops_no_member():
    source = """
import dataclasses, threading, raftd
class Gate:
    def __init__(self, size): self.size, self.lock = size, threading.Lock()
raftd.storable(Gate, encode=lambda gate: gate.size, decode=Gate)
@raftd.storable
@dataclasses.dataclass
class Job: {}
class Root(raftd.Replicated):
    @raftd.replicated
    def add(self): self.jobs = [*getattr(self, "jobs", ()), Job()]
"""
    cluster = Cluster(source.format("pass"))
    cluster.call(cluster.nodes[0], "add")
    for node in cluster.nodes:
        node.start(Program(source.format("gate: Gate = Gate(3)")), node.checkpoint())
        cluster.prepare(node)
        cluster.call(node, "add")
        assert [each.failure for each in cluster.nodes] == [""] * 3
    assert [job.gate.size for job in node.root.jobs] == [3] * 4


def test_values_without_a_schema_do_not_share_such_a_default():
    source = """
import dataclasses, threading, raftd
class Gate:
    def __init__(self, size): self.size, self.lock = size, threading.Lock()
    def __eq__(self, other): return self.size == other.size
raftd.storable(Gate, encode=lambda gate: gate.size, decode=Gate)
@raftd.storable
@dataclasses.dataclass
class Job: {}
Root = raftd.ReplicatedDict
"""
    cluster = Cluster(source.format("pass"), 3)
    node = cluster.nodes[0]
    for key in "ab":
        cluster.call(node, "set", key, node.program.module.Job())
    field = "gate: Gate = dataclasses.field(default_factory=lambda: Gate(3))"
    node.start(Program(source.format(field)), node.checkpoint())
    node.root["a"].gate.size = 99
    assert node.root["b"].gate.size == 3


def test_older_values_get_a_default_that_can_be_neither_copied_nor_stored():
    source = """
import dataclasses, types, raftd
@raftd.storable
@dataclasses.dataclass
class Job: number: int; {}
Root = raftd.ReplicatedDict
"""
    cluster = Cluster(source.format(""), 3)
    node = cluster.nodes[0]
    cluster.call(node, "set", "a", node.program.module.Job(1))
    field = "tags: object = dataclasses.field(default_factory=lambda: types.MappingProxyType({}))"
    node.start(Program(source.format(field)), node.checkpoint())
    assert (node.root["a"].number, node.root["a"].tags) == (1, {})
