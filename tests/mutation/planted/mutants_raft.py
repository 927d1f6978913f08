"""Planted bugs of forty families: mistakes that implementations of Raft have made.

`number` is the family of a bug. `caught_by` has the checks of `tests.harness.checkers` that should
detect the bug. `python -m tests.mutation.planted` prints which check detects it, and at which seed.
"""

from __future__ import annotations

from tests.mutation.planted.mutants import plant
from tests.simulation.engine.swarm import lease_rates

_RAFT = "raft.core:Raft"
_LOG = "raft.raft_log:RaftLog"
_NODE = "raft.raw_node:RawNode"
_PROGRESS = "raft.progress.progress:Progress"
_SET = "raft.progress.progress_set:ProgressSet"
_DAEMON = {"mode": "engine"}
_PLANS = {"mode": "engine", "more_faults": {"plan": 100.0}}
_LEASE = {
    "lease_reads": True,
    "check_quorum": True,
    "rates": lease_rates(8),
    "voters": 3,
    "clients": 5,
    "keys": 1,
    "loyal": True,
    "think_ms": 2.0,
    "read_share": 0.6,
    "delay_ms": (0.1, 0.5),
    "flush_ms": (0.0, 0.0),
    "loss": 0.0,
    "tick_ms": 10.0,
    "election_tick": 8,
    "heartbeat_tick": 1,
    "outage_ms": (60.0, 300.0),
    "more_faults": {"pause": 150.0, "isolate_leader": 200.0, "hand_over_unheard": 200.0},
}
_SNAPSHOTS = {
    "mode": "engine",
    "voters": 3,
    "compact_keep": 0,
    "more_faults": {"compact": 30.0, "isolate_leader": 200.0, "crash": 200.0},
}


# -- Messages that need a durable write ------------------------------------------------------------

plant(
    "vote-answered-before-sync",
    "a vote is sent before it is on disk",
    "I8 I1",
    (
        f"{_NODE}._split_messages",
        "if m.msg_type in _IMMEDIATE_TYPES and m.term <= self._durable_term:",
        "if m.msg_type == 6 or m.msg_type in _IMMEDIATE_TYPES and m.term <= self._durable_term:",
    ),
    number=1,
)
plant(
    "vote-not-stored",
    "the hard state is stored without the vote",
    "I8 I1",
    ("raft.core:Raft.hard_state", "vote=self.vote", "vote=0"),
    number=1,
)
plant(
    "append-acknowledged-before-sync",
    "entries are acknowledged before they are on disk",
    "I8 I9",
    (
        f"{_NODE}._split_messages",
        "if m.msg_type in _IMMEDIATE_TYPES and m.term <= self._durable_term:",
        "if m.msg_type == 4 or m.msg_type in _IMMEDIATE_TYPES and m.term <= self._durable_term:",
    ),
    number=1,
)
plant(
    "single-voter-sends-before-sync",
    "a single voter sends messages of a new term before the term is on disk",
    "I8 I3",
    (
        f"{_NODE}._split_messages",
        "if m.msg_type in _IMMEDIATE_TYPES and m.term <= self._durable_term:",
        "if m.msg_type in _IMMEDIATE_TYPES:",
    ),
    number=1,
)
plant(
    "term-not-stored",
    "a later term without a vote is not stored",
    "I8",
    (f"{_NODE}._add_role", "rd.must_sync = True", "rd.must_sync = vote != raft.vote"),
    number=2,
)
plant(
    "entries-not-synced",
    "must_sync is false although there are entries",
    "I8 I6",
    (
        f"{_NODE}.ready",
        "entries.copy()\n        rd.must_sync = True",
        "entries.copy()",
    ),
    (
        "raftd.consensus.ready:Driver.carry_out",
        "if ready.must_sync or committed",
        "if True or committed",
    ),
    number=20,
)
plant(
    "leader-counts-unsynced",
    "a leader counts itself for entries that its own disk does not have",
    "I9 I6",
    (
        "raft._replication:append_own",
        "unstable.extend(entries)",
        "unstable.extend(entries)\n"
        "        if raft.prs.get(raft.id):\n"
        "            raft.prs.progress[raft.id].maybe_update(index - 1)",
    ),
    number=22,
)

# -- Elections -------------------------------------------------------------------------------------

plant(
    "vote-kept-in-new-term",
    "the vote is kept when the term changes",
    "I1 I8 liveness",
    (f"{_RAFT}.reset", "self.term = term\n        self.vote = INVALID_ID", "self.term = term"),
    number=3,
)
plant(
    "vote-forgotten-in-same-term",
    "the vote is cleared although the term is the same",
    "I8 I1",
    (
        f"{_RAFT}.reset",
        "if self.term != term:\n        self.term = term\n        self.vote = INVALID_ID",
        "self.vote = INVALID_ID\n    if self.term != term:\n        self.term = term",
    ),
    number=3,
)
plant(
    "length-before-term",
    "the longer log counts as more up to date, whatever its last term",
    "I4",
    (
        f"{_LOG}.is_up_to_date",
        "return term > own_term or (term == own_term and last_index >= self.last_index())",
        "return last_index > self.last_index() or ("
        "last_index == self.last_index() and term >= own_term)",
    ),
    number=4,
)
plant(
    "equal-log-refused",
    "an equally long log does not count as up to date",
    "liveness",
    (f"{_LOG}.is_up_to_date", "last_index >= self.last_index()", "last_index > self.last_index()"),
    number=4,
)
plant(
    "vote-without-log-check",
    "a vote is granted without a check of the candidate's log",
    "I4",
    (
        "raft._election:grants",
        "if not can_vote or not log.is_up_to_date(m.index, m.log_term):",
        "if not can_vote:",
    ),
    number=5,
)
plant(
    "old-answers-accepted",
    "answers of an earlier term count",
    "I9 I1 I10",
    (
        f"{_RAFT}._admit",
        "if m.term < self.term:",
        "if m.term < self.term and msg_type not in (4, 6, 18):",
    ),
    number=17,
)
plant(
    "votes-not-reset",
    "votes of the last campaign count in the next",
    "I1 I10",
    (f"{_RAFT}.reset", "self.votes.clear()", "pass"),
    number=18,
)
plant(
    "vote-counted-twice",
    "a vote that arrives twice counts twice",
    "I1 I10",
    (
        f"{_RAFT}.poll",
        "self.votes.setdefault(from_, granted)",
        "if granted and from_ in self.votes and from_ != self.id:\n"
        "        others = [v for v in self.prs.deciding_voters() if v not in self.votes]\n"
        "        from_ = min(others, default=from_)\n"
        "    self.votes.setdefault(from_, granted)",
    ),
    number=19,
)
plant(
    "timeout-not-random",
    "all election timeouts are equal",
    "liveness",
    (
        f"{_RAFT}.reset_randomized_election_timeout",
        "config.effective_max_election_tick()",
        "config.effective_min_election_tick() + 1",
    ),
    # Two nodes that start an election at the same time then do so every time.
    needs={
        "mode": "core",
        "voters": 2,
        "learners": 0,
        "spares": 0,
        "faults": {},
        "rates": (1.0, 1.0),
        "tick_ms": 10.0,
        "election_tick": 10,
        "heartbeat_tick": 1,
        "delay_ms": (5.0, 6.0),
        "flush_ms": (0.0, 0.0),
        "loss": 0.0,
        "pre_vote": False,
        "check_quorum": False,
        "lease_reads": False,
        "priorities": {},
        "heal_all": True,
    },
    number=37,
)
plant(
    "timer-not-reset-by-leader",
    "messages of the leader do not reset the election timer",
    "liveness",
    (
        f"{_RAFT}.step_follower",
        "self.election_elapsed = 0\n        self.leader_id = m.from_",
        "self.leader_id = m.from_",
    ),
    number=37,
)
plant(
    "no-empty-entry",
    "a new leader appends no entry of its own",
    "liveness",
    (f"{_RAFT}.become_leader", "_replication.append_own(self, [pb.Entry()])", "pass"),
    number=39,
)

# -- Commit ----------------------------------------------------------------------------------------

plant(
    "older-term-committed-by-counting",
    "entries of earlier terms commit by counting",
    "I7 I5",
    (
        f"{_LOG}.maybe_commit",
        "not self.match_term(index, term)",
        "index >= self.unstable.next_index",
    ),
    number=6,
)
plant(
    "half-is-a-quorum",
    "half of the voters count as a majority, for votes",
    "I1 I10 I4",
    (
        "raft.progress.quorum:votes_decide",
        "if all_have_quorum(rule, granted):",
        "if all(len(voters & granted) >= max(1, len(voters) // 2) for voters in rule):",
    ),
    number=7,
)
plant(
    "half-commits",
    "half of the voters count as a majority, for commits",
    "I6 I10",
    (
        "raft.progress.quorum:committed_by",
        "return reached[(len(reached) - 1) // 2]",
        "return reached[len(reached) // 2]",
    ),
    number=7,
)
plant(
    "learners-count",
    "learners count as voters",
    "I6 I1",
    (
        f"{_SET}._changed",
        "self.quorum_rule = (self.configuration.voters,)",
        "self.quorum_rule = (self.configuration.voters | self.configuration.learners,)",
    ),
    number=7,
)
plant(
    "commit-beyond-what-matches",
    "a follower takes the leader's commit index even beyond the entries it was sent",
    "I6 I5 I14",
    (
        f"{_LOG}.maybe_append",
        "self.commit_to(min(committed, last_new_index))",
        "self.commit_to(committed)",
    ),
    needs={"max_size_per_msg": 0, "max_inflight_bytes": 0},
    number=13,
)
plant(
    "heartbeat-commits-beyond-match",
    "a heartbeat has a commit index beyond the match index of the follower",
    "I6 I14 I5",
    (
        "raft._replication:broadcast_heartbeat",
        "commit = min(progress.matched, committed)",
        "commit = committed",
    ),
    number=13,
)
plant(
    "commit-goes-back",
    "a message with a lower commit index lowers it",
    "I6 I14",
    (f"{_LOG}.commit_to", "if index <= self.committed:", "if index == self.committed:"),
    number=14,
)
plant(
    "uncommitted-applied",
    "entries are applied before they are committed",
    "I5",
    (
        f"{_LOG}.applied_index_upper_bound",
        "return min(self.committed, self.persisted + self.max_apply_unpersisted_log_limit)",
        "return self.persisted",
    ),
    (f"{_NODE}.ready", "if committed > self._handed_out:", "if True:"),
    number=21,
)

# -- Log -------------------------------------------------------------------------------------------

plant(
    "append-without-check",
    "entries are appended without a check of the entry before them",
    "I3 I14",
    (
        f"{_LOG}.maybe_append",
        "if not self.match_term(index, term):",
        "if index >= self.unstable.next_index:",
    ),
    number=10,
)
plant(
    "truncate-on-every-append",
    "the log is truncated at every append, not only on a conflict",
    "I6 I8 I9 I14",
    (
        f"{_LOG}.maybe_append",
        "conflict = self.find_conflict(entries)",
        "conflict = max(index + 1, self.committed + 1)\n"
        "            conflict = conflict if conflict <= last_new_index else 0",
    ),
    number=11,
)
plant(
    "conflict-kept",
    "entries that differ from the leader's are kept",
    "I3 I9 I5 I14",
    (
        f"{_LOG}.find_conflict",
        "return index\n    return 0",
        "if index >= self.unstable.next_index:\n                return index\n    return 0",
    ),
    number=12,
)
plant(
    "append-off-by-one",
    "the first new entry is left out when a part of a message is known",
    "I14 I3",
    (
        f"{_LOG}.maybe_append",
        "entries[conflict - index - 1 :]",
        "entries[conflict - index :] or entries[-1:]",
    ),
    number=38,
)
plant(
    "slice-off-by-one",
    "a slice of several entries lacks the first one",
    "I14 I3 I5",
    (
        f"{_LOG}.slice",
        "self.store.entries(low, high, max_size)",
        "self.store.entries(low + (low + 1 < high), high, max_size)",
    ),
    number=38,
)

# -- Progress --------------------------------------------------------------------------------------

plant(
    "match-goes-back",
    "a late acknowledgement lowers the match index",
    "I9",
    (f"{_PROGRESS}.maybe_update", "if self.matched >= index:", "if self.matched == index:"),
    number=15,
)
plant(
    "match-from-rejection",
    "a rejection sets the match index",
    "I9 I6",
    (
        f"{_RAFT}._handle_rejection",
        "hint = m.reject_hint\n",
        "hint = m.reject_hint\n    progress.maybe_update(m.index)\n",
    ),
    number=15,
)
plant(
    "match-from-own-log",
    "the match index is set to an entry that was not acknowledged",
    "I9 I6",
    (
        f"{_RAFT}.handle_append_response",
        "progress.maybe_update(m.index)",
        "progress.maybe_update(max(m.index, min(m.index + 1, self.raft_log.last_index())))",
    ),
    number=16,
)
plant(
    "window-not-freed",
    "acknowledged messages stay in the window",
    "liveness",
    (f"{_RAFT}.handle_append_response", "progress.ins.free_to(m.index)", "pass"),
    (f"{_RAFT}.handle_heartbeat_response", "progress.ins.free_first_one()", "pass"),
    needs={"max_inflight_msgs": 2},
    number=36,
)
plant(
    "message-size-ignored",
    "an append message exceeds its maximum size",
    "I14",
    (
        "raft._replication:send_append",
        "log.entries(next_idx, config.max_size_per_msg, context)",
        "log.entries(next_idx, None, context)",
    ),
    needs={"max_size_per_msg": 60, "max_inflight_bytes": 0, "loss": 0.1},
    number=36,
)
plant(
    "uncommitted-size-ignored",
    "proposals exceed the maximum of uncommitted bytes",
    "I14",
    ("raft._state:UncommittedSize.reserve", "self.size + size > self.limit", "False"),
    needs={"max_size_per_msg": 60, "max_uncommitted_size": 100, "mode": "core"},
    number=36,
)
plant(
    "snapshot-state-never-ends",
    "a follower that was sent a snapshot gets no further messages",
    "liveness",
    (
        f"{_PROGRESS}.maybe_snapshot_abort",
        "if self.state is not ProgressState.Snapshot:",
        "if True:",
    ),
    (f"{_PROGRESS}.snapshot_ended", "self.become_probe()", "pass"),
    number=36,
)
plant(
    "probe-never-resumed",
    "a probe that was lost is never repeated",
    "liveness",
    (f"{_PROGRESS}.resume", "self.paused = False", "pass"),
    number=36,
)

# -- Membership ------------------------------------------------------------------------------------

plant(
    "joint-by-union",
    "in the joint state a majority of all voters is enough",
    "I10 I1",
    (
        f"{_SET}._changed",
        "self.quorum_rule = (self.configuration.voters, new.voters)",
        "self.quorum_rule = (self.configuration.voters | new.voters,)",
    ),
    number=8,
)
plant(
    "joint-votes-by-new-alone",
    "in the joint state, the new majority alone elects",
    "I10 I1",
    (
        f"{_SET}.candidacy_status",
        "return votes_decide(self.quorum_rule, votes)",
        "return votes_decide(self.quorum_rule[-1:], votes)",
    ),
    number=9,
)
plant(
    "joint-commits-by-old-alone",
    "in the joint state, the old majority alone commits",
    "I10",
    (
        f"{_SET}.maximal_committed_index",
        "for voters in self.quorum_rule:",
        "for voters in self.quorum_rule[:1]:",
    ),
    number=9,
)
plant(
    "snapshot-without-joint-state",
    "the joint part of a snapshot's configuration is ignored",
    "I10",
    (f"{_SET}.restore_conf_state", "if conf_state.voters_outgoing:", "if False:"),
    number=26,
)
plant(
    "snapshot-without-configuration",
    "a node keeps its own configuration when it installs a snapshot",
    "I10 I14",
    (
        "raft._replication:restore",
        "_membership.restore(raft, conf_state)",
        "_membership.rescan(raft)",
    ),
    number=26,
)
plant(
    "changes-overlap",
    "a second change may be proposed while one is in the log",
    "I10",
    ("raft._membership:_check_entering", "if raft.has_pending_conf():", "if False:"),
    ("raft._membership:_check_entering", "if raft.membership_log:", "if False:"),
    number=32,
)
plant(
    "finalize-twice",
    "Finalize is proposed again although it is in the log",
    "I10",
    (
        f"{_RAFT}._leave_joint_if_due",
        "(ChangeKind.FINALIZE, ChangeKind.ROLLBACK)",
        "(ChangeKind.ROLLBACK,)",
    ),
    number=32,
)
plant(
    "finalize-forgotten-by-successor",
    "a leader elected while joint does not continue the change",
    "liveness",
    (
        f"{_RAFT}.commit_apply",
        "if self.prs.next_configuration is not None:",
        "if self.prs.begin_index == applied:",
    ),
    (
        f"{_RAFT}.become_leader",
        "self.leave_joint.requested = finalize and self.prs.is_in_membership_change()\n"
        "    self._leave_joint_if_due()",
        "pass",
    ),
    number=32,
)
plant(
    "removed-leader-stays",
    "a removed leader does not step down",
    "liveness I10 I6",
    (
        f"{_RAFT}._configuration_changed",
        "if self.id not in prs.voter_ids() and self.config.step_down_on_removal:",
        "if False:",
    ),
    number=33,
)
plant(
    "leader-not-protected",
    "a vote request deposes an active leader",
    "liveness I11",
    (f"{_RAFT}.in_lease", "self.config.check_quorum and", "False and"),
    needs={"mode": "core", "check_quorum": True, "lease_reads": False, "deaf": True},
    number=33,
)
plant(
    "transfer-to-a-lagging-node",
    "leadership is transferred immediately, even to a target that lacks entries",
    "I14 liveness",
    (f"{_RAFT}._start_transfer", "if progress.matched == self.raft_log.last_index():", "if True:"),
    number=34,
)
plant(
    "learner-campaigns",
    "nodes without a vote campaign when they receive MsgTimeoutNow",
    "I10 I14 I1 liveness",
    (f"{_RAFT}.promotable", "return self.id in self.prs.deciding_voters() and", "return"),
    number=34,
)

# -- Reads -----------------------------------------------------------------------------------------

plant(
    "read-without-round",
    "a leader answers reads without checking that it is still the leader",
    "I11 linearizability",
    (
        "raft._reads:handle_read_index",
        "if raft.prs.has_quorum({raft.id}) or lease_is_live(raft):",
        "if True:",
    ),
    number=28,
)
plant(
    "read-before-own-commit",
    "a leader answers reads before it has committed in its own term",
    "I11",
    ("raft._reads:handle_read_index", "if not raft.committed_in_own_term():", "if False:"),
    number=28,
)
plant(
    "read-shares-older-index",
    "a read with the context of a pending one shares its index",
    "I11",
    (
        "raft.read_only:ReadOnly.join_round",
        "one.reads.append(request)",
        "for earlier in self._rounds:\n"
        "            for known in earlier.reads:\n"
        "                if (known.origin, known.context) == (request.origin, request.context):\n"
        "                    request.index = min(request.index, known.index)\n"
        "        one.reads.append(request)",
    ),
    needs={"same_read_contexts": True, "lease_reads": False, "read_share": 0.7},
    number=29,
)
plant(
    "read-before-applied",
    "a confirmed read is served though the state is older than its index",
    "I11 linearizability",
    (
        "raftd.consensus.reads:Reads.answer",
        "while confirmed and confirmed[0][0] <= applied:",
        "while confirmed:",
    ),
    needs={"mode": "engine", "read_share": 0.7, "lease_reads": False},
    number=30,
)
plant(
    "planned-voter-not-waited-for",
    "a planned change counts new voters in the majority before they have the log",
    "membership",
    (
        "raftd.membership.planned:PlannedChange._planned_step",
        "_Step(target.voters, begin, request.unsafe)",
        "_Step(target.voters, begin, True)",
    ),
    needs=_PLANS,
)
plant(
    "planned-change-lost-with-its-leader",
    "a new leader does not continue the recorded change of an earlier one",
    "liveness",
    (
        "raftd.membership.planned:PlannedChange._has_work",
        "bool(unfinished or self.request)",
        "bool(unfinished)",
    ),
    needs=_PLANS,
)
plant(
    "lease-outlives-pause",
    "a lease continues after the process was suspended",
    "I11 linearizability",
    (f"{_NODE}.expire_lease", "self.raft.read_only.expire_lease()", "pass"),
    needs=_LEASE,
    number=31,
)
plant(
    "lease-outlives-transfer",
    "a lease continues after a transfer of leadership has started",
    "I11 linearizability",
    (f"{_RAFT}._start_transfer", "self.read_only.lease_usable = False", "pass"),
    needs=_LEASE,
    number=31,
)
plant(
    "lease-ignores-drift",
    "the duration of a lease does not allow for clocks with different speeds",
    "I11 linearizability",
    ("raft._reads:confirm", "LEASE_TICKS_LOST", "1"),
    needs={
        **_LEASE,
        "mode": "core",
        "election_tick": 4,
        "rates": lease_rates(4),
        "learners": 0,
        "spares": 0,
        "pre_vote": False,
        "faults": {"isolate_leader": 60.0, "transfer": 60.0},
        "more_faults": {},
        "read_share": 0.95,
    },
    number=31,
)
plant(
    "lease-too-long",
    "a lease lasts longer than followers refuse to vote",
    "I11 linearizability",
    (
        "raft._reads:confirm",
        "raft.config.election_tick - LEASE_TICKS_LOST",
        "3 * raft.config.election_tick",
    ),
    needs={
        **_LEASE,
        # Leaders are isolated for long enough that clients read from them.
        "mode": "core",
        "styles": ("simple",),
        "learners": 0,
        "spares": 0,
        "pre_vote": False,
        "priorities": {},
        "more_faults": {},
        "faults": {"isolate_leader": 150.0},
        "outage_ms": (200.0, 400.0),
    },
    number=31,
)

# -- Snapshots, storage, sessions ------------------------------------------------------------------

plant(
    "applied-saved-apart",
    "the applied index is written separately from the applied changes",
    "I8 I12 I13",
    (
        "raftd.storage.log_store:LogStore.set_applied",
        "batch.put(_META, keys.APPLIED, keys.seal(applied.encode()))",
        "apart = self.kv.new_batch()\n"
        "    apart.put(_META, keys.APPLIED, keys.seal(applied.encode()))\n"
        "    self.kv.write(apart)",
    ),
    needs=_DAEMON,
    number=23,
)
plant(
    "snapshot-keeps-conflicting-log",
    "entries after a snapshot are kept although they contradict it",
    "I3 I8 I14",
    (
        "raftd.storage.log_store:LogStore.install_snapshot",
        "if index <= self._last_index and self.term(index) == term:",
        "if index <= self._last_index:",
    ),
    needs=_SNAPSHOTS,
    number=24,
)
plant(
    "snapshot-without-data",
    "a snapshot raises the applied index without changing the state",
    "I13 I12",
    (
        "raftd.snapshot.install:Stager.replace_state",
        "log_store.set_epoch(batch, self._epoch)",
        "pass",
    ),
    needs=_DAEMON,
    number=25,
)
plant(
    "old-snapshot-accepted",
    "a snapshot below the commit index is installed",
    "I14 I13",
    ("raft._replication:restore", "if metadata.index < log.committed or (", "if False and ("),
    needs={**_SNAPSHOTS, "replay": 0.1},
    number=25,
)
plant(
    "compaction-takes-too-much",
    "compaction drops one entry too many",
    "I14 I8",
    (
        "raftd.storage.log_store:LogStore.compact",
        "last_dropped = index - 1",
        "last_dropped = index",
    ),
    needs=_DAEMON,
    number=27,
)
plant(
    "term-before-the-log-lost",
    "the term of the last compacted entry is lost",
    "liveness I14 I3",
    ("raftd.storage.log_store:LogStore.term", "return self._truncated_term", "raise Compacted"),
    needs=_DAEMON,
    number=27,
)
plant(
    "snapshot-without-sessions",
    "a snapshot lacks the table of client keys",
    "I12",
    (
        "raftd.snapshot.format:_view_records",
        "for family in FAMILIES:",
        "for family in FAMILIES[:1]:",
    ),
    needs=_DAEMON,
    number=35,
)
plant(
    "result-not-remembered",
    "the result of a client key is not stored",
    "I12",
    (
        "raftd.state_machine.applier:Applier._apply_keyed",
        "sessions.record(key, record, context.settings.sessions_max)",
        "pass",
    ),
    needs=_DAEMON,
    number=35,
)
plant(
    "restart-applies-again",
    "a restarted node applies all entries again",
    "I5 I14 I12",
    ("raft.core:Raft._load", "if config.applied:", "if False:"),
    number=40,
)
plant(
    "restart-commits-all",
    "a restarted node treats its whole log as committed",
    "I6 I5",
    (
        "raft.core:Raft._load_hard_state",
        "log.committed = hard_state.commit",
        "log.committed = log.last_index()",
    ),
    number=40,
)
plant(
    "applied-beyond-commit",
    "the applied index is stored and loaded without a commit index as high",
    "I14 I8 I6",
    (
        "raftd.storage.log_store:LogStore.initial_state",
        "hard_state.commit = max(hard_state.commit, self.applied.index)",
        "pass",
    ),
    (
        "raftd.consensus.persist:Replica._write",
        "store.set_hard_state(batch, self._hard_state)",
        "old = self.store.hard_state.commit\n"
        "        new = self._hard_state\n"
        "        self.store.set_hard_state("
        "batch, type(new)(term=new.term, vote=new.vote, commit=old))",
    ),
    needs=_DAEMON,
    number=40,
)

_CLOCK = {"mode": "engine", "more_faults": {"remote": 10.0, "transfer": 100.0}}
plant(
    "clock-counts-time-twice",
    "two leaders that measured the same time both advance the clock of the cluster",
    "I12",
    (
        "raftd.state_machine.clock:ClusterClock.advance",
        "if since != self.advanced_at:",
        "if False:",
    ),
    needs=_CLOCK,
)
plant(
    "clock-marks-too-far",
    "an entry is treated as older than it is",
    "I12",
    (
        "raftd.state_machine.clock:ClusterClock.index_older_than",
        "self._indexes[position - 1]",
        "self.advanced_at",
    ),
    needs=_CLOCK,
)
plant(
    "watch-misses-a-change",
    "a watch skips the next change",
    "I13",
    (
        "raftd.state_machine.history:History.pages",
        "start = records[-1].number + 1 if records",
        "start = records[-1].number + 2 if records",
    ),
    needs=_CLOCK,
)

# -- A bug that every campaign must report ---------------------------------------------------------

plant(
    "canary",
    "in some terms every vote request is granted",
    "I8 I1 I4",
    ("raft._election:grants", "if not can_vote or", "if raft.term % 3 and not can_vote or"),
)
