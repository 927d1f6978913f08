"""Requests to change the membership: checked and recorded by the leader, awaited by any member.

How a recorded change is carried out: ``raftd.membership.planned``.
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
from raftd.membership.planned import LOOK_SECONDS, PlannedChange, in_words, win_for_rollback
from raftd.membership.reach import Probe, Reach, quorum_of, require_majority
from raftd.membership.target import Kind, Target, addresses_in, leads_to, reached, target_of
from raftd.storage.entry_text import ids_in_words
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
"""Election timeouts that a new leader may take to apply what it found in its log."""


def error_of(error: Error) -> AdminError:
    """Return a refusal of the core as clients read it."""
    if isinstance(error, ConfChangeError):
        return AdminError(_CODES[error.reason], error.message)
    if isinstance(error, InvalidState):
        return AdminError(Code.NOT_LEADER, str(error))
    if isinstance(error, ProposalDropped):
        return AdminError(Code.NO_LEADER, error.message)
    return AdminError(Code.INVALID_CONFIG, str(error))


class Membership:
    """Takes requests to change the membership, and the addresses of members."""

    def __init__(
        self, node: RaftLoop, planned: PlannedChange, book: AddressBook, probe: Probe
    ) -> None:
        self._node = node
        self.planned = planned
        self._book = book
        self._reach = Reach(node, book, probe)
        self._checking = asyncio.Lock()

    @property
    def phase(self) -> str:
        """Where a change stands, as in ``MemberStatusReply``."""
        # A node that has left does not receive the end of the change by which it left.
        member = self._node.cluster.status is MemberStatus.MEMBER
        return phase_of(self._node, member and self.planned.request is not None)

    def describe(self, request: MemberChangeRequest) -> MemberChangeReply:
        """Return what a change would lead to: a dry run.

        Clients that may only read can ask for it. So it changes nothing, waits for nothing, holds
        up no change and connects to no node.

        Raises:
            AdminError: The change is not possible, as far as this node can tell.
        """
        if not (request.kind == Kind.ABORT and request.campaign):
            self._require_leader()
        now = self._node.raft.prs.to_conf_state()
        joint = bool(now.voters_outgoing)
        ends = request.kind in (Kind.ABORT, Kind.FINALIZE)
        if request.kind == Kind.ABORT and self.planned.request and not joint:
            reply = self._filled(MemberChangeReply())
        elif ends or (joint and request.kind == Kind.CHANGE and leads_to(request, now)):
            reply = self._ending(request, self._require_joint(request))
        elif _is_begun(request, now):
            reply = self._filled(MemberChangeReply(unchanged=reached(request, now)))
        elif request.kind == Kind.SET_ADDR:
            _require_member(request.id, now)
            reply = self._filled(MemberChangeReply())
        else:
            target = self._target(request, now)
            addresses = self._addresses(request, target.ids - member_ids(now))
            missing = self._node.cluster.missing()
            unreachable = {k: why for k, why in missing.items() if k in target.future_voters}
            reply = self._checked(request, now, target, addresses, unreachable)
        reply.dry_run = True
        return reply

    # --- taking a request, as the leader --------------------------------------------------------

    async def record(self, request: MemberChangeRequest, seconds: float) -> MemberChangeReply:
        """Check a change and record it, so that it is carried out whatever happens to this node."""
        deadline = asyncio.get_running_loop().time() + seconds
        await self._settled(deadline, request.kind in (Kind.ABORT, Kind.FINALIZE))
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

    async def _settled(self, deadline: float, ends: bool) -> None:
        """Wait until it is known which configuration is in force: a moment after an election.

        And, unless the request ends a joint state, until one that ends by itself is over.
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
            await self._correct_addresses(request, known, deadline)
            return self._filled(MemberChangeReply(unchanged=reached(request, before)))
        if before.voters_outgoing and request.kind == Kind.CHANGE and leads_to(request, before):
            end = Kind(kind=Kind.FINALIZE, unsafe=request.unsafe)
            return await self._finalize(end, deadline)
        target = self._target(request, before)
        await self._correct_addresses(request, known, deadline)
        if request.kind == Kind.PROMOTE and not request.wait:
            await self._require_caught_up(request.id, deadline)
        addresses = self._addresses(request, target.ids - known)
        unreachable = await self._reach.unreachable({*target.future_voters, *addresses}, addresses)
        reply = self._checked(request, before, target, addresses, unreachable)
        plan = MemberChangeRequest()
        plan.CopyFrom(request)
        for node_id, address in addresses.items():
            plan.addrs[node_id] = address
        reply.index = await self.planned.record(plan, _left(deadline))
        return reply

    def _target(self, request: MemberChangeRequest, before: ConfState) -> Target:
        """Return the configuration that a request asks for; AdminError if it is not possible."""
        if before.voters_outgoing:
            raise AdminError(
                Code.ALREADY_JOINT,
                f"the cluster is between two configurations since entry {before.begin_index}: from "
                f"voters {ids_in_words(before.voters_outgoing)} to {ids_in_words(before.voters)}",
            )
        if not self._continues(request):
            _expect(request, before)
        target = target_of(request, before)
        back = sorted((target.ids - member_ids(before)) & {*before.removed})
        if back:
            raise AdminError(
                Code.REMOVED_MEMBER, f"id {back[0]} has left the cluster and may not return"
            )
        return target

    def _checked(
        self,
        request: MemberChangeRequest,
        before: ConfState,
        target: Target,
        addresses: Mapping[int, str],
        unreachable: Mapping[int, str],
    ) -> MemberChangeReply:
        """Return the answer to a change as known before it begins; AdminError if it is unsafe."""
        facts = self._node.cluster.facts()
        uncounted = out_of_sync(facts)
        # A new voter catches up before it votes, unless the request skips that.
        late = {k: why for k, why in uncounted.items() if k in before.voters or request.unsafe}
        unproven = target.voters - member_ids(before) if request.unsafe else ()
        reply = MemberChangeReply(
            phase=self.phase,
            before=configuration_message(before),
            after=configuration_message(target.state()),
            quorum_before=quorum_of(before.voters, facts.missing, uncounted),
            quorum_after=quorum_of(target.future_voters, unreachable, {*late, *unproven}),
            leader_leaves=self._node.id not in target.voters,
        )
        _warn(reply, target.future_voters, unreachable, late)
        # A change that is recorded continues in any case, and waits for the nodes that it needs.
        if not request.unsafe and not self._is_planned(request):
            require_majority(target.voters, unreachable)
            _require_new_voters(target.voters - {*before.voters}, unreachable)
        self._set_addresses(reply, target.ids, addresses)
        return reply

    def _continues(self, request: MemberChangeRequest) -> bool:
        """Return whether the same change is being carried out; AdminError if another one is."""
        planned = self.planned.request
        if planned is None or self._is_planned(request):
            return planned is not None
        raise AdminError(
            Code.CONF_PENDING,
            f"another change is being carried out: {in_words(planned)}"
            f"{self.planned.waits_in_words()}",
            hint="wait for it with `raftctl wait stable-config`, or give it up with "
            "`raftctl member abort`",
            retryable=False,
        )

    def _is_planned(self, request: MemberChangeRequest) -> bool:
        """Return whether the recorded change is the same; addresses and checks may differ."""
        planned = self.planned.request
        return planned is not None and in_words(planned) == in_words(request)

    async def _require_caught_up(self, node_id: int, deadline: float) -> None:
        """Refuse (LEARNER_LAGGING) to promote a learner that is too far behind.

        It has an election timeout to show that it follows: a new leader does not know yet.
        """
        node = self._node
        patience = min(deadline, asyncio.get_running_loop().time() + node.election_timeout)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(patience):
                while node.is_leader and self.planned.lag(node_id):  # noqa: ASYNC110  (no event tells)
                    await asyncio.sleep(LOOK_SECONDS)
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

    async def _correct_addresses(
        self, request: MemberChangeRequest, known: Collection[int], deadline: float
    ) -> None:
        """Check a request's addresses; correct those of members; AdminError if one is wrong."""
        for node_id, address in addresses_in(request).items():
            if self._book.replicated.get(node_id) == address:
                continue
            try:
                await self._reach.check(node_id, address)
            except OSError as error:
                answers = node_id == self._node.id or self._node.cluster.reachable(node_id)
                if node_id in known and answers:
                    raise _no_answer(node_id, address, error) from None
            if node_id in known:
                await self._agree_on_address(node_id, address, deadline)

    async def _set_address(
        self, request: MemberChangeRequest, now: ConfState, deadline: float
    ) -> MemberChangeReply:
        _require_member(request.id, now)
        try:
            await self._reach.check(request.id, request.addr)
        except OSError as error:
            if not request.unsafe:
                raise _no_answer(request.id, request.addr, error) from None
        index = await self._agree_on_address(request.id, request.addr, deadline)
        return MemberChangeReply(index=index)

    async def _agree_on_address(self, node_id: int, address: str, deadline: float) -> int:
        command = ControlCommand()
        command.set_addr.id, command.set_addr.addr = node_id, address
        return (await self._node.proposals.control(command, _left(deadline))).index

    def _set_addresses(
        self, reply: MemberChangeReply, ids: Iterable[int], more: Mapping[int, str]
    ) -> None:
        known = {**self._book.replicated, **more}
        reply.addrs.update({node_id: known[node_id] for node_id in known.keys() & ids})

    # --- ending a joint state -------------------------------------------------------------------

    async def _finalize(self, request: MemberChangeRequest, deadline: float) -> MemberChangeReply:
        before = self._require_joint(request)
        if not request.unsafe and not request.wait:
            # Once it is in the log, the end of the change cannot be taken back.
            require_majority(
                before.voters,
                await self._reach.unreachable(before.voters, {}),
                hint="bring them back, or go back with `raftctl member abort`; --unsafe skips this "
                "check, and then there is no way back",
            )
        reply = self._ending(request, before)
        reply.index = await self.planned.record(request, _left(deadline))
        return reply

    async def _abort(self, request: MemberChangeRequest, deadline: float) -> MemberChangeReply:
        """Give up the planned change, or take back the one that is joint."""
        node = self._node
        if self.planned.request is not None and not node.raft.prs.is_in_membership_change():
            index = await self.planned.record(None, _left(deadline))
            return self._filled(MemberChangeReply(index=index))
        before = self._require_joint(request)
        reply = self._ending(request, before)
        node.call(node.raw.propose_rollback)
        await self._until_ended(reply, deadline)
        return reply

    async def abort_by_force(self, deadline: float) -> MemberChangeReply:
        """Campaign by the old majority alone and take the joint change back; on any old voter.

        Raises:
            ConfChangeError: This node may not campaign.
            AdminError: It is not elected.
        """
        request = MemberChangeRequest(kind=Kind.ABORT)
        before = self._require_joint(request)
        reply = self._ending(request, before)
        await win_for_rollback(self._node, before.voters_outgoing, deadline)
        await self._until_ended(reply, deadline)
        return reply

    def _require_joint(self, request: MemberChangeRequest) -> ConfState:
        before = self._node.raft.prs.to_conf_state()
        if not before.voters_outgoing:
            raise AdminError(Code.NOT_JOINT, "the cluster is not between two configurations")
        _expect(request, before)
        return before

    def _ending(self, request: MemberChangeRequest, before: ConfState) -> MemberChangeReply:
        """Return what the end of a joint state is to lead to."""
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
        """Wait until a recorded change is complete; fill in ``reply``; AdminError if it is not."""
        if request.kind == Kind.FINALIZE:
            await self._until_ended(reply, deadline)
        elif request.kind == Kind.SET_ADDR:
            await self._until(lambda: self._has_applied(reply.index), deadline)
            self._filled(reply)
        elif request.kind != Kind.ABORT:
            await self._until(lambda: self._is_complete(request, reply), deadline)
            now = self._node.cluster.configuration()
            if not reached(request, now) and self._node.cluster.status is not MemberStatus.REMOVED:
                raise _ended_otherwise(now)
            self._filled(reply)
            if request.kind == Kind.ADD and request.wait and reply.HasField("quorum_after"):
                self._recount(reply, now)

    async def ended(
        self, request: MemberChangeRequest, before: ConfState, deadline: float
    ) -> MemberChangeReply:
        """Return what became of a joint state that a request was to end; errors as `complete`."""
        reply = self._ending(request, before)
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
        """Wait until this node sees that the joint state is over.

        A node that leaves may not hear that the last entry is committed: that others turn it away
        as a former member tells it the same.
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
        if {*now.voters} != {
            *reply.after.voters
        } and node.cluster.status is not MemberStatus.REMOVED:
            raise _ended_otherwise(now)
        self._filled(reply)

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

    def _filled(self, reply: MemberChangeReply) -> MemberChangeReply:
        """Put the configuration in force into ``reply``, and return it."""
        node = self._node
        state, reply.phase = node.raft.prs.to_conf_state(), self.phase
        if node.cluster.status is MemberStatus.REMOVED and state.voters_outgoing:
            # This node left with the new configuration in force, and will not see its entry.
            state = node.cluster.told or ConfState(voters=state.voters, learners=state.learners)
            reply.phase = "stable"
        reply.index, reply.term = state.config_index or reply.index, node.raft.term
        reply.after.CopyFrom(configuration_message(state))
        if not reply.HasField("before"):
            reply.before.CopyFrom(reply.after)
        self._set_addresses(reply, member_ids(state), {})
        return reply

    def _recount(self, reply: MemberChangeReply, state: ConfState) -> None:
        """Count the majority again: a node may have been started only after it was added."""
        facts = self._node.cluster.facts()
        voters = {*state.voters, *state.awaiting_promotion}
        # The leader has just seen the new voters catch up; their reports may not be here yet.
        late = {k: why for k, why in out_of_sync(facts).items() if k in reply.before.voters}
        missing = {k: why for k, why in facts.missing.items() if k in voters}
        reply.quorum_after.CopyFrom(quorum_of(voters, missing, late))
        del reply.warnings[:]
        _warn(reply, voters, missing, late)


def _left(deadline: float) -> float:
    return deadline - asyncio.get_running_loop().time()


def _is_begun(request: MemberChangeRequest, now: ConfState) -> bool:
    """Return whether a change has been made, or is being made without a further request."""
    awaited = request.kind == Kind.ADD and request.id in now.awaiting_promotion
    return awaited or reached(request, now)


def _expect(request: MemberChangeRequest, now: ConfState) -> None:
    if request.expect_config not in (0, now.config_index):
        raise AdminError(
            Code.PRECONDITION,
            f"the configuration was made by entry {now.config_index}, not {request.expect_config}",
        )


def _require_member(node_id: int, now: ConfState) -> None:
    if node_id not in member_ids(now):
        raise AdminError(Code.UNKNOWN_MEMBER, f"node {node_id} is not a member")


def _ended_otherwise(now: ConfState) -> AdminError:
    return AdminError(
        Code.CANCELLED,
        f"the change was ended by another request: the voters are {ids_in_words(now.voters)} since "
        f"entry {now.config_index}",
        hint="see `raftctl member status`",
    )


def _no_answer(node_id: int, address: str, error: OSError) -> AdminError:
    return AdminError(
        Code.MEMBER_UNREACHABLE,
        f"node {node_id} does not answer at {address} ({error}); its address was not changed",
        hint="start it there first, or use `raftctl member set-addr --unsafe`",
        retryable=False,
    )


def _require_new_voters(new: Collection[int], unreachable: Mapping[int, str]) -> None:
    """Refuse (UNSAFE_RECONFIG) a change that would wait for a node that does not run."""
    missing = min(new & unreachable.keys(), default=0)
    if missing:
        raise AdminError(
            Code.UNSAFE_RECONFIG,
            f"node {missing} does not answer ({unreachable[missing]}), so it cannot become a "
            "voter; nothing was changed",
            hint=f"start it first (raftd --id {missing} --join ...), then repeat the command",
        )


def _warn(
    reply: MemberChangeReply,
    ids: Collection[int],
    unreachable: Mapping[int, str],
    late: Mapping[int, str],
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
        for node_id, why in sorted(late.items())
        if node_id in ids and node_id not in unreachable
    )


def configuration_message(state: ConfState) -> Configuration:
    """Return a configuration as clients read it."""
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
    """Return the phase of a change in one word; ``planned``: one is recorded that has not begun."""
    raft, told = node.raft, node.cluster.told
    if told is not None:
        return "joint" if told.voters_outgoing else "stable"
    kinds = {change.kind.name for change in raft.membership_log}
    if raft.prs.is_in_membership_change():
        if "ROLLBACK" in kinds or raft.campaigns_for_rollback:
            return "aborting"
        return "leaving" if "FINALIZE" in kinds or raft.leave_joint.requested else "joint"
    if kinds:
        return "entering"
    return "preparing" if planned else "stable"
