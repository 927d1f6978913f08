"""Without TLS, a connection whose local user cannot be determined is refused."""

import asyncio
import os
import socket
import struct

import pytest
import uvloop

from raftctl.ports import free_port
from raftd.telemetry.logger import new_log
from raftd.transport import local_users
from raftd.transport.inbound import Inbound, Session
from raftwire.frame import encode_frame
from raftwire.peer import Expectations, Hello, make_hello

CLUSTER_ID = bytes(range(16))


class Node:
    def __init__(self):
        self.sessions = 0

    def mine(self):
        return Expectations(node_id=1, cluster_id=CLUSTER_ID, incarnation=1)

    def session(self, hello, connection):
        self.sessions += 1
        return Session()


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_a_connection_that_was_reset_before_it_was_accepted_is_refused(run):
    """Its bytes can still be read, but the kernel no longer knows who sent them."""

    async def connect_and_reset():
        node, port = Node(), free_port()
        inbound = Inbound(node, new_log())
        await inbound.listen(f"127.0.0.1:{port}")
        other = Expectations(node_id=2, cluster_id=CLUSTER_ID, incarnation=2)
        with socket.create_connection(("127.0.0.1", port)) as sock:
            sock.sendall(encode_frame(make_hello(other, 1, Hello.RAFT).SerializeToString()))
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        async with asyncio.timeout(30):
            while not (node.sessions or inbound.refused):  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        inbound.close()
        return node.sessions

    assert run(connect_and_reset()) == 0


def test_a_host_without_ipv6_still_refuses_unknown_users(tmp_path, monkeypatch):
    (tmp_path / "tcp").write_text("header\n")
    monkeypatch.setattr(local_users, "_TABLES", (tmp_path / "tcp", tmp_path / "tcp6"))
    assert local_users.user_at(("127.0.0.1", 5000), ("127.0.0.1", 7001)) == local_users.UNKNOWN


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_the_user_is_found_without_reading_all_sockets_of_the_host(host, monkeypatch):
    try:
        server = socket.create_server((host, 0), family=socket.getaddrinfo(host, 0)[0][0])
    except OSError:
        pytest.skip(f"this host has no address {host}")
    with server, socket.create_connection(server.getsockname()[:2]) as client:
        peer, own = client.getsockname()[:2], server.getsockname()[:2]
        assert local_users._search_tables(peer, own) == os.geteuid()
        if local_users._look_up(own, ("0.0.0.0" if "." in host else "::", 0)) is None:
            pytest.skip("this kernel cannot look sockets up")
        monkeypatch.delattr(local_users, "_search_tables")
        assert local_users.user_at(peer, own) == os.geteuid()
        client.close()
        assert local_users.user_at(peer, own) == local_users.UNKNOWN
