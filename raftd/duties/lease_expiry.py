"""Tracks the remaining time of leases, and ends those that are not renewed.

Only the leader does this, in memory, by its monotonic clock. A lease that is renewed in time costs
no entry. For one that is not, the leader records a deadline in the log, so that its successor does
not give it its full time again. state_machine/DESIGN.md says why no lease ends early.
"""

import heapq
import math
from collections import Counter
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Final

from raftd.consensus.context import Timer
from raftd.consensus.loop import RaftLoop
from raftd.consensus.pending import CallbackClient
from raftd.duties.lease_revocations import unapplied_revocations
from raftd.state_machine.applier import Applied, Applier, ApplyOutcome
from raftd.storage.cluster_settings import LEASE_DEADLINES_VERSION
from raftwire.errors import AdminError, Code, Outcome
from raftwire.peer import ControlCommand

CHECK_SECONDS: Final = 0.25
"""The end of a lease is proposed at most so much later than its time is up."""

RETRY_SECONDS: Final = 1.0
"""After this time an end that was refused is proposed again."""

REVOCATION_SECONDS: Final = 5.0
"""The leader finishes a revocation in steps if its client has not taken the next one by then."""

RECORD_AFTER_SECONDS: Final = 30.0
"""A deadline is recorded for a lease that was not renewed for so long, or for half of its time."""

CLOCK_SECONDS: Final = 1.0
"""Time between two readings of the lease clock in the log, while there are deadlines."""

ENDS_IN_FLIGHT_MAX: Final = 160
KEYS_IN_FLIGHT_MAX: Final = 1000
"""Ends of leases that are proposed and not applied, and their keys; one is always allowed."""

DEADLINES_PER_ENTRY_MAX: Final = 1000

_STEPS_MAX: Final = 2000
"""Leases that are taken from a queue in one turn of the event loop."""

_TIMER_MARGIN: Final = 0.002
"""An event loop may round the time of a call down to a millisecond."""

_ANSWER_SECONDS: Final = 30.0

_ENDED_MAX: Final = 1000
"""Leases that were revoked long before their time, and are still in a queue."""


class LeaseKeeper:
    """Ends leases whose time is up, while this node leads.

    Args:
        second: The length of a second of a lease, for simulations.
    """

    def __init__(self, node: RaftLoop, applier: Applier, second: float = 1.0) -> None:
        self._node = node
        self._applier = applier
        self._kv = applier.hosted["kv"]
        self._holder = applier.lease_holder
        self._loop = node.loop
        self._second = second
        self._timer: Timer | None = None
        self._scheduled = False
        self._term = self._applied_term = 0
        self._began = 0.0  # When it took over the leases in this term.
        # The time of the event loop at which the lease clock would have shown 0.
        self._origin = 0.0
        self._clock_at = 0.0  # When its reading was last proposed.
        # When each lease ends, by id, and the same as a heap, which may hold earlier times.
        self._ends: dict[int, float] = {}
        self._queue: list[tuple[float, int]] = []
        # Leases without a deadline in the log, and a heap by when to record one; as above.
        self._unrecorded: set[int] = set()
        self._record_queue: list[tuple[float, int]] = []
        # Leases whose deadline was proposed, and may still be applied.
        self._recording: set[int] = set()
        self._record_in_flight = False
        # How often the end of a lease was proposed in this term and may still be applied.
        self._ending: Counter[int] = Counter()
        self._ends_in_flight = self._keys_in_flight = 0

    def entries_applied(self) -> None:
        """There may be new leases, and some may have ended."""
        applier = self._applier
        if applier.lease_deadlines.changed or applier.term != self._applied_term:
            self._applied_term = applier.term
            self._update()

    def close(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def renew(
        self,
        leases: Iterable[int],
        seconds: float,
        done: Callable[[dict[int, float] | AdminError], None],
    ) -> None:
        """Give leases their full time again. Most often ``done`` is called before this returns.

        This node must have been confirmed as the leader since the request arrived.

        Args:
            done: Gets the seconds of each lease, 0 for those that have ended; or an error, and
                then the renewal does not count and may be repeated.
        """
        self._update()
        if not self._term:
            done(self._not_leading())
            return
        now, deadlines = self._loop.time(), self._applier.lease_deadlines.deadlines
        command = ControlCommand()
        found: dict[int, float] = {}
        for lease in leases:
            ttl = found[lease] = self._time_to_live(lease)
            if ttl:
                self._ends[lease] = now + ttl
                self._record_later(lease)
                if lease in deadlines or lease in self._recording:
                    command.lease_deadlines.renewed.append(lease)
        if not command.lease_deadlines.renewed:
            done(found)
            return

        def answered(result: Applied | AdminError) -> None:
            if isinstance(result, AdminError):
                done(result)
            elif result.outcome is not ApplyOutcome.APPLIED:
                done(self._not_leading())
            else:
                # A lease may have ended while its entry was in flight.
                done(
                    {lease: ttl if self._time_to_live(lease) else 0 for lease, ttl in found.items()}
                )

        # The next leader would end these at their recorded deadline.
        command.lease_deadlines.term = self._term
        client, data = CallbackClient(answered), command.SerializeToString()
        if refused := self._node.proposals.propose_control(client, 0, data, seconds, local=True):
            done(refused)

    def _time_to_live(self, lease: int) -> float:
        """Return the full time of a lease; 0 if it has ended, or its end may be applied."""
        ending = self._ending[lease] or lease in self._holder.revoking
        return 0 if ending else self._holder.leases.get(lease, 0) * self._second

    def _not_leading(self) -> AdminError:
        return AdminError(Code.NOT_LEADER, f"node {self._node.id} has stopped leading")

    def left(self, leases: Iterable[int]) -> dict[int, float]:
        """Return the seconds until these leases end unless they are renewed; 0: they have ended."""
        self._update()
        if not self._term:
            raise self._not_leading()
        now, revoking = self._loop.time(), self._holder.revoking
        return {
            lease: 0.0 if lease in revoking else max(0.0, self._ends.get(lease, now) - now)
            for lease in leases
        }

    def _update(self) -> None:
        """Give new leases their time; after an election, all."""
        term, changed = self._node.leading_term, self._applier.lease_deadlines.changed
        if term != self._applier.term:
            term = 0  # Entries of earlier leaders, which may remove deadlines, are still to come.
        if term != self._term:
            self._begin(term)
        elif term and changed:
            now, known = self._loop.time(), self._holder.leases
            for lease in changed:
                self._unrecorded.discard(lease)
                if lease in self._holder.revoking:
                    if not self._ending[lease]:  # Else `_end_answered` takes the next step.
                        end = self._ends[lease] = now + REVOCATION_SECONDS * self._second
                        heapq.heappush(self._queue, (self._slot(end), lease))
                    continue
                self._ends.pop(lease, None)
                del self._ending[lease]
                if lease in known:
                    self._ends[lease] = now + known[lease] * self._second
                    heapq.heappush(self._queue, (self._slot(self._ends[lease]), lease))
                    self._record_later(lease)
            self._shrink()
        changed.clear()
        if self._ends and self._timer is None:
            self._check_later()

    def _begin(self, term: int) -> None:
        """Take over the leases from the log; term 0: this node does not lead."""
        now, recorded = self._loop.time(), self._applier.lease_deadlines
        self._term, self._began = term, now
        self._origin = origin = now - recorded.clock_ms / 1000
        deadlines, second = recorded.deadlines, self._second
        self._ends = {
            lease: origin + deadlines[lease] / 1000 if lease in deadlines else now + ttl * second
            for lease, ttl in (self._holder.leases.items() if term else ())
        }
        self._ends |= {lease: now for lease in self._ends if lease in self._holder.revoking}
        self._queue = [(self._slot(end), lease) for lease, end in self._ends.items()]
        heapq.heapify(self._queue)
        # At once: otherwise each of many short terms would give them their full time again.
        self._unrecorded = self._ends.keys() - deadlines.keys()
        self._record_queue = [(0.0, lease) for lease in sorted(self._unrecorded)]
        self._recording.clear()
        self._record_in_flight = False
        self._ending.clear()
        self._ends_in_flight = self._keys_in_flight = 0

    def _shrink(self) -> None:
        most = 2 * len(self._ends) + _ENDED_MAX
        if len(self._queue) > most:
            # Leases whose end is in flight return to the queue when they are answered.
            earliest = {lease: at for at, lease in sorted(self._queue, reverse=True)}
            self._queue = [(at, lease) for lease, at in earliest.items() if lease in self._ends]
            heapq.heapify(self._queue)
        if len(self._record_queue) > most:
            self._record_queue = [(self._record_at(lease), lease) for lease in self._unrecorded]
            heapq.heapify(self._record_queue)

    def _slot(self, time: float) -> float:
        """Round a time up to the next check.

        Leases that end together are then taken in the order of their ids, which is that of their
        records. In any other order each lookup steps over the records that were just deleted.
        """
        step = CHECK_SECONDS * self._second
        return math.ceil(time / step) * step

    def _check_later(self) -> None:
        margin = _TIMER_MARGIN * self._second
        at = self._slot(self._loop.time() + margin) + margin
        self._timer = self._loop.call_at(at, self._check)

    def _check(self) -> None:
        self._timer = None
        self._work()

    def _work(self) -> None:
        """Propose the ends and deadlines that are due; a bounded number in each turn."""
        self._update()
        if not self._term or self._node.failed:
            return
        now = self._loop.time()
        self._end_due(now)
        records_deadlines = self._applier.settings.cluster_version >= LEASE_DEADLINES_VERSION
        if records_deadlines and not self._record_in_flight:
            self._record_due(now)

    def _work_soon(self) -> None:
        def work() -> None:
            self._scheduled = False
            self._work()

        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(work)

    def _submit(
        self, propose: Callable[[CallbackClient], AdminError | None], done: Callable[[object], None]
    ) -> bool:
        """Propose, and return whether it was taken; ``done`` gets the outcome in this term."""
        term = self._term

        def answered(result: object) -> None:
            if term == self._term:
                done(result)

        refused = propose(CallbackClient(answered))
        if refused is not None:
            done(refused)
        return refused is None

    # --- ends ---------------------------------------------------------------------------------

    def _end_due(self, now: float) -> None:
        """Append the end of leases that are due, directly after a log that was checked.

        An end names only the id of its lease, so no revocation of that id may get before it: the
        id could be granted again in between.
        """
        if not self._queue or self._queue[0][0] > now:
            return
        node = self._node
        try:
            node.call(lambda: node.proposals.append_ahead(lambda: self._propose_ends(now)))
        except Exception as error:
            node.fail(error)

    def _propose_ends(self, now: float) -> None:
        """Propose the end of leases that are due, as many as may be in flight."""
        # Half of an append window, or many ends would keep the clients out.
        most = math.ceil(self._node.append_window.size / 2) or ENDS_IN_FLIGHT_MAX
        # Most often the first lease of the queue was renewed, and the log need not be read.
        revoked = cache(partial(unapplied_revocations, self._node, self._applier))
        for _ in range(_STEPS_MAX):
            queue = self._queue
            if not queue or queue[0][0] > now or self._ends_in_flight >= most:
                return
            lease = queue[0][1]
            end = self._ends.get(lease)
            if end is None:
                heapq.heappop(queue)
            elif end > now:
                heapq.heapreplace(queue, (max(end, self._slot(end)), lease))
            elif lease in revoked():
                heapq.heapreplace(queue, (now + CHECK_SECONDS * self._second, lease))
            else:
                keys = self._count_keys(lease)
                if self._ends_in_flight and self._keys_in_flight + keys > KEYS_IN_FLIGHT_MAX:
                    return
                heapq.heappop(queue)
                if not self._end(lease, keys):
                    return
        self._work_soon()

    def _count_keys(self, lease: int) -> int:
        return self._holder.count_keys(self._kv.reader, lease, KEYS_IN_FLIGHT_MAX)

    def _end(self, lease: int, keys: int) -> bool:
        self._ending[lease] += 1
        self._ends_in_flight += 1
        self._keys_in_flight += keys
        command = self._holder.end_lease(lease, self._term)
        return self._submit(
            lambda client: self._node.propose(client, 0, command, "", _ANSWER_SECONDS, "kv"),
            partial(self._end_answered, lease, keys),
        )

    def _end_answered(self, lease: int, keys: int, result: object) -> None:
        self._ends_in_flight -= 1
        self._keys_in_flight -= keys
        now = self._loop.time()
        if isinstance(result, AdminError):
            if result.outcome is not Outcome.UNKNOWN and self._ending[lease]:
                self._ending[lease] -= 1  # The end was not applied, and will not be.
            heapq.heappush(self._queue, (now + RETRY_SECONDS * self._second, lease))
            return
        if lease in self._holder.leases:  # It has more keys than one command deletes.
            heapq.heappush(self._queue, (now, lease))
        if not self._ends_in_flight:
            self._work_soon()

    # --- deadlines ----------------------------------------------------------------------------

    def _record_at(self, lease: int) -> float:
        ttl = self._holder.leases[lease] * self._second
        return self._ends[lease] - ttl + min(ttl / 2, RECORD_AFTER_SECONDS)

    def _record_later(self, lease: int) -> None:
        if lease not in self._unrecorded:
            self._unrecorded.add(lease)
            heapq.heappush(self._record_queue, (self._record_at(lease), lease))

    def _record_due(self, now: float) -> None:
        """Propose the deadlines that are due, with a reading of the clock."""
        command, queue = ControlCommand(), self._record_queue
        record = command.lease_deadlines
        leases: list[int] = []
        for _ in range(_STEPS_MAX):
            if not queue or queue[0][0] > now or len(leases) == DEADLINES_PER_ENTRY_MAX:
                break
            at, lease = heapq.heappop(queue)
            if lease not in self._unrecorded:
                continue
            inherited = not at and self._ends[lease] <= self._inherited_end(lease)
            if not inherited and self._record_at(lease) > now:
                heapq.heappush(queue, (self._record_at(lease), lease))
                continue
            self._unrecorded.discard(lease)
            if self._ends[lease] > now:
                leases.append(lease)
        else:
            self._work_soon()
        recorded = self._applier.lease_deadlines.deadlines
        if not leases and not (recorded and now - self._clock_at >= CLOCK_SECONDS * self._second):
            return
        record.term, record.as_of_index = self._term, self._applier.index
        # The clock is rounded down and deadlines up, so that no lease loses time.
        record.clock_ms = int((now - self._origin) * 1000)
        record.leases.extend(leases)
        record.deadlines_ms.extend(int((self._ends[k] - self._origin) * 1000) + 1 for k in leases)
        self._recording.update(leases)
        self._clock_at, self._record_in_flight = now, True
        data, propose = command.SerializeToString(), self._node.proposals.propose_control
        self._submit(
            lambda client: propose(client, 0, data, _ANSWER_SECONDS, local=True),
            partial(self._recorded, leases),
        )

    def _inherited_end(self, lease: int) -> float:
        """Return when a lease ends that was not renewed since this node began to lead."""
        return self._began + self._holder.leases[lease] * self._second

    def _recorded(self, leases: list[int], result: object) -> None:
        self._record_in_flight = False
        if isinstance(result, Applied):
            self._recording.clear()  # Earlier proposals were applied before this one, or never are.
            if len(leases) == DEADLINES_PER_ENTRY_MAX:
                self._work_soon()
            return
        for lease in leases:
            if lease in self._ends and lease in self._holder.leases:
                self._record_later(lease)
