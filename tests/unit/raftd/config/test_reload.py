"""A reload reports as changed only the settings that are really in effect."""

from raftd.config.daemon_config import load
from raftd.duties.leader import wanted_settings
from raftd.storage.cluster_settings import ClusterSettings

TLS = {"tls_cert": "/a/node.crt", "tls_key": "/a/node.key", "tls_ca": "/a/ca.crt"}
TLS_KEYS = ["tls.cert", "tls.key", "tls.ca"]


def settings(**flags):
    return load({"node_id": "1", "peers": "1=127.0.0.1:7001", **flags}, {})


def test_turning_tls_on_needs_a_restart():
    running = settings()
    assert running.adopt(settings(**TLS)) == ([], TLS_KEYS)
    assert not running.tls


def test_turning_tls_off_needs_a_restart():
    running = settings(**TLS, tls_crl="/a/ca.crl")
    assert running.adopt(settings()) == ([], [*TLS_KEYS, "tls.crl"])
    assert running.tls


def test_other_tls_files_are_adopted():
    assert settings(**TLS).adopt(settings(**TLS | {"tls_ca": "/b/ca.crt"})) == (["tls.ca"], [])


def test_a_cluster_setting_can_be_set_to_its_default_value():
    running, cluster = settings(), ClusterSettings(history_count=5)
    running.adopt(settings(history_entries="100000"))
    assert wanted_settings(running, cluster) == {"history_count": 100_000}
