"""Members tell each other whether they can take writes; a leader that cannot hands leadership over.

Once a second every member tells the others whether it refuses writes, what its clock shows, and a
digest of what it has applied. So one full disk among three stops nothing: if it is the leader's,
another member leads, and a follower that has no room still passes its clients' writes to the
leader. And health says when the data of two members differs.

They also say whom they reach. If the network fails between some members only, a member that
reaches more than the leader takes its place, so that no member and its clients are without one.
"""

from collections.abc import Callable, Container
from typing import Final, NamedTuple

from raft import majority
from raftd.consensus.context import Timer
from raftd.consensus.health import Refusal
from raftd.consensus.loop import RaftLoop
from raftd.consensus.quota import Quota
from raftd.consensus.sync import REPORT_SECONDS
from raftd.state_machine.applier import Applier
from raftwire.errors import AdminError, Code
from raftwire.proto.peer_pb2 import Condition

_SMOOTHING: Final = 0.25
"""Weight of the newest round trip in their mean."""
_TEXT_MAX: Final = 500
_LOOK_SECONDS: Final = 1.0
_HURRY_SECONDS: Final = 0.05
"""The first of the doubling pauses between the reports that follow a change."""
_CUT_OFF_LOOKS: Final = 3
"""Not at once: members connect to a node that has started one after the other."""


class _Said(NamedTuple):
    """What a member said last."""

    condition: Condition
    at: float = 0.0  # In loop time.
    round_trip: float = 0.0  # Mean seconds that a message takes there and back; 0: not known yet.
    ahead: float = 0.0  # Seconds that its wall clock is ahead of this node's.


class Conditions:
    """The condition of each member, as it says itself."""

    def __init__(
        self, node: RaftLoop, quota: Quota, applier: Applier, wall_ms: Callable[[], int]
    ) -> None:
        self._loop = node.loop
        self._node = node
        self._quota = quota
        self._applier = applier
        self._wall_ms = wall_ms
        self._timer: Timer | None = None
        # As of the last look: flushes finished, whether one was running, and for how many looks.
        self._flushes, self._flushing, self._hanging = 0, False, 0
        self._own: Refusal | None = None
        self._cut_off = 0  # For how many looks another member has been better connected.
        self._heard: dict[int, _Said] = {}
        self._differing: set[int] = set()
        self._hurry: Timer | None = None
        self._stopped = False
        self.tell: Callable[[], None] = lambda: None
        """Sends `own` to all members."""
        node.cluster.reports = self

    def heard(self, peer_id: int, condition: Condition) -> None:
        """Take what a member says of itself. Others are not kept: anyone can name any id."""
        if peer_id in self._node.raft.prs.ids():
            now, round_trip = self._loop.time(), self._said(peer_id).round_trip
            if condition.echo_us:
                last = max(1e-6, now - condition.echo_us / 1e6)
                round_trip += (last - round_trip) * (_SMOOTHING if round_trip else 1.0)
            ahead = (condition.now_ms - self._wall_ms()) / 1000 + round_trip / 2
            self._heard[peer_id] = _Said(condition, now, round_trip, ahead)
            if condition.applied == self._applier.index:
                self._compare(peer_id, condition.digest)
            self._node.cluster.sync.heard(peer_id, condition.applied, condition.stalled_index)
            self._node.wake()

    def hurry(self) -> None:
        """Report several times within the next second, so that health follows a change at once."""
        if self._hurry is not None:
            self._hurry.cancel()
        self._report_after(_HURRY_SECONDS)

    def _report_after(self, pause: float) -> None:
        def report() -> None:
            self.tell()
            self._report_after(2 * pause)

        due = pause < _LOOK_SECONDS / 2 and not self._stopped
        self._hurry = self._loop.call_at(self._loop.time() + pause, report) if due else None

    def _said(self, peer_id: int) -> _Said:
        return self._heard.get(peer_id, _Said(Condition()))

    def _compare(self, peer_id: int, digest: bytes) -> None:
        if digest == self._applier.digest:
            self._differing.discard(peer_id)
        elif peer_id not in self._differing:
            self._differing.add(peer_id)
            self._node.log.error("data differs", peer=peer_id, applied=self._applier.index)

    def differing(self) -> list[int]:
        """Return the members whose data was found to differ from this node's."""
        return sorted(self._differing.intersection(self._node.raft.prs.ids()))

    def refusals(self) -> dict[int, Refusal]:
        """Return the members that refuse writes, this node included, each with the reason."""
        found = {
            peer_id: Refusal(told.refusal[:_TEXT_MAX], told.advice[:_TEXT_MAX])
            for peer_id, (told, *_) in self._valid().items()
            if told.refusal
        }
        return found if self._own is None else found | {self._node.id: self._own}

    def clocks(self) -> dict[int, float]:
        """Return how many seconds each member's wall clock is ahead of this node's."""
        return {peer_id: said.ahead for peer_id, said in self._valid().items()}

    def round_trips(self) -> dict[int, float]:
        """Return how many seconds a message to each member and back takes."""
        return {peer_id: said.round_trip for peer_id, said in self._valid().items()}

    def unreached(self) -> dict[int, set[int]]:
        """Return for each member the others that it does not reach."""
        members = {*self._node.raft.prs.ids()}
        return {
            peer_id: members - {peer_id, *said.condition.reaches}
            for peer_id, said in self._valid().items()
        }

    def _valid(self) -> dict[int, _Said]:
        since = self._loop.time() - REPORT_SECONDS
        return {peer_id: said for peer_id, said in self._heard.items() if said.at > since}

    @property
    def disk_hangs(self) -> bool:
        """Whether the disk has been busy with one flush for two seconds or more."""
        return self._hanging > 1

    def start(self) -> None:
        """Look at this node now, and once a second from now on."""
        self._timer = self._loop.call_at(self._loop.time() + _LOOK_SECONDS, self.start)
        try:
            self._quota.update()
        except Exception as error:
            self._node.fail(error)
            return
        self._node.cluster.sync.sample()
        self._node.wake()  # Health also changes with time alone.
        self._look_at_flushes()
        full = self._quota.error
        self._own = None
        if full is not None:
            self._own = Refusal(full.message, full.hint)
        elif self.disk_hangs:
            self._own = Refusal("its disk does not answer", "see the kernel's log: dmesg")
        refusals = self.refusals()
        self._node.proposals.refusal = full or self._majority_full(refusals)
        better = self._better_connected() if self._node.is_leader else set()
        self._cut_off = self._cut_off + 1 if better else 0
        if self._own is not None and self._node.is_leader:
            self._hand_over(self._own.text, self._valid().keys() - refusals.keys())
        elif self._cut_off >= _CUT_OFF_LOOKS:
            self._hand_over("it reaches more members", better - refusals.keys())

    def _better_connected(self) -> set[int]:
        """Return the members that reach all that this node reaches, and more."""
        members, reachable = {*self._node.raft.prs.ids()}, self._node.cluster.reachable
        missing = {member for member in members - {self._node.id} if not reachable(member)}
        return {peer_id for peer_id, unreached in self.unreached().items() if unreached < missing}

    def stop(self) -> None:
        """Look no more."""
        self._stopped = True
        for timer in (self._timer, self._hurry):
            if timer is not None:
                timer.cancel()

    def _look_at_flushes(self) -> None:
        flushes, flushing = self._node.flush_times.count, self._node.flush_waits
        same = flushing and self._flushing and flushes == self._flushes
        self._hanging = self._hanging + 1 if same else 0
        self._flushes, self._flushing = flushes, flushing

    def own(self, peer_id: int) -> Condition:
        """Return what this node tells a peer once a second."""
        applier, refusal, now = self._applier, self._own or Refusal("", ""), self._loop.time()
        said = self._said(peer_id)
        last_us = said.condition.sent_us
        return Condition(
            now_ms=self._wall_ms(),
            applied=applier.index,
            digest=applier.digest,
            refusal=refusal.text,
            advice=refusal.advice,
            reaches=filter(self._node.cluster.reachable, self._node.raft.prs.ids()),
            stalled_index=self._node.cluster.sync.stalled_index() if self._node.is_leader else 0,
            sent_us=int(now * 1e6),
            echo_us=last_us and last_us + int((now - said.at) * 1e6),
        )

    def _majority_full(self, refusals: dict[int, Refusal]) -> AdminError | None:
        """Return a refusal if entries would go to a majority that has no room for them.

        Its nodes would stop one after the other, and the cluster would lose its quorum.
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

    def _hand_over(self, why: str, able: Container[int]) -> None:
        """Transfer leadership to one of these members, if a suitable one is among them."""
        node = self._node
        target = node.cluster.best_successor(able)
        if target and not node.raft.lead_transferee:
            self._node.log.warning("handing leadership over", to=target, reason=why)
            node.call(lambda: node.raw.transfer_leader(target))
