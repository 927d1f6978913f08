"""Tests, just before a step of a membership change, that the members are as they were judged.

Health learns of a frozen process or a broken link only after seconds. A roll call closes that gap:
each voter must acknowledge a new entry, and must have heard from each other voter since.
"""

import asyncio
from collections.abc import Set
from dataclasses import dataclass, field, replace
from typing import Final

from raftd.consensus.facts import Facts
from raftd.consensus.loop import RaftLoop
from raftd.consensus.sync import Lag
from raftd.consensus.tolerance import broken_links, own_problems
from raftwire.peer import ControlCommand
from raftwire.proto.peer_pb2 import Noop

POLL_SECONDS: Final = 0.02
"""Interval for polling the members' answers."""

_RESULT_SECONDS: Final = 0.1
"""How long the result of a roll call is used: for the request that caused it, and the next step."""


@dataclass(slots=True)
class _Round:
    """One roll call."""

    index: int  # The entry that the voters must acknowledge.
    ends: float  # In loop time. Set back as soon as all have answered.
    over: bool = False


@dataclass(frozen=True, slots=True)
class _Absences:
    """What a roll call has found, beyond what health knows."""

    lagging: dict[int, Lag] = field(default_factory=dict)
    unreached: dict[int, set[int]] = field(default_factory=dict)

    def added_to(self, facts: Facts) -> Facts:
        unreached = {k: {*ids, *facts.unreached.get(k, ())} for k, ids in self.unreached.items()}
        return replace(
            facts,
            lagging={**self.lagging, **facts.lagging},
            unreached={**facts.unreached, **unreached},
        )


class RollCall:
    """The roll calls of a leader."""

    def __init__(self, node: RaftLoop) -> None:
        self._node = node
        self._round: _Round | None = None
        self._absences = _Absences()
        self._new_entry_at: float | None = None

    @property
    def patience(self) -> float:
        """How many seconds a voter has to answer. A slower one would hold up the clients."""
        return self._node.cluster.sync.window / 2

    @property
    def running(self) -> bool:
        """Whether answers are awaited."""
        current = self._round
        return current is not None and not current.over and self._node.loop.time() < current.ends

    def reset(self) -> None:
        """Forget all answers, because an entry has changed the plan, the members or the leader."""
        self._round, self._absences = None, _Absences()
        self._new_entry_at = self._node.loop.time()

    def facts(self) -> Facts:
        """Return this node's facts, with the absences of the last roll call that has ended."""
        facts = self._node.cluster.facts()
        return self._absences.added_to(facts) if self._node.is_leader else facts

    def poll(self, voters: Set[int]) -> Facts | None:
        """Begin or continue a roll call of ``voters``; return `facts` once it has ended."""
        now, current = self._node.loop.time(), self._round
        if current is None or now > current.ends + (_RESULT_SECONDS if current.over else 1.0):
            current = self._round = self._begin(now)
        absences = self._absent(voters, current.index)
        if now < current.ends and (absences.lagging or absences.unreached):
            return None
        if not current.over:
            current.ends, current.over = now, True
        self._absences = absences
        return self.facts()

    async def take(self, voters: Set[int], deadline: float) -> Facts | None:
        """Return `facts` after a roll call of ``voters``; None if this node stops leading.

        Those that have not answered by ``deadline`` count as absent.
        """
        node, term = self._node, self._node.leading_term
        while term and node.leading_term == term:
            if (facts := self.poll(voters)) is not None:
                return facts
            if self._round is not None and node.loop.time() + POLL_SECONDS >= deadline:
                return self._absent(voters, self._round.index).added_to(node.cluster.facts())
            await asyncio.sleep(POLL_SECONDS)
        return None

    def _begin(self, now: float) -> _Round:
        node, new_entry_at = self._node, self._new_entry_at
        index, self._new_entry_at = node.raft.raft_log.last_index(), None
        if new_entry_at is None or now > new_entry_at + self.patience:
            # A member may have acknowledged the last entry long ago.
            node.proposals.submit(ControlCommand(noop=Noop()), self.patience, local=True)
            index += 1
        if node.cluster.reports is not None:
            node.cluster.reports.call_roll()
        return _Round(index, now + self.patience)

    def _absent(self, voters: Set[int], index: int) -> _Absences:
        node = self._node
        facts, progress = node.cluster.facts(), node.raft.prs.progress
        answers = {} if node.cluster.reports is None else node.cluster.reports.roll_answers()
        expected = (progress.keys() & voters) - own_problems(facts).keys()
        known_broken = {*broken_links(facts, expected)}
        absences = _Absences()
        for member in sorted(expected - {node.id}):
            if progress[member].matched < index:
                absences.lagging[member] = Lag(f"has not acknowledged entry {index} in time", False)
            elif member not in answers:
                absences.lagging[member] = Lag("has not reported its links in time", False)
            elif unheard := {
                other
                for other in expected - answers[member] - {member}
                if (min(member, other), max(member, other)) not in known_broken
            }:
                absences.unreached[member] = unheard
        return absences
