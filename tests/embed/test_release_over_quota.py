"""A release that arrives while the disk is full does not block the calls that free space."""

import dataclasses
import uuid

import pytest

import raftd
from raftd.embed import object_link
from raftd.objects.format import classes
from raftd.objects.format.calls import initialize_command
from raftwire.errors import Code
from tests.embed.test_checks_of_leaders import Priced
from tests.embed.test_versions import Shop, lead


@pytest.mark.sample(2)
@pytest.mark.parametrize(("change", "size"), [("field", 1), ("attribute", 1), ("attribute", 3)])
def test_removals_are_accepted(start, monkeypatch, change, size):
    monkeypatch.setattr(classes, "BY_TYPE", {})
    monkeypatch.setattr(classes, "BY_NAME", {})
    changes = []

    class Jobs(raftd.ReplicatedSet):
        def __init__(self):
            super().__init__()
            if "attribute" in changes:
                self.token = uuid.uuid4().hex

    def job():
        fields = ["id", *[("owner", int, 0)] * ("field" in changes)]
        kind = raftd.storable(dataclasses.make_dataclass("Job", fields, frozen=True))
        return kind(*[1] * len(fields))

    item = job()
    cluster = start(Jobs, size)
    cluster[1].add(item)
    cluster.sync()
    store = cluster.node(1)._node._member.store
    monkeypatch.setattr(type(store.kv), "free_bytes", lambda _: 0)
    changes.append(change)
    item = job()
    for each in range(1, size + 1):
        cluster.restart(each)
    cluster[1].discard(item)
    cluster[1].clear()
    values = initialize_command([["other", "1", None]])
    add = cluster[1].add.options(timeout=5)  # A call is repeated until its timeout.
    for write, argument in (add, item), (cluster.node(1).propose, values):
        with pytest.raises(raftd.AdminError) as refused:
            write(argument)
        assert refused.value.code == Code.QUOTA


@pytest.mark.sample(1)
@pytest.mark.parametrize("version", [3, 4])
def test_a_starting_leader_stores_its_initial_values(start, monkeypatch, version):
    cluster = start(Shop, 3, max_cluster_version=version)
    store = cluster.node(1)._node._member.store
    for each in (1, 2, 3):
        cluster.stop(each)
    monkeypatch.setattr(type(store.kv), "free_bytes", lambda _: 0)
    propose, attempts = object_link.NodeLink._store_initial_values, []

    async def let_the_follower_go_first(link):
        if link.access.running().consensus.is_leader and len(attempts) < 2:
            raise raftd.AdminError("NO_LEADER", "")
        attempts.append(link._prepared.is_set())
        await propose(link)

    monkeypatch.setattr(object_link, "_POSTPONE_ELECTIONS", 1000)
    monkeypatch.setattr(object_link.NodeLink, "_store_initial_values", let_the_follower_go_first)
    for each in (1, 2):  # The record of the third lacks the attribute, so no command is due.
        cluster.restart(each, Priced)
    cluster.sync()
    assert cluster[1].amount == cluster[2].amount
    assert not any(attempts), "a member was ready with its own values"


@pytest.mark.long
def test_a_new_leader_stores_the_initial_values_that_it_has_postponed(start, monkeypatch):
    cluster = start(Shop, 3, max_cluster_version=3)
    lead(cluster, 3)
    monkeypatch.setattr(type(cluster.node(1)._node._member.store.kv), "free_bytes", lambda _: 0)
    monkeypatch.setattr(object_link, "_POSTPONE_ELECTIONS", 0)
    cluster.wait_for(lambda: cluster.node(3)._node._member.consensus.proposals.refusal)
    for each in (1, 2):
        cluster.restart(each, Priced)
    cluster.sync()
    cluster.stop(3)
    cluster.wait_for(lambda: cluster[1].amount == cluster[2].amount)
