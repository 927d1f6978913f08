"""Limits the time that clients' requests take on the event loop, in total and for each user.

In one round of the loop clients are served for some milliseconds, then sockets, timers and the Raft
core have their turn. Long requests run in steps, and each step waits for its round. A read-only
user is also limited to a share of the loop's time: after a burst, its requests are delayed.
"""

import asyncio
import time
import types
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from itertools import islice
from typing import Any, Final, TypeVar

ROUND_SECONDS: Final = 0.010
"""Time after the first request of a round of the event loop in which others are served too."""
SLOW_SECONDS: Final = 0.010
"""Processor time that no step of a request may exceed."""
READER_SHARE: Final = 0.1
"""Share of the event loop's time that one user with read-only access may take."""
READER_BURST: Final = 0.5
"""Seconds of the event loop's time that such a user may take at once after a pause."""

_WOKEN_LEAST: Final = 8
"""Waiting tasks that are woken together at least."""
_WORKED_AGE_MAX: Final = SLOW_SECONDS / 50
"""Short steps share a reading of the processor time, since that is a system call."""

T = TypeVar("T")
clock = time.perf_counter


class Account:
    """The resources that one user consumes; if ``limited``, at most a share of the loop's time."""

    def __init__(self, *, limited: bool) -> None:
        self.limited = limited
        self.connections = 0
        self.running = 0  # Requests in flight other than proposals and queries; streams too.
        self._free_at = 0.0

    def charge(self, seconds: float) -> None:
        """Note that the event loop worked for this user for so long."""
        if self.limited:
            since = max(self._free_at, clock() - READER_BURST / READER_SHARE)
            self._free_at = since + seconds / READER_SHARE

    def pause(self) -> float:
        """Return how many seconds the user's requests must wait; 0: none."""
        return max(0.0, self._free_at - clock()) if self.limited else 0.0


def _throw(work: Coroutine[Any, Any, Any], errors: list[BaseException]) -> Any:
    """Raise an error in ``work``, and keep no reference to it in the frames of its traceback.

    That cycle would hold a cancelled request's connection until the garbage collector runs.
    """
    return work.throw(errors.pop())


class Rounds:
    """Serves clients in turn, for `ROUND_SECONDS` in each round of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._ends = 0.0
        self._next_due = False
        self._waiting: deque[Callable[[], None]] = deque()
        # The tasks that wait for their turn, in order, each with the future that wakes it.
        self._turns: OrderedDict[object, asyncio.Future[None]] = OrderedDict()
        self._turns_taken = 0  # Since tasks were last woken.
        self._worked = self._worked_at = 0.0  # The thread's processor time, and when it was read.
        self.slow_steps = 0
        """Steps of requests that took more than `SLOW_SECONDS` of processor time."""

    def over(self) -> bool:
        """Return whether requests have used up their time in this round."""
        if self._next_due:
            return clock() >= self._ends
        self._next_due = True
        self._ends = clock() + ROUND_SECONDS
        self._loop.call_soon(self._next)
        return False

    def later(self, work: Callable[[], None], pause: float = 0.0) -> None:
        """Call ``work`` in a later round, after ``pause`` seconds at the earliest."""
        if pause:
            self._loop.call_later(pause, work)
            return
        self._waiting.append(work)
        if not self._next_due:
            self.over()  # Schedules the next round.

    def _next(self) -> None:
        self._next_due = False
        if self._turns:
            self._wake_tasks()
        if waiting := self._waiting:
            for _ in range(len(waiting)):
                if self.over():
                    return
                waiting.popleft()()

    def _wake_tasks(self) -> None:
        """Wake a few more tasks than ran last time; waking all would cost quadratic time."""
        self.over()  # Schedules the next round, in which they run.
        if next(iter(self._turns.values())).done():
            return  # Those woken last have not run yet.
        count, self._turns_taken = self._turns_taken * 3 // 2 + _WOKEN_LEAST, 0
        for woken in islice(self._turns.values(), count):
            if not woken.done():
                woken.set_result(None)

    async def _wait_for_turn(self, account: Account) -> None:
        """Return when the user has no pause, no task has waited longer, and the round has time."""
        turn = object()
        try:
            while True:
                if pause := account.pause():
                    self._turns.pop(turn, None)
                    await asyncio.sleep(pause)
                elif not self.over() and next(iter(self._turns), turn) is turn:
                    self._turns_taken += 1
                    return
                else:
                    woken = self._turns[turn] = self._loop.create_future()
                    await woken
        finally:
            self._turns.pop(turn, None)

    def measured(self, step: Callable[[], T], account: Account) -> T:
        """Return what ``step`` returns; charge its time to the user that it is for."""
        started = clock()
        if started - self._worked_at > _WORKED_AGE_MAX:
            self._worked, self._worked_at = time.thread_time(), started
        worked = self._worked
        try:
            return step()
        finally:
            seconds = clock() - started
            account.charge(seconds)
            if seconds > SLOW_SECONDS:
                self.slow_steps += time.thread_time() - worked > SLOW_SECONDS

    @types.coroutine
    def run(self, work: Coroutine[Any, Any, T], account: Account) -> Generator[Any, Any, T]:
        """Run a request that may take long, each of its steps in its turn."""
        step: Callable[[], Any] = partial(work.send, None)
        while True:
            try:
                yield from self._wait_for_turn(account).__await__()
            except BaseException as error:
                step = partial(_throw, work, [error])
            try:
                waits_for = self.measured(step, account)
            except StopIteration as done:
                result: T = done.value
                return result
            try:
                step = partial(work.send, (yield waits_for))
            except BaseException as error:
                step = partial(_throw, work, [error])
