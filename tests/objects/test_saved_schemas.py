"""A member that was killed finds what it could not replay with another release."""

import pytest

from raftd.state_machine.applier import Applier
from tests.objects.changes import kinds, places
from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.kinds import Field

pytestmark = pytest.mark.usefixtures("declared")


@pytest.fixture(autouse=True)
def saved_only_when_due(monkeypatch):
    def apply(applier, batch, entries):
        results = applier.stage(batch, entries)
        if applier.due:
            applier.save(batch)
        return results

    monkeypatch.setattr(Applier, "apply", apply)


def release(*fields):
    return kinds.HEAD + kinds.record("dataclass", [Field("a"), *fields]) + places.source("list")


def test_an_unsafe_change_is_refused_after_a_crash():
    cluster = Cluster(release())
    node = cluster.nodes[0]
    cluster.call(node, "make", 1)
    with pytest.raises(Refused, match="has no default"):
        node.start(Program(release(Field("b"))), node.checkpoint())
    node.start(Program(release()), node.checkpoint())
    assert ".@shapes" in node.machine.state.tables
    assert not node.root.held  # An ordinary call is still saved later.


def test_two_safe_releases_are_not_taken_for_one_after_a_crash():
    cluster = Cluster(release(Field("b", default="0")))
    for source in (release(), release(Field("c", default="0"))):
        for node in cluster.nodes:
            node.start(Program(source), node.checkpoint())
            cluster.catch_up(node)
        cluster.record(cluster.nodes[0])
    assert all(node.is_up for node in cluster.nodes)


SEATS = """
import dataclasses, raftd

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Seat:
    number: int
    zone: str = "a"

def seats():
    return [Seat(1), Seat(2)]

class Hall(raftd.Replicated):
    _row = tuple(seats())

    def __init__(self):
        self._free = seats()

class Root(raftd.Replicated):
    _of_class = seats()
    _frozen, row, _count, _text = frozenset(seats()), tuple(seats()), len(seats()), str(seats())

    def __init__(self):
        self.sold, self.left, self.right = [], Hall(), Hall()
        self._free, self._set, self._dict = seats(), set(seats()), dict.fromkeys(seats())

    @raftd.replicated
    def sell(self, n):
        {take}
        self.sold.append(n)
"""


@pytest.mark.sample(6)
@pytest.mark.parametrize("change", [('"a"', '"b"'), ("Seat(1), ", "")], ids=["default", "initial"])
@pytest.mark.parametrize(
    "take",
    [
        "self._free.remove(Seat(n))",
        "self._set.remove(Seat(n))",
        "del self._dict[Seat(n)]",
        "self._of_class.remove(Seat(n))",
        "self._free = self._free[self._free.index(Seat(n)) + 1 :]",
        "self._free.index(Seat(n)); del self._free",
        "self.left._free.remove(Seat(n))",
        "self.left._free.remove(Seat(n)); self.left, self.right = self.right, self.left",
        "assert Seat(n) in self._frozen; self._frozen -= {Seat(n)}",
        "self.row = self.row[self.row.index(Seat(n)) + 1 :]",
        "self._count -= 1; n = self._count",
        "self._text = self._text[self._text.index(str(Seat(n))) :]",
        "object.__setattr__(self, 'row', self.row.index(Seat(n)))",
        "hall = self.left; hall._row = hall._row.index(Seat(n))",
        "h = self.left; h._row = h._row.index(Seat(n)); self.left, self.right = self.right, h",
    ],
)
def test_the_first_change_of_a_private_value_is_not_replayed(take, change):
    source = SEATS.format(take=take)
    cluster = Cluster(source)
    node = cluster.nodes[0]
    cluster.call(node, "sell", 1)
    node.start(Program(source.replace(*change)), node.checkpoint())
    cluster.catch_up(node)
    assert node.root.sold == [1]


@pytest.mark.sample(5)
@pytest.mark.parametrize(
    ("take", "saved"),
    [
        ("self._free.pop()", [1]),
        ("len(self._free)", []),
        ("self._free = [n]", []),
        ("self._count += 1", [1]),
        ("len(self.row)", []),
        ("setattr(self, f'a{n}', getattr(self, f'a{n}', 0))", []),
    ],
)
def test_other_uses_of_a_private_value_are_saved_later(take, saved):
    cluster = Cluster(source := SEATS.format(take=take))
    node = cluster.nodes[0]
    for n in (1, 2):
        cluster.call(node, "sell", n)
    node.start(Program(source), node.checkpoint())
    assert node.root.sold == saved
