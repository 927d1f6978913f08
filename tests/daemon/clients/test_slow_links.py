"""A client behind a thin link is served as long as its bytes move, and no longer."""

import asyncio
import contextlib
import os
import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftctl.ports import free_port
from raftd.telemetry.logger import new_log
from raftd.web.server import Answer, HttpServer, Limits
from raftwire import AdminError, AsyncClient, Client, Code, admin
from raftwire.frame import encode_frame
from tests.harness.processes import DEADLINE, running_cluster
from tests.harness.remote import TlsCluster
from tests.torture.proxy import CLIENT, Proxies

LINK = [(CLIENT, 1)]
KBIT, TIMEOUT = 2000, 2.0
VALUE = os.urandom(700_000)
"""It takes longer than the timeout."""


@pytest.fixture(scope="module")
def cluster():
    with TlsCluster(1, "--state-machine", "kv") as cluster:
        cluster.start()
        yield cluster


@pytest.fixture
def thin(cluster):
    """The proxy, and a function that makes a client that goes through it."""
    with contextlib.closing(Proxies()) as proxies:
        port = free_port()
        proxies.listen(1, port, cluster.ports[1], clients=True)
        proxies.thin(LINK, KBIT)
        url = f"https://127.0.0.1:{port}"
        yield proxies, lambda kind: kind(url, timeout=TIMEOUT, discover=False, **cluster.files)


def test_the_blocking_client_writes_and_reads_a_large_value(thin):
    proxies, connect = thin
    with connect(Client) as client:
        client.status(timeout=DEADLINE)
        client.kv.put("large", VALUE)
        assert client.kv.get("large").value == VALUE
    assert proxies.carried(LINK) < 2.1 * len(VALUE), "something was sent twice"


def test_requests_of_the_asyncio_client_wait_behind_each_other(thin):
    async def main():
        async with thin[1](AsyncClient) as client:
            await client.status(timeout=DEADLINE)
            keys, part = [f"part-{n}" for n in range(7)], VALUE[:100_000]
            await asyncio.gather(*(client.kv.put(key, part) for key in keys))
            pairs = await asyncio.gather(*map(client.kv.get, keys))
            assert [pair.value for pair in pairs] == [part] * len(keys)

    asyncio.run(main())


@pytest.mark.long
def test_many_proposals_a_watch_and_a_backup(thin):
    with thin[1](Client) as client:
        client.status(timeout=DEADLINE)
        items = [VALUE[:100_000]] * 7
        errors = [done.error for done in client.propose_many(items, state_machine="log")]
        assert errors == [None] * len(items)
        revision = client.kv.put("watched", VALUE).revision
        change = next(client.kv.watch("watched", start_revision=revision, timeout=TIMEOUT))
        assert change.kv.value == VALUE
        thin[0].thin(LINK, 4 * KBIT)
        assert client.snapshot_save(len).bytes > len(VALUE)


def test_a_transfer_that_stalls_times_out(cluster, thin):
    proxies, connect = thin
    with cluster.client() as local:
        local.kv.put("stalls", VALUE * 2)

    async def main():
        async with connect(AsyncClient) as client:
            await client.status(timeout=DEADLINE)
            client.retries = False
            reading = asyncio.ensure_future(client.kv.get("stalls", timeout=0.5))
            while proxies.carried(LINK) < 50_000 and not reading.done():  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            proxies.thin(LINK, 0.001)
            await asyncio.wait_for(reading, DEADLINE)

    with pytest.raises(AdminError) as failed:
        asyncio.run(main())
    assert failed.value.code == Code.TIMEOUT


def test_a_slow_reader_of_http_gets_all_of_a_large_answer():
    """The kernel's buffer takes megabytes, and asks for more only when a third is gone."""
    size, port = 8_000_000, free_port()

    def read():
        with socket.socket() as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16_000)
            sock.connect(("127.0.0.1", port))
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            received, slow_until = 0, time.monotonic() + 4
            while data := sock.recv(8000):
                received += len(data)
                if time.monotonic() < slow_until:
                    time.sleep(0.05)
            return received

    async def main():
        server = HttpServer(lambda _: Answer(200, bytes(size)), Limits(write=1.5), new_log())
        with contextlib.closing(server):
            await server.listen(f"127.0.0.1:{port}")
            return await asyncio.to_thread(read)

    assert asyncio.run(main()) > size


@pytest.mark.long
def test_a_request_may_take_any_time_while_it_advances_and_is_given_up_when_it_does_not():
    port, size = free_port(), 20_000
    request = admin.propose_request(bytes(size), None, "log")
    request.id, request.protocol = 1, 2  # A later protocol would get receipts first.
    frame = encode_frame(request.SerializeToString())
    body = b'{"key":"YQ==","value":"%b"}' % (b"A" * size)
    head = b"POST /v3/kv/put HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % len(body)

    def send(case):
        start, rest, per_second = case
        with socket.create_connection(("127.0.0.1", port), DEADLINE) as sock:
            try:
                sock.sendall(start)
                for at in range(0, len(rest), per_second)[:60]:
                    sock.sendall(rest[at : at + per_second])
                    if select.select([sock], [], [], 1.0)[0]:
                        break
                return sock.recv(1000)
            except ConnectionError:
                return b""

    cases = [(*each, rate) for rate in (500, 10) for each in ((head, body), (b"", frame))]
    with (
        running_cluster(1, f"--client-listen=127.0.0.1:{port}", "--insecure-clients"),
        ThreadPoolExecutor(len(cases)) as pool,
    ):
        http, frames, http_trickle, frames_trickle = pool.map(send, cases)
    assert http.startswith(b"HTTP/1.1 200")
    assert admin.parse_response(frames[4:]).HasField("propose")
    assert http_trickle == b""
    assert b"the rest of a request did not arrive" in frames_trickle
