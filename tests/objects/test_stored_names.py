"""A new field has a name that values store from before the first schema."""

import pytest

from tests.objects.changes.cluster import Cluster, Program, Refused
from tests.objects.changes.older_defaults import roll

pytestmark = pytest.mark.usefixtures("declared")

_SOURCE = """
import enum, raftd
from dataclasses import dataclass, field

@raftd.storable
@dataclass(frozen=True, slots=True)
class Item:
    id: int = 0
    {}

class Root(raftd.Replicated):
    def __init__(self): self.held, self.seen = raftd.ReplicatedDict(), raftd.ReplicatedSet()
    @raftd.replicated
    def run(self, text): return eval(text)
"""


def after_removal(fields, call):
    """Return a function that starts one member with other fields, and uses the values."""
    cluster = Cluster(_SOURCE.format(fields), 3)
    cluster.call(node := cluster.nodes[0], "run", call)
    roll(cluster, _SOURCE.format(""))
    cluster.raise_version(4)
    disk = node.checkpoint()

    def start(fields):
        node.start(Program(_SOURCE.format(fields)), disk)
        return cluster.call(node, "run", "len([*self.held.values(), *self.seen])")

    return start


@pytest.mark.parametrize("name", ["size", "größe"])
def test_a_value_whose_class_is_gone_is_found_under_any_name(name):
    former = f"{name}: object = raftd.storable(enum.Enum('Size', 'S')).S"
    start = after_removal(former, "self.held.set('a', Item())")
    with pytest.raises(Refused, match="cannot read the Size"):
        start(f"{name}: object = None")


@pytest.mark.parametrize("value", ["{Item(1, [2])}", "[{(Item(1, [2]),): 3}]"])
def test_a_value_without_a_hash_cannot_enter_that_of_a_plain_key(value):
    unhashed = "tags: object = field(default=None, hash=False)"
    start = after_removal(unhashed, f"self.held.set('a', {value})")
    with pytest.raises(Refused, match="hash=False"):
        start("tags: object = None")
    assert start(unhashed) == 1


def test_the_refusal_names_the_field_that_changes_a_key():
    fields = "a: int = field(default=0, compare=False); b: int = field(default=0, compare={})"
    start = after_removal(fields.format(False), "self.seen.add(Item(1, 2, 3))")
    with pytest.raises(Refused, match=r"Item\.b"):
        start(fields.format(True))
    assert start(fields.format(False)) == 1
