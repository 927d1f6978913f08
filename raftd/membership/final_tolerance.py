"""Judges again what the voters tolerate, when a membership change has completed."""

import asyncio
from dataclasses import replace
from typing import Final

from raft.eraftpb import member_ids
from raftd.consensus.facts import Facts
from raftd.consensus.loop import RaftLoop
from raftd.consensus.sync import REPORT_SECONDS
from raftd.membership.findings import with_findings
from raftd.membership.preview import dispute_warnings, judge_outcome, learner_warnings
from raftd.membership.spread import Spread
from raftwire.proto.admin_pb2 import MemberChangeReply

_NOTICE_SECONDS: Final = REPORT_SECONDS + 1.0
"""After this time, every member has noticed the absences that the leader's roll call found."""


class FinalTolerance:
    """Updates the tolerance and the warnings in a reply, on the member that was asked."""

    def __init__(self, node: RaftLoop, spread: Spread) -> None:
        self._node = node
        self._spread = spread

    async def update(
        self,
        reply: MemberChangeReply,
        final: asyncio.Task[None],
        recorded_at: float,
        deadline: float,
    ) -> None:
        """Update ``reply`` when the task ``final`` has seen the change become final."""
        taken_at, facts = await self._facts_when_final(reply, final, deadline)
        self._judge_again(reply, facts, noticed=taken_at > recorded_at + _NOTICE_SECONDS)

    async def _facts_when_final(
        self, reply: MemberChangeReply, final: asyncio.Task[None], deadline: float
    ) -> tuple[float, Facts]:
        """Await ``final``; return the loop time and facts of the last view of the voters."""
        node, cluster = self._node, self._node.cluster
        final.add_done_callback(lambda _: node.wake())
        try:
            # The reports to a removed node cease, so it cannot take its view later.
            await node.until(lambda: final.done() or cluster.outside, deadline)
            taken_at, facts = node.loop.time(), self._view(reply)
            if cluster.outside:
                facts = await self._check_disconnected(facts, reply, deadline)
            await final
        finally:
            final.cancel()
        gone = {*reply.after.voters} - member_ids(facts.config)
        missing = {**facts.missing, **dict.fromkeys(gone, "a later change has removed it")}
        return taken_at, replace(facts, missing=missing)

    def _view(self, reply: MemberChangeReply) -> Facts:
        """Return this node's facts, without the problems that new voters have while they start.

        The leader has seen them catch up and connect, but older reports may be the latest here.
        """
        cluster, after = self._node.cluster, reply.after
        facts, applied = cluster.facts(), cluster.reported_applied()
        new = {*after.voters} - {*reply.before.voters}
        begun = max((cluster.voter_since.get(k, after.index) for k in new), default=0)
        unreached = {**facts.unreached}
        for member, others in facts.unreached.items():
            if applied[member] < begun:
                unreached[member] = set() if member in new else {*others} - new
        lagging = {k: lag for k, lag in facts.lagging.items() if k not in new}
        return replace(facts, unreached=unreached, lagging=lagging)

    async def _check_disconnected(
        self, facts: Facts, reply: MemberChangeReply, deadline: float
    ) -> Facts:
        """Correct the facts of a removed node, to which a voter that disconnects it looks dead."""
        node, after = self._node, reply.after
        voters, members = {*after.voters}, {*node.cluster.members.ids()}
        missing = {**dict.fromkeys(voters - members, "not connected"), **facts.missing}
        # An answer says nothing of a voter's disk and links, so it cannot replace its reports.
        reporters = members & {*reply.before.voters, *node.cluster.reported_applied()}
        silent = reporters - facts.unreached.keys()
        if node.cluster.turned_away:  # The last error of a link may be only that refusal.
            missing |= dict.fromkeys(silent & missing.keys(), f"no recent report to node {node.id}")
        give_up = min(deadline, node.loop.time() + node.cluster.sync.window)
        alive = await self._spread.confirming(
            after.index, (voters & missing.keys()) - silent, reply.addrs, give_up
        )
        return replace(facts, missing={k: why for k, why in missing.items() if k not in alive})

    def _judge_again(self, reply: MemberChangeReply, facts: Facts, *, noticed: bool) -> None:
        """Update what the new voters tolerate: members may have failed or recovered meanwhile."""
        node, before, voters = self._node, reply.before, {*reply.after.voters}
        again = MemberChangeReply(
            after=reply.after,
            leader_leaves=reply.leader_leaves,
            lacking_code=reply.lacking_code,
            unchecked_code=reply.unchecked_code,
        )
        if not noticed:
            if node.id not in voters and voters == {*(before.voters_outgoing or before.voters)}:
                facts = replace(facts, lagging={})  # A new learner may lack the voters' reports.
            facts = with_findings(facts, reply)
        judge_outcome(again, facts, voters)
        if noticed or again.quorum_after.in_sync <= reply.quorum_after.in_sync:
            reply.warnings[:] = [
                *dispute_warnings(reply),
                *again.warnings,
                *learner_warnings(reply),
            ]
            reply.quorum_after.CopyFrom(again.quorum_after)
            del reply.voter_problems[:]
            reply.voter_problems.extend(again.voter_problems)
