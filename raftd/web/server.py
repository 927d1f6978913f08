"""An HTTP/1.1 server on the node's event loop: a stalled loop must not look alive to a probe.

A port can serve other protocols too (`HttpServer.protocols`). With TLS, ALPN chooses one; without,
the first bytes do.
"""

import asyncio
import socket
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Any, Final

from raftd import open_files
from raftd.service.capacity import Capacity, OverLimit, places
from raftd.telemetry.logger import Log
from raftd.transport.listen import listen
from raftd.transport.tls import PLAINTEXT, Security, begins_with_tls
from raftd.web.connection import HTTP1, HTTP2, RAFTWIRE, Connection, ConnectionPool, Limits
from raftd.web.http1 import Answer, Handler, Http1, Pending, Request, encode_last
from raftwire.errors import AdminError

__all__ = [
    "HTTP1",
    "HTTP2",
    "METRICS_KIND",
    "RAFTWIRE",
    "Answer",
    "Connection",
    "Http1",
    "HttpServer",
    "Limits",
    "Pending",
    "Request",
]

METRICS_KIND: Final = "text/plain; version=0.0.4; charset=utf-8"
"""The content type of Prometheus' text format."""


ARRIVALS_MAX: Final = 1024
"""Connections in their handshake, or being told that there is no place for them."""
_ARRIVAL_SECONDS: Final = 0.5
"""When there are that many, new ones are accepted so slowly that each has at least this long."""


def _unavailable(error: AdminError) -> Answer:
    return Answer(HTTPStatus.SERVICE_UNAVAILABLE, f"{error.code}: {error.message}\n".encode())


class HttpServer:
    """Listens, and has ``handle`` answer every request; over TLS if ``security`` has a client CA.

    Args:
        admits_plaintext: Whether a client at an IP address may do without TLS. By default all may
            on a port without TLS, and none on one with it.
        capacity: The places of its connections; by default ``limits.connections`` of its own.
        no_place: Returns the answer to a client of HTTP/1.1 that is refused one.

    Attributes:
        protocols: The factory of each protocol, by its name in ALPN. Add to it before `listen`.
        on_listen, on_close: Called at `listen` and at `close`.
    """

    def __init__(
        self,
        handle: Handler,
        limits: Limits,
        log: Log,
        security: Security = PLAINTEXT,
        admits_plaintext: Callable[[str], bool] | None = None,
        *,
        capacity: Capacity | None = None,
        no_place: Callable[[AdminError], Answer] = _unavailable,
    ) -> None:
        self._limits, self._security = limits, security
        self._admits_plaintext = admits_plaintext or (lambda host: security.clients is None)
        if capacity is None:
            capacity = places("connections", limits.connections, OverLimit(log))
        self._pool = ConnectionPool(
            limits, security, capacity, lambda error: encode_last(no_place(error))
        )
        self.protocols = self._pool.protocols
        self.protocols[HTTP1] = partial(Http1, handle, log)
        self.on_listen: list[Callable[[], None]] = []
        self.on_close: list[Callable[[], None]] = []
        self._accepting: list[asyncio.Task[None]] = []
        self._handshakes: dict[asyncio.Task[None], None] = {}

    async def listen(self, address: str) -> None:
        """Listen on ``host:port``; raises OSError if the address cannot be bound."""
        self._accepting = await listen(address, self._accepted)
        for callback in self.on_listen:
            callback()

    def _accepted(self, sock: socket.socket, address: Any) -> float:
        host = address[0]
        if self._security.clients is None and not self._admits_plaintext(host):
            # Before it takes a place, or any of its bytes are parsed.
            self._security.refused_client(host, "its address is not in --plaintext-clients")
            sock.close()
            return 0.0
        most, refused = open_files.share(ARRIVALS_MAX, 16), self._pool.refused
        if len(self._handshakes) + len(refused) >= most:
            self._end_oldest_arrival()

        def ended(task: asyncio.Task[None]) -> None:
            self._handshakes.pop(task, None)
            if task.cancelled():
                sock.close()

        task = asyncio.get_running_loop().create_task(self._handshake(sock, host), name="handshake")
        self._handshakes[task] = None
        task.add_done_callback(ended)
        return _ARRIVAL_SECONDS / most if len(self._handshakes) + len(refused) >= most else 0.0

    def _end_oldest_arrival(self) -> None:
        if refused := self._pool.refused:
            connection = next(iter(refused))
            self._pool.forget(connection)
            connection.abort()
        else:
            task = next(iter(self._handshakes))  # It has most likely stalled.
            del self._handshakes[task]
            task.cancel()

    async def _handshake(self, sock: socket.socket, host: str) -> None:
        """Do the TLS handshake, unless the client does without, and start the connection."""
        security, seconds = self._security, self._limits.request
        try:
            plaintext = security.clients is None or (
                self._admits_plaintext(host) and not await begins_with_tls(sock, seconds)
            )
            if (context := security.clients) is not None:
                context.set_alpn_protocols(list(self.protocols))  # A reload makes a new context.
            connection = partial(Connection, self._pool, host)
            await security.accept_client(sock, connection, seconds, plaintext=plaintext)
        except OSError:
            sock.close()

    def wind_down(self) -> None:
        """Tell the clients that the server will close; it still answers them."""
        self._pool.wind_down()

    def close(self) -> None:
        """Stop listening, and shut down all connections."""
        for task in (*self._accepting, *self._handshakes):
            task.cancel()
        self._pool.close()
        for callback in self.on_close:
            callback()

    async def wait_closed(self, seconds: float) -> None:
        """Give the clients ``seconds`` to read their last answers, after `close`."""
        await self._pool.wait_closed(seconds)
