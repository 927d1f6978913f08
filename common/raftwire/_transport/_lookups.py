"""Looks up host names in threads, for both clients and for nodes.

A lookup takes no timeout and cannot be cancelled. So it uses no pool of an event loop, where names
without an answer would hold up the others, the program's own work and its exit. All callers that
wait for a name get its next answer, whichever of them has asked for it.

There is no lock, which a fork or an interrupt could leave locked.
"""

from __future__ import annotations

import _thread
import socket
import sys
from collections.abc import Callable
from copy import copy
from os import getpid
from time import monotonic
from types import BuiltinFunctionType
from typing import Any, Final

from raftwire._transport._socket import Address

_RUNNING_MAX: Final = 3
"""Lookups of one name at a time. gevent has ten threads for all names."""

_REPEAT_S: Final = 0.4
"""The least time until a further lookup, for each that runs. A lost query holds one for 5 s."""

_STUCK_S: Final = 60.0
"""An older lookup does not count, or a few that never end would block their name for ever."""

Resolved = list[Address] | OSError
Waiter = Callable[[Resolved], object]

_waiters: Final[dict[Waiter, object]] = {}
"""The query that each waits for."""
_running: Final[dict[object, tuple[object, float]]] = {}
"""The query of each lookup, and when it began."""


def look_up(host: str, port: int, waiter: Waiter, *, yields: bool = True) -> None:
    """Call a waiter once, from any thread, with the addresses of a host or the error.

    If no thread can start, this blocks, and raises the error instead.

    Args:
        yields: Greenlets run while the caller waits; not so in uvloop.
    """
    start, getaddrinfo = _functions(yields=yields)

    def resolve() -> list[Address]:
        found: list[Any] = getaddrinfo(host, port, type=socket.SOCK_STREAM)
        return [(family, address) for family, _, _, _, address in found]

    # A forked child lacks its parent's threads, and uvloop cannot wait for a greenlet.
    query = getpid(), getaddrinfo, host, port
    if not sys.is_finalizing():  # No thread would run.
        _waiters[waiter] = query
        try:
            start(_run, (query, resolve))
        except RuntimeError as error:
            withdraw(waiter)
            # Python 3.12 may refuse at its exit. Only the text tells that from an interrupt.
            if "new thread" not in str(error):
                raise
        else:
            return
    waiter(resolve())


def withdraw(waiter: Waiter) -> None:
    """Forget a waiter. An answer that has just arrived may still reach it."""
    _waiters.pop(waiter, None)


def _functions(*, yields: bool) -> tuple[Callable[..., Any], Callable[..., Any]]:
    """Return ``start_new_thread`` and ``getaddrinfo``: the originals, unless a greenlet can run.

    In a real thread, a patched resolver would leave a hub and its descriptors behind.
    """
    start = _thread.start_new_thread
    if not yields or isinstance(start, BuiltinFunctionType):
        if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_anything_patched():
            original = monkey.get_original
            return original("_thread", "start_new_thread"), original("socket", "getaddrinfo")
        if (patcher := sys.modules.get("eventlet.patcher")) and patcher.already_patched:
            original = patcher.original
            return original("_thread").start_new_thread, original("socket").getaddrinfo
    return start, socket.getaddrinfo


def _starts_of(query: object) -> list[float]:
    since = monotonic() - _STUCK_S
    return [began for other, began in _running.copy().values() if other == query and began > since]


def _run(query: object, resolve: Callable[[], list[Address]]) -> None:
    # Decided in the thread, where no interrupt can leave a record without a lookup.
    starts, now = _starts_of(query), monotonic()
    if starts and (len(starts) >= _RUNNING_MAX or now < max(starts) + _REPEAT_S * len(starts)):
        return
    _running[resolve] = query, now
    answer: Resolved
    try:
        answer = resolve()
    except Exception as error:
        answer = copy(error) if isinstance(error, OSError) else OSError(str(error))
    finally:
        del _running[resolve]
    is_temporary = isinstance(answer, socket.gaierror) and answer.errno == socket.EAI_AGAIN
    if is_temporary and max(_starts_of(query), default=now) > now:
        return  # A later lookup may still succeed.
    for waiter, wanted in _waiters.copy().items():
        if wanted == query and _waiters.pop(waiter, None):
            waiter(copy(answer))  # An exception collects the frames of all that raise it.
