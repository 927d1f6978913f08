"""Access to the member of an embedded node, from any thread or event loop of its process."""

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from functools import partial
from typing import Any, Generic, TypeVar

from raftd.consensus.cluster_view import ClusterView, outvoted_error
from raftd.consensus.pending import FutureClient
from raftd.embed import host
from raftd.member import Member
from raftd.service.answers import refused_by_machine
from raftd.state_machine.applier import Applied, ApplyOutcome
from raftd.storage.log_store import LogStore
from raftd.storage.standing import load_standing
from raftd.telemetry.logger import new_log
from raftwire._transport._waits import BLOCK_MAX_S, new_rlock
from raftwire.errors import AdminError, Code
from raftwire.limits import REQUEST_TIMEOUT_MS_MAX

T = TypeVar("T")


class _BlockingCall(Generic[T]):
    """A coroutine for which another thread waits.

    Not a `Future`: an interrupt of the waiting thread can leave the mutex of that locked, and the
    node's thread would then wait for it for ever.
    """

    def __init__(self, work: Coroutine[Any, Any, T]) -> None:
        self._work = work
        self._loop: asyncio.AbstractEventLoop | None = None
        self._task: asyncio.Task[T] | None = None
        self._running = threading.Lock()
        self._running.acquire()

    def begin(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        loop.call_soon_threadsafe(self._begin)

    def _begin(self) -> None:
        self._task = asyncio.create_task(self._work)
        self._task.add_done_callback(self._ended)

    def _ended(self, task: "asyncio.Task[T]") -> None:
        if not task.cancelled():
            task.exception()  # Or asyncio would log it if the caller has gone.
        self._running.release()

    def cancel(self) -> None:
        if self._loop is not None:
            with suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self._task is None:
            self._work.close()
        else:
            self._task.cancel()

    def wait(self) -> None:
        while not self._running.acquire(True, BLOCK_MAX_S):
            pass

    def result(self) -> T:
        assert self._task is not None
        if self._task.cancelled():
            raise CancelledError
        return self._task.result()


class MemberHandle:
    """The member while it runs, and the reason if it does not.

    Attributes:
        member: None unless it runs in this process.
        failure: The error that has stopped it.
        closed: The program has closed it.
    """

    def __init__(self, node_id: int) -> None:
        self.node_id = node_id
        self.member: Member | None = None
        self.failure: BaseException | None = None
        self.closed = False
        # Outlasts `member` during a close, when a verdict can still come, and in a forked child.
        self._view: ClusterView | None = None
        self._verdict: AdminError | None = None  # Counts while there is no view.
        self._verdicts_at_start = self._verdicts_at_stop = 0
        self._pid = 0
        self._thread = 0
        self._lock = new_rlock()  # No work is handed to a member that was withdrawn.

    def load_verdict(self, store: LogStore) -> None:
        """Refuse reads before an outvoted state is loaded into the objects."""
        if index := load_standing(store).outvoted_at:
            self._verdict = outvoted_error(self.node_id, index)

    def publish(self, member: Member) -> None:
        """Record that the member runs in this thread."""
        self._verdicts_at_start = self._verdicts_at_stop
        self._view = member.consensus.cluster
        self.member, self.closed = member, False
        self._pid, self._thread = os.getpid(), threading.get_ident()

    def withdraw(self) -> None:
        with self._lock:
            self.member, self.closed = None, True

    def keep_verdict(self) -> None:
        """Record the last verdict of a member that stops."""
        self._verdict, self._verdicts_at_stop = self.outvoted_error(), self.times_outvoted
        self._view = None

    def forked(self) -> None:
        """Forget the member, in a forked child of its process."""
        self.member, self._lock = None, new_rlock()

    @property
    def is_runnable(self) -> bool:
        return self.member is not None and self.failure is None

    @property
    def in_own_thread(self) -> bool:
        """Whether the caller is in the thread of the member's event loop."""
        return self._thread == threading.get_ident() and self.member is not None

    def running(self) -> Member:
        """Return the member; raise its failure, or AdminError if it does not run."""
        host.notice_fork()
        member = self.member
        if self.failure is not None:
            raise self.failure
        if member is None:
            raise self.not_running()
        return member

    def serving(self) -> Member:
        """Return the member for a read of its state; AdminError also if it is outvoted."""
        member = self.running()
        if member.consensus.cluster.outvoted_at:
            raise member.consensus.cluster.outvoted_error()
        return member

    def outvoted_error(self) -> AdminError | None:
        """Return the refusal of reads if the objects have the state of an outvoted member."""
        if (view := self._view) is None:
            return self._verdict and self._verdict.with_traceback(None)
        return view.outvoted_error() if view.outvoted_at else None

    def inherit_verdict(self, former: "MemberHandle") -> None:
        """Refuse reads until the start if an object still has the state of an outvoted member."""
        self._verdict = self._verdict or former.outvoted_error()

    @property
    def times_outvoted(self) -> int:
        """The sum of `ClusterView.times_outvoted` over all starts."""
        if (view := self._view) is None:
            return self._verdicts_at_stop
        return self._verdicts_at_start + view.times_outvoted

    def not_running(self) -> AdminError:
        if self._pid == os.getpid():
            hint = "it runs from start() to close(), or inside `with`"
        else:
            hint = (
                "call start(), after the program has forked; for several processes, such as the"
                " workers of a web server, use raftd.SharedNode"
            )
        message = f"node {self.node_id} does not run in this process"
        # In a child of the node's process it never will.
        retryable = self._pid in (0, os.getpid())
        details = {"reason": "closed"} if self.closed else {}
        return AdminError(
            Code.SHUTTING_DOWN, message, hint=hint, retryable=retryable, details=details
        )

    # --- from other threads -------------------------------------------------------------------

    def submit(self, work: Coroutine[Any, Any, T]) -> Future[T]:
        """Run a coroutine in the member's event loop."""
        return self._hand_over(work, partial(asyncio.run_coroutine_threadsafe, work))

    def _hand_over(
        self, work: Coroutine[Any, Any, Any], schedule: Callable[[asyncio.AbstractEventLoop], T]
    ) -> T:
        host.notice_fork()
        loop = None
        try:
            with self._lock:
                loop = self.running().loop
                return schedule(loop)
        except BaseException:
            if loop is None:  # Otherwise the loop may be running it.
                work.close()
            raise

    def wait(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the member's event loop, and block until it ends."""
        if self.in_own_thread:
            work.close()
            raise RuntimeError(
                "this would block the event loop of the node that it waits for; await the call"
                " instead, as in `await d.set.aio(key, value)`"
            )
        call = _BlockingCall(work)
        try:
            self._hand_over(work, call.begin)
            call.wait()
        except BaseException:
            call.cancel()
            raise
        return call.result()

    async def wait_async(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine in the member's event loop, and await it from any event loop."""
        return await (work if self.in_own_thread else asyncio.wrap_future(self.submit(work)))

    # --- in the member's event loop -----------------------------------------------------------

    def start_task(self, work: Coroutine[Any, Any, None], name: str) -> "asyncio.Task[None]":
        """Start a task that nobody awaits, and log its exception.

        asyncio would do so only when the task is freed, and never after ``cancel()``.
        """
        task = asyncio.create_task(work, name=name)
        task.add_done_callback(self._task_ended)
        return task

    def _task_ended(self, task: "asyncio.Task[None]") -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None and self.is_runnable:  # Every wait raises once the node has stopped.
            log = new_log(node=self.node_id, task=task.get_name())
            log.error("background task failed", hint="restart the node", exc_info=error)

    async def propose(self, command: bytes, key: str, seconds: float, machine: str) -> bytes | None:
        """Return the result of a command; None if it is a repetition whose result was not kept."""
        client, seconds = FutureClient(), min(seconds, REQUEST_TIMEOUT_MS_MAX / 1000)
        refused = self.running().versions.checks.propose(client, command, key, seconds, machine)
        applied: Applied = await client.result(refused)
        if applied.outcome != ApplyOutcome.APPLIED:
            raise refused_by_machine(applied)
        return applied.result

    async def read_barrier(self, seconds: float) -> None:
        client, seconds = FutureClient(), min(seconds, REQUEST_TIMEOUT_MS_MAX / 1000)
        await client.result(self.running().consensus.read(client, 0, None, seconds))

    async def wait_for(self, condition: Callable[[], T], timeout: float | None = None) -> T:
        async with asyncio.timeout(timeout):
            while not (found := condition()):
                await self.running().consensus.changed()
            return found
