"""Serves the requests of clients, from every front end and from other members.

Proposals, queries and lease renewals need no task. Every other request runs as a task that ends
with its client; see `Service.handlers`.
"""

import asyncio
import math
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import partial
from typing import Any, Final

from google.protobuf.message import Message

from raft import Error
from raftd.consensus.pending import (
    CallbackClient,
    Client,
    FutureClient,
    Query,
    no_such_machine,
    over_limit,
)
from raftd.consensus.unexpected import contain
from raftd.member import Member
from raftd.membership.change import error_of
from raftd.service.access import rule_of
from raftd.service.answers import Answers, name_and_text
from raftd.service.audit import FOLLOWED, AuditLog
from raftd.service.availability import Availability
from raftd.service.budget import Rounds
from raftd.service.capacity import Capacity, Malformed, OverLimit
from raftd.service.changes import SharedPages, WatchNotifier
from raftd.service.gate import Gate
from raftd.service.handler import Caller, CallerGone, Handler, seconds_of, seconds_within
from raftd.service.leases import LeaseRequest
from raftd.service.relay import Relaying
from raftd.state_machine.applier import Applied, ApplyOutcome, EntryKind
from raftd.state_machine.kv.commands import recorded_at
from raftd.state_machine.kv.machine import KvMachine
from raftd.state_machine.registry import BUILT_IN
from raftd.storage.cluster_settings import NAMED_MACHINES_VERSION, PREREQUISITES_VERSION
from raftd.telemetry.logger import Log
from raftwire import limits
from raftwire.admin import Request, Response
from raftwire.errors import AdminError, Code, Outcome
from raftwire.peer import ControlCommand
from raftwire.proto import admin_pb2 as pb

_SUBMITTED: Final = Outcome.SUBMITTED.number
_WAIT_NONE: Final = pb.ProposeRequest.WAIT_NONE
_STALE: Final = pb.QueryRequest.STALE


class Service(Relaying):
    """Serves requests; `handlers` has the handlers of those that run as tasks, by their kind."""

    def __init__(self, member: Member, log: Log) -> None:
        super().__init__(member, Answers(member, log))
        self.audit = AuditLog(
            log, member.loop, member.identity.state_machine, lambda: member.versions.current
        )
        self.gate = Gate(member, self.audit)
        self.availability = Availability(member, log)
        # In an embedded node only those of built-in state machines; see `lacks_data`.
        self.stale_reads_need_data = False
        self.precedes_cluster = False  # See `note_start`.
        self.rounds = Rounds(member.loop)
        self.capacity = Capacity("max_clients", lambda: member.config.max_clients, OverLimit(log))
        self.malformed = Malformed(log)
        self.notifier, self.pages = WatchNotifier(member), SharedPages(member)
        self.handlers: dict[str, Handler] = {
            "read_index": self._read_index,
            # These two only if they must wait for a leader; see `_propose` and `_leases`.
            "propose": self.relay,
            "leases": self.relay,
        }
        self._tasks: set[asyncio.Future[None]] = set()
        self._machines = ("", member.identity.state_machine)

    def note_start(self) -> None:
        """Note whether the cluster can elect its first leader only from now on."""
        member = self.member
        alone = {*member.consensus.raft.prs.ids()} == {self._view.id}
        self.precedes_cluster = member.store.is_new and (alone or bool(self._view.unmet))

    def close(self) -> None:
        """Cancel all requests that can be cancelled."""
        for task in list(self._tasks):
            task.cancel()
        self.audit.close()

    # --- taking requests ----------------------------------------------------------------------

    def serve(self, caller: Caller, request: Request) -> None:
        """Take a request; ``caller`` is answered, now or later."""
        if (refused := self.gate.check(caller.user, request, caller.via)) is not None:
            if refused.details.get("reason") == "cluster_version":
                again, seconds = self.gate.prefix_refusal, seconds_of(request)
                refused = self.member.versions.checks.confirm(
                    refused, again, caller, request.id, seconds
                )
            if refused is not None:
                caller.request_failed(request.id, refused)
            return
        body = request.WhichOneof("body")
        if caller.user.name and not caller.via:
            if body in FOLLOWED:
                caller = self.audit.follow(caller, request, self._recorded(request))
            elif body == "leases" and request.leases.renew:
                self.audit.renewal(caller.user, request)
            elif body == "watch":
                self.audit.watch_request(caller.user, request)
        self._take(caller, request, body)

    def _recorded(self, request: Request) -> str:
        """Return the name under which a state machine wants a proposal logged; empty: none."""
        propose = request.propose
        hosted = self.member.applier.hosted.get(request.state_machine or self._machines[1])
        if hosted is None or propose.noop or not request.HasField("propose"):
            return ""
        if type(hosted.machine) is KvMachine:  # A program's own machine may have its name.
            return recorded_at(propose.data, self.member.versions.current)
        try:
            name = hosted.machine.recorded(propose.data)
            hash(name)  # The audit log counts by name, and a client's JSON may have given a list.
        except Exception:
            return "propose"  # It may still be applied, so it must not escape the audit log.
        return name

    def _take(self, caller: Caller, request: Request, body: str | None) -> None:
        if (name := request.state_machine) not in self._machines and not self._hosts(name):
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

    def _hosts(self, name: str) -> bool:
        """Return whether a named state machine can be used now."""
        member = self.member
        return name in member.applier.hosted and member.versions.current >= NAMED_MACHINES_VERSION

    def _serve_at_version_2(self, caller: Caller, request: Request, name: str) -> AdminError | None:
        """Serve a request for a named state machine as soon as the cluster version is raised."""
        if name not in self.member.applier.hosted:
            return no_such_machine(name)

        async def serve_later(caller: Caller, request: Request) -> None:
            try:
                await self._wait_for_version_2(request, name)
            except AdminError as error:
                caller.request_failed(request.id, error)
                return
            del caller.tasks[request.id]
            # The client may have been denied while it waited.
            if (refused := self.gate.check(caller.user, request, caller.via)) is not None:
                caller.request_failed(request.id, refused)
            else:
                self._take(caller, request, request.WhichOneof("body"))

        return self._start(caller, request, serve_later)

    async def _wait_for_version_2(self, request: Request, name: str) -> None:
        """Wait within the request's deadline, so that its client learns that nothing was done."""
        clock, what = self.member.loop.time, f"the state machine {name!r}"
        began = clock()
        await self.member.versions.require(NAMED_MACHINES_VERSION, what, seconds_of(request))
        if request.deadline_ms:
            request.deadline_ms = max(1, request.deadline_ms - int((clock() - began) * 1000))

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
        # A change goes on if its client leaves, and an export may have sent nearly everything.
        code = str(Code.CONNECTION_LOST_UNKNOWN)
        try:
            code = await self.rounds.run(self._answer(caller, request, body), caller.account)
        except CallerGone:
            return
        except (AdminError, Error) as error:
            refused = error if isinstance(error, AdminError) else error_of(error)
            code = str(refused.code)
            caller.request_failed(request.id, refused)
            del refused  # Its traceback has this frame: a cycle that would hold the connection.
        except Exception as error:
            code = str(Code.INTERNAL)
            caller.request_failed(request.id, self.internal_error(error))
        finally:
            rule = rule_of(request)
            if rule is not None and rule.recorded:
                self.audit.done(caller.user, body, code, caller.via)

    def internal_error(self, error: Exception) -> AdminError:
        """`contain` an unexpected error, and return the error for the client."""
        self.contain(error)
        return AdminError(Code.INTERNAL, f"the request failed: {name_and_text(error)}")

    def contain(self, error: Exception) -> None:
        """Report an unexpected error of one request, which ends no other.

        The node stops if the error means that its data is damaged.
        """
        contain(self.member.consensus, error)

    async def _answer(self, caller: Caller, request: Request, body: str) -> str:
        """Send the answers; return "ok", or the code of an error that another member has sent."""
        if body not in self.handlers:
            raise AdminError(Code.UNSUPPORTED, f"this raftd does not offer {body}")
        served = self.handlers[body](caller, request)
        if isinstance(served, Coroutine):
            response = _answer_with(request.id, body, await served)
            caller.send(response)
            return response.error.code or "ok"
        if body == "watch" or request.log_read.follow or request.events.follow:
            await _send_endlessly(caller, request.id, body, served)
        else:
            await _send_all(caller, request.id, body, served)
        return "ok"

    # --- proposals and reads ------------------------------------------------------------------

    def _propose(self, caller: Caller, request: Request) -> AdminError | None:
        propose = request.propose
        key, data, expect_index = propose.key, propose.data, propose.expect_index
        if key and len(key.encode()) > limits.KEY_BYTES_MAX:
            return AdminError(
                Code.TOO_LARGE, f"an idempotency key has at most {limits.KEY_BYTES_MAX} bytes"
            )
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
        elif propose.prerequisite and (unmet := self._check_prerequisite(request)) is not None:
            refused = unmet
        else:
            name, seconds = request.state_machine, seconds_within(request.deadline_ms)
            refused = self._node.propose(client, request.id, data, key, seconds, name, expect_index)
            # The writes of a remote client are logged with their result; see `serve`.
            if not (refused or caller.user.name) and (verb := self._recorded(request)):
                self.audit.proposed(caller.user, request, verb, caller.via)
        if refused is not None:
            self._node.counters.proposals_refused += 1
            again, seconds = partial(self._check_again, request), seconds_of(request)
            size = len(data) + len(propose.prerequisite)
            return self.member.versions.checks.confirm(
                refused, again, caller, request.id, seconds, size
            )
        if client is not caller:
            response = Response(id=request.id)
            response.propose.outcome = _SUBMITTED  # type: ignore[assignment]
            caller.send(response)
        return None

    def _check_again(self, request: Request) -> AdminError | None:
        propose = request.propose
        if propose.prerequisite and (unmet := self._check_prerequisite(request, is_current=True)):
            return unmet
        return self.member.versions.checks.check(
            request.state_machine, propose.data, is_current=True
        )

    def _check_prerequisite(
        self, request: Request, *, is_current: bool = False
    ) -> AdminError | None:
        member, propose = self.member, request.propose
        if member.versions.current < PREREQUISITES_VERSION:
            return None
        machine = member.applier.named(request.state_machine).machine
        if getattr(machine, "_raftd_is_met", lambda _: False)(propose.prerequisite):
            return None  # The usual case, for a fraction of the cost of the check.
        if member.applier.sessions.lookup(propose.key.encode()) is not None:
            return None  # A repetition stores nothing, and must get the first result.
        return member.versions.checks.check(
            request.state_machine, propose.prerequisite, is_current=is_current
        )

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
            index=first.index,
            term=first.term,
            kind=EntryKind.PROPOSAL,
            node=0,
            incarnation=0,
            sequence=0,
            outcome=outcome,
            result=first.result,
            deduplicated=True,
            entry_index=0,
        )

    def _propose_noop(self, client: Client, request: Request) -> AdminError | None:
        """Propose data that is replicated like any other, and leaves no trace in the state."""
        size, most = len(request.propose.data), self.member.config.max_entry_bytes
        if size > most:
            return AdminError(Code.TOO_LARGE, f"the proposal has {size} bytes; the limit is {most}")
        command = ControlCommand()
        command.noop.padding = request.propose.data
        return self.member.consensus.proposals.propose_control(
            client, request.id, command.SerializeToString(), seconds_of(request), urgent=False
        )

    def _query(self, caller: Caller, request: Request) -> AdminError | None:
        query, node = request.query, self._node
        wanted = Query(request.state_machine, query.data)
        if query.consistency == _STALE:
            stale_ms = min(
                math.ceil(min(node.reads.age(), limits.NUMBER_MAX) * 1000), limits.NUMBER_MAX
            )
            if not query.max_stale_ms or stale_ms <= query.max_stale_ms:
                if self.lacks_data(request):
                    return self._view.no_leader_error()
                caller.send_read(request.id, wanted, stale_ms)
                node.reads.refresh()
                return None
            if not node.reads.can_ask():
                return self._too_stale(stale_ms, query.max_stale_ms)
            # Too stale: fall back to a linearizable read.
        # Whether the leader asks a quorum or has a lease is a setting of the cluster. A client that
        # asks for a lease read gets a linearizable one.
        return node.read(caller, request.id, wanted, seconds_within(request.deadline_ms))

    def lacks_data(self, request: Request) -> bool:
        """Return whether a stale read or a new watch would find a store that has no data yet.

        An embedded node allows that for the state machines of its program, which reads them
        directly from the start.
        """
        if self._view.has_data:
            return False
        name = request.state_machine or self.member.identity.state_machine
        return self.stale_reads_need_data or name in BUILT_IN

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
