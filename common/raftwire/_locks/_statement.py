"""Notices the end of a ``with`` statement whose ``__exit__`` was interrupted before it began.

Python runs signal handlers at the start of a function, so no ``try`` inside ``__exit__`` catches
every interrupt. But the statement holds the bound ``__exit__`` from before ``__enter__`` until it
ends, and nothing else does: a weak reference to a part of it tells when the statement is over.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from functools import partial
from types import CodeType, FrameType
from typing import Any, TypeVar, cast
from weakref import ref

F = TypeVar("F", bound=Callable[..., Any])

Statement = ref[CodeType]
"""It is dead once its ``with`` statement has ended."""

_latest = threading.local()
"""``exit``: where this thread has last looked up an exit method, and a reference to its marker."""

_new_marker = (lambda: None).__code__.replace
"""Returns an object that has weak references, and that the garbage collector does not track.

The collector clears references to tracked objects before it closes a generator, whose block would
then run its cleanup without the lock.
"""


def _place(manager: object, frame: FrameType) -> tuple[object, ...]:
    """Identify a context manager in the frame that uses it; a debugger looks from another one."""
    return id(manager), id(frame), frame.f_code


class _WatchedExit:
    """It passes for its function, because ``mock.patch`` inspects the entry in the class."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __getattribute__(self, name: str) -> Any:
        if name in ("_method", "__get__"):
            return object.__getattribute__(self, name)
        return getattr(self._method, name)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._method(*args, **kwargs)

    def __get__(self, manager: object, owner: object = None) -> Callable[..., Any]:
        if manager is None:
            return self._method
        # Not a bound method, which a call takes apart and drops before the function has run.
        bound = partial(self._method, manager)
        vars(bound)["marker"] = marker = _new_marker()
        _latest.exit = _place(manager, sys._getframe(1)), ref(marker)
        return bound


def watched(method: F) -> F:
    """Decorate ``__exit__`` or ``__aexit__``, so that `at_end` works."""
    return cast(F, _WatchedExit(method))


def at_end(manager: object, callback: Callable[[], object]) -> Statement | None:
    """Call a function when the statement ends that is entering ``manager``.

    Call this directly from ``__enter__``. Dropping the result cancels the callback. There is no
    result if ``__enter__`` was called in another way, as by ``ExitStack``. For ``async with``, the
    callback comes just before the body of ``__aexit__`` runs.
    """
    place, looked_up = vars(_latest).pop("exit", (None, None))
    entering = sys._getframe(1).f_back
    if entering is None or place != _place(manager, entering) or looked_up() is None:
        return None
    # The object must not be in a variable, where the traceback of an interrupt would keep it.
    return ref(looked_up(), lambda _: callback())
