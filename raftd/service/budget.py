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
from typing import Any, Final, TypeVar

ROUND_SECONDS: Final = 0.010
"""Time after the first request of a round of the event loop in which others are served too."""
SLOW_SECONDS: Final = 0.010
"""Processor time that no step of a request may exceed."""
READER_SHARE: Final = 0.1
"""Share of the event loop's time that one user with read-only access may take."""
READER_BURST: Final = 0.5
"""Seconds of the event loop's time that such a user may take at once after a pause."""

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


class Rounds:
    """Serves clients in turn, for `ROUND_SECONDS` in each round of the event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._ends = 0.0
        self._next_due = False
        self._waiting: deque[Callable[[], None]] = deque()
        # The steps of requests that wait for their turn, in order.
        self._turns: OrderedDict[object, None] = OrderedDict()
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
        if waiting := self._waiting:
            for _ in range(len(waiting)):
                if self.over():
                    return
                waiting.popleft()()

    def _pause(self, turn: object, account: Account) -> float | None:
        """Return how long a step must wait; None if it may run now, being first in line."""
        if pause := account.pause():
            self._turns.pop(turn, None)
            return pause
        self._turns.setdefault(turn)
        return None if next(iter(self._turns)) is turn and not self.over() else 0.0

    def measured(self, step: Callable[[], T], account: Account) -> T:
        """Return what ``step`` returns; charge its time to the user that it is for."""
        started, worked = clock(), time.thread_time()
        try:
            return step()
        finally:
            account.charge(clock() - started)
            self.slow_steps += time.thread_time() - worked > SLOW_SECONDS

    @types.coroutine
    def run(self, work: Coroutine[Any, Any, T], account: Account) -> Generator[Any, Any, T]:
        """Run a request that may take long, each of its steps in its turn."""
        step: Callable[[], Any] = partial(work.send, None)
        while True:
            turn = object()
            try:
                while (pause := self._pause(turn, account)) is not None:
                    yield from asyncio.sleep(pause).__await__()
            except BaseException as error:
                step = partial(work.throw, error)
            finally:
                self._turns.pop(turn, None)
            try:
                waits_for = self.measured(step, account)
            except StopIteration as done:
                result: T = done.value
                return result
            try:
                step = partial(work.send, (yield waits_for))
            except BaseException as error:
                step = partial(work.throw, error)
