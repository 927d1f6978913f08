"""A running cluster moves from plain connections between its members to TLS."""

import pytest

from tests.daemon.security.issuing import arguments, make_certificates
from tests.harness.ctl import on
from tests.harness.processes import DEADLINE, Cluster, Writers, check_written, wait_for


def wait_until_healthy(cluster, *ids):
    for node_id in ids or cluster.nodes:
        with cluster[node_id].client(DEADLINE) as client:
            client.wait("healthy", timeout=DEADLINE)


def restart(node, *options):
    assert node.terminate() == 0
    node.start(*options)
    wait_for("the start", lambda: node.status() is not None)


def advice_of(node):
    findings = on(node, "--json", "doctor").data["findings"]
    return " ".join(finding["advice"] for finding in findings if finding["state"] != "ok")


@pytest.mark.parametrize("loop", ["uvloop", pytest.param("asyncio", marks=pytest.mark.long)])
def test_a_cluster_moves_to_tls_while_it_serves(loop):
    with Cluster(3, "--loop", loop) as cluster:
        tls, file = cluster.folder / "tls", cluster.folder / "raftd.toml"
        make_certificates(tls, 1, 2, 3)
        file.write_text("[tls]\noptional = true\n")
        cluster.start()
        with Writers(cluster, per_node=1) as writers:
            for node_id, node in cluster.nodes.items():
                restart(node, *arguments(tls, node_id), "--config", str(file))
                wait_until_healthy(cluster)
                writers.wait_for_progress()
                if node_id == 1:
                    assert "tls.optional: 2, 3" in advice_of(node)
            assert "all members have TLS" in advice_of(cluster[1])
            file.write_text("")
            for node in cluster.nodes.values():
                with node.client(DEADLINE) as client:
                    assert client.reload().changed == ["tls.optional"]
                wait_until_healthy(cluster)
                writers.wait_for_progress()
            written = writers.finish()
        check_written(written, cluster.check_equal())
        assert "tls.optional" not in advice_of(cluster[1])


def test_plain_connections_end_when_tls_becomes_mandatory():
    with Cluster(2) as cluster:
        tls, file = cluster.folder / "tls", cluster.folder / "raftd.toml"
        make_certificates(tls, 1)
        file.write_text("[tls]\noptional = true\n")
        cluster[1].arguments += [*arguments(tls, 1), "--config", str(file)]
        cluster.start()
        file.write_text("")
        with cluster[1].client(DEADLINE) as client:
            client.reload()
        for node in cluster.nodes.values():
            wait_for("the link to end", lambda n=node: not n.status().peers[0].reachable)
            wait_for("the cause", lambda n=node: "only one side uses TLS" in advice_of(n))


def test_a_refused_certificate_is_no_reason_to_do_without_tls():
    with Cluster(2, "--tls-optional") as cluster:
        for node_id, node in cluster.nodes.items():
            make_certificates(cluster.folder / f"ca-{node_id}", node_id)
            node.start(*arguments(cluster.folder / f"ca-{node_id}", node_id))

        def is_refused(node):
            status = node.status()
            return status is not None and "TLS: " in status.peers[0].error

        for node in cluster.nodes.values():
            wait_for("the refusal", lambda n=node: is_refused(n))
            assert '"peer connected"' not in node.log_path.read_text()
