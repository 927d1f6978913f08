"""Tells an ``OSError`` that interrupts the program from that of a socket or file."""

from __future__ import annotations

import signal
import sys
from functools import partial
from types import BuiltinMethodType, FrameType
from typing import Final

_SOCKET_PACKAGES: Final = ("raftwire", "gevent", "eventlet", "socks")
"""The packages in whose code a socket's own errors are known to be raised."""

_CO_VARARGS: Final = 0x04
"""As in ``inspect``, which is slow to import."""


def raise_if_interrupt(error: OSError, transfer: object = None) -> None:
    """Raise an exception again that is the program's, such as an alarm's ``TimeoutError``.

    ``transfer`` is the socket's ``send`` or ``recv`` that was called, whose result may be lost.
    """
    if isinstance(cause := getattr(error, "socket_err", None), OSError):
        raise_if_interrupt(cause)  # PySocks wraps every OSError of a connect.
    frames, trace = [], error.__traceback__
    while trace is not None and (trace := trace.tb_next) is not None:
        frames.append(trace.tb_frame)
    is_known = not frames or _package_of(frames[-1]) in _SOCKET_PACKAGES
    is_timeout = isinstance(error, TimeoutError) and error.errno is None
    if (
        is_timeout
        and error.args != ("timed out",)
        and (is_known or transfer is not None or not any(map(_may_be_wrapper, frames)))
    ):
        raise error  # A ``gevent.Timeout`` or another thread raises it without a handler.
    if frames and (
        isinstance(transfer, BuiltinMethodType)  # A method in C has no frames of its own.
        or any(map(_has_frame_argument, frames))
        or (not is_known and _has_installed_handler(frames))
    ):
        raise error


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _may_be_wrapper(frame: FrameType) -> bool:
    """Return whether a frame may be that of a mock, or of an unknown wrapper of sockets."""
    package = _package_of(frame)
    return package == "unittest" or not (
        package in _SOCKET_PACKAGES or package in sys.stdlib_module_names
    )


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
