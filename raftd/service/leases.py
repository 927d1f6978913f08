"""Renews leases, or reports their remaining time. Only the leader knows it, so others relay."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Protocol

from raftd.consensus.pending import CallbackClient
from raftd.member import Member
from raftd.service.budget import Rounds
from raftd.service.gate import Gate
from raftd.service.handler import Caller, seconds_of
from raftwire.admin import Request, Response
from raftwire.errors import AdminError


class LeaseService(Protocol):
    """The part of `raftd.service.service.Service` that a `LeaseRequest` uses."""

    member: Member
    gate: Gate
    rounds: Rounds

    def not_leader(self) -> AdminError:
        """Return the refusal of a request that only the leader serves."""

    def internal_error(self, error: Exception) -> AdminError:
        """Report an unexpected error, and return the error for the client."""

    def forward(
        self, caller: Caller, leader_id: int, request: Request, seconds: float
    ) -> "asyncio.Future[Response]":
        """Ask the leader to serve a request."""


class LeaseRequest:
    """One request of the kind ``leases``, served by callbacks.

    Attributes:
        done: Completed with the answer; cancel it to end the request without one.
    """

    def __init__(self, service: LeaseService, caller: Caller, request: Request) -> None:
        self._service, self._caller, self._request = service, caller, request
        self.done: asyncio.Future[None] = service.member.loop.create_future()

    def start(self, leader_id: int) -> None:
        """Serve the request here if this node is ``leader_id``, else relay it there."""
        node, seconds = self._service.member.consensus, seconds_of(self._request)
        if leader_id == node.id:
            # The read confirms that this node still leads, and has applied all acknowledged writes.
            client = CallbackClient(partial(self._in_turn, self._confirmed, node.leading_term))
            if (refused := node.read(client, 0, None, seconds)) is not None:
                self._answer(refused)
            return
        try:
            relayed = self._service.forward(self._caller, leader_id, self._request, seconds)
        except AdminError as error:
            self._answer(error)
        else:
            relayed.add_done_callback(self._relayed)
            self.done.add_done_callback(lambda _: relayed.cancel())

    def _relayed(self, relayed: "asyncio.Future[Response]") -> None:
        if relayed.cancelled():
            return
        try:
            self._answer(relayed.result())
        except AdminError as error:
            self._answer(error)

    def _in_turn(self, step: Callable[..., None], *arguments: object) -> None:
        """Run a step in the caller's next turn, which is never inside a turn of the Raft loop."""
        self._service.rounds.later(partial(self._run, partial(step, *arguments)))

    def _run(self, step: Callable[[], None]) -> None:
        if self.done.done():
            return
        rounds, account = self._service.rounds, self._caller.account
        if pause := account.pause():
            rounds.later(partial(self._run, step), pause)
            return
        try:
            rounds.measured(step, account)
        except AdminError as error:
            self._answer(error)
        except Exception as error:
            self._answer(self._service.internal_error(error))

    def _confirmed(self, term: int, read: int | AdminError) -> None:
        member, wanted = self._service.member, self._request.leases
        if isinstance(read, AdminError):
            self._answer(read)
            return
        if member.consensus.cluster.outvoted_at:  # It leads until it has handed over.
            raise member.consensus.cluster.outvoted_error()
        if member.consensus.leading_term != term:
            raise self._service.not_leader()
        own = self._service.gate.own_leases(self._caller.user, wanted.ids[:])
        if wanted.renew:
            member.leases.renew(own, seconds_of(self._request), self._report)
        else:
            self._report(member.leases.left(own))

    def _report(self, times: dict[int, float] | AdminError) -> None:
        if isinstance(times, AdminError):
            self._answer(times)
            return
        response = Response()
        response.leases.SetInParent()
        add = response.leases.leases.add
        for lease in dict.fromkeys(self._request.leases.ids[:]):
            add(id=lease, left_ms=round(times.get(lease, 0.0) * 1000))
        self._answer(response)

    def _answer(self, answer: Response | AdminError) -> None:
        if self.done.done():
            return
        self.done.set_result(None)
        if isinstance(answer, AdminError):
            self._caller.request_failed(self._request.id, answer)
        else:
            answer.id = self._request.id
            self._caller.send(answer)
