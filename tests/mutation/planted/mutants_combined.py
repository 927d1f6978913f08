"""Planted bugs that need two mechanisms at one moment: the faults of release 0.3.0."""

from tests.mutation.planted.mutants import plant

_ABORT = "raftd.membership.abort:Abort"
_CHANGE = "raftd.membership.change:Membership"
_CHECKS = "raftd.membership.checks:Checks"
_LOST = "raftd.consensus.lost_entries:LostEntries"
_WITNESSES = "raftd.duties.witnesses:Witnesses"
_SERVICE = "raftd.service.handlers.membership:MembershipService"


def _test(name, file="final_answers"):
    return {"test": f"tests/simulation/test_{file}.py::test_{name}"}


def _with(*mechanisms):
    return {"profile": "combined", "mechanisms": mechanisms}


plant(
    "combined-wrong-member-serves",
    "a member that knows that it is outvoted goes on answering",
    "contained",
    (
        "raftd.consensus.loop:RaftLoop.set_outvoted",
        "outvoted_at = index",
        "outvoted_at = index = 0",
    ),
    needs={"profile": "wrong-members"},
)
plant(
    "combined-wrong-state-spreads",
    "a leader whose data differs sends its snapshot",
    "spread contained",
    (f"{_WITNESSES}.may_send", "if self.confirmed >= index:", "if True:"),
    needs={"profile": "wrong-members"},
)
plant(
    "combined-copy-is-a-witness",
    "a state that was copied from a wrong member helps to outvote the sound one",
    "sound repair",
    ("raftd.consensus.majority:independent", "{member, *agreeing[member]}", "{member}"),
    needs={"profile": "wrong-members"},
)
plant(
    "combined-no-checksum",
    "a damaged frame is taken as it is",
    "I3 I5 I6 I8 I9 I14",
    ("raftd.transport.checksums:SealedDecoder.feed", "if not is_intact(frame):", "if False:"),
    needs={"profile": "wrong-members"},
)
plant(
    "combined-abort-keeps-the-plan",
    "an abort rolls back the step that adds learners, and the change goes on",
    "abort_final answer_done",
    (f"{_ABORT}._finish", "if planned.request is not None:", "if not before.voters_outgoing:"),
    ("raftd.membership.planned:PlannedChange.roll_back", "ends_plan=True", ""),
    needs=_with("operator"),
)
plant(
    "combined-abort-refused-early",
    "an abort is refused while the step that adds learners is being finalized",
    "abort_refused",
    (f"{_ABORT}._leave_joint", ' or (only_prepares and node.unapplied("FINALIZE"))', ""),
    needs=_with("operator"),
)
plant(
    "combined-abort-not-passed-on",
    "a member that has missed the Begin keeps an abort from the voters that could roll back",
    "test",
    (
        f"{_SERVICE}._abort",
        "not in _LEADERLESS or",
        "not in _LEADERLESS or not self._view.members.to_conf_state().voters_outgoing or",
    ),
    needs=_test("an_old_voter_that_has_missed_the_begin_passes_an_abort_on"),
)
plant(
    "combined-deposed-leader-refuses",
    "a leader that has been replaced refuses an abort by its own view",
    "test",
    (f"{_SERVICE}._record", " or _is_by_view(error)", ""),
    needs=_test("a_deposed_leader_does_not_deny_a_change_of_its_successor"),
)
plant(
    "combined-abort-misses-the-plan",
    "an abort finds nothing while the plan is in the log, and not committed",
    "test",
    (f"{_ABORT}.as_leader", "is_current()", "is_settled()"),
    needs=_test("an_abort_finds_a_change_whose_record_is_not_committed_yet"),
)
plant(
    "combined-leaderless-member-refuses",
    "a member without a leader denies a change that it has missed",
    "test",
    (f"{_SERVICE}._abort", "change.campaign and decides", "change.campaign"),
    needs=_test("a_member_without_a_leader_does_not_deny_a_change_that_it_has_missed"),
)
plant(
    "combined-repeat-ends-a-later-change",
    "a finalize that is repeated after a lost answer ends the next change",
    "test",
    (f"{_SERVICE}._until_answered", "if lost and (change.kind", "if False and (change.kind"),
    needs=_test("a_request_that_is_repeated_after_a_lost_answer_ends_no_later_change"),
)
plant(
    "combined-check-outlives-the-abort",
    "a change that the leader was checking is recorded after an abort",
    "test",
    (f"{_ABORT}.as_leader", "self.count += 1", "pass"),
    needs=_test("an_abort_ends_a_request_that_the_leader_is_still_checking"),
)
plant(
    "combined-held-record-outlives-the-abort",
    "the record of a change waits for a handover, and is appended after an abort",
    "test",
    (f"{_ABORT}._withdraw_held", "command.plan_change.request", "False"),
    needs=_test("an_abort_ends_a_change_whose_record_waits_for_a_handover"),
)
plant(
    "combined-check-outlives-the-term",
    "a change that a former leader was checking is recorded after an abort at its successor",
    "test",
    ("raftd.membership.preconditions:require_term", "node.leading_term != term", "False"),
    needs=_test("an_abort_at_the_next_leader_ends_a_request_that_was_being_checked"),
)
plant(
    "combined-address-outlives-the-term",
    "an address that a former leader was checking replaces a later one",
    "test",
    (
        "raftd.membership.given_addresses:GivenAddresses.move",
        "require_term(self._node, term)",
        "pass",
    ),
    ("raftd.membership.given_addresses:GivenAddresses.replicate", "local=True", "local=False"),
    needs=_test("a_former_leader_does_not_set_an_address_after_its_successor_has"),
)
plant(
    "combined-finalize-outlives-the-abort",
    "a finalize that the leader was checking is recorded after an abort",
    "test",
    (f"{_CHANGE}._finalize", "self._require_not_overtaken(arrival)", "pass"),
    needs=_test("an_abort_ends_a_finalize_that_the_leader_is_still_checking"),
)
plant(
    "combined-repeat-revives-a-change",
    "a change that is repeated after a lost answer begins again after its abort",
    "test",
    ("raftd.membership.planned:PlannedChange.may_revive", " or overtaken", ""),
    needs=_test("a_restart_does_not_let_a_member_repeat_an_aborted_change"),
)
plant(
    "combined-rollback-stranded",
    "a Rollback that only new voters hold leaves the cluster without a leader",
    "liveness",
    ("raftd.membership.rollback:StrandedRollback.heard", "if report.rollback_index", "if False"),
    needs=_with("operator", "handicaps"),
)
plant(
    "combined-done-too-early",
    "a change is reported done before the new voters know that it is committed",
    "done_final",
    ("raftd.membership.outcome:Outcomes.until_final", "if not after.voters_outgoing", "if False"),
    needs=_with("operator"),
)
plant(
    "combined-done-not-synced",
    "a power cut takes the commit of a change from the new voters",
    "done_final",
    ("raftd.consensus.loop:RaftLoop._carry_out", "if self.raft.membership_log", "if False"),
    needs=_with("operator"),
)
plant(
    "combined-lost-growth",
    "the former only voter loses the change that added the others, and leads alone",
    "I4 I1 I5",
    (f"{_LOST}._may_lead_alone", "if self._enough is None:", "if True:"),
    needs=_with("operator", "lost_sectors", "one_voter"),
)
plant(
    "combined-promotion-recorded-late",
    "the only voter sends the commit of a promotion before it has recorded that entry",
    "test",
    (f"{_LOST}._committed_additions", "== AddNode", "is None"),
    needs=_test("a_growth_is_recorded_before_its_commit_is_sent", "combined"),
)
plant(
    "combined-lost-commit-of-growth",
    "the former only voter keeps a growth without its commit, and overlooks the writes after it",
    "test",
    (f"{_LOST}._named_growth", "or log.", "or False and log."),
    needs=_test("a_write_survives_the_lost_commit_of_the_growth_before_it", "combined"),
)
plant(
    "combined-new-voter-reports-as-learner",
    "a voter that has not applied its addition does not report all that it has acknowledged",
    "test",
    (f"{_LOST}._is_electable", "self._context.id in voters", "False"),
    needs=_test("a_write_survives_on_a_voter_that_has_not_applied_its_addition", "combined"),
)
plant(
    "combined-growth-named-too-briefly",
    "the former only voter learns the commit from one new voter, and overlooks the other's writes",
    "test",
    (f"{_LOST}._named_growth", "or log.", "or place.number > log.committed and log."),
    needs=_test("a_write_survives_on_one_of_two_new_voters", "growth"),
)
plant(
    "combined-finalize-hides-growth",
    "the former only voter names its Finalize to voters that lack the commit of the Begin",
    "test",
    (f"{_LOST}.note_growth", "*self._place(committed)", "*last"),
    needs=_test("a_write_survives_a_finalize_that_no_new_voter_has", "growth"),
)
plant(
    "combined-finalize-recorded-early",
    "the only old voter records a Finalize before its flush, and cannot abort after a torn write",
    "test",
    (f"{_LOST}.note_growth", "if index <= durable", "if True"),
    needs=_test("a_torn_finalize_does_not_prevent_the_abort", "growth"),
)
plant(
    "combined-finalize-recorded-late",
    "the only old voter acknowledges a Finalize before it has recorded that entry",
    "test",
    (f"{_LOST}.note_growth", "max(flushed, ", "max(0, "),
    needs=_test("a_finalize_is_recorded_before_it_is_acknowledged", "growth"),
)
plant(
    "combined-entries-overtake-promotion",
    "a learner acknowledges entries after its promotion before it knows that it votes",
    "test",
    (f"{_LOST}.may_send", "message.commit < change.index < last", "False"),
    needs=_test("a_new_voter_acknowledges_no_write_before_it_knows_that_it_votes", "combined"),
)
plant(
    "combined-rollback-hides-addition",
    "a lagging new voter takes the Rollback of a later change for that of its addition",
    "test",
    (f"{_LOST}._kind_after", "self._raft.membership_log", "self._raft.membership_log[::-1]"),
    needs=_test("a_write_survives_the_abort_of_a_later_change", "growth"),
)
plant(
    "combined-withheld-appends-fill-window",
    "appends that were never sent to a new voter count as in flight",
    "test",
    (f"{_LOST}.withhold_appends", "progress.ins.reset()", "pass"),
    needs=_test("withheld_entries_follow_the_commit_without_a_heartbeat", "growth"),
)
plant(
    "combined-withheld-probe-pauses",
    "the leader waits for the answer to a probe that it has never sent",
    "test",
    (f"{_LOST}.withhold_appends", "progress.resume()", "pass"),
    needs=_test("withheld_entries_follow_the_commit_without_a_heartbeat", "growth"),
)
plant(
    "combined-lost-overwrite",
    "a heartbeat commits entries whose replacement the node has lost",
    "I5",
    (f"{_LOST}._withhold_commit", "if log.term(commit) != heartbeat.term:", "if False:"),
    needs=_with("lost_sectors", "handicaps"),
)
plant(
    "combined-abort-waits-for-new-voters",
    "incomplete old voters refuse a campaign for the rollback while the new ones are down",
    "abort_refused",
    (f"{_LOST}._voters", "prs.deciding_voters()", "prs.voter_ids()"),
    needs=_with("operator"),
)
plant(
    "combined-lease-of-former-voters",
    "a read lease outlives the configuration that granted it",
    "test",  # Random seeds rarely combine the right timeouts, change and cut.
    ("raft.core:Raft._configuration_changed", "self.read_only.expire_lease()", "pass"),
    needs=_test("a_read_lease_ends_with_the_voters_that_granted_it", "combined"),
)
plant(
    "combined-dropped-tail-forgotten",
    "a node drops the end of its WAL, and votes as if it had lost nothing",
    "I4",
    (f"{_LOST}.admits", "if self._enough is None:", "if kind != MsgHeartbeat:"),
    needs={"profile": "lost-sectors"},
)
plant(
    "combined-lease-by-own-timeout",
    "a read lease lasts for the leader's timeout, whatever the followers have promised",
    "I11",
    ("raftd.consensus.read_lease:ReadLease._limit", "if peer_id == self._node.id:", "if True:"),
    needs={"profile": "unequal-timeouts"},
)
plant(
    "combined-promise-forgotten",
    "a follower forgets its promise when it restarts with a shorter timeout",
    "I11",
    ("raftd.consensus.read_lease:ReadLease._stored_us", "0 if data is None", "0 if True"),
    needs={"profile": "unequal-timeouts"},
)
plant(
    "combined-check-outlives-a-step",
    "a plan is recorded although the configuration has changed during its check",
    "plan_kept answer_done",
    (f"{_CHANGE}._has_moved_on", "not (is_same and self.planned.is_current())", "False"),
    needs=_with("operator"),
)
plant(
    "combined-finalize-replaces-the-plan",
    "a finalize ends the step that adds learners, and with it the change",
    "plan_kept answer_done",
    (f"{_CHECKS}.joint_to_end", "self.is_in_progress(request)", "pass"),
    needs=_with("operator"),
)
plant(
    "combined-begin-is-not-held",
    "a begin has nothing to do in a joint configuration that ends by itself",
    "test",
    (
        "raftd.membership.planned:PlannedChange.is_begun",
        " and not (holds(request) and now.auto_leave)",
        "",
    ),
    needs=_test("a_begin_does_not_claim_a_joint_configuration_that_ends_by_itself"),
)
plant(
    "combined-plan-in-flight-forgotten",
    "the entry of a command that has timed out counts for nothing",
    "test",
    ("raftd.membership.planned:PlannedChange.is_current", " or is_abandoned", ""),
    needs=_test("a_plan_in_flight_outlives_its_command"),
)
plant(
    "combined-nothing-to-do-against-the-plan",
    "a request has nothing to do while the opposite change waits",
    "answer_done",
    (f"{_CHECKS}.require_lasting", "if is_undone:", "if False:"),
    needs=_with("operator"),
)
plant(
    "combined-removed-voter-never-campaigns",
    "a removed voter with the longest log refuses every candidate, and does not stand itself",
    "test",
    (f"{_LOST}.must_finish_removal", "self._holds_removal() and", "False and"),
    needs=_test("the_survivors_serve", "interrupted_changes"),
)
plant(
    "combined-removal-commit-not-learned",
    "the remaining voters never learn that a former voter has applied the Finalize",
    "test",
    (f"{_LOST}.heard", "self._commit_removal()", "pass"),
    needs=_test("the_survivors_serve", "interrupted_changes"),
)
plant(
    "combined-leader-without-snapshot-stays",
    "a leader that cannot write a snapshot keeps leading, and a member never catches up",
    "liveness",
    ("raftd.duties.handover:Handover._for_snapshot", "self._node.cluster.sync.unserved()", "()"),
    needs=_with("snapshots"),
)
plant(
    "combined-stage-outlives-a-crash",
    "what was staged before a crash becomes a part of the next snapshot's state",
    "I13",
    ("raftd.snapshot.install:clear_stage", "if found:", "if False:"),
    needs=_with("snapshots", "restarts", "objects"),
)
