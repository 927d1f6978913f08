"""etcd's errors, and which of them each error of the node becomes. Clients compare the texts."""

import enum
from collections.abc import Mapping
from typing import Final

from raftd.state_machine.interface import CommandRefused
from raftd.state_machine.kv.refusals import Reason, reason_at_version_1
from raftwire.errors import AdminError, Code


class Status(enum.IntEnum):
    """The status codes of gRPC, which etcd's JSON uses too."""

    OK = 0
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class EtcdError(Exception):
    """An error with etcd's code and text; ``reason`` is the node's own text, if that says more."""

    def __init__(self, status: Status, text: str, reason: str = "") -> None:
        super().__init__(text)
        self.status, self.text, self.reason = status, text, reason


_Known = tuple[Status, str]

COMPACTED: Final = Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted"
TOO_LARGE: Final = Status.INVALID_ARGUMENT, "etcdserver: request is too large"
NO_KEY: Final = Status.INVALID_ARGUMENT, "etcdserver: key is not provided"
NO_LEASE: Final = Status.NOT_FOUND, "etcdserver: requested lease not found"
NO_LEADER: Final = Status.UNAVAILABLE, "etcdserver: no leader"
STOPPED: Final = Status.UNAVAILABLE, "etcdserver: server stopped"
TOO_MANY_REQUESTS: Final = Status.RESOURCE_EXHAUSTED, "etcdserver: too many requests"
FUTURE: Final = Status.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision"
TIMED_OUT: Final = Status.UNAVAILABLE, "etcdserver: request timed out"

NOT_READY: Final = Status.UNAVAILABLE, "raftd: member is not ready"
"""Not `NO_LEADER`, at which etcd's client gives up its watches and leases."""

_LEADER_CHANGED: Final = Status.UNAVAILABLE, "etcdserver: leader changed"

_BY_CODE: Final[Mapping[str, _Known]] = {
    Code.PERMISSION: (Status.PERMISSION_DENIED, "etcdserver: permission denied"),
    Code.NO_LEADER: NO_LEADER,
    Code.NOT_LEADER: _LEADER_CHANGED,
    Code.LEADERSHIP_LOST_UNKNOWN: _LEADER_CHANGED,
    Code.NOT_MEMBER: STOPPED,
    Code.SHUTTING_DOWN: STOPPED,
    Code.OUTVOTED: (Status.UNAVAILABLE, "raftd: member is outvoted"),
    Code.OVERLOADED: TOO_MANY_REQUESTS,
    Code.QUOTA: (Status.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
    Code.TOO_LARGE: TOO_LARGE,
    Code.COMPACTED: COMPACTED,
    Code.INTERNAL: (Status.INTERNAL, "internal error"),
    Code.CORRUPT: (Status.INTERNAL, "etcdserver: corrupt cluster"),
}

_BY_REASON: Final[Mapping[str, _Known]] = {
    Reason.LEASE_NOT_FOUND: NO_LEASE,
    Reason.KEY_NOT_FOUND: (Status.INVALID_ARGUMENT, "etcdserver: key not found"),
    Reason.LEASE_EXISTS: (Status.FAILED_PRECONDITION, "etcdserver: lease already exists"),
    Reason.LEASE_TTL: (Status.OUT_OF_RANGE, "etcdserver: too large lease TTL"),
    Reason.DUPLICATE_KEY: (
        Status.INVALID_ARGUMENT,
        "etcdserver: duplicate key given in txn request",
    ),
    Reason.TOO_MANY_OPERATIONS: (
        Status.INVALID_ARGUMENT,
        "etcdserver: too many operations in txn request",
    ),
    Reason.FUTURE_REVISION: FUTURE,
    Reason.COMPACTED: COMPACTED,
}


def invalid(text: str) -> EtcdError:
    """Return the error of a request that can never succeed."""
    return EtcdError(Status.INVALID_ARGUMENT, text)


def from_admin(error: AdminError) -> EtcdError:
    """Convert an AdminError to the matching etcd error."""
    reason = str(error.details.get("reason", ""))
    if error.code == Code.REFUSED:
        return _from_reason(reason or reason_at_version_1(error.message), error.message)
    if reason == "unauthenticated":
        return EtcdError(Status.UNAUTHENTICATED, error.message)
    if error.code == Code.UNSUPPORTED:
        status = Status.UNAVAILABLE if error.retryable else Status.UNIMPLEMENTED
        return EtcdError(status, f"not supported: {error.message}")
    return EtcdError(*_BY_CODE.get(error.code, TIMED_OUT), error.message)


def not_serving(error: AdminError) -> EtcdError:
    """Convert the refusal of a member that may not serve."""
    if error.code in (Code.NOT_MEMBER, Code.OUTVOTED):
        return from_admin(error)
    return EtcdError(*NOT_READY, error.message)


def no_place(error: AdminError) -> EtcdError:
    """Convert the refusal of a connection. etcd has no such limit, so the text is the node's."""
    return EtcdError(Status.RESOURCE_EXHAUSTED, f"{error.code}: {error.message}")


def from_refusal(error: CommandRefused) -> EtcdError:
    """Convert a refusal of ``kv`` to the matching etcd error."""
    return _from_reason(error.reason, str(error))


def _from_reason(reason: str, text: str) -> EtcdError:
    if reason in _BY_REASON:
        return EtcdError(*_BY_REASON[reason], text)
    # etcd has no such limits, and so no texts for them.
    if reason in (Reason.ANSWER_TOO_LARGE, Reason.TOO_MANY_LEASES):
        return EtcdError(Status.RESOURCE_EXHAUSTED, text)
    return invalid(text)
