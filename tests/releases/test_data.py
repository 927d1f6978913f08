"""Data directories, backups and TLS folders that a release wrote open whole with today's code."""

import json
import shutil
import subprocess
import sys

import pytest

from raftctl.ports import free_port
from tests.harness import ctl
from tests.harness.processes import Cluster, environment, wait_for
from tests.releases import PROGRAMS, RELEASES
from tests.releases.fixtures import cases, offer_bank, read_back, recorded_cluster, unpack
from tests.releases.programs.contents import pairs

LONG = ("bank-tail", "log-tail", "object-counter", "object-queue")
"""Cases that add little to the others."""


def having(field):
    return [
        pytest.param(release, case, marks=[pytest.mark.long] * (case in LONG))
        for release in RELEASES
        for case, report in cases(release).items()
        if field in report
    ]


def python(*arguments, **variables):
    command = [sys.executable, *map(str, arguments)]
    done = subprocess.run(
        command, env=environment() | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def raftctl(*arguments, **variables):
    if variables:
        python("-m", "raftctl", "--timeout", "30s", *arguments, **variables)
    else:
        ctl.raftctl(*arguments)


def check_goes_on(cluster, report):
    """Check that an old idempotency key still counts, a new write is applied, and all agree."""
    expected = report["contents"]
    with cluster.client(timeout=30) as client:
        if report["machine"] == "kv":
            client.kv.put("a/first", "one", idempotency_key="a-first")
            assert pairs(client) == expected["pairs"]
            newest = max(pair["mod_revision"] for pair in expected["pairs"])
            assert client.kv.put("new", "value").revision > newest
        else:
            first = b"a 0" if report["machine"] == "log" else b'{"to": "ann", "amount": 100}'
            again = client.propose(first, "a-0")
            assert (again.deduplicated, again.index) == (True, expected["outcomes"]["a-0"]["index"])
            assert not client.propose(first, "new").deduplicated
        assert client.verify().ok


@pytest.mark.parametrize(("release", "case"), having("machine"))
def test_a_data_directory_opens_whole(release, case):
    cluster, report = recorded_cluster(release, case)
    with cluster:
        cluster.start()
        for node in cluster.running():
            assert read_back(node, report) == report["contents"], f"node {node.id}"
        check_goes_on(cluster, report)
        if case == "kv-joint":
            with cluster.client(1, timeout=30) as client:
                assert list(client.member_finalize(wait=True).after.voters) == [1, 2, 4]


@pytest.mark.parametrize("case", ["kv", "log", "bank"])
@pytest.mark.parametrize("release", RELEASES)
def test_a_backup_restores_whole(release, case, tmp_path):
    report = unpack(release, case, tmp_path)
    with Cluster(1, "--state-machine", case) as cluster:
        node, variables = cluster[1], offer_bank(release, cluster) if case == "bank" else {}
        where = ["--data-dir", node.data_dir, "--peers", f"1={node.address}"]
        raftctl("snapshot", "restore", tmp_path / "backup", "--id", 1, *where, **variables)
        cluster.start()
        # A restore begins a new history: a watch cannot cross it.
        report["reading"]["changes"] = 0
        expected = report["contents"] | ({"history": []} if case == "kv" else {})
        assert read_back(node, report) == expected
        check_goes_on(cluster, report)


@pytest.mark.parametrize("source", ["directory", pytest.param("backup", marks=pytest.mark.long)])
@pytest.mark.parametrize(("release", "case"), having("class"))
def test_a_replicated_object_keeps_its_state(release, case, source, short_dir):
    report = unpack(release, case, short_dir)
    data, address = short_dir / "1", f"127.0.0.1:{free_port()}"
    if source == "backup":
        shutil.rmtree(data)
        where = ["--data-dir", data, "--peers", f"1={address}"]
        raftctl("snapshot", "restore", short_dir / "backup", "--id", 1, *where)
    printed = python(PROGRAMS / "objects.py", report["class"], data, address, 3)
    assert [json.loads(line) for line in printed.splitlines()] == [
        report["before"],
        report["after"],
    ]


@pytest.mark.parametrize("release", RELEASES)
def test_a_tls_folder_still_admits_issues_and_revokes(release, tmp_path):
    unpack(release, "tls", tmp_path)
    tls = tmp_path / "tls"
    raftctl("tls", "issue", 4, "--dir", tls)
    with Cluster(2, "--tls-ca", str(tls / "ca.crt"), "--tls-crl", str(tls / "ca.crl")) as cluster:
        options = list(cluster.options)

        def own(node_id):
            files = [str(tls / f"node-{node_id}.{suffix}") for suffix in ("crt", "key")]
            return ["--tls-cert", files[0], "--tls-key", files[1]]

        for node in cluster.nodes.values():
            node.arguments += own(node.id)
        cluster.start()
        cluster.options = options + own(4)
        with cluster.client(1, timeout=30) as client:
            client.member_add(4, cluster.join(4, 1).address, wait=True)
        revoked = cluster._new(9)
        revoked.start("--join", cluster[1].address, "--listen", revoked.address, *options, *own(9))
        logs = (revoked.last_lines, cluster[1].last_lines)
        wait_for("the refusal of node 9", lambda: any("revoked" in log() for log in logs))
