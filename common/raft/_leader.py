"""The leader's role: proposals, replication, commits, heartbeats and leadership transfer."""

from __future__ import annotations

from collections.abc import Sequence

from raft import _membership, _reads, _replication, eraftpb as pb
from raft._state import State, StateRole, Transfer
from raft.config import ReadOnlyOption
from raft.errors import (
    ConfChangeError,
    ConfChangeReason,
    DropReason,
    ProposalDropped,
    ViolatesContract,
)
from raft.progress import Progress, ProgressState
from raft.progress.progress import REPLICATE
from raft.raft_log import StorageT
from raft.read_only import context_of
from raft.storage import GetEntriesContext

_LEADER = StateRole.Leader

FINALIZE_CONTEXT = b"Finalize"
"""Context of a TimeoutNow whose receiver, once elected, is to finalize a Begin up to `index`."""


class LeaderPart(State[StorageT]):
    """The leader's methods of `core.Raft`."""

    # -- Proposals (§5.3) --------------------------------------------------------------------

    def propose_entries(self, entries: list[pb.Entry]) -> None:
        """Append proposals to this leader's log and send them; all or none.

        Raises:
            ProposalDropped: With the reason.
            ConfChangeError, Exists, ConfigInvalid: A membership change that may not be made now.
        """
        if self.id not in self.prs.progress:
            raise ProposalDropped(DropReason.NOT_MEMBER)
        if self.transfer.target:
            raise ProposalDropped(DropReason.TRANSFERRING)
        changes = 0
        for entry in entries:
            if entry.entry_type:
                changes += 1
                _membership.check_proposal(self, _membership.parse_conf_change(entry))
        if changes > 1:
            raise ConfChangeError(ConfChangeReason.CONF_PENDING)
        self.uncommitted.reserve(entries)
        if changes:
            for index, entry in enumerate(entries, self.raft_log.last_index() + 1):
                if entry.entry_type:
                    self._prepare_change(entry, index)
        _replication.append_own(self, entries)
        self.bcast_append()

    def append_change(self, change: pb.ConfChange | pb.ConfChangeV2, context: bytes = b"") -> None:
        """Append a membership change that this leader initiated or has already validated."""
        entry = _membership.entry_of(change, context)
        self._prepare_change(entry, self.raft_log.last_index() + 1)
        self.uncommitted.size += len(entry.data)
        _replication.append_own(self, [entry])

    def _prepare_change(self, entry: pb.Entry, index: int) -> None:
        self.pending_conf_index = index
        change = _membership.parse_conf_change(entry)
        if isinstance(change, pb.ConfChange) and change.change_type == pb.BeginMembershipChange:
            change.start_index = index  # Its proposer could not know it.
            change.ClearField("previous")
            if self.config.begin_names_previous:
                # A node that got the log from index 1 has had no snapshot with the configuration,
                # also if this log has been compacted since.
                change.previous.CopyFrom(self.prs.to_conf_state())
            entry.data = change.SerializeToString()

    # -- Replication -------------------------------------------------------------------------

    def handle_append_response(self, m: pb.Message) -> None:
        """Handle a follower's acknowledgement or rejection of an append (§5.3)."""
        progress = self.prs.progress.get(m.from_)
        if progress is None:
            return
        progress.recent_active = True
        progress.update_committed(m.commit)
        if m.reject:
            self._handle_rejection(m, progress)
            return
        was_paused = progress.is_paused()
        advanced = progress.maybe_update(m.index)
        if progress.state is REPLICATE:
            progress.ins.free_to(m.index)
            if not advanced and not was_paused:
                return
        elif not self._start_replicating(m, progress, advanced) and not was_paused:
            return
        committed = advanced and m.index > self.raft_log.committed and self.maybe_commit()
        if self.config.batch_append and not was_paused:
            self.appends_due = True
        else:
            if committed:
                if self.should_bcast_commit():
                    self.bcast_append()
            elif was_paused:
                _replication.send_append(self, m.from_, progress)
            _replication.send_while_possible(self, m.from_, progress)
        if m.from_ == self.transfer.target and progress.matched == self.raft_log.last_index():
            self._send_timeout_now(m.from_)

    def _start_replicating(self, m: pb.Message, progress: Progress, advanced: bool) -> bool:
        """Switch from Probe or Snapshot to Replicate if `m` allows it; return whether it did."""
        if progress.state is ProgressState.Probe:
            if not advanced and not self._proves_match(m, progress):
                return False
        elif progress.maybe_snapshot_abort(self.raft_log.first_index()):
            # Any snapshot that reaches this log will do. The follower can request another.
            progress.pending_request_snapshot = 0
        else:
            return False
        progress.become_replicate()
        return True

    def _proves_match(self, m: pb.Message, progress: Progress) -> bool:
        """Return whether a response that advances nothing still proves that the logs match."""
        if not m.index:
            # Index 0 is also the answer to a message of an earlier term.
            return progress.next_idx == 1
        # A follower that needs a snapshot gets the next one after its next heartbeat response.
        return progress.matched == m.index and m.index + 1 >= self.raft_log.first_index()

    def _handle_rejection(self, m: pb.Message, progress: Progress) -> None:
        hint = m.reject_hint
        if m.log_term:
            # The follower's entries up to the hint have at most this term, so skip later terms.
            hint, _ = self.raft_log.find_conflict_by_term(hint, m.log_term)
        if progress.maybe_decr_to(m.index, hint, m.request_snapshot):
            if progress.state is ProgressState.Replicate:
                progress.become_probe()
            _replication.send_append(self, m.from_, progress)

    def handle_heartbeat_response(self, m: pb.Message) -> None:
        """Handle a heartbeat response: confirm reads, and resend entries if needed."""
        progress = self.prs.progress.get(m.from_)
        if progress is None:
            return
        progress.recent_active = True
        progress.update_committed(m.commit)
        progress.resume()
        # A follower that waits for a snapshot would have repeated its request.
        progress.pending_request_snapshot = 0
        if progress.state is ProgressState.Replicate and progress.ins.full():
            # The whole window may have been lost. One more append will reveal that.
            progress.ins.free_first_one()
        if (
            # Probe even if there is nothing to send, so that the follower leaves that state.
            progress.state is ProgressState.Probe
            or progress.matched < self.raft_log.last_index()
            or progress.committed_index < self.raft_log.committed
        ):
            _replication.send_append(self, m.from_, progress)
        if m.context:
            _reads.handle_ack(self, m.from_, m.context)

    def maybe_commit(self) -> bool:
        """Commit the highest index that every majority has, if it is of this term (§5.4.2)."""
        index, _ = self.prs.maximal_committed_index()
        if index <= self.raft_log.committed:
            return False
        reads_postponed = self.read_only.postponed and not self.committed_in_own_term()
        if not self.raft_log.maybe_commit(index, self.term):
            return False
        own = self.prs.progress.get(self.id)
        if own is not None:
            own.committed_index = index
        if reads_postponed:
            _reads.release_postponed(self)
        return True

    def bcast_append(self) -> None:
        """Send each follower the entries it lacks; with `batch_append`, in `take_messages`."""
        if self.config.batch_append:
            self.appends_due = True
        else:
            _replication.broadcast_append(self)

    def send_append(self, to: int, progress: Progress | None = None) -> None:
        """Send `to` its next entries, according to `progress` if one is given."""
        progress = progress or self.prs.get(to)
        if progress is not None and to != self.id:
            _replication.send_append(self, to, progress)

    def on_entries_fetched(self, context: GetEntriesContext) -> None:
        """Send the entries that the storage has fetched, unless term, role or members changed."""
        progress = self.prs.get(context.to)
        if self.state is not _LEADER or context.term != self.term or progress is None:
            return
        _replication.send_append(self, context.to, progress, allow_empty=not context.aggressively)
        if context.aggressively:
            _replication.send_while_possible(self, context.to, progress)

    def on_persist_entries(self, index: int, term: int) -> None:
        """Record that the entries up to `index`, whose term is `term`, are on disk."""
        if not self.raft_log.maybe_persist(index, term) or self.state is not _LEADER:
            return
        own = self.prs.progress.get(self.id)
        if own is None or not own.maybe_update(index) or not self.maybe_commit():
            return
        if self.should_bcast_commit():
            self.bcast_append()

    # -- Heartbeats and reads (thesis §6.4) --------------------------------------------------

    def bcast_heartbeat(self) -> None:
        """Send heartbeats that carry the newest unconfirmed read round, if there is one."""
        if self.read_only.option is ReadOnlyOption.LeaseBased and self.config.check_quorum:
            # Unanswered rounds cannot pile up, because the leader then steps down.
            number, _ = self.read_only.join_round(None, self.ticks)
            _replication.broadcast_heartbeat(self, context_of(number))
            _reads.confirm(self, number, {self.id})
        else:
            _replication.broadcast_heartbeat(self, self.read_only.last_pending_context())

    def ping(self) -> None:
        """As leader, send heartbeats now."""
        if self.state is _LEADER:
            self.bcast_heartbeat()

    def recheck_reads(self) -> None:
        """Answer waiting reads that a new quorum confirms (raft-rs issue 363)."""
        for one in self.read_only.rounds():
            _reads.confirm(self, one.number, one.acks)

    # -- Transfer of leadership (thesis §3.10) -----------------------------------------------

    def _start_transfer(self, target: int, timeout: int) -> None:
        """Start a transfer of leadership to `target`, another voter.

        Proposals are dropped from here until another leader is known or `timeout` ticks have
        passed. Lease reads end for the rest of the term: the target's campaign ignores leases.
        """
        self.transfer = Transfer(target, timeout=timeout)
        self.read_only.lease_usable = False
        self.logger.info("transferring leadership", to=target, term=self.term)
        progress = self.prs.progress[target]
        if progress.matched == self.raft_log.last_index():
            self._send_timeout_now(target)
        else:
            _replication.send_append(self, target, progress)

    def _send_timeout_now(self, target: int) -> None:
        """Tell a caught-up `target` to campaign at once."""
        message = pb.Message(msg_type=pb.MsgTimeoutNow, to=target)
        if self.leave_joint.requested:
            message.context, message.index = FINALIZE_CONTEXT, self.raft_log.last_index()
        self.send(message)

    # -- Commit groups -----------------------------------------------------------------------

    def enable_group_commit(self, enable: bool) -> None:
        """Turn group commit on or off. It commits an entry only once two groups have it."""
        self.prs.group_commit = enable
        if self.is_leader() and self.maybe_commit():
            self.bcast_append()

    def group_commit(self) -> bool:
        """Return whether group commit is on."""
        return self.prs.group_commit

    def assign_commit_groups(self, groups: Sequence[tuple[int, int]]) -> None:
        """Put nodes into commit groups by (id, group) pairs, groups from 1 up.

        Only this leader knows them: assign them again after an election.
        """
        if any(group <= 0 for _, group in groups):
            raise ViolatesContract("commit groups are numbered from 1")
        for node_id, group in groups:
            progress = self.prs.get(node_id)
            if progress is not None:
                progress.commit_group_id = group
        if self.is_leader() and self.maybe_commit():
            self.bcast_append()

    def clear_commit_group(self) -> None:
        """Take all nodes out of their commit groups."""
        for _, progress in self.prs.iter():
            progress.commit_group_id = 0

    def check_group_commit_consistent(self) -> bool | None:
        """Return whether all committed entries are in two groups; None if this node cannot tell."""
        log = self.raft_log
        if not self.is_leader() or not log.match_term(log.applied, self.term):
            return None
        index, grouped = self.prs.maximal_committed_index()
        return grouped and self.raft_log.committed == index

    # -- Output ------------------------------------------------------------------------------

    def take_messages(self) -> list[pb.Message]:
        """Remove and return all outgoing messages, in order."""
        if self.appends_due:
            self.appends_due = False
            if self.state is _LEADER:
                _replication.flush_appends(self)
        if self.read_only.open_round is not None:
            self.read_only.close_round()
        messages, self.msgs = self.msgs, []
        return messages
