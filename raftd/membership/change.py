"""Membership requests on the leader: it checks them, and records them in the log.

`raftd.membership.planned` carries out a recorded change, and `raftd.membership.outcome` awaits it.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from raft import ConfChangeError, ConfChangeReason, Error, InvalidState, ProposalDropped
from raft.eraftpb import ConfState, member_ids
from raftd.consensus.facts import Facts
from raftd.consensus.health import can_roll_back
from raftd.consensus.loop import RaftLoop
from raftd.consensus.sync import Lag
from raftd.consensus.tolerance import own_problems, repairs
from raftd.membership.abort import Abort, LaterAborts, may_go_on
from raftd.membership.addresses import AddressBook
from raftd.membership.checks import Checks, judge_change, repair_missing
from raftd.membership.endings import may_be_finalized_after
from raftd.membership.given_addresses import GivenAddresses
from raftd.membership.outcome import Outcomes, superseded
from raftd.membership.planned import PlannedChange
from raftd.membership.preconditions import (
    require_leader,
    require_term,
)
from raftd.membership.preview import (
    judge_outcome,
    learner_warnings,
)
from raftd.membership.reach import Explanation, Probe, Reachability, require_majority
from raftd.membership.roll_call import POLL_SECONDS
from raftd.membership.spread import Spread
from raftd.membership.status import phase_of
from raftd.membership.target import (
    Kind,
    leads_to,
    left_out,
)
from raftd.storage.entry_text import ids_in_words
from raftwire.errors import AdminError, Code, Outcome, in_lines
from raftwire.proto.admin_pb2 import MemberChangeReply, MemberChangeRequest

_CODES: Final = {
    ConfChangeReason.CONF_PENDING: Code.CONF_PENDING,
    ConfChangeReason.UNAPPLIED: Code.CONF_PENDING,
    ConfChangeReason.ALREADY_JOINT: Code.ALREADY_JOINT,
    ConfChangeReason.NOT_JOINT: Code.NOT_JOINT,
    ConfChangeReason.FINALIZE_IN_LOG: Code.CONF_PENDING,
    ConfChangeReason.ROLLBACK_IN_LOG: Code.CONF_PENDING,
    ConfChangeReason.REMOVED_ID: Code.REMOVED_MEMBER,
    ConfChangeReason.CONFIG_CHANGED: Code.PRECONDITION,
    ConfChangeReason.INVALID: Code.INVALID_CONFIG,
    ConfChangeReason.NOT_LEADER: Code.NOT_LEADER,
    ConfChangeReason.UNKNOWN_MEMBER: Code.UNKNOWN_MEMBER,
}

_SETTLE_ELECTIONS: Final = 3
"""Election timeouts to wait for a new leader to apply its predecessor's entries."""


class _Arrival(NamedTuple):
    """The leader's state when it took a request, whose check can last for seconds."""

    term: int
    applied: int
    aborts: LaterAborts
    repeated: MemberChangeRequest | None  # The request, if it asked for the change in progress.
    left_out: frozenset[int]  # The members that it would have removed then.


def error_of(error: Error) -> AdminError:
    """Convert an error of the Raft core to an AdminError."""
    if isinstance(error, ConfChangeError):
        return AdminError(_CODES[error.reason], error.message)
    if isinstance(error, InvalidState):
        return AdminError(Code.NOT_LEADER, str(error))
    if isinstance(error, ProposalDropped):
        return AdminError(Code.NO_LEADER, error.message)
    return AdminError(Code.INVALID_CONFIG, str(error))


class Membership:
    """Serves requests to change the membership or a member's address."""

    def __init__(
        self,
        node: RaftLoop,
        planned: PlannedChange,
        book: AddressBook,
        probe: Probe,
        explain: Callable[[int], Explanation | None] = lambda _: None,
    ) -> None:
        self._node = node
        self.planned = planned
        self._reach = Reachability(node, book, probe)
        self._checking = asyncio.Lock()
        self.outcomes = Outcomes(node, planned, book, Spread(node, book, probe))
        self._addresses = GivenAddresses(node, planned, book, self._reach, explain)
        self.checks = Checks(node, planned, book, self._addresses, self.outcomes)
        self.abort = Abort(node, planned, self.outcomes, self._addresses)

    @property
    def phase(self) -> str:
        """The phase of the current change, as in ``MemberStatusReply``."""
        return phase_of(self._node, self.planned)

    async def record(self, request: MemberChangeRequest, seconds: float) -> MemberChangeReply:
        """Validate a change and record it in the log, so that it survives this node's failure."""
        deadline = asyncio.get_running_loop().time() + seconds
        if request.kind == Kind.ABORT:
            return await self.abort.as_leader(request, deadline)
        with nullcontext() if request.kind == Kind.SET_ADDR else self.abort.checking():
            return await self._check_and_record(request, deadline)

    async def _check_and_record(
        self, request: MemberChangeRequest, deadline: float
    ) -> MemberChangeReply:
        repeats = self.checks.repeats_change(request)
        arrival = _Arrival(
            self._node.leading_term,
            self._node.cluster.applied,
            LaterAborts(self.abort, request),
            request if repeats else None,
            left_out(request, self._node.raft.prs.to_conf_state()),
        )
        await self._until_settled(deadline, request.kind == Kind.FINALIZE)
        if not repeats and not arrival.aborts.arrived:
            require_leader(self._node)  # The next leader may take it as a new request.
        try:
            async with self._turn_to_check(request, deadline, arrival):
                while (reply := await self._attempt(request, deadline, arrival)) is None:
                    await self._until_step_applied(request, deadline, arrival)
                    await self._until_settled(deadline, False)
                return reply
        except AdminError as error:
            if repeats and error.code == Code.NOT_LEADER and not arrival.aborts.arrived:
                require_term(self._node, arrival.term)  # The next leader may have aborted it.
            denies = error.code == Code.CANCELLED and error.outcome is Outcome.NOT_APPLIED
            if denies and not request.repeats_after:
                if repeats:
                    await self._require_aborted(request, deadline, arrival)
                elif self._may_be_pending(request, arrival) or self._is_done(request):
                    # It may have waited for an equal plan that was not applied yet.
                    raise may_go_on() from error
            raise

    @asynccontextmanager
    async def _turn_to_check(
        self, request: MemberChangeRequest, deadline: float, arrival: _Arrival
    ) -> AsyncIterator[None]:
        """Admit one request at a time. An earlier one may have a much later deadline."""
        try:
            async with asyncio.timeout_at(deadline):
                await self._checking.acquire()
        except TimeoutError:
            # Do not advise repeating an aborted request. A plan in flight may outlast the abort.
            if self.planned.is_current():
                self._require_not_aborted(arrival)
            raise _timed_out("the leader is still busy with another membership request") from None
        try:
            yield
        finally:
            self._checking.release()

    def _may_be_pending(self, request: MemberChangeRequest, arrival: _Arrival) -> bool:
        """Return whether the requested change is in progress, or its plan may be in flight."""
        log = self._node.raft.raft_log
        # The entries of a predecessor or a successor can hold any plan.
        is_unsure = not log.match_term(log.applied, arrival.term)
        return is_unsure or self.checks.repeats_change(request) or self.planned.is_in_doubt(request)

    def _is_done(self, request: MemberChangeRequest) -> bool:
        now = self._node.cluster.configuration()
        return request.kind != Kind.FINALIZE and self.planned.reached(request, now)

    async def _require_aborted(
        self, request: MemberChangeRequest, deadline: float, arrival: _Arrival
    ) -> None:
        """Wait for the abort of the change that a request repeats: its entry may still be lost."""
        node, goes_on = self._node, partial(self.checks.repeats_change, request)
        await node.until(lambda: not goes_on() or node.leading_term != arrival.term, deadline)
        if goes_on() or self._is_done(request) or may_be_finalized_after(node, arrival.applied):
            raise may_go_on()

    async def _attempt(
        self, request: MemberChangeRequest, deadline: float, arrival: _Arrival
    ) -> MemberChangeReply | None:
        """Check and record a request; return None if a step has made the check obsolete."""
        if self._node.leading_term != arrival.term:
            self._require_not_aborted(arrival)  # The next leader may not know of it.
        require_term(self._node, arrival.term)
        now = self._node.raft.prs.to_conf_state()
        if request.kind == Kind.SET_ADDR:
            return await self._addresses.move(request, now, deadline, arrival.term)
        if not (now.voters_outgoing or self.planned.is_current()):
            return None
        if request.kind == Kind.FINALIZE:
            return await self._finalize(request, deadline, arrival)
        return await self._change(request, now, deadline, arrival)

    def _require_not_overtaken(self, arrival: _Arrival) -> None:
        """Refuse a request if an abort has arrived since, or may have at another leader."""
        self._require_not_aborted(arrival)
        require_term(self._node, arrival.term)

    def _require_not_aborted(self, arrival: _Arrival) -> None:
        """Refuse a request after an abort, unless its change has gone on in spite of that."""
        request, now = arrival.repeated, self._node.raft.prs.to_conf_state()
        goes_on = request is not None and (
            self.checks.repeats_change(request) or self.planned.is_begun(request, now)
        )
        if not goes_on or arrival.aborts.accepted:
            arrival.aborts.forbid_recording()

    async def _until_settled(self, deadline: float, ends: bool) -> None:
        """Wait until no membership entry is pending, as one may be just after an election.

        Unless the request ``ends`` a joint configuration, also wait for an automatic one to end,
        and for the predecessor's entries, which may have ended one.
        """
        node, raft = self._node, self._node.raft

        def lasts() -> bool:
            return not raft.prs.auto_leave and node.cluster.applied_in_own_term

        now = asyncio.get_running_loop().time()
        await node.until(
            lambda: not node.is_leader or (self.planned.is_settled() and (ends or lasts())),
            min(deadline, now + _SETTLE_ELECTIONS * node.election_timeout),
        )

    async def _until_step_applied(
        self, request: MemberChangeRequest, deadline: float, arrival: _Arrival
    ) -> None:
        """Wait for the step or the plan in flight: a plan after it could outlive its change."""
        node, planned = self._node, self.planned

        def is_applied() -> bool:
            return planned.is_current() and not planned.is_complete()

        if await node.until(lambda: is_applied() or node.leading_term != arrival.term, deadline):
            return
        if self._may_be_pending(request, arrival):
            raise _timed_out("the leader is still waiting for an earlier entry of its log")
        raise AdminError(
            Code.CONF_PENDING,
            "a step of the change in progress is in the log, but is not committed yet",
            hint="see `raftctl member status`",
        )

    async def _until_handed_over(self, deadline: float) -> None:
        """Wait for a forced handover. If it fails, the core appends Finalize ahead of any plan."""
        raft = self._node.raft
        if not await self._node.until(
            lambda: raft.membership_log or not raft.leave_joint.requested, deadline
        ):
            raise _timed_out("the leader is still handing over for an earlier request")

    def _has_moved_on(self, before: ConfState, plan: MemberChangeRequest | None) -> bool:
        """Return whether the configuration or the plan is another one, or is about to be."""
        raft = self._node.raft
        is_same = raft.prs.config_index == before.config_index and self.planned.request == plan
        return not (is_same and self.planned.is_current())

    async def _change(
        self, request: MemberChangeRequest, before: ConfState, deadline: float, arrival: _Arrival
    ) -> MemberChangeReply | None:
        known, former_plan = member_ids(before), self.planned.request
        continues = self.checks.continues(request, before)
        if continues or self.planned.is_begun(request, before):
            if not continues:
                if not self.planned.is_current():
                    return None
                self.checks.require_lasting(request, before)
            moved = await self._addresses.verify(request, known)
            await self._correct_addresses(request, moved, deadline, arrival)
            if continues:
                self._require_not_overtaken(arrival)
                reply = self.outcomes.preview_end(request, before)
                reply.index = before.config_index
                return reply
            if not self.planned.is_begun(request, self._node.raft.prs.to_conf_state()):
                self._require_not_overtaken(arrival)  # It may have been rolled back meanwhile.
            reply = self.checks.reply_to_begun(request, before)
            # The reply may say that there was nothing to do.
            for node_id, address in sorted(moved.items()):
                reply.warnings.append(f"the address of node {node_id} was changed to {address}")
            return reply
        if before.voters_outgoing and request.kind == Kind.CHANGE and leads_to(request, before):
            return await self._finalize(request, deadline, arrival)
        if self.planned.is_complete():
            return None
        target = self.checks.target(request, before)
        if unseen := left_out(request, before) - arrival.left_out:
            raise AdminError(
                Code.PRECONDITION,
                f"node {ids_in_words(unseen)} was added or promoted while this request was being "
                "checked, and would be removed by it, so it was not recorded",
                hint="see `raftctl member list`, and name that node in --voters or --learners",
            )
        moved = await self._addresses.verify(request, known)
        if request.kind == Kind.PROMOTE and not request.wait and not request.unsafe:
            await self._require_caught_up(request.id, deadline, arrival)
        addresses = self._addresses.of_newcomers(request, target.ids - known)
        probed = {*target.voters, *addresses}
        unreachable = await self._reach.unreachable(probed, addresses | moved)
        self._require_not_overtaken(arrival)
        if self._has_moved_on(before, former_plan):
            return None
        reply = self.checks.preview(request, before, target, self.checks.facts(probed, unreachable))
        reply.addrs.update(addresses | moved)
        if self.planned.may_revive(request):
            raise AdminError(
                Code.CANCELLED,
                "the leader's answer was lost, and the change may have been aborted or followed by "
                "another one since, so it was not begun again",
                hint="see `raftctl member status`, and repeat the command if you want the change",
            )
        self._addresses.require_none_later(request, addresses | moved)
        # Only now, so that a refused request changes nothing.
        await self._correct_addresses(request, moved, deadline, arrival)
        # After the last wait, during which an abort may have come.
        self._require_not_overtaken(arrival)
        if self._has_moved_on(before, former_plan):
            return None
        plan = _plan_of(request)
        if former_plan is not None:  # Its learners may be rolled back, and then be added again.
            plan.addrs.update({**former_plan.addrs, **request.addrs, **moved})
        plan.addrs.update(addresses)
        reply.index = await self.planned.record(plan, _seconds_left(deadline))
        voters, present = target.voters_after(request), frozenset(before.voters)
        # What the reply promises must not rest on a member that has just frozen.
        if not request.unsafe:
            end = _roll_call_end(deadline, present, voters if request.wait else target.voters)
            facts = await self._roll_call(voters | present, end)
            missing = {**facts.missing, **unreachable.reasons}
            judge_change(reply, request, target, replace(facts, missing=missing))
        silent = {k: why for k, why in unreachable.reasons.items() if k not in voters}
        reply.silent_learners.update(silent)
        reply.warnings.extend(learner_warnings(reply))
        return reply

    async def _correct_addresses(
        self,
        request: MemberChangeRequest,
        moved: dict[int, str],
        deadline: float,
        arrival: _Arrival,
    ) -> None:
        """Replicate the new addresses of members, but none after an abort or in a later term."""
        for node_id, address in moved.items():
            self._require_not_overtaken(arrival)
            try:
                await self._addresses.replicate(request, node_id, address, deadline)
            except AdminError:
                # The abort may have left no entry for the next leader to see.
                arrival.aborts.forbid_retry()
                raise

    async def _roll_call(self, voters: frozenset[int], deadline: float) -> Facts:
        """Return the facts after a roll call. If another node leads by then, no voter counts."""
        with self.planned.holding():  # Or this leader might hand over before it has the result.
            facts = await self.planned.roll_call.take(voters, deadline)
        return self._unchecked(voters) if facts is None else facts

    def _unchecked(self, voters: frozenset[int]) -> Facts:
        """Return the facts of a former leader, which can call no roll."""
        unknown = dict.fromkeys(voters, Lag("was not checked, because the leader changed"))
        return replace(self._node.cluster.facts(), lagging=unknown)

    async def _require_caught_up(self, node_id: int, deadline: float, arrival: _Arrival) -> None:
        """Raise LEARNER_LAGGING if a learner cannot be promoted now.

        Waits a moment, because it may just have been added, or this node just elected.
        """
        node, roll_call = self._node, self.planned.roll_call
        give_up = min(deadline, node.loop.time() + roll_call.patience)
        while node_id in own_problems(node.cluster.facts()) and node.loop.time() < give_up:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        facts = await self._roll_call(frozenset((node_id,)), deadline)
        self._require_not_overtaken(arrival)
        problem, progress = own_problems(facts).get(node_id), node.raft.prs.get(node_id)
        if problem is not None and progress is not None:
            matched, last = progress.matched, node.raft.raft_log.last_index()
            raise AdminError(
                Code.LEARNER_LAGGING,
                problem.text,
                hint=in_lines(
                    repairs({node_id: problem}),
                    f"`raftctl member promote {node_id} --wait` waits until it is ready",
                ),
                retryable=False,
                details={"lag": last - matched, "matched": matched, "last_index": last},
            )

    async def _finalize(
        self, given: MemberChangeRequest, deadline: float, arrival: _Arrival
    ) -> MemberChangeReply | None:
        """Record a finalize, or a `member change` that acts as one."""
        if self._node.unapplied("ROLLBACK") and not self._node.cluster.applied_in_own_term:
            return None  # A predecessor may have completed that abort before this request.
        request = _as_finalize(given, self._node.raft.prs.to_conf_state())
        before = self.checks.joint_to_end(request)
        voters = frozenset(before.voters)
        staying = {*voters, *before.learners, *before.learners_next}
        moved = await self._addresses.verify(given, staying) if given.kind == Kind.CHANGE else {}
        if not request.unsafe and not request.wait:
            facts = self.checks.facts(voters, await self._reach.unreachable(voters, moved))
            undo = "; or go back with `raftctl member abort`" if can_roll_back(facts) else ""
            if facts.config.config_index == before.config_index:
                require_majority(voters, facts.missing, repair_missing(voters, facts) + undo)
        now = self._node.raft.prs.to_conf_state()
        # An abort from before this request may be ending the change, or have ended it.
        members = {*now.voters, *now.learners, *now.learners_next}
        is_same = now.voters == before.voters and members == staying
        if is_same and not self._node.unapplied("ROLLBACK"):
            await self._correct_addresses(given, moved, deadline, arrival)
        await self._until_handed_over(deadline)
        if self._node.unapplied("FINALIZE"):
            await self._until_step_applied(request, deadline, arrival)
        reply, now = self.outcomes.preview_end(request, before), self._node.raft.prs.to_conf_state()
        has_ended = now.config_index != before.config_index
        if has_ended and ({*voters}, {*reply.after.learners}) == ({*now.voters}, {*now.learners}):
            reply.index = now.config_index
            if not (request.unsafe or self._node.is_leader):
                # A handover fails if the successor has frozen, which health does not show yet.
                judge_outcome(reply, self._unchecked(voters), voters)
            return reply
        self._require_not_overtaken(arrival)
        if has_ended:
            raise superseded(now)
        if self._node.unapplied("ROLLBACK"):
            raise AdminError(
                Code.CANCELLED,
                "the change is being aborted, so this request was not recorded",
                hint="see `raftctl member status`",
            )
        reply.index = await self.planned.record(_plan_of(request), _seconds_left(deadline))
        if not request.unsafe:
            old = frozenset(before.voters_outgoing)
            facts = await self._roll_call(voters | old, _roll_call_end(deadline, old, voters))
            judge_outcome(reply, facts, voters)
        return reply


def _timed_out(cause: str) -> AdminError:
    """Return the error for a request that was not recorded, although an equal one may be."""
    return AdminError(
        Code.TIMEOUT_UNKNOWN,
        f"{cause}, which may be for the same change",
        hint="see `raftctl member status`, and repeat the command if the change is not there",
    )


def _as_finalize(request: MemberChangeRequest, joint: ConfState) -> MemberChangeRequest:
    """Return the finalize that a request for the target of ``joint`` stands for."""
    if request.kind == Kind.FINALIZE:
        return request
    end = Kind(kind=Kind.FINALIZE, unsafe=request.unsafe)
    if not joint.auto_leave:  # Otherwise this request may have begun it.
        end.repeats_after, end.expect_config = request.repeats_after, request.expect_config
    return end


def _plan_of(request: MemberChangeRequest) -> MemberChangeRequest:
    """Return a copy of a request for the log, which does not record that it was repeated."""
    plan = MemberChangeRequest()
    plan.CopyFrom(request)
    plan.DiscardUnknownFields()  # Another version of protobuf may refuse them.
    plan.repeats_after = 0
    return plan


def _roll_call_end(deadline: float, old: frozenset[int], new: frozenset[int]) -> float:
    """Return the deadline of the roll call for a reply.

    Steps that keep the voters need no roll call, so it must leave them time to finish.
    """
    return deadline - _seconds_left(deadline) / 2 if old == new else deadline


def _seconds_left(deadline: float) -> float:
    return deadline - asyncio.get_running_loop().time()
