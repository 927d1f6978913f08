"""Serves the requests of clients, from every front end and from other members.

Proposals, queries and lease renewals need no task. Every other request runs as a task that ends
with its client; see `Service.handlers`.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import partial
from typing import Any, Final, TypeGuard

from google.protobuf.message import DecodeError, Message

from raft import Error, InvariantViolation
from raftd.consensus.pending import (
    HOLD_ELECTIONS,
    CallbackClient,
    Client,
    FutureClient,
    no_such_machine,
    over_limit,
)
from raftd.member import Member
from raftd.membership.change import error_of
from raftd.service.access import AccessLog, Right, User, relay_of, rule_of, user_of
from raftd.service.answers import Answers, NamedQuery
from raftd.service.authorize import Access
from raftd.service.budget import Account, Rounds
from raftd.service.handler import Caller, Handler, seconds_of, seconds_within
from raftd.service.leases import LeaseRequest
from raftd.state_machine.applier import Applied, ApplyError, ApplyOutcome, EntryKind
from raftd.state_machine.interface import MachineError
from raftd.storage.kvstore import StoreClosed, StoreError
from raftd.telemetry.logger import Log
from raftwire import limits
from raftwire.admin import Request, Response, error_from_message, parse_response
from raftwire.errors import AdminError, Code, Outcome
from raftwire.peer import ControlCommand, PeerFrame, Relay
from raftwire.proto import admin_pb2 as pb
from raftwire.proto.kv_pb2 import KvCommand
from raftwire.proto.peer_pb2 import RelayReply

_FATAL: Final = (StoreError, InvariantViolation, MachineError, ApplyError)
_SUBMITTED: Final = Outcome.SUBMITTED.number
_WAIT_NONE: Final = pb.ProposeRequest.WAIT_NONE
_STALE: Final = pb.QueryRequest.STALE


def is_fatal(error: object) -> TypeGuard[Exception]:
    """Return whether the node must stop after this error, wherever it was raised."""
    return isinstance(error, _FATAL) and not isinstance(error, StoreClosed)


class Service:
    """Serves requests; `handlers` has the handlers of those that run as tasks, by their kind."""

    def __init__(self, member: Member, log: Log) -> None:
        self.member = member
        self.record = AccessLog(log, member.loop.time)
        self.access = Access(member, self.record)
        self.answers = Answers(member, log)
        self.rounds = Rounds(member.loop)
        self.handlers: dict[str, Handler] = {
            "read_index": self._read_index,
            # These two only if they must wait for a leader; see `_propose` and `_leases`.
            "propose": self.relay,
            "leases": self.relay,
        }
        self._node, self._view = member.consensus, member.consensus.cluster
        self._tasks: set[asyncio.Future[None]] = set()
        self._machines = ("", member.identity.state_machine)

    def close(self) -> None:
        """Cancel all requests that can be cancelled."""
        for task in list(self._tasks):
            task.cancel()

    # --- taking requests ----------------------------------------------------------------------

    def serve(self, caller: Caller, request: Request) -> None:
        """Take a request; ``caller`` is answered, now or later."""
        body = request.WhichOneof("body") or ""
        if body not in caller.allowed and (
            refused := self.access.check(caller.user, request, relayed=caller.via != 0)
        ):
            self.record.refused(caller.user, body, caller.via)
        elif (name := request.state_machine) not in self._machines and not self._hosts(name):
            refused = self._serve_at_version_2(caller, request, name)
        elif body == "propose":
            refused = self._propose(caller, request)
        elif body == "query":
            refused = self._query(caller, request)
        elif body == "leases":
            refused = self._leases(caller, request)
        elif body == "cancel":
            refused = None
            self._cancel(caller, request)
        else:
            refused = self._start(caller, request, self._run)
        if refused is not None:
            caller.request_failed(request.id, refused)

    def propose_command(self, caller: Caller, command: KvCommand, deadline_ms: int) -> None:
        """Take a command for ``kv`` that a front end has built; as `serve` for its request.

        Wrapping it in a request, only to check and unwrap that again, is usually not needed.
        """
        data, user = command.SerializeToString(), caller.user
        if not (
            user.name
            and self.access.allows_unchanged(user, command)
            and ("kv" in self._machines or self._hosts("kv"))
        ):
            request = Request(state_machine="kv", deadline_ms=deadline_ms)
            request.propose.data = data
            self.serve(caller, request)
        elif refused := self._node.propose(caller, 0, data, "", seconds_within(deadline_ms), "kv"):
            self._node.counters.proposals_refused += 1
            caller.request_failed(0, refused)

    def _hosts(self, name: str) -> bool:
        """Return whether a named state machine can be used now."""
        return name in self.member.applier.hosted and self.member.versions.current >= 2

    def _serve_at_version_2(self, caller: Caller, request: Request, name: str) -> AdminError | None:
        """Serve a request for a named state machine as soon as the cluster version is raised."""
        if name not in self.member.applier.hosted:
            return no_such_machine(name)

        async def serve_later(caller: Caller, request: Request) -> None:
            try:
                await self.member.versions.require(2, f"the state machine {name!r}")
            except AdminError as error:
                caller.request_failed(request.id, error)
                return
            del caller.tasks[request.id]
            self.serve(caller, request)

        return self._start(caller, request, serve_later)

    # --- requests that can be cancelled ---------------------------------------------------------

    def _start(
        self,
        caller: Caller,
        request: Request,
        run: Callable[[Caller, Request], Coroutine[Any, Any, None]],
    ) -> AdminError | None:
        """Serve a request by a task of its own; or return the refusal."""
        if (refused := _over_limits(caller, request)) is None:
            self._track(caller, request.id, self.member.loop.create_task(run(caller, request)))
        return refused

    def _track(self, caller: Caller, request_id: int, task: "asyncio.Future[None]") -> None:
        """Count a request against its caller's limits until ``task`` is done."""
        self._tasks.add(task)
        caller.tasks[request_id] = task
        caller.account.running += 1
        task.add_done_callback(partial(self._ended, caller, request_id))

    def _ended(self, caller: Caller, request_id: int, task: "asyncio.Future[None]") -> None:
        self._tasks.discard(task)
        if caller.tasks.get(request_id) is task:
            del caller.tasks[request_id]
        caller.account.running -= 1
        if task.cancelled():
            caller.request_cancelled()

    def _cancel(self, caller: Caller, request: Request) -> None:
        task = caller.tasks.get(request.cancel.id)
        if task is not None:
            task.cancel()
        caller.send(Response(id=request.id, cancel=pb.CancelReply(found=task is not None)))

    async def _run(self, caller: Caller, request: Request) -> None:
        """Answer a request, whatever happens; a failure affects no other request."""
        body = request.WhichOneof("body") or ""
        code = "ok"
        try:
            await self.rounds.run(self._answer(caller, request, body), caller.account)
        except ConnectionError:
            return
        except (AdminError, Error) as error:
            refused = error if isinstance(error, AdminError) else error_of(error)
            code = str(refused.code)
            caller.request_failed(request.id, refused)
        except Exception as error:
            code = str(Code.INTERNAL)
            caller.request_failed(request.id, self.internal_error(error))
        rule = rule_of(request)
        if rule is not None and rule.recorded:
            self.record.done(caller.user, body, code, caller.via)

    def internal_error(self, error: Exception) -> AdminError:
        """`contain` an unexpected error, and return the error for the client."""
        self.contain(error)
        return AdminError(Code.INTERNAL, f"the request failed: {type(error).__name__}: {error}")

    def contain(self, error: Exception) -> None:
        """Report an unexpected error of one request, which ends no other.

        The node stops if the error means that its data is damaged.
        """
        context = {"message": "a request of a client failed", "exception": error}
        self.member.loop.call_exception_handler(context)
        # Not left to that handler: an embedded node shares it with its program.
        if is_fatal(error):
            self.member.consensus.fail(error)

    async def _answer(self, caller: Caller, request: Request, body: str) -> None:
        if body not in self.handlers:
            raise AdminError(Code.UNSUPPORTED, f"this raftd does not offer {body}")
        served = self.handlers[body](caller, request)
        if isinstance(served, Coroutine):
            caller.send(_answer_with(request.id, body, await served))
        elif body == "watch" or request.log_read.follow or request.events.follow:
            await _send_endlessly(caller, request.id, body, served)
        else:
            await _send_all(caller, request.id, body, served)

    # --- proposals and reads ------------------------------------------------------------------

    def _propose(self, caller: Caller, request: Request) -> AdminError | None:
        propose = request.propose
        key, data, expect_index = propose.key, propose.data, propose.expect_index
        if key and len(key.encode()) > limits.KEY_BYTES_MAX:
            return AdminError(Code.TOO_LARGE, f"a key has at most {limits.KEY_BYTES_MAX} bytes")
        if expect_index or request.no_forward:  # Only the leader may take it.
            if not self._node.is_leader:
                relays = not request.no_forward
                return self._start(caller, request, self._run) if relays else self.not_leader()
            if expect_index and (first := self._repeated(request)) is not None:
                caller.proposal_applied(request.id, first)
                return None
            if expect_index and propose.noop:
                text = "a proposal for measuring has no expect_index"
                return AdminError(Code.INVALID_REQUEST, text)
        client: Client = CallbackClient() if propose.wait == _WAIT_NONE else caller
        if propose.noop:
            refused = self._propose_noop(client, request)
        else:
            name, seconds = request.state_machine, seconds_within(request.deadline_ms)
            refused = self._node.propose(client, request.id, data, key, seconds, name, expect_index)
            # The client port logs the writes of its named clients itself.
            if not (refused or caller.user.name):
                machine = self.member.applier.named(name).machine
                if verb := machine.recorded(data):
                    self.record.done(caller.user, verb, "proposed", caller.via)
        if refused is not None:
            self._node.counters.proposals_refused += 1
        elif client is not caller:
            response = Response(id=request.id)
            response.propose.outcome = _SUBMITTED  # type: ignore[assignment]
            caller.send(response)
        return refused

    def _repeated(self, request: Request) -> Applied | None:
        """Return the first result of a proposal that was applied with its idempotency key.

        Its condition held then, and must not make the repetition report "not applied".
        """
        propose, applier = request.propose, self.member.applier
        first = applier.repeated(request.state_machine, propose.key.encode(), propose.data)
        if first is None:
            return None
        outcome = ApplyOutcome(first.outcome)
        return Applied(
            first.index, first.term, EntryKind.PROPOSAL, 0, 0, 0, outcome, first.result, True, 0
        )

    def _propose_noop(self, client: Client, request: Request) -> AdminError | None:
        """Propose data that is replicated like any other, and leaves no trace in the state."""
        size, most = len(request.propose.data), self.member.config.max_entry_bytes
        if size > most:
            return AdminError(Code.TOO_LARGE, f"the proposal has {size} bytes; the limit is {most}")
        command = ControlCommand()
        command.noop.padding = request.propose.data
        return self.member.consensus.proposals.propose_control(
            client, request.id, command.SerializeToString(), seconds_of(request)
        )

    def _query(self, caller: Caller, request: Request) -> AdminError | None:
        query, node, name = request.query, self._node, request.state_machine
        data = query.data if name in self._machines else NamedQuery.of(name, query.data)
        if query.consistency == _STALE:
            stale_ms = min(
                math.ceil(min(node.reads.age(), limits.NUMBER_MAX) * 1000), limits.NUMBER_MAX
            )
            if not query.max_stale_ms or stale_ms <= query.max_stale_ms:
                answer = self.answers.read(request.id, data, stale_ms)
                caller.send_encoded(request.id, answer)
                node.reads.refresh()
                return None
            if not node.reads.can_ask():
                return self._too_stale(stale_ms, query.max_stale_ms)
            # Too stale: fall back to a linearizable read.
        # Whether the leader asks a quorum or has a lease is a setting of the cluster. A client that
        # asks for a lease read gets a linearizable one.
        return node.read(caller, request.id, data, seconds_within(request.deadline_ms))

    def _too_stale(self, stale_ms: int, limit_ms: int) -> AdminError:
        known = stale_ms < limits.NUMBER_MAX
        when = f"{stale_ms} ms ago" if known else "never since its start"
        return AdminError(
            Code.STALE,
            f"this node's state was confirmed {when}, the limit is {limit_ms} ms, and there is no "
            "leader to confirm it now",
            details={"stale_ms": stale_ms, "max_stale_ms": limit_ms} if known else {},
        )

    async def linearize(self, request: Request) -> int:
        """Wait until this node's state has every write acknowledged so far; return its index."""
        client = FutureClient()
        refused = self.member.consensus.read(client, 0, None, seconds_of(request))
        index: int = await client.result(refused)
        return index

    async def _read_index(self, caller: Caller, request: Request) -> Message:
        started = self.member.loop.time()
        index = await self.linearize(request)
        took_us = int((self.member.loop.time() - started) * 1e6)
        return pb.ReadIndexReply(index=index, took_us=took_us, mode=self.member.config.read_mode)

    def _leases(self, caller: Caller, request: Request) -> AdminError | None:
        """Have the leader renew leases, or report their remaining time."""
        most, count = limits.LEASES_PER_REQUEST_MAX, len(request.leases.ids)
        if count > most:
            return AdminError(Code.TOO_LARGE, f"a request names at most {most} leases, not {count}")
        if "kv" not in self._machines and not self._hosts("kv"):
            return self._serve_at_version_2(caller, request, "kv")
        leader_id = self._view.leader
        if leader_id != self._view.id and request.no_forward:
            return self.not_leader()
        if not leader_id:
            return self._start(caller, request, self._run)
        if (refused := _over_limits(caller, request)) is None:
            leases = LeaseRequest(self, caller, request)
            self._track(caller, request.id, leases.done)
            leases.start(leader_id)
        return refused

    # --- asking other members -------------------------------------------------------------------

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
            return await self.forward(caller, leader_id, request, left)
        # This node has become the leader meanwhile.
        local = InProcessCaller(self.answers, caller.user, Account(limited=False))
        self.serve(local, _for_leader(request, left))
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


def _over_limits(caller: Caller, request: Request) -> AdminError | None:
    """Return the refusal of one more request that can be cancelled; None: it may start."""
    if request.id in caller.tasks:
        return AdminError(
            Code.INVALID_REQUEST, f"request id {request.id} is still in use on this connection"
        )
    if caller.account.limited:
        running, most = caller.account.running, limits.ADMIN_TASKS_READER_MAX
    else:
        running, most = len(caller.tasks), limits.ADMIN_TASKS_MAX
    if running < most:
        return None
    text = f"{running} of your requests and streams run"
    return over_limit("requests at once", running, most, text)


def _for_leader(request: Request, seconds: float) -> Request:
    """Return a copy of a request that is not relayed again, and is answered within ``seconds``."""
    copy = Request()
    copy.CopyFrom(request)
    copy.id, copy.no_forward, copy.deadline_ms = 1, True, int(seconds * 900)
    return copy


async def _send_endlessly(
    caller: Caller, request_id: int, body: str, replies: AsyncIterator[Message]
) -> None:
    """Send each reply of a stream at once; none is marked as the last."""
    async for reply in replies:
        response = _answer_with(request_id, body, reply)
        response.more = True
        caller.send(response)
        del reply, response  # It may be large, and the client slow.
        await caller.drain()


async def _send_all(
    caller: Caller, request_id: int, body: str, replies: AsyncIterator[Message]
) -> None:
    """Send each reply once it is known whether it is the last."""
    previous: Response | None = None
    async for reply in replies:
        if previous is not None:
            previous.more = True
            caller.send(previous)
            await caller.drain()
        previous = _answer_with(request_id, body, reply)
    if previous is not None:
        caller.send(previous)


def _answer_with(request_id: int, body: str, reply: Message) -> Response:
    """Return the answer to a request with this reply, which may be another member's answer."""
    fields: dict[str, Any] = {body: reply}
    response = reply if isinstance(reply, Response) else Response(**fields)
    response.id = request_id
    return response


class HandlerGroup(ABC):
    """The handlers of the requests about one subject."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._member, self._node = service.member, service.member.consensus
        self._view = self._node.cluster
        service.handlers |= self.handlers()

    @abstractmethod
    def handlers(self) -> dict[str, Handler]:
        """Return the handlers, each by the name of its request in the admin protocol."""


class InProcessCaller(Caller):
    """Asks this node on behalf of a user, and awaits the answers."""

    def __init__(self, answers: Answers, user: User, account: Account) -> None:
        super().__init__(answers, user, account)
        self._answers: asyncio.Queue[bytes] = asyncio.Queue()

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        """Keep an answer until it is awaited."""
        self._answers.put_nowait(encoded)

    def read_ready(self, request_id: int, index: int, data: bytes | None) -> None:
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


class RelayedCaller(Caller):
    """A client of another member, which has relayed its request and gets the answer."""

    def __init__(self, service: Service, user: User, account: Account, via: int) -> None:
        super().__init__(service.answers, user, account, via)
        self._outbound = service.member.outbound

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        reply = RelayReply(id=request_id, response=encoded)
        self._outbound.send_frame(self.via, PeerFrame(relay_reply=reply))


class MemberRequests:
    """The requests that one member relays over one connection; they end with it."""

    def __init__(self, service: Service, peer_id: int) -> None:
        self._service = service
        self._peer_id = peer_id
        self._account = Account(limited=True)
        self._tasks: dict[int, asyncio.Future[None]] = {}

    def serve(self, relay: Relay) -> bool:
        """Serve a request; False if it is malformed, or of a node that is not a member."""
        try:
            request = Request.FromString(relay.request)
        except DecodeError:
            return False
        # Never relayed again: two nodes could each take the other for the leader.
        request.no_forward = True
        request.id = relay.id
        service, peer_id = self._service, self._peer_id
        user = user_of(relay)
        client = RelayedCaller(service, user, self._account, peer_id)
        client.tasks = self._tasks
        if peer_id in service.member.consensus.cluster.members.ids():
            service.serve(client, request)
            return True
        service.record.refused(user, request.WhichOneof("body") or "", peer_id)
        refused = f"node {peer_id} is no member, as far as this node knows; members alone pass on"
        client.request_failed(relay.id, AdminError(Code.NOT_MEMBER, f"{refused} requests"))
        # Counted as malformed: a node that continues is disconnected.
        return False

    def lost(self) -> None:
        """Cancel the requests: the connection is gone."""
        for task in list(self._tasks.values()):
            task.cancel()
