"""The HTTP server alone: the choice of a protocol, old and odd clients, slow uploads."""

import asyncio
import contextlib

import pytest

from raftctl.ports import free_port
from raftd.telemetry.logger import new_log
from raftd.web.server import HTTP2, RAFTWIRE, Answer, HttpServer, Limits, Pending


class Echo(asyncio.Protocol):
    def __init__(self, name):
        self.name = name

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.transport.write(self.name + data)
        self.transport.close()


class Later(Pending):
    waits = True

    def __init__(self):
        self.cancelled = asyncio.Event()

    def cancel(self):
        self.cancelled.set()


def echo(request):
    async def chunks():
        yield b"one "
        yield b"two"

    return Answer(200, chunks() if request.path == "/stream" else b"<%s>" % request.body)


@contextlib.asynccontextmanager
async def connected(handle=echo, **limits):
    server = HttpServer(handle, Limits(body_bytes=1 << 20, **limits), new_log())
    server.protocols[RAFTWIRE] = lambda connection: Echo(b"frames:")
    server.protocols[HTTP2] = lambda connection: Echo(b"h2:")
    port = free_port()
    await server.listen(f"127.0.0.1:{port}")
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        async with asyncio.timeout(60):
            yield reader, writer
    finally:
        writer.close()
        server.close()


def exchange(*parts, pause=0.01, **limits):
    """Send the parts one by one; return all that the server sends until it closes."""

    async def run():
        async with connected(**limits) as (reader, writer):
            for part in parts:
                writer.write(part)
                await asyncio.sleep(pause)
            with contextlib.suppress(ConnectionError):
                return await reader.read()
            return b""

    return asyncio.run(run())


def test_the_first_bytes_choose_the_protocol():
    assert exchange(b"\0\0\0\1x") == b"frames:\0\0\0\1x"
    assert exchange(b"P", b"RI * HTTP/2.0\r\n") == b"h2:PRI * HTTP/2.0\r\n"
    assert exchange(b"P", b"OST / HTTP/1.0\r\nContent-Length: 1\r\n\r\nx").endswith(b"<x>")


@pytest.mark.parametrize("name", [b"Upgrade", b"upgrade", b"UPGRADE"])
@pytest.mark.parametrize(
    "body",
    [b"content-length: 2\r\n\r\nhi", b"Transfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n"],
)
def test_an_offer_to_upgrade_is_ignored_in_any_case_and_keeps_its_body(name, body):
    request = b"POST / HTTP/1.1\r\nConnection: Upgrade\r\n%s: h2c\r\n%s" % (name, body)
    last = b"POST / HTTP/1.1\r\nConnection: close\r\nContent-Length: 1\r\n\r\n!"
    for cut in (43, len(request) - 2, len(request)):
        answers = exchange(request[:cut], request[cut:] + last)
        assert answers.count(b"200 OK") == 2
        assert b"<hi>" in answers
        assert answers.endswith(b"<!>")


def test_a_client_of_http_1_0_gets_no_chunks_and_is_told_of_keep_alive():
    kept = b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n"
    first, second = exchange(kept, kept.replace(b"/ ", b"/stream ")).split(b"<>")
    assert b"Connection: keep-alive" in first
    assert b"chunked" not in second
    assert second.endswith(b"Connection: close\r\n\r\none two")


def test_a_steady_upload_may_take_longer_than_a_request_and_a_trickle_may_not():
    head = b"POST / HTTP/1.1\r\nConnection: close\r\nContent-Length: %d\r\n\r\n"
    steady = exchange(head % 300_000, *[bytes(10_000)] * 30, pause=0.1, request=2.0)
    assert steady.startswith(b"HTTP/1.1 200")
    assert exchange(head % 30, *[b"x"] * 30, pause=0.02, stall=0.2) == b""
    assert exchange(*(bytes([each]) for each in head % 0), pause=0.02, request=0.2) == b""


def test_a_client_that_closes_its_side_after_the_request_gets_its_answer():
    async def run():
        sent = asyncio.Event()

        async def handle(request):
            await sent.wait()
            await asyncio.sleep(0.05)
            return echo(request)

        async with connected(handle) as (reader, writer):
            writer.write(b"POST / HTTP/1.1\r\nContent-Length: 1\r\n\r\nx")
            writer.write_eof()
            sent.set()
            assert (await reader.read()).endswith(b"<x>")

    asyncio.run(run())


def test_an_answer_without_a_task_keeps_its_place_and_ends_with_its_client():
    async def run():
        asked = asyncio.Queue()

        def handle(request):
            if request.path != "/later":
                return echo(request)
            asked.put_nowait(pending := Later())
            return pending

        async with connected(handle) as (reader, writer):
            later = b"GET /later HTTP/1.1\r\n\r\n"
            writer.write(later + b"GET / HTTP/1.1\r\n\r\n" + later)
            (await asked.get()).reply(Answer(200, b"first"))
            assert b"first" in await reader.readuntil(b"<>")
            writer.close()
            await (await asked.get()).cancelled.wait()

    asyncio.run(run())
