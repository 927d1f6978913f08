"""The causes of bad health.

Programs and alerts match on a cause, never on its text. To add one, give it a line here and yield
it in `raftd.consensus.health`; the manual's table is generated from this list.
"""

from enum import StrEnum
from typing import Self


class Cause(StrEnum):
    """The stable name of a problem, with one sentence of ``meaning``."""

    meaning: str

    def __new__(cls, name: str, meaning: str = "") -> Self:
        """Make a member whose value is ``name``."""
        cause = str.__new__(cls, name)
        cause._value_, cause.meaning = name, meaning
        return cause

    # The cluster.
    NO_QUORUM = "no_quorum", "Fewer than a majority of the voters are reachable and in sync."
    NO_LEADER = "no_leader", "A majority is reachable, but has no leader that this node reaches."
    FIRST_START = (
        "first_start",
        "This node started without data, and has not met all the first members of its cluster.",
    )
    COMMIT_STALLED = (
        "commit_stalled",
        "The leader is connected to a majority, but an entry has stayed uncommitted for seconds.",
    )
    WRITES_REFUSED = (
        "writes_refused",
        "The leader or a majority cannot store writes, as with a full disk; reads still work.",
    )
    JOINT = "joint", "A membership change has begun and is not finished."
    # Any member.
    MEMBER_UNREACHABLE = (
        "member_unreachable",
        "A member is down, cannot be reached from this node, or refuses its connection.",
    )
    MEMBER_LAGGING = "member_lagging", "Another member is connected, but is not in sync."
    MEMBER_FULL = (
        "member_full",
        "A member cannot store writes, as with a full disk; the others still accept them.",
    )
    LINK_DOWN = "link_down", "Two running voters cannot reach each other."
    LOG_INCOMPLETE = (
        "log_incomplete",
        "A member may have lost the end of its log in a power failure, so its vote is restricted.",
    )
    DATA_DIFFERS = (
        "data_differs",
        "Another member is outvoted, or its data differs from this node's with no majority for "
        "either.",
    )
    # This node.
    OUTVOTED = (
        "outvoted",
        "This node's data differs from that of a majority; it serves nothing until it is repaired.",
    )
    CATCHING_UP = "catching_up", "This node is not in sync with its leader yet."
    APPLY_LAG = "apply_lag", "Too many committed entries wait to be applied on this node."
    CERTIFICATE = "certificate", "A TLS file of this node has expired, or is due for renewal."
    JOINING = "joining", "This node waits to be added to a cluster, or for its first snapshot."
    LEFT_OUT = (
        "left_out",
        "The change that added this node was aborted or ended without it; it can be added again.",
    )
    REMOVED = "removed", "This node was removed from its cluster; its id cannot be used again."
