"""Gives a command the same depth of stack on every member.

Each version of Python has its own idea of depth. So from cluster version 4 on the interpreter's
limit is moved out of the way, and the frames of Python functions are counted here.
"""

import contextvars
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any, Final, TypeVar

from raftwire._transport._waits import mark_node_thread

T = TypeVar("T")

STACK_FRAMES: Final = 10_000
"""Stack frames for the second attempt at a command that raised RecursionError."""

COUNTED_FRAMES_VERSION: Final = 4
"""The cluster version from which the frames are counted alike on every version of Python."""

_COUNTER_FRAMES: Final = 5
"""Frames for the counter itself, so that it comes before the interpreter's limit."""

_STACK_BYTES: Final = 256 * 1024 * 1024
"""Address space for these frames. One that is called through a built-in function, such as
``sorted``, takes several kilobytes; only the part that is used costs memory."""

_LOCK: Final = threading.Lock()
"""The nodes of one process share the recursion limit, and the stack size of new threads."""


class _DeepThread(threading.Thread):
    def __init__(self, function: Callable[[], Any], counted: bool) -> None:
        super().__init__(name="raftd deep stack", daemon=True)
        self.result: Any = None
        self.error: BaseException | None = None
        self.ended = threading.Event()
        self._function = function
        self._counted = counted
        self._frames = 0
        self._variables = contextvars.copy_context()

    def run(self) -> None:
        mark_node_thread()
        more = _stack_depth() + STACK_FRAMES - sys.getrecursionlimit()
        more += _COUNTER_FRAMES * self._counted
        _add_frames(more)
        try:
            if self._counted:
                sys.setprofile(self._count)
            self.result = self._variables.run(self._function)
        except BaseException as error:
            self.error = error
        finally:
            sys.setprofile(None)
            _add_frames(-more)
            self.ended.set()

    def _count(self, frame: FrameType, event: str, _: object) -> None:
        if event in ("call", "return"):
            self._frames += 1 if event == "call" else -1
            if self._frames > STACK_FRAMES:
                raise RecursionError("maximum recursion depth exceeded")


def run_deep(function: Callable[[], T], *, counted: bool = True) -> T:
    """Call a function that ran out of stack again, with a fixed, large number of frames.

    How much stack was left depends on the caller, and its size on the host. So the function runs in
    a thread of its own while this one waits, and all members come to the same result.

    Args:
        counted: False leaves the limit to the interpreter, as below `COUNTED_FRAMES_VERSION`.

    Raises:
        OSError: The thread cannot be started.
    """
    if isinstance(threading.current_thread(), _DeepThread):
        return function()
    thread = _DeepThread(function, counted)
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
    sys.setrecursionlimit(sys.getrecursionlimit() + count)


def _stack_depth() -> int:
    depth, frame = 0, sys._getframe()
    while frame.f_back is not None:
        depth, frame = depth + 1, frame.f_back
    return depth
