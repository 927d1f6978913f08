"""The items of an unchanged class keep their keys in a set when its schema is first recorded.

Otherwise calls would miss them until the keys are corrected, and the set would get another order.
"""

import itertools

import pytest

from tests.objects.changes.cluster import Cluster, Program
from tests.objects.changes.places import HOLDERS

pytestmark = pytest.mark.usefixtures("declared")

SOURCE = """
import enum, pydantic, raftd
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Annotated, NamedTuple
from pydantic import AfterValidator, Field

Plain = raftd.storable(enum.Enum("Plain", "A B"))
Word = raftd.storable(enum.StrEnum("Word", "A B"))
Bits = raftd.storable(enum.Flag("Bits", "A B"))
Mask = raftd.storable(enum.IntFlag("Mask", "A B"))
Rate = raftd.storable(enum.Enum("Rate", dict(A=0.5, B=2.0), type=float))
Size = raftd.storable(enum.Enum("Size", dict(A=(1, 2), B=()), type=tuple))
Pair = raftd.storable(NamedTuple("Pair", [("a", int), ("b", float)]))
Undeclared = enum.IntEnum("Undeclared", "A B")
raftd.storable(Fraction, encode=str, decode=Fraction)

@raftd.storable
class Inner(pydantic.BaseModel, frozen=True):
    a: int = 1

@raftd.storable
{head}
    x: {hint} = {default}

class Root(raftd.Replicated):
    def __init__(self):
        self.tags = raftd.ReplicatedSet()
"""

MODEL = "class Tag(pydantic.BaseModel, frozen=True%s):"
VALIDATED = "@pydantic.dataclasses.dataclass(frozen=True, config={'validate_default': True})"
KINDS = [
    (MODEL % "", "%s"),
    (MODEL % "", "Field(%s, validate_default=True)"),
    (MODEL % ", validate_default=True, use_enum_values=True, extra='allow'", "%s"),
    (MODEL % ", validate_default=True", "Field(default_factory=lambda: %s)"),
    (VALIDATED + "\nclass Tag:", "%s"),
    (VALIDATED + "\nclass Tag:", "Field(%s)"),
    ("@dataclass(frozen=True, slots=True)\nclass Tag:", "%s"),
    ("@dataclass(eq=False)\nclass Tag:", "field(default=%s, compare=False)"),
    ("class Tag(NamedTuple):", "%s"),
]
FIELDS = [
    ("Decimal", "'0.30'", "1"),
    ("float", "1", "0.5"),
    ("date", "'2030-01-01'", "date.min"),
    ("datetime", "'2030-01-01T00:00+02:00'", "datetime.min"),
    ("timedelta", "60", "0"),
    ("bytes", "'é'", "b''"),
    ("frozenset[int]", "()", "(1,)"),
    ("Annotated[int, AfterValidator(lambda n: n + 1)]", "1", "0"),
    ("Annotated[str | None, AfterValidator(lambda s: s or None)]", "''", "'é'"),
    ("Annotated[str | None, AfterValidator(lambda s: s or 'a')]", "None", "'b'"),
    ("Plain", "1", "Plain.B"),
    ("Plain", "Plain.A", "2"),
    ("Word", "'a'", "Word.B"),
    ("Bits", "Bits.A", "Bits(3)"),
    ("Mask", "1", "Mask(3)"),
    ("Rate", "0.5", "Rate.B"),
    ("Size", "Size.A", "Size.B"),
    ("Pair", "(1, 2)", "Pair(3, 4)"),
    ("Undeclared", "Undeclared.A", "2"),
    ("Fraction", "'1/3'", "Fraction(2)"),
    ("Inner", "Inner()", "Inner(a=1)"),
]


def _keys(cluster_version, items, **parts):
    cluster = Cluster(SOURCE.format(**parts), cluster_version)
    node = cluster.nodes[0]
    cluster.call(node, "tags.update", eval(items, vars(node.program.enter())))
    return list(node.machine.state.tables["tags.items"].rows)


@pytest.mark.sample(3)
@pytest.mark.parametrize(("kind", "field"), list(itertools.product(KINDS, FIELDS)), ids="-".join)
def test_a_schema_changes_no_key(kind, field):
    (head, form), (hint, default, other) = kind, field
    parts = {"head": head, "hint": hint, "default": form % default}
    items = f"[Tag(), Tag(x={other}), (1, frozenset([Tag()]))]"
    assert _keys(4, items, **parts) == _keys(3, items, **parts)


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("hint", "default", "items"),
    [
        ("tuple[int, ...]", "[1]", "[Tag()]"),
        ("frozenset[int]", "set()", "[Tag()]"),
        ("frozenset[int]", "Field(default_factory=list)", "[Tag()]"),
        ("Inner", "{}", "[Tag()]"),
        ("Decimal", "'0.30'", "[Tag(), Tag.model_construct()]"),
        ("pydantic.SecretStr | None", "'secret'", "[Tag(x=None)]"),
    ],
)
def test_nor_does_a_default_that_only_a_model_can_have(hint, default, items):
    parts = {"head": MODEL % ", validate_default=True", "hint": hint, "default": default}
    assert _keys(4, items, **parts) == _keys(3, items, **parts)


PLACES = ["Box(%s)", "Box([Box(%s)])", "Label(dict(é=%s))", "Label(Box(%s))"]
HEADS = [MODEL % "", "@dataclass\nclass Tag:", "class Tag(NamedTuple):"]


@pytest.mark.sample(3)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("head", [*HEADS, MODEL % ", validate_default=True"])
@pytest.mark.parametrize(("hint", "default", "other"), FIELDS)
def test_nor_that_of_an_item_around_the_class(place, head, hint, default, other):
    parts = {"head": head, "hint": hint, "default": default + HOLDERS}
    items = f"[{place % 'Tag()'}, {place % f'Tag(x={other})'}]"
    assert _keys(4, items, **parts) == _keys(3, items, **parts)


@pytest.mark.sample(1)
@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("head", HEADS)
@pytest.mark.parametrize("new", ["0", "(1, 'é')", "Inner()", "Bits.B", "Fraction(1, 3)"])
def test_an_item_is_found_while_a_class_in_it_gains_and_loses_a_field(place, head, new):
    first, second = (
        SOURCE.format(head=head, hint="int", default=f"1{more}{HOLDERS}")
        for more in ("", f"\n    a: object = {new}")
    )
    cluster = Cluster(first)

    def add(node, tag):
        return cluster.call(node, "tags.add", eval(place % tag, vars(node.program.enter())))

    assert add(cluster.nodes[0], "Tag()")
    for source, node in itertools.product((second, first), cluster.nodes):
        node.program.enter()
        node.start(Program(source), node.checkpoint())
        cluster.prepare(node)
        assert not any(add(each, "Tag()") for each in cluster.nodes)
        if source is second and node is cluster.nodes[-1]:
            assert not add(node, f"Tag(a={new})")
            assert add(node, "Tag(a=False)")


@pytest.mark.parametrize(
    ("head", "unset"),
    [
        (MODEL % "", "_y: int"),
        ("@dataclass(frozen=True)\nclass Tag:", "y: int = field(init=False)"),
    ],
)
def test_an_item_with_an_unset_field_is_found(head, unset):
    cluster = Cluster(SOURCE.format(head=head, hint="int", default=f"1\n    {unset}"))
    node = cluster.nodes[0]
    cluster.call(node, "tags.add", node.program.enter().Tag())
    assert node.program.enter().Tag() in node.root.tags
