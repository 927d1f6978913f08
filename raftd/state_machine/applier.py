"""Applies committed entries to the state machines: strictly in order, each exactly once.

All changes are saved in one batch: the machines' records, the table of idempotency keys, the
configuration, addresses, settings and the applied position. A crash therefore keeps all of them or
none, and entries that are applied again after a restart see the state from before them.

The entries are in the log already, so their changes stay in memory, where reads find them, until a
few hundred entries can share one write.

**The rolling digest.** Members that applied the same entries to the same effect have the same
``AppliedState.digest``: for each entry, BLAKE2b with 16 bytes over the digest before it, its index,
term, kind, outcome, context, data and result. The result is included to detect a state machine that
answers differently on one member.
"""

import enum
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from struct import Struct
from typing import Final

from google.protobuf.message import DecodeError

from raft import CodecError, eraftpb, parse_conf_change
from raft.errors import InvariantViolation
from raftd.failpoints import hit
from raftd.state_machine.catalog import Catalog
from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.hosted import (
    ApplyError as ApplyError,
    ApplyOutcome as ApplyOutcome,
    HostedMachine,
)
from raftd.state_machine.interface import (
    POSITIONS_SKIPPED,
    CommandRefused,
    LeaseHolder,
    Reader,
    StateMachine,
)
from raftd.state_machine.kv import KvMachine
from raftd.state_machine.lease_deadlines import LeaseDeadlines
from raftd.state_machine.registry import BUILT_IN, UnknownStateMachine, create
from raftd.state_machine.sessions import (
    KEPT_MS,
    UNKNOWN_COMMAND,
    SessionRecord,
    Sessions,
    command_hash,
)
from raftd.state_machine.write_buffer import Records, TrustedWriteBuffer, WriteBuffer
from raftd.storage import keys
from raftd.storage.cluster_settings import CLUSTER_VERSION_MAX, ClusterSettings
from raftd.storage.kvstore import Batch
from raftd.storage.log_store import LogStore
from raftd.storage.records import AppliedState
from raftwire.envelope import CONTROL, NAMED, ORIGIN_BYTES, PROPOSAL, split_named
from raftwire.errors import MessageError
from raftwire.proto.peer_pb2 import ControlCommand, MemberInfo, SetVersion

SAVE_ENTRIES: Final = 512
SAVE_BYTES: Final = 512 * 1024
SAVE_DELETES: Final = 100
"""Limits on unsaved entries, their bytes, and the keys that they deleted. At most this much is
applied again after a restart, and writing it takes about a millisecond."""

_LINK: Final = Struct(">16sQQBBII")
_pack_link = _LINK.pack
_new_hasher = blake2b(digest_size=16).copy  # Faster than the constructor.

# Parts of the origin at the start of an entry's context; see `raftwire.envelope`.
_unpack_proposer = Struct(">xQQQ").unpack_from
_INCARNATION: Final = slice(9, 17)


class EntryKind(enum.IntEnum):
    """The kind of an applied entry."""

    NOOP = 0
    PROPOSAL = 1
    CONTROL = 2
    CONF = 3


# Looking a member up on its Enum class costs a tenth of a microsecond; applying does so per entry.
_NOOP, _PROPOSAL, _CONTROL, _CONF = EntryKind
_APPLIED: Final = ApplyOutcome.APPLIED

_Effect = tuple[EntryKind, bytes, ApplyOutcome, bytes, SessionRecord | None]
"""An entry's kind, origin, outcome and result as they go into the digest; and, for a repeated
proposal, the record of the first one with its idempotency key."""


@dataclass(slots=True)
class Applied:
    """One applied entry."""

    # The entry's position; for a deduplicated proposal, that of the first one with its key.
    index: int
    term: int
    kind: EntryKind
    # The proposer, from the entry's context; 0 for a new leader's empty entry.
    node: int
    incarnation: int
    sequence: int
    outcome: ApplyOutcome  # Whether the machine accepted it.
    # The machine's result, or its refusal as UTF-8; None for a deduplicated proposal whose first
    # result was too long to store.
    result: bytes | None
    deduplicated: bool  # An earlier proposal had the same key: nothing was changed now.
    entry_index: int  # Of this entry, also when ``index`` names an earlier one.


class Applier:
    """Applies committed entries to one node's state.

    The caller writes the batch of each ``apply`` or ``save`` before the next ``stage``.

    Args:
        machine: The default state machine, which receives proposals without a name.
        machines: Named state machines beside it and those built in.
        on_conf_entry: Called with each committed configuration change; returns the new
            configuration (``RawNode.apply_conf_entry``). Raises CommandRefused if the core refuses
            the change, which leaves the configuration as it is.
        own_incarnation: Return only proposals and control entries of this incarnation (and all
            entries of kind CONF); None: return all entries.
        on_machine_failure: Called with the index of a command that the machine failed at, and the
            exception; the command is refused.

    Attributes:
        due: Whether `save` must be called for the batch that was staged last: members, addresses
            or settings have changed, or the unsaved changes have reached a limit.
        save_entries: The limit on applied entries that are not saved.
    """

    def __init__(
        self,
        log_store: LogStore,
        machine: StateMachine,
        on_conf_entry: Callable[[eraftpb.Entry], eraftpb.ConfState],
        own_incarnation: int | None = None,
        on_machine_failure: Callable[[int, Exception], None] = lambda index, error: None,
        machines: Mapping[str, StateMachine] | None = None,
    ) -> None:
        self._log_store = log_store
        self._on_conf_entry = on_conf_entry
        self.machine = machine
        self._own = None if own_incarnation is None else keys.pack_u64(own_incarnation)
        self.save_entries = SAVE_ENTRIES
        self._on_machine_failure = on_machine_failure
        self.hosted: dict[str, HostedMachine] = {}
        self.default = self._host(log_store.identity.state_machine, machine)
        for name, named in {**(machines or {}), **{k: create(k) for k in sorted(BUILT_IN)}}.items():
            if name not in self.hosted:
                self._host(name, named)
        holder = self.hosted["kv"].machine
        # An embedding program may have named its own machine "kv"; its cluster has no leases.
        self.lease_holder = holder if isinstance(holder, LeaseHolder) else KvMachine()
        self._changed_leases = self.lease_holder.changed_leases
        self.clock = ClusterClock(log_store.kv)
        # Nonce, index and digest of the last VerifyAt entry; None before the first.
        self.verified: tuple[bytes, int, bytes] | None = None
        self.reload()

    def _host(self, name: str, machine: StateMachine) -> HostedMachine:
        hosted = self.hosted[name] = HostedMachine(name, machine, self._on_machine_failure)
        return hosted

    def _open(self, hosted: HostedMachine) -> None:
        buffer = TrustedWriteBuffer if hosted.buffered else WriteBuffer
        name = "" if hosted is self.default else hosted.name
        hosted.open(buffer(self._log_store.kv, self.epoch, self.settings, self.clock, name))

    def reload(self) -> None:
        """Load everything from the store: at start, and after a snapshot was installed."""
        store = self._log_store
        applied = store.applied
        self.epoch = epoch = store.load_epoch()
        # The last applied entry, and the rolling digest up to it.
        self.index, self.term, self.digest = applied.index, applied.term, applied.digest
        # The replicated addresses of the members; replaced, never changed in place.
        self.addresses: Mapping[int, str] = store.load_addresses()
        self.clock.open(epoch)
        self.settings = store.load_settings()
        self._saved_in: Batch | None = None
        self.unsaved_bytes = 0  # The size of the commands applied since the last save.
        self._saved_index = self.index
        self.due = False
        counters = applied.sessions_next, applied.sessions_oldest, applied.sessions_floor
        self.sessions = Sessions(store.kv, epoch, counters)
        self.sessions.settled = self.clock.index_older_than(KEPT_MS)
        # The state comes from the first release, whose entries `raftd.legacy` applies.
        self.inherited = self.sessions.get(keys.INHERITED) is not None
        self.catalog = Catalog(store.kv, epoch)
        self.lease_deadlines = LeaseDeadlines(store.kv, epoch, self.lease_holder)
        for hosted in self.hosted.values():
            self._open(hosted)
        self._context = self.default.context
        self.reader: Reader = self._context  # The machine's records as of ``index``, saved or not.

    def named(self, name: str) -> HostedMachine:
        """Return the state machine of this name; the default one for the empty name."""
        return self.hosted[name] if name else self.default

    def query(self, request: bytes) -> bytes:
        """Answer a read from the state as of ``index``; CommandRefused if it is not understood."""
        return self.machine.query(self._context, request)

    @property
    def unsaved(self) -> bool:
        """Whether entries were applied since the last save."""
        return self.index != self._log_store.applied.index

    def apply(self, batch: Batch, entries: Sequence[eraftpb.Entry]) -> list[Applied]:
        """Apply ``entries`` and put their changes into ``batch``: ``stage`` and ``save``."""
        results = self.stage(batch, entries)
        if self.unsaved:
            self.save(batch)
        return results

    def stage(self, batch: Batch, entries: Sequence[eraftpb.Entry]) -> list[Applied]:
        """Apply ``entries`` in memory, where reads see them; ``save`` writes their changes.

        Unsaved changes are lost in a crash and applied again from the log, so the log must not be
        compacted beyond the last save. If ``due`` is true afterwards, save to this batch.

        Entries at or below ``index`` are skipped: they were applied before a restart.

        Raises:
            InvariantViolation: An entry is missing between ``index`` and the first of them.
            ApplyError: An entry is of a kind this version does not know, or is malformed.
            MachineError: The state machine failed, and the node must stop.
        """
        if self._saved_in is not None and self._saved_in is not batch:
            self._settle()
        context = self._context
        results: list[Applied] = []
        for entry in entries:
            index = entry.index
            if index != self.index + 1:
                if index <= self.index:
                    continue
                raise InvariantViolation(
                    "an entry to apply is missing", {"expected": self.index + 1, "index": index}
                )
            context.index = index
            context.term = term = entry.term
            data = entry.data
            origin = entry.context
            if len(origin) == ORIGIN_BYTES and origin[0] == PROPOSAL and not entry.entry_type:
                kind, first = _PROPOSAL, None
                outcome, result = self.default.run(self.default.apply, data)
            else:
                kind, origin, outcome, result, first = self._apply_other(batch, entry, origin, data)
            if self._changed_leases:
                self.lease_deadlines.note_changes(index, self.settings.cluster_version)
            size = len(data)
            self.unsaved_bytes += size
            link = _pack_link(self.digest, index, term, kind, outcome, len(origin), size)
            hasher = _new_hasher()
            hasher.update(b"".join((link, origin, data, result)))
            self.digest = hasher.digest()
            self.index = index
            self.term = term
            if origin[_INCARNATION] == self._own or kind is _CONF or self._own is None:
                results.append(_applied(index, term, kind, origin, outcome, result, first))
        if (
            self.index - self._saved_index > self.save_entries
            or self.unsaved_bytes > SAVE_BYTES
            or context.deletes > SAVE_DELETES
        ):
            self.due = True
        return results

    def _apply_other(
        self, batch: Batch, entry: eraftpb.Entry, origin: bytes, data: bytes
    ) -> _Effect:
        """Apply any entry but a command for the default machine without an idempotency key."""
        if entry.entry_type:
            outcome, result, origin = self._apply_conf(batch, entry)
            return _CONF, origin, outcome, result, None
        if not origin:
            return _NOOP, origin, _APPLIED, b"", None
        if len(origin) < ORIGIN_BYTES:
            raise _unknown_entry(entry.index, f"its context has {len(origin)} bytes")
        tag = origin[0]
        if tag == PROPOSAL:
            return self._apply_keyed(self.default, origin, origin[ORIGIN_BYTES:], data)
        if tag == NAMED:
            return self._apply_named(origin, data)
        if tag != CONTROL:
            raise _unknown_entry(entry.index, f"its kind is {tag}")
        outcome, result = self._apply_control(batch, entry.index, data)
        return _CONTROL, origin, outcome, result, None

    def skip_positions(self, index: int) -> None:
        """Jump to ``index`` after a restore or a recovery. The caller must then save.

        Clients may remember indexes and revisions of lost changes, so those are never reused.
        """
        for hosted in self.hosted.values():
            hosted.context.restored_index = self.index
        self.index = self._context.index = index
        self._run_hooks("restored")
        self.lease_deadlines.clear()

    def _finish(self) -> None:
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
        if self._context.index > self.index:
            raise InvariantViolation(
                "the state cannot be saved after an entry failed", {"index": self._context.index}
            )
        self._finish()
        for records in self._records():
            records.flush(batch)
        self.clock.flush(batch)
        applied = AppliedState(self.index, self.term, self.digest, *self.sessions.counters)
        self._log_store.set_applied(batch, applied)
        self._saved_in, self._saved_index = batch, self.index
        self.unsaved_bytes = 0
        self.due = False

    def _run_hooks(self, hook: str) -> None:
        """Call a hook of every state machine that may have state, in a fixed order."""
        position = self._context
        names = {self.default.name}
        names.update(name for name, has_hooks in self.catalog.machines.items() if has_hooks)
        if position.settings.cluster_version >= 2:
            names |= BUILT_IN
        for name in sorted(names):
            hosted = self._enter(name)
            hosted.run_hook(hook)

    def _enter(self, name: str) -> HostedMachine:
        """Return a state machine, at the position of the entry that is being applied."""
        position = self._context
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

    def _apply_named(self, origin: bytes, command: bytes) -> _Effect:
        try:
            name, key = split_named(origin)
            hosted = self._enter(name.decode())
        except (MessageError, UnicodeDecodeError) as error:
            raise _unknown_entry(self._context.index, str(error)) from None
        self.catalog.use(hosted.name, hosted.has_hooks)
        if key:
            effect = self._apply_keyed(hosted, origin, key, command)
        else:
            outcome, result = hosted.run(hosted.apply, command)
            effect = _PROPOSAL, origin, outcome, result, None
        if hosted.context.deletes > SAVE_DELETES:
            self.due = True
        return effect

    def repeated(self, name: str, key: bytes, command: bytes) -> SessionRecord | None:
        """Return the result of this command if it was applied with this idempotency key."""
        known = self.sessions.lookup(key)
        return known if known and known.command == self._hash(self.named(name), command) else None

    def _hash(self, hosted: HostedMachine, command: bytes) -> bytes:
        return command_hash(command, "" if hosted is self.default else hosted.name)

    def _apply_keyed(
        self, hosted: HostedMachine, origin: bytes, key: bytes, command: bytes
    ) -> _Effect:
        context, sessions = self._context, self.sessions
        known = sessions.lookup(key)
        hashed = self._hash(hosted, command)
        if known is None:
            outcome, result = hosted.run(hosted.apply, command)
            record = SessionRecord(context.index, context.term, outcome, hashed, result)
            sessions.record(key, record, context.settings.sessions_max)
            return _PROPOSAL, origin, outcome, result, None
        if known.command in (hashed, UNKNOWN_COMMAND):
            return _PROPOSAL, origin, ApplyOutcome(known.outcome), known.result or b"", known
        text = (
            f"the idempotency key was used for another command, at index {known.index}; nothing was"
            " changed; use a new key for each command"
        )
        return _PROPOSAL, origin, ApplyOutcome.REFUSED, text.encode(), None

    def _apply_conf(self, batch: Batch, entry: eraftpb.Entry) -> tuple[ApplyOutcome, bytes, bytes]:
        context = _conf_context(entry)
        self.due = True
        try:
            conf_state = self._on_conf_entry(entry)
        except CommandRefused as refusal:
            return ApplyOutcome.REFUSED, str(refusal).encode(), context
        addresses = dict(self.addresses)
        if len(context) > ORIGIN_BYTES:
            try:
                info = MemberInfo.FromString(context[ORIGIN_BYTES:])
            except DecodeError:
                raise _unknown_entry(entry.index, "its addresses cannot be read") from None
            addresses.update(info.addrs)
            if info.ends_plan and conf_state.config_index == entry.index:
                self._plan_change(batch, "")
        members = eraftpb.member_ids(conf_state)
        self._set_addresses(
            batch, {node: address for node, address in addresses.items() if node in members}
        )
        self._log_store.set_conf_state(batch, conf_state)
        self.catalog.keep_only(members)
        return ApplyOutcome.APPLIED, b"", context

    def _set_addresses(self, batch: Batch, addresses: dict[int, str]) -> None:
        if addresses != self.addresses:
            self.addresses = addresses
            self._log_store.set_addresses(batch, addresses)

    def _apply_control(self, batch: Batch, index: int, data: bytes) -> tuple[ApplyOutcome, bytes]:
        context = self._context
        try:
            command = ControlCommand.FromString(data)
        except DecodeError:
            raise _unknown_entry(index, "its control command cannot be read") from None
        self.due = True
        which = command.WhichOneof("command")
        if which == "set_addr":
            node = command.set_addr.id
            if node not in self.addresses and not self._is_member(node):
                return ApplyOutcome.REFUSED, f"node {node} is not a member of the cluster".encode()
            self._set_addresses(batch, {**self.addresses, node: command.set_addr.addr})
            hit("address.applied")
        elif which == "advance_clock":
            step = command.advance_clock
            if not self.clock.advance(index, step.since_index, step.elapsed_ms):
                return ApplyOutcome.REFUSED, b"the clock was advanced meanwhile"
            self._run_hooks("advance")
        elif which == "expire_sessions":
            self.sessions.expire_up_to(command.expire_sessions.up_to_index)
        elif which == "set_settings":
            wanted = command.set_settings
            changes = {name.name: value for name, value in wanted.ListFields()}
            try:
                settings = replace(context.settings, **changes)
            except ValueError as error:
                return ApplyOutcome.REFUSED, str(error).encode()
            self._set_settings(batch, settings)
            self._run_hooks("advance")
        elif which == "set_version":
            return self._set_version(batch, command.set_version)
        elif which == "set_support":
            for member in command.set_support.members:
                if self._is_member(member.id):
                    self.catalog.record(member)
        elif which == "lease_deadlines":
            if command.lease_deadlines.term != context.term:
                return ApplyOutcome.REFUSED, b"the deadlines are those of an earlier leader"
            self.lease_deadlines.apply(command.lease_deadlines)
        elif which == "plan_change":
            self._plan_change(batch, command.plan_change.SerializeToString().hex())
        elif which == "make_room":
            self._run_hooks("make_room")
        elif which == "verify_at":
            self.verified = (command.verify_at.nonce, index, self.digest)
        elif which == "noop":
            return ApplyOutcome.APPLIED, b""
        else:
            raise _unknown_entry(index, "its control command is not known here")
        settings = context.settings
        if settings.session_ttl_ms:
            self.sessions.expire_up_to(self.clock.index_older_than(settings.session_ttl_ms))
        self.sessions.settled = self.clock.index_older_than(KEPT_MS)
        self.sessions.sweep(settings.sessions_max)
        return ApplyOutcome.APPLIED, b""

    def _plan_change(self, batch: Batch, plan: str) -> None:
        self._set_settings(batch, replace(self.settings, planned_change=plan))

    def _set_settings(self, batch: Batch, settings: ClusterSettings) -> None:
        self.settings = settings
        for hosted in self.hosted.values():
            hosted.context.settings = settings
        self._log_store.set_settings(batch, settings)

    def _set_version(self, batch: Batch, wanted: SetVersion) -> tuple[ApplyOutcome, bytes]:
        context = self._context
        if wanted.version > CLUSTER_VERSION_MAX:
            raise _unknown_entry(context.index, f"it sets cluster version {wanted.version}")
        if wanted.version <= self.settings.cluster_version:
            return ApplyOutcome.REFUSED, b"the cluster has this version already"
        if not set(eraftpb.member_ids(self._log_store.conf_state)) <= set(wanted.members):
            return ApplyOutcome.REFUSED, b"a member was added meanwhile"
        self._finish()
        leaves_version_1 = self.settings.cluster_version == 1
        if leaves_version_1 and not (
            self.clock.advanced_at or len(self.sessions) or any(context.scan(limit=1))
        ):
            # Programs of the first release expect Unix time. The clock may jump to it only while no
            # earlier reading can have been stored.
            self.clock.start(context.index, wanted.unix_ms)
        self._set_settings(batch, replace(self.settings, cluster_version=wanted.version))
        if leaves_version_1 and context.index > POSITIONS_SKIPPED and self.default.name != "kv":
            # This data was restored. The history that it replaced may have used ``kv`` already.
            self._enter("kv").run_hook("restored")
        self._run_hooks("advance")
        return ApplyOutcome.APPLIED, b""

    def _is_member(self, node: int) -> bool:
        conf_state = self._log_store.conf_state
        groups = conf_state.voters, conf_state.learners, conf_state.voters_outgoing
        return any(node in members for members in groups)


def _applied(
    index: int,
    term: int,
    kind: EntryKind,
    origin: bytes,
    outcome: ApplyOutcome,
    result: bytes,
    first: SessionRecord | None,
) -> Applied:
    """Describe an applied entry to its proposer; see `_Effect`."""
    node, incarnation, sequence = (
        _unpack_proposer(origin) if len(origin) >= ORIGIN_BYTES else (0, 0, 0)
    )
    applied = Applied(index, term, kind, node, incarnation, sequence, outcome, result, False, index)
    if first is not None:
        applied.index, applied.term, applied.result = first.index, first.term, first.result
        applied.deduplicated = True
    return applied


def _conf_context(entry: eraftpb.Entry) -> bytes:
    """Return the context inside a conf change: origin and addresses of its proposer."""
    try:
        return parse_conf_change(entry).context
    except CodecError as error:
        raise _unknown_entry(entry.index, str(error)) from None


def _unknown_entry(index: int, reason: str) -> ApplyError:
    return ApplyError(
        f"committed entry {index} cannot be applied: {reason}; a newer raftd may have proposed it,"
        " and passing over it would make this node differ from the others; run the version that"
        " the other members run"
    )
