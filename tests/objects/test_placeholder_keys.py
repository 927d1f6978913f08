"""Plain sets and dict keys on a member that lacks their classes."""

import pytest

from tests.objects.changes import missing
from tests.objects.changes.cluster import Cluster
from tests.objects.test_row_limits import WITHOUT_CLASS, deploy

pytestmark = pytest.mark.usefixtures("declared")

KNOWN = f"""{WITHOUT_CLASS}
@raftd.storable
@dataclasses.dataclass(frozen=True)
class Known:
    a: object
    def __hash__(self):
        return hash(getattr(self.a, "name", self.a))
"""
ALL = f"""{KNOWN}
Right = raftd.storable(enum.Flag("Right", "READ WRITE"))
Token = raftd.storable(dataclasses.make_dataclass("Token", [], eq=False))

@raftd.storable
@dataclasses.dataclass(frozen=True)
class Item:
    a: object
    notes: list = dataclasses.field(default_factory=list, hash=False)

Money = dataclasses.make_dataclass("Money", ["mills"], frozen=True)
raftd.storable(Money, encode=lambda money: money.mills // 10, decode=lambda n: Money(n * 10))
raftd.storable(Money, version=2, encode=lambda money: money.mills, decode=Money)
"""


@pytest.mark.sample(3)
@pytest.mark.parametrize("container", ["set", "dict.fromkeys"])
@pytest.mark.parametrize(
    "items",
    [
        "Item(None), Item(Right.READ)",
        "Item(Known(None)), Item(Known(Right.READ))",
        "Right.RUN, Right.WRITE",
        "Money(1), Money(10)",
        "Token(), Token()",
    ],
)
def test_they_stop_no_other_call_and_move_whole(container, items):
    cluster = Cluster(ALL)
    first = cluster.nodes[0]
    deploy(cluster, ALL.replace("READ WRITE", "READ RUN WRITE"), 3)
    cluster.call(first, "run", f"self.held = {container}([{items}]); self.queue.put(self.held)")
    deploy(cluster, KNOWN, 1)
    cluster.call(first, "run", "pass")
    assert len(cluster.call(first, "queue.get")) == 2
    assert [len(node.root.held) for node in cluster.running()] == [2] * 3


@pytest.mark.parametrize("item", ["Item(n)", "Item((Known(n),))", "Item(Money(n))"])
def test_their_hashes_differ_so_that_loading_is_not_quadratic(item):
    cluster = Cluster(ALL)
    cluster.call(cluster.nodes[0], "run", f"self.held = {{{item} for n in range(100, 200)}}")
    deploy(cluster, KNOWN, 1)
    held = cluster.nodes[2].root.held
    cluster.nodes[2].program.enter()
    assert len(set(map(hash, held))) == 100


JOB = """
@raftd.storable
@dataclasses.dataclass(frozen=True)
class Job:
    id: int
"""
NEWER = f"""{ALL}
Status = raftd.storable(enum.StrEnum("Status", "NEW PAID"))
Pair = raftd.storable(collections.namedtuple("Pair", "z a"))
seen = "seen", int, dataclasses.field(compare=False)
Owner = raftd.storable(dataclasses.make_dataclass("Owner", [seen], frozen=True))
{JOB}    more: object = None
"""


def rolled_back(value, default="None"):
    cluster = Cluster(KNOWN + JOB)
    deploy(cluster, NEWER.replace("more: object = None", f"more: object = {default}"), 3)
    cluster.call(cluster.nodes[0], "run", f"self.held = {value}")
    deploy(cluster, KNOWN + JOB, 1)
    return cluster


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("fields", "are_equal"),
    [
        ("None, Right.READ", False),
        ("None, Item(1)", False),
        ("None, Money(1)", False),
        ("'new', Status.PAID", False),
        ("'paid', Status.PAID", True),
        ("('x', 'y'), Pair('x', 'y')", True),
        ("Owner(1), Owner(2)", True),
    ],
)
def test_a_method_compares_carried_fields_without_their_class(fields, are_equal):
    cluster = rolled_back(f"[Job(1, each) for each in [{fields}]]")
    cluster.call(cluster.nodes[0], "run", "a, b = self.held; self.held = [a == b, a in {b}]")
    assert [node.root.held for node in cluster.running()] == [[are_equal] * 2] * 3


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("default", "field", "are_equal"),
    [
        ("1", "1.0", True),
        ("Decimal(0)", "Decimal('0.00')", True),
        ("Status.NEW", "'new'", True),
        ("(Owner(1),)", "(Owner(2),)", True),
        ("Money(0)", "Money(0)", True),
        ("dataclasses.field(default_factory=lambda: [1], hash=False)", "[1.0]", True),
        ("dataclasses.field(default_factory=list, hash=False)", "[1]", False),
        ("-1", "-2", False),  # They have one hash.
        ("Item(-1)", "Item(-2)", False),
    ],
)
def test_a_key_is_found_if_its_carried_field_equals_the_default(default, field, are_equal):
    cluster = rolled_back(f"collections.Counter([Job(1, {field})])", default)
    cluster.call(cluster.nodes[0], "run", "self.held[Job(1)] += 100")
    counts = [sorted(node.root.held.values()) for node in cluster.running()]
    assert counts == [[101] if are_equal else [1, 100]] * 3


def test_the_comparison_with_the_default_stops_no_member():
    default = "dataclasses.field(default_factory=lambda: [0], hash=False)"
    cluster = rolled_back("{Job(1), Job(1, [Money(0)])}", default)
    cluster.call(cluster.nodes[0], "run", "self.held = len(self.held)")
    assert [node.root.held for node in cluster.running()] == [2] * 3


def test_a_method_may_rebuild_a_value_with_a_carried_default_that_has_hooks():
    cluster = rolled_back("Job(1)", "Money(0)")
    cluster.call(cluster.nodes[0], "run", "self.held = [Job(dataclasses.astuple(self.held)[0])]")
    assert [len(node.root.held) for node in cluster.running()] == [1] * 3


@pytest.mark.parametrize("compare", [True, False])
def test_a_removed_field_is_compared_as_it_was_last_declared(compare):
    without = KNOWN + JOB.replace("(frozen=True)", "")
    field = "    seen: int = dataclasses.field(default=0, compare={})"
    cluster = Cluster(without + field.format(not compare))
    deploy(cluster, without + field.format(compare), 3)
    cluster.call(cluster.nodes[0], "run", "self.held = Job(1, 5)")
    deploy(cluster, without, 1)
    cluster.call(cluster.nodes[0], "run", "self.held = self.held != Job(1)")
    assert [node.root.held for node in cluster.running()] == [compare] * 3


def test_a_comparison_that_only_the_class_can_answer_stops_the_member():
    cluster = rolled_back("[Job(1, 0), Job(1, Money(0))]")
    cluster.call(cluster.nodes[0], "run", "self.held[0] == self.held[1]")
    assert "needs the class Money" in cluster.nodes[2].failure


@pytest.mark.parametrize("field", ["n", "Item(n)"])
def test_carried_fields_count_in_the_hash_so_that_loading_is_not_quadratic(field):
    node = rolled_back(f"{{Job(1, {field}) for n in range(100)}}").nodes[2]
    node.program.enter()
    assert len(set(map(hash, node.root.held))) == 100


@pytest.mark.parametrize("seed", [0, 2, 22, 24, 25, 27, 35, 37, 39, 75])
@pytest.mark.sample(1)
def test_generated_values_are_kept_and_moved_alike(seed):
    missing.run(seed)
