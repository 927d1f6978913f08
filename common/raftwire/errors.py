"""What can go wrong between processes: the exceptions, and the stable codes with their meaning.

    WireError
    ├── LocalError            our own fault: what we were asked to send cannot be said
    ├── RemoteError           the other side's fault: its bytes broke the protocol
    │   ├── FrameError        a length of zero or above the limit, or an end inside a frame
    │   ├── MessageError      a frame that does not parse, or says what may not be said
    │   └── HelloRefused      the two sides do not belong together (code, message, hint)
    └── AdminError            a request was answered with an error, or could not be answered
    LockLost                  a lock is held no longer

A code is one of ``Code``, which says of each what it means for a write, whether trying again may
help, and the default advice.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, StrEnum
from functools import cached_property
from typing import NamedTuple, Self


class WireError(Exception):
    """Base of every error of this package."""


class LocalError(WireError):
    """We were asked to send what the protocol cannot carry. Nothing was sent."""


class RemoteError(WireError):
    """The other side broke the protocol. The connection is of no further use."""


class FrameError(RemoteError):
    """A frame's length is zero or above the limit, or the stream ended inside a frame."""


class MessageError(RemoteError):
    """A frame does not parse, or its message says what may not be said here."""


class HelloRefused(RemoteError):
    """The two sides of a connection do not belong together.

    Attributes:
        code: Why, as a ``Code`` (or a newer one, as a string).
        message, hint: For people.
    """

    def __init__(self, code: str, message: str, hint: str = "") -> None:
        super().__init__(f"{message} ({code})")
        self.code = as_code(code)
        self.message = message
        self.hint = hint


class LockLost(Exception):
    """A lock is held no longer, or may not be.

    Attributes:
        name: Of the lock.
        reason: How it was lost.
    """

    def __init__(self, name: str, reason: str = "its lease could not be renewed in time") -> None:
        super().__init__(name, reason)
        self.name = name
        self.reason = reason

    def __str__(self) -> str:
        return f"the lock {self.name!r} was lost: {self.reason}; another client may hold it now"


class ExitCode(IntEnum):
    """What a command's exit status says. Stable; ``raftctl --help`` has the meanings."""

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
    INTERRUPTED = 130
    BROKEN_PIPE = 141


class Outcome(StrEnum):
    """What became of a write. ``number`` is the value of ``raftwire.admin.Outcome``."""

    APPLIED = "applied"
    NOT_APPLIED = "not_applied"
    #: It may be, or may yet become, applied.
    UNKNOWN = "unknown"
    #: Committed and not applied yet; only if no more was asked for.
    COMMITTED = "committed"
    #: Handed to the leader; only when that was all that was asked for.
    SUBMITTED = "submitted"

    @property
    def number(self) -> int:
        """The value on the wire."""
        return _OUTCOMES.index(self) + 1

    @classmethod
    def from_number(cls, number: int) -> Outcome | None:
        """Return the outcome of a value on the wire; None when it says none."""
        return _OUTCOMES[number - 1] if 0 < number <= len(_OUTCOMES) else None


_OUTCOMES = tuple(Outcome)


class CodeFacts(NamedTuple):
    """What a code stands for, unless the error says otherwise."""

    exit_code: ExitCode
    outcome: Outcome
    retryable: bool
    #: How long to wait before trying again, milliseconds; 0: not said.
    retry_after_ms: int
    #: What to do next.
    hint: str


def _no(
    code: str, exit_code: ExitCode, retry_ms: int | None = None, hint: str = ""
) -> tuple[str, CodeFacts]:
    """Describe a refusal: nothing was written. ``retry_ms`` None: trying again does not help."""
    retryable = retry_ms is not None
    return code, CodeFacts(exit_code, Outcome.NOT_APPLIED, retryable, retry_ms or 0, hint)


def _unknown(code: str, hint: str) -> tuple[str, CodeFacts]:
    """Describe a lost answer: the write may have happened; only a keyed one may be repeated."""
    return code, CodeFacts(ExitCode.OUTCOME_UNKNOWN, Outcome.UNKNOWN, True, 0, hint)


_FAILED = ExitCode.FAILED
_REJECTED = ExitCode.PRECONDITION
_LEADERLESS = ExitCode.NO_LEADER
_UNREACHABLE = ExitCode.UNREACHABLE
_OVERLOADED = ExitCode.OVERLOADED


class Code(StrEnum):
    """The stable error codes. Never renamed; new ones may come.

    Attributes:
        facts: What the code stands for.
    """

    facts: CodeFacts

    def __new__(cls, code: str, facts: CodeFacts) -> Self:
        """Make a member that equals its name."""
        member = str.__new__(cls, code)
        member._value_, member.facts = code, facts
        return member

    # fmt: off
    # Leadership.
    NOT_LEADER = _no("NOT_LEADER", _LEADERLESS, 50, "send it to the leader, or allow forwarding")
    NO_LEADER = _no("NO_LEADER", _LEADERLESS, 200,
        "an election may be under way: try again; if it lasts, see `raftctl doctor`")
    NO_QUORUM = _no("NO_QUORUM", _LEADERLESS, 500,
        "bring back enough voters for a majority; see `raftctl doctor`")
    TRANSFER_IN_PROGRESS = _no("TRANSFER_IN_PROGRESS", _LEADERLESS, 100,
        "leadership is moving: try again")
    TRANSFER_FAILED = _no("TRANSFER_FAILED", _FAILED, 1000,
        "see the target's lag with `raftctl progress`")
    CAMPAIGN_LOST = _no("CAMPAIGN_LOST", _FAILED, 1000,
        "see which node leads with `raftctl status`")
    NOT_PROMOTABLE = _no("NOT_PROMOTABLE", _REJECTED, None,
        "only a voter of the configuration may lead")
    # Time and connection.
    TIMEOUT = _no("TIMEOUT", _FAILED, 0, "allow more time with --timeout, or see `raftctl doctor`")
    TIMEOUT_UNKNOWN = _unknown("TIMEOUT_UNKNOWN",
        "it may still be applied: look with `raftctl log show`, or repeat it with the same key")
    LEADERSHIP_LOST_UNKNOWN = _unknown("LEADERSHIP_LOST_UNKNOWN",
        "the next leader may have it: look with `raftctl log show`, or repeat it with the same key")
    CONNECTION_LOST_UNKNOWN = _unknown("CONNECTION_LOST_UNKNOWN",
        "the node may have taken it: look with `raftctl log show`, or repeat it with the same key")
    CONNECT = _no("CONNECT", _UNREACHABLE, 100, "is raftd running, and is this its --admin-socket?")
    SHUTTING_DOWN = _no("SHUTTING_DOWN", _LEADERLESS, 200, "ask another member")
    MEMBER_UNREACHABLE = _no("MEMBER_UNREACHABLE", _LEADERLESS, 500,
        "see `peers` in `raftctl status` for the reason")
    CANCELLED = _no("CANCELLED", _FAILED)
    # Load and size.
    OVERLOADED = _no("OVERLOADED", _OVERLOADED, 100, "slow down and try again")
    TOO_LARGE = _no("TOO_LARGE", _FAILED, None,
        "split the data, or raise --max-entry-bytes on every member")
    QUOTA = _no("QUOTA", _OVERLOADED, 5000,
        "free space or raise --quota; writes resume by themselves")
    STALE = _no("STALE", _LEADERLESS, 0, "allow an older state, or ask for a linearizable read")
    # Membership.
    CONF_PENDING = _no("CONF_PENDING", _REJECTED, 200,
        "another change is not applied yet: wait for it with `raftctl wait stable-config`")
    ALREADY_JOINT = _no("ALREADY_JOINT", _REJECTED, None,
        "end it first: `raftctl member finalize` or `raftctl member abort`")
    NOT_JOINT = _no("NOT_JOINT", _REJECTED, None,
        "there is no change to end; see `raftctl member status`")
    UNSAFE_RECONFIG = _no("UNSAFE_RECONFIG", _REJECTED, None,
        "start the missing members first; --unsafe skips this check")
    INVALID_CONFIG = _no("INVALID_CONFIG", _REJECTED, None,
        "name at least one voter, and each id once")
    LEARNER_LAGGING = _no("LEARNER_LAGGING", _REJECTED, 1000,
        "wait until it has caught up (`raftctl progress`), or add it with promotion")
    UNKNOWN_MEMBER = _no("UNKNOWN_MEMBER", _REJECTED, None,
        "see the ids with `raftctl member list`")
    MEMBER_EXISTS = _no("MEMBER_EXISTS", _REJECTED, None, "see the ids with `raftctl member list`")
    REMOVED_MEMBER = _no("REMOVED_MEMBER", _REJECTED, None,
        "an id that has left cannot be used again: start the node with new data under another id")
    NOT_MEMBER = _no("NOT_MEMBER", _REJECTED, None,
        "the node is not, or no longer, a member of the cluster: ask a member")
    PRECONDITION = _no("PRECONDITION", _REJECTED, None,
        "look at the state as it is now, then decide again")
    # Log, state and storage.
    COMPACTED = _no("COMPACTED", _REJECTED, None,
        "start at the first index that is still kept; proposals alone (type normal) may be kept "
        "longer")
    OUT_OF_RANGE = _no("OUT_OF_RANGE", _REJECTED, None, "see the bounds with `raftctl log stat`")
    REFUSED = _no("REFUSED", _FAILED)
    SNAPSHOT_BUSY = _no("SNAPSHOT_BUSY", _OVERLOADED, 1000,
        "another snapshot is being made: try again")
    CORRUPT = _no("CORRUPT", ExitCode.CORRUPT, None,
        "do not restart it: replace the member under a new id")
    # Protocol and identity.
    CLUSTER_MISMATCH = _no("CLUSTER_MISMATCH", _REJECTED, None,
        "the two nodes belong to different clusters: check addresses and data directories; on the "
        "first start, --peers and --cluster-token must be the same on all nodes")
    WRONG_NODE = _no("WRONG_NODE", _REJECTED, None,
        "another node listens there: correct the address with `raftctl member set-addr`, or, if "
        "that node is to take the place of this one, `raftctl member replace OLD NEW=HOST:PORT`")
    SAME_ID = _no("SAME_ID", _REJECTED, None,
        "two nodes carry one id: stop one; to keep both, start it with a new id and an empty data "
        "directory, and add it")
    DATA_LOST = _no("DATA_LOST", _REJECTED, None,
        "if the disk with its data is not mounted, mount it and start the node again; if the data "
        "is lost, start a node with a new id (raftd --id NEW --join ...), and put it in the place "
        "of the old one: `raftctl member replace OLD NEW=HOST:PORT` on another node")
    CERTIFICATE_MISMATCH = _no("CERTIFICATE_MISMATCH", _UNREACHABLE, None,
        "every node needs a certificate of its own: `raftctl tls issue ID`, by one CA")
    STATE_MACHINE_MISMATCH = _no("STATE_MACHINE_MISMATCH", _REJECTED, None,
        "every member runs the state machine that the cluster was made with")
    UNSUPPORTED_VERSION = _no("UNSUPPORTED_VERSION", _UNREACHABLE, None,
        "use versions of raftd and raftctl that share a protocol")
    UNSUPPORTED = _no("UNSUPPORTED", _REJECTED, None,
        "this state machine or version does not offer it")
    INVALID_REQUEST = _no("INVALID_REQUEST", ExitCode.USAGE)
    PERMISSION = _no("PERMISSION", _UNREACHABLE, None,
        "run it as the daemon's user or as a member of --admin-group")
    # Nothing is known of a write that met a bug.
    INTERNAL = (
        "INTERNAL",
        CodeFacts(_FAILED, Outcome.UNKNOWN, False, 0, "see the daemon's log, and report it"),
    )
    # fmt: on


def as_code(code: str) -> str:
    """Return the ``Code`` of that name, or the name itself when a newer node made it."""
    return Code.__members__.get(code, code)


def facts_of(code: str) -> CodeFacts:
    """Return the facts of a code; those of a plain failure when it is a newer node's."""
    known = Code.__members__.get(code)
    return _no(code, _FAILED)[1] if known is None else known.facts


class AdminError(WireError):
    """A request failed: a node answered so, or no answer could be had.

    Attributes:
        code: A ``Code``, or the plain string of a code that a newer node made.
        message: What happened, and what it means.
        hint: What to do next; may be empty.
        outcome: What became of the write. For a request that writes nothing it says nothing.
        retryable: Whether the same request may succeed later.
        retry_after_ms: When to try again at the earliest, milliseconds; 0: not said.
        details: Numbers and ids behind the message, by name.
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
        self.message = message
        self.hint = facts.hint if hint is None else hint
        if self.hint:
            self.add_note(self.hint)  # Shown below a traceback.
        self.outcome = facts.outcome if outcome is None else Outcome(outcome)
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
