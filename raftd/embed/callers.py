"""Tells the node's own reads of an outvoted object from those of its program.

An outvoted member must still start, apply the log and report, and all of that can run the user's
code. The stack decides, not a flag around that code: a flag would cost a sound member time at every
entry, and would also be set for a signal handler that interrupts the code.
"""

import inspect
import logging
import sys
import traceback
from types import FrameType
from typing import Final

from raftd.objects.format.features import applying
from raftd.service.service import Service
from raftd.state_machine.hosted import HostedMachine

_log = logging.getLogger("raftd")

_CALLERS_OF_HOOKS: Final = ("raftd.consensus.", "raftd.duties.versions", "raftd.state_machine.")


def is_called_by_node() -> bool:
    """Return whether the caller works for a replicated method, a hook or the log of a node."""
    logger_modules = {kind.__module__ for kind in type(_log).__mro__}
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code is HostedMachine.query.__code__:
            break  # Another node of this process would pass the data on.
        if _is_signal_handler(frame):
            return False
        module = str(frame.f_globals.get("__name__"))
        is_own_record = module in logger_modules and frame.f_locals.get("self") is _log
        is_audit_hook = frame.f_code is Service._recorded.__code__
        if is_own_record or is_audit_hook or module.startswith(_CALLERS_OF_HOOKS):
            return True
    return bool(applying.version)


def _is_signal_handler(frame: FrameType) -> bool:
    """Return whether a function has got the frame that it interrupts as an argument."""
    if (interrupted := frame.f_back) is None:
        return False
    names, rest, _, variables = inspect.getargvalues(frame)
    arguments = [variables.get(name) for name in names]
    if rest and type(more := variables.get(rest)) is tuple:
        arguments += more
    return any(argument is interrupted for argument in arguments)
