"""One member of a cluster in one object: storage, consensus, transport, snapshots, membership.

The daemon and a program that embeds a node are shells around it. It takes over nothing of its
process: no signals, exception handler, logging, environment, umask or working directory.
"""

import asyncio
import math
import random
from collections.abc import Callable, Mapping
from dataclasses import replace
from time import perf_counter
from typing import Final, Protocol

from raft import Config, RawNode, ReadOnlyOption, StateRole
from raftd.config.options import TICKS_PER_HEARTBEAT, DaemonConfig
from raftd.consensus.causes import Problem
from raftd.consensus.crash_points import CrashingDriver, CrashingReplica
from raftd.consensus.flush import Threads, one_at_a_time
from raftd.consensus.health import Health, judge, why_not_serving
from raftd.consensus.log_size import InheritedLog
from raftd.consensus.persist import Replica
from raftd.consensus.ready import Driver
from raftd.duties.compaction import Compaction
from raftd.failpoints import armed
from raftd.legacy.replay import Replay
from raftd.membership.change import Membership
from raftd.membership.peers import RequestServer
from raftd.snapshot.install import clear_stage
from raftd.snapshot.snapshots import Snapshots
from raftd.snapshot.timeline import FirstStart
from raftd.state_machine import StateMachine
from raftd.state_machine.applier import Applier
from raftd.storage.damage import record_failure
from raftd.storage.data_dir import Folders
from raftd.storage.log_store import LogStore
from raftd.telemetry.backlog import Backlog
from raftd.telemetry.logger import Log
from raftd.telemetry.timing import now_ms
from raftd.transport.tls import Security
from raftd.wiring import Environment, Wiring

_DRAIN_SECONDS_MAX: Final = 2.0

_SAVE_IDLE_SECONDS: Final = 2.0
"""A member that is killed later than this after an entry has it at its start, without a leader."""


class FrontEnd(RequestServer, Protocol):
    """Serves the requests of clients."""

    @property
    def count(self) -> int:
        """Number of clients that are connected."""

    def refusals(self) -> Mapping[str, int]:
        """Return how many clients and requests were refused, by name."""

    def flush(self) -> None:
        """Send the answers that are queued."""


class Member(Wiring):
    """A running member; see the module.

    Args:
        store: Its data, open; closed by `close`.
        machine: The default state machine.
        folders: Where ``store`` is.
        machines: Named state machines beside it and those built in.
        on_failure: Called once with the error that stops the member; it must be closed then.
    """

    def __init__(
        self,
        config: DaemonConfig,
        store: LogStore,
        machine: StateMachine,
        *,
        folders: Folders,
        incarnation: int,
        security: Security,
        log: Log,
        on_failure: Callable[[BaseException], None],
        machines: Mapping[str, StateMachine] | None = None,
    ) -> None:
        self.loop = loop = asyncio.get_running_loop()
        self.store = store
        self.security = security
        self.started = loop.time()
        self.settings_problems: tuple[str, ...] = ()  # Why it would not start again.
        self.folders = folders
        self._on_failure = on_failure
        self._hanging_up: asyncio.TimerHandle | None = None
        self._resting_index, self._rests_since = 0, math.inf
        clear_stage(store.kv, store.load_epoch())
        raw = RawNode(core_config(config, store), store, log.bind(part="raft"), _RANDOM)
        self.applier = Applier(
            store,
            machine,
            raw.apply_conf_entry,
            own_incarnation=incarnation,
            on_machine_failure=lambda index, error: log.error(
                "the state machine failed at a command", index=index, exc_info=error
            ),
            machines=machines,
        )
        replica, driver = (CrashingReplica, CrashingDriver) if armed() else (Replica, Driver)
        self._writer = replica(
            store, self.applier, Replay(store, self.applier, raw.apply_conf_entry), perf_counter
        )
        self.apply_times = self._writer.times
        self._threads = Threads()
        self.wire(
            config,
            self._writer,
            driver(raw, self._writer.persist),
            incarnation=incarnation,
            security=security,
            log=log,
            environment=Environment(loop, one_at_a_time(store.sync)),
        )
        self.membership = Membership(
            self.consensus, self.planned, self.book, self.peers.probe, self.peers.explain
        )
        self._first_start = FirstStart(self.consensus, self._writer, self.peers)

    def _wire_storage(self) -> tuple[Compaction, tuple[Callable[[], None], ...]]:
        node, threads = self.consensus, self._threads
        inherited = InheritedLog(node, self.store)
        self.snapshots = snapshots = Snapshots(
            node,
            self._writer,
            self.witnesses,
            self.peers.dial_for_snapshot,
            threads,
            inherited,
            self.folders.data_dir,
        )
        compaction = Compaction(
            node, self._writer, snapshots.needed_from, threads, inherited, snapshots.wanted_from
        )
        return compaction, (compaction.consider, self.snapshots.consider)

    # --- start and stop -----------------------------------------------------------------------

    def attach(self, requests: FrontEnd) -> None:
        """Set the server for the requests of clients and of other members."""
        self.requests = requests
        self.peers.attach(self.consensus, self.snapshots, self.conditions, self.versions, requests)

    def start(self) -> None:
        """Serve clients; `peers.connect` takes part in the cluster."""
        self.start_parts()
        self._first_start.start()
        self.compaction.reconsider()

    async def wind_down(self, seconds: float) -> None:
        """Hand leadership over and finish the pending proposals, within ``seconds``."""
        node = self.consensus
        deadline = self.loop.time() + seconds
        node.closing = True
        led_term = node.leading_term
        if self.config.transfer_on_stop:
            await self._hand_over(deadline)
        if led_term or node.flush_waits:
            await self._await_election(deadline)
        await node.until(
            lambda: len(node.proposals) == 0, min(deadline, self.loop.time() + _DRAIN_SECONDS_MAX)
        )
        if not self.config.transfer_on_stop:
            return
        # The members that vote for this node would wait a whole election timeout for it.
        if node.raft.state is StateRole.Candidate:
            await self._await_election(deadline)
        if node.leading_term > led_term:
            await self._hand_over(deadline)
            await self._await_election(deadline)

    async def _hand_over(self, deadline: float) -> None:
        """Offer the leadership twice, because the first choice may lag, or have just stopped."""
        node, view, target = self.consensus, self.consensus.cluster, 0

        def is_over() -> bool:
            has_left = not view.reachable(target) and view.best_successor() != 0
            return has_left or not node.is_leader

        for _ in range(2):
            others = set(node.raft.prs.ids()) - {target}
            target = view.best_successor(others) or target
            if not (target and node.is_leader):
                return
            if target not in others:
                node.cancel_transfer()  # After a pause it has ticks left, and would not restart.
            self._log.info("handing leadership over", to=target)
            node.hand_over(target)
            patience = self.loop.time() + self.config.election_timeout
            if not await node.until(is_over, min(deadline, patience)) and deadline <= patience:
                return

    async def _await_election(self, deadline: float) -> None:
        """Wait for a winner: this node's vote needs a flush, and may decide the election."""
        node, view = self.consensus, self.consensus.cluster

        def is_needed() -> bool:
            undecided = node.raft.state is not StateRole.PreCandidate and not node.raft.leader_id
            return undecided and view.quorum_linked and not view.outside

        # Any longer, and this node could be elected itself.
        patience = self.loop.time() + self.config.election_timeout
        await node.until(lambda: not is_needed(), min(deadline, patience))

    def ticked(self) -> None:
        """Also save the state once it has rested, because only the next entry would do that."""
        super().ticked()
        now = self.loop.time()
        self.snapshots.tick()
        self.compaction.tick(now)
        if self.applier.index != self._resting_index:
            self._resting_index, self._rests_since = self.applier.index, now
        elif now - self._rests_since >= _SAVE_IDLE_SECONDS and self.quota.error is None:
            self._rests_since = math.inf
            self.save_state()

    def save_state(self) -> None:
        """Store the effects of the applied entries, so that no start applies them again."""
        try:
            if self.applier.unsaved:
                self._writer.save()
        except Exception as error:
            self.consensus.fail(error)

    def stop(self) -> None:
        """Stop the node's loop: requests that wait are refused."""
        self._first_start.close()
        self.stop_parts()

    async def close(self, clean: bool, *, leave_data_open: bool = False) -> None:
        """Close all connections and the data, after `stop`; ``clean``: the node has not failed.

        With ``leave_data_open`` the end of the process closes the data, as a kill does.

        Raises:
            StoreError: The last write failed. Nothing acknowledged is lost.
        """
        if self._hanging_up is not None:
            self._hanging_up.cancel()
        self.peers.close()
        self.snapshots.close()
        await asyncio.sleep(0)  # One round of the loop, in which tasks end and the port is free.
        await self._threads.close()  # They may still use the store.
        try:
            try:
                if clean:
                    self._writer.save()  # The next start has nothing to apply again.
            finally:
                if not leave_data_open:
                    self.store.close()
        except Exception as error:
            if clean:
                raise
            self._log.error("the data could not be closed in good order", reason=str(error))

    # --- events of the Raft loop: see `raftd.consensus.context.Owner` -------------------------

    def failed(self, error: BaseException) -> None:
        """The member must stop."""
        record_failure(self.folders.data_dir, error)
        # A program may close it much later, and the others would count on it until then. The delay
        # lets them get the refusals of the requests that they have forwarded.
        self._hanging_up = self.loop.call_later(self.config.heartbeat, self.peers.close)
        self._on_failure(error)

    def answered(self) -> None:
        """Send the answers that are queued."""
        self.requests.flush()

    # --- status -------------------------------------------------------------------------------

    @property
    def loop_name(self) -> str:
        """Which event loop it runs on: ``asyncio`` or ``uvloop``."""
        return type(self.loop).__module__.partition(".")[0]

    def peer_ids(self) -> list[int]:
        """Return the ids of all other members."""
        return [
            peer_id for peer_id in self.consensus.raft.prs.ids() if peer_id != self.consensus.id
        ]

    def health(self, max_lag: int = 0) -> Health:
        """Return the health of the cluster, as this node sees it.

        More than ``max_lag`` committed entries to be applied make it degraded; 0: no limit.
        """
        node, material = self.consensus, self.security.material
        log = node.raft.raft_log
        return judge(
            replace(
                node.cluster.facts(),
                apply_lag=log.committed - log.applied,
                apply_lag_max=max_lag,
                expiring=material.expiring(now_ms()) if material is not None else {},
            )
        )

    def why_not_serving(self) -> Problem | None:
        """Return why this node may not serve data; None if it may."""
        return why_not_serving(self.consensus.cluster.facts())

    def counters(self) -> dict[str, int]:
        """Return the number of events since the start, by name."""
        counters = self.consensus.counters
        found = {name: getattr(counters, name) for name in type(counters).__slots__}
        found["messages_dropped"] = self.peers.outbound.dropped
        found["damaged_frames"] = self.peers.inbound.damaged + self.peers.outbound.damaged
        found["log_lines_dropped"] = Backlog.dropped
        for kind, count in self.consensus.refusals.items():
            found[f"refused_message_{kind}"] = count
        for reason, count in self.peers.inbound.refused.items():
            found[f"refused_connection_{reason}"] = count
        found |= self.requests.refusals()
        return found


_RANDOM: Final = random.SystemRandom()


def core_config(config: DaemonConfig, store: LogStore) -> Config:
    """Return the settings of the Raft core."""
    lease = config.read_mode == "lease"
    return Config(
        id=config.node_id,
        election_tick=config.election_ticks,
        heartbeat_tick=TICKS_PER_HEARTBEAT,
        applied=store.applied.index,
        max_size_per_msg=config.max_size_per_msg,
        max_inflight_msgs=config.max_inflight_msgs,
        max_inflight_bytes=config.max_inflight_bytes,
        max_uncommitted_size=config.max_uncommitted_size,
        max_committed_size_per_ready=config.max_committed_size,
        check_quorum=config.check_quorum,
        read_only_option=ReadOnlyOption.LeaseBased if lease else ReadOnlyOption.Safe,
        pre_vote=config.pre_vote,
        batch_append=True,
        async_log_fetch=True,  # See `raftd.consensus.catch_up`.
        automatic_changes=False,  # See `raftd.membership.planned`.
        begin_names_previous=False,  # Every newcomer begins with a snapshot.
        disable_proposal_forwarding=True,
    )
