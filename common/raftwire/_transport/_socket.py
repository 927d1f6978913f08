"""Creates the sockets of both clients, and explains failures to connect."""

from __future__ import annotations

import os
import select
import signal
import socket
from contextlib import ExitStack
from errno import EACCES, EAGAIN, ECONNREFUSED, ENOENT, EPERM, errorcode
from functools import partial
from types import BuiltinMethodType, FrameType
from typing import Any, Final

from raftwire.credentials import credentials_of, trusted_owner
from raftwire.endpoints import InProcess, Url, is_url
from raftwire.errors import AdminError, Code
from raftwire.limits import SOCKET_PATH_BYTES_MAX

RECEIVE_BYTES: Final = 64 * 1024
"""Each ``recv`` allocates this much. From 128 KiB on, malloc needs three system calls for that."""

NO_SIGPIPE: Final = int(getattr(socket, "MSG_NOSIGNAL", 0))
"""Python ignores the signal, but a program may have restored its default action."""

_UNPROVEN_CONNECT_S: Final = 0.3
"""How long to wait for an advertised address that never worked: it may be behind a firewall."""

_KEEPALIVE: Final = {"TCP_KEEPIDLE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
"""Ends connections to a vanished host that the client itself does not ping."""

_SOCKET_PACKAGES: Final = ("raftwire", "gevent", "eventlet", "socks")
"""The packages in whose code a socket's own errors are known to be raised."""

_CO_VARARGS: Final = 0x04
"""As in ``inspect``, which is slow to import."""

_HUNG_UP: Final[int] = getattr(select, "POLLRDHUP", 0) | getattr(select, "POLLHUP", 0)
"""Linux reports the end of a TCP stream only as the first, which other systems lack."""

Address = tuple[socket.AddressFamily, Any]


def raise_if_interrupt(error: OSError, transfer: object = None) -> None:
    """Raise an exception again that is the program's, such as an alarm's ``TimeoutError``.

    ``transfer`` is the socket's ``send`` or ``recv`` that was called, whose result may be lost.
    """
    frames, trace = [], error.__traceback__
    while trace is not None and (trace := trace.tb_next) is not None:
        frames.append(trace.tb_frame)
    module = frames[-1].f_globals.get("__name__", "") if frames else __name__
    is_known = module.partition(".")[0] in _SOCKET_PACKAGES
    is_timeout = isinstance(error, TimeoutError) and error.errno is None
    if is_timeout and error.args != ("timed out",) and (is_known or transfer is not None):
        raise error  # A ``gevent.Timeout`` or another thread raises it without a handler.
    if frames and (
        isinstance(transfer, BuiltinMethodType)  # A method in C has no frames of its own.
        or any(map(_has_frame_argument, frames))
        or (not is_known and _has_installed_handler(frames))
    ):
        raise error


def _has_frame_argument(frame: FrameType) -> bool:
    """Return whether a function was called like a signal handler, which may uninstall itself."""
    code, values = frame.f_code, frame.f_locals
    arguments = [values.get(name) for name in code.co_varnames[: code.co_argcount]]
    if code.co_flags & _CO_VARARGS:
        rest = values.get(code.co_varnames[code.co_argcount + code.co_kwonlyargcount])
        arguments += rest if isinstance(rest, tuple) else ()
    return FrameType in map(type, arguments)


def _has_installed_handler(frames: list[FrameType]) -> bool:
    """Return whether a frame runs an installed handler, which may have deleted its arguments."""
    # Code with ``*args`` may be that of a decorator, which also wraps the socket.
    codes = [frame.f_code for frame in frames if not frame.f_code.co_flags & _CO_VARARGS]
    if not codes:
        return False
    for handler in filter(callable, map(signal.getsignal, signal.valid_signals())):
        function = handler.func if isinstance(handler, partial) else handler
        code = getattr(function, "__code__", getattr(type(function).__call__, "__code__", None))
        if code in codes:
            return True
    return False


def resolve(url: Url, flags: int = 0) -> list[Address]:
    """Return the addresses of a host; this may block."""
    found = socket.getaddrinfo(url.host, url.port, type=socket.SOCK_STREAM, flags=flags)
    return [(family, address) for family, _, _, _, address in found]


def numeric_addresses(url: Url) -> list[Address]:
    """Return the address of a host that is given as a number; none for a name."""
    if ":" in url.host or url.host.replace(".", "").isdigit():
        return resolve(url, socket.AI_NUMERICHOST)
    return []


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
        why = "no such socket: raftd does not run here"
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
        name, why = "", f"the host name does not resolve: {error.strerror}"
    elif isinstance(error, TimeoutError):
        name, why = "ETIMEDOUT", "the host does not answer: it is down, or packets are dropped"
    elif error.errno == ECONNREFUSED:
        why = "connection refused: nothing listens on this port"
        hint = "is raftd running, and is this the port of its --client-listen?"
    else:
        why = f"cannot connect: {error.strerror or error}"
    details = {"socket": url, "errno": name}
    return AdminError(Code.CONNECT, f"{url}: {why}", hint=hint, details=details)
