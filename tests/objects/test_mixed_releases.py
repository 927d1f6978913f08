"""Members whose releases differ write the same rows, or the change is refused."""

from contextlib import suppress

import pytest

from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong

pytestmark = pytest.mark.usefixtures("declared")

SOURCE = """
import dataclasses, enum, pydantic, raftd
{}
class Part(raftd.Replicated):
    def __init__(self):
        self.n = 0; {}

class Root(raftd.Replicated):
    def __init__(self):
        self.held, self.part = [], Part(); {}

    @raftd.replicated
    def put(self, value):
        self.held.append(value)

    @raftd.replicated
    def run(self, statement):
        exec(statement)
"""


def release(declarations="", *, root="", part=""):
    return SOURCE.format(declarations, part, root)


def job(fields, options="frozen=True", declaration=""):
    return f"@raftd.storable({declaration})\n@dataclasses.dataclass({options})\nclass Job: {fields}"


def start(node, source):
    node.start(Program(source), node.checkpoint())


def deploy(cluster, source, count=3):
    for node in cluster.nodes[:count]:
        start(node, source)
        with suppress(Refused):
            cluster.prepare(node)


def run(cluster, statement):
    cluster.call(cluster.nodes[-1], "run", statement)
    assert [node.failure for node in cluster.nodes] == [""] * 3
    assert all(node.records() == cluster.nodes[0].records() for node in cluster.nodes)


def take(cluster):
    """Have a built-in method move a value to another row."""
    assert cluster.call(cluster.nodes[-1], "more._take")
    run(cluster, "self.put(1)")


def test_a_member_without_the_class_rewrites_an_older_value_alike():
    cluster = Cluster(release(job("z: int")))
    run(cluster, "self.more = raftd.ReplicatedQueue([Job(1)])")
    deploy(cluster, release(job("z: int; b: int = 2")))
    deploy(cluster, release(), 1)
    take(cluster)


def test_a_member_without_the_class_rewrites_renumbered_flags_alike():
    flags = "Rights = raftd.storable(enum.Flag('Rights', '{}'))"
    cluster = Cluster(release(flags.format("A B")))
    deploy(cluster, release(flags.format("B A"), part="self.m = [Rights.A]"))
    run(cluster, "self.more = raftd.ReplicatedQueue([Rights.A])")
    deploy(cluster, release(), 1)
    run(cluster, "self.part = Part()")
    take(cluster)


@pytest.mark.parametrize(
    "statement",
    ["self.more = []; self.more.append(1)", "del self.more, self._more", "vars(self).pop('x', 0)"],
)
def test_a_member_without_the_class_applies_calls_that_do_not_get_the_value(statement):
    cluster = Cluster(release(job("z: int"), root="self.more = [Job(1)]"))
    run(cluster, "self._more = Job(2)")
    deploy(cluster, release(), 1)
    run(cluster, statement)


def test_a_carried_field_needs_no_class():
    cluster = Cluster(release(job("z: int")))
    deploy(cluster, release(SIZES.format("M") + "\n" + job("z: int; size: Size = Size.S")))
    run(cluster, "self.put(Job(1)); self.put(Job(2, Size.M))")
    deploy(cluster, release(job("z: int")), 1)
    run(cluster, "self.held += [dataclasses.replace(each, z=3) for each in self.held]")


def test_a_class_with_its_own_lookup_gets_no_placeholder():
    hook = "    def __getattribute__(self, name): return object.__getattribute__(self, name)"
    cluster = Cluster(release(job("z: int"), root="self.more = Job(1)") + hook)
    deploy(cluster, release() + hook, 1)
    run(cluster, "self.put(1)")
    cluster.call(cluster.nodes[-1], "run", "self.put(type(self.more).__name__)")
    assert "the class Job" in cluster.nodes[0].failure


def model(fields, options=""):
    return f"@raftd.storable\nclass Job(pydantic.BaseModel, {options}): {fields}"


def test_an_argument_names_a_new_field_with_its_default():
    cluster = Cluster(release(model("a: int")))
    deploy(cluster, release(model("a: int; c: int = 7")), 1)
    first = cluster.nodes[0]
    cluster.call(first, "put", first.program.enter().Job(a=1, c=7))
    run(cluster, "assert self.held[0].model_fields_set == {'a'}")


@pytest.mark.parametrize("value", ["0", "[Job(1)]", "raftd.ReplicatedDict({'a': 1})", "Part()"])
def test_a_call_that_assigns_the_initial_value_stores_it(value):
    declaration, statement = job("a: int; b: int = 2"), f"self.more = {value}"
    cluster = Cluster(release(declaration))
    for node in cluster.nodes[: 3 if value == "Part()" else 1]:
        start(node, release(declaration, root=statement))
    run(cluster, statement)
    assert not cluster.nodes[0].machine.state.unstored


@pytest.mark.parametrize(
    ("value", "change"),
    [("ReplicatedDict({'by': %d})", "set('k', 1)"), ("ReplicatedSet([%d])", "add(9)")],
)
def test_verify_notices_that_a_call_stores_differing_initial_items(value, change):
    cluster = Cluster(release())
    for number, node in enumerate(cluster.nodes):
        start(node, release(root=f"self.more = raftd.{value % number}"))
        node.machine.state.sends_initial_values = False  # As if they were too large.
    with pytest.raises(Wrong, match="verify reports a difference"):
        run(cluster, f"self.more.{change}")


def test_a_call_leaves_the_other_initial_values_of_a_new_object_to_the_log():
    cluster = Cluster(release())
    for number, node in enumerate(cluster.nodes):
        start(node, release(root=f"self.more = Part(); self.more.by = {number}"))
        node.machine.state.sends_initial_values = False  # So that the call comes first.
    run(cluster, "self.more.n += 1")
    cluster.prepare(node)
    assert [(node.root.more.n, node.root.more.by) for node in cluster.nodes] == [(1, 2)] * 3


PAIR = "class Pair({}): pass\nraftd.storable(Pair, encode=lambda _: 0, decode=lambda _: Pair())"


def test_a_member_stops_at_an_item_whose_key_needs_hooks_that_it_lacks():
    old = release(PAIR.format("tuple"))
    cluster = Cluster(old)
    last = cluster.nodes[-1]
    last.is_up, disk = False, last.checkpoint()
    deploy(cluster, release(PAIR.format("tuple"), root="self.s = raftd.ReplicatedSet([Pair()])"), 1)
    start(last, release())
    cluster.catch_up(last)
    assert "Pair, which this program lacks" in last.failure
    last.start(Program(old), disk)
    run(cluster, "assert Pair() in self.s")


def test_a_class_with_hooks_keeps_the_base_that_makes_its_keys():
    cluster = Cluster(release(PAIR.format("tuple")))
    with pytest.raises(Refused, match="instead of tuple"):
        deploy(cluster, release(PAIR.format("int")))


def test_a_rename_to_the_name_of_a_removed_field_must_be_declared():
    cluster = Cluster(release(job("b: int = 2; c: int = 3")))
    run(cluster, "self.put(Job(20, 30))")
    deploy(cluster, release(job("c: int = 3")))
    with pytest.raises(Refused, match=r"renamed=\{'b': 'c'\}"):
        deploy(cluster, release(job("b: int = 3")), 1)
    deploy(cluster, release(job("b: int = 3", declaration="renamed={'b': 'c'}")), 1)
    run(cluster, "self.put(1)")
    assert cluster.nodes[0].root.held[0].b == 30


@pytest.mark.parametrize("fields", ["b: int = 0; a: int = 0", "a: int = 0; c: int = 0; b: int = 0"])
def test_an_ordered_class_keeps_the_order_of_its_fields(fields):
    cluster = Cluster(release(job("a: int = 0; b: int = 0", "order=True")))
    with pytest.raises(Refused, match="in the order a, b"):
        deploy(cluster, release(job(fields, "order=True")))
    deploy(cluster, release(job("a: int = 0; b: int = 0; c: int = 0", "order=True")))


ALLOW = "extra='allow'"


@pytest.mark.parametrize(("before", "after"), [(ALLOW, ""), ("", ALLOW)])
def test_a_model_cannot_gain_or_lose_its_extras(before, after):
    cluster = Cluster(release(model("a: int", before)))
    with pytest.raises(Refused, match=ALLOW):
        deploy(cluster, release(model("a: int", after)))


def test_a_new_field_does_not_hide_an_extra():
    old, new = (release(model(fields, ALLOW)) for fields in ("a: int", "a: int; c: int = 7"))
    cluster = Cluster(old)
    first, _, last = cluster.nodes
    value, disk = last.program.enter().Job(a=1, c=5), first.checkpoint()
    cluster.call(last, "put", value)
    with pytest.raises(Refused, match="would hide the extra"):
        start(first, new)
    first.start(Program(new), disk)
    cluster.catch_up(first)
    assert "Job without the field c" in first.failure
    first.start(Program(old), disk)
    run(cluster, "self.held.clear()")
    deploy(cluster, new, 1)
    with pytest.raises(Refused, match="Job without the field c"):
        cluster.call(last, "put", value)
    cluster.call(last, "put", last.program.enter().Job(a=1, d=5))


@pytest.mark.sample(5)
@pytest.mark.parametrize(
    "value",
    ["Job(1)", "{Job(1)}", "raftd.ReplicatedDict({'a': Job(1)})", "raftd.ReplicatedSet([Job(1)])"],
)
@pytest.mark.parametrize("is_new", [False, True])
def test_a_method_makes_a_nested_object_that_gains_a_declared_value(value, is_new):
    declaration = job("z: int; b: int = 2")
    old, new = (
        release("" if is_new else declaration),
        release(declaration, part=f"self.j = {value}"),
    )
    cluster = Cluster(old)
    start(cluster.nodes[0], new)
    for source, count in ((new, 0), (new, 1), (new, 3), (old, 1)):
        deploy(cluster, source, count)
        run(cluster, "self.part = Part()")


def test_a_recorded_shape_gets_the_present_default_of_a_field_that_it_lacks():
    cluster = Cluster(release(job("a: int; b: int = 2")))
    deploy(cluster, release(job("a: int; b: int = 3")))
    deploy(cluster, release(job("a: int"), part="self.j = Job(1)"), 1)
    run(cluster, "self.part = Part()")


def test_a_nested_object_gains_a_value_only_after_its_default_has_changed():
    cluster, declaration = Cluster(release(job("b: int = 2"))), job("b: int = 3")
    new = release(declaration, part="self.j = Job()")
    with pytest.raises(Refused, match=r"part\.j is new.*Job\.b"):
        deploy(cluster, new)
    deploy(cluster, release(declaration))
    deploy(cluster, new, 1)
    run(cluster, "self.part = Part(); assert not hasattr(self.part, 'j') or self.part.j.b == 3")


@pytest.mark.parametrize("use", ["len(new)", "new.add(self.held[0])", "new = copy.deepcopy(new)"])
def test_a_collection_that_a_method_makes_keeps_carried_fields(use):
    options = "frozen=True, slots=True"
    cluster = Cluster(release(job("a: int; b: int = 2", options)))
    run(cluster, "self.put(Job(1, 20))")
    deploy(cluster, release(job("a: int", options)), 1)
    make = "import copy; new = raftd.ReplicatedSet(self.held); new.add(0)"
    run(cluster, f"{make}; {use}; assert self.held[0] in new; self.more = new")


def test_changed_hooks_are_refused_if_only_an_argument_has_used_them():
    hooks = "class Id: pass\nraftd.storable(Id, encode=lambda _: {}, decode=lambda _: Id())"
    cluster = Cluster(release(hooks.format(1)))
    first = cluster.nodes[0]
    with pytest.raises(TypeError):
        cluster.call(first, "run", first.program.enter().Id())
    with pytest.raises(Refused, match="version=2"):
        start(first, release(hooks.format(2)))


@pytest.mark.sample(9)
@pytest.mark.parametrize(
    "use", ["v / 2", "2 // v", "-v", "abs(v)", "round(v)", "v % 2", "v**2", "1 | v", "~v", "v << 1"]
)
def test_a_member_without_the_class_stops_at_any_operator(use):
    cluster = Cluster(release("class Id(int): pass\nraftd.storable(Id, encode=int, decode=Id)"))
    run(cluster, "self.put(Id(4))")
    deploy(cluster, release(), 1)
    cluster.call(cluster.nodes[-1], "run", f"v = self.held[0]; self.put({use})")
    assert "the class Id" in cluster.nodes[0].failure


@pytest.mark.sample(4)
@pytest.mark.parametrize("value", ["{}", "raftd.ReplicatedDict(dict(a={}))"])
@pytest.mark.parametrize(
    "steps",  # The initial value, or 0 without the attribute; the members that get it.
    [
        [(1, 1), (0, 1), (2, 1)],
        [(1, 3), (0, 3), (2, 2)],
        [(1, 1), (2, 1)],
        [(1, 3), (2, 3), (0, 1)],
    ],
)
def test_a_shape_follows_the_initial_value_that_members_have_now(value, steps):
    cluster = Cluster(release())
    for number, count in steps:
        deploy(cluster, release(part=f"self.m = {value.format(number)}" * bool(number)), count)
        run(cluster, "self.part = Part()")


@pytest.mark.parametrize("value", ["{}", "'é{}'", "Job({})", "raftd.ReplicatedDict(dict(a={}))"])
def test_a_member_without_an_attribute_does_not_write_its_former_initial_value(value):
    cluster = Cluster(release())
    first, _, last = cluster.nodes
    declaration = job("a: int") * ("Job" in value)
    old, new = (release(declaration, part=f"self.m = {value.format(n)}") for n in (1, 2))
    deploy(cluster, old, 1)
    assert last.machine._raftd_next_command([each.announced for each in cluster.nodes]) is None
    start(first, new)
    run(cluster, "self.part = Part()")
    deploy(cluster, new)
    run(cluster, f"assert self.part.m == {value.format(2)}")


def test_a_shape_follows_a_rollback_before_the_attribute_returns():
    cluster = Cluster(release())
    first = cluster.nodes[0]
    for part in ("self.m = 1", ""):
        deploy(cluster, release(part=part), 1)
    first.is_up = False
    cluster.call(cluster.nodes[-1], "run", "self.part = Part()")
    start(first, release(part="self.m = 2"))
    run(cluster, "self.put(1)")
    assert first.root.part.m == 2


SIZES = "Size = raftd.storable(enum.Enum('Size', 'S {}'))"


@pytest.mark.parametrize(
    ("value", "use"),
    [
        ("raftd.ReplicatedDict(dict(by={}))", "self.more.set('k', 1)"),
        ("raftd.ReplicatedSet([{}])", "self.more.add(9)"),
        ("{}", "self.put(self.more)"),
        ("Part(); self.more.n = {}", "self.more.n += 1"),
    ],
)
def test_differing_initial_values_are_stored_before_a_call_while_others_wait(value, use):
    cluster = Cluster(release(SIZES.format("")))
    for number, node in enumerate(cluster.nodes):
        root = f"self.s{number} = Size.M{number}; self.more = {value.format(number)}"
        start(node, release(SIZES.format(f"M{number}"), root=root))
    run(cluster, use)


def test_a_call_is_refused_while_differing_initial_items_cannot_be_stored():
    cluster = Cluster(release(SIZES.format(""), root="self.other = raftd.ReplicatedSet()"))
    for node, name in zip(cluster.nodes, "MML", strict=True):
        source = release(SIZES.format(name), root=f"self.more = raftd.ReplicatedSet([Size.{name}])")
        start(node, source)
    with pytest.raises(Refused, match=r"lacks Size\.L, for the initial value of more"):
        cluster.call(node, "more.add", 1)
    assert cluster.call(node, "other.add", 1)
    deploy(cluster, source)
    run(cluster, "assert list(self.more) == [Size.L]")


@pytest.mark.parametrize("name", ["a.b", "a\0"])
def test_an_initial_value_that_no_command_can_store_is_never_due(name):
    cluster = Cluster(release())
    for number, node in enumerate(cluster.nodes):
        start(node, release(root=f"setattr(self, {name!r}, {number})"))
    assert node.machine._raftd_next_command([each.announced for each in cluster.nodes]) is None


@pytest.mark.sample(7)
@pytest.mark.parametrize("default", ["default={}", "default_factory=lambda: {}"])
@pytest.mark.parametrize(
    ("alias", "config", "key"),
    [
        ("alias='maxTries'", "", "maxTries"),
        ("alias='max-tries'", "", "max-tries"),
        ("alias='maxTries'", "populate_by_name=True", "n"),
        ("validation_alias=pydantic.AliasChoices('a', 'b')", "", "b"),
        ("", "alias_generator=str.upper", "N"),
    ],
)
def test_the_default_of_a_field_with_an_alias_changes(default, alias, config, key):
    head = f"@raftd.storable\n@pydantic.dataclasses.dataclass(config=dict({config}))\n"
    source = f"{head}class Job: n: int = pydantic.Field({default}, {alias})"
    cluster = Cluster(release(source.format(3)))
    deploy(cluster, release(source.format(4)), 1)
    run(cluster, f"assert [Job().n, Job(4).n, Job(**{{{key!r}: 4}}).n] == [3, 4, 4]")


def test_a_model_that_a_pydantic_dataclass_makes_has_the_recorded_default():
    source = (
        "@raftd.storable\nclass Limit(pydantic.BaseModel): n: int = {}\n"
        "@raftd.storable\n@pydantic.dataclasses.dataclass\nclass Job: limit: Limit"
    )
    cluster = Cluster(release(source.format(3)))
    deploy(cluster, release(source.format(4)), 1)
    run(cluster, "self.held = [Job({}), Job(limit={'n': 4}), Job(Limit())]")


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    "holder",
    [
        "class Job(pydantic.BaseModel)",
        "class Job(pydantic.BaseModel, defer_build=True)",
        "@pydantic.dataclasses.dataclass\nclass Job",
    ],
)
@pytest.mark.parametrize(
    "inner",
    [
        "@dataclasses.dataclass\nclass Limit: n: int = {}",
        "@dataclasses.dataclass\nclass Limit: "
        "n: int = dataclasses.field(default_factory=lambda: {})",
        "@pydantic.dataclasses.dataclass\nclass Limit: n: int = {}",
        "class Limit(typing.NamedTuple): n: int = {}",
    ],
)
def test_a_class_that_pydantic_builds_from_a_dict_has_the_recorded_default(holder, inner):
    source = f"import typing\n@raftd.storable\n{inner}\n@raftd.storable\n{holder}: all: list[Limit]"
    cluster = Cluster(release(source.format(3)))
    made = "[each.n for each in Job(all=[{}, {'n': 4}, Limit()]).all]"
    deploy(cluster, release(source.format(4)), 1)
    run(cluster, f"assert {made} == [3, 4, 3]")
    assert eval(made, vars(cluster.nodes[0].program.enter())) == [4, 4, 4]
    deploy(cluster, release(source.format(4)))
    run(cluster, f"assert {made} == [4, 4, 4]")


_VALIDATED = """
import collections, typing
Millis = typing.Annotated[int, pydantic.AfterValidator(lambda n: n * 1000)]
@raftd.storable
class Tags(pydantic.BaseModel):
    all: list[int] = [{0}]
    _own: int = pydantic.PrivateAttr(default_factory=lambda: {0})
    def model_post_init(self, _): self.all.append(self._own)
@raftd.storable
class Key(pydantic.BaseModel, frozen=True): n: Millis = pydantic.Field({0}, validate_default=True)
@raftd.storable
@pydantic.dataclasses.dataclass
class Limit: n: Millis = pydantic.Field({0}, validate_default=True)
@raftd.storable
class Count(pydantic.RootModel): root: int = {0}
@raftd.storable
class Job(pydantic.BaseModel):
    tags: list[Tags] = []
    queue: collections.deque[Key] | None = None
    keys: set[Key] = set()
    limit: Limit | None = None
    key: Key = Key()
"""


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    "statement",
    [
        "t = Tags(); t.all.clear(); Job(tags={1: t}.values()); assert t.all == []",
        "assert Tags().all == [3, 3]",
        "assert Job(queue=[{}]).queue[0].n == 3000",
        "assert Key() in Job(keys=[{}]).keys",
        "assert Limit().n == Job(limit={}).limit.n == 3000",
        "assert Count().root == 3",
    ],
)
def test_pydantic_uses_the_recorded_default_as_it_would_its_own(statement):
    cluster = Cluster(release(_VALIDATED.format(3)))
    deploy(cluster, release(_VALIDATED.format(4)), 1)
    run(cluster, f"{statement}; self.held = Job()")
    later = "pydantic.create_model('Later', key=(Key, ...))(key={})"
    outside = f"Job().key.n, {later}.key.n, Tags().all"
    assert eval(outside, vars(cluster.nodes[0].program.enter())) == (4000, 4000, [4, 4])


_WRITTEN = """
class Scaled:
    @pydantic.field_validator("n", check_fields=False)
    def scale(cls, n, info): return n * info.data["unit"]
@raftd.storable
class Job(pydantic.BaseModel, Scaled, validate_default=True, extra="allow"):
    unit: int = 10
    n: int = pydantic.Field({0}, validation_alias=pydantic.AliasChoices(
        "N", pydantic.AliasPath("ns", 0)))
    raw: float = pydantic.Field({0}, validate_default=False)
    switched: float = pydantic.Field(1, validate_default={0} == 3)
    _seen: int = 0
    def model_post_init(self, _): self._seen = self.n
@raftd.storable
@pydantic.dataclasses.dataclass
class Limit(Scaled): unit: int; n: int = pydantic.Field({0}, validate_default=True)
@raftd.storable
@dataclasses.dataclass
class Plain: n: float = {0}
@raftd.storable
class Holder(pydantic.BaseModel, validate_default=True): plain: Plain
"""


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    "made",
    [
        "Job().raw, Job().switched",
        "Job(unit=2).n",
        "Limit(2)",
        "Holder(plain={})",
        "Job.model_construct(unit=2, more=1), Job.model_construct(None)",
        "Job.model_construct({'n'})",
        "Job.model_construct(set(), N=9), Job.model_construct(_fields_set=set(), ns=[9])",
    ],
)
def test_a_recorded_default_is_validated_as_in_its_release(made):
    cluster = Cluster(release(_WRITTEN.format(3)))
    for default in (4, 3):
        for count in (1, 3):
            deploy(cluster, release(_WRITTEN.format(default)), count)
            run(cluster, f"self.held = [{made}]")
        own = eval(f"repr([{made}])", vars(cluster.nodes[0].program.enter()))
        run(cluster, f"assert repr([{made}]) == {own!r}")


def test_a_default_that_cannot_be_stored_is_not_recorded_as_written():
    source = """@raftd.storable
class Login(pydantic.BaseModel, validate_default=True): word: pydantic.SecretStr = "sesame"
"""
    records = repr(Cluster(release(source)).nodes[0].records())
    assert "Login" in records
    assert "sesame" not in records
