"""A connection of the blocking client."""

from __future__ import annotations

import socket
from collections import deque
from contextlib import suppress
from os import getpid, register_at_fork
from time import monotonic
from typing import Any, Final
from weakref import ref

from raftwire._transport._attempts import Failover, abandoned, not_greeted, not_resolved, not_taken
from raftwire._transport._channel import Channel
from raftwire._transport._interrupts import raise_if_interrupt
from raftwire._transport._socket import (
    NO_SIGPIPE,
    RECEIVE_BYTES,
    Address,
    Resolved,
    cannot_connect,
    connect,
    connect_limit,
    look_up,
    numeric_addresses,
    tcp_socket,
    withdraw,
)
from raftwire._transport._waits import BLOCK_MAX_S, Waits, Wakeup
from raftwire.admin import Call, Response
from raftwire.endpoints import Url
from raftwire.errors import AdminError

_WRITE_SLICE_S: Final = 0.02
"""How long a write blocks before responses are read, since the node may be waiting for that."""

_WRITE_POLL_S: Final = 0.001
"""A greenlet polls instead: its wait in ``send`` could end in a child, which would then write."""

_connections: Final[set[ref[Connection]]] = set()
"""Not a WeakSet: its callback is in Python, and would swallow an interrupt."""


def _close_inherited() -> None:
    """Under gevent a child has the greenlets that wait in ``recv`` for the parent's responses."""
    for reference in _connections.copy():
        if (connection := reference()) is not None:
            with suppress(OSError):
                connection.close()


register_at_fork(after_in_child=_close_inherited)


class Connection:
    """A socket and its channel. One thread uses it at a time; any may `interrupt` it."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.pid = getpid()  # After a fork the child must not use it.
        self.inbox: deque[Response] = deque()
        self._sock: socket.socket | None = None
        self._timeout: float | None = None  # Of the socket; setting it takes a system call.
        _connections.add(ref(self, _connections.discard))

    def open(self, deadline: float, waits: Waits, *, unproven: bool) -> None:
        """Connect, or raise an AdminError."""
        endpoint, url = self.channel.endpoint, self.channel.url
        if url is None:
            self._sock = connect(endpoint)
            return
        try:
            addresses = numeric_addresses(url) or _look_up(endpoint, url, deadline, waits)
            for left, (family, address) in zip(
                range(len(addresses), 0, -1), addresses, strict=True
            ):
                self.close()
                try:
                    self._sock = sock = tcp_socket(family)
                    waits.check()
                    seconds = connect_limit(deadline - monotonic(), left, unproven=unproven)
                    sock.settimeout(seconds)
                    sock.connect(address)
                except OSError as error:
                    raise_if_interrupt(error)
                    if left == 1:
                        raise
                else:
                    return
        except OSError as error:
            raise_if_interrupt(error)
            raise cannot_connect(endpoint, error) from None

    def close(self) -> None:
        if self._sock is not None:
            self._sock.close()

    def interrupt(self) -> None:
        """End the wait of the thread that uses the connection."""
        if self._sock is not None and self.pid == getpid():
            with suppress(OSError):
                self._sock.shutdown(socket.SHUT_RDWR)

    def prepare(self, call: Call[Any], deadline: float) -> None:
        """Complete the hello and the version probe that a call needs, or raise an AdminError."""
        channel = self.channel
        while not channel.prepare(call, now := monotonic()):
            if channel.closed:
                raise channel.lost(call, sent=False)
            if now >= deadline:
                raise not_greeted(channel.endpoint)
            self.flush(deadline)
            self.read(deadline - now)
        if channel.closed:
            raise channel.lost(call, sent=False)

    def flush(self, deadline: float, patience: float = 0.0) -> bool:
        """Write the queued frames; False if the node has closed the connection.

        For ``patience`` see `Channel.extended`.

        Raises:
            AdminError: The node did not read them in time. A truncated frame has no effect.
        """
        sock = self._sock
        assert sock is not None
        view = memoryview(self.channel.outgoing())
        seconds = 0.0  # Nearly every request fits the socket's buffer at once.
        polls = _is_cooperative(sock)
        while view:
            send = sock.send
            try:
                if seconds != self._timeout:
                    sock.settimeout(seconds)
                self._timeout, seconds = seconds, 0.0 if polls else _WRITE_SLICE_S
                view = view[send(view, NO_SIGPIPE) :]
            except OSError as error:
                raise_if_interrupt(error, send)
                if not _is_wait_over(error):
                    # Responses that the node sent before it closed are still to be read.
                    return False
                has_waited = polls or self._timeout
                if has_waited and monotonic() >= self.channel.extended(deadline, patience):
                    raise not_taken(self.channel.endpoint) from None
                self.read(_WRITE_POLL_S if polls else 0.0)
                if polls and (self.channel.closed or self.pid != getpid()):
                    return False
        return True

    def read(self, seconds: float) -> bool:
        """Wait for bytes and add their responses to the inbox, or mark the channel as closed.

        Return whether any have arrived.
        """
        sock, channel = self._sock, self.channel
        assert sock is not None
        seconds = min(seconds, BLOCK_MAX_S) if seconds > 0 else 0.0
        recv = sock.recv
        try:
            if seconds != self._timeout:
                sock.settimeout(seconds)
                self._timeout = seconds
            if seconds and _is_cooperative(sock) and self.pid == getpid():
                # The wait may end in a child, if a fork hook yields before `_close_inherited`.
                recv(1, socket.MSG_PEEK)
            data = recv(RECEIVE_BYTES) if self.pid == getpid() else b""
        except OSError as error:
            raise_if_interrupt(error, recv)
            if _is_wait_over(error):
                return False
            data = b""
        if data:
            self.inbox.extend(channel.incoming(data))
        else:
            channel.closed = True
        return bool(data)

    def read_arrived(self) -> None:
        """Read without waiting. The end of a connection shows only after all of its bytes."""
        while not self.channel.closed and self.read(0.0):
            pass

    def wait(
        self, deadline: float, failover: Failover | None, since: float, patience: float
    ) -> None:
        """Read once, within the deadline; raise an AdminError if it is time to fail over."""
        left = deadline - monotonic()
        if failover is None:
            self.read(left)
            return
        self.read(min(left, failover.step))
        if not (self.inbox or self.channel.closed):
            if (error := self.channel.check(failover, since, monotonic())) is not None:
                raise error
            if self.channel.queued:
                self.flush(deadline, patience)

    def receive(
        self,
        call: Call[Any],
        request_id: int,
        deadline: float,
        failover: Failover | None,
        since: float,
        *,
        sent: bool = True,
        patience: float = 0.0,
    ) -> Response | None:
        """Return the next response to a request; None at the deadline, see `Channel.extended`."""
        inbox, late = self.inbox, False
        while True:
            while inbox:
                response = inbox.popleft()
                if response.id == request_id:
                    return response
            if self.channel.closed:
                raise self.channel.lost(call, sent=sent)
            if late:
                return None
            try:
                self.wait(deadline, failover, since, patience)
            except AdminError as error:
                raise abandoned(call, error) from None
            if not inbox:
                deadline = self.channel.extended(deadline, patience)
                late = monotonic() >= deadline


def _is_cooperative(sock: socket.socket) -> bool:
    """Return whether other greenlets run while the socket waits; one of them may fork."""
    return type(sock).__module__.startswith("gevent.")


def _is_wait_over(error: OSError) -> bool:
    """Return whether the socket's own timeout has passed; with an errno, TCP has given up."""
    return isinstance(error, BlockingIOError) or (
        isinstance(error, TimeoutError) and not error.errno
    )


def _look_up(endpoint: str, url: Url, deadline: float, waits: Waits) -> list[Address]:
    """Return the addresses of a name, or raise at the deadline."""
    done, result = Wakeup(), list[Resolved]()

    def deliver(answer: Resolved) -> None:
        result.append(answer)
        done.set()

    try:
        look_up(url.host, url.port, deliver)
        waits.sleep(deadline - monotonic(), done)
    finally:
        withdraw(deliver)
    if not result:
        raise not_resolved(endpoint)
    if isinstance(result[0], OSError):
        raise result[0]
    return result[0]
