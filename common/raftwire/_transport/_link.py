"""A connection of the asyncio client: many requests at once."""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from math import inf
from os import getpid, read
from time import monotonic
from typing import Any, Final, Literal, cast

from raftwire._transport._attempts import Failover, not_greeted, not_resolved, not_taken
from raftwire._transport._channel import Channel
from raftwire._transport._selector import SelectorTransport, unclaimed
from raftwire._transport._socket import (
    RECEIVE_BYTES,
    Address,
    Resolved,
    cannot_connect,
    connect,
    connect_limit,
    is_hung_up,
    look_up,
    numeric_addresses,
    tcp_socket,
    withdraw,
)
from raftwire._transport._waits import Waits
from raftwire.admin import Call, Request, Response
from raftwire.endpoints import Url
from raftwire.errors import AdminError

_WRITE_FRAMES: Final = 64
"""The most requests in one write: the node works on these while the program makes the next ones."""

_TIMER_STEP_S: Final = 0.02
"""Least time between two passes over all waiting requests."""

_DIAL_MAX_S: Final = 30.0

_INBOX_MAX: Final = 256
_SMALL_ANSWER_BYTES: Final = 16 * 1024
"""A stream on a shared link is interrupted at this many unread responses, or at a larger one."""

LATE: Final = "late"

Answer = asyncio.Future[Response | AdminError | Literal["late"] | None]
"""A response, the reason to fail over, `LATE` at the deadline, or None: the wait was ended."""


def settle(future: asyncio.Future[Any], result: object = None) -> None:
    """Give a future its result, unless it has one or its loop has ended."""
    if not future.done() and not future.get_loop().is_closed():
        future.set_result(result)


def call_in(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    """Call a function in a loop: at once from that loop, soon from elsewhere, never if it ended."""
    try:
        is_current = asyncio.get_running_loop() is loop
    except RuntimeError:
        is_current = False
    if is_current:
        function()
    else:
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(function)


async def wait_on(future: asyncio.Future[Any], seconds: float, waits: Waits) -> None:
    """Wait until a future is settled or the time is up; raise CANCELLED if the waits end."""

    def wake() -> None:
        settle(future)

    timer = future.get_loop().call_later(min(max(seconds, 0.0), 3600.0), wake)
    waits.wakers.add(wake)
    try:
        waits.check()
        await future
        waits.check()
    finally:
        timer.cancel()
        waits.wakers.discard(wake)


async def addresses_of(host: str, port: int) -> list[Address]:
    """Return the addresses of a name; OSError if it has none."""
    loop = asyncio.get_running_loop()
    answered: asyncio.Future[Resolved] = loop.create_future()

    def deliver(answer: Resolved) -> None:
        # Not `call_in`: a greenlet sees the loop as running, and would not wake it.
        with suppress(RuntimeError):  # The loop has closed.
            loop.call_soon_threadsafe(settle, answered, answer)

    try:
        look_up(host, port, deliver, yields=isinstance(loop, asyncio.SelectorEventLoop))
        answer = await answered
    finally:
        withdraw(deliver)
    if isinstance(answer, OSError):
        raise answer
    return answer


class AsyncConnection(asyncio.Protocol):
    """One connection: writes frames, and passes responses to the requests that wait for them."""

    def __init__(
        self, channel: Channel, owner: Waits, *, unproven: bool, exclusive: bool = False
    ) -> None:
        self.channel = channel
        self._owner = owner  # The link is closed when these waits end.
        self.loop = asyncio.get_running_loop()
        #: Connected, and the write buffer is not full.
        self.writable = False
        #: Requests that use it; a retired link is closed after the last.
        self.users = 0
        #: The unread responses of streams, by request id.
        self.inboxes: dict[int, deque[Response]] = {}
        #: Streams on a shared link whose readers lag. Their later responses are dropped.
        self.overflowed: set[int] = set()
        # It carries one stream, whose reader decides how fast the node may send.
        self.exclusive = exclusive
        self._pid = getpid()
        self._paused = self._draining = False
        self.retired = False
        self._transport: asyncio.Transport | None = None
        self._unreachable: AdminError | None = None
        self._waiters: dict[int, tuple[Answer, float, Failover | None, float, float]] = {}
        # Requests that wait in `prepare`, with their deadlines, in the order of their calls.
        self._preparing: dict[asyncio.Future[None], float] = {}
        # One timer for all waiters.
        self._timer: asyncio.TimerHandle | None = None
        self._wakes_at = inf
        self._flush_due = False
        self._is_checked = False  # By `has_ended`, since the last flush.
        # When the connection setup last made progress; 0: it has not begun.
        self._progress_at = 0.0
        self._timed_out = not_greeted  # Makes the error for the present step of the setup.
        self._dialing = self.loop.create_task(self._dial(unproven), name="raftwire connect")
        self._dialing.add_done_callback(self._dial_ended)
        owner.wakers.add(self.close)  # Last, because an interrupt may leave the object incomplete.

    # ---- connecting ------------------------------------------------------------------------------

    async def _dial(self, unproven: bool) -> None:
        endpoint, url = self.channel.endpoint, self.channel.url
        self._progress_at = monotonic()
        try:
            sock = connect(endpoint) if url is None else await self._dial_tcp(url, unproven)
            if isinstance(self.loop, asyncio.SelectorEventLoop):
                SelectorTransport(sock, self).start()
            elif url is None:
                await self.loop.create_unix_connection(lambda: self, sock=sock)
            else:
                await self.loop.create_connection(lambda: self, sock=sock)
        except AdminError as error:
            self._unreachable = error
        except OSError as error:
            self._unreachable = cannot_connect(endpoint, error)

    def _dial_ended(self, dialing: asyncio.Task[None]) -> None:
        # Not in a `finally`, which a task skips if it is cancelled before its first step. After a
        # late cancellation, uvloop closes the transport without calling `connection_lost`.
        if self._transport is None or dialing.cancelled():
            self.close()

    async def _dial_tcp(self, url: Url, unproven: bool) -> socket.socket:
        self._timed_out = not_resolved
        addresses = numeric_addresses(url) or await addresses_of(url.host, url.port)
        self._timed_out = not_greeted
        failure = OSError("the name has no address")
        for index, (family, address) in enumerate(addresses):
            # All but the last address get a short time, so that the next is reached in time.
            seconds = _DIAL_MAX_S if index == len(addresses) - 1 else 0.5
            try:
                sock = tcp_socket(family)
                if isinstance(self.loop, asyncio.SelectorEventLoop):
                    sock = unclaimed(sock, self.loop)
            except OSError as error:
                failure = error
                continue
            try:
                async with asyncio.timeout(connect_limit(seconds, 1, unproven=unproven)):
                    await self.loop.sock_connect(sock, address)
            except BaseException as error:
                sock.close()
                if not isinstance(error, OSError):
                    raise
                failure = error
            else:
                return sock
        raise failure

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not every event loop's transports are subclasses of asyncio's: uvloop's are not.
        self._transport = cast(asyncio.Transport, transport)
        if self.channel.closed:
            self._transport.abort()
        self.resume_writing()

    async def prepare(
        self,
        call: Call[Any],
        connect_by: float,
        deadline: float,
        waits: Waits,
        patience: float = 0.0,
    ) -> float:
        """Wait until a call may be sent; return its deadline (see `Channel.extended`), or raise."""
        channel, began_at = self.channel, monotonic()
        held_back = False
        while not channel.closed:
            waits.check()
            now, deadline = monotonic(), channel.extended(deadline, patience)
            prepared = self._transport is not None and channel.prepare(call, now)
            # Held-back requests all continue together, or each would be woken many times.
            if prepared and (self.writable or (held_back and now < deadline)):
                return deadline
            held_back = prepared
            # Time in which a busy event loop has not run the connection is not the node's fault.
            late = max(0.0, (self._progress_at or now) - began_at)
            limit = deadline if prepared else min(connect_by + late, max(connect_by, deadline))
            if now >= limit:
                if not self._progress_at:  # This process is late, and has not even tried the node.
                    await asyncio.sleep(0)
                timed_out = not_taken if prepared else self._timed_out
                raise self._unreachable or timed_out(channel.endpoint)
            if not prepared:
                self.flush_soon()
            changed: asyncio.Future[None] = self.loop.create_future()
            self._preparing[changed] = limit
            if limit < self._wakes_at:
                self._wake_at(limit)
            try:
                await (changed if waits is self._owner else wait_on(changed, inf, waits))
            finally:
                del self._preparing[changed]
        raise self._unreachable or channel.lost(call, sent=False)

    def _changed(self) -> None:
        self._progress_at = monotonic()
        for future in self._preparing:
            settle(future)

    # ---- sending ---------------------------------------------------------------------------------

    def pause_writing(self) -> None:
        self.writable = False

    def resume_writing(self) -> None:
        self.writable = True
        self._changed()

    def flush_soon(self) -> None:
        """Write the queued frames together, at the end of this turn of the loop."""
        if len(self.channel.queued) >= _WRITE_FRAMES:
            self.flush()
        elif not self._flush_due:
            self.loop.call_soon(self.flush)
            self._flush_due = True  # Last, or after an interrupt nothing would be written again.

    def flush(self) -> None:
        self._flush_due = self._is_checked = False
        transport = self._transport
        try:
            if transport and not transport.is_closing() and (data := self.channel.outgoing()):
                transport.write(data)
        except BaseException:  # An interrupt: requests or TLS records may be lost.
            self.close()
            raise

    def subscribe(
        self, request: Request, seconds: float | None, *, no_forward: bool = False
    ) -> int:
        """Send a request with many responses, and return its id."""
        request_id = self.channel.send(request, seconds, no_forward=no_forward)
        self.inboxes[request_id] = deque()
        self.flush_soon()
        return request_id

    def unsubscribe(self, request_id: int) -> None:
        subscribed = self.inboxes.pop(request_id, None) is not None
        if request_id in self.overflowed:
            self.overflowed.remove(request_id)
        elif subscribed and not self.channel.closed:
            self.channel.cancel(request_id)
            self.flush_soon()

    # ---- receiving -------------------------------------------------------------------------------

    def expect(
        self,
        request_id: int,
        deadline: float,
        failover: Failover | None,
        since: float,
        patience: float,
    ) -> Answer:
        """Return a future of the next response to a request; `forget` it afterwards."""
        answer: Answer = self.loop.create_future()
        self._waiters[request_id] = answer, deadline, failover, since, patience
        wake_at = deadline if failover is None else min(deadline, since + failover.step)
        if wake_at < self._wakes_at:
            self._wake_at(wake_at)
        if self._paused and self._transport is not None:
            self._paused = False
            self._transport.resume_reading()
        return answer

    def forget(self, request_id: int) -> None:
        self._waiters.pop(request_id, None)

    def data_received(self, data: bytes) -> None:
        channel = self.channel
        was_preparing = channel.is_preparing
        try:
            for response in channel.incoming(data):
                found = self._waiters.get(response.id)  # Kept, for `close` after an interrupt.
                if found is not None and not found[0].done():
                    found[0].set_result(response)
                elif (inbox := self.inboxes.get(response.id)) is not None:
                    self._keep(inbox, response)
        except BaseException:  # An interrupt: responses may be lost.
            channel.forget_refusal()
            self.close()
            raise
        if channel.closed:
            self.close()
        elif was_preparing:
            self.flush()  # The handshake and the probe go on in several steps.
            self._progress_at = monotonic()
            if not channel.is_preparing:
                self._changed()

    def _keep(self, inbox: deque[Response], response: Response) -> None:
        """Buffer a response of a stream for its reader, within the limits."""
        if self.exclusive:
            inbox.append(response)
            if not self._paused and self._transport is not None and not self._draining:
                self._paused = True
                self._transport.pause_reading()
        elif response.id not in self.overflowed:
            inbox.append(response)
            large = len(inbox) > 1 and response.ByteSize() > _SMALL_ANSWER_BYTES
            if large or len(inbox) >= _INBOX_MAX:
                self.overflowed.add(response.id)
                self.channel.cancel(response.id)
                self.flush_soon()

    def _wake_at(self, time: float) -> None:
        # In this order, an interrupt leaves a timer too many, and never none.
        earlier, delay = self._timer, min(max(time - monotonic(), _TIMER_STEP_S), 3600.0)
        self._timer, self._wakes_at = self.loop.call_later(delay, self._check), time
        if earlier is not None:
            earlier.cancel()

    def _check(self) -> None:
        """Time out requests whose responses are late, and ping a silent node."""
        self._wakes_at = wake_at = inf
        now = monotonic()
        for answer, earliest, failover, since, patience in self._waiters.values():
            deadline = self.channel.extended(earliest, patience)
            if deadline <= now:
                settle(answer, LATE)
            elif failover is None:
                wake_at = min(wake_at, deadline)
            elif (error := self.channel.check(failover, since, now)) is not None:
                settle(answer, error)
            else:
                wake_at = min(wake_at, deadline, now + failover.step)
        for changed, limit in self._preparing.items():
            if limit <= now:
                settle(changed)
            else:
                wake_at = min(wake_at, limit)
        if wake_at < inf:
            self._wake_at(wake_at)
        self.flush()

    # ---- closing ---------------------------------------------------------------------------------

    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, OSError) and exc.errno and self._transport is not None:
            # After a write has failed the transport reads no more, but responses may have arrived.
            # Any other exception is an interrupt, which may have lost the bytes before these.
            self._draining = True
            with suppress(OSError):
                descriptor = self._transport.get_extra_info("socket").fileno()
                while not self.channel.closed and (data := read(descriptor, RECEIVE_BYTES)):
                    self.data_received(data)
        self.close()

    def has_ended(self) -> bool:
        """Return whether the node has closed the connection, even if the loop has not noticed yet.

        A write that is sent into it would have an unknown outcome. Requests that are flushed
        together share one check. It reads nothing, or the caller could lose others' responses.
        """
        transport = self._transport
        if self._is_checked or transport is None:
            return False
        if transport.is_closing() or is_hung_up(transport.get_extra_info("socket").fileno()):
            self.retire()
            return True
        self.flush_soon()  # The check expires even if the write is never queued.
        self._is_checked = self._flush_due
        return False

    def release(self) -> None:
        """Note that a request no longer uses the link."""
        self.users -= 1
        if self.retired and not self.users:
            self.close()

    def retire(self) -> None:
        """Close the connection once no request uses it."""
        self.retired = True
        if not self.users:
            self.close()

    def close(self) -> None:
        """Close the connection; the requests that wait fail."""
        self.channel.closed, self.writable, self._paused = True, False, False
        self._owner.wakers.discard(self.close)
        # After a fork, the parent's loop shares its epoll descriptor with this process.
        if self.loop.is_closed() or self._pid != getpid():
            return
        if self._timer is not None:
            self._timer.cancel()
        if self._transport is None:
            self._dialing.cancel()
        else:
            # Unlike close(), this does not wait for a node that has stopped reading.
            self._transport.abort()
        for answer, *_ in self._waiters.values():
            settle(answer)
        self._changed()
