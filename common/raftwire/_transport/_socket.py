"""Gets from an endpoint to a socket: looks up its host, connects, and explains failures.

A lookup takes no timeout and cannot be cancelled. So it uses no pool of an event loop, where names
without an answer would hold up the others, the program's own work and its exit. All callers that
wait for a name get its next answer, whichever of them has asked for it.

There is no lock, which a fork or an interrupt could leave locked.
"""

from __future__ import annotations

import _thread
import os
import select
import socket
import sys
from collections.abc import Callable
from contextlib import ExitStack
from copy import copy
from errno import EACCES, EAGAIN, ECONNREFUSED, ENOENT, EPERM, ETIMEDOUT, errorcode
from time import monotonic
from types import BuiltinFunctionType, BuiltinMethodType
from typing import Any, Final

from raftwire._transport._interrupts import raise_if_interrupt
from raftwire.credentials import credentials_of, trusted_owner
from raftwire.endpoints import InProcess, Url, is_url
from raftwire.errors import AdminError, Code
from raftwire.limits import SOCKET_PATH_BYTES_MAX
from raftwire.values import without_needless_zone

RECEIVE_BYTES: Final = 64 * 1024
"""Each ``recv`` allocates this much. From 128 KiB on, malloc needs three system calls for that."""

NO_SIGPIPE: Final = int(getattr(socket, "MSG_NOSIGNAL", 0))
"""Python ignores the signal, but a program may have restored its default action."""

_UNPROVEN_CONNECT_S: Final = 0.3
"""How long to wait for an advertised address that never worked: it may be behind a firewall."""

_KEEPALIVE: Final = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
"""Ends connections to a vanished host that the client itself does not ping."""

_HUNG_UP: Final[int] = getattr(select, "POLLRDHUP", 0) | getattr(select, "POLLHUP", 0)
"""Linux reports the end of a TCP stream only as the first, which other systems lack."""

_RUNNING_MAX: Final = 3
"""Lookups of one name at a time. gevent has ten threads for all names."""

_REPEAT_S: Final = 0.4
"""The least time until a further lookup, for each that runs. A lost query holds one for 5 s."""

_STUCK_S: Final = 60.0
"""An older lookup does not count, or a few that never end would block their name for ever."""

Address = tuple[socket.AddressFamily, Any]
Resolved = list[Address] | OSError
Waiter = Callable[[Resolved], object]

_waiters: Final[dict[Waiter, object]] = {}
"""The query that each waits for."""
_running: Final[dict[object, tuple[object, float]]] = {}
"""The query of each lookup, and when it began."""


def numeric_addresses(url: Url) -> list[Address]:
    """Return the address of a host that is given as a number; none for a name."""
    if ":" in url.host or url.host.replace(".", "").isdigit():
        host, flags = without_needless_zone(url.host), socket.AI_NUMERICHOST
        found = socket.getaddrinfo(host, url.port, type=socket.SOCK_STREAM, flags=flags)
        return [(family, address) for family, _, _, _, address in found]
    return []


def look_up(host: str, port: int, waiter: Waiter, *, yields: bool = True) -> None:
    """Call a waiter once, from any thread, with the addresses of a host or the error.

    If no thread can start, this blocks.

    Args:
        yields: Greenlets run while the caller waits; not so in uvloop.
    """
    # Not told by `start_new_thread`, which a debugger may wrap too.
    is_green = yields and not isinstance(_thread.get_ident, BuiltinFunctionType)
    start, getaddrinfo = _functions(is_green=is_green)

    def resolve() -> list[Address]:
        found: list[Any] = [*getaddrinfo(host, port, type=socket.SOCK_STREAM)]
        if not found:  # A wrapper may filter them, for example by family.
            raise socket.gaierror(socket.EAI_FAIL, "it has no address")
        return [(family, address) for family, _, _, _, address in found]

    # A forked child lacks its parent's threads, and uvloop cannot wait for a greenlet. Nor can
    # another thread: a greenlet runs only while its own thread waits.
    thread = _thread.get_native_id() if is_green else None
    query = os.getpid(), thread, getaddrinfo, host, port
    _waiters[waiter] = query
    try:
        start(_run, (query, resolve))
    except RuntimeError as error:
        withdraw(waiter)
        # No thread may start at the exit. Only the text tells that from an interrupt.
        if "new thread" not in str(error):
            raise
    else:
        return
    answer: Resolved
    try:
        answer = resolve()
    except OSError as error:
        raise_if_interrupt(error)
        answer = _plain(error)
    waiter(answer)


def withdraw(waiter: Waiter) -> None:
    """Forget a waiter. An answer that has just arrived may still reach it."""
    _waiters.pop(waiter, None)


def is_temporary(answer: Resolved) -> bool:
    """Return whether a lookup has failed without showing that the name is unknown.

    Failures have no common code: c-ares has its own, and glibc reports EAI_NODATA if only one of
    its two queries fails.
    """
    return isinstance(answer, OSError) and answer.errno != socket.EAI_NONAME


def _plain(error: Exception) -> OSError:
    """Return a resolver's error in a form that survives a copy, and resembles no interrupt."""
    code = ETIMEDOUT if isinstance(error, TimeoutError) else getattr(error, "errno", None)
    text = getattr(error, "strerror", None) or str(error) or type(error).__name__
    if code and not isinstance(error, (socket.gaierror, socket.herror)):
        return OSError(code, text)
    return socket.gaierror(code or socket.EAI_FAIL, text)


def _functions(*, is_green: bool) -> tuple[Callable[..., Any], Callable[..., Any]]:
    """Return ``start_new_thread`` and ``getaddrinfo``: the originals, unless a greenlet can run.

    In a real thread, a patched resolver would leave a hub and its descriptors behind.
    """
    if not is_green:
        if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_anything_patched():
            original = monkey.get_original
            return original("_thread", "start_new_thread"), original("socket", "getaddrinfo")
        if (patcher := sys.modules.get("eventlet.patcher")) and patcher.already_patched:
            original = patcher.original
            return original("_thread").start_new_thread, original("socket").getaddrinfo
    return _thread.start_new_thread, socket.getaddrinfo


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
        answer = _plain(error)
    finally:
        del _running[resolve]
    if is_temporary(answer) and max(_starts_of(query), default=now) > now:
        return  # A later lookup may still succeed.
    for waiter, wanted in _waiters.copy().items():
        if wanted == query and _waiters.pop(waiter, None):
            waiter(copy(answer))  # An exception collects the frames of all that raise it.


def tcp_socket(family: socket.AddressFamily) -> socket.socket:
    """Return an unconnected socket that does not block."""
    sock = socket.socket(family, socket.SOCK_STREAM)
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _KEEPALIVE.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return sock


def connect_limit(seconds: float, addresses: int, *, unproven: bool) -> float:
    """Return how long to wait for the first of a host's addresses that are left to try."""
    return max(0.001, min(seconds / addresses, _UNPROVEN_CONNECT_S if unproven else 60.0))


def connect(path: str) -> socket.socket:
    """Return a connected local socket that does not block, or raise an AdminError at once."""
    try:
        if isinstance(path, InProcess):
            sock = path.connect()
            sock.setblocking(False)
            return sock
        check_path(path)
        with ExitStack() as unless_returned:
            sock = unless_returned.enter_context(socket.socket(socket.AF_UNIX))
            sock.setblocking(False)
            sock.connect(path)
            check_server(path, sock)
            unless_returned.pop_all()
    except OSError as error:
        raise_if_interrupt(error)
        raise cannot_connect(path, error) from None
    return sock


def is_hung_up(descriptor: int) -> bool:
    """Return whether the other end is known to have closed a socket, even with bytes unread."""
    if not isinstance(getattr(select, "poll", None), BuiltinMethodType):
        return False  # eventlet removes it, and that of gevent lacks these events.
    poll = select.poll()
    poll.register(descriptor, _HUNG_UP)
    return bool(poll.poll(0))


def check_path(path: str) -> None:
    """Refuse a path that is longer than the kernel allows."""
    if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX:
        raise AdminError(
            Code.CONNECT,
            f"{path}: the path of a Unix socket has at most {SOCKET_PATH_BYTES_MAX} bytes",
            hint="use a shorter path, or change into its directory and name it from there",
            retryable=False,
            details={"socket": path},
        )


def check_server(path: str, sock: socket.socket) -> None:
    """Refuse to speak to a socket that another user may have put there."""
    uid = credentials_of(sock).uid
    directory = os.path.dirname(path) or "."
    if uid in (-1, 0, os.geteuid()) or uid == trusted_owner(directory):
        return
    raise AdminError(
        Code.PERMISSION,
        f"{path} is served by user {uid}, neither root nor you, and {directory} does not belong to "
        "that user alone: it may not be your raftd. Nothing was sent",
        hint="if it is, move its --admin-socket to a directory in which only its user can write, "
        "and not directly below /tmp",
        details={"socket": path, "uid": uid},
    )


def cannot_connect(path: str, error: OSError) -> AdminError:
    """Return the error of a socket that could not be connected to, with its likely cause."""
    code, hint = Code.CONNECT, None
    if is_url(path):
        return _cannot_reach(path, error)
    if error.errno in (EACCES, EPERM):
        code, why = Code.PERMISSION, "no permission to connect"
    elif error.errno == ENOENT:
        why = "no such socket: raftd does not run here, or is still starting"
        if "/" not in path and path.rpartition(":")[2].isdigit() and ":" in path:
            hint = f"for a client port, write https://{path}"
    elif error.errno == ECONNREFUSED:
        why = "no process listens: raftd has ended without removing its socket"
        hint = "start raftd again, or remove the file"
    elif error.errno == EAGAIN:
        why = "too many clients wait to be accepted: raftd is suspended or overloaded"
        hint = "try again, or ask another member"
    else:
        why = f"cannot connect: {error.strerror or error}"
    details = {"socket": path, "errno": errorcode.get(error.errno or 0, "")}
    return AdminError(code, f"{path}: {why}", hint=hint, details=details)


def _cannot_reach(url: str, error: OSError) -> AdminError:
    name = errorcode.get(error.errno or 0, "")
    hint = "check the address, and the network between here and there"
    if isinstance(error, socket.gaierror):
        name, why = "", f"the host name does not resolve: {error.strerror or error}"
    elif isinstance(error, TimeoutError):
        name, why = "ETIMEDOUT", "the host does not answer: it is down, or packets are dropped"
    elif error.errno == ECONNREFUSED:
        why = "connection refused: nothing listens on this port"
        hint = "is raftd running, and is this the port of its --client-listen?"
    else:  # asyncio says only "Connect call failed".
        why = f"cannot connect: {os.strerror(error.errno) if error.errno else error}"
    details = {"socket": url, "errno": name}
    return AdminError(Code.CONNECT, f"{url}: {why}", hint=hint, details=details)
