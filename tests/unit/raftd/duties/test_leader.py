"""The limits in a leader's settings, which become those of the cluster."""

from __future__ import annotations

from dataclasses import replace

from raftd.config.daemon_config import load
from raftd.duties.leader import wanted_settings
from raftd.storage.cluster_settings import ClusterSettings


def test_default_settings_change_nothing() -> None:
    config = load({"node_id": "1", "peers": "1=127.0.0.1:7001"}, {})
    assert wanted_settings(config, ClusterSettings(sessions_max=5, history_count=7)) == {}


def test_settings_that_differ_from_the_clusters_are_proposed() -> None:
    config = load(
        {
            "node_id": "1",
            "peers": "1=127.0.0.1:7001",
            "dedup_entries": "500",
            "dedup_ttl": "90s",
            "history_entries": "100000",
            "history_bytes": "1MiB",
            "history_age": "2m",
        },
        {},
    )
    agreed = ClusterSettings()
    wanted = wanted_settings(config, agreed)
    assert wanted == {
        "sessions_max": 500,
        "session_ttl_ms": 90_000,
        "history_bytes": 2**20,
        "history_age_ms": 120_000,
    }
    told = replace(agreed, **wanted)  # type: ignore[arg-type]  # they are all numbers
    assert wanted_settings(config, told) == {}
