"""A new member of a flag must not take a bit that stored values have without a name."""

import pytest

from tests.objects.changes import unnamed_bits
from tests.objects.changes.cluster import Cluster, Program, Refused


@pytest.mark.parametrize("place", unnamed_bits.PLACES)
@pytest.mark.parametrize(("kind", "members"), unnamed_bits.CHANGES)
def test_a_new_flag_is_safe_or_refused(declared, kind, members, place):
    unnamed_bits.upgrade(kind, members, place)


@pytest.mark.parametrize("place", unnamed_bits.PLACES)
@pytest.mark.parametrize(("kind", "members"), unnamed_bits.CHANGES)
@pytest.mark.usefixtures("declared")
def test_an_argument_with_such_a_bit_waits_for_all_members(kind, members, place):
    unnamed_bits.grant_meanwhile(kind, members, place)


def release(flags, field="right: object = None"):
    return f"""
import dataclasses, enum, raftd
Right = raftd.storable(enum.IntFlag("Right", dict({flags}, ALL=0xFF)))
@raftd.storable
@dataclasses.dataclass
class Order: {field}
Root = raftd.ReplicatedDict
"""


def test_a_refused_newcomer_does_not_prevent_clearing_the_bit(declared):
    cluster = Cluster(release("READ=1"))
    node = cluster.nodes[0]
    cluster.admit(release("READ=1, SHARE=2"))
    cluster.call(node, "set", "root", node.program.module.Right.ALL)
    assert cluster.call(node, "pop", "root") == 0xFF


def test_a_bit_in_a_carried_field_waits_for_all_members_too(declared):
    cluster = Cluster(release("READ=1"))
    first, _, last = cluster.nodes
    module = first.program.enter()
    cluster.call(first, "set", "a", module.Order(module.Right.ALL))
    first.start(Program(release("READ=1", "pass")), first.checkpoint())
    order = cluster.call(first, "pop", "a")
    last.program.enter()
    last.start(Program(release("READ=1, SHARE=2")), last.checkpoint())
    with pytest.raises(Refused, match=r"Right\.SHARE"):
        cluster.call(first, "set", "b", order)
