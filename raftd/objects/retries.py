"""When a call is sent again, and what its last error says of its outcome."""

import re
import time
from collections.abc import Sequence
from typing import Any, Final

from raftd.objects.calls import Call, outcome
from raftd.state_machine.sessions import KEPT_MS
from raftwire.admin import new_key
from raftwire.errors import AdminError, Code, Outcome

_ATTEMPT_SECONDS: Final = 5.0
_BACKOFF_FIRST_SECONDS: Final = 0.01
_BACKOFF_MAX_SECONDS: Final = 0.5

_REPEAT_SECONDS_MAX: Final = 0.8 * KEPT_MS / 1000
"""How long a call with an unknown outcome is repeated: a busy cluster may forget its key later."""

_KEY_OF_AN_ERROR: Final = re.compile(r"call/(\w+)/(\d+\.\d+((\.\d+){3})?)", re.ASCII)


class Retries:
    """The attempts of one call, which share an idempotency key and a deadline.

    A key is valid only with the same command. So a call with the program's own key says nothing of
    its caller, and the key in an error carries what the first attempt has said.

    Args:
        caller: The version of the caller's class, then the last call that its member has seen.

    Attributes:
        key: The idempotency key; empty for a read.
        version: The version of the method to ask for. It falls while some member lacks it.
    """

    __slots__ = ("_backoff", "_call", "_caller", "_deadline", "_unknown_since", "key", "version")

    def __init__(self, call: Call, default_timeout: float, caller: Sequence[int] = (1,)) -> None:
        self._call = call
        self.key, self.version, self._caller = call.idempotency_key, call.spec.version, caller
        if not self.key:
            self.key = "" if call.spec.readonly else new_key()
        elif found := _KEY_OF_AN_ERROR.fullmatch(self.key):
            self.key = found[1]
            self.version, *self._caller = map(int, found[2].split("."))
        else:
            self._caller = (1,)
        self._deadline = time.monotonic() + (call.timeout or default_timeout)
        self._backoff = _BACKOFF_FIRST_SECONDS
        self._unknown_since: float | None = None

    def command(self, cluster_version: int = 2) -> bytes:
        """Return the command of the next attempt."""
        caller_version, *seen = self._caller
        if cluster_version < 2:
            self.version, self._caller = 1, (1, *seen)
            return self._call.command_v1(seen)
        return self._call.command(seen, self.version, caller_version)

    @property
    def seconds(self) -> float:
        """How long the next attempt may take."""
        return max(0.001, min(self._deadline - time.monotonic(), _ATTEMPT_SECONDS))

    def after(self, error: AdminError, *, last: bool = False) -> float:
        """Return the seconds to wait before the next attempt; raise if there is none."""
        now = time.monotonic()
        if self.key and error.outcome is Outcome.UNKNOWN and self._unknown_since is None:
            self._unknown_since = now
            self._deadline = min(self._deadline, now + _REPEAT_SECONDS_MAX)
        too_new = error.details.get("reason") in ("lacks", "cluster_version")
        # The key may have been used before every member had this version.
        if (
            (too_new or error.code == Code.REFUSED)
            and self.version > 1
            and self._unknown_since is None
        ):
            self.version -= 1
            return 0.0
        delay = max(self._backoff, error.retry_after_ms / 1000)
        self._backoff = min(2 * self._backoff, _BACKOFF_MAX_SECONDS)
        if last or not error.retryable or now + delay >= self._deadline:
            raise self._final(error) from None
        return delay

    def _final(self, error: AdminError) -> AdminError:
        # A refusal of the entry itself is definite: an earlier attempt would have had the same.
        if self._unknown_since is None or error.code == Code.REFUSED:
            return error
        key = self._call.idempotency_key or "/".join(
            ("call", self.key, ".".join(map(str, (self.version, *self._caller))))
        )
        known = error.outcome is not Outcome.UNKNOWN
        words = "the outcome of an earlier attempt is unknown; the last one failed: " * known
        return AdminError(
            Code.TIMEOUT_UNKNOWN if known else error.code,
            words + error.message,
            hint="the call may still be applied; to find out, repeat it with"
            f" method.options(idempotency_key={key!r})",
            outcome=Outcome.UNKNOWN,
            details={**error.details, "idempotency_key": key},
        )


def result_of(result: bytes | None) -> Any:
    """Return what an applied call has returned, or raise its exception."""
    if not result:
        raise AdminError(
            Code.TOO_LARGE,
            "the call was applied, but its answer was lost, and was too long to keep for a retry",
            hint="read the object to see the call's effect",
            outcome=Outcome.APPLIED,
        )
    return outcome(result)
