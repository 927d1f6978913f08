"""One call of etcd's API, in any protocol: its client, its turns on the event loop, its end.

Short calls have no task. The node notifies a call when its proposal is applied or its read is
confirmed, and the call continues in the clients' next turn. Longer work is a generator that yields
between its steps. Only calls that wait for other clients, such as watches and locks, are tasks.
"""

import asyncio
import math
from collections import defaultdict, deque
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from functools import partial
from typing import Any, Final, Protocol, TypeVar
from weakref import WeakKeyDictionary

from google.protobuf.message import Message

from raftd.consensus.context import Timer
from raftd.consensus.pending import Query
from raftd.etcd import errors
from raftd.etcd.errors import EtcdError, Status
from raftd.etcd.proto import etcd_pb2 as pb
from raftd.service.access import User
from raftd.service.answers import refused_by_machine
from raftd.service.budget import Account
from raftd.service.handler import Caller, seconds_within
from raftd.service.service import Service
from raftd.service.watch import removed_error
from raftd.state_machine.applier import Applied, ApplyOutcome
from raftd.state_machine.interface import CommandRefused, Reader
from raftd.state_machine.kv import KvMachine
from raftwire.admin import Request, Response, error_from_message, parse_response
from raftwire.errors import AdminError, Code, Outcome
from raftwire.limits import REQUEST_TIMEOUT_MS
from raftwire.proto.kv_pb2 import KvCommand, KvQuery, KvResult, KvWatch

T = TypeVar("T")
Steps = Generator[None, None, T]
"""Work that yields whenever other work should have its turn."""

Header = tuple[int, int, int, int]
"""The header of a response: cluster id, member id, revision and term."""

LONG_READS_MAX: Final = 4
"""Reads of one client that hold pairs in memory between their steps. Others wait: they would take
no less time together."""

LEADERLESS_ELECTIONS: Final = 2
LEADERLESS_STREAM_ELECTIONS: Final = 5
"""Election timeouts without a leader after which new calls that require one are refused, and open
ones are ended. etcd takes 1 to 2, and 3 to 5."""

_REPEAT_SECONDS: Final = 0.1
_REPEAT_SECONDS_LEFT_MIN: Final = 0.25
"""The pause before a request is repeated for want of a leader, and the time that it needs."""

_LEADER_CODES: Final = frozenset(
    {
        Code.CONNECTION_LOST_UNKNOWN,
        Code.LEADERSHIP_LOST_UNKNOWN,
        Code.MEMBER_UNREACHABLE,
        Code.NOT_LEADER,
        Code.NO_LEADER,
        Code.NO_QUORUM,
        Code.SHUTTING_DOWN,
        Code.TIMEOUT,
        Code.TIMEOUT_UNKNOWN,
        Code.TRANSFER_IN_PROGRESS,
    }
)
"""Failures that the next leader may mend."""

_CHECK_SECONDS: Final = 0.5
"""Interval of the check whether waiting calls may continue."""

# Bound once: attributes of enums and of protobuf's classes are slow to look up.
_APPLIED: Final = ApplyOutcome.APPLIED
_parse_result: Final = KvResult.FromString


def header_response(header: Header) -> Message:
    """Return the response that has nothing but this header."""
    response = pb.HeaderResponse()
    found = response.header
    found.cluster_id, found.member_id, found.revision, found.raft_term = header
    return response


class Responder(Protocol):
    """The protocol's side of a call."""

    def send(self, message: Message) -> Iterator[None] | None:
        """Send a response; return the remaining steps if encoding it takes long."""

    def send_header(self, header: Header) -> None:
        """Send a response that has nothing but its header, as most writes have."""

    def end(self, error: EtcdError | None) -> None:
        """End the call after its responses; nothing is called after this."""

    async def drain(self) -> None:
        """Wait until the client has read enough of the queued responses."""


class _NullResponder:
    """The responder of a call that has ended."""

    def send(self, message: Message) -> None:
        return

    def send_header(self, header: Header) -> None:
        self.send(header_response(header))

    def end(self, error: EtcdError | None) -> None:
        return

    async def drain(self) -> None:
        return


_NULL_RESPONDER: Final = _NullResponder()


class Backend:
    """The state that all calls on one node share."""

    def __init__(self, service: Service, machine: KvMachine) -> None:
        self.service, self.member, self.machine = service, service.member, machine
        self.waiting: set[EtcdCall] = set()
        """The calls that may wait indefinitely."""
        self.long_reads: defaultdict[Account, deque[EtcdCall]] = defaultdict(deque)
        """The long reads of each client; the first `LONG_READS_MAX` run, the others wait."""
        self._watch_places: WeakKeyDictionary[Account, asyncio.Semaphore] = WeakKeyDictionary()
        self.view = self.member.consensus.cluster
        self._cluster_id = int.from_bytes(self.member.identity.cluster_id[:8])
        self._timer: Timer | None = None
        service.availability.listeners.add(self._availability_changed)

    @property
    def reader(self) -> Reader:
        """The records of ``kv`` as they are now."""
        return self.member.applier.hosted["kv"].reader

    @property
    def has_leader(self) -> bool:
        """Whether this node is connected to a leader, or is one that reaches a majority."""
        return self.member.consensus.reads.can_ask()

    def header(self, revision: int) -> Header:
        """Return the header of a response; ``revision`` 0: the newest."""
        view = self.view
        return self._cluster_id, view.id, revision or self.machine.revision, view.term

    def stamp(self, header: pb.ResponseHeader, revision: int = 0) -> None:
        """Fill in the header of a response; ``revision`` 0: the newest."""
        header.cluster_id, header.member_id, header.revision, header.raft_term = self.header(
            revision
        )

    def watch_places(self, account: Account) -> asyncio.Semaphore:
        """Return the places for a client's watches that hold many changes between their steps."""
        return self._watch_places.setdefault(account, asyncio.Semaphore(LONG_READS_MAX))

    def lacks_leader(self, elections: int) -> bool:
        """Return whether this node has had no leader for so many election timeouts."""
        if self.has_leader:
            return False
        consensus = self.member.consensus
        since = self.member.loop.time() - consensus.leader_heard
        return since > elections * consensus.election_timeout

    def supervise(self, call: "EtcdCall") -> None:
        """End a waiting call if its client is revoked, or this node is removed or has no leader."""
        self.waiting.add(call)
        if self._timer is None:
            loop = self.member.loop
            self._timer = loop.call_at(loop.time() + _CHECK_SECONDS, self._check)

    def _check(self) -> None:
        loop, removed = self.member.loop, removed_error(self.member)
        leaderless = self.lacks_leader(LEADERLESS_STREAM_ELECTIONS)
        for call in list(self.waiting):
            if (refused := removed or self.service.gate.revoked(call.user)) is not None:
                call.fail(refused)
            elif leaderless and call.requires_leader:
                call.fail(EtcdError(*errors.NO_LEADER))
        self._timer = None
        if self.waiting:
            self._timer = loop.call_at(loop.time() + _CHECK_SECONDS, self._check)

    def end_waiting(self, error: EtcdError) -> None:
        """End all calls that may wait indefinitely."""
        for call in list(self.waiting):
            call.fail(error)

    def _availability_changed(self) -> None:
        if (refused := self.service.availability.refusal()) is not None:
            self.end_waiting(errors.not_serving(refused))


class EtcdCall(Caller):
    """One call. It makes one request to the node at a time.

    Attributes:
        deadline_ms: Of each request to the node; 0: the node's default.
        requires_leader: It fails if this node has had no leader for longer than an election.
        arrived_at: The revision at which it began to wait for the start of a new cluster; 0: none.
        gone: It has ended; nothing more is sent.
    """

    deadline_ms = 0
    requires_leader = False
    arrived_at = 0
    _then: Callable[..., object] | None = None  # Continues the call with the node's answer.
    _request: Request | None = None  # The one that the node is serving; None for a read.
    _asked_at = 0.0
    _authorized = False  # It has passed the gate, so it may be answered.
    _shows_data = False  # It reads the state, or has a command's result.
    _long_read: Steps[Message] | None = None
    _own_tasks: "set[asyncio.Task[None]] | None" = None

    def __init__(
        self, backend: Backend, user: User, account: Account, responder: Responder = _NULL_RESPONDER
    ) -> None:
        self._service = service = backend.service
        self.backend = backend
        self.responder = responder
        super().__init__(service.answers, user, account)

    # --- turns --------------------------------------------------------------------------------

    def start(self, work: Callable[..., object], *arguments: object, costly: bool = False) -> None:
        """Do the first step, now if it is this client's turn."""
        if self._service.rounds.over():
            self.later(work, *arguments, costly=costly)
        else:
            self._step(work, arguments, costly)

    def later(self, work: Callable[..., object], *arguments: object, costly: bool = False) -> None:
        """Do a step in the clients' next turn, which is never inside a turn of the Raft loop."""
        self._service.rounds.later(partial(self._step, work, arguments, costly))

    def _step(
        self, work: Callable[..., object], arguments: tuple[object, ...], costly: bool
    ) -> None:
        if self.gone:
            return
        try:
            if self._shows_data and self.backend.view.outvoted_at:  # It may have waited for long.
                raise self.backend.view.outvoted_error(Outcome.UNKNOWN)
            if not (costly or self.account.limited):
                work(*arguments)  # Measuring a short step would take as long as the step.
            elif pause := self.account.pause():
                self._service.rounds.later(partial(self._step, work, arguments, costly), pause)
            else:
                self._service.rounds.measured(partial(work, *arguments), self.account)
        except Exception as error:
            self.fail(error)

    def admit(self) -> None:
        """Refuse the call if its client is revoked, or requires a leader and none is elected."""
        self._service.gate.admit(self.user)
        if self.requires_leader and self.backend.lacks_leader(LEADERLESS_ELECTIONS):
            raise EtcdError(*errors.NO_LEADER)

    def spawn(
        self, work: Callable[..., Coroutine[Any, Any, None]], *arguments: object
    ) -> "asyncio.Task[None]":
        """Run ``work`` as a task that ends with the call, and ends the call if it fails."""
        tasks = self._own_tasks = self._own_tasks or set()

        async def run() -> None:
            try:
                # The coroutine is made here: a task can end before it has begun.
                await self._service.rounds.run(work(*arguments), self.account)
            except asyncio.CancelledError:
                pass  # Nobody awaits the task. It would keep the traceback, which leads back to it.
            except Exception as error:
                self.fail(error)

        def ended(task: "asyncio.Task[None]") -> None:
            self.account.running -= 1
            tasks.remove(task)

        task = self.backend.member.loop.create_task(run())
        task.add_done_callback(ended)
        tasks.add(task)
        self.account.running += 1
        self.backend.supervise(self)
        return task

    # --- asking the node ----------------------------------------------------------------------

    def request(self) -> Request:
        """Return an empty request to ``kv``."""
        request = Request()
        request.state_machine = "kv"
        if self.deadline_ms:
            request.deadline_ms = self.deadline_ms
        return request

    def query(self, query: KvQuery) -> Request:
        """Return the request that asks ``kv`` a query."""
        request = self.request()
        request.query.data = query.SerializeToString()
        return request

    def authorize(self, request: Request) -> None:
        """Refuse the call unless the client may make this request of the admin protocol."""
        if (refused := self._service.gate.check(self.user, request)) is not None:
            raise refused
        self._authorized = True

    def propose(self, command: KvCommand, then: Callable[[KvResult], object]) -> None:
        """Have the cluster apply a command, and continue with its result."""
        request = self.request()
        request.propose.data = command.SerializeToString()
        self._shows_data = True
        self._serve(request, then)

    def read(
        self, requests: Sequence[Request], then: Callable[[], object], *, stale: bool = False
    ) -> None:
        """Continue once the state has every acknowledged write.

        Args:
            requests: Those that would show what ``then`` reads; the client must be allowed them.
        """
        for request in requests or [Request(read_index={})]:
            self.authorize(request)
        self._shows_data = True
        consensus = self.backend.member.consensus
        if stale and (removed := removed_error(self.backend.member)) is not None:
            raise removed
        if stale and consensus.cluster.has_data:  # Otherwise it waits for the first entries.
            consensus.reads.refresh()
            then()
            return
        self._then, self._asked_at = then, consensus.loop.time()
        if (refused := consensus.read(self, 0, None, seconds_within(self.deadline_ms))) is not None:
            raise refused

    def ask(self, request: Request, then: Callable[[Response], object]) -> None:
        """Have the node serve any other request, and continue with its answer."""
        request.id = max(self.tasks, default=0) + 1
        self._serve(request, then)

    def _serve(self, request: Request, then: Callable[[Any], object]) -> None:
        # The service checks the request, and a refusal ends the call.
        self._then, self._request, self._authorized = then, request, True
        self._asked_at = self.backend.member.loop.time()
        self._service.serve(self, request)

    @property
    def awaits_read(self) -> bool:
        """Whether it waits for this node's state to be current, and so may be ended safely."""
        return self._then is not None and self._request is None

    def _continue(self, *arguments: object) -> None:
        then, self._then, self._request = self._then, None, None
        if then is not None:
            self._service.rounds.later(partial(self._step, then, arguments, False))

    def proposal_applied(self, request_id: int, applied: Applied) -> None:
        if applied.outcome != _APPLIED:
            self.request_failed(request_id, refused_by_machine(applied))
            return
        self._continue(_parse_result(applied.result or b""))

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        self._continue()

    def send(self, response: Response) -> None:
        if response.HasField("error"):
            self.request_failed(response.id, error_from_message(response.error))
        else:
            self._continue(response)

    def send_encoded(self, request_id: int, encoded: bytes, *, more: bool = False) -> None:
        self.send(parse_response(encoded))

    def request_failed(self, request_id: int, error: AdminError) -> None:
        if self._may_repeat(error):
            self._service.rounds.later(
                partial(self._step, self._repeat, (error,), False), _REPEAT_SECONDS
            )
        else:
            self._then = self._request = None
            self.later(self.fail, error)

    def _seconds_left(self) -> float:
        """Return how much longer its request may wait for a leader: as long as in etcd."""
        consensus = self.backend.member.consensus
        seconds = REQUEST_TIMEOUT_MS / 1000 + LEADERLESS_ELECTIONS * consensus.election_timeout
        if self.deadline_ms:
            seconds = min(seconds, self.deadline_ms / 1000)
        return self._asked_at + seconds - consensus.loop.time()

    def _may_repeat(self, error: AdminError) -> bool:
        request, consensus = self._request, self.backend.member.consensus
        if self.gone or error.code not in _LEADER_CODES or consensus.closing or consensus.failed:
            return False
        harmless = request is None or request.HasField("leases")
        if not (harmless or error.outcome is Outcome.NOT_APPLIED):
            return False
        return self._seconds_left() > _REPEAT_SECONDS + _REPEAT_SECONDS_LEFT_MIN

    def _repeat(self, error: AdminError) -> None:
        if (left := self._seconds_left()) <= 0:
            raise error
        if (request := self._request) is None:
            if (refused := self.backend.member.consensus.read(self, 0, None, left)) is not None:
                raise refused
        else:
            request.deadline_ms = math.ceil(left * 1000)
            self._service.serve(self, request)

    def audit_range(self, wanted: Message, revision: int) -> None:
        """Log a bulk read."""
        self._service.audit.bulk_range(self.user, wanted, revision=revision)

    def audit_lease(self, lease: int) -> None:
        """Log a bulk read of a lease's keys."""
        self._service.audit.bulk_lease(self.user, lease)

    def audit_watch(self, wanted: KvWatch) -> None:
        """Log the start of a watch."""
        self._service.audit.watch(self.user, wanted)

    # --- answering ----------------------------------------------------------------------------

    def _respond(self, response: Message) -> Iterator[None] | None:
        if not self._authorized:
            raise RuntimeError("a method has answered without asking the gate")
        return self.responder.send(response)

    def answer(self, response: Message) -> None:
        """Send the only response, and end the call."""
        rest = self._respond(response)
        if rest is None:
            self.end()
        else:
            self.later(self._run_steps, rest, lambda _: self.end(), costly=True)

    def answer_header(self, result: KvResult) -> None:
        """Answer with nothing but the revision of a command's result."""
        self.responder.send_header(self.backend.header(result.revision))
        self.end()

    def answer_in_steps(self, steps: Steps[Message], *, reads: bool = True) -> None:
        """Answer with the result of ``steps``; with ``reads``, within `LONG_READS_MAX`."""
        if reads:
            self._long_read = steps
            queue = self.backend.long_reads[self.account]
            queue.append(self)
            if len(queue) > LONG_READS_MAX:
                return
        self._run_steps(steps, self.answer)

    def _run_steps(self, steps: Iterator[None], then: Callable[[Any], None]) -> None:
        try:
            next(steps)
        except StopIteration as done:
            result = done.value
        else:
            self.later(self._run_steps, steps, then, costly=True)
            return
        then(result)

    async def emit(self, response: Message) -> None:
        """Send one response of a stream, from a task."""
        for _ in self._respond(response) or ():
            await asyncio.sleep(0)

    def fail(self, error: Exception) -> None:
        """End the call with an error."""
        if isinstance(error, AdminError):
            self.end(errors.from_admin(error))
        elif isinstance(error, CommandRefused):
            self.end(errors.from_refusal(error))
        elif isinstance(error, EtcdError):
            self.end(error)
        else:
            self._service.contain(error)
            self.end(EtcdError(Status.INTERNAL, f"the request failed: {type(error).__name__}"))

    def end(self, error: EtcdError | None = None) -> None:
        """End the call, and notify its client."""
        if not self.gone:
            responder = self.responder
            self.cancel()
            responder.end(error)

    def cancel(self) -> None:
        """End the call without an answer: its client is gone. A proposal may still be applied."""
        self.gone = True
        self._then = self._request = None
        # The two refer to each other, and a large answer must not wait for the garbage collector.
        self.responder = _NULL_RESPONDER
        if self.tasks or self._own_tasks:
            for task in (*self.tasks.values(), *(self._own_tasks or ())):
                task.cancel()
        self.backend.waiting.discard(self)
        if self._long_read is not None:
            self._end_long_read()

    def _end_long_read(self) -> None:
        self._long_read = None
        reads = self.backend.long_reads[self.account]
        was_running = reads.index(self) < LONG_READS_MAX
        reads.remove(self)
        if not reads:
            del self.backend.long_reads[self.account]
        elif was_running and len(reads) >= LONG_READS_MAX:
            following = reads[LONG_READS_MAX - 1]
            assert following._long_read is not None
            steps = following._long_read
            following.later(following._run_steps, steps, following.answer, costly=True)

    # --- for tasks ----------------------------------------------------------------------------

    def invoke(
        self, method: Callable[["EtcdCall", Any], None], request: Message
    ) -> "asyncio.Future[Any]":
        """Make another call for the same client; it continues even if this one ends."""
        responder = _FutureResponder(self.backend.member.loop.create_future())
        call = EtcdCall(self.backend, self.user, self.account, responder)
        call.deadline_ms = self.deadline_ms
        call.later(method, call, request)
        return responder.future


class _FutureResponder(_NullResponder):
    """A responder that completes a future."""

    def __init__(self, future: "asyncio.Future[Any]") -> None:
        self.future = future
        # Retrieve its error: the awaiting task may have been cancelled.
        future.add_done_callback(lambda done: done.cancelled() or done.exception())

    def send(self, message: Message) -> None:
        if not self.future.done():
            self.future.set_result(message)

    def end(self, error: EtcdError | None) -> None:
        if error is not None and not self.future.done():
            self.future.set_exception(error)
