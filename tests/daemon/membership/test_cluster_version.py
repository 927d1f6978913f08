"""The cluster version on real nodes, and the named state machines that version 2 brings."""

import json

import pytest

from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX
from raftwire import AdminError
from raftwire.errors import Code
from tests.harness.processes import DEADLINE, Cluster, wait_for

HOLD = ("--max-cluster-version", "1")


def data_format(node):
    return json.loads((node.data_dir / "identity.json").read_text())["format"]


def agree(cluster):
    with cluster.client(timeout=DEADLINE) as client:
        rows = client.verify().rows
    assert len({row.hash for row in rows}) == 1
    assert len(rows) == len(cluster.running())


def test_a_new_cluster_raises_its_version_before_the_first_proposal():
    with Cluster(1) as cluster:
        cluster[1].start()
        wait_for("the node to answer", cluster[1].status)
        with cluster.client(timeout=DEADLINE) as client:
            assert client.propose(b"first").index == 4
            assert [entry.description for entry in client.log_read(types=["control"])] == [
                "set_version 4"
            ]
        assert data_format(cluster[1]) == CLUSTER_VERSION_MAX


def test_one_member_holds_the_version_back_also_while_it_is_down():
    with Cluster(3) as cluster:
        cluster[3].start(*HOLD)
        cluster.start()
        with cluster.client(1, timeout=DEADLINE) as client:
            client.propose(b"the default state machine works")
            with pytest.raises(AdminError, match="node 3 has max-cluster-version 1") as refused:
                client.kv.put("a", "1")
            assert refused.value.code == Code.UNSUPPORTED
            assert refused.value.details["members"] == "3"
            cluster[3].kill()
            cluster.settle()
            with pytest.raises(AdminError, match="node 3 is not connected"):
                client.kv.put("a", "1")
            assert [data_format(node) for node in cluster.nodes.values()] == [1, 1, 1]
            cluster.start(3)
            assert client.kv.put("a", "1").revision == 2
        cluster.catch_up()
        assert [data_format(node) for node in cluster.nodes.values()] == [CLUSTER_VERSION_MAX] * 3
        agree(cluster)


def test_a_learner_holds_the_version_back():
    with Cluster(1) as cluster:
        cluster[1].start(*HOLD)
        cluster.start()
        learner = cluster.join(2, 1)
        with cluster.client(1, timeout=DEADLINE) as client:
            client.member_add_learner(2, learner.address)
            learner.kill()
            cluster[1].terminate()
            cluster.start(1)
            with pytest.raises(AdminError, match="node 2 is not connected"):
                client.kv.put("a", "1")
            cluster.start(2)
            client.kv.put("a", "1")


@pytest.mark.long
def test_log_and_kv_share_a_cluster_through_a_crash_and_a_snapshot():
    with Cluster(3) as cluster:
        cluster.start()
        with cluster.client(cluster.follower(), timeout=DEADLINE) as client:
            client.propose(b"for the log")
            client.kv.put("k", "v", idempotency_key="once")
            assert client.kv.put("k", "v", idempotency_key="once").revision == 2
        for node in cluster.nodes.values():
            node.kill()
        cluster.start()
        newcomer = cluster.join(4, 1, 2, 3)
        with cluster.client(1, timeout=DEADLINE) as client:
            client.member_add_learner(4, newcomer.address)
        cluster.catch_up()
        with newcomer.client(DEADLINE) as client:
            assert client.kv.get("k").value == b"v"
            assert client.kv.put("k", "v", idempotency_key="once").revision == 2
            assert [entry.data for entry in client.log_read(types=["normal"])] == [b"for the log"]
        assert data_format(newcomer) == CLUSTER_VERSION_MAX
        agree(cluster)


def test_names_of_state_machines_are_checked():
    with Cluster(1, "--state-machine", "kv") as cluster:
        cluster.start()
        with cluster.client(timeout=DEADLINE) as client:

            def propose(machine, key=""):
                return client.propose(b"\n\x03\n\x01a", key=key, state_machine=machine)

            with pytest.raises(AdminError, match="no state machine 'bank'"):
                propose("bank")
            assert propose("log", "key").result == b""
            with pytest.raises(AdminError, match="used for another command"):
                propose("kv", "key")
            assert json.loads(client.query(b"", state_machine="log").result)["count"] == 1
            assert client.kv.get("a") is None
