"""The loop that owns the Raft core: other code hands it work, and it reports the results.

Messages are stepped as they arrive, and proposals collect in a list, until the event loop has read
every socket that was ready. Then one `_turn` appends or forwards the proposals and carries out the
core's Ready (`ready.Driver`). So batches form by themselves: what arrives during a flush is the
next batch. This path creates no task or future for a single request, logs nothing, and calls no
part that has nothing to do.

`proposals` and `reads` hold the clients' requests; `cluster_view` describes the other members.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Sequence, Set
from typing import Any, TypeVar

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
from raft.eraftpb import ConfState, Entry, Message, MsgPropose
from raftd.config.options import TICKS_PER_HEARTBEAT, DaemonConfig
from raftd.consensus.catch_up import CatchUp
from raftd.consensus.cluster_view import ClusterView
from raftd.consensus.context import EventLoop, Network, NodeContext, Owner, Timer
from raftd.consensus.flush import INLINE_SECONDS_MAX, Flusher, FlushTimes
from raftd.consensus.lost_entries import LostEntries
from raftd.consensus.proposals import Proposals
from raftd.consensus.read_lease import ReadLease
from raftd.consensus.reads import Reads
from raftd.consensus.ready import Driver
from raftd.consensus.validate import NOT_ON_LINKS, RELAYED, Reason
from raftd.failpoints import hit
from raftd.state_machine.applier import Applied
from raftd.telemetry.logger import Log
from raftwire.errors import AdminError, Code, HelloRefused, encodable

T = TypeVar("T")


class RaftLoop(NodeContext):
    """Drives the Raft core of one member; other packages read it, and change it through `call`."""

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
        self._leases = config.read_mode == "lease"
        self.election_timeout = config.election_timeout
        """Least time without a leader after which a voter campaigns, in seconds."""
        self.held = False
        """Whether restored data has no timeline yet; until then the node only applies entries."""
        self.cluster = ClusterView(self)
        self.proposals = Proposals(self, self.cluster)
        self.reads = Reads(self, self.cluster)
        self.catch_up = CatchUp(self)
        self.read_lease = ReadLease(self)
        self.lost_entries = LostEntries(self, self.cluster)
        # Bound here, as nearly every request is one of these.
        self.propose = self.proposals.propose
        self.read = self.reads.read
        self.flush_times = FlushTimes()
        self._sync = sync if config.fsync == "always" else lambda: None
        self._flusher = flusher(loop, self._sync, self._flushed)
        self._flushing = False
        self._unheard: set[int] = set()  # See `hear_after_flush`.
        self._heard_after_flush: Set[int] = frozenset()  # Those that the running flush covers.
        self._untried_successors: set[int] = set()  # See `_give_up_leadership`.
        driver.send = network.send

        self._applied_term = 0
        self._timer: Timer | None = None
        self._next_tick = 0.0
        self.leader_heard = self.loop.time()
        """When a message of the leader last arrived, in loop time; up to a tick too early."""
        self._no_campaign_until = 0  # In ticks of the core.
        self._led = False
        self._led_term = 0
        self._change: asyncio.Event | None = None  # None while nobody waits for a change.
        self._conf_seen: tuple[int, int, tuple[int, ...]] | None = None
        self._config_index = -1

    # --- start and stop -----------------------------------------------------------------------

    def start(self) -> None:
        """Start the timer."""
        self._next_tick = self.loop.time() + self.config.tick_interval
        self._timer = self.loop.call_at(self._next_tick, self._tick)
        self._note_conf_state()
        self.schedule()

    def stop(self) -> None:
        """Stop, and fail the waiting requests, each with its known or unknown outcome."""
        self._halt()
        self.proposals.stop()
        self.reads.stop()
        self._flusher.close()
        self.owner.answered()
        self.wake()

    def fail(self, error: BaseException) -> None:
        """Stop permanently: no answer of this node can be trusted after ``error``."""
        if not self.failed:
            self._halt()
            self.failure = encodable(str(error)) or type(error).__name__
            self.owner.failed(error)

    def _halt(self) -> None:
        self.failed = True
        if self._timer is not None:
            self._timer.cancel()

    # --- input --------------------------------------------------------------------------------

    def receive(
        self, peer_id: int, messages: Sequence[Message], misplaced: Set[int] = NOT_ON_LINKS
    ) -> None:
        """Step the Raft messages of a peer; the next turn carries out their results.

        ``misplaced`` has the types that may not come on this kind of connection.
        """
        if self.failed or self.cluster.unmet or peer_id in self._unheard:
            return
        if peer_id not in self.raft.prs.progress and self.raft.ignores(peer_id):
            self.cluster.ignored(messages)
            return
        if self._leases:
            self._expire_lease_if_late()
        for message in messages[:]:  # Slicing a protobuf field is faster than iterating over it.
            if message.msg_type in misplaced:
                self.refused(peer_id, Reason.WRONG_CONNECTION)
            elif message.to != self.id:
                self.refused(peer_id, Reason.WRONG_RECIPIENT)
            elif message.from_ != peer_id and message.msg_type not in RELAYED:
                self.refused(peer_id, Reason.WRONG_SENDER)
            else:
                try:
                    lost = self.lost_entries
                    if message.term == lost.settled_term or lost.admits(message):
                        self.raw.step(message)
                except BaseException as error:
                    self._not_stepped(peer_id, message.term, error)
                    if self.failed:
                        return
        self.schedule()

    def receive_snapshot(self, peer_id: int, message: Message) -> None:
        """Step the message of a snapshot that is received and staged."""
        self.receive(peer_id, [message], misplaced={MsgPropose})

    def _not_stepped(self, peer_id: int, term: int, error: BaseException) -> None:
        if isinstance(error, MessageRefused) and error.data_lost:
            words = (
                "entries that this node has acknowledged are gone: its data is an old "
                f"copy, or its disk has lost writes; leader {peer_id}: {error.reason}"
            )
            self._guard(lambda: self.lost_entries.proven_lost(term))
            self.fail(HelloRefused(Code.DATA_LOST, words, Code.DATA_LOST.facts.hint))
        elif isinstance(error, MessageRefused | StepLocalMsg):
            self.refused(peer_id, Reason.PROTOCOL, str(error))
        elif isinstance(error, Error):
            # For example a late answer: the core refuses it and does not change.
            self.log.debug("message not taken", peer=peer_id, reason=str(error))
        else:
            self._abort(error)

    def take_turn(self) -> None:
        """Take the next turn now if there is work. Only for callbacks of the event loop."""
        if self._scheduled:
            self._turn()

    @property
    def has_work(self) -> bool:
        """Whether there is work for another turn."""
        return self._scheduled and not self.failed

    def unreachable(self, peer_id: int) -> None:
        """Tell the core that a message to a peer was dropped."""
        self._guard(lambda: self.raw.report_unreachable(peer_id))

    def frame_arriving(self, peer_id: int) -> None:
        """A peer's frame makes slow progress, and its heartbeats or responses wait behind it.

        A follower does not campaign meanwhile. It still votes: a dead leader's bytes may keep
        arriving from buffers, and must not hold up the election of another node.
        """
        raft = self.raft
        self.peer_active(peer_id)
        if raft.leader_id in (0, peer_id) and peer_id in raft.prs.progress:
            self._no_campaign_until = raft.ticks + raft.config.election_tick

    def peer_active(self, peer_id: int) -> None:
        """A peer counts for the leader's check of the quorum; this confirms no read or lease."""
        if self.is_leader and (progress := self.raft.prs.get(peer_id)) is not None:
            progress.recent_active = True

    def limit_in_flight(self, peer_id: int, size: int | None) -> None:
        """Have about ``size`` bytes in flight to a peer, but a message at least; None: as usual."""
        if (progress := self.raft.prs.get(peer_id)) is not None:
            config = self.raft.config
            most = config.max_inflight_bytes
            if size is not None:
                most = min(most, max(size, config.max_size_per_msg, 1))
            progress.ins.set_cap(progress.ins.cap, most)

    def snapshot_sent(self, peer_id: int, ok: bool) -> None:
        """Tell the core how the transfer of a snapshot has ended."""
        status = SnapshotStatus.Finish if ok else SnapshotStatus.Failure
        self._guard(lambda: self.raw.report_snapshot(peer_id, status))
        self.schedule()

    def turned_away(self, config: ConfState | None) -> None:
        """A member has refused this node because it was removed."""
        if self.cluster.removed_by_peer(config):
            self._update_membership()
        self.wake()  # A later refusal may be the first that names the members.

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

    def set_outvoted(self, index: int) -> None:
        """A majority has contradicted this node's state at ``index``; with 0, it serves again."""
        self.cluster.outvoted_at = index
        if index:
            self.cluster.times_outvoted += 1
            self.proposals.withhold()
            self.reads.withhold()
            self._give_up_leadership()
        self.wake()

    def _give_up_leadership(self) -> None:
        """As an outvoted leader, hand over. The successor first gets the entries that it lacks."""
        untried, best = self._untried_successors, self.cluster.best_successor
        if not self.is_leader:
            untried.clear()
            return
        if self.raft.lead_transferee:
            return
        # Each in turn: no log grows meanwhile, so a voter whose disk hangs would stay the best.
        if not (best(untried) or best(untried, old=True)):
            untried.update(self.raft.prs.ids())
        if target := best(untried) or best(untried, old=True):
            untried.remove(target)
            self.log.warning("handing leadership over", to=target, reason="it is outvoted")
            self.hand_over(target)

    def hand_over(self, target: int) -> None:
        """Transfer the leadership, if this node still has it; for callbacks, which cannot raise."""
        if self.is_leader:
            self._guard(lambda: self.raw.transfer_leader(target))
            self.schedule()

    def cancel_transfer(self) -> None:
        """End a running transfer as its timeout would. An order to campaign stays valid."""
        self._guard(self.raft.abort_leader_transfer)
        self.schedule()

    def apply_again_after(self, index: int, replace_state: Callable[[], None]) -> None:
        """Have ``replace_state`` put the state back to ``index``, and apply the log from there."""
        self._guard(lambda: self.raw.apply_again_after(index))
        self._guard(replace_state)
        self.schedule()
        self.wake()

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
        if self._change is None:
            self._change = asyncio.Event()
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

    def call(self, action: Callable[[], object]) -> None:
        """Call the core and schedule a turn for the result; the core's errors are passed on."""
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

    def transfer_leader(self, target: int) -> None:
        """Ask the leader to hand over to the voter ``target``."""
        self.call(lambda: self.raw.transfer_leader(target))

    def campaign_for_rollback(self) -> None:
        """Campaign among the old voters alone; ConfChangeError if this node may not."""
        self.call(self.raw.campaign_for_rollback)
        self.lost_entries.voters_changed()

    def step_down(self) -> None:
        """Stop leading, without a successor."""
        self.call(lambda: self.raft.become_follower(self.raft.term, 0))
        self.wake()

    @property
    def flush_waits(self) -> bool:
        """Whether there are writes that are not durable yet."""
        return bool(self._driver.unsynced)

    # --- time ---------------------------------------------------------------------------------

    def _tick(self) -> None:
        interval = self.config.tick_interval
        self.counters.ticks += 1
        now = self.loop.time()
        late = now - self._next_tick
        if self.raft.leader_id and not self.raft.election_elapsed:
            self.leader_heard = self._next_tick - interval  # It has reset the timer since then.
        expiry_time = now
        if late > self.config.election_timeout / 2:
            # The process was stopped or swapped out, or its disk was slow. Messages that arrived
            # meanwhile are still in the sockets: step them before an election timeout counts.
            self.counters.stalls += 1
            self.log.warning("the event loop stood still", seconds=round(late, 3))
            # Held requests get a turn first, too, or they would be refused for lack of a leader.
            expiry_time, self._next_tick = self._next_tick, now + interval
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
        self.proposals.expire(expiry_time)
        self.reads.expire(expiry_time)
        self.proposals.update_window()
        self.reads.update_window()
        self.proposals.apply_lag = self.raft.raft_log.committed - self.raft.raft_log.applied
        self.proposals.times.fold()
        self.flush_times.fold()
        self._guard(self._note_election)
        if self.cluster.outvoted_at:
            self._give_up_leadership()
        self._guard(self.read_lease.tick)
        self._guard(self.lost_entries.tick)
        self._guard(self.owner.ticked)
        self.schedule()

    def _ticks(self, count: int) -> None:
        if self.cluster.unmet or self.held:
            return
        for _ in range(count):
            # The core expects that no lease it has granted outlasts its election timeout.
            promised = self.raft.ticks + 1 < self.raft.lease_granted_until
            receiving = self.raft.ticks < self._no_campaign_until
            # By then every sound voter has campaigned. If none has won, this log may be needed.
            yields = self.cluster.outvoted_at and (
                self.raft.election_elapsed < 2 * self.raft.config.election_tick
            )
            # The configuration of a node that is outside is out of date.
            has_left = self.cluster.outside and not self.lost_entries.must_finish_removal()
            if (has_left or receiving or promised or yields) and not self.is_leader:
                self.raft.tick_without_campaign()
            else:
                self.raw.tick()
                if not (self.raft.election_elapsed or self.is_leader):
                    # The timer has run out. The core restarts it even if it declines to campaign.
                    self.raft.leader_id = 0
            if not receiving:
                self.give_up_on_silent_leader()

    def give_up_on_silent_leader(self) -> None:
        """Forget a leader that has been silent for so long that a voter would have campaigned.

        A leader that steps down tells nobody, so requests would go on being relayed to it.
        """
        raft = self.raft
        if raft.election_elapsed >= 2 * raft.config.election_tick:
            # `forget_leader` does nothing with read leases; `lease_granted_until` protects those.
            raft.leader_id = 0

    # --- the turn -----------------------------------------------------------------------------

    def _guard(self, action: Callable[[], object]) -> None:
        """Run ``action``, which uses the core; stop the node if it raises."""
        if self.failed:
            return
        try:
            action()
        except BaseException as error:
            self._abort(error)

    def _abort(self, error: BaseException) -> None:
        """Stop the node, because ``error`` has left a change of its state half done."""
        if isinstance(error, Exception):
            self.fail(error)
            return
        # A signal handler of the host program has raised it, so it must go on to that program.
        words = f"{type(error).__name__} interrupted node {self.id} in the middle of a change"
        self.fail(RuntimeError(f"{words}; no acknowledged write is lost: start the node again"))
        raise error

    def _turn(self) -> None:
        if self.failed:
            return
        self._scheduled = False
        self.counters.turns += 1
        proposals = self.proposals
        try:
            if (proposals.forwarded.frames or proposals.waiting.held) and not (
                self._flushing and self._batch_may_wait()
            ):
                if self.raft.term != self._led_term:
                    self._note_election()
                proposals.turn()
            if self.catch_up.waiting:
                self.catch_up.turn()
            if self.reads.active:
                self._turn_with_reads()
            elif self.raw.has_ready():
                self._carry_out()
            # Last: no client waits for it. With few requests, once in a tick is enough.
            if proposals.crowded:
                proposals.update_window()
        except BaseException as error:
            self._abort(error)

    def _batch_may_wait(self) -> bool:
        """Return whether a leader lets new proposals collect until its running flush has ended.

        While the last batch is not committed, the followers' disks are busy with it too, so the
        next one would wait there instead. One batch costs all members less than several.
        """
        log = self.raft.raft_log
        return self.is_leader and log.committed < log.last_index() and self.proposals.batch_is_small

    def _turn_with_reads(self) -> None:
        if self._leases:
            self._expire_lease_if_late()
        self.reads.turn()
        if self.raw.has_ready():
            self._carry_out()
        self.reads.recount()

    def _expire_lease_if_late(self) -> None:
        # By the clock itself: the event loop's does not advance during a round.
        if self.clock() > self._next_tick + self.config.tick_interval / 2:
            self.raw.expire_lease()

    def _note_election(self) -> None:
        """Tell the owner if this node has become the leader, before it appends any proposal."""
        if self.raft.leader_id == self.id and self.raft.term != self._led_term:
            self._led_term = self.raft.term
            self.owner.elected()

    # --- the core's results -------------------------------------------------------------------

    def _carry_out(self) -> None:
        """Carry out one Ready. If that makes another one ready, it is for the next turn."""
        ready = self.raw.ready()
        if self.raft.membership_log:
            self.lost_entries.note_growth()
            ready.messages = self.lost_entries.withhold_appends(ready.messages)
            self._driver.hold_back_change(ready)
        applied = self._driver.carry_out(ready)
        if ready.soft_state is not None:
            self._soft_state(ready.soft_state)
        if ready.snapshot is not None:
            self._snapshot_installed(ready.snapshot.metadata.term)
        if applied and self.proposals.answer(applied):
            self.owner.answered()  # Clients first; the rest of the work can wait.
        if ready.committed_entries:
            self._entries_applied(ready.committed_entries[-1])
        # Answer reads after `_entries_applied`, so that they see its members and leases.
        if self.reads.active and self.reads.answer(ready.read_states):
            self.owner.answered()
        if self._driver.unsynced and not self._flushing:
            self._flush()

    def _entries_applied(self, last: Entry) -> None:
        raft = self.raft
        if last.term > self._applied_term:
            # After the answers: entries of former leaders come before this term's.
            self._applied_term = last.term
            self.proposals.retry_from_old_terms(last.term)
        self.counters.applied_index = last.index
        self.proposals.apply_lag = lag = raft.raft_log.committed - last.index
        # Applying may let the core end a joint change, or campaign.
        if lag or raft.appends_due or raft.msgs:
            self.schedule()
        if self.append_window.size:
            self.proposals.resume()
        self.owner.entries_applied()
        if raft.prs.config_index != self._config_index:
            self._note_conf_state()
        if self._change is not None:
            self.wake()

    def _snapshot_installed(self, term: int) -> None:
        self.proposals.fail_covered_by_snapshot(term)
        self._applied_term = max(self._applied_term, term)
        self._note_conf_state()
        self.wake()

    def hear_after_flush(self, peer_ids: Set[int]) -> None:
        """Make what the store has written of these peers durable, before their messages count.

        A slow disk is flushed in the thread. Messages are dropped meanwhile; Raft repeats them.
        """
        if self.failed:
            return  # Nothing counts any more, and a new thread could outlive the store.
        if self.flush_times.mean < INLINE_SECONDS_MAX:
            self._sync()
            return
        self._unheard |= peer_ids
        if not self._flushing:
            self._flush()

    def _flush(self) -> None:
        """Make the writes durable: here while the disk is fast, otherwise in a thread."""
        mark = self._driver.begin_sync()
        if self._unheard:
            self._heard_after_flush = frozenset(self._unheard)
        if self.flush_times.mean < INLINE_SECONDS_MAX:
            started = self.clock()
            self._sync()
            self._durable(mark, self.clock() - started)
        else:
            self._flushing = True
            self._flusher.flush(mark)

    def _flushed(self, mark: int, seconds: float, failure: BaseException | None) -> None:
        """The thread has ended a flush."""
        self._flushing = False
        if failure is not None:
            self.fail(failure)
        self._guard(lambda: self._durable(mark, seconds))
        if (self._driver.unsynced or self._unheard) and not self._flushing:
            self._guard(self._flush)
        self.proposals.resume()

    def _durable(self, mark: int, seconds: float) -> None:
        self.flush_times.add(seconds)
        if self._unheard:
            self._unheard -= self._heard_after_flush
        log = self.raft.raft_log
        applied = log.applied
        if self.raft.membership_log:
            self.lost_entries.note_growth(self._driver.last_index_at(mark))
        self._driver.end_sync(mark)
        if applied < log.committed:
            # The flush may have completed a majority, or what is committed may have waited for it.
            if self.raw.has_ready():
                self._carry_out()
            elif self.reads.active and self.reads.answer(()):
                self.owner.answered()  # A snapshot counts as applied only once it is durable.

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
            self.cluster.has_had_leader = True
            self._note_election()
            self.proposals.new_leader()
            self.reads.new_leader()
            self.schedule()
        self._note_conf_state()
        self.wake()

    def _note_conf_state(self) -> None:
        prs = self.raft.prs
        seen = (prs.config_index, prs.begin_index, prs.ids())
        if seen != self._conf_seen:
            if self._conf_seen is not None:  # The first call, at the start, is no change.
                hit("change.seen")
                if self.raft.raft_log.persisted < self.raft.raft_log.first_index() - 1:
                    self._sync()  # It came with a snapshot; see `Driver.hold_back_change`.
                self.lost_entries.note_growth()
            self._conf_seen, self._config_index = seen, prs.config_index
            self.cluster.configuration_applied()
            self._update_membership()
            self.owner.configuration_changed(prs.to_conf_state())
            self.cluster.update_links()
            self.schedule()  # A removed leader has stepped down.

    def wake(self) -> None:
        """End all waits for `changed`."""
        if self._change is not None:
            self._change.set()
            self._change = None
