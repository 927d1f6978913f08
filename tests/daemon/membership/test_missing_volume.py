"""Starts without the data's volume, and the directories that they leave beneath its mount point."""

from contextlib import ExitStack, contextmanager

import pytest

from tests.daemon.membership.test_identity import refusal
from tests.harness.ctl import on
from tests.harness.processes import Cluster, wait_for

NEVER = "--bootstrap", "never"
OTHER_ID = "--cluster-token", "changed"


@contextmanager
def unmounted(node, *flags):
    """Show the stopped node the directory beneath its mount point, and give it more flags."""
    data, arguments = node.data_dir, node.arguments
    volume, beneath = data.with_suffix(".volume"), data.with_suffix(".beneath")
    data.rename(volume)
    if beneath.exists():
        beneath.rename(data)
    node.arguments = [*arguments, *flags]
    try:
        yield
    finally:
        node.kill()
        node.arguments = arguments
        if data.exists():
            data.rename(beneath)
        volume.rename(data)


def wait_for_mismatch(node):
    def refused():
        status = node.status()
        return status and any("another cluster" in peer.error for peer in status.peers)

    wait_for("a refusal", refused)


@pytest.mark.parametrize("flags", [(), OTHER_ID], ids=["same cluster id", "other cluster id"])
def test_no_empty_cluster_starts_on_the_directories_of_refused_starts(flags):
    with Cluster(3) as cluster:
        nodes = [cluster[node_id] for node_id in (1, 2, 3)]
        cluster.start()
        with cluster.client() as client:
            client.kv.put("key", "value")
        for node in nodes:
            cluster.catch_up()
            node.terminate()
            with unmounted(node, *flags):
                if flags:
                    node.start()
                    wait_for_mismatch(node)
                else:
                    refusal(node)
            cluster.start()

        for node in nodes:
            node.terminate()
        with ExitStack() as stack:
            for node in nodes:
                stack.enter_context(unmounted(node, *flags, *NEVER))
                for _ in range(2):
                    reason = refusal(node)["reason"]
                    assert "holds no data" in reason
                    assert "its disk is not mounted" in reason
                checked = node.check_config()
                assert checked.returncode != 0
                assert "holds no data" in checked.stderr

        for node in nodes:
            node.arguments += NEVER
        cluster.start()
        with cluster.client() as client:
            assert client.kv.get("key").value == b"value"


def test_a_node_that_has_another_cluster_id_without_its_volume_is_advised_to_mount_it():
    with Cluster(3) as cluster:
        cluster.start()
        cluster.catch_up()
        node = cluster[3]
        node.terminate()
        with unmounted(node, *OTHER_ID):
            node.start()
            wait_for_mismatch(node)
            wait_for("the advice", lambda: "mount it" in str(on(node, "--json", "doctor").json))


def test_first_members_that_were_prepared_one_by_one_form_their_cluster():
    with Cluster(3) as cluster:
        for node_id in 1, 2, 3:
            node = cluster[node_id]
            node.start()
            wait_for("the start", node.status)
            node.terminate()
            node.arguments += NEVER
        cluster.start()
        assert cluster.settle()


def test_a_refusal_in_a_first_start_does_not_count_once_the_cluster_has_formed():
    with Cluster(2) as cluster:
        right, mistyped = cluster[1], cluster[2]
        right.start()
        mistyped.start(*OTHER_ID)
        wait_for_mismatch(right)
        assert (right.data_dir / "refused.json").exists()
        mistyped.terminate()
        cluster.start()
        cluster.catch_up()
        for node in right, mistyped:
            node.terminate()
            node.arguments += NEVER
            assert node.check_config().returncode == 0
        cluster.start()
        assert not list(cluster.folder.glob("*/refused.json"))
