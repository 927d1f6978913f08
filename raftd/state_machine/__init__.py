"""State machines, and what applying committed entries does to one node's state.

What packages with a state machine of their own import is here; see raftd-machine(7).
"""

from raftd.state_machine.interface import (
    ApplyContext,
    CannotApply,
    ChangePage,
    CommandRefused,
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
    "HistoryCompacted",
    "MachineError",
    "Reader",
    "StateMachine",
    "UnknownStateMachine",
    "create",
    "names",
]
