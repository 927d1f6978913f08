"""Carries out membership changes, on whichever node leads.

A change is recorded by one control entry (``PlanChange``). From then on, each leader takes the next
step: new voters join as learners and catch up, Begin enters the joint configuration, a leader that
leaves hands over, and Finalize ends the change. A node that `member add` has made a learner is
promoted by one entry.

No step that changes the voters is taken before `raftd.consensus.tolerance.obstacles` finds it safe,
and still does after a roll call. The core's own automatic steps are off for that reason.
"""

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final, NamedTuple

from raft import ConfChangeError, ConfChangeReason, Error, majority
from raft.eraftpb import AddNode, BeginMembershipChange, ConfChange, ConfState, member_ids
from raftd.consensus.causes import Problem
from raftd.consensus.context import Timer
from raftd.consensus.facts import Facts
from raftd.consensus.loop import RaftLoop
from raftd.consensus.tolerance import assess, obstacles, own_problems
from raftd.failpoints import hit
from raftd.membership.roll_call import POLL_SECONDS, RollCall
from raftd.membership.target import (
    Kind,
    Target,
    awaits_promotion,
    holds,
    kept_as_learners,
    reached,
    target_of,
)
from raftd.state_machine.applier import Applier
from raftd.state_machine.kv.parsing import parser
from raftd.storage.entry_text import change_in_words
from raftwire.envelope import CONTROL, pack_origin
from raftwire.errors import AdminError, Code, Outcome
from raftwire.peer import ControlCommand
from raftwire.proto.admin_pb2 import MemberChangeRequest
from raftwire.proto.peer_pb2 import MemberInfo, PlanChange

_WAITING_POLL_SECONDS: Final = 0.1
"""Interval of the checks while a step waits for an obstacle to go, which may take hours."""

_HANDOVER_PAUSE_ELECTIONS: Final = 4
"""Election timeouts between two attempts to hand over, each of which holds up the clients."""

_PERMANENT: Final = frozenset(
    {ConfChangeReason.REMOVED_ID, ConfChangeReason.INVALID, ConfChangeReason.UNKNOWN_MEMBER}
)
"""Refusals of the core that retrying cannot fix."""

# A leader of 0.3.0 records the unknown fields of its client too.
_parse_request = parser(MemberChangeRequest)


class _Step(NamedTuple):
    """A step that is due as soon as it is safe."""

    voters: frozenset[int]  # The voters that it leads to.
    take: Callable[[Facts], None]
    forced: bool = False


class PlannedChange:
    """Takes the steps of membership changes while this node leads.

    Args:
        applier: Its settings hold the planned change.
        cluster_id: A change planned in another cluster, before a restore or recovery, is ignored.
    """

    def __init__(self, node: RaftLoop, applier: Applier, cluster_id: bytes) -> None:
        self._node, self._loop, self._log = node, node.loop, node.log
        self._applier = applier
        self._cluster_id = cluster_id
        self._timer: Timer | None = None
        self._cleared_at = self._handed_over_at = -math.inf
        self._holders = 0
        self._recording = 0  # The calls of `record` that wait for their entry.
        self._abandoned = (0, 0)  # The term and the last index when one of them gave up.
        # The last plan whose entry had an unknown outcome, and the last index at that time.
        self._in_doubt: tuple[MemberChangeRequest | None, int] = (None, 0)
        self.roll_call = RollCall(node)
        self.recorded_at = -math.inf  # When this node first saw the latest plan, in loop time.
        self._seen = (0, 0, "")  # The term that this node leads, the configuration, and the plan.
        # The voters of a forced change that this leader has begun. Its plan ends with its Begin, so
        # a later leader does not know of the force, and waits until the rest is safe.
        self._forced: frozenset[int] = frozenset()
        self._note_changes()

    def consider(self) -> None:
        """Start on the next step if this node leads. Called after entries are applied."""
        self._note_changes()
        if self._timer is None and self._has_work():
            self._timer = self._loop.call_at(self._loop.time(), self._poll)

    def close(self) -> None:
        """Stop working on the change. The next leader continues it."""
        if self._timer is not None:
            self._timer.cancel()

    def _has_work(self) -> bool:
        prs = self._node.raft.prs
        unfinished = prs.auto_leave if prs.is_in_membership_change() else prs.awaiting_promotion
        # A deposed leader may hear of a later configuration first; its facts are then of that one.
        leads = self._node.is_leader and not self._node.cluster.outside
        return leads and bool(unfinished or self.request)

    def _note_changes(self) -> None:
        node, (term, config_index, plan) = self._node, self._seen
        seen = (
            node.leading_term,
            node.raft.prs.config_index,
            self._applier.settings.planned_change,
        )
        if seen == self._seen:
            return
        self._seen = seen
        self.roll_call.reset()
        if node.leading_term != term:
            self._forced = frozenset()
        if node.raft.prs.config_index != config_index:
            self._handed_over_at = -math.inf
        if self._applier.settings.planned_change not in ("", plan):
            self.recorded_at = self._loop.time()
        target = self.target()
        node.cluster.future_voters = () if target is None else frozenset(target.voters)

    def _poll(self) -> None:
        self._timer = None
        self._note_changes()
        if not self._has_work():
            return
        raft = self._node.raft
        try:
            if self.is_current() and not self._holders and not raft.lead_transferee:
                self._advance()
        except ConfChangeError as error:
            if error.reason in _PERMANENT:
                self._clear_plan(str(error))
        except (AdminError, Error) as error:
            # For example during an election. This leader or the next one retries the step.
            self._log.debug("a change of membership waits", reason=str(error))
        soon = self.roll_call.running or raft.membership_log
        pause = POLL_SECONDS if soon else _WAITING_POLL_SECONDS
        self._timer = self._loop.call_at(self._loop.time() + pause, self._poll)

    # --- the plan -------------------------------------------------------------------------------

    @property
    def request(self) -> MemberChangeRequest | None:
        """The recorded change, until its last step is applied; None if there is none."""
        text = self._applier.settings.planned_change
        if not text:
            return None
        plan = PlanChange.FromString(bytes.fromhex(text))
        if plan.cluster_id != self._cluster_id:
            return None
        return _parse_request(plan.request)

    def may_revive(self, request: MemberChangeRequest) -> bool:
        """Return whether recording a repeated request could undo an abort or a later change.

        For the one request that the leader checks at a time: any holder is an abort.
        """
        if not request.repeats_after:
            return False
        changed_at = max(self._applier.aborted_at, self._node.raft.prs.config_index)
        overtaken = request.repeats_after < changed_at and not self.is_recorded(request)
        return bool(self._holders) or overtaken

    def may_undo_address(self, request: MemberChangeRequest, node_id: int, address: str) -> bool:
        """Return whether a repeated request's address for a node could replace a later one."""
        applier, plan = self._applier, self.request
        present, since = applier.addresses.get(node_id), applier.address_set_at.get(node_id, 0)
        if present is None and plan is not None:  # Only the plan has the address of a newcomer.
            present, since = plan.addrs.get(node_id), applier.planned_at
        return present not in (None, address) and 0 < request.repeats_after < since

    def is_recorded(self, request: MemberChangeRequest) -> bool:
        """Return whether this is the recorded change, ignoring addresses and safety flags."""
        return _is_same(self.request, request)

    def is_in_doubt(self, request: MemberChangeRequest) -> bool:
        """Return whether an earlier request has left an entry for this change that may commit."""
        plan, index = self._in_doubt
        return self._node.raft.raft_log.applied < index and _is_same(plan, request)

    def reached(self, request: MemberChangeRequest, now: ConfState) -> bool:
        """Return whether the configuration ``now`` already satisfies a request."""
        return reached(request, now, self._applier.left_as_learner.get(request.id, False))

    def seems_reached(self, request: MemberChangeRequest, now: ConfState) -> bool:
        """As `reached`, but take a member that has left in an unknown role for a learner."""
        return reached(request, now, self._applier.left_as_learner.get(request.id, True))

    def is_begun(self, request: MemberChangeRequest, now: ConfState) -> bool:
        """Return whether a change is complete, or will complete without another request."""
        awaited = awaits_promotion(request, now)
        is_reached = self.seems_reached(request, now)
        return awaited or (is_reached and not (holds(request) and now.auto_leave))

    def is_complete(self) -> bool:
        """Return whether the plan only waits to be cleared, as a finalize does after its step."""
        plan, now = self.request, self._node.raft.prs.to_conf_state()
        return plan is not None and not now.voters_outgoing and self.reached(plan, now)

    def target(self) -> ConfState | None:
        """Return the target configuration of the planned change; None if there is none."""
        request, now = self.request, self._node.raft.prs.to_conf_state()
        if request is None or now.voters_outgoing:
            return None
        try:
            return target_of(request, now).state()
        except AdminError:
            return None

    @contextmanager
    def holding(self) -> Iterator[None]:
        """Take no step during the ``with`` block."""
        self._holders += 1
        try:
            yield
        finally:
            self._holders -= 1

    async def record(self, request: MemberChangeRequest | None, seconds: float) -> int:
        """Record a change, or cancel the planned one with None; return the entry's index."""
        hit("change.propose")
        node, command = self._node, self.command(request)
        self._recording += 1
        try:
            # Under a later leader the configuration may no longer be the one that was checked.
            applied = await node.proposals.control(command, seconds, local=True)
        except (AdminError, asyncio.CancelledError) as error:
            # The entry may outlive its request: in the log, or held back during a handover.
            self._abandoned = node.leading_term, node.raft.raft_log.last_index()
            if not isinstance(error, AdminError) or error.outcome is Outcome.UNKNOWN:
                self._in_doubt = request, node.raft.raft_log.last_index()
            if self._recording == 1:
                gone = AdminError(Code.CANCELLED, "the request has ended")
                node.proposals.withdraw(lambda held: held == command, gone)
            raise
        finally:
            self._recording -= 1
            node.wake()
        self._note_changes()
        self.roll_call.reset()  # Also if the same plan was recorded again.
        return applied.index

    def command(self, request: MemberChangeRequest | None) -> ControlCommand:
        """Return the command that records a change, or cancels it if None."""
        command = ControlCommand(plan_change=PlanChange())
        if request is not None:
            command.plan_change.request = request.SerializeToString(deterministic=True)
            command.plan_change.cluster_id = self._cluster_id
        return command

    def roll_back(self) -> None:
        """Append a Rollback that also ends the plan, so that no later leader continues it."""
        node, context = self._node, self._context(MemberInfo(ends_plan=True))
        node.call(lambda: node.raw.propose_rollback(change_context=context))

    def forget_force(self) -> None:
        """A change is being aborted: its --force must not hold for a later one."""
        self._forced = frozenset()

    def _clear_plan(self, reason: str) -> None:
        """Clear the plan, because it is already complete or, for ``reason``, impossible."""
        now, patience = self._loop.time(), self._node.election_timeout
        if now < self._cleared_at + patience:
            return
        self._cleared_at = now
        if reason:
            self._log.warning("a change of membership became impossible", reason=reason)
        self._node.proposals.submit(self.command(None), patience, local=True)

    def is_settled(self) -> bool:
        """Return whether all entries of earlier leaders and all membership entries are applied.

        A joint configuration counts as settled: if the new majority is down, nothing more commits.
        """
        raft = self._node.raft
        return raft.prs.is_in_membership_change() or (
            self._node.cluster.applied_in_own_term
            and not raft.has_pending_conf()
            and not raft.membership_log
        )

    def is_current(self) -> bool:
        """Return whether no entry in flight can change the configuration or the plan."""
        node, (term, index) = self._node, self._abandoned
        is_abandoned = term == node.leading_term and node.raft.raft_log.applied < index
        in_flight = self._recording or is_abandoned or node.raft.membership_log
        return self.is_settled() and not in_flight

    # --- the steps ------------------------------------------------------------------------------

    def waits_for(self) -> dict[int, Problem]:
        """Return the members that the next steps wait for. The leader knows a little more."""
        facts, found = self.roll_call.facts(), dict[int, Problem]()
        for step in self._steps(self._node.raft.prs.to_conf_state()):
            found |= self._obstacles(step, facts)
        return dict(sorted(found.items()))

    def _advance(self) -> None:
        """Take the first step that is safe."""
        now, request = self._node.raft.prs.to_conf_state(), self.request
        if request is not None and not now.voters_outgoing:
            try:
                if self.reached(request, now):
                    self._clear_plan("")
                else:
                    target_of(request, now)
            except AdminError as error:
                self._clear_plan(error.message)
        facts, present = self._node.cluster.facts(), frozenset(now.voters_outgoing or now.voters)
        for step in self._steps(now):
            if self._obstacles(step, facts):
                continue
            if step.forced or step.voters == present:
                step.take(facts)
                return
            confirmed = self.roll_call.poll(step.voters | present)
            if confirmed is None:
                return
            if not self._obstacles(step, confirmed):
                step.take(confirmed)
                return

    def _obstacles(self, step: _Step, facts: Facts) -> dict[int, Problem]:
        if not step.forced:
            return obstacles(facts, step.voters)
        # Even a forced promotion lets the learner catch up, as `member add` has promised.
        waiting = step.voters & {*facts.config.awaiting_promotion} if not self.request else ()
        return {k: problem for k, problem in own_problems(facts).items() if k in waiting}

    def _steps(self, now: ConfState) -> Iterator[_Step]:
        """Yield the steps that are due in the configuration ``now``."""
        request, voters = self.request, frozenset(now.voters)
        if now.voters_outgoing:
            raft = self._node.raft
            asked = request if request is not None and request.kind == Kind.FINALIZE else None
            ending = raft.membership_log or raft.leave_joint.requested
            if (asked is not None or now.auto_leave) and not ending:
                forced = voters == self._forced or (asked is not None and asked.unsafe)
                yield _Step(voters, partial(self._finalize, forced=forced), forced)
            return
        if request is not None and not self.reached(request, now) and self.target() is not None:
            yield self._planned_step(request, now)
        for learner in sorted({*now.awaiting_promotion} - kept_as_learners(request, now)):
            promoted = voters | {learner}
            yield _Step(promoted, partial(self._promote, learner), promoted == self._forced)

    def _planned_step(self, request: MemberChangeRequest, now: ConfState) -> _Step:
        target, voters = target_of(request, now), frozenset(now.voters)
        non_members = target.voters - member_ids(now)
        if non_members and not request.unsafe:
            first = Target(voters, frozenset(now.learners) | non_members)
            addresses = MemberInfo(addrs={k: request.addrs[k] for k in non_members})
            return _Step(voters, lambda _: self._propose(first, addresses))

        def begin(_: Facts) -> None:
            # A member may have moved while the plan waited.
            known = self._applier.addresses
            addrs = {k: given for k, given in request.addrs.items() if known.get(k, given) == given}
            info = MemberInfo(addrs=addrs, ends_plan=True)
            self._propose(target, info, request.successor)
            forces = request.unsafe and not target.hold
            self._forced = target.voters_after(request) if forces else frozenset()

        return _Step(target.voters, begin, request.unsafe)

    def _promote(self, learner: int, _: Facts) -> None:
        node = self._node
        change = ConfChange(change_type=AddNode, node_id=learner)
        node.call(lambda: node.raw.propose_conf_change(b"", change))

    def _finalize(self, facts: Facts, *, forced: bool) -> None:
        """Append Finalize, or hand over to a new voter that will."""
        node, prs = self._node, self._node.raft.prs
        new = facts.voter_sets[0]
        # Finalize ends the rollback, and it cannot be committed without these voters anyway.
        if sum(prs.progress[k].matched >= prs.begin_index for k in new) < majority(len(new)):
            return
        joint = assess(facts, *facts.voter_sets)
        if node.id not in new and joint.spare >= 0 and not forced:
            # A successor that wins both majorities has shown that the new voters can elect one.
            self._hand_over(new & joint.counted)
            return
        node.call(lambda: node.raw.propose_finalize(hand_over=forced))

    def _hand_over(self, candidates: frozenset[int]) -> None:
        node, now = self._node, self._loop.time()
        if now >= self._handed_over_at + _HANDOVER_PAUSE_ELECTIONS * node.election_timeout:
            self._handed_over_at, named = now, node.raft.prs.successor
            node.transfer_leader(
                named if named in candidates else node.cluster.best_successor(candidates)
            )

    def _propose(self, target: Target, info: MemberInfo, successor: int = 0) -> None:
        """Propose a joint change, which is finalized without another request unless it is held."""
        node = self._node
        change = ConfChange(
            change_type=BeginMembershipChange,
            configuration=target.state(),
            hold=target.hold,
            successor=successor,
            context=self._context(info),
        )
        node.call(lambda: node.raw.propose_conf_change(b"", change))

    def _context(self, info: MemberInfo) -> bytes:
        origin = pack_origin(CONTROL, self._node.id, self._node.incarnation, 0)
        return origin + info.SerializeToString(deterministic=True)


def _is_same(plan: MemberChangeRequest | None, request: MemberChangeRequest) -> bool:
    if plan is None or holds(plan) != holds(request):
        return False
    return change_in_words(plan) == change_in_words(request)
