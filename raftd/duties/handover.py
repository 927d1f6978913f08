"""A leader hands over when another voter would serve the cluster better.

The reasons, in this order:

* It refuses writes, so one full disk would stop the cluster.
* It cannot provide a snapshot that a member needs.
* In a partial partition another voter reaches more members, so fewer are left without a leader.
"""

from collections.abc import Container, Mapping, Set
from typing import Final, NamedTuple

from raftd.consensus.causes import Problem
from raftd.consensus.loop import RaftLoop
from raftd.transport.links import SILENT_CHECKS

_OUTRANKED_CHECKS: Final = SILENT_CHECKS + 2
"""Checks to wait before handing over, because peers connect to a restarted node one by one.

It outlasts the time for which one frame of a stalled member makes a voter count it as reached.
"""
_REPORTING_CHECKS: Final = 20
"""The same if this node still gets reports from the members that only another voter reaches.

Such a member may merely be slow. Then the link that carries its entries times out while the idle
ones stay up, and the next leader would fare no better.
"""
_RETRY_SECONDS: Final = 300.0
"""Time before a voter is asked again to lead for the same snapshot. All disks may be as small."""

_Unreached = Mapping[int, set[int]]
"""For each other member with a fresh report, the members that it cannot reach."""


class _Attempt(NamedTuple):
    """A voter was asked to lead because of a snapshot."""

    at: float
    needs: set[tuple[int, int]]  # The members that needed one, each with its applied index.
    unreached: set[int]  # Because of these it may have handed back.


class Handover:
    """Decides once a second whether to transfer the leadership."""

    def __init__(self, node: RaftLoop) -> None:
        self._node = node
        self._outranked_checks = 0  # Consecutive ones in which any member reached more.
        # For each member, the consecutive checks in which it did.
        self._better_checks: dict[int, int] = {}
        # Those in which it reached a member that sent no reports here.
        self._silent_checks: dict[int, int] = {}
        self._attempts: dict[int, _Attempt] = {}

    def check(
        self, unreached: _Unreached, refusals: Mapping[int, Problem], applied: Mapping[int, int]
    ) -> None:
        """Start a transfer if the members' reports call for one."""
        node = self._node
        self._forget_attempts(unreached, refusals)
        if not node.is_leader:
            self._outranked_checks, self._better_checks, self._silent_checks = 0, {}, {}
            return
        writable = unreached.keys() - refusals.keys()
        # Proposals wait during a transfer, and one to a lagging voter would fail again and again.
        lagging = {k for k, lag in node.cluster.sync.lagging(()).items() if lag.blocks_commits}
        able = {peer_id: unreached[peer_id] for peer_id in writable - lagging}
        better = self._reaching_more(able, reporting=unreached.keys())
        if node.id in refusals:
            if not self._transfer(refusals[node.id].text, able.keys()):
                self._for_snapshot(able, applied)
        elif not self._for_snapshot(able, applied) and better:
            self._transfer("it reaches more members", better)

    def _reaching_more(self, able: _Unreached, reporting: Set[int]) -> set[int]:
        """Count a check; return the members that reach more than this node, if that has lasted."""
        node = self._node
        missing = {k for k in node.raft.prs.ids() if k != node.id and not node.cluster.reachable(k)}
        better = {peer_id for peer_id in able if able[peer_id] < missing}
        reach_silent = {peer_id for peer_id in better if missing - able[peer_id] - reporting}
        self._outranked_checks = self._outranked_checks + 1 if better else 0
        self._better_checks = {k: self._better_checks.get(k, 0) + 1 for k in better}
        self._silent_checks = {k: self._silent_checks.get(k, 0) + 1 for k in reach_silent}
        # The long wait is not counted for each voter: they may take turns at lagging.
        has_lasted = self._outranked_checks >= _REPORTING_CHECKS
        checks = self._better_checks if has_lasted else self._silent_checks
        return {peer_id for peer_id in checks if checks[peer_id] >= _OUTRANKED_CHECKS}

    def _forget_attempts(self, unreached: _Unreached, full: Container[int]) -> None:
        """Give a voter another turn after a while, or once another obstacle has ended."""
        since = self._node.loop.time() - _RETRY_SECONDS
        self._attempts = {
            peer_id: attempt
            for peer_id, attempt in self._attempts.items()
            if attempt.at > since and self._node.cluster.reachable(peer_id)
            if peer_id not in full
            if attempt.unreached <= unreached.get(peer_id, attempt.unreached)
        }

    def _for_snapshot(self, able: _Unreached, applied: Mapping[int, int]) -> bool:
        """Let another voter try to provide a snapshot; return whether one was asked."""
        needs = {(member, applied.get(member, 0)) for member in self._node.cluster.sync.unserved()}
        if not needs:
            return False
        tried = {k: self._attempts[k].needs if k in self._attempts else set() for k in able}
        candidates = {
            peer_id
            for peer_id, unreached in able.items()
            if any(member not in {peer_id, *unreached} for member, _ in needs - tried[peer_id])
        }
        reason = "it cannot provide a snapshot"
        # In a joint configuration, only a leaving voter may have the space.
        target = self._transfer(reason, candidates) or self._transfer(reason, candidates, old=True)
        if target:
            now = self._node.loop.time()
            self._attempts[target] = _Attempt(now, needs | tried[target], able[target])
        return bool(target)

    def _transfer(self, reason: str, candidates: Container[int], *, old: bool = False) -> int:
        """Transfer leadership to the best of ``candidates``; return it, or 0 if none is asked."""
        node = self._node
        target = node.cluster.best_successor(candidates, old=old)
        if not target or node.raft.lead_transferee:
            return 0
        node.log.warning("handing leadership over", to=target, reason=reason)
        node.call(lambda: node.raw.transfer_leader(target))
        return target
