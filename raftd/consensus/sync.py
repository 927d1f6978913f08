"""Decides which members keep up with the leader.

A member is in sync if it has applied what was committed a short window ago, and what was committed
when it connected. The measure is time, not a number of entries, so it holds at any rate of writes
and whatever slows the member: a snapshot, its link, its disk or its state machine.

Every member reports its applied index to all others, so each of them can judge all. The leader
also knows from the acknowledgements who has the log.
"""

from collections import deque
from collections.abc import Container, Iterator
from typing import Final, NamedTuple

from raft import ProgressState, StateRole
from raftd.consensus.context import NodeContext

REPORT_SECONDS: Final = 3.5
"""A member's report counts for this long; it sends one every second."""
_WINDOW_SECONDS_MIN: Final = 2.0
_WINDOW_ELECTIONS: Final = 2
_SAMPLE_SECONDS: Final = 0.2
"""The least time between two samples, which bounds their number."""


class Lag(NamedTuple):
    """Why a member is not in sync, as the end of a sentence that begins with the member."""

    text: str
    blocks_commits: bool = True  # False: it has the log, or may have it.


class _Sample(NamedTuple):
    at: float
    committed: int  # In the cluster, as far as this node knew.
    last_index: int  # Of this node's log.


class _Report(NamedTuple):
    at: float
    applied: int
    due: int  # The commit index of one window before this report.
    # The first report of this connection: the member's applied index, and the commit index here.
    first_applied: int
    first_committed: int
    stalled_index: int  # As the member sees it.


class Sync:
    """The positions of the members over time."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._raft = context.raft
        self._samples: deque[_Sample] = deque()
        self._reports: dict[int, _Report] = {}

    @property
    def window(self) -> float:
        """For how many seconds a member may lack a committed entry."""
        elections = _WINDOW_ELECTIONS * self._context.config.election_timeout
        return max(_WINDOW_SECONDS_MIN, elections)

    def sample(self) -> None:
        """Note the present commit index; called at least once a second."""
        now, samples = self._context.loop.time(), self._samples
        if not samples or now - samples[-1].at >= _SAMPLE_SECONDS:
            samples.append(_Sample(now, self._committed(), self._raft.raft_log.last_index()))
        # A report is judged when it arrives, so one sample from before the window is enough.
        while len(samples) > 1 and samples[1].at <= now - self.window:
            samples.popleft()

    def heard(self, peer_id: int, applied: int, stalled_index: int = 0) -> None:
        """Take a member's report of its applied index."""
        former = self._reports.get(peer_id)
        self._reports[peer_id] = _Report(
            self._context.loop.time(),
            applied,
            self._due().committed,
            applied if former is None else former.first_applied,
            self._committed() if former is None else former.first_committed,
            stalled_index,
        )
        self.sample()

    def forget(self, peer_id: int) -> None:
        """The link to a member was lost; it has to catch up before it counts again."""
        self._reports.pop(peer_id, None)

    def lagging(self, missing: Container[int]) -> dict[int, Lag]:
        """Return the connected members that are not in sync, this node included."""
        return dict(self._lags(missing))

    def own_lag(self) -> Lag | None:
        """Return why this node is not in sync; None if it is."""
        raft, needed = self._raft, self._due().committed
        if raft.leader_id not in (0, raft.id):
            report = self._reports.get(raft.leader_id)
            if report is None:
                return Lag(f"does not know the position of leader {raft.leader_id} yet", False)
            needed = max(needed, report.first_applied)
        applied = raft.raft_log.applied
        return self._behind(applied) if applied < needed else None

    def stalled_index(self) -> int:
        """Return an entry that has waited a window for its commit; 0: none."""
        committed = self._committed()
        report = self._reports.get(self._raft.leader_id)
        if report is not None and report.stalled_index > committed:
            return report.stalled_index  # This node may not have been sent it.
        waited = min(self._due().last_index, self._raft.raft_log.last_index())
        return committed + 1 if waited > committed else 0

    def _lags(self, missing: Container[int]) -> Iterator[tuple[int, Lag]]:
        leads = self._raft.state is StateRole.Leader
        for member in sorted(self._raft.prs.ids()):
            if member == self._raft.id:
                lag = self.own_lag()
            elif member in missing:
                continue
            else:
                lag = self._follower_lag(member) if leads else self._reported_lag(member)
            if lag is not None:
                yield member, lag

    def _reported_lag(self, member: int) -> Lag | None:
        report = self._reports.get(member)
        if report is None:
            return Lag("has not reported its position yet", False)
        if (age := self._context.loop.time() - report.at) > REPORT_SECONDS:
            return Lag(f"has not reported its position for {age:.0f} s", False)
        # The leader's first report is older than what this node has heard from it since.
        first = 0 if member == self._raft.leader_id else report.first_committed
        return self._behind(report.applied) if report.applied < max(report.due, first) else None

    def _follower_lag(self, member: int) -> Lag | None:
        """Judge a member as its leader, which need not wait for a report to see it catch up."""
        progress, report = self._raft.prs.progress[member], self._reports.get(member)
        committed = self._raft.raft_log.committed
        held = max(progress.matched, 0 if report is None else report.applied)
        if progress.state is ProgressState.Snapshot and held < committed:
            return Lag(f"is receiving a snapshot; it has entry {held} of {committed}")
        first = committed if report is None else report.first_committed
        if held < max(self._due().committed, first):
            return Lag(f"is {committed - held} entries behind; it has entry {held} of {committed}")
        if report is None:
            return None
        if (age := self._context.loop.time() - report.at) > REPORT_SECONDS:
            return Lag(f"has not reported its position for {age:.0f} s", False)
        if report.applied < report.due:
            return self._behind(report.applied)._replace(blocks_commits=False)
        return None

    def _behind(self, applied: int) -> Lag:
        committed = max(self._committed(), applied + 1)
        behind = committed - applied
        return Lag(f"is {behind} entries behind; it has applied entry {applied} of {committed}")

    def _committed(self) -> int:
        """Return the cluster's commit index. A node that receives a snapshot is not sent it."""
        report = self._reports.get(self._raft.leader_id)
        return max(self._raft.raft_log.committed, 0 if report is None else report.applied)

    def _due(self) -> _Sample:
        """Return the latest sample that is at least a window old."""
        before = self._context.loop.time() - self.window
        return next((one for one in reversed(self._samples) if one.at <= before), _Sample(0, 0, 0))
