"""The key-value commands as methods of both clients; see ``raftwire.methods``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise
from math import ceil, isfinite
from operator import index
from typing import Any, SupportsIndex

from raftwire import admin, kv
from raftwire._kv_calls import Fenced, check_revision, read, read_pair, result_of, write
from raftwire._kv_delete import delete_any_size, revoke_any_size
from raftwire._trail import Trail
from raftwire.admin import Aggregate, Call, Consistency, Steps, Stream
from raftwire.errors import LeaseLost, LocalError
from raftwire.kv import KeyValue, KvCompare, KvQueryResult, KvResult, KvWatchEvent
from raftwire.limits import COUNT_MAX, LEASES_PER_REQUEST_MAX, NUMBER_MAX
from raftwire.methods import AsyncCaller, BlockingCaller, Method, StreamMethod
from raftwire.proto.kv_pb2 import KvQuery, KvWatch, KvWatchEvents

__all__ = ["AsyncKv", "Kv", "Text", "read", "result_of", "write"]

Text = bytes | str


def whole_seconds(ttl: object) -> int:
    """Return a TTL in whole seconds, rounded up so that the lease never expires early."""
    if not isinstance(ttl, int | float) or not isfinite(ttl):
        raise LocalError(f"a ttl is a number of seconds, not {ttl!r}")
    if ttl < 0:
        raise LocalError(f"a ttl is more than 0 seconds, not {ttl}")
    return min(ceil(ttl), NUMBER_MAX)


def new_lease_id() -> int:
    """Return a random id for a lease."""
    return int(admin.new_key(), 16) % NUMBER_MAX + 1


def _put(
    key: Text,
    value: Text,
    *,
    prev: bool = False,
    lease: SupportsIndex = 0,
    fence: Fenced | None = None,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult]:
    """Set a key; with ``prev`` the result includes the pair that was replaced.

    With ``lease``, an id or a ``Lease``, the key is deleted when that lease ends.
    """
    command = kv.put(key, value, prev=prev, lease=lease)
    return write(command, idempotency_key, timeout, fence=fence, both_forms=prev)


def _delete(
    key: Text,
    end: Text = b"",
    *,
    prefix: bool = False,
    prev: bool = False,
    atomic: bool = False,
    progress: Callable[[int], object] | None = None,
    fence: Fenced | None = None,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult] | Steps[KvResult]:
    """Delete a key, those in ``[key, end)``, or with ``prefix`` those that start with ``key``.

    The result's ``deleted`` is their number. Up to 10,000 keys are deleted atomically, or fewer
    if they are very large. More are deleted in batches, in key order: readers see the intermediate
    states, and a key that is put after the first batch stays. The result's ``parts`` then has an
    item for each batch.

    Args:
        key, end, prefix: The key or the range to delete.
        prev: Include the deleted pairs in the result. This implies ``atomic``.
        atomic: Refuse a range that is too large for one command.
        progress: Called after each batch with the number of keys deleted so far.
        timeout: Seconds for each batch.

    Raises:
        AdminError: After a failure between batches, ``outcome`` is UNKNOWN and
            ``details["deleted"]`` counts the keys that are known to be deleted. Call it again to
            delete the rest.
        LockLost: The lock given as ``fence`` was lost. Earlier batches stay deleted; its
            ``deleted`` counts their keys.
    """
    if prev or atomic or not (end or prefix):
        command = kv.delete(key, end, prefix=prefix, prev=prev)
        return write(command, idempotency_key, timeout, fence=fence, both_forms=prev)
    return delete_any_size(key, end, prefix, progress, fence, idempotency_key, timeout)


def _delete_range(
    key: Text,
    end: Text | None = None,
    *,
    atomic: bool = False,
    progress: Callable[[int], object] | None = None,
    fence: Fenced | None = None,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult] | Steps[KvResult]:
    """Delete the keys in ``[key, end)``, or without ``end`` those that start with ``key``.

    See ``delete`` for large ranges.
    """
    return _delete(
        key,
        end or b"",
        prefix=end is None,
        atomic=atomic,
        progress=progress,
        fence=fence,
        idempotency_key=idempotency_key,
        timeout=timeout,
    )


def _cas(
    key: Text,
    value: Text | None,
    *,
    expect_value: Text | None = None,
    expect_revision: int | None = None,
    expect_absent: bool = False,
    expect_present: bool = False,
    fence: Fenced | None = None,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult]:
    """Set a key (or delete it, ``value=None``) if it is as expected.

    The result's ``succeeded`` says whether it was. ``raftwire.kv.current(result)`` is the pair
    afterwards.

    Args:
        key, value: The pair to write.
        expect_value: The value that the key must have.
        expect_revision: The ``mod_revision`` that the key must have.
        expect_absent: The key must not exist.
        expect_present: The key must exist.
        idempotency_key: Makes the write safe to repeat.

    Raises:
        LocalError: Not exactly one expectation was given.
    """
    command = kv.cas(
        key,
        value,
        expect_value=expect_value,
        expect_revision=expect_revision,
        expect_absent=expect_absent,
        expect_present=expect_present,
    )
    return write(command, idempotency_key, timeout, fence=fence, both_forms=True)


def _txn(
    compare: Iterable[KvCompare] = (),
    success: Iterable[bytes] = (),
    failure: Iterable[bytes] = (),
    *,
    fence: Fenced | None = None,
    idempotency_key: str | None = None,
    timeout: float | None = None,
) -> Call[KvResult]:
    """Run ``success`` if all comparisons hold, else ``failure``, as one revision.

    The result's ``succeeded`` says which branch ran, and ``parts`` has a result for each command.

    Args:
        compare: The comparisons. For example, ``raftwire.kv.KvCompare(key=b"k", version=0)`` holds
            if there is no such key.
        success, failure: Commands made by ``raftwire.kv``: ``put()``, ``delete()``, and ``look()``
            to read.
        idempotency_key: Makes the write safe to repeat.
    """
    return write(kv.txn(compare, success, failure), idempotency_key, timeout, fence=fence)


def _grant(ttl: float, *, timeout: float | None = None) -> Call[int]:
    """Create a lease and return its id. It expires ``ttl`` seconds after its last renewal.

    It may expire later, but never earlier. A fraction is rounded up to whole seconds. The client's
    ``lease()`` makes one that renews itself.
    """
    lease = new_lease_id()
    call = write(kv.lease_grant(lease, whole_seconds(ttl)), admin.new_key(), timeout)
    return call.returning(lambda reply: lease)


def _revoke(lease: SupportsIndex, *, timeout: float | None = None) -> Steps[KvResult]:
    """End a lease and delete its keys, up to 10,000 at a time; ``deleted`` is their number.

    A failure between batches is reported as by ``delete``, and leaves the lease with the rest.
    """
    return revoke_any_size(index(lease), timeout)


def _compact(revision: int, *, timeout: float | None = None) -> Call[KvResult]:
    """Delete the history before a revision; watches that still need it fail with COMPACTED."""
    return write(kv.compact(revision), admin.new_key(), timeout)


def _deny(*names: str, allow: bool = False, timeout: float | None = None) -> Call[KvResult]:
    """Deny access on the client port, by the names or serial numbers of certificates.

    With ``allow`` they are removed from the deny list instead. The result's ``denied`` is the whole
    list.
    """
    return write(kv.deny(names, allow=allow), admin.new_key(), timeout)


def _renew(
    *leases: int, check: bool = False, timeout: float | None = None
) -> Steps[dict[int, float]]:
    """Reset leases to their full TTL; return the seconds left by id, 0 for one that has ended.

    Raises:
        LeaseLost: With ``check``: one of them has ended. The others were renewed.
    """
    times: dict[int, float] = {}
    for start in range(0, len(leases), LEASES_PER_REQUEST_MAX):
        some = leases[start : start + LEASES_PER_REQUEST_MAX]
        reply = yield admin.leases(some, renew=True, timeout=timeout).for_machine("kv")
        times |= {each.id: each.left_ms / 1000 for each in reply.leases}
    if check and (ended := [lease for lease, left in times.items() if not left]):
        raise LeaseLost(ended[0])
    return times


def _get(
    key: Text,
    *,
    rev: int = 0,
    consistency: Consistency = "linearizable",
    max_stale_ms: int = 0,
    timeout: float | None = None,
) -> Call[KeyValue | None] | Steps[KeyValue | None]:
    """Return a key's pair, or None if there is no such key; with ``rev``, as of that revision.

    To watch the key from this moment on, read it with ``range``, which also gives the revision.

    Raises:
        AdminError: REFUSED: ``rev`` is no longer kept, or is in the future.
    """
    if rev:
        return _get_at(read(kv.get(key, rev=_revision(rev)), consistency, timeout, max_stale_ms))
    return read_pair(key, consistency, timeout, max_stale_ms)


def _get_at(call: Call[KvQueryResult]) -> Steps[KeyValue | None]:
    while True:
        # The node searches a bounded part of the history for each response.
        result: KvQueryResult = yield call
        check_revision(result)
        if result.kvs or not result.more:
            return result.kvs[0] if result.kvs else None


def _revision(rev: int) -> int:
    if not 0 <= rev <= NUMBER_MAX:
        raise LocalError(f"a revision is 1 to 2^53-1, or 0 for the newest, not {rev}")
    return rev


def _range(
    key: Text = b"",
    end: Text | None = None,
    *,
    limit: int = 0,
    page: int = 0,
    keys_only: bool = False,
    rev: int = 0,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Stream[KeyValue]:
    """Yield the pairs of ``[key, end)``, or without ``end`` of the keys starting with ``key``.

    A large range is read in pages, each at its own revision unless ``rev`` is given. The iterator's
    ``revision`` is that of the oldest page, so a watch from ``revision + 1`` misses no change.

    Args:
        key, end: The range; by default the whole store.
        limit: The maximum number of pairs; 0: no limit.
        page: The number of pairs in one request; 0: the node's limit.
        keys_only: Leave out the values.
        rev: Read all pages as of this revision; 0: the newest.
        consistency: The consistency of each page, as for ``query``.
        timeout: Seconds for each page.
    """
    if limit < 0 or page < 0:
        raise LocalError(f"limit and page are 0 or more, not {min(limit, page)}")
    request = kv.range_(key, end, keys_only=keys_only, rev=_revision(rev))
    return _Range(read(request, consistency, timeout), limit, page, rev)


def _count(
    key: Text = b"",
    end: Text | None = None,
    *,
    rev: int = 0,
    consistency: Consistency = "linearizable",
    timeout: float | None = None,
) -> Aggregate[int]:
    """Return the number of keys in a range, which is given as for ``range``.

    A large range is counted in parts, each at its own revision unless ``rev`` is given.
    """
    request = kv.range_(key, end, count_only=True, rev=_revision(rev))
    return _Count(read(request, consistency, timeout), rev)


def _watch(
    key: Text = b"",
    end: Text | None = None,
    *,
    prefix: bool = False,
    start_revision: int = 0,
    prev: bool = False,
    timeout: float | None = None,
) -> Call[KvWatchEvents]:
    """Yield the changes of one key, of ``[key, end)``, or of the keys with the prefix ``key``.

    If the connection ends, the watch resumes after the last change, through any member, and misses
    none. The iterator's ``revision`` is the one up to which all changes were delivered, so a
    program that stores it can resume from ``revision + 1``.

    The watch of a ``Client`` starts before this method returns, and that of an ``AsyncClient`` in
    ``async with`` or ``await changes.start()``. Otherwise, and if no member answers this method, it
    starts with the iteration. ``with`` and ``start()`` raise an error instead.

    Args:
        key, end, prefix: The key or the range to watch.
        start_revision: The first revision to deliver; 0: the next one.
        prev: Include the previous pair in each change. It is missing if one command deleted or
            replaced more than 4 MiB, or the disks were full.
        timeout: Seconds to wait for each change, also while no member is reachable; None: no limit.

    Raises:
        AdminError: COMPACTED: the revision is no longer kept.
    """
    request = kv.watch(key, end, prefix=prefix, start_revision=start_revision, prev=prev)
    call = admin.watch(request, timeout=timeout)
    return call.for_machine("kv").returning(lambda reply: kv.read_events(reply.data))


class _Range(Stream[KeyValue]):
    """The pairs of a range of keys."""

    paged = True

    def __init__(self, call: Call[KvQueryResult], limit: int, page: int, rev: int) -> None:
        super().__init__(call)
        self._query = KvQuery.FromString(call.request.query.data)
        self._left, self._page, self._rev = limit, page, rev
        self._continue_after(b"")

    def _continue_after(self, key: bytes) -> None:
        ask = self._query.range
        ask.after = key
        ask.limit = min(self._left or self._page, self._page or self._left, COUNT_MAX)
        self.call.request.query.data = self._query.SerializeToString()

    def take(self, reply: KvQueryResult) -> Iterable[KeyValue]:
        """Return the pairs of a page."""
        if self._rev:
            check_revision(reply)
        # A stale page may be older than an earlier one, and a watch must start at the oldest.
        self.revision = self._rev or min(self.revision or reply.revision, reply.revision)
        self.done = not reply.more
        if self._left:
            self._left -= min(self._left, len(reply.kvs))
            self.done = self.done or not self._left
        self._continue_after(reply.next or self._query.range.after)
        return reply.kvs


class _Count(Aggregate[int]):
    """The number of keys in a range."""

    def __init__(self, call: Call[KvQueryResult], rev: int) -> None:
        super().__init__(call)
        self._pages = _Range(call, 0, 0, rev)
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
        assert call.convert is not None
        self.trail = Trail()
        super().__init__(call.returning(self.trail.noting(call.convert)))
        self._request = self.call.request.watch
        self._watch = KvWatch.FromString(self._request.data)

    def starter(self) -> Aggregate[None] | None:
        """Return the request for the current revision, unless the first one is known."""
        return None if self._watch.start_revision else _WatchStart(self)

    def take(self, reply: KvWatchEvents) -> Iterable[KvWatchEvent]:
        """Return the changes in a reply."""
        revision, events = reply.revision, reply.events[:]
        if revision >= self._watch.start_revision:  # It may not exist yet.
            self._watch.start_revision = revision + 1
            self._request.data = self._watch.SerializeToString()
        if len(events) > 1:
            return self._one_by_one(events, revision)
        self.revision = max(self.revision, revision)
        return events

    def _one_by_one(self, events: list[KvWatchEvent], revision: int) -> Iterator[KvWatchEvent]:
        """Advance ``revision`` with each change: a reader may store it, and resume after it."""
        for event, following in pairwise(events):
            self.revision = following.kv.mod_revision - 1
            yield event
        self.revision = revision
        yield events[-1]


class _WatchStart(Aggregate[None]):
    """The first response of a watch from now on, which a node sends at once."""

    def __init__(self, watch: _Watch) -> None:
        super().__init__(watch.call)
        self._watch = watch

    def take(self, reply: KvWatchEvents) -> Iterable[Any]:
        """Give the watch its position, unless its iteration has found one meanwhile."""
        self.done = True
        if self._watch.starter() is not None:
            # Any changes in it are read again by the iteration.
            before = reply.events[0].kv.mod_revision - 1 if reply.events else reply.revision
            self._watch.take(KvWatchEvents(revision=before))
            self._watch.has_begun = True
        return ()

    def result(self) -> None:
        """Return nothing."""


class _Commands:
    """The commands of the key-value state machine.

    Keys and values are bytes, or text that is sent as UTF-8. ``put``, ``delete``, ``delete_range``,
    ``cas`` and ``txn`` take two more arguments. With ``idempotency_key`` the write is retried until
    it is answered or the timeout passes, and is applied once. With ``fence=lock`` it is applied
    only if that lock is still held, and raises ``LockLost`` otherwise.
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
    range = StreamMethod(_range, lambda pages: pages, KeyValue)
    count = Method(_count)
    watch = StreamMethod(_watch, _Watch, KvWatchEvent)


class Kv(_Commands, BlockingCaller):
    """The key-value commands of ``Client``."""


class AsyncKv(_Commands, AsyncCaller):
    """The key-value commands of ``AsyncClient``, as coroutines and asynchronous iterators."""
