"""Writes log lines in a thread, so that a log which nobody reads cannot stop the event loop."""

import contextlib
import select
import threading
from collections import deque
from collections.abc import Callable
from typing import ClassVar, Final

from raftwire._transport._waits import new_rlock
from raftwire.limits import MIB

BYTES_MAX: Final = 1 * MIB
"""Lines that wait for a slow log. Further ones are dropped and counted."""

DRAIN_SECONDS: Final = 2.0
"""How long a node that stops waits for its last lines to be written."""

Write = Callable[[], object]


class Backlog:
    """A bounded queue of writes, and the thread that carries them out in order."""

    dropped: ClassVar[int] = 0
    """Lines of this process that were lost."""
    dropped_before_recovery: ClassVar[int] = 0
    """What `dropped` was when a log last caught up, so that it can take a line about them."""

    def __init__(self) -> None:
        self._writes: deque[tuple[Write, int]] = deque()  # The first one is being carried out.
        self._bytes = 0
        self._lock = new_rlock()  # An interrupt can leave ``with self._changed`` locked.
        self._changed = threading.Condition(self._lock)
        self._closed = False
        self._thread = threading.Thread(target=self._run, name="raftd log", daemon=True)
        self._thread.start()

    def put(self, write: Write, size: int) -> None:
        """Queue the write of ``size`` bytes; drop it if too many wait. Size 0 is never dropped."""
        with self._lock:
            if size and self._bytes >= BYTES_MAX:
                Backlog.dropped += 1
                return
            self._bytes += size
            self._writes.append((write, size))
            self._changed.notify_all()

    def _run(self) -> None:
        while True:
            with self._lock:
                self._changed.wait_for(lambda: self._writes or self._closed)
                if not self._writes:
                    return
                write, size = self._writes[0]
            try:
                write()
            except Exception:
                Backlog.dropped += 1
            del write  # It may keep a traceback, and with it a whole node.
            with self._lock:
                self._writes.popleft()
                self._bytes -= size
                if not self._writes:
                    Backlog.dropped_before_recovery = Backlog.dropped
                self._changed.notify_all()

    def close(self) -> None:
        """Let the thread end once it has written everything."""
        with self._lock:
            self._closed = True
            self._changed.notify_all()

    def join(self, seconds: float) -> bool:
        """After `close`, wait for the end of the thread; return whether it has ended."""
        self._thread.join(seconds)
        return not self._thread.is_alive()


def wait_until_writable(descriptor: int) -> None:
    """Block until a write to a descriptor would not."""
    with contextlib.suppress(OSError):
        waiting = select.poll()
        waiting.register(descriptor, select.POLLOUT)
        waiting.poll()
