"""The cause of a member's absence reaches every command, also where only a refusal reveals it."""

import asyncio
import shutil

import pytest

from raftctl.ports import free_port
from raftd.transport.dial import dial
from raftwire import AdminError, Code
from raftwire.errors import HelloRefused
from raftwire.peer import Expectations, Hello
from tests.daemon.membership.reshaping import ctl, lead, member_status
from tests.daemon.security.issuing import arguments, make_certificates
from tests.harness.certificates import Authority
from tests.harness.processes import Cluster, wait_for


def told(cluster, node_id):
    """Return the problems and the advice of a node's health."""
    with cluster[node_id].client() as client:
        return " ".join(f"{one.text} {one.advice}" for one in client.health().health.reasons)


def wait_until_told(cluster, node_id, *words):
    wait_for("the cause", lambda: all(one in told(cluster, node_id) for one in words))


def check_all_tell(cluster, absent, *words, asked=1):
    wait_until_told(cluster, asked, *words)
    # The leader answers this one, and it may not have dialed the absent node again yet.
    wait_for(
        "the cause on the leader",
        lambda: all(one in ctl(cluster, asked, "member", "status").out for one in words),
    )
    for command in (["health"], ["status"], ["member", "status"], ["doctor"]):
        out = ctl(cluster, asked, *command).out
        assert [one for one in words if one not in out] == [], out
        assert f"start node {absent}" not in out


def start_refused(cluster, node_id, *options):
    """Start a new node that will not get as far as answering."""
    node = cluster._new(node_id)
    node.arguments = ["--join", cluster[1].address, "--listen", node.address, *options]
    node.start()
    return node


def test_a_new_node_with_a_foreign_certificate_is_not_said_to_be_down():
    with Cluster(1) as cluster:
        ours, foreign = cluster.folder / "tls", cluster.folder / "foreign"
        make_certificates(ours, 1, 2)
        make_certificates(foreign, 2)
        cluster[1].arguments += arguments(ours, 1)
        cluster.start()
        node = start_refused(cluster, 2, *arguments(foreign, 2))
        wait_for("its attempt", lambda: "TLS" in node.log_path.read_text())
        with cluster[1].client() as client:
            with pytest.raises(AdminError) as refused:
                client.member_replace(1, 2, node.address)
            assert "TLS" in refused.value.message
            assert "the same --tls-ca" in refused.value.hint
            client.member_add(2, node.address, wait=False)
            check_all_tell(cluster, 2, "has refused a connection from 127.0.0.1", "--tls-ca")
            with pytest.raises(AdminError) as refused:
                client.member_abort()
            assert "raftctl member remove 2" in refused.value.hint
            node.kill()
            node.start(*arguments(ours, 2))
            client.wait("member", member=2, role="voter", timeout=60)


def test_a_node_whose_certificate_is_refused_blames_its_own():
    with Cluster(2) as cluster:
        ours, other = Authority(cluster.folder), Authority(cluster.folder, "other")
        both = cluster.folder / "both.crt"
        both.write_bytes(ours.file.read_bytes() + other.file.read_bytes())
        cluster[1].arguments += ours.issue("raftd://blue/1", file="one")
        cluster[2].arguments += [*other.issue("raftd://blue/2", file="two"), "--tls-ca", str(both)]
        for node in cluster.nodes.values():
            node.start()
        for node in cluster.nodes.values():
            wait_for("its socket", lambda node=node: node.status() is not None)
            wait_for("advice", lambda node=node: "tls issue 2 --renew" in told(cluster, node.id))
        assert "refuses the certificate of node 2" in told(cluster, 2)


def test_a_new_node_of_an_old_release_is_not_said_to_be_down():
    with Cluster(1) as cluster:
        cluster.start()
        with cluster[1].client() as client:
            client.member_add_learner(2, f"127.0.0.1:{free_port()}")
        wait_for("the advice", lambda: "start node 2" in member_status(cluster, 1).advice)
        wait_for("the refusal", lambda: old_hello(cluster[1].address, 2) == "UNSUPPORTED_VERSION")
        check_all_tell(cluster, 2, "the release of node 2 is too old", "upgrade the node")


def test_a_refusal_by_a_follower_reaches_the_leader_and_the_other_members():
    with Cluster(3) as cluster:
        cluster.start()
        lead(cluster, 1)
        wait_for("the refusal", lambda: old_hello(cluster[2].address, 4) == "UNSUPPORTED_VERSION")
        words = ("node 2 has refused it: node 4 speaks protocol", "upgrade the node")

        def refusal():
            with cluster[3].client() as client, pytest.raises(AdminError) as refused:
                client.member_add(4, "")
            return f"{refused.value.message} {refused.value.hint}"

        wait_for("the leader to know", lambda: all(one in refusal() for one in words))
        with cluster[3].client() as client:
            client.member_add_learner(4, f"127.0.0.1:{free_port()}")
        for node_id in (1, 2):
            wait_until_told(cluster, node_id, *words)
        check_all_tell(cluster, 4, *words, asked=3)


@pytest.mark.long
def test_a_new_node_that_announces_a_wrong_address_is_not_said_to_be_down():
    with Cluster(2) as cluster:
        cluster.start()
        lead(cluster, 1)
        nowhere, node = f"127.0.0.1:{free_port()}", cluster._new(3)
        node.arguments = ["--join", cluster[2].address, "--listen", node.address]
        node.start("--advertise", nowhere)
        wait_for("its announcement", lambda: 3 in member_status(cluster, 1).addrs)
        added = ctl(cluster, 1, "member", "add", "3", "--no-wait")
        assert (added.code, "start it" in added.err) == (0, False)
        words = (f"announces itself to node 2 with the address {nowhere}", "its --advertise")
        wait_until_told(cluster, 2, *words)
        check_all_tell(cluster, 3, *words)
        node.kill()
        wait_until_told(cluster, 1, "start node 3")
        node.start()
        with cluster[1].client() as client:
            client.wait("member", member=3, role="voter", timeout=60)


@pytest.mark.long
@pytest.mark.parametrize("others_use_tls", [False, True])
def test_a_member_that_is_restarted_with_or_without_tls_is_named(others_use_tls):
    with Cluster(3) as cluster:
        folder = cluster.folder / "tls"
        make_certificates(folder, 1, 2, 3)
        plain = {node.id: list(node.arguments) for node in cluster.nodes.values()}
        secure = {node_id: [*plain[node_id], *arguments(folder, node_id)] for node_id in plain}
        usual, other = (secure, plain) if others_use_tls else (plain, secure)
        for node in cluster.nodes.values():
            node.arguments = usual[node.id]
        cluster.start()
        lead(cluster, 1)
        cluster[3].kill()
        cluster[3].arguments = other[3]
        cluster[3].start()
        words = ("only one side uses TLS", "to all members or to none")
        check_all_tell(cluster, 3, "node 1 has refused a connection", *words, asked=2)
        wait_until_told(cluster, 3, *words)
        assert "start node" not in told(cluster, 3)
        cluster[3].kill()
        wait_until_told(cluster, 1, "start node 3")


def old_hello(address, node_id):
    """Ask to join as a node of peer protocol 2; return the code of the answer."""
    mine = Expectations(node_id, b"", 1, protocol_max=2)
    try:
        asyncio.run(join_once(address, mine))
    except HelloRefused as error:
        return error.code
    return ""


async def join_once(address, mine):
    dialer, _ = await dial(address, mine, Hello.JOIN)
    dialer.abort()


def test_a_member_that_lost_its_data_is_not_said_to_be_down():
    with Cluster(3) as cluster:
        cluster.start()
        lead(cluster, 1)
        cluster[3].kill()
        kept = cluster.folder / "kept"
        shutil.move(cluster[3].data_dir, kept)
        first = cluster[3].arguments
        cluster[3].arguments = ["--join", cluster[1].address, "--listen", cluster[3].address]
        cluster[3].start()
        check_all_tell(cluster, 3, "node 3 comes with other data", "mount it")
        wait_for("its end", lambda: not cluster[3].running)
        # The refusal is forgotten once the right data is back.
        shutil.rmtree(cluster[3].data_dir, ignore_errors=True)
        shutil.move(kept, cluster[3].data_dir)
        cluster[3].arguments = first
        cluster.start()
        cluster[3].kill()
        wait_for("the usual advice", lambda: "start node 3" in told(cluster, 1))


def test_the_client_port_is_no_peer_address():
    address = f"127.0.0.1:{free_port()}"
    with Cluster(1, "--client-listen", address, "--insecure-clients") as cluster:
        cluster.start()
        with cluster[1].client() as client, pytest.raises(AdminError) as refused:
            client.member_add(2, address)
        assert refused.value.code == Code.WRONG_NODE
        assert "not a port for peers" in refused.value.message
        assert "set-addr" not in refused.value.hint
