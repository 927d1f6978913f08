"""Compatibility with programs and daemons of earlier releases."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, cast

from raftwire.errors import AdminError, Code
from raftwire.proto import REQUEST_PARSE_ERRORS
from raftwire.proto.admin_pb2 import MemberChangeRequest, Request, StatusReply
from raftwire.proto.kv_pb2 import KeyValue, KvCommand, KvResult

# ---- programs ------------------------------------------------------------------------------------


class _Previous(Sequence[KeyValue]):
    """``KvResult.prev``: a list of pairs, which also has the fields of its first pair."""

    def __init__(self, pairs: Sequence[KeyValue]) -> None:
        self._pairs = pairs

    def __getitem__(self, index: Any) -> Any:
        return self._pairs[index]

    def __len__(self) -> int:
        return len(self._pairs)

    def __iter__(self) -> Iterator[KeyValue]:
        return iter(self._pairs)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._first if hasattr(KeyValue(), name) else self._pairs, name)

    @property
    def _first(self) -> KeyValue:
        return self._pairs[0] if self._pairs else KeyValue()

    def __eq__(self, other: object) -> bool:
        if isinstance(other, KeyValue):
            return len(self) <= 1 and self._first == other
        return isinstance(other, Sequence) and list(self) == list(other)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return repr(list(self))


class _Result:
    """A ``KvResult`` that also has the single ``prev`` and the ``current`` of release 0.1a."""

    __slots__ = ("_message",)

    def __init__(self, message: KvResult) -> None:
        object.__setattr__(self, "_message", message)

    @property  # type: ignore[misc]
    def __class__(self) -> type[KvResult]:  # type: ignore[override]
        return KvResult

    @property
    def prev(self) -> _Previous:
        return _Previous(self._message.prev)

    @property
    def current(self) -> KeyValue:
        return next(self._pairs_read(), KeyValue())

    def _pairs_read(self) -> Iterator[KeyValue]:
        return (pair for part in self._message.parts for pair in part.range.kvs)

    def HasField(self, name: str) -> bool:  # noqa: N802  (protobuf's name)
        if name == "prev":
            return bool(self._message.prev)
        if name == "current":
            return next(self._pairs_read(), None) is not None
        return bool(self._message.HasField(name))

    def __getattr__(self, name: str) -> Any:
        return getattr(self._message, name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._message, name, value)

    def __eq__(self, other: object) -> bool:
        return bool(self._message == getattr(other, "_message", other))

    __hash__ = None  # type: ignore[assignment]

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return _restored, (self._message.SerializeToString(),)

    def __deepcopy__(self, memo: object) -> KvResult:
        return _restored(self._message.SerializeToString())

    def __repr__(self) -> str:
        return repr(self._message)


def both_forms(result: KvResult) -> KvResult:
    """Return a result on which ``prev[0].value``, ``prev.value`` and ``current`` all work."""
    return cast(KvResult, _Result(result))


def _restored(data: bytes) -> KvResult:
    return both_forms(KvResult.FromString(data))


# ---- daemons -------------------------------------------------------------------------------------

_LENGTH_DELIMITED = 2
"""The wire type in the lowest bits of a field's tag."""


def is_first_release(status: StatusReply) -> bool:
    """Tell the two daemons of admin protocol 1 apart: only the later reports proposal latency."""
    return not status.HasField("propose")


def misread(request: Request, default_machine: str = "kv") -> str:
    """Describe the request if a daemon of release 0.1a would misread it; else return "".

    It numbered the commands of ``kv`` differently, and ignores fields that it does not know.
    """
    if request.HasField("propose"):
        is_kv = (request.state_machine or default_machine) == "kv" and not request.propose.noop
        return _misread_command(request.propose.data) if is_kv else ""
    change = request.member_change
    names_all = change.kind in (MemberChangeRequest.BEGIN, MemberChangeRequest.CHANGE)
    if names_all and not (change.learners or change.no_learners):
        return "a membership change that keeps the learners"
    return ""


def _misread_command(data: bytes) -> str:
    # Every field of a command has a length. Other data can take protobuf in pure Python seconds.
    if not data or data[0] & 7 != _LENGTH_DELIMITED:
        return ""
    try:
        command = KvCommand.FromString(data)
    except REQUEST_PARSE_ERRORS:
        return ""
    kind = command.WhichOneof("command")
    if kind == "put":
        put = command.put
        return "a put with a lease" if put.lease or put.ignore_value or put.ignore_lease else ""
    if kind == "delete_range":
        delete = command.delete_range
        return "this delete" if delete.range_end or delete.prefix or delete.prev_kv else ""
    if kind in ("txn", "range"):
        return "a transaction or compare-and-swap"
    return "a lease" if kind in ("lease_grant", "lease_revoke") else ""


def too_old(endpoint: str, what: str) -> AdminError:
    """Return the refusal of a request that a daemon of release 0.1a would misread."""
    return AdminError(
        Code.UNSUPPORTED_VERSION,
        f"{endpoint} is served by raftd 0.1a, which would misread {what}. Nothing was sent",
        hint="upgrade raftd, or use the raftwire and raftctl that came with it",
    )
