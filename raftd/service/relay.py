"""Passes the requests of clients on to other members, with the rights of those clients."""

import asyncio
from abc import ABC, abstractmethod

from raftd.consensus.pending import (
    HOLD_ELECTIONS,
    Query,
)
from raftd.member import Member
from raftd.service.access import Right, User, relay_of, rule_of
from raftd.service.answers import Answers
from raftd.service.budget import Account
from raftd.service.handler import Caller, seconds_of
from raftwire.admin import Request, Response, error_from_message, parse_response
from raftwire.errors import AdminError, Code


class Relaying(ABC):
    """The part of `Service` that asks the leader, or another member."""

    def __init__(self, member: Member, answers: Answers) -> None:
        self.member, self.answers = member, answers
        self._node, self._view = member.consensus, member.consensus.cluster

    @abstractmethod
    def _take(self, caller: Caller, request: Request, body: str | None) -> None:
        """Serve on this node a request of the kind ``body`` that has passed the gate."""

    def not_leader(self) -> AdminError:
        """Return the refusal of a request that only the leader serves."""
        leader_id = self._view.last_leader
        return AdminError(
            Code.NOT_LEADER,
            f"node {self._view.id} does not lead; the leader is "
            f"{f'node {leader_id}' if leader_id else 'not known'}",
            details={"leader": leader_id},
        )

    async def relay(self, caller: Caller, request: Request, leader_id: int = 0) -> Response:
        """Have the leader serve ``request``, unless it has been relayed already."""
        if request.no_forward:
            raise self.not_leader()
        node, seconds = self._node, seconds_of(request)
        started = node.loop.time()
        if not leader_id:
            patience = min(seconds, HOLD_ELECTIONS * node.election_timeout)
            leader_id = await node.until(lambda: node.cluster.leader, started + patience)
        if not leader_id:
            raise node.cluster.no_leader_error()
        left = max(0.05, seconds - (node.loop.time() - started))
        if leader_id != node.id:
            response = await self.forward(caller, leader_id, request, left)
            if response.leader != leader_id:
                # It has stepped down. The timer misses that while its snapshot still arrives.
                node.give_up_on_silent_leader()
            return response
        # This node has become the leader meanwhile.
        local = InProcessCaller(self.answers, caller.user, Account(limited=False))
        self._take(local, _for_leader(request, left), request.WhichOneof("body"))
        return await local.answer()

    def forward(
        self, caller: Caller, leader_id: int, request: Request, seconds: float
    ) -> "asyncio.Future[Response]":
        """Have the leader serve a request itself; AdminError if it cannot be sent."""
        return self._send(caller, leader_id, _for_leader(request, seconds), seconds)

    async def ask(self, caller: Caller, peer_id: int, request: Request, seconds: float) -> Response:
        """Have another member serve ``request`` with the rights of this node's client."""
        return await self._send(caller, peer_id, request, seconds)

    def _send(
        self, caller: Caller, peer_id: int, request: Request, seconds: float
    ) -> "asyncio.Future[Response]":
        rule = rule_of(request)
        reads = rule is not None and rule.right is Right.READ
        relay = relay_of(caller.user, request)
        return self.member.relays.send(peer_id, relay, seconds, reads=reads)


def _for_leader(request: Request, seconds: float) -> Request:
    """Return a copy of a request that is not relayed again, and is answered within ``seconds``."""
    copy = Request()
    copy.CopyFrom(request)
    copy.id, copy.no_forward, copy.deadline_ms = 1, True, int(seconds * 900)
    return copy


class InProcessCaller(Caller):
    """Asks this node on behalf of a user, and awaits the answers."""

    def __init__(self, answers: Answers, user: User, account: Account) -> None:
        super().__init__(answers, user, account)
        self._answers: asyncio.Queue[bytes] = asyncio.Queue()

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        """Keep an answer until it is awaited."""
        self._answers.put_nowait(encoded)

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        """Let the request read the state itself, in its turn."""
        self._answers.put_nowait(b"")

    async def drain(self) -> None:
        """Return when the client has taken all answers."""
        await self._answers.join()

    async def answer(self) -> Response:
        response = parse_response(await self._answers.get())
        self._answers.task_done()
        if response.HasField("error"):
            raise error_from_message(response.error)
        return response
