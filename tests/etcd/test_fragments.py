"""A revision that is sent in fragments, to a watcher that reads slowly."""

import asyncio
import json
import socket

import pytest

from raftctl.ports import free_port
from raftd.etcd import watches
from raftd.etcd.call import EtcdCall
from raftd.etcd.port import etcd_server
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.telemetry.logger import new_log
from raftwire.limits import MIB
from tests.etcd.in_process import node_in_this_loop
from tests.etcd.servers import b64
from tests.harness.processes import until

KEYS = {"key": b"k", "range_end": b"l"}


async def put_together(port, keys):
    puts = [{"request_put": {"key": b64(key)}} for key in keys]
    return int((await port.post("kv/txn", {"success": puts}))["header"]["revision"])


class SlowReader:
    """The responder of a stream that is full from its first fragment on, until ``reads`` is set."""

    def __init__(self):
        self.responses, self.reads = [], asyncio.Event()

    def send(self, message):
        self.responses.append(message)

    def end(self, error):
        raise AssertionError(error)

    async def drain(self):
        if any(each.fragment for each in self.responses):
            await self.reads.wait()


def test_no_other_response_comes_between_fragments(short_dir, monkeypatch):
    """At a response with ``created`` or ``canceled``, etcd's client drops the fragments it has."""
    monkeypatch.setattr(watches, "FRAGMENT_BYTES", 1)

    async def run():
        async with node_in_this_loop(short_dir) as port:
            revision = await put_together(port, ["k1", "k2", "k3"])
            gate, reader = port.backend.service.gate, SlowReader()
            user = gate.client(None, "127.0.0.1")
            call = EtcdCall(port.backend, user, gate.account(user), reader)
            stream = watches.WatchStream(call)
            wanted = KEYS | {"start_revision": revision, "fragment": True}
            stream.receive(pb.WatchRequest(create_request=wanted))
            await until(lambda: len(reader.responses) > 1)
            stream.receive(pb.WatchRequest(create_request={"key": b"other"}))
            stream.receive(pb.WatchRequest(cancel_request={"watch_id": 1}))
            reader.reads.set()
            await until(lambda: len(reader.responses) == 6)
            call.cancel()
            return [(each.watch_id, len(each.events), each.fragment) for each in reader.responses]

    fragments = [(0, 1, True), (0, 1, True), (0, 1, False)]
    assert asyncio.run(run()) == [(0, 0, False), *fragments, (1, 0, False), (1, 0, False)]


@pytest.mark.long
def test_fragments_that_wait_for_their_reader_count_against_the_memory_of_the_port(short_dir):
    async def run():
        async with node_in_this_loop(short_dir) as port:
            for first in range(0, 600, 100):
                await put_together(port, [f"k{n:016000}" for n in range(first, first + 100)])
            keys = {name: b64(key.decode()) for name, key in KEYS.items()}
            revision = (await port.post("kv/deleterange", keys))["header"]["revision"]
            server, number = etcd_server(port.backend.service, new_log()), free_port()
            await server.listen(f"127.0.0.1:{number}")
            wanted = keys | {"start_revision": revision, "fragment": True}
            body = json.dumps({"create_request": wanted})
            loop, pool = asyncio.get_running_loop(), server._pool
            with socket.socket() as sock:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * 1024)
                sock.setblocking(False)
                await loop.sock_connect(sock, ("127.0.0.1", number))
                head = f"POST /v3/watch HTTP/1.1\r\nContent-Length: {len(body)}\r\n\r\n"
                await loop.sock_sendall(sock, (head + body).encode())
                # The revision has 12 MiB as JSON, of which the kernel takes 4 at most.
                await until(lambda: pool.held > 6 * MIB)
                async with asyncio.timeout(30):
                    while pool.held:
                        assert await loop.sock_recv(sock, MIB)
            server.close()

    asyncio.run(run())
