"""The key-value commands as methods of both clients; see ``raftwire.methods``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from raftwire import admin, kv
from raftwire.admin import Call, Consistency, Stream, Whole
from raftwire.kv import KeyValue, KvCompare, KvQueryResult, KvResult, KvWatchEvent
from raftwire.limits import NUMBER_MAX
from raftwire.methods import Asyncio, Blocking, Method, StreamMethod
from raftwire.proto.admin_pb2 import QueryReply
from raftwire.proto.kv_pb2 import KvQuery, KvWatch, KvWatchEvents

Text = bytes | str


def write(command: bytes, key: str | None, timeout: float | None = None) -> Call[KvResult]:
    """Have ``kv`` carry out a command; ``key`` makes it safe to repeat."""
    call = admin.propose(command, key, timeout=timeout)
    return call.for_machine("kv").returning(lambda reply: kv.read_result(reply.result))


def read(
    query: bytes,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
    max_stale_ms: int = 0,
) -> Call[KvQueryResult]:
    """Ask ``kv``."""
    call = admin.query(query, consistency, max_stale_ms, timeout=timeout)
    return call.for_machine("kv").returning(lambda reply: kv.read_query(reply.result))


def _put(
    key: Text,
    value: Text,
    *,
    prev: bool = False,
    lease: int = 0,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult]:
    """Set a key; with ``prev`` the result holds the pair it replaced.

    With ``lease`` the key is deleted when that lease ends; without, it stays.
    """
    return write(kv.put(key, value, prev=prev, lease=lease), idempotency_key, timeout)


def _delete(
    key: Text,
    end: Text = b"",
    *,
    prefix: bool = False,
    prev: bool = False,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult]:
    """Remove a key, those in ``[key, end)``, or with ``prefix`` those that start with ``key``.

    ``deleted`` of the result is their number; with ``prev`` it also holds the pairs.
    """
    return write(kv.delete(key, end, prefix=prefix, prev=prev), idempotency_key, timeout)


def _delete_range(
    key: Text,
    end: Text | None = None,
    *,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult]:
    """Remove the keys in ``[key, end)``, or without ``end`` those that start with ``key``."""
    return write(kv.delete_range(key, end), idempotency_key, timeout)


def _cas(
    key: Text,
    value: Text | None,
    *,
    expect_value: Text | None = None,
    expect_revision: int | None = None,
    expect_absent: bool = False,
    expect_present: bool = False,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult]:
    """Set a key (or remove it, ``value=None``) if it is as expected; see ``succeeded``.

    Args:
        key, value: What to write.
        expect_value, expect_revision, expect_absent, expect_present: Exactly one of them: the value
            that the key has, its ``mod_revision``, that it does not exist, or that it does.
        idempotency_key: Makes it safe to repeat.

    Raises:
        LocalError: No expectation, or several.
    """
    command = kv.cas(
        key,
        value,
        expect_value=expect_value,
        expect_revision=expect_revision,
        expect_absent=expect_absent,
        expect_present=expect_present,
    )
    return write(command, idempotency_key, timeout)


def _txn(
    compare: Iterable[KvCompare] = (),
    success: Iterable[bytes] = (),
    failure: Iterable[bytes] = (),
    *,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult]:
    """Carry out ``success`` if all comparisons hold, else ``failure``, as one revision.

    ``succeeded`` of the result tells which, ``parts`` has a result for each command.

    Args:
        compare: ``raftwire.kv.KvCompare(key=b"k", version=0)`` holds if there is no such key.
        success, failure: Commands made by ``raftwire.kv``: ``put()``, ``delete()``, ``look()``.
        idempotency_key: Makes it safe to repeat.
    """
    return write(kv.txn(compare, success, failure), idempotency_key, timeout)


def _grant(ttl: int, *, timeout: float | None = None) -> Call[int]:
    """Make a lease and return its id. It ends ``ttl`` seconds after it was last renewed.

    It may end later, after an election for example, but not earlier.
    """
    lease = int(admin.new_key(), 16) % NUMBER_MAX + 1
    return write(kv.lease_grant(lease, ttl), admin.new_key(), timeout).returning(
        lambda reply: lease
    )


def _revoke(lease: int, *, timeout: float | None = None) -> Call[KvResult]:
    """End a lease and delete its keys; repeat it while the result has ``more``."""
    return write(kv.lease_revoke(lease), admin.new_key(), timeout)


def _compact(revision: int, *, timeout: float | None = None) -> Call[KvResult]:
    """Forget the changes before a revision; watches that have not read them are told so."""
    return write(kv.compact(revision), admin.new_key(), timeout)


def _deny(*names: str, allow: bool = False, timeout: float | None = None) -> Call[KvResult]:
    """Refuse clients on other hosts, by their certificates' names or serial numbers.

    ``denied`` of the result has all that are refused. With ``allow`` these are no longer.
    """
    return write(kv.deny(names, allow=allow), admin.new_key(), timeout)


def _renew(*leases: int, timeout: float | None = None) -> Call[dict[int, float]]:
    """Give leases their full time again; return the seconds of each, 0 if it has ended."""
    call = admin.leases(leases, renew=True, timeout=timeout)
    return call.for_machine("kv").returning(
        lambda reply: {each.id: each.left_ms / 1000 for each in reply.leases}
    )


def _get(
    key: Text,
    *,
    consistency: Consistency = "linearizable",
    max_stale_ms: int = 0,
    timeout: float | None = None,
) -> Call[KeyValue | None]:
    """Return a key's pair; None if there is no such key.

    To watch the key from this moment on, read it by ``range`` instead, which knows the revision.
    """
    call = admin.query(kv.get(key), consistency, max_stale_ms, timeout=timeout)
    return call.for_machine("kv").returning(_only_pair)


def _only_pair(reply: QueryReply) -> KeyValue | None:
    pairs = kv.read_query(reply.result).kvs
    return pairs[0] if pairs else None


def _range(
    key: Text = b"",
    end: Text | None = None,
    *,
    limit: int = 0,
    keys_only: bool = False,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Call[KvQueryResult]:
    """Yield the pairs of ``[key, end)``, or without ``end`` of the keys starting with ``key``.

    Many pairs are read in pages, each at its own moment. The iterator's ``revision`` is that of the
    store at the first of them: a watch from ``revision + 1`` on misses no later change.

    Args:
        key, end: The range; by default the whole store.
        limit: At most so many; 0: all.
        keys_only: Without values.
        consistency: Of each page.
        timeout: For each page, seconds.
    """
    request = kv.range_(key, end, limit=limit, keys_only=keys_only)
    return read(request, consistency, timeout)


def _count(
    key: Text = b"",
    end: Text | None = None,
    *,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Whole[int]:
    """Return how many keys there are in a range (as ``range`` takes it).

    Those of a very large range are counted in parts, each at its own moment.
    """
    return _Count(read(kv.range_(key, end, count_only=True), consistency, timeout))


def _watch(
    key: Text = b"",
    end: Text | None = None,
    *,
    prefix: bool = False,
    start_revision: int = 0,
    prev: bool = False,
    timeout: float | None = None,
) -> Call[KvWatchEvents]:
    """Yield the changes of one key, of ``[key, end)``, or with ``prefix`` of all it starts.

    When its connection ends, another one continues behind the last change, through any socket, and
    misses none. The iterator's ``revision`` is the one up to which all changes were seen.

    Args:
        key, end, prefix: What to watch.
        start_revision: The first revision wanted; 0: from the moment when the iteration begins.
        prev: Each change also holds the pair as it was before, unless one command has deleted or
            replaced more than 4 MiB, or the disks were full.
        timeout: How long to wait for each change, seconds; None: without limit.

    Raises:
        AdminError: COMPACTED: the revision asked for is no longer kept.
    """
    request = kv.watch(key, end, prefix=prefix, start_revision=start_revision, prev=prev)
    call = admin.watch(request, timeout=timeout)
    return call.for_machine("kv").returning(lambda reply: kv.read_events(reply.data))


class _Range(Stream[KeyValue]):
    """The pairs of a range of keys."""

    paged = True

    def __init__(self, call: Call[KvQueryResult]) -> None:
        super().__init__(call)
        self._query = KvQuery.FromString(call.request.query.data)

    def take(self, reply: KvQueryResult) -> Iterable[KeyValue]:
        """Return the pairs of a page."""
        # A stale page may be older than the one before it. Seen from the oldest, none is too new.
        self.revision = min(self.revision or reply.revision, reply.revision)
        ask = self._query.range
        ask.after = reply.next
        self.done = not reply.more
        if ask.limit:
            ask.limit -= min(ask.limit, len(reply.kvs))
            self.done = self.done or not ask.limit
        self.call.request.query.data = self._query.SerializeToString()
        return reply.kvs


class _Count(Whole[int]):
    """The number of keys in a range."""

    def __init__(self, call: Call[KvQueryResult]) -> None:
        super().__init__(call)
        self._pages = _Range(call)
        self._count = 0

    paged = True

    def take(self, reply: KvQueryResult) -> Iterable[Any]:
        """Add the count of a part."""
        self._count += reply.count
        self._pages.take(reply)
        self.done = self._pages.done
        return ()

    def result(self) -> int:
        """Return the number."""
        return self._count


class _Watch(Stream[KvWatchEvent]):
    """The changes of keys."""

    endless = True

    def __init__(self, call: Call[KvWatchEvents]) -> None:
        super().__init__(call)
        self._ask = KvWatch.FromString(call.request.watch.data)

    def take(self, reply: KvWatchEvents) -> Iterable[KvWatchEvent]:
        """Return the changes of an answer."""
        if reply.revision > self.revision:
            self.revision = reply.revision
            self._ask.start_revision = reply.revision + 1
            self.call.request.watch.data = self._ask.SerializeToString()
        return reply.events


class _Commands:
    """The commands of the key-value state machine.

    Keys and values are text (sent as UTF-8) or bytes. Each write takes ``idempotency_key``, which
    makes it safe to repeat: it is then repeated until it is answered or the time is up.
    """

    put = Method(_put)
    get = Method(_get)
    delete = Method(_delete)
    delete_range = Method(_delete_range)
    cas = Method(_cas)
    txn = Method(_txn)
    grant = Method(_grant)
    revoke = Method(_revoke)
    renew = Method(_renew)
    compact = Method(_compact)
    deny = Method(_deny)
    range = StreamMethod(_range, _Range)
    count = Method(_count)
    watch = StreamMethod(_watch, _Watch)


class Kv(_Commands, Blocking):
    """The key-value commands of ``Client``."""


class AsyncKv(_Commands, Asyncio):
    """The key-value commands of ``AsyncClient``, as coroutines and asynchronous iterators."""
