"""The state machines and replicated objects that a program gives to its node."""

import asyncio
import re
from collections.abc import Mapping
from typing import Final

from raftd.embed.member_handle import MemberHandle
from raftd.embed.object_link import NodeLink
from raftd.objects import Replicated
from raftd.objects.apply.machine import machine_of
from raftd.objects.calling.local import capture
from raftd.objects.calling.methods import check_timeout
from raftd.objects.format.features import applying
from raftd.state_machine.interface import StateMachine
from raftd.state_machine.registry import BUILT_IN, UnknownStateMachine, create

Machine = StateMachine | Replicated

_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}")


class Machines:
    """The state machines of one node.

    Attributes:
        default: The one that receives commands without a name.
        named: The others by name, without the built-in ones.
        links: The links of those that are replicated objects.
    """

    def __init__(
        self,
        default: Machine | str,
        named: Mapping[str, Machine],
        access: MemberHandle,
        timeout: float,
    ) -> None:
        check_timeout(timeout)
        self._access, self._timeout = access, timeout
        self.links: list[NodeLink] = []
        self.default = create(default) if isinstance(default, str) else self._add(default, "")
        for name in named:
            if not _NAME.fullmatch(name):
                raise ValueError(
                    f"{name!r} is not a name for an object: use up to 64 letters, digits, _ . and -"
                )
            if name in BUILT_IN or name == self.default.name:
                raise ValueError(f"the node has a state machine {name!r} already; use another name")
        if len({id(each) for each in (default, *named.values())}) <= len(named):
            raise ValueError("one object cannot have two names in a node")
        self.named = {name: self._add(machine, name) for name, machine in named.items()}

    def _add(self, given: Machine, name: str) -> StateMachine:
        if isinstance(given, type) or not hasattr(given, "apply"):
            raise TypeError(f"{given!r} is neither a Replicated object nor a StateMachine object")
        if not isinstance(given, Replicated):
            return given
        machine = machine_of(given)
        if not machine.state.link.remote:
            capture(machine.state)
        hosted = given._as_state_machine()
        # A class that overrides ``apply`` or another hook expects one call in each command.
        batches = hosted is machine
        self.links.append(NodeLink(self._access, machine, name, self._timeout, batches=batches))
        return hosted

    def find(self, name: str) -> StateMachine:
        """Return the default state machine, if it has the name that is stored in the data."""
        if name != self.default.name:
            raise UnknownStateMachine(
                f"the cluster runs the state machine {name!r}, this program {self.default.name!r}"
            )
        return self.default

    def holds_up_loop(self) -> bool:
        """Return whether this thread applies a call, or holds the lock of an object.

        It must not wait for a log handler then: a thread that logs the object holds the
        handler's lock while it waits for that of the object.
        """
        return applying.features.in_entry or any(link.is_locked_here() for link in self.links)

    def attach(self) -> None:
        for link in self.links:
            link.attach()

    def prepare(self) -> set[asyncio.Task[None]]:
        return {link.prepare() for link in self.links}

    async def wait_until_prepared(self, seconds: float) -> None:
        """Return when the objects have the initial values that the cluster has stored.

        From then on they show no change that the program has made in place.
        """
        deadline = asyncio.get_running_loop().time() + seconds
        for link in self.links:
            await link.wait_until_prepared(deadline - asyncio.get_running_loop().time())
            link.restore()

    def flush(self) -> None:
        for link in self.links:
            link.flush()

    def wake(self) -> None:
        for link in self.links:
            link.wake()
