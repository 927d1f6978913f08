"""The state of one node and simple queries on it; the base class of `core.Raft`."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace
from enum import Enum, auto
from operator import attrgetter
from typing import Generic

from raft.config import Config
from raft.eraftpb import ConfState, Entry, HardState, Message, Snapshot
from raft.errors import ConfigInvalid, DropReason, ProposalDropped
from raft.logger import Logger, NullLogger
from raft.progress import ProgressSet
from raft.raft_log import RaftLog, StorageT
from raft.read_only import ReadOnly, ReadState
from raft.util import INVALID_ID, NO_LIMIT


class StateRole(Enum):
    """The role of a node (Raft figure 4). Source: raft-rs ``StateRole``."""

    Follower = 0
    """Takes entries from the leader. Learners have this role too."""
    Candidate = 1
    """Has raised its term and asks for votes."""
    Leader = 2
    """Appends proposals and replicates them."""
    PreCandidate = 3
    """Runs a pre-vote, without raising its term."""


_LEADER = StateRole.Leader
_DATA = attrgetter("data")


@dataclass(slots=True, unsafe_hash=True)
class SoftState:
    """Volatile state that is worth logging: the leader, and this node's role.

    Source: raft-rs ``SoftState``.
    """

    leader_id: int
    raft_state: StateRole


class ChangeKind(Enum):
    """The effect of a membership entry on the quorums."""

    SIMPLE = auto()
    """Adds or removes at most one voter, so the old and new majorities overlap."""
    BEGIN = auto()
    """Enters the joint state."""
    FINALIZE = auto()
    """Leaves the joint state for C_new."""
    ROLLBACK = auto()
    """Leaves the joint state for C_old."""


@dataclass(slots=True, frozen=True)
class LoggedChange:
    """A membership entry in the log that is not applied yet."""

    index: int
    kind: ChangeKind
    ids: frozenset[int]
    """The nodes that it names."""
    learners: frozenset[int] = frozenset()
    """Those of them that a Begin lists as the new learners."""


@dataclass(slots=True)
class Transfer:
    """A transfer of leadership that this leader has begun (thesis §3.10)."""

    target: int = INVALID_ID
    """The next leader; 0: no transfer has begun."""
    elapsed: int = 0
    timeout: int = 0
    """Ticks after which the leader gives up and takes proposals again."""


@dataclass(slots=True)
class LeaveJoint:
    """A pending Finalize that this leader will propose."""

    requested: bool = False
    """A change with `auto_leave` needs no request."""
    context: bytes = b""
    transfer_tried: bool = False
    """Whether a leader that is not a voter of C_new has tried to hand over first."""


@dataclass(slots=True)
class DelayedCampaign:
    """A TimeoutNow that arrived before this node was allowed to campaign.

    A removed leader hands over as soon as it has applied the change. Its successor may become a
    voter only by applying the same change.
    """

    until: int = 0
    """The tick at which the request ends; 0: there is none."""
    finalize_up_to: int = 0
    """Once it leads, the node finalizes a change that began up to this index; 0: none."""


@dataclass(slots=True)
class SnapshotRequest:
    """A follower's pending snapshot request. Nothing is appended until it is answered."""

    index: int = 0
    """The minimum index of the snapshot; 0 if there is no request."""
    until: int = 0
    """The tick at which the request ends."""


@dataclass(slots=True)
class UncommittedSize:
    """The bytes of this leader's proposals that are not committed yet, and their limit."""

    limit: int
    size: int = 0

    def reserve(self, entries: list[Entry]) -> None:
        """Add `entries`, or raise `ProposalDropped` if they would exceed the limit."""
        if self.limit == NO_LIMIT:
            return
        size = sum(map(len, map(_DATA, entries)))
        # Empty entries are always accepted, and so is the first proposal, of any size.
        if size and self.size and self.size + size > self.limit:
            raise ProposalDropped(
                DropReason.UNCOMMITTED_LIMIT,
                f"{self.size} bytes wait to be committed and {size} more would exceed "
                f"max_uncommitted_size ({self.limit}); propose again later",
            )
        self.size += size

    def release(self, entries: list[Entry], term: int) -> None:
        """Subtract committed `entries`, at least one; those of other terms were never added."""
        if self.limit != NO_LIMIT:
            if entries[0].term != term:
                entries = [entry for entry in entries if entry.term == term]
            self.size = max(0, self.size - sum(map(len, map(_DATA, entries))))

    def restore(self, entries: list[Entry], term: int) -> None:
        """Undo the `release` of entries that will be released again."""
        if self.limit != NO_LIMIT:
            self.size += sum(len(entry.data) for entry in entries if entry.term == term)


class State(Generic[StorageT]):
    """The state of one node. Attributes without an underscore may be read by the application."""

    def __init__(
        self, config: Config, store: StorageT, logger: Logger | None, rng: random.Random | None
    ) -> None:
        """Initialize all fields as for a first start; `core.Raft` then loads the storage."""
        config.validate()
        self.id = config.id
        self.config = replace(config)
        """This node's own copy: the `set_...` methods change it."""
        self.logger: Logger = logger or NullLogger()
        self.rng = rng or random.Random()  # noqa: S311  (timeouts are not secrets)

        # On every node (Raft figure 2). Term, vote and log are on disk before anything is answered.
        self.term = 0
        self.vote = INVALID_ID
        """The candidate that got this node's vote in the present term; 0: none."""
        self.hard_state_repaired = False
        """Whether the log proved at start that the stored term or commit index was too low."""
        self.raft_log: RaftLog[StorageT] = RaftLog(store, self.logger)
        if config.async_log_fetch and not self.raft_log.store_takes_context:
            raise ConfigInvalid(
                "async_log_fetch needs a storage whose entries() takes a fourth argument, context"
            )
        self.state = StateRole.Follower
        self.leader_id = INVALID_ID
        """The leader of the term, as far as known; 0: none is known."""
        self.removed_leader = INVALID_ID
        """The leader that this node followed until it was removed: it may still hand over."""

        # Time, in ticks.
        self.ticks = 0
        """Ticks since the start."""
        self._counted_ticks = 0  # The value of `ticks` when a timer last advanced.
        self._extra_calls = 0  # Calls of the election timer that do not count as a tick yet.
        self._is_in_tick = False
        self.election_elapsed = 0
        """Ticks since a leader's message or a granted vote; on a leader, since its quorum check."""
        self.heartbeat_elapsed = 0
        self.randomized_election_timeout = config.effective_min_election_tick()
        self.lease_granted_until = 0
        """With lease reads: the tick until which this node helps no other node to be elected."""
        self.members_alone_until = 0
        """Until this tick only members may lead or be elected; see `ignores`."""

        # Output, for `RawNode`.
        self.msgs: list[Message] = []
        self.read_states: list[ReadState] = []
        """Confirmed reads."""
        self.appends_due = False
        """Whether `Config.batch_append` has deferred appends."""

        # Members.
        self.prs = ProgressSet()
        """The configuration, and on a leader each member's progress."""
        self.membership_log: list[LoggedChange] = []
        """The membership entries of the log that are not applied yet."""
        self.changes_applied: set[int] = set()
        """Indexes of the entries in `membership_log` that the application has passed in."""
        self.adopted_uncommitted: list[tuple[int, ConfState]] = []
        """Changes applied before their commit: the index of each, and the previous configuration.
        """

        # Of a candidate.
        self.votes: dict[int, bool] = {}
        """The answers to its candidacy, by id."""
        self.campaigns_for_rollback = False
        """Whether C_old alone decides, so that this node can roll a stuck change back."""
        self._finalize_when_elected = False

        # Of a follower.
        self.snapshot_request = SnapshotRequest()
        self._delayed_campaign = DelayedCampaign()
        self.awaits_configuration_since: int | None = None
        """The tick at which this node first asked for a snapshot to learn the configuration."""
        self.skipped_change: Entry | None = None
        """The last change that was applied without a configuration; the log may be compacted."""

        # Of a leader.
        self.uncommitted = UncommittedSize(config.max_uncommitted_size)
        self.read_only = ReadOnly(config.read_only_option)
        self.transfer = Transfer()
        self.leave_joint = LeaveJoint()
        self.pending_conf_index = 0
        """No membership change may be proposed before this index is applied."""

    def reset(self, term: int) -> None:
        """Reset the volatile state for a new role or term (Raft figure 2)."""
        if self.term != term:
            self.term = term
            self.vote = INVALID_ID
        self.leader_id = self.removed_leader = INVALID_ID
        self.reset_randomized_election_timeout()
        self.election_elapsed = 0
        self.heartbeat_elapsed = 0
        self.votes.clear()
        self.snapshot_request = SnapshotRequest()
        self._delayed_campaign = DelayedCampaign()
        self.appends_due = False
        self.uncommitted.size = 0
        self.read_only.reset()
        self.transfer = Transfer()
        self.leave_joint = LeaveJoint()
        self.pending_conf_index = 0
        last_index, persisted = self.raft_log.last_index(), self.raft_log.persisted
        for node_id, progress in self.prs.progress.items():
            progress.reset(last_index + 1)
            if node_id == self.id:
                progress.matched = persisted
                progress.committed_index = self.raft_log.committed

    def become_follower(self, term: int, leader_id: int) -> None:
        """Follow `leader_id` in `term`; 0: no leader is known."""
        if self.state is _LEADER:
            self.let_members_alone_lead()
        self._finalize_when_elected = False
        self._stop_campaigning_for_rollback()
        self.reset(term)
        self.leader_id = leader_id
        self.state = StateRole.Follower
        self.raft_log.max_apply_unpersisted_log_limit = 0
        self.logger.debug("follower", term=term, leader=leader_id)

    def reset_randomized_election_timeout(self) -> None:
        """Draw the next election timeout in [min, max) ticks (§5.2: randomized)."""
        config = self.config
        self.randomized_election_timeout = self.rng.randrange(
            config.effective_min_election_tick(), config.effective_max_election_tick()
        )

    def send(self, m: Message) -> None:
        """Queue `m`, from this node and of the present term."""
        m.from_ = self.id
        m.term = self.term
        self.msgs.append(m)

    # -- Queries -----------------------------------------------------------------------------

    def is_leader(self) -> bool:
        """Return whether this node leads its term."""
        return self.state is _LEADER

    def promotable(self) -> bool:
        """Return whether this node may campaign: it is a voter, and installs no snapshot."""
        return self.id in self.prs.deciding_voters() and self.raft_log.unstable.snapshot is None

    def soft_state(self) -> SoftState:
        """Return the leader that is known, and the role."""
        return SoftState(self.leader_id, self.state)

    def hard_state(self) -> HardState:
        """Return the state that must be on disk before responses are sent (Raft figure 2)."""
        return HardState(term=self.term, vote=self.vote, commit=self.raft_log.committed)

    def in_lease(self) -> bool:
        """Return whether this node leads, or has heard from a leader within the election timeout.

        This needs `check_quorum`. A leader that is not a member does not count, so that members can
        depose it. With lease reads, this is a promise to the leader that also holds in later terms.
        """
        members = self.prs.progress
        led = self.leader_id in members if members else self.leader_id != INVALID_ID
        return (
            self.config.check_quorum and led and self.election_elapsed < self.config.election_tick
        ) or self.ticks < self.lease_granted_until

    def let_members_alone_lead(self) -> None:
        """Ignore non-members for as long as the members need to elect another leader.

        An election starts after up to two election timeouts, and the first may end in a split vote.
        """
        self.members_alone_until = self.ticks + 5 * self.config.election_tick

    def ignores(self, node_id: int) -> bool:
        """Return whether `node_id` is not a member, and a member leads or may soon be elected.

        See DESIGN.md, "Who may be followed".
        """
        members = self.prs.progress
        if node_id in members or not self.config.check_quorum:
            return False
        # The leader may have become a member only with the entry that was just applied.
        led = self.leader_id in members and self.election_elapsed < self.config.election_tick
        return (
            (led or self.ticks < self.members_alone_until or self.state is _LEADER)
            and node_id not in (self.id, self.removed_leader)
            and not any(node_id in change.ids for change in self.membership_log)
        )

    def committed_in_own_term(self) -> bool:
        """Return whether an entry of the present term is committed: no read is safe before (§8)."""
        return self.raft_log.match_term(self.raft_log.committed, self.term)

    def has_pending_conf(self) -> bool:
        """Return whether a membership change may be unapplied, or the cluster is joint."""
        return self.pending_conf_index > self.raft_log.applied or self.prs.is_in_membership_change()

    def should_bcast_commit(self) -> bool:
        """Return whether a new commit index is sent at once."""
        return not self.config.skip_bcast_commit or self.has_pending_conf()

    def is_in_membership_change(self) -> bool:
        """Return whether the configuration is joint."""
        return self.prs.is_in_membership_change()

    def pending_membership_change(self) -> ConfState | None:
        """Return the current joint configuration; None when there is only one."""
        return self.prs.to_conf_state() if self.prs.is_in_membership_change() else None

    def snap(self) -> Snapshot | None:
        """Return a snapshot that was received and is not persisted yet."""
        return self.raft_log.unstable.snapshot

    def has_unapplied_committed(self) -> bool:
        """Return whether a committed membership entry is not applied yet."""
        log = self.membership_log
        return bool(log) and log[0].index <= self.raft_log.committed

    def in_log_after_begin(self, kind: ChangeKind) -> bool:
        """Return whether an unapplied entry of `kind` follows the Begin that is applied.

        Entries after the first Finalize or Rollback belong to later changes, and do not count.
        """
        wanted, begin = (kind, ChangeKind.FINALIZE, ChangeKind.ROLLBACK), self.prs.begin_index
        kinds = (change.kind for change in self.membership_log if change.index > begin)
        return next((one for one in kinds if one in wanted), None) is kind

    # -- The quorum while joint --------------------------------------------------------------

    def refresh_quorums(self) -> None:
        """Let C_old decide alone exactly while a rollback is in the log or being campaigned for."""
        if self.prs.is_in_membership_change():
            self.prs.decide_by_old_alone(
                self.campaigns_for_rollback or self.in_log_after_begin(ChangeKind.ROLLBACK)
            )

    def _stop_campaigning_for_rollback(self) -> None:
        if self.campaigns_for_rollback:
            self.campaigns_for_rollback = False
            self.refresh_quorums()
