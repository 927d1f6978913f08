"""An HTTP/1.1 server on the node's event loop: a stalled loop must not look alive to a probe.

A port can serve other protocols too (`HttpServer.protocols`). With TLS, ALPN chooses one; without,
the first bytes do.
"""

import asyncio
import socket
from functools import partial
from http import HTTPStatus

from raftd.telemetry.logger import Log
from raftd.transport.listen import listen
from raftd.transport.tls import PLAINTEXT, Security
from raftd.web.connection import HTTP1, HTTP2, RAFTWIRE, Connection, ConnectionPool, Limits
from raftd.web.http1 import Answer, Handler, Http1, Pending, Request, last_answer

__all__ = [
    "HTTP2",
    "RAFTWIRE",
    "Answer",
    "Connection",
    "HttpServer",
    "Limits",
    "Pending",
    "Request",
]


class HttpServer:
    """Listens, and has ``handle`` answer every request; over TLS if ``security`` has a client CA.

    Attributes:
        protocols: The factory of each protocol, by its name in ALPN. Add to it before `listen`.
    """

    def __init__(
        self, handle: Handler, limits: Limits, log: Log, security: Security = PLAINTEXT
    ) -> None:
        self._limits, self._security = limits, security
        full = last_answer(HTTPStatus.SERVICE_UNAVAILABLE, "too many connections")
        self._pool = ConnectionPool(limits, security, full)
        self.protocols = self._pool.protocols
        self.protocols[HTTP1] = partial(Http1, handle, log)
        self._accepting: list[asyncio.Task[None]] = []
        self._handshakes: dict[asyncio.Task[None], None] = {}

    async def listen(self, address: str) -> None:
        """Listen on ``host:port``; raises OSError if the address cannot be bound."""
        self._accepting = await listen(address, self._accepted)

    def _accepted(self, sock: socket.socket, _: object) -> None:
        if len(self._handshakes) >= self._limits.connections:
            next(iter(self._handshakes)).cancel()  # The oldest has most likely stalled.
        task = asyncio.get_running_loop().create_task(self._handshake(sock), name="handshake")
        self._handshakes[task] = None
        task.add_done_callback(self._handshakes.pop)

    async def _handshake(self, sock: socket.socket) -> None:
        """Do the TLS handshake, if the port has TLS, and start the connection."""
        context = self._security.clients
        if context is not None:
            context.set_alpn_protocols(list(self.protocols))  # A reload makes a new context.
        try:
            await self._security.accept_client(
                sock, partial(Connection, self._pool), self._limits.request
            )
        except OSError:
            sock.close()
        except asyncio.CancelledError:
            sock.close()
            raise

    def wind_down(self) -> None:
        """Tell the clients that the server will close; it still answers them."""
        self._pool.wind_down()

    def close(self) -> None:
        """Stop listening, and shut down all connections."""
        for task in (*self._accepting, *self._handshakes):
            task.cancel()
        self._pool.close()
