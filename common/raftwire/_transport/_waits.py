"""Waits that another thread or task can end: those of a client, a stream or a lock."""

from __future__ import annotations

import _thread
import threading
from collections.abc import Callable
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Any, Final, cast

from raftwire.errors import AdminError, Code, Outcome

BLOCK_MAX_S: Final = 1.0
"""A signal that comes just before a blocking call, or in another thread, is handled after it."""


class Waits:
    """A group of waits that are cancelled together. Once ended, it stays so.

    It takes no lock, so that a signal handler may call `end`.

    Args:
        strict: Their timeouts also count the time in which a large message travels. A lease runs
            out meanwhile, and its holder must learn of that in time.
    """

    def __init__(self, *, strict: bool = False) -> None:
        self.ended = False
        self._strict = strict
        self.wakers: set[Callable[[], None]] = set()
        """Each interrupts a wait. Add it before checking `ended`, and remove it afterwards."""
        self._parent: Waits | None = None

    def patience(self, timeout: float) -> float:
        """Return how long a request still waits after a slow message has last moved."""
        return 0.0 if self._strict else timeout

    def attach(self, parent: Waits) -> None:
        """End with another group, until `detach` is called."""
        self._parent = parent
        parent.wakers.add(self.end)
        if parent.ended:
            self.end()

    def end(self) -> None:
        """End the waits."""
        self.ended = True
        for wake in self.wakers.copy():
            wake()

    def detach(self) -> None:
        """Become independent of the parent."""
        if self._parent is not None:
            self._parent.wakers.discard(self.end)

    def check(self) -> None:
        """Raise CANCELLED if the waits have ended."""
        if self.ended:
            raise cancelled()

    def sleep(self, seconds: float, wakeup: Wakeup | None = None) -> None:
        """Block this thread for a time, or until `wakeup` is set; raise CANCELLED if ended."""
        wakeup = wakeup or Wakeup()
        self.wakers.add(wakeup.set)
        try:
            self.check()
            wakeup.wait(seconds)
            self.check()
        finally:
            self.wakers.discard(wakeup.set)


class Wakeup:
    """Wakes one thread once. Unlike an ``Event``, it can be set from a signal handler."""

    def __init__(self) -> None:
        # Looked up each time: gevent may patch it after the import, as under gunicorn --preload.
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        """Wake the thread."""
        with suppress(RuntimeError):
            self._lock.release()

    def wait(self, seconds: float) -> None:
        """Wait until it is set, or the time is up."""
        deadline = monotonic() + seconds
        while seconds > BLOCK_MAX_S:
            if self._lock.acquire(timeout=BLOCK_MAX_S):
                return
            seconds = deadline - monotonic()
        self._lock.acquire(timeout=max(0.0, seconds))


class _RLock(_thread.RLock):  # type: ignore[misc]
    """Its ``__enter__`` is in Python: no signal handler runs between that and the block."""

    def __enter__(self: Any) -> bool:  # type: ignore[override]
        depth = self._recursion_count()
        try:
            self.acquire()
        except BaseException:
            if self._recursion_count() > depth:
                self.release()
            raise
        return True


def new_rlock() -> threading.RLock:
    """Return a reentrant lock that no exception from a signal handler leaves locked in ``with``.

    Python runs handlers after an ``__enter__`` in C, before the statement is sure to exit.
    """
    lock = threading.RLock()
    is_affected = type(lock) is _thread.RLock  # Not gevent's.
    return cast("threading.RLock", _RLock()) if is_affected else lock


def mark_node_thread() -> None:
    """Record that a node answers no request while this thread waits."""
    # Not a `threading.local`, which all greenlets share if gevent patches after the import.
    vars(threading.current_thread())["_runs_node"] = True


def in_node_thread() -> bool:
    """Return whether this thread is marked. The garbage collector runs a program's code in any."""
    return hasattr(threading.current_thread(), "_runs_node")


def start_thread(thread: threading.Thread) -> None:
    """Start a thread from a bare one, in which no signal handler runs.

    An exception inside ``Thread.start`` can leave a mutex locked for which the new thread then
    waits for ever, and can be replaced by an error of the cleanup.
    """
    run_uninterrupted(thread.start)


def run_uninterrupted(function: Callable[[], object]) -> None:
    """Call a function in a bare thread. A signal handler can end only the wait for it."""
    done, errors = Wakeup(), list[BaseException]()

    def run() -> None:
        try:
            function()
        except BaseException as error:
            errors.append(error)
        finally:
            done.set()

    _thread.start_new_thread(run, ())
    done.wait(inf)
    if errors:
        raise errors.pop()


def cancelled(*, unknown: bool = False) -> AdminError:
    """Return the error of a wait that was ended; ``unknown``: a write may have been applied."""
    message = "the client was closed, or the wait was cancelled"
    if unknown:
        message += ", after the request was sent: it may or may not have been applied"
    outcome = Outcome.UNKNOWN if unknown else Outcome.NOT_APPLIED
    return AdminError(Code.CANCELLED, message, outcome=outcome)
