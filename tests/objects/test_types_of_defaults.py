"""Members with and without a new field store the same, whatever type its default has."""

import pytest

from tests.objects.changes.cluster import Cluster, Program, Refused

pytestmark = pytest.mark.usefixtures("declared")

_KINDS = {
    "dataclass": ("@dataclass(frozen=True)\nclass Job:", "field(default_factory={})", "replace"),
    "slots": ("@dataclass(slots=True)\nclass Job:", "field(default_factory={})", "replace"),
    "tuple": ("class Job(NamedTuple):", "({})()", "Job._replace"),
    "model": ("class Job(BaseModel):", "Field(default_factory={})", "updated"),
    "constant": ("class Job(BaseModel, frozen=True):", "({})()", "updated"),
}

_SOURCE = """
from collections import Counter, OrderedDict, defaultdict
from dataclasses import dataclass, field, replace
from datetime import date, timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any, NamedTuple
from pydantic import BaseModel, Field
import raftd

raftd.storable(Fraction, encode=str, decode=Fraction)

@raftd.storable
class Zone(NamedTuple):
    number: int = 0

def updated(job, **fields):
    return job.model_copy(update=fields)

@raftd.storable
{head}
    a: int = 1
    {more}

class Root(raftd.Replicated):
    def __init__(self):
        self.jobs, self.seen, self.all = raftd.ReplicatedDict(), raftd.ReplicatedSet(), []

    @raftd.replicated
    def add(self, job):
        self.all += [job, Job(), {copy}(self.jobs["a"], a=len(self.all))]
        if Job.__hash__:
            self.seen.update(self.all)
        return self.all

    @raftd.replicated
    def letters(self):
        return "".join(self.jobs["a"].b)

    @raftd.replicated
    def inner_letters(self):
        return "".join(self.jobs["a"].b[0])
"""


def releases(kind, factory):
    head, default, copy = _KINDS[kind]
    fields = "", f"b: Any = {default.format(factory)}"
    return [_SOURCE.format(head=head, more=more, copy=copy) for more in fields]


@pytest.mark.parametrize("kind", _KINDS)
@pytest.mark.parametrize(
    "factory",
    [
        *("set", "frozenset", "list", "dict", "tuple", "bytes", "float", "Decimal", "timedelta"),
        *("Counter", "OrderedDict", "lambda: defaultdict(set)", "lambda: date(2020, 1, 1)"),
        *("lambda: frozenset('abc')", "lambda: [{1, 2}, (3, 'é')]"),
    ],
)
@pytest.mark.sample(1)
def test_an_upgrade_and_its_rollback(kind, factory):
    old, new = releases(kind, factory)
    cluster = Cluster(old)
    for source, caller in ((new, cluster.nodes[2]), (old, cluster.nodes[0])):
        for node in cluster.nodes:
            node.start(Program(source), node.checkpoint())
            cluster.prepare(node)
            job = caller.program.enter().Job(a=2)
            cluster.call(caller, "jobs.set", "a", job)  # It compares the digests.
            cluster.call(caller, "add", job)
            assert not any(each.failure for each in cluster.nodes)


@pytest.mark.sample(4)
@pytest.mark.parametrize("kind", _KINDS)
def test_a_set_has_a_fixed_order_before_its_field_is_recorded(kind):
    old, new = releases(kind, "lambda: frozenset('abcdefghijk')")
    cluster = Cluster(old)
    first = cluster.nodes[0]
    cluster.call(first, "jobs.set", "a", first.program.enter().Job())
    for node in cluster.nodes:
        node.start(Program(new), node.checkpoint())
    assert cluster.call(first, "letters") == "abcdefghijk"


@pytest.mark.parametrize("factory", ["Zone", "Fraction"])
def test_a_field_of_a_declared_class_can_go_once_the_items_of_a_set_have_its_default(factory):
    without, having = releases("dataclass", factory)
    cluster = Cluster(having)
    first, _, last = cluster.nodes
    module = first.program.enter()
    other = module.Job(b=getattr(module, factory)(1))
    cluster.call(first, "seen.update", [module.Job(), other])
    disk = last.checkpoint()
    with pytest.raises(Refused, match="first give them its default"):
        last.start(Program(without), disk)
    last.start(Program(having), disk)
    cluster.call(first, "seen.remove", other)
    last.start(Program(without), last.checkpoint())
    assert cluster.call(last, "seen.discard", last.program.enter().Job())


@pytest.mark.parametrize("factory", ["Zone", "Fraction"])
def test_a_new_field_is_refused_if_an_attribute_has_its_default_of_a_declared_class(factory):
    old, new = releases("dataclass", factory)
    cluster = Cluster(old)
    first = cluster.nodes[0]
    job = first.program.enter().Job()
    vars(job)["b"] = getattr(first.program.module, factory)()
    cluster.call(first, "jobs.set", "a", job)
    with pytest.raises(Refused, match="already an attribute"):
        first.start(Program(new), first.checkpoint())


@pytest.mark.sample(4)
@pytest.mark.parametrize("kind", _KINDS)
@pytest.mark.parametrize("holder", ["[%s]", "{0: %s}", "Zone(%s)"])
def test_a_set_inside_a_new_default_has_a_fixed_order_too(kind, holder):
    old, new = releases(kind, "lambda: " + holder % "set('abcdefghijk')")
    cluster = Cluster(old)
    first = cluster.nodes[0]
    cluster.call(first, "jobs.set", "a", first.program.enter().Job())
    for node in cluster.nodes:
        node.start(Program(new), node.checkpoint())
    assert cluster.call(first, "inner_letters") == "abcdefghijk"
