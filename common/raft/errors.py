"""The library's exceptions: `Error` and its subclasses, and `InvariantViolation`.

`InvariantViolation` is not an `Error`, because the node must stop after it.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from typing import Annotated, Any, Self, TypeAlias, TypeVar


class Error(Exception):
    """The base class of all errors that a caller is expected to handle."""

    text = ""
    """The message template; the error's attributes appear in braces."""

    def __str__(self) -> str:
        return self.text.format_map(vars(self)) or super().__str__()


_T = TypeVar("_T")

Result: TypeAlias = Annotated[_T, Error]
"""The crate's `Result<T>`: a function returns `T` itself, and raises `Error` instead of `Err`."""


@dataclass(eq=False)
class Io(Error):
    """An underlying storage or transport failed; `cause` is the original error."""

    cause: BaseException | str
    text = (
        "input or output failed: {cause}; what was being written may or may not be there, so stop "
        "the node and look at its disk"
    )


@dataclass(eq=False)
class StorageError(Error):
    """The base class of the errors that a `Storage` raises."""

    message: str = ""
    text = "the storage failed"

    def __str__(self) -> str:
        return self.message or self.text


class Compacted(StorageError):
    """The requested entry is before the start of the log. A peer that needs it gets a snapshot."""

    text = "the entry was compacted away; what it did is in the snapshot"


class Unavailable(StorageError):
    """The requested entry is after the end of the log."""

    text = "the entry is not in the log; ask again when it was appended"


class SnapshotOutOfDate(StorageError):
    """The snapshot is older than the start of the log; installing it would lose entries."""

    text = "the snapshot is older than the start of the log; it was not installed"


class SnapshotTemporarilyUnavailable(StorageError):
    """No suitable snapshot is available now; the leader asks again later."""

    text = "no suitable snapshot is available now; the leader asks again later"


class LogTemporarilyUnavailable(StorageError):
    """The entries are being fetched; call `RawNode.on_entries_fetched` when they are there."""

    text = "the entries are being fetched; call on_entries_fetched() when they are there"


class Other(StorageError):
    """Any other failure of a storage; `cause` is the original error."""

    def __init__(self, cause: BaseException | str) -> None:
        super().__init__(f"the storage failed: {cause}")
        self.cause = cause


@dataclass(eq=False)
class Store(Error):
    """A `StorageError` where the caller expects the library's own errors; it is in `error`."""

    error: StorageError
    text = "the storage answered: {error}"


@dataclass(eq=False)
class StepLocalMsg(Error):
    """A message that only the node itself may make was handed to `step`."""

    msg_type: str = "this message"
    text = (
        "{msg_type} is local to a node and is never taken from a peer; it was not stepped. Call "
        "the method of RawNode that makes it"
    )


@dataclass(eq=False)
class StepPeerNotFound(Error):
    """A message came from the node `id`, which is not a member as far as this node knows."""

    id: int = 0
    text = (
        "node {id} is not a member of the cluster that this node knows; its message was not "
        "stepped. It may have been removed, or not been added yet"
    )


@dataclass(eq=False)
class MessageRefused(Error):
    """A peer's message violates the protocol; it was refused before anything changed.

    `reason` names the violated rule. A correct peer never causes this, whatever the network does,
    unless `data_lost` is set: then this node has lost entries that it acknowledged, and must stop.
    """

    reason: str
    data_lost: bool = False
    text = "the peer's message was refused: {reason}; nothing was changed"


class _Reason(Enum):
    """A reason with a human-readable `text`."""

    text: str

    def __new__(cls, value: str, text: str) -> Self:
        reason = object.__new__(cls)
        reason._value_, reason.text = value, text
        return reason


class DropReason(_Reason):
    """Why a proposal or a read was dropped.

    The library itself never gives `TOO_LARGE` or `CONF_PENDING`: it does not limit the size of an
    entry, and refuses a membership change with `ConfChangeError`.
    """

    NO_LEADER = "no_leader", "no leader is known; propose again when one is elected"
    TRANSFERRING = "transferring", "leadership is being transferred; propose again later"
    NOT_MEMBER = "not_member", "this node is not a voter of the cluster; propose at a member"
    TOO_LARGE = "too_large", "it is larger than an entry may be; split it or raise the limit"
    UNCOMMITTED_LIMIT = "uncommitted_limit", "too many bytes are not committed yet; try again later"
    TOO_MANY_READS = "too_many_reads", "too many reads wait to be confirmed; ask again later"
    CONF_PENDING = (
        "conf_pending",
        "a change of membership is not applied yet; propose again when it is",
    )
    FORWARDING_DISABLED = "forwarding_disabled", "this node does not forward; propose at the leader"


@dataclass(eq=False)
class ProposalDropped(Error):
    """A proposal was dropped. It is in no log, so proposing again cannot apply it twice.

    Also raised for a read that will not be answered. `message` describes the `reason`.
    """

    reason: DropReason
    message: str = ""

    def __post_init__(self) -> None:
        self.message = self.message or self.reason.text

    def __str__(self) -> str:
        what = "read" if self.reason is DropReason.TOO_MANY_READS else "proposal"
        return f"the {what} was dropped: {self.message}"


@dataclass(eq=False)
class RequestSnapshotDropped(Error):
    """A snapshot request was dropped; `reason` says why."""

    reason: str = "this node leads, knows no leader, or waits for a snapshot already"
    text = "the request for a snapshot was dropped: {reason}; ask again when that has changed"


@dataclass(eq=False)
class ConfigInvalid(Error):
    """A `Config` or a `Configuration` that cannot work; the message says what to change."""

    message: str
    text = "invalid configuration: {message}"


@dataclass(eq=False)
class CodecError(Error):
    """Bytes could not be parsed as the expected message."""

    message: str = "they do not parse"
    text = "the bytes are not a message: {message}; they were not used"


@dataclass(eq=False)
class Exists(Error):
    """The node `id` is in `set` ("voters" or "learners") already."""

    id: int
    set: str
    text = "node {id} is already one of the {set}; nothing was changed"


@dataclass(eq=False)
class NotExists(Error):
    """The node `id` is not in `set` ("voters" or "learners")."""

    id: int
    set: str
    text = "node {id} is not one of the {set}; nothing was changed"


@dataclass(eq=False)
class InvalidState(Error):
    """The operation is not possible in this `role` (a `StateRole` or its name)."""

    role: object
    text = "not possible for a node in the role {role}; ask the leader"


@dataclass(eq=False)
class NoPendingMembershipChange(Error):
    """There is no joint state to leave: the change was finalized or rolled back already."""

    message: str = (
        "no change of membership is pending, so there is nothing to finalize; a second Finalize in "
        "the log is harmless and may be ignored"
    )
    text = "{message}"


@dataclass(eq=False)
class ViolatesContract(Error):
    """The caller broke a rule of the interface; the message says which."""

    message: str
    text = "the call breaks the interface's contract: {message}"


class ConfChangeReason(_Reason):
    """Why a change of membership was refused."""

    CONF_PENDING = "conf_pending", "an earlier change is not applied yet; propose again when it is"
    ALREADY_JOINT = "already_joint", "the cluster is joint already: finalize or roll back first"
    NOT_JOINT = "not_joint", "the cluster is not joint: there is no change to end"
    FINALIZE_IN_LOG = "finalize_in_log", "the change is being finalized and cannot be rolled back"
    ROLLBACK_IN_LOG = "rollback_in_log", "the change is being rolled back and cannot be finalized"
    UNAPPLIED = "unapplied", "committed changes of membership are not applied yet; try again later"
    REMOVED_ID = "removed_id", "the id has left the cluster; add the node under a new id"
    CONFIG_CHANGED = "config_changed", "the configuration is not the expected one; look at it again"
    INVALID = "invalid", "the change cannot be applied to the present configuration"
    NOT_LEADER = "not_leader", "only the leader takes changes of membership; ask it"
    UNKNOWN_MEMBER = "unknown_member", "the node is not a member of the cluster; check the id"


@dataclass(eq=False)
class ConfChangeError(Error):
    """A change of membership was refused; nothing was appended and nothing was changed.

    `message` says the `reason` in a sentence.
    """

    reason: ConfChangeReason
    message: str = ""
    text = "the change of membership was refused: {message}"

    def __post_init__(self) -> None:
        self.message = self.message or self.reason.text


class NotLeader(ConfChangeError, InvalidState):
    """A change of membership was proposed on a node that does not lead.

    It is the crate's `InvalidState`, and a `ConfChangeError` with the reason NOT_LEADER.
    """

    def __init__(self, role: object) -> None:
        super().__init__(ConfChangeReason.NOT_LEADER)
        self.role = role
        self.args = (role,)


class InvariantViolation(RuntimeError):
    """An invariant was violated: the node's memory or disk can no longer be trusted.

    Stop the process, and keep its data to examine it. It is not a `raft.Error`, so that no handler
    of those continues with a broken node. `numbers` holds the values behind `message`.
    """

    def __init__(self, message: str, numbers: dict[str, Any] | None = None) -> None:
        self.message = message
        self.numbers = dict(numbers or {})
        super().__init__(message, self.numbers)

    def __str__(self) -> str:
        numbers = " ".join(f"{name}={value}" for name, value in self.numbers.items())
        return f"{self.message} [{numbers}]" if numbers else self.message
