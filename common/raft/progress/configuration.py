"""A configuration: the voters and the learners (Raft §6)."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from raft.eraftpb import ConfState
from raft.errors import ConfigInvalid, Exists
from raft.util import majority


@dataclass(unsafe_hash=True)
class Configuration:
    """Voters and learners of one configuration; a node is never both.

    Attributes:
        voters, learners: Their ids, each as a frozenset.

    Source: raft-rs ``Configuration``.
    """

    voters: frozenset[int]
    learners: frozenset[int]

    def __init__(self, voters: Iterable[int] = (), learners: Iterable[int] = ()) -> None:
        self.voters = frozenset(voters)
        self.learners = frozenset(learners)

    @classmethod
    def new(cls, voters: Iterable[int], learners: Iterable[int]) -> Configuration:
        """Return `Configuration(voters, learners)`."""
        return cls(voters, learners)

    @classmethod
    def from_conf_state(cls, conf_state: ConfState) -> Configuration:
        """Return the configuration that `conf_state` names; if it is joint, the incoming one."""
        learners = set(conf_state.learners) | set(conf_state.learners_next)
        return cls(conf_state.voters, learners - set(conf_state.voters))

    def to_conf_state(self) -> ConfState:
        """Return the configuration as a message, ids in ascending order."""
        return ConfState(voters=sorted(self.voters), learners=sorted(self.learners))

    def valid(self) -> None:
        """Check that this could be the configuration of a cluster.

        Raises:
            Exists: An id is both voter and learner.
            ConfigInvalid: There are no voters, or an id is 0.
        """
        for node_id in sorted(self.voters & self.learners):
            raise Exists(node_id, "learners")
        if not self.voters:
            raise ConfigInvalid("There must be at least one voter.")
        if 0 in self.voters or 0 in self.learners:
            raise ConfigInvalid("0 is not a node id: ids start at 1.")

    def contains(self, node_id: int) -> bool:
        """Return whether `node_id` is a voter or a learner here."""
        return node_id in self.voters or node_id in self.learners

    def has_quorum(self, potential_quorum: Iterable[int]) -> bool:
        """Return whether a majority of the voters is in `potential_quorum`."""
        return len(self.voters.intersection(potential_quorum)) >= majority(len(self.voters))

    def ids(self) -> frozenset[int]:
        """Return all members."""
        return self.voters | self.learners

    def __repr__(self) -> str:
        return f"Configuration(voters={sorted(self.voters)}, learners={sorted(self.learners)})"
