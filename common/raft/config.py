"""The parameters of one Raft node, and their validation."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, unique
from typing import Self

from raft.errors import ConfigInvalid
from raft.util import INVALID_ID, NO_LIMIT


@unique
class ReadOnlyOption(Enum):
    """How a leader makes sure that it still leads before it answers a read (Raft §8)."""

    Safe = 0
    """Confirm with a quorum. Correct regardless of the clocks."""

    LeaseBased = 1
    """Trust the lease that CheckQuorum gives. Faster, but wrong if clocks drift too far."""


@dataclass(slots=True, kw_only=True)
class Config:
    """The parameters of one Raft node. Times are in ticks, sizes in bytes.

    The defaults are meant for production; `Config.new(id)` has those of the crate.

    Attributes:
        id: The node's id: not 0, unique in the cluster, never used again for another node.
        election_tick: Ticks without a message from a leader after which a follower may campaign.
        heartbeat_tick: Ticks between a leader's heartbeats; well below `election_tick`.
        applied: The last index the state machine has applied; set on a restart only.
        max_size_per_msg: Bytes of entries in one append message, 1 MiB; 0: one entry each,
            `NO_LIMIT`: no limit.
        max_inflight_msgs: Append messages in flight to one follower before the leader waits for an
            answer.
        max_inflight_bytes: Bytes of entries in flight to one follower likewise; 0: no limit.
        check_quorum: Whether a leader that hears from no quorum for an election timeout steps down.
            Followers of a live leader then ignore requests for votes, too.
        pre_vote: Whether a node holds a pre-vote before it raises its term (thesis §9.6).
        min_election_tick: Lower bound of the randomized election timeout; 0: `election_tick`.
        max_election_tick: Exclusive upper bound of that timeout; 0: twice `election_tick`.
        read_only_option: How a leader makes sure that it still leads before it answers a read.
            `LeaseBased` must be set on all members, with the same `election_tick`: a follower that
            answers heartbeats promises to help no other node to be elected for this many ticks. The
            lease is two ticks shorter; that holds if in an election timeout no clock gains a tick
            on another. It needs `check_quorum` and an `election_tick` of 3 or more. The application
            must call `RawNode.expire_lease` when time may have passed without ticks, and on a
            follower never make up for ticks that were left out.
        skip_bcast_commit: Whether followers learn a new commit index only with the next entries.
        batch_append: Whether entries are gathered into one append message until the next Ready is
            taken, instead of sent in a message for each proposal.
        priority: Among equally up-to-date logs, a voter refuses a candidate of lower priority than
            its own.
        max_uncommitted_size: Bytes of proposals that may wait to be committed before further ones
            are dropped.
        max_committed_size_per_ready: Bytes of committed entries in one `Ready`; at least one entry
            is given.
        max_apply_unpersisted_log_limit: How many entries a leader may hand out to be applied before
            its own disk has them.
        disable_proposal_forwarding: Whether a follower drops proposals instead of forwarding them.
        step_down_on_removal: Whether a leader that is no longer a voter steps down when it applies
            that.
        allow_removed_ids: Whether an id that has left the cluster may return. Only for ids whose
            log and vote are kept.
        automatic_changes: Whether a leader ends a joint configuration that has `auto_leave`, and
            promotes the learners in `awaiting_promotion`, by itself. If not, the application
            proposes these changes, and can first check more than the core knows.
        begin_names_previous: Whether a leader writes the present configuration into a Begin, for
            members that have never been told one. Not needed if no log has ever begun at index 1.
        catch_up_rounds: Rounds of replication in which a learner must catch up to be promoted
            (thesis §4.2.1).
        catch_up_round_ticks: Ticks that the last of these rounds may take; 0: `election_tick`.
        transfer_ticks: Ticks that the transfer of leadership to a successor may take; 0:
            `election_tick`.
        max_pending_reads: Reads that may wait for their confirmation before further ones are
            refused.
        async_log_fetch: Whether the storage may fetch a follower's entries in the background.
            `Storage.entries` then gets a `GetEntriesContext` as its fourth argument.
        tag: A name for the node in the application's own logs; the core does not use it.
    """

    id: int = INVALID_ID
    election_tick: int = 20
    heartbeat_tick: int = 2
    applied: int = 0
    max_size_per_msg: int = 1 << 20
    max_inflight_msgs: int = 256
    max_inflight_bytes: int = 0
    check_quorum: bool = True
    pre_vote: bool = True
    min_election_tick: int = 0
    max_election_tick: int = 0
    read_only_option: ReadOnlyOption = ReadOnlyOption.Safe
    skip_bcast_commit: bool = False
    batch_append: bool = True
    priority: int = 0
    max_uncommitted_size: int = NO_LIMIT
    max_committed_size_per_ready: int = NO_LIMIT
    max_apply_unpersisted_log_limit: int = 0
    disable_proposal_forwarding: bool = False
    step_down_on_removal: bool = True
    allow_removed_ids: bool = False
    automatic_changes: bool = True
    begin_names_previous: bool = True
    catch_up_rounds: int = 10
    catch_up_round_ticks: int = 0
    transfer_ticks: int = 0
    max_pending_reads: int = 4096
    async_log_fetch: bool = False
    tag: str = ""

    @classmethod
    def new(cls, id: int) -> Self:
        """Return the defaults of the Rust crate: one entry a message, no PreVote or CheckQuorum."""
        return cls(
            id=id,
            max_size_per_msg=0,
            check_quorum=False,
            pre_vote=False,
            batch_append=False,
            tag=str(id),
        )

    def effective_min_election_tick(self) -> int:
        """Return the lower bound of the randomized election timeout, the default resolved."""
        return self.min_election_tick or self.election_tick

    def effective_max_election_tick(self) -> int:
        """Return the upper bound (not reached) of the randomized election timeout."""
        return self.max_election_tick or 2 * self.election_tick

    def effective_catch_up_round_ticks(self) -> int:
        """Return the ticks that the last catch-up round may take, the default resolved."""
        return self.catch_up_round_ticks or self.election_tick

    def effective_transfer_ticks(self) -> int:
        """Return the ticks that a transfer to a successor may take, the default resolved."""
        return self.transfer_ticks or self.election_tick

    def validate(self) -> None:
        """Check that the parameters can work together.

        Raises:
            ConfigInvalid: They cannot; the message says which and what to change.
        """
        if self.id == INVALID_ID:
            raise ConfigInvalid("id is 0, which no node may have; give each node an id from 1 up")
        if self.heartbeat_tick <= 0:
            raise ConfigInvalid("heartbeat_tick must be at least 1")
        if self.election_tick <= self.heartbeat_tick:
            raise ConfigInvalid(
                f"election_tick ({self.election_tick}) must be greater than heartbeat_tick "
                f"({self.heartbeat_tick}), or followers campaign between two heartbeats"
            )
        low, high = self.effective_min_election_tick(), self.effective_max_election_tick()
        if low < self.election_tick:
            raise ConfigInvalid(
                f"min_election_tick ({low}) must not be less than election_tick "
                f"({self.election_tick}); raise it or leave it at 0"
            )
        if low >= high:
            raise ConfigInvalid(
                f"min_election_tick ({low}) must be less than max_election_tick ({high}), "
                "or all nodes campaign at once"
            )
        if self.max_inflight_msgs <= 0:
            raise ConfigInvalid("max_inflight_msgs must be at least 1")
        if self.read_only_option is ReadOnlyOption.LeaseBased and not self.check_quorum:
            raise ConfigInvalid(
                "read_only_option is LeaseBased, which trusts the lease of check_quorum; "
                "turn check_quorum on or use ReadOnlyOption.Safe"
            )
        if self.read_only_option is ReadOnlyOption.LeaseBased and self.election_tick < 3:
            raise ConfigInvalid(
                f"election_tick ({self.election_tick}) leaves no time for the lease of "
                "read_only_option LeaseBased, which is two ticks shorter; raise it to 3 or more, "
                "and well above heartbeat_tick + 2"
            )
        self._validate_sizes()
        self._validate_ranges()

    def _validate_sizes(self) -> None:
        if self.max_uncommitted_size < self.max_size_per_msg != NO_LIMIT:
            raise ConfigInvalid(
                f"max_uncommitted_size ({self.max_uncommitted_size}) must not be less than "
                f"max_size_per_msg ({self.max_size_per_msg}), or no message is ever full"
            )
        if 0 < self.max_inflight_bytes < self.max_size_per_msg != NO_LIMIT:
            raise ConfigInvalid(
                f"max_inflight_bytes ({self.max_inflight_bytes}) must not be less than "
                f"max_size_per_msg ({self.max_size_per_msg}); raise it, or 0 for no limit"
            )

    def _validate_ranges(self) -> None:
        if not 0 < self.id < 2**64:
            raise ConfigInvalid(f"id ({self.id}) must fit in 64 bits without a sign")
        for name in (
            "applied",
            "max_size_per_msg",
            "max_inflight_bytes",
            "max_uncommitted_size",
            "max_committed_size_per_ready",
            "max_apply_unpersisted_log_limit",
            "catch_up_round_ticks",
            "transfer_ticks",
        ):
            value = getattr(self, name)
            if not 0 <= value < 2**64:
                raise ConfigInvalid(f"{name} ({value}) must lie between 0 and 2**64 - 1")
        if not -(2**63) <= self.priority < 2**63:
            raise ConfigInvalid(f"priority ({self.priority}) must fit in 64 bits with a sign")
        for name in ("catch_up_rounds", "max_pending_reads"):
            value = getattr(self, name)
            if value <= 0:
                raise ConfigInvalid(f"{name} ({value}) must be at least 1")
