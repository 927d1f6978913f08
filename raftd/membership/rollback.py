"""Rolls a joint configuration back when it has no leader: a campaign among the old voters alone."""

import asyncio
import contextlib
import random
from collections.abc import Callable, Collection, Iterator
from typing import Final

from raft import ConfChangeError, ConfChangeReason, majority
from raft.eraftpb import ConfState
from raftd.consensus.health import election_waits, keep_longer_logs
from raftd.consensus.loop import RaftLoop
from raftd.consensus.tolerance import INCOMPLETE
from raftd.membership.reach import unreachable_lines
from raftd.storage.entry_text import ids_in_words
from raftwire.errors import AdminError, Code, in_lines
from raftwire.proto.peer_pb2 import LogReport

_CAMPAIGN_ELECTIONS: Final = 6
"""How many election timeouts a node campaigns for a rollback."""

_REPORT_ELECTIONS: Final = 2
"""Election timeouts in which the running peers connect, and report where their logs end."""


def old_voters(node: RaftLoop) -> Collection[int]:
    """Return the voters that can roll back the latest change that this node has heard of."""
    later = node.cluster.sync.later_voters()
    return later[-1] if later else node.raft.prs.configuration.voters


def campaign_order(node: RaftLoop, old: Collection[int], *, with_own: bool) -> Iterator[int]:
    """Yield the connected old voters, and begin again whenever one has connected or returned."""
    seen: set[int] = set()
    order = [node.id] if with_own else []
    while True:
        others = [peer for peer in sorted(old) if peer != node.id and node.cluster.reachable(peer)]
        if not seen.issuperset(others):
            order = _best_first(node, [node.id, *others] if with_own else others, len(old))
        seen = {*others}
        if not order:
            return
        yield order.pop(0)
        with_own = node.id in old  # A lost campaign may have lacked only the next one's vote.


def _best_first(node: RaftLoop, candidates: list[int], voters: int) -> list[int]:
    """Sort candidates by their chances: a lost campaign takes six election timeouts."""
    order = node.lost_entries.longest_first(candidates)
    if node.id in order:
        # An incomplete log votes for the longest one only.
        supporters = {*order[order.index(node.id) :]} - node.cluster.incomplete
        # A peer may have just frozen, so this node begins if a majority could vote for it.
        if len(supporters) >= majority(voters):
            order.sort(key=lambda voter: voter != node.id)
    return order


async def win_for_rollback(node: RaftLoop, joint: ConfState, deadline: float) -> None:
    """Campaign until there is a leader, or ``joint`` has ended; AdminError if there is none."""
    await _require_no_longer_log(node, deadline)
    loop, raft = asyncio.get_running_loop(), node.raft
    give_up = min(deadline, loop.time() + _CAMPAIGN_ELECTIONS * node.election_timeout)

    def decided() -> bool:
        has_ended = node.cluster.outside or raft.prs.config_index != joint.config_index
        return bool(node.cluster.leader) or has_ended

    while not decided():
        # With a Rollback in its log, a node campaigns among the old voters by itself.
        waits = raft.ticks < raft.lease_granted_until or node.unapplied("ROLLBACK")
        try:
            if not waits:
                node.campaign_for_rollback()
        except ConfChangeError as error:
            if error.reason is not ConfChangeReason.UNAPPLIED:
                raise
        # Retry: others may have voted in this term already, or still follow a dead leader.
        patience = min(give_up, loop.time() + random.uniform(0.5, 1.0) * node.election_timeout)  # noqa: S311
        if await node.until(decided, patience):
            return
        # The request goes on to the other old voters, within the same timeout.
        if loop.time() >= give_up or node.lost_entries.has_longer_rival():
            if raft.campaigns_for_rollback:
                node.step_down()  # Or late votes would roll back after this refusal.
            raise _not_elected(node, joint.voters_outgoing)


async def win_before_begin(node: RaftLoop, deadline: float) -> bool:
    """Wait for an election without the voters of an unapplied Begin; return if there is a leader.

    The old majority wins it as usual. Only incomplete logs would wait for the new voters.
    """
    deadline -= node.config.heartbeat  # Or the member that relays the abort reports a timeout.
    await _require_no_longer_log(node, deadline)
    elections = 1 if node.lost_entries.has_longer_rival() else _CAMPAIGN_ELECTIONS
    give_up = min(deadline, node.loop.time() + elections * node.election_timeout)
    with node.lost_entries.without_new_voters():
        return await node.until(lambda: bool(node.cluster.leader), give_up)


async def _require_no_longer_log(node: RaftLoop, deadline: float) -> None:
    """Refuse to elect the only old voter if a peer may have writes that it has lost."""
    patience = _REPORT_ELECTIONS * node.election_timeout
    reported_at = min(deadline, node.loop.time() + patience)
    is_too_early = reported_at < node.leader_heard + patience  # Or since the start.
    is_alone = node.lost_entries.aborts_alone  # A lagging node may apply more voters meanwhile.
    if await node.until(lambda: bool(node.cluster.leader) or not is_alone(), reported_at):
        return
    if longer := node.lost_entries.longer_logs():
        if not any(map(node.cluster.reachable, longer)):
            raise _waits_for_absent([node.id], longer)
        raise AdminError(
            Code.CAMPAIGN_LOST,
            f"node {node.id}, the only old voter, {INCOMPLETE}, and node {ids_in_words(longer)} "
            "has later ones, which an abort would discard",
            hint=keep_longer_logs(node.id),
        )
    if is_too_early:
        raise AdminError(
            Code.CAMPAIGN_LOST,
            f"node {node.id}, the only old voter, {INCOMPLETE}, and the new voters have not had "
            "the time to report theirs",
            hint=f"repeat the command with a timeout of more than {patience:g}s",
        )


class StrandedRollback:
    """Finishes an abort whose entry only new voters or learners hold.

    Those count by the old voters alone, so they do not campaign, and their longer logs refuse
    every old voter that still needs their votes. An old voter therefore campaigns for the rollback.
    One with an incomplete log may have to wait for their entries; then a holder campaigns.
    """

    def __init__(self, node: RaftLoop) -> None:
        self._node = node
        self._next_at = 0.0
        self._latest = 0, 0  # The latest Rollback reported since the last attempt: term, index.

    def heard(self, peer_id: int, report: LogReport) -> None:
        """Campaign for the rollback soon, if a member's report shows that only that can help."""
        node, old = self._node, self._node.raft.prs.configuration.voters
        if report.rollback_index and node.id in old:
            # Reports are periodic, so that of an overruled Rollback can come first every time.
            self._latest = max(self._latest, (report.rollback_term, report.rollback_index))
            self._soon(self._campaign)
        # Release 0.3.0 reports no last index, and would vote without the other new voters' reports.
        elif report.incomplete and report.last_index and peer_id in old and self._is_stranded():
            self._soon(self._campaign_as_holder)

    def _soon(self, campaign: Callable[[], None]) -> None:
        node, now = self._node, self._node.loop.time()
        if now >= self._next_at:
            self._next_at = now + node.election_timeout
            # The voters all get a report at the same moment.
            pause = random.uniform(0.0, 0.5) * node.election_timeout  # noqa: S311
            node.loop.call_at(now + pause, campaign)

    def _is_leaderless(self) -> bool:
        node = self._node
        has_waited = node.loop.time() > node.leader_heard + 2 * node.election_timeout
        return has_waited and not node.cluster.leader

    def _is_stranded(self) -> bool:
        node = self._node
        is_other = node.id not in node.raft.prs.configuration.voters and not node.cluster.outside
        return is_other and bool(node.unapplied("ROLLBACK"))

    def _campaign_as_holder(self) -> None:
        node, raft = self._node, self._node.raft
        if self._is_stranded() and self._is_leaderless():
            with contextlib.suppress(AdminError):
                node.call(lambda: raft.hup(rollback=True))

    def _campaign(self) -> None:
        node, log = self._node, self._node.raft.raft_log
        (term, index), self._latest = self._latest, (0, 0)
        # Otherwise a later leader has decided against that entry.
        is_newest = (term, index) > (log.last_term(), log.last_index())
        if self._is_leaderless() and is_newest and not node.lost_entries.risks_writes(term):
            with contextlib.suppress(ConfChangeError, AdminError):
                node.campaign_for_rollback()


def _waits_for_absent(incomplete: Collection[int], absent: Collection[int]) -> AdminError:
    problem = election_waits(sorted(incomplete), sorted(absent))
    return AdminError(Code.CAMPAIGN_LOST, problem.text, hint=problem.advice)


def _not_elected(node: RaftLoop, old: Collection[int]) -> AdminError:
    if node.cluster.sync.missed_end(node.id):
        return AdminError(
            Code.CAMPAIGN_LOST,
            f"node {node.id} was not elected: other members have applied a later configuration",
            hint=node.cluster.no_leader_error().hint,
        )
    missing = {k: why for k, why in node.cluster.missing().items() if k in old}
    running, incomplete = {*old} - missing.keys(), node.cluster.incomplete
    absent = {*missing, *(k for k in node.cluster.lost_voters if not node.cluster.reachable(k))}
    finalizing = running & node.cluster.sync.finalizing()
    # An incomplete log votes for no candidate that lacks another voter's Finalize.
    if finalizing and len(running - finalizing - incomplete) < majority(len(old)):
        return AdminError(
            Code.CAMPAIGN_LOST,
            f"node {node.id} was not elected: other members have begun to finalize the change",
            hint=node.cluster.no_leader_error().hint,
        )
    if absent and len(running - incomplete) < majority(len(old)) <= len(running):
        return _waits_for_absent(running & incomplete, absent)
    others = ids_in_words(running - finalizing - {node.id})
    return AdminError(
        Code.CAMPAIGN_LOST,
        in_lines(
            f"node {node.id} campaigned to take the change back and was not elected: "
            f"{majority(len(old))} votes of {ids_in_words(old)} are needed",
            *unreachable_lines(missing),
        ),
        hint=f"campaign at a node whose log is longer: {others}"
        if others and len(running) >= majority(len(old))
        else "bring back a majority of the old voters",
    )
