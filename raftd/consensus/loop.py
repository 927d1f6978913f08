"""The loop that owns the Raft core: other code hands it work, and it reports the results.

Work collects in lists until the event loop has read every socket that was ready. Then one `_turn`
steps the messages, appends or forwards the proposals, and carries out the core's Readys
(`ready.Driver`). So batches form by themselves: what arrives during a flush is the next batch. This
path creates no task or future for a single request, and logs nothing.

`proposals` and `reads` hold what clients ask; `cluster_view` knows the other members.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence
from typing import Any, Final, TypeVar

from raft import (
    Error,
    InvariantViolation,
    MessageRefused,
    RawNode,
    SnapshotStatus,
    SoftState,
    StateRole,
    StepLocalMsg,
)
from raft.eraftpb import ConfState, Message, MsgPropose, MsgRequestVoteResponse, MsgSnapshot
from raftd.config.options import TICKS_PER_HEARTBEAT, DaemonConfig
from raftd.consensus.cluster_view import ClusterView
from raftd.consensus.context import EventLoop, Network, NodeContext, Owner, Timer
from raftd.consensus.flush import Flusher, FlushTimes
from raftd.consensus.proposals import Proposals
from raftd.consensus.reads import Reads
from raftd.consensus.ready import Driver, Effects
from raftd.consensus.validate import Reason, misdirected
from raftd.failpoints import armed, hit
from raftd.state_machine.applier import Applied
from raftd.telemetry.logger import Log
from raftwire.errors import AdminError, Code, HelloRefused

T = TypeVar("T")

_ELSEWHERE: Final = frozenset({MsgSnapshot, MsgPropose})


class RaftLoop(NodeContext):
    """Runs the Raft core of one member, which only it and its parts use; see `NodeContext`."""

    def __init__(
        self,
        config: DaemonConfig,
        raw: RawNode[Any],
        driver: Driver[Applied],
        *,
        sync: Callable[[], None],
        network: Network,
        owner: Owner,
        incarnation: int,
        log: Log,
        loop: EventLoop,
        clock: Callable[[], float] = time.monotonic,
        flusher: type[Flusher] = Flusher,
    ) -> None:
        super().__init__(config, raw, network, owner, incarnation, log, loop, clock)
        self._driver = driver
        self._turn_ended = owner.turn_ended
        self._leases = config.read_mode == "lease"
        self.election_timeout = config.election_timeout
        """Least time without a leader after which a voter campaigns, in seconds."""
        self.held = False
        """Whether restored data waits for its timeline; until then the core only applies."""
        self.cluster = ClusterView(self)
        self.proposals = Proposals(self, self.cluster)
        self.reads = Reads(self, self.cluster)
        # Bound here, as nearly every request is one of these.
        self.propose = self.proposals.propose
        self.read = self.reads.read
        self.flush_times = FlushTimes()
        self._sync = sync if config.fsync == "always" else lambda: None
        self._flusher = flusher(loop, self._sync, self._flushed)
        self._flushing = False
        self._sync_queued = False
        self._flushed_now = False
        driver.send = self._send if armed() == "vote" else network.send

        self._inbox: list[tuple[int, Message]] = []
        self._applied_term = 0
        self._timer: Timer | None = None
        self._next_tick = 0.0
        self.leader_heard = self.loop.time()
        self._led = False
        self._led_term = 0
        self._change = asyncio.Event()
        self._conf_seen: tuple[int, int, tuple[int, ...]] = (-1, 0, ())

    # --- life ---------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the timer."""
        self._next_tick = self.loop.time() + self.config.tick_interval
        self._timer = self.loop.call_at(self._next_tick, self._tick)
        self._note_conf_state()
        self.schedule()

    def stop(self) -> None:
        """Stop, and refuse the requests that wait, each with what is known of its outcome."""
        self.failed = True
        if self._timer is not None:
            self._timer.cancel()
        self.proposals.stop()
        self.reads.stop()
        self._flusher.close()
        self._turn_ended()
        self.wake()

    def fail(self, error: BaseException) -> None:
        """Stop permanently: nothing that this node says after ``error`` can be trusted."""
        if self.failed:
            return
        self.failed = True
        if self._timer is not None:
            self._timer.cancel()
        self.owner.failed(error)

    # --- input --------------------------------------------------------------------------------

    def receive(self, peer_id: int, messages: Sequence[Message]) -> None:
        """Take Raft messages of a peer; the next turn checks and steps them."""
        if self.cluster.unmet or self.raft.ignores(peer_id):
            return
        for message in messages:
            if message.msg_type in _ELSEWHERE:
                self.refused(peer_id, Reason.WRONG_CONNECTION)
            else:
                self._inbox.append((peer_id, message))
        self.schedule()

    def receive_snapshot(self, peer_id: int, message: Message) -> None:
        """Take the message of a snapshot that is received and staged."""
        self._inbox.append((peer_id, message))
        self.schedule()

    def take_turn(self) -> None:
        """Take the next turn now if messages wait for it. Only for callbacks of the event loop."""
        if self._inbox:
            self._turn()

    @property
    def has_work(self) -> bool:
        """Whether there is work for another turn."""
        return self._scheduled and not self.failed

    def unreachable(self, peer_id: int) -> None:
        """Tell the core that a message to a peer was dropped."""
        self._guard(lambda: self.raw.report_unreachable(peer_id))

    def snapshot_sent(self, peer_id: int, ok: bool) -> None:
        """Tell the core how the transfer of a snapshot has ended."""
        status = SnapshotStatus.Finish if ok else SnapshotStatus.Failure
        self._guard(lambda: self.raw.report_snapshot(peer_id, status))
        self.schedule()

    def turned_away(self, config: ConfState | None) -> None:
        """A member has refused this node because it was removed."""
        if self.cluster.removed_by_peer(config):
            self._update_membership()
            self.wake()

    def left_out(self, config: ConfState) -> None:
        """A member's configuration does not contain this node."""
        if self.cluster.left_out_by_peer(config):
            self._update_membership()
            self.wake()

    def _update_membership(self) -> None:
        """If this node is not a member any more, refuse the requests that wait."""
        if self.cluster.update():
            self.proposals.leave()
            self.reads.leave()

    def links_changed(self) -> None:
        """A link came up or was lost: a majority may be connected now, or not any more."""
        self.cluster.update_links()
        self.schedule()
        self.wake()

    # --- state --------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader, as far as it knows."""
        return self.raft.is_leader()

    @property
    def leading_term(self) -> int:
        """The term that this node leads; 0 if it does not lead."""
        return self.raft.term if self.raft.is_leader() else 0

    async def changed(self) -> None:
        """Return after the next change of leader, role, configuration, links or applied index."""
        await self._change.wait()

    async def until(self, condition: Callable[[], T], deadline: float) -> T:
        """Return the first true result of ``condition``; at ``deadline``, in loop time, the last.

        It is called again after each change; see `changed`.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                while not condition():
                    await self.changed()
        return condition()

    def call(self, action: Callable[[], None]) -> None:
        """Call the core, raise what it raises, and have the next turn carry out the result."""
        if self.failed:
            raise AdminError(Code.SHUTTING_DOWN, f"node {self.id} is stopping")
        if self.held:
            raise AdminError(
                Code.NO_QUORUM, f"node {self.id} was restored and waits for a majority"
            )
        try:
            action()
        except InvariantViolation as error:
            self.fail(error)
            raise
        finally:
            self.schedule()

    @property
    def flush_waits(self) -> bool:
        """Whether there are writes that are not durable yet."""
        return self._driver.needs_sync

    # --- time ---------------------------------------------------------------------------------

    def _tick(self) -> None:
        interval = self.config.tick_interval
        self.counters.ticks += 1
        now = self.loop.time()
        late = now - self._next_tick
        if late > self.config.election_timeout / 2:
            # The process was stopped or swapped out, or its disk was slow. Messages that arrived
            # meanwhile are still in the sockets: step them before an election timeout counts.
            self.counters.stalls += 1
            self.log.warning("the event loop stood still", seconds=round(late, 3))
            self._next_tick = now + interval
            self.raw.expire_lease()
        else:
            # A late timer catches up by at most a heartbeat, never by a whole election timeout.
            ticks = min(1 + int(late / interval), TICKS_PER_HEARTBEAT)
            if late > ticks * interval:
                # The core does not learn of this time, so its lease would last too long.
                self.raw.expire_lease()
            next_tick = max(self._next_tick + ticks * interval, now)
            if self._leases and not self.is_leader:
                # A follower's ticks measure how long it must not vote after it has answered a
                # heartbeat. Time before that heartbeat may not count, so no two ticks are closer
                # together than a tick. A dead leader is noticed a little later.
                ticks, next_tick = 1, now + interval
            self._guard(lambda: self._ticks(ticks))
            self._next_tick = next_tick
        if self.failed:
            return
        self._timer = self.loop.call_at(self._next_tick, self._tick)
        self.proposals.expire(now)
        self.reads.expire(now)
        self.proposals.update_window()
        self.reads.update_window()
        self.schedule()

    def _ticks(self, count: int) -> None:
        if self.cluster.unmet or self.held:
            return
        for _ in range(count):
            if self.cluster.outside and not self.is_leader:
                self.raft.tick_without_campaign()  # Its configuration is out of date.
            else:
                self.raw.tick()

    # --- the turn -----------------------------------------------------------------------------

    def _guard(self, action: Callable[[], object]) -> None:
        """Do something that concerns the core; if it raises, the node must stop."""
        if self.failed:
            return
        try:
            action()
        except Exception as error:
            self.fail(error)

    def _work(self, action: Callable[[], object]) -> None:
        """Do a part of a turn, then send what was answered."""
        self._guard(action)
        if not self.failed:
            self._turn_ended()

    def _turn(self) -> None:
        self._scheduled = False
        self._work(self._run_turn)

    def _run_turn(self) -> None:
        self.counters.turns += 1
        if self._leases and self.clock() > self._next_tick + self.config.tick_interval / 2:
            # By the clock itself: the event loop's does not advance during a round.
            self.raw.expire_lease()
        if self._inbox:
            self._step_inbox()
        if self.raft.leader_id == self.id and self.raft.term != self._led_term:
            self._led_term = self.raft.term
            self.owner.elected()
        proposals, reads = self.proposals, self.reads
        proposals.turn()
        if reads.active:
            reads.turn()
        self._pump()
        # Last: no client waits for these. With few requests, once in a tick is enough.
        if proposals.crowded:
            proposals.update_window()
        if reads.active:
            reads.recount()

    def _step_inbox(self) -> None:
        inbox, self._inbox = self._inbox, []
        step = self.raw.step
        leader_id = self.raft.leader_id
        for peer_id, message in inbox:
            reason = misdirected(message, peer_id, self.id)
            if reason is not None:
                self.refused(peer_id, reason)
                continue
            if peer_id == leader_id:
                self.leader_heard = self.loop.time()
            try:
                step(message)
            except (MessageRefused, StepLocalMsg) as error:
                if isinstance(error, MessageRefused) and error.data_lost:
                    raise HelloRefused(
                        Code.DATA_LOST,
                        "entries that this node has acknowledged are gone: its data is an old "
                        f"copy, or its disk has lost writes; leader {peer_id}: {error.reason}",
                        Code.DATA_LOST.facts.hint,
                    ) from error
                self.refused(peer_id, Reason.PROTOCOL, str(error))
            except Error as error:
                # For example a late answer: the core refuses it and does not change.
                self.log.debug("message not taken", peer=peer_id, reason=str(error))

    # --- the core's results -------------------------------------------------------------------

    def _pump(self) -> None:
        effects = self._driver.pump()
        if effects.applied_index or effects.read_states or effects.soft_state or effects.snapshot:
            self._carry_out(effects)
        elif self.reads.active:
            self.reads.answer()  # A snapshot counts as applied only once it is durable.
        if effects.more:
            self.schedule()
        raft_log = self.raft.raft_log
        self.proposals.apply_lag = raft_log.committed - raft_log.applied
        if self._driver.needs_sync and not self._flushing and not self._sync_queued:
            if not self.flush_times.inline:
                self._flushing = True
                self._flusher.flush(self._driver.begin_sync())
            elif effects.more or self._flushed_now:
                self._sync_queued = True
                self.loop.call_soon(self._flush_inline)
            else:
                if effects.applied or effects.read_states:
                    self._turn_ended()  # Send answers before the flush.
                self._flushed_now = True
                self._flush()
                self._flushed_now = False

    def _flush(self) -> None:
        """Flush in line, and carry out what that allows."""
        mark = self._driver.begin_sync()
        started = self.clock()
        self._sync()
        self.flush_times.note(self.clock() - started)
        self._durable(mark)

    def _flush_inline(self) -> None:
        self._sync_queued = False
        if self._driver.needs_sync:
            self._work(self._flush)

    def _flushed(self, mark: int, seconds: float, failure: BaseException | None) -> None:
        self._flushing = False
        if failure is not None:
            self.fail(failure)
            return
        self.flush_times.note(seconds)
        self._work(lambda: self._durable(mark))

    def _durable(self, mark: int) -> None:
        hit("durable")
        self._driver.end_sync(mark)
        self._pump()

    def _send(self, messages: Sequence[Message]) -> None:
        if any(
            message.msg_type == MsgRequestVoteResponse and not message.reject
            for message in messages
        ):
            hit("vote")
        self.network.send(messages)

    def _carry_out(self, effects: Effects[Applied]) -> None:
        if effects.soft_state is not None:
            self._soft_state(effects.soft_state)
        if effects.snapshot is not None:
            snapshot_term = effects.snapshot.metadata.term
            self.proposals.fail_covered_by_snapshot(snapshot_term)
            self._applied_term = max(self._applied_term, snapshot_term)
        if effects.applied and self.proposals.answer(effects.applied):
            self._turn_ended()  # Clients first; the rest of the work can wait.
        if effects.applied_term > self._applied_term:
            # After the answers: entries of former leaders come before this term's.
            self._applied_term = effects.applied_term
            self.proposals.retry_from_old_terms(effects.applied_term)
        if effects.applied_index:
            self.counters.applied_index = effects.applied_index
            self.owner.entries_applied()
        if self.reads.active:
            for read_state in effects.read_states:
                self.reads.confirmed(read_state)
            self.reads.answer()
        if effects.applied_index or effects.snapshot or effects.soft_state:
            self._note_conf_state()
            self.wake()

    def _soft_state(self, soft_state: SoftState) -> None:
        self.counters.leader_changes += 1
        if soft_state.raft_state in (StateRole.Candidate, StateRole.PreCandidate):
            self.counters.elections += 1
        if soft_state.leader_id or self._led:
            # A follower that only gives up on its leader has not heard from one.
            self.leader_heard = self.loop.time()
        self._led = self.is_leader
        self.log.info(
            "leadership",
            leader=soft_state.leader_id,
            role=soft_state.raft_state.name.lower(),
            term=self.raft.term,
        )
        if soft_state.leader_id:
            self.proposals.new_leader()
            self.reads.new_leader()
            self.schedule()

    def _note_conf_state(self) -> None:
        prs = self.raft.prs
        seen = (prs.config_index, prs.begin_index, prs.ids())
        if seen != self._conf_seen:
            if self._conf_seen[0] >= 0:  # The first call, at the start, is no change.
                hit("change.seen")
            self._conf_seen = seen
            self.cluster.configuration_applied()
            self._update_membership()
            self.owner.configuration_changed(prs.to_conf_state())
            self.cluster.update_links()

    def wake(self) -> None:
        """Have those that wait for a change look again."""
        self._change.set()
        self._change = asyncio.Event()
