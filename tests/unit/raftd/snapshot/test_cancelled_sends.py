"""A cancelled transfer no longer counts against the limit of concurrent ones."""

import asyncio
from unittest import mock

import pytest

from raft.eraftpb import Message
from raftd.snapshot.send import SENDS_MAX, Sender


@pytest.mark.parametrize("turns", [0, 1])
def test_a_former_leader_sends_again_in_its_next_term(turns):
    async def run():
        node = mock.Mock(config=mock.Mock(election_timeout=1))
        sender, begun = Sender(node, *(mock.Mock() for _ in range(4))), []

        async def send(message):
            begun.append(message.to)
            await asyncio.Event().wait()

        sender._send = send
        for to in range(1, SENDS_MAX + 1):
            sender.send(Message(to=to, term=1))
        for _ in range(turns):
            await asyncio.sleep(0)
        sender.forget_all()
        for _ in range(5):
            await asyncio.sleep(0)
        sender.send(Message(to=99, term=3))
        await asyncio.sleep(0)
        assert 99 in begun

    asyncio.run(run())
