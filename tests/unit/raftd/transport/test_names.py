"""Peers with host names: several addresses, and resolvers that are slow."""

import _thread
import asyncio
import contextlib
import errno
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from copy import copy
from functools import partial
from unittest.mock import Mock

import pytest
import uvloop

from raftd.membership.peers import Peers
from raftd.transport import names
from raftd.transport.dial import Timeouts, dial, error_in_words
from raftd.transport.links import Outbound
from raftd.transport.listen import listen
from raftd.transport.tls import PLAINTEXT
from raftwire.errors import Code
from raftwire.frame import encode_frame
from raftwire.peer import Hello, HelloReply, RefusedByPeer
from tests.harness.processes import DEADLINE, environment
from tests.unit.raftd.transport.test_links import MINE

SHORT = Timeouts(connect=0.05, hello=0.01)
CONNECTED = "connected, but no answer to the hello"
UNRESOLVED = "host name not resolved within 0.05 s"
LISTENS, REFUSES, REFUSES_TOO, SILENT = (f"127.0.0.{k}" for k in range(1, 5))


class Hosts:
    """A resolver that gives every name the same addresses, and holds back those of slow names."""

    def __init__(self, port):
        self.port, self.addresses, self.asked = port, [LISTENS], []
        self.released = threading.Event()

    def getaddrinfo(self, host, port, *_, flags=0, **__):
        if flags & socket.AI_NUMERICHOST:
            raise socket.gaierror(socket.EAI_NONAME, "Not a number")
        self.asked.append(host)
        if host.startswith("slow") or self.asked == ["lost.test"]:
            self.released.wait(2 * DEADLINE)
        if not self.addresses:
            raise socket.gaierror(socket.EAI_NONAME, "Unknown name")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (k, port or 0)) for k in self.addresses]

    async def attempt(self, host):
        with pytest.raises(OSError, match=r"\w") as raised:
            await dial(f"{host}:{self.port}", MINE, Hello.RAFT, timeouts=SHORT)
        assert "Connect call failed" not in str(raised.value)
        return error_in_words(raised.value)

    async def ends_with(self, words, host="peer.test"):
        async with asyncio.timeout(DEADLINE):
            while await self.attempt(host) != words:
                pass


@pytest.fixture
def hosts(monkeypatch):
    with contextlib.ExitStack() as stack:
        keep = stack.enter_context
        port = keep(socket.create_server((LISTENS, 0))).getsockname()[1]
        for address in REFUSES, REFUSES_TOO:
            keep(socket.socket()).bind((address, port))
        keep(socket.create_server((SILENT, port), backlog=0))
        for _ in range(3):  # A listener with a full queue drops packets.
            filler = keep(socket.socket())
            filler.setblocking(False)
            filler.connect_ex((SILENT, port))
        made = Hosts(port)
        monkeypatch.setattr(socket, "getaddrinfo", made.getaddrinfo)
        yield made
        made.released.set()


@pytest.mark.parametrize(
    ("addresses", "words"),
    [
        ([], "unknown name"),
        ([REFUSES], "connection refused"),
        ([REFUSES, REFUSES_TOO], "connection refused"),
        ([SILENT, REFUSES], "connection refused, no connection within 0.05 s"),
        ([SILENT, REFUSES, LISTENS], CONNECTED),
    ],
)
def test_every_address_is_tried_and_each_cause_named(hosts, addresses, words):
    hosts.addresses = addresses
    asyncio.run(hosts.ends_with(words))


@pytest.mark.parametrize(("addresses", "words"), [([LISTENS], CONNECTED), ([], "unknown name")])
def test_an_answer_serves_all_attempts_that_get_no_newer_one(hosts, monkeypatch, addresses, words):
    async def attempts():
        assert await hosts.attempt("slow.test") == UNRESOLVED
        hosts.released.set()
        await hosts.ends_with(words, "slow.test")
        hosts.released.clear()
        for _ in range(2):
            assert await hosts.attempt("slow.test") != UNRESOLVED
        monkeypatch.setattr(names, "_KEPT_SECONDS", 0.05)
        hosts.addresses = [REFUSES]
        hosts.released.set()
        await hosts.ends_with("connection refused", "slow.test")
        hosts.released.clear()
        await hosts.ends_with(UNRESOLVED, "slow.test")

    hosts.addresses = addresses
    asyncio.run(attempts())


def test_a_lost_query_is_repeated(hosts):
    asyncio.run(hosts.ends_with(CONNECTED, "lost.test"))


@pytest.mark.parametrize("threads", [True, False])
@pytest.mark.parametrize(
    ("error", "kept"),
    [
        (socket.gaierror(socket.EAI_NONAME, "Unknown name"), None),
        (socket.gaierror(socket.EAI_AGAIN, "No answer"), [LISTENS]),
        (socket.gaierror(socket.EAI_NODATA, "Only the query for IPv4 has failed"), [LISTENS]),
        (socket.gaierror(12, "ARES_ETIMEOUT"), [LISTENS]),
        (OSError(errno.EMFILE, "Too many open files"), [LISTENS]),
        pytest.param(lambda *_, **__: [], [LISTENS], id="a wrapper leaves no address"),
    ],
)
def test_addresses_outlast_a_failing_name_server_but_not_their_name(
    hosts, monkeypatch, error, kept, threads
):
    async def attempts():
        await names.resolve("peer.test", DEADLINE)
        monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=copy(error)))
        with contextlib.suppress(socket.gaierror):
            return await names.resolve("peer.test", DEADLINE)

    if not threads:
        refuse = Mock(side_effect=RuntimeError("can't start new thread"))
        monkeypatch.setattr(_thread, "start_new_thread", refuse)
    assert asyncio.run(attempts()) == kept


@pytest.mark.parametrize("answer", [OSError(errno.EIO, "Failed"), TimeoutError("Failed"), []])
def test_any_failed_lookup_of_the_own_name_is_one_to_wait_for(monkeypatch, answer):
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=[answer]))
    with pytest.raises(socket.gaierror, match=r"Failed|no address"):
        asyncio.run(listen("own.test:0", lambda *_: None))


@pytest.mark.parametrize("answer", [socket.gaierror(socket.EAI_FAMILY, "Failed"), []])
def test_listening_on_an_ip_address_needs_no_resolver(monkeypatch, answer):
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=[answer]))
    assert asyncio.run(listen("127.0.0.1:0", lambda *_: None))


@pytest.mark.parametrize("moved", [False, True])
@pytest.mark.parametrize("removed", [False, True], ids=["snapshot", "probe by a removed node"])
def test_a_linked_peer_is_reached_if_its_name_is_gone_or_has_moved(hosts, moved, removed):
    first, second, writers = "127.0.0.5", "127.0.0.6", []

    async def answer(reader, writer):
        writers.append(writer)
        await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
        reply = HelloReply(
            ok=True, protocol=2, cluster_id=MINE.cluster_id, node_id=1, incarnation=1
        )
        writer.write(encode_frame(reply.SerializeToString()))

    async def reached():
        up, hosts.addresses = asyncio.Event(), [first]
        peers = Mock(mine=lambda: MINE, link_up=lambda _: up.set(), _security=PLAINTEXT)
        peers._connector = partial(Peers._connector, peers)
        peers.explain.return_value = None
        peers.outbound = Outbound(peers, Mock())
        servers = [await asyncio.start_server(answer, ip, hosts.port) for ip in (first, second)]
        try:
            peers.outbound.set_peers({1: (f"peer.test:{hosts.port}",)})
            await asyncio.wait_for(up.wait(), DEADLINE)
            hosts.addresses = [second] * moved
            if moved:
                servers[0].close()
            peers.node.cluster.outside = removed
            if not removed:
                (await Peers.dial_for_snapshot(peers, 1, Mock())).abort()
            # A member tests the name itself.
            with contextlib.nullcontext() if removed or moved else pytest.raises(socket.gaierror):
                await Peers.probe(peers, 1, f"peer.test:{hosts.port}")
            return writers[1].get_extra_info("sockname")[0]
        finally:
            for each in peers.outbound, *servers, *writers:
                each.close()

    assert asyncio.run(reached()) == (second if moved else first)


@pytest.mark.parametrize("silent", ["127.0.0.1:1", "peer.test:1"])
@pytest.mark.parametrize("removed", [False, True], ids=["snapshot", "probe by a removed node"])
def test_a_silent_address_of_a_link_does_not_delay_the_other(monkeypatch, silent, removed):
    async def connect(address, **_):
        if address == silent:
            await asyncio.Event().wait()
        if removed:
            raise RefusedByPeer(HelloReply(code=Code.REMOVED_MEMBER))
        return Mock(), HelloReply()

    monkeypatch.setattr("raftd.membership.peers.dial", connect)
    peers = Mock()
    peers._connector = partial(Peers._connector, peers)
    peers.outbound.link.return_value = link = Mock(resolved="127.0.0.1:1", dialed="peer.test:1")
    if removed:
        with pytest.raises(RefusedByPeer):
            asyncio.run(asyncio.wait_for(Peers.probe(peers, 1, link.dialed), DEADLINE))
    else:
        asyncio.run(asyncio.wait_for(Peers.dial_for_snapshot(peers, 1, Mock()), DEADLINE))


@pytest.mark.parametrize(("loop", "dialed"), [(asyncio, "fe80::1%1"), (uvloop, "peer.test")])
def test_a_link_local_address_keeps_its_zone(monkeypatch, loop, dialed):
    found = [(socket.AF_INET6, 1, 0, "", (k, 0, 0, n)) for n, k in enumerate(["::1", "fe80::1"])]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    with asyncio.Runner(loop_factory=loop.new_event_loop) as runner:
        assert runner.run(names.resolve("peer.test", DEADLINE)) == ["::1", dialed]


def test_the_own_name_needs_no_thread_of_the_program(hosts):
    async def listeners():
        with ThreadPoolExecutor() as closed:
            asyncio.get_running_loop().set_default_executor(closed)
        return len(await listen("own.test:0", lambda *_: None))

    assert asyncio.run(listeners()) == 1


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("resolver", "greenlets", "loop"),
    [("ares", True, "asyncio"), ("thread", True, "uvloop"), ("thread", False, "asyncio")],
)
def test_names_resolve_under_gevent_and_leave_nothing_open(resolver, greenlets, loop):
    program = f"""
from gevent import monkey
monkey.patch_all(thread={greenlets})
import asyncio, os, {loop}
from raftd.transport.dial import Timeouts, _connect

class Protocol(asyncio.Protocol):
    pass

async def main():
    server = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.2", 0)
    # Not a valid literal, so it is looked up, and yet no name server is asked.
    address = f"127.0.0.02:{{server.sockets[0].getsockname()[1]}}"
    before = len(os.listdir("/dev/fd"))
    for _ in range(20):
        await _connect(address, Protocol, None, 0, Timeouts(connect={DEADLINE}))
    assert len(os.listdir("/dev/fd")) < before + 20

with asyncio.Runner(loop_factory={loop}.new_event_loop) as runner:
    runner.run(main())
"""
    variables = {**environment(), "GEVENT_RESOLVER": resolver}
    subprocess.run([sys.executable, "-c", program], env=variables, check=True, timeout=DEADLINE)


def test_names_without_an_answer_hold_up_no_other(hosts):
    async def attempts():
        await asyncio.gather(*(hosts.attempt(f"slow{k}.test") for k in range(32)))
        await hosts.ends_with(CONNECTED)

    asyncio.run(attempts())


def test_a_name_is_resolved_where_no_thread_can_start(hosts, monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(_thread, "start_new_thread", refuse)
    asyncio.run(hosts.ends_with(CONNECTED))
