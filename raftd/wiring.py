"""Connects the parts around a member's Raft loop, for the daemon and for the simulator alike."""

import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass

from raft.eraftpb import ConfState
from raftd.config.options import DaemonConfig
from raftd.consensus.context import EventLoop
from raftd.consensus.flush import Flusher
from raftd.consensus.loop import RaftLoop
from raftd.consensus.persist import Replica
from raftd.consensus.ready import Driver
from raftd.consensus.turn_budget import ELECTION_TIMEOUT_SHARE, TurnBudget
from raftd.duties.compaction import Compaction
from raftd.duties.conditions import Conditions
from raftd.duties.leader import LeaderDuties
from raftd.duties.lease_expiry import LeaseKeeper
from raftd.duties.quota import Quota
from raftd.duties.versions import Versions
from raftd.duties.witnesses import Witnesses
from raftd.membership.peers import Peers
from raftd.membership.planned import PlannedChange
from raftd.state_machine.applier import Applied, Applier
from raftd.telemetry.logger import Log
from raftd.telemetry.timing import now_ms
from raftd.transport.links import Outbound
from raftd.transport.tls import Security


@dataclass(frozen=True)
class Environment:
    """The event loop, clocks, disk and network of a member; the simulator has its own of each."""

    loop: EventLoop
    sync: Callable[[], None]
    clock: Callable[[], float] = time.monotonic
    wall_ms: Callable[[], int] = now_ms
    flusher: type[Flusher] = Flusher
    outbound: Callable[..., Outbound] = Outbound
    # Simulations are short, so they use variants of these with shorter times.
    planned: Callable[[RaftLoop, Applier, bytes], PlannedChange] = PlannedChange
    duties: Callable[[RaftLoop, Applier], LeaderDuties] = LeaderDuties
    lease_second: float = 1.0


class Wiring(ABC):
    """The parts that need no files or threads, and the `Owner` that their Raft loop reports to."""

    def wire(
        self,
        config: DaemonConfig,
        replica: Replica,
        driver: Driver[Applied],
        *,
        incarnation: int,
        security: Security,
        log: Log,
        environment: Environment,
    ) -> None:
        """Make the parts."""
        store, applier = replica.store, replica.applier
        self.config, self.identity, self.applier = config, store.identity, applier
        self._log = log
        self.peers = Peers(config, store, applier, incarnation, security, log, environment.outbound)
        self.book, self.relays = self.peers.book, self.peers.relays
        self.outbound = self.peers.outbound
        self.consensus = node = RaftLoop(
            config,
            driver.raw,
            driver,
            sync=environment.sync,
            network=self.peers,
            owner=self,
            incarnation=incarnation,
            log=log,
            loop=environment.loop,
            clock=environment.clock,
            flusher=environment.flusher,
        )
        replica.budget = TurnBudget(
            ELECTION_TIMEOUT_SHARE * config.election_timeout, node.loop.call_soon, node.schedule
        )
        store.may_fetch = node.catch_up.may_fetch
        node.lost_entries.load(store.kv)
        node.read_lease.load(store.kv)
        self.witnesses = Witnesses(node, applier)
        self.planned = environment.planned(node, applier, store.identity.cluster_id)
        self.duties = environment.duties(node, applier)
        self.compaction, storage_steps = self._wire_storage()
        self.quota = Quota(node, replica, self.compaction, self.duties)
        self.conditions = Conditions(node, self.quota, applier, self.witnesses, environment.wall_ms)
        self.versions = Versions(node, applier, environment.wall_ms)
        self.leases = LeaseKeeper(node, applier, environment.lease_second)
        self._replica = replica
        self._maintained_index, self._maintained_saves = applier.index, replica.saves
        self._maintain_at = 0
        self._maintenance = (
            self.peers.entries_applied,
            self.planned.consider,
            self.quota.consider,
            *storage_steps,
            self.duties.consider,
            self.versions.consider,
        )

    @abstractmethod
    def _wire_storage(self) -> tuple[Compaction, tuple[Callable[[], None], ...]]:
        """Create the log compaction; return it, and the storage's maintenance steps."""

    def start_parts(self) -> None:
        """Start the timers."""
        self.consensus.start()
        self.conditions.start()

    def stop_parts(self) -> None:
        """Stop the timers and the Raft loop: requests that wait are refused."""
        self.planned.close()
        self.conditions.stop()
        self.leases.close()
        self.consensus.stop()

    # --- see `raftd.consensus.context.Owner` --------------------------------------------------

    @abstractmethod
    def failed(self, error: BaseException) -> None:
        """The member must stop."""

    @abstractmethod
    def answered(self) -> None:
        """Send the answers that are queued."""

    def entries_applied(self) -> None:
        """Entries were applied. Members and settings change only in a batch that is saved."""
        self.leases.entries_applied()
        if self._replica.saves != self._maintained_saves or self.applier.index >= self._maintain_at:
            self._maintain()

    def ticked(self) -> None:
        """A tick has passed: do the maintenance for the entries that were applied in it."""
        self._replica.times.fold()
        if self.applier.index != self._maintained_index:
            self._maintain()

    def _maintain(self) -> None:
        self._maintained_index, self._maintained_saves = self.applier.index, self._replica.saves
        # Run again after an eighth of a limit; once per tick would overshoot small ones.
        limits = (self.config.compact_entries, self.config.snapshot_entries)
        self._maintain_at = self.applier.index + min(filter(None, limits), default=2**32) // 8
        for step in self._maintenance:
            step()

    def elected(self) -> None:
        """This node has become the leader."""
        self.versions.reconsider()

    def frees_space(self, command: bytes, machine: str) -> bool:
        """Return whether a command only removes data: it is accepted while the disk is full."""
        hosted = self.applier.named(machine)
        try:
            return hosted.machine.frees_space(command)
        except Exception:
            return False  # A malformed command must not stop the leader.

    def configuration_changed(self, state: ConfState) -> None:
        """A new configuration has been applied."""
        self._log.info(
            "configuration",
            voters=sorted(state.voters),
            learners=sorted(state.learners),
            voters_outgoing=sorted(state.voters_outgoing),
            index=state.config_index,
        )
        self.peers.configuration_changed()
        self.versions.reconsider()
