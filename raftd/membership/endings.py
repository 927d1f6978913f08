"""Reads in the log how recent membership changes have ended.

The present members do not tell: a member may apply a change and its reversal at once.
"""

from typing import Final, NamedTuple

from raft import eraftpb
from raftd.consensus.loop import RaftLoop
from raftwire.envelope import ORIGIN_BYTES
from raftwire.limits import MIB
from raftwire.proto.peer_pb2 import MemberInfo

_SEARCH_BYTES_MAX: Final = MIB
"""How much of the log is read for one answer; beyond it, the outcome is unknown."""


class Endings(NamedTuple):
    """How many changes have ended in each way."""

    finalized: int = 0  # Without the steps that add new voters as learners.
    rolled_back: int = 0
    promoted: int = 0


def endings_after(node: RaftLoop, index: int) -> Endings | None:
    """Return the endings up to the latest known configuration; None if the log does not tell."""
    log, last = node.raft.raft_log, node.cluster.configuration().config_index
    if last <= index:
        return Endings()
    if index + 1 < log.first_index() or last > log.applied:
        return None
    entries = log.slice(index + 1, last + 1, _SEARCH_BYTES_MAX)
    if entries[-1].index < last:
        return None
    kinds, prepares = list[int](), False
    for entry in entries:
        if entry.entry_type == eraftpb.EntryConfChange:
            step = eraftpb.ConfChange.FromString(entry.data)
            if step.change_type == eraftpb.BeginMembershipChange:
                prepares = not MemberInfo.FromString(step.context[ORIGIN_BYTES:]).ends_plan
            elif not (prepares and step.change_type == eraftpb.FinalizeMembershipChange):
                kinds.append(step.change_type)
    return Endings(
        finalized=kinds.count(eraftpb.FinalizeMembershipChange),
        rolled_back=kinds.count(eraftpb.RollbackMembershipChange),
        promoted=kinds.count(eraftpb.AddNode),
    )


def may_be_finalized_after(node: RaftLoop, index: int) -> bool:
    """Return whether some change may have been finalized after entry ``index``."""
    endings = endings_after(node, index)
    return endings is None or endings.finalized > 0
