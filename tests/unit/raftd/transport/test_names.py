"""Peers with host names: several addresses, and resolvers that are slow."""

import asyncio
import contextlib
import socket
import threading

import pytest

from raftd.transport.dial import Timeouts, dial, error_in_words
from raftwire.peer import Hello
from tests.harness.processes import DEADLINE, until
from tests.unit.raftd.transport.test_links import MINE

SHORT = Timeouts(connect=0.05, hello=0.01)
CONNECTED = "connected, but no answer to the hello"
LISTENS, REFUSES, REFUSES_TOO, SILENT = (f"127.0.0.{k}" for k in range(1, 5))


class Hosts:
    """A resolver that gives every name the same addresses, and holds back those of slow names."""

    def __init__(self, port):
        self.port, self.addresses, self.asked = port, [LISTENS], []
        self.released = threading.Event()

    def getaddrinfo(self, host, port, *_, **__):
        self.asked.append(threading.current_thread())
        if host.startswith("slow"):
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


def test_a_late_answer_serves_the_next_attempt_only(hosts):
    async def attempts():
        for _ in range(2):
            assert await hosts.attempt("slow.test") == "host name not resolved within 0.05 s"
        hosts.released.set()
        await until(lambda: hosts.asked and not hosts.asked[0].is_alive())
        await hosts.attempt("slow.test")
        assert len(hosts.asked) == 1
        hosts.addresses = [REFUSES]
        assert await hosts.attempt("slow.test") != CONNECTED

    asyncio.run(attempts())


def test_names_without_an_answer_hold_up_no_other(hosts):
    async def attempts():
        await asyncio.gather(*(hosts.attempt(f"slow{k}.test") for k in range(32)))
        await hosts.ends_with(CONNECTED)

    asyncio.run(attempts())


def test_a_name_is_resolved_where_no_thread_can_start(hosts, monkeypatch):
    def refuse(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    asyncio.run(hosts.ends_with(CONNECTED))
