"""Hands a node over from the parent process of a web server's reloader to its child.

A reloader loads the program, which may start a node, and then only restarts a child after each
edit. The parent would keep the data directory, and run the methods as they were at the start.

A child that waits for its parent's directory says so with a shared flock on the directory itself.
The parent gives the node up only then, so a program that starts it in no child keeps its node.
"""

import fcntl
import os
import sys
import threading
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from raftd.storage.data_dir import LOCK_FILE

_SUPERVISORS: Final = {
    "django.utils.autoreload": "restart_with_reloader",
    "uvicorn.supervisors.basereload": "run",
    "uvicorn.supervisors.multiprocess": "run",
    "werkzeug._reloader": "restart_with_reloader",
}
"""By module, the function in which a parent restarts its children. Nothing else marks a parent."""


@contextmanager
def asking_parent(directory: Path, holder: int | None) -> Iterator[None]:
    """Ask for a data directory while the block runs, if the parent process is its ``holder``."""
    with ExitStack() as stack:
        if holder == os.getppid():
            with suppress(OSError):  # The parent is looking right now, or flock is not supported.
                stack.enter_context(_flock(directory, fcntl.LOCK_SH))
        yield


def is_loaded() -> bool:
    """Return whether this process may be the parent or the child of a reloader."""
    return any(name in sys.modules for name in _SUPERVISORS)


def must_hand_over(directory: Path) -> bool:
    """Return whether this is the parent process of a reloader, and its child asks for the node."""
    try:
        with _flock(directory, fcntl.LOCK_EX):
            return False
    except BlockingIOError:
        return _supervises()
    except OSError:
        return False


@contextmanager
def _flock(directory: Path, mode: int) -> Iterator[None]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
        yield
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # A forked child may share the descriptor.
    finally:
        os.close(descriptor)


def _supervises() -> bool:
    frame = sys._current_frames().get(threading.main_thread().ident or 0)
    while frame is not None:
        if _SUPERVISORS.get(frame.f_globals.get("__name__", "")) == frame.f_code.co_name:
            return True
        frame = frame.f_back
    return False


def edited_since_start(directory: Path, classes: Iterable[type]) -> list[str]:
    """Return the names of the classes whose files have changed since the node was started."""
    edited = []
    for kind in classes:
        modules = (sys.modules.get(base.__module__) for base in kind.__mro__)
        files = filter(None, (getattr(module, "__file__", None) for module in modules))
        with suppress(OSError):
            # The holder has written its process id into that file.
            started = (directory / LOCK_FILE).stat().st_mtime
            if any(os.stat(file).st_mtime > started for file in files):
                edited.append(kind.__name__)
    return edited
