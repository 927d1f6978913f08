"""One state machine with its records: calls its methods and handles their failures."""

import enum
from collections.abc import Callable
from functools import partial
from typing import Final

from raft._signature import signature_of
from raftd.state_machine.interface import (
    ApplyContext,
    BufferedStateMachine,
    CannotApply,
    CommandRefused,
    MachineError,
    Reader,
    StateMachine,
)
from raftd.state_machine.stack import COUNTED_FRAMES_VERSION, run_deep
from raftd.state_machine.write_buffer import WriteBuffer
from raftd.storage.cluster_settings import REASON_CODES_VERSION
from raftd.storage.kvstore import StoreError

_MARK: Final = b"\xff"
"""Encloses the reason code at the start of a refusal; UTF-8 text never contains this byte."""

_HOOKS: Final = ("advance", "make_room", "restored")

Step = Callable[[ApplyContext, bytes], bytes]
"""Applies a command and returns its result."""


class ApplyOutcome(enum.IntEnum):
    """The outcome of an applied entry. Both are final and the same on every member."""

    APPLIED = 1
    REFUSED = 2


_APPLIED: Final = ApplyOutcome.APPLIED


class ApplyError(Exception):
    """An entry that this raftd cannot apply; it must stop, or it would diverge from the others."""


def read_refusal(result: bytes | None) -> tuple[str, str]:
    """Return the text and the reason code of a refused entry's result; the code may be empty."""
    text, reason = result or b"the state machine refused it", b""
    if text.startswith(_MARK):
        reason, _, text = text[1:].partition(_MARK)
    return text.decode(errors="replace"), reason.decode(errors="replace")


class HostedMachine:
    """A state machine that this member runs.

    Attributes:
        name: Its name in the cluster.
        reader: Its records as of the last applied entry; replaced when a snapshot is installed.
        buffered: Whether it is a `BufferedStateMachine`.
        apply: The `Step` for its commands, to be passed to `run`.
        has_hooks: Whether the machine may write at entries that are not its own commands.
        digested: Returns the part of a result that members must agree on; None: all of it.
            Its last argument is true for a result from the record of an idempotency key.
        remembered: Shortens a result that is too long to keep for a retry; None: it cannot.

    Args:
        on_failure: Called with the index of a command that it failed at, and the exception.
    """

    context: WriteBuffer
    reader: Reader

    def __init__(
        self, name: str, machine: StateMachine, on_failure: Callable[[int, Exception], None]
    ) -> None:
        self.name = name
        self.machine = machine
        self._on_failure = on_failure
        self.buffered = isinstance(machine, BufferedStateMachine)
        # A plug-in that buffers writes must write them after each command. Otherwise the failure
        # of one command, which reopens the machine, would lose the writes of earlier ones.
        self._finish_command = None if self.buffered else _finish_of(machine)
        self.apply: Step = machine.apply if self.buffered else self._apply_plug_in
        self.digested: Callable[[ApplyContext, bytes, bool], bytes] | None
        self.digested = getattr(machine, "_raftd_digested", None)
        self.remembered: Callable[[ApplyContext, bytes], bytes] | None
        self.remembered = getattr(machine, "_raftd_remembered", None)
        self.has_hooks = any(
            getattr(type(machine), hook, None) is not getattr(StateMachine, hook) for hook in _HOOKS
        )

    def open(self, context: WriteBuffer) -> None:
        """Load the machine from these records."""
        self.context = self.reader = context
        self.machine.open(context)

    def query(self, request: bytes) -> bytes:
        """Answer a read from the applied state; CommandRefused if it is not understood."""
        return self.machine.query(self.context, request)

    def finish(self) -> None:
        """Have a built-in machine write what it has buffered since the last save."""
        if self.buffered:
            self.machine.finish(self.context)

    def run_hook(self, name: str) -> None:
        """Call ``advance``, ``make_room`` or ``restored``; a failure changes nothing."""
        hook = getattr(self.machine, name)
        self.run(lambda context, _: self._complete(name, hook(context)), b"")

    def _apply_plug_in(self, context: ApplyContext, command: bytes) -> bytes:
        return self._complete("apply", self.machine.apply(context, command))

    def _complete(self, method: str, result: object) -> bytes:
        """Check the result of a method, and have a plug-in write what it has buffered."""
        if result is None:
            result = b""
        if not isinstance(result, bytes):
            raise TypeError(f"{method} returned {type(result).__name__}, not bytes")
        if self._finish_command is not None:
            self._finish_command(self.context)
        return result

    def run(self, step: Step, command: bytes, deep: bool = False) -> tuple[ApplyOutcome, bytes]:
        """Run `apply` or a hook; a refusal, and most failures, change nothing."""
        context = self.context
        context.begin()
        try:
            try:
                return _APPLIED, step(context, command)
            except CommandRefused as refusal:  # Its `__str__` is the machine's code, and may fail.
                outcome = ApplyOutcome.REFUSED, self._encode(refusal)
            if not context.undo():
                return outcome
        except CannotApply as error:
            raise ApplyError(
                f"the state machine {self.name!r} on this node cannot apply committed entry"
                f" {context.index}: {error}; nothing is lost: start the node with code that can"
            ) from error
        except (StoreError, OSError, MemoryError) as error:
            # A fault of this node, not of the command.
            raise MachineError(
                f"the state machine could not apply entry {context.index} on this node"
                f" ({type(error).__name__}: {error}); correct the cause, then start the node again"
            ) from error
        except Exception as error:
            context.undo()
            if isinstance(error, RecursionError) and not (deep or self.buffered):
                self.machine.open(context)
                return self.run(partial(_deeply, step), command, deep=True)
            self._on_failure(context.index, error)
            outcome = ApplyOutcome.REFUSED, _failed(error)
        if self.buffered:
            raise MachineError(
                f"the state machine {self.machine.name!r} failed at entry {context.index}:"
                f" {read_refusal(outcome[1])[0]}; this is a fault of raftd; report it"
            )
        # The machine's in-memory state may be half changed.
        self.machine.open(context)
        return outcome

    def _encode(self, refusal: CommandRefused) -> bytes:
        text = str(refusal).encode(errors="backslashreplace")
        # A subclass may have its own attribute of this name, whose text could differ by member.
        given: object = refusal.reason
        reason = given if isinstance(given, str) else ""
        # Results are part of the digest, and version 1 has no reason codes.
        if reason and self.context.settings.cluster_version >= REASON_CODES_VERSION:
            return _MARK + reason.encode(errors="backslashreplace") + _MARK + text
        return text


def _deeply(step: Step, context: ApplyContext, command: bytes) -> bytes:
    if context.settings.cluster_version >= COUNTED_FRAMES_VERSION:
        return run_deep(partial(step, context, command))
    # The lambda takes a frame, as in 0.3.0, so the stack ends at the same depth.
    return run_deep(lambda: step(context, command), counted=False)


def _finish_of(machine: StateMachine) -> Callable[[ApplyContext], None] | None:
    """Return the machine's own ``finish``; None if it has none, or one that is not the hook."""
    found = getattr(type(machine), "finish", StateMachine.finish)
    # An earlier release had no such hook, so a machine may use the name for a method of its own.
    if found is StateMachine.finish or hasattr(found, "__wrapped__"):
        return None
    try:
        signature_of(machine.finish, unwrap=True).bind(None)
    except TypeError:
        return None
    return machine.finish


def _failed(error: Exception) -> bytes:
    """Return the refusal of a command that the machine failed at.

    Without the error's text, which may differ from member to member.
    """
    name = type(error).__name__
    return (
        f"the state machine failed at this command ({name}); nothing was changed; the log of every "
        "member says where"
    ).encode()
