"""The choice among the versions of a class's hooks."""

import asyncio
import decimal
import enum
import math
from collections import OrderedDict
from dataclasses import field, make_dataclass
from datetime import date
from fractions import Fraction
from functools import cached_property
from http import HTTPStatus

import pytest

import raftd
from raftd.objects.format.carried import Carried, carry
from raftd.objects.format.codec import Unstorable, decode, encode
from raftd.objects.format.features import features_at, using
from raftd.testing.ports import ReservedPort
from tests.objects.changes import kinds, places
from tests.objects.changes.cluster import Cluster, Program, Refused

pytestmark = pytest.mark.usefixtures("declared")


class Box:
    def __init__(self, content, label=""):
        self.content, self.label = content, label

    @cached_property
    def size(self):
        return len(self.content)


def test_an_earlier_decode_does_not_change_the_value():
    raftd.storable(Box, encode=vars, decode=lambda data: Box(data.pop("content", 0), **data))
    raftd.storable(Box, version=2, encode=vars, decode=lambda data: Box(**data))
    box = Box(5)
    assert decode(encode(box, "")).content == box.content == 5


@pytest.mark.parametrize("content", [Fraction(1, 3), HTTPStatus.OK])
def test_a_version_is_tried_on_the_stored_bytes(content):
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    raftd.storable(
        Box, version=2, encode=lambda box: repr(box.content), decode=lambda _: Box(content)
    )
    assert decode(encode(Box(content), "")).content is content


@pytest.mark.parametrize("leaf", [None, "legacy"])
def test_nested_values_do_not_cost_exponentially(leaf):
    written, depth = [], 10

    def write(box):
        written.append(box)
        if box.content == "legacy":
            raise ValueError(box.content)
        return [box.content, box.label]

    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    raftd.storable(Box, version=2, encode=write, decode=lambda data: Box(*data))
    box = leaf
    for _ in range(depth):
        box = Box(box)
    with using(features_at(4)):
        assert b"version" not in encode(box, "")
    assert len(written) < depth**3


def test_only_the_inner_value_gets_the_version_that_it_needs():
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    raftd.storable(Box, version=2, encode=vars, decode=lambda data: Box(**data))
    box = Box(Box(1, "inner"))
    assert encode(box, "").count(b"version") == 1
    with using(features_at(3)), pytest.raises(Unstorable, match="needs cluster version 4"):
        encode(box, "")
    with using(features_at(3)):
        assert b"version" not in encode(Box(Box(1)), "")


class Undeclared(enum.Enum):
    EUR, USD = 1, 2


def test_a_part_that_no_version_can_store_is_not_dropped():
    raftd.storable(Box, encode=lambda box: box.content, decode=lambda n: Box(n, Undeclared.EUR))
    raftd.storable(Box, version=2, encode=vars, decode=lambda data: Box(**data))
    assert decode(encode(Box(5, Undeclared.EUR), "")).content == 5
    with pytest.raises(Unstorable, match="Undeclared"):
        encode(Box(5, Undeclared.USD), "")


@pytest.mark.parametrize(
    "content", ["n/a", math.nan, {"at": [date.min, {1, 9}, b"x"]}, Box("n/a"), OrderedDict(a=1)]
)
def test_a_value_on_which_the_newest_encode_fails_keeps_its_version(content):
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    stored = encode(Box(content), "")
    raftd.storable(
        Box, version=2, encode=lambda box: [int(box.content), box.label], decode=lambda d: Box(*d)
    )
    assert encode(Box(content), "") == encode(decode(stored), "") == stored
    with pytest.raises((ValueError, TypeError), match="int"):
        encode(Box(content, "would be lost"), "")


@pytest.mark.parametrize("slots", [False, True])
def test_a_carried_field_does_not_need_the_newest_version(slots):
    job = raftd.storable(make_dataclass("Job", ["id"], slots=slots))
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    box = Box(carry(job(1), Carried({"priority": 5}, {})))
    sent = encode(box, "")
    raftd.storable(Box, version=2, encode=vars, decode=lambda data: Box(**data))
    assert encode(box, "") == sent


def declare_failing_version():
    raftd.storable(Box, version=2, encode=lambda box: int(box.content), decode=Box)


def test_a_filled_cached_property_is_not_a_loss():
    raftd.storable(Box, encode=lambda box: box.content, decode=Box)
    declare_failing_version()
    box = Box("n/a")
    assert box.size == 3
    assert encode(box, "") == encode(Box("n/a"), "")


@pytest.mark.parametrize("container", [set, dict.fromkeys])
def test_a_part_of_a_key_that_is_not_compared_is_not_dropped(container):
    tag = make_dataclass(
        "Tag", ["name", ("color", str, field(default="", compare=False))], frozen=True
    )
    raftd.storable(
        Box,
        encode=lambda box: [each.name for each in box.content],
        decode=lambda names: Box(container(map(tag, names))),
    )
    declare_failing_version()
    encode(Box(container([tag("x")])), "")
    with pytest.raises(TypeError, match="int"):
        encode(Box(container([tag("x", "red")])), "")


def release(helper, newest=None):
    source = (
        "import threading\n"
        "class Item:\n"
        f"    def __init__(self, a): self.a, self.helper = a, {helper}\n"
        "raftd.storable(Item, encode=lambda item: item.a, decode=Item)\n"
        "build = Item\n"
    )
    if newest:
        source += f"raftd.storable(Item, version=2, encode=lambda item: {newest}, decode=Item)\n"
    return kinds.HEAD + source + places.source("list")


@pytest.mark.sample(2)
@pytest.mark.parametrize("helper", ["threading.Lock()", "{object()}", "lambda: 0"])
def test_a_version_that_would_fail_every_call_is_refused_at_the_start(helper):
    cluster = Cluster(release(helper))
    node = cluster.nodes[0]
    for content in (*range(10), "n/a", 10):
        cluster.call(node, "make", content)
    disk = node.checkpoint()
    with pytest.raises(Refused, match='version 2 of Item cannot store "n/a" in held'):
        node.start(Program(release(helper, "int(item.a)")), disk)
    for source in (release(helper, "item.a"), release("None", "int(item.a)")):
        node.start(Program(source), disk)
        assert node.root.held[10].a == "n/a"


@pytest.mark.sample(3)
@pytest.mark.parametrize("cluster_version", [3, 4])
@pytest.mark.parametrize(
    ("helper", "newest", "why"),
    [
        ("int(a)", "item.a", "version 1 of Item cannot read"),
        ("threading.Lock()", "int(item.a)", "version 2 of Item cannot store"),
        ("a == 'n/a' and object()", "[item.a, id(item.helper)]", "from version 1 to 2"),
    ],
)
def test_a_new_version_must_keep_each_stored_value(helper, newest, why, cluster_version):
    cluster = Cluster(release("None"), cluster_version)
    node = cluster.nodes[0]
    for content in (*range(10), "n/a", 10):
        cluster.call(node, "make", content)
    disk = node.checkpoint()
    with pytest.raises(Refused, match=why):
        node.start(Program(release(helper, newest)), disk)
    node.start(Program(release("None", "item.a")), disk)


CENTS = """
from decimal import Decimal
class Item:
    def __init__(self, a): self.a = Decimal(a)
def in_cents(item): return str(item.a.quantize(Decimal("0.01")))
raftd.storable(Item, encode=in_cents, decode=Item)
build = Item
"""
SECOND = "raftd.storable(Item, version=2, encode=lambda item: str(item.a), decode=Item)\n"


@pytest.mark.parametrize(("cluster_version", "more"), [(3, SECOND), (4, "")], ids=["two", "one"])
def test_the_decimal_context_of_the_program_does_not_prevent_a_restart(cluster_version, more):
    source = kinds.HEAD + CENTS + more + places.source("list")
    with decimal.localcontext(prec=6):
        cluster = Cluster(source, cluster_version)
        node = cluster.nodes[0]
        cluster.call(node, "make", "27000.03")
        node.start(Program(source), node.checkpoint())
    assert str(node.root.held[0].a) == "27000.03"


@pytest.mark.sample(1)
@pytest.mark.parametrize("can_read", [True, False])
def test_the_event_loop_runs_while_new_hooks_are_tried(tmp_path, can_read):
    port, turns = ReservedPort(), [0]
    options = {"peers": {1: port.address}, "data_dir": tmp_path, "fsync": "unsafe-never"}
    raftd.storable(Fraction, encode=str, decode=Fraction)
    with raftd.BlockingNode(1, objects={"shares": (shares := raftd.ReplicatedQueue())}, **options):
        shares.put_many([Fraction(number) for number in range(1000)])

    def decode(text):
        turns[-1] += 1
        return Fraction(text if can_read or text != "500" else "")

    async def restart():
        node = raftd.Node(1, objects={"shares": raftd.ReplicatedQueue()}, **options)
        starting = asyncio.create_task(node.start())
        while not starting.done():
            await asyncio.sleep(0)
            turns.append(0)
        await starting
        await node.close()

    raftd.storable(Fraction, encode=str, decode=decode)
    raftd.storable(Fraction, version=2, encode=str, decode=Fraction)
    if can_read:
        asyncio.run(restart())
        assert max(turns) < 1000 <= sum(turns)
    else:
        with pytest.raises(raftd.CannotApply, match='cannot read "500"'):
            asyncio.run(restart())
    port.release()


@pytest.mark.parametrize("difference", ["label", "carried field", "unknown to version 1"])
def test_the_text_of_a_set_does_not_depend_on_its_history(difference):
    kind = make_dataclass("Tag", ["label"], eq=False, namespace={"__hash__": lambda _: 0})
    if difference == "carried field":
        raftd.storable(kind)
        items = [carry(kind(0), Carried({"other": number}, {})) for number in (1, 2)]
    else:
        first = (lambda _: 0) if difference == "label" else (lambda tag: [0][tag.label])
        raftd.storable(kind, encode=first, decode=kind)
        raftd.storable(kind, version=2, encode=lambda tag: tag.label, decode=kind)
        items = [kind(number) for number in range(3)]
    assert encode(frozenset(items), "") == encode(frozenset(items[::-1]), "")


_WRAPPER = """
Wrapper = dataclasses.make_dataclass("Wrapper", ["item"], frozen=True)
raftd.storable(Wrapper, encode=lambda x: x.item.a, decode=lambda a: Wrapper(Item(a)))
raftd.storable(Wrapper, version=2, encode=lambda x: x.item, decode=Wrapper)
"""


def test_a_member_without_the_class_stops_at_an_argument_in_a_later_version():
    def source(*fields, hooks=_WRAPPER):
        item = kinds.record("frozen dataclass", [kinds.Field("a"), *fields])
        return f"{item}\n{hooks}\nRoot = raftd.ReplicatedDict"

    cluster = Cluster(source(kinds.Field("b", "0")))
    caller, other, late = cluster.nodes
    cluster.call(caller, "set", "item", caller.program.enter().Item(1, 5))
    late.is_up, disk = False, late.checkpoint()
    caller.start(Program(source()), caller.checkpoint())
    # The carried field makes the caller send version 2.
    cluster.call(caller, "set", "wrapper", caller.program.enter().Wrapper(caller.root["item"]))
    late.start(Program(source(hooks="")), disk)
    cluster.catch_up(late)
    assert "needs Wrapper.version 2" in late.failure
    late.start(Program(source()), disk)
    cluster.catch_up(late)
    assert late.digest == other.digest
