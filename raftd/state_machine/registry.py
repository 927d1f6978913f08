"""State machines by name: the built-in ones, and those of installed packages.

``log`` and ``kv`` are built in. Others come from installed packages, by the entry point group
``raftd.state_machine``, whose entries name a callable without arguments that returns one::

    [project.entry-points."raftd.state_machine"]
    bank = "my_package.bank:BankMachine"
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from raftd.state_machine.interface import StateMachine
from raftd.state_machine.kv.machine import KvMachine
from raftd.state_machine.log import LogMachine

if TYPE_CHECKING:
    from importlib.metadata import EntryPoints

ENTRY_POINT_GROUP: Final = "raftd.state_machine"

_BUILT_IN: Final[dict[str, Callable[[], StateMachine]]] = {"kv": KvMachine, "log": LogMachine}
BUILT_IN: Final = frozenset(_BUILT_IN)
"""The state machines that every cluster has."""


class UnknownStateMachine(Exception):
    """No state machine of this name is installed."""


def _installed() -> "EntryPoints":
    # Imported late: it takes 2 MB, which a node without plug-ins can save.
    from importlib.metadata import entry_points

    return entry_points(group=ENTRY_POINT_GROUP)


def names() -> list[str]:
    """Return the names of all state machines that can be created here."""
    return sorted({*_BUILT_IN, *_installed().names})


def create(name: str) -> StateMachine:
    """Return a new machine of this name. The built-in ones cannot be replaced."""
    factory = _BUILT_IN.get(name)
    if factory is not None:
        return factory()
    for point in _installed().select(name=name):
        try:
            found = point.load()()
            # A replicated object is applied through an adapter, so its methods may have any name.
            adapter = getattr(found, "_as_state_machine", None)
            machine: StateMachine = found if adapter is None else adapter()
        except Exception as error:
            raise UnknownStateMachine(
                f"the state machine {name!r} ({point.value}) cannot be loaded: {error}; the node"
                " could not apply its cluster's entries; repair the installation"
            ) from error
        return machine
    raise UnknownStateMachine(
        f"no state machine named {name!r} is installed (there are: {', '.join(names())}); the node"
        " could not apply its cluster's entries; install the package that provides it, or correct"
        " the name"
    )
