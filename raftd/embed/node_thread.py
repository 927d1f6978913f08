"""The thread and the event loop of a `BlockingNode`, from one start to its stop."""

import asyncio
import math
import signal
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from typing import Any, TypeVar

from raftwire._transport._waits import Waits, mark_node_thread, start_thread
from raftwire.errors import AdminError

T = TypeVar("T")

Step = Callable[[], Coroutine[Any, Any, None]]


class DaemonThread(threading.Thread):
    """A thread for whose end a signal handler may wait, even if it has interrupted such a wait."""

    def __init__(self, target: Callable[[], None], name: str) -> None:
        super().__init__(target=target, name=name, daemon=True)
        self._has_begun = self._is_joined = False
        self._ended = Waits()

    def run(self) -> None:
        self._has_begun = True
        mark_node_thread()
        try:
            super().run()
        finally:
            self._ended.end()

    def wait(self, seconds: float = math.inf) -> bool:
        """Return whether it has ended in time, or not begun; it must then do nothing if it runs."""
        if not self._has_begun:
            return True
        if not ends_within(self._ended, seconds):
            return False
        if not self._is_joined:
            self._is_joined = True
            self.join()
        return True


class NodeThread:
    """Starts a node in a thread, and stops it when it is asked to.

    A signal handler may raise at any point of the caller. So the thread takes all steps itself, and
    callers only make requests, which can be repeated, and wait without holding a mutex.
    """

    def __init__(self, start: Step) -> None:
        self._start, self._context = start, copy_context()
        self._stop: Step | None = None
        self._thread = DaemonThread(self._run, "raftd")
        self._starter_id = threading.get_native_id()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._stopping = asyncio.Event()
        self._starting: asyncio.Task[None] | None = None
        self._is_inherited = False
        self._started = Waits()
        self._error: BaseException | None = None

    @property
    def is_current(self) -> bool:
        return self._thread is threading.current_thread()

    @property
    def is_stopping(self) -> bool:
        return self._stop is not None

    def start(self) -> bool:
        """Wait for the start; False if a stop has ended it. After an exception, stop and join."""
        start_thread(self._thread)
        ends_within(self._started, math.inf)
        if self._starting is None or self._starting.cancelled():
            return False
        self._starting.result()
        return True

    def request_stop(self, stop: Step) -> None:
        self._stop = self._stop or stop
        if self._loop is not None:
            with suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._stopping.set)

    def join(self) -> BaseException | None:
        """Wait for the stop that was requested; return the error that has ended the thread."""
        self._thread.wait()
        return self._error

    def forked(self) -> None:
        """Suspend the thread for ever in a forked child, which has it if it is gevent's greenlet.

        It would write to the parent's data. Ending it would run its cleanup, which does so too.
        """
        self._is_inherited = True
        if self._loop is not None:
            with suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(ends_within, Waits(), math.inf)
                getattr(self._loop, "_ready", deque()).rotate()  # Before all other callbacks.

    def _run(self) -> None:
        try:
            if self._stop is None and not self._is_inherited:
                self._block_sigpipe()
                self._run_loop()
        except BaseException as error:
            self._error = error
        finally:
            self._started.end()

    def _block_sigpipe(self) -> None:
        """Keep a write to a client that has left from ending the program; asyncio does not."""
        # Only if needed, because children inherit the mask. A greenlet has the program's mask.
        is_thread = threading.get_native_id() != self._starter_id
        if is_thread and signal.getsignal(signal.SIGPIPE) != signal.SIG_IGN:
            signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGPIPE})

    def _run_loop(self) -> None:
        self._loop = loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
        loop.set_default_executor(_Resolver(4, "raftd"))
        try:
            serving = loop.create_task(self._serve())
            # After the stop, the other tasks are calls of other threads, which now fail.
            while tasks := asyncio.all_tasks(loop):
                # asyncio raises these of a task here too. Its caller gets them; the node goes on.
                with suppress(SystemExit, KeyboardInterrupt):
                    loop.run_until_complete(asyncio.wait(tasks))
            serving.result()
        finally:
            with suppress(RuntimeError):  # An ending program may not start the thread for this.
                loop.run_until_complete(loop.shutdown_default_executor())
            loop.close()

    async def _serve(self) -> None:
        self._starting = starting = asyncio.create_task(self._start(), context=self._context)
        starting.add_done_callback(lambda _: self._started.end())
        while self._stop is None:
            await self._stopping.wait()
        starting.cancel()  # It may wait for a member to join, or for the directory.
        await asyncio.gather(starting, return_exceptions=True)
        await self._stop()


def ends_within(waits: Waits, seconds: float) -> bool:
    """Wait like ``Event.wait``, whose mutex an interrupt can leave locked."""
    with suppress(AdminError):
        waits.sleep(seconds)
    return waits.ended


class _Resolver(ThreadPoolExecutor):
    """Resolves the names of members; in the caller's thread once the main thread has ended."""

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        with suppress(RuntimeError):
            return super().submit(function, *args, **kwargs)
        future: Future[T] = Future()
        try:
            future.set_result(function(*args, **kwargs))
        except Exception as error:
            future.set_exception(error)
        return future
