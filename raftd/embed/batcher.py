"""Proposes the calls that an object receives in one turn of the event loop as one log entry.

A batch gets one attempt. If that does not give a call its result, the caller continues alone, with
its own deadline and retries.
"""

import asyncio
import time
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from raftd.consensus.pending import CallbackClient
from raftd.embed.access import Access
from raftd.objects.batch import batch_command, results_in
from raftd.objects.calls import Call
from raftd.objects.machine import ObjectMachine
from raftd.objects.retries import ATTEMPT_SECONDS, Unanswered
from raftd.state_machine.applier import Applied, ApplyOutcome
from raftwire.admin import new_key
from raftwire.errors import AdminError, Code, Outcome

_CALLS_MAX: Final = 256
_BYTES_MAX: Final = 128 * 1024
"""Limits of one batch."""

_IN_FLIGHT_MAX: Final = 4 * _CALLS_MAX
"""Calls that may be proposed and not answered. A member applies all committed ones in one turn of
its event loop, so a larger burst could delay its heartbeats."""

Answer = asyncio.Future[bytes | Unanswered | None]


@dataclass(slots=True)
class _Batch:
    calls: list[Call] = field(default_factory=list)
    answers: list[Answer] = field(default_factory=list)
    size: int = 0  # Bytes of the arguments.
    started: float = field(default_factory=time.monotonic)
    key: str = field(default_factory=new_key)

    def finish(self, outcome: Applied | AdminError) -> None:
        """Give each caller its result, or let it continue alone."""
        error, results = None, []
        if isinstance(outcome, AdminError):
            error = outcome
        elif outcome.outcome == ApplyOutcome.APPLIED:
            results = results_in(outcome.result)
        for answer, result in zip(self.answers, results, strict=False):
            if not answer.cancelled():
                answer.set_result(result)
        for position, answer in enumerate(self.answers[len(results) :], len(results)):
            if not answer.cancelled():
                answer.set_result(Unanswered(self.key, position, self.started, error))


class Batcher:
    """Collects the calls of one object; for use in the node's event loop only.

    Args:
        name: The object's state machine in the cluster; empty for the default one.
        timeout: Seconds within which a batch ends, so no call in it may have a shorter timeout.
    """

    def __init__(self, access: Access, machine: ObjectMachine, name: str, timeout: float) -> None:
        self._access = access
        self._machine = machine
        self._name = name
        self._timeout = timeout
        self._open: _Batch | None = None  # The batch of this turn that can take more calls.
        self._waiting: deque[_Batch] = deque()
        self._in_flight = 0

    def add(self, call: Call, loop: asyncio.AbstractEventLoop) -> Answer:
        """Add a call to the next batch; return the future of its result."""
        batch, size = self._open, len(call.args) + len(call.kwargs)
        if batch is None or len(batch.calls) >= _CALLS_MAX or batch.size + size > _BYTES_MAX:
            if batch is None:
                loop.call_soon(self.flush)
            batch = self._open = _Batch()
            self._waiting.append(batch)
        answer: Answer = loop.create_future()
        batch.calls.append(call)
        batch.answers.append(answer)
        batch.size += size
        return answer

    def flush(self) -> None:
        """Propose the calls that were collected, as far as the limit allows."""
        self._open = None
        while self._waiting and self._in_flight < _IN_FLIGHT_MAX:
            batch = self._waiting.popleft()
            if (refusal := self._propose(batch)) is None:
                self._in_flight += len(batch.calls)
            else:
                batch.finish(refusal)

    def _propose(self, batch: _Batch) -> AdminError | None:
        if not self._access.is_runnable:
            return self._access.not_running()
        seconds = min(batch.started + self._timeout - time.monotonic(), ATTEMPT_SECONDS)
        if seconds <= 0:
            return AdminError(
                Code.TIMEOUT,
                "earlier calls of the object have used up the time of this one; it was not sent",
                hint="make fewer calls at once, or raise call_timeout",
                outcome=Outcome.NOT_APPLIED,
                retryable=True,
            )
        member, machine = self._access.running(), self._machine
        client = CallbackClient(partial(self._answered, batch, member.loop))
        command = batch_command(batch.calls, machine.seen, machine.version)
        return member.consensus.propose(client, 0, command, batch.key, seconds, self._name)

    def _answered(
        self, batch: _Batch, loop: asyncio.AbstractEventLoop, outcome: Applied | AdminError
    ) -> None:
        self._in_flight -= len(batch.calls)
        batch.finish(outcome)
        if self._waiting:
            loop.call_soon(self.flush)
