"""A watch keeps its unread changes across a start of its node, unless the state is another one."""

import pytest

import raftd
from tests.embed.test_outvoted import Shop, outvote, repair_after_start


def test_unread_changes_outlast_several_starts(start):
    cluster = start(objects={"d": raftd.ReplicatedDict})
    node, d = cluster.node(1), cluster.object(1, "d")
    watch = raftd.Watch(d)
    for key in "abc":
        d[key] = 1
        node.close()
        node.start()
    d["d"] = 1
    assert [next(watch).key for _ in range(4)] == list("abcd")


@pytest.mark.long
def test_they_are_lost_if_another_object_was_repaired_in_between(start):
    cluster = start(size=3, objects={"shop": Shop})
    cluster.sync()
    shop = cluster.object(3, "shop")
    before = raftd.Watch(shop).revision
    outvote(cluster, 3)
    after = raftd.Watch(shop).revision
    cluster.restart(3)
    repair_after_start(cluster.node(3))
    cluster.restart(3, objects={"shop": lambda: shop})
    with pytest.raises(raftd.ChangesLost) as lost:
        next(raftd.Watch(shop, since=before))
    assert lost.value.revision == after


def test_they_are_lost_at_a_repair_after_the_start(start):
    cluster = start(size=3, objects={"shop": Shop})
    cluster.sync()
    shop = cluster.object(3, "shop")
    before = raftd.Watch(shop).revision
    outvote(cluster, 3)
    cluster.restart(3, objects={"shop": lambda: shop})
    repair_after_start(cluster.node(3))
    with pytest.raises(raftd.ChangesLost):
        next(raftd.Watch(shop, since=before))
