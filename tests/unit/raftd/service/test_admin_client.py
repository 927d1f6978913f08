"""Limits of one admin connection: unanswered requests, and unread answers."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any, cast

import pytest
import uvloop

from raftd.service import budget
from raftd.service.budget import READER_BURST, Account, Rounds
from raftd.service.unix_socket import AdminConnection, AdminServer
from raftwire.admin import Request
from raftwire.frame import encode_frame
from raftwire.limits import ADMIN_PIPELINE_MAX, ADMIN_QUEUED_BYTES_MAX, KIB, MIB

SECONDS = 30
SIZE = 1024
ANSWER = bytes(64 * KIB)


class Node:
    """A node's end of one connection; ``serve`` takes the requests."""

    def __init__(self, serve: Callable[[AdminConnection, int], None]) -> None:
        self.mine, self._theirs = socket.socketpair()
        self.mine.setblocking(False)
        loop = asyncio.get_running_loop()
        service = SimpleNamespace(
            serve=lambda caller, request: serve(caller, request.id),
            rounds=Rounds(loop),
            answers=None,
        )
        server = SimpleNamespace(
            service=service,
            frame_bytes_max=MIB,
            local_user=lambda credentials: (None, None),
            admit=lambda connection, user, account: None,
            forget=lambda connection: None,
            flush_soon=lambda connection: loop.call_soon(connection.flush),
        )
        self.connection = AdminConnection(cast("AdminServer", server))

    async def connect(self) -> asyncio.Transport:
        """Begin to listen to the client."""
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_connection(lambda: self.connection, sock=self._theirs)
        return transport

    def send(self, data: bytes) -> bytes:
        """Send as much as there is room for; return the rest."""
        with contextlib.suppress(BlockingIOError):
            return data[self.mine.send(data) :]
        return data


def requests(count: int) -> bytes:
    """Return this many requests of about ``SIZE`` bytes."""
    request = Request(id=7)
    request.propose.data = bytes(SIZE)
    return encode_frame(request.SerializeToString()) * count


def run(test: Coroutine[Any, Any, None]) -> None:
    """Run it on the event loop that nodes have."""
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(asyncio.wait_for(test, SECONDS))


def test_requests_that_wait_for_their_share_of_the_time_are_not_all_served_in_one_round() -> None:
    turn, served = 0, set()

    async def work() -> None:
        served.add(turn)
        time.sleep(0.01)  # noqa: ASYNC251  (it works)

    async def waits() -> None:
        nonlocal turn
        rounds, account = Rounds(asyncio.get_running_loop()), Account(limited=True)
        account.charge(READER_BURST + 0.01)
        requests = [asyncio.ensure_future(rounds.run(work(), account)) for _ in range(5)]
        while not all(request.done() for request in requests):
            turn += 1
            await asyncio.sleep(0)
        assert len(served) == 5

    run(waits())


def test_a_short_request_does_not_wait_for_the_end_of_long_ones(monkeypatch) -> None:
    ended: list[int] = []
    now = [0.0]
    monkeypatch.setattr(budget, "clock", lambda: now[0])

    async def work(steps: int) -> None:
        for _ in range(steps):
            now[0] += 0.004
            await asyncio.sleep(0)
        ended.append(steps)

    async def waits() -> None:
        rounds, account = Rounds(asyncio.get_running_loop()), Account(limited=False)
        await asyncio.gather(*(rounds.run(work(steps), account) for steps in [15] * 9 + [2]))
        assert ended[0] == 2

    run(waits())


@pytest.mark.parametrize("requests_in_round", [1, 5, 1000])
def test_no_requests_are_served_while_a_client_does_not_read_the_answers(
    monkeypatch, requests_in_round
) -> None:
    served: list[int] = []
    # The end of a round flushes the answers, so it decides how full the buffers get.
    seconds = budget.ROUND_SECONDS / requests_in_round
    monkeypatch.setattr(budget, "clock", lambda: len(served) * seconds)

    async def flood() -> None:
        def serve(caller: AdminConnection, request_id: int) -> None:
            served.append(request_id)
            caller.send_encoded(request_id, ANSWER)

        node = Node(serve)
        transport = await node.connect()
        rest = requests(1000)
        for _ in range(3000):
            rest = node.send(rest) if rest else rest
            await asyncio.sleep(0)
        # Without the bytes in the kernel's buffer.
        assert transport.get_write_buffer_size() <= ADMIN_QUEUED_BYTES_MAX + 2 * len(ANSWER)
        assert transport.get_write_buffer_size() > ADMIN_QUEUED_BYTES_MAX // 2
        assert len(served) <= 100
        while len(served) < 1000:
            rest = node.send(rest) if rest else rest
            with contextlib.suppress(BlockingIOError):
                node.mine.recv(MIB)
            await asyncio.sleep(0)
        transport.abort()
        node.mine.close()

    run(flood())


def test_no_more_requests_are_served_while_many_are_unanswered() -> None:
    taken: list[int] = []

    async def flood() -> None:
        node = Node(lambda caller, request_id: taken.append(request_id))
        transport = await node.connect()
        rest = requests(2 * ADMIN_PIPELINE_MAX)
        for _ in range(5000):
            rest = node.send(rest) if rest else rest
            await asyncio.sleep(0)
        assert len(taken) == ADMIN_PIPELINE_MAX
        assert rest
        for request_id in taken[:100]:
            node.connection.send_encoded(request_id, b"")
        while len(taken) < ADMIN_PIPELINE_MAX + 100:  # noqa: ASYNC110  (as in the rest)
            await asyncio.sleep(0)
        transport.abort()
        node.mine.close()

    run(flood())


def test_cancelling_one_stream_of_a_slow_client_does_not_end_its_others() -> None:
    async def streams() -> None:
        node = Node(lambda caller, request_id: None)
        transport = await node.connect()
        node.connection.pause_writing()
        cancelled, other = (asyncio.ensure_future(node.connection.drain()) for _ in range(2))
        await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        node.connection.resume_writing()
        await asyncio.wait([other])
        assert not other.cancelled()
        transport.abort()
        node.mine.close()

    run(streams())


def test_the_cost_of_waiting_for_a_turn_does_not_grow_with_the_tasks(monkeypatch) -> None:
    tasks, now, order = 3000, [0.0], []
    monkeypatch.setattr(budget, "clock", lambda: now[0])

    class Counted(Account):
        checks = 0

        def pause(self) -> float:
            self.checks += 1
            return 0.0

    async def work(number: int) -> None:
        order.append(number)
        now[0] += budget.ROUND_SECONDS / 50

    async def waits() -> None:
        rounds, account = Rounds(asyncio.get_running_loop()), Counted(limited=False)
        await asyncio.gather(*(rounds.run(work(number), account) for number in range(tasks)))
        assert order == list(range(tasks))
        assert account.checks < 5 * tasks

    run(waits())
