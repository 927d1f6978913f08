"""Applies committed entries to the state machines: strictly in order, each exactly once.

The entries are in the log already, so their changes stay in memory, where reads find them, until a
few hundred entries can share one write.

**The rolling digest.** Members that applied the same entries to the same effect have the same
``AppliedState.digest``: for each entry, BLAKE2b with 16 bytes over the digest before it, its index,
term, kind, outcome, context, data and result. The result is included to detect a state machine that
answers differently on one member. A replicated object leaves out the parts that may differ, such as
the text of an exception.
"""

import enum
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from struct import Struct
from typing import Final

from raft import eraftpb
from raft.errors import InvariantViolation
from raftd.state_machine.control import apply_conf, apply_control, unknown_entry
from raftd.state_machine.hosted import (
    ApplyError as ApplyError,
    ApplyOutcome as ApplyOutcome,
    HostedMachine,
)
from raftd.state_machine.interface import (
    StateMachine,
)
from raftd.state_machine.sessions import (
    RESULT_BYTES_MAX,
    UNKNOWN_COMMAND,
    SessionRecord,
    command_hash,
)
from raftd.state_machine.state import ReplicatedState
from raftd.storage import keys
from raftd.storage.kvstore import Batch
from raftd.storage.log_store import LogStore
from raftwire.envelope import CONTROL, NAMED, ORIGIN_BYTES, PROPOSAL, split_named
from raftwire.errors import MessageError

SAVE_ADDED_BYTES: Final = 2 * 1024 * 1024
"""A small command can write much: a delete of ``kv`` copies its value into the history."""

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

_COMMANDS: Final = (PROPOSAL, NAMED)

_Result = tuple[ApplyOutcome, bytes, SessionRecord | None]
"""A command's outcome and result as they go into the digest; and, for a repeated one, the record of
the first one with its idempotency key."""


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


class Applier(ReplicatedState):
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
        super().__init__(log_store, machine, machines or {}, on_machine_failure)
        self._on_conf_entry = on_conf_entry
        self._own = None if own_incarnation is None else keys.pack_u64(own_incarnation)
        self.save_entries = SAVE_ENTRIES

    def reload(self) -> None:
        super().reload()
        # The machines in use, by the end of an origin that has no idempotency key; and that key.
        self._named: dict[bytes, tuple[HostedMachine, bytes]] = {}

    def apply(self, batch: Batch, entries: Sequence[eraftpb.Entry]) -> list[Applied]:
        """Apply ``entries`` and put their changes into ``batch``: ``stage`` and ``save``."""
        results = self.stage(batch, entries)
        if self.unsaved:
            self.save(batch)
        return results

    def stage(self, batch: Batch, entries: Iterable[eraftpb.Entry]) -> list[Applied]:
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
        context = self.position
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
            if len(origin) >= ORIGIN_BYTES and origin[0] in _COMMANDS and not entry.entry_type:
                kind = _PROPOSAL
                outcome, result, first, digested = self._apply_command(origin, data)
            else:
                first = None
                kind, origin, outcome, result = self._apply_other(batch, entry, origin, data)
                digested = result
            if self.lease_holder.changed_leases:
                self.lease_deadlines.note_changes(index, self.settings.cluster_version)
            size = len(data)
            self.unsaved_bytes += size
            link = _pack_link(self.digest, index, term, kind, outcome, len(origin), size)
            hasher = _new_hasher()
            hasher.update(b"".join((link, origin, data, digested)))
            self.digest = digest = hasher.digest()
            self.digests.append(digest)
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

    def _apply_command(self, origin: bytes, command: bytes) -> tuple[*_Result, bytes]:
        """Apply a client's command to the state machine that its origin names.

        The last element is the part of the result that enters the digest.
        """
        rest = origin[ORIGIN_BYTES:]
        if origin[0] == PROPOSAL:
            hosted, key = self.default, rest
        else:
            hosted, key = self._named.get(rest) or self._machine_named_in(origin)
            context, position = hosted.context, self.position
            context.index, context.term = position.index, position.term
        first = None
        if key:
            outcome, result, first = self._apply_keyed(hosted, key, command)
        else:
            outcome, result = hosted.run(hosted.apply, command)
        buffer = hosted.context
        if (
            buffer.deletes > SAVE_DELETES
            or buffer.added_bytes > SAVE_ADDED_BYTES
            or buffer.wants_save
        ):
            self.due = True
        if hosted.digested is not None and outcome is _APPLIED:
            digested = hosted.digested(hosted.context, result, first is not None)
            return outcome, result, first, digested
        return outcome, result, first, result

    def _machine_named_in(self, origin: bytes) -> tuple[HostedMachine, bytes]:
        """Return the state machine of a named command, and the idempotency key."""
        try:
            name, key = split_named(origin)
            without_key = origin[ORIGIN_BYTES : len(origin) - len(key)]
            if (known := self._named.get(without_key)) is None:
                hosted = self.enter(name.decode())
                known = self._named[without_key] = hosted, b""
                self.catalog.use(hosted.name, hosted.has_hooks)
        except (MessageError, UnicodeDecodeError) as error:
            raise unknown_entry(self.position.index, str(error)) from None
        return known[0], key

    def _apply_other(
        self, batch: Batch, entry: eraftpb.Entry, origin: bytes, data: bytes
    ) -> tuple[EntryKind, bytes, ApplyOutcome, bytes]:
        """Apply an entry that is no command; return its kind, origin, outcome and result."""
        if entry.entry_type:
            outcome, result, origin = apply_conf(self, batch, entry, self._on_conf_entry)
            return _CONF, origin, outcome, result
        if not origin:
            return _NOOP, origin, _APPLIED, b""
        if len(origin) < ORIGIN_BYTES:
            raise unknown_entry(entry.index, f"its context has {len(origin)} bytes")
        if origin[0] != CONTROL:
            raise unknown_entry(entry.index, f"its kind is {origin[0]}")
        return _CONTROL, origin, *apply_control(self, batch, entry.index, data)

    def repeated(self, name: str, key: bytes, command: bytes) -> SessionRecord | None:
        """Return the result of this command if it was applied with this idempotency key."""
        known = self.sessions.lookup(key)
        return known if known and known.command == self._hash(self.named(name), command) else None

    def _hash(self, hosted: HostedMachine, command: bytes) -> bytes:
        return command_hash(command, "" if hosted is self.default else hosted.name)

    def _apply_keyed(self, hosted: HostedMachine, key: bytes, command: bytes) -> _Result:
        context, sessions = self.position, self.sessions
        known = sessions.lookup(key)
        hashed = self._hash(hosted, command)
        if known is None:
            outcome, result = hosted.run(hosted.apply, command)
            record = SessionRecord(context.index, context.term, outcome, hashed, result)
            if len(result) > RESULT_BYTES_MAX and hosted.remembered and outcome is _APPLIED:
                record.result = hosted.remembered(hosted.context, result)
            sessions.record(key, record, context.settings.sessions_max)
            return outcome, result, None
        if known.command in (hashed, UNKNOWN_COMMAND):
            return ApplyOutcome(known.outcome), known.result or b"", known
        text = (
            f"the idempotency key was used for another command, at index {known.index}; nothing was"
            " changed; use a new key for each command"
        )
        return ApplyOutcome.REFUSED, text.encode(), None


def _applied(
    index: int,
    term: int,
    kind: EntryKind,
    origin: bytes,
    outcome: ApplyOutcome,
    result: bytes,
    first: SessionRecord | None,
) -> Applied:
    """Describe an applied entry to its proposer."""
    node, incarnation, sequence = (
        _unpack_proposer(origin) if len(origin) >= ORIGIN_BYTES else (0, 0, 0)
    )
    applied = Applied(index, term, kind, node, incarnation, sequence, outcome, result, False, index)
    if first is not None:
        applied.index, applied.term, applied.result = first.index, first.term, first.result
        applied.deduplicated = True
    return applied
