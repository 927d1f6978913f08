"""Carries out a planned membership change, on whichever node leads.

A change is recorded by one control entry (``PlanChange``). From then on, each leader takes the next
step: new voters join as learners and catch up, one joint change moves to the target, and the core
then leaves the joint configuration and hands over leadership if the leader is leaving.
"""

import asyncio
import math
import random
from collections.abc import Collection
from typing import Final

from raft import ConfChangeError, ConfChangeReason, Error, ProgressState, majority
from raft.eraftpb import BeginMembershipChange, ConfChange, ConfState, member_ids
from raftd.consensus.context import Timer
from raftd.consensus.loop import RaftLoop
from raftd.failpoints import hit
from raftd.membership.target import Kind, Target, reached, target_of
from raftd.state_machine.applier import Applier
from raftd.storage.entry_text import ids_in_words
from raftwire.envelope import CONTROL, pack_origin
from raftwire.errors import AdminError, Code
from raftwire.limits import CAUGHT_UP_LAG_MAX
from raftwire.peer import ControlCommand
from raftwire.proto.admin_pb2 import MemberChangeRequest
from raftwire.proto.peer_pb2 import MemberInfo, PlanChange

POLL_SECONDS: Final = 0.02
"""Interval for polling the members' progress while a change waits for them."""

_PERMANENT: Final = frozenset(
    {ConfChangeReason.REMOVED_ID, ConfChangeReason.INVALID, ConfChangeReason.UNKNOWN_MEMBER}
)
"""Refusals of the core that retrying cannot fix."""


class PlannedChange:
    """Carries out the planned change while this node leads.

    Args:
        applier: Its settings hold the planned change.
        cluster_id: A change planned in another cluster, before a restore or recovery, is ignored.
        lag_max: How many entries a new voter may lag behind.
    """

    def __init__(
        self, node: RaftLoop, applier: Applier, cluster_id: bytes, lag_max: int = CAUGHT_UP_LAG_MAX
    ) -> None:
        self._node, self._loop, self._log = node, node.loop, node.log
        self._applier = applier
        self._cluster_id = cluster_id
        self._timer: Timer | None = None
        self._cleared_at = -math.inf
        # Plans in flight. No step is taken meanwhile, since they may cancel the current one.
        self._recording = 0
        self.lag_max = lag_max
        # The members that the change waits for, with reasons; known only on the leader.
        self.waits_for: dict[int, str] = {}

    def consider(self) -> None:
        """Start on the planned change if this node leads. Called after entries are applied."""
        if self._timer is None and self._node.is_leader and self._applier.settings.planned_change:
            self._timer = self._loop.call_at(self._loop.time(), self._poll)

    def close(self) -> None:
        """Stop working on the change. The next leader continues it."""
        if self._timer is not None:
            self._timer.cancel()

    def _poll(self) -> None:
        self._timer = None
        request = self.request if self._node.is_leader else None
        if request is None:
            self.waits_for = {}
            return
        try:
            if self.is_settled() and not self._recording:
                self._step(request, self._node.raft.prs.to_conf_state())
        except ConfChangeError as error:
            if error.reason in _PERMANENT:
                self._clear_plan(str(error))
        except (AdminError, Error) as error:
            # For example during an election. This leader or the next one retries the step.
            self._log.debug("a change of membership waits", reason=str(error))
        self._timer = self._loop.call_at(self._loop.time() + POLL_SECONDS, self._poll)

    @property
    def request(self) -> MemberChangeRequest | None:
        """The recorded change, until its last step is applied; None if there is none."""
        text = self._applier.settings.planned_change
        plan = PlanChange.FromString(bytes.fromhex(text))
        if not text or plan.cluster_id != self._cluster_id:
            return None
        return MemberChangeRequest.FromString(plan.request)

    def target(self) -> ConfState | None:
        """Return the target configuration of the planned change; None if there is none."""
        request, now = self.request, self._node.raft.prs.to_conf_state()
        if request is None or now.voters_outgoing:
            return None
        try:
            return target_of(request, now).state()
        except AdminError:
            return None

    async def record(self, request: MemberChangeRequest | None, seconds: float) -> int:
        """Record a change, or cancel the planned one with None; return the entry's index."""
        hit("change.propose")
        self._recording += 1
        try:
            # Under a later leader the configuration may no longer be the one that was checked.
            applied = await self._node.proposals.control(self.command(request), seconds, local=True)
        finally:
            self._recording -= 1
        return applied.index

    def command(self, request: MemberChangeRequest | None) -> ControlCommand:
        """Return the command that records a change, or cancels it if None."""
        command = ControlCommand(plan_change=PlanChange())
        if request is not None:
            command.plan_change.request = request.SerializeToString(deterministic=True)
            command.plan_change.cluster_id = self._cluster_id
        return command

    def _clear_plan(self, reason: str) -> None:
        """Clear the plan, because it is already complete or, for ``reason``, impossible."""
        now, patience = self._loop.time(), self._node.election_timeout
        if now < self._cleared_at + patience:
            return
        self._cleared_at = now
        if reason:
            self._log.warning("a change of membership became impossible", reason=reason)
        self._node.proposals.submit(self.command(None), patience, local=True)

    def lag(self, node_id: int) -> str:
        """Return why a member lags too much to count as a voter; empty if it does not."""
        raft = self._node.raft
        if node_id == raft.id:
            return ""
        progress = raft.prs.get(node_id)
        if progress is None:
            return "is not a member yet"
        last = raft.raft_log.last_index()
        behind = last - progress.matched
        replicating = progress.state is ProgressState.Replicate and progress.recent_active
        if replicating and behind <= self.lag_max:
            return ""
        doing = ", and takes a snapshot" if progress.state is ProgressState.Snapshot else ""
        silent = "" if progress.recent_active else ", and has not been heard from lately"
        return (
            f"is {behind} entries behind the leader ({progress.matched} of {last}){doing}{silent}"
        )

    def waits_in_words(self) -> str:
        """Describe what the change waits for, as a suffix for a message; empty if unknown."""
        words = "; ".join(f"node {node_id} {why}" for node_id, why in self.waits_for.items())
        return f"; it waits: {words}" if words else ""

    def is_settled(self) -> bool:
        """Return whether all entries of earlier leaders and all membership entries are applied.

        A joint configuration counts as settled: if the new majority is down, nothing more commits.
        """
        raft = self._node.raft
        return raft.prs.is_in_membership_change() or (
            raft.raft_log.match_term(raft.raft_log.applied, raft.term)
            and not raft.has_pending_conf()
            and not raft.membership_log
        )

    def _step(self, request: MemberChangeRequest, now: ConfState) -> None:
        node = self._node
        if now.voters_outgoing:
            ready = self._caught_up(frozenset(now.voters), frozenset()) or request.unsafe
            if request.kind == Kind.FINALIZE and ready and not node.raft.leave_joint.requested:
                context = self._context(MemberInfo(ends_plan=True))
                node.call(lambda: node.raw.propose_finalize(context))
            return
        if reached(request, now):
            self._clear_plan("")
            return
        try:
            target = target_of(request, now)
        except AdminError as error:
            self._clear_plan(error.message)
            return
        new = target.voters - {*now.voters}
        non_members = new - member_ids(now)
        if non_members and not request.unsafe:
            first = Target(frozenset(now.voters), frozenset(now.learners) | non_members)
            self._propose(first, MemberInfo(addrs={k: request.addrs[k] for k in non_members}))
            return
        if self._caught_up(target.voters, new) or request.unsafe:
            info = MemberInfo(addrs=request.addrs, ends_plan=True)
            self._propose(target, info, request.successor)

    def _caught_up(self, voters: frozenset[int], new: frozenset[int]) -> bool:
        """Return whether all new voters and a majority have caught up; update ``waits_for``."""
        lags = {node_id: lag for node_id in sorted(voters) if (lag := self.lag(node_id))}
        ready = len(voters) - len(lags) >= majority(len(voters))
        self.waits_for = {k: lag for k, lag in lags.items() if k in new or not ready}
        return not self.waits_for

    def _propose(self, target: Target, info: MemberInfo, successor: int = 0) -> None:
        """Propose a joint change. The core finalizes it automatically unless it is held."""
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


_CAMPAIGN_ELECTIONS: Final = 6
"""How many election timeouts a node campaigns for a rollback."""


async def win_for_rollback(node: RaftLoop, old: Collection[int], deadline: float) -> None:
    """Campaign until a rollback is in this node's log; AdminError if it is not elected."""
    loop, prs = asyncio.get_running_loop(), node.raft.prs
    give_up = min(deadline, loop.time() + _CAMPAIGN_ELECTIONS * node.election_timeout)

    def decided() -> bool:
        in_log = any(change.kind.name == "ROLLBACK" for change in node.raft.membership_log)
        return in_log or not prs.is_in_membership_change()

    while not decided():
        try:
            if node.is_leader:
                node.call(node.raw.propose_rollback)
            else:
                node.call(node.raw.campaign_for_rollback)
        except ConfChangeError as error:
            if error.reason is not ConfChangeReason.UNAPPLIED:
                raise
        # Retry: others may have voted in this term already, or still follow a dead leader.
        patience = min(give_up, loop.time() + random.uniform(0.5, 1.0) * node.election_timeout)  # noqa: S311
        if not await node.until(decided, patience) and loop.time() >= give_up:
            raise _not_elected(node, old)


def _not_elected(node: RaftLoop, old: Collection[int]) -> AdminError:
    missing = {k: why for k, why in node.cluster.missing().items() if k in old}
    words = ", ".join(f"{k} ({why})" for k, why in missing.items()) or "none"
    others = ids_in_words({*old} - missing.keys() - {node.id})
    return AdminError(
        Code.CAMPAIGN_LOST,
        f"node {node.id} campaigned to take the change back and was not elected: "
        f"{majority(len(old))} votes of {ids_in_words(old)} are needed; unreachable: {words}",
        hint=f"campaign at a node whose log is longer: {others}"
        if others
        else "bring back a majority of the old voters",
    )
