"""During a rollback, methods cannot tell a value that carries fields from one that has them."""

import copy
import dataclasses
import gc
import typing

import pydantic
import pytest

import raftd
from raftd.objects.format import carried
from raftd.objects.state import copies
from tests.objects.changes.cluster import Cluster, Program

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
import copy, dataclasses, pickle, typing
import raftd
{imports}

@raftd.storable
{head}
    a: int
    {field}
    {body}

class Root(raftd.Replicated):
    def __init__(self):
        self.jobs = raftd.ReplicatedDict()

    @raftd.replicated
    def put(self, key, job):
        self.jobs[key] = job

    @raftd.replicated
    def run(self, code):
        return eval(code, globals() | dict(self.jobs, self=self))
"""
_FROZEN = "@dataclasses.dataclass(frozen=True, order=True, slots=True)\nclass Job:"
_PLAIN = "@dataclasses.dataclass(order=True)\nclass Job:"
_TUPLE = "class Job(typing.NamedTuple):"
_MODEL = "class Job(pydantic.BaseModel, frozen=True):"


def source(head, field="", body=""):
    imports = "import pydantic" * ("pydantic" in head)
    return _SOURCE.format(imports=imports, head=head, field=field, body=body)


def deploy(cluster, text, nodes):
    for node in nodes:
        node.start(Program(text), node.checkpoint())
    cluster.record(nodes[0])


def rolled_back(head, field="b: int = 3", body=""):
    """Return a cluster whose last member lacks the field ``b``, and a way to run code in it."""
    cluster = Cluster(source(head, body=body))
    deploy(cluster, source(head, field, body), cluster.nodes)
    first = cluster.nodes[0]
    for key, b in {"low": 1, "usual": 3, "high": 5}.items():
        job = first.program.enter().Job(a=1)
        job = job._replace(b=b) if head == _TUPLE else job
        if head != _TUPLE:
            object.__setattr__(job, "b", b)
        cluster.call(first, "put", key, job)
    deploy(cluster, source(head, body=body), cluster.nodes[2:])
    return cluster, lambda code: cluster.call(first, "run", code)


@pytest.mark.sample(3)
@pytest.mark.parametrize("head", [_FROZEN, _PLAIN, _TUPLE, _MODEL])
def test_members_agree_on_the_class_the_copies_and_the_order(head):
    cluster, run = rolled_back(head)
    assert run("[type(high) is Job, {Job: 1}[type(high)], Job.__subclasses__()]") == [True, 1, []]
    assert run("[high == low, high != usual, high == copy.deepcopy(high)]") == [False, True, True]
    changed = {_TUPLE: "high._replace(a=2)", _MODEL: "high.model_copy(update={'a': 2}, deep=True)"}
    copies = [changed.get(head, "dataclasses.replace(high, a=2)"), "copy.copy(high)"]
    copies += [
        "pickle.loads(pickle.dumps(high))",
        *["copy.replace(high)"] * hasattr(copy, "replace"),
    ]
    assert {job.b for job in run(f"[{', '.join(copies)}, Job(a=1)]")[:-1]} == {5}
    if head != _MODEL:
        assert [job.b for job in run("sorted([high, Job(1), low])")] == [1, 3, 5]
        assert run("[low <= usual, low >= usual, high > low, high <= high]") == [1, 0, 1, 1]
    assert len(cluster.running()) == 3


def test_a_member_that_replays_calls_with_the_field_again_agrees():
    cluster, run = rolled_back(_FROZEN)
    deploy(cluster, source(_FROZEN), cluster.nodes)
    node = cluster.nodes[1]
    disk = node.checkpoint()
    assert run("[high == usual, high in {usual}]") == [False, False]
    node.start(Program(source(_FROZEN, "b: int = 3")), disk)
    cluster.catch_up(node)
    assert node.digest == cluster.nodes[0].digest


def test_an_argument_waits_until_its_new_field_is_recorded():
    cluster = Cluster(source(_PLAIN))
    for node in cluster.nodes:
        node.start(Program(source(_PLAIN, "b: int = 3")), node.checkpoint())
    disk = node.checkpoint()
    cluster.call(node, "put", "job", node.program.enter().Job(1, 5))
    cluster.call(node, "run", "self.put('job', dataclasses.replace(job, a=2))")
    node.start(Program(source(_PLAIN)), disk)
    cluster.catch_up(node)
    assert node.records() == cluster.nodes[0].records()


def test_a_comparison_of_the_program_is_left_alone():
    body = "__eq__ = lambda self, other: self.a == other.a; __hash__ = lambda self: self.a"
    _, run = rolled_back(_PLAIN, body=body)
    assert run("[high == low, usual in {high}]") == [True, True]


def test_replace_resets_a_field_that_is_not_an_argument():
    _, run = rolled_back(_PLAIN, "b: int = dataclasses.field(init=False, default_factory=int)")
    assert [job.b for job in run("[dataclasses.replace(high), copy.copy(high)]")] == [0, 5]


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("head", "rebuilt"),
    [
        (_FROZEN, "Job(**dataclasses.asdict(high))"),
        (_PLAIN, "Job(*dataclasses.astuple(high))"),
        (_TUPLE, "Job(*high)"),
        (_TUPLE, "Job(**high._asdict())"),
        (_MODEL, "Job(**high.model_dump())"),
        (_MODEL, "Job.model_validate_json(high.model_dump_json())"),
    ],
)
def test_a_member_stops_before_it_stores_a_value_that_has_lost_a_field(head, rebuilt):
    cluster, run = rolled_back(head)
    run(f"{rebuilt}.a")
    assert len(cluster.running()) == 3
    run(f"self.put('new', {rebuilt})")
    node = cluster.nodes[2]
    assert "the field Job.b" in node.failure
    assert "start the node with code that can" in node.failure
    node.start(Program(source(head, "b: int = 3")), node.saved)
    cluster.catch_up(node)
    assert node.root.jobs["new"].b == 5


_PLAN = """
import pydantic
@raftd.storable
class Plan(pydantic.BaseModel):
    jobs: list[Job]
@raftd.storable
@pydantic.dataclasses.dataclass
class Step:
    job: Job
"""


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("head", "code", "stops"),
    [
        (_MODEL, "Plan(**Plan(jobs=[high]).model_dump())", True),
        (_FROZEN, "Plan.model_validate_json(Plan(jobs=[high]).model_dump_json())", True),
        (_TUPLE, "Plan(jobs=[high])", True),
        (_TUPLE, "Plan.model_validate({'jobs': [high]})", True),
        (_TUPLE, "Step(high)", True),
        (_TUPLE, "Plan(jobs=[usual, Job(2)])", False),
        (_MODEL, "Plan(jobs=[high, Job(a=2)]).model_copy(deep=True)", False),
        (_FROZEN, "[dataclasses.replace(Step(high)), Job(2)]", False),
    ],
)
def test_a_model_that_rebuilds_a_value_in_it_loses_no_field(head, code, stops):
    cluster, run = rolled_back(head, body=_PLAN)
    run(f"self.put('new', {code})")
    assert ("the field Job.b" in cluster.nodes[2].failure) == stops


def test_pydantic_extends_a_class_that_has_carried_fields():
    cluster, _ = rolled_back(_FROZEN)
    job = cluster.nodes[2].program.enter().Job
    assert pydantic.dataclasses.dataclass(type("Child", (job,), {}), frozen=True)("1").a == 1


def test_the_fields_are_kept_as_long_as_their_instance():
    class Node(typing.NamedTuple):
        inner: object

    def chain(depth):
        return carried.carry(Node(depth and chain(depth - 1)), carried.Carried({"n": depth}, {}))

    raftd.storable(Node)
    gc.collect()
    before, kept = len(carried._table.entries), chain(1)
    for _ in range(100):
        chain(20)
    assert len(carried._table.entries) < 2 * before + 200
    assert [carried.carried_by(each).values for each in (kept, kept.inner)] == [{"n": 1}, {"n": 0}]
    assert all(carried.carried_by(each) is carried.NOTHING for each in map(Node, range(100)))


def test_the_class_shows_no_further_field():
    cluster, _ = rolled_back(_FROZEN)
    job = cluster.nodes[2].program.enter().Job
    value = cluster.nodes[2].root.jobs["high"]
    child = dataclasses.make_dataclass("Child", ["c"], bases=(job,), frozen=True)
    assert (dataclasses.asdict(value), list(value.__dataclass_fields__)) == ({"a": 1}, ["a"])
    assert dataclasses.asdict(dataclasses.replace(child(1, 2), c=3)) == {"a": 1, "c": 3}


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("code", "stops"),
    [
        ("Job(**usual.model_dump())", True),
        ("Job(**dict(usual))", True),
        ("Plan(**Plan(jobs=[usual]).model_dump())", True),
        ("usual.model_copy(update=usual.model_dump(exclude_unset=True))", False),
        ("Plan(jobs=[usual, Job(a=2)])", False),
    ],
)
def test_a_member_stops_where_the_others_would_store_a_default_as_set(code, stops):
    cluster, run = rolled_back(_MODEL, body=_PLAN)
    run(f"self.put('new', {code})")
    assert ("the field Job.b" in cluster.nodes[2].failure) == stops


_LISTENING = """
import enum
{enum}

@raftd.storable
{head}
    a: int
    {field}

class Root(raftd.Replicated):
    def __init__(self):
        self.jobs, self._memo = raftd.ReplicatedDict(), []
        self._listen = lambda: [self.jobs["a"].a, self.jobs.items["a"].a, self.first().a]

    @raftd.readonly
    def first(self):
        self._memo.extend(self.jobs.values())
        return self._memo[0]

    @raftd.replicated
    def add(self):
        self.jobs["a"] = Job(a=1)

    @raftd.replicated
    def notify(self):
        return [*self._listen(), self.jobs["a"].a, *self._listen(), *self._listen()]
"""


@pytest.mark.sample(3)
@pytest.mark.parametrize("head", [_FROZEN, _PLAIN, _TUPLE, _MODEL])
def test_a_closure_needs_no_class_for_a_carried_field(head, monkeypatch):
    monkeypatch.setattr(copies, "_warn_of_change", (warned := []).append)
    text = "import dataclasses, typing, pydantic, raftd" + _LISTENING
    old = text.format(enum="", head=head, field="")
    enum = "Level = raftd.storable(enum.Enum('Level', 'LOW HIGH'))"
    cluster = Cluster(old)
    deploy(cluster, text.format(enum=enum, head=head, field="b: Level = Level.LOW"), cluster.nodes)
    cluster.call(cluster.nodes[0], "add")
    for nodes in cluster.nodes[2:], cluster.nodes[:2]:
        deploy(cluster, old, nodes)
        assert set(cluster.call(cluster.nodes[0], "notify")) == {1}
        assert not any(node.failure for node in cluster.nodes)
    assert not warned
