"""Names and methods that programs of earlier releases rely on.

A `Replicated` of release 0.1b was its own state machine. Some classes name old modules.
"""

import inspect
import sys
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, cast

from raft._signature import signature_of
from raftd.objects.apply.machine import ObjectMachine, machine_of
from raftd.objects.calling import delivery, watch
from raftd.objects.calling.local import LocalLink, place_of
from raftd.objects.format import codec, failures
from raftd.objects.format.calls import ObjectCall, outcome
from raftd.objects.state.base import Stateful
from raftd.objects.state.state import State
from raftd.state_machine.interface import ApplyContext, Reader, StateMachine

# pickle finds a class by its ``__module__``, which is fixed for these exceptions.
sys.modules[codec.Unstorable.__module__] = codec
sys.modules[failures.MethodFailed.__module__] = failures
sys.modules[watch.ChangesLost.__module__] = watch
# Programs hand these values to other processes, which may run another release.
watch.Change.__module__ = watch.ChangesLost.__module__
delivery.Delivery.__module__ = "raftd.objects.delivery"
sys.modules[delivery.Delivery.__module__] = delivery

Propose = Callable[[bytes], bytes | Awaitable[bytes]]

_HOOKS = ("open", "apply", "advance", "frees_space", "recorded", "make_room", "restored")
_HOOK_PARAMETERS = ("reader", "context", "ctx", "command", "")
_READS = ("query", "changes", "digest")


class StateMachineMethods(Stateful):
    """The methods of a state machine, and ``attach``.

    Their type is Any, so a class may use their names for methods of its own.
    """

    def _as_state_machine(self) -> StateMachine:
        """Return the object's state machine, with any hooks that the class overrides."""
        machine = machine_of(self)
        own = {name: getattr(self, name) for name in (*_HOOKS, *_READS) if _overrides(self, name)}
        return cast(StateMachine, _Overridden(machine, own)) if own else machine

    if TYPE_CHECKING:
        advance: Any
        apply: Any
        attach: Any
        changes: Any
        cluster_version_needed: Any
        digest: Any
        features: Any
        finish: Any
        frees_space: Any
        lacks: Any
        make_room: Any
        name: Any
        open: Any
        query: Any
        recorded: Any
        restored: Any
    else:
        advance = StateMachine.advance
        changes = StateMachine.changes
        digest = ObjectMachine.digest
        frees_space = StateMachine.frees_space
        make_room = StateMachine.make_room
        recorded = StateMachine.recorded
        restored = StateMachine.restored

        def open(self, reader: Reader) -> None:
            machine_of(self).open(reader)

        def apply(self, context: ApplyContext, command: bytes) -> bytes:
            return machine_of(self).apply(context, command)

        def query(self, reader: Reader, request: bytes) -> bytes:
            return machine_of(self).query(reader, request)

        def attach(self, node_id: int, propose: Propose | None) -> None:
            """Send the object's calls to ``propose``, or run them locally if it is None."""
            machine_of(self).node_id = node_id
            state = place_of(self).state
            state.link = LocalLink(state) if propose is None else _Attached(state, propose)


def _overrides(instance: Stateful, name: str) -> bool:
    """Return whether a class overrides a hook, rather than only using its name."""
    method = getattr(type(instance), name, None)
    if not inspect.isfunction(method) or hasattr(method, "_raftd_spec"):
        return False
    if method is vars(StateMachineMethods).get(name):
        return False
    wanted = inspect.signature(getattr(StateMachine, name)).parameters
    parameters = list(signature_of(method).parameters)
    if len(parameters) != len(wanted):
        return False
    return parameters[1].lstrip("_") in _HOOK_PARAMETERS or "super" in method.__code__.co_names


class _Overridden:
    def __init__(self, machine: StateMachine, methods: dict[str, Any]) -> None:
        vars(self).update(methods, _machine=machine)

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self)["_machine"], name)


class _Attached(LocalLink):
    local = False

    def __init__(self, state: State, propose: Propose) -> None:
        super().__init__(state)
        self._propose = propose

    def invoke(self, call: ObjectCall) -> Any:
        answer = self._propose(call.command_v1(self._state.machine.seen))
        if isinstance(answer, bytes):
            return outcome(answer, self._state.schemas)
        return _await_outcome(answer, self._state)

    async def invoke_async(self, call: ObjectCall) -> Any:
        result = self.invoke(call)
        return await result if inspect.isawaitable(result) else result


async def _await_outcome(answer: Awaitable[bytes], state: State) -> Any:
    return outcome(await answer, state.schemas)
