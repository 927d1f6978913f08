"""Waits for the outcome of a recorded membership change, on whichever member was asked.

It goes by what this member applies, because a leader that leaves is often cut off before it can
answer.
"""

import asyncio
from collections.abc import Callable

from raft.eraftpb import (
    ConfState,
    member_ids,
)
from raftd.consensus.facts import MemberStatus
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import FutureClient
from raftd.membership.addresses import AddressBook
from raftd.membership.endings import endings_after, may_be_finalized_after
from raftd.membership.final_tolerance import FinalTolerance
from raftd.membership.findings import convert_released_warnings
from raftd.membership.planned import PlannedChange
from raftd.membership.preconditions import not_joint
from raftd.membership.preview import (
    configuration_message,
    judge_outcome,
)
from raftd.membership.spread import Spread
from raftd.membership.status import next_step, phase_of
from raftd.membership.target import Kind
from raftd.storage.entry_text import ids_in_words
from raftd.transport.links import LINGER_SECONDS
from raftwire.errors import AdminError, Code, Outcome, in_lines
from raftwire.proto.admin_pb2 import MemberChangeReply, MemberChangeRequest


class Outcomes:
    """Completes the replies to membership requests."""

    def __init__(
        self, node: RaftLoop, planned: PlannedChange, book: AddressBook, spread: Spread
    ) -> None:
        self._node = node
        self._planned = planned
        self._book = book
        self._spread = spread
        self._tolerance = FinalTolerance(node, spread)

    async def complete(
        self, request: MemberChangeRequest, reply: MemberChangeReply, deadline: float
    ) -> None:
        """Wait for a recorded change to complete, and update ``reply``; or raise AdminError."""
        recorded_at = self._node.loop.time()
        convert_released_warnings(request, reply, self._node.id)
        if request.kind == Kind.FINALIZE:
            await self.until_ended(reply, deadline)
        elif request.kind == Kind.SET_ADDR:
            cluster = self._node.cluster
            await self._until(lambda: cluster.outside or self._has_applied(reply.index), deadline)
            if not self._has_applied(reply.index):
                raise removed_meanwhile(self._node.id)
            self.with_current_state(reply)
        elif request.kind != Kind.ABORT:
            await self._until(lambda: self._is_complete(request, reply), deadline)
            now = await self._latest_configuration(deadline)
            if not self._shows_success(request, reply, now):
                self._require_removed_by(reply, now)
            self.with_current_state(reply)
        if request.kind in (Kind.ABORT, Kind.SET_ADDR):
            return
        # Otherwise the reply is about voters that nobody has waited for.
        has_waited = not request.unsafe and (request.wait or request.kind != Kind.ADD)
        if has_waited and reply.HasField("quorum_after"):
            final = asyncio.create_task(self.until_final(reply, deadline))
            await self._tolerance.update(reply, final, recorded_at, deadline)
        else:
            await self.until_final(reply, deadline)

    async def _latest_configuration(self, deadline: float) -> ConfState:
        """Return the configuration to answer by; AdminError if it predates this node's removal.

        A joint one proves nothing: it may have been rolled back, and this node removed later.
        """
        node, cluster = self._node, self._node.cluster
        give_up = min(deadline, node.loop.time() + LINGER_SECONDS)  # It dials nobody after that.
        if not await node.until(lambda: not cluster.lacks_new_members, give_up):
            raise removed_meanwhile(node.id)
        return cluster.configuration()

    def _shows_success(
        self, request: MemberChangeRequest, reply: MemberChangeReply, now: ConfState
    ) -> bool:
        """Return whether ``now``, the latest configuration known here, answers a request."""
        node = self._node
        if node.cluster.status is MemberStatus.LEFT_OUT:
            return False  # No voter tells this node whether the change is final.
        if node.cluster.status is MemberStatus.REMOVED:
            if request.kind == Kind.REMOVE and request.id == node.id:
                return True
            if not _removes(reply, node.id):
                return False  # The voters may have refused this node since before the change.
        return self._planned.reached(request, now)

    async def until_final(self, reply: MemberChangeReply, deadline: float) -> None:
        """Wait until the voters of ``reply`` no longer need the former ones, whatever fails."""
        before, after = reply.before, reply.after
        same = {*(before.voters_outgoing or before.voters)} == {*after.voters}
        # A repeated command does not know the former voters.
        if not after.voters_outgoing and (reply.unchanged or not same):
            await self._spread.until_known(after.index, after.voters, reply.addrs, deadline)

    def require_rolled_back(self, joint: ConfState) -> None:
        """Raise AdminError if the configuration ``joint`` was finalized, not rolled back."""
        now = self._node.cluster.configuration()
        voters = now.voters_outgoing or now.voters
        learners = now.learners_outgoing if now.voters_outgoing else now.learners
        if ({*voters}, {*learners}) != ({*joint.voters_outgoing}, {*joint.learners_outgoing}):
            raise superseded(now)

    async def aborted(
        self, plan: MemberChangeRequest, before: ConfState, applied: int, deadline: float
    ) -> MemberChangeReply:
        """Wait until ``plan`` is gone, and return the reply to an abort whose answer was lost.

        ``before`` and ``applied`` are this node's configuration and index when it was asked.
        """
        node = self._node
        await self._catch_up(deadline)
        await self._until(
            lambda: (
                node.cluster.outside
                or not (self._planned.is_recorded(plan) or node.raft.prs.is_in_membership_change())
            ),
            deadline,
        )
        now = node.cluster.configuration()
        if plan.kind == Kind.ADD and plan.id in now.awaiting_promotion:
            raise not_joint(Kind(kind=Kind.ABORT), now)  # The promotion needs no plan.
        former = before.voters_outgoing or before.voters
        if self._planned.reached(plan, now) or {*now.voters} != {*former}:
            raise superseded(now)
        since = before.begin_index - 1 if before.voters_outgoing else applied
        if node.cluster.outside or may_be_finalized_after(node, since):
            raise superseded(now)
        return self.with_current_state(MemberChangeReply())

    async def ended(
        self, request: MemberChangeRequest, before: ConfState, applied: int, deadline: float
    ) -> MemberChangeReply:
        """Wait for a finalize or an abort to take effect, and return its reply; see `aborted`."""
        node, reply = self._node, self.preview_end(request, before)
        await self._catch_up(deadline)
        await self.until_ended(reply, deadline)
        if request.kind == Kind.ABORT:
            is_sure = not may_be_finalized_after(node, applied)
        elif (endings := endings_after(node, applied)) is None:
            is_sure = node.cluster.status is MemberStatus.REMOVED  # Only a Finalize removes.
        else:
            is_sure = not endings.rolled_back
        if not is_sure:
            raise superseded(node.cluster.configuration())
        return reply

    async def _catch_up(self, deadline: float) -> None:
        """Apply all that is committed: a member that lags may know only of an earlier change."""
        node, client = self._node, FutureClient()
        try:
            await client.result(node.read(client, 0, None, deadline - node.loop.time()))
        except AdminError as error:
            if not node.cluster.outside:
                error.retryable = False  # It could end a later change.
                raise

    def _has_applied(self, index: int) -> bool:
        return self._node.raft.raft_log.applied >= index

    def _is_complete(self, request: MemberChangeRequest, reply: MemberChangeReply) -> bool:
        node = self._node
        if node.cluster.outside:
            return True
        if not self._has_applied(reply.index) or self._planned.is_recorded(request):
            return False
        now = node.raft.prs.to_conf_state()
        if request.kind == Kind.ADD and request.wait and request.id in now.awaiting_promotion:
            return False
        return not now.voters_outgoing or self._planned.reached(request, now)

    async def until_ended(self, reply: MemberChangeReply, deadline: float) -> None:
        """Wait until this node sees the joint configuration end.

        A removed node may never learn that the last entry is committed. Being refused by its peers
        as a former member counts as well.
        """
        node, prs = self._node, self._node.raft.prs
        await self._until(
            lambda: (
                node.cluster.outside
                or (
                    prs.config_index > reply.before.index
                    and not prs.is_in_membership_change()
                    and not self._planned.is_recorded(Kind(kind=Kind.FINALIZE))
                )
            ),
            deadline,
        )
        now = await self._latest_configuration(deadline)
        if node.cluster.status is MemberStatus.LEFT_OUT:
            raise superseded(now)  # It has missed a Rollback, and is sent no more entries.
        expected = {*reply.after.voters}, {*reply.after.learners}
        if node.cluster.outside or ({*now.voters}, {*now.learners}) != expected:
            self._require_removed_by(reply, now)
        self.with_current_state(reply)

    def _require_removed_by(self, reply: MemberChangeReply, now: ConfState) -> None:
        """Raise AdminError for a change that is not in force here, unless it removed this node.

        A removed node may not receive the last entry of the change, so its removal is the evidence.
        That holds only if the change leaves this node out, and the others are those of the change.
        """
        node, after = self._node, reply.after
        if node.cluster.status is not MemberStatus.REMOVED:
            if node.cluster.outside and now.config_index <= reply.index:
                raise removed_meanwhile(node.id)  # By the abort of an earlier change.
            endings = endings_after(node, reply.index)
            # One ending may be the reversal: a second finalize is answered after the change's own.
            # But the end of the learner step is counted too if the plan follows its Begin.
            prepared = int(reply.before.joint and {*reply.before.voters} != {*after.voters})
            may_be_reversed = endings is None or endings.finalized + endings.promoted > prepared
            raise superseded(now, may_be_done=may_be_reversed or not _looks_aborted(reply, now))
        members = {*now.voters}, {*now.learners}
        if now.voters_outgoing:  # The next change has begun.
            members = {*now.voters_outgoing}, {*now.learners_outgoing}
        if not _removes(reply, node.id) or members != ({*after.voters}, {*after.learners}):
            raise removed_meanwhile(node.id)

    async def _until(self, holds: Callable[[], bool], deadline: float) -> None:
        if not await self._node.until(holds, deadline):
            state, advice = next_step(self._node, self._planned)
            raise AdminError(
                Code.TIMEOUT_UNKNOWN,
                in_lines(
                    "the change is recorded but not complete yet; the cluster continues it without "
                    "this request",
                    state,
                ),
                hint=in_lines(advice, "`raftctl member status` follows it"),
                outcome=Outcome.UNKNOWN,
            )

    def with_current_state(self, reply: MemberChangeReply) -> MemberChangeReply:
        """Put the current configuration into ``reply``, and return it."""
        node = self._node
        state, reply.phase = node.cluster.configuration(), phase_of(node, self._planned)
        addresses = self._book.of(member_ids(state))
        if not self._has_applied(reply.index):  # The leader's are later.
            addresses.update(reply.addrs)
        reply.index, reply.term = state.config_index or reply.index, node.raft.term
        reply.after.CopyFrom(configuration_message(state))
        if not reply.HasField("before"):
            reply.before.CopyFrom(reply.after)
        reply.addrs.update(addresses)
        return reply

    def preview_end(self, request: MemberChangeRequest, before: ConfState) -> MemberChangeReply:
        """Describe the configuration after finalizing or aborting the joint change."""
        node = self._node
        after = ConfState(voters=before.voters, learners=[*before.learners, *before.learners_next])
        if request.kind == Kind.ABORT:
            after = ConfState(voters=before.voters_outgoing, learners=before.learners_outgoing)
        reply = MemberChangeReply(
            phase=phase_of(node, self._planned),
            before=configuration_message(before),
            after=configuration_message(after),
            leader_leaves=node.raft.leader_id not in (0, *after.voters),
            addrs=self._book.of(member_ids(after)),
        )
        judge_outcome(reply, node.cluster.facts(), {*after.voters})
        return reply


def _removes(reply: MemberChangeReply, node_id: int) -> bool:
    """Return whether a node is a member before the change in ``reply``, and not after it."""
    before, after = reply.before, reply.after
    former = *before.voters, *before.learners, *before.voters_outgoing, *before.learners_outgoing
    staying = *after.voters, *after.learners, *after.learners_next
    return node_id in former and node_id not in staying


def _looks_aborted(reply: MemberChangeReply, now: ConfState) -> bool:
    """Return whether the members are those that an abort of the change in ``reply`` leaves.

    These are the former ones, and as learners the newcomers that were to become voters.
    """
    before = reply.before
    voters = {*(before.voters_outgoing or before.voters)}
    learners = {*(before.learners_outgoing if before.joint else before.learners)}
    return voters == {*now.voters} and learners <= {*now.learners} <= {
        *learners,
        *reply.after.voters,
    }


def removed_meanwhile(node_id: int) -> AdminError:
    """Return the error for a request whose node was removed before it saw the outcome."""
    return AdminError(
        Code.NOT_MEMBER,
        f"node {node_id} was removed, perhaps by another request, and cannot tell whether "
        "this change will be completed",
        hint="ask a member: raftctl member status",
        outcome=Outcome.UNKNOWN,
        retryable=False,
    )


def superseded(now: ConfState, *, may_be_done: bool = True) -> AdminError:
    """Return the error for a change that another request has ended.

    A member may apply several changes at once, so the change ``may_be_done`` and followed by
    another.
    """
    if may_be_done:
        return AdminError(
            Code.CANCELLED,
            "another request has ended the change or followed it: the voters are "
            f"{ids_in_words(now.voters)} since entry {now.config_index}",
            hint="see `raftctl member status`",
            outcome=Outcome.UNKNOWN,
        )
    return AdminError(
        Code.CANCELLED,
        f"the change was ended by another request: the voters are {ids_in_words(now.voters)} since "
        f"entry {now.config_index}",
        hint="see `raftctl member status`",
    )
