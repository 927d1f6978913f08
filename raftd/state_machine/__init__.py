"""State machines, and the code that applies committed entries to them.

Packages that provide a state machine import from here; see raftd-machine(7).
"""

from raftd.state_machine.interface import (
    ApplyContext,
    CannotApply,
    ChangePage,
    CommandRefused,
    HistoryAhead,
    HistoryCompacted,
    MachineError,
    Reader,
    StateMachine,
)
from raftd.state_machine.registry import UnknownStateMachine, create, names

__all__ = [
    "ApplyContext",
    "CannotApply",
    "ChangePage",
    "CommandRefused",
    "HistoryAhead",
    "HistoryCompacted",
    "MachineError",
    "Reader",
    "StateMachine",
    "UnknownStateMachine",
    "create",
    "names",
]
