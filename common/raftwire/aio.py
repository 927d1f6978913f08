"""The asyncio client of the admin protocol: many requests at once over one connection."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing, suppress
from functools import cached_property
from itertools import islice
from math import inf
from os import getpid, read
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar, cast

from raftwire import admin
from raftwire._attempts import (
    ELSEWHERE,
    GRACE_S,
    Attempts,
    connection_lost,
    not_taken,
    read_answer,
    timed_out,
    wrong_answer,
)
from raftwire._socket import RECEIVE_BYTES, Sockets, connect
from raftwire.admin import Call, Proposed, Response, Stream, Wait, Whole
from raftwire.errors import AdminError, Code, LocalError, RemoteError
from raftwire.frame import FrameDecoder
from raftwire.limits import ADMIN_RESPONSE_BYTES_MAX
from raftwire.methods import Asyncio, Requests
from raftwire.streams import Answers, AsyncItems

if TYPE_CHECKING:
    from raftwire.kv import KeyValue
    from raftwire.kv_methods import AsyncKv
    from raftwire.lock import AsyncLock

T = TypeVar("T")

_WRITE_FRAMES: Final = 64
"""Requests in one write at most: the node works on these while the program makes the next ones."""


class AsyncClient(Sockets, Requests, Asyncio):
    """An asyncio client of one or several nodes of a cluster.

        async with AsyncClient("/run/raftd/1.sock") as client:
            await asyncio.gather(*(client.propose(b"%d" % n) for n in range(1000)))

    It has the methods of ``raftwire.Client``, as coroutines and asynchronous iterators, with the
    same meaning, and runs in any event loop. Requests that are made at the same time share a
    connection; a stream (``log_read``, ``watch``, ``events``) has one of its own, so that a slow
    reader holds up nothing else. In another event loop, or after ``fork()``, it connects again.

    Args:
        sockets, timeout, no_forward, retries: As ``raftwire.Client``.

    Attributes:
        last: The last answer's envelope: node, leader, term, cluster_id, as_of_ms.
        kv: The commands of the key-value state machine.
    """

    def _start(self) -> None:
        self._link: _Link | None = None
        self._owner: tuple[int, asyncio.AbstractEventLoop] | None = None
        # One request connects, the others wait for it.
        self._dialing = asyncio.Lock()

    @classmethod
    def like(cls, other: Sockets) -> Self:
        """Return a client with the sockets and settings of another one."""
        return cls(
            other.sockets, timeout=other.timeout, no_forward=other.no_forward, retries=other.retries
        )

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
        ttl: int = 10,
        timeout: float | None = None,
    ) -> AsyncLock:
        """Return a lock that one client at a time holds; use it in an ``async with`` statement.

        See ``raftwire.Client.lock``. If the lock is lost, the block is cancelled.
        """
        from raftwire.lock import AsyncLock

        return AsyncLock(self.kv, name, value, ttl=ttl, timeout=timeout)

    elect = lock

    async def holder(self, name: str) -> KeyValue | None:
        """Return the holder of a lock; see ``raftwire.Client.holder``."""
        from raftwire.kv import lock_claims

        pairs = [pair async for pair in self.kv.range(name + "/")]
        return next(iter(lock_claims(pairs, name)), None)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Close the connection. The client may be used again; it then connects again."""
        self._own()
        link, self._link = self._link, None
        if link is not None:
            link.close()
            # The transport closes in the next turn of the loop.
            await asyncio.sleep(0)

    def _own(self) -> None:
        """Leave alone the connection of another process, or of an event loop that has ended."""
        owner, before = (getpid(), asyncio.get_running_loop()), self._owner
        if owner != before:
            if before is not None and before[0] == owner[0] and before[1].is_running():
                raise LocalError("another running event loop uses this client: make one for each")
            self._link, self._owner, self._dialing = None, owner, asyncio.Lock()

    async def call(self, call: Call[T] | Whole[T], timeout: float | None = None) -> T:
        """Send a request, made by a function of ``raftwire.admin``, and return its result."""
        if isinstance(call, Whole):
            async for _ in self.read(call):
                pass
            return call.result()
        if timeout is None:
            timeout = self.timeout if call.timeout is None else call.timeout
        deadline = monotonic() + timeout
        attempts: Attempts | None = None
        self._own()
        while True:
            link = self._link
            try:
                if link is None or link.closed:
                    link = await self._connect()
                return await self._ask(link, call, deadline, timeout)
            except AdminError as error:
                if attempts is None:
                    attempts = self._attempts(call, deadline)
                delay = attempts.after(error, monotonic())
                if error.code in ELSEWHERE and link is not None and len(self.sockets) > 1:
                    # Other requests may still wait for their answers there.
                    link.retire()
                    if self._link is link:
                        self._link = None
                        self._turn()
            await asyncio.sleep(delay)

    async def _ask(self, link: _Link, call: Call[T], deadline: float, timeout: float) -> T:
        if not link.writable.is_set():
            try:
                async with asyncio.timeout(max(deadline - monotonic(), 0.001)):
                    await link.writable.wait()
            except TimeoutError:
                raise not_taken(link.path) from None
        if link.closed:
            raise link.lost(call, sent=False)
        request_id = link.last_id = link.last_id + 1
        frame = self._encode(call, request_id, deadline - monotonic())
        waiter = link.send(request_id, frame, deadline + GRACE_S)
        try:
            response = await waiter
        except TimeoutError:
            raise timed_out(call, timeout) from None
        finally:
            link.forget(request_id)
        if response is None:
            raise link.lost(call)
        self.last = response
        return read_answer(call, response)

    async def _connect(self) -> _Link:
        async with self._dialing:
            if self._link is not None:
                if not self._link.closed:
                    return self._link
                self._link = None
                self._turn()
            path = self._path
            loop = asyncio.get_running_loop()
            try:
                sock = connect(path)
            except AdminError:
                self._turn()
                raise
            _, link = await loop.create_unix_connection(lambda: _Link(loop, path), sock=sock)
            self._link = link
            return link

    def stream(self, call: Call[T], timeout: float | None = None) -> AsyncItems[T]:
        """Send a request with many answers; see ``raftwire.Client.stream``."""
        return self.read(Answers(call._replace(timeout=timeout)))

    async def _answers(self, call: Call[T], timeout: float | None) -> AsyncGenerator[T]:
        # A plain socket: a transport drops what has arrived when a write fails.
        path, loop = self._path, asyncio.get_running_loop()
        sock = connect(path)
        decoder = FrameDecoder(ADMIN_RESPONSE_BYTES_MAX)
        inbox: deque[Response] = deque()
        try:
            with suppress(ConnectionError):  # The node says why it has closed the connection.
                async with asyncio.timeout(self.timeout):
                    await loop.sock_sendall(sock, self._encode(call, 1, timeout))
            more = True
            while more:
                while not inbox:
                    await asyncio.sleep(0)  # Other tasks run even if there is always more to read.
                    async with asyncio.timeout(None if timeout is None else timeout + GRACE_S):
                        data = await loop.sock_recv(sock, RECEIVE_BYTES)
                    if not data:
                        raise connection_lost(call, path)
                    inbox.extend(map(admin.parse_response, decoder.feed(data)))
                self.last = response = inbox.popleft()
                more = response.more
                yield read_answer(call, response)
        except TimeoutError:
            raise timed_out(call, timeout or self.timeout) from None
        except OSError:
            raise connection_lost(call, path) from None
        except RemoteError as error:
            raise wrong_answer(call, error) from None
        finally:
            sock.close()

    def read(self, stream: Stream[T]) -> AsyncItems[T]:
        """Return an iterator of what a stream holds; what makes streams is in ``methods``."""
        return AsyncItems(stream, self._items(stream))

    async def _items(self, stream: Stream[T]) -> AsyncGenerator[T]:
        timeout = self._timeout(stream)
        if stream.paged:
            while not stream.done:
                for item in stream.take(await self.call(stream.call, timeout)):
                    yield item
            return
        reading = self._reading(stream)
        while True:
            reading.tried_at = monotonic()
            try:
                async with aclosing(self._answers(stream.call, timeout)) as answers:
                    async for answer in answers:
                        reading.answered()
                        for item in stream.take(answer):
                            yield item
                        if stream.done:
                            break
                return
            except AdminError as error:
                delay = reading.after(error, monotonic())
                self._turn()
            await asyncio.sleep(delay)

    async def propose_many(
        self,
        items: Iterable[bytes | tuple[bytes, str]],
        *,
        inflight: int = 64,
        wait: Wait = "applied",
        timeout: float | None = None,
    ) -> AsyncGenerator[Proposed]:
        """Propose many commands, several at the same time; yield the result of each, in order.

        See ``raftwire.Client.propose_many``.
        """
        async with aclosing(self._batches(items, inflight, wait, timeout)) as batches:
            async for batch in batches:
                for result in batch:
                    yield result

    async def _batches(
        self,
        items: Iterable[bytes | tuple[bytes, str]],
        inflight: int,
        wait: Wait,
        timeout: float | None,
    ) -> AsyncGenerator[list[Proposed]]:
        """Yield the results of ``propose_many``, as many as there are at a time."""

        async def propose(position: int, data: bytes, key: str) -> Proposed:
            began_at = monotonic()
            try:
                reply, error = await self.propose(data, key, wait, timeout=timeout), None
            except AdminError as failure:
                reply, error = None, failure
            except LocalError as failure:
                reply, error = None, AdminError(Code.INVALID_REQUEST, str(failure))
            return Proposed(position, key, reply, error, monotonic() - began_at)

        source = enumerate(items)
        pending: deque[asyncio.Task[Proposed]] = deque()
        try:
            while True:
                for position, item in islice(source, max(1, inflight) - len(pending)):
                    data, key = item if isinstance(item, tuple) else (item, "")
                    pending.append(asyncio.create_task(propose(position, data, key)))
                if not pending:
                    return
                batch = [await pending.popleft()]
                while pending and pending[0].done():
                    batch.append(pending.popleft().result())
                yield batch
        finally:
            for task in pending:
                task.cancel()


def propose_many(
    settings: Sockets,
    items: Iterable[bytes | tuple[bytes, str]],
    inflight: int,
    wait: Wait,
    timeout: float | None,
) -> Iterator[Proposed]:
    """Do ``propose_many`` for the blocking client; the event loop runs between two results."""
    loop = asyncio.new_event_loop()
    client = AsyncClient.like(settings)
    batches = client._batches(items, inflight, wait, timeout)
    try:
        while batch := loop.run_until_complete(anext(batches, [])):
            settings.last = client.last
            yield from batch
    finally:
        loop.run_until_complete(batches.aclose())
        loop.run_until_complete(client.aclose())
        loop.close()


class _Link(asyncio.Protocol):
    """One connection: frames out, answers to the requests that wait for them."""

    def __init__(self, loop: asyncio.AbstractEventLoop, path: str) -> None:
        self.loop = loop
        self.path = path
        self.last_id = 0
        self.closed = False
        self.writable = asyncio.Event()
        self.writable.set()
        self._retired = False
        self._refusal: AdminError | None = None
        self._failure: RemoteError | None = None
        self._decoder = FrameDecoder(ADMIN_RESPONSE_BYTES_MAX)
        self._transport: asyncio.Transport | None = None
        # By request id, with their deadlines; the result None says that the connection ended.
        self._waiters: dict[int, tuple[asyncio.Future[Response | None], float]] = {}
        # One timer for all, set to the earliest deadline.
        self._timer: asyncio.TimerHandle | None = None
        self._wakes_at = inf
        # Frames of this turn of the loop; they leave together at its end.
        self._outbound: list[bytes] = []

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not every event loop's transports are subclasses of asyncio's: uvloop's are not.
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        try:
            for frame in self._decoder.feed(data):
                response = admin.parse_response(frame)
                found = self._waiters.pop(response.id, None)
                if found is not None:
                    if not found[0].done():
                        found[0].set_result(response)
                elif response.id == 0:
                    self._refusal = admin.error_from_response(response)
                    self.connection_lost(None)
                    return
        except RemoteError as error:
            self._failure = error
            self.connection_lost(None)

    def connection_lost(self, exc: Exception | None) -> None:
        if exc is not None and self._transport is not None:
            # After a write has failed the transport reads no more, but answers may have arrived.
            with suppress(OSError):
                descriptor = self._transport.get_extra_info("socket").fileno()
                while not self.closed and (data := read(descriptor, RECEIVE_BYTES)):
                    self.data_received(data)
        self.close()
        self.resume_writing()
        for waiter, _ in self._waiters.values():
            if not waiter.done():
                waiter.set_result(None)
        self._waiters.clear()

    def pause_writing(self) -> None:
        self.writable.clear()

    def resume_writing(self) -> None:
        self.writable.set()

    def lost(self, call: Call[Any], *, sent: bool = True) -> AdminError:
        """Return the error of a request that waited when the connection ended."""
        if self._failure is not None and sent:
            return wrong_answer(call, self._failure)
        return connection_lost(call, self.path, sent=sent, refusal=self._refusal)

    def send(
        self, request_id: int, frame: bytes, deadline: float
    ) -> asyncio.Future[Response | None]:
        """Send a request; return what will be its answer, or a TimeoutError."""
        waiter: asyncio.Future[Response | None] = self.loop.create_future()
        self._waiters[request_id] = waiter, deadline
        if deadline < self._wakes_at:
            self._wake_at(deadline)
        if not self._outbound:
            self.loop.call_soon(self._flush)
        self._outbound.append(frame)
        if len(self._outbound) >= _WRITE_FRAMES:
            self._flush()
        return waiter

    def _wake_at(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._wakes_at = deadline
        self._timer = self.loop.call_later(deadline - monotonic(), self._expire)

    def _expire(self) -> None:
        """End the wait for answers that are late."""
        now, self._wakes_at = monotonic(), inf
        for waiter, deadline in self._waiters.values():
            if deadline > now:
                self._wakes_at = min(self._wakes_at, deadline)
            elif not waiter.done():
                waiter.set_exception(TimeoutError())
        if self._wakes_at < inf:
            self._wake_at(self._wakes_at)

    def forget(self, request_id: int) -> None:
        """Let an answer be dropped when it comes."""
        self._waiters.pop(request_id, None)
        if self._retired and not self._waiters:
            self.close()

    def retire(self) -> None:
        """Close the connection once no request waits for an answer."""
        self._retired = True
        if not self._waiters:
            self.close()

    def _flush(self) -> None:
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(b"".join(self._outbound))
        self._outbound.clear()

    def close(self) -> None:
        """Close the connection; requests that wait fail in the loop's next turn."""
        self.closed = True
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is not None:
            self._transport.close()
