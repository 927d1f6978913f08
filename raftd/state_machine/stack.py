"""Gives a command the same depth of stack on every member."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from threading import RLock
from typing import Final

_STACK_FRAMES: Final = 10_000
"""Stack frames for the second attempt at a command that raised RecursionError."""

_DEEP_STACK_LOCK: Final = RLock()
"""The nodes of one process share the recursion limit."""


@contextmanager
def deep_stack() -> Iterator[None]:
    """Give the second attempt at a command that ran out of stack a fixed, large number of frames.

    How much stack was left depends on the caller. Now it is the same on every member, so all come
    to the same result.
    """
    with _DEEP_STACK_LOCK:
        more = _stack_depth() + _STACK_FRAMES - sys.getrecursionlimit()
        _add_frames(more)
        try:
            yield
        finally:
            _add_frames(-more)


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
