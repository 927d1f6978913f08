"""Everyday types come back equal and of the same type, and their classes can change."""

import dataclasses
import decimal
import enum
import fractions
import typing
import uuid
import zoneinfo
from collections import defaultdict
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal

import pydantic
import pytest

import raftd
from raftd.objects.format import standard_types
from raftd.objects.format.batch import EMPTY_BATCH
from raftd.state_machine.hosted import ApplyError
from tests.objects.members import Member

pytestmark = pytest.mark.usefixtures("declared")


class Colour(enum.StrEnum):
    RED = "red"


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


class Point(typing.NamedTuple):
    x: int
    y: tuple = ()


@dataclasses.dataclass(frozen=True, slots=True)
class Line:
    ends: tuple
    colour: Colour = Colour.RED


@dataclasses.dataclass
class Order:
    total: Decimal
    factor: dataclasses.InitVar[int] = 2

    def __post_init__(self, factor):
        self.total *= factor
        self.note = "made once"


class User(pydantic.BaseModel, extra="allow"):
    name: str = pydantic.Field(alias="Name")
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    tags: set[str] = set()
    _visits: int = 0


class Names(pydantic.RootModel[list[str]]):
    pass


class Box(raftd.Replicated):
    def __init__(self):
        self.value = None
        self.items = raftd.ReplicatedDict()
        self.members = raftd.ReplicatedSet()

    @raftd.replicated
    def put(self, value):
        self.value = self.items["a"] = value
        return value

    @raftd.replicated
    def get(self, code):
        return eval(code, globals(), {"self": self, "value": self.value})


def zone(key):
    if standard_types.find_zone(key) is None:
        pytest.skip("the host has no time zone data")
    return zoneinfo.ZoneInfo(key)


NOON = datetime(2030, 1, 2, 12, 0, 0, 5, UTC)
VALUES = [
    b"",
    bytes(range(256)),
    {1, "a", (2, (3,)), None, 2.5, b"x", NOON},
    frozenset({frozenset({1})}),
    NOON,
    NOON.replace(tzinfo=None, fold=1),
    NOON.replace(tzinfo=timezone(timedelta(hours=-3, seconds=1), "odd")),
    date.min,
    time(1, 2, 3, 4, UTC),
    timedelta.min,
    Decimal("1.50"),
    Decimal("-1E+400"),
    Decimal("1." + "3" * 60),
    uuid.UUID(int=5),
    defaultdict(set, {NOON.date(): {1}}),
    Colour.RED,
    Rights.READ | Rights.WRITE,
    Point(1, (2,)),
    {Point(1): Line((Point(1), Point(2)))},
    Order(Decimal(3)),
    User(Name="ann", tags={"a"}, more=1),
    Names(["a"]),
    fractions.Fraction(1, 3),
    ["$raftd", {"$raftd": ["defaults", "x"]}, b"x"],
]


def declare():
    for kind in (Colour, Rights, Point, Line, Order, User, Names):
        raftd.storable(kind)
    raftd.storable(fractions.Fraction, encode=str, decode=fractions.Fraction)


def text(value):
    return sorted(map(repr, value)) if isinstance(value, set) else repr(value)


@pytest.mark.sample(19)
@pytest.mark.parametrize("value", VALUES, ids=lambda value: type(value).__name__)
def test_a_value_comes_back_as_argument_result_attribute_and_item(member, value):
    declare()
    box = member(Box)
    result = box.call("put", value)
    root = box.restarted().root
    for found in (result, root.value, root.items["a"], box.call("get", "value"), Box().put(value)):
        assert (found, type(found), text(found)) == (value, type(value), text(value))


def test_all_values_travel_through_a_node_and_a_client():
    declare()
    quick = {"heartbeat": 0.01, "election_timeout": 0.05, "fsync": "unsafe-never"}
    with (
        raftd.testing.Cluster(Box, 1, **quick) as cluster,
        raftd.ObjectClient(cluster.socket(1)) as client,
    ):
        for box in (cluster[1], client.connect(Box())):
            changes = raftd.Watch(box.items)
            assert box.put([*VALUES, id(box)])[:-1] == box.value[:-1] == VALUES
            assert box.items.copy()["a"][:-1] == next(changes).value[:-1] == VALUES
            with pytest.raises(KeyError) as caught:
                box.get("{}[NOON]")
            assert caught.value.args == (NOON,)


def test_equal_items_are_one_item_of_a_replicated_set(member):
    declare()
    box = member(Box)
    for equal in (
        [1, Decimal("1.0"), True],
        [Decimal("0.5"), 0.5],
        [Decimal("0.10"), Decimal("0.1")],
        [NOON, NOON.astimezone(timezone(timedelta(hours=2)))],
        [Colour.RED, "red"],
        [Point(1, 2), (1, 2)],
        [frozenset({1, "é"}), frozenset({"é", 1.0})],
        [Line(()), Line(())],
    ):
        assert [box.call("members.add", item) for item in equal][:2] == [True, False]
        assert (equal[-1] in box.root.members, list(box.root.members)[-1]) == (True, equal[0])
        assert type(list(box.root.members)[-1]) is type(equal[0])
    with pytest.raises(TypeError, match="unhashable"):
        box.call("members.add", {1})


def test_a_method_sees_a_set_in_one_order(member):
    box = member(Box)
    box.call("put", set("qwertz"))
    assert box.call("get", "[*value, *value | {'a'}, *{'b'} | value][::6]") == list("eazw")
    assert box.call("get", "[value.pop(), value.pop(), repr(value)]") == [
        *"eq",
        "{'r', 't', 'w', 'z'}",
    ]


def test_a_set_that_a_class_has_gained_is_in_order_too(member):
    box = member(box_of(dataclass_of([("a",)])))
    box.call("make", 1)
    tags = dataclasses.field(default_factory=set)
    box.restarted(box_of(dataclass_of([("a",), ("tags", tags)])))
    assert box.call("get", "value.tags.update('qwertz') or ''.join(value.tags)") == "eqrtwz"


def test_a_method_has_the_default_decimal_context(member):
    box = member(Box)
    with decimal.localcontext(prec=2, capitals=0) as mine:
        assert box.call("get", "Decimal(1) / 3") == Decimal("0." + "3" * 28)
        assert decimal.getcontext() is mine


def test_a_time_is_the_same_instant_on_a_member_with_other_zone_data(member, monkeypatch):
    moment = datetime(2030, 10, 27, 2, 30, tzinfo=zone("Europe/Berlin"), fold=1)
    box = member(Box)
    assert repr(box.call("put", moment)) == repr(moment)
    assert box.call("get", "value.timestamp()") == moment.timestamp()
    for other in (zone("Asia/Tokyo"), None):
        monkeypatch.setattr(standard_types, "find_zone", lambda key, other=other: other)
        elsewhere = Member(Box, 3)
        for command in box.log:
            elsewhere.apply(command)
        assert (elsewhere.digest, elsewhere.records()) == (box.digest, box.records())
    with pytest.raises(ApplyError, match="needs the time zone Europe/Berlin"):
        elsewhere.apply(box.command("get", "(value + timedelta(1)).timestamp()"))


def test_the_wording_of_an_exception_is_no_part_of_the_digest(member):
    boxes = [member(Box), member(Box)]
    for box in boxes:
        with pytest.raises(ValueError, match=r"^\d+$"):
            box.call(
                "get", "(_ for _ in ()).throw(ValueError(id(self._raftd.missing.__self__.state)))"
            )
    assert boxes[0].digest == boxes[1].digest


def test_text_is_stored_as_utf_8_and_older_text_is_left_as_it_is(member):
    box = member(Box, 2)
    box.call("put", "я" * 1000)
    escaped = box.records()
    box.raise_version(3)
    assert (box.call("get", "value"), box.records()) == ("я" * 1000, escaped)
    box.call("put", "ю" * 1000)
    assert max(len(row) for _, row in box.records()) < 2020


def test_cluster_version_2_refuses_the_new_types_as_release_0_2_0_does(member):
    class Newer(Box):
        def __init__(self):
            super().__init__()
            self.tags = {"a"}

    box = member(Newer, 2)
    assert box.call("put", 1) == 1
    with pytest.raises(TypeError, match="type bytes, which cannot be stored; use dict, list, str"):
        box.call("get", "b''")
    with pytest.raises(TypeError, match="type set, which cannot be stored; use a list"):
        box.call("get", "self.tags.add('b')")
    assert box.machine.cluster_version_needed(box.command("put", b"")) == 3
    assert b"$raftd" not in b"".join(row for _, row in box.records())


# --- classes that change ------------------------------------------------------------------------


def dataclass_of(fields):
    return dataclasses.make_dataclass("Item", [(name, int, *rest) for name, *rest in fields])


def named_tuple_of(fields):
    lines = [f"  {name}: int" + "".join(f" = {each}" for each in rest) for name, *rest in fields]
    names = {"typing": typing, "__name__": __name__}
    exec("\n".join(["class Item(typing.NamedTuple):", *lines]), names)
    return names["Item"]


def model_of(fields):
    return pydantic.create_model("Item", **{name: (int, *rest, ...)[:2] for name, *rest in fields})


KINDS = [dataclass_of, named_tuple_of, model_of]


def box_of(kind):
    class Making(Box):
        def __init__(self):
            super().__init__()
            raftd.storable(kind)

        @raftd.replicated
        def make(self, a):
            return self.put(kind(a=a))

    return Making


@pytest.mark.parametrize("make", KINDS)
def test_a_class_gains_and_loses_fields(member, make):
    box = member(box_of(make([("a",), ("b", 2)])))
    box.call("make", 1)
    value = box.restarted(box_of(make([("a",), ("c",), ("b", 3), ("d", 4)]))).root.value
    assert (value.a, value.b, value.c, value.d) == (1, 2, None, 4)
    assert box.restarted(box_of(make([("b", 3)]))).call("get", "value.b") == 2
    assert box.restarted(box_of(make([("a",), ("b", 2)]))).root.value.a == 1


@pytest.mark.parametrize("make", KINDS)
def test_members_agree_while_a_new_field_reaches_them(member, make):
    old_kind, new_kind = make([("a",)]), make([("a",), ("b", 2)])
    old = member(box_of(old_kind))
    old_features = old.machine.features()
    old.call("make", 1)
    old.log.append(EMPTY_BATCH.replace(b"[]", b'[["make",1,{},[1],[5]]]', 1))
    old.apply(old.log[-1])
    new = Member(box_of(new_kind), 3)
    for command in old.log:
        new.apply(command)
    assert (new.digest, new.root.value) == (old.digest, new_kind(a=5))
    assert not new.machine.lacks(old.command("put", new_kind(a=1)), old_features)
    assert new.machine.lacks(old.command("put", new_kind(a=1, b=3)), old_features) == "Item.b"


def test_code_without_a_class_keeps_its_values_and_stops_only_to_use_one(member, declared):
    raftd.storable(Order)
    box = member(Box)
    box.call("put", [Order(Decimal(1))])
    command = box.command("put", Order(Decimal(2)))
    del declared["Order"]
    assert "the class Order" in box.machine.lacks(command, box.machine.features())
    assert box.restarted().call("get", "value.append(1) or len(value)") == 2
    with pytest.raises(LookupError, match=r"the class Order, declared with raftd\.storable"):
        box.root.value[0].total  # noqa: B018
    for use in ("value[0].total", "isinstance(value[0], Order)", "getattr(value[0], 'a', 0)"):
        other = Member(Box, 3)
        other.install(box.checkpoint())
        with pytest.raises(ApplyError, match="needs the class Order"):
            other.apply(box.command("get", use))
    raftd.storable(Order)
    assert box.restarted().root.value == [Order(Decimal(1)), 1]


def test_a_new_member_of_an_enum_waits_for_all_nodes(member):
    raftd.storable(enum.Enum("State", "OPEN"))
    box = member(Box)
    old_features = box.machine.features()
    state = raftd.storable(enum.Enum("State", "OPEN PAID"))
    assert not box.machine.lacks(box.command("put", state.OPEN), old_features)
    assert box.machine.lacks(box.command("put", state.PAID), old_features) == "State.PAID"


def test_a_declaration_that_cannot_work_is_refused():
    for kind, options, words in (
        (fractions.Fraction, {}, "encode=..., decode=..."),
        (fractions.Fraction, {"encode": str}, "both"),
        (Box, {}, "replicated class"),
        (Decimal, {}, "no declaration"),
        (Point(1), {}, "takes a class"),
    ):
        with pytest.raises(TypeError, match=words):
            raftd.storable(kind, **options)
    raftd.storable(Point)
    with pytest.raises(ValueError, match="'Point' already"):
        raftd.storable(fractions.Fraction, name="Point", encode=str, decode=fractions.Fraction)
    raftd.storable(complex, encode=str, decode=int)
    with pytest.raises(ValueError, match="invalid literal"):
        Box().put(1j)
