"""Planted bugs that the simulator once found in this code.

The folder ``regressions`` in `tests.simulation` has the actions that showed some of them. Replayed
with the bug planted they must show it again, and without the bug nothing.
"""

from __future__ import annotations

from tests.mutation.planted.mutants import plant

_RAFT = "raft.core:Raft"


plant(
    "found-snapshot-below-what-was-acknowledged",
    "a follower that asked for a snapshot installs one below entries that it has acknowledged",
    "I8 I9 I6",
    ("raft._replication:restore", "if metadata.index < raft.snapshot_request.index:", "if False:"),
    (
        "raft._replication:request_snapshot",
        "=max(request_index, raft.raft_log.last_index())",
        "=request_index",
    ),
    needs={"mode": "core", "more_faults": {"api": 20.0}},
)
plant(
    "found-answer-to-a-former-life-refused",
    "a node that lost unsynced entries refuses answers to them as a violation of the protocol",
    "I14",
    ("raft._validate:_check_append_response", "and raft.is_leader()", ""),
)
plant(
    "found-learner-of-a-later-term-is-silent",
    "a learner with a later term ignores its leader without telling it the term",
    "liveness",
    (
        f"{_RAFT}._answer_old_term",
        "if msg_type in _LEADER_TYPES:",
        "if msg_type in _LEADER_TYPES and (self.check_quorum or self.pre_vote):",
    ),
    needs={"check_quorum": False, "pre_vote": False, "lease_reads": False, "learners": 2},
)
plant(
    "found-late-refusal-believed",
    "a late refusal of a leader is taken for that of a later leader with the same proposal",
    "I12",
    (
        "raftd.consensus.proposals:Proposals.receive_refusal",
        "if proposal is None or proposal.term != refused.term:",
        "if proposal is None:",
    ),
    # An overloaded leader refuses a proposal; its successor appends it before that is known.
    needs={
        "mode": "engine",
        "voters": 3,
        "clients": 5,
        "think_ms": 2.0,
        "delay_ms": (1.0, 5.0),
        "flush_ms": (1.0, 10.0),
        "loss": 0.0,
        "lost_types": {},
        "timeout_ms": 400.0,
        "max_pending": 10_000,
        "max_size_per_msg": 60,
        "max_uncommitted_size": 60,
        "max_inflight_bytes": 0,
        "late_refusals_ms": 150.0,
        "faults": {"transfer": 60.0},
    },
)
plant(
    "found-commit-in-an-old-refusal-ignored",
    "a pre-candidate does not learn of commits from refusals and stays in an earlier term",
    "search",
    (f"{_RAFT}._answer_old_term", "self.maybe_commit_by_vote(m)", "pass"),
)
plant(
    "found-entries-stored-without-their-commit",
    "entries are stored without the commit index of an earlier LightReady",
    "search",
    ("raft.raw_node:RawNode.ready", " or (rd.must_sync and committed > self._stored_commit)", ""),
    ("raft.core:Raft._load", "self._repair_hard_state()", "pass"),
)
_LIGHT = {"mode": "core", "styles": ("append",), "flush_ms": (1.0, 10.0)}
plant(
    "found-light-ready-before-its-snapshot",
    "a LightReady acknowledges a snapshot that was received after the Ready",
    "I8 I9",
    ("raft.raw_node:RawNode.advance_append", "log.unstable.snapshot is None", "True"),
    needs={
        **_LIGHT,
        "compact_keep": 0,
        "outage_ms": (50.0, 300.0),
        "more_faults": {"isolate_leader": 300.0, "one_way": 150.0, "compact": 50.0},
    },
)
plant(
    "found-light-commit-beyond-the-disk",
    "a LightReady has the commit index of entries that were received after the Ready",
    "I14 I6",
    (
        "raft.raw_node:RawNode.advance_append",
        "max(reported, min(log.committed, log.persisted))",
        "max(told, log.committed)",
    ),
    needs={**_LIGHT, "crash_place": "light_sent", "more_faults": {"crash_at_point": 40.0}},
)
plant(
    "found-marks-not-rolled-back",
    "a rollback does not restore the marks for promotion",
    "I10",
    (
        "raft.progress.progress_set:ProgressSet.rollback_membership_change",
        "self.awaiting_promotion = self.awaiting_promotion_outgoing",
        "pass",
    ),
)
plant(
    "found-configuration-derived",
    "a node that was never told the configuration derives one from a change",
    "search",
    ("raft._membership:lacks_configuration_for", "and is_logged", "and False"),
    ("raft._replication:accept_append", "not raft.prs.configuration.voters and", "False and"),
)
plant(
    "found-voter-without-configuration",
    "a node becomes a voter by the log without asking for the configuration",
    "search",
    ("raft._replication:accept_append", "not raft.prs.configuration.voters and", "False and"),
)
