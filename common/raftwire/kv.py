"""Encodes commands and queries of the key-value state machine, and decodes its results. Sans-I/O.

Keys and values are bytes; a ``str`` is encoded as UTF-8. The encoded bytes are the data of a
proposal, a query or a watch.
"""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter, index
from typing import NamedTuple, SupportsIndex

from raftwire.compat import both_forms
from raftwire.encoding import TXN_TAG, parse
from raftwire.errors import LocalError, LockLost, MessageError
from raftwire.limits import KV_TXN_DEPTH_MAX
from raftwire.proto import PARSE_ERRORS, kv_pb2 as pb

KeyValue = pb.KeyValue
KvCompare = pb.KvCompare
KvResult = pb.KvResult
KvQueryResult = pb.KvQueryResult
KvWatchEvent = pb.KvWatchEvent
KvCommand = pb.KvCommand
KvQuery = pb.KvQuery
KvWatch = pb.KvWatch
KvWatchEvents = pb.KvWatchEvents
KvCompareAndSwap = pb.KvCompareAndSwap
KvDelete = pb.KvDelete
KvDeleteRange = pb.KvDeleteRange
KvGet = pb.KvGet
KvPut = pb.KvPut
KvRange = pb.KvRange

_NOT_KV = "the answer is not the key-value state machine's: see `state_machine` in the status"

# Bound once: looking up an attribute of a message class takes longer than parsing a short message.
_parse_result = KvResult.FromString
_parse_query_result = KvQueryResult.FromString


class Fence(NamedTuple):
    """A lock holder's key and token, with which any process can make writes depend on the lock.

    Attributes:
        key: The holder's key.
        token: The fencing token: the revision that created the key.
    """

    key: bytes
    token: int

    @property
    def lease(self) -> int:
        """The id of the holder's lease."""
        lease = self.key.rpartition(b"/")[2]
        if self.token < 1 or not lease or lease.strip(b"0123456789abcdef") or len(lease) > 16:
            raise LocalError(f"{self.key!r} and {self.token} are not the key and token of a lock")
        return int(lease, 16)

    @property
    def compare(self) -> list[KvCompare]:
        """Comparisons for a transaction that are true as long as the lock is held."""
        lease = self.lease
        return [
            KvCompare(key=self.key, create_revision=self.token),
            KvCompare(key=self.key, lease=lease),
        ]


def _raw(text: bytes | str) -> bytes:
    return text.encode() if isinstance(text, str) else text


def put(
    key: bytes | str, value: bytes | str, *, prev: bool = False, lease: SupportsIndex = 0
) -> bytes:
    """Set a key; with ``prev`` the result includes the pair that was replaced.

    The key is deleted when ``lease`` ends. Without ``lease`` it has none, even if it had one
    before.
    """
    # Here and below, setting fields takes half as long as constructors with keywords.
    command = KvCommand()
    request = command.put
    request.key = key.encode() if isinstance(key, str) else key
    request.value = value.encode() if isinstance(value, str) else value
    if prev or lease:
        request.prev_kv, request.lease = prev, index(lease or 0)
    return command.SerializeToString()


def delete(
    key: bytes | str, end: bytes | str = b"", *, prefix: bool = False, prev: bool = False
) -> bytes:
    """Delete a key, those in ``[key, end)``, or with ``prefix`` those that start with ``key``."""
    request = pb.KvDeleteRange(key=_raw(key), range_end=_raw(end), prefix=prefix, prev_kv=prev)
    return pb.KvCommand(delete_range=request).SerializeToString()


def delete_range(key: bytes | str, end: bytes | str | None = None) -> bytes:
    """Delete the keys in ``[key, end)``, or without ``end`` those that start with ``key``."""
    return delete(key, end or b"", prefix=end is None)


def cas(
    key: bytes | str,
    value: bytes | str | None,
    *,
    expect_value: bytes | str | None = None,
    expect_revision: int | None = None,
    expect_absent: bool = False,
    expect_present: bool = False,
    lease: int = 0,
) -> bytes:
    """Set a key (or delete it, ``value=None``) if it is as expected; see ``Kv.cas``.

    ``current(result)`` returns the pair afterwards.
    """
    given = (expect_value is not None) + (expect_revision is not None)
    given += bool(expect_absent) + bool(expect_present)
    if given != 1:
        raise LocalError(f"compare-and-swap takes exactly one expectation, not {given}")
    command, raw = KvCommand(), _raw(key)
    request = command.txn
    compare, success = request.compare.add(), request.success
    compare.key = raw
    if expect_value is not None:
        compare.value = _raw(expect_value)
    elif expect_revision is not None:
        compare.mod_revision = expect_revision
    else:
        compare.version = 0
        compare.relation = KvCompare.GREATER if expect_present else KvCompare.EQUAL
    if value is None:
        success.add().delete_range.key = raw
    else:
        write = success.add().put
        write.key, write.value, write.lease = raw, _raw(value), lease
    success.add().range.key = request.failure.add().range.key = raw
    return command.SerializeToString()


def current(result: KvResult) -> KeyValue | None:
    """Return the key as it is after ``cas``; None if it does not exist."""
    for part in result.parts:
        for pair in part.range.kvs:
            return pair
    return None


def claim_key(name: str, lease: int) -> bytes:
    """Return the key with which the owner of a lease claims a lock; etcdctl uses the same."""
    # Formatting a string enum would give the name of its member.
    text = name if isinstance(name, str) else f"{name}"  # type: ignore[redundant-expr]
    return b"%b/%x" % (text.encode(), lease)


def lock_claims(pairs: Iterable[KeyValue], name: str) -> list[KeyValue]:
    """Return the claims among the keys below a lock's name, the holder's first.

    Other keys may be there too, such as those of the lock ``name/other``.
    """
    claims = (pair for pair in pairs if pair.lease and pair.key == claim_key(name, pair.lease))
    return sorted(claims, key=attrgetter("create_revision"))


def txn(
    compare: Iterable[KvCompare] = (), success: Iterable[bytes] = (), failure: Iterable[bytes] = ()
) -> bytes:
    """Run ``success`` if all comparisons hold, else ``failure``; see ``Kv.txn``."""
    request, is_nested = pb.KvTxn(compare=compare), False
    for branch, commands in ((request.success, success), (request.failure, failure)):
        for command in commands:
            (added := branch.add()).MergeFromString(command)
            is_nested = is_nested or added.HasField("txn")
    data = KvCommand(txn=request).SerializeToString()
    if is_nested and data.count(TXN_TAG) > KV_TXN_DEPTH_MAX and _depth(request) > KV_TXN_DEPTH_MAX:
        raise LocalError(f"at most {KV_TXN_DEPTH_MAX} transactions can be inside each other")
    return data


def _depth(request: pb.KvTxn) -> int:
    """Return the number of levels of a transaction that have commands."""
    commands = (*request.success, *request.failure)
    return max(
        (1 + _depth(each.txn) if each.HasField("txn") else 1 for each in commands), default=0
    )


def fenced(command: bytes, fence: Fence) -> bytes:
    """Run a command only if a lock is still held; pass the result to ``unfenced``.

    A put of the holder's own key without a lease, also in a transaction, keeps the lock.
    """
    if fence.key in command:
        parsed = KvCommand.FromString(command)
        _keep_lease(parsed, fence)
        command = parsed.SerializeToString()
    return txn(fence.compare, [command])


def _keep_lease(command: KvCommand, fence: Fence) -> None:
    put = command.put
    if put.key == fence.key and not (put.lease or put.ignore_lease):
        put.lease = fence.lease
    for nested in (*command.txn.success, *command.txn.failure):
        _keep_lease(nested, fence)


def unfenced(result: KvResult, fence: Fence) -> KvResult:
    """Return the result of the command inside ``fenced``, or raise LockLost."""
    if not result.succeeded:
        name = fence.key.rpartition(b"/")[0].decode(errors="replace")
        raise LockLost(name, "its key is gone, so the write was not applied")
    inner = result.parts[0]
    inner.revision = result.revision
    return inner


def look(key: bytes | str, end: bytes | str = b"", *, prefix: bool = False) -> bytes:
    """Read a key, a range or a prefix inside a transaction."""
    request = pb.KvRange(key=_raw(key), range_end=_raw(end), prefix=prefix)
    return pb.KvCommand(range=request).SerializeToString()


def lease_grant(lease: int, ttl: int) -> bytes:
    """Create a lease that expires ``ttl`` seconds after its last renewal."""
    return pb.KvCommand(lease_grant=pb.KvLeaseGrant(id=lease, ttl=ttl)).SerializeToString()


def lease_revoke(lease: int) -> bytes:
    """End a lease and delete its keys. Repeat it while the result has ``more``."""
    return pb.KvCommand(lease_revoke=pb.KvLeaseRevoke(id=lease)).SerializeToString()


def compact(revision: int) -> bytes:
    """Delete the history before a revision; watches can no longer start there."""
    return pb.KvCommand(compact=pb.KvCompact(revision=revision)).SerializeToString()


def deny(names: Iterable[str], *, allow: bool = False) -> bytes:
    """Deny access on the client port, by the names or serial numbers of certificates."""
    return pb.KvCommand(deny=pb.KvDeny(names=names, allow=allow)).SerializeToString()


def leases(lease: int = 0, after: int = 0) -> bytes:
    """List the leases with ids above ``after``, or the keys of one lease."""
    return pb.KvQuery(leases=pb.KvLeases(id=lease, after=after)).SerializeToString()


def claims(name: str, *, up_to: int = 0, descending: bool = False, limit: int = 0) -> bytes:
    """Read the claims of a lock by create revision; with ``up_to``, none created after it."""
    query = pb.KvQuery()
    ask = query.claims
    ask.name, ask.max_create_revision = name.encode(), up_to
    ask.descending, ask.limit = descending, limit
    return query.SerializeToString()


def get(key: bytes | str, *, rev: int = 0) -> bytes:
    """Read one key; with ``rev``, as it was at that revision."""
    query = KvQuery()
    query.get.key = _raw(key)
    if rev:
        query.get.revision = rev
    return query.SerializeToString()


def range_(
    key: bytes | str = b"",
    end: bytes | str | None = None,
    *,
    limit: int = 0,
    after: bytes = b"",
    keys_only: bool = False,
    count_only: bool = False,
    rev: int = 0,
) -> bytes:
    """Read the keys in ``[key, end)``, or without ``end`` those that start with ``key``."""
    request = pb.KvRange(
        key=_raw(key),
        range_end=_raw(end or b""),
        prefix=end is None,
        limit=limit,
        after=after,
        keys_only=keys_only,
        count_only=count_only,
    )
    if rev:
        request.revision = rev
    return pb.KvQuery(range=request).SerializeToString()


def watch(
    key: bytes | str = b"",
    end: bytes | str | None = None,
    *,
    prefix: bool = False,
    start_revision: int = 0,
    prev: bool = False,
) -> bytes:
    """Watch one key, those in ``[key, end)``, or with ``prefix`` those that start with ``key``."""
    return pb.KvWatch(
        key=_raw(key),
        range_end=_raw(end or b""),
        prefix=prefix,
        start_revision=start_revision,
        prev_kv=prev,
    ).SerializeToString()


def parse_result(data: bytes) -> KvResult:
    """Parse a command's result; MessageError means that another state machine made it."""
    try:
        return _parse_result(data)
    except PARSE_ERRORS:
        raise MessageError(_NOT_KV) from None


def read_result(data: bytes) -> KvResult:
    """Parse a command's result as ``parse_result`` does, adding ``prev.value`` and ``current``."""
    return both_forms(parse_result(data))


def read_query(data: bytes) -> KvQueryResult:
    """Parse a query's result; errors as for ``parse_result``."""
    try:
        return _parse_query_result(data)
    except PARSE_ERRORS:
        raise MessageError(_NOT_KV) from None


def read_events(data: bytes) -> pb.KvWatchEvents:
    """Parse a watch's events; errors as for ``parse_result``."""
    return parse(pb.KvWatchEvents, data, _NOT_KV)
