"""The route of an object's calls: to this process, to its node, or to a node's socket.

An operation that waits, such as taking from a queue, is written once, as a `Procedure`. A link runs
it either in the caller's thread or in its event loop.
"""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Generator
from typing import Any, Final, NamedTuple, TypeVar

from raftd.objects.format.calls import ObjectCall
from raftwire.steps import run_steps, run_steps_async

T = TypeVar("T")

CALL_TIMEOUT: Final = 30.0
"""Seconds for which a call is retried, unless it has its own timeout."""

IDLE_SECONDS: Final = 5.0
"""After this long without a change, a waiter checks that its member is still up to date."""


class Read(NamedTuple):
    """A step that calls a read-only method; linearizably if ``fresh``."""

    call: ObjectCall
    fresh: bool = False


class Pause(NamedTuple):
    """A step that waits, at most ``seconds``, for a change after ``revision``."""

    revision: int
    seconds: float


_Step = ObjectCall | Read | Pause

Procedure = Generator[_Step, Any, T]
"""Yields steps, and receives the result or the exception of each."""


class ObjectRoute(ABC):
    """Carries out calls. A method whose name ends in ``_async`` is the awaitable form."""

    awaited = False
    """Whether a plain call of a replicated method returns an awaitable."""

    local = False
    """Whether the object belongs to no node."""

    remote = False
    """Whether the state is in another process."""

    timeout = CALL_TIMEOUT

    @property
    def closed(self) -> bool:
        """Whether the program has closed the node or client."""
        return False

    @property
    def is_stopped(self) -> bool:
        """Whether the object has a node that is not open in this process, as after a fork."""
        return False

    def not_running(self) -> Exception:
        """Return the error of using an object whose node has not started."""
        return RuntimeError("the object's node does not run")

    @property
    def times_outvoted(self) -> int:
        """Rises whenever a node of this object is outvoted, or starts so; 0 for a client."""
        return 0

    def require_sound(self) -> None:  # noqa: B027  (only a node can be outvoted)
        """Raise AdminError if the program may not read the state in this process."""

    @abstractmethod
    def invoke(self, call: ObjectCall) -> Any:
        """Run a replicated method, and return its result."""

    @abstractmethod
    async def invoke_async(self, call: ObjectCall) -> Any: ...

    @abstractmethod
    def read(self, call: ObjectCall, fresh: bool) -> Any:
        """Run a read-only method; if ``fresh``, linearizably."""

    @abstractmethod
    async def read_async(self, call: ObjectCall, fresh: bool) -> Any: ...

    @abstractmethod
    def pause(self, step: Pause) -> None:
        """Wait for a change; may return early."""

    @abstractmethod
    async def pause_async(self, step: Pause) -> None: ...

    def run(self, procedure: Procedure[T]) -> T:
        """Carry out the steps of a procedure, and return its result."""
        return run_steps(procedure, self._perform)

    async def run_async(self, procedure: Procedure[T]) -> T:
        return await run_steps_async(procedure, self._perform_async)

    def _perform(self, step: _Step) -> object:
        if isinstance(step, Pause):
            return self.pause(step)
        return self.read(*step) if isinstance(step, Read) else self.invoke(step)

    def _perform_async(self, step: _Step) -> Awaitable[object]:
        if isinstance(step, Pause):
            return self.pause_async(step)
        return self.read_async(*step) if isinstance(step, Read) else self.invoke_async(step)
