"""Applies the entries of release 0.1a that a member had not applied before its upgrade.

They must produce the same results, refusals and rolling digest as in 0.1a, because other members
may have applied them with that release.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from hashlib import blake2b
from struct import Struct
from typing import Final

from raft import CodecError, eraftpb, parse_conf_change
from raft.eraftpb import ConfState, Entry
from raftd.failpoints import hit
from raftd.legacy.kv import OldKv
from raftd.legacy.layout import RELEASE, U64
from raftd.legacy.sessions import SWEEP_BY_CONTROL, StoredOutcome
from raftd.legacy.state import InheritedState, upgraded
from raftd.state_machine.applier import Applied, Applier, EntryKind
from raftd.state_machine.hosted import ApplyError, ApplyOutcome
from raftd.state_machine.interface import CommandRefused, MachineError
from raftd.storage.kvstore import Batch, StoreError
from raftd.storage.log_store import BOOTSTRAP_INDEX, LogStore
from raftwire.envelope import CONTROL, ORIGIN_BYTES, PROPOSAL
from raftwire.errors import SORT_OUT, in_lines
from raftwire.proto import PARSE_ERRORS
from raftwire.proto.peer_pb2 import ControlCommand, MemberInfo

_LINK: Final = Struct(">16sQQBBII")
_ORIGIN: Final = Struct(">BQQQ")
_SETTINGS: Final = (
    "sessions_max",
    "session_ttl_ms",
    "history_count",
    "history_bytes",
    "history_age_ms",
)
_DONE: Final = StoredOutcome(ApplyOutcome.APPLIED, b"")


def mark(entry: Entry) -> None:
    """Mark an entry as written by 0.1a, in a field that raftd does not otherwise use."""
    entry.sync_log = True


class Replay:
    """Applies old entries instead of ``applier``, whose state must have been saved.

    Args:
        on_conf_entry: As for the applier.
    """

    def __init__(
        self, store: LogStore, applier: Applier, on_conf_entry: Callable[[Entry], ConfState]
    ) -> None:
        self._store = store
        self._applier = applier
        self._on_conf_entry = on_conf_entry

    def __call__(
        self, batch: Batch, entries: Sequence[Entry], *, end: bool = False
    ) -> tuple[list[Applied], Sequence[Entry]]:
        """Apply the old entries among ``entries``, and add all changes to ``batch``.

        The caller writes the batch and reloads the applier. The inherited phase ends if a new entry
        follows the old ones, or if ``end`` is set.

        Returns:
            The applied membership changes, and the remaining entries for the applier.

        Raises:
            ApplyError, MachineError: An entry cannot be applied; the member must stop.
        """
        store, applier = self._store, self._applier
        if not applier.inherited and applier.index != BOOTSTRAP_INDEX:
            raise _unreadable(applier.index + 1, "the state before it is not of that release")
        run = _BatchReplay(store, applier, batch, self._on_conf_entry)
        rest: Sequence[Entry] = ()
        for position, entry in enumerate(entries):
            applied = run.state.applied
            if entry.index <= applied.index:
                continue
            # Check the term too: a recovery replaces old membership changes with unmarked entries.
            if not entry.sync_log and entry.term > applied.term:
                rest = entries[position:]
                break
            run.apply(entry)
        run.finish_machine()
        if rest or end:
            run.state.end()
        store.set_applied(batch, run.state.save(batch))
        store.set_settings(batch, run.state.records.settings)
        store.set_addresses(batch, run.addresses)
        hit("migrate.replay")
        return run.changes, rest


class _BatchReplay:
    """Applies one batch of old entries."""

    def __init__(
        self,
        store: LogStore,
        applier: Applier,
        batch: Batch,
        on_conf_entry: Callable[[Entry], ConfState],
    ) -> None:
        self._store = store
        self._batch = batch
        self._on_conf_entry = on_conf_entry
        self._machine = applier.machine
        name, settings = store.identity.state_machine, upgraded(applier.settings)
        self.state = state = InheritedState(store.kv, applier.epoch, name, settings, store.applied)
        self._context = state.records
        self._kv = OldKv(state, state.history) if state.history and name == "kv" else None
        self.addresses = dict(applier.addresses)
        self.changes: list[Applied] = []

    def apply(self, entry: Entry) -> None:
        """Apply the next entry, and extend the digest by it."""
        state, origin = self.state, entry.context
        if entry.index != state.applied.index + 1:
            raise _unreadable(entry.index, f"entry {state.applied.index + 1} is missing before it")
        self._context.index, self._context.term = entry.index, entry.term
        if entry.entry_type:
            kind, origin, done = EntryKind.CONF, self._change_members(entry), _DONE
        elif not origin:
            kind, done = EntryKind.NOOP, _DONE
        elif len(origin) >= ORIGIN_BYTES and origin[0] == PROPOSAL:
            kind, done = EntryKind.PROPOSAL, self._apply_proposal(origin[ORIGIN_BYTES:], entry.data)
        elif len(origin) >= ORIGIN_BYTES and origin[0] == CONTROL:
            kind, done = EntryKind.CONTROL, self._apply_control(entry)
        else:
            raise _unreadable(entry.index, "its origin cannot be read")
        position = entry.index, entry.term
        sizes = len(origin), len(entry.data)
        link = _LINK.pack(state.applied.digest, *position, kind, done.outcome, *sizes)
        digest = blake2b(link + origin + entry.data + done.result, digest_size=16).digest()
        state.applied = replace(state.applied, index=entry.index, term=entry.term, digest=digest)

    def finish_machine(self) -> None:
        """Let a user's state machine flush its buffered writes."""
        finish = getattr(self._machine, "finish", None)
        if self.state.history is None and finish is not None and self._context.index:
            self._call(lambda: finish(self._context))

    def _apply_proposal(self, key: bytes, command: bytes) -> StoredOutcome:
        context, sessions = self._context, self.state.sessions
        now_ms, settings = context.log_time_ms, context.settings
        if key and (known := sessions.lookup(key, now_ms, settings)) is not None:
            return known
        context.begin()
        try:
            done = StoredOutcome(
                ApplyOutcome.APPLIED, self._call(lambda: self._apply_command(command))
            )
        except CommandRefused as refusal:
            context.undo()
            done = _refused(str(refusal))
        if key:
            sessions.record(key, (context.index, context.term), done, now_ms, settings)
        return done

    def _apply_command(self, command: bytes) -> bytes:
        context, history = self._context, self.state.history
        if history is None:
            return self._machine.apply(context, command)
        if self._kv is not None:
            return self._kv.apply(command)
        history.add_proposal(context.index, context.log_time_ms, U64.pack(context.term) + command)
        history.trim()
        return b""

    def _call(self, method: Callable[[], bytes | None]) -> bytes:
        """Call the state machine. An exception stops the node, as it did in 0.1a."""
        try:
            return method() or b""
        except CommandRefused, StoreError:
            raise
        except Exception as error:
            raise MachineError(
                f"the state machine failed at entry {self._context.index}, which release {RELEASE}"
                f" wrote ({type(error).__name__}: {error}); other members may have applied it;"
                " correct the state machine, then start the node again"
            ) from error

    def _apply_control(self, entry: Entry) -> StoredOutcome:
        context, sessions = self._context, self.state.sessions
        try:
            command = ControlCommand.FromString(entry.data)
        except PARSE_ERRORS:
            raise _unreadable(entry.index, "its control command cannot be read") from None
        kind = command.WhichOneof("command")
        if kind == "noop":
            return _DONE
        if kind == "set_addr":
            node, members = command.set_addr.id, self._store.conf_state
            groups = self.addresses, members.voters, members.learners, members.voters_outgoing
            if not any(node in group for group in groups):
                return _refused(f"node {node} is not a member of the group")
            self.addresses[node] = command.set_addr.addr
        elif kind == "advance_clock":
            # In 0.1a this was SetClock, whose only field was the leader's Unix time.
            self.state.clock.now_ms = max(context.log_time_ms, command.advance_clock.since_index)
            self._advance()
        elif kind == "expire_sessions":
            sessions.floor = max(sessions.floor, command.expire_sessions.up_to_index)
        elif kind == "set_settings":
            wanted = command.set_settings
            values = {name: getattr(wanted, name) for name in _SETTINGS if wanted.HasField(name)}
            for name, value in values.items():
                least = int(name == "sessions_max")
                if not least <= value < 2**63:
                    return _refused(f"{name} must be {least} to 2^63-1, not {value}")
            context.settings = replace(context.settings, **values)
            self._advance()
        elif kind != "verify_at":
            raise _unreadable(entry.index, "that release had no such control command")
        sessions.sweep(context.log_time_ms, context.settings, SWEEP_BY_CONTROL)
        return _DONE

    def _advance(self) -> None:
        if self.state.history is None:
            self._call(lambda: self._machine.advance(self._context))
        else:
            self.state.history.trim()

    def _change_members(self, entry: Entry) -> bytes:
        """Apply a membership change and return its context."""
        try:
            origin = parse_conf_change(entry).context
            addresses = self.addresses | dict(MemberInfo.FromString(origin[ORIGIN_BYTES:]).addrs)
        except (CodecError, *PARSE_ERRORS) as error:
            raise _unreadable(entry.index, str(error)) from None
        conf_state = self._on_conf_entry(entry)
        self._store.set_conf_state(self._batch, conf_state)
        members = eraftpb.member_ids(conf_state)
        self.addresses = {node: address for node, address in addresses.items() if node in members}
        _, node, incarnation, sequence = _ORIGIN.unpack_from(origin.ljust(ORIGIN_BYTES, b"\0"))
        self.changes.append(
            Applied(
                index=entry.index,
                term=entry.term,
                kind=EntryKind.CONF,
                node=node,
                incarnation=incarnation,
                sequence=sequence,
                outcome=ApplyOutcome.APPLIED,
                result=b"",
                deduplicated=False,
                entry_index=entry.index,
            )
        )
        return origin


def _refused(reason: str) -> StoredOutcome:
    return StoredOutcome(ApplyOutcome.REFUSED, reason.encode())


def _unreadable(index: int, why: str) -> ApplyError:
    return ApplyError(
        in_lines(
            f"committed entry {index}, of release {RELEASE}, cannot be applied: {why}; skipping it"
            " would make this node differ from the others",
            SORT_OUT,
        )
    )
