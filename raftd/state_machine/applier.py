"""Committed entries into the state machine: strictly in order, each exactly once.

What applying changes goes into one batch: the machine's records, the table of client keys, the
configuration, addresses, settings and the applied position. A crash therefore leaves all of it or
none, and entries applied again after a restart meet the state from before them.

The entries are in the log already, so what they change may wait in memory, where reads find it,
until some hundred entries share one write.

**The rolling digest.** Members that applied the same entries to the same effect have the same
``AppliedState.digest``: for each entry, BLAKE2b with 16 bytes over the digest before it, its index,
term, kind, outcome, context, data and result. The result is included so that a state machine that
answers differently on one member shows, not only a log that differs.
"""

import enum
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from struct import Struct
from typing import Final

from google.protobuf.message import DecodeError

from raft import CodecError, eraftpb, parse_conf_change
from raft.errors import InvariantViolation
from raftd.failpoints import hit
from raftd.state_machine.clock import ClusterClock
from raftd.state_machine.interface import (
    POSITIONS_SKIPPED,
    BufferedStateMachine,
    CommandRefused,
    MachineError,
    Reader,
    StateMachine,
)
from raftd.state_machine.sessions import (
    KEPT_MS,
    SessionRecord,
    Sessions,
    command_hash,
)
from raftd.state_machine.write_buffer import WriteBuffer
from raftd.storage.cluster_settings import ClusterSettings
from raftd.storage.kvstore import Batch, StoreError
from raftd.storage.log_store import LogStore
from raftd.storage.records import AppliedState
from raftwire.envelope import CONTROL, ORIGIN_BYTES, PROPOSAL
from raftwire.proto.peer_pb2 import ControlCommand, MemberInfo

SAVE_ENTRIES: Final = 512
SAVE_BYTES: Final = 512 * 1024
SAVE_DELETES: Final = 100
"""Applied entries, their bytes, and deleted keys that wait to be saved at most. So much is applied
again at a restart, and writing it takes about a millisecond."""

_LINK: Final = Struct(">16sQQBBII")
_pack_link = _LINK.pack
_new_hasher = blake2b(digest_size=16).copy  # Quicker than the constructor.

_STACK_FRAMES: Final = 10_000
"""Frames of the stack for a command that needs more than are usually left."""

_unpack_origin = Struct(">BQQQ").unpack_from
"""Reads the start of an entry's context; see ``raftwire.envelope``."""


class EntryKind(enum.IntEnum):
    """What an applied entry was."""

    NOOP = 0
    PROPOSAL = 1
    CONTROL = 2
    CONF = 3


class ApplyOutcome(enum.IntEnum):
    """What applying came to. Both are final and the same on every member."""

    APPLIED = 1
    REFUSED = 2


# Looking a member up on its Enum class costs a tenth of a microsecond; applying does so per entry.
_NOOP, _PROPOSAL, _CONTROL, _CONF = EntryKind
_APPLIED: Final = ApplyOutcome.APPLIED


class ApplyError(Exception):
    """An entry that this raftd cannot apply; it must stop, or it would diverge from the others."""


@dataclass(slots=True)
class Applied:
    """One applied entry."""

    # Of the entry; for a deduplicated proposal those of the first one with its key.
    index: int
    term: int
    kind: EntryKind  # What it was.
    # Who proposed it, from its context; 0 for the leader's own.
    node: int
    incarnation: int
    sequence: int
    outcome: ApplyOutcome  # Whether the machine took it.
    # The machine's answer, or its refusal as UTF-8; None if it was first applied long ago and the
    # result was too long to remember.
    result: bytes | None
    deduplicated: bool  # An earlier proposal had the same key: nothing was changed now.
    entry_index: int  # Of this entry, also when ``index`` names an earlier one.


class Applier:
    """Applies committed entries to one node's state.

    The caller writes the batch of each ``apply`` or ``save`` before the next ``stage``.

    Args:
        on_conf_entry: Told each committed entry that changes the configuration; returns the
            configuration from it on (``RawNode.apply_conf_entry``). May raise CommandRefused if the
            core refuses the change at apply; the configuration then stays.
        own_incarnation: Return only proposals and control entries of this incarnation (and all
            entries of kind CONF); None: return all entries.
        on_machine_failure: Called with the index of a command that the machine failed at, and the
            exception; the command is refused.
    """

    def __init__(
        self,
        log_store: LogStore,
        machine: StateMachine,
        on_conf_entry: Callable[[eraftpb.Entry], eraftpb.ConfState],
        own_incarnation: int | None = None,
        on_machine_failure: Callable[[int, Exception], None] = lambda index, error: None,
    ) -> None:
        self._log_store = log_store
        self._on_conf_entry = on_conf_entry
        self.machine = machine
        self.own_incarnation = own_incarnation
        self._on_machine_failure = on_machine_failure
        self.clock = ClusterClock(log_store.kv)
        # Nonce, index and digest of the last VerifyAt entry; None before the first.
        self.verified: tuple[bytes, int, bytes] | None = None
        self.reload()

    def reload(self) -> None:
        """Load everything from the store: at start, and after a snapshot was installed."""
        store = self._log_store
        applied = store.applied
        self.epoch = epoch = store.load_epoch()
        # Of the last applied entry, and the rolling digest as of there.
        self.index, self.term, self.digest = applied.index, applied.term, applied.digest
        # Of the members, as replicated; replaced, never changed in place.
        self.addresses: Mapping[int, str] = store.load_addresses()
        self.clock.open(epoch)
        self._context = WriteBuffer(store.kv, epoch, store.load_settings(), self.clock)
        self.reader: Reader = self._context  # The machine's records as of ``index``, saved or not.
        self._saved_in: Batch | None = None
        self.unsaved_bytes = 0  # Of applied entries: what ``save`` writes at most.
        self._due = False
        counters = applied.sessions_next, applied.sessions_oldest, applied.sessions_floor
        self.sessions = Sessions(store.kv, epoch, counters)
        self.sessions.settled = self.clock.index_older_than(KEPT_MS)
        self.machine.open(self._context)

    @property
    def settings(self) -> ClusterSettings:
        """The cluster's settings."""
        return self._context.settings

    def query(self, request: bytes) -> bytes:
        """Answer a read from the state as of ``index``; CommandRefused if it is not understood."""
        return self.machine.query(self._context, request)

    @property
    def unsaved(self) -> bool:
        """Whether something was applied and not put into a batch yet."""
        return self.index != self._log_store.applied.index

    @property
    def due(self) -> bool:
        """Whether ``save`` must be called for the batch that was staged last.

        That is so when members, addresses or settings are in it, and when enough has come together.
        """
        return (
            self._due
            or self.unsaved_bytes > SAVE_BYTES
            or self._context.deletes > SAVE_DELETES
            or self.index - self._log_store.applied.index > SAVE_ENTRIES
        )

    def apply(self, batch: Batch, entries: Sequence[eraftpb.Entry]) -> list[Applied]:
        """Apply ``entries`` and put all that changes into ``batch``: ``stage`` and ``save``."""
        results = self.stage(batch, entries)
        if self.unsaved:
            self.save(batch)
        return results

    def stage(self, batch: Batch, entries: Sequence[eraftpb.Entry]) -> list[Applied]:
        """Apply ``entries``: reads see them, ``save`` puts what they changed into a batch.

        What is not saved is lost with the process and applied again from the log, which must not be
        compacted beyond what is saved. If ``due`` is true afterwards, save to this batch.

        Entries at or below ``index`` are passed over: they were applied before a restart.

        Raises:
            InvariantViolation: An entry is missing between ``index`` and the first of them.
            ApplyError: An entry is of a kind this version does not know, or is malformed.
            MachineError: The state machine failed in a way it may not.
        """
        context, sessions, machine = self._context, self.sessions, self.machine
        if self._saved_in is not None and self._saved_in is not batch:
            context.settle()
            sessions.settle()
            self._saved_in = None
        results: list[Applied] = []
        own = self.own_incarnation
        digest = self.digest
        expected = self.index + 1
        term = self.term
        unsaved_bytes = self.unsaved_bytes
        for entry in entries:
            index = entry.index
            if index != expected:
                if index < expected:
                    continue
                raise InvariantViolation(
                    "an entry to apply is missing", {"expected": expected, "index": index}
                )
            expected += 1
            term = entry.term
            data = entry.data
            origin = entry.context
            context.index = index
            context.term = term
            outcome = _APPLIED
            node = incarnation = sequence = 0
            deduplicated = False
            at_index, at_term = index, term
            result: bytes | None
            if entry.entry_type:
                kind = _CONF
                outcome, result, origin = self._apply_conf(batch, entry)
                if len(origin) >= ORIGIN_BYTES:
                    _, node, incarnation, sequence = _unpack_origin(origin)
            elif not origin:
                kind = _NOOP
                result = b""
            else:
                if len(origin) < ORIGIN_BYTES:
                    raise _unknown_entry(index, f"its context has {len(origin)} bytes")
                tag, node, incarnation, sequence = _unpack_origin(origin)
                if tag == PROPOSAL:
                    kind = _PROPOSAL
                    if len(origin) == ORIGIN_BYTES:
                        outcome, result = self._run(machine.apply, data)
                    else:
                        record, deduplicated = self._apply_keyed(origin[ORIGIN_BYTES:], data)
                        at_index, at_term, result = record.index, record.term, record.result
                        outcome = ApplyOutcome(record.outcome)
                elif tag == CONTROL:
                    kind = _CONTROL
                    outcome, result = self._apply_control(batch, index, data, digest)
                else:
                    raise _unknown_entry(index, f"its kind is {tag}")
            answer = result or b""
            size = len(data)
            unsaved_bytes += size
            link = _pack_link(digest, index, term, kind, outcome, len(origin), size)
            hasher = _new_hasher()
            hasher.update(b"".join((link, origin, data, answer)))
            digest = hasher.digest()
            if own is None or incarnation == own or kind is _CONF:
                results.append(Applied(
                    at_index, at_term, kind, node, incarnation, sequence, outcome, result,
                    deduplicated, index,
                ))  # fmt: skip
        if expected - 1 == self.index:
            return results
        if isinstance(machine, BufferedStateMachine):
            machine.finish(context)
        self.index, self.term, self.digest = expected - 1, term, digest
        self.unsaved_bytes = unsaved_bytes
        return results

    def skip_positions(self) -> None:
        """Continue far behind the present index, for data of which some may be lost; then save.

        No index or revision is given again that a client may have kept for a lost change.
        """
        context, machine = self._context, self.machine
        self.index = context.index = self.index + POSITIONS_SKIPPED
        context.begin()
        machine.restored(context)
        if isinstance(machine, BufferedStateMachine):
            machine.finish(context)

    def save(self, batch: Batch) -> None:
        """Put all that was staged since the last time, and the applied position, into ``batch``.

        The caller writes the batch before it stages more.
        """
        sessions = self.sessions
        self._context.flush(batch)
        sessions.flush(batch)
        self.clock.flush(batch)
        applied = AppliedState(self.index, self.term, self.digest, *sessions.counters)
        self._log_store.set_applied(batch, applied)
        self._saved_in = batch
        self.unsaved_bytes = 0
        self._due = False

    def _run(
        self, method: Callable[..., bytes | None], *command: bytes, deep: bool = False
    ) -> tuple[ApplyOutcome, bytes]:
        """Call a method of the state machine; a refusal, and most failures, change nothing."""
        context, machine = self._context, self.machine
        context.begin()
        try:
            answer = method(context, *command)
            if answer is not None and not isinstance(answer, bytes):
                raise TypeError(f"{method.__name__} returned {type(answer).__name__}, not bytes")
            return _APPLIED, answer or b""
        except CommandRefused as refusal:
            outcome = ApplyOutcome.REFUSED, str(refusal).encode(errors="backslashreplace")
            if not context.undo():
                return outcome
        except (StoreError, OSError, MemoryError) as error:
            # A fault of this node, not of the command.
            raise MachineError(
                f"the state machine could not apply entry {context.index} on this node"
                f" ({type(error).__name__}: {error}); correct the cause, then start the node again"
            ) from error
        except Exception as error:
            context.undo()
            if isinstance(error, RecursionError) and not deep:
                machine.open(context)
                return self._run_deep(method, *command)
            self._on_machine_failure(context.index, error)
            outcome = ApplyOutcome.REFUSED, _failed(error)
        if isinstance(machine, BufferedStateMachine):
            raise MachineError(
                f"the state machine {machine.name!r} failed at entry {context.index}:"
                f" {outcome[1].decode()}; this is a fault of raftd; report it"
            )
        # What the machine keeps in memory may be half changed.
        machine.open(context)
        return outcome

    def _run_deep(
        self, method: Callable[..., bytes | None], *command: bytes
    ) -> tuple[ApplyOutcome, bytes]:
        """Call a method again that ran out of stack.

        How much stack was left depends on the caller. Now it is the same, and more, on every
        member, so all come to the same result.
        """
        limit = sys.getrecursionlimit()
        sys.setrecursionlimit(_stack_depth() + _STACK_FRAMES)
        try:
            return self._run(method, *command, deep=True)
        finally:
            sys.setrecursionlimit(limit)

    def _apply_keyed(self, key: bytes, command: bytes) -> tuple[SessionRecord, bool]:
        context, sessions = self._context, self.sessions
        known = sessions.lookup(key)
        used_for = command_hash(command)
        if known is None:
            outcome, result = self._run(self.machine.apply, command)
            record = SessionRecord(context.index, context.term, outcome, used_for, result)
            sessions.record(key, record, context.settings.sessions_max)
            return record, False
        if known.command == used_for:
            return known, True
        words = (
            f"the idempotency key was used for another command, at index {known.index}; nothing was"
            " changed; use a new key for each command"
        )
        refused = ApplyOutcome.REFUSED
        return SessionRecord(context.index, context.term, refused, used_for, words.encode()), False

    def _apply_conf(self, batch: Batch, entry: eraftpb.Entry) -> tuple[ApplyOutcome, bytes, bytes]:
        context = _conf_context(entry)
        self._due = True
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
        return ApplyOutcome.APPLIED, b"", context

    def _set_addresses(self, batch: Batch, addresses: dict[int, str]) -> None:
        if addresses != self.addresses:
            self.addresses = addresses
            self._log_store.set_addresses(batch, addresses)

    def _apply_control(
        self, batch: Batch, index: int, data: bytes, digest: bytes
    ) -> tuple[ApplyOutcome, bytes]:
        context = self._context
        try:
            command = ControlCommand.FromString(data)
        except DecodeError:
            raise _unknown_entry(index, "its control command cannot be read") from None
        self._due = True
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
            self._run(self.machine.advance)
        elif which == "expire_sessions":
            self.sessions.expire_up_to(command.expire_sessions.up_to_index)
        elif which == "set_settings":
            wanted = command.set_settings
            changes = {name.name: value for name, value in wanted.ListFields()}
            try:
                context.settings = ClusterSettings(
                    **{name: changes.get(name, getattr(context.settings, name)) for name in _NAMES}
                )
            except ValueError as error:
                return ApplyOutcome.REFUSED, str(error).encode()
            self._log_store.set_settings(batch, context.settings)
            self._run(self.machine.advance)
        elif which == "plan_change":
            self._plan_change(batch, command.plan_change.SerializeToString().hex())
        elif which == "make_room":
            self._run(self.machine.make_room)
        elif which == "verify_at":
            self.verified = (command.verify_at.nonce, index, digest)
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
        self._context.settings = replace(self._context.settings, planned_change=plan)
        self._log_store.set_settings(batch, self._context.settings)

    def _is_member(self, node: int) -> bool:
        conf_state = self._log_store.conf_state
        groups = conf_state.voters, conf_state.learners, conf_state.voters_outgoing
        return any(node in members for members in groups)


_NAMES: Final = tuple(ClusterSettings.__dataclass_fields__)


def _conf_context(entry: eraftpb.Entry) -> bytes:
    """Return the context inside a conf change: origin and addresses of its proposer."""
    try:
        return parse_conf_change(entry).context
    except CodecError as error:
        raise _unknown_entry(entry.index, str(error)) from None


def _unknown_entry(index: int, what: str) -> ApplyError:
    return ApplyError(
        f"committed entry {index} cannot be applied: {what}; a newer raftd may have proposed it,"
        " and passing over it would make this node differ from the others; run the version that"
        " the other members run"
    )


def _failed(error: Exception) -> bytes:
    """Return the refusal of a command that the machine failed at.

    Without the error's text, which may differ from member to member.
    """
    name = type(error).__name__
    return (
        f"the state machine failed at this command ({name}); nothing was changed; the log of every "
        "member says where"
    ).encode()


def _stack_depth() -> int:
    depth, frame = 0, sys._getframe()
    while frame.f_back is not None:
        depth, frame = depth + 1, frame.f_back
    return depth
