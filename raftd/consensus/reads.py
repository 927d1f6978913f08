"""Linearizable reads: confirmed by the leader, answered when this node has applied enough.

One ReadIndex request serves all reads that have arrived. Its context is never used again, not even
by another process of this node, and a read that arrives later never shares an earlier answer.

The answers also bound the age of this node's state, for stale reads: it contains all that was
committed when the latest answered request was sent. The time of the last heartbeat would not do: it
may have waited in a socket, come from a deposed leader, or reach a node that lags behind.
"""

import heapq
import math
from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple

from raft import Error, ReadState
from raftd.consensus.admission import CROWD, AdmittedRequests
from raftd.consensus.cluster_view import ClusterView
from raftd.consensus.context import NodeContext
from raftd.consensus.pending import HOLD_ELECTIONS, CallbackClient, Client, Query, Read
from raftwire.errors import AdminError, Code

_CONTEXT: Final = Struct(">QQQ")
"""Node, incarnation and number of the request."""


def is_own_request(context: NodeContext, request: bytes) -> bool:
    """Return whether this process has made the ReadIndex request with this context."""
    if len(request) != _CONTEXT.size:
        return False
    return _CONTEXT.unpack(request)[:2] == (context.id, context.incarnation)


class _Round(NamedTuple):
    """A ReadIndex request that waits for its answer."""

    sent: float  # Loop time of the first attempt.
    asked_at: float  # By the clock itself: the event loop's does not advance during a round.
    reads: list[Read]
    again_at: float = 0.0  # Loop time at which it is sent again if no answer has come.


class Reads(AdmittedRequests):
    """The reads of this node's clients."""

    def __init__(self, context: NodeContext, cluster: ClusterView) -> None:
        super().__init__("reads", context, cluster)
        self._clock = context.clock
        self._asked = 0
        self._new: list[Read] = []
        self._sent: dict[bytes, _Round] = {}
        self._confirmed: list[tuple[int, int, _Round]] = []
        self._asked_for = 0  # Reads that wait for the leader's answer, as of the last turn.
        self.active = False  # Whether any read may wait; if not, a turn leaves this object out.
        self._fresh_at = -math.inf
        self.refreshing = False  # Whether a newer `age` was asked for.

    def read(
        self, client: Client, request_id: int, query: Query | None, seconds: float
    ) -> AdminError | None:
        """Take a read, and tell ``client`` when the state can be read; or return the refusal."""
        if (full := self._full(self._asked_for + len(self._new))) is not None:
            return full
        now = self._loop.time()
        self._new.append(Read(client, request_id, query, now, now + seconds))
        self.active = True
        self._context.schedule()
        return None

    def age(self) -> float:
        """Return the greatest age of this node's state, in seconds; infinite if it is not known."""
        return self._clock() - self._fresh_at

    def refresh(self) -> None:
        """Ask the leader for a newer `age`, at most once in a heartbeat; does not wait for it."""
        if self.refreshing or self.age() < self._config.heartbeat or not self.can_ask():
            return
        self.refreshing = True
        if (
            self.read(CallbackClient(self._refreshed), 0, None, self._config.election_timeout)
            is not None
        ):
            self.refreshing = False

    def _refreshed(self, _: object) -> None:
        self.refreshing = False

    def turn(self) -> None:
        """Ask the leader, if there is one, for the reads that arrived since the last turn."""
        if self._new and self.can_ask():
            self._ask()

    def recount(self) -> None:
        """Count the reads that wait, at the end of a turn."""
        waiting = 0
        for read_round in self._rounds():
            waiting += len(read_round.reads)
        self._asked_for = waiting
        self.active = bool(self._new or self._sent or self._confirmed)
        if waiting >= CROWD or self.crowded:
            self.update_window()

    def update_window(self) -> None:
        """Update the limit for reads that wait."""
        oldest = min((read_round.sent for read_round in self._rounds()), default=math.inf)
        self._update_window(self._counters.reads, self._asked_for, oldest)

    def _rounds(self) -> list[_Round]:
        return [*self._sent.values(), *(read_round for _, _, read_round in self._confirmed)]

    def can_ask(self) -> bool:
        """Return whether a leader is known and connected."""
        leader_id = self._raft.leader_id
        if leader_id == self._id:
            return self._cluster.quorum_linked
        return leader_id != 0 and self._network.reachable(leader_id)

    def _ask(self) -> None:
        """Send one request for all new reads; later ones may not share its answer."""
        reads, self._new = self._new, []
        self._asked += 1
        context = _CONTEXT.pack(self._id, self._incarnation, self._asked)
        self._send(context, _Round(self._loop.time(), self._clock(), reads))

    def _send(self, context: bytes, read_round: _Round) -> None:
        again_at = self._loop.time() + self._config.election_timeout
        self._sent[context] = read_round._replace(again_at=again_at)
        try:
            self._raw.read_index(context)
        except Error:
            # No leader, or too many reads: the next ticks ask again, or refuse them.
            self._context.log.debug("read not taken")

    def new_leader(self) -> None:
        """There is a new leader: the former one will not answer, so ask the new one."""
        for read_round in self._sent.values():
            self._new += read_round.reads
        self._sent.clear()

    def answer(self, read_states: Iterable[ReadState]) -> bool:
        """Take the leader's answers, and answer the reads whose index is applied; return if any."""
        confirmed = self._confirmed
        for read_state in read_states:
            found = self._sent.pop(bytes(read_state.request_ctx), None)
            if found is not None:
                self._asked += 1
                heapq.heappush(confirmed, (read_state.index, self._asked, found))
        applied, answered = self._raft.raft_log.applied, False
        while confirmed and confirmed[0][0] <= applied:
            _, _, read_round = heapq.heappop(confirmed)
            self._fresh_at = max(self._fresh_at, read_round.asked_at)
            self._counters.reads += len(read_round.reads)
            self._admission.took(self._loop.time() - read_round.sent)
            for read in read_round.reads:
                read.client.read_ready(read.request_id, applied, read.query)
            answered = True
        return answered

    def expire(self, now: float) -> None:
        """Refuse the reads that have timed out; repeat the requests that got no answer."""
        if self._new and not self.can_ask():
            self._new = self._refuse_old(self._new, now)
        for context, read_round in list(self._sent.items()):
            if now <= read_round.again_at:
                read_round.reads[:] = self._refuse_old(read_round.reads, now)
                continue
            # The request or its answer was lost, or takes long: ask again with the same context, so
            # that a late answer counts. Otherwise no read would succeed over a slow link.
            reads = self._refuse_old(read_round.reads, now)
            if reads and self.can_ask():
                self._send(context, read_round._replace(reads=reads))
            else:
                del self._sent[context]
                self._new += reads
        for _, _, read_round in self._confirmed:
            read_round.reads[:] = self._refuse_old(read_round.reads, now, applied_late=True)

    def _refuse_old(self, reads: list[Read], now: float, applied_late: bool = False) -> list[Read]:
        hold = math.inf if applied_late else HOLD_ELECTIONS * self._config.election_timeout
        late = [read for read in reads if min(read.deadline, read.started + hold) <= now]
        if late:
            words = "this node has not applied all that the read must see yet"
            lagging = AdminError(Code.TIMEOUT, words)
            timeout = max(read.deadline - read.started for read in late)
            error = lagging if applied_late else self._cluster.expired_error(timeout, now)
            for read in late:
                read.client.request_failed(read.request_id, error)
        return [read for read in reads if min(read.deadline, read.started + hold) > now]

    def leave(self) -> None:
        """This node is not a member any more: refuse all reads."""
        self._refuse_all(self._cluster.not_member_error())

    def withhold(self) -> None:
        """This node is outvoted: refuse all reads."""
        self._refuse_all(self._cluster.outvoted_error())

    def stop(self) -> None:
        """The node stops: refuse all reads."""
        self._refuse_all(AdminError(Code.SHUTTING_DOWN, f"node {self._id} is stopping"))

    def _refuse_all(self, error: AdminError) -> None:
        reads, self._new = self._new, []
        for read_round in self._rounds():
            reads += read_round.reads
        self._sent.clear()
        self._confirmed.clear()
        for read in reads:
            read.client.request_failed(read.request_id, error)
