"""Diagnostics of raftctl through the client port, with the rights of a certificate."""

import json

import pytest

from raftctl.commands import doctor
from raftctl.ports import free_port
from tests.harness.ctl import raftctl, run_ctl
from tests.harness.remote import TlsCluster, client_files


@pytest.fixture(scope="module")
def remote():
    with TlsCluster(1) as cluster:
        raftctl("tls", "issue-client", "viewer", "--dir", cluster.tls)
        cluster.start()
        yield cluster


def ask(cluster, client, *words, url=None):
    cacert, cert, key = map(str, client_files(cluster.tls, client).values())
    options = ("--cacert", cacert, "--cert", cert, "--key-file", key, "--timeout", "60s")
    return run_ctl("--endpoint", url or cluster.url(1), *options, "--json", *words)


def findings(ran):
    return {each["check"]: each for each in json.loads(ran.out)["data"]["findings"]}


def test_doctor_does_not_take_a_local_process_for_the_node(remote):
    found = findings(ask(remote, "app", "doctor"))
    assert found["health"]["state"] == "ok"
    assert found.keys().isdisjoint({"files", "settings"})


def test_doctor_says_which_checks_a_reader_may_not_make(remote):
    ran = ask(remote, "viewer", "doctor")
    assert ran.code == 0
    assert findings(ran)["health"]["state"] == "ok"
    assert "not checked" in findings(ran)["settings"]["text"]


def test_doctor_does_not_blame_a_local_service_for_a_remote_node(remote, tmp_path, monkeypatch):
    (tmp_path / "7").mkdir()
    monkeypatch.setattr(doctor, "SERVICES", f"{tmp_path}/[1-9]*")
    url = f"https://127.0.0.1:{free_port()}"
    found = findings(ask(remote, "app", "doctor", "--timeout", "200ms", url=url))
    assert list(found) == ["raftd"]
    assert url in found["raftd"]["text"]
    assert "on its host" in found["raftd"]["advice"]


def test_top_works_without_the_right_to_see_events(remote):
    sample = json.loads(ask(remote, "viewer", "top", "--count", "1").out)
    assert (sample["error"], sample["leader"]) == (None, 1)


def test_a_dry_run_says_that_it_has_not_contacted_the_new_node(remote):
    address = f"127.0.0.1:{free_port()}"
    ran = run_ctl("-s", str(remote[1].socket), "member", "add", "2", address, "--dry-run")
    assert "node 2 was not contacted" in ran.out


def test_a_certificate_names_an_address_without_its_zone(ipv6):
    with TlsCluster(1) as cluster:
        renew = ("tls", "issue", "1", "--renew", "--dir", str(cluster.tls), "--host")
        raftctl(*renew, "::1")
        assert "no longer reach" not in run_ctl(*renew, "0::1%1").err
        address = f"[::1%1]:{free_port()}"
        cluster[1].arguments += ["--client-listen", address]
        cluster.start()
        assert ask(cluster, "app", "status", url=f"https://{address}").code == 0
