"""Membership changes (§6) and leadership transfers, as they depend on a node's role."""

from __future__ import annotations

from collections.abc import Iterable

from raft import _membership, _replication, eraftpb as pb
from raft._leader import LeaderPart
from raft._state import ChangeKind, StateRole, Transfer
from raft.errors import Error, NotLeader, ViolatesContract
from raft.raft_log import StorageT
from raft.util import INVALID_ID

_LEADER = StateRole.Leader


class MembershipPart(LeaderPart[StorageT]):
    """The methods of `core.Raft` that change members and transfer leadership."""

    # -- Proposing ---------------------------------------------------------------------------

    def propose_membership_change(
        self, change: _membership.Members | pb.ConfChange, context: bytes = b""
    ) -> None:
        """As leader, propose a joint change; raises as `RawNode.propose_membership_change`.

        Args:
            change: The target as (voters, learners), a `Configuration` or a `ConfState`; or the
                Begin itself.
            context: Kept with the entry.
        """
        self._require_leader()
        if not isinstance(change, pb.ConfChange):
            change = _membership.begin_of(change)
        self.propose_entries([_membership.entry_of(change, context)])

    def propose_finalize(self, context: bytes = b"", *, hand_over: bool = True) -> None:
        """As leader, leave the joint state for C_new.

        A leader that is not a voter of C_new first hands over to the successor or the best-matched
        new voter, which then proposes the Finalize. If that takes too long, the leader proposes it.
        Without `hand_over` it does so at once, and hands over when the Finalize is applied.

        Raises:
            ConfChangeError: NOT_LEADER, NOT_JOINT, FINALIZE_IN_LOG, ROLLBACK_IN_LOG.
        """
        self._require_leader()
        _membership.check_proposal(self, pb.ConfChange(change_type=pb.FinalizeMembershipChange))
        self.leave_joint.requested = True
        self.leave_joint.context = context
        self.leave_joint.transfer_tried |= not hand_over
        self._leave_joint_if_due()

    def propose_rollback(self, context: bytes = b"", *, change_context: bytes = b"") -> None:
        """As leader, leave the joint state for C_old, with C_old's majority alone.

        `context` is that of the entry, and `change_context` that of the `ConfChange` in it.

        Raises:
            ConfChangeError: NOT_LEADER, NOT_JOINT, FINALIZE_IN_LOG, ROLLBACK_IN_LOG.
        """
        self._require_leader()
        change = pb.ConfChange(change_type=pb.RollbackMembershipChange, context=change_context)
        _membership.check_proposal(self, change)
        self.append_change(change, context)
        self.maybe_commit()  # Under C_old alone, earlier entries may now be committed.
        self.bcast_append()

    def _require_leader(self) -> None:
        if self.state is not _LEADER:
            raise NotLeader(self.state)

    def _leave_joint_if_due(self) -> None:
        """Propose Finalize once, or hand over to the node that is to propose it."""
        if self.state is not _LEADER or not self.prs.is_in_membership_change():
            return
        automatic = self.prs.auto_leave and self.config.automatic_changes
        if not (automatic or self.leave_joint.requested) or self.transfer.target:
            return
        if any(map(self.in_log_after_begin, (ChangeKind.FINALIZE, ChangeKind.ROLLBACK))):
            return
        if self.adopted_uncommitted and self.raft_log.applied < self.prs.begin_index:
            return  # The Begin was applied before its commit; rule 5 waits for that.
        new = self.prs.next_configuration
        assert new is not None
        if self.id not in new.voters and not self.leave_joint.transfer_tried:
            self.leave_joint.transfer_tried = True
            target = self._best_voter(new.voters, may_lag=True)
            if target:
                self._start_transfer(target, self.config.effective_transfer_ticks())
                return
        # Leave in the message format used to enter, since etcd and raft-rs know only their own.
        self.append_change(
            pb.ConfChangeV2()
            if self.prs.by_v2
            else pb.ConfChange(change_type=pb.FinalizeMembershipChange),
            self.leave_joint.context,
        )
        self.appends_due = True

    # -- Applying ----------------------------------------------------------------------------

    def apply_conf_change(
        self, change: pb.ConfChange | pb.ConfChangeV2, index: int = 0
    ) -> pb.ConfState:
        """Apply a committed membership change; see `RawNode.apply_conf_change`.

        All nodes get the same entries, so an invalid change has no effect on any of them. Applying
        an entry again, as after a restart, has no effect either.
        """
        index = index or _membership.index_of_next(self, change)
        self._mark_applied(index)
        if index > self.prs.config_index:
            try:
                self._apply_change(change, index)
            except Error as error:
                self.logger.warning(
                    "membership change has no effect", index=index, reason=str(error)
                )
        return self.prs.to_conf_state()

    def _mark_applied(self, index: int) -> None:
        if any(logged.index == index for logged in self.membership_log):
            self.changes_applied.add(index)

    def _apply_change(self, change: pb.ConfChange | pb.ConfChangeV2, index: int) -> None:
        if _membership.is_void(change):
            return
        if _membership.lacks_configuration_for(self, change, index):
            _membership.adopt_finalized(self, change, index)
            return
        remaining = _membership.remaining_after(self, change)
        if self.state is _LEADER and remaining is not None:
            # Notify the leaving members now, because their progress is deleted below.
            if self.id not in remaining.voters and self.config.step_down_on_removal:
                self._hand_over_on_removal(remaining.voters)
            _replication.send_commit_to_leaving(self, frozenset(self.prs.ids()) - remaining.ids())
        _membership.change_configuration(self, change, index)
        self._configuration_changed()

    def _configuration_changed(self) -> None:
        """React to a new configuration, according to this node's role."""
        prs = self.prs
        if self.state is not _LEADER:
            if self.leader_id and self.leader_id not in prs.progress:
                self.removed_leader, self.leader_id = self.leader_id, INVALID_ID
            return
        for node_id, progress in prs.iter():
            if node_id not in prs.awaiting_promotion:
                progress.catch_up = None
        if self.id not in prs.voter_ids() and self.config.step_down_on_removal:
            self.logger.info("stepping down: no voter any more", term=self.term)
            self.become_follower(self.term, INVALID_ID)
            return
        if self.transfer.target not in prs.voter_ids():
            self.transfer = Transfer()
        # Other voters have granted the read lease; the new ones may not keep their promise as long.
        self.read_only.expire_lease()
        # The new quorum may commit at once, or confirm waiting reads.
        self.maybe_commit()
        # New members are probed with the next Ready: one may need a snapshot, which the application
        # cannot make in the middle of a batch.
        self.appends_due = True
        self.recheck_reads()

    # -- Transfer of leadership --------------------------------------------------------------

    def handle_transfer_leader(self, target: int) -> None:
        """As leader, start a transfer to `target`; ignored unless it is another voter."""
        if target not in self.prs.voter_ids() or target == self.id:
            self.logger.debug("transfer ignored", target=target)
            return
        if self.transfer.target == target:
            return
        if self.transfer.target:
            self.abort_leader_transfer()
        # Unlike in the crate, `election_elapsed` runs on: a transfer must not delay CheckQuorum.
        self._start_transfer(target, self.config.election_tick)

    def abort_leader_transfer(self) -> None:
        """Cancel the transfer, and accept proposals again."""
        self.transfer.target = INVALID_ID
        self._leave_joint_if_due()

    def _best_voter(self, voters: Iterable[int], *, may_lag: bool) -> int:
        """Return the best next leader among `voters`; 0 if no other one is active.

        With `may_lag`, the named successor is chosen even if others have a longer log.
        """
        progress, successor = self.prs.progress, self.prs.successor
        candidates = [
            (
                may_lag and node_id != successor,
                -progress[node_id].matched,
                node_id != self.transfer.target,  # A second candidate would split the votes.
                node_id != successor,
                not progress[node_id].recent_active,
                node_id,
            )
            for node_id in voters
            if node_id != self.id and progress[node_id].is_active
        ]
        return min(candidates)[-1] if candidates else INVALID_ID

    def _hand_over_on_removal(self, voters: Iterable[int]) -> None:
        """As a leader that leaves, tell one of the remaining `voters` to campaign at once.

        Otherwise they would wait for an election timeout. That node campaigns once it has applied
        the change that removes this leader.
        """
        target = self._best_voter(voters, may_lag=False)
        if target:
            self.read_only.lease_usable = False
            self.send(pb.Message(msg_type=pb.MsgTimeoutNow, to=target))

    # -- One step at a time, by the crate's names --------------------------------------------

    def begin_membership_change(self, change: pb.ConfChange, index: int = 0) -> None:
        """Apply the Begin at `index`, by default at `change.start_index`; a replay does nothing.

        Call it when the entry is committed; see "The crate" in raft(7).
        """
        if change.change_type != pb.BeginMembershipChange or not change.HasField("configuration"):
            raise ViolatesContract("the change must be a BeginMembershipChange with its target")
        index = index or change.start_index
        if not index:
            raise ViolatesContract("a Begin must name the index of its entry (start_index)")
        self._adopt(change, index)

    def finalize_membership_change(self, change: pb.ConfChange, index: int = 0) -> None:
        """Apply a committed Finalize; a second one raises `NoPendingMembershipChange`."""
        if change.change_type != pb.FinalizeMembershipChange or change.HasField("configuration"):
            raise ViolatesContract("the change must be a FinalizeMembershipChange without a target")
        index = index or _membership.index_of_next(self, change)
        ends = [one.index for one in self.membership_log if one.kind is ChangeKind.FINALIZE]
        if ends and index not in ends and ends[0] < self.prs.begin_index:
            return  # A repeat of the previous change's Finalize must not end this change.
        self._adopt(change, index)

    def _adopt(self, change: pb.ConfChange, index: int) -> None:
        """Apply `change`. If its entry is uncommitted, remember how to undo it on truncation."""
        self._mark_applied(index)
        is_logged = index in self.changes_applied
        if is_logged and index <= self.prs.config_index:
            return
        before = self.prs.to_conf_state()
        self._apply_change(change, index)
        if is_logged and index > self.raft_log.committed:
            self.adopted_uncommitted.append((index, before))

    def add_node(self, node_id: int) -> None:
        """Make `node_id` a voter now, as an applied AddNode does."""
        _membership.change_one(self, pb.AddNode, node_id)
        self._configuration_changed()

    def add_learner(self, node_id: int) -> None:
        """Make `node_id` a learner now, as an applied AddLearnerNode does."""
        _membership.change_one(self, pb.AddLearnerNode, node_id)
        self._configuration_changed()

    def remove_node(self, node_id: int) -> None:
        """Remove `node_id` now, as an applied RemoveNode does."""
        _membership.change_one(self, pb.RemoveNode, node_id)
        self._configuration_changed()
