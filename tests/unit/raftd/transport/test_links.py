"""Connections to peers: timeouts and retries."""

from __future__ import annotations

import asyncio
import functools
import itertools
import random
import socket
from unittest.mock import MagicMock

import pytest

from raft.eraftpb import ConfState
from raftd.membership.addresses import AddressBook
from raftd.membership.diagnosis import Diagnosis
from raftd.transport.dial import ONCE, Dialer, Timeouts, dial
from raftd.transport.links import Link, Outbound
from raftwire.frame import encode_frame
from raftwire.peer import Expectations, Hello, HelloReply

MINE = Expectations(node_id=2, cluster_id=bytes(range(16)), incarnation=2)


def _same(dialer: Dialer) -> Dialer:
    return dialer


@pytest.mark.parametrize("election_timeout", [0.2, 0.5, 1.0, 3.0, 30.0])
def test_no_timeout_is_longer_than_an_election(election_timeout: float) -> None:
    timeouts = Timeouts.between_members(election_timeout)
    pauses = list(itertools.islice(timeouts.pauses(random.Random(1)), 100))
    assert max(pauses) <= max(election_timeout, 0.15)
    # Pauses are random, and the first is short.
    assert len(set(pauses)) == len(pauses)
    assert pauses[0] < 0.08
    assert timeouts.connect <= max(0.5, election_timeout)
    assert timeouts.unanswered <= max(0.5, election_timeout)
    assert timeouts.hello <= max(1.0, 2 * election_timeout)
    # Shorter than for a single attempt, but long enough for a busy peer.
    assert 0.5 <= timeouts.connect <= ONCE.connect
    assert 0.5 <= timeouts.unanswered <= ONCE.unanswered
    assert 1.0 <= timeouts.hello <= ONCE.hello
    assert max(pauses) <= 1.5 * ONCE.pause_max


def test_unacknowledged_bytes_close_the_connection_in_time() -> None:
    async def options() -> tuple[int, int]:
        server = await asyncio.start_server(lambda *_: None, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        found = []
        for timeouts in (ONCE, Timeouts.between_members(0.7)):
            dialer = Dialer(MINE, Hello.RAFT, 1, timeouts=timeouts)
            transport, _ = await asyncio.get_running_loop().create_connection(
                functools.partial(_same, dialer), "127.0.0.1", port
            )
            sock = transport.get_extra_info("socket")
            found.append(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT))
            transport.abort()
        server.close()
        return found[0], found[1]

    assert asyncio.run(options()) == (10_000, 700)


def test_a_peer_that_does_not_answer_the_hello_is_disconnected() -> None:
    async def wait() -> float:
        loop = asyncio.get_running_loop()
        held = []
        server = await asyncio.start_server(
            lambda reader, writer: held.append((reader, writer)), "127.0.0.1", 0
        )
        port = server.sockets[0].getsockname()[1]
        started = loop.time()
        with pytest.raises(TimeoutError, match="no answer to the hello"):
            await dial(
                f"127.0.0.1:{port}", MINE, Hello.RAFT, 1, timeouts=Timeouts.between_members(0.3)
            )
        server.close()
        return loop.time() - started

    assert 0.9 < asyncio.run(wait()) < ONCE.hello


def test_a_member_is_also_sought_where_it_has_connected_from() -> None:
    book = AddressBook(1, "a:1", {2: "b:2"})
    for host, seen in (("10.0.0.2", "10.0.0.2:2"), ("fd00::5", "[fd00::5]:2")):
        assert book.hint(2, "b:2", host)
        assert not book.hint(2, "b:2", host)
        assert book.links(ConfState(voters=[1, 2]), 0.0) == {2: ("b:2", seen)}


def test_an_invalid_address_can_be_corrected() -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
        reply = HelloReply(
            ok=True, protocol=2, cluster_id=MINE.cluster_id, node_id=1, incarnation=1
        )
        writer.write(encode_frame(reply.SerializeToString()))

    async def correct() -> None:
        up = asyncio.Event()
        owner = MagicMock()
        owner.mine.return_value = MINE
        owner.link_up = lambda peer_id: up.set()
        outbound = Outbound(owner, MagicMock())
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        try:
            outbound.set_peers({1: ("127.0.0..1:7001",)})
            link = outbound.link(1)
            assert link is not None
            async with asyncio.timeout(10):
                while link.state.error == "not connected yet":  # noqa: ASYNC110  (no event tells)
                    await asyncio.sleep(0.01)
                outbound.set_peers({1: (f"127.0.0.1:{server.sockets[0].getsockname()[1]}",)})
                await up.wait()
        finally:
            outbound.close()
            server.close()

    asyncio.run(correct())


def test_the_silence_of_a_peer_is_reported_from_its_beginning() -> None:
    async def reasons() -> list[str]:
        peers = MagicMock()
        diagnosis = Diagnosis(peers.outbound, peers.refusals, peers.contacts, ())
        diagnosis.node, diagnosis.explain = peers, lambda *_, **__: None
        link = peers.outbound.link.return_value = Link(MagicMock(), 1, ())
        link.close()  # It does not dial.
        link._loop = peers.loop
        link.state.reachable = True
        found = []
        for second in range(100, 106):  # The last frame arrived at second 100.
            peers.loop.time.return_value = second
            link.check_silence(100.0)
            if not link.state.reachable:
                found.append(diagnosis.why_unreachable(1))
        return found

    assert asyncio.run(reasons()) == [f"connected, but silent for {n} s" for n in (3, 4, 5)]
