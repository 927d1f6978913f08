"""Aliases of an enum's members, and fields that are renamed to the name of another one."""

import pytest

from tests.objects.changes import kinds, places
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.kinds import Field

pytestmark = pytest.mark.usefixtures("declared")


def with_members(members, kind="Enum"):
    source = f"@raftd.storable\nclass Item(enum.{kind}): {members}\n"
    return kinds.HEAD + source + "def build(n): return Item.A\n" + places.source("list")


def roll_out(cluster, source, *call):
    for node in cluster.nodes:
        node.start(Program(source), node.checkpoint())
        cluster.prepare(node)
        if call:
            cluster.call(node, *call)


@pytest.mark.sample(3)
@pytest.mark.parametrize("kind", ["Enum", "IntEnum", "Flag", "IntFlag"])
@pytest.mark.parametrize("values", [(1, 2), (2, 1)], ids=["split", "merged"])
def test_a_change_between_a_member_and_an_alias_takes_two_releases(kind, values):
    before, after = (with_members(f"A = 1; B = {value}", kind) for value in values)
    cluster = Cluster(before)
    with pytest.raises(Refused, match=r"Item\.B is (now|no longer) an alias.* without that name"):
        roll_out(cluster, after)
    for source in (with_members("A = 1", kind), after):
        roll_out(cluster, source, "make", 1)
    with pytest.raises(Refused, match="an alias"):
        roll_out(cluster, before)


def test_an_alias_may_come_move_and_go():
    cluster = Cluster(with_members("A = 1"))
    for more in ("LATEST = 1", "B = 2; LATEST = 2", "LATEST = 1", "", "LATEST = 3"):
        roll_out(cluster, with_members(f"A = 1; {more}"), "make", 1)
    assert len(cluster.nodes[0].root.held) == 15


def test_an_alias_stays_while_a_value_from_before_the_schema_has_its_name(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(Cluster, "record", lambda *_: None)
        cluster = Cluster(with_members("A = 1"))
        cluster.call(cluster.nodes[0], "make", 1)
        roll_out(cluster, with_members("NEW = 1; A = 1"))
    cluster.record(cluster.nodes[0])
    with pytest.raises(Refused, match="Item lacks A, which a value in held has"):
        roll_out(cluster, with_members("NEW = 1"))


@pytest.mark.parametrize("kind", ["dataclass", "named tuple", "pydantic model"])
def test_a_field_is_renamed_to_the_name_of_a_removed_one(kind):
    def release(*fields, declaration=""):
        return kinds.record(kind, [Field("a"), *fields], declaration) + places.source("list")

    cluster = Cluster(release(Field("b", "0"), Field("c", "0")))
    node = cluster.nodes[0]
    cluster.call(node, "put", node.program.enter().Item(a=1, b=2))
    roll_out(cluster, release(Field("c", "0")))
    roll_out(cluster, release(Field("b", "0"), declaration="renamed={'b': 'c'}"), "change")
    (item,) = node.root.held
    assert (item.a, item.b) == (301, 0)
    if "model" in kind:
        assert item.model_dump(exclude_unset=True) == {"a": 301}


OPEN_MODEL = "class Item(pydantic.BaseModel, extra='allow')"
DATACLASS = "@dataclasses.dataclass\nclass Item"


def with_field(head, name, in_build="pass"):
    """Return a release whose field is stored as ``note``."""
    renamed = {} if name == "note" else {name: "note"}
    source = (
        f"import dataclasses, pydantic\n@raftd.storable(renamed={renamed})\n"
        f"{head}: a: int; {name}: str = ''\n"
        f"def build(n): item = Item(a=n); {in_build}; return item\n"
        "def bump(item): item.a += 1; return item\n"
    )
    return kinds.HEAD + source + places.source("list")


@pytest.mark.parametrize("head", [OPEN_MODEL, DATACLASS])
def test_a_renamed_field_does_not_hide_an_extra_or_an_attribute(head):
    cluster = Cluster(with_field(head, "note", "item.comment = 'x'"))
    node = cluster.nodes[0]
    cluster.call(node, "make", 1)
    disk = node.checkpoint()
    with pytest.raises(Refused, match=r"renamed field Item\.comment would hide .* in held"):
        node.start(Program(with_field(head, "comment")), disk)
    node.start(Program(with_field(head, "note")), disk)
    for name in ("remark", "note"):
        roll_out(cluster, with_field(head, name), "change")
    assert node.root.held[0].comment == "x"


def test_an_argument_cannot_have_an_extra_that_a_renamed_field_hides():
    cluster = Cluster(with_field(OPEN_MODEL, "note"))
    first, _, last = cluster.nodes
    value, disk = last.program.enter().Item(a=1, comment="x"), first.checkpoint()
    cluster.call(last, "put", value)
    first.start(Program(with_field(OPEN_MODEL, "comment")), disk)
    cluster.catch_up(first)
    assert "Item without the field comment" in first.failure
    with pytest.raises(Refused, match="Item without the field comment"):
        cluster.call(last, "put", value)


def test_an_extra_from_after_a_rename_does_not_prevent_a_restart():
    cluster = Cluster(with_field(OPEN_MODEL, "note"))
    renamed = with_field(OPEN_MODEL, "comment", "item.model_extra['comment'] = 'x'")
    roll_out(cluster, renamed)
    roll_out(cluster, renamed, "make", 1)
    assert len(cluster.nodes[0].root.held) == 3


def test_an_attribute_does_not_overwrite_the_field_that_had_its_name():
    cluster = Cluster(with_field(DATACLASS, "comment", "item.note = 'x' if n else item.comment"))
    cluster.call(cluster.nodes[0], "make", 0)
    with pytest.raises(TypeError, match=r"Item\.comment is stored as note"):
        cluster.call(cluster.nodes[0], "make", 1)


@pytest.mark.parametrize("result", ["item", "dataclasses.replace(item)"])
def test_an_attribute_that_arrives_during_a_rename_is_carried(result):
    old, new = (
        with_field(DATACLASS, name).replace("+= 1; return item", f"+= 1; return {result}")
        for name in ("note", "comment")
    )
    cluster = Cluster(old)
    first, _, last = cluster.nodes
    first.start(Program(new), first.checkpoint())
    value = last.program.enter().Item(a=1, note="n")
    value.comment = "x"
    cluster.call(last, "put", value)
    cluster.call(last, "change")
    assert first.root.held[0].comment == "n"
    roll_out(cluster, old)
    assert vars(first.root.held[0]) == vars(last.root.held[0])
    assert hasattr(first.root.held[0], "comment") == (result == "item")
