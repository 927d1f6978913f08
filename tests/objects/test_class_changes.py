"""Declared classes change without harm; `make class-changes` is the long run of the generator."""

import array
import contextlib
import copy
import dataclasses
import enum
import heapq
import json
import logging
import pickle
import random
import re
import subprocess
import sys
import threading

import pydantic
import pytest

import raftd
from raftd.objects.format import classes, schemas
from raftd.objects.format.calls import MethodSpec, ObjectCall, outcome
from raftd.objects.format.codec import encode
from raftd.objects.format.encoded import without_notes
from raftd.objects.state.lazy import LAZY_ITEMS_LEAST
from raftd.state_machine.hosted import ApplyOutcome
from tests.objects.changes import kinds, places, reach
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.run import Run, combinations
from tests.releases import FOURTH
from tests.releases.build import build
from tests.repo.tree import ROOT

pytestmark = pytest.mark.usefixtures("declared")

# The first words of each row of the manual's table, with the cases that test it.
ROWS = {
    "a new field with a default": ["dataclass with slots: a field is added"],
    "a default or its factory changes": [
        "named tuple: a default changes",
        "pydantic model: a default changes",
        "frozen dataclass: a factory changes",
    ],
    "a field with a default is removed": [
        "frozen pydantic model: a field is removed",
        "dataclass: a field becomes a method",
        "dataclass: a constant becomes a field",
        "frozen dataclass: a property becomes a field",
    ],
    "a field without a default": [
        "dataclass: a field without a default is added",
        "dataclass: a field without a default is removed",
    ],
    # These two are in test_pydantic_defaults.py.
    "a field whose factory takes the other fields": [],
    "a field of a plain dataclass or a named tuple": [],
    "a field of a dataclass that is a property": [],  # In test_descriptors.py.
    "a field or member is renamed": [
        "pydantic dataclass: a field is renamed",
        "Enum: a member is renamed",
        "Flag: a member is renamed without a declaration",
    ],
    "fields or members are reordered": [
        "dataclass: fields are reordered",
        "named tuple: fields are reordered",
        "Flag: members get other values",
    ],
    "a field has another type": ["dataclass: a type changes", "pydantic model: a type changes"],
    # These three have tests of their own below.
    "it gains or loses its hash": [],
    "`compare=` or `hash=` of a field changes": [],
    "`init=` of a field changes": [],
    "a member of an enum is added": ["Enum: a member is added"],
    "a member of an enum is removed": ["StrEnum: a member is removed"],
    "a member of an `IntEnum`": ["IntEnum: members get other values"],
    "the class is renamed": [
        "dataclass: the class is renamed",
        "dataclass: the class is renamed without a declaration",
    ],
    "it becomes another kind": ["named tuple: its kind changes"],
    "`encode` stores something else": [
        "hooks that change their argument: a version is added",
        "hooks: they change without a version",
    ],
}


def test_each_row_of_the_manual_holds():
    page = (ROOT / "man/raftd-embed.7.md").read_text()
    table = re.search(r"\| Change of the class .*?\n\n", page, re.DOTALL)[0].splitlines()[2:-1]
    by_name, chance = {case.name: case for case in kinds.cases()}, random.Random(1)
    for line, (start, names) in zip(table, ROWS.items(), strict=True):
        assert line.startswith(f"| {start}")
        for case in map(by_name.get, names):
            assert ("refused" if case.verdict != kinds.SAFE else "safe") in line.lower()
            place = "ReplicatedSet" if case.is_hashable else "ReplicatedDict"
            Run(case, place, chance.randrange(1000)).run()


@pytest.mark.sample(1)
@pytest.mark.parametrize("place", places.PLACES)
def test_a_change_in_each_place(place):
    cases = [case for case, name in combinations() if name == place]
    Run(random.Random(place).choice(cases), place, 1).run()


@pytest.mark.parametrize(
    "share",
    [
        pytest.param(1, marks=[pytest.mark.long, pytest.mark.timeout(1800)]),
        pytest.param(23, marks=pytest.mark.timeout(600)),
    ],
)
def test_nothing_passes_by_the_log(share):
    trials = list(reach.trials(sizes=(1000, 5000)))
    for _, function, arguments in [*trials[:-2:share], *trials[-2:]]:
        function(*arguments)


def test_a_value_costs_the_same_beside_any_number_of_classes():
    for _, function, arguments in reach.trials_of_other_classes():
        function(*arguments)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("only", "fault"),
    [
        ("hooks: they change without a version, in argument.", "has skipped a call"),
        ("named tuple: a field is added, in ReplicatedSet.", "does not find it"),
        ("dataclass: a default changes, in ReplicatedDict.", "verify agrees"),
        ("dataclass: a factory is added, in list.", "verify reports a difference"),
        ("hooks that change their argument: nothing changes, in list.", "skipped|stopped"),
        ("partial: self.items", "gone after a restart"),
        ("a plain read: self.lists", "sees a trace"),
        ("a setter: self._number", "sees a trace"),
        ("first items", "grows"),
    ],
)
def test_the_generator_finds_the_faults_of_release_0_3_0(only, fault):
    start = f"import sys, runpy; sys.path.append({str(ROOT)!r})"
    start += "; runpy.run_module('tests.objects.changes', run_name='__main__', alter_sys=True)"
    options = ["--only", only, "--first", "1", "--seeds", "10"]
    command = [build(FOURTH).program("python"), "-P", "-c", start, *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert re.search(fault, done.stdout), done.stdout + done.stderr


# --- what the generator does not make -----------------------------------------------------------


def releases(name, place):
    case = next(case for case in kinds.cases() if case.name == name)
    return [release + places.source(place) for release in case.releases]


def deploy(cluster, source, nodes=None):
    for node in nodes or cluster.nodes:
        node.start(Program(source), node.checkpoint())
        cluster.prepare(node)
    return cluster.nodes[0].program.enter()


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", ["frozen dataclass with slots", "named tuple", "pydantic model"])
def test_a_value_keeps_unknown_fields_outside_a_call(kind):
    old, new = releases(f"{kind}: a field is added", "attribute")
    cluster = Cluster(new)
    node = cluster.nodes[0]
    cluster.call(node, "put", node.program.module.Item(a=1, c=9))
    item = deploy(cluster, old).Item
    value = node.root.held
    assert type(value) is item
    assert (value, repr(value)) == (item(a=1), repr(item(a=1)))
    copied = pickle.loads(pickle.dumps(copy.deepcopy(copy.copy(value))))
    cluster.call(node, "put", node.program.module.bump(copied))
    assert deploy(cluster, new).meaning(node.root.held) == {"a": 101, "b": 2, "c": 9}


def test_a_client_gets_the_meaning_of_a_missing_field():
    sources = releases(
        "dataclass: a field is added, and then its default changes", "ReplicatedDict"
    )
    cluster = Cluster(sources[0])
    node = cluster.nodes[0]
    cluster.call(node, "make", 1)
    deploy(cluster, sources[1]), deploy(cluster, sources[2])
    answer = node.machine.query(None, b'?["held.values", [], {}, []]')
    assert [item.c for item in outcome(answer)] == [7]


def test_a_new_field_that_a_method_sets_is_stored_before_it_is_recorded():
    old, new = releases("named tuple: a field is added", "ReplicatedSet")
    cluster = Cluster(old)
    for node in cluster.nodes:
        node.start(Program(new.replace("put(build(n))", "put(build(n, True))")), node.checkpoint())
    cluster.call(node, "make", 1)
    cluster.record(node)
    assert list(node.root.held) == [(1, 51, 51)]
    assert node.program.enter().Item(1, 51, 51) in node.root.held


def test_the_first_items_of_a_set_get_the_keys_of_the_schema():
    old, new = releases("frozen dataclass: a default changes", "list")
    cluster = Cluster(old)
    more = "self.held, self.more = [], raftd.ReplicatedSet([Item(1)])"
    item = deploy(cluster, new.replace("self.held = []", more)).Item
    more = cluster.nodes[0].root.more
    assert (item(1, 3) in more, item(1, 2) in more) == (True, False)


@pytest.mark.parametrize("more", ["first()", "Nested()"])
def test_an_initial_value_that_sets_a_new_field_waits_for_all_members(more):
    source = (
        "import dataclasses, raftd\n@raftd.storable\n@dataclasses.dataclass(frozen=True)\n"
        "class Job:\n    a: int\n    {}\n"
        "def first(): return raftd.ReplicatedSet([Job(1, 5), Job(1, 6)])\n"
        "class Nested(raftd.Replicated):\n    def __init__(self): self.jobs = first()\n"
        "class Root(raftd.Replicated):\n    def __init__(self): self.n = 0; {}\n"
    )
    cluster, new = (
        Cluster(source.format("", "")),
        source.format("b: int = 0", f"self.more = {more}"),
    )
    for node in cluster.nodes:
        node.start(Program(new), node.checkpoint())
        if node is not cluster.nodes[-1]:
            with pytest.raises(Refused, match=r"lacks Job\.b"):
                cluster.prepare(node)
    cluster.prepare(node)
    for node in cluster.nodes:
        job, jobs = node.program.enter().Job, getattr(node.root.more, "jobs", node.root.more)
        assert [job(1, b) in jobs for b in (0, 5, 6)] == [False, True, True]


def test_a_renamed_object_does_not_lose_its_mangled_attributes():
    source = (
        "import raftd\nclass {0}(raftd.Replicated):\n    name = 'Old'\n"
        "    def __init__(self): self.{1} = 0\n"
        "    @raftd.replicated\n    def add(self): self.{1} += 1; return self.{1}\nRoot = {0}"
    )
    cluster = Cluster(source.format("Old", "__count"))
    cluster.call(cluster.nodes[0], "add")
    with pytest.raises(Refused, match=r"write self\._Old__count"):
        deploy(cluster, source.format("New", "__count"))
    deploy(cluster, source.format("New", "_Old__count"))
    assert cluster.call(cluster.nodes[0], "add") == 2


_JOBS = """
import dataclasses, datetime, pydantic, raftd
def today(): return datetime.date(2026, 1, DAY)
{}
class Root(raftd.Replicated):
    def __init__(self): self.jobs = []
    @raftd.replicated
    def add(self): self.jobs.append(Job()); return self.jobs[-1]._day.day
"""


@pytest.mark.parametrize(
    "job",
    [
        "@raftd.storable\n@dataclasses.dataclass(frozen=True)\nclass Job:\n"
        "    _day: datetime.date = dataclasses.field(init=False, default_factory=today)",
        "@raftd.storable\nclass Job(pydantic.BaseModel):\n"
        "    _day: datetime.date = pydantic.PrivateAttr(default_factory=today)",
        "@raftd.storable\n@dataclasses.dataclass\nclass Base:\n    n: int = DAY\n"
        "@raftd.storable\n@dataclasses.dataclass\nclass Job(Base):\n"
        "    _day: datetime.date = today()\n"
        "    def __init__(self, n=DAY, _day=today()): super().__init__(n); self._day = _day",
    ],
)
def test_a_node_starts_on_another_day_with_a_default_from_the_clock(job):
    monday, tuesday = (_JOBS.format(job).replace("DAY", day) for day in "56")
    cluster = Cluster(monday)
    deploy(cluster, tuesday, cluster.nodes[:1])
    assert cluster.call(cluster.nodes[0], "add") == 5
    deploy(cluster, tuesday)
    assert cluster.call(cluster.nodes[0], "add") == 6


@pytest.mark.parametrize("encode", ["list", "''.join"])
def test_hooks_may_write_a_set_in_the_order_of_their_process(encode):
    source = (
        "import raftd\nclass Tags(frozenset): pass\n"
        f"raftd.storable(Tags, encode=lambda t: {encode}(sorted(t)[::ORDER]), decode=Tags)\n"
        "class Root(raftd.Replicated):\n"
        "    @raftd.replicated\n    def put(self): self.tags = Tags('abc')"
    )
    cluster = Cluster(source.replace("ORDER", "1"))
    cluster.call(cluster.nodes[0], "put")
    deploy(cluster, source.replace("ORDER", "-1"))
    assert cluster.nodes[0].root.tags == {*"abc"}


_MONEY = """
import enum, raftd
Unit = raftd.storable(enum.Enum("Unit", "{units}"))
class Money(list): pass
raftd.storable(Money, encode=lambda money: {encode}, decode=lambda data: Money({decode}))
class Root(raftd.ReplicatedDict):
    @raftd.replicated
    def earn(self, unit): self.set("a", Money([5, Unit[unit]]))
"""


def money(units="EUR DEM", encode="[money[0], Unit[money[1].name]]", decode="data"):
    return _MONEY.format(units=units, encode=encode, decode=decode)


def earn_and_spend(cluster, unit):
    cluster.call(cluster.nodes[0], "earn", unit)
    cluster.call(cluster.nodes[0], "clear")
    return cluster


@pytest.mark.parametrize("change", [{"encode": "[*money, 0]"}, {"decode": "data['cents']"}])
def test_changed_hooks_are_refused_although_their_values_are_deleted(change):
    with pytest.raises(Refused, match=r"of Money (have changed|raises).*stored last.*version=2"):
        deploy(earn_and_spend(Cluster(money()), "EUR"), money(**change))


def test_a_deleted_value_is_no_lasting_obstacle():
    deploy(earn_and_spend(Cluster(money()), "DEM"), money("EUR"))
    cluster = earn_and_spend(earn_and_spend(Cluster(money()), "DEM"), "EUR")
    deploy(cluster, money(decode="{Unit.EUR: data}[data[1]]"))


@pytest.mark.parametrize("kind", ["Enum", "Flag"])
def test_a_member_that_was_killed_cannot_drop_a_member_that_its_log_stores(kind):
    source = (
        "import enum, raftd\nclass Root(raftd.ReplicatedDict): pass\n"
        f"Unit = raftd.storable(enum.{kind}('Unit', 'EUR DEM'))"
    )
    cluster = Cluster(source)
    first, *_, last = cluster.nodes
    saved = last.checkpoint()
    cluster.call(first, "set", "a", first.program.module.Unit.DEM)
    last.start(Program(source.replace(" DEM", "")), saved)
    cluster.catch_up(last)
    assert "Unit.DEM, which this program lacks" in last.failure
    last.start(Program(source), saved)
    cluster.catch_up(last)
    assert last.root["a"].name == "DEM"


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_class_that_is_renamed_and_changed_at_once_is_refused(is_stored):
    old, new = releases("dataclass: a field is added", "list")
    new = new.replace("Item", "Task")
    cluster = Cluster(old)
    if is_stored:
        cluster.call(cluster.nodes[0], "make", 1)
    refusal = pytest.raises(Refused, match=r"Item is gone.*Task is new.*name='Item'")
    with refusal if is_stored else contextlib.nullcontext():
        for node in cluster.nodes:
            node.start(Program(new), node.checkpoint())


_PAIRS = """
import dataclasses, raftd
@raftd.storable
@dataclasses.dataclass(frozen={frozen})
class Pair:
    a: int
    b: int = dataclasses.field(default=0, compare={compare})
class Root(raftd.ReplicatedDict): pass
"""


def holding_a_pair(source, wrap):
    cluster = Cluster(source)
    node = cluster.nodes[0]
    cluster.call(node, "set", "a", wrap([node.program.module.Pair(1, 2)]))
    return cluster


_HASHING_CALLS = [
    lambda pair: ("pairs.add", pair),
    lambda pair: ("pairs.update", [(1, pair)]),
    lambda pair: ("rows.set", "a", {pair}),
    lambda pair: ("rows.set", "a", [{pair: 1}]),
]


def pairs_in_sets(frozen):
    root = "raftd.Replicated):\n    def __init__(self):"
    root += " self.pairs, self.rows = raftd.ReplicatedSet(), raftd.ReplicatedDict()"
    return _PAIRS.format(frozen=frozen, compare=True).replace("raftd.ReplicatedDict): pass", root)


@pytest.mark.parametrize("had_hash", [False, True])
@pytest.mark.parametrize(
    "kind",
    [
        "@dataclasses.dataclass(frozen={})\nclass Pair:\n    a: int = 0",
        "@dataclasses.dataclass(frozen={})\nclass Pair: pass",
        "class Pair(pydantic.BaseModel, frozen={}):\n    a: int = 0",
        "class Pair(enum.Enum):\n    A = 1\n    if not {}: __eq__ = lambda a, b: a is b",
    ],
)
def test_a_class_neither_gains_nor_loses_its_hash(kind, had_hash):
    source = "import dataclasses, enum, pydantic, raftd\nclass Root(raftd.ReplicatedDict): pass\n"
    source += f"@raftd.storable\n{kind}"
    cluster = Cluster(source.format(had_hash))
    change = "lost its hash" if had_hash else "gained a hash"
    with pytest.raises(Refused, match=f"Pair has {change}.*keep the class.*another name"):
        deploy(cluster, source.format(not had_hash))


def test_a_hash_by_identity_does_not_become_one_by_value():
    source = pairs_in_sets(True)
    with pytest.raises(Refused, match="Pair has gained a hash by value"):
        deploy(Cluster(source.replace("frozen=True", "eq=False")), source)


def test_a_field_stays_in_the_hash():
    source = pairs_in_sets(True)
    with pytest.raises(Refused, match=r"Pair\.b has hash=False.*give it hash=True"):
        deploy(Cluster(source), source.replace("compare=True", "hash=False"))


def with_list_field(source):
    field = "    tags: list = dataclasses.field(default_factory=list)\nclass Root"
    return source.replace("class Root", field)


@pytest.mark.parametrize("call", _HASHING_CALLS[2:])
def test_a_member_whose_hash_fails_stops_instead_of_skipping_the_call(call):
    source = pairs_in_sets(True)
    cluster = Cluster(source)
    first, *_, last = cluster.nodes
    saved = last.checkpoint()
    deploy(cluster, with_list_field(source), [last])
    cluster.call(first, *call(first.program.enter().Pair(1)))
    assert "a hash of Pair that works" in last.failure
    last.start(Program(source), saved)
    cluster.catch_up(last)
    assert len(last.root.rows["a"]) == 1


@pytest.mark.parametrize("call", _HASHING_CALLS[2:])
def test_a_node_proposes_no_call_that_it_cannot_hash(call):
    source = pairs_in_sets(True)
    cluster = Cluster(source)
    first = cluster.nodes[0]
    name, *args = call(first.program.enter().Pair(1))  # As a client with the earlier class would.
    path, _, method = name.rpartition(".")
    command = ObjectCall(MethodSpec(outcome, method, ""), path, args, {}).command(utf8=True)
    deploy(cluster, with_list_field(source))
    first.program.enter()
    first.machine.cluster_version_needed(command)  # If this raises, the node asks no further.
    with pytest.raises(Refused, match="hash of Pair"):
        cluster.propose(first, command)


@pytest.mark.parametrize("options", ["", "hash=False"])
@pytest.mark.parametrize("call", _HASHING_CALLS[::2])
def test_a_new_field_must_not_break_the_hash_of_a_stored_set(call, options):
    cluster = Cluster(pairs_in_sets(True))
    name, *args = call(cluster.nodes[0].program.module.Pair(1))
    cluster.call(cluster.nodes[0], name, *args)
    field = f"    tags: list = dataclasses.field(default_factory=list, {options})\nclass Root"
    refusal = pytest.raises(Refused, match=r"Pair\.tags.*rows.*hash=False")
    with refusal if name == "rows.set" and not options else contextlib.nullcontext():
        deploy(cluster, pairs_in_sets(True).replace("class Root", field))


def test_a_class_with_hooks_keeps_its_hash():
    source = (
        "import raftd\nclass Root(raftd.ReplicatedDict): pass\nclass Pair:\n"
        "    def __init__(self, *both): self.both = both\n{}\n"
        "raftd.storable(Pair, encode=lambda pair: pair.both, decode=lambda both: Pair(*both))"
    )
    equality = "    def __eq__(self, other): return self.both == other.both"
    with pytest.raises(Refused, match="Pair has lost its hash"):
        deploy(holding_a_pair(source.format(""), set), source.format(equality))


@pytest.mark.parametrize("compare", [True, False])
def test_a_class_with_a_hash_keeps_comparing_the_same_fields(compare):
    def change(frozen):
        cluster = holding_a_pair(_PAIRS.format(frozen=frozen, compare=compare), list)
        deploy(cluster, _PAIRS.format(frozen=frozen, compare=not compare))

    change(frozen=False)
    with pytest.raises(Refused, match=rf"Pair\.b .* give it compare={compare}, or keep the class"):
        change(frozen=True)


@pytest.mark.parametrize("spelling", ["'typing.Optional[{}]'", "'{}|None'", "list['{}']"])
def test_the_type_of_a_field_is_the_same_if_its_class_is_defined_later(spelling):
    def source(order, part="Part"):
        models = [
            f"class Whole(pydantic.BaseModel): part: {spelling.format(part)} = None",
            "class Part(pydantic.BaseModel): n: int = 0",
        ]
        declared = "".join(f"@raftd.storable\n{model}\n" for model in models[::order])
        return f"import typing, pydantic, raftd\n{declared}class Root(raftd.ReplicatedDict): pass"

    cluster = Cluster(source(1))
    deploy(cluster, source(-1))
    with pytest.raises(Refused, match=r"Whole\.part has the type"):
        deploy(cluster, source(1, "Whole"))


def test_the_type_of_a_field_is_the_same_if_only_type_checkers_import_its_class():
    def source(annotation, imported="del Part"):
        return (
            "import typing, pydantic, raftd\nclass Root(raftd.ReplicatedDict): pass\n"
            "@raftd.storable(name='Piece')\nclass Part(pydantic.BaseModel): n: int = 0\n"
            f"{imported}\n@raftd.storable\n"
            f"class Whole(pydantic.BaseModel): part: {annotation!r} = None"
        )

    cluster = Cluster(source("typing.Optional[Part]"))
    deploy(cluster, source("Part | None"))
    deploy(cluster, source("Part | None", imported=""))
    with pytest.raises(Refused, match=r"Whole\.part has the type"):
        deploy(cluster, source("list[Part]"))


@pytest.mark.parametrize(
    ("annotation", "more"),
    [
        ("models.Part | None", ""),
        ("Part | None", "raftd.storable(pydantic.create_model('Part'), name='Other')"),
    ],
)
def test_the_type_of_a_field_is_the_one_that_model_rebuild_has_found(annotation, more):
    source = (
        "import types, pydantic, raftd\nclass Root(raftd.ReplicatedDict): pass\n"
        "@raftd.storable\nclass Part(pydantic.BaseModel): n: int = 0\n"
        "names = dict(Part=Part, models=types.SimpleNamespace(Part=Part))\ndel Part\n"
        "@raftd.storable\nclass Whole(pydantic.BaseModel): part: {!r} = None\n"
        "Whole.model_rebuild(_types_namespace=names)\n{}"
    )
    cluster = Cluster(source.format("Part | None", ""))
    deploy(cluster, source.format(annotation, more))
    assert cluster.nodes[0].machine.state.schemas["Whole"].parts["part"].type == "Part"


def test_the_schema_of_a_large_enum_is_small(member):
    language = raftd.storable(enum.Enum("Language", [f"l{n}" for n in range(1000)]))
    announced = member(raftd.ReplicatedSet, 4).machine.features()
    assert sum(map(len, announced)) < 30 * len(language)


_LANGUAGES = """
import enum, raftd
Language = raftd.storable(enum.Enum("Language", [f"l{{n}}" for n in range({})]))
Root = raftd.ReplicatedSet
"""


def test_a_large_enum_is_recorded_with_few_calls_for_each_member():
    cluster = Cluster(_LANGUAGES.format(1000))
    for node in cluster.nodes:
        node.start(Program(_LANGUAGES.format(1001)), node.checkpoint())
    cluster.nodes, calls = [node], []
    sys.setprofile(lambda frame, event, _: event == "call" and calls.append(1))
    try:
        cluster.record(node)
    finally:
        sys.setprofile(None)
    assert len(node.machine.state.schemas["Language"].parts) == 1001
    assert len(calls) < 8 * 1000


def test_a_class_beyond_the_limit_has_no_schema_or_is_refused(monkeypatch, caplog):
    monkeypatch.setattr(schemas, "PARTS_MAX", 5)
    with pytest.raises(Refused, match=r"Language has 6 members .* may have 5; put the further"):
        deploy(Cluster(_LANGUAGES.format(5)), _LANGUAGES.format(6))
    with caplog.at_level(logging.WARNING, "raftd"):
        cluster = Cluster(_LANGUAGES.format(7))
    assert "Language has 7 members or fields, and the log records at most 5" in caplog.text
    node = cluster.nodes[0]
    assert cluster.call(node, "add", node.program.enter().Language.l6)
    assert not node.machine.state.schemas


def test_a_command_that_no_hook_can_read_is_not_proposed():
    cluster = Cluster(releases("hooks: nothing changes", "list")[0])
    command = b'["put", [{"$raftd": ["class", ["Item", {"x": 1}]]}], {}, [], {"tagged": true}]'
    with pytest.raises(Refused, match="a decode= of Item that can read it"):
        cluster.propose(cluster.nodes[0], command)


@pytest.mark.parametrize(
    "keywords",
    [
        {"schemas": 1},
        {"schemas": {"A": "1"}},
        {"schemas": {"": '["enum",1,{}]'}},
        {"schemas": {"A": '["flag",1,{"X":{}}]'}},
        {"schemas": {"A": '["dataclass",1,{"x":{"first":"{"}}]'}},
        *(
            {"schemas": {"A": json.dumps(["dataclass", 1, {"x": {"first": text}}])}}
            for text in ('{"$raftd":["class",3]}', '{"$raftd":["class",["B",{"$raftd":1}]]}')
        ),
        {"keys": [1]},
        {"keys": [[[], []]]},
        {"keys": [["items", [["1", 2], ["00"]]]]},
        {"keys": [["items", [["1"], ["00"]]]]},
    ],
)
def test_malformed_schemas_stop_no_member(member, keywords):
    one = member(raftd.ReplicatedSet, 4)
    before = one.records()
    applied = one.apply(json.dumps(["@schemas", [], keywords, []]).encode())
    assert applied.outcome == ApplyOutcome.REFUSED or one.records() == before
    assert one.restarted().call("add", 1)


@pytest.mark.parametrize("keywords", [{}, {"schemas": 1}])
@pytest.mark.parametrize("name", ["@initialize", "@schemas"])
def test_a_removed_member_is_refused_in_the_commands_of_the_node_too(name, keywords):
    source = "import enum, raftd\nclass Root(raftd.ReplicatedDict): pass\n"
    source += "raftd.storable(enum.Enum('Level', {!r}))"
    cluster = Cluster(source.format("LOW HIGH"))
    deploy(cluster, source.format("LOW"))
    command = [name, [{"$raftd": ["class", ["Level", "HIGH"]]}], keywords, [], {"tagged": True}]
    with pytest.raises(Refused, match=r"lacks Level\.HIGH"):
        cluster.propose(cluster.nodes[0], json.dumps(command).encode())


@pytest.mark.parametrize("rest", ["], {}, 5", ', {"$raftd": 1}], {}, []'])
def test_a_node_that_lacks_a_class_proposes_no_malformed_call_with_it(rest):
    cluster = Cluster("import raftd\nclass Root(raftd.ReplicatedDict): pass")
    first, *others = cluster.nodes
    deploy(cluster, _PAIRS.format(frozen=False, compare=True), others)
    pairs = json.dumps({"$raftd": ["set", [{"$raftd": ["class", ["Pair", {"a": 1}]]}]]})
    first.program.enter()
    with pytest.raises(Refused, match=r"Pair.*malformed"):
        cluster.propose(first, f'["set", ["a", {pairs}{rest}, {{"tagged": true}}]'.encode())


def test_below_version_4_flags_are_sent_as_release_0_3_0_sends_them():
    rights = raftd.storable(enum.Flag("Rights", "READ WRITE"))
    grant = raftd.storable(dataclasses.make_dataclass("Grant", [("rights", rights, rights.READ)]))
    assert without_notes(encode([rights.WRITE, grant()], "")) == (
        b'[{"$raftd":["class",["Rights",2]]},{"$raftd":["class",["Grant",{},{"$raftd":["defaults",'
        rb'"{\"rights\":{\"$raftd\":[\"class\",[\"Rights\",1]]}}"]}]]}]'
    )


@pytest.mark.parametrize(("first", "then"), [(2, 4), (3, 3), (4, 4)])
def test_a_tuple_with_a_control_character_is_in_its_set(member, first, then):
    one = member(raftd.ReplicatedSet, first)
    one.call("add", ("\x7f",))
    one.raise_version(then)
    assert ("\x7f",) in one.root
    assert not one.call("add", ("\x7f",))


def test_declarations_that_cannot_work_are_refused():
    point = dataclasses.make_dataclass("Point", ["x", "y"])
    for options, words in (
        ({"renamed": {"z": "x"}}, "no field or member 'z'"),
        ({"renamed": {"y": "x"}}, "two fields or members as 'x'"),
        ({"renamed": ["x"]}, "takes a dict"),
        ({"version": 2, "encode": str, "decode": str}, "next version of Point is 1"),
    ):
        with pytest.raises(ValueError, match=words):
            raftd.storable(point, **options)
    assert not classes.BY_NAME
    with pytest.raises(ValueError, match="begin with _"):
        type("Shop", (raftd.Replicated,), {}, local=["public"])


@pytest.mark.parametrize("name", ["seen", "_seen"])
def test_an_object_with_slots_is_copied_before_it_has_a_node(name):
    part = type("Part", (raftd.Replicated,), {"__slots__": (name,)})()
    setattr(part, name, [1])
    root = type("Root", (raftd.Replicated,), {})()
    root.part = part
    assert getattr(copy.deepcopy(root).part, name) == [1]


class Meter:
    count = 0

    def __call__(self):
        self.count += 1


class Shop(raftd.Replicated, local=["_seen", "__last"]):
    def __init__(self):
        self.stock = raftd.ReplicatedDict()
        self._seen, self.__last, self._meter = [], None, Meter()

    @raftd.replicated
    def run(self, code):
        self._seen.append(threading.Lock())
        self.__last = code
        modules = array, copy, dataclasses, heapq, json, pydantic
        return eval(code, {"self": self, **{module.__name__: module for module in modules}})


def test_a_local_attribute_belongs_to_the_process_and_a_guess_is_named(member, caplog):
    shop = member(Shop, 4)
    before = shop.records()
    with caplog.at_level(logging.WARNING, "raftd"):
        shop.call("run", "self._meter()"), shop.call("run", "self._meter()")
    assert (len(shop.root._seen), shop.root._Shop__last) == (2, "self._meter()")
    assert shop.records() == before
    guesses = [record.getMessage() for record in caplog.records if "local=" in record.getMessage()]
    assert [text.split(",")[0] for text in guesses] == ["Shop._meter holds a Meter"]


@pytest.mark.sample(5)
@pytest.mark.parametrize(
    "code",
    [
        "[len(v), v[0], v[-1], v[1:3], [1] + v == [1, *v], v == list(v), v + v == [*v, *v]]",
        "[isinstance(v, list), json.dumps(v), sorted(v)[5], v.pop(), len(v), copy.copy(v)[2]]",
        "[d.pop('0'), d.pop('1').append(1), d.update({'2': 0, 'new': 1}), [*v][:3], len(v)]",
        "[d['3'].append(1), d.clear(), [*v][:5]]",
        "[[each.append(0) for each in v][:0], d['7']]",
        "[d.pop(key) for key in d][:2] + [len(d)]",
        "v",
        "v.reverse() or len(dataclasses.asdict(dataclasses.make_dataclass('R', 'v')(v))['v'])",
        "[len(v), [name for name in dir(v) if name[0] != '_']]",
    ],
)
def test_the_values_of_a_large_dict_behave_as_a_list(member, code):
    plain, shop = {str(n): [n] for n in range(LAZY_ITEMS_LEAST)}, member(Shop, 4)
    shop.call("stock.update", plain)
    function = f"(lambda d, v: {code})"
    expected = eval(function.replace("in d]", "in list(d)]"))(plain, list(plain.values()))
    assert shop.call("run", f"{function}(self.stock, self.stock.values())") == expected
    assert shop.root.stock == plain


@pytest.mark.sample(5)
@pytest.mark.parametrize(
    "code",
    [
        "heapq.heappop(d.values())",
        "len(pydantic.TypeAdapter(list).validate_python(d.keys()))",
        "pydantic.TypeAdapter(list[int]).dump_json(d.values())",
        "[(len if d else iter)(d.values()), iter and len(d.values()), [iter, len(d.keys())][1]]",
        "(lambda iter: iter(d.values()))(len)",
        "[next(iter(d.values())), next(iter(d.keys()))]",
        "[[d.pop(key) for key in d.keys()], len(d)]",
        "[[d.update({'999': -1}), value][1] for value in d.values()]",
        "[[d.clear(), value][1] for value in d.values()]",
        "[[heapq.heapify(v), v[0], v[-1]] for v in [d.keys()]]",
        "[[v[0], heapq.heappush(v, -1), v[0], len(v)] for v in [d.values()]]",
        "[[len(v), pydantic.TypeAdapter(list).dump_json(v)] for v in [d.values()]]",
        "[[len(v), len(pydantic.TypeAdapter(list).validate_python(v)[0])] for v in [d.keys()]]",
        "[[d.update({'0': d['0'] + 1}), heapq.heappop(d.values()), d['0']]]",
        "[type(d.keys()) is list, json.dumps(d.keys()), ','.join(d.keys()), repr(d.values())]",
        "[[each for each in v if each % 2 or v.remove(each)] for v in [d.values()]]",
        "array.array('i', d.values()).tolist()",
        "[d.keys() + d.values(), d.keys() == d.keys(), d.values() < d.values()]",
    ],
)
def test_a_large_dict_gives_the_same_lists_at_version_4(member, code):
    results = []
    for shop in (member(Shop, 3), member(Shop, 4)):
        shop.call("stock.update", {str(n): n for n in range(1000)})
        results.append(shop.call("run", f"(lambda d: {code})(self.stock)"))
    assert results[0] == results[1]


@pytest.mark.parametrize(
    ("code", "runs"),
    [
        ("next(iter(d.values()))", 1),
        ("[sorted(d.keys()), sum(d.values()), dict(d), len(d.keys()), d.keys()]", 1),
        ("[key for key in d.keys() if 1 / int(key)]", 1),
        ("heapq.nsmallest(2, d.values())", 1),
        ("heapq.heappop(d.values())", 2),
    ],
)
def test_a_call_runs_again_only_if_a_list_was_bypassed(member, code, runs):
    shop = member(Shop, 4)
    shop.call("stock.update", {str(n): n for n in range(LAZY_ITEMS_LEAST)})
    with contextlib.suppress(ZeroDivisionError):
        shop.call("run", f"(lambda d: {code})(self.stock)")
    assert len(shop.root._seen) == runs


def test_an_iterator_outside_a_call_has_the_items_of_one_moment(member):
    one = member(raftd.ReplicatedDict, 4)
    one.call("update", dict.fromkeys("abc"))
    begun, fresh = iter(one.root), iter(one.root)
    assert next(begun) == "a"
    one.call("set", "d", 1), one.call("delete", "b")
    assert (list(begun), list(fresh), list(one.root)) == (["b", "c"], [*"abc"], [*"acd"])


@pytest.mark.parametrize(("step", "text"), [(1, "now"), (-1, "no longer")])
def test_a_dataclass_cannot_become_one_of_pydantic_or_cease_to_be(step, text):
    source = (
        "import dataclasses, pydantic, raftd\n@raftd.storable\n@{}.dataclass\n"
        "class Job:\n    a: int\nclass Root(raftd.Replicated): pass\n"
    )
    old, new = map(source.format, ["dataclasses", "pydantic.dataclasses"][::step])
    node = Cluster(old).nodes[0]
    with pytest.raises(Refused, match=rf"Job\.a is {text} validated by pydantic"):
        node.start(Program(new), node.checkpoint())


@pytest.mark.parametrize("init", [True, False])
def test_a_field_cannot_change_whether_replace_resets_it(init):
    item = "@raftd.storable\n@dataclasses.dataclass\nclass Item: a: int = dataclasses.field(%s)\n"
    before, after = (
        kinds.HEAD + item % f"default=0, init={each}" + places.source("list")
        for each in (init, not init)
    )
    node = Cluster(before).nodes[0]
    with pytest.raises(Refused, match=f"give it init={init}"):
        node.start(Program(after), node.checkpoint())
