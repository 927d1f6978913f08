"""Starts threads without `threading`, and lets them begin before the interpreter exits.

Unlike ``Thread.start``, ``start_new_thread`` does not wait for its thread. In some versions of
Python, such as 3.11.2, one that begins after the interpreter has ended can crash the process.
"""

import atexit
import os
from collections.abc import Callable
from time import monotonic, sleep
from types import BuiltinFunctionType
from typing import Any, Final

_BEGIN_MAX_S: Final = 1.0
"""The exit waits no longer, because an interrupt can leave a record without a thread."""

_unbegun: Final[dict[object, int]] = {}
"""The process of each thread that has yet to begin. A forked child lacks its parent's."""


def start_bare(
    start_new_thread: Callable[..., object], function: Callable[..., object], *arguments: Any
) -> None:
    """Call a function in a new thread, or in whatever a patched ``start_new_thread`` makes."""

    def run() -> None:
        _unbegun.pop(record, None)
        function(*arguments)

    record = object()
    if isinstance(start_new_thread, BuiltinFunctionType):  # A greenlet may never begin.
        _unbegun[record] = os.getpid()
    try:
        start_new_thread(run, ())
    except RuntimeError:
        _unbegun.pop(record, None)
        raise


@atexit.register
def _let_threads_begin() -> None:
    deadline = monotonic() + _BEGIN_MAX_S
    while os.getpid() in _unbegun.copy().values() and monotonic() < deadline:
        sleep(0.001)
