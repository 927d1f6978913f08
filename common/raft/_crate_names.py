"""Names from the Rust crate `raft`, as aliases of this library's own.

Programs that were ported from the crate use them; new ones need none.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from raft import _replication, eraftpb as pb
from raft._reconfiguration import MembershipPart
from raft._state import State, Transfer
from raft.errors import ViolatesContract
from raft.logger import Logger, WithLogger
from raft.progress import Progress, ProgressSet
from raft.raft_log import StorageT

_T = TypeVar("_T")

# The crate's documentation uses this getter and this field; protoc generates neither.
pb.Entry.get_entry_type = lambda entry: entry.entry_type  # type: ignore[attr-defined]
pb.ConfState.nodes = property(lambda conf_state: conf_state.voters)  # type: ignore[attr-defined]


@dataclass(slots=True)
class Peer:
    """A node's id with data of the application. As in the crate, no call takes one."""

    id: int
    context: bytes = b""


class ConfigField(Generic[_T]):
    """An attribute of `Raft` that reads and writes a field of `Raft.config`."""

    def __init__(self, field: str) -> None:
        self._field = field
        self.__doc__ = f"`Config.{field}`."

    def __get__(self, raft: State[Any] | None, owner: type) -> _T:
        value: Any = self if raft is None else getattr(raft.config, self._field)
        return value  # type: ignore[no-any-return]

    def __set__(self, raft: State[Any], value: _T) -> None:
        setattr(raft.config, self._field, value)


def _set_logger(raft: State[Any], logger: Logger) -> None:
    raft.logger = logger
    raft.raft_log.with_logger(logger)


class RaftNames(MembershipPart[StorageT]):
    """Attributes and methods of the crate's ``Raft``."""

    max_inflight = ConfigField[int]("max_inflight_msgs")
    max_msg_size = ConfigField[int]("max_size_per_msg")
    check_quorum = ConfigField[bool]("check_quorum")
    pre_vote = ConfigField[bool]("pre_vote")
    priority = ConfigField[int]("priority")

    with_logger = WithLogger(_set_logger)

    @property
    def store(self) -> StorageT:
        """The storage that was passed in."""
        return self.raft_log.store

    @property
    def is_learner(self) -> bool:
        """Whether this node is a member without a vote."""
        return self.id in self.prs.learner_ids()

    @property
    def lead_transferee(self) -> int:
        """The target of this leader's transfer; 0 if none."""
        return self.transfer.target

    @lead_transferee.setter
    def lead_transferee(self, target: int | None) -> None:
        self.transfer = Transfer(target or 0, timeout=self.config.election_tick)

    @property
    def uncommitted_size(self) -> int:
        """Bytes of this leader's proposals that are not committed yet."""
        return self.uncommitted.size

    @property
    def pending_request_snapshot(self) -> int:
        """The minimum index of the snapshot that this follower requested; 0 if none."""
        return self.snapshot_request.index

    # -- Getters -----------------------------------------------------------------------------

    def get_store(self) -> StorageT:
        """Return `store`."""
        return self.store

    mut_store = get_store

    def get_snap(self) -> pb.Snapshot | None:
        """Return `snap()`."""
        return self.snap()

    def mut_prs(self) -> ProgressSet:
        """Return `prs`."""
        return self.prs

    def get_election_timeout(self) -> int:
        """Return `Config.election_tick`."""
        return self.config.election_tick

    def get_heartbeat_timeout(self) -> int:
        """Return `Config.heartbeat_tick`."""
        return self.config.heartbeat_tick

    def get_heartbeat_elapsed(self) -> int:
        """Return `heartbeat_elapsed`."""
        return self.heartbeat_elapsed

    def get_randomized_election_timeout(self) -> int:
        """Return `randomized_election_timeout`."""
        return self.randomized_election_timeout

    def pending_read_count(self) -> int:
        """Return how many reads wait for their confirmation."""
        return self.read_only.pending_read_count()

    def ready_read_count(self) -> int:
        """Return how many confirmed reads the next Ready will have."""
        return len(self.read_states)

    def began_membership_change_at(self) -> int | None:
        """Return the index of the Begin that made the cluster joint; None: it is not joint."""
        return self.prs.begin_index if self.prs.is_in_membership_change() else None

    # -- Settings ----------------------------------------------------------------------------

    def set_priority(self, priority: int) -> None:
        """Set `Config.priority` of this node."""
        self.config.priority = priority

    def set_batch_append(self, batch_append: bool) -> None:
        """Set `Config.batch_append`. Pending appends are sent with the next messages."""
        self.config.batch_append = batch_append

    def set_check_quorum(self, check_quorum: bool) -> None:
        """Set `Config.check_quorum`. Turning it off also disables read leases."""
        self.config.check_quorum = check_quorum

    def adjust_max_inflight_msgs(self, target: int, cap: int) -> None:
        """Set how many appends may be in flight to the peer `target`."""
        progress = self.prs.get(target)
        if progress is not None:
            progress.ins.set_cap(cap)

    # -- Single steps of the protocol, which the crate exposes for tests ---------------------

    def set_randomized_election_timeout(self, ticks: int) -> None:
        """Set the next election timeout, within the bounds of the `Config`."""
        low, high = (
            self.config.effective_min_election_tick(),
            self.config.effective_max_election_tick(),
        )
        if not low <= ticks < high:
            raise ViolatesContract(f"the election timeout must be in [{low}, {high}), not {ticks}")
        self.randomized_election_timeout = ticks

    def append_entry(self, entries: Sequence[pb.Entry]) -> None:
        """As leader, give `entries` their term and index and append them, without sending."""
        _replication.append_own(self, entries)

    def handle_append_entries(self, m: pb.Message) -> None:
        """As follower, handle an append without checking its term."""
        _replication.accept_append(self, m, list(m.entries))

    def handle_heartbeat(self, m: pb.Message) -> None:
        """As follower, handle a heartbeat without checking its term."""
        _replication.accept_heartbeat(self, m)

    def restore(self, snapshot: pb.Snapshot) -> bool:
        """Replace log and configuration by `snapshot`; return whether that was done."""
        return _replication.restore(self, snapshot)

    def send_timeout_now(self, to: int) -> None:
        """Tell `to` to campaign at once. This ends the read lease for the rest of the term."""
        self.read_only.lease_usable = False
        self._send_timeout_now(to)

    def set_progress(self, node_id: int, matched: int, next_idx: int, is_learner: bool) -> None:
        """Add a member with this progress."""
        progress = Progress(next_idx, self.max_inflight, self.config.max_inflight_bytes)
        progress.matched = matched
        insert = self.prs.insert_learner if is_learner else self.prs.insert_voter
        insert(node_id, progress)

    def take_prs(self) -> ProgressSet:
        """Return `prs`. Unlike in the crate, the node keeps it too."""
        return self.prs

    def set_prs(self, prs: ProgressSet) -> None:
        """Replace `prs`."""
        self.prs = prs
