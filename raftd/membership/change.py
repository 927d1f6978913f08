"""Membership requests on the leader: it checks them, and records them in the log.

`raftd.membership.planned` carries out a recorded change, and `raftd.membership.outcome` awaits it.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from typing import Final, NamedTuple

from raft import ConfChangeError, ConfChangeReason, Error, InvalidState, ProposalDropped
from raft.eraftpb import ConfState, member_ids
from raftd.consensus.causes import in_text
from raftd.consensus.facts import Facts
from raftd.consensus.health import can_roll_back
from raftd.consensus.loop import RaftLoop
from raftd.consensus.sync import Lag
from raftd.consensus.tolerance import obstacles, own_problems, repairs
from raftd.membership.abort import Abort
from raftd.membership.addresses import AddressBook
from raftd.membership.outcome import Outcomes, superseded
from raftd.membership.planned import PlannedChange
from raftd.membership.preconditions import (
    check_expected_config,
    require_joint,
    require_leader,
    require_term,
)
from raftd.membership.preview import (
    configuration_message,
    judge_outcome,
    learner_warnings,
    quorum_of,
)
from raftd.membership.reach import Explanation, Probe, Reachability, Unreachable, require_majority
from raftd.membership.roll_call import POLL_SECONDS
from raftd.membership.sightings import RECENT_MS
from raftd.membership.spread import Spread
from raftd.membership.status import phase_of
from raftd.membership.target import (
    Kind,
    Target,
    addresses_in,
    holds,
    kept_as_learners,
    leads_to,
    prepares,
    reached,
    target_of,
    will_reach,
)
from raftd.state_machine.applier import ApplyOutcome
from raftd.storage.entry_text import change_in_words, ids_in_words
from raftd.transport.dial import advice_for, in_words
from raftwire.errors import AdminError, Code, in_lines
from raftwire.peer import ControlCommand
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
    aborts: int
    accepted_aborts: int
    repeated: MemberChangeRequest | None  # The request, if it asked for the change in progress.
    kept: frozenset[int]  # See `kept_as_learners`.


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
        self._book = book
        self._explain = explain
        self._reach = Reachability(node, book, probe)
        self._checking = asyncio.Lock()
        self.outcomes = Outcomes(node, planned, book, Spread(node, book, probe))
        self.abort = Abort(node, planned, self.outcomes)

    @property
    def phase(self) -> str:
        """The phase of the current change, as in ``MemberStatusReply``."""
        return phase_of(self._node, self.planned)

    def describe(self, request: MemberChangeRequest) -> MemberChangeReply:
        """Return the expected result of a change: a dry run.

        Read-only clients may call this, so it changes nothing, takes no lock and probes no node.

        Raises:
            AdminError: The change is not possible, as far as this node can tell.
        """
        if not (request.kind == Kind.ABORT and request.campaign):
            require_leader(self._node)
        now = self._node.raft.prs.to_conf_state()
        joint = bool(now.voters_outgoing)
        ends = request.kind in (Kind.ABORT, Kind.FINALIZE)
        facts, proposed = self._node.cluster.facts(), frozenset[int]()
        if request.kind == Kind.ABORT and self.planned.request and not joint:
            check_expected_config(request, now)
            reply = self.outcomes.with_current_state(MemberChangeReply())
        elif ends or (joint and request.kind == Kind.CHANGE and leads_to(request, now)):
            reply = self.outcomes.preview_end(request, self._joint_to_end(request))
            proposed = frozenset(() if request.kind == Kind.ABORT else now.voters)
        elif self._continues(request, now):
            reply = self.outcomes.preview_end(request, now)
            proposed = frozenset(now.voters)
        elif _is_begun(request, now):
            reply = self.outcomes.with_current_state(
                MemberChangeReply(unchanged=reached(request, now))
            )
        elif request.kind == Kind.SET_ADDR:
            check_expected_config(request, now)
            _require_member(request.id, now)
            reply = self.outcomes.with_current_state(MemberChangeReply())
        else:
            target = self._target(request, now)
            addresses = self._addresses(request, target.ids - member_ids(now))
            reply = self._preview(request, now, target, facts)
            reply.addrs.update(addresses)
            proposed = target.voters
        if proposed and not request.unsafe and (waits := obstacles(facts, proposed)):
            reply.warnings.append(f"the change would wait: {in_text(waits.values())}")
        reply.dry_run = True
        if request.kind in (Kind.ADD, Kind.ADD_LEARNER, Kind.ADD_VOTER):
            reply.started = self._is_started(request.id)
        return reply

    def _is_started(self, node_id: int) -> bool:
        node, found = self._node, self._explain(node_id)
        announced = self._book.announced_since(node_id, node.loop.time() - RECENT_MS / 1000)
        return announced or node.cluster.reachable(node_id) or (found is not None and found.started)

    # --- accepting a request, on the leader -----------------------------------------------------

    async def record(self, request: MemberChangeRequest, seconds: float) -> MemberChangeReply:
        """Validate a change and record it in the log, so that it survives this node's failure."""
        deadline = asyncio.get_running_loop().time() + seconds
        if request.kind == Kind.ABORT:
            return await self.abort.as_leader(request, deadline)
        repeats = self._repeats_change(request)
        arrival = _Arrival(
            self._node.leading_term,
            self.abort.count,
            self.abort.accepted,
            request if repeats else None,
            kept_as_learners(request, self._node.raft.prs.to_conf_state()),
        )
        await self._until_settled(deadline, request.kind == Kind.FINALIZE)
        if not repeats and self.abort.count == arrival.aborts:
            require_leader(self._node)  # The next leader may take it as a new request.
        async with self._checking:
            while (reply := await self._attempt(request, deadline, arrival)) is None:
                await self._until_step_applied(request, deadline, arrival)
                await self._until_settled(deadline, False)
            return reply

    async def _attempt(
        self, request: MemberChangeRequest, deadline: float, arrival: _Arrival
    ) -> MemberChangeReply | None:
        """Check and record a request; return None if a step has made the check obsolete."""
        if self._node.leading_term != arrival.term and request.kind != Kind.SET_ADDR:
            self._require_not_aborted(arrival)  # The next leader may not know of it.
        require_term(self._node, arrival.term)
        now = self._node.raft.prs.to_conf_state()
        if request.kind == Kind.SET_ADDR:
            return await self._set_address(request, now, deadline, arrival)
        if request.kind == Kind.FINALIZE:
            return await self._finalize(request, deadline, arrival)
        return await self._change(request, now, deadline, arrival)

    def _repeats_change(self, request: MemberChangeRequest) -> bool:
        """Return whether a request asks for the change that is in progress."""
        now = self._node.raft.prs.to_conf_state()
        return self.planned.is_recorded(request) or will_reach(request, now)

    def _continues(self, request: MemberChangeRequest, now: ConfState) -> bool:
        """Return whether a request only has to wait for an automatic Finalize."""
        # A `member change` acts as a finalize, and only that can force a joint configuration.
        if request.kind == Kind.CHANGE or request.unsafe or holds(request):
            return False
        ends = now.auto_leave and not self._node.unapplied("ROLLBACK")
        return ends and will_reach(request, now) and not _is_begun(request, now)

    def _require_not_overtaken(self, arrival: _Arrival) -> None:
        """Refuse a request if an abort has arrived since, or may have at another leader."""
        self._require_not_aborted(arrival)
        require_term(self._node, arrival.term)

    def _require_not_aborted(self, arrival: _Arrival) -> None:
        """Refuse a request after an abort, unless its change has gone on in spite of that."""
        request, now = arrival.repeated, self._node.raft.prs.to_conf_state()
        goes_on = request is not None and (self._repeats_change(request) or _is_begun(request, now))
        if not goes_on or self.abort.accepted != arrival.accepted_aborts:
            self.abort.require_none_since(arrival.aborts)

    async def _until_settled(self, deadline: float, ends: bool) -> None:
        """Wait until no membership entry is pending, as one may be just after an election.

        Unless the request ``ends`` a joint configuration, also wait for an automatic one to end.
        """
        node = self._node
        now = asyncio.get_running_loop().time()
        await node.until(
            lambda: (
                not node.is_leader
                or (self.planned.is_settled() and (ends or not node.raft.prs.auto_leave))
            ),
            min(deadline, now + _SETTLE_ELECTIONS * node.election_timeout),
        )

    async def _until_step_applied(
        self, request: MemberChangeRequest, deadline: float, arrival: _Arrival
    ) -> None:
        """Wait for the membership entry in flight: a plan after it could outlive its change."""
        node = self._node
        if await node.until(
            lambda: not node.raft.membership_log or node.leading_term != arrival.term, deadline
        ):
            return
        raise AdminError(
            Code.TIMEOUT_UNKNOWN if self._repeats_change(request) else Code.CONF_PENDING,
            "a step of the change in progress is in the log, but is not committed yet",
            hint="see `raftctl member status`",
        )

    def _has_moved_on(self, before: ConfState, plan: MemberChangeRequest | None) -> bool:
        """Return whether the configuration or the plan is another one, or is about to be."""
        raft = self._node.raft
        is_same = raft.prs.config_index == before.config_index and self.planned.request == plan
        return bool(raft.membership_log) or not is_same

    async def _change(
        self, request: MemberChangeRequest, before: ConfState, deadline: float, arrival: _Arrival
    ) -> MemberChangeReply | None:
        known, former_plan = member_ids(before), self.planned.request
        if (continues := self._continues(request, before)) or _is_begun(request, before):
            for node_id, address in (await self._check_addresses(request, known)).items():
                await self._replicate_address(request, node_id, address, deadline)
            if continues:
                self._require_not_overtaken(arrival)
                reply = self.outcomes.preview_end(request, before)
                reply.index = before.config_index
                return reply
            return self.outcomes.with_current_state(
                MemberChangeReply(unchanged=reached(request, before))
            )
        if before.voters_outgoing and request.kind == Kind.CHANGE and leads_to(request, before):
            end = Kind(kind=Kind.FINALIZE, unsafe=request.unsafe)
            if not before.auto_leave:  # Otherwise this request may have begun it.
                end.repeats_after, end.expect_config = request.repeats_after, request.expect_config
            return await self._finalize(end, deadline, arrival)
        target = self._target(request, before)
        if promoted := arrival.kept & {*before.voters}:
            raise AdminError(
                Code.PRECONDITION,
                f"node {ids_in_words(promoted)} became a voter while this request was being "
                "checked, and would be removed by it, so it was not recorded",
                hint="see `raftctl member list`, and name that node in --voters or --learners",
            )
        moved = await self._check_addresses(request, known)
        if request.kind == Kind.PROMOTE and not request.wait and not request.unsafe:
            await self._require_caught_up(request.id, deadline)
        addresses = self._addresses(request, target.ids - known)
        probed = {*target.voters, *addresses}
        unreachable = await self._reach.unreachable(probed, addresses | moved)
        self._require_not_overtaken(arrival)
        if self._has_moved_on(before, former_plan):
            return None
        reply = self._preview(request, before, target, self._facts(probed, unreachable))
        reply.addrs.update(addresses | moved)
        # Only now, so that a refused request changes nothing.
        for node_id, address in moved.items():
            await self._replicate_address(request, node_id, address, deadline)
        # After the last wait, during which an abort may have come.
        self._require_not_overtaken(arrival)
        if self._has_moved_on(before, former_plan):
            return None
        if self.planned.may_revive(request):
            raise AdminError(
                Code.CANCELLED,
                "the leader's answer was lost, and the change may have been aborted or followed by "
                "another one since, so it was not begun again",
                hint="see `raftctl member status`, and repeat the command if you want the change",
            )
        plan = _plan_of(request)
        for node_id, address in addresses.items():
            plan.addrs[node_id] = address
        reply.index = await self.planned.record(plan, _seconds_left(deadline))
        voters, present = target.voters_after(request), frozenset(before.voters)
        # What the reply promises must not rest on a member that has just frozen.
        if voters != present and not request.unsafe:
            facts = await self._roll_call(voters | present, deadline)
            missing = {**facts.missing, **unreachable.reasons}
            _judge(reply, request, target, replace(facts, missing=missing))
        silent = {k: why for k, why in unreachable.reasons.items() if k not in voters}
        reply.silent_learners.update(silent)
        reply.warnings.extend(learner_warnings(reply))
        return reply

    async def _roll_call(self, voters: frozenset[int], deadline: float) -> Facts:
        """Return the facts after a roll call. If another node leads by then, no voter counts."""
        with self.planned.holding():  # Or this leader might hand over before it has the result.
            facts = await self.planned.roll_call.take(voters, deadline)
        if facts is None:
            unknown = dict.fromkeys(voters, Lag("was not checked, because the leader changed"))
            facts = replace(self._node.cluster.facts(), lagging=unknown)
        return facts

    def _target(self, request: MemberChangeRequest, before: ConfState) -> Target:
        """Return the configuration that a request asks for; AdminError if it is not possible."""
        if before.voters_outgoing:
            raise AdminError(
                Code.ALREADY_JOINT,
                f"the cluster is between two configurations since entry {before.begin_index}: from "
                f"voters {ids_in_words(before.voters_outgoing)} to {ids_in_words(before.voters)}",
            )
        if not self._is_in_progress(request):
            check_expected_config(request, before)
        target = target_of(request, before)
        returning = sorted((target.ids - member_ids(before)) & {*before.removed})
        if returning:
            raise AdminError(
                Code.REMOVED_MEMBER, f"id {returning[0]} has left the cluster and may not return"
            )
        return target

    def _preview(
        self, request: MemberChangeRequest, before: ConfState, target: Target, facts: Facts
    ) -> MemberChangeReply:
        """Build the reply that previews a change; raise AdminError if it needs absent nodes."""
        # A recorded change continues anyway, and waits for the nodes that it needs.
        if not request.unsafe and not self.planned.is_recorded(request):
            hint = f"{_repair_missing(target.voters, facts)}; --force skips this check"
            require_majority(target.voters, facts.missing, hint)
            _require_new_voters(target.voters - {*before.voters}, facts)
        reply = MemberChangeReply(
            phase=self.phase,
            before=configuration_message(before),
            after=configuration_message(target.state()),
            leader_leaves=self._node.id not in target.voters,
            addrs=self._book.of(target.ids),
        )
        _judge(reply, request, target, facts)
        return reply

    def _facts(self, probed: Collection[int], unreachable: Unreachable) -> Facts:
        """Return this node's facts, in which the nodes ``probed`` are as the probes found them."""
        facts = self._node.cluster.facts()
        missing = {k: why for k, why in facts.missing.items() if k not in probed}
        # A member that answers a probe, but not on its link, is still of no use.
        unlinked = {k: Lag(f"is not connected: {why}") for k, why in facts.missing.items()}
        return replace(
            facts,
            missing={**missing, **unreachable.reasons},
            remedies={**facts.remedies, **unreachable.remedies},
            lagging={**facts.lagging, **unlinked},
        )

    def _is_in_progress(self, request: MemberChangeRequest) -> bool:
        """Return whether this change is already in progress; raise AdminError if another is."""
        planned = self.planned.request
        if planned is None or self.planned.is_recorded(request):
            return planned is not None
        waits = in_text(self.planned.waits_for().values())
        raise AdminError(
            Code.CONF_PENDING,
            f"another change is being carried out: {change_in_words(planned)}"
            f"{f'; it waits: {waits}' if waits else ''}",
            hint="wait for it with `raftctl wait stable-config`, or give it up with "
            "`raftctl member abort`",
            retryable=False,
        )

    async def _require_caught_up(self, node_id: int, deadline: float) -> None:
        """Raise LEARNER_LAGGING if a learner cannot be promoted now.

        Waits a moment, because it may just have been added, or this node just elected.
        """
        node, roll_call = self._node, self.planned.roll_call
        give_up = min(deadline, node.loop.time() + roll_call.patience)
        while node_id in own_problems(node.cluster.facts()) and node.loop.time() < give_up:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
        facts = await self._roll_call(frozenset((node_id,)), deadline)
        require_leader(self._node)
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

    # --- addresses ------------------------------------------------------------------------------

    def _addresses(self, request: MemberChangeRequest, new: Iterable[int]) -> dict[int, str]:
        """Return the address of every new member; AdminError if one is not known."""
        now = asyncio.get_running_loop().time()
        given = addresses_in(request)
        found = {one: given.get(one) or self._book.find(one, now) for one in sorted(new)}
        missing = [node_id for node_id, address in found.items() if not address]
        for node_id in missing:
            if seen := self._explain(node_id):
                raise AdminError(
                    Code.UNKNOWN_MEMBER,
                    f"the address of node {node_id} is not known, and {seen.problem.text}",
                    hint=f"for node {node_id}: {seen.problem.advice}; then repeat the command, "
                    "with the node's address if it has no --join",
                )
        if missing:
            raise AdminError(
                Code.UNKNOWN_MEMBER,
                f"the address of node {ids_in_words(missing)} is not known",
                hint=f"start it with `raftd --id {missing[0]} --join ...`, which announces its "
                f"address, or give it: `member add {missing[0]} HOST:PORT`, or --addr "
                f"{missing[0]}=HOST:PORT with `member change` and `member begin`",
            )
        return found

    async def _check_addresses(
        self, request: MemberChangeRequest, known: Collection[int]
    ) -> dict[int, str]:
        """Verify a request's addresses; return the ones that are new for a ``known`` member."""
        moved = {}
        for node_id, address in addresses_in(request).items():
            if self._book.replicated.get(node_id) == address:
                continue
            try:
                await self._reach.check(node_id, address)
            except OSError as error:
                answers = node_id == self._node.id or self._node.cluster.reachable(node_id)
                if node_id in known and answers:
                    raise _no_answer_error(node_id, address, error) from None
            if node_id in known:
                moved[node_id] = address
        return moved

    async def _set_address(
        self, request: MemberChangeRequest, now: ConfState, deadline: float, arrival: _Arrival
    ) -> MemberChangeReply:
        check_expected_config(request, now)
        _require_member(request.id, now)
        try:
            await self._reach.check(request.id, request.addr)
        except OSError as error:
            if not request.unsafe:
                raise _no_answer_error(request.id, request.addr, error) from None
        require_term(self._node, arrival.term)
        index = await self._replicate_address(request, request.id, request.addr, deadline)
        return MemberChangeReply(index=index)

    async def _replicate_address(
        self, request: MemberChangeRequest, node_id: int, address: str, deadline: float
    ) -> int:
        differs = self._book.replicated.get(node_id) != address
        if differs and self.planned.may_undo_address(request, node_id):
            raise AdminError(
                Code.CANCELLED,
                f"the leader's answer was lost, and the address of node {node_id} may have been "
                "changed since, so it was left as it is",
                hint="see `raftctl member list`, and repeat the command if you want this address",
            )
        command = ControlCommand()
        command.set_addr.id, command.set_addr.addr = node_id, address
        with self.planned.holding():  # Or a Begin could follow it with the former address.
            applied = await self._node.proposals.control(command, _seconds_left(deadline))
        if applied.outcome != ApplyOutcome.APPLIED:
            raise AdminError(Code.UNKNOWN_MEMBER, f"node {node_id} is not a member any more")
        return applied.index

    # --- ending a joint configuration -----------------------------------------------------------

    def _joint_to_end(self, request: MemberChangeRequest) -> ConfState:
        """Return the joint configuration; AdminError if there is none that the request may end."""
        now = require_joint(request, self._node.raft.prs.to_conf_state())
        if request.kind != Kind.ABORT and prepares(self.planned.request, now):
            self._is_in_progress(request)  # Refuses it: its record would replace the plan.
        return now

    async def _finalize(
        self, request: MemberChangeRequest, deadline: float, arrival: _Arrival
    ) -> MemberChangeReply:
        before = self._joint_to_end(request)
        voters = frozenset(before.voters)
        if not request.unsafe and not request.wait:
            facts = self._facts(voters, await self._reach.unreachable(voters, {}))
            undo = "; or go back with `raftctl member abort`" if can_roll_back(facts) else ""
            if facts.config.config_index == before.config_index:
                require_majority(voters, facts.missing, _repair_missing(voters, facts) + undo)
        if self._node.unapplied("FINALIZE"):
            await self._until_step_applied(request, deadline, arrival)
        reply, now = self.outcomes.preview_end(request, before), self._node.raft.prs.to_conf_state()
        has_ended = now.config_index != before.config_index
        if has_ended and ({*voters}, {*reply.after.learners}) == ({*now.voters}, {*now.learners}):
            reply.index = now.config_index
            return reply
        self._require_not_overtaken(arrival)
        if has_ended:
            raise superseded(now, may_be_done=True)
        if self._node.unapplied("ROLLBACK"):
            raise AdminError(
                Code.CANCELLED,
                "the change is being aborted, so this request was not recorded",
                hint="see `raftctl member status`",
            )
        reply.index = await self.planned.record(_plan_of(request), _seconds_left(deadline))
        if not request.unsafe and voters != {*before.voters_outgoing}:
            facts = await self._roll_call(voters | {*before.voters_outgoing}, deadline)
            judge_outcome(reply, facts, voters)
        return reply


def _judge(
    reply: MemberChangeReply, request: MemberChangeRequest, target: Target, facts: Facts
) -> None:
    """Put into ``reply`` what the voters tolerate before and after a change."""
    present, voters = frozenset(reply.before.voters), target.voters_after(request)
    awaited = voters - present
    if request.unsafe and request.kind != Kind.ADD:
        # Nothing is known of a node that is not a member yet, and it votes at once.
        unknown = dict.fromkeys(awaited - {*reply.before.learners}, Lag("has no entries yet"))
        facts, awaited = replace(facts, lagging={**facts.lagging, **unknown}), frozenset()
    elif request.kind == Kind.ADD and not request.wait:
        awaited -= facts.missing.keys()
    reply.quorum_before.CopyFrom(quorum_of(facts, present))
    judge_outcome(reply, facts, voters, awaited)


def _plan_of(request: MemberChangeRequest) -> MemberChangeRequest:
    """Return a copy of a request for the log, which does not record that it was repeated."""
    plan = MemberChangeRequest()
    plan.CopyFrom(request)
    plan.DiscardUnknownFields()  # Another version of protobuf may refuse them.
    plan.repeats_after = 0
    return plan


def _seconds_left(deadline: float) -> float:
    return deadline - asyncio.get_running_loop().time()


def _is_begun(request: MemberChangeRequest, now: ConfState) -> bool:
    """Return whether a change is complete, or will complete without another request."""
    awaited = request.kind == Kind.ADD and request.id in now.awaiting_promotion
    return awaited or (reached(request, now) and not (holds(request) and now.auto_leave))


def _require_member(node_id: int, now: ConfState) -> None:
    if node_id not in member_ids(now):
        raise AdminError(Code.UNKNOWN_MEMBER, f"node {node_id} is not a member")


def _no_answer_error(node_id: int, address: str, error: OSError) -> AdminError:
    return AdminError(
        Code.MEMBER_UNREACHABLE,
        f"node {node_id} does not answer at {address} ({in_words(error)}); "
        "its address was not changed",
        hint=advice_for(error)
        or "check the address; if the node moves there later, stop it first, and then run "
        "`raftctl member set-addr --force`",
        retryable=False,
    )


def _require_new_voters(new: Collection[int], facts: Facts) -> None:
    """Raise UNSAFE_RECONFIG if a new voter is unreachable: the change would wait for it."""
    missing = min(facts.missing.keys() & new, default=0)
    if missing:
        hint = f"start it if it is down (raftd --id {missing} --join ...), or check its address"
        raise AdminError(
            Code.UNSAFE_RECONFIG,
            f"node {missing} does not answer ({facts.missing[missing]}), so it cannot become a "
            "voter; nothing was changed",
            hint=f"{own_problems(facts)[missing].advice or hint}; then repeat the command",
        )


def _repair_missing(voters: Collection[int], facts: Facts) -> str:
    missing = facts.missing.keys() & voters
    return repairs({k: problem for k, problem in own_problems(facts).items() if k in missing})
