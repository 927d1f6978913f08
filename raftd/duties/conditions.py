"""Status reports between members.

Once a second, each member reports whether it refuses writes, its wall clock, a digest of its
applied state, and which members it reaches. These reports are used in four ways:

* Writes are refused if a majority is full, or a leader that cannot hand over. A full follower still
  forwards its clients' writes.
* `raftd.duties.handover` moves the leadership to a voter that would serve better.
* `raftd.duties.witnesses` compares the digests.
* Before a step of a membership change the leader calls the roll. Each member that hears of it
  reports to all others at once, and then names those whose reports have arrived. That tests every
  link in both directions, whereas silence reveals a broken one only after seconds.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from raft import majority
from raftd.consensus.causes import Problem, write_refusal
from raftd.consensus.context import Timer
from raftd.consensus.loop import RaftLoop
from raftd.consensus.sync import REPORT_SECONDS
from raftd.duties.handover import Handover
from raftd.duties.quota import Quota
from raftd.duties.witnesses import Witnesses
from raftd.state_machine.applier import Applier
from raftwire.errors import AdminError, Code
from raftwire.limits import MEMBERS_MAX, NUMBER_MAX
from raftwire.proto.peer_pb2 import Condition, RollCall, Sighting

_SMOOTHING: Final = 0.25
"""Weight of the newest sample in the moving average of the round-trip time."""
_TEXT_MAX: Final = 1000
_CHECK_SECONDS: Final = 1.0
_EXTRA_REPORT_SECONDS: Final = 0.05
"""First delay between the extra reports after a change; it doubles each time."""
_ROLL_CALL_VERSION: Final = 3
"""The cluster version from which all members answer a roll call."""


class _Report(NamedTuple):
    """A member's latest report."""

    condition: Condition
    at: float = 0.0  # In loop time.
    round_trip: float = 0.0  # Average round-trip time in seconds; 0 if unknown.
    ahead: float = 0.0  # Seconds that its wall clock is ahead of this node's.


def _roll_call_of(condition: Condition) -> tuple[int, int]:
    return condition.roll_call.term, condition.roll_call.number


class Conditions:
    """Collects the members' reports, and builds this node's own."""

    def __init__(
        self,
        node: RaftLoop,
        quota: Quota,
        applier: Applier,
        witnesses: Witnesses,
        wall_ms: Callable[[], int],
    ) -> None:
        self._loop = node.loop
        self._node = node
        self._quota = quota
        self._applier = applier
        self._wall_ms = wall_ms
        self._timer: Timer | None = None
        # At the last check: the flush count, whether one was running, and for how many checks.
        self._flushes, self._flushing, self._stalled_checks = 0, False, 0
        self._own_refusal: Problem | None = None
        self._handover = Handover(node)
        self._reports: dict[int, _Report] = {}
        self._witnesses = witnesses
        witnesses.send_reports = lambda: self.send_reports()  # noqa: PLW0108  (it is replaced)
        # The latest roll call, as term and number, and the members whose reports have named it.
        self._roll_call = (0, 0)
        self._present: set[int] = set()
        self._extra_report: Timer | None = None
        self._stopped = False
        self.send_reports: Callable[[], None] = lambda: None
        """Sends `own` to all members."""
        node.cluster.reports = self

    def heard(self, peer_id: int, condition: Condition) -> None:
        """Record a member's report. Non-members are ignored, since a peer can claim any id."""
        if peer_id in self._node.raft.prs.ids():
            now, round_trip = self._loop.time(), self._last_report(peer_id).round_trip
            if condition.echo_us:
                last = max(1e-6, now - condition.echo_us / 1e6)
                round_trip += (last - round_trip) * (_SMOOTHING if round_trip else 1.0)
            ahead = (condition.now_ms - self._wall_ms()) / 1000 + round_trip / 2
            self._reports[peer_id] = _Report(condition, now, round_trip, ahead)
            self._witnesses.heard(peer_id, condition)
            if condition.testimony.wants_reply and self._extra_report is None:
                self.report_soon()
            self._node.cluster.sync.heard(peer_id, condition.applied, condition.stalled_index)
            if condition.HasField("roll_call"):
                self._heard_roll_call(peer_id, _roll_call_of(condition))
            self._node.wake()

    def call_roll(self) -> None:
        """As leader, have all members test their links now."""
        if self._applier.settings.cluster_version >= _ROLL_CALL_VERSION:
            term, (last_term, number) = self._node.raft.term, self._roll_call
            self._answer_roll_call((term, number + 1 if last_term == term else 1))

    def roll_answers(self) -> dict[int, set[int]]:
        """Return for each member that has answered the roll call the others that it has heard.

        If the members are too old to answer one, their regular reports stand in.
        """
        conditions = {peer_id: one.condition for peer_id, one in self._fresh_reports().items()}
        if self._roll_call[0] != self._node.raft.term:
            return {peer_id: {*one.reaches} for peer_id, one in conditions.items()}
        return {k: {*one.present} for k, one in conditions.items() if k in self._present}

    def _heard_roll_call(self, peer_id: int, roll_call: tuple[int, int]) -> None:
        node = self._node
        if roll_call > self._roll_call and roll_call[0] == node.raft.term and not node.is_leader:
            self._answer_roll_call(roll_call)
        if roll_call >= self._roll_call and peer_id not in self._present:
            self._present.add(peer_id)
            if not node.is_leader:
                self.report_soon()

    def _answer_roll_call(self, roll_call: tuple[int, int]) -> None:
        self._roll_call, self._present = roll_call, set()
        if self._check_disk():
            self.send_reports()

    def report_soon(self) -> None:
        """Send extra reports during the next second, so that health reflects a change quickly."""
        if self._extra_report is not None:
            self._extra_report.cancel()
        self._report_after(_EXTRA_REPORT_SECONDS)

    def _report_after(self, pause: float) -> None:
        def report() -> None:
            self.send_reports()
            self._report_after(2 * pause)

        due = pause < _CHECK_SECONDS / 2 and not self._stopped
        self._extra_report = self._loop.call_at(self._loop.time() + pause, report) if due else None

    def _last_report(self, peer_id: int) -> _Report:
        return self._reports.get(peer_id, _Report(Condition()))

    def refusals(self) -> dict[int, Problem]:
        """Return the members that refuse writes, this node included, each with the reason."""
        found = {
            peer_id: write_refusal(condition.refusal[:_TEXT_MAX], condition.advice[:_TEXT_MAX])
            for peer_id, (condition, *_) in self._fresh_reports().items()
            if condition.refusal
        }
        return found if self._own_refusal is None else found | {self._node.id: self._own_refusal}

    def applied(self) -> dict[int, int]:
        """Return the last entry that each other member has reported as applied."""
        return {peer_id: report.condition.applied for peer_id, report in self._reports.items()}

    def clocks(self) -> dict[int, float]:
        """Return how many seconds each member's wall clock is ahead of this node's."""
        return {peer_id: report.ahead for peer_id, report in self._fresh_reports().items()}

    def round_trips(self) -> dict[int, float]:
        """Return the round-trip time to each member, in seconds."""
        return {peer_id: report.round_trip for peer_id, report in self._fresh_reports().items()}

    def unreached(self) -> dict[int, set[int]]:
        """Return, for each member, the members that it cannot reach."""
        members = {*self._node.raft.prs.ids()}
        return {
            peer_id: members - {peer_id, *report.condition.reaches}
            for peer_id, report in self._fresh_reports().items()
        }

    def _fresh_reports(self) -> dict[int, _Report]:
        since = self._loop.time() - REPORT_SECONDS
        return {peer_id: report for peer_id, report in self._reports.items() if report.at > since}

    def sightings(self) -> Iterator[tuple[int, Sighting]]:
        """Yield each other member with each sighting that it reports, aged to the present."""
        now = self._loop.time()
        for peer_id, report in self._fresh_reports().items():
            for one in report.condition.sightings[:MEMBERS_MAX]:
                aged = Sighting(
                    node_id=one.node_id,
                    host=one.host[:_TEXT_MAX],
                    refusal=one.refusal[:_TEXT_MAX],
                    advice=one.advice[:_TEXT_MAX],
                    announced=one.announced[:_TEXT_MAX],
                    code=one.code[:_TEXT_MAX],
                    age_ms=min(one.age_ms, NUMBER_MAX) + int(1000 * (now - report.at)),
                )
                yield peer_id, aged

    def heard_of(self, member: int, since: float) -> bool:
        """Return whether another member has reported after ``since`` that it reaches ``member``."""
        reports = self._fresh_reports().values()
        return any(one.at > since and member in one.condition.reaches for one in reports)

    @property
    def disk_hangs(self) -> bool:
        """Whether the disk has been busy with one flush for two seconds or more."""
        return self._stalled_checks > 1

    def start(self) -> None:
        """Check this node's disk and links now, and then once a second."""
        self._timer = self._loop.call_at(self._loop.time() + _CHECK_SECONDS, self.start)
        self._check_flushes()
        if not self._check_disk():
            return
        self._node.cluster.sync.sample()
        self._node.wake()  # Health also changes with time alone.
        refusals = self.refusals()
        self._node.proposals.refusal = self._quota.error or self._majority_full(refusals)
        self._handover.check(self.unreached(), refusals, self.applied())

    def _check_disk(self) -> bool:
        """Find out whether this node refuses writes; return False if it has failed."""
        try:
            self._quota.update()
        except Exception as error:
            self._node.fail(error)
            return False
        self._own_refusal = None
        if (full := self._quota.error) is not None:
            self._own_refusal = write_refusal(full.message, full.hint)
        elif self.disk_hangs:
            self._own_refusal = write_refusal(
                "its disk does not answer", "see the kernel's log: dmesg"
            )
        elif failure := self._node.cluster.sync.snapshot_failure(self._node.id):
            self._own_refusal = failure
        return True

    def stop(self) -> None:
        """Cancel the timers."""
        self._stopped = True
        for timer in (self._timer, self._extra_report):
            if timer is not None:
                timer.cancel()

    def _check_flushes(self) -> None:
        flushes, flushing = self._node.flush_times.count, self._node.flush_waits
        same = flushing and self._flushing and flushes == self._flushes
        self._stalled_checks = self._stalled_checks + 1 if same else 0
        self._flushes, self._flushing = flushes, flushing

    def own(self, peer_id: int) -> Condition:
        """Build this node's report for a peer."""
        applier, refusal, now = (
            self._applier,
            self._own_refusal or write_refusal("", ""),
            self._loop.time(),
        )
        report = self._last_report(peer_id)
        last_us = report.condition.sent_us
        term, number = self._roll_call
        return Condition(
            now_ms=self._wall_ms(),
            applied=applier.index,
            digest=applier.digest,
            testimony=self._witnesses.testify(peer_id),
            refusal=refusal.text,
            advice=refusal.advice,
            still_stores=self._quota.error is not None and not self.disk_hangs,
            reaches=filter(self._node.cluster.reachable, self._node.raft.prs.ids()),
            roll_call=RollCall(term=term, number=number) if term else None,
            present=sorted(self._present) if term else (),
            stalled_index=self._node.cluster.sync.stalled_index() if self._node.is_leader else 0,
            sent_us=int(now * 1e6),
            echo_us=last_us and last_us + int((now - report.at) * 1e6),
        )

    def _majority_full(self, refusals: dict[int, Problem]) -> AdminError | None:
        """Return an error if too few voters have free space to form a majority.

        Otherwise the full nodes would fail one by one, and the cluster would lose its quorum.
        """
        state = self._node.raft.prs.to_conf_state()
        for voters in (state.voters, state.voters_outgoing):
            full = [voter for voter in sorted(voters) if voter in refusals]
            if voters and len(voters) - len(full) < majority(len(voters)):
                first = refusals[full[0]]
                return AdminError(
                    Code.QUOTA,
                    f"nodes {', '.join(map(str, full))} of {len(voters)} voters take no writes; "
                    f"node {full[0]}: {first.text}",
                    hint=first.advice,
                )
        return None
