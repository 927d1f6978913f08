"""A release adds a set with initial items, which a member has in memory before they are stored."""

from contextlib import suppress

import pytest

from tests.objects.changes.cluster import Cluster, Program, Refused, Wrong

pytestmark = pytest.mark.usefixtures("declared")

JOB = """
@raftd.storable
@dataclasses.dataclass(frozen=True)
class Job:
    a: int
    b: int = {}
"""


def release(declarations, items=""):
    return (
        f"import dataclasses, enum, raftd\n{declarations}\nITEMS = [{items}]\n"
        "class Root(raftd.Replicated):\n    def __init__(self):\n        self.n = 0\n"
        "        if ITEMS: self.more = raftd.ReplicatedSet(ITEMS)\n"
    )


def start(node, source):
    node.start(Program(source), node.checkpoint())


def assert_all_have_the_items(cluster):
    for node in cluster.nodes:
        items = node.program.enter().ITEMS
        assert [item in node.root.more for item in items] == [True] * len(node.root.more)


def test_members_agree_if_the_release_also_adds_a_class():
    cluster = Cluster(release(""))
    for node in cluster.nodes:
        start(node, release(JOB.format(0), "Job(1), Job(2, 3)"))
        with suppress(Refused):
            cluster.prepare(node)
    assert_all_have_the_items(cluster)


@pytest.mark.parametrize("kind", ["IntEnum", "StrEnum"])
def test_an_item_that_is_a_new_member_of_an_enum_waits_for_all_members(kind):
    declaration = f"Size = raftd.storable(enum.{kind}('Size', '{{}}'))"
    cluster = Cluster(release(declaration.format("S")))
    for node in cluster.nodes:
        start(node, release(declaration.format("S M"), "Size.S, Size.M"))
        if node is not cluster.nodes[-1]:
            with pytest.raises(Refused, match=r"lacks Size\.M"):
                cluster.prepare(node)
    cluster.prepare(node)
    assert_all_have_the_items(cluster)


def test_a_call_before_the_items_are_stored_finds_them():
    cluster, new = Cluster(release(JOB.format(0))), release(JOB.format(4), "Job(1), Job(2, 0)")
    first, _, last = cluster.nodes
    for node in cluster.nodes:
        start(node, new)
    cluster.record(first)
    assert cluster.call(first, "more.add", first.program.enter().Job(1)) is False
    cluster.prepare(first)
    start(last, new)
    assert_all_have_the_items(cluster)


def test_a_call_finds_them_if_the_first_schema_follows_the_start():
    cluster = Cluster(release(""))
    for node, default in zip(cluster.nodes, (0, 4, 4), strict=True):
        start(node, release(JOB.format(default), "Job(1, 4), Job(2, 0)"))
    cluster.record(node)
    assert cluster.call(node, "more.add", node.program.enter().Job(1, 4)) is False
    assert_all_have_the_items(cluster)


def test_items_of_a_new_class_wait_for_all_members():
    pair = "class Pair(tuple): pass\nraftd.storable(Pair, encode=list, decode=Pair)"
    cluster = Cluster(release(""))
    for node in cluster.nodes:
        start(node, release(pair, "Pair([1, 2])"))
        with suppress(Refused):
            cluster.prepare(node)
    assert_all_have_the_items(cluster)
    assert not any(node.machine.state.unstored for node in cluster.nodes)


def test_verify_notices_initial_items_that_get_other_keys():
    cluster = Cluster(release(""))
    hooks = "class Id(int): pass\nraftd.storable(Id, encode=int, decode=lambda n: Id(n + {}))"
    for node, error in zip(cluster.nodes, (0, 0, 1), strict=True):
        start(node, release(hooks.format(error), "Id(1)" * (not error)))
    with pytest.raises(Wrong, match=r"verify reports a difference after .*@initialize"):
        cluster.prepare(cluster.nodes[0])


SIZES = "Size = raftd.storable(enum.Enum('Size', '{}'))"


def test_initial_items_wait_for_a_member_that_was_rolled_back():
    old, new = release(SIZES.format("S")), release(SIZES.format("S M"), "Size.M")
    cluster = Cluster(old)
    first, _, last = cluster.nodes
    for node in cluster.nodes:
        start(node, new)
    cluster.record(first)
    start(last, old)
    with pytest.raises(Refused, match=r"lacks Size\.M"):
        cluster.prepare(first)


def test_a_member_that_has_missed_initial_items_cannot_be_rolled_back_behind_them():
    old, new = release(SIZES.format("S")), release(SIZES.format("S M"), "Size.M")
    cluster = Cluster(old)
    first, _, last = cluster.nodes
    for node in cluster.nodes:
        start(node, new)
    last.is_up = False
    cluster.prepare(first)
    start(last, old)
    cluster.catch_up(last)
    assert "Size.M, which this program lacks" in last.failure
