"""Decides when a call is sent again, and which outcome its final error reports.

If the outcome of a batch is unknown, each of its calls is settled separately, in three steps:

1. An empty batch is proposed with the batch's idempotency key. From then on the key belongs to
   one of the two, and the other is refused.
2. The result that the cluster remembers for the key tells whether the call has run.
3. If it has not, the call is sent alone, with a key derived from the batch's.

The steps need only the key in an error, so a program can repeat the call on any member.
"""

import re
import time
from collections.abc import Generator, Mapping, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeVar
from zlib import crc32

from raftd.objects.format.batch import results_in
from raftd.objects.format.calls import ObjectCall, outcome
from raftd.objects.format.features import ROWS_VERSION, features_at
from raftd.objects.format.schemas import Schema
from raftd.state_machine.sessions import KEPT_MS
from raftwire.admin import new_key
from raftwire.errors import AdminError, Code, Outcome

T = TypeVar("T")

Steps = Generator[Any, Any, T]
"""Yields what a `Sender` has to wait for; see `raftwire.steps`."""

ATTEMPT_SECONDS: Final = 5.0
"""Longest wait for the answer to one attempt."""

_BACKOFF_FIRST_SECONDS: Final = 0.01
_BACKOFF_MAX_SECONDS: Final = 0.5

_REPEAT_SECONDS_MAX: Final = 0.8 * KEPT_MS / 1000
"""How long a call with an unknown outcome is repeated: a busy cluster may forget its key later."""

_REPETITION_HINT: Final = (
    "if this repeats a call from before an argument or the program changed, that call may have been"
    " applied; read the object before you use a new idempotency key"
)

_KEY_IN_ERROR: Final = re.compile(r"call/(\w+)/(\d+\.\d+((\.\d+){3})?)", re.ASCII)
_KEY_IN_BATCH: Final = re.compile(r"([0-9a-f]+)_(\d+)_(\d+)", re.ASCII)
"""The key of the batch, the position of the call in it, and a checksum of the call."""


class Unanswered(NamedTuple):
    """A call whose batch has ended without a result for it."""

    batch_key: str
    position: int
    started: float  # By `time.monotonic`.
    error: AdminError | None  # None: the batch was committed, and the call has not run.


class Retries:
    """The attempts of one call, which share an idempotency key and a deadline.

    A key is valid only with the same command. So a call with the program's own key leaves out the
    details of its caller, and the key in an error includes those of the first attempt.

    Args:
        caller: The version of the caller's class, then the last call that its member has applied.

    Attributes:
        call: The call.
        key: The idempotency key; empty for a read.
        deadline: When the call ends, by `time.monotonic`.
        batch_key: The key of a batch in which the call may have run; empty once that is settled.
        has_tried: An attempt has ended without a result.
        non_members: How many attempts in a row have reached a node that is not a member.
        version: The version of the method to ask for. It is lowered while some member lacks it.

    Raises:
        AdminError: The call's key is from the error of another call.
    """

    def __init__(
        self, call: ObjectCall, default_timeout: float, caller: Sequence[int] = (1,)
    ) -> None:
        self.call = call
        self.key, self.version, self._caller = call.idempotency_key, call.spec.version, caller
        self.batch_key, self._position = "", 0
        self.has_tried = False
        self.non_members = 0
        self._is_repetition = False  # The key is from an error with an unknown outcome.
        self._is_answered = False
        if not self.key:
            self.key = "" if call.spec.readonly else new_key()
        elif found := _KEY_IN_ERROR.fullmatch(self.key):
            self.key, self._is_repetition = found[1], True
            self.version, *self._caller = map(int, found[2].split("."))
            if in_batch := _KEY_IN_BATCH.fullmatch(self.key):
                self._was_in_batch(in_batch[1], int(in_batch[2]))
                if self.key != found[1]:
                    raise self._final(key_reused())
        else:
            self._caller = (1,)
        self.deadline = time.monotonic() + (call.timeout or default_timeout)
        self._backoff = _BACKOFF_FIRST_SECONDS
        self._unknown_since: float | None = None
        # The commands for this version; the first is the one to send.
        self._forms: list[bytes] = []
        self._first_refusal: AdminError | None = None  # That of an earlier form.
        # The highest version in which the call may have run, once `version` is lower than that.
        self._unknown_version = 0
        self._unsupported: AdminError | None = None  # Why such a version could not be repeated.

    # --- after a batch ------------------------------------------------------------------------

    def continue_after(self, attempt: Unanswered) -> None:
        """Count a batch as the first attempt."""
        self.deadline -= time.monotonic() - attempt.started
        self.has_tried = True
        if attempt.error is not None and attempt.error.outcome is Outcome.UNKNOWN:
            self._was_in_batch(attempt.batch_key, attempt.position)

    def _was_in_batch(self, batch_key: str, position: int) -> None:
        self.batch_key, self._position = batch_key, position
        call = self.call.without_notes()
        checksum = crc32(call.name.encode() + call.args + call.kwargs)
        self.key = f"{batch_key}_{position}_{checksum}"

    def settle_batch(self, remembered: bytes | None, *, applied: bool) -> list[bytes | None]:
        """Return the call's result in a list; an empty one if it must be sent alone.

        Args:
            remembered: The result that the cluster has for `batch_key`.
            applied: Whether the entry with that key was applied, rather than refused.
        """
        self.batch_key, self._unknown_since = "", None
        return results_in(remembered)[self._position :][:1] if applied else []

    # --- attempts -----------------------------------------------------------------------------

    def command(self, cluster_version: int) -> bytes:
        """Return the command of the next attempt; a retry sends the same bytes."""
        if not self._forms:
            call, (caller_version, *seen) = self.call, self._caller
            if cluster_version < ROWS_VERSION:
                self.version, self._caller = 1, (1, *seen)
                self._forms = [call.without_notes().command_v1(seen)]
                return self._forms[0]
            # The key may have been used in another form, before the cluster version was raised.
            features, plain = features_at(cluster_version), call.without_notes()
            forms = [(call, True)] if plain is not call and features.records_schemas else []
            forms += [(plain, True)] if call.has_escapes and features.utf8_text else []
            self._forms = [
                each.command(seen, self.version, caller_version, utf8=utf8)
                for each, utf8 in (*forms, (plain, False))
            ]
        return self._forms[0]

    @property
    def seconds(self) -> float:
        """How long the next attempt may take."""
        return max(0.001, min(self.deadline - time.monotonic(), ATTEMPT_SECONDS))

    def after(self, error: AdminError, *, last: bool = False) -> float:
        """Return the seconds to wait before the next attempt; raise if there is none."""
        now, self.has_tried = time.monotonic(), True
        if self.key and error.outcome is Outcome.UNKNOWN and self._unknown_since is None:
            self._unknown_since = now
            self.deadline = min(self.deadline, now + _REPEAT_SECONDS_MAX)
        if error.code == Code.REFUSED and len(self._forms) > 1:
            self._forms, self._first_refusal = self._forms[1:], error
            return 0.0
        if self._first_refusal is not None and error.details.get("reason") == "lacks":
            # Unlike the first form, this one has flags as numbers, which may have moved.
            self._unsupported = self._unsupported if self._unknown_since is None else error
            error = self._first_refusal
        if self._first_refusal is not None and error.code in (Code.REFUSED, Code.TOO_LARGE):
            error = self._first_refusal
        too_new = _is_version_too_new(error)
        can_lower = self.version > 1 and not (self.batch_key or self._is_answered)
        # The key may have been used before every member had this version. It admits one command,
        # so an earlier version is safe even if this one has run.
        if (too_new or error.code == Code.REFUSED) and can_lower:
            if self._may_have_run:
                self._unknown_version = max(self._unknown_version, self.version)
                self._unsupported = error if too_new else self._unsupported
            self.version, self._forms, self._first_refusal = self.version - 1, [], None
            return 0.0
        if error.code == Code.REFUSED and self._unsupported is not None:
            error = self._unsupported  # That version may have the key.
        delay = max(self._backoff, error.retry_after_ms / 1000)
        self._backoff = min(2 * self._backoff, _BACKOFF_MAX_SECONDS)
        if last or not error.retryable or now + delay >= self.deadline:
            raise self._final(error) from None
        return delay

    def note_answer(self) -> None:
        """Let further errors have the key, by which the caller can get the same answer again."""
        self._is_answered, self._forms, self._first_refusal = True, [], None
        self._is_repetition, self._unknown_version, self._unsupported = True, 0, None

    @property
    def _may_have_run(self) -> bool:
        """Whether the outcome of an attempt is unknown, including one before this call."""
        return self._unknown_since is not None or bool(self.batch_key) or self._is_repetition

    def _final(self, error: AdminError) -> AdminError:
        # A refusal of the entry itself is definite: an earlier attempt would have had the same.
        if error.code == Code.REFUSED and not self._is_answered:
            if not self.call.idempotency_key:
                return error
            # That attempt may have been another command. But a program that repeats a call while
            # its outcome is unknown would never stop, so only the text says so.
            message = error.message + f"; but {_REPETITION_HINT}" * self._is_repetition
            return AdminError(error.code, message, hint=_REPETITION_HINT, details=error.details)
        if not self._may_have_run:
            return error
        version = self._unknown_version or self.version
        key = self.call.idempotency_key or "/".join(
            ("call", self.key, ".".join(map(str, (version, *self._caller))))
        )
        known = error.outcome is not Outcome.UNKNOWN
        prefix = "the outcome of an earlier attempt is unknown; the last one failed: " * known
        return AdminError(
            Code.TIMEOUT_UNKNOWN if known else error.code,
            prefix + error.message,
            hint="the call may still be applied; to find out, repeat it with"
            f" method.options(idempotency_key={key!r})",
            outcome=Outcome.UNKNOWN,
            details={**error.details, "idempotency_key": key},
        )


def _is_version_too_new(error: AdminError) -> bool:
    """Return whether a call may have been refused only for its version.

    Any other obstacle could end before the next attempt, which would then run in a version that
    all members have left long ago.
    """
    details = error.details
    if details.get("reason") == "cluster_version":
        return int(details.get("needed", ROWS_VERSION)) <= ROWS_VERSION
    return details.get("reason") == "lacks" and details.get("call_versions") != "all"


class Sender(Protocol):
    """The requests of `send_call`, to a node in this process or to its socket."""

    def prepare_call(self, retries: Retries) -> Steps[int]:
        """Wait until the object's initial values are stored; return the cluster version."""

    def send(self, retries: Retries, command: bytes) -> Steps[bytes | None]:
        """Propose the call's command, and return its result."""

    def send_empty_batch(self, retries: Retries) -> Steps[object]:
        """Propose `EMPTY_BATCH` with the key of the call's batch."""

    def look_up_batch(self, retries: Retries) -> Steps[tuple[bytes | None, bool] | None]:
        """Return the result for the batch's key, and whether it was applied; None if forgotten."""

    def back_off(self, retries: Retries, error: AdminError) -> Steps[object]:
        """Wait for the next attempt; raise if there is none."""


def send_call(retries: Retries, sender: Sender) -> Steps[bytes | None]:
    """Return the result of a call; None if it was too long to keep for a retry."""
    while True:
        try:
            cluster_version = yield from sender.prepare_call(retries)
            if retries.batch_key and (results := (yield from _settle_batch(retries, sender))):
                return results[0]
            return (yield from sender.send(retries, retries.command(cluster_version)))
        except AdminError as error:
            yield from sender.back_off(retries, error)


def _settle_batch(retries: Retries, sender: Sender) -> Steps[list[bytes | None]]:
    try:
        yield from sender.send_empty_batch(retries)
    except AdminError as error:
        if error.code != Code.REFUSED:  # A refusal means that the real batch has the key.
            raise
    found = yield from sender.look_up_batch(retries)
    if found is None:
        raise AdminError(
            Code.TIMEOUT_UNKNOWN,
            "the cluster no longer remembers the idempotency key of the call",
            retryable=False,
        )
    return retries.settle_batch(found[0], applied=found[1])


def key_reused() -> AdminError:
    """Return the refusal of a call whose idempotency key belongs to another one."""
    return AdminError(
        Code.REFUSED,
        "the idempotency key was used for another command; nothing was changed; use a new key for"
        " each command",
        hint=_REPETITION_HINT,
    )


def result_of(result: bytes | None, schemas: Mapping[str, Schema]) -> Any:
    """Return the result of an applied call, or raise its exception."""
    if not result:
        raise AdminError(
            Code.TOO_LARGE,
            "the call was applied, but its answer was lost, and was too long to keep for a retry",
            hint="read the object to see the call's effect",
            outcome=Outcome.APPLIED,
        )
    return outcome(result, schemas)
