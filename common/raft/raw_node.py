"""RawNode: the interface through which an application drives one Raft node.

Call `tick`, `step` and `propose`; then, while `has_ready()`, take a `Ready`, carry it out in its
order, and `advance`.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import Generic, Self

from raft import _validate, eraftpb as pb
from raft._crate_names import Peer as Peer
from raft._membership import Members, begin_of, entry_of, parse_conf_change
from raft._state import SoftState as SoftState, StateRole
from raft.config import Config
from raft.core import Raft
from raft.errors import StepLocalMsg, StepPeerNotFound, ViolatesContract
from raft.logger import Logger, WithLogger
from raft.raft_log import StorageT
from raft.ready import Ready as Ready
from raft.status import Status as Status, StatusRef as StatusRef
from raft.storage import GetEntriesContext
from raft.util import is_empty_snap as is_empty_snap

_LEADER = StateRole.Leader
_LOCAL_TYPES = _validate.LOCAL_TYPES
_IMMEDIATE_TYPES = (
    _validate.LEADER_TYPES | _validate.WITHOUT_TERM | {pb.MsgTimeoutNow, pb.MsgReadIndexResp}
)
"""Types that may be sent before the write. All others (votes, responses) must wait for it."""


class SnapshotStatus(Enum):
    """How sending a snapshot ended. Source: raft-rs ``SnapshotStatus``."""

    Finish = 0
    """It was delivered."""
    Failure = 1
    """It was not; the leader sends another one."""


@dataclass(slots=True)
class LightReady:
    """Work that became available by persisting a Ready, and needs no write of its own.

    Attributes:
        commit_index: The commit index, if it rose. Store it no later than the applied index that
            needs it; the next Ready with entries has it in its `hard_state`, too.
        committed_entries: To apply, after those of the Ready.
        messages: To send; the state that they depend on is on disk.

    Source: raft-rs 0.7 ``LightReady``.
    """

    commit_index: int | None
    committed_entries: list[pb.Entry]
    messages: list[pb.Message]


class RawNode(Generic[StorageT]):
    """One Raft node, driven by its application: no thread, no clock, no I/O of its own.

    Args:
        config: See `Config`; validated here.
        storage: The application's `Storage`. The node only reads it.
        logger: Receives role changes and refusals; has the interface of a structlog logger.
        rng: Draws election timeouts. None: seeded by the system; pass one for a run that can be
            repeated.

    Raises:
        ConfigInvalid: the configuration cannot work.
        InvariantViolation: the storage contradicts itself.

    Attributes:
        raft: The `Raft` core, for reading its state: `id`, `state`, `term`, `leader_id`, `prs`.

    Source: raft-rs ``RawNode``.
    """

    def __init__(
        self,
        config: Config,
        storage: StorageT,
        logger: Logger | None = None,
        rng: random.Random | None = None,
    ) -> None:
        self.raft: Raft[StorageT] = Raft(config, storage, logger, rng)
        raft = self.raft
        # Term, vote, role, leader and commit index as last reported to the application.
        self._role = (raft.term, raft.vote, raft.state, raft.leader_id)
        self._commit = raft.raft_log.committed
        if raft.hard_state_repaired:
            # Mark term, vote and commit as changed, so the first Ready stores the repair.
            self._role, self._commit = (0, 0, raft.state, raft.leader_id), 0
        self._durable_term = self._role[0]
        self._stored_commit = self._commit
        """The commit index of the last `hard_state`; a `LightReady` raises only `_commit`."""
        self._number = 0
        self._written: deque[Ready] = deque()
        """Readys that wait for `on_persist_ready`."""
        self._handed_out = raft.raft_log.applied
        self._taken: Ready | None = None
        self._durable_unsent: list[Ready] = []
        """Readys on disk whose `persisted_messages` the application has not read."""

    def __repr__(self) -> str:
        return f"RawNode({self.raft!r})"

    # -- Input -------------------------------------------------------------------------------

    def tick(self) -> bool:
        """Advance time by one tick; return whether there may be a Ready afterwards."""
        return self.raft.tick()

    def campaign(self) -> None:
        """Start an election now, if this node may campaign."""
        self.raft.step(pb.Message(msg_type=pb.MsgHup))

    def propose(self, context: bytes, data: bytes) -> None:
        """Propose to append `data`; `context` is kept with the entry for its proposer.

        A follower forwards it to the leader, and does not learn whether it arrived.

        Raises:
            ProposalDropped: it was dropped; `reason` says why.
        """
        self.propose_batch(((context, data),))

    def propose_batch(self, items: Iterable[tuple[bytes, bytes]]) -> None:
        """Propose several (context, data) pairs as `propose` does one: all are taken, or none."""
        self._propose([pb.Entry(data=data, context=context) for context, data in items])

    def _propose(self, entries: list[pb.Entry]) -> None:
        raft = self.raft
        if raft.state is _LEADER:
            _validate.check_proposed(entries)
            raft.propose_entries(entries)
        else:
            raft.step(pb.Message(msg_type=pb.MsgPropose, from_=raft.id, entries=entries))

    def propose_conf_change(self, context: bytes, change: pb.ConfChange | pb.ConfChangeV2) -> None:
        """Propose a change of membership, of any kind; forwarded like any proposal.

        Raises:
            ProposalDropped: as `propose`.
            ConfChangeError, Exists, ConfigInvalid: on the leader, if it cannot be made now.
        """
        self._propose([entry_of(change, context)])

    def propose_membership_change(
        self,
        config: Members,
        auto_finalize: bool = True,
        successor: int | None = None,
        *,
        expected_config_index: int = 0,
        promote: Iterable[int] = (),
        context: bytes = b"",
        promotable: Iterable[int] = (),
    ) -> None:
        """As leader, propose to change the whole membership by joint consensus (Raft §6).

        Args:
            config: The whole target: (voters, learners), a `Configuration` or a `ConfState`.
            auto_finalize: Leave the joint state as soon as it is entered. False: stay in it until
                `propose_finalize` or `propose_rollback`.
            successor: Who leads afterwards if this leader is not a voter of the target; None: the
                best-matched new voter.
            expected_config_index: Refuse unless the current configuration was made by the entry
                at this index; 0: any.
            promote: Learners of the target that become voters when they have caught up.
            context: Kept with the entry.
            promotable: The former name of `promote`.

        Raises:
            ConfChangeError: the change is refused; `reason` says why. Nothing was changed.
            Exists, ConfigInvalid: the target is no possible configuration.
            ProposalDropped: leadership is being transferred.
        """
        change = begin_of(config)
        change.configuration.awaiting_promotion.extend(sorted({*promote, *promotable}))
        change.hold = not auto_finalize
        change.successor = successor or 0
        change.expected_config_index = expected_config_index
        self.raft.propose_membership_change(change, context)

    def propose_finalize(self, context: bytes = b"", *, hand_over: bool = True) -> None:
        """As leader, leave the joint state for C_new; see `Raft.propose_finalize`."""
        self.raft.propose_finalize(context, hand_over=hand_over)

    def propose_rollback(self, context: bytes = b"", *, change_context: bytes = b"") -> None:
        """As leader, go back to the old configuration; see `Raft.propose_rollback`."""
        self.raft.propose_rollback(context, change_context=change_context)

    def campaign_for_rollback(self) -> None:
        """Campaign by the old configuration alone; see `Raft.campaign_for_rollback`."""
        self.raft.campaign_for_rollback()

    def apply_conf_change(
        self, change: pb.ConfChange | pb.ConfChangeV2, index: int = 0
    ) -> pb.ConfState:
        """Apply a committed change of membership; return the configuration, to be stored.

        Prefer `apply_conf_entry`, which knows the index. Without `index`, the change is the next
        one of its kind in the log.
        """
        return self.raft.apply_conf_change(change, index)

    def apply_conf_entry(self, entry: pb.Entry) -> pb.ConfState:
        """Apply a committed membership entry; return the configuration, to be stored.

        Call it for every such entry, in order, before `advance`. A second time it changes nothing.
        """
        return self.apply_conf_change(parse_conf_change(entry), entry.index)

    def step(self, m: pb.Message) -> None:
        """Handle a message from a peer.

        Raises:
            StepLocalMsg: its type is one that only a node itself makes.
            StepPeerNotFound: an answer from a node that is not a member.
            MessageRefused: it breaks the protocol; nothing was changed.
            ProposalDropped: it is a forwarded proposal or read that was not taken.
            ConfChangeError, Exists, ConfigInvalid: it is a forwarded membership change that may not
                be made now.
        """
        if m.msg_type in _LOCAL_TYPES:
            raise StepLocalMsg(pb.MessageType.Name(m.msg_type))
        if m.from_ not in self.raft.prs.progress and (
            m.msg_type in _validate.FROM_PROGRESS_TYPES
            or (m.msg_type == pb.MsgPropose and m.from_ and self.raft.ignores(m.from_))
        ):
            raise StepPeerNotFound(m.from_)
        self.raft.step(m)

    def ping(self) -> None:
        """As leader, send heartbeats now."""
        self.raft.ping()

    def read_index(self, ctx: bytes) -> None:
        """Ask for a read: a `ReadState` with `ctx` comes once a quorum has confirmed the leader.

        A follower forwards it. A read that is lost on the way is not answered: ask again.

        Raises:
            ProposalDropped: no leader is known, or too many reads wait.
        """
        raft = self.raft
        raft.step(pb.Message(msg_type=pb.MsgReadIndex, from_=raft.id, entries=[pb.Entry(data=ctx)]))

    def transfer_leader(self, transferee: int) -> None:
        """Ask the leader to transfer leadership to the voter `transferee`."""
        self.raft.step(pb.Message(msg_type=pb.MsgTransferLeader, from_=transferee))

    def report_unreachable(self, id: int) -> None:
        """Report that messages to `id` are being lost."""
        self.raft.step(pb.Message(msg_type=pb.MsgUnreachable, from_=id))

    def report_snapshot(self, id: int, status: SnapshotStatus) -> None:
        """Report how sending a snapshot to `id` ended; until then nothing else is sent there."""
        rejected = status is SnapshotStatus.Failure
        self.raft.step(pb.Message(msg_type=pb.MsgSnapStatus, from_=id, reject=rejected))

    def request_snapshot(self, request_index: int) -> None:
        """Ask the leader for a snapshot; see `Raft.request_snapshot`."""
        self.raft.request_snapshot(request_index)

    def on_entries_fetched(self, context: GetEntriesContext) -> None:
        """Report that the storage now has the entries that it had to fetch for `context`.

        They are sent with the next Ready. See `Config.async_log_fetch`.
        """
        self.raft.on_entries_fetched(context)

    # -- Output ------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """Return whether `ready()` would return any work."""
        raft = self.raft
        if raft.msgs or raft.appends_due:
            return True
        log = raft.raft_log
        return bool(
            log.committed != self._commit
            or log.unstable.entries
            or log.unstable.snapshot is not None
            or raft.read_states
            or self._role != (raft.term, raft.vote, raft.state, raft.leader_id)
            or (log.committed > self._handed_out and log.has_next_entries_since(self._handed_out))
            or (self._durable_unsent and any(rd.unsent for rd in self._durable_unsent))
        )

    def ready(self) -> Ready:
        """Return the pending work. Every Ready must be carried out and advanced.

        Raises:
            ViolatesContract: the last one was not advanced yet.
        """
        if self._taken is not None:
            raise ViolatesContract(
                f"Ready {self._taken.number} was taken and not advanced; carry it out and call "
                "advance() with it, or advance_append_async() if its write has begun"
            )
        raft = self.raft
        log = raft.raft_log
        self._number = number = self._number + 1
        rd = self._taken = Ready(number)
        if self._durable_unsent:
            rd.messages += [m for durable in self._durable_unsent for m in durable.unsent]
            self._durable_unsent.clear()
        if raft.msgs or raft.appends_due or raft.read_only.open_round:
            self._split_messages(raft.take_messages(), rd.messages, rd.unsent)
        if raft.read_states:
            rd.read_states, raft.read_states = raft.read_states, []
        if self._role != (raft.term, raft.vote, raft.state, raft.leader_id):
            self._add_role(rd)
        if log.unstable.snapshot is not None:
            rd.snapshot = log.unstable.snapshot
            rd.must_sync = True
            self._handed_out = max(self._handed_out, rd.snapshot.metadata.index)
        if log.unstable.entries:
            rd.entries = log.unstable.entries.copy()
            rd.must_sync = True
        # Always store entries together with their commit index, which a LightReady may have
        # reported without storing it (DESIGN.md, rule 2).
        committed = log.committed
        if committed != self._commit or (rd.must_sync and committed > self._stored_commit):
            rd.hard_state = pb.HardState(term=raft.term, vote=raft.vote, commit=committed)
            self._commit = self._stored_commit = committed
        if committed > self._handed_out:
            rd.committed_entries = self._take_committed()
        return rd

    def _add_role(self, rd: Ready) -> None:
        """Put a change of term, vote, role or leader into `rd`."""
        raft = self.raft
        term, vote, state, leader_id = self._role
        self._role = (raft.term, raft.vote, raft.state, raft.leader_id)
        if (state, leader_id) != (raft.state, raft.leader_id):
            rd.soft_state = raft.soft_state()
        if (term, vote) != (raft.term, raft.vote):
            rd.hard_state = raft.hard_state()
            rd.must_sync = True
            self._commit = self._stored_commit = raft.raft_log.committed

    def _split_messages(
        self, messages: list[pb.Message], immediate: list[pb.Message], persisted: list[pb.Message]
    ) -> None:
        for m in messages:
            # A leader's messages must also wait until its term is durable. After a crash it could
            # otherwise lead the same term again, with other entries. This affects only a single
            # voter; all others store the term before they request votes.
            if m.msg_type in _IMMEDIATE_TYPES and m.term <= self._durable_term:
                immediate.append(m)
            else:
                persisted.append(m)

    def _take_committed(self) -> list[pb.Entry]:
        raft = self.raft
        committed = raft.raft_log.next_entries_since(
            self._handed_out, raft.config.max_committed_size_per_ready
        )
        if committed:
            self._handed_out = committed[-1].index
            if raft.state is _LEADER:
                raft.uncommitted.release(committed, raft.term)
        return committed

    def advance(self, rd: Ready) -> None:
        """Report that all of `rd` was carried out: it is on disk, sent and applied.

        If `rd.persisted_messages` was not read, they come in the next Ready's `messages`.

        Raises:
            ViolatesContract: `rd` was advanced before, or a membership entry was not applied.
        """
        self.advance_append_async(rd)
        self.on_persist_ready(rd.number)
        self.advance_apply_to(self._handed_out)

    def advance_append(self, rd: Ready) -> LightReady:
        """Report that all of `rd` is on disk and its messages are sent; return what became ready.

        Call `advance_apply` once the entries of both are applied.
        """
        self.advance_append_async(rd)
        self.on_persist_ready(rd.number)
        raft, log = self.raft, self.raft.raft_log
        reported = self._commit
        # Messages may have been stepped since the Ready: the commit index may lie beyond what is on
        # disk, and their answers leave with the next Ready.
        committed = max(reported, min(log.committed, log.persisted))
        self._commit = committed
        all_on_disk = (
            self._role[:2] == (raft.term, raft.vote)
            and log.unstable.offset == log.unstable.next_index
            and log.unstable.snapshot is None
        )
        messages: list[pb.Message] = []
        persisted: list[pb.Message] = []
        self._split_messages(raft.take_messages(), messages, persisted)
        if all_on_disk:
            messages += persisted
        else:
            raft.msgs[:0] = persisted
        commit_index = committed if committed > reported else None
        return LightReady(commit_index, self._take_committed(), messages)

    def advance_append_async(self, rd: Ready) -> None:
        """Report that the write of `rd` has begun: the storage can read it, synced or not.

        Take further Readys meanwhile. When it is on disk, send its `persisted_messages` and call
        `on_persist_ready`. That call is not needed for a Ready without `must_sync` whose
        `persisted_messages` were read before.
        """
        if rd is not self._taken:
            raise ViolatesContract(f"Ready {rd.number} was advanced before, or is of another node")
        self._taken = None
        if rd.snapshot is not None:
            self.raft.raft_log.stable_snap_to(rd.snapshot.metadata.index)
        if rd.entries:
            self.raft.raft_log.unstable.hand_over(rd.entries)
        elif not rd.must_sync and not rd.unsent:
            return
        self._written.append(rd)

    def on_persist_ready(self, number: int) -> None:
        """Report that the Ready `number` and all before it are on disk.

        Their `persisted_messages` that were not read come in the next Ready's `messages`.
        """
        waiting = self._written
        last: pb.Entry | None = None
        while waiting and waiting[0].number <= number:
            written = waiting.popleft()
            if written.unsent:
                self._durable_unsent.append(written)
            if written.hard_state is not None:
                self._durable_term = max(self._durable_term, written.hard_state.term)
            if written.snapshot is not None:
                # It replaced the log: entries written before it are no longer there.
                last = None
                self._on_persist_snapshot(written.snapshot.metadata.index)
            if written.entries:
                last = written.entries[-1]
        if last is not None:
            self.raft.on_persist_entries(last.index, last.term)

    def _on_persist_snapshot(self, index: int) -> None:
        self.raft.on_persist_snap(index)
        if index > self.raft.raft_log.applied:
            self.raft.commit_apply(index)

    def postpone_apply(self, entries: list[pb.Entry]) -> None:
        """Give back the last `committed_entries` of the latest Ready; the next one has them again.

        For an application that finds applying slow, and must tick and send in between.

        Raises:
            ViolatesContract: These are not the last entries that were handed out, or are applied.
        """
        raft = self.raft
        if not entries:
            return
        if entries[-1].index != self._handed_out or entries[0].index <= raft.raft_log.applied:
            raise ViolatesContract(
                f"entries {entries[0].index} to {entries[-1].index} cannot be postponed: only the "
                f"last that were handed out can, after {raft.raft_log.applied} and up to "
                f"{self._handed_out}"
            )
        self._handed_out = entries[0].index - 1
        if raft.state is _LEADER:
            raft.uncommitted.restore(entries, raft.term)

    def apply_again_after(self, index: int) -> None:
        """Have the next Readys hand out the committed entries after `index` again.

        For a follower whose application has replaced its state by a snapshot at `index`, between
        two Readys. The log, the term and the vote stay as they are.

        Raises:
            ViolatesContract: This node leads or has no configuration, entries that were handed out
                are not applied, or `index` is not applied, is compacted, or precedes the last
                change of members.
        """
        raft, log = self.raft, self.raft.raft_log
        if not raft.prs.configuration.voters:  # It would derive one from the changes it skipped.
            raise ViolatesContract("a node that has no configuration cannot apply entries again")
        lowest = max(log.first_index() - 1, raft.prs.config_index)
        if raft.state is _LEADER or not lowest <= index <= log.applied == self._handed_out:
            raise ViolatesContract(
                f"the entries after {index} cannot be applied again: only a follower that has "
                f"applied all that was handed out can go back, to {lowest} to {log.applied}"
            )
        log.applied = self._handed_out = index

    def advance_apply_to(self, applied: int) -> None:
        """Report that the state machine has applied everything up to `applied`.

        Raises:
            ViolatesContract: A membership entry up to there was not passed to `apply_conf_entry`.
        """
        raft = self.raft
        if applied <= raft.raft_log.applied:
            return
        for change in raft.membership_log:
            if change.index > applied:
                break
            if change.index > raft.prs.config_index and change.index not in raft.changes_applied:
                raise ViolatesContract(
                    f"entry {change.index} changes the membership and was not applied: pass each "
                    "committed entry whose type is not EntryNormal to apply_conf_entry()"
                )
        raft.commit_apply(applied)

    # -- Status and settings -----------------------------------------------------------------

    def status(self) -> Status:
        """Return the state of the node."""
        return Status.new(self.raft)

    @property
    def store(self) -> StorageT:
        """The storage."""
        return self.raft.store

    def forget_leader(self) -> None:
        """As follower, forget the leader; see `Raft.forget_leader`."""
        self.raft.forget_leader()

    def expire_lease(self) -> None:
        """End the read lease; the answers to new heartbeats renew it.

        Call it when time may have passed without ticks, as after a pause of the process.
        """
        self.raft.read_only.expire_lease()

    # -- Aliases from the crate --------------------------------------------------------------

    @classmethod
    def new(cls, config: Config, storage: StorageT, logger: Logger | None = None) -> Self:
        """Return `RawNode(config, storage, logger)`."""
        return cls(config, storage, logger)

    with_logger = WithLogger(lambda node, logger: node.raft.with_logger(logger))

    def has_ready_since(self, applied: int | None) -> bool:
        """`has_ready`, counting committed entries after `applied` (None: as `has_ready`)."""
        handed_out = self._handed_out
        try:
            self._handed_out = handed_out if applied is None else applied
            return self.has_ready()
        finally:
            self._handed_out = handed_out

    def ready_since(self, applied_idx: int) -> Ready:
        """`ready`, with committed entries from `applied_idx` + 1 on."""
        self._handed_out = applied_idx
        return self.ready()

    def advance_apply(self, applied: int | None = None) -> None:
        """`advance_apply_to` with `applied`, or with the last entry that was handed out."""
        self.advance_apply_to(self._handed_out if applied is None else applied)

    status_ref = status

    def get_snap(self) -> pb.Snapshot | None:
        """Return a snapshot that was received and is not installed yet."""
        return self.raft.snap()

    def get_store(self) -> StorageT:
        """Return `store`."""
        return self.store

    mut_store = get_store

    def skip_bcast_commit(self, skip: bool) -> None:
        """Set `Config.skip_bcast_commit`."""
        self.raft.config.skip_bcast_commit = skip

    def set_batch_append(self, batch_append: bool) -> None:
        """Set `Config.batch_append`."""
        self.raft.set_batch_append(batch_append)

    def set_priority(self, priority: int) -> None:
        """Set `Config.priority`."""
        self.raft.set_priority(priority)

    def set_check_quorum(self, check_quorum: bool) -> None:
        """Set `Config.check_quorum`."""
        self.raft.set_check_quorum(check_quorum)
