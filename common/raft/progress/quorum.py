"""Quorum decisions on votes, commit indexes and acknowledgements, for simple and joint rules.

A *quorum rule* is a tuple of voter sets; each needs its own majority. One set is an ordinary
configuration, two are a joint one (Raft §6: "agreement requires separate majorities from both the
old and new configurations").
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from enum import Enum
from typing import TypeVar

VoterT = TypeVar("VoterT")
QuorumRule = tuple[frozenset[int], ...]


class CandidacyStatus(Enum):
    """The status of an election. Source: raft-rs ``CandidacyStatus``."""

    Elected = "elected"
    """Every majority has granted its vote."""
    Eligible = "eligible"
    """Neither won nor lost yet."""
    Ineligible = "ineligible"
    """A majority of some set has refused: no more answers can change that."""


def votes_decide(rule: QuorumRule, votes: Mapping[int, bool]) -> CandidacyStatus:
    """Decide an election by `votes` (id to granted): won by all sets, lost by any one."""
    granted = {voter for voter, vote in votes.items() if vote}
    if all_have_quorum(rule, granted):
        return CandidacyStatus.Elected
    silent = frozenset().union(*rule) - votes.keys()
    if all_have_quorum(rule, granted | silent):
        return CandidacyStatus.Eligible
    return CandidacyStatus.Ineligible


def all_have_quorum(rule: QuorumRule, ids: Set[int]) -> bool:
    """Return whether `ids` holds a majority of every set of `rule`."""
    return all(len(voters & ids) * 2 > len(voters) for voters in rule)


def committed_by(voters: Iterable[VoterT], matched: Callable[[VoterT], int]) -> int:
    """Return the highest index that a majority of `voters` has reached; 0 if there are none."""
    reached = sorted(map(matched, voters))
    return reached[(len(reached) - 1) // 2] if reached else 0


def committed_by_groups(
    voters: frozenset[int], matched: Callable[[int], int], group: Callable[[int], int]
) -> tuple[int, bool]:
    """Do as `committed_by`, but the index must have reached two different commit groups.

    Return the index and whether groups decided it. Group 0 means none. If all voters are in one
    group, the majority decides. If one group is known and some voters have none, only what all
    voters have is committed.

    Source: raft-rs 0.7 ``MajorityConfig::committed_index``, group commit.
    """
    by_progress = sorted(((matched(voter), group(voter)) for voter in voters), reverse=True)
    quorum_index = by_progress[len(by_progress) // 2][0]
    first_group = 0
    for index, voter_group in by_progress:
        if not voter_group:
            continue
        if not first_group:
            first_group = voter_group
        elif voter_group != first_group:
            return min(index, quorum_index), True
    if all(voter_group for _, voter_group in by_progress):
        return quorum_index, False
    return by_progress[-1][0], False
