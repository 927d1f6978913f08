"""A reload that fails changes no setting."""

import pytest

from raftwire import AdminError
from tests.daemon.security.issuing import arguments, make_certificates
from tests.harness.processes import Cluster


def settings_of(client):
    return {item.key: (item.value, item.origin) for item in client.config().items}


def test_a_file_that_cannot_be_used_leaves_all_settings_as_they_were():
    with Cluster(1) as cluster:
        node, tls, file = cluster[1], cluster.folder / "tls", cluster.folder / "raftd.toml"
        make_certificates(tls, 1)
        file.write_text("[upgrade]\nmax_cluster_version = 1\n")
        node.arguments += [*arguments(tls, 1), "--config", str(file)]
        cluster.start()
        with node.client(30) as client:
            before = settings_of(client)
            for wrong in ('[tls]\ncrl = "missing.crl"', '[log]\nfile = "missing/log"'):
                # It also lifts the hold on the cluster version, which could not be undone.
                file.write_text(f'[limits]\nmax_entry_bytes = "1"\n{wrong}\n')
                with pytest.raises(AdminError, match=r"missing[./]"):
                    client.reload()
                client.propose(b"more than one byte")
                assert settings_of(client) == before
                status = client.status()
                assert status.versions.cluster_version == 1
                assert not status.tls.error
        assert '"settings reloaded"' not in node.log_path.read_text()
