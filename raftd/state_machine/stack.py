"""Gives a command the same depth of stack on every member."""

import contextvars
import sys
import threading
from collections.abc import Callable
from typing import Any, Final, TypeVar

T = TypeVar("T")

STACK_FRAMES: Final = 10_000
"""Stack frames for the second attempt at a command that raised RecursionError."""

_STACK_BYTES: Final = 256 * 1024 * 1024
"""Address space for these frames. One that is called through a built-in function, such as
``sorted``, takes several kilobytes; only the part that is used costs memory."""

_LOCK: Final = threading.Lock()
"""The nodes of one process share the recursion limit, and the stack size of new threads."""


class _DeepThread(threading.Thread):
    def __init__(self, function: Callable[[], Any]) -> None:
        super().__init__(name="raftd deep stack", daemon=True)
        self.result: Any = None
        self.error: BaseException | None = None
        self.ended = threading.Event()
        self._function = function
        self._variables = contextvars.copy_context()

    def run(self) -> None:
        more = _stack_depth() + STACK_FRAMES - sys.getrecursionlimit()
        _add_frames(more)
        try:
            self.result = self._variables.run(self._function)
        except BaseException as error:
            self.error = error
        finally:
            _add_frames(-more)
            self.ended.set()


def run_deep(function: Callable[[], T]) -> T:
    """Call a function that ran out of stack again, with a fixed, large number of frames.

    How much stack was left depends on the caller, and its size on the host. So the function runs in
    a thread of its own while this one waits, and all members come to the same result.

    Raises:
        OSError: The thread cannot be started.
    """
    if isinstance(threading.current_thread(), _DeepThread):
        return function()
    thread = _DeepThread(function)
    with _LOCK:
        before = threading.stack_size(_STACK_BYTES)
        try:
            thread.start()
        except RuntimeError as error:
            raise OSError(f"a thread with a deep stack cannot be started: {error}") from None
        finally:
            threading.stack_size(before)
        try:
            thread.ended.wait()
        finally:
            thread.join()  # Also after a signal: the caller's state is in use until then.
    if thread.error is not None:
        raise thread.error
    result: T = thread.result
    return result


def _add_frames(count: int) -> None:
    """Let this thread recurse deeper by ``count`` frames, or less deep if it is negative."""
    if sys.version_info >= (3, 12):
        sys.setrecursionlimit(sys.getrecursionlimit() + count)
    else:
        # Python 3.11 aborts the process if the limit falls far below the depth of another thread,
        # such as that of another node. These functions change only this thread's count.
        from ctypes import pythonapi

        for _ in range(count):
            pythonapi.Py_LeaveRecursiveCall()
        for _ in range(-count):
            pythonapi.Py_EnterRecursiveCall(b"")


def _stack_depth() -> int:
    depth, frame = 0, sys._getframe()
    while frame.f_back is not None:
        depth, frame = depth + 1, frame.f_back
    return depth
