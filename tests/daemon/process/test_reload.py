"""A reload that fails changes no setting, and settings that would prevent a start are reported."""

import pytest

from raftwire import AdminError
from tests.daemon.security.issuing import arguments, make_certificates
from tests.harness.ctl import on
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


def findings_of(node, check):
    return [one for one in on(node, "--json", "doctor").data["findings"] if one["check"] == check]


def test_doctor_suggests_that_a_start_without_data_be_refused():
    with Cluster(1) as cluster:
        node, file = cluster[1], cluster.folder / "raftd.toml"
        file.write_text("")
        node.arguments += ["--config", str(file)]
        cluster.start()
        (finding,) = findings_of(node, "bootstrap")
        assert finding["state"] == "warn"
        assert 'bootstrap = "never"' in finding["advice"]
        file.write_text('[cluster]\nbootstrap = "never"')
        assert on(node, "reload").code == 0
        assert [one["state"] for one in findings_of(node, "bootstrap")] == ["ok"]
        assert node.terminate() == 0
        node.data_dir.rename(cluster.folder / "not mounted")
        node.start()
        assert node.wait() == 4
