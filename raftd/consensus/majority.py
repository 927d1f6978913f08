"""Decides whether members with the same digest are a majority of independent witnesses."""

from collections.abc import Collection, Iterable, Mapping, Set

from raft import majority
from raftd.storage.standing import ANY_MEMBER

Sources = Mapping[int, Collection[int]]
"""Members that agree, each with the members that its state was copied from."""


def independent(agreeing: Sources, among: Iterable[int]) -> int:
    """Count the witnesses ``among`` some members: those whose states have no common source."""
    seen: set[int] = set()
    count = 0
    for member in sorted(agreeing.keys() & among, key=lambda one: (len(agreeing[one]), one)):
        lineage = {member, *agreeing[member]}
        if ANY_MEMBER not in lineage and seen.isdisjoint(lineage):
            seen |= lineage
            count += 1
    return count


def is_majority(agreeing: Sources, voter_sets: Collection[Set[int]]) -> bool:
    """Return whether these members outvote every other state.

    One witness never does, not even the only voter: otherwise demoting a sound member would turn
    a tie into its defeat.
    """
    return (
        bool(voter_sets)
        and all(independent(agreeing, voters) >= majority(len(voters)) for voters in voter_sets)
        and independent(agreeing, agreeing) > 1
    )
