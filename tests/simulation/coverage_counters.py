"""Counters of events that every campaign must cover."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import combinations
from typing import Any, Final

from tests.simulation.combined.failpoints import FAILPOINTS
from tests.simulation.engine.faults import POINTS
from tests.simulation.engine.swarm import MECHANISMS

_ROLES = ("Follower", "PreCandidate", "Candidate", "Leader")
_ANYWHERE = (
    "MsgAppend",
    "MsgAppendResponse",
    "MsgHeartbeat",
    "MsgHeartbeatResponse",
    "MsgRequestVote",
    "MsgRequestVoteResponse",
    "MsgRequestPreVote",
    "MsgRequestPreVoteResponse",
    "MsgSnapshot",
    "MsgTimeoutNow",
    "MsgReadIndex",
    "MsgTransferLeader",
)

EXPECTED: Final = frozenset(
    {
        "leader_elected",
        "elected_joint",
        "split_vote",
        "catch_up_from_disk",
        "rejected_MsgRequestPreVoteResponse",
        "rejected_MsgRequestVoteResponse",
        "rejected_MsgAppendResponse",
        "leader_lost_with_uncommitted_tail",
        "leader_removed",
        "conflict_truncated",
        *(f"conflict_length_{length}" for length in (1, 2, 4, 8)),
        "conf_entry_truncated",
        "commit_of_older_term",
        "commit_joint",
        "commit_by_old_alone",
        "conf_begin",
        "conf_finalize",
        "conf_rollback",
        "conf_simple",
        "joint_left_by_another_leader",
        "rollback_campaign",
        "progress_Probe_Replicate",
        "progress_Replicate_Probe",
        "progress_Probe_Snapshot",
        "progress_Snapshot_Probe",
        "progress_Snapshot_Replicate",
        "snapshot_sent",
        "snapshot_unavailable",
        "snapshot_installed",
        "snapshot_to_lagging_node",
        "snapshot_over_conflict",
        "compacted",
        "compacted_under_follower",
        "transfer_begun",
        "transfer_done",
        "transfer_given_up",
        "read_postponed",
        "recv_MsgReadIndexResp_Follower",
        "read_retried",
        "read_by_lease",
        "read_lease_over",
        "session_hit",
        "watched",
        "restored",
        "lease_renewed",
        "lost_disks",
        "outsider",
        "crashed",
        "crashed_unsynced",
        "crashed_torn",
        "crash_all",
        "crash_DiskFailure",
        "crash_StoreWriteError",
        *(f"crash_at_{kind}_{point}" for kind, points in POINTS.items() for point in points),
        *(f"recv_{kind}_{role}" for kind in _ANYWHERE for role in _ROLES),
        *(f"role_{a}_{b}" for a, b in (("Follower", "Candidate"), ("Follower", "PreCandidate"))),
        *(f"role_{role}_Leader" for role in ("Candidate", "Follower")),
        *(f"role_{role}_Follower" for role in ("PreCandidate", "Candidate", "Leader")),
    }
)


EXPECTED_OF_OPERATOR: Final = frozenset(
    {
        "command_done",
        "command_TIMEOUT_UNKNOWN",
        "command_UNSAFE_RECONFIG",
        "promise_checked",
        "advice_abort",
        "advice_repair",
    }
)
"""The same for the profile ``operator``."""

PAIRS: Final = frozenset(f"met_{a}+{b}" for a, b in combinations(sorted(MECHANISMS), 2))
"""For each pair of mechanisms, how often one acted within two seconds of the other."""

_OF_OPERATOR: Final = EXPECTED_OF_OPERATOR | {
    "aborted",
    "answer_overlapped",
    "drill_after_done",
    "drill_of_abort",
}
_OF_SECTORS: Final = frozenset({"committed_entries_lost", "all_incomplete", "loss_proven"})
_OF_WRONG: Final = frozenset({"contained", "repaired", "backup_refused", "frame_damaged"})
_AT_FAILPOINTS: Final = frozenset(f"crash_at_{name}" for name in FAILPOINTS)
_OF_OTHERS: Final = frozenset({"read_by_lease", "object_call"})

EXPECTED_OF_PROFILE: Final = {
    "combined": PAIRS | _OF_OPERATOR | _OF_SECTORS | _OF_WRONG | _AT_FAILPOINTS | _OF_OTHERS,
    "operator": _OF_OPERATOR,
    "lost-sectors": _OF_SECTORS,
    "unequal-timeouts": frozenset({"read_by_lease"}),
    "wrong-members": _OF_WRONG | _AT_FAILPOINTS,
}


def missing(counters: Mapping[str, int], expected: frozenset[str] = EXPECTED) -> list[str]:
    """Return the events that a campaign has not covered."""
    return sorted(name for name in expected if not counters.get(name))


_CRASHES: Final = {"crash_at_point": 60.0}
_SNAPSHOTS: Final = {**_CRASHES, "compact": 60.0, "isolate_leader": 300.0}
_FOCUS: Final[tuple[tuple[str, dict[str, Any]], ...]] = (
    ("crash_at_engine", {"mode": "engine", "compact_keep": 0, "more_faults": _SNAPSHOTS}),
    *(
        (f"crash_at_{style}", {"mode": "core", "styles": (style,), "more_faults": _CRASHES})
        for style in ("simple", "append")
    ),
    ("recv_", {"replay": 0.3, "more_faults": {"transfer": 100.0, "compact": 60.0}}),
    ("conflict", {"more_faults": {"isolate_leader": 150.0}}),
    ("snapshot", {"compact_keep": 0, "more_faults": {"isolate_leader": 150.0, "compact": 60.0}}),
    (
        "lost_disks",
        {"mode": "engine", "loses_disks": True, "voters": 3, "learners": 0, "spares": 0},
    ),
    ("lease_", {"mode": "engine", "leases": True}),
    ("restored", {"mode": "engine", "compact_keep": 0, "more_faults": {"compact": 60.0}}),
    ("read_", {"lease_reads": True, "check_quorum": True, "rates": (1.0, 1.0)}),
)


def focus(counter: str) -> dict[str, Any]:
    """Return settings under which an event is more frequent."""
    for prefix, fixed in _FOCUS:
        if counter.startswith(prefix):
            if prefix.startswith("crash_at"):
                return {**fixed, "crash_place": counter.removeprefix(f"{prefix}_")}
            return fixed
    return {}
