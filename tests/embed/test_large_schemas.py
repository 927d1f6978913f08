"""The start and the reports of a node whose schemas are large."""

import pytest

import raftd
from raftd.duties.versions import Versions
from raftd.objects.format import classes
from tests.objects.test_size_limits import declare


@pytest.fixture(autouse=True)
def _without_declared_classes(monkeypatch):
    monkeypatch.setattr(classes, "BY_TYPE", {})
    monkeypatch.setattr(classes, "BY_NAME", {})


def test_keys_are_corrected_after_the_last_of_many_small_entries(start):
    job, keys = declare("Job", "old"), list(map(str, range(50)))
    for number in range(100):
        declare(f"Other{number}", "")
    cluster = start(raftd.ReplicatedSet, max_cluster_version=3, max_entry_bytes=1024)
    for key in keys:
        cluster[1].add(job(key))
    job = declare("Job", "new")
    cluster.restart(1, max_cluster_version=4)
    cluster.wait_for(lambda: all(job(key, "old") in cluster[1] for key in keys))


def test_large_features_are_sent_once_for_each_connection_and_shared(start, monkeypatch):
    declare("Page", "x" * 100_000)
    cluster = start(raftd.ReplicatedSet, 2)
    cluster.restart(1)
    cluster[1].add(1)
    one, two = (cluster[id]._raftd.state.link.access.running() for id in (1, 2))
    heard = []
    cluster.wait_for(lambda: one.versions.code.of(2).features and two.versions.code.of(1).features)
    monkeypatch.setattr(Versions, "heard", lambda *args: heard.append(args))
    two.loop.call_soon_threadsafe(two.peers._send_reports)
    cluster[2].add(2)
    assert not heard
    own, other = (one.versions.code.of(id).features["ReplicatedSet"] for id in (1, 2))
    assert own is other
