"""Planted bugs in the checks before a membership change: the faults of release 0.2.0."""

from tests.mutation.planted.mutants import plant

_OPERATOR = {"profile": "operator"}
_ROLL_CALL = "raftd.membership.roll_call:RollCall"

plant(
    "change-ignores-links",
    "the new voters are not required to reach each other",
    "change_done change_serves",
    ("raftd.consensus.tolerance:assess", "voters - problems.keys()):", "frozenset()):"),
    needs=_OPERATOR,
)
plant(
    "change-counts-entries",
    "a voter that lacks few entries counts, however long they take to arrive",
    "change_serves change_done",
    (
        "raftd.consensus.sync:Sync._follower_lag",
        "    if progress.state is ProgressState.Snapshot",
        "    if progress.state is ProgressState.Replicate and committed - held <= 1000:\n"
        "        return None\n"
        "    if progress.state is ProgressState.Snapshot",
    ),
    (
        f"{_ROLL_CALL}._absent",
        "if progress[member].matched < index:",
        "if not progress[member].recent_active:",
    ),
    (
        f"{_ROLL_CALL}._absent",
        "elif member not in answers:",
        "elif member not in answers:\n            continue\n        elif False:",
    ),
    needs=_OPERATOR,
)
plant(
    "change-without-roll-call",
    "a voter that has just frozen counts",
    "change_serves change_done",
    (f"{_ROLL_CALL}._absent", "sorted(expected - {node.id})", "()"),
    needs=_OPERATOR,
)
plant(
    "change-finalized-at-once",
    "Finalize is appended before the new majority has acknowledged Begin",
    "change_rollback",
    ("raft.core:Raft._leave_joint_if_due", " and self.config.automatic_changes", ""),
    needs=_OPERATOR,
)
plant(
    "change-ignores-disks",
    "a voter without free space counts",
    "change_done change_serves change_advice",
    ("raftd.consensus.tolerance:own_problems", "facts.refusals.items()", "()"),
    needs=_OPERATOR,
)
plant(
    "change-advises-abort",
    "an abort is advised although the old majority is gone",
    "change_advice",
    ("raftd.consensus.health:can_roll_back", ">= majority(len(old))", ">= 0"),
    needs=_OPERATOR,
)
