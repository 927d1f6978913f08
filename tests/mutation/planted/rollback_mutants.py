"""Planted bugs that violate one rule of rollback each (common/raft/DESIGN.md, "Rolling back").

The letters are those of the model in which the rules were checked first. E, H1 and I1 are harmless,
which the search shows; no check is expected to detect them.
"""

from __future__ import annotations

from typing import Any

from tests.mutation.planted.mutants import plant

_CHECK_PROPOSAL = "raft._membership:check_proposal"
_CHECK_LEAVING = "_check_leaving(raft)"
_CHECK_ENTERING = "raft._membership:_check_entering"
_FORCED_WINNER = (
    (
        "raft.core:Raft.become_leader",
        "if rollback and self.prs.is_in_membership_change():",
        "if False:",
    ),
    ("raft.core:Raft.become_leader", "self._stop_campaigning_for_rollback()", "pass"),
)
_UNSAFE = "search I10 I1 I4 liveness"
_BUSY: dict[str, Any] = {
    "spares": 3,
    "more_faults": {
        "member": 60.0,
        "leave_joint": 60.0,
        "rollback_campaign": 60.0,
        "isolate_leader": 150.0,
        "crash": 150.0,
    },
}
_SMALL: dict[str, Any] = {
    "voters": 1,
    "learners": 1,
    "spares": 1,
    "clients": 1,
    "think_ms": 100.0,
    "pre_vote": False,
    "check_quorum": False,
    "lease_reads": False,
    "election_tick": 4,
    "heartbeat_tick": 1,
    "priorities": {},
    "more_faults": {
        "member": 80.0,
        "leave_joint": 40.0,
        "rollback_campaign": 30.0,
        "isolate_leader": 100.0,
        "partition": 100.0,
        "crash": 100.0,
        "campaign": 100.0,
    },
}

A = plant(
    "rollback-a",
    "a Rollback is appended although the log has a Finalize",
    _UNSAFE,
    (
        _CHECK_PROPOSAL,
        _CHECK_LEAVING,
        "if kind is ChangeKind.FINALIZE or not raft.in_log_after_begin(ChangeKind.FINALIZE): "
        + _CHECK_LEAVING,
    ),
    needs=_BUSY,
)
B = plant(
    "rollback-b",
    "a Finalize is appended although the log has a Rollback",
    _UNSAFE,
    (
        _CHECK_PROPOSAL,
        _CHECK_LEAVING,
        "if kind is ChangeKind.ROLLBACK or not raft.in_log_after_begin(ChangeKind.ROLLBACK): "
        + _CHECK_LEAVING,
    ),
    (
        "raft.core:Raft._leave_joint_if_due",
        "(ChangeKind.FINALIZE, ChangeKind.ROLLBACK)",
        "(ChangeKind.FINALIZE,)",
    ),
    needs=_BUSY,
)
C = plant(
    "rollback-c",
    "a node campaigns although it has not applied all committed membership entries",
    _UNSAFE,
    (
        "raft.core:Raft.has_unapplied_committed",
        "return bool(log) and log[0].index <= self.raft_log.committed",
        "return False",
    ),
    needs=_SMALL,
)
D = plant(
    "rollback-d",
    "the commit index is not durable with the entries it came with",
    _UNSAFE,
    ("raft.raw_node:RawNode.ready", "commit=committed)", "commit=log.applied)"),
    (
        "raft.raw_node:RawNode._add_role",
        "rd.hard_state = raft.hard_state()",
        "rd.hard_state = raft.hard_state(); rd.hard_state.commit = raft.raft_log.applied",
    ),
    ("raft.core:Raft._load", "self._repair_hard_state()", "pass"),
    needs=_SMALL,
)
E = plant(
    "rollback-e",
    "a Rollback counts in elections only once applied; a leader commits it by C_old alone",
    "",
    (
        "raft.core:Raft.refresh_quorums",
        "self.in_log_after_begin(ChangeKind.ROLLBACK)",
        "(self.is_leader() and self.in_log_after_begin(ChangeKind.ROLLBACK))",
    ),
    (
        "raft.core:Raft.become_leader",
        "self.state = _LEADER",
        "self.state = _LEADER; self.refresh_quorums()",
    ),
    (
        "raft.core:Raft.become_follower",
        "self.state = StateRole.Follower",
        "self.state = StateRole.Follower; self.refresh_quorums()",
    ),
)
F = plant(
    "rollback-f",
    "a node campaigns for rollback although its log has a Finalize",
    _UNSAFE,
    (
        "raft._membership:check_rollback_campaign",
        _CHECK_LEAVING,
        "raft.in_log_after_begin(ChangeKind.FINALIZE) or " + _CHECK_LEAVING,
    ),
    ("raft.core:Raft.hup", "self.in_log_after_begin(ChangeKind.FINALIZE)", "False"),
    needs=_BUSY,
)
G = plant(
    "rollback-g",
    "a joint quorum is a majority of the union of both configurations",
    _UNSAFE,
    (
        "raft.progress.progress_set:ProgressSet._changed",
        "self.quorum_rule = (self.configuration.voters, new.voters)",
        "self.quorum_rule = (self.configuration.voters | new.voters,)",
    ),
    needs=_BUSY,
)
H1 = plant(
    "rollback-h1",
    "after a campaign for rollback the leader may commit other entries by C_old alone before it "
    "appends the Rollback",
    "",
    *_FORCED_WINNER,
    (
        _CHECK_PROPOSAL,
        _CHECK_LEAVING,
        "if kind is ChangeKind.FINALIZE and raft.campaigns_for_rollback: "
        "raise ConfChangeError(ConfChangeReason.FINALIZE_IN_LOG)\n        " + _CHECK_LEAVING,
    ),
)
H2 = plant(
    "rollback-h2",
    "after a campaign for rollback the leader may commit a Finalize by C_old alone",
    _UNSAFE,
    *_FORCED_WINNER,
    needs=_SMALL,
)
_NO_GUARDS = (
    (_CHECK_ENTERING, "if raft.has_pending_conf():", "if False:"),
    (_CHECK_ENTERING, "if raft.membership_log:", "if False:"),
)
I = plant(  # noqa: E741  # Letters are those of the model.
    "rollback-i",
    "a Begin is appended while another one, or its end, is not applied, and replaces the other "
    "one when it is applied in the joint state",
    _UNSAFE,
    *_NO_GUARDS,
    (
        "raft.progress.progress_set:ProgressSet.begin_membership_change",
        'self._refuse_while_joint("begin a membership change")',
        "pass",
    ),
    needs=_BUSY,
)
I1 = plant(
    "rollback-i1",
    "a Begin is appended while another one is not applied; it has no effect in the joint state",
    "",
    *_NO_GUARDS,
)
J = plant(
    "rollback-j",
    "entries are sent without the commit index that the leader had when it appended them",
    _UNSAFE,
    (
        "raft._replication:send_append",
        "commit=commit,",
        "commit=0 if entries else commit,",
    ),
    needs=_SMALL,
)
K = plant(
    "rollback-k",
    "every Rollback in the log counts, not only one after the applied Begin",
    _UNSAFE,
    (
        "raft.core:Raft.refresh_quorums",
        "self.in_log_after_begin(ChangeKind.ROLLBACK)",
        "any(entry.entry_type and membership.kind_of(membership.parse_conf_change(entry)) "
        "is ChangeKind.ROLLBACK for membership in (__import__('raft')._membership,) "
        "for entry in self.raft_log.all_entries())",
    ),
    needs=_BUSY,
)
