"""Makes writes durable: on the event loop while the disk is fast, in a thread while it is slow."""

import asyncio
import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, BinaryIO, Final, TypeVar

from raftd.telemetry.timing import Durations
from raftwire._transport._waits import mark_node_thread

T = TypeVar("T")

INLINE_SECONDS_MAX: Final = 0.0005
"""If flushes take longer on average, a thread waits for them."""

_SMOOTHING: Final = 0.1


class FlushTimes(Durations):
    """How long flushes take, with their running mean."""

    def __init__(self) -> None:
        super().__init__()
        self.mean = 0.0

    def add(self, seconds: float) -> None:
        """Note one flush, also in the mean."""
        self.mean += (seconds - self.mean) * _SMOOTHING
        self.note(seconds)


def one_at_a_time(sync: Callable[[], None]) -> Callable[[], None]:
    """Return a ``sync`` that the event loop may call while the `Flusher` is in it."""
    lock = threading.Lock()

    def locked() -> None:
        with lock:
            sync()

    return locked


class Flusher:
    """A thread that flushes when asked, then calls ``done`` on the event loop."""

    def __init__(
        self,
        loop: Any,
        sync: Callable[[], None],
        done: Callable[[int, float, BaseException | None], None],
    ) -> None:
        self._loop = loop
        self._sync = sync
        self._done = done
        self._marks: queue.SimpleQueue[int | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def flush(self, mark: int) -> None:
        """Flush in the thread, then call ``done`` with ``mark``."""
        if self._thread is None:
            thread = threading.Thread(target=self._run, name="flush", daemon=True)
            try:
                thread.start()
            except RuntimeError:  # The main thread of a program that embeds the node has ended.
                self._loop.call_soon(self._done, mark, *self._flush())
                return
            self._thread = thread
        self._marks.put(mark)

    def _flush(self) -> tuple[float, BaseException | None]:
        started = time.perf_counter()
        failure: BaseException | None = None
        try:
            self._sync()
        except BaseException as error:
            failure = error
        return time.perf_counter() - started, failure

    def _run(self) -> None:
        mark_node_thread()
        while (mark := self._marks.get()) is not None:
            seconds, failure = self._flush()
            try:
                self._loop.call_soon_threadsafe(self._done, mark, seconds, failure)
            except RuntimeError:
                return  # The loop is closed.

    def close(self) -> None:
        """Wait for the running flush and end the thread."""
        if self._thread is not None:
            self._marks.put(None)
            self._thread.join()
            self._thread = None


SETTLE_BYTES: Final = 8 * 1024 * 1024
"""A large file is flushed at intervals of this size: one flush at its end would delay every other
write for long."""


class Threads:
    """Worker threads for calls that block on the disk."""

    def __init__(self) -> None:
        # Not the default executor: these threads end with the member, on any event loop.
        self._executor = ThreadPoolExecutor(4, "raftd")
        self._closed = False
        self._running: set[asyncio.Future[Any]] = set()

    async def run(self, action: Callable[[], T]) -> T:
        """Run ``action`` in a thread and return its result."""
        try:
            future = asyncio.get_running_loop().run_in_executor(self._executor, action)
        except RuntimeError:
            if self._closed:
                raise
            return action()  # Python starts no such work once the main thread has ended.
        self._running.add(future)
        future.add_done_callback(self._ended)
        await asyncio.wait([future])  # It goes on if the caller is cancelled.
        return future.result()

    def _ended(self, future: asyncio.Future[Any]) -> None:
        self._running.discard(future)
        # A cancelled caller closes the file that its call uses; asyncio must not log that failure.
        future.exception()

    async def in_steps(
        self, step: Callable[[], bool], stream: BinaryIO, settle: Callable[[], None]
    ) -> None:
        """Call ``step`` until it returns False, and between two calls do the node's other work.

        Args:
            stream: The file that the steps read or write.
            settle: Flushes the work so far; called in a thread after each `SETTLE_BYTES`.
        """
        settled = 0
        while step():
            if stream.tell() - settled < SETTLE_BYTES:
                await asyncio.sleep(0)
            else:
                settled = stream.tell()
                await self.run(settle)

    async def close(self) -> None:
        """Wait for threads that still run, and end them."""
        if self._running:
            await asyncio.wait(set(self._running))
        self._closed = True
        self._executor.shutdown()
