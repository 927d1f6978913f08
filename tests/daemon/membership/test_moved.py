"""Clusters whose members have new addresses, unknown names or no data."""

from __future__ import annotations

import json
import shutil

import pytest

from raftctl.ports import free_port
from raftwire import AdminError, Code
from raftwire.admin import member_change
from tests.daemon.membership.reshaping import ctl, join, member_status, role
from tests.harness.processes import DEADLINE, Cluster, Node, running_cluster, wait_for


def addresses(cluster: Cluster) -> set[tuple[int, str]]:
    """Return the addresses that the members have agreed on."""
    return set(member_status(cluster, cluster.leader()).addrs.items())


def move(node: Node) -> str:
    """Give a stopped node another address, and return it."""
    node.address = f"127.2.0.{node.id}:{free_port()}"
    return node.address


@pytest.mark.long
def test_a_cluster_serves_after_all_its_addresses_have_changed() -> None:
    with running_cluster() as cluster:
        with cluster.client() as client:
            client.propose(b"before")
        for node in cluster.nodes.values():
            node.kill()
        peers = ",".join(f"{node.id}={move(node)}" for node in cluster.nodes.values())
        for node in cluster.nodes.values():
            node.arguments = ["--peers", peers]
        cluster.start()
        expected = {(node.id, node.address) for node in cluster.nodes.values()}
        wait_for("the new addresses to be agreed on", lambda: addresses(cluster) == expected)
        # Later starts need no --peers.
        for node in cluster.nodes.values():
            node.kill()
            node.arguments = ["--listen", node.address]
        cluster.start()
        data = [entry.data for entry in cluster.check_equal() if entry.type == "normal"]
        assert data == [b"before"]


@pytest.mark.long
def test_a_member_announces_its_new_address() -> None:
    with running_cluster() as cluster:
        leader = cluster.leader()
        for moved in (cluster.follower(), leader):
            cluster[moved].kill()
            cluster[moved].arguments = ["--listen", move(cluster[moved])]
            cluster.start()
            with cluster.client() as client:
                client.propose(b"after %d" % moved)
            wait_for(
                "the new address to be agreed on",
                lambda: (moved, cluster[moved].address) in addresses(cluster),  # noqa: B023
            )
        cluster.check_equal()


@pytest.mark.sample(1)
@pytest.mark.parametrize("learners", ["1,3", "3"], ids=["through a member", "through --peers"])
def test_a_member_that_moved_finds_a_leader_that_joined_while_it_was_away(learners: str) -> None:
    with running_cluster() as cluster:
        away = cluster[3]
        away.kill()
        join(cluster, 4, contacts=[1])
        ran = ctl(cluster, 1, "member", "change", "--voters=4", "--learners", learners, "--unsafe")
        assert ran.code == 0, ran
        cluster[2].kill()
        away.arguments = ["--listen", move(away)]
        if learners == "3":
            cluster[1].kill()
            away.arguments = ["--peers", f"3={away.address},4={cluster[4].address}"]
        away.start()
        wait_for("the new address", lambda: member_status(cluster, 4).addrs[3] == away.address)
        wait_for("the node to catch up", lambda: role(cluster, 3) == "learner")


def test_no_answer_names_a_leader_that_has_just_died() -> None:
    with running_cluster() as cluster:
        leader, asked = cluster.leader(), cluster.follower()
        with cluster[asked].client(30.0) as client:
            cluster[leader].kill()
            lost = '"peer unreachable"'
            wait_for("the connection to break", lambda: lost in cluster[asked].last_lines(100))
            assert client.status().leader != leader
            assert [m.id for m in client.member_list().members if m.leader] != [leader]
            assert f"node {leader} leads" not in client.wait("leader").detail


@pytest.mark.long
def test_a_majority_without_data_founds_no_second_cluster() -> None:
    with running_cluster() as cluster:
        with cluster.client() as client:
            client.propose(b"acknowledged")
        cluster.catch_up()
        for node in cluster.nodes.values():
            node.kill()
        for node_id in (1, 2):
            shutil.rmtree(cluster[node_id].data_dir)
            cluster[node_id].start()
        for node_id in (1, 2):
            wait_for("the node to answer", lambda: role(cluster, node_id) != "")  # noqa: B023
            # After a start without --peers they wait as well.
            cluster[node_id].kill()
            cluster[node_id].arguments = ["--listen", cluster[node_id].address]
            cluster[node_id].start()
        wait_for("both to answer", lambda: {role(cluster, 1), role(cluster, 2)} == {"follower"})
        linked = '"peer connected"'
        wait_for("the two nodes to connect", lambda: linked in cluster[1].last_lines(8))
        with cluster.client(1, 2, timeout=3.0) as client, pytest.raises(AdminError) as caught:
            client.propose(b"beside it")
        assert caught.value.code == Code.NO_QUORUM
        assert "when all its first members have met;\nmissing: 3 (" in caught.value.message
        cluster[3].start()
        # The third knows that they have lost their data.
        assert [cluster[node_id].wait() for node_id in (1, 2)] == [4, 4]
        assert Code.DATA_LOST in cluster[1].last_lines(5)
        with cluster[3].client() as client:
            kept = client.log_read(2, types=["normal"], uncommitted=True)
            assert [entry.data for entry in kept] == [b"acknowledged"]


def test_a_new_cluster_waits_for_all_its_members_unless_bootstrap_is_new() -> None:
    with Cluster(3) as cluster:
        cluster[1].start()
        cluster[2].start()
        wait_for("node 1 to answer", lambda: role(cluster, 1) == "follower")
        status = cluster[1].status()
        assert status is not None
        assert (status.leader, status.term) == (0, 1)
        assert next(reason.cause for reason in status.health.reasons) == "first_start"
        cluster[1].terminate()
        cluster.start()
        assert '"all first members have answered"' in cluster[1].last_lines(100)
    with Cluster(3, "--bootstrap", "new") as cluster:
        cluster.start(1, 2)


def test_a_mistake_in_the_first_settings_can_be_corrected() -> None:
    with Cluster(2) as cluster:

        def refused() -> bool:
            status = cluster[2].status()
            return status is not None and "MISMATCH" in status.health.reasons[0].text

        right = cluster[2].arguments
        for wrong in (
            ["--peers", right[1].replace("127.0.0.1", "localhost")],
            [*right, "--cluster-token", "other"],
            [*right, "--state-machine", "kv"],
        ):
            cluster[2].arguments = wrong
            cluster[1].start()
            cluster[2].start()
            wait_for("the refusal", refused)
            cluster[1].kill()
            cluster[2].kill()
        cluster[2].arguments = right
        cluster.start()


def test_a_node_waits_until_its_own_name_can_be_resolved() -> None:
    with Cluster(1) as cluster:
        node = cluster[1]
        name = f"raftd-1.invalid:{node.address.rpartition(':')[2]}"
        node.arguments = ["--peers", f"1={name},2=127.0.0.1:9", "--insecure-peers"]
        node.start()
        wait_for("the log line", lambda: "own address is not known yet" in node.last_lines())
        line = next(one for one in node.last_lines().splitlines() if "own address" in one)
        assert json.loads(line)["addr"] == "raftd-1.invalid"
        # It serves its clients meanwhile, and tells them.
        status = node.status()
        assert status is not None
        assert "raftd-1.invalid does not resolve" in status.health.reasons[0].text
        assert node.terminate() == 0


@pytest.mark.long
def test_an_address_that_is_set_ahead_of_a_move_as_advised_stays() -> None:
    with running_cluster() as cluster:
        leader, mover = cluster[cluster.leader()], cluster[cluster.follower()]
        later = f"127.0.0.1:{free_port()}"
        with leader.client(DEADLINE) as client:
            with pytest.raises(AdminError) as refused:
                client.call(member_change("set_addr", member=mover.id, addr=later))
            assert "stop it first" in refused.value.hint
            mover.terminate()
            client.call(member_change("set_addr", member=mover.id, addr=later, unsafe=True))
        assert (mover.id, later) in addresses(cluster)
        mover.arguments = ["--listen", later]
        cluster.start()
        cluster.catch_up()
        assert (mover.id, later) in addresses(cluster)
