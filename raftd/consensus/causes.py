"""The causes of bad health, and the one record of a problem with its advice.

Code, programs and alerts match on a cause and a member, never on a text. To add a cause, give it a
line here and yield it in `raftd.consensus.health`; the manual's table is generated from this list.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from typing import Self

from raftwire.errors import in_lines


class State(StrEnum):
    """How healthy the cluster is, from best to worst."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"  # It serves reads and writes, but something needs attention.
    READ_ONLY = "read_only"  # It serves reads and refuses writes.
    UNHEALTHY = "unhealthy"
    """It serves neither: no quorum or leader, or this node lags, is outvoted or is not a member."""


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
    CODE_MISSING = (
        "code_missing",
        "Calls are refused because a member's code lacks an object, a method or a schema.",
    )
    # This node.
    OUTVOTED = (
        "outvoted",
        "This node's data differs from that of a majority; it serves nothing until it is repaired.",
    )
    FAILED = "failed", "An error has stopped this node, but its program has not closed it yet."
    CATCHING_UP = "catching_up", "This node is not in sync with its leader yet."
    APPLY_LAG = "apply_lag", "Too many committed entries wait to be applied on this node."
    CERTIFICATE = "certificate", "A TLS file of this node has expired, or is due for renewal."
    JOINING = "joining", "This node waits to be added to a cluster, or for its first snapshot."
    LEFT_OUT = (
        "left_out",
        "The change that added this node was aborted or ended without it; it can be added again.",
    )
    REMOVED = "removed", "This node was removed from its cluster; its id cannot be used again."


@dataclass(frozen=True, slots=True)
class Problem:
    """One thing that is wrong, and how to fix it."""

    cause: Cause
    state: State  # The cluster's state by this problem alone.
    what: str  # With a member, it is phrased to follow "node N".
    advice: str = ""  # One step on a line; see `raftwire.errors.in_lines`.
    member: int = 0  # The member that has the problem, if ``what`` does not name it.

    @property
    def text(self) -> str:
        """The problem as a sentence."""
        return f"node {self.member} {self.what}" if self.member else self.what


def write_refusal(why: str, advice: str) -> Problem:
    """Return why a member cannot store writes, in the words that it reports itself."""
    return Problem(Cause.MEMBER_FULL, State.DEGRADED, why, advice)


def in_text(problems: Iterable[Problem]) -> str:
    """Return problems as a text, one on a line."""
    return in_lines(*(problem.text for problem in problems))
