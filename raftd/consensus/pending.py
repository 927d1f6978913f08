"""The proposals and reads of this node's clients that wait for an answer.

A proposal is either *held*: no leader has received it, so it cannot have been applied. Or it is
*pending*: the leader of a known term has received it. A leader appends an entry only in the term
that it was sent in. So once an entry of a later term is applied, a pending proposal of an earlier
term that has not been applied never will be, and can be proposed again.
"""

import asyncio
import math
from bisect import bisect
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from operator import attrgetter
from typing import Any, Final, Protocol

from raftd.state_machine.applier import Applied
from raftwire.errors import AdminError, Code

HOLD_ELECTIONS: Final = 3
"""A request is refused as not applied if it finds no leader within this many election timeouts."""

_SLOT_SECONDS: Final = 0.05


def over_limit(
    limit: str,
    value: float,
    cap: float,
    words: str,
    code: Code = Code.OVERLOADED,
    retry_after_ms: int | None = None,
) -> AdminError:
    """Return the refusal of a request whose ``value``, described by ``words``, exceeds ``cap``.

    ``limit`` is the setting that changes it, or the name of a fixed limit.
    """
    details = {"limit": limit, "value": value, "cap": cap}
    words = f"{words}; the limit is {cap} ({limit})"
    return AdminError(code, words, details=details, retry_after_ms=retry_after_ms)


def no_such_machine(name: str) -> AdminError:
    """Return the refusal of a request for a state machine that this node does not host."""
    return AdminError(
        Code.UNSUPPORTED,
        f"this cluster has no state machine {name!r}",
        hint="every cluster has 'log' and 'kv'; others come from --state-machine, or from the "
        "program that embeds the nodes",
        details={"reason": "state_machine"},
    )


@dataclass(slots=True)
class Query:
    """A query that waits until the state can be read."""

    machine: str  # The state machine that is to answer; "": the default one.
    data: bytes


class Client(Protocol):
    """Receives the result of a proposal or a read."""

    def proposal_applied(self, request_id: int, applied: Applied) -> None:
        """The proposal has been applied."""

    def request_failed(self, request_id: int, error: AdminError) -> None:
        """The request has failed; ``error`` tells its outcome."""

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        """The state can be read now; without a ``query`` the client wants only the index."""


class CallbackClient(Client):
    """Passes the result on, if wanted: the applied entry, the index to read at, or the error."""

    def __init__(self, done: Callable[[Any], object] = lambda result: None) -> None:
        self._done = done

    def proposal_applied(self, request_id: int, applied: Applied) -> None:
        """Pass on the entry."""
        self._done(applied)

    def request_failed(self, request_id: int, error: AdminError) -> None:
        """Pass on the error."""
        self._done(error)

    def read_ready(self, request_id: int, index: int, query: Query | None) -> None:
        """Pass on the index."""
        self._done(index)


class FutureClient(CallbackClient):
    """Waits for the result of one request of this process."""

    def __init__(self) -> None:
        self._result: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        super().__init__(partial(_settle, self._result))

    async def result(self, refused: AdminError | None) -> Any:
        """Wait for the result, or raise the error; ``refused`` is an immediate refusal."""
        if refused is not None:
            raise refused
        return await self._result


def _settle(future: "asyncio.Future[Any]", result: object) -> None:
    if not future.done():
        if isinstance(result, AdminError):
            future.set_exception(result)
        else:
            future.set_result(result)


@dataclass(slots=True, eq=False)
class Proposal:
    """One proposal of a client of this node."""

    sequence: int
    context: bytes
    data: bytes
    client: Client
    request_id: int
    deadline: float
    started: float
    # Only this node may append it, as the leader of this term; 0: any leader may.
    only_in_term: int = 0
    expect_index: int = 0  # The only index at which it may be appended; 0: any.
    term: int = 0  # Term of the leader that has received it; 0 while it is held.
    is_urgent: bool = False  # It does not wait for the append window.


@dataclass(slots=True, eq=False)
class Read:
    """One linearizable read of a client of this node."""

    client: Client
    request_id: int
    query: Query | None
    started: float
    deadline: float


class PendingProposals:
    """All proposals of this node's clients that wait for an answer."""

    def __init__(self, hold_seconds: float) -> None:
        self._hold_seconds = hold_seconds
        self.held: deque[Proposal] = deque()
        self.held_bytes = 0
        self._may_hold_urgent = False  # Saves `take_urgent` a search in most turns.
        self.pending: dict[int, Proposal] = {}
        # Sequence numbers by time slot: cheaper than a heap, and answered proposals are freed.
        self._slots: defaultdict[int, list[int]] = defaultdict(list)
        self._slot = 0

    def __len__(self) -> int:
        return len(self.held) + len(self.pending)

    def waiting_since(self) -> float:
        """Return the time at which the oldest pending proposal arrived; ``inf`` if there is none.

        Approximately: proposals that were proposed again come after younger ones.
        """
        return next(iter(self.pending.values())).started if self.pending else math.inf

    def hold(self, proposal: Proposal) -> None:
        """Add a new proposal."""
        self.held.append(proposal)
        self.held_bytes += len(proposal.data)
        slot = int(proposal.deadline / _SLOT_SECONDS) + 1
        self._slots[slot].append(proposal.sequence)

    def may_hold(self, proposal: Proposal, now: float) -> bool:
        """Return whether a proposal may still wait for a leader."""
        return now < proposal.deadline and now < proposal.started + self._hold_seconds

    def take_held(self, count: int = 0) -> list[Proposal]:
        """Remove and return the held proposals, oldest first; ``count``: only so many."""
        if count and count < len(self.held):
            taken = [self.held.popleft() for _ in range(count)]
            self.held_bytes -= sum(len(proposal.data) for proposal in taken)
            return taken
        taken = list(self.held)
        self.held.clear()
        self.held_bytes = 0
        return taken

    def mark_urgent(self) -> None:
        """Let the newest held proposal pass the append window."""
        self.held[-1].is_urgent = self._may_hold_urgent = True

    def take_urgent(self) -> list[Proposal]:
        """Remove and return the held proposals that are urgent, in their order."""
        if not self._may_hold_urgent:
            return []
        self._may_hold_urgent = False
        urgent = [proposal for proposal in self.held if proposal.is_urgent]
        self.held = deque(proposal for proposal in self.held if not proposal.is_urgent)
        self.held_bytes -= sum(len(proposal.data) for proposal in urgent)
        return urgent

    @contextmanager
    def set_aside(self) -> Iterator[None]:
        """Hide the held proposals for a while; afterwards they come before any new ones."""
        earlier, earlier_bytes = self.held, self.held_bytes
        self.held, self.held_bytes = deque(), 0
        try:
            yield
        finally:
            earlier.extend(self.held)
            self.held, self.held_bytes = earlier, earlier_bytes + self.held_bytes

    def give_back(self, proposals: list[Proposal]) -> None:
        """Hold proposals again that no leader has received; they come first, in order."""
        for proposal in reversed(proposals):
            proposal.term = 0
            self.held.appendleft(proposal)
            self.held_bytes += len(proposal.data)
            self._may_hold_urgent |= proposal.is_urgent

    def give_back_refused(self, proposals: list[Proposal]) -> None:
        """As `give_back`, but after the older held ones, which an earlier refusal has returned."""
        older = bisect(self.held, proposals[0].sequence, key=attrgetter("sequence"))
        self.held.rotate(-older)
        self.give_back(proposals)
        self.held.rotate(older)

    def sent(self, proposals: list[Proposal], term: int) -> None:
        """The leader of ``term`` has received these proposals."""
        pending = self.pending
        for proposal in proposals:
            proposal.term = term
            pending[proposal.sequence] = proposal

    def of_earlier_terms(self, term: int) -> list[Proposal]:
        """Remove and return the pending proposals of terms before ``term``."""
        lost = [proposal for proposal in self.pending.values() if proposal.term < term]
        for proposal in lost:
            del self.pending[proposal.sequence]
        return lost

    def expired(self, now: float) -> list[Proposal]:
        """Remove and return the proposals that have timed out; those with ``term`` 0 were held."""
        late = [proposal for proposal in self.held if not self.may_hold(proposal, now)]
        if late:
            self.held = deque(proposal for proposal in self.held if self.may_hold(proposal, now))
            self.held_bytes -= sum(len(proposal.data) for proposal in late)
        slot = int(now / _SLOT_SECONDS)
        # A deadline is in the future when it is added, so slots before the last call are empty.
        for due in range(self._slot or slot, slot + 1):
            for sequence in self._slots.pop(due, ()):
                if sequence in self.pending:
                    late.append(self.pending.pop(sequence))
        self._slot = slot
        return late

    def everything(self) -> list[Proposal]:
        """Remove and return all proposals."""
        found = [*self.pending.values(), *self.take_held()]
        self.pending.clear()
        self._slots.clear()
        return found
