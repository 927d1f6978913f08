"""Serves requests that change the membership, or the leader."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from google.protobuf.message import Message

from raft import ConfChangeError, ConfChangeReason, Error
from raftd.consensus.cluster_view import OUTSIDE
from raftd.consensus.facts import MemberStatus
from raftd.consensus.health import outvoted_reason
from raftd.consensus.pending import FutureClient
from raftd.membership.abort import LaterAborts
from raftd.membership.change import error_of
from raftd.membership.outcome import removed_meanwhile
from raftd.membership.rollback import campaign_order, old_voters
from raftd.service.handler import Caller, Handler, seconds_of
from raftd.service.service import HandlerGroup
from raftwire.admin import Request, error_from_message
from raftwire.errors import AdminError, Code, Outcome, in_lines
from raftwire.proto import admin_pb2 as pb

_Kind: Final = pb.MemberChangeRequest
_Attempt = Callable[[Caller, Request, float], Awaitable[pb.MemberChangeReply]]

_LEADER_GONE: Final = (
    Code.NOT_LEADER,
    Code.CONNECTION_LOST_UNKNOWN,
    Code.LEADERSHIP_LOST_UNKNOWN,
    Code.MEMBER_UNREACHABLE,
    Code.SHUTTING_DOWN,
)
"""Errors after which the request is repeated at the next leader."""

_LEADERLESS: Final = (Code.NO_LEADER, Code.NO_QUORUM, Code.CAMPAIGN_LOST)

_BY_VIEW: Final = (
    Code.NOT_JOINT,
    Code.UNKNOWN_MEMBER,
    Code.MEMBER_EXISTS,
    Code.PRECONDITION,
    Code.ALREADY_JOINT,
    Code.INVALID_CONFIG,
)
"""Refusals that state a fact about the configuration, which a deposed leader may not know."""


def _is_by_view(error: AdminError) -> bool:
    """Return whether a refusal states a fact about the configuration or the planned change."""
    return error.code in _BY_VIEW or (error.code == Code.CONF_PENDING and not error.retryable)


def _invites_retry(error: AdminError) -> bool:
    """Return whether a client or a member may send the request again as a new one."""
    may_succeed = error.retryable or error.code in (Code.NOT_MEMBER, Code.OUTVOTED)  # Elsewhere.
    return may_succeed and error.outcome is Outcome.NOT_APPLIED


async def _with_admin_errors(attempt: Awaitable[pb.MemberChangeReply]) -> pb.MemberChangeReply:
    """Convert a refusal by the core, whose outcome also depends on the earlier attempts."""
    try:
        return await attempt
    except Error as error:
        raise error_of(error) from error


class MembershipService(HandlerGroup):
    def handlers(self) -> dict[str, Handler]:
        return {
            "member_change": self._member_change,
            "campaign": self._campaign,
            "transfer_leader": self._transfer_leader,
        }

    async def _member_change(self, caller: Caller, request: Request) -> Message:
        """Have the leader record a change, then wait until this node has applied it.

        A leader that the change removes is disconnected as soon as the others have applied it,
        often before it can answer.
        """
        node, change = self._node, request.member_change
        started = node.loop.time()
        end = started + seconds_of(request)
        abort = change.kind == pb.MemberChangeRequest.ABORT
        if node.cluster.status in OUTSIDE:
            raise node.cluster.not_member_error()
        # Once a leader has contacted it, it is added already, and only its log lags.
        if self._view.status is MemberStatus.WAITING and not (self._view.has_had_leader or abort):
            raise AdminError(
                Code.NOT_MEMBER,
                f"node {node.id} is not a member yet, so it cannot change the members",
                hint=f"make this call on a member: member_add({node.id}, address) in Python, or "
                f"`raftctl member add {node.id}` with that member's socket",
            )
        if change.dry_run:
            return await self._dry_run(caller, request)
        outcomes = self._member.membership.outcomes
        attempt = self._abort if abort else self._record
        reply = await self._until_answered(attempt, caller, request, end)
        if not change.no_wait and reply.unchanged:
            await outcomes.until_final(reply, end)
        elif not change.no_wait:
            await outcomes.complete(change, reply, end)
        reply.took_ms = int((node.loop.time() - started) * 1000)
        return reply

    async def _dry_run(self, caller: Caller, request: Request) -> Message:
        """Have a leader that a majority has confirmed describe a change."""
        node, change = self._node, request.member_change
        if change.kind == pb.MemberChangeRequest.ABORT and change.campaign:
            # This is for a cluster without a leader, in which nothing can be confirmed.
            reply = self._member.membership.checks.describe(change)
            reply.warnings.append(f"this is the view of node {node.id}; no majority confirmed it")
            return reply
        if node.is_leader:
            await self._service.linearize(request)
        if node.is_leader:  # It may have been replaced during the read.
            return self._member.membership.checks.describe(change)
        return await self._service.relay(caller, request)

    async def _until_answered(
        self, attempt: _Attempt, caller: Caller, request: Request, end: float
    ) -> pb.MemberChangeReply:
        """Repeat a request at the next leader, if the leader dies meanwhile.

        To ask again is safe: a leader that finds the same change recorded continues it.
        """
        node, membership, lost = self._node, self._member.membership, False
        change, before = request.member_change, self._view.members.to_conf_state()
        plan, applied = membership.planned.request, self._view.applied
        prepares = plan is not None and plan.kind != _Kind.FINALIZE
        aborts = LaterAborts(membership.abort, change)
        while True:
            left = end - node.loop.time()
            try:
                return await _with_admin_errors(attempt(caller, request, end))
            except AdminError as error:
                if lost and error.code == Code.NOT_JOINT:
                    try:
                        if change.kind == _Kind.ABORT and plan and prepares:
                            return await membership.outcomes.aborted(plan, before, applied, end)
                        if before.voters_outgoing and not prepares:
                            return await membership.outcomes.ended(change, before, applied, end)
                    except AdminError as other_end:
                        # The first attempt may have succeeded, before a later change.
                        other_end.outcome = Outcome.UNKNOWN
                        raise
                lacks_leader = error.code in (*_LEADER_GONE, *_LEADERLESS)
                if lacks_leader and self._view.outside and not caller.via:
                    # No later leader takes this node's requests.
                    if lost or error.outcome is Outcome.UNKNOWN:
                        raise removed_meanwhile(node.id) from error
                    aborts.forbid_retry()
                    raise self._view.not_member_error() from error
                final = error.code not in _LEADER_GONE or not error.retryable
                if final or request.no_forward or left <= 0:
                    if lost:
                        error.outcome = Outcome.UNKNOWN
                    if _invites_retry(error):
                        aborts.forbid_retry()
                    raise
                lost |= error.outcome is Outcome.UNKNOWN
            # Wait for the next leader.
            await asyncio.sleep(min(max(left, 0), node.config.heartbeat / 2))
            # Only that leader knows whether the abort has succeeded, as after a lost answer.
            lost |= aborts.arrived
            # The abort of a plan must also end the joint configurations that its steps begin.
            if lost and (change.kind != _Kind.ABORT or (before.voters_outgoing and not prepares)):
                change.repeats_after = max(1, applied)

    async def _record(self, caller: Caller, request: Request, end: float) -> pb.MemberChangeReply:
        """Have the leader check and record a change."""
        node = self._node
        left = end - node.loop.time()
        if node.is_leader:
            change = request.member_change
            aborts = LaterAborts(self._member.membership.abort, change)
            try:
                reply = await self._member.membership.record(change, left)
            except (AdminError, ConfChangeError) as error:
                # The core refuses by its log, whose end a successor may have replaced.
                is_in_doubt = isinstance(error, ConfChangeError) or _is_by_view(error)
                if not is_in_doubt or await self._confirm_answer(change, aborts, end):
                    raise
            else:
                if not reply.unchanged or await self._confirm_answer(change, aborts, end):
                    return reply
            return await self._record(caller, request, end)
        asked = Request()
        asked.CopyFrom(request)
        asked.deadline_ms = max(1, int(left * 1000))
        asked.member_change.no_wait = True
        # A leader that has stepped down would take it as a call to campaign, by its own view.
        asked.member_change.campaign = False
        response = await self._service.relay(caller, asked)
        if response.HasField("error"):
            raise error_from_message(response.error)
        return response.member_change

    async def _abort(self, caller: Caller, request: Request, end: float) -> pb.MemberChangeReply:
        """Have the leader abort a change; without one, a voter of the old configuration."""
        node, change = self._node, request.member_change
        if not node.is_leader:
            self._member.membership.abort.note_as_follower()
        # A member that knows of no change may have missed it, so it leaves the answer to a leader.
        # So does one that is no old voter, and therefore cannot campaign. Another member's
        # call to campaign is always tried: that member knows which refusals to disregard.
        old = self._view.members.to_conf_state().voters_outgoing
        decides = node.id in old or caller.via
        try:
            if change.campaign and decides and not node.is_leader and not node.cluster.leader:
                try:
                    return await self._member.membership.abort.by_force(change, end)
                except ConfChangeError as error:
                    # That entry may never be committed, or may end only a step of the change.
                    has_finalize = error.reason is ConfChangeReason.FINALIZE_IN_LOG
                    # A lagging node may have applied its demotion meanwhile.
                    is_demoted = error.reason is ConfChangeReason.UNKNOWN_MEMBER and not caller.via
                    if not is_demoted and (request.no_forward or not has_finalize):
                        raise
            return await self._record(caller, request, end)
        except AdminError as error:
            if request.no_forward or error.code not in _LEADERLESS or self._view.outside:
                raise
            return await self._abort_without_leader(caller, change, end, error)

    async def _confirm_leadership(self, seconds: float) -> None:
        """Raise AdminError unless a majority confirms that this node still leads.

        An answer that needs no entry rests on this node's view alone, and a leader that is cut off
        does not know that it has been replaced.
        """
        node, client = self._node, FutureClient()
        term = node.leading_term
        await client.result(node.read(client, 0, None, seconds))
        if not term or node.leading_term != term:
            raise self._service.not_leader()

    async def _confirm_answer(
        self, change: pb.MemberChangeRequest, aborts: LaterAborts, end: float
    ) -> bool:
        """Confirm the answer to a request.

        Return False if the request must be checked again: the answer was made before the entries
        of earlier leaders were applied, which they are now.
        """
        # An abort or a finalize consults the unapplied entries, and must not end a later change.
        stands = self._view.applied_in_own_term or change.kind in (_Kind.ABORT, _Kind.FINALIZE)
        try:
            await self._confirm_leadership(end - self._node.loop.time())
        except AdminError:
            aborts.forbid_retry()
            raise
        if not stands:
            aborts.forbid_retry()
        return stands

    async def _abort_without_leader(
        self, caller: Caller, change: pb.MemberChangeRequest, end: float, failure: AdminError
    ) -> pb.MemberChangeReply:
        """Have one old voter after the other campaign by the old majority alone.

        The client has asked to abort the change, and without a leader there is no other way. If
        this node has not applied the Begin, the voters that it knows are the old ones.
        ``failure`` is the error of the previous attempt; the last campaign's is raised.
        """
        node = self._node
        old = old_voters(node)
        eligible = node.id in old and failure.code != Code.CAMPAIGN_LOST
        request = Request(id=1, no_forward=True)
        request.member_change.CopyFrom(change)
        request.member_change.campaign = True
        refusals: dict[int, str] = {}
        for peer_id in campaign_order(node, old, with_own=eligible):
            left = end - self._node.loop.time()
            if left <= 0:
                break
            request.deadline_ms = max(1, int(left * 1000))
            try:
                if peer_id == node.id:
                    reply = await self._member.membership.abort.by_force(change, end)
                else:
                    response = await self._service.ask(caller, peer_id, request, left)
                    if response.error.code == Code.NOT_MEMBER:
                        continue  # It has left, or may have missed the addition of this node.
                    if response.HasField("error"):
                        raise error_from_message(response.error)
                    reply = response.member_change
            except (Error, AdminError) as raised:
                error = raised if isinstance(raised, AdminError) else error_of(raised)
                if error.outcome is Outcome.UNKNOWN:
                    raise  # It may have been elected, so the request begins anew.
                # A member without a leader cannot tell that it is too late, or that there is
                # nothing to abort. This node may also have missed that a voter was demoted.
                if error.code == Code.CONF_PENDING and not node.cluster.leader:
                    refusals[peer_id] = error.message
                elif error.code not in (Code.NOT_JOINT, Code.UNKNOWN_MEMBER):
                    # Its advice would be for a change that is over.
                    is_outdated = peer_id != node.id and self._view.sync.missed_end(peer_id)
                    if not (is_outdated and failure.code == Code.CAMPAIGN_LOST):
                        failure = error
            else:
                reply.warnings.append(
                    f"there was no leader: node {peer_id} campaigned by the old majority alone"
                )
                return reply
        if refusals:
            notes = (f"by the log of node {k}, {why}" for k, why in refusals.items())
            raise AdminError(
                failure.code,
                in_lines(failure.message, *notes),
                hint="`raftctl member status` names the nodes to repair",
            )
        raise failure

    async def _campaign(self, caller: Caller, request: Request) -> Message:
        node, view = self._node, self._view
        started = node.loop.time()
        if unchanged := node.is_leader:
            await self._confirm_leadership(seconds_of(request))
        else:
            await self._win_election(request)
        took_ms = int((node.loop.time() - started) * 1000)
        return pb.CampaignReply(
            won=True, leader=view.last_leader, term=view.term, took_ms=took_ms, unchanged=unchanged
        )

    async def _win_election(self, request: Request) -> None:
        """Stand for election and return once it is won; raise the reason if it is not."""
        node, view = self._node, self._view
        if not view.promotable:
            raise AdminError(
                Code.NOT_PROMOTABLE,
                f"node {node.id} is {node.cluster.role} and may not stand for election",
            )
        if any(index <= view.position().committed for index in view.unapplied_changes()):
            raise AdminError(
                Code.CONF_PENDING,
                "a committed change of membership is not applied here yet; it must be first",
            )
        former = view.last_leader
        node.call(node.raw.campaign)
        patience = min(seconds_of(request), 2 * node.election_timeout)
        await node.until(
            lambda: node.is_leader or view.last_leader not in (0, former),
            node.loop.time() + patience,
        )
        if node.is_leader:
            return
        hint = f"to move leadership from a live leader: raftctl transfer-leader {node.id}"
        if view.last_leader and view.last_leader != former:
            why = f"node {view.last_leader} was elected in term {view.term}"
        elif view.last_leader:
            why = f"the others still hear from leader {former} and do not vote against it"
        else:
            missing = node.cluster.missing_voters()
            why, hint = "no majority voted for it", view.no_leader_error().hint
            if missing:
                why += f"; unreachable: {', '.join(map(str, missing))}"
        raise AdminError(
            Code.CAMPAIGN_LOST,
            f"node {node.id} was not elected: {why}",
            hint=hint,
            # Until it follows a leader, late votes may still elect it.
            outcome=Outcome.NOT_APPLIED if view.last_leader else Outcome.UNKNOWN,
        )

    async def _transfer_leader(self, caller: Caller, request: Request) -> Message:
        node, view = self._node, self._view
        if not node.is_leader:
            return await self._service.relay(caller, request)
        started = node.loop.time()
        target = request.transfer_leader.id
        if target == node.id:
            await self._confirm_leadership(seconds_of(request))
        else:
            try:
                target = self._transfer_target(target)
            except AdminError as error:
                if error.retryable:
                    raise
                # A successor may have added or promoted the target. So may a predecessor, whose
                # entries are applied by the time of the confirmation.
                await self._confirm_leadership(seconds_of(request))
                target = self._transfer_target(target)
            before = view.position()
            node.transfer_leader(target)
            give_up = node.loop.time() + 2 * node.election_timeout
            # Without a transferee the core has given up.
            await node.until(
                lambda: (
                    view.last_leader not in (0, node.id) or (node.is_leader and not view.transferee)
                ),
                min(started + seconds_of(request), give_up),
            )
            if view.last_leader != target:
                raise self._transfer_error(target, before.term, before.last_index)
        took_ms = int((node.loop.time() - started) * 1000)
        return pb.TransferLeaderReply(
            from_id=node.id, to_id=view.last_leader, term=view.term, took_ms=took_ms
        )

    def _transfer_error(self, target: int, term: int, last_index: int) -> AdminError:
        """Return the failure of a transfer that began at this term and end of the log."""
        view, progress = self._view, self._view.members.get(target)
        if view.outside and not view.last_leader:  # No later leader contacts this node.
            return AdminError(
                Code.TRANSFER_FAILED,
                f"node {view.id} has left the cluster, and cannot tell whether node {target} leads",
                hint="ask a member: raftctl status",
                outcome=Outcome.UNKNOWN,
                details={"leader": 0},
            )
        if self._node.leading_term == term:
            # Only a target with the whole log is told to campaign.
            lags = progress is not None and progress.matched < last_index
            is_final = lags and view.transferee != target
        else:
            # The order to campaign cannot be recalled; only a later term's leader voids it.
            is_final = bool(view.last_leader) and view.term > term
        now = f"node {view.last_leader} leads" if view.last_leader else "there is no leader yet"
        return AdminError(
            Code.TRANSFER_FAILED,
            f"leadership did not pass to node {target}: {now}",
            hint=None if is_final else f"node {target} may still be elected: see `raftctl status`",
            outcome=Outcome.NOT_APPLIED if is_final else Outcome.UNKNOWN,
            details={"leader": view.last_leader},
        )

    def _transfer_target(self, wanted: int) -> int:
        """Return the member to hand over to; the core would ignore one that cannot lead."""
        node = self._node
        members = self._view.members
        if wanted:
            if wanted not in members.ids():
                raise AdminError(Code.UNKNOWN_MEMBER, f"node {wanted} is not a member")
            if wanted not in members.voter_ids():
                raise AdminError(Code.NOT_PROMOTABLE, f"node {wanted} is a learner")
            if index := self._view.outvoted().get(wanted):
                reason = outvoted_reason(wanted, index)
                raise AdminError(Code.NOT_PROMOTABLE, reason.text, hint=reason.advice)
            if not node.cluster.reachable(wanted):
                raise AdminError(
                    Code.MEMBER_UNREACHABLE,
                    f"node {wanted} cannot be reached: {node.network.why_unreachable(wanted)}",
                )
            return wanted
        found = self._node.cluster.best_successor()
        if not found:
            raise AdminError(
                Code.TRANSFER_FAILED, "no other voter is active, so leadership stays here"
            )
        return found
