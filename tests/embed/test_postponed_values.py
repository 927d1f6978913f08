"""Initial values are postponed while a member lacks their object or the class of their items."""

import asyncio
import threading
from dataclasses import make_dataclass
from unittest.mock import Mock, patch

import pytest

import raftd
import raftwire
from raftd.embed import object_link
from raftd.objects.apply.abilities import Abilities
from raftd.objects.format import classes, instances
from tests.embed.test_checks_of_leaders import Priced
from tests.embed.test_versions import Shop, lead


class Token(raftd.Replicated):
    def __init__(self):
        self.value = id(self)

    @raftd.replicated
    def use(self):
        return self.value


@pytest.mark.sample(1)
@pytest.mark.parametrize(("version", "objects"), [(3, {}), (1, {"token": Token})])
def test_no_call_overtakes_them_when_the_object_becomes_usable(
    start, monkeypatch, version, objects
):
    cluster = start(size=2, objects=objects, max_cluster_version=version)
    cluster.restart(1, objects={"token": Token}, max_cluster_version=3)
    cluster.sync()
    may_store, store = threading.Event(), object_link.NodeLink._store_initial_values

    async def delay(link, *args):
        if not may_store.is_set():
            raise raftd.AdminError("NO_LEADER", "")
        await store(link, *args)

    def waits():
        with pytest.raises(raftd.AdminError) as caught:
            token.use.options(timeout=0.3)()
        return caught.value.details.get("reason") == "code_changing"

    monkeypatch.setattr(object_link.NodeLink, "_store_initial_values", delay)
    cluster.restart(2, objects={"token": Token}, max_cluster_version=3)
    lead(cluster, 1)  # A starting leader would hold the call itself.
    with raftd.ObjectClient(cluster.socket(1)) as client:
        token = client.connect(Token(), "token")
        cluster.wait_for(waits)
        may_store.set()
        value = token.use()
    cluster.sync()
    assert {cluster.object(each, "token").value for each in (1, 2)} == {value}


@pytest.mark.parametrize("is_nested", [False, True])
def test_an_invalid_name_does_not_postpone_the_other_values(start, is_nested):
    class Odd(Token):
        def __init__(self):
            super().__init__()
            self.inner = Token()
            setattr(self.inner if is_nested else self, "a\0", 1)

    assert "value" not in start(Odd)[1]._raftd.state.unstored


@pytest.mark.sample(1)
@pytest.mark.parametrize(("change", "reason"), [("leader", "code_changing"), ("members", "lacks")])
def test_no_call_overtakes_them_after_a_change_that_may_end_a_refusal(
    start, monkeypatch, change, reason
):
    refusals = [raftd.AdminError("UNSUPPORTED", "", retryable=True, details={"reason": reason})]
    cluster = start(Shop, 2, max_cluster_version=3)
    store = object_link.NodeLink._store_initial_values

    async def refuse(link):
        if refusals:
            raise refusals[-1]
        await store(link)

    monkeypatch.setattr(object_link, "_POSTPONE_ELECTIONS", 0)
    monkeypatch.setattr(object_link.NodeLink, "_store_initial_values", refuse)
    for each in (1, 2):
        cluster.restart(each, Priced)
    lead(cluster, 1)
    cluster.sync()
    refusals.append(raftd.AdminError("NO_LEADER", ""))  # The next attempt is slow.
    if change == "leader":
        lead(cluster, 2)
    else:
        with raftwire.Client(cluster.socket(1)) as client:
            client.member_remove(2, force=True)
    with pytest.raises(raftd.AdminError):
        cluster[1].price.options(timeout=0.3)()
    refusals.clear()
    assert cluster[1].price() == cluster[1].amount
    assert not cluster[1]._raftd.state.unstored


@pytest.fixture(params=["attribute", "nested object"])
def waiting(request, start, monkeypatch):
    """An object whose initial items wait for a class, and the list that holds them back."""
    monkeypatch.setattr(classes, "BY_NAME", {})
    monkeypatch.setattr(classes, "BY_TYPE", {})
    town, lacking = raftd.storable(make_dataclass("Town", ["name"])), ["the class Town"]
    lacks = Abilities.lacks

    def lacks_class(self, data, features):
        return lacks(self, data, features) or "".join(lacking) * (b"Bern" in data)

    class Site(raftd.Replicated):
        def __init__(self, is_inner=request.param == "attribute"):
            self.hits = raftd.ReplicatedCounter()
            self.seed = raftd.ReplicatedDict({"a": town("Bern")}) if is_inner else Site(True)

    monkeypatch.setattr(Abilities, "lacks", lacks_class)
    site = start(Site)[1]
    site.hits.add()
    assert "seed" in site._raftd.state.unstored
    return site, lacking


def test_calls_share_entries_while_they_wait_for_a_class(waiting):
    site, _ = waiting
    access = site._raftd.state.link.access
    before = access.running().applier.index

    async def burst():
        await asyncio.gather(*(site.hits.add.aio() for _ in range(50)))

    access.wait(burst())
    assert access.running().applier.index - before < 25


def test_a_further_attempt_reads_no_item(waiting, monkeypatch):
    site, lacking = waiting
    link = site._raftd.state.link
    monkeypatch.setattr(instances, "read", read := Mock(wraps=instances.read))
    for _ in range(2):
        read.reset_mock()
        site.hits.add()
        with pytest.raises(raftd.AdminError, match="Town"):
            link.access.wait(link._store_initial_values())
    read.assert_not_called()
    lacking.clear()
    link.access.wait(link._store_initial_values())
    assert not site._raftd.state.unstored


def test_the_wait_for_another_attempt_ends_quietly_if_the_node_fails(start):
    link = start(Token)[1]._raftd.state.link
    refusal = raftd.AdminError("UNSUPPORTED", "", details={"reason": "lacks"})

    async def fail_and_wait():
        with patch.object(link.access, "failure", OSError()):
            await link._wait_to_retry(refusal, bool)

    link.access.wait(fail_and_wait())
