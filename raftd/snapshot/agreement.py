"""How restored members agree on a new timeline: single-decree Paxos, without I/O.

Each host is restored independently, and the same inputs may be restored again later, so the new
timeline cannot be derived from them. Raft cannot choose it either, because the timeline determines
where Raft's log begins. Instead each pending node stores its `TimelineState`, reads those of the
others, and calls `step`.

A node may still run on an earlier restore of the same file, and may have accepted or begun a
timeline. So a node only takes part in a timeline that is not older than its own data (`belongs`).
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Final

from raft import majority
from raftd.storage.timeline import NO_BALLOT, Timeline, TimelineState
from raftwire.limits import NUMBER_MAX

INDEXES_PER_MS: Final = 1000
"""A timeline's first index is the Unix time in microseconds, and its first term the Unix time in
milliseconds. No cluster writes or elects that fast, so a later timeline always begins higher,
whichever backup it comes from. The clock is the only source of order that survives the loss of all
disks. The numbers stay below 2^53 until the year 2255.
"""

START_MAX: Final = NUMBER_MAX - 10**14
"""Highest first index of a timeline; it leaves enough indexes for the cluster to use."""

_SKIPPED_INDEXES: Final = 10**12
_SKIPPED_TERMS: Final = 10**9
"""Minimum jump of a new timeline if the clock is behind the data."""


class ClockOutOfRange(Exception):
    """A new timeline would begin too close to 2^53."""


@dataclass(frozen=True, slots=True)
class Report:
    """The state of a restored node, as reported to another one."""

    state: TimelineState
    made_ms: int  # When its data directory was created; identifies that data.
    serving: bool = False  # Whether it has a leader and reaches a majority.
    known_ms: int = 0  # The ``made_ms`` that it remembers for the requesting node; 0 if none.


def new_timeline(
    timeline_id: str, index: int, term: int, now_ms: int, reports: Mapping[int, Report]
) -> Timeline:
    """Return a timeline for data that ends at ``index`` and ``term``, founded by ``reports``."""
    now_ms = max(now_ms, *(report.made_ms for report in reports.values()))
    above = max(report.state.above for report in reports.values())
    new_index = _first_number(index, above, now_ms * INDEXES_PER_MS, _SKIPPED_INDEXES)
    # ``above`` bounds terms too: a term is at most a thousandth of its timeline's indexes.
    new_term = _first_number(term, above // INDEXES_PER_MS, now_ms, _SKIPPED_TERMS)
    if max(new_index, new_term) > START_MAX:
        raise ClockOutOfRange(
            f"the restored cluster would continue at index {new_index}, too close to 2^53; correct"
            " the clocks of its hosts, then restore again"
        )
    founders = tuple(sorted((node_id, report.made_ms) for node_id, report in reports.items()))
    return Timeline(timeline_id, new_index, new_term, now_ms, founders)


def _first_number(reached: int, above: int, clock: int, skipped: int) -> int:
    if clock > reached:
        return max(clock, above + 1)
    # The clock is wrong, or was wrong at an earlier restore. Use it only to make restores differ.
    return max(reached + skipped + clock % skipped, above + 1)


def belongs(node_id: int, made_ms: int, timeline: Timeline) -> bool:
    """Return whether a node's data comes from the restore that proposed ``timeline``."""
    founded_with = dict(timeline.founders).get(node_id)
    return made_ms <= timeline.begun_ms if founded_with is None else made_ms == founded_with


def replaces_other_data(node_id: int, made_ms: int, report: Report) -> bool:
    """Return whether the node took part in the reporter's timeline with different data."""
    timeline = report.state.timeline
    if timeline is None or not report.state.begun:
        return False
    return (report.known_ms or dict(timeline.founders).get(node_id, made_ms)) != made_ms


def step(
    node_id: int,
    reports: Mapping[int, Report],
    voters: int,
    propose: Callable[[Mapping[int, Report]], Timeline],
    *,
    insist: bool = True,
) -> TimelineState:
    """Return a pending node's next state, which must be durable before others read it.

    Args:
        reports: From this node, and from the reachable nodes with the same origin.
        voters: The number of voters of the restored cluster.
        propose: Returns a new timeline with the given founders.
        insist: Start a higher ballot even if another node leads one. The caller randomizes this, or
            two nodes that cannot reach each other would preempt each other forever.
    """
    own = reports[node_id]
    if (begun := _timeline_to_join(node_id, reports)) is not None:
        return replace(own.state, timeline=begun, begun=True)
    pending = {peer: report for peer, report in reports.items() if not report.state.begun}
    state = _accept(node_id, pending)
    pending[node_id] = replace(own, state=state)
    quorum = majority(voters)

    if state.accepted != NO_BALLOT:
        same = [
            report
            for report in pending.values()
            if (report.state.accepted, report.state.timeline) == (state.accepted, state.timeline)
        ]
        if len(same) >= quorum and _is_current(state.timeline, pending):
            return replace(state, begun=True)

    ballot = state.promised
    if ballot[1] == node_id and state.accepted < ballot:
        promised = {peer: r for peer, r in pending.items() if r.state.promised == ballot}
        if len(promised) < quorum:
            return state
        earlier = [r.state for r in promised.values() if _is_current(r.state.timeline, pending)]
        newest = max(earlier, key=lambda each: each.accepted, default=state)
        timeline = newest.timeline if earlier else propose(promised)
        return replace(state, accepted=ballot, timeline=timeline)

    leads = ballot[1] == node_id and _is_current(state.timeline, pending)
    first = len(pending) >= quorum and node_id == min(pending)
    if first and not leads and (insist or ballot == NO_BALLOT):
        return replace(state, promised=(ballot[0] + 1, node_id))
    return state


def _timeline_to_join(node_id: int, reports: Mapping[int, Report]) -> Timeline | None:
    """Return a timeline that another node has begun, unless it is from an earlier restore."""
    made_ms = reports[node_id].made_ms
    for report in reports.values():
        timeline = report.state.timeline
        if timeline is None or not report.state.begun:
            continue
        # A node that was restored late joins a timeline that a majority is serving.
        current = report.serving or belongs(node_id, made_ms, timeline)
        if current and not replaces_other_data(node_id, made_ms, report):
            return timeline
    return None


def _accept(node_id: int, pending: Mapping[int, Report]) -> TimelineState:
    """Promise the highest ballot, and accept its timeline if that has been proposed."""
    own = pending[node_id]
    ballot = max(report.state.promised for report in pending.values())
    for report in pending.values():
        timeline = report.state.timeline
        proposed = timeline is not None and report.state.accepted == ballot
        if proposed and _is_current(timeline, {node_id: own}):
            return replace(own.state, promised=ballot, accepted=ballot, timeline=timeline)
    return replace(own.state, promised=ballot)


def _is_current(timeline: Timeline | None, pending: Mapping[int, Report]) -> bool:
    """Return whether none of these nodes was restored after ``timeline`` was proposed."""
    return timeline is not None and all(
        belongs(peer, report.made_ms, timeline) for peer, report in pending.items()
    )
