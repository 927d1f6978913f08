"""Tells the node's own reads of an outvoted object from those of its program.

An outvoted member must still start, apply the log and report, and all of that can run the user's
code. The stack decides, not a flag around that code: a flag would cost a sound member time at every
entry, and would also be set for a signal handler that interrupts the code.

Only the variables of loggers and signal handlers are read. Before Python 3.13 that refills the
function's ``locals()``, so a hook could apply an entry differently.
"""

import _signal  # type: ignore[import-not-found]
import inspect
import logging
import sys
import traceback
from functools import partial
from types import CodeType, FrameType
from typing import Final

from raftd.objects.format.features import applying
from raftd.service.service import Service
from raftd.state_machine.hosted import HostedMachine

_log = logging.getLogger("raftd")

_CALLERS_OF_HOOKS: Final = ("raftd.consensus.", "raftd.duties.versions", "raftd.state_machine.")


def is_called_by_node() -> bool:
    """Return whether the caller works for a replicated method, a hook or the log of a node."""
    handlers, logger_methods = _signal_handlers(), _logger_methods()
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code is HostedMachine.query.__code__:
            break  # Another node of this process would pass the data on.
        if frame.f_code in handlers and _is_called_by_signal(frame):
            return False
        module = str(frame.f_globals.get("__name__"))
        is_logging = module == "logging" or frame.f_code in logger_methods
        is_own_record = is_logging and frame.f_locals.get("self") is _log
        is_audit_hook = frame.f_code is Service._recorded.__code__
        if is_own_record or is_audit_hook or module.startswith(_CALLERS_OF_HOOKS):
            return True
    return bool(applying.version)


def _logger_methods() -> list[CodeType | None]:
    """Return the code of the methods that the program's subclass adds to the logger."""
    kinds = (kind for kind in type(_log).__mro__ if kind not in logging.Logger.__mro__)
    methods = (method for kind in kinds for method in filter(callable, vars(kind).values()))
    return [_code_of(each) for method in methods for each in (method, inspect.unwrap(method))]


def _signal_handlers() -> list[CodeType | None]:
    """Return the code of the installed handlers. `signal.getsignal` is too slow for each read."""
    handlers = map(_signal.getsignal, range(1, _signal.NSIG))
    return [_code_of(handler) for handler in filter(callable, handlers)]


def _code_of(function: object) -> CodeType | None:
    """Return the code with which a call begins; None for a built-in function."""
    while isinstance(function, partial):
        function = function.func
    return getattr(function, "__code__", None) or getattr(type(function).__call__, "__code__", None)


def _is_called_by_signal(frame: FrameType) -> bool:
    """Return whether a function has got the frame that it interrupts as an argument."""
    if (interrupted := frame.f_back) is None:
        return False
    names, rest, _, variables = inspect.getargvalues(frame)
    arguments = [variables.get(name) for name in names]
    if rest and type(more := variables.get(rest)) is tuple:
        arguments += more
    return any(argument is interrupted for argument in arguments)
