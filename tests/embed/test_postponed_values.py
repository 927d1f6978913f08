"""Initial values are postponed while a member lacks their object or the class of their items."""

import asyncio
from dataclasses import make_dataclass
from unittest.mock import Mock

import pytest

import raftd
from raftd.embed import object_link
from raftd.objects.apply.abilities import Abilities
from raftd.objects.format import classes, instances
from raftd.objects.format.batch import EMPTY_BATCH


def test_they_are_stored_within_the_timeout_of_the_call(start, monkeypatch):
    values = start(raftd.ReplicatedDict)[1]
    values.set("a", 1)
    link, timeouts = values._raftd.state.link, []

    async def propose(command, key, seconds, machine):
        timeouts.append(seconds)

    monkeypatch.setattr(object_link, "initial_values_command", lambda *_: EMPTY_BATCH)
    monkeypatch.setattr(link.access, "propose", propose)
    link._is_postponed, link.timeout = True, 3600
    values.set.options(timeout=60)("a", 2)
    assert max(timeouts) <= 60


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
