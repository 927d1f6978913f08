"""The exceptions of raftwire, and the stable error codes.

    WireError
    ├── LocalError            the caller's arguments cannot be sent
    ├── RemoteError           the other side broke the protocol
    │   ├── FrameError        a length of zero or above the limit, or a truncated frame
    │   ├── MessageError      a frame that does not parse, or an invalid message
    │   └── HelloRefused      the two sides do not belong together (code, message, hint)
    └── AdminError            a request was answered with an error, or was not answered
    LockLost                  a lock is no longer held

Each ``Code`` has defaults for the outcome of a write, for whether a retry may help, and for a hint.
A hint has one step on a line.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, StrEnum
from functools import cached_property
from typing import Final, NamedTuple, Self


class WireError(Exception):
    """Base of every error of this package."""


class LocalError(WireError):
    """An argument is invalid, or the protocol cannot carry it. Nothing was sent."""


class RemoteError(WireError):
    """The other side broke the protocol. The connection cannot be used any more."""


class FrameError(RemoteError):
    """A frame's length is zero or above the limit, or the stream ended inside a frame."""


class MessageError(RemoteError):
    """A frame does not parse, or its message is not valid at this point."""


class HelloRefused(RemoteError):
    """The two sides of a connection do not belong together.

    Attributes:
        code: The reason: a ``Code``, or the plain string of a newer node's code.
        message, hint: What happened, and what to do.
    """

    def __init__(self, code: str, message: str, hint: str = "") -> None:
        super().__init__(f"{message} ({code})")
        self.code = as_code(code)
        self.message = message
        self.hint = hint


class LockLost(Exception):
    """A lock is no longer held, or may not be.

    Attributes:
        name: The name of the lock.
        reason: How it was lost.
        deleted: The number of keys that a fenced delete in batches had deleted before.
    """

    deleted = 0

    def __init__(self, name: str, reason: str = "its lease could not be renewed in time") -> None:
        super().__init__(name, reason)
        self.name = name
        self.reason = reason

    def __str__(self) -> str:
        return f"the lock {self.name!r} was lost: {self.reason}; another client may hold it now"


class LeaseLost(Exception):
    """A lease has ended, or may have.

    Attributes:
        id: The id of the lease.
        reason: How it was lost.
    """

    def __init__(self, id: int, reason: str = "it was revoked, or has expired") -> None:
        super().__init__(id, reason)
        self.id = id
        self.reason = reason

    def __str__(self) -> str:
        return f"the lease {self.id} was lost: {self.reason}; its keys may be gone"


class ExitCode(IntEnum):
    """The exit status of a command. The values are stable; ``raftctl --help`` explains them."""

    OK = 0
    FAILED = 1
    USAGE = 2
    UNREACHABLE = 3
    PRECONDITION = 4
    NO_LEADER = 5
    OUTCOME_UNKNOWN = 6
    CHECK_FAILED = 7
    OVERLOADED = 8
    CORRUPT = 9
    HOST_LIMIT = 71
    READ_ONLY = 73
    DISK = 74
    DATA_CHANGED = 75
    FILE_PERMISSION = 77
    INTERRUPTED = 130
    BROKEN_PIPE = 141


class Outcome(StrEnum):
    """The outcome of a write. ``number`` is its value on the wire."""

    #: The write was applied.
    APPLIED = "applied"
    #: The write was not applied, and never will be.
    NOT_APPLIED = "not_applied"
    #: The write may have been applied, or may still be.
    UNKNOWN = "unknown"
    #: The write is committed and not applied yet; only with ``wait="committed"``.
    COMMITTED = "committed"
    #: A node has accepted the write; only with ``wait="none"``.
    SUBMITTED = "submitted"

    @property
    def number(self) -> int:
        """The value on the wire."""
        return _OUTCOMES.index(self) + 1

    @classmethod
    def from_number(cls, number: int) -> Outcome | None:
        """Return the outcome of a value on the wire; None if it is unset or unknown."""
        return _OUTCOMES[number - 1] if 0 < number <= len(_OUTCOMES) else None


_OUTCOMES = tuple(Outcome)


class CodeFacts(NamedTuple):
    """The defaults of an error code; a single error may override them."""

    exit_code: ExitCode
    outcome: Outcome
    retryable: bool
    #: Milliseconds to wait before a retry; 0: unspecified.
    retry_after_ms: int
    #: What to do next.
    hint: str


def _refused(
    code: str, exit_code: ExitCode, retry_ms: int | None = None, hint: str = ""
) -> tuple[str, CodeFacts]:
    """Describe a refusal: nothing was written. ``retry_ms`` None: a retry does not help."""
    retryable = retry_ms is not None
    return code, CodeFacts(exit_code, Outcome.NOT_APPLIED, retryable, retry_ms or 0, hint)


def _unknown(code: str, hint: str) -> tuple[str, CodeFacts]:
    """Describe a lost response: the write may be repeated only with an idempotency key."""
    return code, CodeFacts(ExitCode.OUTCOME_UNKNOWN, Outcome.UNKNOWN, True, 0, hint)


SEPARATOR: Final = ";\n"
"""Ends each line of advice but the last, so that it also reads well where line breaks are lost."""


def lines_of(text: str) -> list[str]:
    """Return the lines of a text that `in_lines` has made."""
    return text.split(SEPARATOR) if text else []


def encodable(text: str) -> str:
    """Escape lone surrogates: ``json.loads`` can return them, and protobuf refuses them."""
    return text.encode(errors="backslashreplace").decode()


def on_one_line(text: str) -> str:
    """Join the lines that `in_lines` has made, for an output with one record on a line."""
    return text.replace(SEPARATOR, "; ")


def in_lines(*texts: str) -> str:
    """Join texts, each on lines of its own. Steps that several of them share come once, last."""
    lines = [line for text in texts for line in lines_of(text)]
    return SEPARATOR.join(reversed(dict.fromkeys(reversed(lines))))


# No node can tell alone whose data is the right one: a node that is refused may have the only copy
# of acknowledged writes. So all advice about lost data and different histories has the same steps.
# None of them changes a data directory without keeping a copy.
_COMPARE: Final = (
    "keep every data directory, and find out who has the newest data: on each node, `raftctl "
    "offline info --read-only --data-dir DIR`"
)
REPLACE: Final = (
    "if a majority serves the data that you want (`raftctl health`), replace each other node under "
    "a new id: stop it, start `raftd --id NEW --join MEMBER --listen HOST:PORT`, and on a member "
    "run `raftctl member replace OLD NEW=HOST:PORT`"
)
_RECOVER: Final = (
    "otherwise stop all nodes, on each run `raftctl recover collect --data-dir DIR --out "
    "ID.report`, and then `raftctl recover plan *.report --out plan.json`"
)

SORT_OUT: Final = in_lines(_COMPARE, REPLACE, _RECOVER)
"""Finds the data to continue with, and makes a cluster of it."""

ONLY_COPY: Final = (
    "if most members were started from old copies of their data, an outvoted node may hold the "
    "only copy of acknowledged writes: follow raftctl-repair(1)"
)
"""Comes before any advice to repair: a member cannot tell other entries from other results."""

SALVAGE: Final = (
    "if damaged data is the last copy, save its readable part: `raftctl offline salvage --data-dir "
    "DIR --to NEW_DIR`"
)

RESTORE_ALL: Final = (
    "only to go back to a backup, and give up all later writes: stop all nodes, on each run `mv "
    "DIR DIR.old` and `raftctl snapshot restore FILE --id ID --data-dir DIR --peers PEERS`, and "
    "start them"
)

_FAILED = ExitCode.FAILED
_REJECTED = ExitCode.PRECONDITION
_LEADERLESS = ExitCode.NO_LEADER
_UNREACHABLE = ExitCode.UNREACHABLE
_OVERLOADED = ExitCode.OVERLOADED


class Code(StrEnum):
    """The error codes. They are never renamed, but later releases may add more.

    Attributes:
        facts: The code's default outcome, exit status, retry advice and hint.
    """

    facts: CodeFacts

    def __new__(cls, code: str, facts: CodeFacts) -> Self:
        """Make a member that equals its name."""
        member = str.__new__(cls, code)
        member._value_, member.facts = code, facts
        return member

    # Leadership.
    NOT_LEADER = _refused(
        "NOT_LEADER",
        _LEADERLESS,
        50,
        "send it to the leader; if you have turned forwarding off, allow it",
    )
    NO_LEADER = _refused(
        "NO_LEADER",
        _LEADERLESS,
        200,
        "an election may be in progress: try again; if it lasts, see `raftctl doctor`",
    )
    NO_QUORUM = _refused(
        "NO_QUORUM",
        _LEADERLESS,
        500,
        "bring back enough voters for a majority; see `raftctl doctor`",
    )
    TRANSFER_IN_PROGRESS = _refused(
        "TRANSFER_IN_PROGRESS", _LEADERLESS, 100, "leadership is moving: try again"
    )
    TRANSFER_FAILED = _refused(
        "TRANSFER_FAILED", _FAILED, 1000, "see the target's lag with `raftctl progress`"
    )
    CAMPAIGN_LOST = _refused(
        "CAMPAIGN_LOST", _FAILED, 1000, "see which node leads with `raftctl status`"
    )
    NOT_PROMOTABLE = _refused(
        "NOT_PROMOTABLE", _REJECTED, None, "only a voter of the configuration may lead"
    )
    # Time and connection.
    TIMEOUT = _refused(
        "TIMEOUT", _FAILED, 0, "allow more time with --timeout, or see `raftctl doctor`"
    )
    TIMEOUT_UNKNOWN = _unknown(
        "TIMEOUT_UNKNOWN",
        "it may still be applied: see `raftctl log show`, or retry with its idempotency key",
    )
    LEADERSHIP_LOST_UNKNOWN = _unknown(
        "LEADERSHIP_LOST_UNKNOWN",
        "the next leader may have it: see `raftctl log show`, or retry with its idempotency key",
    )
    CONNECTION_LOST_UNKNOWN = _unknown(
        "CONNECTION_LOST_UNKNOWN",
        "the node may have taken it: see `raftctl log show`, or retry with its idempotency key",
    )
    CONNECT = _refused(
        "CONNECT", _UNREACHABLE, 100, "is raftd running, and is this its --admin-socket?"
    )
    SHUTTING_DOWN = _refused("SHUTTING_DOWN", _LEADERLESS, 200, "ask another member")
    MEMBER_UNREACHABLE = _refused(
        "MEMBER_UNREACHABLE", _LEADERLESS, 500, "see `peers` in `raftctl status` for the reason"
    )
    CANCELLED = _refused("CANCELLED", _FAILED)
    # Load and size.
    OVERLOADED = _refused("OVERLOADED", _OVERLOADED, 100, "slow down and try again")
    TOO_LARGE = _refused(
        "TOO_LARGE", _FAILED, None, "split the data, or raise --max-entry-bytes on every member"
    )
    QUOTA = _refused(
        "QUOTA", _OVERLOADED, 5000, "free space or raise --quota; writes resume automatically"
    )
    STALE = _refused(
        "STALE", _LEADERLESS, 0, "allow an older state, or ask for a linearizable read"
    )
    # Membership.
    CONF_PENDING = _refused(
        "CONF_PENDING",
        _REJECTED,
        200,
        "another change is not applied yet: wait for it with `raftctl wait stable-config`",
    )
    ALREADY_JOINT = _refused(
        "ALREADY_JOINT",
        _REJECTED,
        None,
        "end it first: `raftctl member finalize` or `raftctl member abort`",
    )
    NOT_JOINT = _refused(
        "NOT_JOINT", _REJECTED, None, "there is no change to end; see `raftctl member status`"
    )
    UNSAFE_RECONFIG = _refused(
        "UNSAFE_RECONFIG",
        _REJECTED,
        None,
        "bring the missing members back first; --force skips this check",
    )
    INVALID_CONFIG = _refused(
        "INVALID_CONFIG", _REJECTED, None, "name at least one voter, and each id once"
    )
    LEARNER_LAGGING = _refused(
        "LEARNER_LAGGING",
        _REJECTED,
        1000,
        "wait until it has caught up (`raftctl progress`), or add it with promotion",
    )
    UNKNOWN_MEMBER = _refused(
        "UNKNOWN_MEMBER", _REJECTED, None, "see the ids with `raftctl member list`"
    )
    MEMBER_EXISTS = _refused(
        "MEMBER_EXISTS", _REJECTED, None, "see the ids with `raftctl member list`"
    )
    REMOVED_MEMBER = _refused(
        "REMOVED_MEMBER",
        _REJECTED,
        None,
        "an id that has left cannot be used again: start the node with a new id and a new data "
        "directory",
    )
    NOT_MEMBER = _refused(
        "NOT_MEMBER",
        _REJECTED,
        None,
        "the node is not, or no longer, a member of the cluster: ask a member",
    )
    PRECONDITION = _refused(
        "PRECONDITION", _REJECTED, None, "look at the state as it is now, then decide again"
    )
    # Log, state and storage.
    COMPACTED = _refused(
        "COMPACTED",
        _REJECTED,
        None,
        "start at the first index that is still kept; proposals alone (type normal) may be kept "
        "longer",
    )
    OUT_OF_RANGE = _refused(
        "OUT_OF_RANGE", _REJECTED, None, "see the bounds with `raftctl log stat`"
    )
    REFUSED = _refused("REFUSED", _FAILED)
    SNAPSHOT_BUSY = _refused(
        "SNAPSHOT_BUSY", _OVERLOADED, 1000, "another snapshot is being made: try again"
    )
    CORRUPT = _refused(
        "CORRUPT", ExitCode.CORRUPT, None, in_lines("do not restart it", SORT_OUT, SALVAGE)
    )
    OUTVOTED = _refused(
        "OUTVOTED",
        ExitCode.CORRUPT,
        None,
        f"ask another member; {ONLY_COPY}; otherwise find the cause, and run `raftctl repair`",
    )
    # Protocol and identity.
    CLUSTER_MISMATCH = _refused(
        "CLUSTER_MISMATCH",
        _REJECTED,
        None,
        in_lines(
            "if the disk with a node's data is not mounted, mount it and start that node again",
            "check addresses and data directories; on the first start, --peers and --cluster-token "
            "must be the same on all nodes",
            "after a restore or recovery of some nodes, each side may have writes of its own",
            SORT_OUT,
        ),
    )
    WRONG_NODE = _refused(
        "WRONG_NODE",
        _REJECTED,
        None,
        "another node listens there: correct the address with `raftctl member set-addr`, or, if "
        "that node is to take the place of this one, `raftctl member replace OLD NEW=HOST:PORT`",
    )
    SAME_ID = _refused(
        "SAME_ID",
        _REJECTED,
        None,
        "two nodes carry one id: stop one; to keep both, start it with a new id and a new data "
        "directory, and add it",
    )
    DATA_LOST = _refused(
        "DATA_LOST",
        _REJECTED,
        None,
        in_lines(
            "if the disk with its data is not mounted, mount it and start the node again", SORT_OUT
        ),
    )
    CERTIFICATE_MISMATCH = _refused(
        "CERTIFICATE_MISMATCH",
        _UNREACHABLE,
        None,
        "every node needs a certificate of its own: `raftctl tls issue ID`, by one CA",
    )
    STATE_MACHINE_MISMATCH = _refused(
        "STATE_MACHINE_MISMATCH",
        _REJECTED,
        None,
        "every member runs the state machine that the cluster was made with",
    )
    UNSUPPORTED_VERSION = _refused(
        "UNSUPPORTED_VERSION",
        _UNREACHABLE,
        None,
        "use versions of raftd and raftctl that share a protocol",
    )
    UNSUPPORTED = _refused(
        "UNSUPPORTED", _REJECTED, None, "this state machine or version does not offer it"
    )
    INVALID_REQUEST = _refused("INVALID_REQUEST", ExitCode.USAGE)
    PERMISSION = _refused(
        "PERMISSION",
        _UNREACHABLE,
        None,
        "run it as the daemon's user or as a member of --admin-group",
    )
    # After a bug, the outcome of a write is unknown.
    INTERNAL = (
        "INTERNAL",
        CodeFacts(_FAILED, Outcome.UNKNOWN, False, 0, "see the daemon's log, and report it"),
    )


def as_code(code: str) -> str:
    """Return the ``Code`` of that name, or the name itself if only a newer node knows it."""
    return Code.__members__.get(code, code)


def facts_of(code: str) -> CodeFacts:
    """Return the defaults of a code; those of a plain failure if the code is unknown."""
    known = Code.__members__.get(code)
    return _refused(code, _FAILED)[1] if known is None else known.facts


_DOUBT_TAG: Final = " [may be applied]"
"""Celery rebuilds an error from its ``args`` alone, and programs expect those to be a pair.

The tag restores only an unknown outcome, because a message can end with a user's text.
"""


class AdminError(WireError):
    """A request failed: a node answered with an error, or did not answer.

    Attributes:
        code: A ``Code``, or the plain string of a newer node's code.
        message: What happened.
        hint: What to do next; may be empty.
        outcome: The outcome of a write. It has no meaning for other requests.
        retryable: Whether the same request may succeed later.
        retry_after_ms: Milliseconds to wait before a retry; 0: unspecified.
        details: The numbers and ids in the message, by name.
    """

    def __init__(
        self,
        code: str,
        message: str,
        *,
        hint: str | None = None,
        outcome: Outcome | str | None = None,
        retryable: bool | None = None,
        retry_after_ms: int | None = None,
        details: Mapping[str, object] | None = None,
    ) -> None:
        super().__init__(code, message)  # Both, so that it can be pickled.
        self.code = as_code(code)
        facts = facts_of(self.code)
        if outcome is None and str(message).endswith(_DOUBT_TAG):
            message, outcome = message.removesuffix(_DOUBT_TAG), Outcome.UNKNOWN
        self.message = message
        self.hint = facts.hint if hint is None else hint
        if self.hint:
            self.add_note(self.hint)  # Shown below a traceback.
        self.outcome = facts.outcome if outcome is None else Outcome(outcome)
        if self.outcome not in (facts.outcome, Outcome.NOT_APPLIED):
            self.args = code, f"{message}{_DOUBT_TAG}"
        self.retryable = facts.retryable if retryable is None else retryable
        self.retry_after_ms = facts.retry_after_ms if retry_after_ms is None else retry_after_ms
        self.details = {name: str(value) for name, value in (details or {}).items()}

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"

    def __repr__(self) -> str:
        return f"AdminError({str(self.code)!r}, {self.message!r}, outcome={self.outcome.value!r})"

    @cached_property
    def exit_code(self) -> ExitCode:
        """The exit status of a command that ends with this error."""
        if self.outcome is Outcome.UNKNOWN:
            return ExitCode.OUTCOME_UNKNOWN
        return facts_of(self.code).exit_code
