"""Aborts a membership change, at whichever step it is.

An abort succeeds only when both the plan and the joint configuration are gone, so no step of the
change can follow the answer.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raft.eraftpb import ConfState, MsgTimeoutNow
from raftd.consensus.context import Timer
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import HOLD_ELECTIONS
from raftd.membership.endings import may_be_finalized_after
from raftd.membership.given_addresses import GivenAddresses
from raftd.membership.outcome import Outcomes, superseded
from raftd.membership.planned import PlannedChange
from raftd.membership.preconditions import check_expected_config, require_joint, require_leader
from raftd.membership.rollback import win_before_begin, win_for_rollback
from raftd.membership.target import Kind, prepares
from raftwire.errors import AdminError, Code, Outcome
from raftwire.proto.admin_pb2 import MemberChangeReply, MemberChangeRequest

_TURN_SECONDS: Final = 0.001
_REPEAT: Final = "see `raftctl member status`, and repeat the command if the change is still there"


class Abort:
    """Serves requests to abort a change.

    Attributes:
        count: How many of them this node has taken, as the leader or not.
        accepted: How many have begun to end a change; the others were refused, or still wait.
    """

    def __init__(
        self, node: RaftLoop, planned: PlannedChange, outcomes: Outcomes, addresses: GivenAddresses
    ) -> None:
        self._node = node
        self._planned = planned
        self._outcomes = outcomes
        self._addresses = addresses
        self.count = self.accepted = 0
        self._checks = 0

    @contextmanager
    def checking(self) -> Iterator[None]:
        """Note that the ``with`` block checks a request that an abort would end."""
        self._checks += 1
        try:
            yield
        finally:
            self._checks -= 1

    def note_as_follower(self) -> None:
        """End the requests that still wait from an earlier term, whoever leads next."""
        self.count += 1

    async def as_leader(self, request: MemberChangeRequest, deadline: float) -> MemberChangeReply:
        """Roll back the joint configuration, and cancel the planned change."""
        node = self._node
        self.count += 1
        ends_checks = self._checks > 0
        self._withdraw_held()

        def is_settled() -> bool:
            # Entries in flight may need the new voters, which a Rollback does not.
            return node.raft.prs.is_in_membership_change() or self._planned.is_current()

        # From the first moment: the wait for a Begin must not end with its Finalize.
        with self._planned.holding():
            settled = await node.until(lambda: not node.is_leader or is_settled(), deadline)
            require_leader(node)
            if not settled:
                raise AdminError(
                    Code.CONF_PENDING,
                    "a step of the change may be in the log, and cannot be taken back until it is "
                    "committed",
                )
            before, plan = node.raft.prs.to_conf_state(), self._planned.request
            if (
                node.cluster.outvoted_at
                and node.raft.lead_transferee
                and not before.voters_outgoing
            ):
                # It can cancel no plan. After this error the request is repeated at the successor.
                raise AdminError(
                    Code.NOT_LEADER, f"node {node.id} is outvoted, and is handing over"
                )
            if before.voters_outgoing or plan is None or self._planned.is_complete():
                if ends_checks and not (before.voters_outgoing or node.cluster.outvoted_at):
                    # If their answers are lost, only an entry tells the next leader of this abort.
                    await self._record_empty_plan(deadline)
                reply = self._outcomes.preview_end(request, require_joint(request, before))
            else:
                check_expected_config(request, before)
                reply = MemberChangeReply()
            return await self._finish(before, reply, deadline)

    async def by_force(self, request: MemberChangeRequest, deadline: float) -> MemberChangeReply:
        """Campaign among the old voters alone, then go on as leader.

        Raises:
            ConfChangeError: This node may not campaign.
            AdminError: It is not elected.
        """
        node = self._node
        if node.lost_entries.awaits_new_voters():
            with self._planned.holding():
                if await win_before_begin(node, deadline):
                    if not node.is_leader:
                        raise self._leadership_lost()
                    return await self.as_leader(request, deadline)
        before = require_joint(request, node.raft.prs.to_conf_state())
        applied = node.cluster.applied
        with self._planned.holding():
            await win_for_rollback(node, before, deadline)
            if node.raft.prs.begin_index > before.config_index:
                # This node lagged. The check and the answer must be those of the later change.
                return await self.by_force(request, deadline)
            if not node.is_leader:
                raise self._leadership_lost()
            only_prepares = prepares(self._planned.request, before)
            if not only_prepares and may_be_finalized_after(node, applied):
                raise superseded(node.cluster.configuration())  # Even with the old members again.
            reply = self._outcomes.preview_end(request, before)
            return await self._finish(before, reply, deadline)

    def _withdraw_held(self) -> None:
        """Fail the checked requests that wait for their entry: during a handover, or in a batch."""
        self._node.proposals.withdraw(lambda command: command.plan_change.request, _overtaken())
        self._addresses.withdraw_correction(_overtaken())

    async def _finish(
        self, before: ConfState, reply: MemberChangeReply, deadline: float
    ) -> MemberChangeReply:
        node, planned = self._node, self._planned
        planned.forget_force()
        if before.voters_outgoing:
            await self._leave_joint(before, deadline)
        else:
            self.accepted += 1
        if node.cluster.outvoted_at and planned.is_complete():
            # This leader can record nothing. A finalize has no step left; the successor clears it.
            return self._outcomes.with_current_state(reply)
        if planned.request is not None:
            if not node.is_leader:
                raise self._leadership_lost()
            try:
                reply.index = await planned.record(None, deadline - node.loop.time())
            except AdminError as error:
                if before.voters_outgoing:  # Half of the abort is done.
                    error.outcome = Outcome.UNKNOWN
                raise
        return self._outcomes.with_current_state(reply)

    async def _record_empty_plan(self, deadline: float) -> None:
        """Record an abort that has found no change; give up if this node is left without a leader.

        It may never hear of the successor, at which the member that was asked can repeat the abort.
        """
        node, limit = self._node, asyncio.timeout(None)
        patience = HOLD_ELECTIONS * node.election_timeout
        timer: Timer

        def check() -> None:
            nonlocal timer
            if node.cluster.leader:
                timer = node.loop.call_at(node.loop.time() + patience, check)
            else:
                limit.reschedule(node.loop.time())

        timer = node.loop.call_at(node.loop.time() + patience, check)
        try:
            async with limit:
                await self._planned.record(None, deadline - node.loop.time())
        except TimeoutError:
            if limit.expired():
                raise self._leadership_lost() from None
            raise
        finally:
            timer.cancel()

    async def _leave_joint(self, before: ConfState, deadline: float) -> None:
        """Return when the old voters decide alone again."""
        node, prs, term = self._node, self._node.raft.prs, self._node.leading_term

        def has_ended() -> bool:
            return prs.config_index > before.config_index

        # A successor that is told to campaign must have the whole log when that message leaves.
        while _is_handing_over(node) and node.loop.time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(_TURN_SECONDS)
        # The step that adds a plan's newcomers as learners may end either way.
        only_prepares = prepares(self._planned.request, before)
        is_ending = node.unapplied("ROLLBACK") or (only_prepares and node.unapplied("FINALIZE"))
        if not (has_ended() or is_ending):
            self._planned.roll_back()
            self._withdraw_held()  # Those that came while this abort waited.
        self.accepted += 1
        await node.until(lambda: has_ended() or node.leading_term != term, deadline)
        # A successor may have gone on with the change; the repeated request finds that out.
        if has_ended() and node.raft.term == term:
            if not only_prepares:
                self._outcomes.require_rolled_back(before)
        elif node.leading_term != term:
            raise self._leadership_lost()
        else:
            raise AdminError(
                Code.TIMEOUT_UNKNOWN,
                "the abort is in the leader's log, but no majority of the old voters has stored it",
                hint=_REPEAT,
                outcome=Outcome.UNKNOWN,
            )

    def _leadership_lost(self) -> AdminError:
        return AdminError(
            Code.LEADERSHIP_LOST_UNKNOWN,
            f"node {self._node.id} does not lead any more, and the abort is not complete",
            hint=_REPEAT,
            outcome=Outcome.UNKNOWN,
        )


class LaterAborts:
    """The aborts that reach this node after a request, and apply to it.

    Its check can take seconds, and goes on if the client of a relayed request is interrupted.
    """

    def __init__(self, abort: Abort, request: MemberChangeRequest) -> None:
        self._abort = abort
        self._can_be_aborted = request.kind not in (Kind.ABORT, Kind.SET_ADDR)
        self._count, self._accepted = abort.count, abort.accepted

    @property
    def arrived(self) -> bool:
        """Whether there is one, even if it was refused or still waits."""
        return self._can_be_aborted and self._abort.count != self._count

    @property
    def accepted(self) -> bool:
        """Whether an abort has begun to end a change since the request."""
        return self._abort.accepted != self._accepted

    def forbid_recording(self) -> None:
        """If one has arrived, refuse the request as not recorded."""
        if self.arrived:
            raise _overtaken()

    def forbid_retry(self) -> None:
        """If one has arrived, end the request: a retry would begin the aborted change again."""
        if self.arrived:
            raise may_go_on()


def may_go_on() -> AdminError:
    """Return the error for an aborted request, whose change another request may have begun."""
    return AdminError(
        Code.CANCELLED,
        "an abort has ended this request, but may not have ended the change in progress",
        hint="see `raftctl member status`",
        outcome=Outcome.UNKNOWN,
    )


def _is_handing_over(node: RaftLoop) -> bool:
    return any(message.msg_type == MsgTimeoutNow for message in node.raft.msgs)


def _overtaken() -> AdminError:
    return AdminError(
        Code.CANCELLED,
        "an abort arrived while this request was being checked, so it was not recorded",
        hint="see `raftctl member status`, and repeat the command if you want the change",
    )
