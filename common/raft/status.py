"""The status of a node: its term, role, applied index and followers."""

from __future__ import annotations

from dataclasses import dataclass

from raft import eraftpb as pb
from raft._state import SoftState as SoftState
from raft.core import Raft
from raft.progress import ProgressSet
from raft.raft_log import StorageT


@dataclass(slots=True)
class Status:
    """The state of one node at one moment.

    Attributes:
        id: The node.
        hs: Term, vote and commit index.
        ss: Who leads, and the role.
        applied: The last index handed to the state machine and reported back.
        progress: The members' progress; None unless this node leads.

    Source: raft-rs ``Status``.
    """

    id: int
    hs: pb.HardState
    ss: SoftState
    applied: int
    progress: ProgressSet | None

    @classmethod
    def new(cls, raft: Raft[StorageT]) -> Status:
        """Return the state of `raft` now."""
        progress = raft.prs if raft.is_leader() else None
        return cls(raft.id, raft.hard_state(), raft.soft_state(), raft.raft_log.applied, progress)


StatusRef = Status
"""The crate's form without copies. Nothing is copied here either: `progress` is the live set."""
