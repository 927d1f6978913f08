"""Membership requests: the leader validates and records them, and any member can await them.

`raftd.membership.planned` carries out a recorded change.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from raft import ConfChangeError, ConfChangeReason, Error, InvalidState, ProposalDropped, majority
from raft.eraftpb import ConfState, member_ids
from raftd.consensus.health import MemberStatus, out_of_sync
from raftd.consensus.loop import RaftLoop
from raftd.membership.addresses import AddressBook
from raftd.membership.planned import POLL_SECONDS, PlannedChange, win_for_rollback
from raftd.membership.reach import Probe, Reachability, quorum_of, require_majority
from raftd.membership.target import Kind, Target, addresses_in, leads_to, reached, target_of
from raftd.state_machine.applier import ApplyOutcome
from raftd.storage.entry_text import change_in_words, ids_in_words
from raftd.transport.dial import in_words
from raftwire.errors import AdminError, Code, Outcome
from raftwire.peer import ControlCommand
from raftwire.proto.admin_pb2 import Configuration, MemberChangeReply, MemberChangeRequest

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
        self, node: RaftLoop, planned: PlannedChange, book: AddressBook, probe: Probe
    ) -> None:
        self._node = node
        self.planned = planned
        self._book = book
        self._reach = Reachability(node, book, probe)
        self._checking = asyncio.Lock()

    @property
    def phase(self) -> str:
        """The phase of the current change, as in ``MemberStatusReply``."""
        # A removed node never receives the end of the change that removed it.
        member = self._node.cluster.status is MemberStatus.MEMBER
        return phase_of(self._node, member and self.planned.request is not None)

    def describe(self, request: MemberChangeRequest) -> MemberChangeReply:
        """Return the expected result of a change: a dry run.

        Read-only clients may call this, so it changes nothing, takes no lock and probes no node.

        Raises:
            AdminError: The change is not possible, as far as this node can tell.
        """
        if not (request.kind == Kind.ABORT and request.campaign):
            self._require_leader()
        now = self._node.raft.prs.to_conf_state()
        joint = bool(now.voters_outgoing)
        ends = request.kind in (Kind.ABORT, Kind.FINALIZE)
        if request.kind == Kind.ABORT and self.planned.request and not joint:
            _check_expected_config(request, now)
            reply = self._with_current_state(MemberChangeReply())
        elif ends or (joint and request.kind == Kind.CHANGE and leads_to(request, now)):
            reply = self._preview_end(request, self._require_joint(request))
        elif _is_begun(request, now):
            reply = self._with_current_state(MemberChangeReply(unchanged=reached(request, now)))
        elif request.kind == Kind.SET_ADDR:
            _check_expected_config(request, now)
            _require_member(request.id, now)
            reply = self._with_current_state(MemberChangeReply())
        else:
            target = self._target(request, now)
            addresses = self._addresses(request, target.ids - member_ids(now))
            missing = self._node.cluster.missing()
            unreachable = {k: why for k, why in missing.items() if k in target.future_voters}
            reply = self._preview(request, now, target, addresses, unreachable)
        reply.dry_run = True
        return reply

    # --- accepting a request, on the leader -----------------------------------------------------

    async def record(self, request: MemberChangeRequest, seconds: float) -> MemberChangeReply:
        """Validate a change and record it in the log, so that it survives this node's failure."""
        deadline = asyncio.get_running_loop().time() + seconds
        await self._until_settled(deadline, request.kind in (Kind.ABORT, Kind.FINALIZE))
        if request.kind == Kind.ABORT:
            return await self._abort(request, deadline)
        async with self._checking:
            self._require_leader()
            now = self._node.raft.prs.to_conf_state()
            if request.kind == Kind.SET_ADDR:
                return await self._set_address(request, now, deadline)
            if request.kind == Kind.FINALIZE:
                return await self._finalize(request, deadline)
            return await self._change(request, now, deadline)

    def _require_leader(self) -> None:
        node = self._node
        if not node.is_leader:
            raise AdminError(
                Code.NOT_LEADER,
                f"node {node.id} does not lead; the leader is {node.raft.leader_id or 'unknown'}",
            )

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
        self._require_leader()

    async def _change(
        self, request: MemberChangeRequest, before: ConfState, deadline: float
    ) -> MemberChangeReply:
        known = member_ids(before)
        if _is_begun(request, before):
            for node_id, address in (await self._check_addresses(request, known)).items():
                await self._replicate_address(node_id, address, deadline)
            return self._with_current_state(MemberChangeReply(unchanged=reached(request, before)))
        if before.voters_outgoing and request.kind == Kind.CHANGE and leads_to(request, before):
            end = Kind(kind=Kind.FINALIZE, unsafe=request.unsafe)
            return await self._finalize(end, deadline)
        target = self._target(request, before)
        moved = await self._check_addresses(request, known)
        if request.kind == Kind.PROMOTE and not request.wait:
            await self._require_caught_up(request.id, deadline)
        addresses = self._addresses(request, target.ids - known)
        unreachable = await self._reach.unreachable(
            {*target.future_voters, *addresses}, addresses | moved
        )
        reply = self._preview(request, before, target, addresses | moved, unreachable)
        # Only now, so that a refused request changes nothing.
        for node_id, address in moved.items():
            await self._replicate_address(node_id, address, deadline)
        plan = MemberChangeRequest()
        plan.CopyFrom(request)
        for node_id, address in addresses.items():
            plan.addrs[node_id] = address
        reply.index = await self.planned.record(plan, _seconds_left(deadline))
        return reply

    def _target(self, request: MemberChangeRequest, before: ConfState) -> Target:
        """Return the configuration that a request asks for; AdminError if it is not possible."""
        if before.voters_outgoing:
            raise AdminError(
                Code.ALREADY_JOINT,
                f"the cluster is between two configurations since entry {before.begin_index}: from "
                f"voters {ids_in_words(before.voters_outgoing)} to {ids_in_words(before.voters)}",
            )
        if not self._is_in_progress(request):
            _check_expected_config(request, before)
        target = target_of(request, before)
        returning = sorted((target.ids - member_ids(before)) & {*before.removed})
        if returning:
            raise AdminError(
                Code.REMOVED_MEMBER, f"id {returning[0]} has left the cluster and may not return"
            )
        return target

    def _preview(
        self,
        request: MemberChangeRequest,
        before: ConfState,
        target: Target,
        addresses: Mapping[int, str],
        unreachable: Mapping[int, str],
    ) -> MemberChangeReply:
        """Build the reply that previews a change; raise AdminError if the change is unsafe."""
        facts = self._node.cluster.facts()
        not_in_sync = out_of_sync(facts)
        # A new voter catches up before it votes, unless the request skips that.
        lagging = {k: why for k, why in not_in_sync.items() if k in before.voters or request.unsafe}
        unproven = target.voters - member_ids(before) if request.unsafe else ()
        reply = MemberChangeReply(
            phase=self.phase,
            before=configuration_message(before),
            after=configuration_message(target.state()),
            quorum_before=quorum_of(before.voters, facts.missing, not_in_sync),
            quorum_after=quorum_of(target.future_voters, unreachable, {*lagging, *unproven}),
            leader_leaves=self._node.id not in target.voters,
        )
        _add_warnings(reply, target.future_voters, unreachable, lagging)
        # A recorded change continues anyway, and waits for the nodes that it needs.
        if not request.unsafe and not self._is_planned(request):
            require_majority(target.voters, unreachable)
            _require_new_voters(target.voters - {*before.voters}, unreachable)
        self._set_addresses(reply, target.ids, addresses)
        return reply

    def _is_in_progress(self, request: MemberChangeRequest) -> bool:
        """Return whether this change is already in progress; raise AdminError if another is."""
        planned = self.planned.request
        if planned is None or self._is_planned(request):
            return planned is not None
        raise AdminError(
            Code.CONF_PENDING,
            f"another change is being carried out: {change_in_words(planned)}"
            f"{self.planned.waits_in_words()}",
            hint="wait for it with `raftctl wait stable-config`, or give it up with "
            "`raftctl member abort`",
            retryable=False,
        )

    def _is_planned(self, request: MemberChangeRequest) -> bool:
        """Return whether this is the recorded change, ignoring addresses and safety flags."""
        planned = self.planned.request
        return planned is not None and change_in_words(planned) == change_in_words(request)

    async def _require_caught_up(self, node_id: int, deadline: float) -> None:
        """Raise LEARNER_LAGGING if a learner is too far behind to be promoted.

        Waits up to an election timeout, because a new leader does not know its progress yet.
        """
        node = self._node
        wait_until = min(deadline, asyncio.get_running_loop().time() + node.election_timeout)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(wait_until):
                while node.is_leader and self.planned.lag(node_id):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_SECONDS)
        self._require_leader()
        lag = self.planned.lag(node_id)
        if lag:
            matched, last = node.raft.prs.progress[node_id].matched, node.raft.raft_log.last_index()
            raise AdminError(
                Code.LEARNER_LAGGING,
                f"node {node_id} {lag}; at most {self.planned.lag_max} entries may be missing",
                hint=f"wait for it with `raftctl member promote {node_id} --wait`, and watch it "
                "with `raftctl progress`",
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
        self, request: MemberChangeRequest, now: ConfState, deadline: float
    ) -> MemberChangeReply:
        _check_expected_config(request, now)
        _require_member(request.id, now)
        try:
            await self._reach.check(request.id, request.addr)
        except OSError as error:
            if not request.unsafe:
                raise _no_answer_error(request.id, request.addr, error) from None
        index = await self._replicate_address(request.id, request.addr, deadline)
        return MemberChangeReply(index=index)

    async def _replicate_address(self, node_id: int, address: str, deadline: float) -> int:
        command = ControlCommand()
        command.set_addr.id, command.set_addr.addr = node_id, address
        applied = await self._node.proposals.control(command, _seconds_left(deadline))
        if applied.outcome != ApplyOutcome.APPLIED:
            raise AdminError(Code.UNKNOWN_MEMBER, f"node {node_id} is not a member any more")
        return applied.index

    def _set_addresses(
        self, reply: MemberChangeReply, ids: Iterable[int], more: Mapping[int, str]
    ) -> None:
        known = {**self._book.replicated, **more}
        reply.addrs.update({node_id: known[node_id] for node_id in known.keys() & ids})

    # --- ending a joint configuration -----------------------------------------------------------

    async def _finalize(self, request: MemberChangeRequest, deadline: float) -> MemberChangeReply:
        before = self._require_joint(request)
        if not request.unsafe and not request.wait:
            # A finalize cannot be undone once it is in the log.
            require_majority(
                before.voters,
                await self._reach.unreachable(before.voters, {}),
                hint="bring them back, or go back with `raftctl member abort`; --unsafe skips this "
                "check, and then there is no way back",
            )
        reply = self._preview_end(request, before)
        reply.index = await self.planned.record(request, _seconds_left(deadline))
        return reply

    async def _abort(self, request: MemberChangeRequest, deadline: float) -> MemberChangeReply:
        """Cancel the planned change, or roll back the joint configuration."""
        node = self._node
        if self.planned.request is not None and not node.raft.prs.is_in_membership_change():
            _check_expected_config(request, node.raft.prs.to_conf_state())
            if not self.planned.is_settled():
                raise AdminError(
                    Code.CONF_PENDING,
                    "a step of the change may be in the log, and cannot be taken back until it is "
                    "committed",
                )
            index = await self.planned.record(None, _seconds_left(deadline))
            return self._with_current_state(MemberChangeReply(index=index))
        before = self._require_joint(request)
        reply = self._preview_end(request, before)
        node.call(node.raw.propose_rollback)
        await self._until_ended(reply, deadline)
        return reply

    async def abort_by_force(self, deadline: float) -> MemberChangeReply:
        """Campaign among the old voters alone, then roll back the joint configuration.

        Raises:
            ConfChangeError: This node may not campaign.
            AdminError: It is not elected.
        """
        request = MemberChangeRequest(kind=Kind.ABORT)
        before = self._require_joint(request)
        reply = self._preview_end(request, before)
        await win_for_rollback(self._node, before.voters_outgoing, deadline)
        await self._until_ended(reply, deadline)
        return reply

    def _require_joint(self, request: MemberChangeRequest) -> ConfState:
        before = self._node.raft.prs.to_conf_state()
        if not before.voters_outgoing:
            raise AdminError(Code.NOT_JOINT, "the cluster is not between two configurations")
        _check_expected_config(request, before)
        return before

    def _preview_end(self, request: MemberChangeRequest, before: ConfState) -> MemberChangeReply:
        """Describe the configuration after finalizing or aborting the joint change."""
        after = ConfState(voters=before.voters, learners=[*before.learners, *before.learners_next])
        if request.kind == Kind.ABORT:
            after = ConfState(voters=before.voters_outgoing, learners=before.learners_outgoing)
        facts = self._node.cluster.facts()
        return MemberChangeReply(
            phase=self.phase,
            before=configuration_message(before),
            after=configuration_message(after),
            quorum_after=quorum_of(after.voters, facts.missing, out_of_sync(facts)),
            leader_leaves=self._node.id not in after.voters,
        )

    # --- waiting for the outcome, on any member -------------------------------------------------

    async def complete(
        self, request: MemberChangeRequest, reply: MemberChangeReply, deadline: float
    ) -> None:
        """Wait for a recorded change to complete, and update ``reply``; or raise AdminError."""
        if request.kind == Kind.FINALIZE:
            await self._until_ended(reply, deadline)
        elif request.kind == Kind.SET_ADDR:
            await self._until(lambda: self._has_applied(reply.index), deadline)
            self._with_current_state(reply)
        elif request.kind != Kind.ABORT:
            await self._until(lambda: self._is_complete(request, reply), deadline)
            now = self._node.cluster.configuration()
            if not reached(request, now):
                self._require_removed_by(reply, now)
            self._with_current_state(reply)
            if request.kind == Kind.ADD and request.wait and reply.HasField("quorum_after"):
                self._update_quorum(reply, now)

    async def ended(
        self, request: MemberChangeRequest, before: ConfState, deadline: float
    ) -> MemberChangeReply:
        """Wait for a finalize or an abort to take effect, and return its reply; see `complete`."""
        reply = self._preview_end(request, before)
        await self._until_ended(reply, deadline)
        return reply

    def _has_applied(self, index: int) -> bool:
        return self._node.raft.raft_log.applied >= index

    def _is_complete(self, request: MemberChangeRequest, reply: MemberChangeReply) -> bool:
        node = self._node
        if node.cluster.outside:
            return True
        if not self._has_applied(reply.index) or self._is_planned(request):
            return False
        now = node.raft.prs.to_conf_state()
        if request.kind == Kind.ADD and request.wait and request.id in now.awaiting_promotion:
            return False
        return not now.voters_outgoing or reached(request, now)

    async def _until_ended(self, reply: MemberChangeReply, deadline: float) -> None:
        """Wait until this node sees the joint configuration end.

        A removed node may never learn that the last entry is committed. Being refused by its peers
        as a former member counts as well.
        """
        node, prs = self._node, self._node.raft.prs
        await self._until(
            lambda: (
                node.cluster.status is MemberStatus.REMOVED
                or (
                    prs.config_index > reply.before.index
                    and not prs.is_in_membership_change()
                    and not self._is_planned(Kind(kind=Kind.FINALIZE))
                )
            ),
            deadline,
        )
        now = node.cluster.configuration()
        expected = {*reply.after.voters}, {*reply.after.learners}
        if ({*now.voters}, {*now.learners}) != expected:
            self._require_removed_by(reply, now)
        self._with_current_state(reply)

    def _require_removed_by(self, reply: MemberChangeReply, now: ConfState) -> None:
        """Raise AdminError for a change that is not in force here, unless it removed this node.

        A removed node may not receive the last entry of the change, so its removal is the evidence.
        That holds only for a change that leaves this node out.
        """
        node, after = self._node, reply.after
        if node.cluster.status is not MemberStatus.REMOVED:
            raise _superseded(now)
        if node.id in (*after.voters, *after.learners, *after.learners_next):
            raise AdminError(
                Code.NOT_MEMBER,
                f"node {node.id} was removed by another request, and cannot tell whether this "
                "change will be completed",
                hint="ask a member: raftctl member status",
                outcome=Outcome.UNKNOWN,
                retryable=False,
            )

    async def _until(self, holds: Callable[[], bool], deadline: float) -> None:
        if not await self._node.until(holds, deadline):
            raise AdminError(
                Code.TIMEOUT_UNKNOWN,
                "the change is recorded but not complete yet; the cluster continues it without "
                f"this request{self.planned.waits_in_words()}",
                hint="follow it with `raftctl member status`; give it up with "
                "`raftctl member abort`",
                outcome=Outcome.UNKNOWN,
            )

    def _with_current_state(self, reply: MemberChangeReply) -> MemberChangeReply:
        """Put the current configuration into ``reply``, and return it."""
        node = self._node
        state, reply.phase = node.raft.prs.to_conf_state(), self.phase
        if node.cluster.status is MemberStatus.REMOVED and state.voters_outgoing:
            # This node was removed by the change, and will not receive its last entry.
            state = node.cluster.reported_config or ConfState(
                voters=state.voters, learners=state.learners
            )
            reply.phase = "stable"
        reply.index, reply.term = state.config_index or reply.index, node.raft.term
        reply.after.CopyFrom(configuration_message(state))
        if not reply.HasField("before"):
            reply.before.CopyFrom(reply.after)
        self._set_addresses(reply, member_ids(state), {})
        return reply

    def _update_quorum(self, reply: MemberChangeReply, state: ConfState) -> None:
        """Recompute the quorum, because a node may have been started only after it was added."""
        facts = self._node.cluster.facts()
        voters = {*state.voters, *state.awaiting_promotion}
        # The leader has just seen the new voters catch up; their reports may not be here yet.
        lagging = {k: why for k, why in out_of_sync(facts).items() if k in reply.before.voters}
        missing = {k: why for k, why in facts.missing.items() if k in voters}
        reply.quorum_after.CopyFrom(quorum_of(voters, missing, lagging))
        del reply.warnings[:]
        _add_warnings(reply, voters, missing, lagging)


def _seconds_left(deadline: float) -> float:
    return deadline - asyncio.get_running_loop().time()


def _is_begun(request: MemberChangeRequest, now: ConfState) -> bool:
    """Return whether a change is complete, or will complete without another request."""
    awaited = request.kind == Kind.ADD and request.id in now.awaiting_promotion
    return awaited or reached(request, now)


def _check_expected_config(request: MemberChangeRequest, now: ConfState) -> None:
    if request.expect_config not in (0, now.config_index):
        raise AdminError(
            Code.PRECONDITION,
            f"the configuration was made by entry {now.config_index}, not {request.expect_config}",
        )


def _require_member(node_id: int, now: ConfState) -> None:
    if node_id not in member_ids(now):
        raise AdminError(Code.UNKNOWN_MEMBER, f"node {node_id} is not a member")


def _superseded(now: ConfState) -> AdminError:
    return AdminError(
        Code.CANCELLED,
        f"the change was ended by another request: the voters are {ids_in_words(now.voters)} since "
        f"entry {now.config_index}",
        hint="see `raftctl member status`",
    )


def _no_answer_error(node_id: int, address: str, error: OSError) -> AdminError:
    return AdminError(
        Code.MEMBER_UNREACHABLE,
        f"node {node_id} does not answer at {address} ({in_words(error)}); "
        "its address was not changed",
        hint="start it there first, or use `raftctl member set-addr --unsafe`",
        retryable=False,
    )


def _require_new_voters(new: Collection[int], unreachable: Mapping[int, str]) -> None:
    """Raise UNSAFE_RECONFIG if a new voter is unreachable: the change would wait for it."""
    missing = min(new & unreachable.keys(), default=0)
    if missing:
        raise AdminError(
            Code.UNSAFE_RECONFIG,
            f"node {missing} does not answer ({unreachable[missing]}), so it cannot become a "
            "voter; nothing was changed",
            hint=f"start it first (raftd --id {missing} --join ...), then repeat the command",
        )


def _add_warnings(
    reply: MemberChangeReply,
    ids: Collection[int],
    unreachable: Mapping[int, str],
    lagging: Mapping[int, str],
) -> None:
    voters = len(ids)
    if voters - majority(voters) == 0:
        reply.warnings.append(
            f"{voters} voter{'s' if voters > 1 else ''}: the new configuration tolerates no failure"
        )
    elif voters % 2 == 0:
        reply.warnings.append(f"{voters} voters tolerate no more failures than {voters - 1} would")
    if reply.leader_leaves:
        reply.warnings.append("the leader leaves: leadership is handed over first")
    reply.warnings.extend(
        f"node {node_id} does not answer: {why}" for node_id, why in unreachable.items()
    )
    reply.warnings.extend(
        f"node {node_id} {why}"
        for node_id, why in sorted(lagging.items())
        if node_id in ids and node_id not in unreachable
    )


def configuration_message(state: ConfState) -> Configuration:
    """Convert a ConfState to the admin protocol's Configuration."""
    return Configuration(
        joint=bool(state.voters_outgoing),
        voters=sorted(state.voters),
        learners=sorted(state.learners),
        voters_outgoing=sorted(state.voters_outgoing),
        learners_next=sorted(state.learners_next),
        auto_leave=state.auto_leave,
        index=state.config_index,
        promotable=sorted(state.awaiting_promotion),
        removed=sorted(state.removed),
        learners_outgoing=sorted(state.learners_outgoing),
        begin_index=state.begin_index,
        successor=state.successor,
    )


def phase_of(node: RaftLoop, planned: bool = False) -> str:
    """Return the phase of a change. ``planned`` means that one is recorded but has not begun."""
    raft, reported = node.raft, node.cluster.reported_config
    if reported is not None:
        return "joint" if reported.voters_outgoing else "stable"
    kinds = {change.kind.name for change in raft.membership_log}
    if raft.prs.is_in_membership_change():
        if "ROLLBACK" in kinds or raft.campaigns_for_rollback:
            return "aborting"
        return "leaving" if "FINALIZE" in kinds or raft.leave_joint.requested else "joint"
    if kinds:
        return "entering"
    return "preparing" if planned else "stable"
