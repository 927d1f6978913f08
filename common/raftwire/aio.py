"""The asyncio client of the admin protocol: many requests at once over one connection."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from contextlib import aclosing
from functools import cached_property, partial
from itertools import islice
from os import getpid
from threading import get_ident
from time import monotonic
from typing import TYPE_CHECKING, Any, Self, TypeVar

from raftwire import admin
from raftwire._calls import Step
from raftwire._old_names import module_getattr
from raftwire._transport._attempts import (
    GRACE_S,
    POLL_STEP_S,
    Attempts,
    Failover,
    StreamAttempts,
    abandoned,
    checked_timeout,
    timed_out,
)
from raftwire._transport._base import BaseClient
from raftwire._transport._link import LATE, AsyncConnection, settle, wait_on
from raftwire._transport._pool import Pool
from raftwire._transport._route import Scope, scope_of
from raftwire._transport._waits import Waits, cancelled
from raftwire.admin import Aggregate, Call, Pause, Poll, Proposed, Response, Steps, Stream, Wait
from raftwire.errors import AdminError, Code, LocalError, Outcome
from raftwire.methods import AdminMethods, AsyncCaller
from raftwire.steps import run_steps_async
from raftwire.streams import Answers, AsyncItems

if TYPE_CHECKING:
    from raftwire.async_lease import AsyncLease
    from raftwire.async_lock import AsyncLock
    from raftwire.kv import KeyValue
    from raftwire.kv_methods import AsyncKv

T = TypeVar("T")


class _Lagging(Exception):
    """A watch is reopened: its member has lagged, or its reader on a shared connection."""


class AsyncClient(BaseClient, AdminMethods, AsyncCaller):
    """An asyncio client of one or several nodes of a cluster.

    Example::

        async with AsyncClient("/run/raftd/1.sock") as client:
            await asyncio.gather(*(client.propose(b"%d" % n) for n in range(1000)))

    It has the methods of ``raftwire.Client``, as coroutines and asynchronous iterators, and runs in
    any event loop. Concurrent requests share a connection. A stream (``log_read``, ``watch``,
    ``events``) uses another, so a slow reader delays nothing else. The event loops of several
    threads may share the client: each has its own connections, which are closed when it ends. After
    ``fork()`` the client connects again.

    Args:
        sockets, timeout, no_forward, retries: As for ``raftwire.Client``.
        cacert, cert, key, ssl_context, cluster_id, discover: As for ``raftwire.Client``.

    Attributes:
        last: The last response, with the fields node, leader, term, cluster_id and as_of_ms.
        kv: The commands of the key-value state machine.
    """

    def _start(self) -> None:
        # By thread: the connections in the event loop that it has used last.
        self._pools: dict[int, Pool] = {}

    @cached_property
    def kv(self) -> AsyncKv:
        """The commands of the key-value state machine."""
        from raftwire.kv_methods import AsyncKv

        return AsyncKv(self)

    def lock(
        self,
        name: str,
        value: bytes | str = b"",
        *,
        ttl: float = 10,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLock:
        """Return a lock that one client at a time holds; see ``raftwire.AsyncLock``.

        Use it in an ``async with`` statement, or await ``acquire()``.
        """
        from raftwire.async_lock import AsyncLock

        return AsyncLock(self.kv, name, value, ttl=ttl, timeout=timeout, on_lost=on_lost)

    elect = lock

    def lease(
        self,
        ttl: float = 10,
        *,
        timeout: float | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> AsyncLease:
        """Return a lease that renews itself; see ``raftwire.AsyncLease``.

        Use it in an ``async with`` statement, or await ``grant()``.
        """
        from raftwire.async_lease import AsyncLease

        return AsyncLease(self, ttl, timeout=timeout, on_lost=on_lost)

    async def holder(self, name: str, *, timeout: float | None = None) -> KeyValue | None:
        """Return the holder of a lock; see ``raftwire.Client.holder``."""
        from raftwire._locks._claim import holder

        return await self.call(holder(name, timeout))

    async def contenders(self, name: str, *, timeout: float | None = None) -> list[KeyValue]:
        """Return a lock's holder and its waiters; see ``raftwire.Client.contenders``."""
        from raftwire._locks._queue import Contenders

        return await self.call(Contenders(name, timeout))

    def observe(self, name: str, *, timeout: float | None = None) -> AsyncItems[KeyValue | None]:
        """Yield a lock's holder now and after each change; see ``raftwire.Client.observe``."""
        from raftwire._locks._queue import Leaders

        return self.read(Leaders(name, timeout))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close the connections of all event loops; calls that wait fail with CANCELLED.

        Locks and leases that are held stay held. The client connects again if it is used again.
        """
        self._close_pools()
        # Transports close in the next turn of the loop.
        await asyncio.sleep(0)

    def _close_pools(self) -> None:
        """Close the client from any thread, with or without an event loop."""
        for pool in self._pools.copy().values():
            pool.close()

    def _pool(self) -> Pool:
        """Return the connections of this process and event loop."""
        pool, loop = self._pools.get(get_ident()), asyncio.get_running_loop()
        if pool is None or pool.loop is not loop or pool.closed or pool.pid != getpid():
            for thread, other in self._pools.copy().items():
                if other.is_dead and self._pools.get(thread) is other:
                    self._pools.pop(thread, None)
            pool = self._pools[get_ident()] = Pool(self._route, self._channel)
        return pool

    # ---- one request -----------------------------------------------------------------------------

    async def call(
        self, call: Call[T] | Aggregate[T] | Steps[T], timeout: float | None = None
    ) -> T:
        """Send a request that a function of ``raftwire.admin`` made, and return its result."""
        pool = self._pool()
        if isinstance(call, Call):
            result: T = await self._call(call, pool.waits, timeout, pool)
            return result
        return await self._perform(call, pool.waits, timeout)

    def _perform(
        self, work: Call[T] | Aggregate[T] | Steps[T], waits: Waits, timeout: float | None = None
    ) -> Coroutine[Any, Any, T]:
        if isinstance(work, Call):
            return self._call(work, waits, timeout)
        if isinstance(work, Aggregate):
            return self._aggregate(work, waits)
        return run_steps_async(work, partial(self._step, waits, timeout))

    async def _aggregate(self, aggregate: Aggregate[T], waits: Waits) -> T:
        async with aclosing(self._items(aggregate, waits)) as items:
            async for _ in items:
                pass
        return aggregate.result()

    def _step(self, waits: Waits, timeout: float | None, step: Step) -> Coroutine[Any, Any, Any]:
        if isinstance(step, Pause):
            return _sleep(step.seconds, waits)
        if isinstance(step, Poll):
            return self._poll(step, waits)
        return self._perform(step, waits, timeout)

    async def _call(
        self, call: Call[T], waits: Waits, timeout: float | None, pool: Pool | None = None
    ) -> T:
        """Send a call. ``pool`` saves the first attempt a lookup, which takes system calls."""
        if timeout is None:
            timeout = self.timeout if call.timeout is None else call.timeout
        timeout = checked_timeout(timeout)
        now, scope = monotonic(), scope_of(call)
        deadline, patience = now + timeout, waits.patience(timeout)
        attempts: Attempts | None = None
        if waits.ended:
            raise cancelled()
        while True:
            endpoint = self._route.pick(scope, attempts.failures if attempts else None)
            if pool is None or attempts is not None:
                pool = self._pool()
            link = pool.link(endpoint, now)
            if call.writes and link.has_ended():
                link = pool.link(endpoint, now)
            channel = link.channel
            link.users += 1
            try:
                if not (link.writable and channel.prepare(call, now)):
                    connect_by = self._connect_by(deadline + GRACE_S, attempts)
                    deadline = await link.prepare(call, connect_by, deadline, waits, patience)
                    now = monotonic()
                request_id = channel.send_call(call, deadline - now, self.no_forward)
                link.flush_soon()
                failover = self._failover(call, scope, timeout, attempts)
                if waits is pool.waits:
                    # Most calls need no waker, because `aclose` ends them by closing the link.
                    try:
                        found = await link.expect(
                            request_id, deadline + GRACE_S, failover, now, patience
                        )
                    finally:
                        link.forget(request_id)
                    response = found if type(found) is Response else _no_response(link, call, found)
                else:
                    response = await _receive(
                        link, call, request_id, deadline + GRACE_S, failover, now, waits, patience
                    )
                if response is None:
                    raise timed_out(call, timeout)
                result: T = self._result(call, response, channel)
            except AdminError as error:
                attempts = attempts or self._attempts(call, deadline)
                if waits.ended:
                    unknown = attempts.unknown or error.outcome is Outcome.UNKNOWN
                    raise cancelled(unknown=unknown) from None
                if self._should_fail_over(error, scope):
                    self._avoid(link)
                    attempts.blame(endpoint, error)
                delay = attempts.after(error, monotonic())
            else:
                return result
            finally:
                link.release()
            try:
                await _sleep(delay, waits)
            except AdminError as error:
                raise attempts.final(error) from None
            now = monotonic()

    async def _poll(self, poll: Poll, waits: Waits) -> Any:
        call, endpoint, since = poll.call, self._route.pick(Scope.LEADER), monotonic()
        waits.check()
        link = self._pool().poll_link(endpoint)
        channel, failover, request_id = link.channel, self._stream_failover(), 0
        link.users += 1
        try:
            deadline = since + max(poll.left(), GRACE_S)
            await link.prepare(call, self._connect_by(deadline, None), deadline, waits)
            request_id = link.subscribe(call.request, None)
            while (left := poll.left()) > 0:
                until = monotonic() + min(left, POLL_STEP_S)
                response = await _receive(link, call, request_id, until, failover, since, waits)
                if response and poll.wanted(answer := self._result(call, response, channel)):
                    return answer
        except AdminError as error:
            waits.check()
            if self._should_fail_over(error, Scope.LEADER):
                self._avoid(link)
            raise
        finally:
            link.unsubscribe(request_id)
            link.release()
        return None

    # ---- connections -----------------------------------------------------------------------------

    def _avoid(self, link: AsyncConnection) -> None:
        """Prefer other endpoints, or a new connection if there is a load balancer."""
        if not link.retired:
            self._route.failed(link.channel.endpoint)
            # Other requests may still wait for their responses there.
            link.retire()

    # ---- streams ---------------------------------------------------------------------------------

    def stream(self, call: Call[T], timeout: float | None = None) -> AsyncItems[T]:
        """Send a request with many responses; see ``raftwire.Client.stream``."""
        return self.read(Answers(call._replace(timeout=timeout)))

    def read(self, stream: Stream[T]) -> AsyncItems[T]:
        """Return an iterator over the items of a stream; see ``raftwire.streams``."""
        waits = Waits()
        stream.is_being_read = True
        return AsyncItems(stream, self._until_closed(stream, waits), waits, self.call)

    async def _until_closed(self, stream: Stream[T], waits: Waits) -> AsyncGenerator[T]:
        """Yield the items; closing the iterator ends them, closing the client is an error."""
        client_waits = self._pool().waits
        waits.attach(client_waits)
        try:
            async with aclosing(self._items(stream, waits)) as items:
                async for item in items:
                    yield item
            stream.is_being_read = False
        except AdminError:
            stream.is_being_read = False
            if client_waits.ended or not waits.ended:
                raise
        except GeneratorExit:
            stream.is_being_read = False
            raise
        finally:
            waits.detach()

    async def _items(self, stream: Stream[T], waits: Waits) -> AsyncGenerator[T]:
        """Yield the items of all pages and responses, over as many connections as needed."""
        reading: StreamAttempts | None = None
        while not stream.done:
            try:
                if stream.paged:
                    timeout = reading.page_timeout(stream.call) if reading else None
                    for item in stream.take(await self._call(stream.call, waits, timeout)):
                        yield item
                        reading = None  # The next item has its own timeout.
                    continue
                reading = self._stream_attempts(stream, reading)
                # Not a generator of its own, through which each item would have to pass.
                while True:
                    pool = self._pool()
                    link = self._stream_link(pool, stream, reading)
                    try:
                        async with aclosing(self._items_of(link, stream, reading, waits)) as items:
                            async for item in items:
                                yield item
                    except _Lagging:
                        delay = 0.0
                    except AdminError as error:
                        waits.check()
                        delay = self._delay_to_resume(link, stream, reading, error)
                    else:
                        return
                    finally:
                        pool.release_stream_link(link)
                    await _sleep(delay, waits)
            except AdminError as error:
                await _sleep(self._delay_after(stream, error), waits)

    def _stream_link(
        self, pool: Pool, stream: Stream[T], reading: StreamAttempts
    ) -> AsyncConnection:
        """Take a connection for a stream's next attempt."""
        call = stream.call
        endpoint = self._route.pick(scope_of(call), reading.attempts.failures)
        return pool.take_stream_link(endpoint, may_share=stream.resumable and call.body == "watch")

    def _delay_to_resume(
        self, link: AsyncConnection, stream: Stream[T], reading: StreamAttempts, error: AdminError
    ) -> float:
        """Return the seconds until a stream's next connection; raise if there is none."""
        if self._should_fail_over(error, scope_of(stream.call)):
            self._avoid(link)
            reading.attempts.blame(link.channel.endpoint, error)
        return reading.after(error, monotonic())

    async def _items_of(
        self, link: AsyncConnection, stream: Stream[T], reading: StreamAttempts, waits: Waits
    ) -> AsyncGenerator[T]:
        """Yield the items that arrive over one connection."""
        call, failover = stream.call, self._opening_failover(stream, reading)
        later_failover = self._stream_failover(resumable=stream.resumable)
        reading.tried_at = monotonic()
        begin_by = min(reading.tried_at + max(self.timeout, GRACE_S), reading.deadline)
        await link.prepare(call, self._connect_by(begin_by, reading.attempts), begin_by, waits)
        request_id = link.subscribe(call.request, reading.timeout, no_forward=self.no_forward)
        # On a shared link, the large messages of other watches would put off the timeout for ever.
        patience = (reading.timeout or 0.0) if link.exclusive else 0.0
        try:
            more = True
            while more and not stream.done:
                if request_id in link.overflowed and not link.inboxes[request_id]:
                    raise _Lagging
                deadline = reading.deadline
                response = await _receive(
                    link, call, request_id, deadline, failover, monotonic(), waits, patience
                )
                if response is None:
                    raise timed_out(call, reading.timeout or 0.0)
                if (trail := stream.trail_ahead_of(response)) is not None:
                    trail.check_end(await self._read_index(link, reading.deadline, waits))
                    raise _Lagging
                more, answer = response.more, self._result(call, response, link.channel)
                reading.answered(response.node)
                failover = later_failover
                delivered = not stream.endless
                for item in stream.take(answer):
                    delivered = True
                    yield item
                if delivered:
                    reading.delivered()
                elif monotonic() >= deadline:
                    raise timed_out(call, reading.timeout or 0.0)
        finally:
            link.unsubscribe(request_id)

    async def _read_index(self, link: AsyncConnection, deadline: float, waits: Waits) -> int:
        """Return the read index of the member at a stream's connection, once it has applied it."""
        call, now = admin.read_index(), monotonic()
        deadline = min(deadline, now + self.timeout + GRACE_S)
        request_id, failover = link.subscribe(call.request, self.timeout), self._stream_failover()
        try:
            response = await _receive(link, call, request_id, deadline, failover, now, waits)
        finally:
            link.unsubscribe(request_id)
        if response is None:
            raise timed_out(call, deadline - now)
        index: int = self._result(call, response, link.channel).index
        return index

    async def propose_many(
        self,
        items: Iterable[bytes | tuple[bytes, str]],
        *,
        inflight: int = 64,
        wait: Wait = "applied",
        state_machine: str = "",
        timeout: float | None = None,
    ) -> AsyncGenerator[Proposed]:
        """Propose many commands concurrently; yield the result of each, in the order given.

        See ``raftwire.Client.propose_many``.
        """
        timeout = checked_timeout(self.timeout if timeout is None else timeout)
        waits = self._pool().waits

        async def propose(position: int, data: bytes, key: str) -> Proposed:
            began_at = monotonic()
            try:
                call = admin.propose(data, key, wait, state_machine=state_machine)
                reply, error = await self._call(call, waits, timeout), None
            except AdminError as failure:
                reply, error = None, failure
            except LocalError as failure:
                reply, error = None, AdminError(Code.INVALID_REQUEST, str(failure))
            return Proposed(position, key, reply, error, monotonic() - began_at)

        source = enumerate(items)
        pending: deque[asyncio.Task[Proposed]] = deque()
        try:
            while True:
                free = 0 if waits.ended else max(1, inflight) - len(pending)
                for position, item in islice(source, free):
                    data, key = item if isinstance(item, tuple) else (item, "")
                    pending.append(asyncio.create_task(propose(position, data, key)))
                if not pending:
                    waits.check()
                    return
                yield await pending.popleft()
                while pending and pending[0].done():
                    yield pending.popleft().result()
        finally:
            for task in pending:
                task.cancel()


async def _receive(
    link: AsyncConnection,
    call: Call[Any],
    request_id: int,
    deadline: float,
    failover: Failover | None,
    since: float,
    waits: Waits,
    patience: float = 0.0,
) -> Response | None:
    """Return the next response to a request; None at the deadline."""
    inbox = link.inboxes.get(request_id)
    if inbox:
        return inbox.popleft()
    found = None
    if not (link.channel.closed or waits.ended):
        answer = link.expect(request_id, deadline, failover, since, patience)
        wake = partial(settle, answer)
        waits.wakers.add(wake)
        try:
            found = await answer
        finally:
            waits.wakers.discard(wake)
            link.forget(request_id)
        if isinstance(found, Response):
            return found
        if inbox:
            return inbox.popleft()
    if waits.ended:
        raise cancelled(unknown=call.writes)
    return _no_response(link, call, found)


def _no_response(link: AsyncConnection, call: Call[Any], found: object) -> Response | None:
    """Raise the reason why a request has no response; return None if it has only timed out."""
    if isinstance(found, AdminError):
        raise abandoned(call, found)
    # A response that came after the deadline was dropped, so the node's refusal does not apply.
    if link.channel.closed and found is not LATE:
        raise link.channel.lost(call, sent=True)
    return None


async def _sleep(seconds: float, waits: Waits) -> None:
    await wait_on(asyncio.get_running_loop().create_future(), seconds, waits)


if not TYPE_CHECKING:  # A type checker would accept any name.
    __getattr__ = module_getattr(__name__)
