"""Proposes the calls that an object receives in one turn of the event loop as one log entry.

A batch gets one attempt. If that does not give a call its result, the caller continues alone, with
its own deadline and retries.
"""

import asyncio
import time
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
from raftwire.errors import AdminError

_CALLS_MAX: Final = 256
_BYTES_MAX: Final = 128 * 1024
"""A batch is proposed at once when it has this many calls or bytes."""

Answer = asyncio.Future[bytes | Unanswered | None]


class Batcher:
    """Collects the calls of one object; for use in the node's event loop only.

    Args:
        name: The object's state machine in the cluster; empty for the default one.
        timeout: The default timeout of a call, in seconds.

    Attributes:
        seconds: The timeout of a batch. A call with a shorter one cannot be part of it.
    """

    def __init__(self, access: Access, machine: ObjectMachine, name: str, timeout: float) -> None:
        self.seconds = min(timeout, ATTEMPT_SECONDS)
        self._access = access
        self._machine = machine
        self._name = name
        self._calls: list[Call] = []
        self._answers: list[Answer] = []
        self._bytes = 0

    def add(self, call: Call, loop: asyncio.AbstractEventLoop) -> Answer:
        """Add a call to the next batch; return the future of its result."""
        size = len(call.args) + len(call.kwargs)
        if len(self._calls) >= _CALLS_MAX or self._bytes + size > _BYTES_MAX:
            self.flush()
        if not self._calls:
            loop.call_soon(self.flush)
        answer: Answer = loop.create_future()
        self._calls.append(call)
        self._answers.append(answer)
        self._bytes += size
        return answer

    def flush(self) -> None:
        """Propose the calls that were collected."""
        if not self._calls:
            return
        calls, answers, machine = self._calls, self._answers, self._machine
        self._calls, self._answers, self._bytes = [], [], 0
        key = new_key()
        finish = partial(_answer_callers, answers, key, time.monotonic())
        if not self._access.is_runnable:
            finish(self._access.not_running())
            return
        command = batch_command(calls, machine.seen, machine.version)
        refusal = self._access.running().consensus.propose(
            CallbackClient(finish), 0, command, key, self.seconds, self._name
        )
        if refusal is not None:
            finish(refusal)


def _answer_callers(
    answers: list[Answer], key: str, started: float, outcome: Applied | AdminError
) -> None:
    error, results = None, []
    if isinstance(outcome, AdminError):
        error = outcome
    elif outcome.outcome == ApplyOutcome.APPLIED:
        results = results_in(outcome.result)
    count = len(results)
    for position, answer in enumerate(answers):
        if not answer.cancelled():
            answer.set_result(
                results[position] if position < count else Unanswered(key, position, started, error)
            )
