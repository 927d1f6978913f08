"""Defaults that are objects: members with and without them must store the same values."""

import pytest

from tests.objects.changes import kinds, places
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.kinds import Field

pytestmark = [
    pytest.mark.usefixtures("declared"),
    pytest.mark.parametrize("kind", ["dataclass", "pydantic model", "pydantic dataclass"]),
]

HELPERS = """
import threading, uuid
Colour = enum.Enum("Colour", "RED")

class Tally:
    def __init__(self, count=0):
        self.count, self.lock = count, threading.Lock()
raftd.storable(Tally, encode=lambda tally: tally.count, decode=Tally)

@raftd.storable
@dataclasses.dataclass
class Policy:
    retries: int = 3
"""


def release(kind, **default):
    fields = [Field("a")] + [Field("b", type="typing.Any", **default)] * bool(default)
    return kinds.HEAD + HELPERS + kinds.record(kind, fields) + places.source("list")


def roll_out(cluster, source):
    for node in cluster.nodes:
        node.start(Program(source), node.checkpoint())
        cluster.prepare(node)
        cluster.call(node, "make", 1)


@pytest.mark.sample(5)
@pytest.mark.parametrize("before", [{}, {"default": "None"}], ids=["new", "changed"])
@pytest.mark.parametrize(
    "default",
    [{"default": "Colour.RED"}, {"factory": "collections.deque"}, {"factory": "threading.Lock"}],
    ids=str,
)
def test_a_default_that_cannot_be_stored_is_refused(kind, before, default):
    with pytest.raises(Refused, match=r"default of Item\.b cannot be stored; declare"):
        roll_out(Cluster(release(kind, **before)), release(kind, **default))


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    ("before", "factory"), [({"factory": "object"}, "object"), ({}, "uuid.uuid4")]
)
def test_such_a_default_may_stay_and_a_random_one_may_be_added(kind, before, factory):
    node = Cluster(release(kind, **before)).nodes[0]
    node.start(Program(release(kind, factory=factory)), node.checkpoint())
    assert node.is_up


@pytest.mark.sample(1)
def test_a_factory_of_a_class_without_equality_is_not_random(kind):
    old, new = release(kind), release(kind, factory="Tally")
    cluster = Cluster(old)
    for source in (new, old, new):
        roll_out(cluster, source)
    assert [item.b.count for item in cluster.nodes[-1].root.held] == [0] * 9


@pytest.mark.sample(2)
def test_a_new_field_and_a_changed_default_inside_it_take_two_releases(kind):
    cluster, added = Cluster(release(kind)), release(kind, factory="Policy")
    both = added.replace("retries: int = 3", "retries: int = 5")
    with pytest.raises(Refused, match=r"Item\.b is new, .* Policy\.retries; run one change"):
        roll_out(cluster, both)
    roll_out(cluster, added)
    roll_out(cluster, both)
    assert [item.b.retries for item in cluster.nodes[-1].root.held] == [3] * 5 + [5]
