"""Proposes the calls of an object: those of one turn of the event loop as one log entry.

A batch gets one attempt. If that does not give a call its result, the caller continues alone, with
its own deadline and retries.

A member applies all committed calls in one turn of its event loop, and sends no heartbeat
meanwhile. So the calls in flight are limited by a window of slots, of which a slow call takes
several. The other calls wait in order.
"""

import asyncio
import math
import time
from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from raftd.consensus.pending import CallbackClient
from raftd.embed.member_handle import MemberHandle
from raftd.objects.apply.machine import ObjectMachine
from raftd.objects.calling.retries import ATTEMPT_SECONDS, Unanswered
from raftd.objects.format.batch import batch_command, results_in
from raftd.objects.format.calls import ObjectCall
from raftd.objects.format.features import features_at
from raftd.service.answers import refused_by_machine
from raftd.state_machine.applier import Applied, ApplyOutcome
from raftwire.admin import new_key
from raftwire.errors import AdminError, Code, Outcome

_CALLS_MAX: Final = 256
_BYTES_MAX: Final = 128 * 1024
"""Limits of one batch."""

_IN_FLIGHT_MAX: Final = 4 * _CALLS_MAX
"""Slots of the window. A call takes at least one until it is answered."""

_IN_FLIGHT_LEAST: Final = 8
"""Calls that fit in the window however slow they are, or before their method has been measured."""

_WINDOW_TIME: Final = 1 / 8
"""Time to apply a full window, as a part of the election timeout. Other members and objects have
windows of their own."""

Answer = asyncio.Future[bytes | Unanswered | None]


@dataclass(slots=True)
class _Batch:
    deadline: float  # By `time.monotonic`.
    calls: list[ObjectCall] = field(default_factory=list)
    answers: list[Answer] = field(default_factory=list)
    size: int = 0  # Bytes of the arguments.
    started: float = field(default_factory=time.monotonic)
    key: str = field(default_factory=new_key)

    def split(self, count: int) -> "_Batch":
        """Remove the first calls, and return them as a batch of their own."""
        first = _Batch(self.deadline, self.calls[:count], self.answers[:count], 0, self.started)
        del self.calls[:count], self.answers[:count]
        return first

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


@dataclass(slots=True)
class _Single:
    """One attempt of a call that has a log entry of its own."""

    deadline: float
    calls: list[ObjectCall]
    answer: asyncio.Future[bytes | None]
    command: bytes
    key: str
    has_waited: bool = False

    def finish(self, outcome: Applied | AdminError) -> None:
        if self.answer.cancelled():
            return
        if isinstance(outcome, AdminError):
            self.answer.set_exception(outcome)
        elif outcome.outcome == ApplyOutcome.APPLIED:
            self.answer.set_result(outcome.result)
        else:
            self.answer.set_exception(refused_by_machine(outcome))


_Entry = _Batch | _Single
_Queue = deque[tuple[_Entry, asyncio.TimerHandle]]
"""Entries that are not proposed yet, with the timers of their deadlines. An expired one has no
calls."""


class Batcher:
    """Collects the calls of one object; for use in the node's event loop only.

    Args:
        name: The object's state machine in the cluster; empty for the default one.
        timeout: Seconds within which a batch ends, so no call in it may have a shorter timeout.
    """

    def __init__(
        self, access: MemberHandle, machine: ObjectMachine, name: str, timeout: float
    ) -> None:
        self._access = access
        self._machine = machine
        self._name = name
        self._timeout = timeout
        self._open: _Batch | None = None  # The batch of this turn that can take more calls.
        self._waiting: _Queue = deque()
        self._retries: _Queue = deque()  # They have waited once, and so come first.
        self._in_flight = 0  # In slots.

    def add(self, call: ObjectCall, loop: asyncio.AbstractEventLoop) -> Answer:
        """Add a call to the next batch; return the future of its result."""
        batch, size = self._open, len(call.args) + len(call.kwargs)
        if batch is None or len(batch.calls) >= _CALLS_MAX or batch.size + size > _BYTES_MAX:
            if batch is None:
                loop.call_soon(self.flush)
            batch = self._open = _Batch(time.monotonic() + self._timeout)
            self._enqueue(self._waiting, batch, loop)
        answer: Answer = loop.create_future()
        batch.calls.append(call)
        batch.answers.append(answer)
        batch.size += size
        return answer

    def add_alone(
        self, call: ObjectCall, command: bytes, key: str, deadline: float, *, is_retry: bool
    ) -> asyncio.Future[bytes | None]:
        """Make one attempt with an entry of its own; it ends as `MemberHandle.propose` does."""
        loop = self._access.running().loop
        single = _Single(deadline, [call], loop.create_future(), command, key)
        self._enqueue(self._retries if is_retry else self._waiting, single, loop)
        self.flush()
        single.has_waited = True
        return single.answer

    def _enqueue(self, queue: _Queue, entry: _Entry, loop: asyncio.AbstractEventLoop) -> None:
        timer = loop.call_later(entry.deadline - time.monotonic(), self._expire, entry)
        queue.append((entry, timer))

    def _expire(self, entry: _Entry) -> None:
        if entry is self._open:
            self._open = None
        entry.finish(_not_sent())
        entry.calls.clear()

    def flush(self, *, closing: bool = False) -> None:
        """Propose the calls that were collected, as far as the window allows.

        Args:
            closing: This is the last chance, so a window of calls is sent, however slow they are.
        """
        self._open = None
        limit = _IN_FLIGHT_MAX + (self._in_flight if closing else 0)
        while (queue := self._retries or self._waiting) and self._in_flight < limit:
            entry, timer = queue[0]
            count, slots = self._fitting(entry.calls, limit - self._in_flight, closing)
            if isinstance(entry, _Batch) and count < len(entry.calls):
                entry = entry.split(count)
            else:
                queue.popleft()
                timer.cancel()
            if count and (refusal := self._propose(entry, slots)) is not None:
                entry.finish(refusal)
            else:
                self._in_flight += slots

    def _fitting(self, calls: list[ObjectCall], free: int, closing: bool) -> tuple[int, int]:
        """Return how many of the first calls fill the free slots, and the slots that they take."""
        member = self._access.member
        if closing or member is None:
            return min(len(calls), free), min(len(calls), free)
        slot_seconds = member.config.election_timeout * _WINDOW_TIME / _IN_FLIGHT_MAX
        costs, most = self._machine.costs.seconds, _IN_FLIGHT_MAX / _IN_FLIGHT_LEAST
        method, each, slots = "", 0, 0
        for count, call in enumerate(calls):
            if slots >= free:
                return count, slots
            if call.name != method:
                method = call.name
                each = math.ceil(min(costs.get(method, math.inf) / slot_seconds, most)) or 1
            slots += each
        return len(calls), slots

    def _propose(self, entry: _Entry, slots: int) -> AdminError | None:
        if not self._access.is_runnable:
            return self._access.not_running()
        member, machine = self._access.running(), self._machine
        seconds = min(entry.deadline - time.monotonic(), ATTEMPT_SECONDS)
        if isinstance(entry, _Single) and not entry.has_waited:
            seconds = max(seconds, 0.001)  # The error of a last attempt names the real obstacle.
        if seconds <= 0:
            return _not_sent()
        client = CallbackClient(partial(self._answered, entry, slots, member.loop))
        if isinstance(entry, _Single):
            return member.versions.checks.propose(
                client, entry.command, entry.key, seconds, self._name
            )
        utf8 = features_at(member.versions.current).utf8_text
        command = batch_command(entry.calls, machine.seen, machine.version, utf8=utf8)
        # A refusal need not be confirmed, since the calls continue alone.
        return member.consensus.propose(client, 0, command, entry.key, seconds, self._name)

    def _answered(
        self,
        entry: _Entry,
        slots: int,
        loop: asyncio.AbstractEventLoop,
        outcome: Applied | AdminError,
    ) -> None:
        self._in_flight -= slots
        entry.finish(outcome)
        if self._waiting or self._retries:
            loop.call_soon(self.flush)


def _not_sent() -> AdminError:
    return AdminError(
        Code.TIMEOUT,
        "earlier calls of the object have used up the time of this one; it was not sent",
        hint="check that the cluster has a leader; make fewer calls at once, or raise call_timeout",
        outcome=Outcome.NOT_APPLIED,
        retryable=True,
    )
