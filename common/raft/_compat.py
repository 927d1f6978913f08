"""Names of release 0.1a that have since been renamed or moved.

Programs that were written against it keep working; new ones need none of these.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any

from raft._crate_names import ConfigField
from raft._state import State
from raft.eraftpb import ConfState, Message
from raft.progress import CatchUp, ProgressSet
from raft.raft_log import StorageT


def _alias(name: str) -> property:
    return property(attrgetter(name), lambda self, value: setattr(self, name, value))


class FormerRaftNames(State[StorageT]):
    """Attributes of `Raft` that are now in `Raft.config`, and methods that were dropped."""

    election_timeout = ConfigField[int]("election_tick")
    heartbeat_timeout = ConfigField[int]("heartbeat_tick")
    allow_removed_ids = ConfigField[bool]("allow_removed_ids")
    batch_append = ConfigField[bool]("batch_append")
    catch_up_rounds = ConfigField[int]("catch_up_rounds")
    disable_proposal_forwarding = ConfigField[bool]("disable_proposal_forwarding")
    fetches_asynchronously = ConfigField[bool]("async_log_fetch")
    max_apply_unpersisted = ConfigField[int]("max_apply_unpersisted_log_limit")
    max_committed_size_per_ready = ConfigField[int]("max_committed_size_per_ready")
    max_inflight_bytes = ConfigField[int]("max_inflight_bytes")
    max_pending_reads = ConfigField[int]("max_pending_reads")
    skip_bcast_commit = ConfigField[bool]("skip_bcast_commit")
    step_down_on_removal = ConfigField[bool]("step_down_on_removal")

    departed_leader = _alias("removed_leader")
    quiet_until = _alias("lease_granted_until")

    @property
    def catch_up_round_ticks(self) -> int:
        """`Config.effective_catch_up_round_ticks()`."""
        return self.config.effective_catch_up_round_ticks()

    @property
    def catch_up(self) -> dict[int, CatchUp]:
        """`Progress.catch_up` of the learners that have one."""
        return {node_id: p.catch_up for node_id, p in self.prs.iter() if p.catch_up is not None}

    @property
    def successor_ticks(self) -> int:
        """`Config.effective_transfer_ticks()`."""
        return self.config.effective_transfer_ticks()

    @property
    def max_uncommitted_size(self) -> int:
        """`Config.max_uncommitted_size`."""
        return self.uncommitted.limit

    @max_uncommitted_size.setter
    def max_uncommitted_size(self, size: int) -> None:
        self.uncommitted.limit = self.config.max_uncommitted_size = size

    def committed_index(self) -> int:
        """Return `raft_log.committed`."""
        return self.raft_log.committed

    def membership_change_start_index(self) -> int:
        """Return the index of the Begin that made the cluster joint; 0: it is not joint."""
        return self.prs.begin_index

    def has_messages(self) -> bool:
        """Return whether there is something to send."""
        return bool(self.msgs) or self.appends_due

    def expire_lease(self) -> None:
        """End the read lease; see `RawNode.expire_lease`."""
        self.read_only.expire_lease()

    def set_skip_bcast_commit(self, skip: bool) -> None:
        """Set `Config.skip_bcast_commit`."""
        self.config.skip_bcast_commit = skip


class FormerReadyNames:
    """Attributes of `Ready` that were renamed."""

    messages: list[Message]

    @property
    def immediate_messages(self) -> list[Message]:
        """The former name of `messages`."""
        return self.messages


_RENAMED_FIELDS = {
    "promotable": "awaiting_promotion",
    "promotable_outgoing": "awaiting_promotion_outgoing",
}


def _add_renamed_fields() -> None:
    """Let `ProgressSet` and the generated messages take the former field names."""
    Message.news = _alias("commit_only")  # type: ignore[attr-defined]
    for former, name in _RENAMED_FIELDS.items():
        setattr(ProgressSet, former, _alias(name))
        setattr(ConfState, former, _alias(name))

    generated_init = ConfState.__init__

    def init(self: ConfState, **fields: Any) -> None:
        for former in fields.keys() & _RENAMED_FIELDS.keys():
            fields[_RENAMED_FIELDS[former]] = fields.pop(former)
        generated_init(self, **fields)

    ConfState.__init__ = init  # type: ignore[method-assign, assignment]


_add_renamed_fields()
