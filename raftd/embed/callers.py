"""Tells the node's own reads of an outvoted object from those of its program.

An outvoted member must still start, apply the log and report, and all of that can run the user's
code. The stack decides, not a flag around that code: a flag would cost a sound member time at every
entry. A signal handler that interrupts the code is not refused, because its error would be raised
in the hook, and recorded as the command's result. This member's state may be the only right one.
"""

import inspect
import logging
import sys
import traceback
from types import CodeType
from typing import Final

from raftd.objects.format.features import applying
from raftd.objects.format.namespaces import defined_in
from raftd.service.service import Service
from raftd.state_machine.hosted import HostedMachine

_log = logging.getLogger("raftd")

_CALLERS_OF_HOOKS: Final = (
    "raftd.consensus.",
    "raftd.duties.command_checks",
    "raftd.duties.member_code",
    "raftd.state_machine.",
)


def is_called_by_node() -> bool:
    """Return whether the caller works for a replicated method, a hook or the log of a node."""
    if applying.version:
        return True
    logger_methods = _logger_methods()
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code is HostedMachine.query.__code__:
            return False  # Another node of this process would pass the data on.
        module = str(frame.f_globals.get("__name__"))
        is_logging = module == "logging" or frame.f_code in logger_methods
        is_own_record = is_logging and frame.f_locals.get("self") is _log
        is_audit_hook = frame.f_code is Service._recorded.__code__
        if is_own_record or is_audit_hook or module.startswith(_CALLERS_OF_HOOKS):
            return True
    return False


def _logger_methods() -> list[CodeType | None]:
    """Return the code of the methods that the program's subclass adds to the logger."""
    kinds = (kind for kind in type(_log).__mro__ if kind not in logging.Logger.__mro__)
    methods = (each for kind in kinds for each in filter(callable, defined_in(kind).values()))
    functions = (each for method in methods for each in (method, inspect.unwrap(method)))
    return [getattr(function, "__code__", None) for function in functions]
