"""Serves the requests of clients, from the admin socket and from other members.

Proposals and reads go straight to the node, without a task of their own. Every other request runs
as a task that ends with its client; see `Service.handlers`.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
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
from raftd.service.handler import Caller, Handler, handlers_of, seconds_of
from raftd.state_machine.applier import Applied, ApplyError, ApplyOutcome, EntryKind
from raftd.state_machine.interface import MachineError
from raftd.storage.kvstore import StoreClosed, StoreError
from raftd.telemetry.logger import Log
from raftwire import limits
from raftwire.admin import Request, Response, error_from_message, parse_response
from raftwire.errors import AdminError, Code, Outcome
from raftwire.peer import ControlCommand, PeerFrame, Relay
from raftwire.proto import admin_pb2 as pb
from raftwire.proto.peer_pb2 import RelayReply

_FATAL: Final = (StoreError, InvariantViolation, MachineError, ApplyError)
_SUBMITTED: Final = Outcome.SUBMITTED.number


def is_fatal(error: object) -> TypeGuard[Exception]:
    """Return whether the node must stop after this error, wherever it was raised."""
    return isinstance(error, _FATAL) and not isinstance(error, StoreClosed)


class Service:
    """Serves requests; `handlers` has what serves those that run as tasks, by their body's name."""

    def __init__(self, member: Member, log: Log) -> None:
        self.member = member
        self.record = AccessLog(log, member.loop.time)
        self.access = Access(member, self.record)
        self.answers = Answers(member, log)
        self.rounds = Rounds(member.loop)
        self.handlers: dict[str, Handler] = {
            "read_index": self._read_index,
            "leases": self._leases,
            # Those that only the leader may take; see `_propose`.
            "propose": self.relay,
        }
        self._tasks: set[asyncio.Task[None]] = set()
        self._machines = ("", member.identity.state_machine)

    def close(self) -> None:
        for task in list(self._tasks):
            task.cancel()

    # --- taking requests ----------------------------------------------------------------------

    def serve(self, caller: Caller, request: Request) -> None:
        """Take a request; ``caller`` is answered, now or later."""
        body = request.WhichOneof("body") or ""
        refused: AdminError | None = None
        if body not in caller.allowed:
            refused = self.access.check(caller.user, request, relayed=caller.via != 0)
        if refused is not None:
            self.record.refused(caller.user, body, caller.via)
        elif (name := request.state_machine) not in self._machines and not self._hosts(name):
            if name in self.member.applier.hosted:
                refused = self._start(caller, request, self._serve_later)
            else:
                refused = no_such_machine(name)
        elif body == "propose":
            refused = self._propose(caller, request)
        elif body == "query":
            refused = self._query(caller, request)
        elif body == "cancel":
            self._cancel(caller, request)
        else:
            refused = self._start(caller, request)
        if refused is not None:
            caller.request_failed(request.id, refused)

    def _hosts(self, name: str) -> bool:
        """Return whether a named state machine can be used now."""
        return name in self.member.applier.hosted and self.member.versions.current >= 2

    async def _serve_later(self, caller: Caller, request: Request) -> None:
        """Serve a request for a named state machine as soon as the cluster version is raised."""
        try:
            await self.member.versions.require(2, f"the state machine {request.state_machine!r}")
        except AdminError as error:
            caller.request_failed(request.id, error)
            return
        del caller.tasks[request.id]
        self.serve(caller, request)

    # --- requests that run as tasks -------------------------------------------------------------

    def _start(
        self,
        caller: Caller,
        request: Request,
        run: Callable[[Caller, Request], Coroutine[Any, Any, None]] | None = None,
    ) -> AdminError | None:
        """Serve a request by a task of its own; return why not, if not."""
        if request.id in caller.tasks:
            return AdminError(
                Code.INVALID_REQUEST, f"request id {request.id} is still in use on this connection"
            )
        limited = caller.account.limited
        most = limits.ADMIN_TASKS_READER_MAX if limited else limits.ADMIN_TASKS_MAX
        running = caller.account.running if limited else len(caller.tasks)
        if running >= most:
            return over_limit(
                "requests at once", running, most, f"{running} of your requests and streams run"
            )
        task = self.member.loop.create_task((run or self._run)(caller, request))
        self._tasks.add(task)
        caller.tasks[request.id] = task
        caller.account.running += 1
        task.add_done_callback(lambda task: self._ended(task, caller, request.id))
        return None

    def _ended(self, task: asyncio.Task[None], caller: Caller, request_id: int) -> None:
        self._tasks.discard(task)
        if caller.tasks.get(request_id) is task:
            del caller.tasks[request_id]
        caller.account.running -= 1

    def _cancel(self, caller: Caller, request: Request) -> None:
        task = caller.tasks.get(request.cancel.id)
        if task is not None:
            task.cancel()
        caller.send(Response(id=request.id, cancel=pb.CancelReply(found=task is not None)))

    async def _run(self, caller: Caller, request: Request) -> None:
        """Answer a request, whatever happens: its failure is this request's alone."""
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
            self.contain(error)
            words = f"the request failed: {type(error).__name__}: {error}"
            caller.request_failed(request.id, AdminError(Code.INTERNAL, words))
        rule = rule_of(request)
        if rule is not None and rule.recorded:
            self.record.done(caller.user, body, code, caller.via)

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
            return
        # Also where the client reads quickly, each answer is a step of its own.
        endless = body == "watch" or request.log_read.follow or request.events.follow
        previous: Response | None = None
        async for reply in served:
            response = _answer_with(request.id, body, reply)
            response.more = True
            if previous is not None:
                caller.send(previous)
                await caller.drain()
            await asyncio.sleep(0)
            previous = response
            if endless:
                # Nothing waits to become the last answer.
                caller.send(response)
                previous = None
                del reply, response  # It may be large, and the client slow.
                await caller.drain()
        if previous is not None:
            previous.more = False
            caller.send(previous)

    # --- proposals and reads ------------------------------------------------------------------

    def _propose(self, caller: Caller, request: Request) -> AdminError | None:
        propose, node = request.propose, self.member.consensus
        key = propose.key
        if key and len(key.encode()) > limits.KEY_BYTES_MAX:
            return AdminError(Code.TOO_LARGE, f"a key has at most {limits.KEY_BYTES_MAX} bytes")
        if (propose.expect_index or request.no_forward) and not node.is_leader:
            if request.no_forward:
                return self.not_leader()
            return self._start(caller, request)
        if propose.expect_index and (first := self._repeated(request)) is not None:
            caller.proposal_applied(request.id, first)
            return None
        waits = propose.wait != pb.ProposeRequest.WAIT_NONE
        client: Client = caller if waits else CallbackClient()
        if propose.noop and propose.expect_index:
            return AdminError(Code.INVALID_REQUEST, "a proposal for measuring has no expect_index")
        if propose.noop:
            refused = self._propose_noop(client, request)
        else:
            refused = node.propose(
                client,
                request.id,
                propose.data,
                key,
                seconds_of(request),
                request.state_machine,
                propose.expect_index,
            )
        if refused is not None:
            node.counters.proposals_refused += 1
            return refused
        machine = self.member.applier.named(request.state_machine).machine
        if not (propose.noop or caller.user.name) and (verb := machine.recorded(propose.data)):
            self.record.done(caller.user, verb, "proposed", caller.via)
        if not waits:
            response = Response(id=request.id)
            response.propose.outcome = _SUBMITTED  # type: ignore[assignment]
            caller.send(response)
        return None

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
        query, node, name = request.query, self.member.consensus, request.state_machine
        data = query.data if name in self._machines else NamedQuery.of(name, query.data)
        if query.consistency == pb.QueryRequest.STALE:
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
            # Confirmed now, it is as fresh as can be.
        # Whether the leader asks a quorum or has a lease is a setting of the cluster. A client that
        # asks for a lease read gets a linearizable one.
        return node.read(caller, request.id, data, seconds_of(request))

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
        """Wait until this node's state holds all that was acknowledged by now; return its index."""
        client = FutureClient()
        refused = self.member.consensus.read(client, 0, None, seconds_of(request))
        index: int = await client.result(refused)
        return index

    async def _read_index(self, caller: Caller, request: Request) -> Message:
        started = self.member.loop.time()
        index = await self.linearize(request)
        took_us = int((self.member.loop.time() - started) * 1e6)
        return pb.ReadIndexReply(index=index, took_us=took_us, mode=self.member.config.read_mode)

    async def _leases(self, caller: Caller, request: Request) -> Message:
        """Have the leader renew leases, or say how much time they have."""
        wanted, keeper = request.leases, self.member.leases
        most, count = limits.LEASES_PER_REQUEST_MAX, len(wanted.ids)
        if count > most:
            raise AdminError(Code.TOO_LARGE, f"a request names at most {most} leases, not {count}")
        if self.member.identity.state_machine != "kv":
            await self.member.versions.require(2, "the state machine 'kv'")
        if not self.member.consensus.is_leader:
            return await self.relay(caller, request)
        # Confirms that this node leads now, and applies all that was acknowledged.
        term = self.member.consensus.leading_term
        await self.linearize(request)
        if self.member.consensus.leading_term != term:
            raise self.not_leader()
        own = self.access.own_leases(caller.user, list(wanted.ids))
        times = dict.fromkeys(wanted.ids, 0.0)
        times |= await keeper.renew(own, seconds_of(request)) if wanted.renew else keeper.left(own)
        return pb.LeasesReply(
            leases=[pb.LeaseTime(id=k, left_ms=round(left * 1000)) for k, left in times.items()]
        )

    # --- asking other members -------------------------------------------------------------------

    def not_leader(self) -> AdminError:
        """Return the refusal of what only the leader does."""
        raft = self.member.consensus.raft
        return AdminError(
            Code.NOT_LEADER,
            f"node {raft.id} does not lead; the leader is "
            f"{f'node {raft.leader_id}' if raft.leader_id else 'not known'}",
            details={"leader": raft.leader_id},
        )

    async def relay(self, caller: Caller, request: Request, leader_id: int = 0) -> Response:
        """Have the leader serve ``request``, unless it was passed on before already."""
        if request.no_forward:
            raise self.not_leader()
        node, seconds = self.member.consensus, seconds_of(request)
        started = node.loop.time()
        if not leader_id:
            patience = min(seconds, HOLD_ELECTIONS * node.election_timeout)
            leader_id = await node.until(lambda: node.cluster.leader, started + patience)
        if not leader_id:
            raise node.cluster.no_leader_error()
        left = max(0.05, seconds - (node.loop.time() - started))
        passed = Request()
        passed.CopyFrom(request)
        passed.id, passed.no_forward = 1, True
        passed.deadline_ms = int(left * 900)
        if leader_id != node.id:
            return await self.ask(caller, leader_id, passed, left)
        # This node has become the leader meanwhile.
        asked = InProcessCaller(self.answers, caller.user, Account(limited=False))
        self.serve(asked, passed)
        return await asked.answer()

    async def ask(self, caller: Caller, peer_id: int, request: Request, seconds: float) -> Response:
        """Have another member serve ``request`` with the rights of the client that asked here."""
        user, rule = caller.user, rule_of(request)
        relay = relay_of(user, request)
        reads = rule is not None and rule.right is Right.READ
        return await self.member.relays.ask(peer_id, relay, seconds, reads=reads)


def _answer_with(request_id: int, body: str, reply: Message) -> Response:
    """Return the answer to a request with this reply, which may be another member's answer."""
    fields: dict[str, Any] = {body: reply}
    response = reply if isinstance(reply, Response) else Response(**fields)
    response.id = request_id
    return response


class HandlerGroup(ABC):
    """What serves the requests about one subject; see `handlers_of`."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._member, self._node = service.member, service.member.consensus
        service.handlers |= handlers_of(*self.serves())

    @abstractmethod
    def serves(self) -> list[Handler]:
        """Return the methods that serve requests."""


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
    """A client whose request another member has passed on, and is answered."""

    def __init__(self, service: Service, user: User, account: Account, via: int) -> None:
        super().__init__(service.answers, user, account, via)
        self._outbound = service.member.outbound

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        reply = RelayReply(id=request_id, response=encoded)
        self._outbound.send_frame(self.via, PeerFrame(relay_reply=reply))


class MemberRequests:
    """The requests that one member passes on over one connection; they end with it."""

    def __init__(self, service: Service, peer_id: int) -> None:
        self._service = service
        self._peer_id = peer_id
        self._account = Account(limited=True)
        self._tasks: dict[int, asyncio.Task[None]] = {}

    def serve(self, relay: Relay) -> bool:
        """Serve a request; False if it is malformed, or of a node that is not a member."""
        try:
            request = Request.FromString(relay.request)
        except DecodeError:
            return False
        # Never passed on again: two nodes could each take the other for the leader.
        request.no_forward = True
        request.id = relay.id
        service, peer_id = self._service, self._peer_id
        user = user_of(relay)
        client = RelayedCaller(service, user, self._account, peer_id)
        client.tasks = self._tasks
        if peer_id in service.member.consensus.raft.prs.ids():
            service.serve(client, request)
            return True
        service.record.refused(user, request.WhichOneof("body") or "", peer_id)
        refused = f"node {peer_id} is no member, as far as this node knows; members alone pass on"
        client.request_failed(relay.id, AdminError(Code.NOT_MEMBER, f"{refused} requests"))
        # Counted as malformed: a node that continues is disconnected.
        return False

    def lost(self) -> None:
        for task in list(self._tasks.values()):
            task.cancel()
