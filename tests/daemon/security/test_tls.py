"""TLS between real nodes, with certificates of raftctl."""

from __future__ import annotations

import contextlib
import re
import shutil
import time
from collections.abc import Callable, Iterator

import pytest

from tests.daemon.security.issuing import arguments, make_certificates
from tests.harness.ctl import run_ctl
from tests.harness.false_peer import FalsePeer
from tests.harness.processes import DEADLINE, Cluster


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(3, "--compact-entries", "10", "--compact-trailing", "20") as made:
        folder = made.folder / "tls"
        make_certificates(folder, 1, 2, 3)
        for node in made.nodes.values():
            node.arguments += arguments(folder, node.id)
        made.start()
        yield made


@pytest.mark.long
def test_a_cluster_with_tls_adds_a_node(cluster: Cluster) -> None:
    folder = cluster.folder / "tls"
    with cluster[1].client() as client:
        for n in range(100):
            client.propose(b"%d" % n)
        status = client.status()
    assert status.tls.name == "raftd://blue/1"
    assert status.tls.not_after_ms / 1000 > time.time() + 390 * 86400
    assert status.tls.ca_not_after_ms > status.tls.not_after_ms
    leader = cluster.settle()
    make_certificates(folder, 4)
    cluster.options += arguments(folder, 4)
    node = cluster.join(4, leader)
    with cluster[leader].client(20) as client:
        # The log it needs is compacted, so a snapshot is sent over TLS as well.
        client.member_add(4, node.address, wait=True)
        client.wait("member", member=4, role="voter")
    cluster.settle([1, 2, 3, 4])
    ran = run_ctl("-s", str(cluster[1].socket), "status")
    # 397 within the second in which the certificate was issued.
    assert re.search("TLS raftd://blue/1 · good for 39[67] days", ran.out)


@pytest.mark.long
def test_certificates_and_ca_are_replaced_on_a_running_cluster(cluster: Cluster) -> None:
    folder = cluster.folder / "tls"
    with cluster[1].client() as client:
        before = client.status().tls
    make_certificates(folder, 1, 2, 3)
    for node in cluster.nodes.values():
        with node.client() as client:
            client.reload()
            assert client.status().tls.loaded_ms > before.loaded_ms
    # A new CA: first all nodes trust both, then all have new certificates, then the old CA is
    # removed. Each step closes connections, and the cluster serves after each.
    new = cluster.folder / "new"
    make_certificates(new, 1, 2, 3)
    old_ca = (folder / "ca.crt").read_bytes()
    steps: list[Callable[[], object]] = [
        lambda: (folder / "ca.crt").write_bytes(old_ca + (new / "ca.crt").read_bytes()),
        lambda: [shutil.copy(file, folder) for file in new.glob("node-*")],
        lambda: shutil.copy(new / "ca.crt", folder / "ca.crt"),
    ]
    for step in steps:
        step()
        for node in cluster.nodes.values():
            with node.client() as client:
                client.reload()
        for node in cluster.nodes.values():
            with node.client(20) as client:
                client.propose(b"x", key=f"step {node.id} {steps.index(step)}")
    for node in cluster.nodes.values():
        with node.client(20) as client:
            client.wait("healthy")


def test_a_start_with_wrong_files_ends_with_status_2() -> None:
    with Cluster(1) as cluster:
        folder = cluster.folder / "tls"
        make_certificates(folder, 1, 2)
        cluster[1].start(*arguments(folder, 2))
        assert cluster[1].wait() == 2
        assert "certificate of node 2, this is node 1" in cluster[1].last_lines()
        (folder / "node-1.key").chmod(0o644)
        cluster[1].start(*arguments(folder, 1))
        assert cluster[1].wait() == 2
        assert "chmod 600" in cluster[1].last_lines()


def test_connections_with_a_revoked_certificate_are_closed() -> None:
    with Cluster(1, "--tls-reload", "1s") as cluster:
        folder, node = cluster.folder / "tls", cluster[1]
        make_certificates(folder, 1, 2)
        assert run_ctl("tls", "revoke", "--dir", str(folder)).code == 0
        node.arguments += [*arguments(folder, 1), "--tls-crl", str(folder / "ca.crl")]
        cluster.start()
        stolen = cluster.folder / "stolen"
        shutil.copytree(folder, stolen)
        status = node.status()
        assert status is not None
        assert status.tls.crl_not_after_ms / 1000 > time.time() + 390 * 86400
        certificate = (
            str(stolen / "node-2.crt"),
            str(stolen / "node-2.key"),
            str(stolen / "ca.crt"),
        )
        with FalsePeer(2, node, status.cluster_id, certificate) as thief:
            assert thief.hello().ok
            # This connection sends its hello after the revocation.
            silent = thief.connect()
            # The file then has a newer certificate than the stolen one.
            make_certificates(folder, 2)
            assert run_ctl("tls", "revoke", "--node", "2", "--dir", str(folder), "--yes").code == 0
            for connection in (thief.connection, silent):
                connection.settimeout(DEADLINE)
                with contextlib.suppress(ConnectionError):
                    assert connection.recv(1) == b""
            with pytest.raises(OSError):  # noqa: PT011  (a reset or an alert of TLS)
                thief.hello(silent)
            with pytest.raises(OSError):  # noqa: PT011
                thief.hello(thief.connect())
