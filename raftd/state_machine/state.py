"""The replicated state of one node: its state machines and the cluster's own records.

All changes are saved in one batch: the machines' records, the table of idempotency keys, the
configuration, addresses, settings and the applied position. A crash therefore keeps all of them or
none, and entries that are applied again after a restart see the state from before them.
"""

from collections.abc import Callable, Mapping

from raft.errors import InvariantViolation
from raftd.state_machine.catalog import Catalog
from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.digests import DigestHistory
from raftd.state_machine.hosted import (
    ApplyError,
    HostedMachine,
)
from raftd.state_machine.interface import (
    LeaseHolder,
    Reader,
    StateMachine,
)
from raftd.state_machine.kv import KvMachine
from raftd.state_machine.lease_deadlines import LeaseDeadlines, deadline_loader
from raftd.state_machine.registry import BUILT_IN, UnknownStateMachine, create
from raftd.state_machine.sessions import (
    KEPT_MS,
    Sessions,
)
from raftd.state_machine.write_buffer import Records, TrustedWriteBuffer, WriteBuffer
from raftd.storage import keys
from raftd.storage.cluster_settings import NAMED_MACHINES_VERSION, ClusterSettings
from raftd.storage.kvstore import Batch
from raftd.storage.log_store import LogStore
from raftd.storage.records import AppliedState


class ReplicatedState:
    """Loads, holds and saves what entries change; `Applier` applies them.

    Attributes:
        due: Whether `save` must be called for the batch that was staged last: members, addresses
            or settings have changed, or the unsaved changes have reached a limit.
        position: Has the index and the term of the entry that is being applied.
    """

    def __init__(
        self,
        log_store: LogStore,
        machine: StateMachine,
        machines: Mapping[str, StateMachine],
        on_machine_failure: Callable[[int, Exception], None],
    ) -> None:
        self.log_store = log_store
        self.machine = machine
        self._on_machine_failure = on_machine_failure
        self.hosted: dict[str, HostedMachine] = {}
        self.default = self._host(log_store.identity.state_machine, machine)
        for name, named in {**machines, **{k: create(k) for k in sorted(BUILT_IN)}}.items():
            if name not in self.hosted:
                self._host(name, named)
        holder = self.hosted["kv"].machine
        # An embedding program may have named its own machine "kv"; its cluster has no leases.
        self.lease_holder = holder if isinstance(holder, LeaseHolder) else KvMachine()
        self.clock = ClusterClock(log_store.kv)
        self.deadline_loader = deadline_loader(log_store.kv)
        # Nonce, index and digest of the last VerifyAt entry; None before the first.
        self.verified: tuple[bytes, int, bytes] | None = None
        self.aborted_at = 0  # The last entry that has given up a membership change, or may have.
        # Whether a member was a learner when it left, by the entries applied since the start.
        self.left_as_learner: dict[int, bool] = {}
        self.keeps_digests_at: tuple[int, ...] = ()  # However far a batch passes these indexes.
        self.reload()

    def _host(self, name: str, machine: StateMachine) -> HostedMachine:
        hosted = self.hosted[name] = HostedMachine(name, machine, self._on_machine_failure)
        return hosted

    def _open(self, hosted: HostedMachine) -> None:
        buffer = TrustedWriteBuffer if hosted.buffered else WriteBuffer
        name = "" if hosted is self.default else hosted.name
        records = buffer(self.log_store.kv, self.epoch, self.settings, self.clock, name)
        records.digests = self.digests
        hosted.open(records)

    def reload(self) -> None:
        """Load everything from the store: at start, and after a snapshot was installed."""
        store = self.log_store
        applied = store.applied
        self.epoch = epoch = store.load_epoch()
        # The last applied entry, and the rolling digest up to it.
        self.index, self.term, self.digest = applied.index, applied.term, applied.digest
        self.digests = DigestHistory(self.index, self.digest)
        self.aborted_at = max(self.aborted_at, self.index)  # The store does not record it.
        # The replicated addresses of the members; replaced, never changed in place.
        self.addresses: Mapping[int, str] = store.load_addresses()
        # By member, the last entry that has moved it, or may have: the store does not record it.
        self.address_set_at = dict.fromkeys(self.addresses, self.index)
        self.planned_at = self.index  # Likewise, the last entry that has recorded a plan.
        self.clock.open(epoch)
        self.settings = store.load_settings()
        self._saved_in: Batch | None = None
        self.unsaved_bytes = 0  # The size of the commands applied since the last save.
        self._saved_index = self.index
        self.due = False
        counters = applied.sessions_next, applied.sessions_oldest, applied.sessions_floor
        self.sessions = Sessions(store.kv, epoch, counters)
        self.sessions.settled = self.clock.index_older_than(KEPT_MS)
        # The state comes from release 0.1a, whose entries `raftd.legacy` applies.
        self.inherited = self.sessions.get(keys.INHERITED) is not None
        self.catalog = Catalog(store.kv, epoch)
        self.lease_deadlines = LeaseDeadlines(
            store.kv, epoch, self.lease_holder, self.deadline_loader
        )
        for hosted in self.hosted.values():
            self._open(hosted)
        self.position = self.default.context
        self.reader: Reader = self.position  # The machine's records as of ``index``, saved or not.

    def named(self, name: str) -> HostedMachine:
        """Return the state machine of this name; the default one for the empty name."""
        return self.hosted[name] if name else self.default

    def query(self, request: bytes) -> bytes:
        """Answer a read from the state as of ``index``; CommandRefused if it is not understood."""
        return self.machine.query(self.position, request)

    @property
    def unsaved(self) -> bool:
        """Whether entries were applied since the last save."""
        return self.index != self.log_store.applied.index

    @property
    def wants_flush(self) -> bool:
        """Whether a machine needs the next `save` to survive a power cut."""
        return any(hosted.context.wants_save for hosted in self.hosted.values())

    def skip_positions(self, index: int) -> None:
        """Jump to ``index`` after a restore or a recovery. The caller must then save.

        Clients may remember indexes and revisions of lost changes, so those are never reused.
        """
        for hosted in self.hosted.values():
            hosted.context.restored_index = self.index
        self.index = self.position.index = index
        self.run_hooks("restored")
        self.lease_deadlines.clear()

    def finish(self) -> None:
        """Have the built-in state machines write what they have buffered."""
        for hosted in self.hosted.values():
            hosted.finish()

    def _settle(self) -> None:
        """Empty the write buffers: the batch of the last `save` has been written."""
        for records in self._records():
            records.settle()
        self._saved_in = None

    def _records(self) -> list[Records]:
        contexts = [hosted.context for hosted in self.hosted.values()]
        return [*contexts, self.sessions, self.catalog, self.lease_deadlines]

    def save(self, batch: Batch) -> None:
        """Put all unsaved changes, and the applied position, into ``batch``.

        The caller writes the batch before it stages more.

        Raises:
            InvariantViolation: The last `stage` failed, and may have applied part of an entry.
        """
        if self.position.index > self.index:
            raise InvariantViolation(
                "the state cannot be saved after an entry failed", {"index": self.position.index}
            )
        self.finish()
        for records in self._records():
            records.flush(batch)
        self.clock.flush(batch)
        self.digests.trim(self.keeps_digests_at)
        applied = AppliedState(self.index, self.term, self.digest, *self.sessions.counters)
        self.log_store.set_applied(batch, applied)
        self._saved_in, self._saved_index = batch, self.index
        self.unsaved_bytes = 0
        self.due = False

    def run_hooks(self, hook: str) -> None:
        """Call a hook of every state machine that may have state, in a fixed order."""
        position = self.position
        names = {self.default.name}
        names.update(name for name, has_hooks in self.catalog.machines.items() if has_hooks)
        if position.settings.cluster_version >= NAMED_MACHINES_VERSION:
            names |= BUILT_IN
        for name in sorted(names):
            hosted = self.enter(name)
            hosted.run_hook(hook)

    def enter(self, name: str) -> HostedMachine:
        """Return a state machine, at the position of the entry that is being applied."""
        position = self.position
        hosted = self.hosted.get(name)
        if hosted is None:
            try:
                hosted = self._host(name, create(name))  # An installed plug-in.
            except UnknownStateMachine:
                raise ApplyError(
                    f"committed entry {position.index} needs the state machine {name!r}, which this"
                    " node lacks; nothing is lost: start the node with code that has it"
                ) from None
            self._open(hosted)
        context = hosted.context
        context.index, context.term = position.index, position.term
        return hosted

    def set_addresses(self, batch: Batch, addresses: dict[int, str]) -> None:
        if addresses != self.addresses:
            self.addresses = addresses
            self.log_store.set_addresses(batch, addresses)

    def set_settings(self, batch: Batch, settings: ClusterSettings) -> None:
        self.settings = settings
        for hosted in self.hosted.values():
            hosted.context.settings = settings
        self.log_store.set_settings(batch, settings)
