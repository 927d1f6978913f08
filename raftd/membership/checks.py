"""Checks a membership request against the leader's present state, and previews its result.

Nothing here waits or changes anything, so a dry run and a real request share it.
"""

from collections.abc import Collection
from dataclasses import replace

from raft.eraftpb import ConfState, member_ids
from raftd.consensus.causes import in_text
from raftd.consensus.facts import Facts
from raftd.consensus.loop import RaftLoop
from raftd.consensus.sync import Lag
from raftd.consensus.tolerance import obstacles, own_problems, repairs
from raftd.membership.addresses import AddressBook
from raftd.membership.given_addresses import GivenAddresses
from raftd.membership.outcome import Outcomes
from raftd.membership.planned import PlannedChange
from raftd.membership.preconditions import (
    check_expected_config,
    require_joint,
    require_leader,
    require_member,
)
from raftd.membership.preview import (
    configuration_message,
    judge_outcome,
    quorum_of,
)
from raftd.membership.reach import Unreachable, require_majority
from raftd.membership.status import phase_of
from raftd.membership.target import (
    Kind,
    Target,
    addresses_in,
    awaits_promotion,
    holds,
    leads_to,
    prepares,
    target_of,
    will_reach,
)
from raftd.storage.entry_text import change_in_words, ids_in_words
from raftwire.errors import AdminError, Code
from raftwire.proto.admin_pb2 import MemberChangeReply, MemberChangeRequest


class Checks:
    """Decides what a request would do now."""

    def __init__(
        self,
        node: RaftLoop,
        planned: PlannedChange,
        book: AddressBook,
        addresses: GivenAddresses,
        outcomes: Outcomes,
    ) -> None:
        self._node = node
        self._planned = planned
        self._book = book
        self._addresses = addresses
        self._outcomes = outcomes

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
        movable = self._book.of(member_ids(now))  # The addresses that the request can correct.
        addresses = dict[int, str]()  # Those of the newcomers, given or announced.
        if request.kind == Kind.ABORT and self._planned.request and not joint:
            check_expected_config(request, now)
            reply = self._outcomes.with_current_state(MemberChangeReply())
        elif ends or (joint and request.kind == Kind.CHANGE and leads_to(request, now)):
            reply = self._outcomes.preview_end(request, self.joint_to_end(request))
            proposed = frozenset(() if request.kind == Kind.ABORT else now.voters)
            movable = self._book.of({*reply.after.voters, *reply.after.learners})
        elif self.continues(request, now):
            reply = self._outcomes.preview_end(request, now)
            proposed = frozenset(now.voters)
        elif self._planned.is_begun(request, now):
            self.require_lasting(request, now)
            reply = self.reply_to_begun(request, now)
        elif request.kind == Kind.SET_ADDR:
            check_expected_config(request, now)
            require_member(request.id, now)
            reply = self._outcomes.with_current_state(MemberChangeReply())
        else:
            target = self.target(request, now)
            new = target.ids - member_ids(now)
            addresses = self._addresses.of_newcomers(request, new)
            reply = self.preview(request, now, target, facts)
            reply.addrs.update(addresses)
            proposed = target.voters
            if (plan := self._planned.request) is not None:
                movable |= {k: plan.addrs[k] for k in new if k in plan.addrs}
        if proposed and not request.unsafe and (waits := obstacles(facts, proposed)):
            reply.warnings.append(f"the change would wait: {in_text(waits.values())}")
        if not ends:
            _describe_corrections(reply, addresses_in(request) | addresses, movable)
        reply.dry_run = True
        if request.kind in (Kind.ADD, Kind.ADD_LEARNER, Kind.ADD_VOTER):
            reply.started = self._addresses.is_started(request.id)
        return reply

    def reply_to_begun(self, request: MemberChangeRequest, now: ConfState) -> MemberChangeReply:
        """Return the reply to a request that needs no entry."""
        reply = MemberChangeReply(unchanged=self._planned.seems_reached(request, now))
        if reply.unchanged and not self._planned.reached(request, now):
            reply.warnings.append(
                f"node {request.new_id} is a learner; if node {request.id} was a voter, run "
                f"`raftctl member promote {request.new_id} --wait`"
            )
        return self._outcomes.with_current_state(reply)

    def repeats_change(self, request: MemberChangeRequest) -> bool:
        """Return whether a request asks for the change that is in progress."""
        now = self._node.raft.prs.to_conf_state()
        if awaits_promotion(request, now):  # An add outlasts its plan and its joint step.
            return True
        is_joint_for_it = self._is_changing(now) and will_reach(request, now)
        return self._planned.is_recorded(request) or is_joint_for_it

    def _is_changing(self, now: ConfState) -> bool:
        """Return whether ``now`` is the joint configuration of a change itself.

        During the step that adds new voters as learners, a request is compared with the plan.
        """
        return bool(now.voters_outgoing) and not prepares(self._planned.request, now)

    def continues(self, request: MemberChangeRequest, now: ConfState) -> bool:
        """Return whether a request only has to wait for an automatic Finalize."""
        # A `member change` acts as a finalize, and only that can force a joint configuration.
        if request.kind == Kind.CHANGE or request.unsafe or holds(request):
            return False
        ends = self._is_changing(now) and now.auto_leave and not self._node.unapplied("ROLLBACK")
        return ends and will_reach(request, now) and not self._planned.is_begun(request, now)

    def target(self, request: MemberChangeRequest, before: ConfState) -> Target:
        """Return the configuration that a request asks for; AdminError if it is not possible."""
        if self._is_changing(before):
            raise AdminError(
                Code.ALREADY_JOINT,
                f"the cluster is between two configurations since entry {before.begin_index}: from "
                f"voters {ids_in_words(before.voters_outgoing)} to {ids_in_words(before.voters)}",
            )
        if not self.is_in_progress(request):
            check_expected_config(request, before)
        target = target_of(request, before)
        returning = sorted((target.ids - member_ids(before)) & {*before.removed})
        if returning:
            raise AdminError(
                Code.REMOVED_MEMBER, f"id {returning[0]} has left the cluster and may not return"
            )
        return target

    def preview(
        self, request: MemberChangeRequest, before: ConfState, target: Target, facts: Facts
    ) -> MemberChangeReply:
        """Build the reply that previews a change; raise AdminError if it needs absent nodes."""
        # A recorded change continues anyway, and waits for the nodes that it needs.
        if not request.unsafe and not self._planned.is_recorded(request):
            hint = f"{repair_missing(target.voters, facts)}; --force skips this check"
            require_majority(target.voters, facts.missing, hint)
            _require_new_voters(target.voters - {*before.voters}, facts)
        new = target.ids - member_ids(before)
        reply = MemberChangeReply(
            phase=phase_of(self._node, self._planned),
            before=configuration_message(before),
            after=configuration_message(target.state()),
            leader_leaves=self._node.id not in target.voters,
            addrs=self._book.of(target.ids),
            lacking_code={k: what for k, what in facts.lacking_code.items() if k in new},
            unchecked_code=sorted(filter(self._node.cluster.is_code_unchecked, new)),
        )
        judge_change(reply, request, target, facts)
        return reply

    def facts(self, probed: Collection[int], unreachable: Unreachable) -> Facts:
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

    def is_in_progress(self, request: MemberChangeRequest) -> bool:
        """Return whether this change is already in progress; raise AdminError if another is."""
        planned = self._planned.request
        if planned is None or self._planned.is_complete():
            return False
        if self._planned.is_recorded(request):
            return True
        waits = in_text(self._planned.waits_for().values())
        raise AdminError(
            Code.CONF_PENDING,
            f"another change is being carried out: {change_in_words(planned)}"
            f"{f'; it waits: {waits}' if waits else ''}",
            hint="wait for it with `raftctl wait stable-config`, or give it up with "
            "`raftctl member abort`",
            retryable=False,
        )

    def require_lasting(self, request: MemberChangeRequest, now: ConfState) -> None:
        """Refuse a request that ``now`` satisfies, if the planned change is about to undo that."""
        if (after := self._planned.target()) is not None:
            after.removed.extend(now.removed)
            is_undone = not self._planned.is_begun(request, after)
        else:
            is_undone = holds(request) and bool(now.voters_outgoing)  # By a planned finalize.
        if is_undone:
            self.is_in_progress(request)

    def joint_to_end(self, request: MemberChangeRequest) -> ConfState:
        """Return the joint configuration; AdminError if there is none that the request may end."""
        now = require_joint(request, self._node.raft.prs.to_conf_state())
        if request.kind != Kind.ABORT and not self._is_changing(now):
            self.is_in_progress(request)  # Refuses it: its record would replace the plan.
        return now


def judge_change(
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


def _describe_corrections(
    reply: MemberChangeReply, addresses: dict[int, str], present: dict[int, str]
) -> None:
    """Put into ``reply`` the addresses of a request that would replace ``present`` ones."""
    for node_id, address in sorted(addresses.items()):
        if present.get(node_id, address) != address:
            reply.addrs[node_id] = address
            reply.warnings.append(f"the address of node {node_id} would be changed to {address}")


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


def repair_missing(voters: Collection[int], facts: Facts) -> str:
    """Return the advice for those of ``voters`` that do not answer."""
    missing = facts.missing.keys() & voters
    return repairs({k: problem for k, problem in own_problems(facts).items() if k in missing})
