"""The state that the blocking and the asyncio lock share.

The threads or tasks that share a lock object take *turns*. Only the first has a claim in the
cluster. The next begins when that one has released the lock or given up, and not when it has lost
the lock: until then, the object's token, fence and loss are those of one holder.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf
from os import getpid
from typing import Final, Generic, TypeGuard, TypeVar
from weakref import WeakSet

from raftwire._locks import _clock
from raftwire._locks._claim import Claim
from raftwire._locks._keeper import BaseKeeper
from raftwire._locks._lease import RENEWALS, checked_ttl
from raftwire._transport._attempts import POLL_STEP_S, checked_timeout
from raftwire._transport._waits import Waits
from raftwire.admin import Pause, Steps
from raftwire.errors import AdminError, Code, LocalError, LockLost
from raftwire.kv import Fence

K = TypeVar("K", bound=BaseKeeper)

_LEAST_WAIT_S: Final = 0.001


class Turn(Generic[K]):
    """One ``acquire`` of a lock object, until it gives up or the lock is released.

    Args:
        owner: Its thread or task.
        seconds: Its timeout; None: no limit.
        claim, keeper: Its claim, and the keeper of that.
        run: Calls a function from any thread in the place where the owner waits.
    """

    def __init__(
        self,
        owner: object,
        seconds: float | None,
        claim: Claim,
        keeper: K,
        run: Callable[[Callable[[], object]], object],
    ) -> None:
        self.owner, self.claim, self.keeper, self.run = owner, claim, keeper, run
        #: They end when the wait is cancelled.
        self.waits = Waits()
        #: They also end when this turn has become the first.
        self.queued = Waits()
        self.queued.attach(self.waits)
        #: The threads or tasks that have given up while this turn was about to hold, or held.
        self.refused: WeakSet[object] = WeakSet()
        self._seconds = seconds
        self._deadline = inf if seconds is None else _clock.now() + seconds

    @property
    def left(self) -> float:
        """Seconds until its timeout."""
        return self._deadline - _clock.now()

    def acquire(self, *, reached: bool) -> Steps[bool]:
        """Wait for the lock in the cluster, for the rest of the timeout."""
        seconds = self._seconds and max(self.left, _LEAST_WAIT_S)
        return self.claim.acquire(seconds, reached=reached)

    def time_out_after(self, first: Turn[K]) -> Steps[None]:
        """Raise the cause if the first turn waits for the cluster, and not for a holder."""
        if first.claim.waited:
            self.claim.outage = first.claim.outage
        elif not first.claim.acquired:
            yield from self.claim.require_cluster(is_late=bool(self._seconds))


class BaseLock(Generic[K]):
    """The state of a lock object; see ``raftwire.Lock``."""

    def __init__(self, name: str, value: bytes | str, ttl: float, timeout: float | None) -> None:
        self.name = name
        self.ttl = checked_ttl(ttl)
        #: The number of renewals per TTL.
        self.renewals = RENEWALS
        self._value = value
        self._timeout = timeout
        # Each operation on these is atomic. There is no mutex, so signal handlers may use them.
        self._turns: deque[Turn[K]] = deque()
        # The turns whose `with` blocks run. There are several only after an explicit release.
        self._blocks: list[Turn[K]] = []
        # The turn that has acquired the lock and not released it.
        self._held: Turn[K] | None = None
        self._pid = getpid()

    @property
    def token(self) -> int:
        """The fencing token: greater than that of every earlier holder. 0: not acquired."""
        held = self._held
        return held.claim.token if held else 0

    @property
    def fence(self) -> Fence:
        """The holder's key and token, for another process; raises LockLost if not acquired."""
        return self._held_claim().fence

    def _held_claim(self) -> Claim:
        if (held := self._held) is None:
            raise LockLost(self.name, "it is not acquired, or was released")
        return held.claim

    @property
    def waited(self) -> bool:
        """Whether another client held the lock when this one asked for it."""
        held = self._held
        return held is not None and held.claim.waited

    @property
    def remaining(self) -> float:
        """Seconds for which no other client can get the lock, unless its key is deleted."""
        held = self._held
        return held.keeper.remaining if held else 0.0

    def locked(self) -> bool:
        """Return whether this object holds the lock. ``client.holder()`` returns any holder."""
        return self.remaining > 0

    owned = locked

    def cancel(self) -> None:
        """End the waits of ``acquire``, from another thread or task, or from a signal handler."""
        # The last first, or it would begin its turn when the one before it has given up.
        for turn in reversed(self._turns.copy()):
            turn.run(turn.waits.end)

    def _wait_seconds(self, blocking: bool, timeout: float | None) -> float | None:
        """Return how long ``acquire`` waits."""
        if not isinstance(blocking, int):
            raise LocalError(f"write acquire(timeout={blocking!r}): blocking is True or False")
        if not blocking:
            return 0.0
        if timeout == -1:  # As in threading.
            return None
        timeout = self._timeout if timeout is None else timeout
        return None if timeout is None else checked_timeout(timeout)

    def _new_claim(self, request_timeout: float) -> Claim:
        return Claim(
            self.name, self._value, self.ttl, checked_timeout(request_timeout), self.renewals
        )

    # ---- turns -----------------------------------------------------------------------------------

    def _wait_for(self, turn: Turn[K]) -> Steps[bool]:
        """Queue a turn, and wait until it is the first; False at its timeout.

        Run it under ``turn.queued``, and call `_leave` however it ends.
        """
        # A call may switch threads, so there is none between the comparison and the assignment.
        no_turns: deque[Turn[K]] = deque()
        pid = getpid()
        if self._pid != pid:
            # The turns are those of the parent, for which this process waits in the cluster.
            self._pid, self._held, self._turns = pid, None, no_turns
        self._turns.append(turn)
        try:
            while not turn.keeper.is_inherited and (first := self._turns[0]) is not turn:
                if not first.keeper.is_wanted():  # Interrupts may have kept it from leaving.
                    self._end_hold(first)
                    self._leave(first)
                elif (left := turn.left) > 0:
                    yield Pause(min(left, POLL_STEP_S))
                else:
                    yield from turn.time_out_after(first)
                    break
        except AdminError as error:
            if error.code != Code.CANCELLED:
                raise
        turn.waits.check()
        if turn.keeper.is_inherited:  # Under gevent a forked child has the waiter too.
            raise turn.claim.inherited()
        return self._turns[0] is turn

    def _leave(self, turn: Turn[K]) -> None:
        """End a turn, and let the next one begin."""
        with suppress(ValueError):  # It may be the parent's, not queued yet, or gone already.
            self._turns.remove(turn)
        with suppress(IndexError):
            first = self._turns[0]
            first.run(first.queued.end)

    def _give_up(self, turn: Turn[K]) -> None:
        """End a turn that has not got the lock."""
        self._leave(turn)
        # The second may hold the lock by the time that the owner reaches its `finally`.
        with suppress(IndexError):
            for place in (0, 1):
                if (other := self._turns[place]).owner is not turn.owner:
                    other.refused.add(turn.owner)

    def _may_release(self, held: Turn[K] | None, caller: object) -> TypeGuard[Turn[K]]:
        return held is not None and caller not in held.refused

    def _not_releasable(self, held: Turn[K] | None, caller: object) -> RuntimeError:
        if held is None:
            return RuntimeError(f"the lock {self.name!r} cannot be released: it is not acquired")
        held.refused.discard(caller)
        return RuntimeError(
            f"the lock {self.name!r} cannot be released: the caller's acquire() has failed, and"
            " another user of this object holds it; release only after a successful acquire()"
        )

    def _end_hold(self, turn: Turn[K]) -> bool:
        """Return whether the caller is the first to release a turn."""
        first = turn.keeper.end()
        if self._held is turn:
            self._held = None
        return first

    def _block_of(self, caller: object) -> Turn[K] | None:
        """Return the turn of the block that ends. A generator may end it in another thread."""
        if not (blocks := self._blocks.copy()):
            return self._held  # As after acquire() and ExitStack.push().
        return next((each for each in reversed(blocks) if each.owner is caller), blocks[0])

    def _end_block(self, turn: Turn[K]) -> None:
        with suppress(ValueError):
            self._blocks.remove(turn)

    def _open_block(self) -> Turn[K] | None:
        """Return the turn that holds the lock, if a ``with`` block of this process has it."""
        held = self._held
        return held if held and held in self._blocks and not held.keeper.is_inherited else None

    def _reentered(self) -> RuntimeError:
        return RuntimeError(
            f"the lock {self.name!r} is in use by a `with` block around this call, which would wait"
            " for itself: locks are not reentrant"
        )

    def _busy(self, turn: Turn[K]) -> TimeoutError:
        if (outage := turn.claim.outage) is not None:
            error = TimeoutError(
                f"the lock {self.name!r} was held by another client, and then could not be"
                f" checked: {outage}"
            )
            error.__cause__ = outage
            return error
        return TimeoutError(f"the lock {self.name!r} is held by another client")
