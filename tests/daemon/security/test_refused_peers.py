"""A peer whose TLS connection was closed learns the reason, and costs the node nothing more."""

import pytest

from raftwire.frame import encode_frame
from raftwire.peer import PeerFrame, Relay
from tests.daemon.security.issuing import arguments, make_certificates
from tests.harness.false_peer import FalsePeer
from tests.harness.processes import Cluster, wait_for

REQUESTS = encode_frame(PeerFrame(relay=Relay(id=1)).SerializeToString()) * 100
BEYOND_BUFFERS = 256 * 2**20


@pytest.fixture(scope="module", params=["asyncio", "uvloop"])
def connect(request):
    with Cluster(1, "--loop", request.param) as cluster:
        tls = cluster.folder / "tls"
        make_certificates(tls, 1, 7, 8, 9)
        cluster[1].arguments += arguments(tls, 1)
        cluster.start()
        cluster_id = cluster[cluster.leader()].status().cluster_id

        def as_node(node_id, certified=None):
            name = f"{tls}/node-{certified or node_id}"
            files = f"{name}.crt", f"{name}.key", f"{tls}/ca.crt"
            return FalsePeer(node_id, cluster[1], cluster_id, files)

        yield as_node


def is_cut_off(peer, first=b""):
    try:
        peer.connection.sendall(first)
        for _ in range(BEYOND_BUFFERS // (100 * len(REQUESTS))):
            peer.connection.sendall(100 * REQUESTS)
    except OSError as error:
        return not isinstance(error, TimeoutError)
    return False


@pytest.mark.sample(1)
def test_nothing_is_read_after_a_refused_hello(connect):
    with connect(6, certified=7) as peer:
        assert peer.hello().code == "CERTIFICATE_MISMATCH"
        assert is_cut_off(peer)


def test_nothing_is_read_after_a_malformed_frame(connect):
    with connect(8) as peer:
        assert peer.hello().ok
        assert is_cut_off(peer, b"\xff" * 8)


@pytest.mark.sample(1)
def test_a_burst_of_refused_messages_is_one_short_ban(connect):
    with connect(9) as peer:
        assert peer.hello().ok
        assert is_cut_off(peer)

    def is_accepted():
        with connect(9) as peer:
            reply = peer.hello()
        assert reply.ok or reply.message.endswith(("in 0.1 s", "in 0.0 s"))
        return reply.ok

    wait_for("the end of the ban", is_accepted)


def test_nothing_is_read_from_a_replaced_connection(connect):
    with connect(7) as first, connect(7) as second, connect(7) as third:
        assert all(peer.hello().ok for peer in (first, second, third))
        assert not first.connection.recv(1)
        assert is_cut_off(first)
