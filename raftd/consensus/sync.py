"""Decides which members keep up with the leader.

A member is in sync if it has applied everything that was committed one short window ago, and
everything that was committed when it connected. Lag is measured in time, not in entries, so the
rule holds at any write rate and for any cause: a snapshot, the link, the disk or the state machine.

Every member reports its applied index to all others, so each can evaluate all. The leader also
knows from acknowledgements how much of the log each one has.
"""

from collections import deque
from collections.abc import Container, Iterator, Sequence
from typing import Final, NamedTuple

from raft import ProgressState, StateRole
from raftd.consensus.causes import Cause, Problem, State, write_refusal
from raftd.consensus.context import NodeContext
from raftwire.limits import MEMBERS_MAX
from raftwire.proto.peer_pb2 import LogReport

REPORT_SECONDS: Final = 3.5
"""How long a member's report stays valid. Members send one every second."""
_WINDOW_SECONDS_MIN: Final = 2.0
_WINDOW_ELECTIONS: Final = 2
_SAMPLE_SECONDS: Final = 0.2
"""Minimum time between samples, which bounds their number."""


class Lag(NamedTuple):
    """Why a member is not in sync, phrased to follow "node N"."""

    text: str
    blocks_commits: bool = True  # False if it has the entries, or may have them.
    failure: Problem | None = None  # None if it catches up by itself. It may be the leader's.


class _Sample(NamedTuple):
    at: float
    committed: int  # The cluster's commit index, as known to this node.
    last_index: int  # Of this node's log.
    furthest: int = 0  # The highest index that any other member has applied.
    last_term: int = 0


class _Report(NamedTuple):
    at: float
    applied: int
    due: int  # The commit index one window before this report.
    # At this connection's first report: the member's applied index, and our commit index.
    first_applied: int
    first_committed: int
    stalled_index: int  # As reported by the member.


class _Log(NamedTuple):
    """A member's log. Entries are given by term and index, the order of elections."""

    voters: list[set[int]]  # The applied ones: two sets if joint, none if it runs 0.3.0.
    end: tuple[int, int]
    finalize: tuple[int, int]  # An unapplied one; zeros if there is none, or it runs 0.3.0.
    # The nodes that may lead by this log, and the entry that it asks a candidate to have.
    candidates: frozenset[int] = frozenset()
    required: tuple[int, int] = (0, 0)
    # The nodes that already required a later entry when this report arrived.
    ahead: frozenset[int] = frozenset()


def _halves(*lists: Sequence[int]) -> list[set[int]]:
    return [{*voters[:MEMBERS_MAX]} for voters in lists if voters]


def _lacks_finalize(log: _Log) -> bool:
    return bool(log.voters) and not any(log.finalize)


def _replaces(later: list[set[int]], own: list[set[int]]) -> bool:
    """Return whether a majority of ``own`` is no longer needed, or other nodes vote."""
    return any(half not in later for half in own) or set().union(*later) != set().union(*own)


class _Unmoved(NamedTuple):
    """A follower that lacks entries has been at this match index since this time."""

    term: int
    matched: int
    since: float


class Sync:
    """Tracks the members' positions over time."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._raft = context.raft
        self._samples: deque[_Sample] = deque()
        self._reports: dict[int, _Report] = {}
        self._logs: dict[int, _Log] = {}
        # Each with the member's position at that time. Once it is further, the failure is over.
        self._snapshot_failures: dict[int, tuple[Problem, tuple[int, int]]] = {}
        self._unmoved: dict[int, _Unmoved] = {}  # On a leader, for connected members.

    @property
    def window(self) -> float:
        """For how many seconds a member may lack a committed entry."""
        elections = _WINDOW_ELECTIONS * self._context.config.election_timeout
        return max(_WINDOW_SECONDS_MIN, elections)

    def sample(self) -> None:
        """Record the current commit index. Called at least once a second."""
        now, samples = self._context.loop.time(), self._samples
        if not samples or now - samples[-1].at >= _SAMPLE_SECONDS:
            last_index, term = self._raft.raft_log.last_index(), self._raft.raft_log.last_term()
            samples.append(_Sample(now, self._committed(), last_index, self._furthest(), term))
            leads = self._raft.state is StateRole.Leader
            self._unmoved = {
                member: _Unmoved(self._raft.term, matched, self._unmoved_since(member, now))
                for member in self._reports
                if leads and (matched := self._matched(member)) < last_index
            }
        for member in list(filter(self._has_left, self._snapshot_failures)):
            del self._snapshot_failures[member]  # No further offer will end it.
        # Reports are evaluated on arrival, so one sample from before the window is enough.
        while len(samples) > 1 and samples[1].at <= now - self.window:
            samples.popleft()

    def _has_left(self, member: int) -> bool:
        """A new node has no configuration before its snapshot, but hears from a leader."""
        is_led = member == self._raft.id and self._raft.leader_id != 0
        return self._raft.prs.get(member) is None and not is_led

    def _unmoved_since(self, member: int, now: float) -> float:
        """Return the time of the first sample with a member's present position; else ``now``."""
        seen = self._unmoved.get(member)
        if seen is None or seen.term != self._raft.term or seen.matched != self._matched(member):
            return now
        return seen.since

    def is_stuck(self, member: int) -> bool:
        """Return whether a connected member has acknowledged nothing new for a window."""
        now = self._context.loop.time()
        return now - self._unmoved_since(member, now) > self.window

    def heard(self, peer_id: int, applied: int, stalled_index: int = 0) -> None:
        """Record a member's report of its applied index."""
        previous = self._reports.get(peer_id)
        self._reports[peer_id] = _Report(
            self._context.loop.time(),
            applied,
            self._window_start().committed,
            applied if previous is None else previous.first_applied,
            self._committed() if previous is None else previous.first_committed,
            stalled_index,
        )
        self.sample()

    def heard_log(self, peer_id: int, report: LogReport) -> None:
        """Record a member's report of its log."""
        holder = [peer_id] if report.rollback_index else []  # See `StrandedRollback`.
        end = max((report.term, report.index), (report.last_term, report.last_index))
        self._logs[peer_id] = _Log(
            _halves(report.applied_voters, report.applied_voters_outgoing),
            end,
            (report.finalize_term, report.finalize_index),
            frozenset([*report.voters[: 2 * MEMBERS_MAX], *holder]),
            (report.term, report.index),
            frozenset(k for k, log in self._all_logs().items() if log.required > end),
        )

    def forget(self, peer_id: int) -> None:
        """Forget a disconnected member. It must catch up before it counts again."""
        self._reports.pop(peer_id, None)
        self._logs.pop(peer_id, None)
        self._unmoved.pop(peer_id, None)

    def snapshot_failed(self, member: int, reason: str, advice: str = "") -> None:
        """Record why ``member``, which may be this node, has not installed a snapshot."""
        failure = write_refusal(
            f"its snapshot was not installed: {reason}",
            advice or "correct that; the leader sends the snapshot again by itself",
        )
        self._snapshot_failures[member] = failure, self._position(member)

    def snapshot_unavailable(self, member: int, reason: str, advice: str) -> None:
        """Record why this leader has no snapshot for ``member``."""
        what = f"cannot provide a snapshot: {reason}"
        failure = Problem(Cause.MEMBER_LAGGING, State.DEGRADED, what, advice, self._raft.id)
        self._snapshot_failures[member] = failure, self._position(member)

    def snapshot_available(self, member: int) -> None:
        """Record that this leader has a snapshot for ``member``."""
        if self._is_unserved(member):
            del self._snapshot_failures[member]

    def unserved(self) -> list[int]:
        """Return the members for which this leader cannot provide a snapshot."""
        return list(filter(self._is_unserved, sorted(self._snapshot_failures)))

    def _is_unserved(self, member: int) -> bool:
        failure = self.snapshot_failure(member)
        return failure is not None and failure.member == self._raft.id

    def snapshot_accepted(self, member: int) -> None:
        """Record that ``member`` has begun to receive a snapshot."""
        self._snapshot_failures.pop(member, None)

    def snapshot_failure(self, member: int) -> Problem | None:
        """Return why a member is stuck without its snapshot; None if it is not."""
        failure, position = self._snapshot_failures.get(member, (None, (0, 0)))
        if failure is not None and self._position(member) > position:
            del self._snapshot_failures[member]
            return None
        return failure

    def _position(self, member: int) -> tuple[int, int]:
        """Return a measure of a member's progress that never falls."""
        if member == self._raft.id:
            return 0, self._raft.raft_log.committed  # Catching up can shorten a log that conflicts.
        return self._raft.term, self._matched(member)  # Each term counts from 0 again.

    def _matched(self, member: int) -> int:
        progress = self._raft.prs.get(member)
        return 0 if progress is None else progress.matched

    def lagging(self, missing: Container[int]) -> dict[int, Lag]:
        """Return the connected members that are not in sync, this node included."""
        return dict(self._lags(missing))

    def own_lag(self) -> Lag | None:
        """Return why this node is not in sync; None if it is."""
        raft, start = self._raft, self._window_start()
        needed, report = start.committed, self._reports.get(raft.leader_id)
        if raft.leader_id != raft.id:
            # The leader's reports end when it dies, and wait after its entries on a thin link.
            sources = self._reports.values() if report is None else [report]
            needed = max(needed, start.furthest, *(one.first_applied for one in sources))
        if (applied := raft.raft_log.applied) < needed:
            return self._apply_lag(applied, self._furthest())
        if self._missed_leader():  # All members that this node knows may have left.
            return Lag(f"has not applied the addition of leader {raft.leader_id} yet")
        follows = raft.leader_id not in (0, raft.id)
        if follows and report is None and self._context.network.reachable(raft.leader_id):
            return Lag(f"does not know the position of leader {raft.leader_id} yet", False)
        return None

    def missed_voters(self) -> bool:
        """Return whether the cluster has voters other than those that this node has applied."""
        own = self._own_voters()
        return self._missed_leader() or any(_replaces(one, own) for _, one in self._ahead())

    def later_voters(self) -> list[set[int]]:
        """Return the latest reported voters, if joint the old last; none if this node has them."""
        own = self._own_voters()
        _, latest = max(self._ahead(), key=lambda one: one[0], default=(0, own))
        return [] if latest == own else latest

    def is_furthest(self, member: int) -> bool:
        """Return whether a member has reported as high an applied index as any other."""
        return member in self._reports and self._reports[member].applied == self._furthest()

    def missed_end(self, member: int) -> bool:
        """Return whether a member is still in a joint configuration that has ended.

        A member of 0.3.0 is assumed to have this node's voters.
        """
        own = self._own_voters()
        halves = self._voters_of(member) or own
        return len(halves) > 1 and halves != (self.later_voters() or own)

    def own_finalize(self) -> tuple[int, int]:
        """Return the term and index of this log's last unapplied Finalize; zeros if it has none."""
        term = self._raft.raft_log.term
        return max(((term(i), i) for i in self._context.unapplied("FINALIZE")), default=(0, 0))

    def finalizing(self) -> set[int]:
        """Return the voters that a Finalize in their logs keeps from voting for a rollback.

        If any log has that entry, so may those of which there is no report.
        """
        halves = self.later_voters() or self._own_voters()
        if len(halves) < 2:
            return set()
        logs = self._all_logs()
        entries = [one.finalize for one in logs.values() if self._is_undecided(one.finalize[1])]
        if not entries:
            return set()
        new, old = halves
        holders = {k for k in new | old if k not in logs or logs[k].end >= min(entries)}
        # A later leader has overruled an entry if a longer log lacks it.
        ends = [logs[k].end for k in holders & old & logs.keys() if _lacks_finalize(logs[k])]
        return {k for k in holders if not ends or (k in logs and logs[k].end > max(ends))}

    def only_copies(self, incomplete: set[int]) -> list[int]:
        """Return the nodes that cannot lead, but have committed entries that all voters lack.

        A report from before an entry was known here does not show that its sender lacks it.
        """
        logs = self._all_logs()
        return sorted(
            member
            for member, log in logs.items()
            if log.candidates & incomplete
            and all(k in logs and logs[k].end < log.required for k in log.candidates)
            and all(member in logs[k].ahead for k in log.candidates - {self._raft.id})
        )

    def former_voters(self, finalize_index: int) -> dict[int, tuple[int, int]]:
        """Return the voters that have applied a change which takes their vote, but not this node's.

        Each comes with the term and index of its last committed entry, ``finalize_index`` or later.
        """
        return {
            member: log.required
            for member, log in self._logs.items()
            if member in self._raft.prs.voter_ids() - log.candidates
            and self._raft.id in log.candidates
            and log.required[1] >= finalize_index
        }

    def _all_logs(self) -> dict[int, _Log]:
        raft, log = self._raft, self._raft.raft_log
        own = _Log(
            self._own_voters(),
            (log.last_term(), log.last_index()),
            self.own_finalize(),
            # An unapplied change may let any member lead.
            frozenset(raft.prs.ids() if raft.membership_log else raft.prs.voter_ids()),
            (log.term(log.committed), log.committed),
        )
        return self._logs | {raft.id: own}

    def rolling_back(self) -> bool:
        """Return whether this log has a Rollback of the latest reported change."""
        return any(map(self._is_undecided, self._context.unapplied("ROLLBACK")))

    def _is_undecided(self, index: int) -> bool:
        """Return whether an entry comes after those from which the latest voters result."""
        ahead = (applied for applied, _ in self._ahead())
        return index > max(ahead, default=self._raft.raft_log.applied)

    def _voters_of(self, member: int) -> list[set[int]]:
        return self._logs[member].voters if member in self._logs else []

    def _own_voters(self) -> list[set[int]]:
        config = self._raft.prs.to_conf_state()
        return _halves(config.voters, config.voters_outgoing)

    def _ahead(self) -> Iterator[tuple[int, list[set[int]]]]:
        """Yield the applied index and the voters of each member that is ahead of this node."""
        applied = self._raft.raft_log.applied
        for member, report in self._reports.items():
            if report.applied > applied and (halves := self._voters_of(member)):
                yield report.applied, halves

    def _missed_leader(self) -> bool:
        raft = self._raft
        return raft.leader_id not in (0, raft.id, raft.removed_leader, *raft.prs.ids())

    def stalled_index(self) -> int:
        """Return the first entry that has been uncommitted for a whole window; 0 if none."""
        committed = max(self._committed(), self._furthest())
        report = self._reports.get(self._raft.leader_id)
        if report is not None and report.stalled_index > committed:
            return report.stalled_index  # This node may not have received that entry.
        if report is not None and self._raft.raft_log.last_term() != self._raft.term:
            return 0  # The leader may not have these entries, so only its report counts.
        start = self._window_start()
        if start.last_index <= committed:
            return 0
        is_kept = self._raft.raft_log.match_term(start.last_index, start.last_term)
        return committed + 1 if is_kept else 0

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
        # Exempt the leader: our commit index may be newer than its first report.
        first = 0 if member == self._raft.leader_id else report.first_committed
        return self._apply_lag(report.applied) if report.applied < max(report.due, first) else None

    def _follower_lag(self, member: int) -> Lag | None:
        """Evaluate a follower on the leader, which sees progress without waiting for reports."""
        progress, report = self._raft.prs.progress[member], self._reports.get(member)
        committed = self._raft.raft_log.committed
        held = max(progress.matched, 0 if report is None else report.applied)
        if held < committed and (failure := self.snapshot_failure(member)):
            return Lag(f"cannot catch up: {failure.text}", failure=failure)
        if progress.state is ProgressState.Snapshot and held < committed:
            return Lag(f"is receiving a snapshot; it has entry {held} of {committed}")
        first = committed if report is None else report.first_committed
        if held < max(self._window_start().committed, first):
            return Lag(f"is {committed - held} entries behind; it has entry {held} of {committed}")
        if report is None:
            return None
        if (age := self._context.loop.time() - report.at) > REPORT_SECONDS:
            return Lag(f"has not reported its position for {age:.0f} s", False)
        if report.applied < report.due:
            return self._apply_lag(report.applied)._replace(blocks_commits=False)
        return None

    def _furthest(self) -> int:
        return max((report.applied for report in self._reports.values()), default=0)

    def _apply_lag(self, applied: int, committed: int = 0) -> Lag:
        committed = max(self._committed(), committed, applied + 1)
        behind = committed - applied
        return Lag(f"is {behind} entries behind; it has applied entry {applied} of {committed}")

    def _committed(self) -> int:
        """Return the cluster's commit index, also while this node receives a snapshot."""
        report = self._reports.get(self._raft.leader_id)
        return max(self._raft.raft_log.committed, 0 if report is None else report.applied)

    def _window_start(self) -> _Sample:
        """Return the latest sample that is at least a window old."""
        before = self._context.loop.time() - self.window
        return next((one for one in reversed(self._samples) if one.at <= before), _Sample(0, 0, 0))
