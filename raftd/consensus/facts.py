"""One node's knowledge of its cluster, from which health and the safety of a change are judged."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum

from raft.eraftpb import ConfState
from raftd.consensus.causes import Problem
from raftd.consensus.sync import Lag


class MemberStatus(Enum):
    """Whether this node is a member of its cluster."""

    MEMBER = "member"
    WAITING = "waiting"  # It has not been added yet.
    LEFT_OUT = "left out"
    """A later configuration, which this node has not applied, does not contain it. It can be added
    again."""
    REMOVED = "removed"  # It was removed. Its id cannot be used again.


@dataclass(frozen=True, slots=True)
class Facts:
    """One node's knowledge of the cluster: the input of `raftd.consensus.health.judge`."""

    node_id: int
    term: int
    status: MemberStatus
    config: ConfState  # The latest known configuration.
    leader: int = 0  # 0 if unknown. On a member, it is either connected or in `missing`.
    # This node has missed a change of voters, and hears a leader, which it may not follow yet.
    led_by_later_voters: bool = False
    # The same facts with the voters of a change that this node has missed. They decide whether the
    # leader has a quorum, and the advice.
    later: "Facts | None" = None
    commits: bool = True  # If this node leads: whether it has committed an entry of its term.
    # Disconnected members, each with the reason.
    missing: Mapping[int, str] = field(default_factory=dict)
    # The connected members that do not keep up with the leader, this node included.
    lagging: Mapping[int, Lag] = field(default_factory=dict)
    # For each other member, the members that it reports as unreachable.
    unreached: Mapping[int, Collection[int]] = field(default_factory=dict)
    stalled_index: int = 0  # An entry that has been uncommitted for too long; 0 if none.
    changing: bool = False  # An unapplied entry in the log will change the majorities.
    # The voters of the latest change that have its Finalize, and so vote for no rollback.
    finalizing: Collection[int] = ()
    rolling_back: bool = False  # This log has the Rollback of that change.
    # The nodes that a recorded change will make voters.
    future_voters: Collection[int] = ()
    # Advice for disconnected members that are known to run.
    remedies: Mapping[int, str] = field(default_factory=dict)
    # The first members that a new cluster waits for; empty if it has started.
    unmet: tuple[int, ...] = ()
    has_data: bool = True  # False until it has applied an entry or a snapshot of a leader.
    # The connected members whose log may lack acknowledged entries; their votes are restricted.
    incomplete: Sequence[int] = ()
    # While this log is incomplete: other voters of membership entries that it has not applied, or
    # has lost as the only voter.
    lost_voters: Sequence[int] = ()
    # While this log is that of the only (old) voter, and incomplete: the nodes with later writes.
    longer_logs: Sequence[int] = ()
    # The removed nodes and learners with committed entries that all their voters have lost.
    only_copies: Sequence[int] = ()
    # The members that refuse writes.
    refusals: Mapping[int, Problem] = field(default_factory=dict)
    # The members whose data differs from this node's, without a majority on either side.
    differing: Sequence[int] = ()
    # The members that a majority contradicts, this node included, each with an index of that.
    outvoted: Mapping[int, int] = field(default_factory=dict)
    # The members and waiting nodes whose code makes commands be refused, each with what it lacks.
    lacking_code: Mapping[int, str] = field(default_factory=dict)
    # The number of committed but unapplied entries, and its limit (0 for none).
    apply_lag: int = 0
    apply_lag_max: int = 0
    # Seconds left of the TLS files whose renewal is overdue; see `RENEWAL`.
    expiring: Mapping[str, int] = field(default_factory=dict)
    failure: str = ""  # The error that has stopped this node.
    has_had_leader: bool = False  # Since its start. If so, it was added at some time.

    @property
    def voter_sets(self) -> list[frozenset[int]]:
        """The voters; in a joint configuration the new ones, then the old ones."""
        halves = (self.config.voters, self.config.voters_outgoing)
        return [frozenset(voters) for voters in halves if voters]
